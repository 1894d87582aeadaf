//! The root certificate authority: generates or loads a root, and signs nodes' requests.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    SanType, SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use time::OffsetDateTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer;

use super::keys::{PrivateKey, PublicKey, Signer, generate_key};
use super::{PkiError, identity, pem, tls};
use crate::sys::entropy::Entropy;
use crate::types::{ClusterId, NodeId, Role, Timestamp};

mod cross;
mod sign;

pub use cross::{RootFacts, root_facts};

/// The common name of a generated root. Also a subject alternative name in every manager's certificate.
pub const ROOT_NAME: &str = "swarm-ca";

/// A root certificate with its private key.
pub struct RootCa {
    certificate_pem: String,
    /// The certificate in `certificate_pem` that matches the key.
    certificate: CertificateDer<'static>,
    /// This root's certificate, signed by the previous root and appended to every chain. Set only during a rotation.
    cross_signed: Option<String>,
    key: PrivateKey,
    signer: Signer,
    /// The subject key identifier in the root's certificate.
    key_identifier: Option<Vec<u8>>,
    /// The root's subject, DER. Each signed certificate must have exactly these bytes as its issuer.
    subject: Vec<u8>,
    /// The digest of the public key, from [`identity::key_digest`].
    key_digest: String,
    not_after_s: i64,
    /// How many intermediate CAs may follow this root in a chain; `None` means no limit.
    path_length: Option<u32>,
}

impl RootCa {
    /// Generates an ed25519 root that is valid for 20 years. It may sign nodes and cross-sign its successor.
    ///
    /// # Errors
    /// [`PkiError::Signing`] when `now_ms` is outside the range of certificate dates.
    pub fn generate(now_ms: u64, entropy: &mut dyn Entropy) -> Result<Self, PkiError> {
        let key = generate_key(entropy);
        let mut params = CertificateParams::default();
        params.distinguished_name = name(&[(DnType::CommonName, ROOT_NAME)]);
        params.serial_number = Some(serial(entropy));
        // Allow one intermediate CA: the cross-signed successor. Otherwise verifiers that check path lengths would
        // reject the successor's chains, and the root could never be rotated.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = authority_usages();
        (params.not_before, params.not_after) = validity_at(now_ms, ROOT_VALIDITY)?;
        let certificate = params.self_signed(&key.signer()).map_err(signing)?;
        Self::with_key(certificate.pem(), key)
    }

    /// Reads a root's certificate and key. The PEM text may hold several roots; the one that belongs to the key signs.
    ///
    /// # Errors
    /// When either is unreadable, they do not belong together, or the certificate may not sign.
    pub fn load(certificate_pem: &str, key_pem: &str) -> Result<Self, PkiError> {
        let public_key = |der: &CertificateDer<'_>| PublicKey::read(identity::parse(der).ok()?.public_key(), ROOT).ok();
        let candidates: Vec<PublicKey> =
            pem::certificates(certificate_pem, ROOT)?.iter().filter_map(public_key).collect();
        Self::with_key(certificate_pem.to_owned(), PrivateKey::from_pem_among(key_pem, "root key", &candidates)?)
    }

    /// All root certificates, PEM. Nodes receive this text, and join tokens hold its digest.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key.
    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// The digest of this root's public key, which [`super::issuer_of`] returns for chains that this root signed.
    pub fn issuer(&self) -> &str {
        &self.key_digest
    }

