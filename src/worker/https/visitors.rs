//! Decides from the responses to real clients whether a route fails. It reads no clock and does no I/O.
//!
//! An error counts only if the same method and path have worked before, with any ids. So a crawler that requests broken
//! URLs causes no failure. skep cannot test for recovery by repeating a client's request, which might change data. A
//! failure therefore also ends when no errors have come for a while.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::log::Sample;
use skep_base::types::workload::https::visit::is_server_error;

/// What the requests of visitors have shown about one route.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Visitors {
    /// The hashes of the requests that have worked, oldest first.
    working: VecDeque<u64>,
    #[serde(skip)]
    errors: Option<Errors>,
}

/// A series of server errors on one route. The series ends when successes have used up its score.
struct Errors {
    /// Each error adds 1 to the score, and each success takes [`SUCCESS_WEIGHT`] from it.
    score: u32,
    first_ms: u64,
    last_ms: u64,
    /// The longest time between two errors since the last success.
    longest_gap_ms: u64,
    /// The hash of the request that fails. It becomes `None` when a different request fails too.
    only_request: Option<u64>,
    /// Whether the series is long enough to call the route failing.
    is_failure: bool,
}

impl Visitors {
    /// Counts the response to one request.
    pub fn on_sample(&mut self, sample: &Sample, now_ms: u64) {
        // A static file proves nothing, because a web server sends it even if the application behind it is down.
        if sample.is_static {
            return;
        }
        match sample.status {
            100..300 | 304 => self.on_success(sample.request),
            // A redirect shows that this request has worked, but is too weak a sign to outweigh errors.
            300..400 => self.remember(sample.request),
            // An error counts only for a request that has worked before.
            status if is_server_error(status) && self.working.contains(&sample.request) => {
                self.on_error(sample.request, now_ms)
            }
            _ => {}
        }
    }

    pub fn forget_errors(&mut self) {
        self.errors = None;
    }

    /// Whether the route fails for its clients. A failure lasts for a while after the last error. It lasts longer if
    /// the errors were far apart, because a route with few requests needs longer to show its next error.
    pub fn are_failing(&self, now_ms: u64) -> bool {
        let Some(errors) = &self.errors else { return false };
        let lapse_ms = (3 * errors.longest_gap_ms).clamp(SHORTEST_LAPSE_MS, LONGEST_LAPSE_MS);
        errors.is_failure && now_ms < errors.last_ms + lapse_ms
    }

    /// Remembers that a request has worked, and forgets the oldest one if there are too many.
    fn remember(&mut self, request: u64) {
        self.working.retain(|known| *known != request);
        if self.working.len() >= MAX_WORKING {
            self.working.pop_front();
        }
        self.working.push_back(request);
    }

    /// Counts a successful request. It lowers the score of the present series of errors, or ends that series.
    fn on_success(&mut self, request: u64) {
        self.remember(request);
        match &mut self.errors {
            Some(errors) if errors.score > SUCCESS_WEIGHT => {
                errors.score -= SUCCESS_WEIGHT;
                errors.longest_gap_ms = 0;
            }
            _ => self.errors = None,
        }
    }

    /// Adds a server error to the present series of errors, and decides whether the series has become a failure.
    fn on_error(&mut self, request: u64, now_ms: u64) {
        // Forget a series whose last error is long past.
        if self.errors.as_ref().is_some_and(|errors| now_ms >= errors.last_ms + LONGEST_LAPSE_MS) {
            self.errors = None;
        }

        // Add the error to the series, or begin a new series.
        let errors = self.errors.get_or_insert(Errors {
            score: 0,
            first_ms: now_ms,
            last_ms: now_ms,
            longest_gap_ms: 0,
            only_request: Some(request),
            is_failure: false,
        });
        errors.score = MAX_SCORE.min(errors.score + 1);
        errors.longest_gap_ms = errors.longest_gap_ms.max(now_ms.saturating_sub(errors.last_ms));
        errors.last_ms = now_ms;
        if errors.only_request != Some(request) {
            errors.only_request = None;
        }

        // Errors are ignored if they come at long intervals from a single URL, while other URLs have worked. A program
        // is probably polling that URL.
        let is_single_url = errors.only_request.is_some();
        let have_other_urls_worked = self.working.len() > 1;
        let is_polled = is_single_url && errors.longest_gap_ms >= POLL_MS && have_other_urls_worked;

        let has_lasted = now_ms >= errors.first_ms + SHORTEST_FAILURE_MS;
        if !is_polled && has_lasted && errors.score >= MANY_ERRORS {
            errors.is_failure = true;
        }
    }
}

/// The score that a series of errors must reach before the route counts as failing.
const MANY_ERRORS: u32 = 8;
/// One success outweighs this many errors. So the score grows only while more than nine in ten requests fail.
const SUCCESS_WEIGHT: u32 = 9;
const MAX_SCORE: u32 = 5 * SUCCESS_WEIGHT;
const MAX_WORKING: usize = 128;
const SHORTEST_FAILURE_MS: u64 = 5000;
/// The lower and upper bound of the time for which a route still counts as failing after its last error.
const SHORTEST_LAPSE_MS: u64 = 15_000;
const LONGEST_LAPSE_MS: u64 = 600_000;
/// Errors of one request that are this far apart look like polling.
const POLL_MS: u64 = 30_000;
