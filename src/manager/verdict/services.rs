//! Judges the services of one command over time: each must reach its goal, and its new tasks must keep running.
//! A service that the command does not change must only go on running.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::goal::{self, Criterion, Goal, ServiceFacts};
use super::{Comparison, Fault, Verdict};
use crate::orchestrator::record::Record;
use crate::settings;
use skep_base::types::labels::{KEEPS_UNHEALTHY, STOPPED};
use skep_base::types::object::{RestartCondition, Service, ServiceMode, Task, TaskState};
use skep_base::types::workload::https::visit::LASTING_MS;
use skep_base::types::workload::readiness::Readiness;
use skep_base::types::workload::{Convergence, TaskSummary};
use skep_base::types::{ObjectId, Revision};

/// A service that a command waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The id or the name of the service.
    pub service: String,
    pub goal: Goal,
    /// The revision of the command's write to the service, if it made one.
    pub written: Option<Revision>,
}

/// How strictly services are judged.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub criterion: Criterion,
    /// Whether the first failed task fails the change.
    pub fails_fast: bool,
    /// Whether, with `fails_fast`, the tasks must also keep running for their monitor period.
    pub monitors: bool,
}

impl Rules {
    /// The rules of `skep up` and of a stack's rollback.
    pub const UP: Self = Self { criterion: Criterion::Up, fails_fast: true, monitors: true };

    /// Returns whether a new port that no node can open fails the change. The wait for a dependency leaves that to the last wait.
    fn judges_ports(self) -> bool {
        self.criterion >= Criterion::Site && self.monitors
    }

    /// Returns whether a slow first start is tolerated, and so is an exit while another service is starting.
    fn is_patient(self) -> bool {
        !self.fails_fast || self.criterion == Criterion::Up
    }
}

/// What the verdict remembers of the services from one read to the next.
pub struct Services {
    rules: Rules,
    watches: Vec<Watch>,
}

/// The result of the last read of one service.
#[derive(Default)]
pub struct Standing {
    /// What the service still waits for, or `None` if it has reached its goal.
    pub obstacle: Option<String>,
    /// The failed tasks that count against the command.
    pub failures: Vec<TaskSummary>,
    /// A task that has exited while another service was starting, and gets another try.
    pub early_exit: Option<TaskSummary>,
    /// Names a task that has exited with 0 and is restarted. That fails nothing.
    pub routine_exit: Option<String>,
    /// Whether there is nothing to tell the user, because the service is unchanged and runs, or is no longer waited for.
    pub is_silent: bool,
}

impl Services {
    pub const fn new(rules: Rules) -> Self {
        Self { rules, watches: Vec::new() }
    }

    /// Gives the verdict. `facts` has an entry for each of the `targets`, which are the same in each call.
    pub fn judge(
        &mut self,
        now_ms: u64,
        targets: &[Target],
        facts: &[ServiceFacts],
        comparison: &mut Comparison,
    ) -> Verdict {
        if self.watches.is_empty() {
            let watch = |(target, facts)| Watch::new(now_ms, target, facts, comparison);
            self.watches = targets.iter().zip(facts).map(watch).collect();
        }
        let have_all_arrived = self.watches.iter().all(|watch| watch.has_arrived);
        let mut verdict = Verdict::Good;
        for (watch, facts) in self.watches.iter_mut().zip(facts) {
            if watch.is_given_up {
                continue;
            }
            let own_verdict = watch.judge(now_ms, facts, self.rules, have_all_arrived, comparison);
            let is_in_trouble = matches!(own_verdict, Verdict::Failed(_) | Verdict::Waiting { .. });
            if watch.is_unchanged && is_in_trouble && comparison.new_outage(&facts.readiness.outages).is_some() {
                comparison.excused.insert(watch.service.spec.annotations.name.clone());
                watch.give_up();
                continue;
            }
            match own_verdict {
                Verdict::Failed(fault) => match comparison.weigh_service(fault, &watch.service.spec) {
                    Verdict::Good => watch.give_up(),
                    failed => return failed,
                },
                Verdict::Good => {}
                _ if matches!(verdict, Verdict::Waiting { .. }) => {}
                unfinished => verdict = unfinished,
            }
        }
        verdict
    }

