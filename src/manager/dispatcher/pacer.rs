//! Limits how many nodes a second are told of new tasks.
//!
//! A batch of starts costs four exchanges with its node, whatever its size. The scheduler spreads a large deployment over all
//! nodes, so without a limit every batch would have one task. With it, a node's tasks collect while it waits for its turn.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use skep_base::sys::time::Instant;

/// A queue without duplicates, behind a token bucket.
#[derive(Debug)]
pub(super) struct Pacer<K> {
    queue: VecDeque<K>,
    queued: BTreeSet<K>,
    /// When the bucket is full again.
    full_at: Instant,
}

impl<K> Default for Pacer<K> {
    fn default() -> Self {
        Self { queue: VecDeque::new(), queued: BTreeSet::new(), full_at: Instant::default() }
    }
}

impl<K: Copy + Ord> Pacer<K> {
    pub fn push(&mut self, key: K) {
        if self.queued.insert(key) {
            self.queue.push_back(key);
        }
    }

    pub fn pop(&mut self, now: Instant) -> Option<K> {
        self.next_deadline().filter(|at| *at <= now)?;
        self.full_at = self.full_at.max(now) + INTERVAL;
        self.queue.pop_front().inspect(|key| _ = self.queued.remove(key))
    }

    /// When [`Self::pop`] has something.
    pub fn next_deadline(&self) -> Option<Instant> {
        let burst_ns = (INTERVAL * (BURST - 1)).as_nanos() as u64;
        (!self.queue.is_empty()).then(|| Instant::from_nanos(self.full_at.as_nanos().saturating_sub(burst_ns)))
    }
}

/// The exchanges then take about a sixth of a core.
const INTERVAL: Duration = Duration::from_millis(1);
/// One task for each node of the largest swarm does not wait.
const BURST: u32 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_at_once_and_the_rest_takes_turns() {
        let mut pacer = Pacer::default();
        let now = Instant::default() + Duration::from_secs(100);
        let drain = |pacer: &mut Pacer<u32>, now| std::iter::from_fn(|| pacer.pop(now)).collect::<Vec<_>>();
        for key in 0..BURST + 2 {
            pacer.push(key);
        }
        assert_eq!(drain(&mut pacer, now), (0..BURST).collect::<Vec<_>>());
        for key in [0, BURST, 0] {
            pacer.push(key);
        }
        assert_eq!(pacer.next_deadline(), Some(now + INTERVAL));
        assert_eq!(drain(&mut pacer, now + INTERVAL), [BURST]);
        assert_eq!(drain(&mut pacer, now + 9 * INTERVAL), [BURST + 1, 0]);
        assert_eq!(pacer.next_deadline(), None);
    }
}
