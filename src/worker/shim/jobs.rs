//! Starts a helper process for each job of the daemon (`worker::helper`).
//!
//! A thread of its own waits for each. The supervisor sees only the children of the main thread, and so leaves it alone.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::base::sys::{credentials, thread};
use crate::worker::linux::budget::Pool;
use crate::worker::oci::bundle::{HELPER_ARGUMENT, OWN_BINARY};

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
            let helper = Command::new(OWN_BINARY)
                .args([HELPER_ARGUMENT, "job"])
                .env_clear()
                .stdin(OwnedFd::from(connection))
                .stdout(Stdio::null())
                .spawn();
            if let Err(error) = helper.and_then(|mut helper| helper.wait()) {
                warn!("cannot run a helper: {error}");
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

const MAX_JOBS: usize = 256;
