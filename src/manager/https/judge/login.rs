//! Judges the login service of a route with `forward-auth=`. While that service fails, nobody reaches the site.

use super::options::failing_node;
use super::{Judge, backends};
use skep_base::types::Kind;
use skep_base::types::workload::https::entry::LoginFault;
use skep_base::types::workload::https::route::{self, HttpRoute, Login};
use skep_base::types::workload::https::status::{Cause, Problem, Scope, Severity};
use skep_consensus::store::State;

/// Returns the gravest problem of the route's login, if the route has one.
pub(super) fn problem(judge: &Judge<'_>, state: &State, route: &HttpRoute) -> Option<Problem> {
    let login = route.login.as_ref()?;
    let of_tasks = task_problem(judge, state, login);
    if of_tasks.as_ref().is_some_and(|problem| problem.severity != Severity::Warning) {
        return of_tasks;
    }
    // Of two problems with the same severity, the last is chosen.
    answer_problem(judge, login, route).into_iter().chain(of_tasks).max_by_key(|problem| problem.severity)
}

/// Returns a problem if the entry nodes cannot reach a task of the login service.
fn task_problem(judge: &Judge<'_>, state: &State, login: &Login) -> Option<Problem> {
    let Login { service: name, port, scheme, .. } = login;
    let stored = state.by_name(Kind::Service, name);
    let Some(service) = stored.and_then(|stored| state.service(stored.object.id())) else {
        let text = format!("the login service {name} does not exist, so nobody is admitted");
        let hint = "deploy it, or give forward-auth= its name from `skep service ls`".to_owned();
        return Some(down(Severity::Error, text, hint));
    };

    let routes = route::of(&service.spec.annotations.labels);
    let Some(login_route) = routes.iter().find(|route| login.is_reached_by(route)) else {
        let text = format!("the login service {name} has no route to port {port}, so nobody is admitted");
        let scheme = super::scheme_name(*scheme);
        let hint = format!("give {name} a route with port={port},scheme={scheme}, or correct forward-auth=");
        return Some(down(Severity::Error, text, hint));
    };

    let ready_backends = backends::of(state, service, &routes).remove(port).unwrap_or_default();
    let facts = judge.route_facts(state, service, login_route, &ready_backends);
    let problem = match judge.backend_problem(service, *port, *scheme, facts) {
        Some(problem) => problem,
        // Server errors on the login service's own page say nothing about the path that checks a login.
        None => judge.answer_problem(service, &login_route.address(), *port).filter(is_silence)?,
    };
    let hint =
        if problem.cause == Cause::NoReadyTask { format!("see `skep service why {name}`") } else { problem.hint };
    Some(down(problem.severity, format!("the login service fails: {}", problem.text), hint))
}

fn is_silence(problem: &Problem) -> bool {
    problem.cause == Cause::BackendSilent
}

/// Returns a problem if an entry node reports a fault in the login service's answers for the route.
fn answer_problem(judge: &Judge<'_>, login: &Login, route: &HttpRoute) -> Option<Problem> {
    let address = route.address();
    let name = &login.service;
    let reported =
        |fault: LoginFault| failing_node(judge, route, |report| report.login_faults.get(&address) == Some(&fault));
    if let Some((_, severity)) = reported(LoginFault::NotConfigured) {
        let text = format!("the login service {name} does not know the site, or the path of forward-auth=");
        let hint = format!(
            "correct that path, or add the site to the configuration of {name}; see `skep service logs {name}`"
        );
        return Some(down(severity, text, hint));
    }
    if let Some((_, severity)) = reported(LoginFault::Failing) {
        let text = format!("the login service {name} gives no usable answer, so nobody is admitted");
        let hint = format!("see `skep service logs {name}`; `skep route logs {address}` shows the requests that fail");
        return Some(down(severity, text, hint));
    }
    // This is only a warning, because an oauth2-proxy with a static upstream admits its users at any path.
    if reported(LoginFault::SuspectPath).is_some() {
        let text = format!("the login service {name} does not answer 401 at the path of forward-auth=");
        let hint = "correct that path, or probably nobody gets in; oauth2-proxy's is /oauth2/auth".to_owned();
        return Some(down(Severity::Warning, text, hint));
    }
    reported(LoginFault::AdmitsAll)?;
    let text = format!("the login service {name} admits visitors without a login to {address}");
    let hint = format!("give forward-auth= the path that checks a login; if it has that, check the rules of {name}");
    Some(Problem { cause: Cause::LoginAdmitsAll, ..down(Severity::Warning, text, hint) })
}

const fn down(severity: Severity, text: String, hint: String) -> Problem {
    Problem { cause: Cause::LoginDown, scope: Scope::Backend, severity, text, hint }
}
