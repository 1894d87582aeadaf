//! Drops large values on a background thread.
//!
//! Dropping the last clone of a state with a million objects visits each object, which takes 100 ms or more. Threads
//! that serve others must not stall for that long. A stream cannot know whether its clone will be the last. Every
//! stream therefore drops its clone of a large state in the background, at the cost of one thread per drop.

use std::ops::{Deref, DerefMut};

use super::thread;

/// A wrapper that drops its value on a new background thread if the drop is expected to be slow.
pub struct Heavy<T: Send + 'static> {
    /// `Some` until `drop` takes it.
    value: Option<T>,
    takes_long: bool,
}

impl<T: Send + 'static> Heavy<T> {
    /// Wraps `value`. It is dropped in the background only if `takes_long` is true.
    pub const fn new(value: T, takes_long: bool) -> Self {
        Self { value: Some(value), takes_long }
    }
}

impl<T: Send + 'static> Drop for Heavy<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        if self.takes_long
            && let Err(error) = thread::spawn_background("reaper", move || drop(value))
        {
            // The failed spawn has dropped the closure, and the value with it.
            debug!("memory was given back in place: {error}");
        }
    }
}

impl<T: Send + 'static> Deref for Heavy<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("it is there until it is dropped")
    }
}

impl<T: Send + 'static> DerefMut for Heavy<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("it is there until it is dropped")
    }
}

impl<T: Send + std::fmt::Debug + 'static> std::fmt::Debug for Heavy<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.value.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{ThreadId, current};

    use super::*;

    struct DropReporter(Sender<ThreadId>);

    impl Drop for DropReporter {
        fn drop(&mut self) {
            let _ = self.0.send(current().id());
        }
    }

    #[test]
    fn only_a_slow_drop_runs_on_another_thread() {
        for takes_long in [false, true] {
            let (sender, receiver) = channel();
            drop(Heavy::new(DropReporter(sender), takes_long));
            let by = receiver.recv().ok();
            assert_eq!(by.map(|by| by != current().id()), Some(takes_long));
        }
    }
}
