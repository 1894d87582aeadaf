//! Limits how many nodes a second are told of new tasks.
//!
//! A batch of starts costs four exchanges with its node, whatever its size. The scheduler spreads a large deployment over all
//! nodes, so without a limit every batch would have one task. With it, a node's tasks collect while it waits for its turn.
//!
//! The exchanges compete with the scheduler for the processor. So turns are rare while further tasks arrive, and quick once
//! there is nothing more to collect.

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
    /// Whether a key that already waits was pushed again since the last [`Self::pop`].
    has_collected: bool,
    /// Until then a turn takes [`TOKENS_WHILE_COLLECTING`].
    collects_until: Instant,
}

impl<K> Default for Pacer<K> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            queued: BTreeSet::new(),
            full_at: Instant::default(),
            has_collected: false,
            collects_until: Instant::default(),
        }
    }
}

impl<K: Copy + Ord> Pacer<K> {
    pub fn push(&mut self, key: K) {
        if self.queued.insert(key) {
            self.queue.push_back(key);
        } else {
            self.has_collected = true;
        }
    }

    pub fn pop(&mut self, now: Instant) -> Option<K> {
        if std::mem::take(&mut self.has_collected) {
            self.collects_until = now + QUIET;
        }
        self.next_deadline().filter(|at| *at <= now)?;
        let tokens = if now < self.collects_until { TOKENS_WHILE_COLLECTING } else { 1 };
        self.full_at = self.full_at.max(now) + INTERVAL * tokens;
        self.queue.pop_front().inspect(|key| _ = self.queued.remove(key))
    }

    /// When [`Self::pop`] has something.
    pub fn next_deadline(&self) -> Option<Instant> {
        let burst_ns = (INTERVAL * (BURST - 1)).as_nanos() as u64;
        (!self.queue.is_empty()).then(|| Instant::from_nanos(self.full_at.as_nanos().saturating_sub(burst_ns)))
    }
}

/// The time for one token. At this pace the exchanges take between a sixth and a third of a core.
const INTERVAL: Duration = Duration::from_millis(1);
/// One task for each node of the largest swarm does not wait.
const BURST: u32 = 10_000;
const TOKENS_WHILE_COLLECTING: u32 = 5;
/// This is longer than the pause between two batches of a busy scheduler.
const QUIET: Duration = Duration::from_millis(500);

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
        pacer.push(0);
        assert_eq!(pacer.next_deadline(), Some(now + INTERVAL));
        assert_eq!(drain(&mut pacer, now + INTERVAL), [BURST]);
        assert_eq!(drain(&mut pacer, now + 9 * INTERVAL), [BURST + 1, 0]);
        assert_eq!(pacer.next_deadline(), None);
    }

    #[test]
    fn turns_are_rare_while_waiting_keys_are_pushed_again_and_quick_afterwards() {
        let mut pacer = Pacer::default();
        let mut now = Instant::default() + Duration::from_secs(100);
        for key in 0..2 * BURST {
            pacer.push(key);
        }
        while pacer.pop(now).is_some() {}
        let mut turns_in_a_second = |is_busy: bool| {
            let mut turns = 0;
            for _ in 0..1000 {
                now = now + Duration::from_millis(1);
                if is_busy {
                    pacer.push(2 * BURST - 1);
                }
                turns += u32::from(pacer.pop(now).is_some());
            }
            turns
        };
        assert_eq!([true, true, false, false].map(&mut turns_in_a_second), [200, 200, 600, 1000]);
    }
}
