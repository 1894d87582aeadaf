//! What a manager knows first-hand of who is there, and what the leader has been told. [`crate::dispatcher::presence`] draws the conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::silence::Silence;
use crate::controller::absences::AbsenceInbox;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::Instant;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::{Code, NodeId, ObjectId, Status};
use skep_consensus::store::Store;

/// After so long without a leader a manager keeps no sessions.
const CUT_OFF: Duration = Duration::from_secs(5);

/// Who keeps a session here, and who was vouched for since the last round. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SessionTable(Arc<Mutex<Lists>>);

#[derive(Debug, Default)]
pub(super) struct Lists {
    /// Sessions of each node: while it moves to a new connection it has two.
    here: BTreeMap<NodeId, u32>,
    /// When the task manager of each node was last heard. It speaks once in a heartbeat period, so it shows a cut much sooner
    /// than the end of the session does.
    heard: BTreeMap<NodeId, Instant>,
    /// Since when this manager has had no leader who could hear of anybody.
    leaderless: Option<Instant>,
    /// How many presence services use these lists: one while this manager leads.
    pub services: u32,
    pub vouched: BTreeSet<NodeId>,
    /// The last word of each manager that has said whom it vouches for.
    pub spoken: BTreeMap<NodeId, Vec<NodeId>>,
    /// The same words, which the end of a round does not clear.
    pub last_vouched: BTreeMap<NodeId, Vec<NodeId>>,
    /// The machines that have stopped answering this manager's probes. It is `None` while the manager sends no probes.
    pub silences: Option<BTreeMap<IpAddr, Silence>>,
    /// Nodes that have asked for a lease since the presence service last looked.
    pub leased: BTreeSet<NodeId>,
    /// Workers that have connected since then, and have had no session since a recovery.
    pub returning: BTreeSet<NodeId>,
    /// Nodes for which a change to `Down` is in flight.
    pub going_down: BTreeSet<NodeId>,
    /// Nodes of which a refused copy has spoken since the presence service last looked, each with the notice for people.
    pub copied: BTreeMap<NodeId, String>,
    /// The nodes whose shim has reported in this round, each with its failed tasks.
    pub shims: BTreeMap<NodeId, BTreeSet<ObjectId>>,
    absences: AbsenceInbox,
}

/// A node's place among those that are here, until this is dropped.
#[derive(Debug)]
pub struct Place {
    attendance: SessionTable,
    node_id: NodeId,
}

