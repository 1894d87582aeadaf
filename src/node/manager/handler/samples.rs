//! Samples this manager's Raft state for the status page, or relays the query to another manager.

use ::raft::eraftpb::{Message, MessageType};

use super::*;
use skep_base::codec::envelope;
use skep_base::types::workload::overview::{MessageCounts, RaftSample};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadQuery};

const EVENTS: usize = 30;

#[derive(Debug, Default)]
pub(super) struct Samples {
    received: BTreeMap<NodeId, MessageCounts>,
    /// The callers that wait for another manager, by the token of the call to it.
    pub relayed: BTreeMap<u64, StreamId>,
}

impl Samples {
    pub fn count(&mut self, from: NodeId, messages: &[Message]) {
        let counts = self.received.entry(from).or_default();
        for message in messages {
            *match message.msg_type {
                MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => &mut counts.vote_request,
                MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => match message.reject {
                    true => &mut counts.vote_refused,
                    false => &mut counts.vote_granted,
                },
                MessageType::MsgAppend => &mut counts.append,
                MessageType::MsgAppendResponse => &mut counts.append_reply,
                MessageType::MsgHeartbeat => &mut counts.heartbeat,
                MessageType::MsgHeartbeatResponse => &mut counts.heartbeat_reply,
                MessageType::MsgSnapshot => &mut counts.snapshot,
                _ => continue,
            } += 1;
        }
    }
}

impl NodeHandler {
    /// Answers with this manager's Raft state, or relays the query if `manager` names another manager.
    pub(super) fn serve_sample(&mut self, request: &Incoming, manager: Option<NodeId>, out: &mut Outbox) {
        let now = monotonic();
        let Some(peer) = manager.filter(|peer| *peer != self.identity.node_id) else {
            let answer = WorkloadAnswer::Raft(Box::new(self.sample(now)));
            return out.answer(request.stream, Bytes::from(envelope::encode_v2(&answer)));
        };
        if !self.links.get(&peer).is_some_and(|link| link.alive) {
            return out.refuse(request.stream, not_connected());
        }
        let token = self.own_token();
        let body = envelope::encode_v2(&WorkloadQuery::Raft { manager: None }).into();
        let deadline_ms = u32::try_from(request.deadline.since(now).as_millis()).unwrap_or(u32::MAX).max(1);
        self.samples.relayed.insert(token, request.stream);
        let to = Target::Node(peer);
        let call = Call::Query;
        out.commands.push(Command::Call { token, to, call, deadline_ms, forwarded: None, body });
    }

    fn sample(&mut self, now: Instant) -> RaftSample {
        let report = self.report();
        let mut events = self.raft.events(now);
        self.samples.received.retain(|node, _| report.members.iter().any(|member| member.node_id == *node));
        RaftSample {
            node_id: self.identity.node_id,
            report,
            links: self.links.values().cloned().collect(),
            received: self.samples.received.iter().map(|(node, counts)| (*node, *counts)).collect(),
            events: events.split_off(events.len().saturating_sub(EVENTS)),
        }
    }
}

/// Passes on another manager's answer.
pub(super) fn relay(caller: StreamId, reply: Reply, out: &mut Outbox) {
    match reply {
        Reply::Answer { body, .. } => out.answer(caller, body),
        Reply::Refused(status) => out.refuse(caller, status),
        Reply::Lost { .. } => out.refuse(caller, not_connected()),
    }
}

fn not_connected() -> Status {
    Status::new(Code::Unavailable, "there is no connection to that manager")
}
