//! The rules for the variables of a stack.
//!
//! The permissions here admit every user. `control::scope` then hides the values from a viewer, limits a deployer's reads
//! to its stacks, and limits its writes to its previews. Elsewhere only admins write, because a variable can become the
//! source of a bind mount in an admin's next deploy.

use super::rules::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::workload::variables::{self, StackVariables};
use skep_base::types::{Code, Status, user};
use skep_consensus::store::State;

impl Rules for StackVariables {
    const NOUN: &'static str = "variable list";
    const LEVEL: u32 = variables::LEVEL;
    const LIMIT: Limit =
        Limit { count: 1000, bytes: 128 << 10, hint: "`skep env rm` removes variables; keep large data in a secret" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Deploy;

    fn redacted(self) -> Self {
        let Self { stack: _, values: _, are_values_hidden: _ } = &self;
        self
    }

    fn check_write(_: &State, _: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(Self { stack, values, are_values_hidden }) = new else { return Ok(()) };
        if !user::is_stack(stack) || stack.len() > MAX_STACK_NAME_BYTES {
            return Err(Status::new(Code::InvalidArgument, format!("{stack:.80?} is not a valid stack name"))
                .with_hint("use letters, digits, - and _, and begin with a letter or digit"));
        }
        if *are_values_hidden {
            return Err(Status::new(Code::InvalidArgument, "variables cannot be stored without their values"));
        }
        for (name, value) in values {
            variables::check(name, value)?;
        }
        Ok(())
    }
}

const MAX_STACK_NAME_BYTES: usize = 255;
