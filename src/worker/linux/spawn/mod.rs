//! Starts the processes of tasks, and takes over inherited descriptors.
//!
//! Every task, probe and helper of the shim starts here, and so inherits none of the shim's signal actions, limits or
//! protection from the OOM killer.

#![allow(unsafe_code)]

mod detached;
mod steps;

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, PipeReader, Read as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Gid, Resource, Rlimit, Uid, getrlimit, setrlimit};
use rustix::thread::{CapabilitySet, CapabilitySets, LinkNameSpaceType};
use serde::{Deserialize, Serialize};

use self::detached::Detached;
pub use self::detached::Loan;
use self::steps::{Step, explain, failed};
use super::cgroup::Cgroup;
use super::mark::Mark;
use super::pid_file::Slot;
use super::user::Credentials;
use skep_base::sys::error::Context as _;
use skep_base::types::object::Ulimit;
use skep_base::types::workload::process::{LAST_SIGNAL, check_ulimits};

/// What a task's main process and its probes start with.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Environment {
    pub variables: BTreeMap<String, String>,
    pub dir: PathBuf,
    pub credentials: Credentials,
    pub ulimits: Vec<Ulimit>,
    pub oom_score_adj: i64,
    pub no_new_privileges: bool,
    /// The task publishes a port below 1024 in host mode.
    #[serde(default)]
    pub binds_low_port: bool,
}

/// How the next shim finds a child of this one. The child sees to that while it still holds the shim's lock.
#[derive(Debug)]
pub enum Trace {
    /// The child names itself in a file.
    Slot(Slot),
    /// The child marks itself, which writes nothing to a disk. The mark replaces its limit `locks`.
    Mark(Mark),
}

/// A child that may not have executed its program yet. Its descriptor is readable once it has, or has failed to.
#[derive(Debug)]
pub struct Spawning {
    pub pid: i32,
    report: PipeReader,
    program: String,
    /// Only the fields that an error may name.
    environment: Environment,
}

impl Spawning {
    /// As [`spawn`], but does not wait for the steps that a task can hold up: its cgroup may be frozen, its directory and its
    /// program may be on a share that does not answer, and its user may stop the child. Before Linux 5.9 it does wait.
    ///
    /// The caller must drop the [`Loan`] before it signals the child or waits for the outcome.
    pub fn begin(
        argv: &[String],
        environment: &Environment,
        cgroup: &Cgroup,
        output: [OwnedFd; 2],
        trace: Option<Trace>,
    ) -> io::Result<(Self, Option<Loan>)> {
        let program = argv.first().context("the command is empty")?.clone();
        let setup = Setup::new(environment, cgroup, trace)?;
        let failed = |error| explain(&error, &program, environment);
        let (report, detached) = Detached::new(argv, environment, output, &setup.cgroup_files).map_err(failed)?;
        let (pid, loan) = detached.start(argv, environment, setup)?;
        let environment = Environment {
            dir: environment.dir.clone(),
            credentials: Credentials { uid: environment.credentials.uid, ..Credentials::default() },
            oom_score_adj: environment.oom_score_adj,
            ..Environment::default()
        };
        Ok((Self { pid, report, program, environment }, loan))
    }

    /// `None` while the child is on its way. An error is returned once, and the child then exits by itself.
    pub fn outcome(&mut self) -> Option<io::Result<()>> {
        let mut number = [0; 4];
        if self.report.read(&mut number).ok()? == 0 {
            return Some(Ok(()));
        }
        Some(Err(explain(&io::Error::from_raw_os_error(i32::from_ne_bytes(number)), &self.program, &self.environment)))
    }
}

impl AsFd for Spawning {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.report.as_fd()
    }
}

