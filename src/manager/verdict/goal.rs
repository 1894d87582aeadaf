//! Says how far one service is from the goal of a wait, at one moment.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::orchestrator::update;
use crate::{scheduler, settings};
use skep_base::types::labels::KEEPS_UNHEALTHY;
use skep_base::types::object::{Service, TaskState, UpdateState};
use skep_base::types::workload::https::{mounted, route};
use skep_base::types::workload::readiness::{Delay, Readiness};
use skep_base::types::workload::{Convergence, ServiceSummary, TaskSummary};
use skep_base::types::{ObjectId, Revision};

/// What a command waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Goal {
    /// The tasks run, or the job has ended. An earlier update that has failed does not matter.
    Tasks,
    /// A task with the present spec has started, healthy or not.
    Started,
    /// The update has ended, and then all tasks run.
    Settled,
    /// The update has ended, and then the tasks run, except those that fit on no node.
    Update,
    /// Like `Update`, for the update that the command wrote at this revision. It is an error if anyone rolls that
    /// update back.
    OwnUpdate(Revision),
    /// These tasks have ended, and their replacements run.
    Replaced(BTreeSet<ObjectId>),
}

/// What a service must achieve to count as converged. Each variant includes the requirements of the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Criterion {
    /// The tasks run.
    Tasks,
    /// The tasks also answer their routes, a node serves each new port, and their first start ends within the update deadline.
    Site,
    /// In addition, the swarm has a node that could run the tasks. If it has none, `skep up` and a stack's rollback
    /// fail at once instead of waiting for such a node to join.
    Up,
}

/// What is known of one service at one moment.
pub struct ServiceFacts {
    pub summary: ServiceSummary,
    /// It is empty unless [`Criterion::needs_readiness`].
    pub readiness: Readiness,
    /// The service's tasks, at least those in the states of [`Goal::states_of_interest`].
    pub tasks: Vec<TaskSummary>,
}

impl Goal {
    /// Returns the states of the tasks that the verdict looks at. Reading all tasks of a large service would be slow.
    pub fn states_of_interest(&self, summary: &ServiceSummary) -> Vec<TaskState> {
        if matches!(self, Self::Replaced(_)) {
            return TaskState::ALL.to_vec();
        }
        let mut states = vec![TaskState::Failed, TaskState::Rejected];
        if matches!(self, Self::Started) || KEEPS_UNHEALTHY.of(&summary.service.spec.annotations.labels) {
            states.extend([TaskState::Starting, TaskState::Running]);
        }
        if self.tolerates_unplaced(summary) {
            states.push(TaskState::Pending);
        }
        states
    }

    /// Returns whether the goal can be reached without the replicas that fit on no node. A job, or a service that is
    /// completely down, cannot do without any.
    fn tolerates_unplaced(&self, summary: &ServiceSummary) -> bool {
        matches!(self, Self::Update | Self::OwnUpdate(_))
            && summary.update == Convergence::Converged
            && summary.running > 0
            && !summary.service.spec.mode.is_job()
    }
}

impl Criterion {
    pub fn needs_readiness(self, service: &Service) -> bool {
        let labels = &service.spec.annotations.labels;
        match self {
            Self::Tasks => false,
            Self::Site => {
                let has_ports = !settings::ports(&service.spec).is_empty();
                has_ports || route::is_routed(labels) || mounted::is_mounted(labels) || KEEPS_UNHEALTHY.of(labels)
            }
            Self::Up => true,
        }
    }
}

pub(super) fn convergence(goal: &Goal, facts: &ServiceFacts) -> Convergence {
    if matches!(goal, Goal::Started) && has_started(facts) {
        return Convergence::Converged;
    }
    let readiness = &facts.readiness;
    let failed = |delay: &Delay| Convergence::Failed { reason: delay.text.clone(), task: Some(delay.task) };
    match by_counts(goal, facts) {
        // All tasks run, but one of them may not answer its routes. That task has until its deadline to answer.
        Convergence::Converged => match &readiness.unanswered {
            None => Convergence::Converged,
            Some(silent) if silent.is_overdue => failed(silent),
            Some(silent) => Convergence::Converging { obstacle: silent.text.clone() },
        },
        Convergence::Converging { obstacle } => {
            // An update has its own deadline for the health check, and may tolerate failed slots.
            let is_updating = matches!(facts.summary.update, Convergence::Converging { .. });
            let never_healthy = if is_updating { None } else { readiness.never_healthy.as_ref() };
            let overdue = readiness.without_certificate.iter().chain(never_healthy).find(|delay| delay.is_overdue);
            overdue.map_or(Convergence::Converging { obstacle }, failed)
        }
        other => other,
    }
}

