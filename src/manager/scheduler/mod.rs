//! Gives pending tasks to nodes.
//!
//! A task is placed once it is meant to run. Of the nodes that pass all filters (`filter`) the scheduler takes the one that
//! spreads the service best (`spread`). A task that fits nowhere says so in its status and is tried again whenever a node
//! changes or a task frees something. Running tasks never move by themselves; `rebalance` plans moves on request.
//!
//! A task that waits for its restart is placed at once, if it stays on the node of the task before it. That node can then start it
//! without a leader.
//!
//! Invariants: a task holds its reservations and host ports from its assignment until it has ended (`load`); the sums never
//! exceed what the node has when the task is assigned; the stored reason has no counts, so a settled swarm writes nothing.

use std::collections::BTreeSet;

use crate::backup::standby;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::https::mounted;
use crate::records;
use crate::traffic;
use crate::volumes::presence::{self, MountPoints};
use crate::volumes::search::Search;
use crate::volumes::{self, Inquiries, Learner, Surveys, Ties, affinity};
use skep_base::types::object::{
    Availability, ContainerSpec, GenericResource, NodeState, Service, Task, TaskState, TaskStatus,
};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::restart::restart_node;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX};
use skep_base::types::workload::wording::sentences::NEEDS_STOP_FIRST;
use skep_base::types::{NodeId, ObjectId, Revision, Selector, Timestamp};
use skep_consensus::store::State;

mod awaited;
mod filter;
mod held;
mod load;
pub mod rebalance;
pub mod spares;
mod spread;

pub use filter::{Needs, Obstacle};
use held::HeldRoom;
pub use held::{is_updating, room_holder};
use load::has_failed;
pub use load::{Loads, NodeLoad, holds_resources, host_ports};
use spread::{Placer, place_on, place_quickly};

/// The label of a task that names the node which the scheduler takes if it can.
pub const PREFERRED_NODE_LABEL: &str = "skep.preferred-node";

/// The controller.
#[derive(Debug, Default)]
pub struct Scheduler {
    loads: Loads,
    held: HeldRoom,
    /// The tasks that wait for a node and have not been tried.
    untried: BTreeSet<(Group, ObjectId)>,
    /// The others. A further task of their group is no reason to try them again.
    tried: BTreeSet<(Group, ObjectId)>,
    dirty: Dirty<Group>,
    /// Failed tasks that `loads` does not count yet.
    failed: BTreeSet<ObjectId>,
    /// Something was freed, or a node changed.
    retry_all: bool,
    inquiries: Inquiries,
    mount_points: MountPoints,
    learner: Learner,
    standby: Option<Standby>,
}

/// Tasks with one spec: their service and its version.
type Group = (Option<ObjectId>, Option<Revision>);

impl Controller for Scheduler {
    fn rebuild(&mut self, state: &State) {
        *self = Self { inquiries: self.inquiries.emptied(), standby: standby::get(state), ..Self::default() };
    }

    fn found(&mut self, _: &State, tasks: &[&Task]) {
        for task in tasks.iter().copied() {
            self.task_changed(None, Some(task));
        }
    }

