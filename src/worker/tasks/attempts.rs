//! Applies a task's restart policy on its node. No clock, no I/O.

use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::object::{RestartCondition, TaskState};
use skep_base::types::workload::restart::{self, QUICK_CRASH_MS, Terms};

/// The restarts in place of one task.
#[derive(Debug, Default)]
pub struct Attempts {
    /// Includes those that an earlier daemon has reported.
    count: u64,
    /// When the crashes were that used an attempt. It is empty unless the policy has a limit and a window.
    times: Vec<Instant>,
    /// When this daemon first knew the task. All attempts that it has not seen lie before.
    known_since: Option<Instant>,
    /// How many of `count` an earlier daemon has made.
    inherited: u64,
    /// How many runs in a row have crashed soon after their start.
    quick_crashes: u64,
    /// When the present run was allowed to start. `None` during the first run.
    started_at: Option<Instant>,
}

impl Attempts {
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Takes what the store knows. Only the first call counts, because from then on this daemon knows more.
    pub fn begin(&mut self, now: Instant, terms: &Terms) {
        if self.known_since.is_none() {
            self.known_since = Some(now);
            self.count = terms.restarts;
            self.inherited = terms.restarts;
        }
    }

    /// Returns the earliest time of a restart after a run that ended in `state`, or `None` if the policy allows none.
    pub fn next(&self, terms: &Terms, state: TaskState, ended_at: Instant) -> Option<Instant> {
        let policy = terms.policy;
        let is_allowed = match policy.condition {
            RestartCondition::None => false,
            RestartCondition::OnFailure => state != TaskState::Complete,
            RestartCondition::Any => true,
        };
        let is_used_up = policy.max_attempts > 0 && self.used(terms, ended_at) >= policy.max_attempts;
        let delay_ms = restart::delay_ms(&policy, self.quick_crashes_after(state, ended_at));
        let delay = Duration::from_millis(delay_ms).clamp(SHORTEST_DELAY, LONGEST_DELAY);
        (is_allowed && !is_used_up).then(|| ended_at + delay)
    }

    /// Counts the restart after a run that ended in `state` at this time.
    pub fn note(&mut self, terms: &Terms, state: TaskState, ended_at: Instant) {
        let started_at = self.next(terms, state, ended_at);
        self.quick_crashes = self.quick_crashes_after(state, ended_at);
        self.started_at = started_at;
        let window = Duration::from_millis(terms.policy.window_ms);
        self.count += 1;
        self.times.retain(|at| ended_at.since(*at) < window);
        if terms.policy.max_attempts > 0 && !window.is_zero() {
            self.times.push(ended_at);
        }
    }

    fn quick_crashes_after(&self, state: TaskState, ended_at: Instant) -> u64 {
        let was_quick = self.started_at.is_some_and(|at| ended_at.since(at) < Duration::from_millis(QUICK_CRASH_MS));
        if was_quick && state != TaskState::Complete { self.quick_crashes + 1 } else { 0 }
    }

    fn used(&self, terms: &Terms, now: Instant) -> u64 {
        let window = Duration::from_millis(terms.policy.window_ms);
        if window.is_zero() {
            return terms.used_attempts + self.count;
        }
        let own = self.times.iter().filter(|at| now.since(**at) < window).count() as u64;
        // The times of the others are on other clocks, so they count for as long as they could be in the window.
        let are_others_recent = self.known_since.is_none_or(|since| now.since(since) < window);
        if are_others_recent { own + terms.used_attempts + self.inherited } else { own }
    }
}

/// A program that ends at once must not keep its node busy.
const SHORTEST_DELAY: Duration = Duration::from_secs(1);
/// A longer delay would overflow the clock.
pub const LONGEST_DELAY: Duration = Duration::from_secs(10 * 365 * 86_400);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::RestartPolicy;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn terms(max_attempts: u64, window_s: u64, used_attempts: u64) -> Terms {
        let policy = RestartPolicy { max_attempts, window_ms: window_s * 1000, ..RestartPolicy::default() };
        Terms { policy, used_attempts, restarts: 0 }
    }

    /// Returns which of the crashes at these times are followed by a restart.
    fn restarted(terms: Terms, crashes_s: &[u64]) -> Vec<u64> {
        let mut attempts = Attempts::default();
        attempts.begin(at(0), &terms);
        let mut restarted = Vec::new();
        for &seconds in crashes_s {
            if attempts.next(&terms, TaskState::Failed, at(seconds)).is_some() {
                attempts.note(&terms, TaskState::Failed, at(seconds));
                restarted.push(seconds);
            }
        }
        restarted
    }

    #[test]
    fn the_attempts_of_earlier_tasks_and_daemons_count_against_the_limit() {
        assert_eq!(restarted(terms(0, 0, 9), &[10, 20, 30]), [10, 20, 30]);
        assert_eq!(restarted(terms(3, 0, 1), &[10, 20, 30]), [10, 20]);
        assert_eq!(restarted(Terms { restarts: 1, ..terms(3, 0, 1) }, &[10, 20, 30]), [10]);
    }

    #[test]
    fn attempts_leave_the_window() {
        assert_eq!(restarted(terms(2, 60, 1), &[10, 20, 65, 68, 75]), [10, 65, 75]);
    }

    #[test]
    fn the_condition_and_the_delay_decide_whether_and_when() {
        let check = |condition, delay_ms, state| {
            let policy = RestartPolicy { condition, delay_ms, ..RestartPolicy::default() };
            Attempts::default().next(&Terms { policy, ..terms(0, 0, 0) }, state, at(100))
        };
        assert_eq!(check(RestartCondition::Any, 5000, TaskState::Complete), Some(at(105)));
        assert_eq!(check(RestartCondition::OnFailure, 0, TaskState::Failed), Some(at(101)));
        assert_eq!(check(RestartCondition::OnFailure, 0, TaskState::Complete), None);
        assert_eq!(check(RestartCondition::None, 0, TaskState::Failed), None);
        assert!(check(RestartCondition::Any, u64::MAX, TaskState::Failed) > Some(at(1_000_000)));
    }

    #[test]
    fn the_default_delay_grows_with_quick_crashes_until_a_run_lasts() {
        let mut terms = terms(0, 0, 0);
        terms.policy.delay_ms = 5000;
        let mut attempts = Attempts::default();
        let mut started_at = at(0);
        let mut delay_after = |life_s| {
            let ended_at = started_at + Duration::from_secs(life_s);
            started_at = attempts.next(&terms, TaskState::Failed, ended_at).unwrap();
            attempts.note(&terms, TaskState::Failed, ended_at);
            started_at.since(ended_at).as_secs()
        };
        assert_eq!([3; 11].map(&mut delay_after), [5; 11]);
        assert_eq!([3, 3, 3, 3, 3, 30, 3].map(delay_after), [10, 20, 40, 60, 60, 5, 5]);
    }
}