/// Starts a process in a session of its own, as a child subreaper, and returns its pid. The caller reaps it.
/// The process names itself in `slot` before it executes its program.
pub fn spawn(
    argv: &[String],
    environment: &Environment,
    cgroup: &Cgroup,
    output: [OwnedFd; 2],
    slot: Option<Slot>,
) -> io::Result<i32> {
    let [stdout, stderr] = output.map(Stdio::from);
    start(argv, environment, Setup::new(environment, cgroup, slot.map(Trace::Slot))?, [Stdio::null(), stdout, stderr])
}

/// As [`spawn`], with standard input. If that is a terminal, it becomes the session's.
pub fn spawn_attached(
    argv: &[String],
    environment: &Environment,
    cgroup: &Cgroup,
    stdio: [OwnedFd; 3],
) -> io::Result<i32> {
    let setup = Setup { has_terminal: rustix::termios::isatty(&stdio[0]), ..Setup::new(environment, cgroup, None)? };
    start(argv, environment, setup, stdio.map(Stdio::from))
}

/// As [`spawn`], for a server of the shim's own. It gets `passed` as its descriptors from [`FIRST_PASSED`] on, and runs in the
/// network namespace of that file.
pub fn spawn_server(
    argv: &[String],
    environment: &Environment,
    cgroup: &Cgroup,
    output: [OwnedFd; 2],
    passed: &[BorrowedFd<'_>],
    namespace: Option<BorrowedFd<'_>>,
) -> io::Result<i32> {
    let failed = "cannot pass a descriptor";
    // The copies lie above the numbers that they get, so that none is overwritten before its turn.
    let above = FIRST_PASSED + passed.len() as RawFd;
    let copies = passed.iter().map(|it| rustix::io::fcntl_dupfd_cloexec(it, above).context(failed));
    let setup = Setup {
        passed: copies.collect::<Result<_, _>>()?,
        namespace: namespace.map(|it| it.try_clone_to_owned()).transpose().context(failed)?,
        ..Setup::new(environment, cgroup, None)?
    };
    let [stdout, stderr] = output.map(Stdio::from);
    start(argv, environment, setup, [Stdio::null(), stdout, stderr])
}

pub const FIRST_PASSED: RawFd = 3;

fn start(argv: &[String], environment: &Environment, setup: Setup, stdio: [Stdio; 3]) -> io::Result<i32> {
    let (program, args) = argv.split_first().context("the command is empty")?;
    let [stdin, stdout, stderr] = stdio;
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(&environment.variables).stdin(stdin).stdout(stdout).stderr(stderr);
    // SAFETY: both only make system calls on data that was prepared before the fork. They neither allocate nor lock.
    unsafe { command.pre_exec(move || setup.begin_session().and_then(|()| setup.become_task())) };
    match command.spawn() {
        Ok(child) => Ok(child.id().cast_signed()),
        Err(error) => Err(explain(&error, program, environment)),
    }
}

/// Sends a signal, which may be a real-time one, to a single process. A process that is gone is no error.
pub fn kill(pid: i32, signal: i32) {
    if pid > 0 {
        // SAFETY: the call takes no pointer.
        unsafe { libc::kill(pid, signal) };
    }
}

/// Takes the descriptors above standard error that this process was started with.
pub fn inherited_descriptors() -> Vec<OwnedFd> {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    let take = |number: RawFd| {
        // SAFETY: Rust opens descriptors with FD_CLOEXEC, so an open one without the flag was inherited and has no owner.
        // Setting the flag keeps it from being taken twice.
        unsafe {
            let is_inherited = libc::fcntl(number, libc::F_GETFD) == 0;
            (is_inherited && libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) == 0)
                .then(|| OwnedFd::from_raw_fd(number))
        }
    };
    numbers.into_iter().filter(|number| *number > libc::STDERR_FILENO).filter_map(take).collect()
}

