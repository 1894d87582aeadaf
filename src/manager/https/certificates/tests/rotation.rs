//! New keys for the private root and the ACME account.

use super::swarm::*;
use super::{SHOP, served};
use crate::https::certificates::jobs::JobFailure;
use crate::records::{self, Rules as _};
use skep_base::types::Status;
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::https::certificate::{AcmeAccount, OrderCause, PrivateRoot};

const APP: &str = "app.lan";

fn with_root() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.route(APP);
    swarm.expect_certificate(APP, 50);
    swarm
}

fn root(swarm: &Swarm) -> PrivateRoot {
    records::get(&swarm.state(), PrivateRoot::KEY).unwrap()
}

fn account(swarm: &Swarm) -> AcmeAccount {
    records::get(&swarm.state(), AcmeAccount::KEY).unwrap()
}

fn rotate_root(swarm: &mut Swarm, overlap_ms: u64) -> Result<(), Status> {
    swarm.update(PrivateRoot::KEY, |root: &mut PrivateRoot| root.requested_overlap_ms = Some(overlap_ms))
}

fn rotate_account(swarm: &mut Swarm) {
    swarm.update(AcmeAccount::KEY, AcmeAccount::request_rotation).unwrap();
}

#[test]
fn the_sites_follow_a_new_root_and_the_end_of_its_overlap_under_any_leader() {
    for leader_lasts_ms in 0..12 {
        let swarm = &mut with_root();
        swarm.is_flaky = true;
        let first = root(swarm);
        rotate_root(swarm, DAY).unwrap();
        swarm.run(leader_lasts_ms);
        swarm.change_leader();
        assert!(swarm.run_until(SECOND, |it| it.certificate(APP).unwrap().root_epoch == 1));
        let second = root(swarm);
        assert_eq!(second.former.as_ref().unwrap().certificate, first.certificate);
        assert!(!String::from_utf8_lossy(&second.clone().redacted().to_json().0).contains("HIDE"));

        swarm.expect_silence(DAY - SECOND);
        assert_eq!(swarm.expect_certificate(APP, 2 * SECOND).root_epoch, 2);
        assert_eq!(root(swarm), PrivateRoot { former: None, epoch: 2, ..second });
    }
}

#[test]
fn only_a_rotation_without_an_overlap_interrupts_an_overlap() {
    let swarm = &mut with_root();
    swarm.route("gone.lan");
    swarm.expect_certificate("gone.lan", 50);
    swarm.unroute("gone.lan");
    rotate_root(swarm, DAY).unwrap();
    assert!(rotate_root(swarm, 0).unwrap_err().message.contains("under way"));
    swarm.run(SECOND);
    assert_eq!(swarm.certificate("gone.lan"), None);
    assert!(rotate_root(swarm, DAY).unwrap_err().hint.contains("--overlap 0s"));

    let second = root(swarm);
    rotate_root(swarm, 0).unwrap();
    assert_eq!(swarm.expect_certificate(APP, 50).root_epoch, 2);
    assert_ne!(root(swarm).certificate, second.certificate);
    assert_eq!(root(swarm).former, None);
}

#[test]
fn a_client_can_only_ask_for_a_rotation_and_not_on_standby() {
    let swarm = &mut served(90 * DAY);
    swarm.route(APP);
    swarm.expect_certificate(APP, 50);
    let forged_root = swarm.update(PrivateRoot::KEY, |root: &mut PrivateRoot| {
        root.requested_overlap_ms = Some(0);
        root.certificate.clear();
    });
    let forged_account = swarm.update(AcmeAccount::KEY, |account: &mut AcmeAccount| {
        account.request_rotation();
        account.thumbprint.clear();
    });
    for forged in [forged_root, forged_account] {
        assert!(forged.unwrap_err().message.starts_with("only the leader"));
    }
    assert!(rotate_root(swarm, u64::MAX).unwrap_err().message.contains("at most"));
    swarm.put(&Standby::default());
    assert!(rotate_root(swarm, 0).unwrap_err().message.contains("standby"));
    assert!(swarm.update(AcmeAccount::KEY, AcmeAccount::request_rotation).is_err());
}

