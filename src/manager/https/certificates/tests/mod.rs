//! The machine on a virtual clock. `tests/system/certificates/mod.rs` runs the client against Pebble.

mod advice;
mod authority;
mod dns;
mod parts;
mod rotation;
mod swarm;

use self::swarm::*;
use super::jobs::JobFailure;
use crate::records;
use skep_base::types::record::Record as _;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::OrderCause::*;
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, Order, PrivateRoot, Source};

const SHOP: &str = "shop.test";

/// A swarm in which [`SHOP`] has just got its certificate.
fn served(lifetime_ms: u64) -> Swarm {
    let mut swarm = Swarm::new();
    swarm.outside().lifetime_ms = lifetime_ms;
    swarm.route(SHOP);
    swarm.expect_certificate(SHOP, 3 * SECOND);
    swarm
}

#[test]
fn a_private_name_is_signed_at_once_and_the_root_outlasts_https() {
    let swarm = &mut Swarm::new();
    swarm.put(&HttpsSettings::default());
    swarm.route(SHOP);
    swarm.expect_silence(DAY);
    swarm.route("*.shop.lan");
    swarm.expect_certificate("*.shop.lan", 50);
    let root = records::get::<PrivateRoot>(&swarm.state(), PrivateRoot::KEY).unwrap();
    swarm.remove::<HttpsSettings>(HttpsSettings::KEY);
    swarm.expect_silence(100 * DAY);
    swarm.put(&HttpsSettings::default());
    swarm.expect_certificate("*.shop.lan", 50);
    assert_eq!(records::get(&swarm.state(), PrivateRoot::KEY), Some(root));
}

#[test]
fn a_certificate_is_renewed_at_two_thirds_and_nothing_is_written_before() {
    for lifetime_ms in [2 * MINUTE, 90 * DAY] {
        let swarm = &mut served(lifetime_ms);
        for orders in 2..5 {
            swarm.expect_silence(lifetime_ms * 2 / 3 - SECOND);
            swarm.expect_certificate(SHOP, 4 * SECOND);
            assert_eq!((swarm.outside().orders, swarm.order(SHOP)), (orders, None));
        }
        assert_eq!(swarm.outside().registrations, 1);
    }
}

#[test]
fn a_new_leader_continues_the_order_and_a_declined_write_loses_nothing() {
    let swarm = &mut Swarm::new();
    swarm.is_flaky = true;
    swarm.route(SHOP);
    assert!(swarm.run_until(SECOND, |it| it.order(SHOP).is_some_and(|order| order.placed.is_some())));
    for _ in 0..3 {
        swarm.change_leader();
        swarm.run(500);
    }
    swarm.expect_certificate(SHOP, 2 * SECOND);
    assert_eq!(swarm.outside().orders, 1);
}

#[test]
fn a_mended_name_gets_its_certificate_within_a_minute() {
    for broken_ms in [4 * SECOND, MINUTE, 30 * MINUTE, 70 * MINUTE, DAY] {
        let swarm = &mut Swarm::new();
        swarm.break_name(SHOP, Some(NoAddress));
        swarm.outside().seen_by_authority.insert(SHOP.to_owned(), PortClosed);
        swarm.route(SHOP);
        swarm.run(broken_ms);
        assert_eq!(swarm.cause(SHOP), Some(NoAddress));
        swarm.break_name(SHOP, None);
        swarm.expect_certificate(SHOP, 30 * SECOND);
    }
}

#[test]
fn checks_write_only_a_new_verdict() {
    let swarm = &mut Swarm::new();
    swarm.break_name(SHOP, Some(PointsElsewhere));
    swarm.route(SHOP);
    swarm.run(6 * MINUTE);
    swarm.expect_silence(15 * MINUTE);
    swarm.break_name(SHOP, Some(PortClosed));
    swarm.run(30 * SECOND);
    assert_eq!(swarm.cause(SHOP), Some(PortClosed));
}

#[test]
fn a_wrong_check_delays_an_order_by_seconds() {
    let swarm = &mut Swarm::new();
    swarm.outside().seen_by_leader.insert(SHOP.to_owned(), PortClosed);
    swarm.route(SHOP);
    swarm.expect_certificate(SHOP, 12 * SECOND);
}

#[test]
fn fewer_than_five_validations_fail_in_an_hour_whatever_the_leader_sees() {
    let swarm = &mut served(2 * MINUTE);
    swarm.outside().seen_by_authority.insert(SHOP.to_owned(), PortClosed);
    for verdict in [None, Some(NoAddress), Some(PortClosed)].into_iter().cycle().take(300) {
        swarm.outside().seen_by_leader = verdict.map(|it| (SHOP.to_owned(), it)).into_iter().collect();
        swarm.run(MINUTE);
        swarm.change_leader();
    }
    let times = swarm.outside().failed_validations_ms.clone();
    assert!(times.len() > 10 && times.windows(5).all(|five| five[4] - five[0] > HOUR), "{times:?}");
    assert!(swarm.certificate(SHOP).is_some(), "a failed renewal keeps the old certificate");
}

