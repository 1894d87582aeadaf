//! The changes that a node requests for itself: to leave the swarm, and to store a record.

use super::super::nodes;
use super::super::write::{Reject, nodes_attempt_id};
use crate::records::requests;
use skep_base::codec::envelope;
use skep_base::types::record::ReportedRecord;
use skep_base::types::{Change, ChangeId, Code, Kind, NodeId, Outcome, Status, Timestamp};
use skep_consensus::store::State;
use skep_transport::net::requests::Step;

/// Decides one attempt of `node`'s request to leave. `state` must have been read after a read barrier.
pub fn decide_leave<W>(state: &State, node: NodeId, change: ChangeId, attempt: u32, now_ms: u64) -> Step<W> {
    let Some(stored) = state.get(Kind::Node, node.into()) else { return Step::Refuse(Status::removed(node)) };
    if state.member_of(node).is_some() {
        let status = Status::new(Code::FailedPrecondition, "this node is changing its role, and is in the Raft group");
        return Step::Refuse(status.with_hint("repeat the command when `skep node ls` shows no phase for it"));
    }
    match nodes::remove(state, stored, true, &[]) {
        Ok(operations) => {
            let id = nodes_attempt_id(change, attempt);
            let after = state.revision();
            Step::Propose(Change { id, after, time: Timestamp(now_ms), term: None, operations })
        }
        Err(Reject::Invalid(status) | Reject::Precondition(status)) => Step::Refuse(status),
    }
}

/// Turns the outcome of the proposed change into the node's answer.
pub fn leave_ended<W>(outcome: &Outcome) -> Step<W> {
    match outcome {
        Outcome::Committed(_) => Step::Answer(envelope::encode_v2(&()).into()),
        Outcome::Refused(_) | Outcome::Forgotten => {
            Step::Refuse(Status::new(Code::Unavailable, "the node was updated at the same time"))
        }
    }
}

/// Decides one attempt of `node`'s report. `state` must have been read after a read barrier.
pub fn decide_record<W>(
    state: &State,
    node: NodeId,
    record: &ReportedRecord,
    change: ChangeId,
    attempt: u32,
    now_ms: u64,
) -> Step<W> {
    if state.node(node).is_none() {
        return Step::Refuse(Status::removed(node));
    }
    match requests::report(state, node, record) {
        Ok(operations) if operations.is_empty() => stored(),
        Ok(operations) => {
            let id = nodes_attempt_id(change, attempt);
            let after = state.revision();
            Step::Propose(Change { id, after, time: Timestamp(now_ms), term: None, operations })
        }
        Err(status) => Step::Refuse(status),
    }
}

/// Turns the outcome of the proposed change into the node's answer. After `Unavailable`, the node reports again.
pub fn record_ended<W>(outcome: &Outcome) -> Step<W> {
    match outcome {
        Outcome::Committed(_) => stored(),
        Outcome::Refused(_) | Outcome::Forgotten => {
            Step::Refuse(Status::new(Code::Unavailable, "the record was written at the same time"))
        }
    }
}

fn stored<W>() -> Step<W> {
    Step::Answer(envelope::encode_v2(&()).into())
}
