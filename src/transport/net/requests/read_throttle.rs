//! A flood of reads gives way to writes that queue.
//!
//! No write waits for a read, but both use the socket thread and the same processors, so clients that read in a loop
//! slow down writers. While thousands of writes a second queue at this manager, linearizable reads of connections that
//! only read wait for [`WRITES_PER_READ`] writes each, or for [`PATIENCE`]. They wait before their round starts, so
//! they are as fresh as any other read.
//!
//! A follower does the same while it applies as many changes from a leader that advertises the same host, because its
//! readers compete with that leader for processors. Followers on other hosts delay no reads for it.
//!
//! Not held back: the first [`STREAK`] reads of a connection after a pause or a write, and so what people type, what polls and what
//! reads in order to write; a read whose time is nearly over; lists, which take turns of their own; stale reads, status and watches.
//!
//! It is no defence: who has thousands of reads under way gets them all, later. And it does not know what writes queue for: if that is
//! the disk, or a leader nearby has processors to spare, a flood gives way for nothing.

use super::*;
use crate::transport::net::handler::ConnectionId;

/// Who floods, whether writes queue, and the reads that wait for that reason.
#[derive(Debug, Default)]
pub(super) struct ReadThrottle {
    /// When each connection has read last, and how often in a row.
    streaks: FxHashMap<ConnectionId, (Instant, u32)>,
    /// Since when how many writes have found a queue, or were made nearby.
    crowd: (Instant, usize),
    crowded_until: Instant,
    /// Writes that have arrived since reads were last let go.
    writes: usize,
    /// Changes of a leader on this machine since then, those writes among them.
    nearby: usize,
    /// Until when the leader counts as being on this machine.
    nearby_until: Instant,
    /// With keys of requests that are over.
    waiting: Vec<Key>,
    /// When the first of them has waited long enough.
    due: Option<Instant>,
}

impl ReadThrottle {
    /// A write has arrived, while so many were under way.
    pub fn write(&mut self, now: Instant, connection: ConnectionId, under_way: usize) {
        self.streaks.remove(&connection);
        self.writes = self.writes.saturating_add(1);
        // What is passed on to a leader on this machine counts when it comes back.
        if now >= self.nearby_until {
            self.count_crowd(now, usize::from(under_way >= QUEUE));
        }
    }

    /// Changes of a leader on this machine were applied. Its queue cannot be seen from here, so their rate alone decides.
    pub fn written_nearby(&mut self, now: Instant, changes: usize) {
        (self.nearby, self.nearby_until) = (self.nearby.saturating_add(changes), now + PATIENCE);
        self.count_crowd(now, changes);
    }

    fn count_crowd(&mut self, now: Instant, writes: usize) {
        if now.since(self.crowd.0) > PATIENCE {
            self.crowd = (now, 0);
        }
        self.crowd.1 = self.crowd.1.saturating_add(writes);
        if self.crowd.1 >= CROWD {
            (self.crowd, self.crowded_until) = ((now, 0), now + PATIENCE);
        }
    }

    /// Counts a request that needs a round. True when it is part of a flood that has to give way.
    pub fn read(&mut self, now: Instant, request: &Incoming) -> bool {
        if request.call != Call::Query {
            return false;
        }
        if self.streaks.len() >= CONNECTIONS {
            self.streaks.clear();
        }
        let (last, streak) = self.streaks.entry(request.stream.connection).or_default();
        (*last, *streak) = (now, if now.since(*last) > PAUSE { 1 } else { streak.saturating_add(1) });
        *streak > STREAK && now < self.crowded_until && request.deadline > now + 2 * PATIENCE
    }

    /// Keeps a read until [`Self::release`].
    pub fn hold(&mut self, now: Instant, key: Key) {
        self.waiting.push(key);
        self.due.get_or_insert(now + PATIENCE);
    }

    /// Adds all that wait to `round` if it is their turn. Together they cost least.
    pub fn release(&mut self, now: Instant, round: &mut Vec<Key>) {
        let writes = self.writes.max(self.nearby);
        if self.due.is_some_and(|due| due <= now || writes >= self.waiting.len() * WRITES_PER_READ) {
            (self.due, self.writes, self.nearby) = (None, 0, 0);
            round.append(&mut self.waiting);
        }
    }

    pub const fn deadline(&self) -> Option<Instant> {
        self.due
    }

    #[cfg(debug_assertions)]
    pub fn contains(&self, key: Key) -> bool {
        self.waiting.contains(&key)
    }
}

/// Reads in a row after which a connection floods.
const STREAK: u32 = 64;
/// Between two reads that are not in a row. More than it takes to be held back and answered.
const PAUSE: Duration = Duration::from_millis(200);
/// Connections that are remembered, closed ones among them; then all begin anew. Twice what the local socket takes.
const CONNECTIONS: usize = 8192;
/// Writes under way that are a queue.
const QUEUE: usize = 16;
/// So many writes find a queue within [`PATIENCE`] before reads give way for as long: 5,000 a second.
const CROWD: usize = 250;
/// To get an object takes a third to a half of the processor time of a write, so that reads are left less than a twentieth.
const WRITES_PER_READ: usize = 12;
/// The longest that a read is held back before a round.
const PATIENCE: Duration = Duration::from_millis(50);
