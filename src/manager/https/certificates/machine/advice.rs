//! Follows the authority's renewal information (RFC 9773) while a certificate waits for its renewal.
//!
//! Only a changed time of renewal is written, which is normally once for a certificate. The time of the next request
//! is kept in memory, so a new leader asks once for each certificate.

use super::host::{Next, Pass};
use super::{Issuer, JobClass};
use crate::https::certificates::jobs::{Authority, Job, JobFailure, RenewalWindow, Subject};
use crate::records;
use skep_base::codec::digest128;
use skep_base::sys::backoff::Backoff;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{Certificate, OrderFailure};
use skep_base::types::workload::https::renewal::{RenewalAdvice, renewal_time};

/// The leader's requests about one certificate. Times are on the controller's steady clock.
#[derive(Debug, Default)]
pub(super) struct Polling {
    /// The expiry of the certificate, which tells it from its successor.
    not_after: Timestamp,
    due_ms: u64,
    /// The number of requests that have failed in a row.
    failures: u32,
    failing_since_ms: Option<u64>,
}

impl Issuer {
    /// Waits for the renewal of a certificate, and meanwhile asks its authority whether that time still holds.
    pub(super) fn await_renewal(
        &mut self,
        host: &str,
        certificate: &Certificate,
        polling: &mut Polling,
        pass: &Pass<'_>,
    ) -> Next {
        let renewal_ms = pass.steady(renew_at(certificate, pass));
        let Some(authority) = issuer_of(certificate, pass) else { return Next::At(renewal_ms) };
        if polling.not_after != certificate.not_after {
            *polling = Polling { not_after: certificate.not_after, ..Polling::default() };
        }
        if pass.now_ms < polling.due_ms {
            return Next::At(renewal_ms.min(polling.due_ms));
        }
        if !self.has_room(JobClass::Advice) {
            return Next::Queued(JobClass::Advice);
        }

        // This pause holds if the job cannot start. Otherwise its outcome sets another.
        polling.due_ms = pass.now_ms + MINUTE_MS;
        let job = Job::AskRenewal { authority: authority.clone(), chain: certificate.chain.clone() };
        self.start(Subject::Host(host.to_owned()), JobClass::Advice, job);
        Next::OnEvent
    }
}

/// Returns the time at which the certificate is renewed.
pub(super) fn renew_at(certificate: &Certificate, pass: &Pass<'_>) -> Timestamp {
    renewal_time(certificate, stored_advice(certificate, pass).as_ref())
}

/// Returns the chain of the certificate that a new order for the host replaces.
pub(super) fn replaced_chain(host: &str, pass: &Pass<'_>) -> Option<String> {
    let certificate = records::get::<Certificate>(pass.state, &Certificate::managed_name(host))?;
    issuer_of(&certificate, pass)?;
    Some(certificate.chain)
}

/// Schedules the next request after this answer, and writes the advice if it has changed. Returns whether it has
/// written.
pub(super) fn note_answer(
    host: &str,
    certificate: &Certificate,
    answer: &Result<Option<RenewalWindow>, JobFailure>,
    polling: &mut Polling,
    pass: &mut Pass<'_>,
) -> bool {
    let old = stored_advice(certificate, pass).unwrap_or_else(|| RenewalAdvice {
        host: host.to_owned(),
        acme_url: certificate.acme_url.clone().unwrap_or_default(),
        not_after: certificate.not_after,
        ..RenewalAdvice::default()
    });
    let mut new = old.clone();
    let pause_ms = match answer {
        Ok(window) => {
            polling.failures = 0;
            polling.failing_since_ms = None;
            new.failure = None;
            new.renew_at = window.as_ref().map(|window| choose_time(certificate, window, pass));
            new.explanation_url = window.as_ref().and_then(|window| window.explanation_url.clone());
            window.as_ref().and_then(|window| window.retry_after_ms).unwrap_or(USUAL_PAUSE_MS)
        }
        // After a failure the last advice stays in force.
        Err(failure) => {
            let failing_since_ms = *polling.failing_since_ms.get_or_insert(pass.now_ms);
            if new.failure.is_none() && pass.now_ms >= failing_since_ms + DAY_MS {
                new.failure =
                    Some(OrderFailure { cause: failure.cause, detail: failure.detail.clone(), at: pass.wall });
            }
            let pause_ms = Backoff::new(MINUTE_MS, USUAL_PAUSE_MS).doubled(polling.failures);
            polling.failures = polling.failures.saturating_add(1);
            pause_ms.max(failure.retry_after_ms.unwrap_or(0))
        }
    };
    // These are the limits that section 4.3.2 suggests for `Retry-After`.
    polling.due_ms = pass.now_ms + pause_ms.clamp(MINUTE_MS, DAY_MS);

    if new == old {
        return false;
    }
    if let Err(failure) = pass.put_advice(&new) {
        warn!("cannot store the time of renewal for {host}: {}", failure.detail);
        return false;
    }
    true
}

/// Chooses the time of renewal from the authority's window.
fn choose_time(certificate: &Certificate, window: &RenewalWindow, pass: &Pass<'_>) -> Timestamp {
    // The RFC asks for a random time. A digest spreads the certificates as well, and gives every request and every
    // leader the same time for the same window.
    let width_ms = window.end.0.saturating_sub(window.start.0).max(1);
    let offset_ms = digest128(&[certificate.name.as_bytes(), certificate.chain.as_bytes()]) % u128::from(width_ms);
    let chosen = Timestamp(window.start.0 + offset_ms as u64);

    // A fifth of the lifetime is left for retries, however late the window is.
    let lifetime_ms = certificate.lifetime_ms();
    let latest = Timestamp(certificate.not_after.0 - lifetime_ms / 5);
    // A new certificate is kept for a while. Otherwise an authority that wants each one replaced at once would get
    // order after order.
    let stored_at = records::meta(pass.state, certificate).map_or(pass.wall, |meta| meta.updated_at);
    let earliest = Timestamp(stored_at.0 + (lifetime_ms / 1000).max(MINUTE_MS)).min(certificate.renew_at());
    chosen.max(earliest).min(latest)
}

fn stored_advice(certificate: &Certificate, pass: &Pass<'_>) -> Option<RenewalAdvice> {
    records::get::<RenewalAdvice>(pass.state, certificate.hosts.first()?).filter(|advice| advice.concerns(certificate))
}

/// Returns the swarm's authority if it has issued the certificate.
fn issuer_of<'a>(certificate: &Certificate, pass: &'a Pass<'_>) -> Option<&'a Authority> {
    pass.authority.as_ref().filter(|authority| certificate.acme_url.as_ref() == Some(&authority.url))
}

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The pause between two requests if the authority names none. It is the `Retry-After` of Let's Encrypt.
const USUAL_PAUSE_MS: u64 = 6 * HOUR_MS;
