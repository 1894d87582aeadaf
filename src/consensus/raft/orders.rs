//! Tracks pending administrative requests: membership changes (one at a time), leadership transfers and snapshots.

use std::collections::VecDeque;

use super::{OrderResult, Reply, Token};
use skep_base::sys::time::Instant;
use skep_base::types::member::MemberChange;
use skep_base::types::{Index, NodeId, RaftId, Term};

/// Maximum queued membership changes. Each takes one round of consensus.
const MAX_WAITING: usize = 64;

/// A queued membership change.
#[derive(Clone, Debug)]
pub struct QueuedChange {
    /// The caller's token; `None` for automatic promotions.
    pub token: Option<Token>,
    /// The node whose membership changes.
    pub node_id: NodeId,
    /// The change to make.
    pub kind: QueuedChangeKind,
    /// Remove the member even if quorum would be lost.
    pub force: bool,
}

/// What a membership change does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueuedChangeKind {
    /// Adds a learner at this address.
    Join(String),
    /// Makes a learner a voter.
    Promote(RaftId),
    /// Removes a member.
    Remove,
    /// Removes a member, and marks its node as leaving the swarm.
    Leave,
}

/// A membership change that is in the log but not yet applied.
#[derive(Clone, Debug)]
pub struct Proposed {
    /// The caller's token, if any.
    pub token: Option<Token>,
    /// The entry's index.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
    /// What was proposed.
    pub change: MemberChange,
    /// The node whose membership changes.
    pub node_id: NodeId,
}

/// A leadership transfer in progress.
#[derive(Clone, Debug)]
pub struct Transfer {
    /// The caller's token; `None` if the leader began the transfer itself.
    pub token: Option<Token>,
    /// The target of the transfer.
    pub to: RaftId,
    /// The term in which the transfer began.
    pub term: Term,
    /// When this member stepped down, if it has.
    pub ended: Option<Instant>,
    /// Whether a person has asked for it.
    pub is_chosen: bool,
}

/// The pending administrative requests.
#[derive(Debug, Default)]
pub struct Orders {
    /// Membership changes not yet proposed.
    pub waiting: VecDeque<QueuedChange>,
    /// The membership change that is in the log.
    pub proposed: Option<Proposed>,
    /// The transfer under way.
    pub transfer: Option<Transfer>,
    /// Callers that wait for a snapshot.
    pub snapshots: Vec<Token>,
    /// Address changes in the log.
    pub addresses: Vec<(Index, Term, Token)>,
}

impl Orders {
    /// Queues a membership change. Returns false if the queue is full.
    pub fn want(&mut self, wanted: QueuedChange) -> bool {
        if self.waiting.len() >= MAX_WAITING {
            return false;
        }
        self.waiting.push_back(wanted);
        true
    }

    /// Whether a change for this node is queued or proposed.
    pub fn concerns(&self, node_id: NodeId) -> bool {
        self.waiting.iter().any(|wanted| wanted.node_id == node_id)
            || self.proposed.as_ref().is_some_and(|proposed| proposed.node_id == node_id)
    }

    /// Ends the membership and address changes at a step-down. Queued ones must be retried at the next leader, and
    /// proposed ones may or may not be committed.
    pub fn leadership_ended(&mut self) -> Vec<Reply> {
        let waiting = std::mem::take(&mut self.waiting).into_iter().filter_map(|wanted| wanted.token);
        let proposed = self.proposed.take().and_then(|proposed| proposed.token);
        let addresses = std::mem::take(&mut self.addresses).into_iter().map(|(_, _, token)| token);
        let again = waiting.map(|token| Reply::Order(token, OrderResult::Again));
        let in_log = proposed.into_iter().chain(addresses);
        again.chain(in_log.map(|token| Reply::Order(token, OrderResult::Uncertain))).collect()
    }
}
