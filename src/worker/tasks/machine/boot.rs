//! Lets a node that boots without a leader run what it ran (guarantee 29).
//!
//! To the swarm such a boot is a partition: it has heard of no end, so it treats the tasks as those of a node that is cut off.
//! The [`BootMemo`] has each task that the node may restart in place, with what the task needs to serve. After a boot the node
//! waits for a set of assignments. If none comes, it follows the memo, and *resumes* each task under its id, after the
//! tasks that it depends on (`order`). A task that was waiting for its restart resumes too (`first_starts`).
//!
//! Only silence lets a task resume. A node that the managers have turned away may have a successor, so it forgets the memo.
//!
//! Invariant: **forget before you acknowledge.** The swarm replaces a task, or touches its volumes, once it has heard of the
//! task's end. So the caller must store what [`Machine::take_boot_memo`] returns before it sends anything to a manager.
//!
//! The memo has no task of another node. Those may have moved since, and their changes would each cost a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Effect, Entry, Machine, order};
use crate::tasks::shutdown::Shutdown;
use skep_base::sys::flaws::{self, Flaw};
use skep_base::sys::time::Instant;
use skep_base::types::labels::DISCONNECT_WAIT;
use skep_base::types::object::{PortConfig, RestartCondition, Task, TaskState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::restart::{Directions, Grant};
use skep_base::types::workload::wire::{AssignedTask, Assignment};
use skep_base::types::workload::wording::sentences;
use skep_base::types::{ObjectId, Timestamp};

/// What a node keeps on its disk, so that it can boot alone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BootMemo {
    /// The boot in which a manager has last sent the node its assignments.
    boot: String,
    tasks: BTreeMap<ObjectId, SavedTask>,
    /// The tasks' secrets, configs, overlays, ports, routes and certificates.
    surroundings: Vec<Assignment>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct SavedTask {
    executor: String,
    /// The state that the task has reached. The store may have it, and a stored state never goes back.
    state: TaskState,
    ports: Vec<PortConfig>,
    grant: Grant,
}

/// The state of a node that boots alone.
#[derive(Debug)]
pub(super) struct Boot {
    /// Identifies the present boot.
    id: String,
    memo: BootMemo,
    /// The caller has yet to take `memo`.
    is_unsaved: bool,
    /// Something has happened that may change `memo`.
    may_have_changed: bool,
    stage: Stage,
    silence: Silence,
    /// See [`Machine::set_turned_away`].
    is_turned_away: bool,
}

#[derive(Debug)]
enum Stage {
    /// The machine has booted, and a leader has until this time to answer.
    Waiting(Instant),
    /// The node follows the memo.
    Alone {
        since: Instant,
        /// The tasks that it has yet to resume.
        pending: BTreeSet<ObjectId>,
        /// When to look at those again, if one waits for a dependency.
        look_at: Option<Instant>,
    },
    /// The managers have turned the node away before it had assignments. Whatever runs has resumed, and must stop.
    TurnedAway,
    /// A manager has sent assignments in this boot.
    Led,
}

/// Whether a shutdown is kept from the managers. They would replace its tasks, which then could not resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Silence {
    /// The tasks have not all stopped yet.
    Open,
    Until(Instant),
    /// The machine has not gone down after all, so the managers must learn that its tasks are gone.
    Over,
}

impl BootMemo {
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub fn has_task(&self, id: ObjectId) -> bool {
        self.tasks.contains_key(&id)
    }
}

#[cfg(test)]
impl BootMemo {
    /// Returns a memo with one task, and a secret with this data.
    pub fn sample(secret: &[u8]) -> Self {
        use skep_base::types::object::Sensitive;
        use skep_base::types::workload::restart::Terms;
        use skep_base::types::workload::wire::AssignedFile;

        let terms = Terms { policy: Default::default(), used_attempts: 0, restarts: 0 };
        let grant = Grant { task: Some(Box::default()), terms };
        let task = SavedTask { executor: "process".to_owned(), state: TaskState::Running, ports: Vec::new(), grant };
        let file = AssignedFile { id: ObjectId(2), data: Sensitive(secret.to_vec()), is_template: false };
        Self { boot: "one".to_owned(), tasks: [(ObjectId(1), task)].into(), surroundings: vec![Assignment::File(file)] }
    }
}