/// Judges a service first by its update, if `goal` cares about that, and then by the counts of its tasks.
fn by_counts(goal: &Goal, facts: &ServiceFacts) -> Convergence {
    let summary = &facts.summary;
    let awaits_update = !matches!(goal, Goal::Tasks | Goal::Replaced(_));
    if awaits_update && summary.update != Convergence::Converged {
        return summary.update.clone();
    }
    match (goal, &summary.tasks) {
        (Goal::OwnUpdate(version), _) if was_rolled_back(&summary.service, *version) => {
            Convergence::Failed { reason: "the update was rolled back by another command".to_owned(), task: None }
        }
        (Goal::Replaced(old_tasks), Convergence::Converged) => {
            let is_to_move = |listed: &&TaskSummary| listed.task.is_wanted() && old_tasks.contains(&listed.task.id);
            match facts.tasks.iter().filter(is_to_move).count() {
                0 => Convergence::Converged,
                count => Convergence::Converging { obstacle: format!("{count} still to move") },
            }
        }
        (_, Convergence::Converging { .. }) if facts.readiness.routine_exit.is_some() => Convergence::Converged,
        (_, Convergence::Converging { .. }) if !left_unplaced(goal, facts).is_empty() => Convergence::Converged,
        (_, tasks) => tasks.clone(),
    }
}

/// Returns whether a task with the present spec of the service is starting or running.
fn has_started(facts: &ServiceFacts) -> bool {
    let has_started = |listed: &TaskSummary| {
        let task = &listed.task;
        let runs = matches!(task.status.state, TaskState::Starting | TaskState::Running);
        runs && task.is_wanted() && task.spec_version == facts.summary.service.spec_version
    };
    facts.summary.up_to_date > 0 || facts.tasks.iter().any(has_started)
}

/// Returns the replicas that fit on no node, if the service has reached its goal without them.
pub fn left_unplaced<'a>(goal: &Goal, facts: &'a ServiceFacts) -> Vec<&'a TaskSummary> {
    let summary = &facts.summary;
    // A pending task has an error once the scheduler has tried to place it and has found no node.
    let is_unplaced = |listed: &&TaskSummary| scheduler::is_due(&listed.task) && !listed.task.status.error.is_empty();
    let pending = facts.tasks.iter().filter(|listed| listed.task.status.state == TaskState::Pending);
    let unplaced: Vec<_> = pending.filter(is_unplaced).collect();
    let are_all_others_running = summary.up_to_date + unplaced.len() as u64 == summary.desired;
    // The command keeps waiting for replicas that it has added, as `service scale` does.
    if goal.tolerates_unplaced(summary) && are_all_others_running && !are_added_replicas(&summary.service, &unplaced) {
        unplaced
    } else {
        Vec::new()
    }
}

/// Returns whether the `unplaced` tasks include replicas that the last write has added without starting an update.
fn are_added_replicas(service: &Service, unplaced: &[&TaskSummary]) -> bool {
    let has_started_update = service.update_status.is_some();
    if has_started_update {
        return false;
    }
    // The first task of a slot has the sequence number 0.
    let has_new_slot = unplaced.iter().any(|pending| pending.sequence == 0);
    if !has_new_slot {
        return false;
    }
    // A write that has changed nothing may be a repeat of the command that added the replicas.
    if update::was_left_unchanged(service) {
        return true;
    }
    // The mode holds the number of replicas, so a write that has added replicas has changed the mode.
    match &service.previous_spec {
        Some(previous_spec) => previous_spec.mode != service.spec.mode,
        None => true,
    }
}