    fn found_all(&mut self, state: &State) {
        // A node that is listed before its tasks are counted would move in the list for each of them.
        for node in state.nodes() {
            self.loads.list(node.id, true);
        }
        self.held = HeldRoom::of_state(state, &mut self.loads);
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Task { old, new } => {
                self.retry_all |= old.zip(new).is_some_and(|(old, new)| self.held.task_changed(state, old, new));
                self.task_changed(old, new);
            }
            Changed::Node { old, new } => {
                self.retry_all = true;
                if let Some((old, new)) = old.zip(new) {
                    self.learner.node_changed(old, new);
                }
                if let Some(node) = new.or(old) {
                    self.loads.list(node.id, new.is_some());
                }
            }
            Changed::Record { old, new } => {
                self.retry_all |= new.or(old).is_some_and(|it| it.is::<Claim>() || it.is::<ServiceDefaults>());
                if new.or(old).is_some_and(|it| it.is::<ServiceDefaults>()) {
                    self.learner.swarm_changed(state);
                }
            }
            Changed::Cluster => {
                self.retry_all = true;
                self.learner.swarm_changed(state);
            }
            Changed::Service { old, new } => {
                self.retry_all |= old.is_some_and(|old| self.held.service_changed(old, new));
                self.retry_all |= old.into_iter().chain(new).any(has_local_volume);
            }
            Changed::Network { .. } => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        // Each assignment brings a status, which takes more room in a batch. With batches of one size, the statuses of a large
        // deployment would fall ever further behind, and their nodes repeat all of them each second.
        batch.shorten();
        let now_ms = clock.now_ms();
        if std::mem::take(&mut self.retry_all) {
            self.mount_points.wake_all();
            self.dirty.extend(self.tried.iter().map(|(group, _)| *group));
            self.untried.extend(std::mem::take(&mut self.tried));
        }
        for id in self.inquiries.take_due(now_ms) {
            self.learner.wake(id);
            let Some(task) = state.task(id) else { continue };
            let key = ((task.service_id, task.spec_version), task.id);
            self.mount_points.wake(task.id);
            self.dirty.mark(key.0);
            self.untried.extend(self.tried.take(&key));
        }
        for task in std::mem::take(&mut self.failed).into_iter().filter_map(|id| state.task(id)) {
            self.loads.add_failure(task, clock.entered_ms(task));
        }
        if self.learner.learn(now_ms, state, &mut self.inquiries, batch) {
            return;
        }
        let mut round = Round {
            now_ms,
            wall_ms: clock.wall_ms(),
            state,
            loads: &mut self.loads,
            inquiries: &mut self.inquiries,
            claims: Vec::new(),
            volumes: BTreeSet::new(),
        };
        for claim in self.mount_points.learn(now_ms, state, round.inquiries) {
            for operation in records::put_admitted(state, &claim) {
                batch.push(operation);
            }
            round.volumes.insert(claim.name);
        }
        self.dirty.drain(now_ms, batch, |group, batch| {
            if self.standby.as_ref().is_some_and(|standby| !standby.admits(group.0)) {
                return None;
            }
            let next = || {
                let key = *self.untried.range((group, ObjectId(0))..=(group, ObjectId(u128::MAX))).next()?;
                self.tried.extend(self.untried.take(&key));
                Some(key.1)
            };
            self.held.count_for(group.0, round.loads);
            round.schedule(std::iter::from_fn(next).filter_map(|id| state.task(id)), batch);
            None
        });
        self.held.uncount(round.loads);
        // The events of the change count them again if it commits.
        for (task, node, generic) in round.claims {
            self.loads.claim(node, task, &generic, -1);
        }
    }

    fn retry(&mut self) {
        // The claims of the batch may have turned away tasks of any group.
        self.retry_all = true;
    }

    fn backlog(&self) -> Option<(&'static str, usize)> {
        Some(("scheduler", self.dirty.backlog()))
    }

    fn next_deadline(&self) -> Option<u64> {
        let is_due = self.retry_all && !self.tried.is_empty() || self.mount_points.is_due(self.retry_all);
        let own = if is_due || self.learner.is_due() { Some(0) } else { self.dirty.next_deadline() };
        own.into_iter().chain(self.inquiries.next_deadline()).min()
    }
}

impl Scheduler {
    pub fn new(surveys: Surveys) -> Self {
        Self { inquiries: Inquiries::new(surveys), ..Self::default() }
    }

    fn task_changed(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let group = |task: &Task| (task.service_id, task.spec_version);
        match (old, new) {
            (_, Some(new)) if has_failed(new) && !old.is_some_and(has_failed) => _ = self.failed.insert(new.id),
            (Some(old), None) if !self.failed.remove(&old.id) => self.loads.remove_failure(old),
            _ => {}
        }
        if let Some(old) = old {
            self.loads.count(old, -1);
            let keeps_all = new.is_some_and(|new| holds_resources(new) && new.is_wanted() == old.is_wanted());
            self.retry_all |= traffic::is_awaited(old) && !new.is_some_and(traffic::is_awaited);
            self.retry_all |= mounted::is_waiting(old) && new.is_some_and(|new| !mounted::is_waiting(new));
            // A pending task that did not take what was set aside for it in a batch frees it too.
            self.retry_all |= holds_resources(old) && !keeps_all || is_due(old) && !new.is_some_and(Task::is_wanted);
            if turn(old).is_some() && new.and_then(turn) != turn(old) {
                self.untried.remove(&(group(old), old.id));
                self.tried.remove(&(group(old), old.id));
                self.inquiries.forget(old.id);
            }
        }
        let Some(new) = new else { return };
        self.loads.count(new, 1);
        self.mount_points.task_changed(old, new);
        self.learner.task_changed(old, new);
        if turn(new).is_some() && old.and_then(turn) != turn(new) {
            self.untried.insert((group(new), new.id));
            self.dirty.mark(group(new));
        }
    }
}

