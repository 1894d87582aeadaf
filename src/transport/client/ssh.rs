//! Reaches the control socket of another machine through the system's `ssh`, which runs `skep dial-stdio` there.
//!
//! Each connection is one `ssh` process. They share one login through a control master, so only the first may ask for a
//! password. The others are in process groups of their own, and so outlive a Ctrl-C that skep passes on to a task.
//!
//! A login to a busy machine can take longer than any one request may. So it outlives the attempt that began it, and a
//! retry goes on waiting for it.

use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, recv};

use super::ssh_user::{SSH_FAILED, SshStage, SshUser, last_lines};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::describe;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::{child, thread};
use skep_base::types::{Code, Status};

/// `ssh://[USER@]HOST[:PORT][/SOCKET]`.
#[derive(Clone, Debug)]
pub struct SshTarget {
    /// `[USER@]HOST`.
    pub destination: String,
    port: Option<u16>,
    /// The control socket on that machine; empty for its default.
    socket: String,
    /// Whose `ssh` has made the first connection.
    user: Arc<OnceLock<SshUser>>,
    has_connect_timeout: bool,
    unfinished: Arc<UnfinishedLogins>,
}

impl SshTarget {
    /// `None` for a path that is no such URL.
    pub fn parse(socket: &Path) -> Option<Result<Self, Status>> {
        let url = socket.to_str()?.strip_prefix("ssh://")?;
        let (authority, path) = url.split_at(url.find('/').unwrap_or(url.len()));
        let (destination, port) = match authority.rsplit_once(':') {
            Some((destination, port)) if !port.contains([']', '@']) => (destination, port.parse().map(Some).ok()),
            _ => (authority, Some(None)),
        };
        let (user, host) = destination.rsplit_once('@').unwrap_or(("user", destination));
        let is_word = |text: &str, others: &str| {
            !text.is_empty()
                && !text.starts_with('-')
                && text.chars().all(|it| it.is_alphanumeric() || "._-".contains(it) || others.contains(it))
        };
        let is_host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
            Some(address) => is_word(address, ":%"),
            None => is_word(host, ""),
        };
        Some(match port {
            Some(port) if is_word(user, "@") && is_host => {
                let socket = if path == "/" { String::new() } else { path.to_owned() };
                let destination = destination.replace(['[', ']'], "");
                Ok(Self {
                    destination,
                    port,
                    socket,
                    user: Arc::default(),
                    has_connect_timeout: false,
                    unfinished: Arc::default(),
                })
            }
            // The text is not repeated, because it may hold a password.
            _ => Err(Status::new(Code::InvalidArgument, "the socket is not ssh://[USER@]HOST[:PORT][/SOCKET]")
                .with_hint("keys, passwords and jump hosts are for ssh itself: see ~/.ssh/config")),
        })
    }

    /// For a machine that may be off. `ssh` would otherwise try for minutes, also after this process has ended.
    pub fn with_connect_timeout(self) -> Self {
        Self { has_connect_timeout: true, ..self }
    }

    /// Returns the name or address that `ssh` connects to, by its configuration. It is `None` behind a jump host.
    pub(super) fn direct_host(&self) -> Option<String> {
        let mut ssh = self.user.get().cloned().unwrap_or_default().command();
        ssh.args(["-G", "--", &self.destination]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let settings = child::output(ssh.spawn().ok()?, monotonic() + SETTINGS_PATIENCE).ok()?;
        direct_host_in(&String::from_utf8_lossy(&settings)).map(str::to_owned)
    }

    /// Returns once the node has sent its first byte. Without a deadline, `ssh` may ask a person.
    pub fn connect(&self, deadline: Option<Instant>) -> Result<UnixStream, Status> {
        if let Some(user) = self.user.get() {
            return self.connect_as(user, false, deadline).map_err(|(_, status)| status);
        }
        let (user, socket) =
            SshUser::find(deadline.is_none(), |user, is_quiet| self.connect_as(user, is_quiet, deadline))?;
        self.user.get_or_init(|| user);
        Ok(socket)
    }

    fn connect_as(&self, user: &SshUser, is_quiet: bool, deadline: Option<Instant>) -> Attempt {
        let last_attempt = deadline.unwrap_or(monotonic() + RETRY_SPAN);
        loop {
            match self.attempt(user, is_quiet, deadline) {
                Err((_, status))
                    if status.code == Code::ResourceExhausted && monotonic() + RETRY_PAUSE < last_attempt =>
                {
                    std::thread::sleep(RETRY_PAUSE.mul_f64(OsEntropy.next_u64() as f64 / u64::MAX as f64));
                }
                result => return result.map_err(|(stage, it)| (stage, Status { code: Code::Unavailable, ..it })),
            }
        }
    }

    fn attempt(&self, user: &SshUser, is_quiet: bool, deadline: Option<Instant>) -> Attempt {
        let Login { socket, mut ssh, began } = match self.unfinished.resume() {
            Some(login) => login,
            None => self.spawn(user, is_quiet, deadline.is_none()).map_err(|error| {
                let status = Status::new(Code::Unavailable, format!("cannot run ssh: {}", describe(&error)));
                (SshStage::Connection, status.with_hint("install OpenSSH's client"))
            })?,
        };
        let timeout = deadline.and_then(|deadline| Timespec::try_from(deadline.since(monotonic())).ok());
        let is_ready = rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&socket, PollFlags::IN)], timeout.as_ref()));
        let mut first = [0; 200];
        if is_ready == Ok(1)
            && let Ok((count @ 1.., _)) = recv(&socket, &mut first, RecvFlags::PEEK)
        {
            // A frame begins with its length, which has a zero byte.
            if !first[..count.min(4)].contains(&0) {
                let _ = (ssh.kill(), ssh.wait());
                let text = String::from_utf8_lossy(&first[..count]);
                let line = text.trim_start().split(char::is_control).next().unwrap_or_default();
                let message = format!("the shell on {} prints text before skep answers: {line}", self.destination);
                let hint = "make its startup files, such as ~/.bashrc, print only on a terminal";
                return Err((SshStage::Command, Status::new(Code::Unavailable, message).with_hint(hint)));
            }
            // `ssh` ends with the connection. Without the thread it stays a zombie until this process ends.
            let _ = thread::spawn("ssh", move || {
                let _ = ssh.stderr.take().map(|mut stderr| io::copy(&mut stderr, &mut io::sink()));
                let _ = ssh.wait();
            });
            return Ok(socket);
        }
        // Until the first connection, the next attempt may be that of another user.
        if is_ready == Ok(0) && self.user.get().is_some() && monotonic() < began + LONGEST_LOGIN {
            self.unfinished.keep(Login { socket, ssh, began });
            return Err(self.explain(None, ""));
        }
        if is_ready != Ok(1) {
            let _ = ssh.kill();
        }
        Err(self.failure(ssh))
    }

    fn spawn(&self, user: &SshUser, is_quiet: bool, may_ask: bool) -> io::Result<Login> {
        let mut command = user.command();
        if is_quiet {
            command.args(SshUser::QUIET);
        }
        command.args(["-T", "-o", "ServerAliveInterval=15", "-o", "ClearAllForwardings=yes"]);
        command.args(self.has_connect_timeout.then_some("-oConnectTimeout=10"));
        user.share_login(&mut command, 10);
        if !may_ask {
            command.args(["-o", "BatchMode=yes"]).process_group(0);
        }
        command.args(self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]));
        command.args(["--", &self.destination, "skep", "dial-stdio"]);
        if !self.socket.is_empty() {
            command.args(["--socket", &shlex::try_quote(&self.socket).map_err(io::Error::other)?]);
        }
        let (ours, theirs) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).stderr(Stdio::piped());
        Ok(Login { socket: ours, ssh: command.spawn()?, began: monotonic() })
    }

    /// What `ssh` or the other machine's skep has said.
    fn failure(&self, mut ssh: Child) -> (SshStage, Status) {
        let code = ssh.wait().ok().and_then(|status| status.code());
        let mut bytes = Vec::new();
        if let Some(stderr) = ssh.stderr.take().filter(|stderr| rustix::io::ioctl_fionbio(stderr, true).is_ok()) {
            // A control master may keep the pipe open, which ends the read with an error.
            let _ = stderr.take(64 << 10).read_to_end(&mut bytes);
        }
        self.explain(code, &String::from_utf8_lossy(&bytes))
    }

    /// Makes an error of the exit code and the messages of `ssh`.
    fn explain(&self, code: Option<i32>, text: &str) -> (SshStage, Status) {
        let line = |prefix| text.lines().find_map(|line| line.strip_prefix(prefix));
        let said = last_lines(text);
        let why = line("skep: ").unwrap_or(if said.is_empty() { "no answer in time" } else { &said });
        let destination = &self.destination;
        let hint = match (code, line("hint: ")) {
            (Some(2), _) => "upgrade skep on that machine".to_owned(),
            (Some(127), _) => "install skep on that machine, in the PATH of that user".to_owned(),
            (_, Some(hint)) => format!("on that machine, {hint}"),
            (_, None) => format!("check that `ssh {destination} skep status` works"),
        };
        // sshd drops some connections while many log in at once.
        let is_dropped = code == Some(SSH_FAILED) && text.contains("kex_exchange_identification");
        let stage = SshStage::of(code, why);
        let code = if is_dropped { Code::ResourceExhausted } else { Code::Unavailable };
        (stage, Status::new(code, format!("cannot reach {destination}: {:.600}", why.trim())).with_hint(hint))
    }
}

