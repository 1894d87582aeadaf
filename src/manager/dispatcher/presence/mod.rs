//! Decides which nodes are down.
//!
//! Each manager vouches to the leader for itself, for the nodes that keep a session with it, and for the managers that it has a
//! link to. The leader's service marks a node down when nobody has vouched for it in [`MISSED`] rounds, and ready again when
//! somebody does. A round lasts a heartbeat period, and ends only when all managers that the leader reaches have spoken, so that no
//! node is down because a manager is busy, or of a version that does not vouch. The counts are in memory and begin anew with each
//! term, so a new leader first waits. The store holds only the state, written when it changes. A thousand workers cost one message
//! a round and not a thousand heartbeats.
//!
//! A long period is meant for workers on costly links. Managers talk all the time for Raft. So a round lasts the default period at
//! most, and a worker may miss as many more rounds as its period is longer.
//!
//! A silent node is not marked down while it holds a lease to start tasks (`tasks::lease`), nor while it may still be waiting for
//! the managers from before a recovery. Thousands of nodes take longer than the missed rounds to reconnect after a manager's death, so
//! the silent ones also get more rounds while a crowd is still coming back.
//!
//! A node that is down is also *unattended* while its shim reports (`shims`). One change stores both, so that its tasks do not
//! lose their traffic in between.
//!
//! A node's message also says that a refused copy of its disk runs (`takeover`). Copies that state no instance cannot be refused.
//! They show as two sessions that last longer than a dead one does, and that is written down too.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::controller::absences::AbsenceWatch;
use crate::term::{Effect, Event, LeaderLoop, MAX_UNDER_WAY};
use skep_base::codec::digest128;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::session::{LEASE, lease_length};
use skep_base::types::session::{MISSED, VOUCH};
use skep_base::types::{Change, ChangeId, Kind, NodeId, Object, Operation, Timestamp};
use skep_consensus::store::State;

pub use super::attendance::{Place, SessionTable};

mod monotonic;
mod shims;
#[cfg(test)]
mod tests;
mod transitions;

pub use monotonic::MonotonicPresence;
use shims::Shims;
use transitions::Transitions;

/// A node with two sessions for so many rounds of the default period is two machines. One that was moved to another address leaves a
/// session behind that lasts a minute at most.
const SHARED: u32 = 18;

/// A refused copy calls every ten seconds. After so long without a call it has been stopped.
const COPY_SILENCE: Duration = Duration::from_secs(30);

/// After a recovery a worker waits a minute for its former managers, counted from when it noticed their loss. It is not marked down
/// for so long after the start of a term, or after it last connected.
const RECOVERY_GRACE: Duration = Duration::from_secs(120);

/// If so many nodes are back in one round after missing several, the others are probably queued behind them.
const CROWD: usize = 100;
/// Nodes that come and go without end must not hide a dead one.
const MISSED_BEHIND_CROWD: u32 = 4 * MISSED;

/// The leader's service.
#[derive(Debug)]
pub struct Presence {
    attendance: SessionTable,
    /// Rounds without a word of each node that should be there. In rounds and not in time: a leader that was frozen for an hour
    /// makes nobody silent.
    missed: BTreeMap<NodeId, u32>,
    /// Rounds in which each node had two sessions, one after another.
    shared: BTreeMap<NodeId, u32>,
    /// The notice about each node's refused copy, and when it lapses.
    copied: BTreeMap<NodeId, (String, u64)>,
    /// When this round ends at the earliest; `None` while the swarm has one node.
    round_ends_ms: Option<u64>,
    /// The first look of the term.
    began_ms: Option<u64>,
    /// Nodes that are not marked down before a time.
    spared_until_ms: BTreeMap<NodeId, u64>,
    /// Nodes that have missed their last round.
    silent: Vec<NodeId>,
    /// When they are marked down: half a period later, so that word of a return at the last moment can still arrive.
    silent_until_ms: Option<u64>,
    /// What is to be written down of whom.
    due: BTreeMap<NodeId, Says>,
    /// Changes that have not ended, and their nodes.
    under_way: BTreeMap<u64, NodeId>,
    next_token: u64,
    transitions: Transitions,
    shims: Shims,
    absences: AbsenceWatch,
    /// A round or a change has ended since the transitions were logged.
    has_news: bool,
}

