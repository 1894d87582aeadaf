//! Keeps the exit code of a job across a crash of the shim.
//!
//! Only its parent learns how a process has ended, and a job whose success is unknown would run again. So each task of a job has
//! a *keeper* as the parent of its main process. An exclusive task has one too, which is its `guard`. Other tasks have none, because they are
//! replaced however they end.
//!
//! ```text
//! shim -> launcher -> keeper -> the program
//!                            -> the container's launcher (`oci`), which leaves the first process to the keeper
//! ```
//!
//! The launcher exits as soon as the main process runs or cannot, as that of any container does. When the main process has ended,
//! the keeper writes its exit code to the task's directory, and exits without reaping it. The process so becomes a child of the
//! shim, which reaps it like any other. Only a shim that has adopted the task reads the code.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus};

use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions};

use super::guard::Guard;
use super::record::{Exit, Record};
use crate::linux::invocation::HELPER_ARGUMENT;
use crate::linux::pid_file::{self, Role, Slot};
use crate::linux::procfs::{self, ProcessId};
use crate::linux::{cgroup, spawn};
use crate::oci::bundle::{Bundle, ERROR, OWN_BINARY, PID, helper_command};
use crate::oci::job::DISK_FULL;
use skep_base::sys::error::Context as _;

/// Writes the keeper's files to the task's directory, and returns the command of the launcher. `argv` is the program of a process
/// task, or the launcher of a container.
pub fn prepare(dir: &Path, argv: &[String]) -> io::Result<Vec<String>> {
    // In the keeper's arguments, the command would make `pkill -f` hit the keeper too.
    fs::write(dir.join(COMMAND_FILE), serde_json::to_vec(argv)?)?;
    // The keeper overwrites these bytes, so it needs no free space.
    fs::write(dir.join(EXIT_FILE), [b' '; EXIT_BYTES])?;
    Ok(helper_command(&["launch-job"]))
}

/// The keeper of the task in `dir`, while it runs.
pub fn find(dir: &Path) -> Option<ProcessId> {
    pid_file::read(dir, Role::Keeper).filter(|keeper| keeper.is_alive())
}

/// How the main process of the task in `dir` has ended, if a keeper has seen that.
pub fn exit(dir: &Path) -> Option<Exit> {
    serde_json::from_slice(&fs::read(dir.join(EXIT_FILE)).ok()?).ok()
}

