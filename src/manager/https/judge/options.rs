//! Finds the entry nodes that cannot apply an option of a route.

use super::{Judge, holds_floating_ip};
use skep_base::types::workload::https::LEVEL;
use skep_base::types::workload::https::entry::{EntryReport, LoginFault};
use skep_base::types::workload::https::route::HttpRoute;
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};

/// Returns the gravest problem that an entry node has with the options of the route.
pub(super) fn problem(judge: &Judge<'_>, route: &HttpRoute) -> Option<Problem> {
    if route.level() <= LEVEL {
        return None;
    }
    let level_to_serve = route.level_to_serve();
    if let Some((node, severity)) = failing_node(judge, route, |report| level(report) < level_to_serve) {
        let text = format!("entry node {node} is too old for an option that protects the route, so it answers 503");
        return Some(Problem { cause: Cause::RouteClosed, scope: Scope::Backend, severity, text, hint: upgrade(node) });
    }
    if let Some((node, severity)) = failing_node(judge, route, |report| route.login.is_some() && report.lacks_lua) {
        let text = format!("HAProxy on {node} was built without Lua, which forward-auth= needs, so it answers 503");
        let hint = install_package(node);
        return Some(Problem { cause: Cause::RouteClosed, scope: Scope::Backend, severity, text, hint });
    }

    let (text, hint) = if let Some((node, _)) = failing_node(judge, route, |report| level(report) < route.level()) {
        (format!("entry node {node} is too old for compress=, sticky= or error-page=, and ignores that"), upgrade(node))
    } else {
        let (node, _) = failing_node(judge, route, |report| route.compresses && report.lacks_compression)?;
        (format!("HAProxy on {node} was built without what compress= needs"), install_package(node))
    };
    Some(Problem { cause: Cause::OptionIgnored, scope: Scope::Backend, severity: Severity::Warning, text, hint })
}

/// Returns the first serving entry node that `fails`. The severity is `Warning` if visitors can use another node.
pub(super) fn failing_node<'a>(
    judge: &'a Judge<'_>,
    route: &HttpRoute,
    fails: impl Fn(&EntryReport) -> bool,
) -> Option<(&'a str, Severity)> {
    let (node, _) = judge.serving().find(|(_, report)| fails(report))?;
    let is_useless = |report: &EntryReport| fails(report) || admits_nobody(report, route);
    let all_fail = judge.serving().all(|(_, report)| is_useless(report));
    let floating_ip_fails = judge.serving().any(|(_, report)| holds_floating_ip(report) && is_useless(report));
    Some((node, if all_fail || floating_ip_fails { Severity::Error } else { Severity::Warning }))
}

/// Whether the node's visitors cannot use the route, because of any of its options.
fn admits_nobody(report: &EntryReport, route: &HttpRoute) -> bool {
    let login_fails = report.login_faults.get(&route.address()).is_some_and(|fault| *fault != LoginFault::AdmitsAll);
    level(report) < route.level_to_serve() || (route.login.is_some() && report.lacks_lua) || login_fails
}

fn level(report: &EntryReport) -> u32 {
    report.level.unwrap_or(LEVEL)
}

fn upgrade(node: &str) -> String {
    format!("upgrade {node} with `skep cluster upgrade`, so that its daemon and its shim run the new binary")
}

fn install_package(node: &str) -> String {
    format!("install the distribution's package haproxy on {node}")
}

#[cfg(test)]
mod tests {
    use super::super::Facts;
    use super::super::tests::node;
    use super::*;
    use skep_base::types::workload::https::HttpsSettings;
    use skep_base::types::workload::https::route::syntax;

    /// Judges a route with these options on two entry nodes, which have sent these reports.
    fn check(options: &str, reports: [EntryReport; 2]) -> Option<(Cause, Severity)> {
        let nodes = [node(1), node(2)];
        let judge = Judge::new(Facts {
            settings: Some(HttpsSettings::default()),
            entry_nodes: nodes.iter().collect(),
            reports: nodes.iter().map(|node| node.id).zip(reports).collect(),
            ..Facts::default()
        });
        let routes = syntax::parse(&format!("host=a.test,port=80,{options}")).unwrap();
        problem(&judge, &routes[0]).map(|problem| (problem.cause, problem.severity))
    }

    #[test]
    fn a_route_that_older_entry_nodes_close_is_down_for_their_visitors() {
        let old = EntryReport::default;
        let new = || EntryReport { level: Some(6), ..old() };
        let header = "request-header=X-Role:";
        assert_eq!(check(header, [new(), new()]), None);
        assert_eq!(check(header, [new(), old()]), Some((Cause::RouteClosed, Severity::Warning)));
        assert_eq!(check(header, [old(), old()]), Some((Cause::RouteClosed, Severity::Error)));
        assert_eq!(check("sticky=true", [old(), old()]), Some((Cause::OptionIgnored, Severity::Warning)));
        assert_eq!(check("auth=staff", [old(), old()]), None);

        let without_lua = || EntryReport { lacks_lua: true, ..new() };
        let closed = Some((Cause::RouteClosed, Severity::Error));
        let with_login = |fault| EntryReport { login_faults: [("a.test".to_owned(), fault)].into(), ..new() };
        let degraded = Some((Cause::RouteClosed, Severity::Warning));
        assert_eq!(check("forward-auth=http://sso/", [with_login(LoginFault::Failing), old()]), closed);
        assert_eq!(check("forward-auth=http://sso/", [with_login(LoginFault::AdmitsAll), old()]), degraded);
        assert_eq!(check("forward-auth=http://sso/", [without_lua(), old()]), closed);
        assert_eq!(check("forward-auth=http://sso/", [without_lua(), without_lua()]), closed);
    }
}