impl Presence {
    /// A service for one term.
    pub fn new(attendance: SessionTable) -> Self {
        let mut lists = attendance.lists();
        lists.services += 1;
        lists.vouched.clear();
        lists.spoken.clear();
        lists.going_down.clear();
        lists.copied.clear();
        lists.shims.clear();
        drop(lists);
        Self {
            attendance,
            missed: BTreeMap::new(),
            shared: BTreeMap::new(),
            copied: BTreeMap::new(),
            round_ends_ms: None,
            began_ms: None,
            spared_until_ms: BTreeMap::new(),
            silent: Vec::new(),
            silent_until_ms: None,
            due: BTreeMap::new(),
            under_way: BTreeMap::new(),
            next_token: 0,
            transitions: Transitions::default(),
            shims: Shims::default(),
            absences: AbsenceWatch::default(),
            has_news: true,
        }
    }

    fn look(&mut self, now_ms: u64, state: &State, reachable: &[NodeId]) -> Vec<Effect> {
        self.began_ms.get_or_insert(now_ms);
        self.note_spared(now_ms, state);
        self.note_copies(now_ms);
        if self.silent_until_ms.take_if(|until_ms| *until_ms <= now_ms).is_some() {
            self.due.extend(self.silent.drain(..).map(|id| (id, DOWN)));
        }
        let period_ms = round_length(state).as_millis() as u64;
        let next_ms = (state.count(Kind::Node) > 1).then_some(now_ms.saturating_add(period_ms));
        match self.round_ends_ms {
            None => self.round_ends_ms = next_ms,
            // The clock may have been set back, or the period shortened.
            Some(ends_ms) if now_ms < ends_ms => self.round_ends_ms = next_ms.map(|next_ms| ends_ms.min(next_ms)),
            Some(_) if reachable.iter().all(|manager| self.attendance.lists().spoken.contains_key(manager)) => {
                self.end_round(now_ms, state, reachable);
                self.silent_until_ms = (!self.silent.is_empty()).then_some(now_ms.saturating_add(period_ms / 2));
                self.round_ends_ms = next_ms;
            }
            Some(_) => self.round_ends_ms = Some(now_ms.saturating_add(period_ms / LOOKS_PER_ROUND)),
        }
        let mut effects = Vec::new();
        while self.under_way.len() < MAX_UNDER_WAY
            && let Some((id, says)) = self.due.pop_first()
        {
            let Some(stored) = state.node(id).filter(|node| is_watched(node)) else { continue };
            let node = self.with_status(stored, says);
            if node != *stored
                && (node.status.state != NodeState::Down || !reachable.contains(&id) && self.begin_going_down(id))
            {
                effects.push(self.write_down(now_ms, state, node));
            }
        }
        // Nodes that go together are logged together.
        if self.under_way.is_empty() && std::mem::take(&mut self.has_news) {
            for (level, line) in self.transitions.take(state) {
                log!(level, "{line}");
            }
        }
        effects
    }

    /// Notes leases and connections later than they happened, which only spares a node for longer.
    fn note_spared(&mut self, now_ms: u64, state: &State) {
        self.spared_until_ms.retain(|_, until_ms| *until_ms > now_ms);
        let mut lists = self.attendance.lists();
        let leased = std::mem::take(&mut lists.leased).into_iter().map(|id| (id, lease(state)));
        let returning = std::mem::take(&mut lists.returning).into_iter().map(|id| (id, RECOVERY_GRACE));
        for (id, span) in leased.chain(returning) {
            self.spared_until_ms.insert(id, now_ms.saturating_add(span.as_millis() as u64));
        }
    }

    fn note_copies(&mut self, now_ms: u64) {
        self.copied.retain(|_, (_, until_ms)| *until_ms > now_ms);
        let until_ms = now_ms.saturating_add(COPY_SILENCE.as_millis() as u64);
        let copied = std::mem::take(&mut self.attendance.lists().copied);
        self.copied.extend(copied.into_iter().map(|(id, notice)| (id, (notice, until_ms))));
    }

