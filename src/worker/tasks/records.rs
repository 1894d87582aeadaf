//! The records that the managers have sent to this node. They may hold keys, so they stay in memory, except in a boot memo.

use std::collections::{BTreeMap, BTreeSet};

use skep_base::types::ObjectId;
use skep_base::types::object::Sensitive;
use skep_base::types::record::{AssignedRecord, Record};

#[derive(Debug, Default)]
pub struct Records {
    /// JSON by kind. `None` before the first complete set of assignments.
    held: Option<BTreeMap<String, BTreeMap<ObjectId, Sensitive>>>,
    /// The only kind that is known, while `held` comes from a boot memo.
    recalled: Option<&'static str>,
    /// The kinds that have not changed since they were taken.
    taken: BTreeSet<&'static str>,
}

impl Records {
    /// All records of a kind, if they may have changed since the last call. Returns nothing until a manager has named
    /// them all, so that a restarted daemon withdraws none from the programs that use them.
    pub fn take_changed<R: Record>(&mut self) -> Option<Vec<R>> {
        if self.recalled.is_some_and(|kind| kind != R::KIND) {
            return None;
        }
        let all = self.held.as_ref()?.get(R::KIND).into_iter().flat_map(BTreeMap::values);
        self.taken.insert(R::KIND).then(|| all.filter_map(|json| R::from_json(&json.0)).collect())
    }

    /// A complete set is about to be applied.
    pub(super) fn reset(&mut self) {
        *self = Self { held: Some(BTreeMap::new()), ..Self::default() };
    }

    /// All records of one kind are about to be applied, and none of the others.
    pub(super) fn recall(&mut self, kind: &'static str) {
        self.reset();
        self.recalled = Some(kind);
    }

    pub(super) fn of_kind(&self, kind: &'static str) -> impl Iterator<Item = AssignedRecord> {
        let held = self.held.iter().filter_map(move |held| held.get(kind)).flatten();
        held.map(move |(id, json)| AssignedRecord { kind: kind.to_owned(), id: *id, json: Some(json.clone()) })
    }

    pub(super) fn apply(&mut self, AssignedRecord { kind, id, json }: AssignedRecord) {
        let Some(held) = &mut self.held else { return };
        self.taken.remove(kind.as_str());
        let of_kind = held.entry(kind).or_default();
        match json {
            Some(json) => of_kind.insert(id, json),
            None => of_kind.remove(&id),
        };
    }
}
