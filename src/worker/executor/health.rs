//! When a task is probed, and what the results mean. Reads no clock and does no I/O.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use skep_base::sys::time::Instant;
use skep_base::types::object::HealthConfig;

/// A health check with Docker's defaults filled in.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HealthCheck {
    pub argv: Vec<String>,
    pub timeout: Duration,
    pub interval: Duration,
    pub retries: u32,
    pub start_period: Duration,
    pub start_interval: Duration,
}

/// The health of one task.
///
/// Until its first success a task is probed more often than its check says, so that a task that is ready soon is seen
/// soon. The extra probes do not count as failures.
#[derive(Debug)]
pub struct Health {
    started: Instant,
    has_succeeded: bool,
    failures: u32,
    /// A failure before this time does not count.
    count_from: Instant,
    pub next_probe: Instant,
    /// The task's status shows no newer output of a probe before this time.
    report_from: Instant,
}

impl HealthCheck {
    /// `None` if the config turns the check off.
    pub fn new(config: &HealthConfig) -> io::Result<Option<Self>> {
        let argv = match config.test.split_first().map(|(kind, words)| (kind.as_str(), words)) {
            None | Some(("NONE", _)) => return Ok(None),
            Some(("CMD", words @ [_, ..])) => words.to_vec(),
            Some(("CMD-SHELL", words @ [_, ..])) => vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")],
            Some(_) => bail!("a health check must be NONE, or CMD or CMD-SHELL with a command"),
        };
        let or = |ms: u64, default_ms: u64| Duration::from_millis(if ms == 0 { default_ms } else { ms });
        Ok(Some(Self {
            argv,
            timeout: or(config.timeout_ms, 30_000),
            interval: or(config.interval_ms, 30_000),
            retries: if config.retries == 0 { 3 } else { config.retries },
            start_period: Duration::from_millis(config.start_period_ms),
            start_interval: or(config.start_interval_ms, 5000),
        }))
    }
}

impl Health {
    pub fn new(check: &HealthCheck, now: Instant, has_succeeded: bool) -> Self {
        let count_from = if has_succeeded { now } else { now + check.start_period.max(check.interval) };
        let next_probe = now + SHORTEST_PAUSE;
        let report_from = now + FIRST_REPORT;
        Self { started: now, has_succeeded, failures: 0, count_from, next_probe, report_from }
    }

    pub fn on_success(&mut self, check: &HealthCheck, now: Instant) {
        self.has_succeeded = true;
        self.failures = 0;
        self.count_from = now;
        self.next_probe = now + check.interval;
    }

    pub fn on_failure(&mut self, check: &HealthCheck, now: Instant) {
        if now >= self.count_from {
            self.failures = self.failures.saturating_add(1);
            self.count_from = now + check.interval;
        }
        self.next_probe = self.count_from;
        if !self.has_succeeded {
            let pause = (now.since(self.started) / 4).max(SHORTEST_PAUSE).min(check.start_interval);
            self.next_probe = self.next_probe.min(now + pause);
        }
    }

    /// The new status message of a starting task whose probe has just failed, if one is due. `shown` is the
    /// present message. Each new message is a write to the swarm's log, so they become rarer the longer the task starts.
    pub fn starting_message(&mut self, now: Instant, shown: &str, failure: &CheckFailure) -> Option<String> {
        // The first probes of nearly every task fail. Their bare exit code would read as a crash of the task.
        let CheckFailure::Explained(output) = failure else { return None };
        let message = format!("{WAITING_FOR_HEALTH}: {output}");
        if self.has_succeeded || now < self.report_from || message == shown {
            return None;
        }
        self.report_from = now + (now.since(self.started) / 2).clamp(FIRST_REPORT, LONGEST_REPORT_PAUSE);
        Some(message)
    }

    /// The failures in a row that count.
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    pub const fn is_unhealthy(&self, check: &HealthCheck) -> bool {
        self.failures >= check.retries
    }
}

/// What is known of a probe that has failed.
pub enum CheckFailure {
    /// The text is the probe's output, or says why the probe could not finish.
    Explained(String),
    /// The probe has printed nothing. The text is its exit status.
    Silent(String),
}

impl CheckFailure {
    pub fn text(&self) -> &str {
        match self {
            Self::Explained(text) | Self::Silent(text) => text,
        }
    }
}

/// The end of a failed check's output on one line, for the task's status.
pub fn one_line(output: &str) -> String {
    let lines = output.split(['\n', '\r']).map(without_progress_meter);
    let words: Vec<&str> = lines
        .flat_map(|line| line.split(|c: char| c.is_control() || c == ' '))
        .filter(|word| !word.is_empty())
        .collect();
    let line = words.join(" ");
    String::from_utf8_lossy(&line.as_bytes()[line.len().saturating_sub(LINE_BYTES)..]).into_owned()
}

