//! Picks the site's certificate by its key, orders its chain, and refuses what browsers or HAProxy would.

use std::cmp::Reverse;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::{OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA, OID_SIG_ED25519};
use x509_parser::public_key::PublicKey as ParsedKey;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Name;

use super::read::{KEY_HINT, Parts, invalid};
use super::to_pem;
use crate::pki::keys::PublicKey;
use crate::pki::{PrivateKey, pem, pkcs8};
use crate::sys::order::Order as _;
use crate::types::workload::https::certificate::{Certificate, Source};
use crate::types::{Status, Timestamp};

#[derive(Debug)]
pub struct Assembled {
    /// An own certificate, named after its first host. It may have expired.
    pub certificate: Certificate,
    /// The signer of the chain's last certificate, if it was not given: a root, or a missing intermediate. See [`subject_of`].
    pub absent_issuer: Option<String>,
}

impl Parts {
    /// Leaves out the root, and certificates of other chains. `now` only decides between two versions of an intermediate.
    pub fn assemble(&self, now: Timestamp) -> Result<Assembled, Status> {
        let all: Vec<_> = self.certificates.iter().filter_map(|der| Parsed::of(der)).collect();
        let (site, key) = self.site(&all)?;
        let mut chain = vec![site];
        let mut absent_issuer = None;
        let mut last = site;
        while !last.has_signed(last) && chain.len() < MAX_CHAIN {
            let issuers = all.iter().filter(|it| it.has_signed(last) && !chain.iter().any(|own| own.der == it.der));
            match issuers.min_by_key(|it| it.not_after() <= now) {
                Some(issuer) => last = issuer,
                None => {
                    absent_issuer = Some(printable(&last.x509.issuer().to_string()));
                    break;
                }
            }
            chain.extend(Some(last).filter(|it| !it.has_signed(it)));
        }
        for link in &chain {
            link.check_signature()?;
        }
        let hosts = site.hosts();
        let certificate = Certificate {
            name: hosts[0].replace('*', "_"),
            hosts,
            source: Source::Own,
            chain: chain.iter().map(|it| pem::encode("CERTIFICATE", it.der).as_str().to_owned()).collect(),
            private_key: to_pem(&key),
            issuer: short_name(site.x509.issuer()),
            not_before: timestamp(site.x509.validity().not_before),
            not_after: site.not_after(),
            acme_url: None,
            root_epoch: 0,
            is_untrusted: false,
            is_for_front: false,
        };
        Ok(Assembled { certificate, absent_issuer })
    }

    /// The certificate that has DNS names and one of the keys. Of several with that key, the one that lasts longest.
    fn site<'a>(&self, all: &'a [Parsed<'a>]) -> Result<(&'a Parsed<'a>, PrivateKey), Status> {
        if all.is_empty() {
            let why = if self.has_request { "a signing request is no certificate" } else { "no certificate is given" };
            return Err(invalid(why, "give the certificate that the authority has issued, such as fullchain.pem"));
        }
        let named: Vec<_> = all.iter().filter(|it| !it.hosts().is_empty()).collect();
        let Some(first) = named.first() else {
            let hint = "give the site's own certificate too; browsers ignore a common name, so a certificate of your own \
                        making needs `-addext subjectAltName=DNS:HOST` after `openssl req`";
            return Err(invalid("no certificate has a DNS name among its subject alternative names", hint));
        };
        if self.keys.is_empty() {
            return Err(invalid("no private key is given", KEY_HINT));
        }
        let mut pairs: Vec<_> = named.iter().filter_map(|it| Some((*it, self.key_of(it)?))).collect();
        pairs.order_by_key(|(it, _)| Reverse(it.not_after()));
        if pairs.iter().any(|(_, key)| key.public() != pairs[0].1.public()) {
            return Err(invalid("there are several certificates with their keys", "add one at a time"));
        }
        let Some((site, key)) = pairs.into_iter().next() else {
            first.check_key()?;
            return Err(invalid(
                format!("the key does not belong to the certificate for {}", first.hosts()[0]),
                KEY_HINT,
            ));
        };
        site.check_key()?;
        if site.x509.extended_key_usage().ok().flatten().is_some_and(|it| !it.value.server_auth && !it.value.any) {
            return Err(invalid(
                "the certificate is not for servers",
                "get one with the extended key usage serverAuth",
            ));
        }
        Ok((site, key))
    }