    fn is_spared(&self, now_ms: u64, state: &State, node: &Node) -> bool {
        // The former leader may have granted a lease just before this term.
        let after_start = if node.is_awaited() { RECOVERY_GRACE } else { lease(state) };
        self.spared_until_ms.contains_key(&node.id)
            || self.began_ms.is_some_and(|began_ms| now_ms.saturating_sub(began_ms) < after_start.as_millis() as u64)
    }

    /// False if the node was heard of since the last round. Otherwise it gets no lease from now on.
    fn begin_going_down(&self, id: NodeId) -> bool {
        let mut lists = self.attendance.lists();
        !lists.vouched.contains(&id) && lists.going_down.insert(id)
    }

    fn end_round(&mut self, now_ms: u64, state: &State, reachable: &[NodeId]) {
        let (mut vouched, words) = {
            let mut lists = self.attendance.lists();
            (std::mem::take(&mut lists.vouched), std::mem::take(&mut lists.spoken))
        };
        let shims = std::mem::take(&mut self.attendance.lists().shims);
        self.shims.end_round(state, shims);
        // A manager needs no session. One that has become a worker has no link any more.
        vouched.extend(words.keys().chain(reachable).filter(|node| state.member_of(**node).is_some()));
        let present = self.not_absent(state, &vouched);
        self.attendance.absences().add(self.absences.end_round(state, &present, words.clone()));
        let shared_periods = SHARED.max((SHARED * VOUCH).div_duration_f64(heartbeat(state)) as u32);
        let mut once = BTreeSet::new();
        // Several managers vouch for the same manager.
        let sessions = words.into_values().flatten().filter(|node| state.member_of(*node).is_none());
        let twice: BTreeSet<NodeId> = sessions.filter(|node| !once.insert(*node)).collect();
        self.shared = twice.into_iter().map(|id| (id, self.shared.get(&id).map_or(1, |rounds| rounds + 1))).collect();
        let returned = self.missed.iter().filter(|(id, rounds)| **rounds > 1 && vouched.contains(id)).count();
        let allowed = if returned >= CROWD { MISSED_BEHIND_CROWD } else { MISSED };
        let mut missed = BTreeMap::new();
        self.silent.clear();
        for node in state.nodes().filter(|node| is_watched(node)) {
            let is_there = vouched.contains(&node.id);
            let rounds = if is_there { 0 } else { self.missed.get(&node.id).map_or(1, |rounds| rounds + 1) };
            let is_ready = node.status.state == NodeState::Ready;
            if is_ready && rounds > 0 {
                missed.insert(node.id, rounds);
            }
            let is_shared =
                self.shared.get(&node.id).is_some_and(|rounds| *rounds >= rounds_in(shared_periods, state, node.id));
            if is_ready && rounds >= rounds_in(allowed, state, node.id) && !self.is_spared(now_ms, state, node) {
                self.silent.push(node.id);
            }
            match is_ready {
                // Word from early in this round must not remove the mark. The module `silence` removes it.
                true if node.is_silent() => self.due.remove(&node.id),
                true if is_there && node.is_awaited() => {
                    self.spared_until_ms.entry(node.id).and_modify(|until_ms| {
                        *until_ms = now_ms.saturating_add(lease(state).as_millis() as u64);
                    });
                    self.due.insert(node.id, READY)
                }
                true if is_there && self.copied.contains_key(&node.id) => {
                    self.due.insert(node.id, (NodeState::Ready, self.copied[&node.id].0.clone().into()))
                }
                true if is_shared => self.due.insert(node.id, (NodeState::Ready, TWO_MACHINES.into())),
                true if is_there && !node.status.message.is_empty() && !self.shared.contains_key(&node.id) => {
                    self.due.insert(node.id, READY)
                }
                false if is_there => self.due.insert(node.id, READY),
                false if node.unattended() != self.shims.report_of(node) => self.due.insert(node.id, DOWN),
                _ => self.due.remove(&node.id),
            };
        }
        self.missed = missed;
        self.has_news = true;
    }

