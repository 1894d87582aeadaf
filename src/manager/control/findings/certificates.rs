//! Turns the problems that `https::judge` reports about certificates into findings.

use std::collections::BTreeSet;

use super::round::{Round, Timer, Verdict};
use super::services::{is_switched_off, stack_of};
use crate::https::judge::{AllRoutes, HostCertificate};
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::workload::https::status::{self, HttpsStatus, Problem, Severity};

/// Adds a verdict on the certificate of each host that has a route.
pub(super) fn judge(round: &mut Round<'_>, all_routes: &AllRoutes<'_>) {
    let running = all_routes.routed.iter().filter(|(service, _)| !is_switched_off(service));
    let served: BTreeSet<&String> = running.flat_map(|(_, routes)| routes).map(|route| &route.host).collect();

    let (of_running, of_others): (Vec<_>, Vec<_>) =
        all_routes.certificates().into_iter().partition(|certificate| served.contains(&certificate.host));
    // Judge the hosts of running services first. If hosts share a certificate, the first failing host sets the impact.
    for certificate in of_running.iter().chain(&of_others) {
        round.wake_for_aging();
        judge_certificate(round, certificate, served.contains(&certificate.host));
    }
}

/// Adds the verdict on the certificate that `--default-certificate` names.
pub(super) fn judge_default(round: &mut Round<'_>, status: &HttpsStatus) {
    let Some(host) = status.settings.as_ref().and_then(|settings| settings.default_host()) else { return };
    round.wake_for_aging();
    let problem = status.problems.iter().find(|problem| problem.cause == status::Cause::NoDefaultCertificate);
    let finding = problem.map(|problem| {
        let subject = Subject { host: Some(host.to_owned()), ..Subject::default() };
        Finding::new(Cause::Certificate, subject, problem.text.clone(), problem.hint.clone())
    });
    // No route can have this host, because it has no dot.
    let key = FindingKey::Certificate("default".to_owned());
    round.conclude_undated(key, finding);
}

/// Adds the verdict on one host's certificate. `is_served` means that a running service has a route for the host.
fn judge_certificate(round: &mut Round<'_>, certificate: &HostCertificate<'_>, is_served: bool) {
    let host_key = FindingKey::Certificate(certificate.host.clone());
    // If the user has supplied the certificate, all hosts that use it share one alert.
    let key = match &certificate.own {
        Some(name) => FindingKey::OwnCertificate(name.clone()),
        None => host_key.clone(),
    };
    // The host gets the verdict `Well`, unless a failure is recorded for it below.
    round.verdicts.entry(host_key).or_insert(Verdict::Well(0));
    let Some(problem) = &certificate.problem else {
        round.verdicts.entry(key).or_insert(Verdict::Well(0));
        return;
    };
    let has_failed_for_other_host = matches!(round.verdicts.get(&key), Some(Verdict::Failing(_) | Verdict::Unclear));
    if has_failed_for_other_host {
        return;
    }

    let stored_ms = Some(certificate.stored.0);
    let mut verdict = round.track_failure(&key, stored_ms, describe(certificate, problem, is_served));
    if problem.severity == Severity::Pending {
        // A pending order for a certificate might merely be waiting for its turn, so report it only after
        // `LONGEST_ORDER_MS`. Do not rewrite an open alert either: its earlier failure is more useful than "pending".
        let since_ms = round.run_timer(Timer::Failing(key.clone()), stored_ms);
        if round.open.contains_key(&key) || round.wait_until(since_ms + LONGEST_ORDER_MS).is_pending() {
            verdict = Verdict::Unclear;
        }
    }
    round.verdicts.insert(key, verdict);
}

fn describe(certificate: &HostCertificate<'_>, problem: &Problem, is_served: bool) -> Finding {
    let host = &certificate.host;
    let stack = stack_of(certificate.service).map(str::to_owned);
    let subject = Subject { host: Some(host.clone()), stack, ..Subject::default() };
    let hint = if problem.severity == Severity::Pending {
        "`skep https status` shows whether the entry nodes serve".to_owned()
    } else {
        format!("{}; `skep route ls` says more", problem.hint)
    };

    // A lack of renewal information can last for ever, and must not hide a renewal that fails later.
    let name = if problem.cause == status::Cause::NoRenewalInfo { "revocation" } else { "validity" };
    let mut finding = Finding::new(Cause::Certificate, subject, summary(certificate, problem), hint).named(name);
    finding.detail.clone_from(&problem.text);
    if problem.severity != Severity::Warning && is_served {
        // The site counts as down, because browsers refuse it without a valid certificate.
        finding.impact = Impact::Down;
        finding.sites.push(host.clone());
    }
    finding
}

fn summary(certificate: &HostCertificate<'_>, problem: &Problem) -> String {
    let host = &certificate.host;
    let Some(not_after) = certificate.not_after else { return format!("{host} has no certificate") };
    let day = format!("{:.10}", not_after.to_string());
    if problem.cause == status::Cause::CertificateRefused {
        format!("HAProxy refuses the certificate of {host}")
    } else if problem.cause == status::Cause::StagingCertificate {
        format!("browsers refuse the certificate of {host}, which is from a staging server")
    } else if problem.cause == status::Cause::NoRenewalInfo {
        format!("skep would not notice if the certificate of {host} were revoked")
    } else if problem.severity == Severity::Error {
        format!("the certificate of {host} has expired, or is not valid yet")
    } else if problem.cause == status::Cause::ExpiresSoon {
        format!("the certificate of {host} expires on {day}, and skep does not renew it")
    } else {
        format!("the certificate of {host} expires on {day}, and its renewal fails")
    }
}

/// An order for a certificate counts as failed if it is still pending after this time.
const LONGEST_ORDER_MS: u64 = 30 * 60_000;
