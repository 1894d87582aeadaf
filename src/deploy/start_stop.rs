//! Stops and starts the services of a stack, for `skep stack stop`, `start` and `restart`, and `skep stop` and `start`.
//!
//! A service is stopped by setting its label `skep.stopped`, and started by removing it. The label `skep.depends-on`
//! gives the order. The command stops and starts services itself, which also works while the leader's disk is full. A
//! restart is a plan for the leader, so that it always finishes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::follow::{self, Submission};
use super::lease::Lease;
use super::observer::{Observer, Silent};
use super::queries::{check_level, require};
use super::wait::{Goal, Target, WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, cannot};
use crate::command::exit::Failure;
use crate::stack::{DeployPlan, NAMESPACE_LABEL};
use skep_base::sys::order::Order as _;
use skep_base::types::labels::{DEPENDS_ON, SCHEDULE, STOPPED};
use skep_base::types::object::{Service, ServiceSpec, UpdateState};
use skep_base::types::workload::https::route;
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackLease};
use skep_base::types::workload::rollout::{Condition, PlanStep, StepWrite};
use skep_base::types::workload::{ServiceSummary, TaskFilter};
use skep_base::types::{Code, Kind, Revision};
use skep_manager::revisions::plan::{Plan, Scrutiny};
use skep_manager::settings::dependencies;
use skep_transport::client::{Client, ClientError};

/// What a command does to the services of a stack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Switch {
    Stop,
    Start,
    Restart,
}

/// Stops, starts or restarts `stack` under its lease. If `waits` is true, it also waits until the tasks have stopped or
/// are running.
pub fn run(
    context: &mut CommandContext,
    stack: &str,
    switch: Switch,
    wait: WaitOptions,
    waits: bool,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    let waiter = Waiter::new(context, wait);
    if switch == Switch::Restart {
        check_level(context).map_err(cannot("restart stack", stack))?;
    }
    let lease = Lease::take(context, stack, Purpose::Switch, &waiter)?;
    let services = match require(context, stack) {
        Ok(services) => services,
        Err(failure) => return finish(context, lease, Err(failure.into())),
    };
    if switch == Switch::Restart {
        let scrutiny = if waits { Scrutiny::Convergence { fails_fast: wait.fails_fast } } else { Scrutiny::None };
        let stored = Plan { steps: restart_steps(services, waits), scrutiny, is_restart: true, ..Plan::default() };
        let submission = Submission { stack, stored, shown: DeployPlan::default(), waiter: &waiter };
        return follow::run(context, lease, submission, observer).map(drop);
    }
    let result = SwitchRun { context, lease: Some(&lease), waiter, observer }.carry_out(services, switch, waits);
    finish(context, lease, result)
}

/// Returns the steps that stop the services against their order, and start them again. With `waits`, each start first
/// waits for its dependencies. The stops are always waited for, or the swarm might never act on them.
///
/// A job is left out unless it is stopped. A stop would cut its run short, and the start would then repeat that run.
fn restart_steps(summaries: Vec<ServiceSummary>, waits: bool) -> Vec<PlanStep> {
    let mut services: Vec<Service> = summaries.into_iter().map(|summary| summary.service).collect();
    let is_left_out = |spec: &ServiceSpec| spec.mode.is_job() && !STOPPED.of(&spec.annotations.labels);
    let specs: Vec<ServiceSpec> = services.iter().map(|service| service.spec.clone()).collect();
    let jobs: BTreeSet<&String> = specs.iter().filter(|it| is_left_out(it)).map(|it| &it.annotations.name).collect();
    services.retain(|service| !is_left_out(&service.spec));
    for service in &mut services {
        if DEPENDS_ON.of(&service.spec.annotations.labels).keys().any(|name| jobs.contains(name)) {
            inherit_dependencies(&mut service.spec, &specs);
        }
    }
    let groups = in_order(services);
    let step = |service: &Service, write| {
        PlanStep::new(Kind::Service, &service.spec.annotations.name, Some(service.id), write)
    };
    let mut steps = Vec::new();
    // The next step waits until these have stopped.
    let mut stopping = BTreeMap::new();
    for group in groups.iter().rev() {
        for service in group {
            steps.push(PlanStep {
                after: std::mem::take(&mut stopping),
                is_awaited: true,
                ..step(service, StepWrite::Stop)
            });
        }
        stopping.extend(group.iter().map(|service| (service.spec.annotations.name.clone(), Condition::Healthy)));
    }

    for service in groups.iter().flatten() {
        let labels = &service.spec.annotations.labels;
        let mut after = std::mem::take(&mut stopping);
        if waits {
            for (dependency, must_be_ready) in DEPENDS_ON.of(labels) {
                let mut others = groups.iter().flatten();
                let needs_tasks =
                    must_be_ready || others.any(|it| it.spec.annotations.name == dependency && is_paused(it));
                after.entry(dependency).or_insert(if needs_tasks { Condition::Healthy } else { Condition::Started });
            }
        }
        steps.push(PlanStep { after, is_awaited: SCHEDULE.of(labels).is_none(), ..step(service, StepWrite::Start) });
    }
    steps
}

