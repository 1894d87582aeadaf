//! Prints the URLs of the routes at the end of a deploy, and what keeps each from working. All of it goes to standard
//! error.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::status::{Cause, Problem, RouteStatus, Scope, Severity, state};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{CommandError, ServiceFailure};
use skep_deploy::command::ui::Ui;

/// Prints the routes of the services that `filter` selects, and returns them. If the command `has_waited` for the
/// tasks, this also waits a little for the certificates.
pub fn announce(context: &mut CommandContext, filter: &Filter, has_waited: bool, is_quiet: bool) -> Vec<RouteStatus> {
    context.ui.set_activity("waiting for the entry nodes and for certificates");
    let began = monotonic();
    let mut routes = loop {
        let Ok(routes) = context.client.http_routes(filter, false, READ_TIMEOUT) else { return Vec::new() };
        if monotonic().since(began) >= time_to_wait(&routes, has_waited, context.timeout) {
            break routes;
        }
        std::thread::sleep(POLL);
    };

    // If the command has not waited, a route without a ready task is no fault yet.
    for problem in routes.iter_mut().flat_map(|route| &mut route.problems) {
        if !has_waited && problem.cause == Cause::NoReadyTask {
            problem.severity = Severity::Pending;
        }
    }
    let mut told = BTreeSet::new();
    for problem in routes.iter().flat_map(|route| &route.problems) {
        if problem.severity != Severity::Pending && told.insert(&problem.text) {
            context.ui.warn(&problem.sentence());
        }
    }
    if !is_quiet {
        list(&routes, &context.ui);
    }
    routes
}

/// Fails if one of the announced `routes` does not work because of its own tasks.
pub fn check_working<'a>(routes: impl IntoIterator<Item = &'a RouteStatus>) -> Result<(), CommandError> {
    let is_failure = |problem: &&Problem| {
        problem.scope == Scope::Backend && problem.severity == Severity::Error && !problem.closes_login()
    };
    // A service without tasks is meant to have none, because the command has waited for them.
    for route in routes.into_iter().filter(|route| route.ready_tasks > Some(0)) {
        if let Some(problem) = route.problems.iter().find(is_failure) {
            return Err(CommandError::ServiceFailed(ServiceFailure {
                service: route.service.clone(),
                reason: format!("{} does not work: {}", route.url, problem.text),
                task: None,
                log: Vec::new(),
                hint: Some(format!("the change stays; {}", problem.hint)),
            }));
        }
    }
    Ok(())
}

/// Returns how long in all it is worth waiting for routes that are in this state.
fn time_to_wait(routes: &[RouteStatus], has_waited: bool, timeout: Duration) -> Duration {
    let has_problem =
        |cause: Cause| routes.iter().flat_map(|route| &route.problems).any(|problem| problem.cause == cause);
    let is_pending =
        |route: &RouteStatus| route.problems.first().is_some_and(|problem| problem.severity == Severity::Pending);

    let mut time = if !has_waited {
        Duration::ZERO
    } else if routes.iter().any(is_pending) {
        CERTIFICATE_WAIT.min(timeout)
    } else if has_problem(Cause::WrongPort) {
        // One entry node may see a moment later than another that a new task answers.
        PROBE_WAIT
    } else if routes.iter().all(|route| route.is_applied) {
        Duration::ZERO
    } else {
        APPLY_WAIT
    };
    // A site is not reported as served before the entry nodes have seen the HTTP status of its new tasks, and
    // have tested its new login.
    if routes.iter().any(|route| route.is_unchecked) {
        time = time.max(FIRST_TEST_WAIT);
    }
    // The deploy may have ended the errors of an unchanged site, by starting its database. Only the next regular probe
    // shows that.
    if has_problem(Cause::ServerErrors) {
        time = time.max(NEXT_PROBE_WAIT);
    }
    time
}

/// Prints a line for each route. The routes that are not served, or whose login has a fault, come last, so that the
/// last line of a deploy never hides one.
fn list(routes: &[RouteStatus], ui: &Ui) {
    let is_harmless = |problem: &Problem| {
        problem.severity == Severity::Warning && !matches!(problem.cause, Cause::LoginAdmitsAll | Cause::LoginDown)
    };
    let is_served = |route: &&RouteStatus| route.problems.iter().all(is_harmless);
    let (served, others): (Vec<_>, Vec<_>) = routes.iter().partition(is_served);
    for route in routes.iter().filter(|route| !route.is_behind_front) {
        if let Some(certificate) = route.certificate.as_ref().filter(|certificate| certificate.is_untrusted) {
            let what = format!("{} gets your certificate {}", route.address, certificate.name);
            let advice = "if it is a CDN's origin certificate, repeat `skep cert add` with --front";
            ui.warn(&format!("{what}, which clients without its root refuse; {advice}"));
        }
    }
    for route in served.into_iter().chain(others) {
        let document = json!({ "url": route.url, "service": route.service, "state": state(&route.problems) });
        ui.notify(&document, format!("{}: {} {}", route.service, route.url, outlook(route)));
    }
}

/// Says whether a route is served, and if it is not, why.
fn outlook(route: &RouteStatus) -> String {
    match route.problems.iter().max_by_key(|problem| problem.severity) {
        None | Some(Problem { severity: Severity::Warning, .. }) => {
            if route.is_paused() {
                return "is paused".to_owned();
            }
            if route.problems.iter().any(|problem| problem.cause == Cause::LoginAdmitsAll) {
                return "is served, and its login admits everybody".to_owned();
            }
            if let Some(problem) = route.problems.iter().find(|problem| problem.cause == Cause::LoginDown) {
                return format!("may not work: {}", problem.text);
            }
            if !route.is_protected {
                return "is served".to_owned();
            }
            // A node that has lost only its daemon or its way to the managers still serves.
            if route.problems.iter().any(|problem| problem.cause == Cause::NodeDown) {
                return "is served to those whom it admits, but an entry node that is down may still use its former rules"
                    .to_owned();
            }
            "is served to those whom it admits".to_owned()
        }
        Some(Problem { severity: Severity::Pending, text, .. }) => {
            format!("is not served yet: {text}; see `skep route ls`")
        }
        Some(Problem { scope: Scope::Backend, text, .. }) => format!("does not work: {text}"),
        Some(Problem { text, .. }) => format!("is not served: {text}"),
    }
}

/// The wait for a route that is pending. A certificate from Let's Encrypt usually arrives within this time.
const CERTIFICATE_WAIT: Duration = Duration::from_secs(10);
/// The wait for the entry nodes to apply a route.
const APPLY_WAIT: Duration = Duration::from_secs(1);
/// The wait for the entry nodes to probe new tasks.
const PROBE_WAIT: Duration = Duration::from_secs(3);
/// The longest wait for the first test requests of a route. A failure of its login takes three of them to confirm.
const FIRST_TEST_WAIT: Duration = Duration::from_secs(5);
/// The wait for the next regular probe of tasks that were already running.
const NEXT_PROBE_WAIT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);
