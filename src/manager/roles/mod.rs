//! Brings each node's role to the desired one: promotion, demotion and removal.
//!
//! The node's spec holds the desired role. Its `role` field and the member list hold the actual one. [`Roles`] is a
//! loop of the leader ([`crate::term`]) that closes the gap one step at a time. Each step is complete in itself, so a
//! new leader continues from the stored state alone.
//!
//! | desired | actual | step |
//! |---|---|---|
//! | manager | the role is worker | set the role; the node then gets a certificate and joins on its own |
//! | worker | the node is the leader | transfer leadership to a manager that stays one |
//! | worker | a member of the Raft group | remove the member, if the rest have a reachable majority |
//! | worker | not a member, the role is manager | set the role, and record when its manager certificate expires |
//! | leaving | a member | as for a worker |
//! | leaving | not a member | remove the node and revoke its manager certificate, in one change |
//! | none: the node is gone | a member | remove the member |
//!
//! When a manager leaves on its own, the entry that removes the member also marks the node as leaving, so the last step
//! follows without another request.
//!
//! Members are removed one at a time, so each removal is checked against the result of the previous one. A blocked step
//! is retried every [`RETRY_MS`] and after any change. [`phase`] describes a node's progress, and [`LeaderLoop::notices`]
//! gives the reason why it is blocked, which only the leader knows.
//!
//! Not here: whether a demotion or removal may be requested (`control`), certificates (`ca`), the quorum guard and the
//! order of membership changes (`raft`), and the node's own part (`agent`).

use std::collections::{BTreeMap, BTreeSet};

use crate::term::{Effect, Ended, Event, LeaderLoop};
use skep_base::codec::digest128;
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::object::{IssuanceState, MembershipState, Node};
use skep_base::types::{Change, ChangeId, Kind, Member, MemberRole, NodeId, Object, Operation, Role, Term, Timestamp};
use skep_consensus::store::State;

pub mod founding;
mod phase;
#[cfg(test)]
mod tests;

pub use phase::phase;

/// The delay before a blocked step is retried, as in SwarmKit.
pub const RETRY_MS: u64 = 5000;
/// The delay before retrying a change that was refused because the node was updated concurrently.
const REFUSED_MS: u64 = 500;

/// The leader's loop that reconciles roles. It lives for one Raft term.
#[derive(Debug)]
pub struct Roles {
    term: Term,
    /// The steps in flight and their nodes, by effect token.
    in_flight: BTreeMap<u64, (NodeId, Step)>,
    /// The nodes whose last step failed, with the reason and the time to retry.
    blocked: BTreeMap<NodeId, Blocked>,
    /// The managers to which a leadership transfer was already attempted.
    tried: BTreeSet<NodeId>,
    next_token: u64,
    /// When to reconcile again even if the store has not changed.
    next_pass_ms: Option<u64>,
}

#[derive(Debug)]
struct Blocked {
    until_ms: u64,
    why: String,
}

/// The next step towards a node's desired role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Set the node's actual role.
    SetRole(Role),
    /// Remove the node from the Raft group.
    RemoveMember,
    /// Transfer leadership, because the node to remove from the Raft group is the leader.
    TransferLeadership,
    /// Remove the node from the store.
    RemoveNode,
}

impl Roles {
    /// Creates the loop for the leader of `term`.
    pub const fn new(term: Term) -> Self {
        Self {
            term,
            in_flight: BTreeMap::new(),
            blocked: BTreeMap::new(),
            tried: BTreeSet::new(),
            next_token: 1,
            next_pass_ms: None,
        }
    }

