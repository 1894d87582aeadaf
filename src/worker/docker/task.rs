//! The life of one task, in steps that may block. `start` has the steps up to the creation of its container.

use std::sync::Arc;
use std::time::Duration;

use super::boot::uptime_ms;
use super::ending::{self, Ending};
use super::engine::{Container, Engine, EngineError};
use super::health::{CheckResult, ContainerHealth, HealthStatus};
use super::probe::{self, Outcome};
use super::pull::Pull;
use super::record::Record;
use super::start::api_inodes;
use super::table::Shared;
use crate::executor::Launch;
use crate::executor::health::{Health, LEFT_RUNNING, WAITING_FOR_HEALTH};
use crate::executor::stop::{
    DEFAULT_DRAIN_LIMIT, DEFAULT_STOP_GRACE_MS, SHORTEST_DRAIN, drain_limit, drain_pause, quiet_at,
};
use crate::linux::cgroup::{Cgroup, KILL_POLL};
use crate::linux::freezer;
use crate::shim::{Answer, Call, ContainerProcess, Reservation};
use skep_base::sys::queue::Latest;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::object::{ContainerStatus, TaskState};
use skep_base::types::workload::details::{TaskCause, TaskError};
use skep_base::types::workload::wording::sentences::{self, FINISHED, STARTED};
use skep_base::types::{NodeId, ObjectId};

pub struct Task {
    pub id: ObjectId,
    pub record: Record,
    /// The container must be inspected before anything else is done.
    pub is_stale: bool,
    /// The engine's last refusal, which was logged.
    pub refusal: String,
    /// The daemon or the engine was away since the container was last seen alive.
    was_unobserved: bool,
    /// This step has not started the container, because the managers have not confirmed the task, or it has no client yet.
    lacks_permit: bool,
    /// Until the container is created.
    pub(super) launch: Option<Arc<Launch>>,
    /// The restart in place that follows the end of this run.
    pub(super) next_run: Option<Box<Launch>>,
    pub(super) pull: Option<Arc<Pull>>,
    pub(super) reservation: Option<Reservation>,
    /// As last inspected.
    container: Container,
    /// The memory cgroup of the container, if this process can see it.
    cgroup: Option<Cgroup>,
    next_kill_poll: Instant,
    health: Option<Health>,
    /// Where the running health check puts its outcome.
    probe: Option<Latest<Outcome>>,
    /// Since when the task is out of the proxy and waits for its connections to close.
    draining_since: Option<Instant>,
    /// When the shim has said that all nodes of its overlays have dropped it.
    dropped_at: Option<Instant>,
    /// When the exit of its container on Podman is reported.
    exit_report_at: Option<Instant>,
}

/// What the task manager wants of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    Run,
    Stop,
    Remove,
}

/// The circumstances of one step.
pub struct Step<'a> {
    pub shared: &'a Arc<Shared>,
    pub engine: Arc<Engine>,
    /// Why the engine does not answer.
    pub outage: Option<String>,
    pub is_hurried: bool,
    pub order: Order,
    /// An event has said that the container was asked to stop.
    pub was_signalled: bool,
}

/// When a task needs its next step. An order or an event brings it forward.
#[derive(Clone, Copy, Debug)]
pub enum Next {
    At(Instant),
    OnChange,
    Deleted,
}

impl Next {
    pub fn after(pause: Duration) -> Self {
        Self::At(monotonic() + pause)
    }
}

impl Task {
    pub fn new(launch: Launch) -> Self {
        let id = launch.task.id;
        let mut record = Record::new(id);
        record.service.clone_from(&launch.task.service_annotations.name);
        record.set_state(TaskState::Accepted, "accepted", "");
        Self { launch: Some(Arc::new(launch)), was_unobserved: false, ..Self::recover(id, record) }
    }

    pub fn recover(id: ObjectId, record: Record) -> Self {
        // A drain that an earlier daemon has not finished begins again.
        let awaits_signal = record.stop_error.is_some() && record.signalled_ms.is_none();
        let is_draining = awaits_signal && record.drain_ms > 0 && record.status.state == TaskState::Running;
        Self {
            id,
            record,
            is_stale: true,
            refusal: String::new(),
            was_unobserved: true,
            lacks_permit: false,
            launch: None,
            next_run: None,
            pull: None,
            reservation: None,
            container: Container::default(),
            cgroup: None,
            next_kill_poll: Instant::default(),
            health: None,
            probe: None,
            draining_since: is_draining.then(monotonic),
            dropped_at: None,
            exit_report_at: None,
        }
    }

