//! The keys and certificates of sites: the private root, requests to an authority, and certificates from elsewhere.
//!
//! skep makes only P-256 keys here, because browsers refuse the ed25519 keys that nodes have. Every [`Certificate`] comes
//! out of [`Parts::assemble`], so its PEM is skep's own encoding, and its fields say what its chain says.

mod assemble;
mod read;
mod root;
#[cfg(test)]
mod tests;

use std::time::Duration;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use zeroize::Zeroizing;

pub use self::assemble::{Assembled, subject_of};
pub use self::read::Parts;
pub use self::root::{generate_root, rotate_root};
use super::ca::{dns, name, serial, signing, validity_at};
use super::{PkiError, PrivateKey};
use crate::sys::entropy::Entropy;
use crate::types::object::Sensitive;
use crate::types::workload::https::certificate::{Certificate, PrivateRoot, Source};
use crate::types::{Status, Timestamp};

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
    params.distinguished_name = name(&[]);
    params.subject_alt_names = vec![dns(host)?];
    Ok(params.serialize_request(&from_pem(key)?.signer()).map_err(signing)?.der().to_vec())
}

/// The certificate of a private name, with a new key. During an overlap it leads to the former root and to the new one.
pub fn sign(root: &PrivateRoot, host: &str, now: Timestamp, entropy: &mut dyn Entropy) -> Result<Certificate, Status> {
    let key = new_key();
    let mut params = CertificateParams::default();
    let subject = [(DnType::OrganizationName, "skep"), (DnType::CommonName, host)];
    params.distinguished_name = name(&subject[..if host.len() <= MAX_COMMON_NAME { 2 } else { 1 }]);
    params.subject_alt_names = vec![dns(host)?];
    params.serial_number = Some(serial(entropy));
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = validity_at(now.0, SITE_VALIDITY)?;
    let (issuer_pem, issuer_key, intermediate) = match &root.former {
        Some(former) => (&former.certificate, &former.private_key, former.cross_signed.as_str()),
        None => (&root.certificate, &root.private_key, ""),
    };
    let issuer = Issuer::from_ca_cert_pem(issuer_pem, from_pem(issuer_key)?.signer()).map_err(signing)?;
    let chain = params.signed_by(&key.public(), &issuer).map_err(signing)?.pem() + intermediate;
    let certificate = from_chain(&chain, &to_pem(&key), now)?;
    let name = Certificate::managed_name(host);
    Ok(Certificate { name, source: Source::Private, root_epoch: root.epoch, ..certificate })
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

/// Apple's systems refuse more than 825 days, also from a root that the user has installed.
const SITE_VALIDITY: Duration = Duration::from_secs(90 * 86_400);
/// RFC 5280 appendix A.1.
const MAX_COMMON_NAME: usize = 64;
