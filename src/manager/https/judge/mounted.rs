//! Judges the certificates that a service mounts. `orchestrator::renewal` judges whether its tasks have them.

use super::certificates::{issuer_or_expiry, missing};
use super::{Facts, Judge};
use crate::https::mounted::Candidates;
use skep_base::types::object::Service;
use skep_base::types::workload::https::certificate::{Certificate, Source};
use skep_base::types::workload::https::mounted;
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};
use skep_consensus::store::State;

/// What is wrong with the certificate of one host that a service names.
pub struct MountProblem {
    pub host: String,
    /// Whether the host has a certificate that tasks can get, even if it has expired.
    pub has_certificate: bool,
    pub problem: Problem,
}

/// Returns a function that finds the gravest problem of the certificates that a service mounts. The orders are decoded
/// only once, for the first service that mounts one.
pub fn mounts(state: &State, now_ms: u64) -> impl FnMut(&Service) -> Option<MountProblem> {
    let mut judge = None;
    move |service: &Service| {
        let labels = &service.spec.annotations.labels;
        if !mounted::is_mounted(labels) {
            return None;
        }
        let judge = judge.get_or_insert_with(|| Judge::new(Facts::of_routes(state, now_ms)));
        let mut problems = Vec::new();
        for host in mounted::hosts(labels) {
            let covering = judge.facts.certificates.covering(&host);
            let candidates = Candidates::among(covering.into_iter().cloned(), service, now_ms);
            let certificate = candidates.for_host(&host);
            if let Some(problem) = problem(judge, &host, certificate) {
                problems.push(MountProblem { host, has_certificate: certificate.is_some(), problem });
            }
        }
        problems.into_iter().max_by_key(|found| found.problem.severity)
    }
}

fn problem(judge: &Judge<'_>, host: &str, certificate: Option<&Certificate>) -> Option<Problem> {
    let now = judge.facts.now;
    let is_off = judge.facts.settings.is_none();
    let new_problem = |cause, severity, text, hint: &str| {
        Some(Problem { cause, scope: Scope::Certificate, severity, text, hint: hint.to_owned() })
    };
    let Some(certificate) = certificate else {
        if is_off {
            let text = format!("{host} has no certificate: HTTPS is off, so none is ordered");
            return new_problem(Cause::HttpsOff, Severity::Error, text, OFF_HINT);
        }
        return Some(missing(judge, host));
    };
    if now < certificate.not_before {
        let text = format!("the certificate of {host} is not valid before {}", certificate.not_before);
        return new_problem(Cause::CertificateInvalid, Severity::Error, text, "check the managers' clocks");
    }
    if is_off && certificate.source != Source::Own {
        let severity = if certificate.is_valid(now) { Severity::Warning } else { Severity::Error };
        let text =
            format!("the certificate of {host} ends at {}, and is not renewed: HTTPS is off", certificate.not_after);
        return new_problem(Cause::HttpsOff, severity, text, OFF_HINT);
    }
    issuer_or_expiry(judge, host, certificate)
}

const OFF_HINT: &str = "run `skep https enable`, or add your own with `skep cert add`";
