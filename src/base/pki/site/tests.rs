use rcgen::{CertifiedIssuer, KeyPair};
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::ParsedCertificate;

use super::*;
use crate::pki::pem;
use crate::pki::testing::NOW_MS;
use crate::sys::entropy::SeededEntropy;

const NOW: Timestamp = Timestamp(NOW_MS);

#[test]
#[allow(deprecated, reason = "ring is the provider that skep has")]
fn the_private_root_vouches_only_for_private_names() {
    let entropy = &mut SeededEntropy::new(1);
    // Made by a leader whose clock was never set.
    let root = generate_root(Timestamp(0), entropy).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pem::certificates(&root.certificate, "root").unwrap());
    let long = format!("{0}.{0}.home.arpa", "a".repeat(60));
    let cases = [("a.internal", true), ("*.a.lan", true), ("localhost", true), (&long, true), ("bank.example", false)];
    for (host, is_accepted) in cases {
        let chain = pem::certificates(&sign(&root, host, NOW, entropy).unwrap().chain, "chain").unwrap();
        let parsed = ParsedCertificate::try_from(&chain[0]).unwrap();
        let now = Duration::from_millis(NOW_MS);
        verify_server_name(&parsed, &ServerName::try_from(host.replace('*', "b")).unwrap()).unwrap();
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        let now = UnixTime::since_unix_epoch(now);
        let verified = verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms);
        assert_eq!(verified.is_ok(), is_accepted, "{host}: {verified:?}");
    }
}

#[allow(deprecated, reason = "ring is the provider that skep has")]
fn is_trusted(certificate: &Certificate, root: &PrivateRoot, at_ms: u64) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pem::certificates(&root.certificate, "root").unwrap());
    let chain = pem::certificates(&certificate.chain, "chain").unwrap();
    let site = ParsedCertificate::try_from(&chain[0]).unwrap();
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
    let at = UnixTime::since_unix_epoch(Duration::from_millis(at_ms));
    verify_server_cert_signed_by_trust_anchor(&site, &roots, &chain[1..], at, algorithms).is_ok()
}

#[test]
fn both_roots_vouch_during_an_overlap_and_no_earlier_key_counts_without_one() {
    const DAY_MS: u64 = 86_400_000;
    let entropy = &mut SeededEntropy::new(1);
    let first = generate_root(NOW, entropy).unwrap();
    let second = rotate_root(&first, DAY_MS, NOW, entropy).unwrap();
    let third = rotate_root(&second, 0, NOW, entropy).unwrap();
    let trust = |it: &Certificate, at_ms| [&first, &second, &third].map(|root| is_trusted(it, root, at_ms));

    let during = sign(&second, "a.lan", NOW, entropy).unwrap();
    assert_eq!(trust(&during, NOW_MS), [true, true, false]);
    assert_eq!(trust(&during, NOW_MS + 7 * DAY_MS), [true, true, false]);
    assert_eq!(trust(&during, NOW_MS + 9 * DAY_MS), [true, false, false]);
    assert_eq!(trust(&sign(&second, "bank.example", NOW, entropy).unwrap(), NOW_MS), [false; 3]);

    let ended = PrivateRoot { former: None, ..second.clone() };
    assert_eq!(trust(&sign(&ended, "a.lan", NOW, entropy).unwrap(), NOW_MS), [false, true, false]);
    assert_eq!(trust(&sign(&third, "a.lan", NOW, entropy).unwrap(), NOW_MS), [false, false, true]);
    assert_eq!((third.former, third.epoch), (None, 2));
}

/// PEM of a root, its intermediate, a site's certificate and that one's key.
fn issued(key: &KeyPair, hosts: &[&str]) -> [String; 4] {
    let params = |common_name: &str, hosts: &[&str]| {
        let mut params = CertificateParams::new(hosts.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>()).unwrap();
        params.distinguished_name = name(&[(DnType::CommonName, common_name)]);
        params
    };
    let root = CertifiedIssuer::self_signed(params("Root", &[]), KeyPair::generate().unwrap()).unwrap();
    let middle = CertifiedIssuer::signed_by(params("Middle", &[]), KeyPair::generate().unwrap(), &root).unwrap();
    let site = params("*.shop.test", hosts).signed_by(key, &middle).unwrap();
    [root.pem(), middle.pem(), site.pem(), key.serialize_pem()]
}

fn check(files: &[&str]) -> Result<Assembled, Status> {
    let mut parts = Parts::default();
    for text in files {
        parts.read_text("f", text)?;
    }
    parts.assemble(NOW)
}

#[test]
fn every_arrangement_of_the_files_gives_the_same_certificate() {
    let [root, middle, site, key] = issued(&KeyPair::generate().unwrap(), &["Shop.test", "*.shop.test"]);
    let Assembled { certificate, absent_issuer } = check(&[&site, &middle, &key]).unwrap();
    assert_eq!((certificate.name.as_str(), certificate.issuer.as_str()), ("_.shop.test", "Middle"));
    assert_eq!(
        (certificate.hosts.join(" ").as_str(), absent_issuer.as_deref()),
        ("*.shop.test shop.test", Some("CN=Root"))
    );
    assert_eq!(certificate.chain, format!("{site}{middle}"));
    let all = format!("{key}Bag Attributes\n  localKeyID: 01\n{root}{site}{middle}{site}");
    for line_break in ["\n", "\r\n", "\n\n  ", " ", "\\n"] {
        let assembled = check(&[&all.replace('\n', line_break)]).unwrap();
        assert_eq!((&assembled.certificate, assembled.absent_issuer), (&certificate, None), "{line_break:?}");
    }
    let mut parts = Parts::default();
    parts
        .read_der("f", &pem::certificates(&all, "all").unwrap().iter().flat_map(|it| it.to_vec()).collect::<Vec<_>>())
        .unwrap();
    parts.read_der("f", KeyPair::from_pem(&key).unwrap().serialized_der()).unwrap();
    assert_eq!(parts.assemble(NOW).unwrap().certificate, certificate);
    assert_eq!(check(&[&site, &key, &root]).unwrap().absent_issuer.unwrap(), "CN=Middle");
}

#[test]
fn what_cannot_be_served_is_refused_with_its_reason() {
    let [_, middle, site, key] = issued(&KeyPair::generate().unwrap(), &["shop.test"]);
    let [.., other, other_key] = issued(&KeyPair::generate().unwrap(), &["other.test"]);
    let [.., nameless, nameless_key] = issued(&KeyPair::generate().unwrap(), &["192.0.2.1"]);
    let [.., edwards, edwards_key] = issued(&KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap(), &["shop.test"]);
    let cases: [(&[&str], &str); 10] = [
        (&[&key], "no certificate is given"),
        (&[&site, &middle], "no private key"),
        (&[&site, &other_key], "does not belong"),
        (&[&site, &key, &other, &other_key], "several"),
        (&[&nameless, &nameless_key], "DNS name"),
        (&[&edwards, &edwards_key], "not P-256"),
        (&[&site, &key[..100]], "cut off"),
        (&[&format!("{}{site}", &middle[20..]), &key], "cut off"),
        (&[&site, &key.replace("PRIVATE", "ENCRYPTED PRIVATE")], "passphrase"),
        (&["<html>"], "holds no certificate"),
    ];
    for (files, why) in cases {
        let status = check(files).unwrap_err();
        assert!(status.message.contains(why) && !status.hint.is_empty(), "{why}: {status:?}");
    }
}