type Attempt = Result<UnixStream, (SshStage, Status)>;

/// An `ssh` through which the node has sent nothing yet.
#[derive(Debug)]
struct Login {
    socket: UnixStream,
    ssh: Child,
    began: Instant,
}

impl Login {
    fn end(mut self) {
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
    }
}

/// The logins whose attempts have timed out, each with the time of that. There is at most one for each thread.
#[derive(Debug, Default)]
struct UnfinishedLogins(Mutex<Vec<(Login, Instant)>>);

impl UnfinishedLogins {
    fn keep(&self, login: Login) {
        lock(&self.0).push((login, monotonic()));
    }

    fn resume(&self) -> Option<Login> {
        loop {
            let (login, left_at) = lock(&self.0).pop()?;
            if monotonic() < left_at + RESUME_WITHIN {
                return Some(login);
            }
            login.end();
        }
    }
}

impl Drop for UnfinishedLogins {
    fn drop(&mut self) {
        for (login, _) in lock(&self.0).drain(..) {
            login.end();
        }
    }
}

impl SshUser {
    /// Makes `ssh` use a control master, which keeps the login for `idle_s` after its last use.
    pub fn share_login(&self, ssh: &mut Command, idle_s: u32) {
        if let Some(dir) = control_dir(self) {
            let persist = format!("ControlPersist={idle_s}");
            ssh.args(["-o", "ControlMaster=auto", "-o", &persist, "-S"]).arg(dir.join("skep-%C"));
        }
    }
}

