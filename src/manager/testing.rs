//! The fixture for tests of the managers' logic: a swarm's state, without Raft or threads.

use std::sync::Arc;

use skep_base::types::object::{Cluster, Node};
use skep_base::types::{Change, ChangeId, Kind, NodeId, Object, Operation, Outcome, Position, Timestamp};
use skep_consensus::store::{EventBatch, State, Store};

/// A state to which a test applies changes in order, as the log would. Tests of watches use an `Arc<Store>` for `S`.
pub struct Swarm<S = State> {
    pub state: S,
    /// The time of the test's changes.
    pub now_ms: u64,
    /// How many change ids were given out.
    pub changes: u128,
}

impl<S: Replica> Swarm<S> {
    pub fn with(state: S, now_ms: u64) -> Self {
        Self { state, now_ms, changes: 0 }
    }

    pub fn view<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.state.read(read)
    }

    pub fn cluster(&self) -> Cluster {
        self.view(|state| state.cluster().unwrap().clone())
    }

    pub fn node(&self, id: NodeId) -> Node {
        self.view(|state| match &state.get(Kind::Node, id.into()).unwrap().object {
            Object::Node(node) => (**node).clone(),
            other => panic!("{other:?}"),
        })
    }

    /// Applies a change as the next entry of the log.
    pub fn commit(&mut self, change: &Change) -> Outcome {
        self.state.modify(|state| append(state, change))
    }

    /// Applies operations as a change by another writer. Its id is far from those that tests choose.
    pub fn apply(&mut self, operations: Vec<Operation>) -> Outcome {
        self.changes += 1;
        let id = ChangeId(1 << 100 | self.changes);
        let after = self.view(State::revision);
        self.commit(&Change { id, after, time: Timestamp(self.now_ms), term: None, operations })
    }

    /// As [`Self::apply`], for operations that must be committed.
    #[track_caller]
    pub fn write(&mut self, operations: Vec<Operation>) {
        let outcome = self.apply(operations);
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }

    #[track_caller]
    pub fn update(&mut self, object: impl Into<Object>) {
        self.write(vec![Operation::Update(object.into())]);
    }

    #[track_caller]
    pub fn set_cluster(&mut self, set: impl FnOnce(&mut Cluster)) {
        let mut cluster = self.cluster();
        set(&mut cluster);
        self.update(cluster);
    }

    #[track_caller]
    pub fn set_node(&mut self, id: NodeId, set: impl FnOnce(&mut Node)) {
        let mut node = self.node(id);
        set(&mut node);
        self.update(node);
    }
}

/// Applies `change` at the next index of the current term.
pub fn append(state: &mut State, change: &Change) -> (Outcome, Option<EventBatch>) {
    let Position { term, index } = state.applied();
    state.advance(Position { term, index: index.next() });
    state.apply_change(change.clone(), term)
}

/// Where a [`Swarm`] keeps its state.
pub trait Replica {
    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T;
    fn modify<T>(&mut self, write: impl FnOnce(&mut State) -> (T, Option<EventBatch>)) -> T;
}

impl Replica for State {
    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(self)
    }

    fn modify<T>(&mut self, write: impl FnOnce(&mut State) -> (T, Option<EventBatch>)) -> T {
        write(self).0
    }
}

impl Replica for Arc<Store> {
    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.view(read)
    }

    fn modify<T>(&mut self, write: impl FnOnce(&mut State) -> (T, Option<EventBatch>)) -> T {
        self.write(write)
    }
}