/// Takes standard input, and puts `/dev/null` in its place.
pub fn take_stdin() -> io::Result<OwnedFd> {
    let taken = rustix::io::fcntl_dupfd_cloexec(io::stdin(), libc::STDERR_FILENO + 1)?;
    let null = File::open("/dev/null")?;
    // SAFETY: both descriptors are open, and standard input stays open.
    match unsafe { libc::dup2(null.as_raw_fd(), libc::STDIN_FILENO) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(taken),
    }
}

/// Unlike a drop, it returns the error.
pub fn close(descriptor: OwnedFd) -> io::Result<()> {
    let number = std::os::fd::IntoRawFd::into_raw_fd(descriptor);
    // SAFETY: the descriptor was owned, and nothing uses its number again.
    if unsafe { libc::close(number) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Gives the calling thread a mount namespace and a working directory of its own.
pub fn unshare_mounts() -> io::Result<()> {
    // SAFETY: the table of descriptors is not unshared, so every descriptor stays valid.
    Ok(unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }?)
}

/// Gives the calling thread a new network namespace.
pub fn unshare_network() -> io::Result<()> {
    // SAFETY: the table of descriptors is not unshared, so every descriptor stays valid.
    Ok(unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }?)
}

/// Reads an option of the old iptables, whose buffer holds the request first and the answer afterwards.
pub fn read_iptables(socket: BorrowedFd<'_>, wants_entries: bool, buffer: &mut [u8]) -> io::Result<()> {
    // `IPT_SO_GET_INFO` and `IPT_SO_GET_ENTRIES`.
    let option = if wants_entries { 65 } else { 64 };
    let mut length = buffer.len() as libc::socklen_t;
    // SAFETY: neither option has a pointer in its buffer, and the kernel refuses a length that does not fit its answer.
    match unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, option, buffer.as_mut_ptr().cast(), &raw mut length)
    } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Makes a mount read-only, and all mounts below it. It needs Linux 5.12.
pub fn make_tree_read_only(tree: BorrowedFd<'_>) -> io::Result<()> {
    // A `struct mount_attr` whose `attr_set` is `MOUNT_ATTR_RDONLY`.
    let attributes = [1_u64, 0, 0, 0];
    let flags = libc::AT_EMPTY_PATH | libc::AT_RECURSIVE;
    let size = size_of_val(&attributes);
    // SAFETY: the kernel only reads the path and `size` bytes of the array, which both outlive the call.
    match unsafe {
        libc::syscall(libc::SYS_mount_setattr, tree.as_raw_fd(), c"".as_ptr(), flags, attributes.as_ptr(), size)
    } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Undoes what a failed `Command::exec` has done to this process: it has replaced standard input, and given `SIGPIPE` its default
/// action, by which a `splice` to a closed socket would end the process.
pub fn recover_from_failed_exec() -> io::Result<()> {
    // SAFETY: the call takes no pointer, and installs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    take_stdin().map(drop)
}

/// Unblocks all signals in the calling thread. A signal mask is inherited across `exec`.
pub fn unblock_signals() {
    // SAFETY: all zeroes are a valid `sigset_t`, and the pointers are valid during the calls.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
    }
}

/// What the child does between `fork` and `exec`.
struct Setup {
    has_terminal: bool,
    passed: Vec<OwnedFd>,
    namespace: Option<OwnedFd>,
    trace: Option<Trace>,
    cgroup_files: Vec<File>,
    limits: Vec<(Resource, Rlimit)>,
    oom_score_adj: String,
    /// Without privileges a score cannot go below the inherited minimum. That fails a task only if it asked for a score.
    needs_oom_score_adj: bool,
    credentials: Option<(Uid, Gid, Vec<Gid>)>,
    dir: CString,
    no_new_privileges: bool,
    /// The process keeps `CAP_NET_BIND_SERVICE`, which the shim has.
    binds_low_port: bool,
}

const BIND: CapabilitySet = CapabilitySet::NET_BIND_SERVICE;

