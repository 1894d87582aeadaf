//! Decides when a former HAProxy process is ended although it still has idle clients. It reads no clock and does no
//! I/O.
//!
//! A stopping process keeps each idle connection until the idle timeout, which may be an hour. The stop of a task cannot
//! wait so long, so after [`KEEP_ALIVE_MS`] the process answers requests for outdated tasks with a redirect. Not every
//! client follows that. HAProxy has no command that closes idle connections, so the process is ended as soon as it has
//! no request. Its clients then see what the default timeout would have done: a silent connection is closed.

use serde::{Deserialize, Serialize};

use super::config::KEEP_ALIVE_MS;

/// Watches the requests of a process whose idle timeout is longer than [`KEEP_ALIVE_MS`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IdleWatch {
    timeout_ms: u64,
    /// The looks begin at once, and last as long as the process.
    is_urgent: bool,
    /// The time of the last look at the process's requests.
    looked_ms: u64,
    /// The time since which no look has found a request.
    quiet_since_ms: Option<u64>,
}

impl IdleWatch {
    /// Returns `None` if HAProxy closes its idle connections soon enough by itself.
    pub fn new(timeout_ms: Option<u64>) -> Option<Self> {
        let timeout_ms = timeout_ms.filter(|timeout_ms| *timeout_ms > KEEP_ALIVE_MS)?;
        Some(Self { timeout_ms, ..Self::default() })
    }

    /// Returns a watch for a process whose end somebody awaits, whatever its idle timeout is.
    pub fn urgent() -> Self {
        Self { is_urgent: true, ..Self::default() }
    }

    /// Whether it is time to look at the requests of a process that was told to stop at `retired_ms`. The looks end
    /// when the idle clients have timed out.
    pub fn is_due(&self, retired_ms: u64, now_ms: u64) -> bool {
        let period = retired_ms + KEEP_ALIVE_MS - QUIET_MS..retired_ms + self.timeout_ms;
        (self.is_urgent || period.contains(&now_ms)) && now_ms >= self.looked_ms + LOOK_MS
    }

    /// Takes the result of a look, and returns whether the process should be ended now.
    pub fn on_look(&mut self, has_requests: bool, now_ms: u64) -> bool {
        self.looked_ms = now_ms;
        if has_requests {
            self.quiet_since_ms = None;
            return false;
        }
        now_ms >= *self.quiet_since_ms.get_or_insert(now_ms) + QUIET_MS
    }
}

/// How long a process must have no request. The end of a response may still be in HAProxy's buffer after its request
/// has ended.
const QUIET_MS: u64 = 3000;
const LOOK_MS: u64 = 500;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns when a process is ended that was told to stop at 0, and has a request until `busy_ms`.
    fn check(timeout_ms: u64, busy_ms: u64) -> Option<u64> {
        end_time(IdleWatch::new(Some(timeout_ms))?, busy_ms)
    }

    fn end_time(mut watch: IdleWatch, busy_ms: u64) -> Option<u64> {
        (0..120_000).step_by(250).find(|&now_ms| watch.is_due(0, now_ms) && watch.on_look(now_ms < busy_ms, now_ms))
    }

    #[test]
    fn a_long_idle_timeout_keeps_a_former_process_only_for_its_requests() {
        assert_eq!(check(65_000, 0), Some(KEEP_ALIVE_MS));
        assert_eq!(check(65_000, 30_000), Some(30_000 + QUIET_MS));
        assert_eq!([check(65_000, 70_000), check(KEEP_ALIVE_MS, 0)], [None; 2]);
    }

    #[test]
    fn an_urgent_watch_waits_for_requests_and_not_for_idle_clients() {
        assert_eq!(end_time(IdleWatch::urgent(), 0), Some(LOOK_MS + QUIET_MS));
        assert_eq!(end_time(IdleWatch::urgent(), 100_000), Some(100_000 + QUIET_MS));
    }
}