    fn reconcile(&mut self, now_ms: u64, state: &State, here: NodeId, reachable: &[NodeId]) -> Vec<Effect> {
        self.next_pass_ms = None;
        if state.cluster().is_none() {
            // The first manager becomes leader before its own node is in the store.
            return Vec::new();
        }
        let pending = pending(state, here);
        self.blocked.retain(|node, blocked| {
            // Cap the delay, in case the clock was set back.
            blocked.until_ms = blocked.until_ms.min(now_ms.saturating_add(RETRY_MS));
            pending.iter().any(|(pending, _)| pending == node)
        });
        let busy: BTreeSet<NodeId> = self.in_flight.values().map(|(node, _)| *node).collect();
        let free = |roles: &Self, node: &NodeId| {
            !busy.contains(node) && roles.blocked.get(node).is_none_or(|blocked| blocked.until_ms <= now_ms)
        };
        let mut effects = Vec::new();
        let mut is_removing =
            self.in_flight.values().any(|(_, step)| matches!(step, Step::RemoveMember | Step::TransferLeadership));
        for (node_id, step) in &pending {
            if !free(self, node_id) {
                continue;
            }
            match step {
                Step::RemoveMember if !is_removing => {
                    let token = self.begin(*node_id, *step);
                    effects.push(Effect::RemoveMember { token, node_id: *node_id });
                    is_removing = true;
                }
                Step::SetRole(_) | Step::RemoveNode => {
                    let Some(node) = node(state, *node_id) else { continue };
                    let token = self.begin(*node_id, *step);
                    effects.push(Effect::Propose { token, change: self.change(state, now_ms, node, *step) });
                }
                Step::RemoveMember | Step::TransferLeadership => {}
            }
        }
        // Transfer leadership last, because it ends this loop. The next leader continues with the remaining steps.
        if pending.contains(&(here, Step::TransferLeadership)) && !is_removing && free(self, &here) {
            // Prefer an untried manager. One that failed to take over may be lagging, or have a full disk.
            let successor = successor(state, here, reachable, &self.tried).or_else(|| {
                self.tried.clear();
                successor(state, here, reachable, &self.tried)
            });
            match successor {
                Some(to) => {
                    self.tried.insert(to);
                    let token = self.begin(here, Step::TransferLeadership);
                    effects.push(Effect::Transfer { token, to });
                }
                None => self.block(now_ms, here, "no other manager that remains a manager is reachable".to_owned()),
            }
        }
        effects
    }

    fn begin(&mut self, node: NodeId, step: Step) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        self.in_flight.insert(token, (node, step));
        token
    }

    fn change(&self, state: &State, now_ms: u64, node: &Node, step: Step) -> Change {
        let version = node.meta.version;
        let operations = match step {
            Step::RemoveNode => {
                let remove = Operation::Remove { kind: Kind::Node, id: node.id.into(), version: Some(version) };
                let revoke = node.revoked_until().map(|until| Operation::Revoke { node: node.id, until });
                revoke.into_iter().chain([remove]).collect()
            }
            Step::SetRole(role) => {
                let manager_until = node.revoked_until().unwrap_or_default();
                let mut node = Node { role, manager_until, ..node.clone() };
                if role == Role::Manager && manager_until.0 > 0 {
                    // The node was a manager before, and may still hold its old manager certificate. Force it to renew,
                    // because a lagging manager would treat that certificate as a leftover from before the demotion.
                    node.certificate.state = IssuanceState::Rotate;
                }
                vec![Operation::Update(Object::Node(Box::new(node)))]
            }
            Step::RemoveMember | Step::TransferLeadership => Vec::new(),
        };
        // Derive the id from the node's version, so that a retry after an unknown outcome is not applied twice.
        let id = [&node.id.0.to_le_bytes()[..], &version.0.to_le_bytes(), &self.term.0.to_le_bytes()].concat();
        Change {
            id: ChangeId(digest128(&[b"role", &id])),
            after: state.revision(),
            time: Timestamp(now_ms),
            term: None,
            operations,
        }
    }

    fn block(&mut self, now_ms: u64, node: NodeId, why: String) {
        if self.blocked.get(&node).is_none_or(|blocked| blocked.why != why) {
            info!("the role of node {node} cannot be changed yet: {why}");
        }
        self.blocked.insert(node, Blocked { until_ms: now_ms.saturating_add(RETRY_MS), why });
    }

    fn ended(&mut self, now_ms: u64, token: u64, result: Ended) {
        let Some((node, step)) = self.in_flight.remove(&token) else { return };
        // Schedule another pass. The store's update may have arrived before this outcome. The pass for that update then
        // skipped the node, because its step was still in flight. After a refusal, pause first.
        let pause_ms = if matches!(result, Ended::Refused(_)) { REFUSED_MS } else { 0 };
        self.next_pass_ms = Some(now_ms.saturating_add(pause_ms));
        match result {
            Ended::Committed(_) | Ended::Done => {
                self.blocked.remove(&node);
                match step {
                    Step::SetRole(role) => info!("node {node} is a {} now", role.name()),
                    Step::RemoveMember => info!("node {node} is no longer a member of the Raft group"),
                    Step::RemoveNode => info!("node {node} is removed"),
                    Step::TransferLeadership => {}
                }
            }
            // The node was updated concurrently, or the term has ended.
            Ended::Refused(_) => {}
            Ended::Declined(status) => self.block(now_ms, node, status.message),
            Ended::Uncertain => self.block(now_ms, node, "the outcome of the last step is unknown".to_owned()),
        }
    }
}