impl SessionTable {
    pub(super) fn lists(&self) -> MutexGuard<'_, Lists> {
        lock(&self.0)
    }

    /// Returns the inbox in which the leader finds the nodes that have been away.
    pub fn absences(&self) -> AbsenceInbox {
        self.lists().absences.clone()
    }

    /// A node begins a session.
    pub fn enter(&self, node_id: NodeId) -> Place {
        let mut lists = self.lists();
        *lists.here.entry(node_id).or_default() += 1;
        // It may have started again, without a task manager.
        lists.heard.remove(&node_id);
        Place { attendance: self.clone(), node_id }
    }

    /// Whom this manager can vouch for; twice for a node with several sessions.
    pub fn here(&self) -> Vec<NodeId> {
        let twice = |(id, sessions): (&NodeId, &u32)| std::iter::repeat_n(*id, (*sessions).min(2) as usize);
        self.lists().here.iter().flat_map(twice).collect()
    }

    /// A node's task manager has spoken.
    pub fn heard(&self, node_id: NodeId, now: Instant) {
        let mut lists = self.lists();
        if lists.here.contains_key(&node_id) {
            lists.heard.insert(node_id, now);
        }
    }

    /// [`Self::here`] without the nodes whose task manager has been silent for a heartbeat period.
    pub fn responsive(&self, now: Instant, period: Duration) -> Vec<NodeId> {
        let mut nodes = self.here();
        let lists = self.lists();
        nodes.retain(|node| lists.heard.get(node).is_none_or(|at| now.since(*at) <= period));
        nodes
    }

    /// A worker has completed a handshake. After a recovery it does so for a while without opening a session.
    pub fn connected(&self, store: &Store, node_id: NodeId) {
        if store.view(|state| state.node(node_id).is_some_and(Node::is_awaited)) {
            self.lists().returning.insert(node_id);
        }
    }

    /// On the leader: a refused copy of the node has called from `source`.
    pub fn note_copy(&self, node_id: NodeId, source: &str) {
        self.lists().copied.insert(node_id, super::takeover::notice(source));
    }

    /// On the leader: the node's shim has said that it runs without a daemon.
    pub fn note_shim(&self, node_id: NodeId, failed_tasks: BTreeSet<ObjectId>) {
        self.lists().shims.insert(node_id, failed_tasks);
    }

    /// On the leader, after a linearizable read: promises not to declare the node down for the length of a lease.
    pub fn grant_lease(&self, store: &Store, node_id: NodeId) -> Result<(), Status> {
        let is_open = {
            let mut lists = self.lists();
            lists.vouched.insert(node_id);
            lists.leased.insert(node_id);
            lists.services > 0 && !lists.going_down.contains(&node_id)
        };
        // The store is read second: a node leaves `going_down` only after the store shows the change.
        let is_up = store.view(|state| state.node(node_id).is_some_and(|node| node.status.state != NodeState::Down));
        match is_open && is_up {
            true => Ok(()),
            false => Err(Status::new(Code::Aborted, "the node is down, or the leader has just changed")),
        }
    }

    /// Whether this manager knows a leader now. After a while without one its sessions end, so that their nodes look for
    /// another manager.
    pub fn led(&self, now: Instant, is_led: bool) {
        let leaderless = &mut self.lists().leaderless;
        *leaderless = if is_led { None } else { leaderless.or(Some(now)) };
    }

    /// What a node hears that would have a session here.
    pub fn refusal(&self, now: Instant) -> Option<Status> {
        let status = || Status::new(Code::Unavailable, "this manager has no leader").with_hint("ask another manager");
        self.lists().leaderless.is_some_and(|since| now.since(since) >= CUT_OFF).then(status)
    }

    /// A manager vouches for these nodes and no others; for the leader.
    pub fn vouch(&self, manager: NodeId, nodes: Vec<NodeId>) {
        let mut lists = self.lists();
        lists.vouched.extend(&nodes);
        lists.last_vouched.insert(manager, nodes.clone());
        lists.spoken.insert(manager, nodes);
    }

    /// On the leader: whether any manager has named the node in its last word.
    pub fn is_vouched_for(&self, node_id: NodeId) -> bool {
        self.lists().last_vouched.values().any(|nodes| nodes.contains(&node_id))
    }

    /// Stores what this manager's probes have found, or `None` when they end.
    pub fn set_silences(&self, silences: Option<BTreeMap<IpAddr, Silence>>) {
        self.lists().silences = silences;
    }
}

impl Place {
    /// Why it cannot stay, if it cannot.
    pub fn refusal(&self, now: Instant) -> Option<Status> {
        self.attendance.refusal(now)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lists = self.attendance.lists();
        if let Some(sessions) = lists.here.get_mut(&self.node_id) {
            *sessions -= 1;
            if *sessions == 0 {
                lists.here.remove(&self.node_id);
                lists.heard.remove(&self.node_id);
            }
        }
    }
}

/// Decides when a manager vouches: once in a heartbeat period, and as soon as a node has come or gone. The leader thus counts
/// a node's silence from its real start, and hears of its return in time.
#[derive(Debug, Default)]
pub struct VouchSchedule {
    sent_at: Option<Instant>,
    /// The last check, and who was here then.
    checked: (Instant, Vec<NodeId>),
    /// The last word has named nodes that have left.
    has_named_departed: bool,
}

impl VouchSchedule {
    /// The nodes to vouch for now, if it is time. Those that have left since the last check are named once more, and the
    /// next check says that they are gone.
    pub fn check(&mut self, now: Instant, period: Duration, mut here: Vec<NodeId>) -> Option<Vec<NodeId>> {
        here.sort_unstable();
        let (checked_at, mut before) = std::mem::replace(&mut self.checked, (now, here.clone()));
        let has_named_departed = std::mem::take(&mut self.has_named_departed);
        if before == here && self.sent_at.is_some_and(|at| now < at + period) {
            // This word does not move the next regular one, for which a round of the leader may wait.
            return has_named_departed.then_some(here);
        }
        self.sent_at = Some(now);
        before.dedup();
        // After a freeze of this manager they may have left long ago.
        before.retain(|node| now.since(checked_at) <= period && here.binary_search(node).is_err());
        self.has_named_departed = !before.is_empty();
        here.append(&mut before);
        Some(here)
    }

    /// When to call [`Self::check`] again.
    pub fn next_check(&self, period: Duration) -> Instant {
        self.sent_at.map_or(Instant::default(), |at| (at + period).min(self.checked.0 + period / CHECKS_PER_PERIOD))
    }
}

const CHECKS_PER_PERIOD: u32 = 5;