/// Whether a task waits for the scheduler and for nothing else.
pub fn is_due(task: &Task) -> bool {
    task.status.state == TaskState::Pending && task.desired_state >= TaskState::Running && task.is_wanted()
}

/// Why the scheduler looks at a task.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// It waits for its restart, and takes no other node than its restart node.
    Early,
    Due,
}

fn turn(task: &Task) -> Option<Turn> {
    if is_due(task) {
        return Some(Turn::Due);
    }
    let is_waiting = task.status.state == TaskState::Pending && task.desired_state == TaskState::Ready;
    (is_waiting && restart_node(task).is_some()).then_some(Turn::Early)
}

pub fn preferred_node(task: &Task) -> Option<NodeId> {
    task.annotations.labels.get(PREFERRED_NODE_LABEL)?.parse().ok()
}

/// The task of the same slot that runs on while `task` starts.
pub fn outgoing<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    // The first task of a slot has no records, and replaces nothing.
    if task.annotations.labels.is_empty() {
        return None;
    }
    slot_tasks(state, task).find(|other| other.id != task.id && other.is_wanted() && holds_resources(other))
}

/// Whether an earlier task has completed the slot of this task of a job, or is about to be reported by a node that is back.
pub fn may_be_needless(state: &State, task: &Task) -> bool {
    let is_up = |id| state.node(id).is_some_and(|node| node.status.state != NodeState::Down);
    let is_awaited = |other: &Task| holds_resources(other) && other.node_id.is_some_and(is_up);
    task.job_iteration.is_some()
        && !task.annotations.labels.is_empty()
        && slot_tasks(state, task).any(|other| other.completes(task.job_iteration) || is_awaited(other))
}

/// All tasks of the slot that `task` is in. A one-off task is in none.
pub fn slot_tasks<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a Task> + use<'a> {
    let service = task.service_id;
    let is_global = task.is_global();
    let has_slot = !task.is_one_off();
    let selector = match task.node_id {
        Some(node) if is_global => Selector::Node(node.into()),
        _ => Selector::Slot(service.unwrap_or_default(), task.slot),
    };
    state.tasks(selector).filter(move |other| has_slot && other.service_id == service && !other.is_one_off())
}

fn has_local_volume(service: &Service) -> bool {
    service.spec.task.container().is_some_and(ContainerSpec::has_local_volume)
}

