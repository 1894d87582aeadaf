//! Limits how much of a snapshot is on its way to a peer, to about what the link carries in a second or in two round trips.
//!
//! The receiver's credit alone would allow 1 MiB, which takes almost a minute at 160 kbit/s. Whatever else uses the
//! connection would wait that long, and a transfer that moves would look stalled. This module reads no clock.

use std::time::Duration;

use skep_base::sys::time::Instant;

/// The credit that a receiver of any version grants at the start. It then grants each part again once it has written it.
pub const RECEIVER_CREDIT: u32 = 1 << 20;

/// The state of one outgoing snapshot. All amounts are bytes.
#[derive(Debug)]
pub struct Window {
    sent: u64,
    /// All credit so far, spent or not.
    granted: u64,
    /// The most that may be sent and not yet written by the receiver.
    size: u64,
    /// When the present measurement began, and how much the receiver had written then.
    measured_from: (Instant, u64),
    /// The time from the start until the first part was written, which is a little more than a round trip.
    round_trip: Option<Duration>,
}

impl Window {
    pub fn new(now: Instant) -> Self {
        let granted = skep_base::codec::frame::INITIAL_CREDIT.into();
        Self { sent: 0, granted, size: SMALLEST, measured_from: (now, 0), round_trip: None }
    }

    /// Takes the receiver's new total of credit.
    pub fn grant(&mut self, now: Instant, granted: u64) {
        self.granted = self.granted.max(granted);
        let (since, written_then) = self.measured_from;
        let written = self.written() - written_then;
        let elapsed = now.since(since);
        if written == 0 {
            return;
        }
        // With a period below the round trip, the window could never grow.
        let round_trip = *self.round_trip.get_or_insert(elapsed);
        let period = (2 * round_trip).clamp(SHORTEST_PERIOD, LONGEST_PERIOD);
        if elapsed < period {
            // On a fast link this doubles the window with each round trip.
            self.size = self.size.max(SMALLEST + written);
        } else {
            self.size = SMALLEST + (written as f64 / elapsed.div_duration_f64(period)) as u64;
            self.measured_from = (now, self.written());
        }
    }

    /// The most that the next part may have. It is zero while the sender must wait.
    pub fn next_part(&self) -> u64 {
        let size = self.size.min(RECEIVER_CREDIT.into());
        let part = size / PARTS;
        if self.sent.saturating_sub(self.written()) + part > size {
            return 0;
        }
        part.min(self.granted.saturating_sub(self.sent))
    }

    pub const fn spend(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    /// Whether the receiver has written all that was sent.
    pub fn is_drained(&self) -> bool {
        self.written() >= self.sent
    }

    fn written(&self) -> u64 {
        self.granted.saturating_sub(RECEIVER_CREDIT.into())
    }
}

const SHORTEST_PERIOD: Duration = Duration::from_secs(1);
/// A receiver whose first write was slow must not get a long queue for that.
const LONGEST_PERIOD: Duration = Duration::from_secs(5);
const SMALLEST: u64 = 16 << 10;
/// A window is sent in this many parts, so that the link is busy while the receiver writes one.
const PARTS: u64 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    /// Sends `total` bytes over a link. Returns the time that it took, and the longest time that a part was on its way.
    fn transfer(total: u64, bytes_per_s: u64, round_trip: Duration) -> (Duration, Duration) {
        let start = Instant::default();
        let mut now = start;
        let mut window = Window::new(now);
        let mut granted = u64::from(RECEIVER_CREDIT);
        let mut left = total;
        let mut link_free_at = now;
        let mut credits = VecDeque::new();
        let mut longest = Duration::ZERO;
        while left > 0 || !window.is_drained() {
            let part = window.next_part().min(left);
            if part > 0 {
                window.spend(part);
                left -= part;
                assert!(total - left <= granted, "the sender exceeds its credit");
                link_free_at = link_free_at.max(now) + Duration::from_secs_f64(part as f64 / bytes_per_s as f64);
                longest = longest.max(link_free_at.since(now));
                credits.push_back((link_free_at + round_trip, part));
            } else {
                let (at, bytes) = credits.pop_front().expect("the sender waits for a credit that will come");
                now = at;
                granted += bytes;
                window.grant(now, granted);
            }
        }
        (now.since(start), longest)
    }

    #[test]
    fn a_slow_link_stays_busy_and_has_little_queued() {
        let (took, longest) = transfer(2_000_000, 20_000, Duration::from_millis(100));
        assert!(took < Duration::from_secs(101) && longest < Duration::from_secs(3), "{took:?} {longest:?}");
    }

    #[test]
    fn a_fast_link_gets_the_whole_credit_after_a_few_round_trips() {
        for round_trip in [1, 50, 300, 1200, 2000].map(Duration::from_millis) {
            let (took, _) = transfer(100 << 20, 10 << 30, round_trip);
            assert!(took < 125 * round_trip, "{took:?} with a round trip of {round_trip:?}");
        }
    }
}
