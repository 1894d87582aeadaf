//! Which nodes are there.
//!
//! Every manager knows who keeps a session with it. It vouches for those nodes and itself to the leader once in a heartbeat period, and the
//! leader's service writes down as down a node that nobody vouched for in [`MISSED`] rounds, and as ready again one that
//! somebody does vouch for. A round is over when all managers that the leader reaches have spoken, so that nobody is down
//! because a manager is busy, or of a version that does not vouch. All of it is in memory and begins anew with each term, so
//! that a new leader first waits; what the store holds is the state alone, written when it changes. A thousand workers cost
//! a message a round and not a thousand heartbeats.
//!
//! A node with two sessions for longer than a dead one lasts is two machines with one disk's content, which nobody can tell
//! apart by name: that is written down for people.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::codec::digest128;
use crate::store::State;
use crate::sys::time::Instant;
use crate::term::{Effect, Event, MAX_UNDER_WAY, Service};
use crate::types::object::{Node, NodeState};
use crate::types::{Change, ChangeId, Code, Kind, NodeId, Object, Operation, Status, Timestamp};

/// The default heartbeat period, as in SwarmKit.
pub const VOUCH: Duration = Duration::from_secs(5);
/// A worker that was not vouched for in so many rounds one after another is down. One whose manager lost its power notices
/// after 15 seconds, looks for another, and that one may have spoken a moment before and again a round later: 28 seconds.
pub const MISSED: u32 = 6;

/// A node with two sessions for so many rounds of the default period is two machines. One that was moved to another address leaves a
/// session behind that lasts a minute at most.
const SHARED: u32 = 18;

/// After so long without a leader a manager keeps no sessions.
const CUT_OFF: Duration = Duration::from_secs(5);

/// Who keeps a session here, and who was vouched for since the last round. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Attendance(Arc<Mutex<Lists>>);

#[derive(Debug, Default)]
struct Lists {
    /// Sessions of each node: while it moves to a new connection it has two.
    here: BTreeMap<NodeId, u32>,
    /// When the task manager of each node was last heard. It speaks twice in a heartbeat period, so it shows a cut much sooner
    /// than the end of the session does.
    heard: BTreeMap<NodeId, Instant>,
    vouched: BTreeSet<NodeId>,
    /// The last word of each manager that has said whom it vouches for.
    spoken: BTreeMap<NodeId, Vec<NodeId>>,
    /// Since when this manager has had no leader who could hear of anybody.
    leaderless: Option<Instant>,
}

/// A node's place among those that are here, until this is dropped.
#[derive(Debug)]
pub struct Place {
    attendance: Attendance,
    node_id: NodeId,
}