impl Setup {
    fn new(environment: &Environment, cgroup: &Cgroup, trace: Option<Trace>) -> io::Result<Self> {
        let Credentials { uid, gid, groups } = &environment.credentials;
        let groups = groups.as_ref().map(|groups| groups.iter().copied().map(Gid::from_raw).collect());
        let mut limits = limits(&environment.ulimits)?;
        if matches!(trace, Some(Trace::Mark(_))) {
            limits.retain(|(resource, _)| *resource != Resource::Locks);
        }
        Ok(Self {
            has_terminal: false,
            passed: Vec::new(),
            namespace: None,
            trace,
            cgroup_files: cgroup.open().context("cannot open the cgroup")?,
            limits,
            oom_score_adj: environment.oom_score_adj.to_string(),
            needs_oom_score_adj: environment.oom_score_adj != 0,
            credentials: groups.map(|groups| (Uid::from_raw(*uid), Gid::from_raw(*gid), groups)),
            dir: CString::new(environment.dir.as_os_str().as_bytes())
                .ok()
                .context("the working directory contains a NUL byte")?,
            no_new_privileges: environment.no_new_privileges,
            binds_low_port: environment.binds_low_port
                && *uid != 0
                && rustix::thread::capabilities(None).is_ok_and(|own| own.permitted.contains(BIND)),
        })
    }

    fn begin_session(&self) -> io::Result<()> {
        // Not through libc, which refuses the signals that it reserves, although `posix_spawn` leaves them ignored.
        let default_action = [0_u64; 8];
        let mask_bytes = LAST_SIGNAL as usize / 8;
        for signal in (1..=LAST_SIGNAL).map(libc::c_long::from) {
            // SAFETY: the array is larger than the kernel's `sigaction`, in which all zeroes mean `SIG_DFL`. The old action
            // is not asked for. A signal that cannot be changed returns an error.
            unsafe { libc::syscall(libc::SYS_rt_sigaction, signal, default_action.as_ptr(), 0_usize, mask_bytes) };
        }
        rustix::process::setsid().map_err(failed(Step::Session))?;
        if self.has_terminal {
            // SAFETY: standard input is open, because it was set up just before this function was called.
            let stdin = unsafe { BorrowedFd::borrow_raw(libc::STDIN_FILENO) };
            rustix::process::ioctl_tiocsctty(stdin).map_err(failed(Step::Session))?;
        }
        rustix::process::set_child_subreaper(Some(rustix::process::getpid())).map_err(failed(Step::Session))?;
        match &self.trace {
            Some(Trace::Slot(slot)) => slot.fill().map_err(failed(Step::Record))?,
            Some(Trace::Mark(mark)) => {
                // A shim without root may have a lower hard limit, which must not make a task unhealthy.
                let _ = mark.apply();
            }
            None => {}
        }
        Ok(())
    }