/// The decisions of one batch.
struct Round<'a, 'l> {
    /// The steady time.
    now_ms: u64,
    wall_ms: u64,
    state: &'a State,
    loads: &'l mut Loads,
    inquiries: &'l mut Inquiries,
    /// What was added to `loads` for assignments that are not committed yet.
    claims: Vec<(&'a Task, NodeId, Vec<GenericResource>)>,
    /// The volumes whose claims the batch writes.
    volumes: BTreeSet<String>,
}

impl<'a> Round<'a, '_> {
    /// Places tasks that have one spec. Takes no more of them than the batch has room for.
    fn schedule(&mut self, mut tasks: impl Iterator<Item = &'a Task>, batch: &mut Batch) {
        let mut shared = None;
        let mut error = None;
        while !batch.is_full()
            && let Some(task) = tasks.next()
        {
            if may_be_needless(self.state, task) {
                self.explain(
                    task,
                    None,
                    "waiting for the task before it",
                    "the task before it may have completed",
                    batch,
                );
                continue;
            }
            if awaited::has_returned_predecessor(self.state, task) {
                self.explain(
                    task,
                    None,
                    "waiting for the task before it",
                    "the task before it may be taken back",
                    batch,
                );
                continue;
            }
            if mounted::is_waiting(task) {
                self.explain(task, None, "waiting for its certificate", "its certificate does not exist yet", batch);
                continue;
            }
            let outgoing = outgoing(self.state, task);
            // The names of volumes may differ from slot to slot.
            let has_volume = task.spec.container().is_some_and(ContainerSpec::has_local_volume)
                || !volumes::claims(self.state, task).is_empty();
            // The one-off tasks of all services are one group.
            let is_special = has_volume || task.is_one_off() || turn(task) == Some(Turn::Early);
            if task.node_id.is_some() || outgoing.is_some() || preferred_node(task).is_some() || is_special {
                self.schedule_alone(task, outgoing, batch);
                shared = None;
                error = None;
                continue;
            }
            let quickly = shared.is_none().then(|| place_quickly(self.state, self.loads, task, self.now_ms)).flatten();
            let placed = quickly.or_else(|| {
                let placer = shared.get_or_insert_with(|| Placer::new(self.state, self.loads, task, self.now_ms));
                placer.place(self.loads, task)
            });
            match placed {
                Some((node, generic)) => self.assign(task, node, generic, batch),
                None => {
                    let error = error.get_or_insert_with(|| self.no_node(task));
                    self.explain(task, None, WAITING, error, batch);
                }
            }
        }
    }

    /// Places a task that has its node already, prefers one, has local volumes, or replaces one which still runs.
    fn schedule_alone(&mut self, task: &'a Task, outgoing: Option<&Task>, batch: &mut Batch) {
        let ties = Ties::of(self.state, task);
        let own = volumes::names(task);
        let claims: Vec<_> = ties.claims.iter().filter(|claim| own.contains(&claim.name)).cloned().collect();
        let Ties { unclaimed, others, .. } = &ties;
        let names: Vec<_> = claims.iter().map(|claim| claim.name.clone()).chain(unclaimed.iter().cloned()).collect();
        let stack = if unclaimed.is_empty() { None } else { affinity::stack_to_join(self.state, task) };
        let follows_other_claims = !others.is_empty() || stack.is_some();
        // The change of those claims gives the task its turn.
        if names.iter().any(|name| self.volumes.contains(name)) || follows_other_claims && !self.volumes.is_empty() {
            return;
        }
        for claim in &claims {
            if let Some(loss) = claim.blocking_loss() {
                let error = format!("{}; {}", loss.describe(&claim.name), loss.hint(&claim.name));
                return self.explain(task, Some(TaskCause::DataInDoubt), "waiting for its data", &error, batch);
            }
        }
        if !self.search_for_data(task, &ties, batch) {
            return;
        }
        outgoing.inspect(|old| self.loads.count_replica(old, -1));
        let early_node = if turn(task) == Some(Turn::Early) { restart_node(task) } else { None };
        // A node on which the service keeps failing gets the task only if no other node is better.
        let sound_node = early_node.filter(|node| !self.loads.of(*node).is_failing(task.service_id, self.now_ms));
        let mut placed = preferred_node(task)
            .or(sound_node)
            .and_then(|node| place_on(self.state, self.loads, task, node))
            .or_else(|| place_on(self.state, self.loads, task, affinity::home_of(self.state, stack?)?))
            .or_else(|| place_quickly(self.state, self.loads, task, self.now_ms))
            .or_else(|| Placer::new(self.state, self.loads, task, self.now_ms).place(self.loads, task));
        if let Some((node, generic)) = placed.take_if(|(node, _)| early_node.is_some_and(|early| early != *node)) {
            self.loads.claim(node, task, &generic, -1);
        }
        let error = if placed.is_none() { self.no_node(task) } else { String::new() };
        outgoing.inspect(|old| self.loads.count_replica(old, 1));
        if let Some((node, generic)) = placed {
            let new = unclaimed.iter().map(|name| volumes::new_claim(self.state, name, node));
            for operation in claims.into_iter().chain(new).flat_map(|claim| records::put_admitted(self.state, &claim)) {
                batch.push(operation);
            }
            let loose = own.iter().filter(|name| !names.contains(name));
            for operation in volumes::writes::require_unclaimed(self.state, task, loose) {
                batch.push(operation);
            }
            self.volumes.extend(names);
            return self.assign(task, node, generic, batch);
        }
        let fits_afterwards = outgoing.is_some_and(|old| {
            // A task that stays with its data cannot move, so a drain has to stop it.
            let node = old.node_id.and_then(|id| self.state.node(id));
            let is_drained = node.is_some_and(|node| node.spec.availability == Availability::Drain);
            let stays = !claims.is_empty() || ties.unpinned.is_some();
            if stays && (is_drained || volumes::other_writer(self.state, task, &claims).is_some()) {
                return true;
            }
            self.loads.count(old, -1);
            let fits = Placer::new(self.state, self.loads, task, self.now_ms).has_candidate();
            self.loads.count(old, 1);
            fits
        });
        let (cause, message) =
            if fits_afterwards { (Some(TaskCause::NeedsStopFirst), NEEDS_STOP_FIRST) } else { (None, WAITING) };
        self.explain(task, cause, message, &error, batch);
    }

