//! Limits how many nodes a second are told of new tasks.
//!
//! Telling a node costs four messages, whether it gets one task or a hundred. The scheduler spreads a large deployment over
//! all nodes, so without a limit each node would hear of each task separately. With the limit, a node waits in a queue, and
//! then gets all of its new tasks at once.
//!
//! The messages compete with the scheduler for the processor. So the queue moves slowly while the scheduler is still
//! assigning tasks to waiting nodes, and quickly afterwards.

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
    /// Whether a waiting key was pushed again since the last [`Self::pop`]. That shows that the scheduler is still busy.
    was_pushed_again: bool,
    /// Until this time the scheduler counts as busy, and each key costs [`TOKENS_WHILE_BUSY`].
    busy_until: Instant,
}

impl<K> Default for Pacer<K> {
    fn default() -> Self {
        Self {
            queue: VecDeque::new(),
            queued: BTreeSet::new(),
            full_at: Instant::default(),
            was_pushed_again: false,
            busy_until: Instant::default(),
        }
    }
}

impl<K: Copy + Ord> Pacer<K> {
    /// Queues a key, unless it already waits.
    pub fn push(&mut self, key: K) {
        if self.queued.insert(key) {
            self.queue.push_back(key);
        } else {
            self.was_pushed_again = true;
        }
    }

    /// Takes the oldest key, if the bucket has a token for it.
    pub fn pop(&mut self, now: Instant) -> Option<K> {
        if std::mem::take(&mut self.was_pushed_again) {
            self.busy_until = now + BUSY_FOR;
        }
        let is_due = self.next_deadline().is_some_and(|deadline| deadline <= now);
        if !is_due {
            return None;
        }
        let key = self.queue.pop_front()?;
        self.queued.remove(&key);
        let tokens = if now < self.busy_until { TOKENS_WHILE_BUSY } else { 1 };
        self.full_at = self.full_at.max(now) + INTERVAL * tokens;
        Some(key)
    }

    /// Returns when [`Self::pop`] will have a key, or `None` if the queue is empty.
    pub fn next_deadline(&self) -> Option<Instant> {
        let burst_ns = (INTERVAL * (BURST - 1)).as_nanos() as u64;
        (!self.queue.is_empty()).then(|| Instant::from_nanos(self.full_at.as_nanos().saturating_sub(burst_ns)))
    }
}

/// The time for one token. At this pace the messages take between a sixth and a third of a core.
const INTERVAL: Duration = Duration::from_millis(1);
/// The size of the bucket. Each node of the largest swarm can get one task without a wait.
const BURST: u32 = 10_000;
const TOKENS_WHILE_BUSY: u32 = 5;
/// This is longer than the pause between two batches of a busy scheduler.
const BUSY_FOR: Duration = Duration::from_millis(500);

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
