//! The order in which tasks start again after a boot: that of `skep.depends-on`.
//!
//! A task that replaces one which ended with its node keeps the desired state `Ready` until the services that it depends on have
//! reached their condition. Without that, a program without a restart policy would start before its database, exit and stay down.
//! So does the run of a scheduled job, which after a boot is often due at once. A node that has no leader orders its own tasks,
//! by what [`all_needed`] has told it.
//!
//! Every wait ends. Its limit counts only while the task has a node to start on, so that it does not pass while the machine is off.
//! A task does not wait for a service that is removed, stopped or given up, nor for one that in turn depends on its own. In place
//! of a job that is done, it waits for what that job depends on.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::{self, Phase};
use super::record::BootWait;
use super::restart;
use super::view::{Entry, Slot, View};
use crate::scheduler::{Needs, NodeLoad, Obstacle};
use crate::settings;
use skep_base::types::duration::short_duration;
use skep_base::types::labels::{DEPENDS_ON, SCHEDULE};
use skep_base::types::object::{RestartCondition, Service, Task, TaskState};
use skep_base::types::session::MISSED;
use skep_base::types::workload::boot_order::{LONGEST_WAIT_MS, PATIENCE_MS, dependency_wait_ms, has_started};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Kind, ObjectId};
use skep_consensus::store::State;

/// What keeps a task from starting.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hold<'a> {
    /// Every node that could run it is away.
    Node,
    Dependency(Dependency<'a>),
}

/// A service that the viewed one has to wait for, or had to a moment ago.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dependency<'a> {
    service: &'a Service,
    condition: Condition,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Started,
    Healthy,
    Completed,
}

/// How far a dependency is. The furthest of its slots counts. Times are steady.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// It needs a node that is down or shut down.
    Away,
    /// If its task has itself waited after the boot, the time is that of the task's last step. Otherwise it is 0.
    Starting {
        stepped_ms: u64,
    },
    /// It waits for its own dependencies.
    Held,
    Reached {
        since_ms: u64,
    },
}

/// The wait that the successor of `last` begins with.
pub(super) fn wait_after(view: &View<'_>, last: &Entry<'_>) -> Option<BootWait> {
    // A loss of power may take the node's record of a task with it.
    let was_lost = !restart::ended_by_itself(last) || last.task.cause() == Some(TaskCause::Unobserved);
    let has_dependencies = view.service.spec.annotations.labels.contains_key(DEPENDS_ON.key);
    // The deadline of an update would run out during the wait.
    (was_lost && has_dependencies && !view.is_monitored(last)).then_some(BootWait::ForDependencies)
}

/// The wait that a slot's first task in a run of a job begins with. Deploys order the jobs that have no schedule.
pub(super) fn wait_of_run(view: &View<'_>) -> Option<BootWait> {
    let labels = &view.service.spec.annotations.labels;
    if !labels.contains_key(DEPENDS_ON.key) || SCHEDULE.of(labels).is_none() {
        return None;
    }
    let is_in_doubt = |dependency: &Dependency<'_>| match dependency.progress {
        Progress::Reached { since_ms } => may_be_off(view, since_ms),
        Progress::Away | Progress::Starting { .. } | Progress::Held => true,
    };
    view.dependencies().iter().any(is_in_doubt).then_some(BootWait::ForDependencies)
}

/// Returns the services that `service` needs, directly or through others, each with whether it must be ready.
pub fn all_needed(state: &State, service: &Service) -> BTreeMap<String, bool> {
    let mut needed = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut unvisited = named_by(state, service);
    while let Some((other, must_be_ready)) = unvisited.pop() {
        if seen.insert((other.id, must_be_ready)) && !leads_to(state, other, service.id) {
            *needed.entry(other.spec.annotations.name.clone()).or_default() |= must_be_ready;
            unvisited.extend(named_by(state, other));
        }
    }
    needed
}

