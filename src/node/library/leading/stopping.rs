//! The first phase of a stop, in which the node still works and leads, so that the leader's work can finish.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::ThreadId;

use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};

/// Whether the program has asked its node to stop, and for which threads that stop waits.
#[derive(Debug, Default)]
pub struct Stopping {
    has_begun: Arc<AtomicBool>,
    /// The threads that are inside the leader's work.
    working: Mutex<Vec<ThreadId>>,
    returned: Condvar,
}

impl Stopping {
    /// From now on no work begins. The calling thread is no longer waited for, because it cannot return before its stop does.
    pub fn begin(&self) {
        self.has_begun.store(true, SeqCst);
        self.release_this_thread();
    }

    pub fn has_begun(&self) -> bool {
        self.has_begun.load(SeqCst)
    }

    /// The flag behind [`Self::has_begun`].
    pub fn flag(&self) -> Arc<AtomicBool> {
        self.has_begun.clone()
    }

    /// Calls `work`, which must not panic, and makes a stop wait for it. Returns `None` without a call if a stop has begun.
    pub fn hold_up<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        // The thread is listed before it looks, so a stop that begins later waits for it.
        lock(&self.working).push(std::thread::current().id());
        let result = (!self.has_begun()).then(work);
        self.release_this_thread();
        result
    }

    pub fn await_work(&self, deadline: Instant) {
        let is_working = |threads: &mut Vec<ThreadId>| !threads.is_empty();
        let waited = self.returned.wait_timeout_while(lock(&self.working), deadline.since(monotonic()), is_working);
        if waited.unwrap_or_else(PoisonError::into_inner).1.timed_out() {
            warn!("the leader's work has not returned, and goes on without the lead");
        }
    }

    fn release_this_thread(&self) {
        let own = std::thread::current().id();
        lock(&self.working).retain(|thread| *thread != own);
        self.returned.notify_all();
    }
}