/// The launcher, in the task's directory. It ends as the start does that the keeper reports, and returns that exit code.
pub fn launch() -> io::Result<u8> {
    let (mut reports, keepers_end) = UnixStream::pair()?;
    Command::new(OWN_BINARY).args([HELPER_ARGUMENT, "keep"]).stdin(OwnedFd::from(keepers_end)).spawn()?;
    let mut report = [0; 4];
    reports.read_exact(&mut report)?;
    let status = ExitStatus::from_raw(i32::from_ne_bytes(report));
    if let Some(signal) = status.signal() {
        spawn::kill(procfs::own_pid(), signal);
    }
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// The keeper, in the task's directory. Its standard input leads to the launcher.
pub fn keep() -> io::Result<()> {
    let mut launcher = UnixStream::from(spawn::take_stdin()?);
    let is_container = Bundle(Path::new(".")).exists();
    let mut guard = None;
    let started = start(&mut guard).unwrap_or_else(|error| {
        // On a full disk only the exit code is left to tell.
        let code = if fs::write(ERROR, error.to_string()).is_ok() { 1 } else { DISK_FULL };
        Start::Failed(ExitStatus::from_raw(i32::from(code) << 8))
    });
    let status = match started {
        Start::Running(_) => ExitStatus::default(),
        Start::Failed(status) => status,
    };
    if !status.success() {
        write_exit(None, guard.take())?;
    }
    // A launcher that has ended with the shim needs no report.
    let _ = launcher.write_all(&status.into_raw().to_ne_bytes());
    drop(launcher);
    let Start::Running(main) = started else { return Ok(()) };
    if let Some(guard) = &guard {
        guard.pin();
    }
    let exit = wait_without_reaping(main)?;
    // The processes of a container end with its first one, and its relay may still have output to copy.
    if !is_container && let Some(guard) = &guard {
        guard.kill_leftovers();
    }
    write_exit(Some(exit), guard)
}

fn write_exit(seen: Option<Exit>, guard: Option<Guard>) -> io::Result<()> {
    let exit = if guard.as_ref().is_some_and(Guard::has_expired) { Some(Exit::PermitEnded) } else { seen };
    if let Some(exit) = exit {
        File::options().write(true).open(EXIT_FILE)?.write_all(&serde_json::to_vec(&exit)?)?;
    }
    if let Some(guard) = guard {
        guard.end();
    }
    Ok(())
}

/// How the start of a job has ended.
enum Start {
    /// The job has this main process.
    Running(Pid),
    /// The launcher of its container has ended with this status, and has left the reason in [`ERROR`].
    Failed(ExitStatus),
}

/// Sets `guard` before it starts an exclusive task.
fn start(guard: &mut Option<Guard>) -> io::Result<Start> {
    let dir = Path::new(".");
    let failed = "cannot start the job's keeper";
    let argv = become_keeper(dir).context(failed)?;
    let record = Record::load(dir).context("the task has no record")?;
    if record.is_guarded {
        let task = procfs::task_of(procfs::own_pid()).context("the keeper does not know its task")?;
        *guard = Some(Guard::begin(task, record.cgroup.clone()).context("cannot start the task's guard")?);
    }
    let pid = if Bundle(dir).exists() {
        let (program, arguments) = argv.split_first().context("the command is empty")?;
        let status = Command::new(program).args(arguments).status().context(failed)?;
        if !status.success() {
            return Ok(Start::Failed(status));
        }
        Bundle(dir).pid(PID)
    } else {
        let environment = record.environment(dir).context("the task has no environment")?;
        let stdout = io::stdout().as_fd().try_clone_to_owned().context(failed)?;
        let stderr = io::stderr().as_fd().try_clone_to_owned().context(failed)?;
        let slot = Slot::open(dir, Role::Kept).context(failed)?;
        // A stalled disk may have held the start up until the successor runs.
        if guard.as_ref().is_some_and(Guard::has_expired) {
            return Err(io::Error::other("the task's permit has ended"));
        }
        Some(spawn::spawn(&argv, &environment, &record.cgroup, [stdout, stderr], Some(slot))?)
    };
    Ok(Start::Running(pid.and_then(Pid::from_raw).context("the runtime has named no process")?))
}

/// Makes this process outlive the shim and its unit. Returns the command to start.
fn become_keeper(dir: &Path) -> io::Result<Vec<String>> {
    rustix::process::setsid()?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Slot::open(dir, Role::Keeper)?.fill()?;
    cgroup::leave_unit();
    let argv = serde_json::from_slice(&fs::read(dir.join(COMMAND_FILE))?)?;
    // A command may hold a password, and the directory outlasts the task.
    fs::remove_file(dir.join(COMMAND_FILE))?;
    Ok(argv)
}

/// Also reaps the other processes that the keeper inherits. A child of crun may be the parent of `main` for a moment.
fn wait_without_reaping(main: Pid) -> io::Result<Exit> {
    loop {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        rustix::io::retry_on_intr(|| rustix::process::waitid(WaitId::All, options))?;
        if let Ok(Some(status)) = rustix::process::waitid(WaitId::Pid(main), options | WaitIdOptions::NOHANG) {
            let signal = status.terminating_signal().map(Exit::Signal);
            return Ok(status.exit_status().map(Exit::Code).or(signal).unwrap_or(Exit::Unknown));
        }
        for other in procfs::children().into_iter().filter_map(Pid::from_raw).filter(|pid| *pid != main) {
            rustix::process::waitpid(Some(other), WaitOptions::NOHANG)?;
        }
    }
}

const COMMAND_FILE: &str = "command";
const EXIT_FILE: &str = "exit";
const EXIT_BYTES: usize = 32;
