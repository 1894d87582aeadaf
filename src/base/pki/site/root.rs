//! The root of private names, and its replacement.
//!
//! During an overlap the former root goes on signing the sites, and the new root vouches for the former one. The other
//! direction is closed: a swarm's first root allows no authority below it (RFC 5280 section 4.2.1.9).

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
    KeyUsagePurpose, NameConstraints,
};

use super::{from_pem, new_key, to_pem};
use crate::pki::ca::{name, serial, signing, validity_at};
use crate::pki::{PkiError, identity, pem};
use crate::sys::entropy::Entropy;
use crate::types::Timestamp;
use crate::types::workload::https::certificate::{FormerRoot, PRIVATE_DOMAINS, PrivateRoot};

/// Makes a swarm's first root. It can sign only servers with private names, so that whoever installs it trusts the swarm
/// for nothing else.
pub fn generate_root(now: Timestamp, entropy: &mut dyn Entropy) -> Result<PrivateRoot, PkiError> {
    generate(0, now, entropy)
}

/// Makes the successor of `old`. Without an overlap nothing leads from the new root to any earlier key.
pub fn rotate_root(
    old: &PrivateRoot,
    overlap_ms: u64,
    now: Timestamp,
    entropy: &mut dyn Entropy,
) -> Result<PrivateRoot, PkiError> {
    let has_overlap = overlap_ms > 0;
    let mut new = generate(u8::from(has_overlap), now, entropy)?;
    new.epoch = old.epoch.wrapping_add(1);
    if has_overlap {
        let until = Timestamp(now.0.saturating_add(overlap_ms));
        new.former = Some(FormerRoot {
            certificate: old.certificate.clone(),
            private_key: old.private_key.clone(),
            cross_signed: cross_sign(old, &new, until, entropy)?,
            until,
        });
    }
    Ok(new)
}

/// `path_length` is the number of authorities that may follow the root in a chain.
fn generate(path_length: u8, now: Timestamp, entropy: &mut dyn Entropy) -> Result<PrivateRoot, PkiError> {
    let key = new_key();
    // A browser confuses two roots that have the same name.
    let common_name = format!("skep private root {:08x}", entropy.next_u64() as u32);
    let mut params = authority(&common_name, path_length, entropy)?;
    params.not_after = validity_at(now.0.max(VALID_FROM_MS), VALIDITY)?.1;
    let certificate = params.self_signed(&key.signer()).map_err(signing)?.pem();
    Ok(PrivateRoot { certificate, private_key: to_pem(&key), ..PrivateRoot::default() })
}

/// Signs the name and the key of `old` with `new`, for an overlap that lasts `until`.
fn cross_sign(
    old: &PrivateRoot,
    new: &PrivateRoot,
    until: Timestamp,
    entropy: &mut dyn Entropy,
) -> Result<String, PkiError> {
    let certificates = pem::certificates(&old.certificate, WHAT)?;
    let parsed = identity::parse(&certificates[0])?;
    let common_name = parsed.subject().iter_common_name().find_map(|it| it.as_str().ok());
    let mut params = authority(common_name.ok_or(PkiError::Unreadable { what: WHAT })?, 0, entropy)?;
    params.use_authority_key_identifier_extension = true;
    params.not_after = validity_at(until.0, GRACE)?.1;
    let issuer = Issuer::from_ca_cert_pem(&new.certificate, from_pem(&new.private_key)?.signer()).map_err(signing)?;
    let old_key = from_pem(&old.private_key)?.public();
    Ok(params.signed_by(&old_key, &issuer).map_err(signing)?.pem())
}

/// Returns what all certificates of a root have in common. The caller sets the end of the validity.
fn authority(common_name: &str, path_length: u8, entropy: &mut dyn Entropy) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&[(DnType::OrganizationName, "skep"), (DnType::CommonName, common_name)]);
    params.serial_number = Some(serial(entropy));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let addresses = [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: PRIVATE_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned())).into(),
        excluded_subtrees: addresses.map(GeneralSubtree::IpAddress).into(),
    });
    // Clients install the root, so it must stay valid when a wrong clock is corrected.
    params.not_before = validity_at(VALID_FROM_MS, Duration::ZERO)?.0;
    Ok(params)
}

const WHAT: &str = "private root";
/// 2026-01-01T00:00:00Z.
const VALID_FROM_MS: u64 = 1_767_225_600_000;
const VALIDITY: Duration = Duration::from_secs(20 * 365 * 86_400);
/// The new root vouches for the former one this long after the overlap, because the swarm may have no leader at its end.
const GRACE: Duration = Duration::from_secs(7 * 86_400);