impl Machine {
    /// Makes the node keep a boot memo. `memo` is the stored one, and `boot` identifies the present boot. If the memo is from
    /// another boot, and no set of assignments has come by `resume_at`, its tasks resume.
    pub fn with_boot_memo(mut self, memo: BootMemo, boot: String, resume_at: Instant) -> Self {
        let stage = if memo.is_empty() || memo.boot == boot { Stage::Led } else { Stage::Waiting(resume_at) };
        if memo.boot == boot {
            self.recall_waiting_tasks(&memo);
        }
        let silence = Silence::Open;
        self.boot = Some(Boot {
            id: boot,
            memo,
            is_unsaved: false,
            may_have_changed: false,
            stage,
            silence,
            is_turned_away: false,
        });
        self
    }

    /// Takes the tasks that were waiting for their first start when the last daemon of this boot ended. The shim knows the others.
    fn recall_waiting_tasks(&mut self, memo: &BootMemo) {
        let has_waited = |saved: &SavedTask| {
            let first_start = saved.grant.task.as_deref().and_then(|task| Directions::of(task).first_start);
            saved.state == TaskState::Starting && first_start.is_some()
        };
        if !memo.tasks.values().any(has_waited) {
            return;
        }
        for record in memo.surroundings.iter().filter(|it| matches!(it, Assignment::File(_) | Assignment::Overlay(_))) {
            self.apply(record.clone());
        }
        for (id, saved) in memo.tasks.iter().filter(|(_, saved)| has_waited(saved)) {
            self.apply(Assignment::Task(AssignedTask {
                id: *id,
                executor: saved.executor.clone(),
                desired_state: TaskState::Ready,
                state: TaskState::Assigned,
                timestamp: Timestamp::default(),
                task: None,
            }));
            self.apply(Assignment::Restartable { task: *id, grant: Some(saved.grant.clone()) });
        }
    }

    /// Returns the memo if it has changed. Call it after [`Self::decide`], and store the memo before anything is sent.
    pub fn take_boot_memo(&mut self) -> Option<&BootMemo> {
        let may_have_changed = std::mem::take(&mut self.boot.as_mut()?.may_have_changed);
        let present = (may_have_changed && self.synced.is_some()).then(|| self.present_boot_memo());
        let boot = self.boot.as_mut()?;
        if let Some(present) = present.filter(|present| *present != boot.memo) {
            boot.memo = present;
            boot.is_unsaved = true;
        }
        std::mem::take(&mut boot.is_unsaved).then_some(&boot.memo)
    }

    /// Drops the memo for good, so that no task resumes and a shutdown is announced.
    pub fn stop_booting_alone(&mut self) {
        self.boot = None;
    }

    /// Says whether the managers have turned the node away, and no leader has taken it back. Meanwhile the memo is empty, and
    /// resumed tasks stop. A leader may still come, because the refusal may be that of a mistaken recovery.
    pub fn set_turned_away(&mut self, is_turned_away: bool) {
        let Some(boot) = self.boot.as_mut().filter(|boot| boot.is_turned_away != is_turned_away) else { return };
        boot.is_turned_away = is_turned_away;
        boot.may_have_changed = true;
        if is_turned_away {
            boot.memo = BootMemo::default();
            boot.is_unsaved = true;
            if !matches!(boot.stage, Stage::Led) {
                boot.stage = Stage::TurnedAway;
            }
        }
    }

    /// Says whether the node has been turned away, and without a leader, for so long that all its tasks must stop.
    pub const fn set_ousted(&mut self, is_ousted: bool) {
        self.outage.is_ousted = is_ousted;
    }