    fn become_task(&self) -> io::Result<()> {
        rustix::process::umask(Mode::from_raw_mode(0o022));
        for file in &self.cgroup_files {
            rustix::io::write(file, b"0").map_err(failed(Step::Cgroup))?;
        }
        if let Some(namespace) = &self.namespace {
            rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .map_err(failed(Step::Namespace))?;
        }
        let adjusted = rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())
            .and_then(|file| rustix::io::write(file, self.oom_score_adj.as_bytes()));
        if self.needs_oom_score_adj {
            adjusted.map_err(failed(Step::OomScore))?;
        }
        for (resource, limit) in &self.limits {
            setrlimit(*resource, *limit).map_err(failed(Step::Limits))?;
        }
        if self.binds_low_port {
            rustix::thread::set_keep_capabilities(true).map_err(failed(Step::User))?;
        }
        // The child has one thread, so these calls change the whole process.
        if let Some((uid, gid, groups)) = &self.credentials {
            rustix::thread::set_thread_groups(groups).map_err(failed(Step::User))?;
            rustix::thread::set_thread_res_gid(*gid, *gid, *gid).map_err(failed(Step::User))?;
            rustix::thread::set_thread_res_uid(*uid, *uid, *uid).map_err(failed(Step::User))?;
        }
        // Fails only on kernels that have no ambient capabilities.
        let _ = rustix::thread::clear_ambient_capability_set();
        if self.binds_low_port {
            let only = CapabilitySets { effective: BIND, permitted: BIND, inheritable: BIND };
            rustix::thread::set_capabilities(None, only).map_err(failed(Step::User))?;
            rustix::thread::configure_capability_in_ambient_set(BIND, true).map_err(failed(Step::User))?;
        }
        if self.no_new_privileges {
            rustix::thread::set_no_new_privs(true).map_err(failed(Step::User))?;
        }
        rustix::process::chdir(self.dir.as_c_str()).map_err(failed(Step::Directory))?;
        for (number, descriptor) in (FIRST_PASSED..).zip(&self.passed) {
            // SAFETY: this is the child's last step before `exec`, which would close whatever had that number.
            if unsafe { libc::dup2(descriptor.as_raw_fd(), number) } == -1 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}

/// Every limit of a task: as its spec says, or else the default, as far as the shim's hard limit allows.
fn limits(ulimits: &[Ulimit]) -> io::Result<Vec<(Resource, Rlimit)>> {
    check_ulimits(ulimits).map_err(io::Error::other)?;
    let limit = |(name, resource, default): (&str, Resource, Option<u64>)| {
        let limit = match ulimits.iter().rfind(|ulimit| ulimit.name == name) {
            // A negative number means no limit.
            Some(ulimit) => Rlimit { current: ulimit.soft.try_into().ok(), maximum: ulimit.hard.try_into().ok() },
            None => {
                let maximum = getrlimit(resource).maximum;
                Rlimit { current: default.into_iter().chain(maximum).min(), maximum }
            }
        };
        (resource, limit)
    };
    Ok(LIMITS.map(limit).to_vec())
}

/// The resource and the default soft limit for each name of a ulimit. The defaults that are set are systemd's.
const LIMITS: [(&str, Resource, Option<u64>); 16] = [
    ("as", Resource::As, None),
    ("core", Resource::Core, Some(0)),
    ("cpu", Resource::Cpu, None),
    ("data", Resource::Data, None),
    ("fsize", Resource::Fsize, None),
    ("locks", Resource::Locks, None),
    ("memlock", Resource::Memlock, None),
    ("msgqueue", Resource::Msgqueue, None),
    ("nice", Resource::Nice, None),
    ("nofile", Resource::Nofile, Some(1024)),
    ("nproc", Resource::Nproc, None),
    ("rss", Resource::Rss, None),
    ("rtprio", Resource::Rtprio, None),
    ("rttime", Resource::Rttime, None),
    ("sigpending", Resource::Sigpending, None),
    ("stack", Resource::Stack, Some(8 << 20)),
];

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;
    use crate::linux::budget::set_aside;

    #[test]
    fn every_ulimit_that_a_manager_accepts_is_applied() {
        assert_eq!(LIMITS.map(|(name, ..)| name), skep_base::types::workload::process::ULIMITS);
    }

    /// Returns the outcome and the output.
    fn run(argv: &[&str], dir: &str) -> io::Result<String> {
        let (mut reader, writer) = io::pipe().unwrap();
        let argv: Vec<_> = argv.iter().map(|word| (*word).to_owned()).collect();
        let environment = Environment { dir: dir.into(), ..Environment::default() };
        let output = [writer.try_clone().unwrap().into(), writer.into()];
        let (mut child, _) = Spawning::begin(&argv, &environment, &Cgroup::default(), output, None)?;
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        rustix::process::waitpid(rustix::process::Pid::from_raw(child.pid), rustix::process::WaitOptions::empty())
            .unwrap();
        poll(&mut [PollFd::new(&child, PollFlags::IN)], None).unwrap();
        child.outcome().unwrap().map(|()| text)
    }