/// Stops some services of a stack. It takes no lease, because a deploy that holds the lease may be waiting for the very
/// job that the user wants to end.
pub fn stop_services(
    context: &mut CommandContext,
    services: Vec<ServiceSummary>,
    wait: WaitOptions,
    waits: bool,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    let waiter = Waiter::new(context, wait);
    SwitchRun { context, lease: None, waiter, observer }.carry_out(services, Switch::Stop, waits)
}

/// Starts some services of `stack` under its lease.
pub fn start_services(
    context: &mut CommandContext,
    stack: &str,
    services: Vec<ServiceSummary>,
    wait: WaitOptions,
    waits: bool,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    let waiter = Waiter::new(context, wait);
    let lease = Lease::take(context, stack, Purpose::Switch, &waiter)?;
    let result = SwitchRun { context, lease: Some(&lease), waiter, observer }.carry_out(services, Switch::Start, waits);
    finish(context, lease, result)
}

/// Stops or starts some services for a command that holds their stack's lease.
pub(super) fn under_lease(
    context: &mut CommandContext,
    lease: &Lease,
    services: Vec<ServiceSummary>,
    switch: Switch,
    wait: WaitOptions,
    waits: bool,
) -> Result<(), CommandError> {
    if services.is_empty() {
        return Ok(());
    }
    let waiter = Waiter::new(context, wait);
    SwitchRun { context, lease: Some(lease), waiter, observer: &mut Silent }.carry_out(services, switch, waits)
}

/// Adds the dependencies of a service's dependencies to this copy of its spec. A site then still follows its database
/// if the migration between them is neither stopped nor started.
pub(super) fn inherit_dependencies(spec: &mut ServiceSpec, stack: &[ServiceSpec]) {
    let reached = dependencies::of(&spec.annotations.name, stack);
    let mut all = DEPENDS_ON.of(&spec.annotations.labels);
    for other in stack.iter().filter(|other| reached.contains(&other.annotations.name)) {
        for (name, must_be_ready) in DEPENDS_ON.of(&other.annotations.labels) {
            *all.entry(name).or_default() |= must_be_ready;
        }
    }
    let items: Vec<String> =
        all.into_iter().map(|(name, must_be_ready)| if must_be_ready { name + ":ready" } else { name }).collect();
    spec.annotations.labels.insert(DEPENDS_ON.key.to_owned(), items.join(","));
}

/// Gives the lease back, and passes the result on.
fn finish(context: &mut CommandContext, lease: Lease, result: Result<(), CommandError>) -> Result<(), CommandError> {
    lease.finish(context, if result.is_ok() { DeployOutcome::Succeeded } else { DeployOutcome::Interrupted });
    result
}

/// One stop or start of services of one stack.
struct SwitchRun<'a> {
    context: &'a mut CommandContext,
    lease: Option<&'a Lease>,
    waiter: Waiter,
    observer: &'a mut dyn Observer,
}

/// How far the start of a stack has come.
#[derive(Default)]
struct StartProgress<'a> {
    /// For each service that the command has started, by name: the service, and the revision at which it was written.
    started: BTreeMap<&'a str, (&'a Service, Option<Revision>)>,
    /// The names of the dependencies that a wait has seen start. They include those in `known_ready`.
    known_started: BTreeSet<String>,
    /// The names of the dependencies that a wait has seen become ready.
    known_ready: BTreeSet<String>,
}