    /// Fails the services that have not reached their goals when the time is up. Returns whether one has got worse.
    pub fn time_out(&mut self, comparison: &mut Comparison) -> bool {
        let mut is_worse = false;
        for watch in &mut self.watches {
            let Some(obstacle) = watch.standing.obstacle.take() else { continue };
            let service = watch.service.spec.annotations.name.clone();
            let separator = if obstacle.is_empty() { "" } else { ": " };
            let reason = format!("the time is up{separator}{obstacle}");
            is_worse |= comparison.give_up_on(Fault { service, reason, task: None, hint: None }) != Verdict::Good;
        }
        is_worse
    }

    /// Returns the first time after `now_ms` at which a service has been watched for long enough.
    pub fn next_deadline(&self, now_ms: u64) -> Option<u64> {
        let ends = self.watches.iter().filter_map(|watch| match watch.phase {
            Phase::Arrived { until_ms } | Phase::LastTry { until_ms } => Some(until_ms),
            Phase::Converging => None,
        });
        ends.filter(|until_ms| *until_ms > now_ms).min()
    }

    /// Returns the standing of each target at the last verdict.
    pub fn standings(&self) -> impl Iterator<Item = &Standing> {
        self.watches.iter().map(|watch| &watch.standing)
    }
}

/// Looks at the services once more after the sites, which may have taken a while. It fails if a task has failed meanwhile.
pub fn last_look(targets: &[Target], facts: &[ServiceFacts], comparison: &mut Comparison) -> Verdict {
    match Services::new(Rules::UP).judge(0, targets, facts, comparison) {
        Verdict::Failed(fault) => Verdict::Failed(fault),
        _ => Verdict::Good,
    }
}

struct Watch {
    target: Target,
    /// The service at the first read. Its spec tells the command's tasks from others, also after a rollback.
    service: Service,
    /// Only tasks that fail after this revision of the store count against the command.
    counts_after: Revision,
    /// The failed tasks that have been seen, whether they count or not.
    seen_failures: BTreeSet<ObjectId>,
    /// The failed tasks that another service's start has excused.
    excused_failures: BTreeSet<ObjectId>,
    /// The longest life of those tasks. The next task must outlive that by the monitor period.
    excused_lifetime_ms: u64,
    began_ms: u64,
    /// Whether the service ran before the command, which does not change it.
    is_unchanged: bool,
    is_given_up: bool,
    /// Whether the service has ever reached its goal.
    has_arrived: bool,
    unhealthy_since_ms: Option<u64>,
    phase: Phase,
    unplaceable_since_ms: Option<u64>,
    port_closed_since_ms: Option<u64>,
    standing: Standing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Converging,
    /// The service has reached its goal, and is watched until this time.
    Arrived {
        until_ms: u64,
    },
    /// Tasks have failed, perhaps for want of another service. All services have run since, so this one must stay up.
    LastTry {
        until_ms: u64,
    },
}

impl Watch {
    fn new(now_ms: u64, target: &Target, facts: &ServiceFacts, comparison: &Comparison) -> Self {
        // Without a write, only the tasks that fail after this first read count.
        let failed = facts.tasks.iter().filter(|listed| has_failed(&listed.task));
        let newest_failure = failed.map(|listed| listed.task.meta.version).max();
        let spec = &facts.summary.service.spec;
        let is_unchanged = comparison.before.unchanged_services.contains_key(&spec.annotations.name);
        let mut watch = Self {
            target: target.clone(),
            service: facts.summary.service.clone(),
            counts_after: target.written.or(newest_failure).unwrap_or(Revision(0)),
            seen_failures: BTreeSet::new(),
            excused_failures: BTreeSet::new(),
            excused_lifetime_ms: 0,
            began_ms: now_ms,
            is_unchanged,
            is_given_up: false,
            has_arrived: is_unchanged,
            unhealthy_since_ms: None,
            phase: if is_unchanged { Phase::Arrived { until_ms: 0 } } else { Phase::Converging },
            unplaceable_since_ms: None,
            port_closed_since_ms: None,
            standing: Standing::default(),
        };
        if comparison.skips(spec) {
            watch.give_up();
        }
        watch
    }

