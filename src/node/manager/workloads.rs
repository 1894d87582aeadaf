//! Serves the calls of envelope version 2 (services and tasks) for the `Requests` state machine.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::leader::LeaderHandle;
use super::monitor::Monitor;
use super::router::Feed;
use super::streams::Rendezvous;
use crate::common::task_host::TaskHost;
use skep_base::codec::envelope;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::access::Principal;
use skep_base::types::api::Call;
use skep_base::types::founding::{LogDefect, MENDING_LEVEL};
use skep_base::types::map::{self, MapWrite};
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::wire::{
    MapRead, NodeCall, NodeReport, WorkloadAnswer, WorkloadQuery, WorkloadRead, WorkloadWrite, WorkloadWriteRequest,
};
use skep_base::types::{ChangeId, Code, NodeId, ObjectId, Outcome, Revision, Status};
use skep_consensus::store::Store;
use skep_manager::control::workload::{attachments, node_requests, rolled_back, task_maps};
use skep_manager::control::{self, Control};
use skep_manager::dispatcher::assignments::Assignments;
use skep_manager::dispatcher::presence::SessionTable;
use skep_manager::dispatcher::status::StatusInbox;
use skep_manager::dispatcher::takeover::Tenure;
use skep_manager::exclusive::Renewals;
use skep_manager::level::PeerLevels;
use skep_manager::volumes::live_on;
use skep_transport::net::handler::{Incoming, StreamId};
use skep_transport::net::requests::{Pull, Step};

/// How often an idle stream checks whether this manager has been without a leader for too long.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Workloads {
    pub levels: PeerLevels,
    pub statuses: StatusInbox,
    pub renewals: Renewals,
    /// Woken when a task status is queued.
    pub controllers: Option<LeaderHandle>,
    pub monitor: Monitor,
    pub rendezvous: Rendezvous,
    /// This manager's own tasks.
    tasks: Option<TaskHost>,
    assignments: SharedAssignments,
}

/// One node's stream of assignments, as the `Requests` state machine holds it.
#[derive(Debug)]
pub struct AssignmentFeed {
    assignments: SharedAssignments,
    stream: StreamId,
    tenure: Option<Tenure>,
}

/// Only the `net` thread locks it. It is shared so that a feed closes its stream when it is dropped.
type SharedAssignments = Arc<Mutex<Assignments<StreamId>>>;

impl Workloads {
    pub fn new(levels: PeerLevels, statuses: StatusInbox, controllers: LeaderHandle, tasks: TaskHost) -> Self {
        Self { levels, statuses, controllers: Some(controllers), tasks: Some(tasks), ..Self::default() }
    }

    /// See [`TaskHost::set_turned_away`].
    pub fn set_turned_away(&self, is_turned_away: bool) {
        if let Some(tasks) = &self.tasks {
            tasks.set_turned_away(is_turned_away);
        }
    }

    /// See [`TaskHost::stop_tasks_at`].
    pub fn stop_tasks_at(&self, at: Instant) {
        if let Some(tasks) = &self.tasks {
            tasks.stop_tasks_at(at);
        }
    }

