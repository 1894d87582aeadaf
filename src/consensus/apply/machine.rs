//! Applies committed entries to the store, one at a time and in log order.

use std::sync::Arc;

use raft::eraftpb::Entry;

use super::read::{Commands, Content, Decoded, Decoder, Head, read};
use crate::store::{Event, EventBatch, Prepared, State, Store};
use skep_base::codec::DecodeError;
use skep_base::types::api::Action;
use skep_base::types::log::{Command, StateHash};
use skep_base::types::{Index, MemberChange, NodeId, Object, Outcome, Position, Role};

/// Applies entries to the store. There is one per node: it is the only writer.
#[derive(Debug)]
pub struct Applier {
    store: Arc<Store>,
    departed: Vec<NodeId>,
    /// During a replay, the first entry whose events are kept for watchers. The bounded watch ring would evict nearly
    /// all earlier events anyway.
    watched_from: Index,
    /// A read-ahead buffer. It is empty between calls, and kept for its capacity.
    ahead: Commands,
}

/// The maximum number of entries decoded ahead.
const AHEAD: usize = 32;
/// Decoding ahead stops once this many bytes are reached.
const AHEAD_BYTES: usize = 256 << 10;

/// What an entry did.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// No effect: the entry is the empty one that begins a term, or a `Mark` during a replay.
    None,
    /// A change was decided, with this outcome.
    Outcome(Outcome),
    /// A membership change was decided. Raft adopts the configuration only if it was accepted.
    Member {
        /// The requested change.
        change: MemberChange,
        /// Whether the change was applied.
        accepted: bool,
    },
    /// A member's address was noted, or refused because no such member exists.
    Address,
    /// The state hash that a `Mark` entry asks for, so that replicas can compare their states. A replay computes none.
    Mark(StateHash),
}

/// An entry that this build cannot apply. The node must stop: skipping it would make this replica differ from the
/// others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry is corrupt, or was written by a newer build.
    #[error("log entry {index} cannot be read: {source}")]
    Undecodable {
        /// The entry's index.
        index: Index,
        /// The decoding error.
        source: DecodeError,
    },
    /// The entry is of a kind that this build does not know.
    #[error("log entry {index} is {what}, which this version of skep does not understand")]
    NotUnderstood {
        /// The entry's index.
        index: Index,
        /// A description of the entry's kind.
        what: &'static str,
    },
}

impl Applier {
    /// The writer of `store`.
    pub fn new(store: Arc<Store>) -> Self {
        Self { store, departed: Vec::new(), watched_from: Index(0), ahead: Commands::default() }
    }

