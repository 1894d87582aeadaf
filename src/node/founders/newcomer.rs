//! Decides what a founder tidies up after it has joined. It does no I/O.

use std::collections::BTreeMap;

use skep_base::types::founding::Vacancy;
use skep_base::types::object::Node;
use skep_base::types::{NodeId, Role};
use skep_consensus::store::State;
use skep_manager::records;

/// One write. Each may be repeated.
#[derive(Debug, PartialEq, Eq)]
pub enum Chore {
    /// Take over labels of the box that this one has replaced.
    SetLabels(BTreeMap<String, String>),
    /// Remove the [`Vacancy`] with this key.
    CloseVacancy(String),
    /// Remove a node that an interrupted join of this box has left.
    RemoveNode(NodeId),
}

/// Returns the next chore of the box `own`, which answers at `address` in a list of `founders` addresses.
pub fn next_chore(state: &State, own: NodeId, address: &str, founders: usize) -> Option<Chore> {
    let node = state.node(own)?;
    if let Some(Vacancy { address, predecessor, mut labels }) = records::get(state, address) {
        // What a person has set since is newer.
        labels.retain(|key, _| predecessor != own && !node.spec.annotations.labels.contains_key(key));
        return Some(if labels.is_empty() { Chore::CloseVacancy(address) } else { Chore::SetLabels(labels) });
    }
    // Boxes from one image may share a name. While one of them is missing, such a node may be its join in progress.
    if state.members().len() < founders {
        return None;
    }
    let is_leftover = |other: &&Node| {
        other.role == Role::Manager
            && other.description.hostname == node.description.hostname
            && other.meta.created_at < node.meta.created_at
            && state.member_of(other.id).is_none()
            && other.has_never_connected()
    };
    state.nodes().find(is_leftover).map(|leftover| Chore::RemoveNode(leftover.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{Change, ChangeId, Lineage, Operation, Outcome, Term, Timestamp};

    const OWN: NodeId = NodeId(1);

    fn apply(state: &mut State, time: u64, operations: Vec<Operation>) {
        let id = ChangeId(time.into());
        let change = Change { id, after: state.revision(), time: Timestamp(time), term: None, operations };
        assert!(matches!(state.apply_change(change, Term(1)).0, Outcome::Committed(_)));
    }

    fn manager(id: u128, name: &str) -> Node {
        let mut node = Node::new(NodeId(id), Role::Manager);
        name.clone_into(&mut node.description.hostname);
        node
    }

    #[test]
    fn only_an_earlier_unfinished_join_under_the_own_name_is_removed_and_only_once_all_founders_have_joined() {
        let check = |other: Node, created_ms, founders| {
            let mut state = State::bootstrap(Lineage(1), OWN, "a:1");
            apply(&mut state, 10, vec![Operation::Create(manager(1, "pi").into())]);
            apply(&mut state, created_ms, vec![Operation::Create(other.into())]);
            next_chore(&state, OWN, "a:1", founders)
        };
        assert_eq!(check(manager(2, "pi"), 5, 1), Some(Chore::RemoveNode(NodeId(2))));
        assert_eq!(check(manager(2, "pi"), 5, 2), None);
        assert_eq!(check(manager(2, "pi"), 15, 1), None);
        assert_eq!(check(manager(2, "other"), 5, 1), None);
        let mut lost = manager(2, "pi");
        lost.certificate.in_use = true;
        assert_eq!(check(lost, 5, 1), None);
    }

    #[test]
    fn a_replacement_takes_the_labels_that_it_lacks() {
        let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let check = |predecessor, address| {
            let mut state = State::bootstrap(Lineage(1), OWN, "a:1");
            let mut node = manager(1, "pi");
            node.spec.annotations.labels = [label("room", "new")].into();
            let labels = [label("room", "old"), label("printer", "yes")].into();
            let mut operations =
                records::put_admitted(&state, &Vacancy { address: "a:1".to_owned(), predecessor, labels });
            operations.push(Operation::Create(node.into()));
            apply(&mut state, 10, operations);
            next_chore(&state, OWN, address, 1)
        };
        assert_eq!(check(NodeId(2), "a:1"), Some(Chore::SetLabels([label("printer", "yes")].into())));
        assert_eq!(check(NodeId(2), "b:1"), None);
        assert_eq!(check(OWN, "a:1"), Some(Chore::CloseVacancy("a:1".to_owned())));
    }
}