    /// Signs a node's request (PEM) and returns its chain (PEM, the node's certificate first; during a rotation this
    /// root's certificate follows, signed by the root that it replaces).
    ///
    /// Only the request's public key is used, after verifying the request's signature. The certificate is backdated by
    /// 24 hours to allow for clock skew. It expires after `validity`, or with the root if that is earlier.
    ///
    /// # Errors
    /// When the request is unreadable, over 16 KiB, not signed with its own key, or for a key that is neither ed25519
    /// nor P-256; [`PkiError::RootExpired`].
    #[allow(clippy::too_many_arguments, reason = "each is one fact of the certificate")]
    pub fn sign_request(
        &self,
        request_pem: &str,
        node: NodeId,
        role: Role,
        cluster: ClusterId,
        now_ms: u64,
        validity: Duration,
        entropy: &mut dyn Entropy,
    ) -> Result<String, PkiError> {
        let public = requested_key(request_pem)?;
        let common_name = node.to_string();
        let unit = role.organizational_unit();
        let mut params = CertificateParams::default();
        params.distinguished_name = name(&[
            (DnType::OrganizationName, &cluster.to_string()),
            (DnType::OrganizationalUnitName, unit),
            (DnType::CommonName, &common_name),
        ]);
        params.subject_alt_names = vec![dns(unit)?, dns(&tls::dns_name(node))?];
        if role == Role::Manager {
            params.subject_alt_names.push(dns(ROOT_NAME)?);
        }
        params.serial_number = Some(serial(entropy));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Roots of one swarm share a name; the key identifier tells them apart.
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = self.validity_within(now_ms, validity)?;

        let mut chain = self.sign(&params, &public, None)?;
        chain.push_str(self.cross_signed.as_deref().unwrap_or_default());
        Ok(chain)
    }

    fn with_key(certificate_pem: String, key: PrivateKey) -> Result<Self, PkiError> {
        let public = key.public();
        for der in pem::certificates(&certificate_pem, ROOT)? {
            let copy = der.clone();
            let certificate = identity::parse(&copy)?;
            if PublicKey::read(certificate.public_key(), ROOT).as_ref() != Ok(&public) {
                continue;
            }
            check_authority(&der)?;
            let subject = certificate.subject().as_raw().to_vec();
            let key_digest = identity::key_digest(&certificate);
            let not_after_s = certificate.validity().not_after.timestamp();
            let path_length = path_length(&certificate);
            return Ok(Self {
                certificate_pem,
                certificate: der,
                cross_signed: None,
                signer: key.signer(),
                key,
                key_identifier: key_identifier(&certificate),
                subject,
                key_digest,
                not_after_s,
                path_length,
            });
        }
        Err(PkiError::KeyMismatch { what: "root" })
    }

    fn validity_within(&self, now_ms: u64, validity: Duration) -> Result<(OffsetDateTime, OffsetDateTime), PkiError> {
        let (not_before, mut not_after) = validity_at(now_ms, validity)?;
        let root_end = OffsetDateTime::from_unix_timestamp(self.not_after_s).map_err(|_| date_out_of_range())?;
        if root_end.unix_timestamp() < i64::try_from(now_ms / 1000).unwrap_or(i64::MAX) {
            let end_s = u64::try_from(self.not_after_s).unwrap_or(0);
            return Err(PkiError::RootExpired(Timestamp(end_s.saturating_mul(1000))));
        }
        not_after = not_after.min(root_end);
        Ok((not_before, not_after))
    }
}

impl std::fmt::Debug for RootCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootCa").field("digest", &super::root_digest(&self.certificate_pem)).finish_non_exhaustive()
    }
}

/// Checks that a certificate may sign others.
pub(super) fn check_authority(der: &CertificateDer<'_>) -> Result<(), PkiError> {
    let certificate = identity::parse(der)?;
    let may_sign = match certificate.key_usage() {
        Ok(usage) => usage.is_none_or(|usage| usage.value.key_cert_sign()),
        Err(_) => false,
    };
    if certificate.is_ca() && may_sign { Ok(()) } else { Err(PkiError::NotAnAuthority) }
}

/// The certificate's path length constraint; `None` means no limit.
fn path_length(certificate: &X509Certificate<'_>) -> Option<u32> {
    certificate.basic_constraints().ok().flatten().and_then(|constraints| constraints.value.path_len_constraint)
}

fn authority_usages() -> Vec<KeyUsagePurpose> {
    vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]
}

