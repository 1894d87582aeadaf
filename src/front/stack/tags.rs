//! Compose's tags `!reset` and `!override`. Both discard the value that a key has so far; `!override` also gives it a new one.

use std::collections::BTreeMap;

use super::expand::WITH_COMPOSE;
use super::node::{Node, Tag, Value, Warnings};
use crate::base::types::Status;

/// The keys that the tags of a file discard, as a tree.
#[derive(Default)]
pub struct Discards {
    pub is_discarded: bool,
    below: BTreeMap<String, Self>,
}

impl Discards {
    /// Also removes the values with `!reset` from `node`.
    pub fn take(node: &mut Node, warnings: &mut Warnings) -> Self {
        let mut below = BTreeMap::new();
        match &mut node.value {
            Value::Map(map) => map.retain(|key, child| {
                let discards = Self::take(child, warnings);
                if discards.is_discarded || !discards.below.is_empty() {
                    below.insert(key.clone(), discards);
                }
                child.tag != Some(Tag::Reset)
            }),
            Value::List(items) => items.retain_mut(|item| {
                if Self::take(item, warnings).is_discarded {
                    warnings.add(&item.location, "a tag on an item changes no earlier item; put !override on the list");
                }
                item.tag != Some(Tag::Reset)
            }),
            Value::Null | Value::Scalar { .. } => {}
        }
        Self { is_discarded: node.tag.is_some(), below }
    }

    /// Those of one entry of a section, such as a service.
    pub fn of(&self, section: &str, key: &str) -> Option<&Self> {
        self.below.get(section)?.below.get(key)
    }

    /// The keys in the tree.
    pub fn count(&self) -> usize {
        self.below.values().map(|below| 1 + below.count()).sum()
    }

    /// Removes the discarded keys below `earlier`.
    pub fn apply(&self, earlier: &mut Node) {
        let Value::Map(map) = &mut earlier.value else { return };
        for (key, discards) in &self.below {
            if discards.is_discarded {
                map.remove(key);
            } else if let Some(child) = map.get_mut(key) {
                discards.apply(child);
            }
        }
    }
}

/// For a file that is not read as Compose's.
pub fn refuse(node: &Node) -> Result<(), Status> {
    match node.tag {
        Some(tag) => Err(node.error(format!("the tag {} is not supported", tag.name())).with_hint(WITH_COMPOSE)),
        None => node.children().try_for_each(refuse),
    }
}
