//! A pipeline stage that any thread with work for it may run.
//!
//! For one small write, waking a sleeping thread costs more latency and CPU time than most stages' own work. A thread
//! that has queued work therefore runs the stage itself if it is idle ([`Stage::try_run`]). If another thread is
//! running the stage, that thread checks for new work before it returns.
//!
//! Only one thread runs the stage at a time, `try_run` never waits, and no work queued before the call is missed.
//!
//! A stage must not block, because it may run on a thread that has other duties.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst, fence};
use std::sync::{Mutex, MutexGuard, TryLockError};

/// A stage's state, present between [`Stage::begin`] and [`Stage::end`], and a flag for pending work.
pub struct Stage<T> {
    state: Mutex<Option<T>>,
    due: AtomicBool,
}

impl<T> Default for Stage<T> {
    fn default() -> Self {
        Self { state: Mutex::new(None), due: AtomicBool::new(false) }
    }
}

impl<T> std::fmt::Debug for Stage<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stage").field("due", &self.due).finish_non_exhaustive()
    }
}

impl<T> Stage<T> {
    /// Starts the stage with `state`.
    pub fn begin(&self, state: T) {
        *self.lock() = Some(state);
    }

    /// Stops the stage and returns its state. Work that is queued later is not processed.
    pub fn end(&self) -> Option<T> {
        self.lock().take()
    }

    /// Runs `turn` on this thread, and repeats it while other threads signal more work.
    ///
    /// Returns false if the stage is stopped or already running. In the second case, the call that is running the stage
    /// does the work. That call may be further up this thread's own stack.
    pub fn try_run(&self, mut turn: impl FnMut(&mut T)) -> bool {
        self.due.store(true, SeqCst);
        // If `try_lock` fails, no work is lost: the lock's holder checks `due` again after it unlocks.
        while self.is_due() {
            let mut state = match self.state.try_lock() {
                Ok(state) => state,
                Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => return false,
            };
            let Some(state) = state.as_mut() else { return false };
            while self.due.swap(false, SeqCst) {
                turn(state);
            }
        }
        true
    }

    /// Waits for the stage to be free, then runs `turn` until no work is pending. Returns the last result, or `None` if
    /// the stage is stopped. Meant for the stage's own thread, which may block.
    pub fn run<R>(&self, mut turn: impl FnMut(&mut T) -> R) -> Option<R> {
        loop {
            let mut state = self.lock();
            self.due.store(false, SeqCst);
            let result = turn(state.as_mut()?);
            drop(state);
            if !self.is_due() {
                return Some(result);
            }
        }
    }

    /// One thread sets `due` and then tries the lock, while another unlocks and then reads `due`. A mutex does not order those
    /// steps on every processor. With the fence between them, at least one thread sees what the other has written.
    fn is_due(&self) -> bool {
        fence(SeqCst);
        self.due.load(SeqCst)
    }

    /// A panic in a turn stops the stage.
    fn lock(&self) -> MutexGuard<'_, Option<T>> {
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            *state = None;
            state
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;

    #[test]
    fn concurrent_callers_leave_no_work_unprocessed() {
        const EACH: u64 = 20_000;
        let stage = Arc::new(Stage::default());
        let queued = Arc::new(AtomicU64::new(0));
        stage.begin(0_u64);
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let stage = stage.clone();
                let queued = queued.clone();
                std::thread::spawn(move || {
                    for _ in 0..EACH {
                        queued.fetch_add(1, SeqCst);
                        stage.try_run(|taken| *taken += queued.swap(0, SeqCst));
                    }
                })
            })
            .collect();
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!((queued.load(Relaxed), stage.end()), (0, Some(4 * EACH)));
    }

    #[test]
    fn work_queued_from_inside_the_stage_is_done_by_the_same_call() {
        let stage = Stage::default();
        stage.begin(3);
        let turns = AtomicU64::new(0);
        let nested = |left: &mut u64| {
            turns.fetch_add(1, Relaxed);
            if *left > 0 {
                *left -= 1;
                assert!(!stage.try_run(|_| unreachable!("this thread is in the stage already")));
            }
        };
        assert!(stage.try_run(nested));
        assert_eq!((turns.load(Relaxed), stage.end()), (4, Some(0)));
    }

    #[test]
    fn a_stage_out_of_service_runs_nothing() {
        let stage = Stage::<u64>::default();
        assert!(!stage.try_run(|_| unreachable!()));
        assert_eq!(stage.run(|_| 1), None);
        stage.begin(1);
        assert_eq!(stage.run(|state| *state), Some(1));
        assert_eq!(stage.end(), Some(1));
        assert_eq!(stage.run(|state| *state), None);
    }
}
