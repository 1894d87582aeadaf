//! Keeps one node's copy of its records current. Events only mark what is dirty; what is sent comes from the present state.

use std::collections::{BTreeMap, BTreeSet};

use super::kinds::{self, KINDS};
use super::rules::Entry;
use super::{by_id, of_kind};
use crate::constraint::has_level;
use skep_base::codec::digest128;
use skep_base::types::object::{MembershipState, Node};
use skep_base::types::record::{AssignedRecord, StoredRecord};
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

/// What one stream of assignments has sent of the records, and what it has yet to look at. At first that is everything.
#[derive(Debug, Default)]
pub struct Feed {
    /// The kinds whose changed records are all in `dirty`.
    scanned: BTreeSet<&'static str>,
    dirty: BTreeSet<(&'static str, ObjectId)>,
    /// A digest of each record that the node holds.
    sent: BTreeMap<(&'static str, ObjectId), u128>,
}

impl Feed {
    /// Whether a change of this record can concern any node.
    pub fn depends_on(record: StoredRecord<'_>) -> bool {
        sent_kinds().any(|entry| entry.kind == record.kind() || entry.depends_on.contains(&record.kind()))
    }

    /// The record was written or removed.
    pub fn mark(&mut self, record: StoredRecord<'_>) {
        for entry in sent_kinds() {
            // The second condition bounds the set of a node that reads nothing.
            if entry.depends_on.contains(&record.kind()) || self.dirty.len() >= MAX_MARKED {
                self.scanned.remove(entry.kind);
            } else if entry.kind == record.kind() {
                self.dirty.insert((entry.kind, record.id()));
            }
        }
    }

    /// The node or the cluster has changed, or events were missed.
    pub fn mark_all(&mut self) {
        self.scanned.clear();
    }

    /// The next difference between what the node holds and what it should.
    pub fn next(&mut self, state: &State, node: NodeId) -> Option<AssignedRecord> {
        for entry in sent_kinds().filter(|entry| self.scanned.insert(entry.kind)) {
            self.dirty.extend(self.sent.keys().filter(|(kind, _)| *kind == entry.kind));
            if receiver(state, node, entry).is_some() {
                self.dirty.extend(of_kind(state, entry.kind).map(|stored| (entry.kind, stored.id())));
            }
        }
        while let Some((kind, id)) = self.dirty.pop_first() {
            let json = kinds::find(kind)
                .and_then(|entry| (entry.for_node)(by_id(state, id)?, state, receiver(state, node, entry)?));
            let digest = json.as_ref().map(|json| digest128(&[json.0.as_slice()]));
            let held = match digest {
                Some(digest) => self.sent.insert((kind, id), digest),
                None => self.sent.remove(&(kind, id)),
            };
            if held != digest {
                return Some(AssignedRecord { kind: kind.to_owned(), id, json });
            }
        }
        None
    }
}

fn sent_kinds() -> impl Iterator<Item = &'static Entry> {
    KINDS.iter().filter(|entry| entry.receivers.is_some())
}

/// Returns the node if it receives this kind.
fn receiver<'a>(state: &'a State, node: NodeId, entry: &Entry) -> Option<&'a Node> {
    state.node(node).filter(|node| is_receiver(state, node, entry))
}

fn is_receiver(state: &State, node: &Node, entry: &Entry) -> bool {
    node.spec.membership != MembershipState::Pending
        && has_level(node, entry.level)
        && entry.receivers.is_some_and(|receives| receives(state, node))
}

const MAX_MARKED: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::testing::Note;
    use skep_base::types::api::OLDEST_LEVEL;
    use skep_base::types::{Lineage, Role};

    #[test]
    fn a_node_receives_a_kind_above_the_floor_only_if_it_states_that_level() {
        let state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
        let receives = |node_level, level| {
            let mut node = Node::new(NodeId(1), Role::Worker);
            node.spec.membership = MembershipState::Accepted;
            node.description.update_facts(|facts| facts.feature_level = Some(node_level));
            is_receiver(&state, &node, &Entry { level, ..Entry::of::<Note>() })
        };
        assert!(receives(OLDEST_LEVEL - 1, OLDEST_LEVEL), "a stored description may be out of date");
        assert!(!receives(OLDEST_LEVEL, OLDEST_LEVEL + 1));
        assert!(receives(OLDEST_LEVEL + 1, OLDEST_LEVEL + 1));
    }
}
