//! Runs each probe or visit on a thread of its own, so that a server that hangs delays no other server's result.

use std::collections::BTreeSet;
use std::path::Path;

use crossbeam_channel::{Receiver, Sender};

use crate::linux::net::in_namespace;
use skep_base::sys::thread;
use skep_base::sys::wake::Wake;

/// Runs at most one job at a time for each key `K`. A job yields an `R`.
pub struct Pool<K, R> {
    running: BTreeSet<K>,
    /// The most jobs that run at once.
    limit: usize,
    sender: Sender<(K, Option<R>)>,
    receiver: Receiver<(K, Option<R>)>,
    /// Wakes the thread that calls [`Self::take`] when a result arrives.
    wake: Option<Wake>,
}

impl<K: Clone + Ord + Send + 'static, R: Send + 'static> Pool<K, R> {
    pub fn new(limit: usize, wake: Option<Wake>) -> Self {
        let (sender, receiver) = crossbeam_channel::bounded(limit);
        Self { running: BTreeSet::new(), limit, sender, receiver, wake }
    }

    pub const fn running(&self) -> &BTreeSet<K> {
        &self.running
    }

    /// Starts the job in `namespace`. Does nothing if the pool is full, or a job with this key is running. If the
    /// thread cannot start or cannot enter the namespace, no result arrives, and the caller will start the job again.
    pub fn start(&mut self, key: K, namespace: Option<&Path>, job: impl FnOnce() -> R + Send + 'static) {
        if self.running.len() >= self.limit || self.running.contains(&key) {
            return;
        }
        let namespace = namespace.map(Path::to_path_buf);
        let sender = self.sender.clone();
        let wake = self.wake.clone();
        let job_key = key.clone();
        let run = move || {
            let result = match namespace {
                Some(path) => in_namespace(&path, || Ok(job())).ok(),
                None => Some(job()),
            };
            // The key is sent even without a result, so that the pool learns that the job has ended.
            let has_result = result.is_some();
            let is_sent = sender.send((job_key, result)).is_ok();
            if is_sent
                && has_result
                && let Some(wake) = wake
            {
                wake.wake();
            }
        };
        if thread::spawn("https-probe", run).is_ok() {
            self.running.insert(key);
        }
    }

    /// Returns the results that have arrived.
    pub fn take(&mut self) -> Vec<(K, R)> {
        let mut results = Vec::new();
        for (key, result) in self.receiver.try_iter() {
            self.running.remove(&key);
            if let Some(result) = result {
                results.push((key, result));
            }
        }
        results
    }

    /// Forgets the running jobs. Their results will be dropped.
    pub fn clear(&mut self) {
        *self = Self::new(self.limit, self.wake.take());
    }
}
