//! One simulated node: the real task manager's machine, and an executor whose tasks start and stop at once.

use std::collections::BTreeMap;
use std::time::Duration;

use super::dial::Link;
use super::fleet::Counts;
use skep_base::sys::time::{Instant, wall_ms};
use skep_base::template::NodeFields;
use skep_base::types::object::{TaskState, TaskStatus};
use skep_base::types::session::heartbeat_interval;
use skep_base::types::workload::pull::PullState;
use skep_base::types::workload::wire::{Assignment, NodeCall};
use skep_base::types::{Code, ObjectId, Status, Timestamp};
use skep_transport::client::ClientError;
use skep_worker::executor::Reports;
use skep_worker::tasks::{Effect, LeaseRequest, Machine};

#[derive(Debug)]
pub struct SimulatedNode {
    machine: Machine,
    tasks: BTreeMap<ObjectId, Pretended>,
    /// The tasks that are the first in their slot. Only these are made to fail, because a second failure in a slot
    /// would trigger the crash-loop backoff.
    firsts: Vec<ObjectId>,
    pub link: Option<Link>,
    period: Duration,
    heartbeat_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pretended {
    Started,
    /// The managers have recorded the task as running.
    Confirmed,
    Ended,
}

/// Which of a node's sockets can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readable {
    Session,
    Assignments,
    Neither,
}

impl SimulatedNode {
    pub fn new(executor: &str) -> Self {
        let mut machine = Machine::new(NodeFields::default(), vec![executor.to_owned()]);
        machine.reports(0, Reports { readiness: Some(Ok(())), ..Reports::default() });
        let period = Duration::from_secs(5);
        let heartbeat_at = Instant::default();
        Self { machine, tasks: BTreeMap::new(), firsts: Vec::new(), link: None, period, heartbeat_at }
    }

    pub fn connected(&mut self, link: Link) {
        self.machine.connected();
        self.link = Some(link);
    }

    /// Fails one running task from `firsts`. Returns false if there is none.
    pub fn fail_a_task(&mut self, counts: &mut Counts) -> bool {
        let running = self.firsts.iter().copied().find(|id| self.tasks.get(id) == Some(&Pretended::Confirmed));
        running.inspect(|id| self.end(*id, TaskState::Failed, counts)).is_some()
    }

    /// Handles readable sockets and expired timers, and returns the next deadline.
    pub fn serve(&mut self, now: Instant, readable: Readable, counts: &mut Counts) -> Result<Instant, ClientError> {
        let Some(mut link) = self.link.take() else { return Ok(now + self.period) };
        let served = self.exchange(&mut link, now, readable, counts);
        self.link = Some(link);
        served
    }

    fn exchange(
        &mut self,
        link: &mut Link,
        now: Instant,
        readable: Readable,
        counts: &mut Counts,
    ) -> Result<Instant, ClientError> {
        if readable == Readable::Assignments {
            for record in link.assignments.receive()? {
                self.take(record, counts)?;
            }
            if let Some((request, is_granted)) = link.assignments.take_lease_answer() {
                self.machine.lease_answered(request, is_granted);
            }
        }
        // The first round starts and stops tasks, and the second processes their new statuses.
        for _ in 0..2 {
            for effect in self.machine.decide(now, wall_ms()) {
                self.carry_out(effect, counts);
            }
        }
        if readable == Readable::Session || now >= self.heartbeat_at {
            link.session.set_heartbeat(self.period);
            link.session.discard_items(readable == Readable::Session)?;
        }
        if now >= self.heartbeat_at {
            link.assignments.call(&NodeCall::Heartbeat)?;
            self.heartbeat_at = now + heartbeat_interval(self.period);
        }
        match self.machine.take_lease_request(now) {
            Some(LeaseRequest::Grant(request)) => link.assignments.request_lease(request)?,
            Some(LeaseRequest::Confirm(request)) => link.assignments.confirm(request)?,
            None => {}
        }
        while link.assignments.can_report()
            && let Some(statuses) = self.machine.take_report(now)
        {
            link.assignments.report(statuses)?;
        }
        let report_at = if link.assignments.can_report() { self.machine.next_report() } else { None };
        Ok(report_at.into_iter().chain(self.machine.next_lease_request()).fold(self.heartbeat_at, Instant::min))
    }

    fn take(&mut self, record: Assignment, counts: &mut Counts) -> Result<(), ClientError> {
        match &record {
            Assignment::HeartbeatPeriod { period_ms } => self.period = Duration::from_millis((*period_ms).min(5000)),
            Assignment::Task(task) if task.state == TaskState::Running => {
                if let Some(state) = self.tasks.get_mut(&task.id).filter(|state| **state == Pretended::Started) {
                    *state = Pretended::Confirmed;
                    counts.confirmed += 1;
                }
            }
            _ => {}
        }
        let behind = |_| ClientError::Lost(Status::new(Code::Unavailable, "the manager is behind"));
        self.machine.assignment(record).map_err(behind)
    }

    fn carry_out(&mut self, effect: Effect, counts: &mut Counts) {
        match effect {
            Effect::Start(_, launch) => {
                self.tasks.insert(launch.task.id, Pretended::Started);
                self.firsts.extend(launch.task.annotations.labels.is_empty().then_some(launch.task.id));
                counts.started += 1;
                counts.held += 1;
                self.report(launch.task.id, TaskState::Running);
            }
            Effect::Stop(_, id) => self.end(id, TaskState::Shutdown, counts),
            Effect::Remove(_, id) => {
                self.count_end(id, counts);
                counts.held -= usize::from(self.tasks.remove(&id).is_some());
            }
            Effect::Pull(_, key, _) => self.machine.pull_state(key, PullState::Pulled),
            Effect::Permit(..)
            | Effect::Publish(_)
            | Effect::Networks(_)
            | Effect::Peers(_)
            | Effect::RoutePorts(_)
            | Effect::Tunnel(_)
            | Effect::Entry(_)
            | Effect::CancelPull(_) => {}
        }
    }

    fn end(&mut self, id: ObjectId, state: TaskState, counts: &mut Counts) {
        self.count_end(id, counts);
        self.report(id, state);
    }

    fn count_end(&mut self, id: ObjectId, counts: &mut Counts) {
        let before = self.tasks.get_mut(&id).map(|state| std::mem::replace(state, Pretended::Ended));
        counts.confirmed -= usize::from(before == Some(Pretended::Confirmed));
        counts.stopped += usize::from(before.is_some_and(|state| state != Pretended::Ended));
    }

    fn report(&mut self, id: ObjectId, state: TaskState) {
        let timestamp = Timestamp(wall_ms());
        let message = state.name().to_owned();
        let statuses = [(id, TaskStatus { timestamp, state, message, ..TaskStatus::default() }.into())].into();
        self.machine.reports(0, Reports { statuses, ..Reports::default() });
    }
}
