//! The replicated state as a value: cheap to clone, equal on every replica after the same entries.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::Arc;

use serde::Serialize;

use super::change::{Prepared, Step};
use super::dedup::{Limits, Record, Ring};
use super::hash;
use super::membership::Membership;
use super::names::NameKey;
use super::radix::Paths;
use super::table::{Conflict, New, Search, Table};
use super::watch::EventBatch;
use skep_base::codec::digest128;
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::log::{Configuration, StateHash};
use skep_base::types::object::{Cluster, MembershipState};
use skep_base::types::record::is_record;
use skep_base::types::{
    Change, ChangeId, Index, Kind, Lineage, Member, MemberChange, NodeId, Object, ObjectId, Operation, Outcome,
    Position, RaftId, Refusal, Revision, Role, Selector, Standing, Term, Timestamp,
};

/// An object as the store keeps it. Packed, because the `u128` digest would force 16-byte alignment.
#[repr(Rust, packed(8))]
pub struct Stored {
    /// The object.
    pub object: Object,
    /// The digest of its encoding: its share of the state hash.
    pub hash: u128,
    /// The length of its encoding.
    pub bytes: u32,
}

impl std::fmt::Debug for Stored {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.object.fmt(f)
    }
}

impl Stored {
    /// Encodes the object once, for its digest and size.
    pub fn new(object: Object) -> Self {
        let (hash, length) = hash::object(&object);
        let bytes = u32::try_from(length).expect("an object comes in a change, which is at most 1.5 MiB");
        Self { object, hash, bytes }
    }

    /// Whether it has this name, ignoring case.
    pub(super) fn has_name(&self, name: &[u8]) -> bool {
        self.object.name_bytes().is_some_and(|own| own.eq_ignore_ascii_case(name))
    }
}

/// The maximum matches listed for an ambiguous reference. A one-letter prefix matches every thirtieth id, and resolving
/// a reference blocks the writer.
pub const MAX_CANDIDATES: usize = 100;

/// A table with at most this many objects stays in the CPU cache while it is written, and needs no prefetch.
const CACHED: usize = 200;

/// A state with more objects than this is dropped on another thread.
const LARGE: usize = 20_000;

/// Why a reference does not resolve to exactly one object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// Nothing has this name, id or id prefix.
    #[error("not found")]
    NotFound,
    /// Several objects have this name or id prefix. At most [`MAX_CANDIDATES`] are listed.
    #[error("ambiguous: several objects match")]
    Ambiguous(Vec<ObjectId>),
}

/// Everything that is replicated: objects, members, counters, and the outcomes of recent changes. A persistent value: a
/// clone copies nothing, and neither side sees what is written to the other.
#[derive(Clone)]
pub struct State {
    pub(super) lineage: Lineage,
    pub(super) applied: Position,
    pub(super) revision: Revision,
    /// Boxed, so that a state is small to move and to queue.
    pub(super) tables: Box<[Table; Kind::ALL.len()]>,
    pub(super) membership: Arc<Membership>,
    pub(super) ring: Ring,
    /// The wrapping sum of the objects' digests.
    pub(super) objects_hash: u128,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("lineage", &self.lineage)
            .field("applied", &self.applied)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

impl State {
    /// The state before the first entry: no objects, no members. What a joining manager has until it gets a snapshot.
    pub fn new(lineage: Lineage) -> Self {
        Self::with_limits(lineage, Limits::PRODUCT)
    }

    pub(super) fn with_limits(lineage: Lineage, limits: Limits) -> Self {
        Self {
            lineage,
            applied: Position::default(),
            revision: Revision(0),
            tables: Default::default(),
            membership: Arc::default(),
            ring: Ring::new(limits),
            objects_hash: 0,
        }
    }

    /// The state a new swarm begins with on its first manager: one voter, no objects, as if the log had one entry.
    pub fn bootstrap(lineage: Lineage, node_id: NodeId, addr: impl Into<String>) -> Self {
        Self {
            applied: Position { term: Term(1), index: Index(1) },
            membership: Arc::new(Membership::bootstrap(node_id, addr.into())),
            ..Self::new(lineage)
        }
    }

