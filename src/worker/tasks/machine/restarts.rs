//! Restarts crashed tasks in place while the node has no leader.
//!
//! The swarm replaces a task once it has stored the task's end, so a task whose end was sent must never run again. The end of a
//! task that may be restarted is therefore *withheld* until a leader has answered, which normally takes one round trip. If none
//! answers for [`PATIENCE`], the executor runs the task again under the same id, with the same addresses and ports.
//!
//! To the swarm such a task has never stopped running. Whatever keeps a successor from starting beside a running task therefore
//! also keeps it from starting beside a restarted one, and a restart needs no lease.
//!
//! A task is restarted only if this daemon has seen it alive. That rules out a task that a boot has ended, and one whose end an
//! earlier daemon may have sent. Only the boot memo can vouch for such a task (`boot`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::boot::disconnect_wait;
use super::first_starts::Wait;
use super::{Effect, Entry, Machine};
use crate::executor::{Launch, Restart};
use crate::tasks::attempts::Attempts;
use crate::tasks::launch;
use crate::tasks::shutdown::Shutdown;
use skep_base::sys::time::Instant;
use skep_base::types::object::{PortConfig, Task, TaskState, TaskStatus};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::image::RESTARTS_LABEL;
use skep_base::types::workload::restart::{Directions, Grant, Terms};
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::{ObjectId, Timestamp};

/// What the machine knows of an outage of the managers.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// When the node lost its stream, unless a leader has answered since.
    since: Option<Instant>,
    /// The tasks whose ends are withheld, each with the time of its next look if it waits for one.
    withheld: BTreeMap<ObjectId, Option<Instant>>,
    /// The tasks that a backup on this node has paused.
    pub paused: BTreeSet<ObjectId>,
    /// The tasks that the node may start for the first time, if no leader does.
    pub waiting: BTreeMap<ObjectId, Wait>,
    /// See [`Machine::set_ousted`].
    pub is_ousted: bool,
}

/// The part of an entry that only a task with a grant has.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    /// `None` once the managers have withdrawn it.
    grant: Option<(Box<Task>, Terms)>,
    /// Those of the grant.
    directions: Directions,
    /// When the node has started the task in the leader's place, after a boot or after its wait.
    started_alone_at: Option<Instant>,
    attempts: Attempts,
    crash: Option<Crash>,
    /// `None` during the task's first run.
    run: Option<Run>,
}

/// An end that no manager has been sent.
#[derive(Debug)]
struct Crash {
    /// `None` until the next decision, which knows the time.
    at: Option<Instant>,
    /// The state that the task had reached.
    state: TaskState,
    ports: Vec<PortConfig>,
}

/// A run after the first.
#[derive(Debug)]
struct Run {
    restart: Restart,
    /// The state that the task had reached before. The store may have it, and a stored state never goes back.
    state: TaskState,
    /// The state that this run has reached.
    own_state: TaskState,
    /// The error of a task that is stored as running, and does not serve yet.
    error: String,
    /// The executor may have lost the request.
    must_repeat: bool,
}

impl Outage {
    pub const fn has_begun(&self) -> bool {
        self.since.is_some()
    }

    /// Returns when the node acts by itself, if it has asked for a leader since `asked_at` and gets no answer.
    pub fn patience_ends_at(&self, asked_at: Instant) -> Instant {
        self.since.map_or(asked_at, |since| since.min(asked_at)) + PATIENCE
    }
}

impl Entry {
    pub(super) fn set_grant(&mut self, grant: Option<Grant>) {
        let sent_before = || self.assigned.as_ref()?.task.clone();
        let grant = grant.and_then(|Grant { task, terms }| Some((task.or_else(sent_before)?, terms)));
        if let Some((task, _)) = &grant {
            self.learn(task);
            self.restarts.get_or_insert_default().directions = Directions::of(task);
        }
        if grant.is_some() || self.restarts.is_some() {
            self.restarts.get_or_insert_default().grant = grant;
        }
    }

    /// Returns the task of the grant, with its directions.
    pub(super) fn granted(&self) -> Option<(&Task, &Directions)> {
        let restarts = self.restarts.as_ref()?;
        Some((&*restarts.grant.as_ref()?.0, &restarts.directions))
    }

    pub(super) fn started_alone_at(&self) -> Option<Instant> {
        self.restarts.as_ref()?.started_alone_at
    }

