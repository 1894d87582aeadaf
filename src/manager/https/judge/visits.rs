//! Joins the entry nodes' visits of a route into the one result that a deploy judges.
//!
//! The best result of the present round counts. So an entry node that is dead or cut off neither delays the result, nor
//! fails a site that another node reaches.

use super::{Judge, backend_fault};
use skep_base::types::labels::{PROBE, STOPPED};
use skep_base::types::object::{Service, ServiceMode};
use skep_base::types::workload::https::entry::{BackendFault, EntryReport};
use skep_base::types::workload::https::route::ProbePath;
use skep_base::types::workload::https::status::{Cause, RouteStatus, Severity, SiteVisit};
use skep_base::types::workload::https::visit::LEVEL;

/// Returns [`RouteStatus::visit`] for a route whose other fields are set. `round` is that of the stack's lease.
pub(super) fn of(judge: &Judge<'_>, service: &Service, route: &RouteStatus, round: Option<u64>) -> Option<SiteVisit> {
    let port = route.port?;
    let labels = &service.spec.annotations.labels;
    let is_stopped = STOPPED.of(labels) || service.spec.mode == ServiceMode::Replicated { replicas: 0 };
    let mut reports: Vec<&EntryReport> = judge.serving().map(|(_, report)| report).collect();
    let has_visitor = reports.iter().any(|report| makes_rounds(report, route));
    if is_stopped || PROBE.of(labels) == ProbePath::Off || !has_visitor {
        return None;
    }
    if route.ready_tasks == Some(0) {
        return Some(without_answer("it has no ready task"));
    }

    reports.retain(|report| backend_fault(report, service, port) != Some(BackendFault::Unreachable));
    if reports.is_empty() {
        return Some(without_answer("no entry node reaches its tasks"));
    }
    reports.retain(|report| makes_rounds(report, route));
    if reports.is_empty() {
        return None;
    }

    let visits = reports.iter().filter_map(|report| report.visits.get(&route.address));
    let outcomes = visits.filter(|visit| Some(visit.round) == round).filter_map(|visit| visit.outcome);
    let Some(best) = outcomes.max_by_key(|outcome| (outcome.is_good(), outcome.status().is_some())) else {
        return Some(SiteVisit { is_fresh: false, status: None, failure: known_failure(route) });
    };
    let failure = if best.is_good() { None } else { Some(format!("it {}", best.text())) };
    Some(SiteVisit { is_fresh: true, status: best.status(), failure })
}

/// Whether the node's shim knows rounds, and its report has room for the route.
fn makes_rounds(report: &EntryReport, route: &RouteStatus) -> bool {
    let has_room = !report.omits_visits || report.visits.contains_key(&route.address);
    report.level >= Some(LEVEL) && has_room
}

fn without_answer(why: &str) -> SiteVisit {
    SiteVisit { is_fresh: true, status: None, failure: Some(why.to_owned()) }
}

/// Returns the lasting failure that earlier visits have shown. Outside a round, entry nodes report nothing else.
fn known_failure(route: &RouteStatus) -> Option<String> {
    let mut errors = route.problems.iter().filter(|problem| problem.severity == Severity::Error);
    errors.find_map(|problem| match problem.cause {
        Cause::ServerErrors => Some("it answers with server errors".to_owned()),
        Cause::EndlessRedirects => Some("it redirects in a loop".to_owned()),
        Cause::BackendSilent | Cause::WrongPort | Cause::WrongScheme => Some("it does not answer".to_owned()),
        _ => None,
    })
}
