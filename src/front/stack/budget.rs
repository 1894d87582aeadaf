//! One limit for the work of reading all files of a stack.
//!
//! Each file has limits of its own, but aliases, `include`, `extends` and `env_file` multiply what a few small files stand for.
//! So every step that makes or visits values pays for them here. The unit is about a byte of memory. Nothing is given back
//! when a value is dropped, so the sum bounds time too.

use std::cell::Cell;
use std::rc::Rc;

use super::Source;
use super::node::{Location, Node, Value};
use crate::base::types::Status;

/// What has been spent. Its clones share it.
#[derive(Clone, Default)]
pub struct Budget(Rc<Cell<usize>>);

impl Budget {
    /// Pays for so many values, with so many bytes of text in all. An error names `at`.
    pub(super) fn spend(&self, at: &Location, values: usize, bytes: usize) -> Result<(), Status> {
        self.0.set(self.0.get().saturating_add(values * VALUE_COST + bytes * BYTE_COST));
        if self.0.get() <= LIMIT {
            return Ok(());
        }
        let error = at.error(format!("together, the files take more than {} MiB to read", LIMIT >> 20));
        Err(error
            .with_hint("repeat less through aliases, variables, include, extends and env_file, or split the stack"))
    }

    /// Pays for a pass over the text of a file.
    pub fn spend_on_file(&self, source: &Source) -> Result<(), Status> {
        self.spend(&Location::in_file(&source.name, 1), source.text.lines().count() / 8 + 1, source.text.len())
    }

    /// Pays for a value, without those below it.
    pub(super) fn spend_on_value(&self, at: &Location, value: &Value) -> Result<(), Status> {
        match value {
            Value::Null | Value::List(_) => self.spend(at, 1, 0),
            Value::Scalar { text, .. } => self.spend(at, 1, text.len()),
            Value::Map(map) => self.spend(at, VALUES_OF_A_MAP, map.keys().map(String::len).sum()),
        }
    }

    /// Pays for `node` and all below it.
    pub(super) fn spend_on_tree(&self, at: &Location, node: &Node) -> Result<(), Status> {
        self.spend_on_value(at, &node.value)?;
        node.children().try_for_each(|child| self.spend_on_tree(at, child))
    }
}

const LIMIT: usize = 256 << 20;
const VALUE_COST: usize = 128;
/// Text is copied several times on its way.
const BYTE_COST: usize = 4;
/// A `BTreeMap` allocates room for 11 entries at once.
const VALUES_OF_A_MAP: usize = 8;
