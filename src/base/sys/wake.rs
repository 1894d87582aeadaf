//! Wakes a thread that waits for a socket.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

/// An eventfd, shared by its clones. Any thread may wake it, and one thread waits on it.
#[derive(Clone, Debug)]
pub struct Wake(Arc<OwnedFd>);

impl Wake {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)))
    }

    /// Ends the current or the next [`Self::wait`].
    pub fn wake(&self) {
        // This fails only if the counter is full, and then a wake-up is already pending.
        let _ = rustix::io::write(&*self.0, &1_u64.to_ne_bytes());
    }

    /// Waits for a wake, for `socket` to be ready, or for `timeout`. Returns whether the socket is ready.
    pub fn wait(&self, socket: Option<(BorrowedFd<'_>, PollFlags)>, timeout: Duration) -> bool {
        self.wait_for_any(socket.as_slice(), timeout).contains(&true)
    }

    /// As [`Self::wait`], for several sockets. Returns for each whether it is ready.
    pub fn wait_for_any(&self, sockets: &[(BorrowedFd<'_>, PollFlags)], timeout: Duration) -> Vec<bool> {
        let mut polled = vec![PollFd::new(&*self.0, PollFlags::IN)];
        polled.extend(sockets.iter().map(|(socket, interest)| PollFd::from_borrowed_fd(*socket, *interest)));
        // A signal may interrupt the poll. The error is ignored, because callers tolerate an early return.
        let _ = poll(&mut polled, Timespec::try_from(timeout).ok().as_ref());
        if !polled[0].revents().is_empty() {
            let _ = rustix::io::read(&*self.0, &mut [0; 8]);
        }
        polled[1..].iter().map(|socket| !socket.revents().is_empty()).collect()
    }
}

/// Lets a thread poll this together with several sockets. When it is readable, call [`Wake::wait`] to reset it.
impl AsFd for Wake {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
