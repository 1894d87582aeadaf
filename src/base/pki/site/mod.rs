//! The keys and certificates of sites: the private root, requests to an authority, and certificates from elsewhere.
//!
//! skep makes only P-256 keys here, because browsers refuse the ed25519 keys that nodes have. Every [`Certificate`] comes
//! out of [`Parts::assemble`], so its PEM is skep's own encoding, and its fields say what its chain says.

mod assemble;
mod read;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyUsagePurpose, NameConstraints,
};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use zeroize::Zeroizing;

pub use self::assemble::{Assembled, subject_of};
pub use self::read::Parts;
use super::ca::{dns, name, serial, signing, validity_at};
use super::{PkiError, PrivateKey};
use crate::base::sys::entropy::Entropy;
use crate::base::types::object::Sensitive;
use crate::base::types::workload::https::certificate::{Certificate, PRIVATE_DOMAINS, PrivateRoot, Source};
use crate::base::types::{Status, Timestamp};

/// A new P-256 key, in PEM.
pub fn generate_key() -> Sensitive {
    to_pem(&new_key())
}

/// Signs as JOSE's ES256 does.
pub fn es256_signer(key: &Sensitive) -> Result<EcdsaKeyPair, PkiError> {
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, from_pem(key)?.pkcs8(), &SystemRandom::new())
        .map_err(|_| PkiError::Unreadable { what: "P-256 key" })
}

/// PKCS#10 in DER. It has no common name, which could not hold a host of more than 64 characters.
pub fn signing_request(key: &Sensitive, host: &str) -> Result<Vec<u8>, PkiError> {
    let mut params = CertificateParams::default();
    (params.distinguished_name, params.subject_alt_names) = (name(&[]), vec![dns(host)?]);
    Ok(params.serialize_request(&from_pem(key)?.signer()).map_err(signing)?.der().to_vec())
}

/// A root that can sign only servers with private names, so that whoever installs it trusts the swarm for nothing else.
pub fn generate_root(now: Timestamp, entropy: &mut dyn Entropy) -> Result<PrivateRoot, PkiError> {
    let (key, mut params) = (new_key(), CertificateParams::default());
    // A browser confuses the roots of two swarms if they have the same name.
    let common_name = format!("skep private root {:08x}", entropy.next_u64() as u32);
    params.distinguished_name = name(&[(DnType::OrganizationName, "skep"), (DnType::CommonName, &common_name)]);
    params.serial_number = Some(serial(entropy));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let addresses = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: PRIVATE_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned())).into(),
        excluded_subtrees: addresses.map(GeneralSubtree::IpAddress).into(),
    });
    // The root is never replaced, so it must stay valid when a wrong clock is corrected.
    params.not_before = validity_at(ROOT_VALID_FROM_MS, Duration::ZERO)?.0;
    params.not_after = validity_at(now.0.max(ROOT_VALID_FROM_MS), ROOT_VALIDITY)?.1;
    let certificate = params.self_signed(&key.signer()).map_err(signing)?.pem();
    Ok(PrivateRoot { certificate, private_key: to_pem(&key) })
}

/// The certificate of a private name, with a new key.
pub fn sign(root: &PrivateRoot, host: &str, now: Timestamp, entropy: &mut dyn Entropy) -> Result<Certificate, Status> {
    let (key, mut params) = (new_key(), CertificateParams::default());
    let subject = [(DnType::OrganizationName, "skep"), (DnType::CommonName, host)];
    params.distinguished_name = name(&subject[..if host.len() <= MAX_COMMON_NAME { 2 } else { 1 }]);
    params.subject_alt_names = vec![dns(host)?];
    params.serial_number = Some(serial(entropy));
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = validity_at(now.0, SITE_VALIDITY)?;
    let issuer = Issuer::from_ca_cert_pem(&root.certificate, from_pem(&root.private_key)?.signer()).map_err(signing)?;
    let chain = params.signed_by(&key.public(), &issuer).map_err(signing)?.pem();
    let certificate = from_chain(&chain, &to_pem(&key), now)?;
    Ok(Certificate { name: Certificate::managed_name(host), source: Source::Private, ..certificate })
}

/// [`Parts::assemble`] for two texts in PEM.
pub fn from_chain(chain: &str, key: &Sensitive, now: Timestamp) -> Result<Certificate, Status> {
    let mut parts = Parts::default();
    parts.read_text("the chain", chain)?;
    parts.read_text("the key", str::from_utf8(&key.0).unwrap_or_default())?;
    Ok(parts.assemble(now)?.certificate)
}

fn new_key() -> PrivateKey {
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
    let pkcs8 = Zeroizing::new(pkcs8.expect("the system has random numbers").as_ref().to_vec());
    PrivateKey::from_pkcs8(pkcs8, "key").expect("ring reads its own keys")
}

fn to_pem(key: &PrivateKey) -> Sensitive {
    Sensitive(key.to_pem().as_bytes().to_vec())
}

fn from_pem(key: &Sensitive) -> Result<PrivateKey, PkiError> {
    PrivateKey::from_pem(str::from_utf8(&key.0).unwrap_or_default(), "key")
}

/// 2026-01-01T00:00:00Z.
const ROOT_VALID_FROM_MS: u64 = 1_767_225_600_000;
const ROOT_VALIDITY: Duration = Duration::from_secs(20 * 365 * 86_400);
/// Apple's systems refuse more than 825 days, also from a root that the user has installed.
const SITE_VALIDITY: Duration = Duration::from_secs(90 * 86_400);
/// RFC 5280 appendix A.1.
const MAX_COMMON_NAME: usize = 64;
