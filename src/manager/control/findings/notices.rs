//! Turns the warnings about a service's routes that need a look, but prove no failure, into findings.

use std::collections::BTreeSet;

use super::round::Round;
use super::services::subject_of;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::object::Service;
use skep_base::types::workload::https::route;
use skep_base::types::workload::https::status::{self, Problem, RouteStatus};
use skep_base::types::workload::wording::reports::OPEN_LOGIN_WORDS;

/// Adds the verdicts on the service's routes that can only be notices.
pub(super) fn judge(round: &mut Round<'_>, service: &Service, routes: &[RouteStatus]) {
    round.conclude_undated(FindingKey::Proxy(service.id), stuck_proxy(service, routes));
    round.conclude_undated(FindingKey::Pause(service.id), pause(service, routes));
    let missing_guard = open_login(service, routes)
        .or_else(|| bypassed_login(service, routes))
        .or_else(|| open_route(service, routes))
        .or_else(|| ignored_guard(service, routes));
    round.conclude_undated(FindingKey::Guard(service.id), missing_guard);
}

fn stuck_proxy(service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let (route, problem) = first_problem(routes, &[status::Cause::RedirectLoop, status::Cause::UntrustedProxy])?;
    // The summary may be shown in public, so it does not name the sender.
    let what = if problem.cause == status::Cause::RedirectLoop { "redirect in a loop behind" } else { "refuse" };
    let summary = format!("{} seems to {what} a proxy, and is then down for that proxy's visitors", route.address);
    Some(describe(Cause::ProxyStuck, service, route, problem, summary))
}

fn pause(service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let (route, problem) = first_problem(routes, &[status::Cause::Paused])?;
    Some(describe(Cause::SitePaused, service, route, problem, format!("{} is paused for maintenance", route.address)))
}

fn open_login(service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let (route, problem) = first_problem(routes, &[status::Cause::LoginAdmitsAll])?;
    // The public status page shows other words, which do not advertise that the site is open.
    let summary = format!("{} {OPEN_LOGIN_WORDS}", route.address);
    Some(describe(Cause::LoginOpen, service, route, problem, summary))
}

/// A port beside `auth=` or `allow=` is no finding, because an upgrade must not raise alerts about a stack that is unchanged.
fn bypassed_login(service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let declared = route::of(&service.spec.annotations.labels);
    let with_login: BTreeSet<String> =
        declared.iter().filter(|route| route.login.is_some()).map(|route| route.address()).collect();
    for bypassed in routes {
        let Some(problem) = bypassed.problems.iter().find(|problem| problem.cause == status::Cause::Bypassed) else {
            continue;
        };
        if with_login.contains(&bypassed.address) {
            let summary = format!("{} {OPEN_LOGIN_WORDS} through a published port", bypassed.address);
            return Some(describe(Cause::LoginOpen, service, bypassed, problem, summary));
        }
    }
    None
}

fn open_route(service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let (route, problem) = first_problem(routes, &[status::Cause::OpenRoute])?;
    let summary = format!("{} {OPEN_LOGIN_WORDS} to pages that another route protects", route.address);
    Some(describe(Cause::LoginOpen, service, route, problem, summary))
}

fn ignored_guard(service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let (route, problem) = first_problem(routes, &[status::Cause::TraefikGuardIgnored])?;
    // The summary may be shown in public, so it does not advertise that the site has lost its login.
    let summary = format!("{} has a setting for another proxy, which skep ignores", route.address);
    Some(describe(Cause::GuardIgnored, service, route, problem, summary))
}

/// Returns the first problem that has one of these causes, with its route.
fn first_problem<'a>(routes: &'a [RouteStatus], causes: &[status::Cause]) -> Option<(&'a RouteStatus, &'a Problem)> {
    routes.iter().find_map(|route| {
        let problem = route.problems.iter().find(|problem| causes.contains(&problem.cause))?;
        Some((route, problem))
    })
}

fn describe(cause: Cause, service: &Service, route: &RouteStatus, problem: &Problem, summary: String) -> Finding {
    let host = route.address.split('/').next().map(str::to_owned);
    let subject = Subject { host, ..subject_of(service) };
    let finding = Finding::new(cause, subject, summary, problem.hint.clone());
    Finding { detail: problem.text.clone(), sites: vec![route.address.clone()], ..finding }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_port_is_a_finding_only_if_it_bypasses_a_login() {
        let check = |option: &str| {
            let mut service = Service::default();
            service.spec.annotations.labels.insert(route::LABEL.to_owned(), format!("host=a.test,port=80,{option}"));
            let problem = Problem {
                cause: status::Cause::Bypassed,
                scope: status::Scope::Backend,
                severity: status::Severity::Warning,
                text: String::new(),
                hint: String::new(),
            };
            let status =
                RouteStatus { address: "a.test".to_owned(), problems: vec![problem], ..RouteStatus::default() };
            bypassed_login(&service, &[status]).map(|finding| finding.cause)
        };
        assert_eq!(check("forward-auth=http://sso/verify"), Some(Cause::LoginOpen));
        assert_eq!(check("auth=staff"), None);
    }
}
