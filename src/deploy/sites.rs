//! Reads the logins of sites before and after a change of one service, so that `manager::verdict` can compare them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::wait::{Waiter, steady_ms, with_log};
use crate::command::context::CommandContext;
use crate::command::error::CommandError;
use crate::command::exit::Failure;
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::status::Problem;
use skep_manager::verdict::{self, Comparison, Site, SiteFacts, Sites, Verdict};
use skep_transport::client::ClientError;

/// Fails a command that has left a login through which nobody can get in.
pub struct SiteCheck {
    comparison: Comparison,
}

impl SiteCheck {
    /// Notes the logins before a write to one service.
    pub fn of_service(context: &mut CommandContext, name: &str) -> Result<Self, Failure> {
        let mut check = Self { comparison: Comparison::default() };
        check.comparison.changed.insert(name.to_owned());
        check.comparison.before = verdict::baseline(&check.read(context)?, &BTreeSet::new());
        Ok(check)
    }

    /// Waits for the verdict on the logins. Call it once the service has converged. With a `waiter`, a login that is still
    /// closed at its deadline is an error.
    pub fn finish(mut self, context: &mut CommandContext, waiter: Option<&Waiter>) -> Result<(), CommandError> {
        let began = monotonic();
        let mut sites = Sites::new(steady_ms());
        loop {
            match sites.judge(steady_ms(), &self.read(context)?, &mut self.comparison) {
                Verdict::Good => return Ok(()),
                Verdict::Failed(fault) => return Err(CommandError::ServiceFailed(with_log(context, fault))),
                Verdict::Watching => {}
                Verdict::Waiting { obstacle, .. } => {
                    // A service that has converged at the last moment still gets its test.
                    if monotonic().since(began) > REPORT_TIME
                        && let Some(waiter) = waiter.filter(|waiter| waiter.time_left().is_zero())
                    {
                        return Err(waiter.timed_out("a site does not work", &obstacle).into());
                    }
                    context.ui.set_activity(&obstacle);
                }
            }
            std::thread::sleep((monotonic().since(began) / 10).clamp(POLL, LONGEST_POLL));
        }
    }

    /// Repeats a failing read for a while. To take it for "no routes" would pass a broken site.
    fn read(&self, context: &mut CommandContext) -> Result<SiteFacts, Failure> {
        let began = monotonic();
        loop {
            match self.try_read(context) {
                Ok(facts) => return Ok(facts),
                Err(_) if monotonic().since(began) < READ_WAIT => std::thread::sleep(POLL),
                Err(error) => return Err(Failure::from(error).while_attempting(|| "cannot check the sites".to_owned())),
            }
        }
    }

    fn try_read(&self, context: &mut CommandContext) -> Result<SiteFacts, ClientError> {
        let timeout = context.timeout;
        let client = &mut context.client;
        let mut facts = SiteFacts::default();
        for route in if_present(client.http_routes(&Filter::default(), false, timeout))?.unwrap_or_default() {
            let is_changed = route.is_protected && self.comparison.changed.contains(&route.service);
            let needs_login = is_changed || route.problems.iter().any(Problem::closes_login);
            let summary = if needs_login { if_present(client.service(&route.service, false, timeout))? } else { None };
            facts.sites.push(match summary {
                Some(summary) => Site::new(route, &summary.service.spec),
                None => Site { route, login: None },
            });
        }
        Ok(facts)
    }
}

/// Returns `None` for what does not exist, or is hidden from this user.
fn if_present<T>(read: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match read {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_definite() => Ok(None),
        Err(error) => Err(error),
    }
}

/// How long a failing read is repeated. An election ends within this time.
const READ_WAIT: Duration = Duration::from_secs(10);
/// The regular tests of an entry node show a closed login within about this time.
const REPORT_TIME: Duration = Duration::from_secs(18);
const POLL: Duration = Duration::from_millis(100);
const LONGEST_POLL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{Code, Status};

    #[test]
    fn a_failed_read_does_not_pass_for_a_swarm_without_routes() {
        let status = |code| Status::new(code, "no");
        assert_eq!(if_present::<()>(Err(ClientError::Refused(status(Code::NotFound)))), Ok(None));
        assert!(if_present::<()>(Err(ClientError::Refused(status(Code::Unavailable)))).is_err());
        assert!(if_present::<()>(Err(ClientError::Lost(status(Code::DeadlineExceeded)))).is_err());
    }
}
