//! Compose's tags `!reset` and `!override` (the Compose specification, "Reset value" and "Replace value").
//!
//! Both discard the value that a key has from earlier files. `!override` also gives the key a new value.

use std::collections::BTreeMap;

use super::node::{Node, Tag, Value, Warnings};
use super::short_forms::WITH_COMPOSE;
use skep_base::types::Status;

/// The keys that a file marks with `!reset` or `!override`, as a tree. Their values from earlier files are discarded.
#[derive(Default)]
pub struct Discards {
    /// Whether this key's value from earlier files is discarded, because the key has `!reset` or `!override`.
    pub is_discarded: bool,
    /// The subtrees of this key's children. A child is listed only if a tag occurs in its subtree.
    below: BTreeMap<String, Self>,
}

impl Discards {
    /// Returns the tree of the tagged keys in `node`. It also removes each value tagged `!reset` from `node`.
    pub fn take(node: &mut Node, warnings: &mut Warnings) -> Self {
        let mut below = BTreeMap::new();
        match &mut node.value {
            Value::Map(map) => {
                for (key, child) in map.iter_mut() {
                    let discards = Self::take(child, warnings);
                    if discards.is_discarded || !discards.below.is_empty() {
                        below.insert(key.clone(), discards);
                    }
                }
                map.retain(|_, child| child.tag != Some(Tag::Reset));
            }
            Value::List(items) => {
                for item in items.iter_mut() {
                    let discards = Self::take(item, warnings);
                    if discards.is_discarded {
                        let text = "a tag on an item changes no earlier item; put !override on the list";
                        warnings.add(&item.location, text);
                    }
                }
                items.retain(|item| item.tag != Some(Tag::Reset));
            }
            Value::Null | Value::Scalar { .. } => {}
        }
        Self { is_discarded: node.tag.is_some(), below }
    }

    /// Returns the subtree for one entry of a top-level section, such as the entry `web` of `services`.
    pub fn of(&self, section: &str, key: &str) -> Option<&Self> {
        self.below.get(section)?.below.get(key)
    }

    /// Returns the number of keys in the tree.
    pub fn count(&self) -> usize {
        self.below.values().map(|below| 1 + below.count()).sum()
    }

    /// Removes the discarded keys from `earlier`, which holds the values from earlier files.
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

/// Returns an error if `node` contains `!reset` or `!override`. Only Compose's dialect allows these tags.
pub fn refuse(node: &Node) -> Result<(), Status> {
    match node.tag {
        Some(tag) => Err(node.error(format!("the tag {} is not supported", tag.name())).with_hint(WITH_COMPOSE)),
        None => node.children().try_for_each(refuse),
    }
}
