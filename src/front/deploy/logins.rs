//! Fails a command that leaves a route with a login (`forward-auth=`) through which nobody can get in.
//!
//! The new tasks of such a route answer the entry nodes' probe, so the wait for the tasks succeeds. Only a sure fault
//! counts here: the login service is missing, has no task, or answers the test request with an error. A login that
//! merely looks wrong gets a warning at the end of the command.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::command::context::CommandContext;
use crate::command::error::{CommandError, ServiceFailure};
use crate::command::exit::Failure;
use crate::command::heartbeat;
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::route::{self, Login};
use skep_base::types::workload::https::status::{Problem, RouteStatus};
use skep_transport::client::ClientError;

/// Compares the logins before and after a command's writes.
pub struct LoginCheck {
    /// The names of the services that the command changes, in lower case.
    changed: BTreeSet<String>,
    /// The logins of the changed services before the command, and all that admitted nobody then.
    before: Vec<RouteLogin>,
}

impl LoginCheck {
    /// Notes the logins as they are now. Call it before the first write to the services `changed`.
    pub fn begin(context: &mut CommandContext, changed: &[&str]) -> Result<Self, Failure> {
        let changed: BTreeSet<String> = changed.iter().map(|name| name.to_ascii_lowercase()).collect();
        if changed.is_empty() {
            return Ok(Self { changed, before: Vec::new() });
        }
        let (_, before) = read_logins(context, &changed)?;
        Ok(Self { changed, before })
    }

    /// Blames the command for the logins that `service` has or checks, even if they were closed before. Without that, a
    /// failed deploy would succeed when it is repeated.
    pub fn judge_again(&mut self, service: &str) {
        self.before.retain(|old| old.service != service && !old.login.service.eq_ignore_ascii_case(service));
    }

    /// Waits until the entry nodes have tested the new logins, and fails if one of them keeps admitting nobody. Call it
    /// once the services have converged.
    pub fn finish(&self, context: &mut CommandContext) -> Result<(), CommandError> {
        if self.changed.is_empty() {
            return Ok(());
        }
        let began = monotonic();
        loop {
            let (routes, logins) = read_logins(context, &self.changed)?;
            let waited = monotonic().since(began);
            match logins.into_iter().find(|login| self.is_to_blame(login)) {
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

    /// Returns whether this login admits nobody because of the command.
    fn is_to_blame(&self, now: &RouteLogin) -> bool {
        if now.problem.is_none() {
            return false;
        }
        let before = self.before.iter().find(|old| old.address == now.address && old.login == now.login);
        if self.changes(&now.login.service) {
            return before.is_none_or(|old| old.problem.is_none());
        }
        // If the command has left the route's login as it was, the login service has failed by itself. A rollback would not
        // mend that.
        self.changes(&now.service) && before.is_none()
    }

    /// Returns how long a login may stay closed before the command fails.
    fn patience(&self, closed: &RouteLogin) -> Duration {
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

/// The login of one route.
struct RouteLogin {
    address: String,
    /// The service that has the route.
    service: String,
    login: Login,
    /// Why the login admits nobody, if that is so.
    problem: Option<Problem>,
}

impl RouteLogin {
    fn into_error(self) -> CommandError {
        let problem = self.problem.expect("only a login that admits nobody is blamed");
        CommandError::ServiceFailed(ServiceFailure {
            service: self.service,
            reason: format!("nobody can get into {}: {}", self.address, problem.text),
            task: None,
            log: Vec::new(),
            hint: Some(problem.hint),
        })
    }
}

/// Returns the routes that the user may see, and the logins of those that are closed or belong to the services `changed`.
///
/// A read that fails is repeated for a while. To take it for "no routes" would pass a closed site, or blame the command
/// for an old fault.
fn read_logins(
    context: &mut CommandContext,
    changed: &BTreeSet<String>,
) -> Result<(Vec<RouteStatus>, Vec<RouteLogin>), Failure> {
    let began = monotonic();
    loop {
        match try_read_logins(context, changed) {
            Ok(read) => return Ok(read),
            Err(_) if monotonic().since(began) < READ_WAIT => std::thread::sleep(POLL),
            Err(error) => return Err(Failure::from(error).while_attempting(|| "cannot check the logins".to_owned())),
        }
    }
}

fn try_read_logins(
    context: &mut CommandContext,
    changed: &BTreeSet<String>,
) -> Result<(Vec<RouteStatus>, Vec<RouteLogin>), ClientError> {
    let routes = if_present(context.client.http_routes(&Filter::default(), false, context.timeout))?;
    let routes = routes.unwrap_or_default();
    let mut logins = Vec::new();
    for status in &routes {
        let problem = status.problems.iter().find(|problem| problem.closes_login());
        let may_have_changed = status.is_protected && changed.contains(&status.service.to_ascii_lowercase());
        if problem.is_none() && !may_have_changed {
            continue;
        }
        let Some(summary) = if_present(context.client.service(&status.service, false, context.timeout))? else {
            continue;
        };
        let mut declared = route::of(&summary.service.spec.annotations.labels).into_iter();
        if let Some(login) = declared.find(|route| route.address() == status.address).and_then(|route| route.login) {
            logins.push(RouteLogin {
                address: status.address.clone(),
                service: status.service.clone(),
                login,
                problem: problem.cloned(),
            });
        }
    }
    Ok((routes, logins))
}

/// Returns `None` for what does not exist, is hidden from this user, or is unknown to an older swarm.
fn if_present<T>(read: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match read {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_definite() => Ok(None),
        Err(error) => Err(error),
    }
}

/// How long a failing read is repeated. An election ends within this time.
const READ_WAIT: Duration = Duration::from_secs(10);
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
    use skep_base::types::workload::https::status::{Cause, Scope, Severity};
    use skep_base::types::{Code, Status};

    fn closed(path: &str) -> RouteLogin {
        let problem = Problem {
            cause: Cause::LoginDown,
            scope: Scope::Backend,
            severity: Severity::Error,
            text: String::new(),
            hint: String::new(),
        };
        let login = Login { service: "sso".to_owned(), path: path.to_owned(), ..Login::default() };
        RouteLogin { address: "wiki.test".to_owned(), service: "Wiki".to_owned(), login, problem: Some(problem) }
    }

    fn check(changed: &str, closed_before: Option<&str>) -> LoginCheck {
        LoginCheck { changed: [changed.to_owned()].into(), before: closed_before.map(closed).into_iter().collect() }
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
    fn a_deploy_is_not_blamed_if_a_login_service_that_it_left_alone_fails_meanwhile() {
        for (changed, is_blamed) in [("wiki", false), ("sso", true)] {
            let working = RouteLogin { problem: None, ..closed("/check") };
            let check = LoginCheck { changed: [changed.to_owned()].into(), before: vec![working] };
            assert_eq!(check.is_to_blame(&closed("/check")), is_blamed, "{changed}");
        }
    }

    #[test]
    fn a_failed_read_does_not_pass_for_a_swarm_without_routes() {
        let status = |code| Status::new(code, "no");
        assert_eq!(if_present::<()>(Err(ClientError::Refused(status(Code::Unimplemented)))), Ok(None));
        assert!(if_present::<()>(Err(ClientError::Refused(status(Code::Unavailable)))).is_err());
        assert!(if_present::<()>(Err(ClientError::Lost(status(Code::DeadlineExceeded)))).is_err());
    }

    #[test]
    fn a_repeated_deploy_is_blamed_again() {
        let mut repeated = check("wiki", Some("/wrong"));
        repeated.judge_again("Wiki");
        assert!(repeated.is_to_blame(&closed("/wrong")));
    }
}