/// Returns whether the service was rolled back after the write at `version`.
///
/// `Service::spec_version` is the version that the service had just before its spec was last replaced. After a rollback
/// it is therefore at least `version` if the rollback came later than the write.
fn was_rolled_back(service: &Service, version: Revision) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    state == Some(UpdateState::RollbackCompleted) && service.spec_version >= Some(version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::{Comparison, Rules, Services, Target, Verdict};
    use skep_base::types::object::ServiceMode;

    fn facts(tasks: Convergence, readiness: Readiness) -> ServiceFacts {
        let summary = ServiceSummary::new(Service::default(), tasks, Convergence::Converged);
        ServiceFacts { summary, readiness, tasks: Vec::new() }
    }

    #[test]
    fn running_tasks_are_no_success_until_their_route_answers() {
        let check = |unanswered| {
            convergence(&Goal::Tasks, &facts(Convergence::Converged, Readiness { unanswered, ..Readiness::default() }))
        };
        assert_eq!(check(None), Convergence::Converged);
        assert!(matches!(check(Some(Delay::default())), Convergence::Converging { .. }));
        assert!(matches!(check(Some(Delay { is_overdue: true, ..Delay::default() })), Convergence::Failed { .. }));
    }

    #[test]
    fn a_job_that_is_stopped_during_the_wait_has_not_completed() {
        let targets = [Target { service: String::new(), goal: Goal::Tasks, written: None }];
        let mut facts = [facts(Convergence::Converging { obstacle: String::new() }, Readiness::default())];
        facts[0].summary.service.spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        let mut services = Services::new(Rules::UP);
        assert!(matches!(services.judge(0, &targets, &facts, &mut Comparison::default()), Verdict::Waiting { .. }));

        facts[0].summary.tasks = Convergence::Converged;
        facts[0].summary.service.spec.annotations.labels.insert("skep.stopped".to_owned(), "true".to_owned());
        assert!(matches!(services.judge(1, &targets, &facts, &mut Comparison::default()), Verdict::Failed(_)));
    }

    #[test]
    fn a_closed_port_fails_a_change_only_if_it_stays_closed_once_the_tasks_run() {
        let targets = [Target { service: String::new(), goal: Goal::Tasks, written: None }];
        let closed = Readiness { closed_port: Some("in use".to_owned()), ..Readiness::default() };
        let starting = [facts(Convergence::Converging { obstacle: String::new() }, closed.clone())];
        let running = [facts(Convergence::Converged, closed)];
        let served = [facts(Convergence::Converged, Readiness::default())];

        let mut services = Services::new(Rules::UP);
        assert!(matches!(services.judge(0, &targets, &starting, &mut Comparison::default()), Verdict::Waiting { .. }));
        assert!(matches!(
            services.judge(60_000, &targets, &running, &mut Comparison::default()),
            Verdict::Waiting { .. }
        ));
        assert_eq!(services.judge(74_000, &targets, &served, &mut Comparison::default()), Verdict::Good);
        assert!(matches!(
            services.judge(75_000, &targets, &running, &mut Comparison::default()),
            Verdict::Waiting { .. }
        ));
        assert!(matches!(services.judge(90_000, &targets, &running, &mut Comparison::default()), Verdict::Failed(_)));

        let mut services = Services::new(Rules { criterion: Criterion::Tasks, ..Rules::UP });
        assert_eq!(services.judge(0, &targets, &running, &mut Comparison::default()), Verdict::Good);
    }

    #[test]
    fn only_up_gives_up_on_tasks_that_no_node_could_run() {
        let readiness = Readiness { unplaceable: Some("no node".to_owned()), ..Readiness::default() };
        let facts = [facts(Convergence::Converging { obstacle: String::new() }, readiness)];
        let targets = [Target { service: String::new(), goal: Goal::Tasks, written: None }];
        for (criterion, gives_up) in [(Criterion::Site, false), (Criterion::Up, true)] {
            let mut services = Services::new(Rules { criterion, ..Rules::UP });
            assert!(matches!(services.judge(0, &targets, &facts, &mut Comparison::default()), Verdict::Waiting { .. }));
            assert_eq!(
                matches!(services.judge(1000, &targets, &facts, &mut Comparison::default()), Verdict::Failed(_)),
                gives_up
            );
        }
    }
}
