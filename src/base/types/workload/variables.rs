//! The variables that `skep env` keeps for a stack. A client substitutes them in the stack's Compose files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::record::{Edit, Record, RecordWrite};
use crate::types::{Code, Status};

/// All variables of one stack. The type has no `Debug`, because the values are often passwords.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackVariables {
    pub stack: String,
    pub values: BTreeMap<String, String>,
    /// True in the copy that a viewer gets, whose values are all empty. A stored record never has it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub are_values_hidden: bool,
}

impl Record for StackVariables {
    const KIND: &'static str = " skep.stack-variables";

    fn key(&self) -> String {
        self.stack.clone()
    }
}

impl StackVariables {
    /// Leaves only the names, for a viewer.
    pub fn hide_values(&mut self) {
        for value in self.values.values_mut() {
            value.clear();
        }
        self.are_values_hidden = true;
    }
}

/// Returns whether a write creates or changes the variables of a stack, as opposed to removing all of them.
pub fn are_stored_by(write: &RecordWrite) -> bool {
    write.kind == StackVariables::KIND && write.edit != Edit::Remove
}

/// Returns whether a variable of this name tells the client which files, stack or swarm to use.
pub fn configures_client(name: &str) -> bool {
    name.starts_with("COMPOSE_") || name.starts_with("SKEP_")
}

/// Checks one variable. Every name that a `.env` file can have is valid, unless it configures the client.
pub fn check(name: &str, value: &str) -> Result<(), Status> {
    let is_allowed = |character: char| character.is_alphanumeric() || "_.-[]".contains(character);
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with('[') || !name.chars().all(is_allowed) {
        // The name is not shown, because it may be a password whose `NAME=` is missing.
        return Err(Status::new(Code::InvalidArgument, "the name of a variable is not valid").with_hint(format!(
            "write NAME=VALUE without spaces; a name has 1 to {MAX_NAME_BYTES} letters, digits or _"
        )));
    }
    if configures_client(name) {
        return Err(Status::new(Code::InvalidArgument, format!("{name} would configure the client"))
            .with_hint("set the variables that begin with COMPOSE_ or SKEP_ in your shell"));
    }
    if value.contains('\0') {
        return Err(Status::new(Code::InvalidArgument, format!("the value of {name} has a zero byte"))
            .with_hint("store binary data with `skep secret create`"));
    }
    Ok(())
}

const MAX_NAME_BYTES: usize = 255;
