//! Decides how a failure or a check changes an order, and when the next attempt may begin. Times are wall-clock times.
//!
//! Let's Encrypt allows five failed validations an hour for a name (letsencrypt.org/docs/rate-limits). Ordinary retries
//! use at most three. A fourth attempt is allowed when the leader's own check of the host (`check.rs`) stops failing.

use super::jobs::{JobFailure, Loss};
use skep_base::sys::backoff::Backoff;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{Order, OrderCause, OrderFailure};

/// Records a failed attempt in the order, and sets the time of the retry. For a renewal, `expires_at` is the expiry of
/// the current certificate.
pub fn fail(order: &mut Order, failure: &JobFailure, expires_at: Option<Timestamp>, now: Timestamp) {
    order.failures = order.failures.saturating_add(1);

    // Some authorities report a name without an address as a failed connection. If the leader's own check of the host
    // has found no address, that more exact cause is recorded.
    let lacks_address = failure.cause == OrderCause::PortClosed && order.verdict == Some(OrderCause::NoAddress);
    let cause = if lacks_address { OrderCause::NoAddress } else { failure.cause };
    order.failure = Some(OrderFailure { cause, detail: failure.detail.clone(), at: now });

    // Forget the order that was placed with the authority, if it is certainly lost or has too often seemed to be lost.
    if let Some(placed) = &mut order.placed {
        if failure.loss == Loss::Doubt {
            placed.doubts += 1;
        }
        let is_lost = !matches!(failure.loss, Loss::Nothing | Loss::Doubt);
        // An authority may leave an order unfinished for good. A slow one gets some hours, because it would be as slow again.
        let is_stuck = now.0.saturating_sub(placed.failing_since.get_or_insert(now).0) >= LONGEST_ORDER_MS;
        if is_lost || is_stuck || placed.doubts > MAX_DOUBTS {
            order.placed = None;
        }
    }

    // Remember the times of the latest failed validations.
    if failure.loss == Loss::Validation {
        order.failed_validations.push(now);
        let excess = order.failed_validations.len().saturating_sub(REMEMBERED_VALIDATIONS);
        order.failed_validations.drain(..excess);
    }

    order.retry_at = Some(retry_time(order, failure, expires_at, now));
}

/// Returns the time of the next attempt. `order` must already count this failure.
fn retry_time(order: &Order, failure: &JobFailure, expires_at: Option<Timestamp>, now: Timestamp) -> Timestamp {
    let mut pause_ms = pause_ms(order, failure);

    // The pause is at most a quarter of the old certificate's remaining life, which leaves time for several retries.
    if let Some(expires_at) = expires_at
        && expires_at >= now
    {
        let remaining_life_ms = expires_at.0 - now.0;
        let longest_pause_ms = (remaining_life_ms / 4).max(SHORTEST_PAUSE_MS);
        pause_ms = pause_ms.min(longest_pause_ms);
    }

    // The pause is at least as long as the authority has asked for.
    let retry_after_ms = failure.retry_after_ms.unwrap_or(0).min(LONGEST_RETRY_AFTER_MS);
    let retry_at = Timestamp(now.0 + pause_ms.max(retry_after_ms));

    // After a failed validation, the retry must also respect the hourly limit of failed validations.
    if order.placed.is_none() && failure.loss == Loss::Validation {
        return retry_at.max(allowed_at(order, BLIND_VALIDATIONS));
    }
    retry_at
}

/// Returns the pause before the next attempt, by the kind of failure. `order` must already count this failure.
fn pause_ms(order: &Order, failure: &JobFailure) -> u64 {
    let doubling_up_to = |longest_ms: u64| Backoff::new(SHORTEST_PAUSE_MS, longest_ms).doubled(order.failures - 1);

    // The authority has not found the order, which may only be a lag in its database. So ask again soon.
    if failure.loss == Loss::Doubt && order.placed.is_some() {
        return doubling_up_to(MINUTE_MS);
    }
    if failure.cause == OrderCause::RateLimited {
        // A short pause is enough if the authority has sent `Retry-After`, because the caller also obeys that header.
        return if failure.retry_after_ms.is_some() { doubling_up_to(MINUTE_MS) } else { HOUR_MS };
    }
    if failure.loss == Loss::Validation {
        return match order.failed_validations.len() {
            1 => 5 * MINUTE_MS,
            2 => 20 * MINUTE_MS,
            3 => 40 * MINUTE_MS,
            // After many failures, attempts become rare. Let's Encrypt blocks a name after about a thousand failures
            // in a row.
            REMEMBERED_VALIDATIONS => 6 * HOUR_MS,
            _ => HOUR_MS,
        };
    }
    match failure.cause {
        OrderCause::NameRefused | OrderCause::NamePaused | OrderCause::AccountRefused | OrderCause::BindingNeeded => {
            HOUR_MS
        }
        // Testing for lego costs no request, so a lego that has been installed is used soon.
        OrderCause::LegoUnfit => doubling_up_to(MINUTE_MS),
        // Each run of lego places a new order, which counts towards the authority's limit for the whole account.
        OrderCause::DnsProvider | OrderCause::DnsRecordUnseen => {
            Backoff::new(MINUTE_MS, HOUR_MS).doubled(order.failures - 1)
        }
        OrderCause::AuthorityUnreachable | OrderCause::AuthorityDown => doubling_up_to(5 * MINUTE_MS),
        _ => doubling_up_to(HOUR_MS),
    }
}

