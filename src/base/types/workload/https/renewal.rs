//! What the leader stores beside the certificate of a host.
//!
//! These are records of their own, because entry nodes load a [`Certificate`] again whenever its record is written.

use serde::{Deserialize, Serialize};

use super::certificate::{Certificate, OrderFailure};
use crate::types::Timestamp;
use crate::types::record::Record;

/// When the authority wants a certificate renewed (ACME renewal information, RFC 9773).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RenewalAdvice {
    pub host: String,
    /// The authority of the certificate. Together with `not_after`, it tells that certificate from its successors.
    pub acme_url: String,
    pub not_after: Timestamp,
    /// The time that the leader has chosen from the authority's window. `None` if the authority has named none.
    pub renew_at: Option<Timestamp>,
    /// The page on which the authority explains its window, such as the report of an incident.
    pub explanation_url: Option<String>,
    /// Why the leader's requests fail. It is set only after they have failed for a day.
    pub failure: Option<OrderFailure>,
}

impl RenewalAdvice {
    /// Whether the advice is about this certificate, and not about an earlier one of the host.
    pub fn concerns(&self, certificate: &Certificate) -> bool {
        certificate.hosts.first() == Some(&self.host)
            && certificate.acme_url.as_ref() == Some(&self.acme_url)
            && certificate.not_after == self.not_after
    }
}

impl Record for RenewalAdvice {
    const KIND: &'static str = " skep.acme-renewal";

    fn key(&self) -> String {
        self.host.clone()
    }
}

/// The certificates that a host had from earlier authorities, one from each. They are kept until they expire, so that
/// going back to such an authority needs no order. No node receives them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerCertificates {
    pub host: String,
    /// The certificates with their keys, in the order in which they were replaced.
    pub certificates: Vec<Certificate>,
}

impl Record for FormerCertificates {
    const KIND: &'static str = " skep.former-certificates";

    fn key(&self) -> String {
        self.host.clone()
    }
}

/// Returns the time at which the leader renews a certificate. `advice` is the record of its host.
pub fn renewal_time(certificate: &Certificate, advice: Option<&RenewalAdvice>) -> Timestamp {
    let advice = advice.filter(|advice| advice.concerns(certificate));
    advice.and_then(|advice| advice.renew_at).unwrap_or(certificate.renew_at())
}
