//! Throttles read floods while writes are queueing.
//!
//! No write waits for a read, but both use the socket thread and the same processors, so clients that read in a loop
//! slow down writers. While thousands of writes a second queue at this manager, linearizable reads of connections that
//! only read wait for [`WRITES_PER_READ`] writes each, or for [`THROTTLE_WINDOW`]. They wait before their round starts,
//! so they are as fresh as any other read.
//!
//! A follower does the same while it applies as many changes from a leader that advertises the same host, because its
//! readers compete with that leader for processors. Followers on other hosts delay no reads for it.
//!
//! These reads are never delayed:
//!
//! - The first [`STREAK`] reads of a connection after a pause or a write. This covers interactive use, polling and
//!   read-modify-write.
//! - Reads close to their deadline.
//! - Lists, which have their own queue.
//! - Stale reads, status queries and watches.
//!
//! The throttle is no defence against abuse: a client with thousands of open reads gets them all, only later. It also
//! does not know why writes queue. If the disk is the bottleneck, or a leader on this host has idle processors, it
//! delays reads needlessly.

use super::*;
use crate::net::handler::ConnectionId;

/// Tracks read floods and write load, and holds the delayed reads.
#[derive(Debug, Default)]
pub(super) struct ReadThrottle {
    /// For each connection, the time of its last read and the number of consecutive reads.
    streaks: FxHashMap<ConnectionId, (Instant, u32)>,
    /// The start of the current measuring window, and a count of its writes that signal load: those that queued behind
    /// others, or came from a leader on this host.
    write_window: (Instant, usize),
    throttled_until: Instant,
    /// Writes that have arrived since reads were last released.
    writes: usize,
    /// Changes from a leader on this host since reads were last released. Overlaps with `writes`.
    nearby: usize,
    /// Until when the leader counts as being on this machine.
    nearby_until: Instant,
    /// The delayed reads. May contain keys of finished requests.
    waiting: Vec<Key>,
    /// When the oldest delayed read must be released.
    due: Option<Instant>,
}

impl ReadThrottle {
    /// Counts a write that arrived while `under_way` others were in flight.
    pub fn write(&mut self, now: Instant, connection: ConnectionId, under_way: usize) {
        self.streaks.remove(&connection);
        self.writes = self.writes.saturating_add(1);
        // Skip a write that goes to a leader on this host: it is counted once applied, in `written_nearby`.
        if now >= self.nearby_until {
            self.count_queued_writes(now, usize::from(under_way >= QUEUE));
        }
    }

    /// Counts applied changes from a leader on this host. The leader's queue is not visible here, so every change
    /// counts.
    pub fn written_nearby(&mut self, now: Instant, changes: usize) {
        self.nearby = self.nearby.saturating_add(changes);
        self.nearby_until = now + THROTTLE_WINDOW;
        self.count_queued_writes(now, changes);
    }

    fn count_queued_writes(&mut self, now: Instant, writes: usize) {
        if now.since(self.write_window.0) > THROTTLE_WINDOW {
            self.write_window = (now, 0);
        }
        self.write_window.1 = self.write_window.1.saturating_add(writes);
        if self.write_window.1 >= BUSY_WRITES {
            self.write_window = (now, 0);
            self.throttled_until = now + THROTTLE_WINDOW;
        }
    }

    /// Counts a request that needs a ReadIndex round. Returns true if the request must be delayed.
    pub fn read(&mut self, now: Instant, request: &Incoming) -> bool {
        if request.call != Call::Query {
            return false;
        }
        if self.streaks.len() >= CONNECTIONS {
            self.streaks.clear();
        }
        let (last, streak) = self.streaks.entry(request.stream.connection).or_default();
        (*last, *streak) = (now, if now.since(*last) > PAUSE { 1 } else { streak.saturating_add(1) });
        *streak > STREAK && now < self.throttled_until && request.deadline > now + 2 * THROTTLE_WINDOW
    }

    /// Keeps a read until [`Self::release`].
    pub fn hold(&mut self, now: Instant, key: Key) {
        self.waiting.push(key);
        self.due.get_or_insert(now + THROTTLE_WINDOW);
    }

    /// Moves all delayed reads to `round` if they are due. Sharing one round is cheapest.
    pub fn release(&mut self, now: Instant, round: &mut Vec<Key>) {
        let writes = self.writes.max(self.nearby);
        if self.due.is_some_and(|due| due <= now || writes >= self.waiting.len() * WRITES_PER_READ) {
            self.due = None;
            self.writes = 0;
            self.nearby = 0;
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

/// A connection with more consecutive reads than this counts as flooding.
const STREAK: u32 = 64;
/// A longer gap between two reads resets a connection's count of consecutive reads. It exceeds the time needed to delay
/// and answer a read.
const PAUSE: Duration = Duration::from_millis(200);
/// All counts of consecutive reads are reset at this many tracked connections, including closed ones. Twice the local
/// socket's limit.
const CONNECTIONS: usize = 8192;
/// A write counts as queued if at least this many others are in flight.
const QUEUE: usize = 16;
/// This many queued writes within [`THROTTLE_WINDOW`] (5,000 a second) turn throttling on for the same duration.
const BUSY_WRITES: usize = 250;
/// A delayed read waits for this many writes. A read costs a third to a half of a write's CPU time, so this ratio
/// leaves reads under 5 % of the CPU.
const WRITES_PER_READ: usize = 12;
/// The longest that a read is delayed before its ReadIndex round.
const THROTTLE_WINDOW: Duration = Duration::from_millis(50);