    /// Asks the nodes for the task's data, and returns true if the task may be placed now. Returns false while the
    /// nodes are being asked, and if their answers make the task wait or lead to claims, which go into `batch`.
    fn search_for_data(&mut self, task: &Task, ties: &Ties<'_>, batch: &mut Batch) -> bool {
        let search = Search { state: self.state, task, ties };
        let found = match search.question() {
            Ok(None) => return true,
            Ok(Some(question)) => {
                let Some(answers) = self.inquiries.answers(self.now_ms, task.id, question) else { return false };
                let judged = match search.judge(answers) {
                    Ok(claims) if claims.is_empty() => presence::judge(self.state, task, answers),
                    other => other.map_err(|why| TaskCause::DataInDoubt.with_error(why.to_string())),
                };
                judged.inspect_err(|_| self.inquiries.repeat_later(task.id))
            }
            Err(why) => Err(TaskCause::DataInDoubt.with_error(why.to_string())),
        };
        match found {
            Ok(claims) if claims.is_empty() => return true,
            Ok(claims) => {
                for operation in claims.iter().flat_map(|claim| records::put_admitted(self.state, claim)) {
                    batch.push(operation);
                }
                self.volumes.extend(claims.iter().map(|claim| claim.name.trim_start_matches(PLACE_PREFIX).to_owned()));
            }
            Err(why) => self.explain(task, why.cause, "waiting for its data", &why.error, batch),
        }
        false
    }

    fn assign(&mut self, task: &'a Task, node: NodeId, generic_resources: Vec<GenericResource>, batch: &mut Batch) {
        self.claims.push((task, node, generic_resources.clone()));
        batch.edit(task, TaskEdit::Assign { node, generic_resources });
    }

    fn no_node(&self, task: &Task) -> String {
        let needs = Needs::of(self.state, task);
        let obstacles = needs.nodes(self.state).filter_map(|node| needs.obstacle(node, self.loads.of(node.id)));
        let kinds: BTreeSet<&str> = obstacles.map(|obstacle| obstacle.kind()).collect();
        let kinds = kinds.into_iter().collect::<Vec<_>>().join("; ");
        match (needs.ties.claims.first(), &needs.ties.unpinned) {
            (Some(Claim { name, hostname, .. }), _) => {
                let kinds = if kinds.is_empty() { "that node was removed" } else { &kinds };
                format!("no suitable node (volume {name} is pinned to {hostname}; {kinds})")
            }
            (None, Some(volume)) => {
                format!("no suitable node (volume {} is on {}; {kinds})", volume.name, volume.hostname)
            }
            (None, None) => format!("no suitable node ({kinds})"),
        }
    }

    fn explain(&self, task: &Task, cause: Option<TaskCause>, message: &str, error: &str, batch: &mut Batch) {
        // A task that waits for its restart is tried again when that is due.
        if turn(task) == Some(Turn::Early) {
            return;
        }
        if task.status.message != message || task.status.error != error {
            let message = message.to_owned();
            let error = error.to_owned();
            let status = TaskStatus { timestamp: Timestamp(self.wall_ms), message, error, ..task.status.clone() };
            batch.edit(task, DetailedStatus::new(status, cause).into_edit(task));
        }
    }
}

const WAITING: &str = "waiting for a suitable node";
