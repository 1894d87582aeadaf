//! The rules for the `User` record: who may read and write it, and which changes are valid.

use crate::records::{Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::user::{self, User, UserRole};
use skep_base::types::workload::https::route::syntax::Inherited;
use skep_base::types::{Code, Status, preview};
use skep_consensus::store::State;

impl Rules for User {
    const NOUN: &'static str = "user";
    const LIMIT: Limit =
        Limit { count: 500, bytes: 8 << 10, hint: "`skep user ls` lists them, and `skep user rm` removes one" };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    /// Returns the record unchanged, because it has no secret. A new field does not compile until it is listed here.
    fn redacted(self) -> Self {
        let Self {
            name: _,
            id: _,
            role: _,
            stacks: _,
            stack_patterns: _,
            hosts: _,
            key: _,
            expires: _,
            generation: _,
            former: _,
            ttl_ms: _,
            host_options: _,
        } = &self;
        self
    }

    /// Checks a write of a user. `old` is `None` if the user is added, and `new` is `None` if the user is removed.
    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        let Some(new) = new else { return Ok(()) };
        let invalid = |message: &str| Err(Status::new(Code::InvalidArgument, message));
        if !user::is_name(&new.name) {
            return invalid(user::NAME_RULE);
        }
        let needs_stacks = new.role == UserRole::Deployer;
        let has_stacks = !new.stacks.is_empty() || !new.stack_patterns.is_empty();
        if needs_stacks != has_stacks {
            return invalid("a deployer needs at least one stack, and the other roles have none");
        }
        if !new.stacks.iter().all(|stack| user::is_stack(stack)) {
            return invalid(user::STACK_RULE);
        }
        check_patterns_and_hosts(new)?;
        check_host_options(new)?;

        // An update must either renew the key, or change only the rights.
        let Some(old) = old else { return Ok(()) };
        if is_renewal(old, new) {
            return Ok(());
        }
        let old_with_new_rights = Self {
            role: new.role,
            stacks: new.stacks.clone(),
            stack_patterns: new.stack_patterns.clone(),
            hosts: new.hosts.clone(),
            host_options: new.host_options.clone(),
            ..old.clone()
        };
        if *new != old_with_new_rights {
            return invalid("a change of a user replaces either its key, or its role and stacks");
        }
        Ok(())
    }
}

/// Checks the patterns of stacks and the hosts of a user.
fn check_patterns_and_hosts(user: &User) -> Result<(), Status> {
    if !user.has_patterns_or_hosts() {
        return Ok(());
    }
    let invalid = |message: &str| Err(Status::new(Code::InvalidArgument, message));
    if user.role != UserRole::Deployer {
        return invalid("only a deployer has hosts");
    }
    if !user.stack_patterns.iter().all(|pattern| preview::is_stack_pattern(pattern)) {
        return invalid(preview::PATTERN_RULE);
    }
    if !user.hosts.iter().all(|host| preview::host_pattern(host).as_ref() == Ok(host)) {
        return invalid("a host is a name in lower case, whose first label may end in *");
    }
    Ok(())
}

/// Checks the options that the user's previews inherit.
fn check_host_options(user: &User) -> Result<(), Status> {
    for (host, options) in &user.host_options {
        if !user.hosts.contains(host) {
            return Err(Status::new(Code::InvalidArgument, format!("{host:.80?} has options, but is not granted")));
        }
        // If two patterns overlap, one of them covers every host of the other.
        let example = host.replace('*', "1");
        for (other, other_options) in &user.host_options {
            if other_options != options && preview::matches_host(other, &example) {
                let why = format!("{host} and {other:.260} overlap, and have different options");
                return Err(Status::new(Code::InvalidArgument, why).with_hint("give all options to one pattern"));
            }
        }
        Inherited::parse(options).map_err(|why| Status::new(Code::InvalidArgument, why))?;
    }
    Ok(())
}

/// Returns whether the change from `old` to `new` only renews the user's key.
/// A renewal may keep the old key valid, but must not extend its expiry.
fn is_renewal(old: &User, new: &User) -> bool {
    let is_same_user = old.id == new.id && old.rights() == new.rights();
    let is_next_generation = old.generation.checked_add(1) == Some(new.generation);
    let has_valid_former_key =
        new.former.as_ref().is_none_or(|former| former.key == old.key && former.expires <= old.expires);
    is_same_user && is_next_generation && has_valid_former_key
}
