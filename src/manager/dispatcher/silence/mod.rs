//! Decides which nodes are *silent*: their machine has stopped answering, and they are not down yet.
//!
//! A node that misses its heartbeats may only have a stopped daemon, or a lossy link on which TCP backs off. Its tasks then still
//! serve. So each manager also probes the nodes' kernels (`probes`), and the leader marks a node as silent only if all of this holds:
//!
//! - Its machine has answered the leader's probes before, and has now ignored them for six seconds.
//! - No manager hears its daemon, so the fault is not just on the path to the leader.
//! - Most other machines still answer. Otherwise the leader is probably the one that is cut off.
//!
//! The mark is stored with the node. It is removed when a manager hears the daemon again, or when the node is down. It has no
//! effect on when `presence` declares the node down. Followers probe too, so that a new leader need not begin to count.
//!
//! Not here: the sockets (`node::manager::prober`), and what the mark means for tasks (`orchestrator::early`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::attendance::SessionTable;
use super::presence;
use crate::constraint::host;
use crate::controller::Changed;
use crate::orchestrator::early;
use crate::records;
use crate::term::{Effect, Event, LeaderLoop};
use skep_base::codec::digest128;
use skep_base::types::object::{Node, NodeState, Service};
use skep_base::types::session::VOUCH;
use skep_base::types::workload::addresses::DEFAULT_TASK_PORTS;
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::{Change, ChangeId, Kind, NodeId, Operation, Role, Timestamp};
use skep_consensus::store::State;

mod probes;
#[cfg(test)]
mod tests;

use probes::LONGEST_SILENCE;
pub use probes::{ProbeSchedule, Silence, TICK, Targets};

/// The leader's loop that sets and removes the marks.
#[derive(Debug)]
pub struct SilenceWatch {
    sessions: SessionTable,
    looked_ms: u64,
    /// Whether a node was marked at the last look, or was about to be.
    has_marks: bool,
    is_writing: bool,
}

impl SilenceWatch {
    /// Creates the loop for one term.
    pub fn new(sessions: SessionTable) -> Self {
        sessions.lists().last_vouched.clear();
        Self { sessions, looked_ms: 0, has_marks: false, is_writing: false }
    }

    /// Returns the nodes whose mark must be set or removed, as they are to be stored.
    fn changed_nodes(&self, state: &State, reachable: &[NodeId]) -> Vec<Node> {
        let mut lists = self.sessions.lists();
        lists.last_vouched.retain(|manager, _| reachable.contains(manager));
        let silences = lists.silences.clone().unwrap_or_default();
        if silences.is_empty() && !self.has_marks {
            return Vec::new();
        }
        let have_all_vouched = reachable.iter().all(|manager| lists.last_vouched.contains_key(manager));
        let heard: BTreeSet<NodeId> = lists.last_vouched.values().flatten().chain(reachable).copied().collect();
        drop(lists);

        let is_on = is_on(state);
        let silence_of = |node: &Node| silences.get(&address(node)?).copied();
        let watched: Vec<&Node> = state.nodes().filter(|node| is_watched(node)).collect();
        let unanswering = watched.iter().filter(|node| silence_of(node).is_some()).count();
        let may_mark = is_on && have_all_vouched && unanswering <= MAX_SILENT.min(watched.len() / 2);

        let mut changed = Vec::new();
        for node in state.nodes() {
            let is_silent = if heard.contains(&node.id) || !is_on {
                false
            } else if node.is_silent() {
                true
            } else {
                // Another message says that something else is the matter, such as a recovery.
                may_mark
                    && is_watched(node)
                    && node.status.message.is_empty()
                    && silence_of(node) == Some(Silence::Long)
            };
            if is_silent != node.is_silent() {
                let mut node = node.clone();
                node.set_silent(is_silent);
                changed.push(node);
            }
        }
        changed
    }

    fn look(&mut self, now_ms: u64, state: &State, reachable: &[NodeId]) -> Vec<Effect> {
        self.looked_ms = now_ms;
        if self.is_writing {
            return Vec::new();
        }
        self.has_marks = state.nodes().any(Node::is_silent);
        let nodes = self.changed_nodes(state, reachable);
        if nodes.is_empty() {
            return Vec::new();
        }
        self.has_marks = true;
        self.is_writing = true;
        let revision = state.revision();
        let change = Change {
            id: ChangeId(digest128(&[b"silence".as_slice(), &revision.0.to_le_bytes()])),
            after: revision,
            time: Timestamp(now_ms),
            term: None,
            operations: nodes.into_iter().map(|node| Operation::Update(node.into())).collect(),
        };
        vec![Effect::Propose { token: 0, change }]
    }
}