    #[test]
    fn a_child_gets_only_its_streams_and_leaves_those_of_the_parent_open() {
        let open = || OwnedFd::from(File::open("/dev/null").unwrap());
        let others = [open(), set_aside(open())];
        for other in &others {
            rustix::io::fcntl_setfd(other, rustix::io::FdFlags::empty()).unwrap();
        }
        assert_eq!(run(&["sh", "-c", "ls /proc/$$/fd; echo error >&2"], "/").unwrap(), "0\n1\n2\nerror\n");
        assert!(others.iter().all(|it| rustix::io::fcntl_getfd(it).is_ok()));
    }

    #[test]
    fn children_whose_loans_overlap_each_get_their_own_streams() {
        let environment = Environment { dir: "/".into(), ..Environment::default() };
        let mut children = Vec::new();
        let mut loans = Vec::new();
        for number in 0..20 {
            let (reader, writer) = io::pipe().unwrap();
            let argv = ["sh", "-c", &format!("ls /proc/$$/fd; echo {number} >&2")].map(str::to_owned);
            let output = [writer.try_clone().unwrap().into(), writer.into()];
            let (child, loan) = Spawning::begin(&argv, &environment, &Cgroup::default(), output, None).unwrap();
            children.push((child, reader));
            loans.push(loan);
            if loans.len() > 1 {
                loans.remove(0);
            }
        }
        drop(loans);

        for (number, (mut child, reader)) in children.into_iter().enumerate() {
            assert_eq!(io::read_to_string(reader).unwrap(), format!("0\n1\n2\n{number}\n"));
            rustix::process::waitpid(rustix::process::Pid::from_raw(child.pid), rustix::process::WaitOptions::empty())
                .unwrap();
            poll(&mut [PollFd::new(&child, PollFlags::IN)], None).unwrap();
            child.outcome().unwrap().unwrap();
        }
    }

    #[test]
    fn a_marked_child_is_found_by_its_own_directory_only() {
        let own_dir = tempfile::tempdir().unwrap();
        let other_dir = tempfile::tempdir().unwrap();
        let find = |dir: &tempfile::TempDir| -> Vec<i32> {
            Mark::of_probes(dir.path()).unwrap().processes().map(|process| process.pid).collect()
        };
        let argv = ["sleep", "1000"].map(str::to_owned);
        let environment = Environment { dir: "/".into(), ..Environment::default() };
        let null = || OwnedFd::from(File::open("/dev/null").unwrap());
        let trace = Mark::of_probes(own_dir.path()).map(Trace::Mark);
        let (child, _) = Spawning::begin(&argv, &environment, &Cgroup::default(), [null(), null()], trace).unwrap();
        poll(&mut [PollFd::new(&child, PollFlags::IN)], None).unwrap();

        let found = [find(&own_dir), find(&other_dir)];
        kill(child.pid, libc::SIGKILL);
        rustix::process::waitpid(rustix::process::Pid::from_raw(child.pid), rustix::process::WaitOptions::empty())
            .unwrap();
        assert_eq!(found, [vec![child.pid], Vec::new()]);
    }

    #[test]
    fn arguments_arrive_as_they_are_and_a_nul_byte_is_refused() {
        assert_eq!(run(&["sh", "-c", "printf '<%s>' \"$@\"", "sh", "", "a b", "é"], "/").unwrap(), "<><a b><é>");
        assert!(run(&["echo", "a\0b"], "/").unwrap_err().to_string().ends_with("contains a NUL byte"));
    }

    #[test]
    fn the_step_that_fails_is_named() {
        assert!(run(&["no-such-program"], "/").unwrap_err().to_string().ends_with("command not found in PATH"));
        assert!(
            run(&["true"], "/no/such/directory")
                .unwrap_err()
                .to_string()
                .starts_with("cannot enter the working directory")
        );
    }
}