    /// The object with this id.
    pub fn get(&self, kind: Kind, id: ObjectId) -> Option<&Arc<Stored>> {
        self.table(kind).get(id)
    }

    /// The object with this name, ignoring ASCII case. If names may repeat (nodes, tasks), the one with the lowest id.
    pub fn by_name(&self, kind: Kind, name: &str) -> Option<&Arc<Stored>> {
        self.table(kind).first_named(name.as_bytes())
    }

    /// Resolves a user's reference: an id, a name, or a unique id prefix. Never finds one of the hidden resources in
    /// which the swarm keeps its own records.
    pub fn resolve(&self, kind: Kind, reference: &str) -> Result<Arc<Stored>, ResolveError> {
        if reference.is_empty() {
            return Err(ResolveError::NotFound);
        }
        let is_visible = |stored: &&Arc<Stored>| !is_record(&stored.object);
        if let Some(stored) = reference.parse().ok().and_then(|id| self.get(kind, id)).filter(is_visible) {
            return Ok(stored.clone());
        }
        match one(self.table(kind).named(reference.as_bytes()).filter(is_visible)) {
            Err(ResolveError::NotFound) => {
                one(self.table(kind).with_id_prefix(reference, ObjectId(0)).filter(is_visible))
            }
            found => found,
        }
    }

    /// The objects that match any of the selectors, from the indexes, in order of id, each once.
    pub fn find(&self, kind: Kind, any_of: &[Selector]) -> Vec<&Arc<Stored>> {
        self.find_some(kind, any_of, usize::MAX)
    }

    /// The first `at_most` results of [`Self::find`].
    pub fn find_some(&self, kind: Kind, any_of: &[Selector], at_most: usize) -> Vec<&Arc<Stored>> {
        self.table(kind).find(any_of, at_most)
    }

    /// Plans a [`Self::find`] that starts at id `from`, for callers that page through the results. Takes up to a few
    /// milliseconds.
    pub fn search(&self, kind: Kind, any_of: &[Selector], from: ObjectId) -> Search {
        self.table(kind).search(any_of, from)
    }

    /// Lazily yields the candidates of a search planned on this state, starting at id `from`.
    pub fn candidates<'a, 's>(
        &'a self,
        kind: Kind,
        search: &'s Search,
        from: ObjectId,
    ) -> impl Iterator<Item = &'a Arc<Stored>> + use<'a, 's> {
        self.table(kind).candidates(search, from)
    }

    /// Every object of a kind, in order of id.
    pub fn iter(&self, kind: Kind) -> impl Iterator<Item = &Arc<Stored>> {
        self.table(kind).iter()
    }

    /// How many objects of a kind there are.
    pub fn count(&self, kind: Kind) -> usize {
        self.table(kind).len()
    }

    /// Whether it takes milliseconds to drop the last clone of this state (`sys::heavy`).
    pub fn is_large(&self) -> bool {
        self.tables.iter().map(Table::len).sum::<usize>() > LARGE
    }

    /// The encoded size of all objects of a kind.
    pub fn bytes(&self, kind: Kind) -> u64 {
        self.table(kind).bytes()
    }

    /// The encoded size of all objects: about what a snapshot takes.
    pub fn all_bytes(&self) -> u64 {
        self.tables.iter().map(Table::bytes).sum()
    }

