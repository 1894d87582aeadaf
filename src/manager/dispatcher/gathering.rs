//! Lets the changes that concern every node collect for a moment.
//!
//! Replacing one task changes its overlay and its ingress ports five times, in bursts of a few milliseconds. Each node of the overlay
//! would apply each change. Only the wake-up of a stream waits here: one that is woken for a task of its own sends all that it has.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_base::sys::time::Instant;

/// The streams that have something to send, all due at the same time.
#[derive(Debug)]
pub(super) struct Gathering<K> {
    streams: BTreeSet<K>,
    /// The most urgent change since the last [`Self::take_due`].
    untimed: Option<Urgency>,
    due: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// No traffic depends on it. It usually leaves with the next step of an update.
    Low,
    High,
}

impl<K> Default for Gathering<K> {
    fn default() -> Self {
        Self { streams: BTreeSet::new(), untimed: None, due: None }
    }
}

impl<K: Ord> Gathering<K> {
    pub fn push(&mut self, key: K, urgency: Urgency) {
        self.streams.insert(key);
        self.untimed = self.untimed.max(Some(urgency));
    }

    /// When [`Self::take_due`] must be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.untimed.map(|_| Instant::default()).or(self.due)
    }

    pub fn take_due(&mut self, now: Instant) -> BTreeSet<K> {
        let delay = self.untimed.take().map(|urgency| if urgency == Urgency::High { SHORT_DELAY } else { LONG_DELAY });
        self.due = self.due.into_iter().chain(delay.map(|delay| now + delay)).min();
        self.due.take_if(|due| *due <= now).map(|_| std::mem::take(&mut self.streams)).unwrap_or_default()
    }
}

/// Time for the few commits of one step. A task with a published port waits so much longer for its stop signal.
const SHORT_DELAY: Duration = Duration::from_millis(20);
const LONG_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::Urgency::{High, Low};
    use super::*;

    /// `changes` has the millisecond of each change. Returns those at which the stream is woken.
    fn check(changes: &[(u64, Urgency)]) -> Vec<u64> {
        let mut gathering = Gathering::default();
        let is_woken = |ms: &u64| {
            for (_, urgency) in changes.iter().filter(|(at, _)| at == ms) {
                gathering.push((), *urgency);
            }
            let now = Instant::default() + Duration::from_millis(*ms);
            gathering.next_deadline().is_some_and(|at| at <= now) && !gathering.take_due(now).is_empty()
        };
        (0..1000).filter(is_woken).collect()
    }

    #[test]
    fn a_burst_leaves_together_and_later_changes_do_not_postpone_it() {
        assert_eq!(check(&[(0, High), (5, High), (19, Low), (30, High)]), [20, 50]);
    }

    #[test]
    fn a_change_that_can_wait_leaves_with_the_next_one_or_after_half_a_second() {
        assert_eq!(check(&[(0, Low), (100, High), (200, Low)]), [120, 700]);
    }
}