    pub fn assignments(&self) -> MutexGuard<'_, Assignments<StreamId>> {
        lock(&self.assignments)
    }

    /// As [`Responder::decide`](skep_transport::net::requests::Responder::decide). Returns [`Step::Elsewhere`] for
    /// queries and task logs, which the net thread's handler serves.
    pub fn decide(
        &self,
        control: &Control,
        attendance: &SessionTable,
        request: &Incoming,
        by: Principal,
        attempt: u32,
        confirmed: bool,
    ) -> Result<Step<Feed>, Status> {
        let store = control.store();
        let here = control.context.node_id;
        if let Some(refusal) = control.stranger(request, confirmed) {
            return Ok(refusal);
        }
        if control.context.joining() || store.view(|state| state.cluster().is_none()) && confirmed {
            return Err(Status::new(Code::Unavailable, "this manager has not received the swarm's data yet")
                .with_hint("`skep status` shows how far it is"));
        }
        let node =
            || request.caller.node_id().ok_or_else(|| Status::new(Code::PermissionDenied, "this call is for a node"));
        let step_down = |node, change, instance, defect, is_founder: bool| {
            let is_node_heard = node == here || attendance.is_vouched_for(node);
            let mends = is_founder && store.view(|state| state.feature_level()) >= MENDING_LEVEL;
            let request = rolled_back::Request { node, instance, is_node_heard, defect, mends };
            rolled_back::decide(&store.snapshot(), request, control::nodes_attempt_id(change, attempt), wall_ms())
        };
        Ok(match request.call {
            Call::Write => control::workload::decide(&store.snapshot(), &decode(request)?, by, attempt, wall_ms()),
            Call::Query => match decode(request)? {
                WorkloadQuery::Read { stale: false, .. } if !confirmed => Step::Barrier,
                // One lookup costs less than the way to the `queries` thread.
                WorkloadQuery::Read { what: WorkloadRead::MapEntry { map, key }, .. } => {
                    let entry = store.view(|state| skep_manager::maps::read(state, &map, &key));
                    Step::Answer(envelope::encode_v2(&WorkloadAnswer::MapEntry(entry)).into())
                }
                WorkloadQuery::Read { .. }
                | WorkloadQuery::Logs { .. }
                | WorkloadQuery::LogWindow { .. }
                | WorkloadQuery::Raft { .. } => Step::Elsewhere,
            },
            Call::Report => match (node()?, decode(request)?) {
                // An empty status report asks for a lease to start tasks. Confirm leadership first: a deposed leader
                // must not grant one.
                (_, NodeReport::Statuses(statuses)) if statuses.0.is_empty() && !confirmed => Step::Barrier,
                (node, NodeReport::Statuses(statuses)) if statuses.0.is_empty() => {
                    attendance.grant_lease(store, node)?;
                    Step::Answer(Bytes::new())
                }
                (node, NodeReport::Statuses(statuses)) => {
                    store.view(|state| self.statuses.accept(state, here, node, statuses))?;
                    if let Some(controller) = &self.controllers {
                        controller.wake();
                    }
                    Step::Answer(Bytes::new())
                }
                (node, NodeReport::Unattended { instance, failed_tasks }) => {
                    // The shim of a copy says nothing about the node's tasks.
                    if store.view(|state| state.node(node)?.description.instance()) == Some(instance) {
                        attendance.note_shim(node, failed_tasks);
                    }
                    Step::Answer(Bytes::new())
                }
                (node, NodeReport::Duplicate) => {
                    attendance.note_copy(node, &request.addr);
                    Step::Answer(envelope::encode_v2(&()).into())
                }
                (
                    _,
                    NodeReport::Attachment(_)
                    | NodeReport::Leave { .. }
                    | NodeReport::Record { .. }
                    | NodeReport::RolledBack { .. }
                    | NodeReport::Mend { .. }
                    | NodeReport::Permits(_),
                ) if !confirmed => Step::Barrier,
                (node, NodeReport::Permits(tasks)) => {
                    let permits = self.renewals.grant(store, node, &tasks, monotonic().as_nanos() / 1_000_000)?;
                    Step::Answer(envelope::encode_v2(&permits).into())
                }
                (node, NodeReport::WriteMap { task, change, after, write }) => {
                    let request = of_task(change, after, write);
                    control::workload::decide_for_task(&store.snapshot(), &request, (node, task), attempt, wall_ms())
                }
                (node, NodeReport::RolledBack { change, instance }) => {
                    step_down(node, change, instance, LogDefect::GoneBack, false)
                }
                (node, NodeReport::Mend { change, instance, defect }) => {
                    step_down(node, change, instance, defect, true)
                }
                (node, NodeReport::Leave { change }) => {
                    node_requests::decide_leave(&store.snapshot(), node, change, attempt, wall_ms())
                }
                (node, NodeReport::Record { change, record }) => {
                    node_requests::decide_record(&store.snapshot(), node, &record, change, attempt, wall_ms())
                }
                (node, NodeReport::Attachment(attachment)) => {
                    attachments::decide(&store.snapshot(), node, &attachment, attempt, wall_ms())
                }
            },
            Call::Session => {
                let call: NodeCall = decode(request)?;
                if !matches!(call, NodeCall::Routing(_) | NodeCall::ReadMap { .. } | NodeCall::Revision) {
                    attendance.heard(node()?, monotonic());
                }
                match call {
                    NodeCall::Heartbeat => Step::Answer(Bytes::new()),
                    NodeCall::Shutdown { begins } => match &self.tasks {
                        Some(tasks) if node()? == here && !request.forwarded => {
                            Step::Answer(envelope::encode_v2(&tasks.shutdown(begins)).into())
                        }
                        _ => return Err(Status::new(Code::PermissionDenied, "a node can shut down only itself")),
                    },
                    NodeCall::StopBootingAlone => match &self.tasks {
                        Some(tasks) if node()? == here && !request.forwarded => {
                            tasks.stop_booting_alone();
                            Step::Answer(envelope::encode_v2(&()).into())
                        }
                        _ => return Err(Status::new(Code::PermissionDenied, "a node can drop only its own boot memo")),
                    },
                    NodeCall::Logs { .. } => Step::Elsewhere,
                    NodeCall::Revision => Step::Answer(envelope::encode_v2(&store.revision()).into()),
                    NodeCall::ReadMap { stale: false, .. } if !confirmed => Step::Barrier,
                    NodeCall::ReadMap { task, map, what, .. } => read_map(store, node()?, task, &map, what)?,
                    NodeCall::LiveVolumes if !confirmed => Step::Barrier,
                    NodeCall::LiveVolumes => {
                        Step::Answer(envelope::encode_v2(&live_on(&store.snapshot(), node()?)).into())
                    }
                    NodeCall::Usage { request, result } => {
                        self.rendezvous.deliver_usage(request, node()?, result);
                        Step::Answer(Bytes::new())
                    }
                    // Run a ReadIndex round first. A lagging manager would omit a new task from the assignments, and
                    // the node would stop that task.
                    NodeCall::Assignments
                    | NodeCall::AssignmentsOf(_)
                    | NodeCall::Routing(_)
                    | NodeCall::Confirm { .. }
                        if !confirmed =>
                    {
                        Step::Barrier
                    }
                    NodeCall::Confirm { request: number } => {
                        let is_callers = |stream: StreamId| stream.connection == request.stream.connection;
                        self.assignments().confirm(node()?, is_callers, number, store);
                        Step::Answer(Bytes::new())
                    }
                    NodeCall::AssignmentsOf(instance) => {
                        self.open_feed(store, request, node()?, Some(instance), Assignments::open)?
                    }
                    NodeCall::Assignments => self.open_feed(store, request, node()?, None, Assignments::open)?,
                    NodeCall::Routing(instance) => {
                        self.open_feed(store, request, node()?, Some(instance), Assignments::open_routing)?
                    }
                }
            }
            _ => return Err(unreadable("this call has no version 2")),
        })
    }

    /// A worker that was replaced while it was frozen may ask before its session has told it so.
    fn open_feed(
        &self,
        store: &Store,
        request: &Incoming,
        node: NodeId,
        instance: Option<Instance>,
        open: fn(&mut Assignments<StreamId>, StreamId, NodeId, &Store),
    ) -> Result<Step<Feed>, Status> {
        let stream = request.stream;
        let tenure = Tenure::new(&request.caller, instance);
        if let Some(tenure) = &tenure {
            store.view(|state| tenure.check(state))?;
        }
        open(&mut self.assignments(), stream, node, store);
        Ok(Step::Stream(Feed::Assignments(AssignmentFeed { assignments: self.assignments.clone(), stream, tenure })))
    }

    /// Maps the outcome of a write's change to its answer.
    pub fn ended<W>(store: &Store, request: &Incoming, object: Option<ObjectId>, outcome: &Outcome) -> Step<W> {
        match decode(request) {
            _ if request.call == Call::Report => match decode(request) {
                Ok(NodeReport::RolledBack { .. } | NodeReport::Mend { .. }) => Step::Refuse(rolled_back::under_way()),
                Ok(NodeReport::WriteMap { change, after, write, .. }) => {
                    store.view(|state| control::workload::ended(state, &of_task(change, after, write), object, outcome))
                }
                Ok(NodeReport::Leave { .. }) => node_requests::leave_ended(outcome),
                Ok(NodeReport::Record { .. }) => node_requests::record_ended(outcome),
                _ => attachments::ended(outcome),
            },
            Ok(write) => store.view(|state| control::workload::ended(state, &write, object, outcome)),
            Err(status) => Step::Refuse(status),
        }
    }

    /// Takes the managers to disconnect because they do not support the swarm's new feature level.
    pub fn take_outdated_peers(&self, store: &Store) -> Vec<NodeId> {
        self.levels.take_below(|| store.view(|state| state.feature_level()))
    }
}

