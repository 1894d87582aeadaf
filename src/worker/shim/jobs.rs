//! Starts a helper process for each job of the daemon (`worker::helper`).
//!
//! A thread of its own waits for each. The supervisor sees only the children of the main thread, and so leaves it alone.
//! That thread reads the usage of tasks itself, because the daemon asks for it every 30 seconds, even on a node at rest.

use std::fs::File;
use std::io::{self, BufReader};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rustix::net::RecvFlags;
use rustix::process::{Pid, WaitOptions};

use super::layout::Layout;
use crate::linux::budget::Pool;
use crate::linux::cgroup::Cgroup;
use crate::linux::spawn::{self, Environment};
use crate::oci::bundle::helper_command;
use crate::oci::job::{self, Job};
use crate::restic::lock_within;
use skep_base::sys::error::Context as _;
use skep_base::sys::{credentials, thread};
use skep_base::types::ObjectId;
use skep_base::types::workload::stream::Usage;

/// Returns the usage of those of the tasks that run, whichever executor runs them. It may block.
pub type ReadUsage = fn(Vec<ObjectId>) -> Vec<(ObjectId, Usage)>;

#[derive(Debug)]
pub struct Jobs {
    listener: UnixListener,
    running: Pool,
    read_usage: ReadUsage,
}

impl Jobs {
    pub fn listen(socket: &Path, read_usage: ReadUsage) -> io::Result<Self> {
        // An earlier shim's socket. If it cannot be deleted, `bind` says so.
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket)?;
        listener.set_nonblocking(true)?;
        if has_abandoned_trial() {
            thread::spawn("job", sweep_trials)?;
        }
        Ok(Self { listener, running: Pool::new(MAX_JOBS), read_usage })
    }

    pub fn accept(&self) {
        while let Ok((connection, _)) = self.listener.accept() {
            self.start(connection).unwrap_or_else(|error| warn!("refused a job: {error}"));
        }
    }

    fn start(&self, connection: UnixStream) -> io::Result<()> {
        if credentials::of_peer(&connection)?.uid != rustix::process::geteuid() {
            return Err(io::Error::other("it is from another user"));
        }
        let claim = self.running.claim(1).ok_or_else(|| io::Error::other(format!("{MAX_JOBS} are running")))?;
        let read_usage = self.read_usage;
        let run = move || {
            let result = if asks_for_usage(&connection) {
                answer_usage(&connection, read_usage).context("cannot tell the usage of tasks")
            } else {
                run_helper("job", connection.into())
            };
            result.unwrap_or_else(|error| warn!("a job has failed: {error}"));
            if has_abandoned_trial() {
                sweep_trials();
            }
            drop(claim);
        };
        thread::spawn("job", run).map(drop)
    }
}

impl AsFd for Jobs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// Waits for the start of the job, and leaves it unread. A helper can do any job that is not recognised here.
fn asks_for_usage(connection: &UnixStream) -> bool {
    let mut start = [0; USAGE_JOB_START.len()];
    rustix::net::recv(connection, &mut start, RecvFlags::PEEK).is_ok() && start == *USAGE_JOB_START
}

fn answer_usage(connection: &UnixStream, read_usage: ReadUsage) -> io::Result<()> {
    let Job::Usage(tasks) = job::receive(&mut BufReader::new(connection))? else {
        bail!("it is another job");
    };
    job::reply(connection, Ok(read_usage(tasks)))
}

/// Whether a trial of a backup has left its directory. A trial that runs holds the lock.
fn has_abandoned_trial() -> bool {
    let trials = Layout::current().trials();
    trials.read_dir().is_ok_and(|mut entries| entries.next().is_some()) && lock_within(&trials, Duration::ZERO).is_ok()
}

fn sweep_trials() {
    let input = File::open("/dev/null").context("cannot start a helper");
    if let Err(error) = input.and_then(|input| run_helper("sweep-trials", input.into())) {
        warn!("the files of a trial stay: {error}");
    }
}

fn run_helper(role: &str, input: OwnedFd) -> io::Result<()> {
    let open =
        || io::Result::Ok([input, File::create("/dev/null")?.into(), io::stderr().as_fd().try_clone_to_owned()?]);
    let stdio: [OwnedFd; 3] = open().context("cannot start a helper")?;
    let environment = Environment { dir: ".".into(), ..Environment::default() };
    let pid = spawn::spawn_attached(&helper_command(&[role]), &environment, &Cgroup::default(), stdio)?;
    let wait = || rustix::process::waitpid(Pid::from_raw(pid), WaitOptions::empty());
    rustix::io::retry_on_intr(wait).map(drop).context("cannot wait for a helper")
}

const MAX_JOBS: usize = 256;
/// The first bytes of [`Job::Usage`] in JSON.
const USAGE_JOB_START: &[u8; 9] = br#"{"usage":"#;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_tasks_is_read_without_a_helper() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("jobs");
        let jobs = Jobs::listen(&socket, |tasks| vec![(tasks[0], Usage::default())]).unwrap();
        let connection = UnixStream::connect(&socket).unwrap();
        job::send(&connection, &Job::Usage(vec![ObjectId(7)])).unwrap();
        jobs.accept();
        let answer: Result<Vec<(ObjectId, Usage)>, String> = job::receive(&mut BufReader::new(connection)).unwrap();
        assert_eq!(answer.unwrap()[0].0, ObjectId(7));
    }
}