    /// Takes the nodes that were removed or demoted since the last call. Their open connections must be rechecked.
    pub fn take_departed(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.departed)
    }

    /// The store it writes.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Runs `feed`, which applies the log up to `last` at startup, in a faster replay mode. The state hash must not be
    /// read until this returns. The state is then consistent even if `feed` failed, and another replay may follow.
    /// `last` only determines which events are kept.
    pub fn replay<T>(&mut self, last: Index, feed: impl FnOnce(&mut Self) -> T) -> T {
        self.watched_from = Index(last.0.saturating_sub(self.store.most_watched()));
        self.store.write(|state| (state.defer(), None));
        let result = feed(self);
        self.store.write(|state| (state.settle(), None));
        self.watched_from = Index(0);
        result
    }

    /// Applies the entry that follows the last one applied.
    ///
    /// # Panics
    ///
    /// When the entry is not the next one: raft and the store disagree on where they are.
    pub fn apply(&mut self, entry: &Entry) -> Result<Effect, ApplyError> {
        let (head, operations, of_tasks) = read(entry)?;
        let operations = operations.into_iter().map(Prepared::from).chain(of_tasks.into_iter().map(Prepared::task));
        Ok(self.carry_out(head, operations.collect::<Vec<_>>().into_iter()))
    }

    /// Like [`Self::apply`] for consecutive entries, calling `each` with every effect. Entries are decoded and
    /// prefetched in groups. After an error, some entries before the failing one may therefore be unapplied.
    pub fn apply_all<'a>(
        &mut self,
        entries: impl IntoIterator<Item = &'a Entry>,
        mut each: impl FnMut(&'a Entry, Effect),
    ) -> Result<(), ApplyError> {
        let most = if self.store.view(State::is_out_of_cache) { AHEAD } else { 1 };
        let mut entries = entries.into_iter();
        let mut commands = std::mem::take(&mut self.ahead);
        let mut together = Vec::with_capacity(most.min(entries.size_hint().0));
        loop {
            let mut bytes = 0;
            let mut revision = self.store.revision();
            while together.len() < most
                && bytes < AHEAD_BYTES
                && let Some(entry) = entries.next()
            {
                bytes += entry.data.len();
                revision.0 += u64::from(commands.push(entry, revision)?);
                together.push(entry);
            }
            if together.is_empty() {
                commands.operations.shrink_to(4 * AHEAD);
                self.ahead = commands;
                return Ok(());
            }
            let mut applied = together.drain(..);
            self.carry_out_together(applied.len(), &mut commands, |effect| {
                each(applied.next().expect("each has one effect"), effect);
            });
        }
    }

    /// A decoder for the entries after the last one applied.
    pub fn decoder(&self) -> Decoder {
        Decoder::after(self.store.revision())
    }

    /// Like [`Self::apply_all`] for entries decoded on another thread. Empties `decoded` and keeps its capacity.
    pub fn apply_decoded(&mut self, decoded: &mut Decoded) {
        while let count @ 1.. = decoded.commands.heads.len().min(AHEAD) {
            self.carry_out_together(count, &mut decoded.commands, drop);
        }
        decoded.report_revision(self.store.revision());
    }

    /// Prefetches and applies the first `count` commands. `count` should be small.
    fn carry_out_together(&mut self, count: usize, commands: &mut Commands, mut each: impl FnMut(Effect)) {
        if count > 1 {
            self.store.view(|state| commands.fetch(count, state));
        }
        for (head, operations) in commands.heads.drain(..count) {
            each(self.carry_out(head, commands.operations.drain(..operations)));
        }
    }

    /// Applies an entry that was [`read`].
    fn carry_out(&mut self, head: Head, operations: impl ExactSizeIterator<Item = Prepared>) -> Effect {
        let Head { position, content } = head;
        match content {
            Content::Command(command) => self.apply_command(position, command, operations),
            Content::Member { change, agrees } => self.apply_member_change(position, change, agrees),
            Content::Nothing => self.write(position, |state| {
                state.advance(position);
                (Effect::None, None)
            }),
        }
    }

    fn apply_command(
        &mut self,
        position: Position,
        command: Command,
        operations: impl ExactSizeIterator<Item = Prepared>,
    ) -> Effect {
        let mut departed = Vec::new();
        let effect = self.write(position, |state| {
            state.advance(position);
            match command {
                Command::Change(change) => {
                    let (outcome, events) = state.apply_operations(&change, operations, position.term);
                    departed.extend(events.iter().flat_map(|batch| &*batch.events).filter_map(departed_node));
                    (Effect::Outcome(outcome), events)
                }
                Command::SetAddress { raft_id, node_id, addr } => {
                    state.set_address(raft_id, node_id, &addr);
                    (Effect::Address, None)
                }
                Command::Mark { floors } => (state.mark(&floors).map_or(Effect::None, Effect::Mark), None),
            }
        });
        self.departed.append(&mut departed);
        effect
    }

    fn write<T>(&self, position: Position, write: impl FnOnce(&mut State) -> (T, Option<EventBatch>)) -> T {
        if position.index >= self.watched_from { self.store.write(write) } else { self.store.write_unwatched(write) }
    }

    fn apply_member_change(&self, position: Position, change: MemberChange, agrees: bool) -> Effect {
        self.write(position, |state| {
            state.advance(position);
            if !agrees {
                return (Effect::Member { change, accepted: false }, None);
            }
            let leaves = match change {
                MemberChange::Leave { raft_id } => state.members().get(&raft_id).map(|member| member.node_id),
                _ => None,
            };
            let accepted = state.apply_member_change(&change);
            let events = if accepted { leaves.and_then(|node| state.mark_leaving(node, position)) } else { None };
            (Effect::Member { change, accepted }, events)
        })
    }
}

/// The node that the event removes or demotes, if any.
fn departed_node(event: &Event) -> Option<NodeId> {
    let Object::Node(node) = &event.object.object else { return None };
    let was_manager =
        || matches!(event.old.as_ref().map(|old| &old.object), Some(Object::Node(old)) if old.role == Role::Manager);
    let is_gone = match event.action {
        Action::Create => false,
        Action::Update => node.role == Role::Worker && was_manager(),
        Action::Remove => true,
    };
    is_gone.then_some(node.id)
}

