//! One limit for the work of reading all files of a stack.
//!
//! Each file has its own limits, but aliases, `include`, `extends` and `env_file` can expand a few small files into a
//! huge tree. So all files share one budget, and every step that creates or visits a value spends from that budget.
//!
//! One unit of the budget is about a byte of memory. Dropping a value refunds nothing, so the budget also limits the
//! time spent.

use std::cell::Cell;
use std::rc::Rc;

use super::Source;
use super::node::{Location, Node, Value};
use skep_base::types::Status;

/// Counts the work of reading a stack's files.
#[derive(Clone, Default)]
pub struct Budget {
    /// The units spent so far. All clones of a budget share this counter.
    spent: Rc<Cell<usize>>,
}

impl Budget {
    /// Charges the cost of `value_count` YAML values and `text_bytes` bytes of text. If the budget is then exceeded,
    /// the error points to the location `at`.
    pub(super) fn spend(&self, at: &Location, value_count: usize, text_bytes: usize) -> Result<(), Status> {
        let cost = value_count * VALUE_COST + text_bytes * BYTE_COST;
        let total_spent = self.spent.get().saturating_add(cost);
        self.spent.set(total_spent);
        if total_spent <= LIMIT {
            return Ok(());
        }
        let error = at.error(format!("together, the files take more than {} MiB to read", LIMIT >> 20));
        let hint = "repeat less through aliases, variables, include, extends and env_file, or split the stack";
        Err(error.with_hint(hint))
    }

    /// Charges one pass over the text of a file.
    pub fn spend_on_file(&self, source: &Source) -> Result<(), Status> {
        let first_line = Location::in_file(&source.name, 1);
        // Even an empty file costs as much as one value.
        let value_count = 1 + source.text.lines().count() / LINES_PER_VALUE;
        self.spend(&first_line, value_count, source.text.len())
    }

    /// Charges one value, without its children.
    pub(super) fn spend_on_value(&self, at: &Location, value: &Value) -> Result<(), Status> {
        match value {
            Value::Null | Value::List(_) => self.spend(at, 1, 0),
            Value::Scalar { text, .. } => self.spend(at, 1, text.len()),
            Value::Map(map) => {
                let key_bytes = map.keys().map(String::len).sum();
                self.spend(at, VALUES_PER_MAP, key_bytes)
            }
        }
    }

    /// Charges `node` and everything below it.
    pub(super) fn spend_on_tree(&self, at: &Location, node: &Node) -> Result<(), Status> {
        self.spend_on_value(at, &node.value)?;
        node.children().try_for_each(|child| self.spend_on_tree(at, child))
    }
}

/// The size of the budget. One unit is about a byte of memory.
const LIMIT: usize = 256 << 20;
/// The cost of one YAML value, without its text and its children.
const VALUE_COST: usize = 128;
/// The cost of one byte of text. It is more than 1, because text is copied several times while it is read.
const BYTE_COST: usize = 4;
/// A mapping costs as much as this many values, because a `BTreeMap` allocates room for 11 entries at once.
const VALUES_PER_MAP: usize = 8;
/// This many lines of a file cost as much as one value.
const LINES_PER_VALUE: usize = 8;