    fn give_up(&mut self) {
        self.is_given_up = true;
        self.has_arrived = true;
        self.standing = Standing { is_silent: true, ..Standing::default() };
    }

    fn judge(
        &mut self,
        now_ms: u64,
        facts: &ServiceFacts,
        rules: Rules,
        have_all_arrived: bool,
        comparison: &mut Comparison,
    ) -> Verdict {
        let known_failures = self.seen_failures.len();
        let has_undecided_failure = self.note_failures(now_ms, facts, rules);
        self.standing.is_silent = self.is_unchanged && self.seen_failures.is_empty();
        let service = self.service.spec.annotations.name.clone();
        if facts.readiness.routine_exit.is_some() && !self.is_unchanged {
            comparison.exited.insert(service.clone());
            if rules.monitors {
                self.standing.routine_exit.clone_from(&facts.readiness.routine_exit);
            }
        }
        // A service that has arrived is judged again only by `skep up`, and only if that has written it.
        let is_written = self.target.written.is_some() && !self.is_unchanged;
        let is_judged = self.phase == Phase::Converging || (rules.criterion == Criterion::Up && is_written);
        self.standing.obstacle = match self.convergence(now_ms, facts, rules) {
            Convergence::Failed { reason, task } if is_judged => {
                return Verdict::Failed(Fault { service, reason, task, hint: None });
            }
            Convergence::Converging { obstacle } if self.phase == Phase::Converging => Some(obstacle),
            _ => None,
        };
        if let Some(fault) = self.fatal_task(facts, rules) {
            return Verdict::Failed(fault);
        }
        if let Some(obstacle) = self.standing.obstacle.clone() {
            return Verdict::Waiting { service, obstacle };
        }

        // The counts may have been read before a task that has just failed.
        if self.phase == Phase::Converging && self.seen_failures.len() == known_failures {
            self.has_arrived = true;
            self.phase = self.phase_on_arrival(now_ms, facts, rules, have_all_arrived);
        }
        let remaining = if self.is_unchanged {
            self.judge_health(now_ms, facts, have_all_arrived)
        } else {
            self.judge_ports(now_ms, facts, rules, comparison)
        };
        match self.phase {
            _ if remaining != Verdict::Good => remaining,
            _ if has_undecided_failure => Verdict::Watching,
            Phase::Arrived { until_ms } | Phase::LastTry { until_ms } if until_ms <= now_ms => Verdict::Good,
            _ => Verdict::Watching,
        }
    }

    /// Fails a service with a new port that stays closed. A port that was closed before has not got worse.
    fn judge_ports(&mut self, now_ms: u64, facts: &ServiceFacts, rules: Rules, comparison: &mut Comparison) -> Verdict {
        let readiness = &facts.readiness;
        let is_deployed = rules.criterion == Criterion::Up && self.target.written.is_some();
        let former_port = if is_deployed { readiness.closed_former_port.as_ref() } else { None };
        let closed_port = if rules.judges_ports() { readiness.closed_port.as_ref().or(former_port) } else { None };
        let Some(reason) = closed_port else {
            self.port_closed_since_ms = None;
            return Verdict::Good;
        };
        let service = self.service.spec.annotations.name.clone();
        if now_ms < *self.port_closed_since_ms.get_or_insert(now_ms) + PORT_PATIENCE_MS {
            return Verdict::Waiting { service, obstacle: reason.clone() };
        }
        let hint = Some("free the port, or publish another".to_owned());
        let fault = Fault { service, reason: reason.clone(), task: None, hint };
        if readiness.closed_port.is_some() { Verdict::Failed(fault) } else { comparison.go_on_from(fault) }
    }