fn key_identifier(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(identifier) => Some(identifier.0.to_vec()),
        _ => None,
    })
}

/// Validates a signing request (PEM) as [`RootCa::sign_request`] does, without signing it.
///
/// # Errors
/// When it is unreadable, over 16 KiB, not signed with its own key, or for a key that is neither ed25519 nor P-256.
pub fn check_request(request_pem: &str) -> Result<(), PkiError> {
    requested_key(request_pem).map(|_| ())
}

/// Verifies a signing request's signature and returns its public key. The other fields are ignored.
fn requested_key(request_pem: &str) -> Result<PublicKey, PkiError> {
    const WHAT: &str = "signing request";
    if request_pem.len() > MAX_REQUEST_BYTES {
        return Err(PkiError::TooLarge { what: WHAT, limit: MAX_REQUEST_BYTES });
    }
    let unreadable = PkiError::Unreadable { what: WHAT };
    let Ok(der) = CertificateSigningRequestDer::from_pem_slice(request_pem.as_bytes()) else {
        return Err(unreadable);
    };
    let Ok((rest, request)) = X509CertificationRequest::from_der(&der) else {
        return Err(unreadable);
    };
    if !rest.is_empty() {
        return Err(unreadable);
    }
    let info = &request.certification_request_info;
    let what = "key in the signing request";
    let public = PublicKey::read(&info.subject_pki, what).ok().filter(PublicKey::is_basic);
    let public = public.ok_or(PkiError::UnsupportedKey { what, found: "it is neither ed25519 nor P-256" })?;
    if !public.signs_with(&request.signature_algorithm.algorithm)
        || !public.verifies(info.raw, &request.signature_value.data)
    {
        return Err(PkiError::RequestSignature);
    }
    Ok(public)
}

pub(super) fn name(parts: &[(DnType, &str)]) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    for (kind, value) in parts {
        name.push(kind.clone(), *value);
    }
    name
}

pub(super) fn dns(name: &str) -> Result<SanType, PkiError> {
    name.try_into().map(SanType::DnsName).map_err(signing)
}

/// A random 16-byte serial number. The top two bits are fixed, so that it is positive and of constant length.
pub(super) fn serial(entropy: &mut dyn Entropy) -> SerialNumber {
    let mut bytes = [0; 16];
    entropy.fill(&mut bytes);
    bytes[0] = bytes[0] & 0x3F | 0x40;
    SerialNumber::from(bytes.to_vec())
}

pub(super) fn validity_at(now_ms: u64, validity: Duration) -> Result<(OffsetDateTime, OffsetDateTime), PkiError> {
    let now_s = now_ms / 1000;
    let date = |seconds: u64| {
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX).min(END_OF_TIME_S);
        OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| date_out_of_range())
    };
    Ok((date(now_s.saturating_sub(BACKDATED_MS / 1000))?, date(now_s.saturating_add(validity.as_secs()))?))
}

fn date_out_of_range() -> PkiError {
    PkiError::Signing("the date is outside what a certificate can hold".to_owned())
}

#[allow(clippy::needless_pass_by_value, reason = "fits map_err")]
pub(super) fn signing(error: rcgen::Error) -> PkiError {
    PkiError::Signing(error.to_string())
}

const ROOT: &str = "root certificate";

/// swarmkit's root validity, 630,720,000 s.
const ROOT_VALIDITY: Duration = Duration::from_secs(20 * 365 * 86_400);

/// How far certificates are backdated, in milliseconds. A node whose clock lags by up to this much still accepts a new
/// certificate.
pub const BACKDATED_MS: u64 = 86_400_000;

/// 9999-12-31T23:59:59Z, the last date of X.509 (RFC 5280 section 4.1.2.5).
const END_OF_TIME_S: i64 = 253_402_300_799;

/// A request with an ed25519 key is about 300 bytes of PEM.
const MAX_REQUEST_BYTES: usize = 16 << 10;

#[cfg(test)]
mod tests;