    /// A container of this node whose record was lost. It is stopped, because its ports and its health check are unknown.
    pub fn without_record(id: ObjectId, node: NodeId, engine: &Engine, container: String) -> Self {
        let stop_error = Some("its node has lost the record of its container".to_owned());
        let mut record = Record { container, stop_error, stop_grace_ms: DEFAULT_STOP_GRACE_MS, ..Record::new(id) };
        record.node = node;
        record.engine = engine.socket.clone();
        record.set_state(TaskState::Starting, "stopping", "");
        Self::recover(id, record)
    }

    /// Ends a task of an earlier boot. Its container is kept for its log, like that of any ended task.
    ///
    /// A standalone container is left to the engine, whose restart policy may bring it back.
    pub fn end_if_rebooted(&mut self, shared: &Shared) {
        if self.has_ended() || self.record.is_attachment || !shared.boot.is_after(&self.record) {
            return;
        }
        let (state, why) = self.stopped_as().unwrap_or_else(|| (TaskState::Failed, sentences::ended_by_reboot()));
        self.set_exit_code(-1);
        if let Some(health) = &mut self.record.health {
            health.status = HealthStatus::Unhealthy;
        }
        self.record.set_state(state, state.name(), why);
        self.save(shared);
    }

    /// Does what is due. After an error the step is repeated.
    pub fn advance(&mut self, step: &Step<'_>) -> Result<Next, EngineError> {
        self.restart_if_planned(step)?;
        if self.record.status.state < TaskState::Starting {
            if let Some(next) = self.prepare(step)? {
                return Ok(next);
            }
        } else if let Some(outage) = &step.outage {
            self.was_unobserved = true;
            return Err(EngineError::Unreachable(outage.clone()));
        }
        // A container that has exited by itself must not count as stopped because its event is late.
        self.is_stale |= step.order > Order::Run
            && self.record.stop_error.is_none()
            && !self.has_ended()
            && !self.record.is_attachment;
        if std::mem::take(&mut self.is_stale) {
            if self.has_ended() { self.keep_ended(step)? } else { self.observe(step)? }
        }
        if self.has_ended() {
            return self.clean_up(step);
        }
        if std::mem::take(&mut self.lacks_permit) {
            self.is_stale = true;
            return Ok(Next::after(PERMIT_PAUSE));
        }
        if let Some(time) = self.exit_report_at {
            self.is_stale = true;
            return Ok(Next::At(time));
        }
        if self.record.is_attachment {
            return self.follow_attachment(step);
        }
        if step.order > Order::Run {
            self.begin_stop(step, "");
        }
        match self.record.stop_error {
            Some(_) => self.continue_stop(step),
            None => {
                let poll_at = self.poll_memory_kills(step);
                Ok(match (self.check_health(step)?, poll_at) {
                    (Next::At(time), Some(poll_at)) => Next::At(time.min(poll_at)),
                    (Next::OnChange, Some(poll_at)) => Next::At(poll_at),
                    (next, _) => next,
                })
            }
        }
    }

    /// Deletes all that a task which never started has left.
    pub fn undo(&mut self, shared: &Shared, engine: &Engine) -> Result<(), EngineError> {
        self.release(shared, engine)?;
        match self.delete(shared, engine) {
            // The container is found by its labels later.
            Err(EngineError::Refused { .. }) => shared.records.delete(self.id),
            result => result?,
        }
        Ok(())
    }

    /// Sets and reports a status.
    pub(super) fn report(&mut self, step: &Step<'_>, state: TaskState, message: &str, why: impl Into<TaskError>) {
        if self.record.set_state(state, message, why) {
            if state >= TaskState::Starting {
                self.save(step.shared);
            }
            step.shared.publish(self.id, &self.record);
        }
    }

