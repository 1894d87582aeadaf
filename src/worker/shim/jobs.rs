//! Starts a helper process for each job of the daemon (`worker::helper`).
//!
//! A thread of its own waits for each. The supervisor sees only the children of the main thread, and so leaves it alone.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, WaitOptions};

use super::layout::Layout;
use crate::linux::budget::Pool;
use crate::linux::cgroup::Cgroup;
use crate::linux::spawn::{self, Environment};
use crate::oci::bundle::helper_command;
use crate::oci::paths::cannot;
use crate::restic::lock_within;
use skep_base::sys::{credentials, thread};

#[derive(Debug)]
pub struct Jobs {
    listener: UnixListener,
    running: Pool,
}

impl Jobs {
    pub fn listen(socket: &Path) -> io::Result<Self> {
        // An earlier shim's socket. If it cannot be deleted, `bind` says so.
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket)?;
        listener.set_nonblocking(true)?;
        if has_abandoned_trial() {
            thread::spawn("job", sweep_trials)?;
        }
        Ok(Self { listener, running: Pool::new(MAX_JOBS) })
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
        let run = move || {
            run_helper("job", connection.into()).unwrap_or_else(|error| warn!("a job has failed: {error}"));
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

/// Whether a trial of a backup has left its directory. A trial that runs holds the lock.
fn has_abandoned_trial() -> bool {
    let trials = Layout::current().trials();
    trials.read_dir().is_ok_and(|mut entries| entries.next().is_some()) && lock_within(&trials, Duration::ZERO).is_ok()
}

fn sweep_trials() {
    let input = File::open("/dev/null").map_err(cannot("start a helper"));
    if let Err(error) = input.and_then(|input| run_helper("sweep-trials", input.into())) {
        warn!("the files of a trial stay: {error}");
    }
}

fn run_helper(role: &str, input: OwnedFd) -> Result<(), String> {
    let open = || Ok([input, File::create("/dev/null")?.into(), io::stderr().as_fd().try_clone_to_owned()?]);
    let stdio: [OwnedFd; 3] = open().map_err(cannot::<io::Error>("start a helper"))?;
    let environment = Environment { dir: ".".into(), ..Environment::default() };
    let pid = spawn::spawn_attached(&helper_command(&[role]), &environment, &Cgroup::default(), stdio)?;
    let wait = || rustix::process::waitpid(Pid::from_raw(pid), WaitOptions::empty());
    rustix::io::retry_on_intr(wait).map(drop).map_err(cannot("wait for a helper"))
}

const MAX_JOBS: usize = 256;
