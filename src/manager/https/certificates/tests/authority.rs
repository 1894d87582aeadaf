//! The swarm's account with an authority, and changes of the authority.

use serde_json::json;

use super::super::binding;
use super::*;
use crate::records::Rules as _;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::https::certificate::ExternalAccount;
use skep_base::types::workload::https::renewal::FormerCertificates;

fn external(acme_url: &str, key: &str) -> ExternalAccount {
    ExternalAccount { acme_url: acme_url.to_owned(), key_id: "kid-1".to_owned(), hmac_key: Sensitive(key.into()) }
}

#[test]
fn the_key_of_a_binding_is_taken_in_each_form_of_base64_and_never_shown() {
    let state = Swarm::new().state();
    let check = |key: &str| {
        let record = external("https://ca.test", key).normalized().unwrap();
        ExternalAccount::check_write(&state, None, Some(&record)).ok()?;
        Some(binding::sign(&record, "https://ca.test/new", &json!({})).unwrap())
    };
    let signed = check("-_-_YQ").unwrap();
    for key in ["+/+/YQ==", " -_-_YQ==\n"] {
        assert_eq!(check(key).as_ref(), Some(&signed), "{key}");
    }
    assert_ne!(check("-_-_Yg").unwrap()["signature"], signed["signature"]);
    for key in ["", "==", "kid\n-_-_YQ", "key=-_-_YQ"] {
        assert_eq!(check(key), None, "{key}");
    }
    assert_eq!(external("https://ca.test", "YQ").redacted(), external("https://ca.test", ""));
}

#[test]
fn a_binding_for_the_present_authority_ends_the_pause_of_a_refused_account() {
    let swarm = &mut Swarm::new();
    swarm.outside().refusal = Some(JobFailure::new(BindingNeeded, ""));
    swarm.route(SHOP);
    swarm.run(SECOND);
    assert_eq!(swarm.cause(SHOP), Some(BindingNeeded));
    swarm.outside().refusal = None;
    swarm.put(&external("https://other.test", "YQ"));
    swarm.expect_silence(30 * MINUTE);
    swarm.put(&external("https://ca.test", "YQ"));
    swarm.expect_certificate(SHOP, 3 * SECOND);
}

#[test]
fn accepted_terms_bring_certificates_without_a_contact() {
    let accepted = HttpsSettings { accepts_terms: true, ..HttpsSettings::default() };
    let swarm = &mut Swarm::new();
    swarm.put(&accepted);
    swarm.route(SHOP);
    swarm.expect_certificate(SHOP, 3 * SECOND);
    let account = records::get::<AcmeAccount>(&swarm.state(), AcmeAccount::KEY).unwrap();
    assert_eq!(account.registration.unwrap().email, "");
}

/// Points the swarm to another authority, and returns the certificate that follows.
fn switch(swarm: &mut Swarm, acme_url: &str) -> Certificate {
    swarm.put(&settings("op@shop.test", acme_url));
    swarm.expect_certificate(SHOP, 3 * SECOND)
}

#[test]
fn going_back_to_an_authority_orders_nothing_while_its_certificate_is_valid() {
    let swarm = &mut served(90 * DAY);
    let trusted = swarm.certificate(SHOP).unwrap();
    let trial = switch(swarm, "https://staging.test");
    switch(swarm, "https://third.test");
    swarm.change_leader();
    assert_eq!(switch(swarm, "https://ca.test"), trusted);
    assert_eq!(switch(swarm, "https://staging.test"), trial);
    assert_eq!((swarm.outside().orders, swarm.order(SHOP)), (3, None));

    swarm.run(91 * DAY);
    assert_ne!(switch(swarm, "https://ca.test"), trusted);
}

#[test]
fn former_certificates_are_read_without_their_keys_and_removed_when_they_expire() {
    let swarm = &mut served(90 * DAY);
    swarm.outside().lifetime_ms = DAY;
    switch(swarm, "https://staging.test");
    let former = |swarm: &Swarm| records::get::<FormerCertificates>(&swarm.state(), SHOP);
    assert_eq!(former(swarm).unwrap().redacted().certificates[0].private_key, Sensitive::default());
    swarm.unroute(SHOP);
    swarm.run(89 * DAY);
    assert!(former(swarm).is_some() && swarm.certificate(SHOP).is_none());
    swarm.run(2 * DAY);
    assert_eq!(former(swarm), None);
}

#[test]
fn a_client_may_remove_former_certificates_and_their_keys_then_never_return() {
    let swarm = &mut served(90 * DAY);
    let removed = swarm.certificate(SHOP).unwrap();
    switch(swarm, "https://staging.test");
    assert!(swarm.update::<FormerCertificates>(SHOP, |former| former.certificates.clear()).is_err());
    assert_eq!(FormerCertificates::check_write(&swarm.state(), None, None), Ok(()));
    swarm.remove::<FormerCertificates>(SHOP);
    assert_ne!(switch(swarm, "https://ca.test"), removed);
    assert_eq!(swarm.outside().orders, 3);
}