    /// Sets the terminal status, and drops what only a live task needs.
    pub(super) fn end(&mut self, step: &Step<'_>, state: TaskState, why: impl Into<TaskError>) {
        self.launch = None;
        self.pull = None;
        self.probe = None;
        self.record.health_check = None;
        // As in Docker, a container that has ended is unhealthy.
        if let Some(health) = &mut self.record.health {
            health.status = HealthStatus::Unhealthy;
        }
        if std::mem::take(&mut self.record.uses_shim) {
            step.shared.shim.notify(Call::Release(self.id));
        }
        match state {
            TaskState::Complete => self.report(step, state, FINISHED, TaskCause::Finished),
            _ => self.report(step, state, state.name(), why),
        }
    }

    pub fn has_ended(&self) -> bool {
        self.record.status.state.is_terminal()
    }

    /// The last state and the error of a task that is being stopped.
    fn stopped_as(&self) -> Option<(TaskState, TaskError)> {
        let why = self.record.stop()?;
        Some((if why.error.is_empty() { TaskState::Shutdown } else { TaskState::Failed }, why))
    }

    fn set_exit_code(&mut self, exit_code: i32) {
        self.record.status.process =
            Some(ContainerStatus { container_id: self.record.container.clone(), pid: 0, exit_code });
    }

    fn save(&self, shared: &Shared) {
        if let Err(error) = shared.records.save(self.id, &self.record) {
            warn!("cannot write the record of task {}: {error}", self.id);
        }
    }

    /// Inspects the container, and starts it if that is still to do.
    fn observe(&mut self, step: &Step<'_>) -> Result<(), EngineError> {
        if self.record.is_attachment {
            return self.observe_attachment(step);
        }
        let mut found = step.engine.inspect(&self.record.container)?;
        let is_due = self.record.status.state == TaskState::Starting && self.record.stop_error.is_none();
        if is_due && found.as_ref().is_some_and(|it| it.was_never_started() && it.error.is_empty()) {
            if step.order > Order::Run {
                self.end(step, TaskState::Shutdown, "");
                return Ok(());
            }
            let lacks_client = self.record.awaits_client && !step.shared.records.has_client(self.id);
            self.lacks_permit = lacks_client || !step.shared.reporter.await_permit(self.id);
            if self.lacks_permit {
                return Ok(());
            }
            match step.engine.call("POST", &format!("/containers/{}/start", self.record.container), None) {
                Err(EngineError::Refused { message, .. }) => {
                    self.end(step, TaskState::Rejected, format!("cannot start the container: {message}"));
                    return Ok(());
                }
                result => drop(result?),
            }
            found = step.engine.inspect(&self.record.container)?;
        }
        match found {
            Some(it) if it.is_alive() => {
                self.on_alive(step, it);
                if self.record.image_note.is_none() && self.record.status.state == TaskState::Running {
                    self.note_adopted_image(step)?;
                }
            }
            found => {
                if self.find_cause(step, found.as_ref())? {
                    self.on_exit(step, found.as_ref());
                }
            }
        }
        Ok(())
    }

    /// Sets `stop_error` if something outside has ended the container. Returns false if it is too early to tell.
    ///
    /// A program that exits with 0 on a stop signal has not finished its work. If it is not known whether it got one, because
    /// the engine may have restarted, it is safer to run it again.
    fn find_cause(&mut self, step: &Step<'_>, container: Option<&Container>) -> Result<bool, EngineError> {
        if self.record.stop_error.is_some() {
            return Ok(true);
        }
        if step.shared.boot.may_be_after(&self.record) {
            self.record.set_stop(sentences::ended_by_reboot());
            return Ok(true);
        }
        let Some(container) = container.filter(|it| !it.was_never_started()) else { return Ok(true) };
        let now = monotonic();
        if step.engine.is_podman && now < *self.exit_report_at.get_or_insert(now + PODMAN_EXIT_DELAY) {
            return Ok(false);
        }
        if container.exit_code != 0 {
            return Ok(true);
        }
        let ending =
            if step.was_signalled { Ending::Signalled } else { ending::of(&step.engine, &self.record.container)? };
        match ending {
            Ending::Signalled => self.record.set_stop(STOPPED_FROM_OUTSIDE.into()),
            Ending::Forgotten if self.was_unobserved => self.record.set_stop(sentences::ended_without_engine()),
            Ending::Forgotten | Ending::Unprompted => {}
        }
        Ok(true)
    }