/// Records the result of the leader's own check of the host. `fault` is `None` if the check has succeeded. The time of
/// the next attempt changes only if the result differs from the previous result.
pub fn judge(order: &mut Order, fault: Option<&JobFailure>, now: Timestamp) {
    let previous_verdict = order.verdict;
    order.verdict = fault.map(|fault| fault.cause);
    if order.verdict == previous_verdict {
        return;
    }

    // If the order waits after a failure that the check cannot detect, such as a rate limit, its retry is not moved.
    let planned_retry = order.retry_at.filter(|retry_at| *retry_at > now);
    if planned_retry.is_some() && !is_rechecked(order) {
        return;
    }

    let Some(fault) = fault else {
        // The check has begun to succeed. Retry as early as the hourly limit allows. For this retry, the limit is
        // one validation higher than usual.
        let earliest_retry = now.max(allowed_at(order, BLIND_VALIDATIONS + 1));
        order.retry_at = planned_retry.map(|planned_retry| planned_retry.min(earliest_retry));
        return;
    };

    // The check has begun to fail, or fails for a new reason.
    order.failure = Some(OrderFailure { cause: fault.cause, detail: fault.detail.clone(), at: now });
    let soon = Timestamp(now.0 + FAILED_CHECK_DELAY_MS);
    let retry_at = match planned_retry {
        None => soon,
        Some(planned_retry) if previous_verdict.is_none() => planned_retry,
        // A new reason suggests that the user has fixed something, so retry soon. The check need not succeed first,
        // because behind NAT it fails even for a correct name.
        Some(planned_retry) => {
            let earliest_retry = soon.max(allowed_at(order, BLIND_VALIDATIONS));
            planned_retry.min(earliest_retry)
        }
    };
    order.retry_at = Some(retry_at);
}

/// Whether the leader keeps checking the host while the order waits for its retry. The leader does so if requests for
/// the host did not reach an entry node, because a check can detect when that problem is fixed.
pub fn is_rechecked(order: &Order) -> bool {
    order.placed.is_none() && order.failure.as_ref().is_some_and(|failure| failure.cause.concerns_reach())
}

/// Moves the order's times back if the clock has been set back, so that its back-off keeps its length.
pub fn follow_clock(order: &mut Order, now: Timestamp) {
    let Some(failure) = &mut order.failure else { return };
    // A failure that lies in the future shows that the clock was set back.
    let is_in_future = failure.at.0 > now.0 + MINUTE_MS;
    if !is_in_future {
        return;
    }

    let step_ms = failure.at.0 - now.0;
    failure.at = now;
    if let Some(retry_at) = &mut order.retry_at {
        retry_at.0 = retry_at.0.saturating_sub(step_ms);
    }
    for failed_at in &mut order.failed_validations {
        failed_at.0 = failed_at.0.saturating_sub(step_ms);
    }
}

/// Returns the earliest time for the next validation, so that at most `limit` validations fail in any hour.
fn allowed_at(order: &Order, limit: usize) -> Timestamp {
    let failure_times = &order.failed_validations;
    if failure_times.len() < limit {
        return Timestamp(0);
    }
    // Of the last `limit` failures, the oldest must be more than an hour ago.
    let oldest_counted = failure_times[failure_times.len() - limit];
    Timestamp(oldest_counted.0 + HOUR_MS + 1)
}

const LONGEST_ORDER_MS: u64 = 6 * 3_600_000;
/// How often an order is polled again after the authority has answered "not found" or "not ready". Giving up early
/// could waste an issued certificate, and Let's Encrypt issues only five certificates for a name in a week.
const MAX_DOUBTS: u32 = 6;
/// How many validations may fail in an hour, unless the leader's check of the host shows that the cause is fixed.
const BLIND_VALIDATIONS: usize = 3;
const REMEMBERED_VALIDATIONS: usize = 12;
/// How long a failed check delays an order.
const FAILED_CHECK_DELAY_MS: u64 = 5000;
const SHORTEST_PAUSE_MS: u64 = 2000;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// The longest `Retry-After` that is obeyed. The longest window of Let's Encrypt's rate limits is a week.
const LONGEST_RETRY_AFTER_MS: u64 = 8 * 24 * HOUR_MS;