/// What a task that has not been told to start still waits for.
pub(crate) fn hold<'a>(view: &View<'a>, entry: &Entry<'_>) -> Option<Hold<'a>> {
    let wait = entry.record.boot_wait?;
    let dependencies = view.dependencies();
    if dependencies.is_empty() {
        return None;
    }
    if awaits_node(view.state, entry.task) {
        return Some(Hold::Node);
    }
    // A task that waits is written only by the orchestrator, and when it gets its node, so its last update is the beginning of this wait.
    let since_ms = match wait {
        BootWait::ForNode => view.clock.now_ms(),
        BootWait::ForDependencies => view.clock.restarted_ms(view.clock.updated_ms(entry.task)),
    };
    dependencies.iter().find(|dependency| dependency.holds(view, since_ms)).copied().map(Hold::Dependency)
}

/// The services that the viewed one may have to wait for.
pub(super) fn dependencies<'a>(view: &View<'a>) -> Vec<Dependency<'a>> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut unvisited = named_by(view.state, view.service);
    while let Some((service, must_be_ready)) = unvisited.pop() {
        if !seen.insert((service.id, must_be_ready)) || leads_to(view.state, service, view.service.id) {
            continue;
        }
        let other = View::at(&view.clock, view.state, service);
        if other.settings.is_stopped {
            continue;
        }
        let condition = match must_be_ready {
            false => Condition::Started,
            true if service.spec.mode.is_job() => Condition::Completed,
            true => Condition::Healthy,
        };
        match furthest_slot(&other, condition) {
            Some(progress) => found.push(Dependency { service, condition, progress }),
            None => unvisited.extend(named_by(view.state, service)),
        }
    }
    found
}

impl Hold<'_> {
    pub const fn wait(self) -> BootWait {
        match self {
            Self::Node => BootWait::ForNode,
            Self::Dependency(_) => BootWait::ForDependencies,
        }
    }
}

impl Dependency<'_> {
    /// What the waiting task does, as a predicate.
    pub fn text(&self) -> String {
        let goal = match self.condition {
            Condition::Started => "has started",
            Condition::Healthy => "is healthy",
            Condition::Completed => "has completed",
        };
        let name = &self.service.spec.annotations.name;
        let limit = short_duration(self.limit_ms());
        format!("waits until {name} {goal} (depends_on); it starts anyway if that takes more than {limit}")
    }

    fn limit_ms(&self) -> u64 {
        match self.progress {
            Progress::Away | Progress::Reached { .. } => PATIENCE_MS,
            Progress::Starting { .. } => dependency_wait_ms(&self.service.spec.task),
            Progress::Held => LONGEST_WAIT_MS,
        }
    }

    /// Whether a task whose wait began at the steady time `since_ms` must go on waiting.
    fn holds(&self, view: &View<'_>, since_ms: u64) -> bool {
        match self.progress {
            // Such a service loses nothing by an early start, and may be of some use without its dependency.
            Progress::Away if restarts_for_ever(view) => false,
            Progress::Away | Progress::Held => !view.has_passed(since_ms, self.limit_ms()),
            Progress::Starting { stepped_ms } => !view.has_passed(since_ms.max(stepped_ms), self.limit_ms()),
            Progress::Reached { since_ms: reached_ms } => {
                reached_ms <= since_ms && may_be_stale(view, reached_ms, since_ms)
            }
        }
    }
}

/// Whether a task that the store has shown as running since `reached_ms` may have ended in the same boot.
fn may_be_stale(view: &View<'_>, reached_ms: u64, since_ms: u64) -> bool {
    !view.has_passed(since_ms, REPORTS_MS) || !restarts_for_ever(view) && may_be_off(view, reached_ms)
}

/// Whether the node of a task that the store has shown as running since `reached_ms` may be off. After a power cut of all machines,
/// the new leader takes such a node for running until it has missed its heartbeats.
fn may_be_off(view: &View<'_>, reached_ms: u64) -> bool {
    let term_began_ms = view.clock.restarted_ms(0);
    let period_ms = view.state.cluster().map_or(0, |cluster| cluster.spec.heartbeat_period_ms);
    let silence_ms = period_ms.saturating_mul(MISSED.into()).saturating_add(REPORTS_MS).min(PATIENCE_MS);
    reached_ms <= term_began_ms && !view.has_passed(term_began_ms, silence_ms)
}

fn restarts_for_ever(view: &View<'_>) -> bool {
    let policy = settings::restart_policy(&view.service.spec);
    policy.condition != RestartCondition::None && policy.max_attempts == 0
}