    /// The swarm's settings; `None` until the first manager's first change is applied.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.iter(Kind::Cluster).find_map(|stored| match &stored.object {
            Object::Cluster(cluster) => Some(&**cluster),
            _ => None,
        })
    }

    /// The number of committed changes, which is also the version of the objects that the last change wrote.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The last entry that this state includes.
    pub fn applied(&self) -> Position {
        self.applied
    }

    /// The history that this state belongs to.
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// The Raft group.
    pub fn members(&self) -> &BTreeMap<RaftId, Member> {
        &self.membership.members
    }

    /// This node's entry in the Raft group, if it is a member.
    pub fn member_of(&self, node_id: NodeId) -> Option<&Member> {
        self.membership.of_node(node_id)
    }

    /// The voters and learners.
    pub fn configuration(&self) -> Configuration {
        self.membership.configuration()
    }

    /// The Raft id of the next member.
    pub fn next_raft_id(&self) -> RaftId {
        self.membership.next_raft_id
    }

    /// The role that a node may act in.
    pub fn standing(&self, node_id: NodeId) -> Standing {
        if self.is_revoked(node_id) {
            return Standing::Removed;
        }
        match self.get(Kind::Node, node_id.into()).map(|stored| &stored.object) {
            Some(Object::Node(node)) if node.role == Role::Manager => Standing::Manager,
            Some(_) => Standing::Worker,
            None => Standing::Unknown,
        }
    }

    /// Whether the node was removed as a manager, and its certificate may still be in force.
    pub fn is_revoked(&self, node_id: NodeId) -> bool {
        self.membership.revoked.contains(node_id)
    }

    /// How many revocations are remembered.
    pub fn revocations(&self) -> usize {
        self.membership.revoked.len()
    }

    pub(super) fn revoke(&mut self, node: NodeId, until: Timestamp, now: Timestamp) {
        Arc::make_mut(&mut self.membership).revoked.revoke(node, until, now);
    }

    /// Whether the Raft id was used and its member removed.
    pub fn is_removed_raft_id(&self, raft_id: RaftId) -> bool {
        self.membership.is_removed(raft_id)
    }

    /// The log index that each member is known from `Mark` entries to have had on disk. A member that returns with a
    /// shorter log was rolled back.
    pub fn floors(&self) -> &BTreeMap<RaftId, Index> {
        &self.membership.floors
    }

    /// The outcome of a change, if the deduplication ring still remembers it.
    pub fn remembered(&self, change: ChangeId) -> Option<Outcome> {
        self.ring.get(change)
    }

    /// The newest revision for which the deduplication ring may have evicted outcomes. An unknown change whose `after`
    /// is at most this revision gets [`Outcome::Forgotten`]. `None` if the ring covers all revisions.
    pub fn horizon(&self) -> Option<Revision> {
        self.ring.horizon(self.revision)
    }

    /// Whether the deduplication ring reaches back to revision `after`. If so, a later change that is not in the ring
    /// was certainly never applied.
    pub fn covers(&self, after: Revision) -> bool {
        self.ring.covers(after, self.revision)
    }

    /// The state hash: equal on every replica that applied the same entries.
    pub fn hash(&self) -> u128 {
        self.total(self.objects_hash, self.ring.hash())
    }

    /// Whether `hash`, from a snapshot or backup, matches this state under the current or the older hash algorithm.
    pub fn has_hash(&self, hash: u128) -> bool {
        self.hash() == hash || hash::earlier(self) == hash
    }

    /// Computes the state hash from scratch. The result differs from [`Self::hash`] if memory is corrupt.
    pub fn recompute_hash(&self) -> u128 {
        let objects = Kind::ALL
            .into_iter()
            .flat_map(|kind| self.iter(kind))
            .fold(0, |sum: u128, stored| sum.wrapping_add(hash::object(&stored.object).0));
        self.total(objects, self.ring.recompute_hash())
    }

    pub(super) fn total(&self, objects: u128, ring: u128) -> u128 {
        hash::counters(&self.counters()).wrapping_add(objects).wrapping_add(ring)
    }

    /// The counters and membership, as input to the hash.
    pub(super) fn counters(&self) -> impl Serialize {
        (self.lineage, self.applied, self.revision, &*self.membership, self.ring.forgotten(), self.ring.horizons())
    }

    pub(super) fn table(&self, kind: Kind) -> &Table {
        &self.tables[kind as usize]
    }

    /// Advances to the next entry. Panics unless entries come exactly once and in order: Raft and the store would
    /// disagree on their position, and this replica could diverge.
    pub fn advance(&mut self, position: Position) {
        assert!(
            position.index == self.applied.index.next() && position.term >= self.applied.term,
            "entry {position:?} does not follow {:?}",
            self.applied
        );
        self.applied = position;
    }

    /// Whether the state is large enough for [`Self::fetch`] to help.
    pub fn is_out_of_cache(&self) -> bool {
        self.tables.iter().any(|table| table.len() > CACHED)
    }

    /// Prefetches the memory that these change ids and operations will touch. Each change incurs several dependent
    /// cache misses. Overlapped, the misses of several changes take hardly longer than those of one.
    pub fn fetch<'a>(
        &self,
        ids: impl Iterator<Item = ChangeId>,
        operations: impl ExactSizeIterator<Item = &'a Prepared>,
    ) {
        self.ring.fetch(ids);
        let mut paths = Paths::with_capacity(2 * operations.len());
        let mut created = Vec::with_capacity(operations.len());
        let mut meets_old = false;
        for Prepared(step) in operations {
            let (kind, id, name) = match step {
                Step::Create(new) => {
                    created.push(&new.stored);
                    (new.kind, new.id, new.name)
                }
                Step::AsGiven(Operation::Create(object) | Operation::Update(object)) => {
                    (object.kind(), object.id(), NameKey::of_object(object))
                }
                Step::AsGiven(Operation::Remove { kind, id, .. } | Operation::Require { kind, id, .. }) => {
                    (*kind, *id, None)
                }
                Step::AsGiven(_) | Step::Task(_) => continue,
            };
            let table = self.table(kind);
            if table.len() > CACHED {
                table.add_paths(id, name, &mut paths);
                meets_old |= matches!(step, Step::AsGiven(_));
            }
        }
        // Prefetch the new objects too: in a replay, another core built them, so they are not in this core's cache.
        touch(&created);
        paths.prefetch();
        if meets_old {
            touch(&paths.found());
        }
    }

    /// Checks a change against this state, and applies it atomically if it passes. `term` is the term of its log entry.
    ///
    /// A repeated change id gets its first outcome. Only a committed change has a revision and events. The change is
    /// taken by value, because its objects move into the tables.
    pub fn apply_change(&mut self, mut change: Change, term: Term) -> (Outcome, Option<EventBatch>) {
        let operations = std::mem::take(&mut change.operations);
        self.apply_operations(&change, operations.into_iter().map(Prepared::from), term)
    }

    /// [`Self::apply_change`] for a change whose operations were taken out of it.
    pub fn apply_operations(
        &mut self,
        change: &Change,
        operations: impl ExactSizeIterator<Item = Prepared>,
        term: Term,
    ) -> (Outcome, Option<EventBatch>) {
        debug_assert!(change.operations.is_empty(), "they would be left out");
        let first = self.ring.get(change.id);
        if let Some(outcome) = &first
            && !planted(Fault::RepeatedChangeApplied)
        {
            return (outcome.clone(), None);
        }
        if !self.ring.covers(change.after, self.revision) {
            return (Outcome::Forgotten, None);
        }
        let id = change.id;
        let at = self.revision;
        let (outcome, batch) = match self.try_change(change, operations, term) {
            Ok(batch) => (Outcome::Committed(self.revision), Some(batch)),
            Err(refusal) => (Outcome::Refused(refusal), None),
        };
        if planted(Fault::RefusalTakesRevision) && batch.is_none() {
            self.revision = self.revision.next();
        }
        if first.is_none() {
            self.ring.push(&Record { id, at, outcome: outcome.clone() });
        }
        (outcome, batch)
    }

    /// Stores or removes an object without checks, and returns the previous one. Also used for rollback.
    pub(super) fn replace(&mut self, kind: Kind, id: ObjectId, stored: Option<Arc<Stored>>) -> Option<Arc<Stored>> {
        let added = stored.as_ref().map_or(0, |new| new.hash);
        let old = self.tables[kind as usize].replace(id, stored);
        let removed = old.as_ref().map_or(0, |old| old.hash);
        self.objects_hash = self.objects_hash.wrapping_add(added).wrapping_sub(removed);
        old
    }

    /// Inserts an object unless its id or name is taken.
    pub(super) fn create(&mut self, new: &New) -> Result<(), Conflict> {
        let kind = new.kind;
        let hash = new.stored.hash;
        let unique = kind.has_unique_names() && !planted(Fault::NameUnchecked);
        self.tables[kind as usize].create(new, unique)?;
        self.objects_hash = self.objects_hash.wrapping_add(hash);
        Ok(())
    }

    /// Stops hashing deduplication records during a replay, which evicts most of them anyway. [`Self::hash`] must not
    /// be called until [`Self::settle`].
    pub fn defer(&mut self) {
        self.ring.defer();
    }

    /// Brings the hash up to date after [`Self::defer`].
    pub fn settle(&mut self) {
        self.ring.settle();
    }

    /// Simulates a bit flip: changes an object without updating its digest, the indexes or the hash. Returns false if
    /// the object does not exist. Only for tests of corruption detection.
    pub fn rot(&mut self, kind: Kind, id: ObjectId, flip: impl FnOnce(&mut Object)) -> bool {
        let Some(stored) = self.get(kind, id) else { return false };
        let mut object = stored.object.clone();
        flip(&mut object);
        let stored = Stored { object, hash: stored.hash, bytes: stored.bytes };
        self.tables[kind as usize].corrupt(id, Arc::new(stored));
        true
    }

    /// Applies a membership change if it is allowed, and returns whether it was. A refused change has no effect.
    pub fn apply_member_change(&mut self, change: &MemberChange) -> bool {
        let allowed = self.membership.allows(change);
        if allowed {
            Arc::make_mut(&mut self.membership).apply(change);
        }
        allowed
    }

    /// Marks the node of a member that has left the swarm, so that it is removed next. `None` if it has no object.
    pub fn mark_leaving(&mut self, node: NodeId, position: Position) -> Option<EventBatch> {
        let Object::Node(node) = &self.get(Kind::Node, node.into())?.object else { return None };
        let mut node = node.clone();
        node.spec.desired_role = Role::Worker;
        node.spec.membership = MembershipState::Leaving;
        // The entry has no timestamp, so reuse the object's last one.
        let time = node.meta.updated_at;
        let after = self.revision;
        let id = ChangeId(digest128(&[b"leave", &position.index.0.to_le_bytes()]));
        let change = Change { id, after, time, term: None, operations: vec![Operation::Update(Object::Node(node))] };
        self.apply_change(change, position.term).1
    }

    /// Sets a member's address. Returns false and changes nothing if no member has both ids.
    pub fn set_address(&mut self, raft_id: RaftId, node_id: NodeId, addr: &str) -> bool {
        Arc::make_mut(&mut self.membership).set_address(raft_id, node_id, addr)
    }

    /// Applies a `Mark` command, which must be the current entry: records the voters' log positions and returns the
    /// state hash. Returns `None` in a replay, where no hash is compared.
    pub fn mark(&mut self, floors: &[(RaftId, Index)]) -> Option<StateHash> {
        Arc::make_mut(&mut self.membership).raise_floors(floors);
        let hash = || StateHash { index: self.applied.index, revision: self.revision, sum: self.hash() };
        (!self.ring.is_deferred()).then(hash)
    }

    fn try_change(
        &mut self,
        change: &Change,
        operations: impl ExactSizeIterator<Item = Prepared>,
        term: Term,
    ) -> Result<EventBatch, Refusal> {
        if change.term.is_some_and(|made_in| made_in != term) && !planted(Fault::TermUnchecked) {
            return Err(Refusal::TermChanged);
        }
        super::change::execute(self, operations, change.time)
    }
}

/// Prefetches objects and their names into the CPU cache, overlapping the misses.
fn touch(objects: &[&Arc<Stored>]) {
    for stored in objects {
        // Touch the object's first and last cache lines.
        black_box((Arc::strong_count(stored), stored.bytes));
    }
    for stored in objects {
        black_box(stored.object.name_bytes().and_then(<[u8]>::first).copied());
    }
}

fn one<'a>(mut found: impl Iterator<Item = &'a Arc<Stored>>) -> Result<Arc<Stored>, ResolveError> {
    match (found.next(), found.next()) {
        (None, _) => Err(ResolveError::NotFound),
        (Some(only), None) => Ok(only.clone()),
        (Some(first), Some(second)) => {
            let ids = [first, second].into_iter().chain(found).map(|stored| stored.object.id());
            Err(ResolveError::Ambiguous(ids.take(MAX_CANDIDATES).collect()))
        }
    }
}
