//! Fails a command that leaves a route with a login (`forward-auth=`) through which nobody can get in.
//!
//! The new tasks of such a route answer the entry nodes' probe, so the wait for the tasks succeeds. Only a sure fault
//! counts here: the login service is missing, has no task, or answers the test request with an error. A login that
//! merely looks wrong gets a warning at the end of the command.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::sys::time::monotonic;
use crate::base::types::api::Filter;
use crate::base::types::workload::https::route::{self, Login};
use crate::base::types::workload::https::status::{Problem, RouteStatus};
use crate::front::command::context::CommandContext;
use crate::front::command::error::{CommandError, ServiceFailure};
use crate::front::command::heartbeat;

/// Compares the logins before and after a command's writes.
pub struct LoginCheck {
    /// The names of the services that the command changes, in lower case.
    changed: BTreeSet<String>,
    /// The logins that admitted nobody before the command. The command is not blamed for them.
    already_closed: Vec<ClosedLogin>,
}

impl LoginCheck {
    /// Notes which logins admit nobody now. Call it before the first write to the services `changed`.
    pub fn begin(context: &mut CommandContext, changed: &[&str]) -> Self {
        let routes = if changed.is_empty() { Vec::new() } else { read_routes(context) };
        Self {
            changed: changed.iter().map(|name| name.to_ascii_lowercase()).collect(),
            already_closed: closed_logins(context, &routes),
        }
    }

    /// Blames the command for the logins that `service` has or checks, even if they were closed before. Without that, a
    /// failed deploy would succeed when it is repeated.
    pub fn judge_again(&mut self, service: &str) {
        self.already_closed
            .retain(|closed| closed.service != service && !closed.login.service.eq_ignore_ascii_case(service));
    }

    /// Waits until the entry nodes have tested the new logins, and fails if one of them keeps admitting nobody. Call it
    /// once the services have converged.
    pub fn finish(&self, context: &mut CommandContext) -> Result<(), CommandError> {
        if self.changed.is_empty() {
            return Ok(());
        }
        let began = monotonic();
        loop {
            let routes = read_routes(context);
            let waited = monotonic().since(began);
            match closed_logins(context, &routes).into_iter().find(|closed| self.is_to_blame(closed)) {
                Some(closed) if waited >= self.patience(&closed) => return Err(closed.into_error()),
                Some(closed) => heartbeat::set_activity(&format!("waiting for the login of {}", closed.address)),
                None if routes.iter().any(|route| waited < self.time_for_test(route)) => {}
                None => return Ok(()),
            }
            std::thread::sleep(POLL);
        }
    }

    fn changes(&self, service: &str) -> bool {
        self.changed.contains(&service.to_ascii_lowercase())
    }

    fn is_to_blame(&self, closed: &ClosedLogin) -> bool {
        let is_same = |before: &ClosedLogin| before.address == closed.address && before.login == closed.login;
        let is_involved = self.changes(&closed.service) || self.changes(&closed.login.service);
        is_involved && !self.already_closed.iter().any(is_same)
    }

    /// Returns how long a login may stay closed before the command fails.
    fn patience(&self, closed: &ClosedLogin) -> Duration {
        if self.changes(&closed.login.service) { NEW_LOGIN_SERVICE_WAIT } else { NEW_ROUTE_WAIT }
    }

    /// Returns how long it is worth waiting for the entry nodes to test the login of this route.
    fn time_for_test(&self, route: &RouteStatus) -> Duration {
        if !route.is_protected {
            Duration::ZERO
        } else if route.is_unchecked {
            FIRST_TEST_WAIT
        } else if !route.is_applied && self.changes(&route.service) {
            APPLY_WAIT
        } else {
            Duration::ZERO
        }
    }
}

/// A route that no visitor can use because of its login.
struct ClosedLogin {
    address: String,
    /// The service that has the route.
    service: String,
    login: Login,
    problem: Problem,
}

impl ClosedLogin {
    fn into_error(self) -> CommandError {
        CommandError::ServiceFailed(ServiceFailure {
            service: self.service,
            reason: format!("nobody can get into {}: {}", self.address, self.problem.text),
            task: None,
            log: Vec::new(),
            hint: Some(self.problem.hint),
        })
    }
}

/// Returns all routes that the user may see. There are none if they cannot be read, as in an older swarm.
fn read_routes(context: &mut CommandContext) -> Vec<RouteStatus> {
    context.client.http_routes(&Filter::default(), false, context.timeout).unwrap_or_default()
}

fn closed_logins(context: &mut CommandContext, routes: &[RouteStatus]) -> Vec<ClosedLogin> {
    let mut closed = Vec::new();
    for status in routes {
        let Some(problem) = status.problems.iter().find(|problem| problem.closes_login()) else { continue };
        let Ok(summary) = context.client.service(&status.service, false, context.timeout) else { continue };
        let mut declared = route::of(&summary.service.spec.annotations.labels).into_iter();
        if let Some(login) = declared.find(|route| route.address() == status.address).and_then(|route| route.login) {
            closed.push(ClosedLogin {
                address: status.address.clone(),
                service: status.service.clone(),
                login,
                problem: problem.clone(),
            });
        }
    }
    closed
}

/// The wait for the entry nodes to apply a route.
const APPLY_WAIT: Duration = Duration::from_secs(1);
/// The longest wait for the first test requests of a route. A failure of its login takes three of them to confirm.
const FIRST_TEST_WAIT: Duration = Duration::from_secs(6);
/// For this long, a fault may come from an entry node's report about the route's former login.
const NEW_ROUTE_WAIT: Duration = Duration::from_secs(10);
/// A login service may answer with errors until it has loaded its configuration. It gets as long as a healthy task that
/// refuses its route's port.
const NEW_LOGIN_SERVICE_WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::workload::https::status::{Cause, Scope, Severity};

    fn closed(path: &str) -> ClosedLogin {
        let problem = Problem {
            cause: Cause::LoginDown,
            scope: Scope::Backend,
            severity: Severity::Error,
            text: String::new(),
            hint: String::new(),
        };
        let login = Login { service: "sso".to_owned(), path: path.to_owned(), ..Login::default() };
        ClosedLogin { address: "wiki.test".to_owned(), service: "Wiki".to_owned(), login, problem }
    }

    fn check(changed: &str, closed_before: Option<&str>) -> LoginCheck {
        LoginCheck {
            changed: [changed.to_owned()].into(),
            already_closed: closed_before.map(closed).into_iter().collect(),
        }
    }

    #[test]
    fn a_command_is_blamed_only_for_a_login_that_it_has_closed_or_changed() {
        for (changed, closed_before, is_blamed) in [
            ("wiki", None, true),
            ("sso", None, true),
            ("blog", None, false),
            ("wiki", Some("/wrong"), false),
            ("sso", Some("/wrong"), false),
            ("wiki", Some("/also-wrong"), true),
        ] {
            let blames = check(changed, closed_before).is_to_blame(&closed("/wrong"));
            assert_eq!(blames, is_blamed, "{changed} {closed_before:?}");
        }
    }

    #[test]
    fn a_repeated_deploy_is_blamed_again() {
        let mut repeated = check("wiki", Some("/wrong"));
        repeated.judge_again("Wiki");
        assert!(repeated.is_to_blame(&closed("/wrong")));
    }
}
