//! Wildcards and DNS-01 on a virtual clock. `tests/system/certificates/dns.rs` runs the real lego.

use super::super::jobs::{JobFailure, Loss};
use super::SHOP;
use super::swarm::*;
use crate::https::judge;
use crate::records;
use skep_base::types::Code;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::Order;
use skep_base::types::workload::https::certificate::OrderCause::*;
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::status::Cause;

const WILDCARD: &str = "*.preview.test";
const PREVIEW: &str = "pr-1.preview.test";
/// The time in which an order of lego ends.
const SOON: u64 = LEGO_MS + 15 * SECOND;

fn provider(token: &str, wildcards: &[&str]) -> DnsSettings {
    DnsSettings {
        provider: "rfc2136".to_owned(),
        wildcards: wildcards.iter().map(ToString::to_string).collect(),
        environment: [("TOKEN".to_owned(), Sensitive(token.as_bytes().to_vec()))].into(),
        ..DnsSettings::default()
    }
}

#[test]
fn a_wildcard_is_ordered_and_renewed_and_the_hosts_under_it_are_not() {
    let swarm = &mut Swarm::new();
    swarm.put(&provider("good", &[WILDCARD]));
    swarm.route(PREVIEW);
    swarm.run(LEGO_MS / 2);
    swarm.change_leader();
    swarm.expect_certificate(WILDCARD, SOON);
    swarm.run(MINUTE);
    swarm.expect_silence(59 * DAY);
    swarm.expect_certificate(WILDCARD, 2 * DAY);
    assert_eq!(swarm.outside().lego_runs, [WILDCARD; 3]);
    assert_eq!(swarm.outside().orders, 0);

    // A wildcard covers one label.
    swarm.route("api.pr-1.preview.test");
    swarm.expect_certificate("api.pr-1.preview.test", 5 * SECOND);
    swarm.remove::<DnsSettings>(DnsSettings::KEY);
    swarm.expect_certificate(PREVIEW, 5 * SECOND);
    assert!(swarm.certificate(WILDCARD).is_some());
}

#[test]
fn a_wildcard_route_covers_other_routes_while_it_exists() {
    let swarm = &mut Swarm::new();
    swarm.route(WILDCARD);
    swarm.expect_silence(DAY);
    swarm.put(&provider("good", &[]));
    swarm.route(PREVIEW);
    swarm.expect_certificate(WILDCARD, SOON);
    assert_eq!(swarm.certificate(PREVIEW), None);
    swarm.unroute(WILDCARD);
    swarm.expect_certificate(PREVIEW, 5 * SECOND);
}

#[test]
fn a_wrong_token_is_reported_and_lets_no_working_certificate_expire() {
    let swarm = &mut Swarm::new();
    swarm.route(PREVIEW);
    swarm.expect_certificate(PREVIEW, 5 * SECOND);
    swarm.outside().lego_failure = Some(JobFailure::new(DnsProvider, "refused"));
    swarm.put(&provider("bad", &[WILDCARD]));
    swarm.run(HOUR);
    assert!(swarm.outside().lego_runs.len() <= 7);
    let status = judge::dns_status(&swarm.state(), swarm.wall().0).unwrap();
    assert_eq!(status.wildcards[0].problem.as_ref().map(|problem| problem.cause), Some(Cause::DnsProviderFailed));
    assert_eq!(status.settings.environment["TOKEN"], Sensitive::default());
    swarm.expect_certificate(PREVIEW, 61 * DAY);
}

#[test]
fn a_change_of_the_authority_and_its_undoing_reach_a_hosts_own_certificate_under_a_wildcard() {
    let swarm = &mut Swarm::new();
    swarm.route(PREVIEW);
    let first = swarm.expect_certificate(PREVIEW, 5 * SECOND);
    swarm.put(&provider("good", &[WILDCARD]));
    swarm.expect_certificate(WILDCARD, SOON);

    swarm.put(&settings("op@shop.test", "https://other.test"));
    assert_eq!(swarm.expect_certificate(PREVIEW, 5 * SECOND).acme_url.as_deref(), Some("https://other.test"));
    swarm.expect_certificate(WILDCARD, SOON);
    swarm.put(&settings("op@shop.test", "https://ca.test"));
    assert_eq!(swarm.expect_certificate(PREVIEW, 5 * SECOND), first);
    swarm.run(MINUTE);
    swarm.expect_silence(50 * DAY);
    assert_eq!((swarm.outside().orders, swarm.order(PREVIEW)), (2, None));
}