impl SwitchRun<'_> {
    fn carry_out(mut self, services: Vec<ServiceSummary>, switch: Switch, waits: bool) -> Result<(), CommandError> {
        let groups = in_order(services.into_iter().map(|summary| summary.service).collect());
        let result = if switch == Switch::Stop { self.stop(&groups, waits) } else { self.start(&groups, waits) };
        // The observer reports the services that were switched, even after an error.
        self.observer.applied(self.context)?;
        result
    }

    /// Stops the groups in reverse order, so that a service outlasts those that depend on it.
    fn stop(&mut self, groups: &[Vec<Service>], waits: bool) -> Result<(), CommandError> {
        for group in groups.iter().rev() {
            for service in group {
                self.write(service, true)?;
            }
            if waits {
                let targets: Vec<_> = group.iter().map(|service| target(service, Goal::Tasks, None)).collect();
                self.waiter.wait(self.context, &targets)?;
            }
        }
        if waits {
            self.warn_of_unreached_tasks(groups)?;
        }
        Ok(())
    }

    /// Warns of each task that has not ended after the stop, because its node cannot be reached.
    fn warn_of_unreached_tasks(&mut self, groups: &[Vec<Service>]) -> Result<(), Failure> {
        let ids = groups.iter().flatten().map(|service| service.id.to_string());
        let filter = TaskFilter::default().with_services(ids.collect());
        for summary in self.context.client.tasks(&filter, false, self.context.timeout)? {
            let task = &summary.name;
            let node = &summary.node_name;
            let is_assigned_to_node = !node.is_empty();
            if is_assigned_to_node && !summary.task.status.state.is_terminal() {
                self.context.ui.warn(&format!("task {task} may still run; it stops when {node} is reached"));
            }
        }
        Ok(())
    }

    /// Starts the services in order. If `waits` is true, each service first waits for its dependencies, and at the end
    /// the function waits for all services.
    fn start(&mut self, groups: &[Vec<Service>], waits: bool) -> Result<(), CommandError> {
        let mut progress = StartProgress::default();
        for service in groups.iter().flatten() {
            if waits {
                self.await_dependencies(service, &mut progress)?;
            }
            let written = self.write(service, false)?;
            progress.started.insert(&service.spec.annotations.name, (service, written));
        }
        if !waits {
            return Ok(());
        }
        self.await_started_services(progress)
    }

    /// Waits until the services that the command has started are ready. It skips those that run on a schedule.
    fn await_started_services(&mut self, progress: StartProgress<'_>) -> Result<(), CommandError> {
        let mut targets = Vec::new();
        for (name, (service, written)) in progress.started {
            let labels = &service.spec.annotations.labels;
            let runs_on_schedule = SCHEDULE.of(labels).is_some();
            if runs_on_schedule {
                continue;
            }
            // A service with routes needs this wait even if it is ready. Nothing has checked yet that it answers HTTP
            // requests.
            if route::is_routed(labels) || !progress.known_ready.contains(name) {
                targets.push(target(service, Goal::Tasks, written));
            }
        }
        self.waiter.judging_sites().wait(self.context, &targets).map(drop)
    }

    /// Waits until each dependency of `service` has started, or is ready if `service` requires that.
    fn await_dependencies(&mut self, service: &Service, progress: &mut StartProgress<'_>) -> Result<(), CommandError> {
        let name = &service.spec.annotations.name;
        for (dependency_name, must_be_ready) in DEPENDS_ON.of(&service.spec.annotations.labels) {
            let already_met = if must_be_ready { &progress.known_ready } else { &progress.known_started };
            if already_met.contains(&dependency_name) {
                continue;
            }
            // Skip a dependency that is absent from `progress.started`. There are two causes: the command does not
            // start such a service, or the dependencies form a cycle.
            let Some((dependency, written)) = progress.started.get(dependency_name.as_str()) else { continue };

            // `Goal::Started` would report a paused update as a failure.
            let goal = if must_be_ready || is_paused(dependency) { Goal::Tasks } else { Goal::Started };
            if let Err(error) = self.waiter.wait(self.context, &[target(dependency, goal, *written)]) {
                self.context.ui.warn(&format!("{name} is not started, because it depends on {dependency_name}"));
                return Err(error);
            }

            if must_be_ready {
                progress.known_ready.insert(dependency_name.clone());
            }
            progress.known_started.insert(dependency_name);
        }
        Ok(())
    }

    /// Stops or starts one service. Returns the revision of the write, or `None` if the service was in that state
    /// already.
    fn write(&mut self, service: &Service, is_stopped: bool) -> Result<Option<Revision>, Failure> {
        let name = &service.spec.annotations.name;
        let verb = if is_stopped { "stop" } else { "start" };
        let attempted = if is_stopped { "stop service" } else { "start service" };
        let id = service.id.to_string();
        let written = match self.lease {
            Some(lease) => lease.write(self.context, |client, timeout| set_stopped(client, timeout, &id, is_stopped)),
            None => stop_for_good(&mut self.context.client, self.context.timeout, &id),
        };
        let written = written.map_err(cannot(attempted, name))?;
        let action = if written.is_some() { verb } else { "keep" };
        self.observer.switched(self.context, action, name, service.id)?;
        Ok(written)
    }
}

fn is_paused(service: &Service) -> bool {
    service
        .update_status
        .as_ref()
        .is_some_and(|status| matches!(status.state, UpdateState::Paused | UpdateState::RollbackPaused))
}

