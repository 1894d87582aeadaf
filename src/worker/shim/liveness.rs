//! Decides when the daemon takes its shim for hung. Reads no clock and does no I/O.

use std::time::Duration;

use skep_base::sys::time::Instant;

/// Counts checks and not time, so that a daemon that was frozen together with its shim does not blame the shim.
#[derive(Debug)]
pub struct Liveness {
    /// Checks since the shim's last message.
    silent_checks: u32,
    pub check_at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Ask the shim for an answer.
    Ping,
    Hung,
}

impl Liveness {
    pub fn new(now: Instant) -> Self {
        Self { silent_checks: 0, check_at: now + CHECK_INTERVAL }
    }

    /// The shim has sent a message. Returns whether it was taken for hung.
    pub fn on_message(&mut self, now: Instant) -> bool {
        std::mem::replace(self, Self::new(now)).silent_checks >= HUNG_AFTER_CHECKS
    }

    pub fn on_time(&mut self, now: Instant) -> Option<Verdict> {
        if now < self.check_at {
            return None;
        }
        self.silent_checks = self.silent_checks.saturating_add(1);
        self.check_at = now + CHECK_INTERVAL;
        match self.silent_checks {
            1 => Some(Verdict::Ping),
            HUNG_AFTER_CHECKS.. => Some(Verdict::Hung),
            _ => None,
        }
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const HUNG_AFTER_CHECKS: u32 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_silent_shim_gets_one_ping_and_is_hung_until_it_speaks() {
        let mut liveness = Liveness::new(at(0));
        let verdicts: Vec<_> = (0..=10).filter_map(|now| Some((now, liveness.on_time(at(now))?))).collect();
        assert_eq!(verdicts, [(2, Verdict::Ping), (10, Verdict::Hung)]);
        assert!(liveness.on_message(at(11)));
        assert_eq!(liveness.on_time(at(13)), Some(Verdict::Ping));
        assert!(!liveness.on_message(at(13)));
    }

    #[test]
    fn a_pause_of_the_daemon_does_not_count_against_the_shim() {
        let mut liveness = Liveness::new(at(0));
        assert_eq!([2, 3600].map(|now| liveness.on_time(at(now))), [Some(Verdict::Ping), None]);
    }
}
