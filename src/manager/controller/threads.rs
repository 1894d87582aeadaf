//! Runs the blocking jobs of a controller, each on a short-lived thread, and queues their events for the controller.
//!
//! A controller does no I/O. It hands a job to its runner, which calls [`JobThreads::spawn`]. When the job has an event,
//! the controllers' thread is woken, and the controller takes the event in its next `reconcile`.
//!
//! Nobody joins these threads, so a job that hangs cannot delay the end of a term. Each job must have a timeout, or
//! another way to be ended.
//!
//! Not here: how many jobs run at once, and when one is retried. Each controller decides that.

use std::io;
use std::mem::{discriminant, take};
use std::sync::{Arc, Mutex};

use skep_base::sys::mutex::lock;
use skep_base::sys::thread;

/// The job threads of one controller, and the queue of their events. Clones share the queue.
///
/// `K` identifies a job, and `E` is what a job reports.
pub struct JobThreads<K, E>(Arc<Shared<K, E>>);

struct Shared<K, E> {
    thread_name: &'static str,
    /// The events that the controller has not taken yet, oldest first.
    events: Mutex<Vec<(K, E)>>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl<K: Send + 'static, E: Send + 'static> JobThreads<K, E> {
    /// Creates an empty queue, and starts no thread yet.
    ///
    /// `wake` is called after each event is queued. It must not keep the controllers' thread alive, because a job may
    /// outlast that thread.
    pub fn new(thread_name: &'static str, wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared { thread_name, events: Mutex::default(), wake: Box::new(wake) }))
    }

    /// Runs `job` on a new thread, and reports its result under `key`.
    ///
    /// If the thread cannot be started, nothing is reported. The caller must then [`Self::report`] a failure, or the
    /// controller would wait for the job for ever.
    pub fn spawn(&self, key: K, job: impl FnOnce() -> E + Send + 'static) -> io::Result<()> {
        let threads = self.clone();
        thread::spawn(self.0.thread_name, move || threads.report(key, job()))?;
        Ok(())
    }

    /// Queues an event of the job `key`, and wakes the controller.
    pub fn report(&self, key: K, event: E) {
        lock(&self.0.events).push((key, event));
        (self.0.wake)();
    }

    /// Queues an event like [`Self::report`], and drops the job's queued event of the same enum variant.
    ///
    /// A job that reports its progress often can therefore not fill the queue.
    pub fn report_latest(&self, key: K, event: E)
    where
        K: PartialEq,
    {
        let mut events = lock(&self.0.events);
        events.retain(|(older_key, older)| *older_key != key || discriminant(older) != discriminant(&event));
        events.push((key, event));
        drop(events);
        (self.0.wake)();
    }

    /// Removes and returns the queued events, oldest first.
    pub fn take_events(&self) -> Vec<(K, E)> {
        take(&mut lock(&self.0.events))
    }

    pub fn has_events(&self) -> bool {
        !lock(&self.0.events).is_empty()
    }
}

// `derive` would require `K: Clone` and `E: Clone`.
impl<K, E> Clone for JobThreads<K, E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crossbeam_channel::{Receiver, bounded};

    use super::JobThreads;

    const DEADLINE: Duration = Duration::from_secs(30);

    #[derive(Debug, PartialEq)]
    enum Event {
        Progress(u32),
        Ended(String),
    }

    /// Returns the threads, and a channel that gets a message for each call of their `wake`.
    fn threads() -> (JobThreads<u32, Event>, Receiver<()>) {
        let (wake, woken) = bounded(16);
        (JobThreads::new("job", move || wake.send(()).unwrap()), woken)
    }

    #[test]
    fn a_job_runs_on_a_named_thread_and_its_result_is_taken_once() {
        let (threads, woken) = threads();
        threads.spawn(7, || Event::Ended(std::thread::current().name().unwrap().to_owned())).unwrap();

        woken.recv_timeout(DEADLINE).unwrap();
        assert!(threads.has_events());
        assert_eq!(threads.take_events(), [(7, Event::Ended("job".to_owned()))]);
        assert!(!threads.has_events());
    }

    #[test]
    fn a_blocked_job_delays_neither_another_job_nor_the_end_of_the_term() {
        let (threads, woken) = threads();
        let (release, released) = bounded(1);
        threads.spawn(1, move || Event::Ended(released.recv().unwrap())).unwrap();
        threads.spawn(2, || Event::Ended("quick".to_owned())).unwrap();

        woken.recv_timeout(DEADLINE).unwrap();
        assert_eq!(threads.take_events(), [(2, Event::Ended("quick".to_owned()))]);

        drop(threads);
        release.send("slow".to_owned()).unwrap();
        woken.recv_timeout(DEADLINE).unwrap();
    }

    #[test]
    fn all_reported_events_are_kept_in_order() {
        let (threads, woken) = threads();
        threads.report(1, Event::Progress(10));
        threads.report(1, Event::Progress(20));

        assert_eq!(threads.take_events(), [(1, Event::Progress(10)), (1, Event::Progress(20))]);
        assert_eq!(woken.len(), 2);
    }

    #[test]
    fn the_latest_event_replaces_only_one_of_the_same_job_and_variant() {
        let (threads, woken) = threads();
        threads.report_latest(1, Event::Progress(10));
        threads.report_latest(2, Event::Progress(15));
        threads.report_latest(1, Event::Ended("done".to_owned()));
        threads.report_latest(1, Event::Progress(20));

        let expected = [(2, Event::Progress(15)), (1, Event::Ended("done".to_owned())), (1, Event::Progress(20))];
        assert_eq!(threads.take_events(), expected);
        assert_eq!(woken.len(), 4);
    }
}
