//! Whether a user's key works, and the rules of the record that pins it.

use crate::base::types::access::Permission;
use crate::base::types::user::{self, User, UserRole};
use crate::base::types::{Code, Status};
use crate::consensus::store::State;
use crate::manager::records::{Limit, Rules};

/// The same for a name that never existed, so that a stranger learns no names.
pub(super) fn unknown(name: &str) -> Status {
    Status::new(Code::Unauthenticated, format!("the swarm does not know this key of user {name}"))
        .with_hint("the user was removed, or the key was replaced; an admin makes a key with `skep user add`")
}

impl Rules for User {
    const NOUN: &'static str = "user";
    const LEVEL: u32 = user::LEVEL;
    const LIMIT: Limit =
        Limit { count: 500, bytes: 8 << 10, hint: "`skep user ls` lists them, and `skep user rm` removes one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { name: _, id: _, role: _, stacks: _, key: _, expires: _, generation: _, former: _ } = &self;
        self
    }

    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        let invalid = |message: &str| Err(Status::new(Code::InvalidArgument, message));
        if !user::is_name(&new.name) {
            return invalid(user::NAME_RULE);
        }
        if (new.role == UserRole::Deployer) == new.stacks.is_empty() {
            return invalid("a deployer needs at least one stack, and the other roles have none");
        }
        if !new.stacks.iter().all(|stack| user::is_stack(stack)) {
            return invalid(user::STACK_RULE);
        }
        // What is open was admitted with the old role and stacks, and ends only with its key.
        let is_renewal = |old: &Self| {
            (old.id, old.role, &old.stacks) == (new.id, new.role, &new.stacks)
                && old.generation.checked_add(1) == Some(new.generation)
                && new.former.as_ref().is_none_or(|former| former.key == old.key && former.expires <= old.expires)
        };
        if old.is_some_and(|old| !is_renewal(old)) {
            return invalid("only the key of a user can be replaced; remove the user to change anything else");
        }
        Ok(())
    }
}