impl AssignmentFeed {
    pub fn pull(&self, now: Instant, store: &Store, attendance: &SessionTable, room: usize) -> Pull {
        let state = store.snapshot();
        if let Some(status) = attendance.refusal(now).or_else(|| self.tenure?.check(&state).err()) {
            return Pull::End(status);
        }
        lock(&self.assignments)
            .pull(self.stream, &state, room)
            .map_or(Pull::Idle(Some(now + LEADER_CHECK_INTERVAL)), Pull::Part)
    }
}

impl Drop for AssignmentFeed {
    fn drop(&mut self) {
        lock(&self.assignments).close(self.stream);
    }
}

/// Serves a task's read of a map. A listing may take long, so the thread `queries` makes it.
fn read_map(store: &Store, node: NodeId, task: ObjectId, map: &str, what: MapRead) -> Result<Step<Feed>, Status> {
    store.view(|state| task_maps::check_read(state, node, task, map))?;
    Ok(match what {
        MapRead::Entry { key } => {
            let entry = store.view(|state| skep_manager::maps::read(state, map, &key));
            Step::Answer(envelope::encode_v2(&WorkloadAnswer::MapEntry(entry)).into())
        }
        MapRead::Listing { .. } => Step::Elsewhere,
        MapRead::Watch { from } => {
            let watch = control::Watch::begin(store, map::watch_request(Some(map), from))?;
            Step::Stream(Feed::Control(control::Feed::Watch(Box::new(watch))))
        }
    })
}

/// Returns a task's write as that of any client. A task's fence is its permit, and no term.
fn of_task(change: ChangeId, after: Revision, write: MapWrite) -> WorkloadWriteRequest {
    WorkloadWriteRequest { change, after, write: WorkloadWrite::Map(MapWrite { fence: None, ..write }) }
}

pub fn decode<T: DeserializeOwned>(request: &Incoming) -> Result<T, Status> {
    envelope::decode_v2(&request.body).map_err(unreadable)
}

fn unreadable(why: impl std::fmt::Display) -> Status {
    Status::new(Code::InvalidArgument, format!("the request cannot be read: {why}"))
        .with_hint("use the same version of skep on both sides")
}
