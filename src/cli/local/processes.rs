//! Finds, starts and ends the processes of a local cluster.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::cluster::{Cluster, Done, OrFail as _};
use skep_base::sys::time::monotonic;
use skep_deploy::command::exit::Failure;
use skep_worker::linux::procfs;

/// Lists the processes that hold a lock. The kernel's list can skip a line while it changes, so it is read twice.
pub fn lock_holders() -> BTreeSet<i32> {
    let mut holders = BTreeSet::new();
    for _ in 0..2 {
        for line in fs::read_to_string("/proc/locks").unwrap_or_default().lines() {
            if let [_, "FLOCK", _, "WRITE", pid, ..] = line.split_whitespace().collect::<Vec<_>>()[..] {
                holders.extend(pid.parse::<i32>().ok().filter(|pid| *pid > 0));
            }
        }
    }
    holders
}

/// Returns each file that such a process has open, also if the file was deleted.
pub fn held_files() -> impl Iterator<Item = (i32, PathBuf)> {
    lock_holders().into_iter().flat_map(|pid| {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors.filter_map(move |descriptor| {
            let target = fs::read_link(descriptor.path()).ok()?;
            let bytes = target.as_os_str().as_bytes();
            Some((pid, OsStr::from_bytes(bytes.strip_suffix(b" (deleted)").unwrap_or(bytes)).into()))
        })
    })
}

/// Returns the process that holds the lock of a file. Taking the lock to test it could make a starting daemon fail.
pub fn holder(file: &Path) -> Option<i32> {
    let file = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    held_files().find(|(pid, path)| *path == file && *pid != procfs::own_pid()).map(|(pid, _)| pid)
}

pub fn has_arguments(pid: i32, wanted: &[&OsStr]) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    wanted.iter().all(|word| line.split(|byte| *byte == 0).any(|argument| argument == word.as_bytes()))
}

/// The last thread of a process holds its locks until the kernel has freed its memory, so a zombie must have no other.
pub fn is_dead(pid: i32) -> bool {
    procfs::stat(pid).is_none_or(|stat| stat.is_zombie)
}

/// Sends a signal to a process that may have ended.
pub fn send(pid: i32, signal: Signal) -> bool {
    Pid::from_raw(pid).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

pub fn signal(cluster: &Cluster, pid: i32, signal: Signal) -> Done {
    if send(pid, signal) || is_dead(pid) {
        return Ok(());
    }
    let failure = Failure::internal(format!("cannot stop process {pid} of another user"));
    Err(failure.with_hint(format!("use `{}`", cluster.as_root())))
}

pub fn kill_and_wait(cluster: &Cluster, pid: i32) -> Done {
    signal(cluster, pid, Signal::KILL)?;
    if poll(KILL_TIME, || is_dead(pid)) {
        return Ok(());
    }
    let failure = Failure::internal(format!("process {pid} does not end"));
    Err(failure.with_hint("it may wait for a disk or a file server; repeat the command when that answers"))
}

/// Stops the processes that `list` returns, and returns them. A stopped process cannot fork, so the list is complete once it no
/// longer grows.
pub fn stop_all(list: impl Fn() -> BTreeSet<i32>) -> BTreeSet<i32> {
    let mut stopped = BTreeSet::new();
    loop {
        let found = list();
        if found.is_subset(&stopped) {
            return stopped;
        }
        for pid in found {
            send(pid, Signal::STOP);
            stopped.insert(pid);
        }
    }
}

pub fn descendants(pid: i32) -> impl Iterator<Item = i32> {
    procfs::descendants(pid).into_iter().map(|process| process.pid)
}

/// Runs `command`, which ends in `setsid --fork PROGRAM`. That program outlives this one, and Ctrl-C does not reach it.
pub fn detach(mut command: Command, log: &Path) -> Done {
    let failed = format!("cannot open {}", log.display());
    let log = File::options().create(true).append(true).open(log).or_fail(&failed)?;
    command.stdin(Stdio::null()).stdout(log.try_clone().or_fail(&failed)?).stderr(log);
    command.status().map(drop).or_fail(&format!("cannot run {}", command.get_program().display()))
}

/// Waits until `is_done`, and returns false if `patience` is over first.
pub fn poll(patience: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = monotonic() + patience;
    while !is_done() {
        if monotonic() >= deadline {
            return false;
        }
        thread::sleep(POLL_PAUSE);
    }
    true
}

/// Does the work for all items at once, and returns the results in their order.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> Done<R> + Sync) -> Done<Vec<R>> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for item in items {
            let thread = thread::Builder::new().name("node".to_owned()).spawn_scoped(scope, || work(item));
            threads.push(thread.or_fail("cannot start a thread")?);
        }
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

const POLL_PAUSE: Duration = Duration::from_millis(10);
const KILL_TIME: Duration = Duration::from_secs(120);
