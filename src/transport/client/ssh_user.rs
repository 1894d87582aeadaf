//! The local user that runs `ssh`.
//!
//! People reach other machines with their own keys, and run skep with sudo. Under sudo, `ssh` therefore runs as the user who
//! called sudo, with that user's agent. Root comes second, for machines that know only root's key.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The default is the user of this process.
#[derive(Clone, Debug, Default)]
pub struct SshUser(Option<Account>);

/// How far an attempt has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SshStage {
    /// The machine has not answered.
    Connection,
    /// An answer to a question of `ssh` may help.
    Login,
    /// `ssh` has logged in.
    Command,
}

impl SshStage {
    /// By the exit code of `ssh` and its last words. It has one code for all of its own errors.
    pub fn of(code: Option<i32>, said: &str) -> Self {
        match code {
            Some(SSH_FAILED) if !said.contains("timed out") => Self::Login,
            Some(SSH_FAILED) | None => Self::Connection,
            Some(_) => Self::Command,
        }
    }
}

impl SshUser {
    /// Calls `attempt` for each user until it succeeds. If its flag is set, `ssh` must get [`SshUser::QUIET`]: nobody is asked
    /// for a password while another user's key would do.
    pub fn find<T, E>(
        may_ask: bool,
        mut attempt: impl FnMut(&Self, bool) -> Result<T, (SshStage, E)>,
    ) -> Result<(Self, T), E> {
        let Some(caller) = Account::of_sudo() else {
            return attempt(&Self(None), false).map(|it| (Self(None), it)).map_err(|(_, error)| error);
        };
        let users = [Self(Some(caller)), Self(None)];
        let may_ask = may_ask && File::open("/dev/tty").is_ok();
        let is_asked = |index| index == 0 || has_root_used_ssh();
        let (index, value) = first_success(may_ask, is_asked, |index, is_quiet| attempt(&users[index], is_quiet))?;
        Ok((users[index].clone(), value))
    }

    /// The user who called sudo, if this process runs under it.
    pub fn name_under_sudo() -> Option<String> {
        Account::of_sudo().map(|account| account.name)
    }

    /// `ssh`, without arguments.
    pub fn command(&self) -> Command {
        let mut ssh = Command::new("ssh");
        if let Some(account) = &self.0 {
            ssh.uid(account.uid).gid(account.gid).env("HOME", &account.home);
            ssh.env("USER", &account.name).env("LOGNAME", &account.name).envs(account.session.iter().cloned());
        }
        ssh
    }

    /// `None` for the user of this process.
    pub(super) fn uid(&self) -> Option<u32> {
        self.0.as_ref().map(|account| account.uid)
    }

    /// A variable as `ssh` gets it.
    pub(super) fn variable(&self, name: &str) -> Option<OsString> {
        let ssh = self.command();
        let set = ssh.get_envs().find(|(key, _)| *key == name).and_then(|(_, value)| value);
        set.map(OsStr::to_owned).or_else(|| std::env::var_os(name))
    }

    pub const QUIET: [&str; 2] = ["-oBatchMode=yes", "-oConnectTimeout=15"];
}

/// Returns the last few lines of a failed command that are not empty, as one line. The very last seldom says enough:
/// cloud-init ends with an empty line, and sudo-rs with a summary.
pub fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(LAST_LINES)..].join(" / ")
}

/// Tries users 0 and 1 without questions, and then with them. The error is that of user 0, unless only user 1 has logged in.
fn first_success<T, E>(
    may_ask: bool,
    is_asked: impl Fn(usize) -> bool,
    mut attempt: impl FnMut(usize, bool) -> Result<T, (SshStage, E)>,
) -> Result<(usize, T), E> {
    let mut failures = Vec::new();
    for index in 0..2 {
        match attempt(index, may_ask) {
            Ok(value) => return Ok((index, value)),
            Err(failure) => failures.push(failure),
        }
    }
    for (index, failure) in failures.iter_mut().enumerate() {
        if may_ask && failure.0 == SshStage::Login && is_asked(index) {
            match attempt(index, false) {
                Ok(value) => return Ok((index, value)),
                Err(next) => *failure = next,
            }
        }
    }
    let furthest = failures.iter().position(|(stage, _)| *stage == SshStage::Command);
    Err(failures.swap_remove(furthest.unwrap_or(0)).1)
}

#[derive(Clone, Debug)]
struct Account {
    name: String,
    uid: u32,
    gid: u32,
    home: PathBuf,
    /// Those of [`SESSION_VARIABLES`] that sudo has removed.
    session: Vec<(&'static str, OsString)>,
}

impl Account {
    fn of_sudo() -> Option<Self> {
        let uid = std::env::var("SUDO_UID").ok()?.parse().ok().filter(|uid| *uid != 0)?;
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let mut account = Self::of(uid)?;
        let environment = environment_before_sudo().unwrap_or_default();
        let removed = SESSION_VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_none());
        account.session = removed.filter_map(|name| Some((name, value_in(&environment, name)?.to_owned()))).collect();
        Some(account)
    }

