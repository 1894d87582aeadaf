//! Runs blocking jobs on a bounded number of threads, which exist only while there is work.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::sys::thread;

/// Callers bound the queue: a task has at most one job in each pool.
pub struct Pool {
    name: &'static str,
    max_threads: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Box<dyn FnOnce() + Send>>,
    threads: usize,
}

impl Pool {
    pub fn new(name: &'static str, max_threads: usize) -> Self {
        Self { name, max_threads, state: Arc::default() }
    }

    /// Jobs begin in the order of submission.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) {
        lock(&self.state).queue.push_back(Box::new(job));
        self.resume();
    }

    /// Starts a thread if a job waits for one. Also to be called now and then, because starting a thread can fail.
    pub fn resume(&self) {
        let mut state = lock(&self.state);
        if state.queue.is_empty() || state.threads == self.max_threads {
            return;
        }
        let shared = self.state.clone();
        let next = move || {
            let mut state = lock(&shared);
            let job = state.queue.pop_front();
            state.threads -= usize::from(job.is_none());
            job
        };
        match thread::spawn(self.name, move || std::iter::from_fn(next).for_each(|job| job())) {
            Ok(_) => state.threads += 1,
            Err(error) => log::warn!("cannot start the thread {}: {error}", self.name),
        }
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}
