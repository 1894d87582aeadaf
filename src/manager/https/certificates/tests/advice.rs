//! The authority's renewal information.

use super::super::jobs::RenewalWindow;
use super::*;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::renewal::RenewalAdvice;

/// Makes the authority advise a renewal within one hour, which begins `from_now_ms` from now.
fn advise(swarm: &Swarm, from_now_ms: u64, retry_after_ms: Option<u64>) {
    let start = Timestamp(swarm.wall().0 + from_now_ms);
    let window = RenewalWindow { start, end: Timestamp(start.0 + HOUR), explanation_url: None, retry_after_ms };
    swarm.outside().window = Some(window);
}

fn stored(swarm: &Swarm) -> Option<RenewalAdvice> {
    records::get(&swarm.state(), SHOP)
}

#[test]
fn a_certificate_is_renewed_in_its_window_which_is_written_once() {
    for days in [20, 70] {
        let swarm = &mut served(90 * DAY);
        advise(swarm, days * DAY, None);
        swarm.run(7 * HOUR);
        swarm.expect_silence(days * DAY - 8 * HOUR);
        swarm.expect_certificate(SHOP, 2 * HOUR + MINUTE);
        assert_eq!(swarm.outside().replacements, 1);
    }
}

#[test]
fn a_window_after_the_expiry_leaves_a_fifth_of_the_lifetime() {
    let swarm = &mut served(90 * DAY);
    advise(swarm, 100 * DAY, None);
    swarm.run(DAY);
    swarm.expect_silence(71 * DAY - MINUTE);
    swarm.expect_certificate(SHOP, 2 * MINUTE);
}

#[test]
fn a_revoked_certificate_is_replaced_at_the_next_request_but_not_again_and_again() {
    let swarm = &mut served(90 * DAY);
    advise(swarm, 0, None);
    swarm.expect_certificate(SHOP, 6 * HOUR + MINUTE);
    swarm.run(2 * HOUR);
    assert_eq!(swarm.outside().orders, 2);
}

#[test]
fn the_pause_between_requests_is_the_authoritys_within_a_minute_and_a_day() {
    for (retry_after_ms, pause_ms) in [(None, 6 * HOUR), (Some(HOUR), HOUR), (Some(0), MINUTE), (Some(9 * DAY), DAY)] {
        let swarm = &mut served(90 * DAY);
        advise(swarm, 60 * DAY, retry_after_ms);
        swarm.run(pause_ms * 21 / 2);
        assert_eq!(swarm.outside().window_requests, 11, "{retry_after_ms:?}");
    }
}

#[test]
fn failing_requests_are_reported_after_a_day_and_never_prevent_the_renewal() {
    let swarm = &mut served(90 * DAY);
    swarm.outside().refusal = Some(JobFailure::new(AuthorityDown, "down"));
    swarm.run(23 * HOUR);
    assert_eq!(stored(swarm), None);
    swarm.run(8 * HOUR);
    assert_eq!(stored(swarm).unwrap().failure.unwrap().detail, "down");
    swarm.expect_silence(60 * DAY - 31 * HOUR - MINUTE);
    swarm.outside().refusal = None;
    swarm.expect_certificate(SHOP, 2 * MINUTE);
    assert!(!stored(swarm).unwrap().concerns(&swarm.certificate(SHOP).unwrap()));
}

#[test]
fn the_advice_is_removed_with_the_last_certificate_of_its_host() {
    let swarm = &mut served(90 * DAY);
    advise(swarm, 60 * DAY, None);
    swarm.run(DAY);
    assert!(stored(swarm).is_some());
    swarm.unroute(SHOP);
    swarm.run(90 * DAY);
    assert_eq!(stored(swarm), None);
}
