//! One run of a task's health check. It writes no file, because it repeats every few seconds, perhaps on an SD card.

use std::io::{self, PipeReader, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use crate::executor::health::{CheckFailure, HealthCheck, one_line};
use crate::linux::cgroup::Cgroup;
use crate::linux::mark::{self, Mark};
use crate::linux::pid_file::{self, Role};
use crate::linux::procfs::{self, ProcessId};
use crate::linux::spawn::{self, Environment, Spawning, Trace};
use skep_base::sys::error::Context as _;
use skep_base::sys::time::Instant;

#[derive(Debug)]
pub struct Probe {
    pub pid: i32,
    pub started: Instant,
    pub deadline: Instant,
    child: Spawning,
    pipe: PipeReader,
    /// The end of its output.
    output: Vec<u8>,
}

impl Probe {
    /// Starts a probe of the task in `dir`. `register` gets the pipe of its output.
    pub fn start(
        check: &HealthCheck,
        environment: &Environment,
        cgroup: &Cgroup,
        dir: &Path,
        now: Instant,
        register: impl FnOnce(BorrowedFd<'_>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let open = || -> io::Result<(PipeReader, [OwnedFd; 2])> {
            let (reader, writer) = io::pipe()?;
            rustix::io::ioctl_fionbio(&reader, true)?;
            std::os::unix::fs::fchown(&writer, Some(environment.credentials.uid), None)?;
            register(reader.as_fd())?;
            Ok((reader, [writer.try_clone()?.into(), writer.into()]))
        };
        let (pipe, output) = open().context("cannot start the health check")?;
        let trace = Mark::of_probes(dir).map(Trace::Mark);
        let (child, loan) = Spawning::begin(&check.argv, environment, cgroup, output, trace)?;
        drop(loan);
        Ok(Self { pid: child.pid, child, started: now, deadline: now + check.timeout, pipe, output: Vec::new() })
    }

    pub fn read(&mut self) {
        // The limit keeps a probe that prints without pause from holding the shim. An empty pipe is the usual end.
        let _ = (&self.pipe).take(READ_BYTES).read_to_end(&mut self.output);
        self.output = self.output.split_off(self.output.len().saturating_sub(OUTPUT_BYTES));
    }

    /// Why it could not start, or the end of its output on one line, or `otherwise` if there is none.
    pub fn failure(&mut self, otherwise: &str) -> CheckFailure {
        if let Some(Err(error)) = self.child.outcome() {
            return CheckFailure::Explained(error.to_string());
        }
        self.read();
        let line = one_line(&String::from_utf8_lossy(&self.output));
        if line.is_empty() { CheckFailure::Silent(otherwise.to_owned()) } else { CheckFailure::Explained(line) }
    }
}

/// Kills the probes that an earlier shim left running for the tasks in `dirs`, with their descendants.
pub fn kill_leftovers(dirs: impl Iterator<Item = PathBuf>) {
    let mut marked = mark::marked_processes();
    for dir in dirs {
        let processes = Mark::of_probes(&dir).and_then(|mark| marked.remove(&mark));
        for process in processes.unwrap_or_default() {
            // A process that a finished probe has left in a container belongs to that container. The program of a running
            // probe descends from a helper outside, and is killed with the helper.
            if !procfs::is_in_other_pid_namespace(process.pid) {
                kill_with_descendants(process);
            }
        }
    }
}

/// Kills the probe that a shim up to version 0.4.0 left running for the task in `dir`. Such a probe has no mark.
pub fn kill_unmarked_leftover(dir: &Path) {
    if let Some(probe) = pid_file::read(dir, Role::Probe) {
        kill_with_descendants(probe);
    }
}

fn kill_with_descendants(probe: ProcessId) {
    if !probe.is_alive() {
        return;
    }
    // The probe is a subreaper and goes last, so a process that forks meanwhile is found in the next pass.
    spawn::kill(probe.pid, libc::SIGSTOP);
    let mut killed = Vec::new();
    for _ in 0..KILL_PASSES {
        let mut found = procfs::descendants(probe.pid);
        found.retain(|process| !killed.contains(process));
        if found.is_empty() {
            break;
        }
        for process in &found {
            spawn::kill(process.pid, libc::SIGKILL);
        }
        killed.append(&mut found);
    }
    spawn::kill(probe.pid, libc::SIGKILL);
}

const READ_BYTES: u64 = 1 << 20;
const OUTPUT_BYTES: usize = 4096;
const KILL_PASSES: usize = 16;