    /// Returns the state of the task's present run, which after a restart is behind the reported one.
    pub(super) fn state_of_run(&self) -> Option<TaskState> {
        let reported = self.status.as_ref()?.state;
        match self.restarts.as_ref().and_then(|restarts| restarts.run.as_ref()) {
            Some(run) if !reported.is_terminal() => Some(run.own_state),
            _ => Some(reported),
        }
    }

    /// Returns the grant with the restarts so far, if the task has started and its end has not been released.
    pub(super) fn grant_for_memo(&self) -> Option<Grant> {
        let (task, terms) = self.restarts.as_ref()?.grant.as_ref()?;
        let may_run = self.may_have_started() && (!self.has_ended() || self.withholds_end());
        may_run.then(|| Grant { task: Some(task.clone()), terms: Terms { restarts: self.restart_count(), ..*terms } })
    }

    /// Returns the grant to keep on the disk. It counts new restarts only if they are limited, because each count costs a write.
    pub(super) fn grant_for_boot(&self) -> Option<Grant> {
        let (task, terms) = self.restarts.as_ref()?.grant.as_ref()?;
        let restarts = if terms.policy.max_attempts > 0 { self.restart_count() } else { terms.restarts };
        Some(Grant { task: Some(task.clone()), terms: Terms { restarts, ..*terms } })
    }

    pub(super) fn withholds_end(&self) -> bool {
        self.restarts.as_ref().is_some_and(|restarts| restarts.crash.is_some())
    }

    /// Whether this daemon has restarted the task.
    pub(super) fn was_restarted(&self) -> bool {
        self.restarts.as_ref().is_some_and(|restarts| restarts.run.is_some())
    }

    pub(super) fn restart_count(&self) -> u64 {
        self.restarts.as_ref().map_or(0, |restarts| restarts.attempts.count())
    }
}

impl Run {
    /// Makes a status of this run continue the life of the task.
    fn translate(&self, reported: &mut DetailedStatus) {
        let status = &mut reported.status;
        if status.state == TaskState::Rejected {
            // A rejected task counts as one that has never run, and never written.
            status.state = TaskState::Failed;
        } else if status.state < self.state {
            status.state = self.state;
            status.ports.clone_from(&self.restart.ports);
            if self.state == TaskState::Running && status.error.is_empty() {
                status.error.clone_from(&self.error);
                reported.details.cause = Some(TaskCause::Restarting);
            }
        }
    }
}

impl Machine {
    /// Says which executors understand [`Launch::restart`].
    pub fn with_restarts(mut self, executors: impl IntoIterator<Item = bool>) -> Self {
        for (executor, can_restart) in self.executors.iter_mut().zip(executors) {
            executor.can_restart = can_restart;
        }
        self
    }

    /// The stream of assignments has ended, or could not be opened.
    pub fn disconnected(&mut self, now: Instant) {
        self.memo.is_outdated |= !self.outage.has_begun();
        self.outage.since.get_or_insert(now);
    }

    /// Asks which of the crashed tasks a backup has paused. They are not restarted until it has ended.
    pub fn note_paused(&mut self, is_paused: impl Fn(ObjectId) -> bool) {
        self.outage.paused = self.outage.withheld.keys().copied().filter(|id| is_paused(*id)).collect();
    }

    /// When [`Self::decide`] may have a task to restart or to resume.
    pub fn next_restart(&self) -> Option<Instant> {
        let first_starts = self.outage.waiting.values().filter_map(|wait| wait.look_at);
        self.outage.withheld.values().flatten().copied().chain(first_starts).chain(self.next_boot_step()).min()
    }

    /// Returns the status of a task that was restarted in place, as the leader would get it.
    pub fn status_after_restart(&self, id: ObjectId) -> Option<DetailedStatus> {
        self.tasks.get(&id).filter(|entry| entry.was_restarted())?.report()
    }

    /// A stop rules out a restart at once, even if the set that it is a part of never becomes complete.
    pub(super) fn withdraw_grant(&mut self, id: ObjectId) {
        self.tasks.entry(id).and_modify(|entry| entry.set_grant(None));
        self.memo.is_outdated = true;
    }

    /// A leader has just answered, so it decides what becomes of the crashed tasks.
    pub(super) fn leader_answered(&mut self) {
        self.outage.since = None;
        for (id, wait) in &mut self.outage.waiting {
            wait.note_answer();
            self.dirty.insert(*id);
        }
        self.release_ends();
    }

    pub(super) fn release_ends(&mut self) {
        for id in std::mem::take(&mut self.outage.withheld).into_keys() {
            if let Some(restarts) = self.tasks.get_mut(&id).and_then(|entry| entry.restarts.as_mut()) {
                restarts.crash = None;
            }
            self.dirty.insert(id);
        }
    }