#[test]
fn a_rate_limit_is_waited_out_across_leaders_and_a_clock_that_is_set_back() {
    let swarm = &mut served(90 * DAY);
    swarm.outside().refusal = Some(JobFailure { retry_after_ms: Some(3 * HOUR), ..JobFailure::new(RateLimited, "") });
    swarm.route("b.test");
    swarm.run(SECOND);
    assert_eq!(swarm.cause("b.test"), Some(RateLimited));
    swarm.outside().refusal = None;
    swarm.clock_error_ms = -(30 * DAY).cast_signed();
    swarm.run(SECOND);
    swarm.expect_silence(3 * HOUR - 10 * SECOND);
    swarm.expect_certificate("b.test", 15 * SECOND);
}

#[test]
fn a_refused_account_fails_its_hosts_until_a_retry_or_new_settings() {
    let swarm = &mut Swarm::new();
    swarm.outside().refusal = Some(JobFailure::new(AccountRefused, ""));
    for host in [SHOP, "b.test"] {
        swarm.route(host);
    }
    swarm.run(SECOND);
    assert_eq!([swarm.cause(SHOP), swarm.cause("b.test")], [Some(AccountRefused); 2]);
    swarm.outside().refusal = None;
    swarm.expect_silence(30 * MINUTE);
    swarm.put(&Order { retry_at: None, ..swarm.order(SHOP).unwrap() });
    swarm.expect_certificate(SHOP, 3 * SECOND);
    swarm.put(&settings("other@shop.test", "https://ca.test"));
    swarm.expect_certificate("b.test", 3 * SECOND);
}

#[test]
fn the_account_follows_the_settings_and_a_server_that_forgets_it() {
    let swarm = &mut served(90 * DAY);
    let account = |swarm: &Swarm| records::get::<AcmeAccount>(&swarm.state(), AcmeAccount::KEY).unwrap();
    let thumbprint = account(swarm).thumbprint;
    swarm.put(&settings("new@shop.test", "https://ca.test"));
    swarm.run(SECOND);
    assert_eq!((account(swarm).registration.unwrap().email.as_str(), swarm.outside().orders), ("new@shop.test", 1));
    swarm.put(&settings("new@shop.test", "https://production.test"));
    assert_eq!(swarm.expect_certificate(SHOP, 3 * SECOND).acme_url.unwrap(), "https://production.test");
    swarm.outside().knows_account = false;
    swarm.route("b.test");
    swarm.expect_certificate("b.test", 5 * SECOND);
    assert_eq!((account(swarm).thumbprint, swarm.outside().registrations), (thumbprint, 4));
}

#[test]
fn a_clock_that_is_far_ahead_does_not_use_up_the_authority() {
    let swarm = &mut served(90 * DAY);
    swarm.clock_error_ms = (365 * DAY).cast_signed();
    swarm.run(7 * DAY);
    assert_eq!((swarm.outside().orders, swarm.cause(SHOP)), (4, Some(Other)));
    swarm.clock_error_ms = 0;
    swarm.run(SECOND);
    assert_eq!(swarm.order(SHOP), None);
}

#[test]
fn nothing_is_ordered_for_a_wildcard_or_while_an_own_certificate_is_valid() {
    let swarm = &mut Swarm::new();
    swarm.put(&certificate("*.shop.test", Source::Own, swarm.wall(), DAY));
    for host in ["*.shop.test", "a.shop.test", "*.other.test"] {
        swarm.route(host);
    }
    swarm.expect_silence(DAY - SECOND);
    swarm.expect_certificate("a.shop.test", 4 * SECOND);
    swarm.expect_silence(DAY);
    assert_eq!(records::of_kind(&swarm.state(), Certificate::KIND).count(), 2);
}

#[test]
fn a_certificate_outlasts_its_route_until_it_expires_and_an_order_does_not() {
    let swarm = &mut served(90 * DAY);
    swarm.unroute(SHOP);
    swarm.expect_silence(DAY);
    swarm.route(SHOP);
    swarm.expect_silence(DAY);
    swarm.unroute(SHOP);
    swarm.expect_silence(87 * DAY);
    swarm.break_name("b.test", Some(NoAddress));
    swarm.route("b.test");
    swarm.run(MINUTE);
    swarm.unroute("b.test");
    swarm.run(DAY);
    assert_eq!((swarm.certificate(SHOP), swarm.order("b.test")), (None, None));
}

#[test]
fn five_hundred_hosts_get_certificates_beside_hosts_that_hang() {
    let swarm = &mut Swarm::new();
    for host in (0..100).map(|number| format!("dead{number}.test")) {
        swarm.break_name(&host, Some(PortClosed));
        swarm.outside().slow.insert(host.clone());
        swarm.route(&host);
    }
    swarm.run(MINUTE);
    swarm.route(SHOP);
    swarm.expect_certificate(SHOP, 2 * SECOND);
    for number in 0..500 {
        swarm.route(&format!("h{number}.test"));
    }
    swarm.run(SECOND);
    swarm.route("shop.lan");
    swarm.expect_certificate("shop.lan", 50);
    swarm.run(MINUTE);
    assert_eq!(records::of_kind(&swarm.state(), Certificate::KIND).count(), 502);
    assert_eq!(swarm.outside().orders, 601);
}