    /// Fails an unchanged service that stays unhealthy for the retries of its check, after the changed ones have arrived.
    fn judge_health(&mut self, now_ms: u64, facts: &ServiceFacts, have_all_arrived: bool) -> Verdict {
        let is_unhealthy = |listed: &&TaskSummary| listed.task.is_wanted() && listed.task.is_left_unhealthy();
        let unhealthy =
            if facts.readiness.is_down && have_all_arrived { facts.tasks.iter().find(is_unhealthy) } else { None };
        let Some(unhealthy) = unhealthy else {
            self.unhealthy_since_ms = None;
            return Verdict::Good;
        };
        let fault = task_fault(unhealthy);
        let patience_ms = settings::retries_ms(&unhealthy.task.spec).max(LASTING_MS);
        if now_ms < self.unhealthy_since_ms.get_or_insert(now_ms).saturating_add(patience_ms) {
            return Verdict::Waiting { service: fault.service, obstacle: fault.reason };
        }
        Verdict::Failed(fault)
    }

    /// Sorts the failed tasks into `standing`. After a new failure, the service must reach its goal again. Returns whether
    /// the leader has yet to decide if a failure is excused.
    fn note_failures(&mut self, now_ms: u64, facts: &ServiceFacts, rules: Rules) -> bool {
        self.standing = Standing::default();
        let may_exit_early =
            rules.is_patient() && self.service.spec.annotations.labels.contains_key(KEEPS_UNHEALTHY.key);
        let mut has_undecided = false;
        for listed in &facts.tasks {
            let task = &listed.task;
            if !has_failed(task) || !is_own_failure(&self.service, self.counts_after, task) {
                continue;
            }
            let is_new = self.seen_failures.insert(task.id);
            let is_last_try = matches!(self.phase, Phase::LastTry { .. });
            // The leader decides whether an exit was early when it retires the task.
            let is_undecided = may_exit_early && task.is_wanted();
            if is_new && !is_last_try && (self.target.written.is_some() || is_undecided) {
                self.phase = Phase::Converging;
            }
            if may_exit_early && Record::of(task).has_exited_early() {
                self.standing.early_exit = Some(listed.clone());
                self.excuse(now_ms, task);
            } else if is_undecided {
                has_undecided = true;
            } else {
                self.standing.failures.push(listed.clone());
            }
        }
        has_undecided
    }

    /// Gives the service another try after `task` has exited early.
    fn excuse(&mut self, now_ms: u64, task: &Task) {
        if !self.excused_failures.insert(task.id) {
            return;
        }
        self.phase = Phase::Converging;
        let started_ms = task.meta.created_at.0.saturating_add(Record::of(task).delay_ms);
        let lifetime_ms = task.status.applied_at.unwrap_or_default().0.saturating_sub(started_ms);
        // A task from before the deploy may have run for weeks, which its successor need not match.
        let is_from_before = self.is_unchanged && lifetime_ms > now_ms.saturating_sub(self.began_ms);
        if !is_from_before {
            self.excused_lifetime_ms = self.excused_lifetime_ms.max(lifetime_ms);
        }
    }

    fn convergence(&mut self, now_ms: u64, facts: &ServiceFacts, rules: Rules) -> Convergence {
        if rules.criterion == Criterion::Up
            && let Some(reason) = &facts.readiness.unplaceable
        {
            if now_ms < *self.unplaceable_since_ms.get_or_insert(now_ms) + DESCRIPTION_DELAY_MS {
                return Convergence::Converging { obstacle: String::new() };
            }
            return Convergence::Failed { reason: reason.clone(), task: None };
        }
        self.unplaceable_since_ms = None;

        // The counts take an exit with 0 for a success, but a server that has exited answers nobody.
        if rules.criterion == Criterion::Up && facts.readiness.is_down && facts.summary.exited_servers() > 0 {
            let reason = "its task has exited with code 0, and its restart policy starts no other".to_owned();
            return Convergence::Failed { reason, task: None };
        }

        // A stopped service counts as converged. But no deploy may go on from a migration that was cut short.
        let is_stopped = |service: &Service| STOPPED.of(&service.spec.annotations.labels);
        let is_dependency = rules.criterion == Criterion::Up && !rules.monitors;
        if let ServiceMode::ReplicatedJob { total_completions, .. } = self.service.spec.mode
            && facts.summary.completed < total_completions
            && is_stopped(&facts.summary.service)
            && (is_dependency || !is_stopped(&self.service))
        {
            return Convergence::Failed { reason: "the job was stopped before it completed".to_owned(), task: None };
        }
        goal::convergence(&self.target.goal, facts)
    }