#[test]
fn a_host_renews_its_own_certificate_while_the_wildcard_is_from_a_former_authority() {
    let swarm = &mut Swarm::new();
    swarm.route(PREVIEW);
    swarm.expect_certificate(PREVIEW, 5 * SECOND);
    swarm.put(&provider("good", &[WILDCARD]));
    swarm.expect_certificate(WILDCARD, SOON);

    swarm.outside().lego_failure = Some(JobFailure::new(DnsProvider, "refused"));
    swarm.put(&settings("op@shop.test", "https://other.test"));
    swarm.expect_certificate(PREVIEW, 5 * SECOND);
    swarm.expect_certificate(PREVIEW, 61 * DAY);
}

#[test]
fn a_new_token_stops_lego_and_ends_the_back_off() {
    let swarm = &mut Swarm::new();
    swarm.outside().lego_failure = Some(JobFailure::new(DnsProvider, "refused"));
    swarm.put(&provider("bad", &[WILDCARD]));
    swarm.run(2 * HOUR);
    swarm.update(WILDCARD, |order: &mut Order| order.retry_at = None).unwrap();
    swarm.run(SECOND);
    swarm.outside().lego_failure = None;
    swarm.put(&provider("good", &[WILDCARD]));
    swarm.expect_certificate(WILDCARD, SOON);
    assert_eq!(swarm.outside().stopped_legos, 1);
}

#[test]
fn a_host_that_http_does_not_reach_gets_its_certificate_by_dns() {
    for does_leader_notice in [true, false] {
        let swarm = &mut Swarm::new();
        swarm.put(&provider("good", &[]));
        swarm.break_name(SHOP, Some(PortClosed));
        if !does_leader_notice {
            swarm.outside().seen_by_leader.clear();
        }
        swarm.route(SHOP);
        swarm.expect_certificate(SHOP, SOON);
        assert_eq!(swarm.outside().failed_validations_ms.len(), usize::from(!does_leader_notice));
    }
}

#[test]
fn a_host_behind_nat_that_the_provider_lacks_gets_its_certificate_by_http() {
    let swarm = &mut Swarm::new();
    swarm.put(&provider("good", &[]));
    swarm.outside().lego_failure = Some(JobFailure::new(DnsProvider, "no such zone"));
    swarm.outside().seen_by_leader.insert(SHOP.to_owned(), PortClosed);
    swarm.route(SHOP);
    swarm.expect_certificate(SHOP, 3 * MINUTE);
    assert_eq!(swarm.outside().lego_runs, [SHOP]);
}

#[test]
fn both_challenges_together_stay_below_five_failed_validations_an_hour() {
    for does_leader_notice in [true, false] {
        let swarm = &mut Swarm::new();
        swarm.put(&provider("good", &[]));
        swarm.outside().lego_failure = Some(JobFailure::new(DnsRecordUnseen, "").losing(Loss::Validation));
        swarm.break_name(SHOP, Some(PortClosed));
        if !does_leader_notice {
            swarm.outside().seen_by_leader.clear();
        }
        swarm.route(SHOP);
        swarm.run(DAY);
        let times_ms = swarm.outside().failed_validations_ms.clone();
        assert!(times_ms.len() > 5 && times_ms.windows(5).all(|five| five[4] - five[0] > HOUR), "{times_ms:?}");
    }
}

#[test]
fn a_client_changes_the_wildcards_without_losing_the_credentials() {
    let swarm = &mut Swarm::new();
    swarm.put(&provider("good", &[]));
    swarm.update(DnsSettings::KEY, |it: &mut DnsSettings| it.wildcards.push(WILDCARD.to_owned())).unwrap();
    assert_eq!(records::get(&swarm.state(), DnsSettings::KEY), Some(provider("good", &[WILDCARD])));
    let refused = swarm.update(DnsSettings::KEY, |it: &mut DnsSettings| it.provider = "--http".to_owned());
    assert_eq!(refused.map_err(|status| status.code), Err(Code::InvalidArgument));
}