impl Attendance {
    fn lists(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().expect("no code panics while it holds this lock")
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
    pub(crate) fn heard(&self, node_id: NodeId, now: Instant) {
        let mut lists = self.lists();
        if lists.here.contains_key(&node_id) {
            lists.heard.insert(node_id, now);
        }
    }

    /// [`Self::here`] without the nodes whose task manager has been silent for two heartbeat periods.
    pub(crate) fn responsive(&self, now: Instant, period: Duration) -> Vec<NodeId> {
        let mut nodes = self.here();
        let lists = self.lists();
        nodes.retain(|node| lists.heard.get(node).is_none_or(|at| now.since(*at) <= 2 * period));
        nodes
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
        lists.spoken.insert(manager, nodes);
    }

    /// Forgets what was said.
    fn begin(&self) {
        let mut lists = self.lists();
        lists.vouched.clear();
        lists.spoken.clear();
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

/// The leader's service.
#[derive(Debug)]
pub struct Presence {
    attendance: Attendance,
    /// Rounds without a word of each node that should be there. In rounds and not in time: a clock that is set forward by
    /// an hour makes nobody silent.
    missed: BTreeMap<NodeId, u32>,
    /// Rounds in which each node had two sessions, one after another.
    shared: BTreeMap<NodeId, u32>,
    /// When this round ends at the earliest, wall clock; `None` while the swarm has one node.
    round_ends_ms: Option<u64>,
    /// What is to be written down of whom.
    due: BTreeMap<NodeId, Says>,
    /// Changes that have not ended.
    under_way: BTreeSet<u64>,
    next_token: u64,
}

impl Presence {
    /// A service for one term.
    pub fn new(attendance: Attendance) -> Self {
        attendance.begin();
        Self {
            attendance,
            missed: BTreeMap::new(),
            shared: BTreeMap::new(),
            round_ends_ms: None,
            due: BTreeMap::new(),
            under_way: BTreeSet::new(),
            next_token: 0,
        }
    }

    fn look(&mut self, now_ms: u64, state: &State, reachable: &[NodeId]) -> Vec<Effect> {
        let period_ms = heartbeat(state).as_millis() as u64;
        let next_ms = (state.count(Kind::Node) > 1).then_some(now_ms.saturating_add(period_ms));
        match self.round_ends_ms {
            None => self.round_ends_ms = next_ms,
            // The clock may have been set back, or the period shortened.
            Some(ends_ms) if now_ms < ends_ms => self.round_ends_ms = next_ms.map(|next_ms| ends_ms.min(next_ms)),
            Some(_) if reachable.iter().all(|manager| self.attendance.lists().spoken.contains_key(manager)) => {
                self.end_round(state, reachable);
                self.round_ends_ms = next_ms;
            }
            Some(_) => self.round_ends_ms = Some(now_ms.saturating_add(period_ms / LOOKS_PER_ROUND)),
        }
        let mut effects = Vec::new();
        while self.under_way.len() < MAX_UNDER_WAY
            && let Some((id, says)) = self.due.pop_first()
        {
            let stored = state.node(id).filter(|node| is_watched(node));
            if let Some(node) = stored.filter(|node| (node.status.state, &*node.status.message) != says) {
                effects.push(self.write_down(now_ms, state, node, says));
            }
        }
        effects
    }

    fn end_round(&mut self, state: &State, reachable: &[NodeId]) {
        let (mut vouched, words) = {
            let mut lists = self.attendance.lists();
            (std::mem::take(&mut lists.vouched), std::mem::take(&mut lists.spoken))
        };
        // A manager needs no session. One that has become a worker has no link any more.
        vouched.extend(words.keys().chain(reachable).filter(|node| state.member_of(**node).is_some()));
        let shared_rounds = SHARED.max((SHARED * VOUCH).div_duration_f64(heartbeat(state)) as u32);
        let mut once = BTreeSet::new();
        let twice: BTreeSet<NodeId> = words.into_values().flatten().filter(|node| !once.insert(*node)).collect();
        self.shared = twice.into_iter().map(|id| (id, self.shared.get(&id).map_or(1, |rounds| rounds + 1))).collect();
        let mut missed = BTreeMap::new();
        for node in state.nodes().filter(|node| is_watched(node)) {
            let is_there = vouched.contains(&node.id);
            let rounds = if is_there { 0 } else { self.missed.get(&node.id).map_or(1, |rounds| rounds + 1) };
            let is_ready = node.status.state == NodeState::Ready;
            if is_ready && rounds > 0 {
                missed.insert(node.id, rounds);
            }
            let is_shared = self.shared.get(&node.id).is_some_and(|rounds| *rounds >= shared_rounds);
            match is_ready {
                true if rounds >= MISSED => self.due.insert(node.id, (NodeState::Down, SILENT)),
                true if is_shared => self.due.insert(node.id, (NodeState::Ready, TWO_MACHINES)),
                true if is_there && node.status.message == TWO_MACHINES && !self.shared.contains_key(&node.id) => {
                    self.due.insert(node.id, (NodeState::Ready, ""))
                }
                false if is_there => self.due.insert(node.id, (NodeState::Ready, "")),
                _ => self.due.remove(&node.id),
            };
        }
        self.missed = missed;
    }

    fn write_down(&mut self, now_ms: u64, state: &State, node: &Node, (is, message): Says) -> Effect {
        let token = self.next_token;
        self.next_token += 1;
        self.under_way.insert(token);
        let mut node = node.clone();
        node.status.state = is;
        message.clone_into(&mut node.status.message);
        // The term is in it, because a change of a former leader under the same id may have been refused for its term.
        let (term, version) = (state.applied().term.0, node.meta.version.0);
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

impl Service for Presence {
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
                self.under_way.remove(&token);
                Vec::new()
            }
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        // A rack that comes back is more than may be under way at once: the next go when the first are done.
        if !self.due.is_empty() && self.under_way.is_empty() { Some(0) } else { self.round_ends_ms }
    }
}

/// The swarm's heartbeat period.
pub(crate) fn heartbeat(state: &State) -> Duration {
    state.cluster().map_or(VOUCH, |cluster| Duration::from_millis(cluster.spec.heartbeat_period_ms.max(1)))
}

/// A node that has not reported yet has no state to lose.
fn is_watched(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Ready | NodeState::Down)
}

/// A round that a manager has not spoken in is looked at again so often in a period.
const LOOKS_PER_ROUND: u64 = 5;

/// A node's state, and why for people.
type Says = (NodeState, &'static str);

const SILENT: &str = "no manager has a session with it";
const TWO_MACHINES: &str = "two machines use its certificate, as when a disk was copied: stop one of them, remove \
     its data directory, and join it again";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::term::Ended;
    use crate::types::{Lineage, Outcome, Position, Role, Term};

    const ROUND_MS: u64 = VOUCH.as_millis() as u64;

    /// A leader with a manager and a few workers; time goes on by rounds.
    struct Bench {
        state: State,
        attendance: Attendance,
        presence: Presence,
        now_ms: u64,
        reachable: Vec<NodeId>,
    }

    impl Bench {
        fn new(workers: u128) -> Self {
            let attendance = Attendance::default();
            let state = State::bootstrap(Lineage(1), NodeId(1), "10.0.0.1:4242");
            let presence = Presence::new(attendance.clone());
            let mut bench = Self { state, attendance, presence, now_ms: 1_800_000_000_000, reachable: vec![NodeId(1)] };
            let node = |id: u128, role| {
                let mut node = Node::new(NodeId(id), role);
                node.status.state = NodeState::Ready;
                node.description.hostname = format!("n{id}");
                Operation::Create(Object::Node(Box::new(node)))
            };
            let workers = (10..10 + workers).map(|id| node(id, Role::Worker));
            bench.apply(std::iter::once(node(1, Role::Manager)).chain(workers).collect(), 1);
            bench
        }

        fn apply(&mut self, operations: Vec<Operation>, id: u128) {
            let index = self.state.applied().index.next();
            self.state.advance(Position { term: Term(1), index });
            let change = Change {
                id: ChangeId(id),
                after: self.state.revision(),
                time: Timestamp(self.now_ms),
                term: None,
                operations,
            };
            let (outcome, _) = self.state.apply_change(change, Term(1));
            assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
        }

        /// Lets a round pass in which managers vouch for these; what was written down.
        fn round(&mut self, there: &[u128]) -> Vec<(u128, NodeState)> {
            self.attendance.vouch(NodeId(1), there.iter().map(|id| NodeId(*id)).collect());
            self.now_ms += ROUND_MS;
            self.look()
        }

        fn look(&mut self) -> Vec<(u128, NodeState)> {
            let event = Event::Look { state: &self.state, here: NodeId(1), reachable: &self.reachable };
            let mut written = Vec::new();
            for effect in self.presence.step(self.now_ms, event) {
                let Effect::Propose { token, change } = effect else { panic!("{effect:?}") };
                for operation in &change.operations {
                    let Operation::Update(Object::Node(node)) = operation else { panic!("{operation:?}") };
                    written.push((node.id.0, node.status.state));
                }
                self.apply(change.operations, change.id.0);
                let result = Ended::Committed(self.state.revision());
                assert_eq!(self.presence.step(self.now_ms, Event::Outcome { token, result }), []);
            }
            written
        }
    }

    #[test]
    fn a_worker_that_nobody_vouches_for_is_down_and_ready_when_it_is_back() {
        let mut bench = Bench::new(2);
        assert_eq!(bench.look(), []);
        for _ in 1..MISSED {
            assert_eq!(bench.round(&[10]), []);
        }
        assert_eq!(bench.round(&[10]), [(11, NodeState::Down)]);
        for _ in 0..9 {
            assert_eq!(bench.round(&[10]), []);
        }
        assert_eq!(bench.round(&[10, 11]), [(11, NodeState::Ready)]);
        // A word now and then is enough.
        for round in 0..20 {
            let there: &[u128] = if round % MISSED == 0 { &[10, 11] } else { &[] };
            assert_eq!(bench.round(there), [], "{round}");
        }
    }

    #[test]
    fn two_machines_with_one_certificate_are_told_apart_from_one_that_moved() {
        let mut bench = Bench::new(2);
        let message = |bench: &Bench| match bench.state.get(Kind::Node, NodeId(10).into()).map(|stored| &stored.object)
        {
            Some(Object::Node(node)) => node.status.message.clone(),
            other => panic!("{other:?}"),
        };
        bench.look();
        // One manager has both sessions, or each of two has one.
        for round in 1..SHARED {
            assert_eq!(bench.round(&[10, 11, 10]), [], "{round}");
        }
        assert_eq!(bench.round(&[10, 11]), []);
        bench.reachable.push(NodeId(2));
        let mut written = Vec::new();
        for _ in 0..SHARED {
            bench.attendance.vouch(NodeId(2), vec![NodeId(10)]);
            written.extend(bench.round(&[10, 11]));
        }
        assert_eq!(written, [(10, NodeState::Ready)]);
        assert_eq!(message(&bench), TWO_MACHINES);
        // It stays written as long as it is so, and no longer.
        bench.attendance.vouch(NodeId(2), vec![NodeId(10)]);
        assert_eq!(bench.round(&[10]), []);
        bench.attendance.vouch(NodeId(2), vec![NodeId(11)]);
        assert_eq!(bench.round(&[10]), [(10, NodeState::Ready)]);
        assert_eq!(message(&bench), "");
    }

    #[test]
    fn a_clock_that_is_set_and_a_look_between_rounds_make_nobody_silent() {
        let mut bench = Bench::new(1);
        bench.look();
        for _ in 0..50 {
            bench.now_ms += 10;
            assert_eq!(bench.look(), []);
        }
        bench.attendance.vouch(NodeId(1), Vec::new());
        bench.now_ms += 3_600_000;
        assert_eq!(bench.look(), []);
        bench.now_ms -= 7_200_000;
        assert_eq!(bench.look(), []);
        // The jump ended one round before its time.
        for _ in 2..MISSED {
            assert_eq!(bench.round(&[]).len(), 0);
            assert!(bench.presence.next_deadline().is_some_and(|at| at <= bench.now_ms + ROUND_MS));
        }
    }

    #[test]
    fn nobody_is_down_before_every_manager_that_can_be_reached_has_spoken() {
        let mut bench = Bench::new(1);
        bench.reachable.push(NodeId(2));
        bench.look();
        for _ in 0..50 {
            assert_eq!(bench.round(&[]), []);
        }
        for _ in 1..MISSED {
            bench.attendance.vouch(NodeId(2), Vec::new());
            assert_eq!(bench.round(&[]), []);
        }
        bench.reachable.pop();
        assert_eq!(bench.round(&[]), [(10, NodeState::Down)]);
    }

    #[test]
    fn a_rack_that_goes_and_comes_back_is_written_down_as_fast_as_may_be() {
        let many = MAX_UNDER_WAY as u128 * 3 + 1;
        let mut bench = Bench::new(many);
        bench.look();
        for there in [&[][..], &(10..10 + many).collect::<Vec<_>>()] {
            let mut written = Vec::new();
            while written.is_empty() {
                written = bench.round(there);
            }
            while bench.presence.next_deadline() == Some(0) {
                written.append(&mut bench.look());
            }
            assert_eq!(written.len() as u128, many);
        }
    }

    #[test]
    fn without_workers_there_are_no_rounds() {
        let mut bench = Bench::new(0);
        assert!(bench.presence.concerns(Kind::Node));
        assert_eq!((bench.look(), bench.presence.next_deadline()), (vec![], None));
    }

    #[test]
    fn a_node_is_here_until_its_last_session_ends() {
        let attendance = Attendance::default();
        let (first, second) = (attendance.enter(NodeId(7)), attendance.enter(NodeId(7)));
        assert_eq!(attendance.here(), [NodeId(7), NodeId(7)]);
        drop(first);
        assert_eq!(attendance.here(), [NodeId(7)]);
        drop(second);
        assert_eq!(attendance.here(), []);
    }
}