/// Reads the output of `ssh -G`.
fn direct_host_in(settings: &str) -> Option<&str> {
    let value = |key: &str| settings.lines().find_map(|line| line.strip_prefix(key));
    if value("proxyjump ").is_some() || value("proxycommand ").is_some() {
        return None;
    }
    value("hostname ")
}

/// A directory that only the user can enter, and whose path leaves room for the name of a socket.
fn control_dir(user: &SshUser) -> Option<PathBuf> {
    let variable = |name| user.variable(name).map(PathBuf::from);
    let is_usable = |dir: &PathBuf| {
        let is_plain = dir.to_str().is_some_and(|text| text.len() <= MAX_DIR_BYTES && !text.contains(['%', '$']));
        // Root creates nothing in the home of another user.
        if let Some(uid) = user.uid() {
            return is_plain && dir.is_absolute() && dir.metadata().is_ok_and(|it| it.uid() == uid);
        }
        let _ = is_plain.then(|| std::fs::DirBuilder::new().mode(0o700).create(dir));
        is_plain && dir.is_absolute() && rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok()
    };
    [variable("XDG_RUNTIME_DIR"), variable("HOME").map(|home| home.join(".ssh"))].into_iter().flatten().find(is_usable)
}

const SETTINGS_PATIENCE: Duration = Duration::from_secs(5);
/// After this time a login is taken to hang, and a retry begins a new one.
const LONGEST_LOGIN: Duration = Duration::from_secs(30);
/// A login that was left alone for longer may hold an outdated hello, or lead to a daemon that has ended.
const RESUME_WITHIN: Duration = Duration::from_secs(3);
const RETRY_SPAN: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A socket's path has 107 bytes on Linux and 103 on macOS.
const MAX_PATH_BYTES: usize = if cfg!(node) { 107 } else { 103 };
/// The socket's name takes 46 bytes, and the suffix that `ssh` binds first takes 17.
const MAX_DIR_BYTES: usize = MAX_PATH_BYTES - 46 - 17;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_behind_a_jump_host_has_no_direct_address() {
        assert_eq!(direct_host_in("host prod\nhostname 192.0.2.7\n"), Some("192.0.2.7"));
        assert_eq!(direct_host_in("hostname 10.0.0.7\nproxyjump gate\n"), None);
    }

    #[test]
    fn a_url_is_split_and_nothing_in_it_becomes_an_option() {
        let parse = |url: &str| {
            let target = SshTarget::parse(Path::new(url)).expect("it is a URL").ok()?;
            Some(format!("{} {:?} {}", target.destination, target.port, target.socket))
        };
        assert_eq!(parse("ssh://m1").as_deref(), Some("m1 None "));
        assert_eq!(parse("ssh://ops@m1.example:2222/").as_deref(), Some("ops@m1.example Some(2222) "));
        assert_eq!(parse("ssh://a@b@[fd00::1]/run/a b.sock").as_deref(), Some("a@b@fd00::1 None /run/a b.sock"));
        for url in ["ssh://", "ssh://-oProxyCommand=x", "ssh://a:secret@m1", "ssh://m1:port", "ssh://a b", "ssh://@m1"]
        {
            assert_eq!(parse(url), None, "{url}");
        }
        assert!(SshTarget::parse(Path::new("/run/skep.sock")).is_none());
    }
}