    /// Whether the node's tasks may have successors, so that it must start none by itself.
    pub(super) fn is_turned_away(&self) -> bool {
        self.outage.is_ousted || self.boot.as_ref().is_some_and(|boot| boot.is_turned_away)
    }

    /// Stops all tasks of a node that is ousted. After a boot, a refusal alone stops what this or an earlier daemon has resumed.
    pub(super) fn stop_refused_tasks(&mut self, effects: &mut Vec<Effect>) {
        let has_resumed = self.boot.as_ref().is_some_and(|boot| matches!(boot.stage, Stage::TurnedAway));
        if !self.outage.is_ousted && !(has_resumed && self.synced.is_none()) {
            return;
        }
        for (id, entry) in &mut self.tasks {
            let Some(holder) = entry.holder.filter(|holder| self.executors[*holder].is_ready()) else { continue };
            // The mark also rules out the restart of a task that has crashed.
            if !std::mem::replace(&mut entry.is_told_to_stop, true) && !entry.has_ended() {
                entry.is_stopped_for_refusal = true;
                effects.push(Effect::Stop(holder, *id));
            }
        }
    }

    /// Whether the machine has booted with a memo, and has had no assignments since. Any task that runs has then resumed.
    pub fn has_booted_alone(&self) -> bool {
        self.boot.as_ref().is_some_and(|boot| !matches!(boot.stage, Stage::Led))
    }

    /// Returns how many tasks have resumed and still run, while the node has had no assignments since its boot.
    pub fn resumed_tasks(&self) -> usize {
        if self.is_alone() { self.running().count() } else { 0 }
    }

    /// Whether the managers may hear of a shutdown, if there is one.
    pub fn announces_shutdown(&self) -> bool {
        self.boot.as_ref().is_none_or(|boot| boot.silence == Silence::Over)
    }

    /// Whether the node is shutting down, and reports nothing.
    pub(super) fn is_silent(&self) -> bool {
        self.shutdown != Shutdown::NotBegun && !self.announces_shutdown()
    }

    /// Whether the node follows its memo, for lack of assignments.
    pub(super) fn is_alone(&self) -> bool {
        self.boot.as_ref().is_some_and(|boot| matches!(boot.stage, Stage::Alone { .. }))
    }

    pub(super) fn has_yet_to_resume(&self, id: ObjectId) -> bool {
        let Some(Boot { stage: Stage::Alone { pending, .. }, memo, .. }) = &self.boot else { return false };
        // An earlier daemon of this boot may have resumed it.
        let is_alive = self.tasks.get(&id).is_some_and(|entry| entry.holder.is_some() && !entry.has_ended());
        pending.contains(&id) && memo.has_task(id) && !is_alive
    }

    /// When [`Self::advance_boot`] has something to do.
    pub(super) fn next_boot_step(&self) -> Option<Instant> {
        let boot = self.boot.as_ref()?;
        match (&boot.stage, boot.silence) {
            (_, Silence::Until(at)) => Some(at),
            (Stage::Waiting(at), _) if self.shutdown == Shutdown::NotBegun => Some(*at),
            (Stage::Alone { look_at, .. }, _) => *look_at,
            _ => None,
        }
    }

    pub(super) fn note_boot_memo_may_change(&mut self) {
        if let Some(boot) = &mut self.boot {
            boot.may_have_changed = true;
        }
    }

    /// Takes a task out of the memo, even before a set of assignments is complete.
    pub(super) fn forget_for_boot(&mut self, id: ObjectId) {
        if let Some(boot) = &mut self.boot {
            boot.is_unsaved |= boot.memo.tasks.remove(&id).is_some();
        }
    }