impl LeaderLoop for Roles {
    fn name(&self) -> &'static str {
        "roles"
    }

    fn concerns(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Node | Kind::Cluster)
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        match event {
            Event::Look { state, here, reachable } => self.reconcile(now_ms, state, here, reachable),
            Event::Outcome { token, result } => {
                self.ended(now_ms, token, result);
                Vec::new()
            }
        }
    }

    fn clock_stepped(&mut self, by_ms: i64) {
        for at_ms in self.blocked.values_mut().map(|blocked| &mut blocked.until_ms).chain(&mut self.next_pass_ms) {
            *at_ms = at_ms.saturating_add_signed(by_ms);
        }
    }

    fn notices(&self, state: &State) -> Vec<String> {
        let notice = |(id, blocked): (&NodeId, &Blocked)| {
            let hostname =
                node(state, *id).map(|node| node.description.hostname.clone()).filter(|name| !name.is_empty());
            let name = hostname.unwrap_or_else(|| id.to_string());
            format!("the role of node {name} cannot be changed yet, trying again: {}", blocked.why)
        };
        self.blocked.iter().map(notice).collect()
    }

    fn next_deadline(&self) -> Option<u64> {
        self.blocked.values().map(|blocked| blocked.until_ms).chain(self.next_pass_ms).min()
    }
}

/// The next step for each node that needs one, in id order. Raft members without a node object come last.
fn pending(state: &State, here: NodeId) -> Vec<(NodeId, Step)> {
    let members: BTreeMap<NodeId, &Member> = state.members().values().map(|member| (member.node_id, member)).collect();
    let out = |node: NodeId| if node == here { Step::TransferLeadership } else { Step::RemoveMember };
    let mut pending = Vec::new();
    for stored in state.iter(Kind::Node) {
        let Object::Node(node) = &stored.object else { continue };
        let leaves = node.spec.membership == MembershipState::Leaving;
        let stays_manager = node.spec.desired_role == Role::Manager && !leaves;
        let step = match (stays_manager, node.role, members.contains_key(&node.id)) {
            (true, Role::Worker, _) => Step::SetRole(Role::Manager),
            (false, Role::Manager, true) if planted(Fault::WorkerWhileMember) => Step::SetRole(Role::Worker),
            (false, _, true) => out(node.id),
            (false, _, false) if leaves => Step::RemoveNode,
            (false, Role::Manager, false) => Step::SetRole(Role::Worker),
            (true, Role::Manager, _) | (false, Role::Worker, false) => continue,
        };
        pending.push((node.id, step));
    }
    let gone = members.keys().filter(|node_id| node(state, **node_id).is_none());
    pending.extend(gone.map(|node_id| (*node_id, out(*node_id))));
    pending
}

/// Chooses the next leader: a reachable voter that will remain a manager and is not in `tried`.
fn successor(state: &State, here: NodeId, reachable: &[NodeId], tried: &BTreeSet<NodeId>) -> Option<NodeId> {
    let stays = |node_id: NodeId| {
        node(state, node_id).is_some_and(|node| {
            node.spec.desired_role == Role::Manager && node.spec.membership != MembershipState::Leaving
        })
    };
    let voters = state.members().values().filter(|member| member.role == MemberRole::Voter);
    let may = |id: &NodeId| *id != here && reachable.contains(id) && !tried.contains(id) && stays(*id);
    voters.map(|member| member.node_id).find(may)
}

fn node(state: &State, node_id: NodeId) -> Option<&Node> {
    match &state.get(Kind::Node, node_id.into())?.object {
        Object::Node(node) => Some(node),
        _ => None,
    }
}