    /// Returns the failure of a single task that fails the whole change.
    fn fatal_task(&self, facts: &ServiceFacts, rules: Rules) -> Option<Fault> {
        let has_lost_last_try = matches!(self.phase, Phase::LastTry { .. }) && facts.summary.running == 0;
        if (rules.fails_fast || has_lost_last_try)
            && let Some(newest) = self.standing.failures.iter().max_by_key(|listed| listed.task.meta.version)
        {
            return Some(task_fault(newest));
        }
        if !rules.fails_fast || self.is_unchanged {
            return None;
        }

        // An unhealthy task of a Compose project is left running, and so never reaches the state `Failed`.
        let written = self.target.written?;
        let unhealthy = facts.tasks.iter().find(|listed| {
            let task = &listed.task;
            let is_tolerated = rules.is_patient() && may_keep_starting(task, &facts.readiness);
            task.is_wanted()
                && task.is_left_unhealthy()
                && !is_tolerated
                && is_own_failure(&self.service, written, task)
        });
        unhealthy.map(task_fault)
    }

    fn phase_on_arrival(&self, now_ms: u64, facts: &ServiceFacts, rules: Rules, have_all_arrived: bool) -> Phase {
        let service = &facts.summary.service;
        let is_written = self.target.written.is_some();
        let was_updated =
            self.target.written.is_some_and(|version| service.meta.version > version) && has_monitored_update(service);
        let is_server = !service.spec.mode.is_job() && facts.summary.running > 0;
        let is_unproven = is_server && !was_updated;
        let reported_ms = if is_written { now_ms + port_reports_ms(service, rules) } else { now_ms };
        let until_ms = reported_ms.max(now_ms + settings::update_config(service.spec.update).monitor_ms.unwrap_or(0));

        // A task in a crash loop runs for a while after each restart.
        let was_excused = rules.monitors && !self.excused_failures.is_empty() && is_server;
        if was_excused || (is_unproven && is_written && !self.seen_failures.is_empty()) {
            let until_ms = if was_excused { until_ms + self.excused_lifetime_ms } else { until_ms };
            return if have_all_arrived { Phase::LastTry { until_ms } } else { Phase::Converging };
        }
        if is_unproven && rules.fails_fast && rules.monitors && (is_written || rules.criterion != Criterion::Up) {
            return Phase::Arrived { until_ms };
        }
        Phase::Arrived { until_ms: reported_ms }
    }
}

/// Returns whether the service has had an update that included the monitor period. That of a one-shot service ends at once.
fn has_monitored_update(service: &Service) -> bool {
    let Some(status) = &service.update_status else { return false };
    let (Some(started), Some(completed)) = (status.started_at, status.completed_at) else { return true };
    let may_be_one_shot = settings::restart_policy(&service.spec).condition != RestartCondition::Any;
    let monitor_ms = settings::update_config(service.spec.update).monitor_ms.unwrap_or(0);
    !may_be_one_shot || completed.0.saturating_sub(started.0) >= monitor_ms
}

/// Returns how long the nodes get to report a published port that they cannot open.
fn port_reports_ms(service: &Service, rules: Rules) -> u64 {
    if settings::ports(&service.spec).is_empty() {
        return 0;
    }
    let is_judged = rules.judges_ports() && settings::new_ports(service).next().is_some();
    if is_judged { PORT_VERDICT_MS } else { PORT_WARNING_MS }
}

/// Describes a task that has failed or is unhealthy.
pub fn task_fault(listed: &TaskSummary) -> Fault {
    let task = &listed.task;
    let verb = match task.status.state {
        TaskState::Failed => "failed",
        TaskState::Rejected => "could not start",
        _ => "fails its health check",
    };
    let is_starting = task.status.state == TaskState::Starting;
    Fault {
        service: task.service_annotations.name.clone(),
        reason: format!("task {} {verb} on {}: {}", listed.name, listed.node_name, task.status.error),
        task: Some(task.id),
        hint: is_starting
            .then(|| "if it needs longer to start, raise the `start_period` of its health check".to_owned()),
    }
}

const fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}

/// Returns whether a task that fails its health check is only slow to start. Its start period limits that, unless the
/// task may be migrating data. While `readiness` reports no such task, every starting task gets more time.
fn may_keep_starting(task: &Task, readiness: &Readiness) -> bool {
    let has_start_period = settings::start_period_ms(&task.spec).is_some();
    let may_be_migrating = readiness.migrating.iter().any(|migration| migration.task == task.id);
    task.status.state == TaskState::Starting
        && !readiness.erring.contains(&task.id)
        && (!has_start_period || may_be_migrating || readiness.never_healthy.is_none())
}

/// Returns whether the failure of `task` counts against the command. The parameter `after` is the revision at which the
/// command wrote the service. A task of an earlier spec does not count, because the command may be the fix for it.
fn is_own_failure(service: &Service, after: Revision, task: &Task) -> bool {
    let has_failed_after_write = task.meta.version > after;
    let has_present_spec = task.spec_version == service.spec_version
        || task.spec == crate::volumes::given::task_spec(&service.spec, &service.spec.task);
    let is_being_removed = task.desired_state == TaskState::Remove;
    has_failed_after_write && has_present_spec && !is_being_removed && !task.was_lost_with_node()
}

/// A node that has just started may take this long to report what it can run.
const DESCRIPTION_DELAY_MS: u64 = 1000;
/// A mere warning is not worth a longer delay of each command.
const PORT_WARNING_MS: u64 = 300;
/// A node checks its description once a second, and the leader must then commit it.
const PORT_VERDICT_MS: u64 = 3000;
/// A node retries a closed port each second, so a program that is just stopping fails no deploy.
const PORT_PATIENCE_MS: u64 = 15_000;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{EndpointSpec, PortConfig, TaskStatus};
    use skep_base::types::workload::wording::sentences;

    #[test]
    fn each_command_that_a_closed_new_port_would_fail_waits_for_the_reports_of_the_nodes() {
        let mut service = Service::default();
        service.spec.endpoint = Some(EndpointSpec { ports: vec![PortConfig::default()], ..EndpointSpec::default() });
        for (criterion, monitors, wait_ms) in [
            (Criterion::Tasks, false, PORT_WARNING_MS),
            (Criterion::Tasks, true, PORT_WARNING_MS),
            (Criterion::Site, false, PORT_WARNING_MS),
            (Criterion::Site, true, PORT_VERDICT_MS),
            (Criterion::Up, false, PORT_WARNING_MS),
            (Criterion::Up, true, PORT_VERDICT_MS),
        ] {
            let rules = Rules { criterion, monitors, fails_fast: false };
            assert_eq!(port_reports_ms(&service, rules), wait_ms, "{rules:?}");
        }
    }

    #[test]
    fn only_a_new_failure_of_the_present_spec_is_the_commands_own() {
        let service = Service { spec_version: Some(Revision(5)), ..Service::default() };
        let is_own = |change: fn(&mut Task)| {
            let status = TaskStatus { state: TaskState::Failed, ..TaskStatus::default() };
            let mut task = Task { status, spec_version: Some(Revision(5)), ..Task::default() };
            task.meta.version = Revision(11);
            change(&mut task);
            is_own_failure(&service, Revision(10), &task)
        };
        assert!(is_own(|_| {}));
        assert!(is_own(|task| task.spec_version = Some(Revision(2))), "a scale keeps the tasks");
        assert!(!is_own(|task| {
            task.spec_version = Some(Revision(2));
            task.spec.force_update = 1;
        }));
        assert!(!is_own(|task| task.meta.version = Revision(10)));
        assert!(!is_own(|task| task.desired_state = TaskState::Remove));
        assert!(!is_own(|task| task.status.error = sentences::ended_by_reboot().error));
    }
}