    pub(super) fn mark_due_restarts(&mut self, now: Instant) {
        let first_starts = self.outage.waiting.iter().map(|(id, wait)| (id, &wait.look_at));
        for (id, look_at) in self.outage.withheld.iter().chain(first_starts) {
            if look_at.is_some_and(|at| at <= now) {
                self.dirty.insert(*id);
            }
        }
    }

    /// Takes a status from the task's executor. `is_listing`: the executor names all its tasks, and may have lost requests.
    pub(super) fn observe_run(&mut self, id: ObjectId, mut reported: DetailedStatus, is_listing: bool) {
        let entry = self.tasks.entry(id).or_default();
        let is_alive = |status: &&TaskStatus| matches!(status.state, TaskState::Starting | TaskState::Running);
        if let Some(restarts) = &mut entry.restarts
            && let Some(before) = entry.status.as_ref().filter(is_alive)
        {
            let mut ports = &before.ports;
            if let Some(run) = &mut restarts.run {
                if is_listing && run.restart.follows(reported.status.state, reported.status.timestamp) {
                    run.must_repeat = true;
                    self.dirty.insert(id);
                    return;
                }
                run.must_repeat = false;
                run.own_state = reported.status.state;
                run.translate(&mut reported);
                ports = &run.restart.ports;
            }
            let has_crashed = matches!(reported.status.state, TaskState::Complete | TaskState::Failed)
                && reported.details.cause != Some(TaskCause::Reboot);
            if has_crashed {
                restarts.crash = Some(Crash { at: None, state: before.state, ports: ports.clone() });
            }
        }
        self.observe(id, reported);
    }

    /// Withholds or releases the end of a crashed task, or restarts it.
    pub(super) fn follow_restart(&mut self, id: ObjectId, now: Instant, now_ms: u64) -> Option<Effect> {
        self.outage.withheld.remove(&id);
        let entry = self.tasks.get_mut(&id)?;
        let restarts = entry.restarts.as_mut()?;
        if let Some((_, terms)) = &restarts.grant {
            restarts.attempts.begin(now, terms);
        }
        if restarts.run.as_ref().is_some_and(|run| run.must_repeat) {
            return self.repeat_restart(id);
        }
        let crashed_at = *restarts.crash.as_mut()?.at.get_or_insert(now);
        let Some((holder, allowed_at)) = self.restart_allowed_at(id, crashed_at) else {
            self.tasks.get_mut(&id)?.restarts.as_mut()?.crash = None;
            return None;
        };
        // The node asks for a leader from the crash on, whatever became of its stream.
        let due_at = allowed_at.max(self.outage.patience_ends_at(crashed_at));
        let look_at = if now < due_at {
            Some(due_at)
        } else if self.may_have_successor(id, crashed_at, now) {
            None
        } else if self.outage.paused.contains(&id) {
            Some(now + PAUSE_POLL)
        } else if self.executors[holder].is_ready() {
            return self.restart(id, holder, now_ms);
        } else {
            // The executor's next report of its readiness brings another look.
            None
        };
        self.outage.withheld.insert(id, look_at);
        self.awaiting_lease.insert(id);
        None
    }

    /// Whether the node has been without a leader for the task's whole `skep.disconnect.wait`. It has asked since `asked_at`.
    pub(super) fn may_have_successor(&self, id: ObjectId, asked_at: Instant, now: Instant) -> bool {
        let granted = self.tasks.get(&id).and_then(Entry::granted);
        let Some(wait) = granted.and_then(|(task, _)| disconnect_wait(task)) else { return false };
        now.since(self.outage.since.unwrap_or(asked_at).min(asked_at)) >= wait
    }

    /// Returns the executor of a task that nothing keeps from being restarted.
    fn restarting_executor(&self, id: ObjectId) -> Option<usize> {
        let entry = self.tasks.get(&id)?;
        let may_run = entry.is_wanted() && !entry.is_told_to_stop && self.shutdown == Shutdown::NotBegun;
        entry.holder.filter(|holder| may_run && self.executors[*holder].can_restart)
    }

    /// Returns the executor of a crashed task, and the time from which its policy allows a restart.
    fn restart_allowed_at(&self, id: ObjectId, crashed_at: Instant) -> Option<(usize, Instant)> {
        let holder = self.restarting_executor(id)?;
        let entry = self.tasks.get(&id)?;
        let restarts = entry.restarts.as_ref()?;
        let (_, terms) = restarts.grant.as_ref()?;
        Some((holder, restarts.attempts.next(terms, entry.status.as_ref()?.state, crashed_at)?))
    }

