//! Decides when a session pings its manager, and when it gives the manager up. Reads no clock and does no I/O.
//!
//! A node that runs tasks has a second connection to the same manager, which carries its heartbeats. Their answers show that the
//! manager is there, so the session then pings only to show that its own connection still works.

use std::time::Duration;

use skep_base::sys::time::Instant;

#[derive(Debug)]
pub(super) struct PingSchedule {
    /// The heartbeat period.
    period: Duration,
    /// The manager's last sign of life.
    heard: Instant,
    ping_at: Instant,
    last_ping: Option<Instant>,
    /// When the first ping left that no frame has followed.
    unanswered_since: Option<Instant>,
}

impl PingSchedule {
    /// The first ping is due at once.
    pub(super) const fn new(now: Instant, period: Duration) -> Self {
        Self { period, heard: now, ping_at: now, last_ping: None, unanswered_since: None }
    }

    pub(super) const fn period(&self) -> Duration {
        self.period
    }

    /// Returns when a ping is due or the manager is lost, unless something is heard before.
    pub(super) fn deadline(&self) -> Instant {
        self.ping_at.min(self.lost_at())
    }

    /// Returns whether to send a ping now.
    pub(super) fn take_ping(&mut self, now: Instant) -> bool {
        if now < self.ping_at {
            return false;
        }
        self.ping_at = now + self.period;
        self.last_ping = Some(now);
        self.unanswered_since.get_or_insert(now);
        true
    }

    /// A frame has arrived on the session's connection.
    pub(super) const fn on_frame(&mut self, now: Instant) {
        self.heard = now;
        self.unanswered_since = None;
    }

    /// The manager was heard on another connection at this time.
    pub(super) fn on_heard_elsewhere(&mut self, at: Instant) {
        // A NAT may have forgotten the session's connection alone, so nothing excuses a ping without an answer.
        let excused_until = self.unanswered_since.map_or(at, |since| since.min(at));
        self.heard = self.heard.max(excused_until);
        if let Some(last_ping) = self.last_ping {
            let overdue_at = at + self.period * 3 / 2;
            self.ping_at = self.ping_at.max(overdue_at.min(last_ping + LONGEST_PAUSE));
        }
    }

    /// Returns whether the manager has been silent for three periods.
    pub(super) fn is_manager_lost(&mut self, now: Instant) -> bool {
        if now.since(self.ping_at) > self.period {
            // The caller has not polled for a while, so frames may be waiting unread.
            self.heard = now;
        }
        now >= self.lost_at()
    }

    fn lost_at(&self) -> Instant {
        self.heard + 3 * self.period
    }
}

/// Pings are put off for so long at most. After 10 s the manager's kernel sends keepalive probes, and on a lossy link it would
/// soon miss three in a row and close the connection.
const LONGEST_PAUSE: Duration = Duration::from_secs(9);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    /// Plays a minute with a period of 4 s. Pings are answered before the second `pongs_end`, and the other connection has
    /// an answer in each period before `heartbeats_end`. Returns the seconds of the pings, and that of the loss.
    fn play(pongs_end: u64, heartbeats_end: u64) -> (Vec<u64>, Option<u64>) {
        let mut schedule = PingSchedule::new(at(0), Duration::from_secs(4));
        let mut pings = Vec::new();
        for now in 0..60 {
            if now < heartbeats_end && now % 4 == 0 {
                schedule.on_heard_elsewhere(at(now));
            }
            if schedule.is_manager_lost(at(now)) {
                return (pings, Some(now));
            }
            if schedule.take_ping(at(now)) {
                pings.push(now);
                if now < pongs_end {
                    schedule.on_frame(at(now));
                }
            }
            assert!(schedule.deadline() > at(now));
        }
        (pings, None)
    }

    #[test]
    fn a_session_without_another_connection_pings_in_each_period() {
        assert_eq!(play(9, 0), (vec![0, 4, 8, 12, 16], Some(20)));
    }

    #[test]
    fn answered_heartbeats_save_most_pings() {
        assert_eq!(play(60, 60), (vec![0, 9, 18, 27, 36, 45, 54], None));
    }

    #[test]
    fn a_manager_is_lost_three_periods_after_its_last_answer_on_either_connection() {
        assert_eq!(play(13, 13).1, Some(24));
    }

    #[test]
    fn a_session_whose_own_connection_is_dead_ends_although_heartbeats_are_answered() {
        assert_eq!(play(10, 60).1, Some(30));
    }
}