    /// Ends the wait after a boot, and the silence of a shutdown, when their times have come.
    pub(super) fn advance_boot(&mut self, now: Instant) {
        let Some(boot) = &mut self.boot else { return };
        match boot.silence {
            Silence::Open if self.shutdown == Shutdown::Done => boot.silence = Silence::Until(now + LONGEST_SILENCE),
            Silence::Until(at) if now >= at => {
                boot.silence = Silence::Over;
                boot.may_have_changed = true;
            }
            _ => {}
        }
        match &mut boot.stage {
            _ if self.synced.is_some() => boot.stage = Stage::Led,
            Stage::Waiting(at) if now >= *at && self.shutdown == Shutdown::NotBegun => {
                let pending = boot.memo.tasks.keys().copied().collect();
                boot.stage = Stage::Alone { since: now, pending, look_at: None };
                let memo = boot.memo.clone();
                self.follow_boot_memo(memo);
            }
            Stage::Alone { pending, look_at, .. } if look_at.is_some_and(|at| at <= now) => {
                *look_at = None;
                self.dirty.extend(pending.iter());
            }
            _ => {}
        }
    }

    /// Resumes a task of the memo, once its executor has said that it does not run, and its dependencies are ready.
    pub(super) fn resume_after_boot(&mut self, id: ObjectId, now: Instant, now_ms: u64) -> Option<Effect> {
        let Boot { stage: Stage::Alone { since, .. }, memo, .. } = self.boot.as_ref()? else { return None };
        let saved = memo.tasks.get(&id)?;
        let entry = self.tasks.get(&id)?;
        let executor = self.executors.iter().position(|executor| executor.name == saved.executor)?;
        if !self.executors[executor].is_ready() || !self.has_yet_to_resume(id) {
            return None;
        }
        let has_finished = entry.status.as_ref().is_some_and(|status| status.state == TaskState::Complete);
        let is_done = has_finished && saved.grant.terms.policy.condition != RestartCondition::Any;
        // The restart policy decides about a crash that this daemon has seen.
        let must_resume = !is_done && !entry.withholds_end();
        let must_wait = must_resume && self.awaits_dependency(id, *since, now);
        let state = saved.state;
        let ports = saved.ports.clone();

        let Stage::Alone { pending, look_at, .. } = &mut self.boot.as_mut()?.stage else { return None };
        if must_wait {
            look_at.get_or_insert(now + order::POLL);
            return None;
        }
        pending.remove(&id);
        if must_resume { self.start_alone(id, executor, state, ports, now, now_ms) } else { None }
    }

    /// Gives its cause to an end that a silent shutdown has brought about. The daemon that knew the cause has not reported it, and
    /// the executor knows only that it was told to stop a task that the swarm still wants.
    pub(super) fn explain_silent_shutdown(&mut self, id: ObjectId) {
        let Some(entry) = self.tasks.get_mut(&id) else { return };
        let desired_state = entry.assigned.as_ref().map(|assigned| assigned.desired_state);
        let is_wanted = matches!(desired_state, Some(TaskState::Ready | TaskState::Running));
        // A leader that takes the node back must see the same after a refusal, because every restart policy replaces such a task.
        let is_unexplained = entry.is_stopped_for_refusal || (self.boot.is_some() && !entry.is_told_to_stop);
        if is_unexplained
            && is_wanted
            && let Some(status) = entry.status.as_mut().filter(|status| status.state == TaskState::Shutdown)
        {
            status.message = sentences::STOPPED_FOR_SHUTDOWN.to_owned();
            entry.details.cause = Some(TaskCause::NodeShutdown);
        }
    }

    fn follow_boot_memo(&mut self, memo: BootMemo) {
        self.memo.begin_following();
        self.records.recall(Certificate::KIND);
        self.ingress_ports_changed = true;
        self.overlays_changed = true;
        for record in memo.surroundings {
            self.apply(record);
        }
        for (id, SavedTask { executor, state, grant, .. }) in memo.tasks {
            let desired_state = TaskState::Running;
            let timestamp = Timestamp::default();
            self.apply(Assignment::Task(AssignedTask { id, executor, desired_state, state, timestamp, task: None }));
            self.apply(Assignment::Restartable { task: id, grant: Some(grant) });
        }
    }