    /// Asks a program, because the user may come from a directory service, which a static binary cannot ask. macOS has
    /// no `getent`, but its `id -P` prints the entry.
    fn of(uid: u32) -> Option<Self> {
        let ask = |program: &str, argument: &str| {
            Command::new(program).args([argument, &uid.to_string()]).stdin(Stdio::null()).output()
        };
        let output = ask("getent", "passwd").or_else(|_| ask("id", "-P")).ok()?;
        Self::parse(uid, &String::from_utf8(output.stdout).ok()?)
    }

    /// Reads an entry of passwd(5). The BSDs and macOS have three more fields after the group.
    fn parse(uid: u32, entry: &str) -> Option<Self> {
        let fields: Vec<&str> = entry.lines().next()?.split(':').collect();
        let [name, _, _, gid, _, .., home, _] = fields[..] else { return None };
        Some(Self { name: name.to_owned(), uid, gid: gid.parse().ok()?, home: home.into(), session: Vec::new() })
    }
}

/// That of the nearest ancestor that sudo has not started, which is sudo itself. It is `None` without `/proc`.
fn environment_before_sudo() -> Option<Vec<u8>> {
    let mut process = PathBuf::from("/proc/self");
    loop {
        let status = fs::read(process.join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        process = Path::new("/proc").join(status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim());
        let environment = fs::read(process.join("environ")).ok()?;
        if value_in(&environment, "SUDO_UID") != std::env::var_os("SUDO_UID").as_deref() {
            return Some(environment);
        }
    }
}

fn value_in<'a>(environment: &'a [u8], name: &str) -> Option<&'a OsStr> {
    let value = |entry: &'a [u8]| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=");
    environment.split(|byte| *byte == 0).find_map(value).map(OsStr::from_bytes)
}

/// If not, root's questions would only repeat those that the user has answered.
fn has_root_used_ssh() -> bool {
    let files = Account::of(0).and_then(|root| fs::read_dir(root.home.join(".ssh")).ok());
    files.into_iter().flatten().flatten().any(|file| file.file_name() != "authorized_keys")
}

/// The exit code of `ssh` for its own errors.
pub const SSH_FAILED: i32 = 255;
const LAST_LINES: usize = 3;
/// They lead to the user's agent, tickets and control sockets.
const SESSION_VARIABLES: [&str; 3] = ["SSH_AUTH_SOCK", "KRB5CCNAME", "XDG_RUNTIME_DIR"];

#[cfg(test)]
mod tests {
    use super::SshStage::{Command, Connection, Login};
    use super::*;

    /// `outcomes` are those of the attempts in their order. Returns the attempts, with `?` for one that may ask, and the result.
    fn check(may_ask: bool, outcomes: &[Result<(), SshStage>]) -> String {
        let mut outcomes = outcomes.iter();
        let mut attempts = String::new();
        let attempt = |index: usize, is_quiet| {
            let name = ["user", "root"][index];
            attempts.push_str(&format!("{name}{} ", if is_quiet { "" } else { "?" }));
            outcomes.next().expect("an attempt too many").map_err(|stage| (stage, name))
        };
        let result = first_success(may_ask, |_| true, attempt);
        format!("{attempts}{:?}", result.map(|(index, ())| index))
    }

    #[test]
    fn an_account_is_read_in_the_formats_of_linux_and_macos() {
        let check =
            |entry| Account::parse(501, entry).map(|it| format!("{} {} {}", it.name, it.gid, it.home.display()));
        assert_eq!(check("ops:x:501:100::/home/ops:/bin/sh\n").as_deref(), Some("ops 100 /home/ops"));
        assert_eq!(check("ops:********:501:20::0:0:Ops:/Users/ops:/bin/zsh\n").as_deref(), Some("ops 20 /Users/ops"));
        assert_eq!(check(""), None);
    }

    #[test]
    fn nobody_is_asked_for_a_password_while_a_key_works() {
        assert_eq!(check(true, &[Ok(())]), "user Ok(0)");
        assert_eq!(check(true, &[Err(Login), Ok(())]), "user root Ok(1)");
        assert_eq!(check(true, &[Err(Login), Err(Login), Ok(())]), "user root user? Ok(0)");
        assert_eq!(check(true, &[Err(Command), Err(Login), Ok(())]), "user root root? Ok(1)");
    }

    #[test]
    fn the_error_is_the_users_unless_only_root_has_logged_in() {
        assert_eq!(check(true, &[Err(Connection), Err(Connection)]), "user root Err(\"user\")");
        assert_eq!(check(false, &[Err(Login), Err(Command)]), "user? root? Err(\"root\")");
    }
}
