//! How well the services ran before a command took a machine away, so that it can wait until they run as well again.
//!
//! What was already wrong holds no command up: each service is compared with its own former state, and not with its spec.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::Filter;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::https::status::{RouteStatus, Scope, Severity};
use skep_base::types::workload::{Convergence, ServiceSummary, TaskFilter};
use skep_base::types::{Code, ObjectId};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_manager::diagnosis::may_be_in_loop;

/// The services that had running tasks. Jobs end by themselves, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Baseline(BTreeMap<ObjectId, Level>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Level {
    running: u64,
    /// It had routes, and its tasks answered all of them.
    is_served: bool,
}

/// The services and their routes at one moment.
#[derive(Clone, Debug, Default)]
pub struct Services {
    pub summaries: Vec<ServiceSummary>,
    pub routes: Vec<RouteStatus>,
}

/// Tells a state that lasts from one that passes. A task that crashes at its start is running for a moment.
#[derive(Debug, Default)]
pub struct Settling {
    good_since: Option<Instant>,
}

impl Services {
    pub fn read(context: &mut CommandContext) -> Result<Self, Failure> {
        let summaries = context.client.services(&Filter::default(), false, context.timeout)?;
        let routes = context.client.http_routes(&Filter::default(), false, context.timeout)?;
        Ok(Self { summaries, routes })
    }

    /// Says why the tasks of a service fail one of its routes.
    fn route_fault(&self, service: ObjectId) -> Option<&str> {
        let own = self.routes.iter().filter(|route| route.service_id == service);
        let mut problems = own.flat_map(|route| &route.problems);
        let fault = problems.find(|it| it.scope == Scope::Backend && it.severity > Severity::Warning)?;
        Some(&fault.text)
    }
}

impl Baseline {
    /// Reads the present state of all services.
    pub fn read(context: &mut CommandContext) -> Result<Self, Failure> {
        let services = Services::read(context)?;
        let filter = TaskFilter::default().with_states(vec![TaskState::Running]);
        let tasks = context.client.tasks_as(&filter, false, context.timeout, |summary| summary.task)?;
        Ok(Self::of(&services, &tasks, wall_ms()))
    }

    /// A task in a crash loop does not count, although it happens to run.
    pub fn of(services: &Services, tasks: &[Task], now_ms: u64) -> Self {
        let mut looping = BTreeMap::<Option<ObjectId>, u64>::new();
        for task in tasks {
            if task.is_wanted() && task.is_serving() && may_be_in_loop(task, now_ms) {
                *looping.entry(task.service_id).or_default() += 1;
            }
        }
        let mut levels = BTreeMap::new();
        for summary in &services.summaries {
            let id = summary.service.id;
            let running = summary.running.saturating_sub(looping.get(&Some(id)).copied().unwrap_or(0));
            if running > 0 && !summary.service.spec.mode.is_job() {
                let has_routes = services.routes.iter().any(|route| route.service_id == id);
                levels.insert(id, Level { running, is_served: has_routes && services.route_fault(id).is_none() });
            }
        }
        Self(levels)
    }

    pub fn has(&self, service: ObjectId) -> bool {
        self.0.contains_key(&service)
    }

    #[must_use]
    pub fn only(&self, services: &BTreeSet<ObjectId>) -> Self {
        let mut levels = self.0.clone();
        levels.retain(|id, _| services.contains(id));
        Self(levels)
    }

    /// Asks for at least this many tasks of a service.
    pub fn raise(&mut self, service: ObjectId, running: u64) {
        let level = self.0.entry(service).or_default();
        level.running = level.running.max(running);
    }

    /// Adds what [`Self::to_text`] has written. A word that cannot be read is skipped.
    pub fn add_text(&mut self, text: &str) {
        for word in text.split(',') {
            let parts: Vec<&str> = word.split(':').collect();
            if let [id, running, rest @ ..] = parts.as_slice()
                && let (Ok(id), Ok(running)) = (id.parse::<ObjectId>(), running.parse::<u64>())
            {
                let level = self.0.entry(id).or_default();
                level.running = level.running.max(running);
                level.is_served |= rest.contains(&SERVED);
            }
        }
    }

    /// Returns `ID:TASKS[:served],...`, for as many services as fit into a label.
    pub fn to_text(&self) -> String {
        let mut words = Vec::new();
        for (id, Level { running, is_served }) in self.0.iter().take(MAX_SERVICES_IN_TEXT) {
            words.push(if *is_served { format!("{id}:{running}:{SERVED}") } else { format!("{id}:{running}") });
        }
        words.join(",")
    }

