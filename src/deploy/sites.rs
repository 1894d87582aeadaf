//! Reads the sites before and after a command's writes, so that `manager::verdict` can compare them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::lease::Lease;
use super::wait::{SharedComparison, Waiter, steady_ms, with_log};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, repeatable};
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::warn;
use crate::stack::stack_labels;
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::labels::PROBE;
use skep_base::types::workload::https::route::{self, ProbePath};
use skep_base::types::workload::https::status::{Problem, Scope, Severity, SiteVisit};
use skep_manager::verdict::{self, Site, SiteFacts, Sites, Verdict};
use skep_transport::client::ClientError;

/// Fails a command that has broken a site, or has left a login through which nobody can get in.
#[derive(Default)]
pub struct SiteCheck<'a> {
    /// The lease of the stack whose sites are compared. Without it, only the logins are.
    lease: Option<&'a Lease>,
    pub comparison: SharedComparison,
}

impl<'a> SiteCheck<'a> {
    /// Notes the logins before a write to one service.
    pub fn of_service(context: &mut CommandContext, name: &str) -> Result<Self, Failure> {
        Self::begin(context, None, [name.to_owned()].into(), &BTreeSet::new())
    }

    /// Notes the sites before the first write to the services `changed`, which include those that have `never_worked`.
    pub fn begin(
        context: &mut CommandContext,
        lease: Option<&'a Lease>,
        changed: BTreeSet<String>,
        never_worked: &BTreeSet<String>,
    ) -> Result<Self, Failure> {
        let check = Self { lease, ..Self::default() };
        check.comparison.borrow_mut().changed = changed;
        if check.has_no_change() {
            return Ok(check);
        }
        let began = monotonic();
        check.ask_for_visits(context)?;
        loop {
            let mut facts = check.read(context)?;
            infer_visits(&mut facts, Duration::MAX);
            if facts.visited().all(|(_, visit)| visit.is_fresh) || monotonic().since(began) >= BASELINE_WAIT {
                check.comparison.borrow_mut().before = verdict::baseline(&facts, never_worked);
                return Ok(check);
            }
            std::thread::sleep(POLL);
        }
    }

    /// Waits for the verdict on the sites. Call it once the services have converged. With a `waiter`, a site that still
    /// fails at its deadline is an error.
    pub fn finish(&self, context: &mut CommandContext, waiter: Option<&Waiter>) -> Result<(), CommandError> {
        if self.has_no_change() {
            return Ok(());
        }
        self.ask_for_visits(context)?;
        let began = monotonic();
        let mut sites = Sites::new(steady_ms());
        loop {
            let mut facts = self.read(context)?;
            infer_visits(&mut facts, monotonic().since(began));
            let verdict = sites.judge(steady_ms(), &facts, &mut self.comparison.borrow_mut());
            match verdict {
                Verdict::Good => break,
                Verdict::Failed(fault) => return Err(CommandError::ServiceFailed(with_log(context, fault))),
                Verdict::Watching => {}
                Verdict::Waiting { obstacle, .. } => {
                    // Services that have converged at the last moment still get their visit.
                    let had_time = monotonic().since(began) > REGULAR_REPORT_TIME + BASELINE_WAIT;
                    if had_time
                        && let Some(waiter) = waiter
                        && waiter.time_left().is_zero()
                    {
                        // This is the verdict that any longer wait would end with, if the sites stayed as they are.
                        if sites.judge(u64::MAX, &facts, &mut self.comparison.borrow_mut()) == Verdict::Good {
                            break;
                        }
                        return Err(waiter.timed_out("a site does not work", &obstacle).into());
                    }
                    heartbeat::set_activity(&obstacle);
                }
            }
            std::thread::sleep((monotonic().since(began) / 10).clamp(POLL, LONGEST_POLL));
        }
        for warning in &sites.warnings {
            warn(context.out.json, warning);
        }
        Ok(())
    }

    fn has_no_change(&self) -> bool {
        self.comparison.borrow().changed.is_empty()
    }

    fn ask_for_visits(&self, context: &mut CommandContext) -> Result<(), Failure> {
        if let Some(lease) = self.lease {
            lease.ask_for_visits(context).map_err(repeatable)?;
        }
        Ok(())
    }

    /// Repeats a failing read for a while. To take it for "no routes" would pass a broken site.
    pub fn read(&self, context: &mut CommandContext) -> Result<SiteFacts, Failure> {
        let began = monotonic();
        loop {
            match self.try_read(context) {
                Ok(facts) => return Ok(context.check_not_ended().map(|()| facts)?),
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
            let is_changed = route.is_protected && self.comparison.borrow().changed.contains(&route.service);
            let needs_login = is_changed || route.problems.iter().any(Problem::closes_login);
            let summary = if needs_login { if_present(client.service(&route.service, false, timeout))? } else { None };
            facts.sites.push(match summary {
                Some(summary) => Site::new(route, &summary.service.spec),
                None => Site { route, login: None },
            });
        }

        let Some(stack) = self.lease.and_then(Lease::stack) else { return Ok(facts) };
        let filter = Filter { labels: stack_labels(Some(stack)), ..Filter::default() };
        facts.stack =
            client.services(&filter, false, timeout)?.into_iter().map(|summary| summary.service.spec).collect();
        if let Some(routed) = facts.stack.iter().find(|spec| !route::ports(&spec.annotations.labels).is_empty()) {
            facts.outages = client.readiness(&routed.annotations.name, timeout)?.outages;
        }
        Ok(facts)
    }
}

/// Stands in for the visits that no entry node reports, with the failures that the regular tests have shown. A shim may
/// be too old for visits, and a report may have no room for a route.
fn infer_visits(facts: &mut SiteFacts, since_change: Duration) {
    for Site { route, .. } in &mut facts.sites {
        let spec = facts.stack.iter().find(|spec| spec.annotations.name == route.service);
        let is_probed = spec.is_some_and(|spec| PROBE.of(&spec.annotations.labels) != ProbePath::Off);
        let errors = || route.problems.iter().filter(|problem| problem.severity == Severity::Error);
        let is_served = route.ready_tasks > Some(0) && !errors().any(|problem| problem.scope == Scope::Entry);
        if route.visit.is_none() && is_probed && is_served {
            let problem = errors().find(|problem| problem.scope == Scope::Backend && !problem.closes_login());
            let failure = problem.map(|problem| problem.text.clone());
            route.visit = Some(SiteVisit { is_fresh: since_change >= REGULAR_REPORT_TIME, status: None, failure });
        }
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
/// The longest wait for the visits before a deploy. After it, the last results of the entry nodes count.
const BASELINE_WAIT: Duration = Duration::from_secs(3);
/// The regular tests of an entry node show a failing site within about this time.
const REGULAR_REPORT_TIME: Duration = Duration::from_secs(15);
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