    /// Kills the container of an ended task that somebody has started again. It would run beside the task's successor.
    fn keep_ended(&self, step: &Step<'_>) -> Result<(), EngineError> {
        let container = &self.record.container;
        let is_own = !self.record.is_attachment && !container.is_empty() && step.outage.is_none();
        if is_own && step.engine.inspect(container)?.is_some_and(|it| it.is_alive()) {
            warn!("killing the container of task {}, which was started again after the task had ended", self.id);
            step.engine.kill(container, "SIGKILL")?;
        }
        Ok(())
    }

    fn on_alive(&mut self, step: &Step<'_>, container: Container) {
        if self.record.boot_id.is_empty() {
            self.record.boot_id.clone_from(&step.shared.boot.id);
            self.save(step.shared);
        }
        let first_pid = self.record.status.process.as_ref().map_or(0, |process| process.pid);
        if first_pid > 0 && container.pid > 0 && container.pid != first_pid {
            self.begin_stop(step, STOPPED_FROM_OUTSIDE);
        }
        if self.record.status.process.is_none() && self.record.stop_error.is_none() {
            let container_id = container.id.clone();
            self.record.status.process = Some(ContainerStatus { container_id, pid: container.pid, exit_code: 0 });
            match self.record.health_check {
                Some(_) => self.report(step, TaskState::Starting, WAITING_FOR_HEALTH, TaskCause::Waiting),
                None => self.report(step, TaskState::Running, STARTED, ""),
            }
        }
        self.cgroup = Cgroup::of_engine_container(&container.id, container.pid);
        self.container = container;
        self.was_unobserved = false;
        self.exit_report_at = None;
        if self.record.api_inode.is_some_and(|inode| !api_inodes(&step.shared.node).contains(&Some(inode))) {
            self.begin_stop(step, "its Docker socket was lost when the node's shim ended");
        }
    }

    /// `None` if the container is gone.
    fn on_exit(&mut self, step: &Step<'_>, container: Option<&Container>) {
        let exit_code = container.map_or(-1, |container| container.exit_code);
        self.set_exit_code(exit_code);
        let (state, why) = match (self.stopped_as(), container) {
            (Some(stopped), _) => stopped,
            (None, None) => (TaskState::Failed, "its container was removed".into()),
            (None, Some(it)) if it.was_never_started() => {
                (TaskState::Rejected, format!("cannot start the container: {}", it.error).into())
            }
            (None, Some(_)) if exit_code == 0 => (TaskState::Complete, TaskError::default()),
            (None, Some(it)) if it.was_out_of_memory => (TaskState::Failed, sentences::out_of_memory(exit_code)),
            (None, Some(_)) => (TaskState::Failed, format!("non-zero exit ({exit_code})").into()),
        };
        self.end(step, state, why);
    }

    /// Reports new kills for memory in a running container. Returns when to look again.
    fn poll_memory_kills(&mut self, step: &Step<'_>) -> Option<Instant> {
        let cgroup = self.cgroup.as_ref()?;
        let now = monotonic();
        if now >= self.next_kill_poll {
            self.next_kill_poll = now + KILL_POLL;
            let status = &mut self.record.status;
            if status.state == TaskState::Running && status.note_memory_kills(cgroup.memory_kills()) {
                self.save(step.shared);
                step.shared.publish(self.id, &self.record);
            }
        }
        Some(self.next_kill_poll)
    }