    fn key_of(&self, certificate: &Parsed<'_>) -> Option<PrivateKey> {
        let info = certificate.x509.public_key();
        let public = PublicKey::read(info, "key").ok()?;
        let completed = self
            .keys
            .iter()
            .map(|key| pkcs8::with_public_key(key, &info.subject_public_key.data).unwrap_or_else(|| key.clone()));
        completed.filter_map(|key| PrivateKey::from_pkcs8(key, "key").ok()).find(|key| key.public() == public)
    }
}

/// Of a certificate in DER, in the form of [`Assembled::absent_issuer`].
pub fn subject_of(der: &[u8]) -> Option<String> {
    Some(printable(&Parsed::of(der)?.x509.subject().to_string()))
}

struct Parsed<'a> {
    der: &'a [u8],
    x509: X509Certificate<'a>,
}

impl<'a> Parsed<'a> {
    fn of(der: &'a [u8]) -> Option<Self> {
        x509_parser::parse_x509_certificate(der).ok().map(|(_, x509)| Self { der, x509 })
    }

    fn not_after(&self) -> Timestamp {
        timestamp(self.x509.validity().not_after)
    }

    /// The DNS names that a route can have. The common name comes first, so that a renewal gets the same default name.
    fn hosts(&self) -> Vec<String> {
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let is_host =
            |name: &str| name.len() <= 253 && name.strip_prefix("*.").unwrap_or(name).split('.').all(is_label);
        let names = self.x509.subject_alternative_name().ok().flatten().map(|it| &it.value.general_names);
        let mut hosts: Vec<_> = names
            .into_iter()
            .flatten()
            .filter_map(|name| match name {
                GeneralName::DNSName(name) if is_host(name) => Some(name.to_ascii_lowercase()),
                _ => None,
            })
            .collect();
        let common_name = self.x509.subject().iter_common_name().find_map(|it| it.as_str().ok()).unwrap_or_default();
        hosts.order_by_key(|host| !host.eq_ignore_ascii_case(common_name));
        hosts.dedup();
        hosts
    }

    /// By names and key identifiers. Clients check the signature.
    fn has_signed(&self, other: &Parsed<'_>) -> bool {
        let own_id = self.x509.iter_extensions().find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
            _ => None,
        });
        let wanted_id = other.x509.iter_extensions().find_map(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| id.0),
            _ => None,
        });
        own_id.zip(wanted_id).is_none_or(|(own, wanted)| own == wanted)
            && self.x509.subject().to_string() == other.x509.issuer().to_string()
    }

    fn check_key(&self) -> Result<(), Status> {
        let info = self.x509.public_key();
        let is_fit = match info.parsed() {
            Ok(ParsedKey::RSA(key)) => (2040..=4096).contains(&key.key_size()),
            _ => info.algorithm.algorithm != OID_SIG_ED25519 && PublicKey::read(info, "key").is_ok(),
        };
        let why = "the certificate's key is not P-256, P-384, or RSA of 2048 to 4096 bits";
        if is_fit { Ok(()) } else { Err(invalid(why, "get a certificate for such a key; browsers refuse most others")) }
    }

    fn check_signature(&self) -> Result<(), Status> {
        let algorithm = &self.x509.signature_algorithm.algorithm;
        let is_weak = [OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(algorithm)
            || algorithm.to_id_string() == ECDSA_WITH_SHA1;
        if !is_weak || self.has_signed(self) {
            return Ok(());
        }
        let why = format!("the certificate {:?} is signed with SHA-1 or MD5", short_name(self.x509.subject()));
        Err(invalid(why, "get one that is signed with SHA-256; browsers refuse this one"))
    }
}

/// Such as `Let's Encrypt R11`.
fn short_name(name: &X509Name<'_>) -> String {
    let organization = name.iter_organization().find_map(|it| it.as_str().ok()).unwrap_or_default();
    let common_name = name.iter_common_name().find_map(|it| it.as_str().ok()).unwrap_or_default();
    let is_said = common_name.contains(organization.split([' ', ',']).next().unwrap_or_default());
    printable(format!("{} {common_name}", if is_said { "" } else { organization }).trim())
}

fn printable(text: &str) -> String {
    text.chars().filter(|it| !it.is_control()).take(200).collect()
}

fn timestamp(time: ASN1Time) -> Timestamp {
    Timestamp(u64::try_from(time.timestamp()).unwrap_or(0) * 1000)
}

const MAX_CHAIN: usize = 10;
const ECDSA_WITH_SHA1: &str = "1.2.840.10045.4.1";