    /// If the task cannot be prepared, as when one of its secrets was removed, its end is released.
    fn restart(&mut self, id: ObjectId, holder: usize, now_ms: u64) -> Option<Effect> {
        let launch = self.prepare_again(id);
        let entry = self.tasks.get_mut(&id)?;
        let restarts = entry.restarts.as_mut()?;
        let crash = restarts.crash.take()?;
        let launch = launch?;
        let end = entry.status.as_ref()?;
        restarts.attempts.note(&restarts.grant.as_ref()?.1, end.state, crash.at?);
        let why = if end.error.is_empty() { "exited with code 0" } else { &end.error };
        let run = Run {
            restart: Restart { ended_at: end.timestamp, ports: crash.ports },
            state: crash.state,
            own_state: TaskState::Accepted,
            error: format!("restarting in place: {why}"),
            must_repeat: false,
        };
        self.run_again(holder, launch, run, now_ms)
    }

    /// Runs a task that a boot has ended in `state`, or that has waited for its first start. That uses no attempt. The executor may
    /// have no record of the task.
    pub(super) fn start_alone(
        &mut self,
        id: ObjectId,
        executor: usize,
        state: TaskState,
        ports: Vec<PortConfig>,
        now: Instant,
        now_ms: u64,
    ) -> Option<Effect> {
        if self.shutdown != Shutdown::NotBegun || !self.executors[executor].can_restart {
            return None;
        }
        let launch = self.prepare_again(id)?;
        let entry = self.tasks.get_mut(&id)?;
        entry.holder = Some(executor);
        entry.restarts.as_mut()?.started_alone_at = Some(now);
        let ended_at = entry.status.as_ref().map(|end| end.timestamp).unwrap_or_default();
        let error = "restarting in place: the node has booted without a leader".to_owned();
        let restart = Restart { ended_at, ports };
        let run = Run { restart, state, own_state: TaskState::Accepted, error, must_repeat: false };
        self.run_again(executor, launch, run, now_ms)
    }

    fn run_again(&mut self, holder: usize, mut launch: Launch, run: Run, now_ms: u64) -> Option<Effect> {
        let id = launch.task.id;
        let entry = self.tasks.get_mut(&id)?;
        let restarts = entry.restarts.as_mut()?;
        entry.status = None;
        launch.restart = Some(run.restart.clone());
        let status = TaskStatus {
            timestamp: Timestamp(now_ms),
            state: TaskState::Accepted,
            message: "restarting".to_owned(),
            ..TaskStatus::default()
        };
        let mut reported = DetailedStatus::new(status, None);
        run.translate(&mut reported);
        restarts.run = Some(run);
        entry.is_prepared = false;
        self.memo.is_outdated = true;
        self.observe(id, reported);
        Some(Effect::Start(holder, launch.into()))
    }

    /// Asks for the restart again. If that is no longer allowed, a stop makes the executor say how the task has ended.
    fn repeat_restart(&mut self, id: ObjectId) -> Option<Effect> {
        let holder = self.tasks.get(&id)?.holder;
        if holder.is_some_and(|holder| !self.executors[holder].is_ready()) {
            return None;
        }
        let launch = self.restarting_executor(id).and_then(|_| self.prepare_again(id));
        let entry = self.tasks.get_mut(&id)?;
        let run = entry.restarts.as_mut()?.run.as_mut()?;
        run.must_repeat = false;
        match launch {
            Some(launch) => {
                Some(Effect::Start(holder?, Launch { restart: Some(run.restart.clone()), ..launch }.into()))
            }
            None => {
                entry.is_told_to_stop = true;
                Some(Effect::Stop(holder?, id))
            }
        }
    }

    fn prepare_again(&self, id: ObjectId) -> Option<Launch> {
        let (task, _) = self.tasks.get(&id)?.restarts.as_ref()?.grant.as_ref()?;
        let mut task = (**task).clone();
        // With this label the executor takes the node's copy of the image, and waits for no registry.
        task.annotations.labels.entry(RESTARTS_LABEL.to_owned()).or_insert_with(|| "0".to_owned());
        launch::prepare(task, &self.node, &self.files).ok()
    }
}

/// A node restarts nothing until it has had no leader for this long. An election takes far less.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
pub(super) const PAUSE_POLL: Duration = Duration::from_secs(1);
