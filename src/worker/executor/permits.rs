//! The permission to start a task whose preparation has ended.
//!
//! During a pull or a wait for a volume, the swarm may declare the node down and run the task elsewhere. An executor therefore
//! asks again just before the start. The task manager answers under a new lease (`tasks::lease`).

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, OnceLock};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use skep_base::sys::mutex::lock;
use skep_base::sys::time::Instant;
use skep_base::sys::wake::Wake;
use skep_base::types::ObjectId;

#[derive(Debug, Default)]
pub struct Permits {
    /// The [`uptime`] at which each ends.
    ends: Mutex<BTreeMap<ObjectId, Instant>>,
    granted: Condvar,
    /// For a thread that cannot wait for `granted`.
    wake: OnceLock<Wake>,
}

impl Permits {
    pub fn grant(&self, task: ObjectId, until: Instant) {
        let mut ends = lock(&self.ends);
        let now = uptime();
        ends.retain(|_, end| now < *end);
        ends.insert(task, until);
        self.granted.notify_all();
        if let Some(wake) = self.wake.get() {
            wake.wake();
        }
    }

    pub fn subscribe(&self, wake: &Wake) {
        self.wake.get_or_init(|| wake.clone());
    }

    /// Uses up the task's permit without waiting, and returns its end.
    pub fn try_take(&self, task: ObjectId) -> Option<Instant> {
        lock(&self.ends).remove(&task)
    }

    /// Waits a moment for the task's permit, and uses it up. Returns whether there was a valid one.
    pub fn take(&self, task: ObjectId) -> bool {
        let waited = self.granted.wait_timeout_while(lock(&self.ends), PATIENCE, |ends| !ends.contains_key(&task));
        waited.is_ok_and(|(mut ends, _)| ends.remove(&task).is_some_and(|end| uptime() < end))
    }
}

/// The clock of leases. Unlike the monotonic clock it goes on during a suspend, as the leader's count of a lease does.
pub fn uptime() -> Instant {
    let time = clock_gettime(ClockId::Boottime);
    Instant::default() + Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// After this time the executor looks whether the task was stopped meanwhile.
const PATIENCE: Duration = Duration::from_millis(250);
