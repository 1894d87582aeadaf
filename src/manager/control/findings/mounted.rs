//! Judges the certificates that services mount, and whether their tasks have the present ones.

use super::round::{Round, Verdict};
use super::services::{is_switched_off, subject_of};
use crate::https::judge::{self as https, MountProblem};
use crate::orchestrator::renewal::{self, Lag};
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::object::Service;
use skep_base::types::workload::https::mounted;
use skep_base::types::workload::https::status::{self, Severity};

/// Adds a verdict on each running service that mounts a certificate.
pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let now_ms = round.clock.wall_ms();
    let mut problem_of = https::mounts(state, now_ms);
    for service in state.services() {
        if !mounted::is_mounted(&service.spec.annotations.labels) || is_switched_off(service) {
            continue;
        }
        round.wake_for_aging();
        let key = FindingKey::MountedCertificate(service.id);
        let mut findings = Vec::new();
        if let Some(lag) = renewal::lag(now_ms, state, service) {
            findings.push(of_lag(service, lag, now_ms));
        }
        match problem_of(service) {
            // The tasks that wait for an order have their own finding.
            Some(found) if found.problem.severity == Severity::Pending => {
                round.verdicts.insert(key, Verdict::Unclear);
                continue;
            }
            Some(found) => findings.push(of_problem(service, found)),
            None => {}
        }
        round.conclude(key, service.meta.updated_at.0, findings.into_iter().max_by_key(|finding| finding.impact));
    }
}

fn of_problem(service: &Service, found: MountProblem) -> Finding {
    let MountProblem { host, has_certificate, problem } = found;
    let name = &service.spec.annotations.name;
    let is_error = problem.severity == Severity::Error;
    let summary = if !has_certificate {
        format!("service {name} has no certificate for {host}")
    } else if problem.cause == status::Cause::StagingCertificate {
        format!("clients refuse the certificate of {host} in service {name}, which is from a staging server")
    } else if problem.cause == status::Cause::NoRenewalInfo {
        format!("a revocation of the certificate of {host} in service {name} would go unnoticed")
    } else if is_error {
        format!("the certificate of {host} in service {name} has expired, or is not valid yet")
    } else {
        format!("the certificate of {host} in service {name} is not renewed")
    };
    let mut finding = Finding::new(Cause::Certificate, subject(service, host), summary, problem.hint);
    finding.detail = problem.text;
    // Without any certificate no task starts, which is another finding. The tasks that run may have a good one.
    if is_error && has_certificate {
        finding.impact = Impact::Down;
    }
    finding
}

fn of_lag(service: &Service, lag: Lag, now_ms: u64) -> Finding {
    let Lag { host, not_after, has_failed, text } = lag;
    let name = &service.spec.annotations.name;
    let has_expired = not_after.0 <= now_ms;
    let verb = if has_expired { "expired" } else { "expires" };
    let summary =
        format!("service {name} still has a certificate of {host} that {verb} on {:.10}", not_after.to_string());
    let look = if has_failed {
        format!("`skep service ps {name}` and `skep service logs {name}` show why the new task fails")
    } else {
        format!("`skep service why {name}` says what its renewal waits for")
    };
    let hint = format!("{look}; `skep service update --force {name}` replaces the tasks");
    let mut finding = Finding::new(Cause::Certificate, subject(service, host), summary, hint);
    finding.detail = text;
    if has_expired {
        finding.impact = Impact::Down;
    }
    finding
}

fn subject(service: &Service, host: String) -> Subject {
    Subject { host: Some(host), ..subject_of(service) }
}