fn target(service: &Service, goal: Goal, written: Option<Revision>) -> Target {
    Target { service: service.id.to_string(), goal, written }
}

/// Sorts services into groups, so that each service depends only on services in earlier groups. If `skep.depends-on`
/// labels were edited by hand into a cycle, the services that cannot be ordered form the last group.
fn in_order(mut ungrouped: Vec<Service>) -> Vec<Vec<Service>> {
    ungrouped.order_by(|a, b| a.spec.annotations.name.cmp(&b.spec.annotations.name));
    let mut groups = Vec::new();
    while !ungrouped.is_empty() {
        let group = take_independent(&mut ungrouped);
        if group.is_empty() {
            // Every remaining service depends on a remaining service, so their dependencies contain a cycle.
            groups.push(ungrouped);
            break;
        }
        groups.push(group);
    }
    groups
}

/// Removes and returns each service whose dependencies are all outside `services`.
fn take_independent(services: &mut Vec<Service>) -> Vec<Service> {
    let names_in_list: BTreeSet<_> = services.iter().map(|service| service.spec.annotations.name.clone()).collect();
    let is_independent = |service: &mut Service| {
        let dependencies = DEPENDS_ON.of(&service.spec.annotations.labels);
        dependencies.keys().all(|dependency| !names_in_list.contains(dependency))
    };
    services.extract_if(.., is_independent).collect()
}

/// Stops a service without its stack's lease. During a deploy or a restart it writes even a service that is stopped already.
/// Only that tells the leader not to start it.
fn stop_for_good(client: &mut Client, timeout: Duration, id: &str) -> Result<Option<Revision>, ClientError> {
    if let Some(written) = set_stopped(client, timeout, id, true)? {
        return Ok(Some(written));
    }
    let Service { spec, .. } = client.service(id, false, timeout)?.service;
    let Some(stack) = spec.annotations.labels.get(NAMESPACE_LABEL) else { return Ok(None) };
    if client.record::<StackLease>(stack, false, timeout)?.is_none() {
        // A plan that has just ended may have started the service.
        return set_stopped(client, timeout, id, true);
    }
    switch_service(client, timeout, id, true, Rewrite::Always)
}

/// Sets or removes the label `skep.stopped` of a service. Returns the revision of the write, or `None` if the label was
/// already right. After a concurrent update, it reads the service again and retries, so that update is not lost.
pub fn set_stopped(
    client: &mut Client,
    timeout: Duration,
    id: &str,
    is_stopped: bool,
) -> Result<Option<Revision>, ClientError> {
    switch_service(client, timeout, id, is_stopped, Rewrite::IfChanged)
}

/// Says whether a service is written although its label is right already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rewrite {
    Always,
    IfChanged,
}

fn switch_service(
    client: &mut Client,
    timeout: Duration,
    id: &str,
    is_stopped: bool,
    rewrite: Rewrite,
) -> Result<Option<Revision>, ClientError> {
    let mut attempt = 1;
    loop {
        let Service { mut spec, meta, .. } = client.service(id, false, timeout)?.service;
        let labels = &mut spec.annotations.labels;
        if STOPPED.of(labels) == is_stopped && rewrite == Rewrite::IfChanged {
            return Ok(None);
        }
        if is_stopped {
            labels.insert(STOPPED.key.to_owned(), true.to_string());
        } else {
            labels.remove(STOPPED.key);
        }
        match client.update_service(id, spec, Some(meta.version), timeout) {
            Ok(written) => return Ok(Some(written.revision)),
            Err(error) if error.status().code == Code::Aborted && attempt < ATTEMPTS => attempt += 1,
            Err(error) => return Err(error),
        }
    }
}

const ATTEMPTS: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_follow_those_that_they_depend_on() {
        let service = |(name, dependencies): (&str, &str)| {
            let mut service = Service::default();
            service.spec.annotations.name = name.to_owned();
            service.spec.annotations.labels.insert(DEPENDS_ON.key.to_owned(), dependencies.to_owned());
            service
        };
        let all = [("app", "db,job:ready"), ("job", "db:ready"), ("db", "removed"), ("x", "y"), ("y", "x"), ("z", "")];
        let names = |group: &Vec<Service>| {
            group.iter().map(|service| &*service.spec.annotations.name).collect::<Vec<_>>().join(" ")
        };
        let groups = in_order(all.map(service).into());
        assert_eq!(groups.iter().map(names).collect::<Vec<_>>(), ["db z", "job", "app", "x y"]);

        let specs = all.map(|it| service(it).spec);
        let mut app = specs[0].clone();
        inherit_dependencies(&mut app, &specs);
        assert_eq!(app.annotations.labels[DEPENDS_ON.key], "db:ready,job:ready,removed");
    }
}