#[cfg(test)]
pub(super) mod tests {
    use protobuf::Message as _;
    use raft::eraftpb::{ConfChange, ConfChangeType, EntryType};

    use super::*;
    use skep_base::codec::envelope;
    use skep_base::types::object::{Config, MembershipState, Node};
    use skep_base::types::{
        Change, ChangeId, Kind, Lineage, ObjectId, Operation, RaftId, Refusal, Revision, Timestamp,
    };

    pub fn applier() -> Applier {
        Applier::new(Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 1 << 20)))
    }

    pub fn entry(index: u64, payload: Vec<u8>) -> Entry {
        Entry { index, term: 1, data: payload.into(), ..Entry::default() }
    }

    /// An entry that makes a config; the id of change and config is the entry's index.
    pub fn create(index: u64, name: &str) -> Entry {
        let mut config = Config { id: ObjectId(u128::from(index)), ..Config::default() };
        config.spec.annotations.name = name.to_owned();
        let change = Change {
            id: ChangeId(u128::from(index)),
            after: Revision(0),
            time: Timestamp(5),
            term: None,
            operations: vec![Operation::Create(config.into())],
        };
        entry(index, super::super::encode(&Command::Change(change)))
    }

    /// A membership entry as Raft proposes it: `change` inside a `ConfChange` of `kind` and `raft_id`.
    pub fn member(index: u64, kind: ConfChangeType, raft_id: u64, change: &MemberChange) -> Entry {
        let outer = ConfChange {
            change_type: kind,
            node_id: raft_id,
            context: envelope::encode(change).into(),
            ..ConfChange::default()
        };
        let payload = outer.write_to_bytes().unwrap();
        Entry { entry_type: EntryType::EntryConfChange, ..entry(index, payload) }
    }

    pub fn learner(raft_id: u64) -> MemberChange {
        MemberChange::AddLearner { raft_id: RaftId(raft_id), node_id: NodeId(9), addr: "b:1".into() }
    }

    /// Applies the entries, each with the effect it must have.
    fn check(script: &[(Entry, Effect)]) -> Applier {
        let mut applier = applier();
        for (entry, expected) in script {
            assert_eq!(applier.apply(entry).as_ref(), Ok(expected), "{entry:?}");
            let applied = applier.store().view(State::applied);
            assert_eq!((applied.index.0, applied.term.0), (entry.index, entry.term));
            applier.store().view(|state| assert_eq!(state.hash(), state.recompute_hash()));
        }
        applier
    }

    #[test]
    fn changes_that_are_read_ahead_keep_their_own_operations() {
        let change = |index: u64| {
            let node =
                |number: u64| Operation::Create(Node::new(NodeId((8 * index + number).into()), Role::Worker).into());
            let id = ChangeId(index.into());
            let after = Revision(0);
            let time = Timestamp(5);
            Command::Change(Change { id, after, time, term: None, operations: (0..index % 5).map(node).collect() })
        };
        let mixed = |index| match index % 11 {
            0 => entry(index, Vec::new()),
            1 => entry(index, super::super::encode(&Command::Mark { floors: Vec::new() })),
            2 => member(index, ConfChangeType::AddLearnerNode, 2, &learner(2)),
            _ => entry(index, super::super::encode(&change(index))),
        };
        let entries: Vec<_> = (2..600).map(mixed).collect();
        let mut singly = applier();
        let mut together = applier();
        let mut effects = Vec::new();
        let expected: Vec<_> = entries.iter().map(|entry| singly.apply(entry).unwrap()).collect();
        together.apply_all(&entries[..200], |_, effect| effects.push(effect)).unwrap();
        assert!(together.store().view(State::is_out_of_cache));
        together.apply_all(entries[200..210].iter().chain([&entry(212, vec![0xff])]), |_, _| {}).unwrap_err();
        together.apply_all(&entries[200..400], |_, effect| effects.push(effect)).unwrap();
        let mut decoded = Decoded::default();
        together.decoder().decode(&entries[400..], &mut decoded).unwrap();
        together.apply_decoded(&mut decoded);
        assert_eq!(effects, expected[..400]);
        assert_eq!(together.store().view(State::hash), singly.store().view(State::hash));
    }

    #[test]
    fn every_kind_of_entry_has_its_effect() {
        let promote = MemberChange::Promote { raft_id: RaftId(2) };
        let remove = MemberChange::Remove { raft_id: RaftId(2) };
        let judged = |change: &MemberChange, accepted| Effect::Member { change: change.clone(), accepted };
        let address = Command::SetAddress { raft_id: RaftId(2), node_id: NodeId(9), addr: "c:1".into() };
        let applier = check(&[
            (entry(2, Vec::new()), Effect::None),
            (create(3, "one"), Effect::Outcome(Outcome::Committed(Revision(1)))),
            (
                create(4, "ONE"),
                Effect::Outcome(Outcome::Refused(Refusal::NameConflict { kind: Kind::Config, holder: ObjectId(3) })),
            ),
            (member(5, ConfChangeType::AddLearnerNode, 2, &learner(2)), judged(&learner(2), true)),
            (member(6, ConfChangeType::AddLearnerNode, 2, &learner(2)), judged(&learner(2), false)),
            (entry(7, super::super::encode(&address)), Effect::Address),
            (member(8, ConfChangeType::AddNode, 2, &promote), judged(&promote, true)),
        ]);
        applier.store().view(|state| {
            assert_eq!(state.members()[&RaftId(2)].addr, "c:1");
            assert_eq!(state.configuration().voters, [RaftId(1), RaftId(2)]);
        });
        let mut applier = applier;
        let mark = entry(9, super::super::encode(&Command::Mark { floors: vec![(RaftId(2), Index(8))] }));
        let effect = applier.apply(&mark).unwrap();
        let sum = applier.store().view(State::hash);
        assert_eq!(effect, Effect::Mark(StateHash { index: Index(9), revision: Revision(1), sum }));
        assert_eq!(applier.apply(&member(10, ConfChangeType::RemoveNode, 2, &remove)), Ok(judged(&remove, true)));
        assert!(applier.store().view(|state| state.floors().is_empty() && state.is_removed_raft_id(RaftId(2))));
    }

    #[test]
    fn a_member_that_leaves_marks_its_node_in_the_same_entry_and_one_that_is_taken_out_does_not() {
        let node = |index: u64, id: u128| {
            let object = Node::new(NodeId(id), Role::Manager);
            let operations = vec![Operation::Create(object.into())];
            let id = ChangeId(id);
            let after = Revision(0);
            let time = Timestamp(70);
            entry(index, super::super::encode(&Command::Change(Change { id, after, time, term: None, operations })))
        };
        let add = |raft_id: u64, id: u128| {
            let raft_id = RaftId(raft_id);
            let node_id = NodeId(id);
            let addr = format!("{id}:1");
            MemberChange::AddLearner { raft_id, node_id, addr }
        };
        let leave = |id| MemberChange::Leave { raft_id: RaftId(id) };
        let remove = MemberChange::Remove { raft_id: RaftId(3) };
        let committed = |revision| Effect::Outcome(Outcome::Committed(Revision(revision)));
        let judged = |change: &MemberChange, accepted| Effect::Member { change: change.clone(), accepted };
        let applier = check(&[
            (node(2, 20), committed(1)),
            (node(3, 30), committed(2)),
            (member(4, ConfChangeType::AddLearnerNode, 2, &add(2, 20)), judged(&add(2, 20), true)),
            (member(5, ConfChangeType::AddLearnerNode, 3, &add(3, 30)), judged(&add(3, 30), true)),
            (member(6, ConfChangeType::AddLearnerNode, 4, &add(4, 40)), judged(&add(4, 40), true)),
            // A member without a node object can leave. The last voter cannot, and its node is not marked `Leaving`.
            (member(7, ConfChangeType::RemoveNode, 4, &leave(4)), judged(&leave(4), true)),
            (member(8, ConfChangeType::RemoveNode, 1, &leave(1)), judged(&leave(1), false)),
            (member(9, ConfChangeType::RemoveNode, 3, &remove), judged(&remove, true)),
            (member(10, ConfChangeType::RemoveNode, 2, &leave(2)), judged(&leave(2), true)),
            (member(11, ConfChangeType::RemoveNode, 2, &leave(2)), judged(&leave(2), false)),
        ]);
        applier.store().view(|state| {
            assert_eq!((state.members().len(), state.revision()), (1, Revision(3)));
            let node = |id: u128| match &state.get(Kind::Node, ObjectId(id)).unwrap().object {
                Object::Node(node) => (node.spec.membership, node.meta.updated_at),
                other => panic!("{other:?}"),
            };
            assert_eq!(node(20), (MembershipState::Leaving, Timestamp(70)));
            assert_ne!(node(30).0, MembershipState::Leaving);
        });
    }

    #[test]
    fn a_membership_entry_whose_two_accounts_disagree_is_refused() {
        let change = learner(2);
        let refused = Effect::Member { change: change.clone(), accepted: false };
        let applier = check(&[
            (member(2, ConfChangeType::AddNode, 2, &change), refused.clone()),
            (member(3, ConfChangeType::RemoveNode, 2, &change), refused.clone()),
            (member(4, ConfChangeType::AddLearnerNode, 3, &change), refused),
        ]);
        assert_eq!(applier.store().view(|state| state.members().len()), 1);
    }

    #[test]
    fn an_entry_that_is_not_understood_is_an_error_and_changes_nothing() {
        let mut newer = create(2, "one");
        newer.data = [&[envelope::VERSION + 2][..], &newer.data[1..]].concat().into();
        let mut cut = create(2, "one");
        cut.data = cut.data.slice(..cut.data.len() - 1);
        let conf = |payload: &[u8]| Entry { entry_type: EntryType::EntryConfChange, ..entry(2, payload.to_vec()) };
        let without_context = ConfChange { node_id: 2, ..ConfChange::default() }.write_to_bytes().unwrap();
        let joint = Entry { entry_type: EntryType::EntryConfChangeV2, ..entry(2, Vec::new()) };
        for bad in [newer, cut, conf(b"\xff\xff"), conf(b""), conf(&without_context), joint] {
            let mut applier = applier();
            let before = applier.store().view(State::hash);
            let error = applier.apply(&bad).unwrap_err();
            assert!(error.to_string().contains("log entry 2"), "{error}");
            assert_eq!(applier.store().view(State::hash), before);
        }
    }

    #[test]
    fn flipped_bits_never_panic_and_never_corrupt_the_state() {
        let good = [create(2, "one"), member(2, ConfChangeType::AddLearnerNode, 2, &learner(2))];
        for entry in good {
            for (place, bit) in (0..entry.data.len()).flat_map(|place| (0..8).map(move |bit| (place, bit))) {
                let mut payload = entry.data.to_vec();
                payload[place] ^= 1 << bit;
                let mut applier = applier();
                let result = applier.apply(&Entry { data: payload.into(), ..entry.clone() });
                let applied = applier.store().view(|state| {
                    assert_eq!(state.hash(), state.recompute_hash(), "bit {bit} of byte {place}");
                    state.applied().index.0
                });
                assert_eq!(applied, if result.is_ok() { 2 } else { 1 }, "bit {bit} of byte {place}");
            }
        }
    }

    #[test]
    fn two_replicas_that_applied_the_same_entries_are_equal() {
        let entries: Vec<Entry> = (2..50).map(|index| create(index, &format!("c{}", index % 13))).collect();
        let mut one = applier();
        let mut two = applier();
        for entry in &entries {
            assert_eq!(one.apply(entry), two.apply(entry));
        }
        assert_eq!(one.store().view(State::hash), two.store().view(State::hash));
        two.apply(&entry(50, Vec::new())).unwrap();
        assert_ne!(one.store().view(State::hash), two.store().view(State::hash));
    }

    #[test]
    fn a_replay_leads_to_the_same_state_and_to_the_newest_events() {
        let entries: Vec<Entry> = (2..400).map(|index| create(index, &format!("c{}", index % 301))).collect();
        let mut applied = Applier::new(Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 20 << 10)));
        let mut replayed = Applier::new(Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), 20 << 10)));
        for entry in &entries {
            applied.apply(entry).unwrap();
        }
        replayed
            .replay(Index(399), |applier| entries.iter().try_for_each(|entry| applier.apply(entry).map(drop)))
            .unwrap();
        for applier in [&mut applied, &mut replayed] {
            assert_eq!(applier.apply(&entry(400, Vec::new())), Ok(Effect::None));
            assert_eq!(applier.store().view(State::recompute_hash), applier.store().view(State::hash));
        }
        let applied = applied.store();
        let replayed = replayed.store();
        assert_eq!(applied.view(State::hash), replayed.view(State::hash));
        let oldest = |store: &Store| match store.watch_from(Lineage(1), Revision(1)) {
            Err(crate::store::WatchError::TooOld { oldest }) => oldest,
            found => panic!("{found:?}"),
        };
        assert_eq!(oldest(applied), oldest(replayed));
        let events = |store: &Store| {
            let mut cursor = store.watch_from(Lineage(1), oldest(store)).unwrap();
            store.poll(&mut cursor, 1000).unwrap().iter().map(|batch| batch.revision).collect::<Vec<_>>()
        };
        assert_eq!(events(applied), events(replayed));
        // A replay that ends early leaves a state that can be read.
        let mut cut = applier();
        let fails: Result<(), _> = cut.replay(Index(9), |applier| {
            applier.apply(&entries[0]).unwrap();
            Err("cut")
        });
        assert_eq!(fails, Err("cut"));
        assert_eq!(cut.store().view(|state| (state.hash(), state.count(Kind::Config))).1, 1);
    }

    #[test]
    fn a_replay_takes_every_kind_of_entry_and_goes_on_where_another_one_ended() {
        let node = |index: u64, id: u128| {
            let operations = vec![Operation::Create(Node::new(NodeId(id), Role::Manager).into())];
            let id = ChangeId(id);
            let after = Revision(0);
            let time = Timestamp(70);
            entry(index, super::super::encode(&Command::Change(Change { id, after, time, term: None, operations })))
        };
        let promote = MemberChange::Promote { raft_id: RaftId(2) };
        let leave = MemberChange::Leave { raft_id: RaftId(2) };
        let mark = Command::Mark { floors: vec![(RaftId(1), Index(3))] };
        let address = Command::SetAddress { raft_id: RaftId(2), node_id: NodeId(9), addr: "c:1".into() };
        let entries = [
            create(2, "one"),
            node(3, 9),
            member(4, ConfChangeType::AddLearnerNode, 2, &learner(2)),
            member(5, ConfChangeType::AddNode, 2, &promote),
            entry(6, super::super::encode(&mark)),
            // This entry produces an event, and more events follow.
            member(7, ConfChangeType::RemoveNode, 2, &leave),
            entry(8, super::super::encode(&address)),
            create(9, "two"),
            entry(10, Vec::new()),
            create(11, "TWO"),
            create(12, "three"),
        ];
        // Ring sizes that hold all events, the last few, and only the newest. For each, split the replay at every
        // entry.
        for ring in [1 << 20, 400, 0] {
            let new = || Applier::new(Arc::new(Store::new(State::bootstrap(Lineage(1), NodeId(1), "a:1"), ring)));
            let mut applied = new();
            for entry in &entries {
                applied.apply(entry).unwrap();
            }
            for split in 0..entries.len() {
                let mut replayed = new();
                for part in [&entries[..split], &entries[split..]] {
                    let last = Index(part.last().map_or(0, |entry| entry.index));
                    let feed =
                        |applier: &mut Applier| part.iter().try_for_each(|entry| applier.apply(entry).map(|_| ()));
                    replayed.replay(last, feed).unwrap();
                }
                assert_eq!(replayed.take_departed(), applied.departed, "{split}");
                let one = applied.store();
                let other = replayed.store();
                assert_eq!(one.view(State::hash), other.view(State::hash), "{split}");
                assert_eq!(other.view(State::hash), other.view(State::recompute_hash), "{split}");
                let revision = one.revision();
                assert!(other.watch_from(Lineage(1), revision).is_ok());
                let newest =
                    other.watch_from(Lineage(1), Revision(revision.0 - 1)).map(|mut cursor| other.poll(&mut cursor, 9));
                assert_eq!(newest.map(|batches| batches.unwrap().len()), Ok(1), "{split}");
            }
        }
    }

    #[test]
    #[should_panic(expected = "does not follow")]
    fn a_gap_is_a_broken_invariant() {
        let _ = applier().apply(&entry(3, Vec::new()));
    }

    #[test]
    #[should_panic(expected = "does not follow")]
    fn a_repeated_entry_is_a_broken_invariant() {
        let mut applier = applier();
        applier.apply(&entry(2, Vec::new())).unwrap();
        let _ = applier.apply(&entry(2, Vec::new()));
    }
}