    fn present_boot_memo(&self) -> BootMemo {
        let Some(boot) = self.boot.as_ref().filter(|boot| !boot.is_turned_away) else { return BootMemo::default() };
        let mut tasks = BTreeMap::new();
        for (id, entry) in &self.tasks {
            if let Some(saved) = self.saved_task(entry, boot.memo.tasks.get(id)) {
                tasks.insert(*id, saved);
            }
        }
        if tasks.is_empty() {
            return BootMemo::default();
        }
        BootMemo { boot: boot.id.clone(), surroundings: self.surroundings(&tasks), tasks }
    }

    /// Returns what the memo says of a task, or `None` if the task must not resume. `before` is what the memo has said so far.
    fn saved_task(&self, entry: &Entry, before: Option<&SavedTask>) -> Option<SavedTask> {
        let assigned = entry.assigned.as_ref()?;
        let grant = entry.grant_for_boot()?;
        if !entry.is_wanted() || grant.task.as_deref().is_none_or(|task| disconnect_wait(task).is_some()) {
            return None;
        }
        let executor = assigned.executor.clone();
        match &entry.status {
            Some(status) if matches!(status.state, TaskState::Starting | TaskState::Running) => {
                Some(SavedTask { executor, state: status.state, ports: status.ports.clone(), grant })
            }
            _ if entry.first_start().is_some() && !flaws::has(Flaw::BootMemoOmitsWaitingTask) => {
                Some(SavedTask { executor, state: TaskState::Starting, ports: Vec::new(), grant })
            }
            // This end is about to be reported.
            Some(_) if !entry.withholds_end() && !self.is_silent() => None,
            _ => before.map(|before| SavedTask { grant, ..before.clone() }),
        }
    }

    fn surroundings(&self, tasks: &BTreeMap<ObjectId, SavedTask>) -> Vec<Assignment> {
        let is_saved = |task: ObjectId| tasks.contains_key(&task);
        let mut records = self.file_records(tasks.values().filter_map(|saved| saved.grant.task.as_deref()));
        records.extend(self.overlays.records_of(self.node.id, is_saved));
        for (service, ports) in &self.ingress_ports {
            let mut ports = ports.clone();
            for port in &mut ports {
                port.backends.retain(|backend| is_saved(backend.task));
            }
            records.push(Assignment::IngressPorts { service: *service, ports });
        }
        records.extend(self.https.records_of(is_saved));
        records.extend(self.records.of_kind(Certificate::KIND).map(Assignment::Record));
        // The other nodes may still run, and send their clients here.
        for (node, hosts) in &self.peers {
            records.push(Assignment::Peer { node: *node, hosts: hosts.clone() });
        }
        for (node, ports) in &self.route_ports {
            records.push(Assignment::RoutePorts { node: *node, ports: ports.clone() });
        }
        if !self.protected_ports.is_empty() {
            records.push(Assignment::ProtectedPorts(self.protected_ports.clone()));
        }
        records.push(Assignment::Tunnel { settings: self.tunnel.settings, host: self.tunnel.host.clone() });
        for (node, peer) in &self.tunnel.peers {
            records.push(Assignment::TunnelPeer { node: *node, peer: Some(peer.clone()) });
        }
        records
    }
}

/// Returns the task's `skep.disconnect.wait`, if that is set and finite. Whoever sets such a wait expects that the task has a
/// successor after it, and a node that boots cannot tell how long it was off.
pub(super) fn disconnect_wait(task: &Task) -> Option<Duration> {
    let labels = &task.service_annotations.labels;
    let wait_ms = DISCONNECT_WAIT.of(labels);
    (labels.contains_key(DISCONNECT_WAIT.key) && wait_ms != u64::MAX).then(|| Duration::from_millis(wait_ms))
}

/// systemd stops the daemon right after its tasks. A daemon that lives this much longer belongs to a machine that stays up.
const LONGEST_SILENCE: Duration = Duration::from_secs(60);
