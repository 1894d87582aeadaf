//! The indexes of objects by state and by reference to other objects.

use imbl::{OrdMap, OrdSet};

use crate::store::radix::Radix;
use skep_base::types::object::{MembershipState, TaskState};
use skep_base::types::{Object, ObjectId, Role, Selector};

/// Maps relations to object ids. A clone shares everything until one side writes.
#[derive(Clone, Default)]
pub(super) struct Relations {
    /// There are few states, each with many objects, so each state has its own radix tree of ids.
    states: OrdMap<Relation, Radix<()>>,
    /// References share one set: there are many, and a tree for each would be mostly empty.
    references: OrdSet<(Relation, ObjectId)>,
}

impl Relations {
    /// Updates the indexes from `old` to `new`. Unchanged entries are not touched.
    pub fn swap(&mut self, id: ObjectId, old: Option<&Object>, new: Option<&Object>) {
        if !new.or(old).is_some_and(Relation::may_have) {
            return;
        }
        let before = Relation::of(old);
        let after = Relation::of(new);
        for relation in before.iter().filter(|relation| !after.contains(relation)) {
            if let Some(ids) = self.states.get_mut(relation) {
                ids.remove(id.0);
            } else {
                self.references.remove(&(*relation, id));
            }
        }
        for relation in after.iter().filter(|relation| !before.contains(relation)) {
            if !relation.is_state() {
                self.references.insert((*relation, id));
            } else if let Some(ids) = self.states.get_mut(relation) {
                ids.insert(id.0, ());
            } else {
                self.states.entry(*relation).or_default().insert(id.0, ());
            }
        }
    }

    /// The ids of the objects with this relation, in order, starting at `from`.
    pub fn holders(&self, relation: Relation, from: ObjectId) -> impl Iterator<Item = ObjectId> {
        let in_state = self.states.get(&relation).into_iter().flat_map(move |ids| ids.range(from.0..=u128::MAX));
        let referring = self.references.range((relation, from)..=(relation, ObjectId(u128::MAX)));
        in_state.map(|(id, ())| ObjectId(id)).chain(referring.map(|(_, id)| *id))
    }
}

/// An indexed attribute other than text. It has a fixed size, so an index entry needs no allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    Role(Role),
    Membership(MembershipState),
    Service(ObjectId),
    Node(ObjectId),
    Slot(ObjectId, u64),
    DesiredState(TaskState),
    TaskState(TaskState),
    Network(ObjectId),
    Secret(ObjectId),
    Config(ObjectId),
}

impl Relation {
    const fn is_state(self) -> bool {
        matches!(self, Self::Role(_) | Self::Membership(_) | Self::DesiredState(_) | Self::TaskState(_))
    }

    /// Resources, which are small and numerous, have no relations.
    const fn may_have(object: &Object) -> bool {
        !matches!(object, Object::Resource(_))
    }

    /// The relations of `object`, possibly with duplicates.
    pub fn of(object: Option<&Object>) -> Vec<Self> {
        let Some(object) = object.filter(|object| Self::may_have(object)) else { return Vec::new() };
        let mut relations = Vec::new();
        match object {
            Object::Node(node) => {
                relations.extend([Self::Role(node.spec.desired_role), Self::Membership(node.spec.membership)]);
            }
            Object::Task(task) => {
                relations.extend([Self::DesiredState(task.desired_state), Self::TaskState(task.status.state)]);
                relations.extend(task.node_id.map(|id| Self::Node(id.into())));
                if let Some(id) = task.service_id {
                    relations.extend([Self::Service(id), Self::Slot(id, task.slot)]);
                }
            }
            _ => {}
        }
        relations.extend(object.referenced_networks().map(Self::Network));
        relations.extend(object.referenced_secrets().map(Self::Secret));
        relations.extend(object.referenced_configs().map(Self::Config));
        relations
    }

    /// The relation that `selector` matches on, if any.
    pub const fn asked_for(selector: &Selector) -> Option<Self> {
        Some(match selector {
            Selector::Role(role) => Self::Role(*role),
            Selector::Membership(state) => Self::Membership(*state),
            Selector::Service(id) => Self::Service(*id),
            Selector::Node(id) => Self::Node(*id),
            Selector::Slot(id, slot) => Self::Slot(*id, *slot),
            Selector::DesiredState(state) => Self::DesiredState(*state),
            Selector::TaskState(state) => Self::TaskState(*state),
            Selector::ReferencedNetwork(id) => Self::Network(*id),
            Selector::ReferencedSecret(id) => Self::Secret(*id),
            Selector::ReferencedConfig(id) => Self::Config(*id),
            Selector::All
            | Selector::IdPrefix(_)
            | Selector::Name(_)
            | Selector::NamePrefix(_)
            | Selector::Kind(_)
            | Selector::Custom { .. }
            | Selector::CustomPrefix { .. } => return None,
        })
    }
}
