//! Raises the swarm's feature level once every manager supports the new level.
//!
//! A manager announces its level in the hello frame of each connection. Learners must support the level too, because
//! they apply the same entries. After the raise, an older manager is refused at its hello. It would otherwise receive
//! an entry that it does not support, and stop.
//!
//! A stored level below the floor never reaches this loop: Raft's leader raises it before it serves.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::term::{Effect, Event, LeaderLoop};
use skep_base::codec::digest128;
use skep_base::types::api::FEATURE_LEVEL;
use skep_base::types::object::Cluster;
use skep_base::types::{Change, ChangeId, Code, Kind, NodeId, Object, Operation, Status, Timestamp, floor};
use skep_consensus::store::State;

/// The feature level that each peer announced in its latest hello. Clones share the same map.
#[derive(Clone, Debug, Default)]
pub struct PeerLevels(Arc<Mutex<BTreeMap<NodeId, u32>>>);

impl PeerLevels {
    pub fn note(&self, node: NodeId, level: u32) {
        self.lock().insert(node, level);
    }

    /// The members, other than `here`, that have not announced at least the level `needed`.
    fn below(&self, state: &State, here: NodeId, needed: u32) -> Vec<NodeId> {
        let levels = self.lock();
        let members = state.members().values().map(|member| member.node_id);
        members.filter(|node| *node != here && levels.get(node).is_none_or(|level| *level < needed)).collect()
    }

    /// Removes and returns the peers below the swarm's level. Calls `swarm_level` only if a peer is older than this
    /// build.
    pub fn take_below(&self, swarm_level: impl FnOnce() -> u32) -> Vec<NodeId> {
        if self.lock().values().all(|level| *level >= FEATURE_LEVEL) {
            return Vec::new();
        }
        let needed = swarm_level();
        let mut levels = self.lock();
        let below = levels.iter().filter(|(_, level)| **level < needed).map(|(node, _)| *node).collect();
        levels.retain(|_, level| *level >= needed);
        below
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, u32>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

/// Whether a manager whose build has `level` may take part in this swarm.
pub fn admit(state: &State, manager: NodeId, level: u32) -> Result<(), Status> {
    floor::check(format_args!("manager {manager}"), level)?;
    let needed = state.feature_level();
    if level >= needed {
        return Ok(());
    }
    let message = format!("the swarm has feature level {needed}, and this manager's skep understands up to {level}");
    Err(Status::new(Code::FailedPrecondition, message).with_hint("install the version that the other managers run"))
}

/// The leader's loop that raises the feature level.
#[derive(Debug)]
pub struct LevelRaiser {
    peers: PeerLevels,
    is_in_flight: bool,
    next_poll_ms: Option<u64>,
    attempts: u64,
}

impl LevelRaiser {
    pub const fn new(peers: PeerLevels) -> Self {
        Self { peers, is_in_flight: false, next_poll_ms: None, attempts: 0 }
    }
}

impl LeaderLoop for LevelRaiser {
    fn name(&self) -> &'static str {
        "feature level"
    }

    fn concerns(&self, kind: Kind) -> bool {
        kind == Kind::Cluster
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        let Event::Look { state, here, .. } = event else {
            self.is_in_flight = false;
            return Vec::new();
        };
        let cluster = state.cluster().filter(|cluster| cluster.feature_level < FEATURE_LEVEL);
        // Poll, because a hello does not change the store and so does not wake this loop.
        self.next_poll_ms = cluster.map(|_| now_ms + POLL_MS);
        if self.is_in_flight {
            return Vec::new();
        }
        let Some(cluster) = cluster else { return Vec::new() };
        let mut higher = (cluster.feature_level + 1..=FEATURE_LEVEL).rev();
        let Some(level) = higher.find(|level| self.peers.below(state, here, *level).is_empty()) else {
            return Vec::new();
        };
        info!("every manager understands feature level {level}: raising the swarm to it");
        self.is_in_flight = true;
        self.attempts += 1;
        let raised = Cluster { feature_level: level, ..cluster.clone() };
        let change = Change {
            id: ChangeId(digest128(&[b"feature level", &self.attempts.to_le_bytes()])),
            after: state.revision(),
            time: Timestamp(now_ms),
            term: None,
            operations: vec![Operation::Update(Object::Cluster(Box::new(raised)))],
        };
        vec![Effect::Propose { token: self.attempts, change }]
    }

    fn next_deadline(&self) -> Option<u64> {
        self.next_poll_ms
    }
}

const POLL_MS: u64 = 250;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::api::OLDEST_LEVEL;
    use skep_base::types::object::{Profile, RootCa};
    use skep_base::types::{ClusterId, Lineage, MemberChange, RaftId, Revision, Term};

    /// Returns a swarm at this level with the leader 1 and the learner 2.
    fn swarm(feature_level: u32) -> State {
        let mut state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
        let cluster = Cluster { feature_level, ..Cluster::new(ClusterId(1), RootCa::default(), Profile::Lan) };
        let operations = vec![Operation::Create(cluster.into())];
        let change = Change { id: ChangeId(1), after: Revision(0), time: Timestamp(1), term: None, operations };
        state.apply_change(change, Term(1));
        let learner = MemberChange::AddLearner { raft_id: RaftId(2), node_id: NodeId(2), addr: "b:1".into() };
        assert!(state.apply_member_change(&learner));
        state
    }

    #[test]
    fn the_level_rises_when_the_last_member_has_shown_it_and_then_an_older_one_is_turned_away() {
        let mut state = swarm(OLDEST_LEVEL);
        let peers = PeerLevels::default();
        let mut raiser = LevelRaiser::new(peers.clone());
        let mut look = |state: &State| raiser.step(0, Event::Look { state, here: NodeId(1), reachable: &[] });
        assert_eq!(look(&state), [], "the learner has not been heard");
        peers.note(NodeId(2), OLDEST_LEVEL);
        assert_eq!(look(&state), []);
        assert_eq!(admit(&state, NodeId(2), OLDEST_LEVEL), Ok(()));

        peers.note(NodeId(2), FEATURE_LEVEL);
        peers.note(NodeId(3), OLDEST_LEVEL);
        let Some(Effect::Propose { change, .. }) = look(&state).pop() else { panic!("the level is not raised") };
        assert_eq!(peers.take_below(|| state.feature_level()), []);
        state.apply_change(change, Term(1));
        assert_eq!(state.feature_level(), FEATURE_LEVEL);
        assert!(admit(&state, NodeId(3), OLDEST_LEVEL).is_err());
        assert_eq!(peers.take_below(|| state.feature_level()), [NodeId(3)]);
    }

    #[test]
    fn a_manager_below_the_floor_is_turned_away_whatever_level_is_stored() {
        let refusal = admit(&swarm(2), NodeId(2), OLDEST_LEVEL - 1).unwrap_err();
        assert!(refusal.message.contains("runs a skep older than 0.8.0"), "{refusal}");
    }
}