/// `None` if the service neither runs nor is going to.
fn furthest_slot(view: &View<'_>, condition: Condition) -> Option<Progress> {
    if SCHEDULE.of(&view.service.spec.annotations.labels).is_some() {
        return None;
    }
    view.slots().values().filter_map(|slot| progress_of(view, slot, condition)).max()
}

fn progress_of(view: &View<'_>, slot: &Slot<'_>, condition: Condition) -> Option<Progress> {
    let is_job = view.service.spec.mode.is_job();
    if !view.is_counted(slot) || is_job && !matches!(jobs::phase(view, slot), Phase::Active(_) | Phase::Unstarted) {
        return None;
    }
    let reached = slot.wanted().find(|entry| has_reached(view, entry.task, condition));
    if let Some(entry) = reached {
        return Some(Progress::Reached { since_ms: view.clock.entered_ms(entry.task) });
    }
    let Some(entry) = slot.wanted().next_back().or(slot.newest()) else {
        return Some(Progress::Starting { stepped_ms: 0 });
    };
    let task = entry.task;
    if !is_job && (!task.is_wanted() || task.status.state.is_terminal()) && restart::successor(view, entry).is_err() {
        return None;
    }
    let is_away = match view.node_of(task) {
        Some(node) => !node.takes_traffic(),
        None => awaits_node(view.state, task),
    };
    if is_away {
        return Some(Progress::Away);
    }
    let stepped_ms = match (entry.record.boot_wait, task.status.state) {
        // The attempts of a crash loop must not prolong the wait.
        (None, _) => 0,
        (Some(BootWait::ForDependencies), _) if task.desired_state == TaskState::Ready => {
            return Some(Progress::Held);
        }
        (Some(_), TaskState::Pending) if task.status.error.is_empty() => view.clock.updated_ms(task),
        (Some(_), _) => view.clock.entered_ms(task),
    };
    Some(Progress::Starting { stepped_ms })
}

fn has_reached(view: &View<'_>, task: &Task, condition: Condition) -> bool {
    // Until its executor is back, a node cannot report which of its tasks the boot has ended.
    let is_watched = view.node_of(task).is_some_and(|node| {
        node.takes_traffic()
            && !node.is_silent()
            && !matches!(node.description.executor(task.spec.executor()), ExecutorState::Unavailable(_))
    });
    is_watched
        && match condition {
            Condition::Started => has_started(&task.spec, task.status.state),
            Condition::Healthy => task.is_serving(),
            Condition::Completed => false,
        }
}

/// Whether no node can take the task now, and one of them may when it is back.
fn awaits_node(state: &State, task: &Task) -> bool {
    let needs = Needs::of(state, task);
    let mut is_any_away = false;
    for node in needs.nodes(state) {
        match needs.obstacle(node, &NodeLoad::default()) {
            None => return false,
            Some(Obstacle::Down { .. } | Obstacle::NotReady | Obstacle::ExecutorUnavailable(_)) => is_any_away = true,
            Some(_) => {}
        }
    }
    is_any_away
}

/// The services of its stack that a service names, each with whether it must be ready.
fn named_by<'a>(state: &'a State, service: &Service) -> Vec<(&'a Service, bool)> {
    let labels = &service.spec.annotations.labels;
    let mut named = Vec::new();
    for (name, must_be_ready) in DEPENDS_ON.of(labels) {
        let other = state.by_name(Kind::Service, &name).and_then(|stored| state.service(stored.object.id()));
        if let Some(other) = other
            && other.spec.annotations.labels.get(STACK_LABEL) == labels.get(STACK_LABEL)
        {
            named.push((other, must_be_ready));
        }
    }
    named
}

/// Whether `from` is the service `to`, or depends on it through any others.
fn leads_to(state: &State, from: &Service, to: ObjectId) -> bool {
    let mut seen = BTreeSet::new();
    let mut unvisited = vec![from];
    while let Some(service) = unvisited.pop() {
        if service.id == to {
            return true;
        }
        if seen.insert(service.id) {
            unvisited.extend(named_by(state, service).into_iter().map(|(other, _)| other));
        }
    }
    false
}

/// A node that is back reports all tasks that its boot has ended within this time.
const REPORTS_MS: u64 = 2000;
