//! Wakes a thread that waits for a socket.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

/// An event descriptor. Clones share it; any thread wakes, and one thread waits.
#[derive(Clone, Debug)]
pub struct Wake(Arc<OwnedFd>);

impl Wake {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)))
    }

    /// Ends the present or the next [`Self::wait`].
    pub fn wake(&self) {
        // Fails only when the counter is full, and then the thread is woken already.
        let _ = rustix::io::write(&*self.0, &1_u64.to_ne_bytes());
    }

    /// Waits for a wake, for `socket` to be ready, or for `timeout`. Returns whether the socket is ready.
    pub fn wait(&self, socket: Option<(BorrowedFd<'_>, PollFlags)>, timeout: Duration) -> bool {
        let mut polled = vec![PollFd::new(&*self.0, PollFlags::IN)];
        polled.extend(socket.map(|(socket, interest)| PollFd::from_borrowed_fd(socket, interest)));
        // An interrupted wait is an early return, which callers allow for.
        let _ = poll(&mut polled, Timespec::try_from(timeout).ok().as_ref());
        if !polled[0].revents().is_empty() {
            let _ = rustix::io::read(&*self.0, &mut [0; 8]);
        }
        polled.get(1).is_some_and(|socket| !socket.revents().is_empty())
    }
}

/// For a thread that polls several sockets. It calls [`Wake::wait`] when this is readable.
impl AsFd for Wake {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