impl LeaderLoop for SilenceWatch {
    fn name(&self) -> &'static str {
        "silence"
    }

    fn concerns(&self, _: Kind) -> bool {
        false
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        match event {
            Event::Look { state, reachable, .. } => self.look(now_ms, state, reachable),
            Event::Outcome { .. } => {
                // A change that was refused is decided again at the next look.
                self.is_writing = false;
                Vec::new()
            }
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        // The start of the probes needs no wake-up of its own, because each round of `presence` wakes the thread.
        let has_work = self.has_marks || self.sessions.lists().silences.is_some();
        has_work.then_some(self.looked_ms + LOOK_MS)
    }
}

/// Returns the machines that the manager `here` probes. There are none unless a service could get an early successor.
pub fn targets(state: &State, here: NodeId) -> Targets {
    let mut targets = BTreeMap::new();
    if state.count(Kind::Node) < 2 || !is_needed(state) {
        return targets;
    }
    // A daemon counts as heard for a whole period, and by then its machine's silence no longer counts.
    if presence::heartbeat(state) >= LONGEST_SILENCE {
        return targets;
    }
    for node in state.nodes().filter(|node| node.id != here && is_watched(node)) {
        // Firewalls admit the other nodes to the task ports, and a task seldom has the last one.
        let ports = node.description.task_ports().unwrap_or(DEFAULT_TASK_PORTS);
        targets.extend(address(node).map(|address| (address, *ports.end())));
    }
    targets
}

/// Returns the heartbeat period that a node is told.
///
/// A worker leaves a silent manager after three periods. With the default period that is too late for a successor that the
/// worker has to run or to route to, so the worker is told a shorter one while a service could get one. The leader's rounds keep
/// the swarm's period.
///
/// A long period is not for managers.
pub(super) fn heartbeat_of(state: &State, node: NodeId) -> Duration {
    let period = presence::heartbeat(state);
    if state.node(node).is_some_and(|node| node.role == Role::Manager) {
        return period.min(VOUCH);
    }
    let must_change_managers_early = state.count(Kind::Node) <= MAX_NODES_WITH_SHORT_PERIOD
        && state.node(node).is_some_and(|node| node.role == Role::Worker)
        && state.nodes().filter(|node| node.role == Role::Manager).count() > 1
        && is_needed(state);
    if must_change_managers_early { (period / 2).max(period.min(VOUCH / 2)) } else { period }
}

/// Returns whether the change may alter [`heartbeat_of`] for all workers.
pub(super) fn changes_heartbeats(change: Changed<'_>) -> bool {
    let is_manager = |node: &Node| node.role == Role::Manager;
    let qualifies = |service: &Service| early::qualifies(&service.spec);
    match change {
        Changed::Service { old, new } => old.is_some_and(qualifies) != new.is_some_and(qualifies),
        Changed::Record { old, new } => new.or(old).is_some_and(|record| record.is::<FailoverSettings>()),
        Changed::Node { old, new } => old.is_some_and(is_manager) != new.is_some_and(is_manager),
        _ => false,
    }
}

/// Returns whether any service could get an early successor.
fn is_needed(state: &State) -> bool {
    is_on(state) && state.services().any(|service| early::qualifies(&service.spec))
}

fn is_on(state: &State) -> bool {
    records::get::<FailoverSettings>(state, FailoverSettings::KEY).is_some_and(|it| it.early_successors)
}

/// A node that has announced its shutdown is expected to fall silent.
fn is_watched(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.takes_traffic()
}

/// Returns `None` for a node that advertises a host name.
fn address(node: &Node) -> Option<IpAddr> {
    host(node).parse().ok()
}

const LOOK_MS: u64 = 500;
/// If more machines stop answering together, the network is the likelier cause.
const MAX_SILENT: usize = 16;
/// In a larger swarm, a manager that stalls for a few seconds must not send all its workers to the other managers.
const MAX_NODES_WITH_SHORT_PERIOD: usize = 100;