    fn check_health(&mut self, step: &Step<'_>) -> Result<Next, EngineError> {
        let Some(check) = self.record.health_check.clone() else { return Ok(Next::OnChange) };
        let now = monotonic();
        let is_running = self.record.status.state == TaskState::Running;
        let health = self.health.get_or_insert_with(|| Health::new(&check, now, is_running));
        let Some(probe) = &self.probe else {
            if now < health.next_probe {
                return Ok(Next::At(health.next_probe));
            }
            if step.shared.freezer().is_paused(self.id) {
                return Ok(Next::after(freezer::PROBE_RETRY));
            }
            self.probe = Some(probe::submit(step, self.id, &self.record, check));
            return Ok(Next::OnChange);
        };
        let Some(outcome) = probe.take() else { return Ok(Next::OnChange) };
        self.probe = None;
        match outcome {
            Outcome::Ran(result) if result.exit_code == 0 => {
                health.on_success(&check, now);
                note_check(step, &mut self.record, result, 0);
                self.report(step, TaskState::Running, STARTED, "");
            }
            Outcome::Ran(CheckResult { start_ms, .. })
                if step.shared.freezer().excuses(Duration::from_millis(wall_ms().saturating_sub(start_ms))) =>
            {
                health.next_probe = now + freezer::PROBE_RETRY;
            }
            Outcome::Ran(result) => {
                health.on_failure(&check, now);
                let failure = probe::summary(&result);
                note_check(step, &mut self.record, result, health.failures());
                if step.engine.is_podman && !is_running {
                    health.next_probe = health.next_probe.max(now + PODMAN_PROBE_PAUSE);
                }
                if health.is_unhealthy(&check) {
                    // A check also fails in a container that has just exited.
                    self.observe(step)?;
                    if !self.has_ended() && self.exit_report_at.is_none() {
                        self.on_unhealthy(step, failure.text());
                    }
                } else if let Some(message) = health.starting_message(now, self.record.message(), &failure) {
                    self.report(step, TaskState::Starting, &message, TaskCause::Waiting);
                }
            }
            Outcome::Unknown => health.next_probe = now + PROBE_RETRY_PAUSE,
        }
        Ok(Next::At(now))
    }

    /// A task that is left running is reported once, because each report is a write to the swarm's log.
    fn on_unhealthy(&mut self, step: &Step<'_>, output: &str) {
        if !self.record.keeps_unhealthy {
            self.begin_stop(step, sentences::unhealthy(output));
        } else if self.record.status.cause() != Some(TaskCause::Unhealthy) {
            self.report(step, self.record.status.state, LEFT_RUNNING, sentences::unhealthy(output));
        }
    }

    /// The error is empty if the stop was requested.
    fn begin_stop(&mut self, step: &Step<'_>, why: impl Into<TaskError>) {
        if self.record.stop_error.is_some() {
            return;
        }
        let why = why.into();
        self.record.set_stop(why.clone());
        if self.record.status.state != TaskState::Running {
            return self.save(step.shared);
        }
        if self.record.drain_ms > 0 {
            self.draining_since = Some(monotonic());
            self.record.uses_shim = true;
            step.shared.shim.notify(Call::Exclude(self.id));
        }
        match why.error.as_str() {
            "" => self.save(step.shared),
            // Takes the task out of the other nodes' balancers.
            _ => self.report(step, TaskState::Running, "stopping", why),
        }
    }

    /// Drains, sends the stop signal, and kills after the grace period. An event tells of the container's end.
    fn continue_stop(&mut self, step: &Step<'_>) -> Result<Next, EngineError> {
        step.shared.thaw(self.id);
        if let Some(time) = self.drain(step) {
            return Ok(Next::At(time));
        }
        if self.record.signalled_ms.is_none() {
            let signal = Some(self.container.stop_signal.as_str()).filter(|signal| !signal.is_empty());
            step.engine.kill(&self.record.container, signal.unwrap_or("SIGTERM"))?;
            self.record.signalled_ms = Some(wall_ms());
        }
        // Also for a record of version 0.1.0, whose grace period begins again.
        if self.record.signalled_uptime_ms.is_none() {
            self.record.signalled_uptime_ms = Some(uptime_ms());
            self.save(step.shared);
        }
        let grace_ms = self.record.stop_grace_ms.min(if step.is_hurried { HURRIED_GRACE_MS } else { u64::MAX });
        let waited_ms = self.record.signalled_uptime_ms.map_or(0, |since_ms| uptime_ms().saturating_sub(since_ms));
        if waited_ms >= grace_ms {
            step.engine.kill(&self.record.container, "SIGKILL")?;
        }
        self.is_stale = true;
        let left = Duration::from_millis(grace_ms.saturating_sub(waited_ms));
        Ok(Next::after(if left.is_zero() { STOP_POLL } else { left.min(STOP_POLL) }))
    }

