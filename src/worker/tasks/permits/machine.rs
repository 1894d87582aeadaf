//! Decides when to ask which manager for permits, and until when each task may run. No clock, no I/O.
//!
//! Every `now` comes from one clock, which must count the time that the machine is suspended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::object::Profile;
use skep_base::types::workload::exclusive::{Permit, least_duration_ms};
use skep_base::types::{ObjectId, Revision};

#[derive(Debug, Default)]
pub struct Renewer {
    /// The tasks that need permits, each with its latest one and the time at which that ends.
    tasks: BTreeMap<ObjectId, Option<(Permit, Instant)>>,
    next_at: Instant,
}

/// One request for permits.
#[derive(Clone, Debug)]
pub struct Renewal {
    pub tasks: Vec<ObjectId>,
    /// The permits count from this time, because the leader may have granted them at any later one.
    sent_at: Instant,
    /// After this long the next manager is asked.
    pub timeout: Duration,
}

impl Renewer {
    pub fn set_tasks(&mut self, tasks: &BTreeSet<ObjectId>) {
        self.tasks.retain(|id, _| tasks.contains(id));
        for id in tasks {
            if !self.tasks.contains_key(id) {
                self.tasks.insert(*id, None);
                self.next_at = Instant::default();
            }
        }
    }

    /// Returns when [`Self::take_renewal`] has something.
    pub fn next_renewal(&self) -> Option<Instant> {
        (!self.tasks.is_empty()).then_some(self.next_at)
    }

    /// Returns the request to send now. Its outcome goes to [`Self::answered`].
    pub fn take_renewal(&mut self, now: Instant) -> Option<Renewal> {
        self.next_renewal().filter(|at| *at <= now)?;
        let timeout = self.shortest_duration() / 4;
        self.next_at = now + timeout;
        Some(Renewal { tasks: self.tasks.keys().copied().collect(), sent_at: now, timeout })
    }

    /// Takes the permits that a manager has sent, or none if the request has failed. Returns whether to stay with that manager.
    ///
    /// A refusal shortens no permit. It may come from a manager that somebody has recovered by mistake.
    pub fn answered(&mut self, now: Instant, renewal: &Renewal, permits: &[Permit]) -> bool {
        for permit in permits {
            if let Some(latest) = self.tasks.get_mut(&permit.task) {
                *latest = Some((*permit, renewal.sent_at + Duration::from_millis(permit.duration_ms)));
            }
        }
        let duration = self.shortest_duration();
        self.next_at = if permits.is_empty() { now + duration / 50 } else { renewal.sent_at + duration / 8 };
        !permits.is_empty()
    }

    /// Returns when the latest permit of a task ends.
    pub fn end(&self, task: ObjectId) -> Option<Instant> {
        self.tasks.get(&task)?.map(|(_, end)| end)
    }

    /// Returns the fence of each task that has got a permit.
    pub fn fences(&self) -> impl Iterator<Item = (ObjectId, Revision)> {
        self.tasks.values().flatten().map(|(permit, _)| (permit.task, permit.fence))
    }

    /// A task whose duration is not known yet may have the least one.
    fn shortest_duration(&self) -> Duration {
        let least_ms = least_duration_ms(Profile::Lan);
        let durations_ms = self.tasks.values().map(|latest| latest.map_or(least_ms, |(permit, _)| permit.duration_ms));
        Duration::from_millis(durations_ms.min().unwrap_or(least_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::default() + Duration::from_millis(ms)
    }

    #[test]
    fn a_permit_counts_from_its_request_and_a_failure_leads_to_the_next_manager() {
        let task = ObjectId(1);
        let mut renewer = Renewer::default();
        assert_eq!(renewer.next_renewal(), None);
        renewer.set_tasks(&[task].into());
        let first = renewer.take_renewal(at(1000)).unwrap();
        assert!(renewer.answered(at(1900), &first, &[Permit { task, duration_ms: 40_000, fence: Revision(7) }]));
        assert_eq!((renewer.end(task), renewer.next_renewal()), (Some(at(41_000)), Some(at(6000))));

        let second = renewer.take_renewal(at(6000)).unwrap();
        assert_eq!(second.timeout, Duration::from_secs(10));
        assert!(!renewer.answered(at(16_000), &second, &[]));
        assert_eq!((renewer.end(task), renewer.next_renewal()), (Some(at(41_000)), Some(at(16_800))));
    }
}
