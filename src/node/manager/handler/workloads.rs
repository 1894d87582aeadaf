//! Passes queries of services and tasks to the `queries` thread, requests for task logs to the task's node, and store
//! events to the streams that send nodes their assignments.

use super::*;
use crate::manager::queries::Question;
use crate::manager::workloads::decode;
use crate::manager::{queries, streams};
use skep_base::types::access::Principal;
use skep_base::types::map::ListRequest;
use skep_base::types::workload::wire::{MapRead, NodeCall, WorkloadQuery, WorkloadRead};
use skep_manager::control::scope;
use skep_manager::logbroker::{self, LogRead};

impl NodeHandler {
    /// Serves a request about services or tasks (envelope version 2) that the `Requests` state machine has left to the
    /// handler.
    pub(super) fn serve_workload(&mut self, request: &Incoming, out: &mut Outbox) {
        let Some(member) = &mut self.member else { return };
        let stream = request.stream;
        let deadline = request.deadline;
        let by = member.requests.service_mut().take_principal(request);
        let effect = match (request.call, request.caller.node_id()) {
            (Call::Session, Some(from)) => match decode(request) {
                // The task may read this map, or the request would have been refused.
                Ok(NodeCall::ReadMap { map, what: MapRead::Listing { prefix }, .. }) => {
                    let keys = ListRequest::Keys { map, prefix, longest_value: u32::MAX };
                    let what = Question::Read(WorkloadRead::MapListing(keys));
                    member.ask_queries(queries::Query { stream, by, what, deadline })
                }
                call => {
                    out.answer(stream, Bytes::new());
                    let Ok(NodeCall::Logs { request, result }) = call else { return };
                    self.logs.node_answered(from, request, result)
                }
            },
            _ => match decode(request) {
                Ok(WorkloadQuery::Read { what, .. }) => {
                    member.ask_queries(queries::Query { stream, by, what: Question::Read(what), deadline })
                }
                Ok(WorkloadQuery::Logs { node, tasks, relayed }) => {
                    self.serve_logs(LogRead { caller: stream, node, tasks, deadline, window: None }, by, relayed)
                }
                Ok(WorkloadQuery::LogWindow { node, tasks, bytes }) => {
                    let window = self.logs.window(bytes as usize);
                    self.serve_logs(LogRead { caller: stream, node, tasks, deadline, window }, by, false)
                }
                Ok(WorkloadQuery::Raft { manager }) => return self.serve_sample(request, manager, out),
                Err(status) => Some(logbroker::Effect::Answer { caller: stream, result: Err(status) }),
            },
        };
        self.carry_out_log_effect(effect, out);
    }

    fn serve_logs(
        &mut self,
        mut read: LogRead<StreamId>,
        by: Principal,
        is_relayed: bool,
    ) -> Option<logbroker::Effect<StreamId>> {
        let member = self.member.as_ref()?;
        match member.store.view(|state| scope::narrow(state, by, |it| it.narrow_logs(state, &mut read.tasks))) {
            // Without a leader this node has no stream of assignments that could carry the read.
            Ok(()) if read.node == self.identity.node_id && self.leadership.leader.is_none() && !is_relayed => {
                let what = Question::OwnLogs(read.tasks);
                member.ask_queries(queries::Query { stream: read.caller, by, what, deadline: read.deadline })
            }
            Ok(()) => self.begin_log_read(read, is_relayed),
            Err(status) => Some(logbroker::Effect::Answer { caller: read.caller, result: Err(status) }),
        }
    }

    /// A read that another manager has relayed is passed to no further manager.
    pub(super) fn begin_log_read(
        &mut self,
        read: LogRead<StreamId>,
        is_relayed: bool,
    ) -> Option<logbroker::Effect<StreamId>> {
        let peers = self.links.values().filter(|link| link.alive && !is_relayed).map(|link| link.node_id).collect();
        let mut assignments = self.member.as_ref()?.requests.service().workloads.assignments();
        self.logs.begin(read, |node, record| assignments.send(node, record), peers)
    }

    pub(super) fn ask_nodes(&self, streams::NodesRequest { records, reply }: streams::NodesRequest) {
        let Some(member) = &self.member else { return };
        let mut assignments = member.requests.service().workloads.assignments();
        let here = records.into_iter().filter(|(node, record)| assignments.send(*node, record)).map(|(node, _)| node);
        let has_leader = self.leadership.leader.is_some();
        let peers = self
            .links
            .values()
            .filter(|link| link.alive)
            .map(|link| (link.node_id, self.met.get(&link.node_id).unwrap_or(&link.addr).clone()));
        // The caller may have timed out.
        let _ = reply.try_send(streams::NodesReply { here: here.collect(), peers: peers.collect(), has_leader });
    }

    /// Handles another manager's reply to a relayed request for task logs.
    pub(super) fn relayed_logs(&mut self, read: u64, reply: Reply, out: &mut Outbox) {
        let result = match reply {
            Reply::Answer { body, .. } => Ok(body),
            Reply::Refused(status) => Err(status),
            Reply::Lost { .. } => Err(logbroker::not_connected()),
        };
        let effect = self.logs.peer_answered(read, result);
        self.carry_out_log_effect(effect, out);
    }

    /// Does the batched work for services and tasks, such as timing out requests for task logs. Must run before the
    /// `Requests` state machine gets `TurnEnded`.
    pub(super) fn end_workload_turn(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(effect) = self.logs.expire(now) {
            self.carry_out_log_effect(Some(effect), out);
        }
        let Some(member) = &mut self.member else { return };
        let workloads = &member.requests.service().workloads;
        out.commands.extend(workloads.take_outdated_peers(&member.store).into_iter().map(Command::Disconnect));
        let mut assignments = workloads.assignments();
        assignments.distribute_events(&member.store);
        let woken = assignments.take_woken(now);
        drop(assignments);
        for stream in woken {
            member.requests.wake(stream);
        }
    }

    pub(super) fn carry_out_log_effect(&mut self, effect: Option<logbroker::Effect<StreamId>>, out: &mut Outbox) {
        match effect {
            Some(logbroker::Effect::Answer { caller, result }) if caller.connection == IN_PROCESS => {
                self.holder_probed(caller, result, out);
            }
            Some(logbroker::Effect::Answer { caller, result: Ok(body) }) => out.answer(caller, body),
            Some(logbroker::Effect::Answer { caller, result: Err(status) }) => out.refuse(caller, status),
            Some(logbroker::Effect::ReadOn(read)) => {
                let effect = self.begin_log_read(read, false);
                self.carry_out_log_effect(effect, out);
            }
            Some(logbroker::Effect::AskPeers { read, peers, query, deadline }) => {
                let deadline_ms = u32::try_from(deadline.since(monotonic()).as_millis()).unwrap_or(u32::MAX).max(1);
                for peer in peers {
                    let token = self.own_token();
                    let to = Target::Node(peer);
                    let body = query.clone();
                    self.relaying.insert(token, read);
                    out.commands.push(Command::Call {
                        token,
                        to,
                        call: Call::Query,
                        deadline_ms,
                        forwarded: None,
                        body,
                    });
                }
            }
            None => {}
        }
    }
}

impl Membership {
    /// Passes a query to the thread `queries`. Returns the refusal if that has no room.
    fn ask_queries(&self, query: queries::Query) -> Option<logbroker::Effect<StreamId>> {
        let caller = self.queries.try_send(query).err()?.0.stream;
        let busy = Status::new(Code::ResourceExhausted, "this manager is busy: too many reads wait");
        Some(logbroker::Effect::Answer { caller, result: Err(busy) })
    }
}