    /// When to look again; `None` once the task may get its stop signal.
    fn drain(&mut self, step: &Step<'_>) -> Option<Instant> {
        let since = self.draining_since.take()?;
        if step.is_hurried {
            return None;
        }
        let wait = Duration::from_millis(self.record.drain_ms);
        let left = (since + wait).since(monotonic());
        let asks = self.dropped_at.is_none() && left > SHORTEST_DRAIN;
        let is_dropped = if asks { step.shared.networks.is_dropped(self.id, left).ok() } else { None };
        let now = monotonic();
        self.dropped_at = self.dropped_at.or((is_dropped == Some(true)).then_some(now));
        let earliest = quiet_at(since, wait, self.dropped_at);
        let is_requested = self.record.stop_error.as_deref() == Some("");
        let latest = earliest.max(since + drain_limit(self.record.drain_limit_ms, is_requested));
        let patience = latest.since(now).min(DEFAULT_DRAIN_LIMIT);
        let process = ContainerProcess { container_id: self.container.id.clone(), pid: self.container.pid };
        let next = match now {
            _ if now >= latest => return None,
            _ if is_dropped == Some(false) => now + drain_pause(now.since(since)),
            _ if now < earliest => earliest,
            _ => match step.shared.shim.call(Call::CheckDrained(self.id, process), patience) {
                Ok(Answer::Drained(true)) => return None,
                Ok(_) => now + drain_pause(now.since(since)),
                Err(_) => now + patience,
            },
        };
        self.draining_since = Some(since);
        Some(next.min(latest))
    }

    /// The container of a task that has ended is kept for its log, until the task is removed.
    pub(super) fn clean_up(&mut self, step: &Step<'_>) -> Result<Next, EngineError> {
        if let Some(outage) = &step.outage {
            return Err(EngineError::Unreachable(outage.clone()));
        }
        self.release(step.shared, &step.engine)?;
        if step.order != Order::Remove {
            return Ok(Next::OnChange);
        }
        self.delete(step.shared, &step.engine).map(|()| Next::Deleted)
    }

    pub(super) fn release(&mut self, shared: &Shared, engine: &Engine) -> Result<(), EngineError> {
        if !self.record.is_released {
            if std::mem::take(&mut self.record.uses_shim) {
                shared.shim.notify(Call::Release(self.id));
            }
            if !self.record.volume_dirs.is_empty() {
                super::volumes::note_files(shared, std::mem::take(&mut self.record.volume_dirs));
                // A survey counts the directories as in use until the record is saved, and the next step is slow.
                self.save(shared);
            }
            shared.networks.release(engine, &self.record.member)?;
            self.record.is_released = true;
            self.save(shared);
            shared.publish(self.id, &self.record);
        }
        Ok(())
    }

    fn delete(&self, shared: &Shared, engine: &Engine) -> Result<(), EngineError> {
        if !self.record.is_attachment && !self.record.container.is_empty() {
            engine.remove(&self.record.container)?;
        }
        if !self.record.first_container.is_empty() {
            engine.remove(&self.record.first_container)?;
        }
        shared.records.delete(self.id);
        Ok(())
    }
}

/// Makes the result of a health check known to the Docker API.
fn note_check(step: &Step<'_>, record: &mut Record, result: CheckResult, failing_streak: u32) {
    // The record of an earlier version has no results.
    let status = if record.status.state == TaskState::Running { HealthStatus::Healthy } else { HealthStatus::Starting };
    record.health = record.health.take().or_else(|| Some(ContainerHealth::new(record.health_check.clone()?, status)));
    let changed = record.health.as_mut().and_then(|health| health.add(result, failing_streak).then_some(health.status));
    step.shared.publish(record.member.task, record);
    if let Some(status) = changed {
        step.shared.health_events.add(&step.engine, &record.container, status);
    }
}

const STOPPED_FROM_OUTSIDE: &str = "its container was stopped from outside";
/// At a shutdown, systemd signals Podman's containers and this daemon at the same time, and Podman has no event for that. The
/// wait leaves the verdict to the next boot. Podman's `stop` may also come after its `die`.
const PODMAN_EXIT_DELAY: Duration = Duration::from_secs(1);
/// In case the event of a container's end is lost.
const STOP_POLL: Duration = Duration::from_secs(2);
const PROBE_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Podman keeps two processes for five minutes after each exec, so a starting task is probed less often there.
const PODMAN_PROBE_PAUSE: Duration = Duration::from_secs(1);
const HURRIED_GRACE_MS: u64 = 3000;
const PERMIT_PAUSE: Duration = Duration::from_millis(250);