    /// Returns the nodes that were vouched for in this round, or within their heartbeat period.
    fn not_absent(&self, state: &State, vouched: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut present = vouched.clone();
        for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
            if self.missed.get(&node.id).map_or(1, |rounds| rounds + 1) < rounds_in(1, state, node.id) {
                present.insert(node.id);
            }
        }
        present
    }

    /// Returns the node as it is to be stored.
    fn with_status(&self, node: &Node, (state, message): Says) -> Node {
        let unattended = if state == NodeState::Down { self.shims.report_of(node) } else { None };
        let mut node = node.clone();
        node.set_silent(false);
        node.status.state = state;
        node.status.message = if unattended.is_some() { NO_DAEMON.to_owned() } else { message.into_owned() };
        node.description.update_facts(|facts| facts.unattended = unattended);
        node
    }

    fn write_down(&mut self, now_ms: u64, state: &State, node: Node) -> Effect {
        let token = self.next_token;
        self.next_token += 1;
        self.under_way.insert(token, node.id);
        // The term is in it, because a change of a former leader under the same id may have been refused for its term.
        let term = state.applied().term.0;
        let version = node.meta.version.0;
        let parts = [b"presence".as_slice(), &term.to_le_bytes(), &node.id.0.to_le_bytes(), &version.to_le_bytes()];
        let change = Change {
            id: ChangeId(digest128(&parts)),
            after: state.revision(),
            time: Timestamp(now_ms),
            term: None,
            operations: vec![Operation::Update(Object::Node(Box::new(node)))],
        };
        Effect::Propose { token, change }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.attendance.lists().services -= 1;
    }
}

impl LeaderLoop for Presence {
    fn name(&self) -> &'static str {
        "presence"
    }

    fn concerns(&self, kind: Kind) -> bool {
        // The second node begins the rounds.
        kind == Kind::Cluster || kind == Kind::Node && self.round_ends_ms.is_none()
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        match event {
            Event::Look { state, reachable, .. } => self.look(now_ms, state, reachable),
            Event::Outcome { token, .. } => {
                // What was refused is decided again at the end of the next round.
                if let Some(id) = self.under_way.remove(&token) {
                    self.attendance.lists().going_down.remove(&id);
                }
                self.has_news = true;
                Vec::new()
            }
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        // A rack that comes back is more than may be under way at once: the next go when the first are done.
        if (!self.due.is_empty() || self.has_news) && self.under_way.is_empty() {
            return Some(0);
        }
        self.round_ends_ms.into_iter().chain(self.silent_until_ms).min()
    }
}

/// The swarm's heartbeat period.
pub fn heartbeat(state: &State) -> Duration {
    state.cluster().map_or(VOUCH, |cluster| Duration::from_millis(cluster.spec.heartbeat_period_ms.max(1)))
}

/// How long a round lasts, and how often a manager vouches. A longer heartbeat period does not lengthen it.
pub fn round_length(state: &State) -> Duration {
    heartbeat(state).min(VOUCH)
}

/// Returns how many rounds it takes until so many of the node's heartbeat periods have passed.
fn rounds_in(periods: u32, state: &State, node: NodeId) -> u32 {
    if state.member_of(node).is_some() {
        return periods;
    }
    (periods * heartbeat(state)).as_millis().div_ceil(round_length(state).as_millis()) as u32
}

/// How long a lease to start tasks lasts in this swarm.
pub fn lease(state: &State) -> Duration {
    state.cluster().map_or(LEASE, |cluster| lease_length(cluster.spec.raft.profile))
}

/// A node that has not reported yet has no state to lose.
fn is_watched(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Ready | NodeState::Down)
}

/// A round that a manager has not spoken in is looked at again so often in a period.
const LOOKS_PER_ROUND: u64 = 5;

/// A node's state, and why for people.
type Says = (NodeState, Cow<'static, str>);

const READY: Says = (NodeState::Ready, Cow::Borrowed(""));
const DOWN: Says = (NodeState::Down, Cow::Borrowed(SILENT));
const SILENT: &str = "no manager has a session with it";
const NO_DAEMON: &str = "its machine runs, but its daemon does not";
const TWO_MACHINES: &str = "two machines use its certificate, as when a disk was copied: stop one of them, remove \
     its data directory, and join it again";
