//! ACME renewal information (RFC 9773): asks when a certificate should be renewed, and names it in its successor's
//! order.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde_json::Value;
use ureq::http::Method;
use x509_parser::extensions::ParsedExtension;

use super::{AcmeClient, Answer, Session, encode, other};
use crate::https::certificates::jobs::{JobFailure, RenewalWindow};
use skep_base::outbound::printable;
use skep_base::types::Timestamp;
use skep_base::types::date::parse_rfc3339_ns;
use skep_base::types::workload::https::certificate::OrderCause;

impl AcmeClient {
    /// Asks when the first certificate of `chain` should be renewed (section 4.1). The request needs no account.
    /// Returns `None` if the authority offers no such information.
    pub fn renewal_window(&self, chain: &str) -> Result<Option<RenewalWindow>, JobFailure> {
        let Some(base_url) = &self.directory()?.renewal_info else { return Ok(None) };
        let Some(id) = certificate_id(chain) else { return Ok(None) };
        let answer = self.send(Method::GET, &format!("{}/{id}", base_url.trim_end_matches('/')), None)?;
        if answer.status != 200 {
            return Err(answer.refusal());
        }
        window_of(&answer).map(Some)
    }
}

impl Session<'_> {
    /// Sends a new order. `replaced` is the chain of the certificate that it renews (section 5), which exempts the
    /// order from the rate limits of Let's Encrypt.
    pub(super) fn post_order(&self, request: &Value, replaced: Option<&str>) -> Result<Answer, JobFailure> {
        let directory = self.client.directory()?;
        if directory.renewal_info.is_some()
            && let Some(id) = replaced.and_then(certificate_id)
        {
            let mut replacement = request.clone();
            replacement["replaces"] = id.into();
            match self.post(&directory.new_order, Some(&replacement)) {
                Ok(answer) => return Ok(answer),
                Err(failure) if refuses_every_order(failure.cause) => return Err(failure),
                // The certificate may be another account's, be unknown, or have an earlier replacement. Authorities
                // use several types of error for that, and none may prevent the renewal.
                Err(_) => {}
            }
        }
        self.post(&directory.new_order, Some(request))
    }
}

/// Whether an order without `replaces` would fail in the same way.
const fn refuses_every_order(cause: OrderCause) -> bool {
    matches!(cause, OrderCause::RateLimited | OrderCause::NamePaused | OrderCause::AuthorityUnreachable)
}

/// The server's answer (section 4.2).
#[derive(Deserialize)]
struct RenewalInfo {
    #[serde(rename = "suggestedWindow")]
    window: SuggestedWindow,
    #[serde(rename = "explanationURL")]
    explanation_url: Option<String>,
}

#[derive(Deserialize)]
struct SuggestedWindow {
    start: String,
    end: String,
}

fn window_of(answer: &Answer) -> Result<RenewalWindow, JobFailure> {
    let info: RenewalInfo = answer.json()?;
    let malformed = || other("the authority's renewal window is malformed");
    let start = parse_time(&info.window.start).ok_or_else(malformed)?;
    let end = parse_time(&info.window.end).ok_or_else(malformed)?;
    if end <= start {
        return Err(malformed());
    }
    let explanation_url = info.explanation_url.as_deref().map(printable).filter(|url| !url.is_empty());
    Ok(RenewalWindow { start, end, explanation_url, retry_after_ms: answer.retry_after_ms() })
}

fn parse_time(text: &str) -> Option<Timestamp> {
    u64::try_from(parse_rfc3339_ns(text)? / 1_000_000).ok().map(Timestamp)
}

/// Returns the identifier of the chain's first certificate, or `None` if that does not name its issuer's key.
fn certificate_id(chain: &str) -> Option<String> {
    let der = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    let issuer_key_id = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => id.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    })?;
    // The serial number keeps the leading zero that DER gives it if its first bit is set.
    Some(format!("{}.{}", encode(issuer_key_id), encode(certificate.raw_serial())))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair};
    use serde_json::json;

    use super::*;

    #[test]
    fn the_identifier_is_that_of_the_example_in_the_rfc() {
        let mut issuer = CertificateParams::default();
        let key_id = b"\x69\x88\x5b\x6b\x87\x46\x40\x41\xe1\xb3\x7b\x84\x7b\xa0\xae\x2c\xde\x01\xc8\xd4";
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(key_id.to_vec());
        let issuer = Issuer::new(issuer, KeyPair::generate().unwrap());
        let mut site = CertificateParams::new(["shop.test".to_owned()]).unwrap();
        site.serial_number = Some(vec![0x87_u8, 0x65, 0x43, 0x21].into());
        site.use_authority_key_identifier_extension = true;
        let chain = site.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().pem();
        assert_eq!(certificate_id(&chain).unwrap(), "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE");
    }

    #[test]
    fn a_window_may_have_any_offset_and_must_end_after_its_start() {
        let read = |start: &str, end: &str| {
            let body = json!({ "suggestedWindow": { "start": start, "end": end } }).to_string().into_bytes();
            let window = window_of(&Answer { status: 200, headers: ureq::http::HeaderMap::new(), body }).ok()?;
            Some((window.start.0, window.end.0))
        };
        assert_eq!(read("1970-01-01T01:00:01+01:00", "1970-01-01T00:00:02.5Z"), Some((1000, 2500)));
        assert_eq!(read("1970-01-01T00:00:01Z", "1970-01-01T00:00:01Z"), None);
        assert_eq!(read("soon", "1970-01-01T00:00:01Z"), None);
    }
}