#[test]
fn no_order_is_lost_or_signed_with_the_wrong_key_whenever_the_leader_dies() {
    for leader_lasts_ms in (0..1800).step_by(50) {
        let swarm = &mut served(90 * DAY);
        swarm.is_flaky = true;
        let old = account(swarm);
        swarm.route("early.test");
        assert!(swarm.run_until(SECOND, |it| it.order("early.test").is_some_and(|order| order.placed.is_some())));
        rotate_account(swarm);
        swarm.route("late.test");
        swarm.run(leader_lasts_ms);
        swarm.change_leader();

        assert!(swarm.run_until(5 * SECOND, |it| account(it).rotation.is_none()));
        assert!(swarm.certificate("early.test").is_some(), "the order in flight ends with the old key");
        swarm.run(3 * SECOND);
        assert_eq!(swarm.outside().orders, 2, "the entry nodes need time to learn the thumbprint");
        swarm.expect_certificate("late.test", 5 * SECOND);

        let new = account(swarm);
        let outside = swarm.outside();
        assert_ne!(new.thumbprint, old.thumbprint);
        assert_eq!((&new.thumbprint, &new.registration), (&outside.account_key, &old.registration));
        assert_eq!((outside.key_changes, outside.wrong_signatures, outside.orders), (1, 0, 3));
    }
}

#[test]
fn an_order_that_hangs_delays_the_new_key_by_a_minute_and_goes_on_with_it() {
    let swarm = &mut served(90 * DAY);
    swarm.outside().is_validating_for_ever = true;
    swarm.route("slow.test");
    swarm.run(SECOND);
    rotate_account(swarm);
    swarm.run(59 * SECOND);
    assert_eq!(swarm.outside().key_changes, 0);
    assert!(swarm.run_until(2 * SECOND, |it| account(it).rotation.is_none()));
    swarm.outside().is_validating_for_ever = false;
    swarm.expect_certificate("slow.test", 30 * SECOND);
    assert_eq!(swarm.outside().orders, 2);
}

#[test]
fn a_rotation_outlasts_an_outage_of_the_authority_and_waiting_hosts_show_it() {
    let swarm = &mut served(90 * DAY);
    swarm.outside().refusal = Some(JobFailure::new(OrderCause::AuthorityUnreachable, "down"));
    rotate_account(swarm);
    swarm.route("b.test");
    swarm.run(MINUTE);
    assert_eq!(account(swarm).rotation_failure.unwrap().detail, "down");
    assert_eq!(swarm.cause("b.test"), Some(OrderCause::AuthorityUnreachable));
    let shown = account(swarm).redacted();
    assert!(shown.rotation.as_ref().unwrap().next.is_some());
    assert!(!String::from_utf8_lossy(&shown.to_json().0).contains("HIDE"));

    swarm.outside().refusal = None;
    swarm.expect_certificate("b.test", 2 * MINUTE);
    assert_eq!((account(swarm).rotation_failure, swarm.outside().key_changes), (None, 1));
}

#[test]
fn a_refused_change_keeps_the_key_and_a_forgotten_account_is_made_anew() {
    let swarm = &mut served(90 * DAY);
    let old = account(swarm);
    swarm.outside().refuses_key_change = true;
    rotate_account(swarm);
    swarm.route("b.test");
    swarm.expect_certificate("b.test", 3 * SECOND);
    let kept = account(swarm);
    assert_eq!((&kept.thumbprint, kept.rotation), (&old.thumbprint, None));
    assert_eq!(kept.rotation_failure.unwrap().detail, "not implemented");

    swarm.outside().knows_account = false;
    rotate_account(swarm);
    swarm.expect_certificate(SHOP, 61 * DAY);
    assert_ne!(swarm.outside().account_key, old.thumbprint);
    assert_eq!(swarm.outside().registrations, 2);
}