    /// Fails if a service runs worse than before. The code is `Unavailable`, unless the swarm has given up on that service.
    ///
    /// A service that was removed, stopped or scaled down meanwhile is asked for no more than its spec.
    pub fn check(&self, now: &Services) -> Result<(), Failure> {
        for summary in &now.summaries {
            let Some(level) = self.0.get(&summary.service.id) else { continue };
            let name = &summary.service.spec.annotations.name;
            let needed = level.running.min(summary.desired);
            let finished = summary.exited_replicas() - summary.exited_servers();
            let hint = format!("see `skep service why {name}`");
            if summary.running + finished < needed {
                let state = format!("service {name} has {} of {needed} tasks running", summary.running);
                let (code, why) = match &summary.tasks {
                    Convergence::Failed { reason, .. } => (Code::FailedPrecondition, format!("{state}: {reason}")),
                    Convergence::Converging { obstacle } if !obstacle.is_empty() => {
                        (Code::Unavailable, format!("{state}: {obstacle}"))
                    }
                    _ => (Code::Unavailable, state),
                };
                return Err(Failure::refused(code, why).with_hint(hint));
            }
            if level.is_served
                && needed > 0
                && let Some(fault) = now.route_fault(summary.service.id)
            {
                let why = format!("a site of service {name} fails: {fault}");
                return Err(Failure::refused(Code::Unavailable, why).with_hint(hint));
            }
        }
        Ok(())
    }
}

impl Settling {
    /// Takes the result of one look, and succeeds once the looks have been good for a few seconds.
    pub fn judge(&mut self, look: Result<(), Failure>) -> Result<(), Failure> {
        if look.is_err() {
            self.good_since = None;
            return look;
        }
        let good_since = *self.good_since.get_or_insert_with(monotonic);
        if monotonic().since(good_since) >= SETTLING_TIME {
            return Ok(());
        }
        Err(Failure::refused(Code::Unavailable, "the services have yet to show that they keep running"))
    }
}

const SERVED: &str = "served";
/// All labels of an object have 16 KiB together.
const MAX_SERVICES_IN_TEXT: usize = 250;
/// The default monitor period of an update.
const SETTLING_TIME: Duration = Duration::from_secs(5);

#[cfg(test)]
pub mod tests {
    use super::*;
    use skep_base::types::object::{Service, ServiceMode};
    use skep_base::types::workload::https::status::{Cause, Problem};
    use skep_deploy::command::exit::Exit;
    use skep_manager::orchestrator::record::Record;

    /// Returns the service `web`, with the id 1.
    pub fn summary(running: u64, desired: u64) -> ServiceSummary {
        let mut service = Service { id: ObjectId(1), ..Service::default() };
        service.spec.annotations.name = "web".to_owned();
        service.spec.mode = ServiceMode::Replicated { replicas: desired };
        let converging = Convergence::Converging { obstacle: String::new() };
        let tasks = if running == desired { Convergence::Converged } else { converging };
        ServiceSummary::new(service, tasks, Convergence::Converged).with_running(running).with_desired(desired)
    }

    fn web(running: u64, desired: u64) -> Services {
        Services { summaries: vec![summary(running, desired)], routes: Vec::new() }
    }

    fn site(is_answered: bool) -> Services {
        let mut route = RouteStatus { service_id: ObjectId(1), ..RouteStatus::default() };
        if !is_answered {
            route.problems.push(Problem {
                cause: Cause::ServerErrors,
                scope: Scope::Backend,
                severity: Severity::Error,
                text: "503".to_owned(),
                hint: String::new(),
            });
        }
        Services { routes: vec![route], ..web(1, 1) }
    }

    /// The baseline passes through its text, as it does between two runs of a command.
    fn check(before: &Services, now: &Services) -> Result<(), String> {
        let mut baseline = Baseline::default();
        baseline.add_text(&Baseline::of(before, &[], 0).to_text());
        baseline.check(now).map_err(|failure| failure.message)
    }

    #[test]
    fn a_service_must_run_as_well_as_before_and_no_better() {
        assert_eq!(check(&web(2, 3), &web(2, 3)), Ok(()));
        assert_eq!(check(&web(2, 3), &web(1, 3)), Err("service web has 1 of 2 tasks running".to_owned()));
        assert_eq!(check(&web(0, 3), &web(0, 3)), Ok(()));
        assert_eq!(check(&web(3, 3), &web(1, 1)), Ok(()));
        assert_eq!(check(&web(3, 3), &Services::default()), Ok(()));
    }

    #[test]
    fn a_site_that_answered_must_answer_again() {
        assert_eq!(check(&site(true), &site(false)), Err("a site of service web fails: 503".to_owned()));
        assert_eq!(check(&site(false), &site(false)), Ok(()));
    }

    #[test]
    fn a_service_that_the_swarm_has_given_up_is_not_worth_a_wait() {
        let baseline = Baseline::of(&web(1, 1), &[], 0);
        let mut now = web(0, 1);
        assert_eq!(baseline.check(&now).unwrap_err().exit, Exit::Unavailable);
        now.summaries[0].tasks = Convergence::Failed { reason: "it exited".to_owned(), task: None };
        assert_eq!(baseline.check(&now).unwrap_err().exit, Exit::Refused);
    }

    #[test]
    fn a_task_between_two_crashes_is_not_expected_back() {
        let is_expected = |restarts: u64, now_ms: u64| {
            let mut record = Record::default();
            record.restarts.count = restarts;
            let mut task = Task { service_id: Some(ObjectId(1)), desired_state: TaskState::Running, ..Task::default() };
            task.status.state = TaskState::Running;
            task.annotations.labels = record.labels();
            Baseline::of(&web(1, 1), &[task], now_ms).has(ObjectId(1))
        };
        assert_eq!([is_expected(5, 1000), is_expected(1, 1000), is_expected(5, 60_000)], [false, true, true]);
    }
}