/// Without `--silent`, curl prints two lines of headings and then rows of figures. Its error may follow on the last row.
fn without_progress_meter(line: &str) -> &str {
    let (row, error) = line.split_at(line.find("curl: (").unwrap_or(line.len()));
    let words: Vec<&str> = row.split_whitespace().collect();
    let is_heading = words.starts_with(&["%", "Total", "%", "Received"]) || words.starts_with(&["Dload", "Upload"]);
    let is_figure = |word: &&str| word.chars().all(|c| c.is_ascii_digit() || "-:.kMG".contains(c));
    if is_heading || words.len() >= 9 && words.iter().all(is_figure) { error } else { line }
}

/// Begins the status message of a task that has not passed its health check yet.
pub const WAITING_FOR_HEALTH: &str = "waiting for the health check";
/// The status message of an unhealthy task whose service has `skep.unhealthy=keep`.
pub const LEFT_RUNNING: &str = "left running";

const LINE_BYTES: usize = 512;
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const FIRST_REPORT: Duration = Duration::from_secs(1);
const LONGEST_REPORT_PAUSE: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    /// When the first probe succeeded and when the task became unhealthy, in milliseconds, within the first ten minutes.
    fn check(start_period_ms: u64, is_up: impl Fn(u64) -> bool) -> (Option<u64>, Option<u64>) {
        let config = HealthConfig { test: vec!["CMD".into(), "x".into()], start_period_ms, ..HealthConfig::default() };
        let check = HealthCheck::new(&config).unwrap().unwrap();
        let mut health = Health::new(&check, Instant::default(), false);
        let mut healthy = None;
        loop {
            let now = health.next_probe;
            let now_ms = now.as_nanos() / 1_000_000;
            if is_up(now_ms) {
                health.on_success(&check, now);
                healthy.get_or_insert(now_ms);
            } else {
                health.on_failure(&check, now);
            }
            if health.is_unhealthy(&check) || now_ms > 600_000 {
                return (healthy, health.is_unhealthy(&check).then_some(now_ms));
            }
        }
    }

    #[test]
    fn the_output_of_a_check_loses_the_progress_meter_of_curl() {
        let meter = "  % Total    % Received % Xferd  Average Speed   Time    Time     Time  Current\n   \
                     Dload  Upload   Total   Spent    Left  Speed\n\
                     \r  0     0    0     0    0     0      0      0 --:--:--  0:00:01 --:--:--     0";
        let error = "curl: (7) Failed to connect to localhost port 3000";
        assert_eq!(one_line(&format!("{meter}\n{error}\n")), error);
        assert_eq!(one_line(&format!("{meter}{error}\n")), error);
        assert_eq!(one_line("503\n12:00:01  not\tready\n"), "503 12:00:01 not ready");
        assert_eq!(one_line(&"x".repeat(4000)).len(), LINE_BYTES);
    }

    #[test]
    fn a_task_is_seen_healthy_soon_after_it_is() {
        for ready_ms in [0, 100, 3000, 80_000] {
            let (healthy, unhealthy) = check(0, |now_ms| now_ms >= ready_ms);
            assert!(healthy.unwrap() <= ready_ms + (ready_ms / 4).clamp(20, 5000), "{ready_ms}: {healthy:?}");
            assert_eq!(unhealthy, None);
        }
    }

    #[test]
    fn the_extra_probes_and_the_start_period_do_not_count() {
        assert_eq!(check(0, |_| false), (None, Some(90_000)));
        assert_eq!(check(100_000, |_| false), (None, Some(160_000)));
    }

    #[test]
    fn a_starting_task_shows_the_output_of_its_probes_ever_more_rarely() {
        let config = HealthConfig { test: vec!["CMD".into(), "x".into()], ..HealthConfig::default() };
        let mut health = Health::new(&HealthCheck::new(&config).unwrap().unwrap(), Instant::default(), false);
        let at = |seconds: u64| Instant::default() + Duration::from_secs(seconds);
        let refused = CheckFailure::Explained("refused".to_owned());
        let reported = (0..120).filter(|now| health.starting_message(at(*now), "", &refused).is_some());
        assert_eq!(reported.collect::<Vec<_>>(), [1, 2, 3, 5, 8, 12, 18, 27, 41, 62, 92]);
        let message = health.starting_message(at(200), "", &refused).unwrap();
        assert_eq!(message, "waiting for the health check: refused");
        assert_eq!(health.starting_message(at(300), &message, &refused), None);
        let silent = CheckFailure::Silent("non-zero exit (7)".to_owned());
        assert_eq!(health.starting_message(at(400), "", &silent), None);
    }

    #[test]
    fn a_success_ends_the_start_period_and_resets_the_count() {
        assert_eq!(check(500_000, |now_ms| now_ms < 1000), (Some(20), Some(90_020)));
        assert_eq!(check(0, |now_ms| (now_ms / 30_000).is_multiple_of(3)), (Some(20), None));
    }
}
