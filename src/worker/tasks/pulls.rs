//! Runs the pulls that precede an update, each on a thread of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::machine::PullKey;
use crate::executor::Executor;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::wake::Wake;
use skep_base::types::object::Task;
use skep_base::types::workload::pull::PullState;

/// The latest state of each pull, until it is taken. A pull whose entry is gone gives up.
#[derive(Default)]
pub struct Pulls(BTreeMap<PullKey, Arc<Mutex<Option<PullState>>>>);

impl Pulls {
    /// `wake` is woken when [`Self::take_states`] has something.
    pub fn begin(&mut self, key: PullKey, executor: Arc<dyn Executor>, task: Box<Task>, wake: Wake) {
        self.0.insert(key, Arc::default());
        let latest = &self.0[&key];
        let weak = Arc::downgrade(latest);
        let publish = move |state| {
            let is_wanted = weak.upgrade().map(|latest| *lock(&latest) = Some(state)).is_some();
            wake.wake();
            is_wanted
        };
        let run = move || {
            let result = executor.pull(&task, &|text| publish(PullState::Pulling(text)));
            publish(result.map_or_else(PullState::Failed, |()| PullState::Pulled));
        };
        if let Err(error) = thread::spawn("pull-ahead", run) {
            *lock(latest) = Some(PullState::Failed(format!("cannot start a thread: {error}")));
        }
    }

    pub fn cancel(&mut self, key: PullKey) {
        self.0.remove(&key);
    }

    pub fn take_states(&self) -> impl Iterator<Item = (PullKey, PullState)> {
        self.0.iter().filter_map(|(key, latest)| Some((*key, lock(latest).take()?)))
    }
}
