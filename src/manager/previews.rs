//! Keeps the list of previews: the stacks that deployers have created through their patterns.
//!
//! A pattern such as `shop-pr-*` gives no right to a stack merely because the name matches. It lets a deployer create a
//! stack whose name nothing in the swarm uses. The same change stores a [`Preview`], and only that record gives the right
//! to the stack. The record goes when the stack has been removed with all its data.
//!
//! Invariants:
//!
//! - An existing stack never becomes a preview, and neither does the data that a removed stack has left.
//! - Only the deployers of its pattern deploy a preview. So an admin who picks a name that is taken gets a refusal, and
//!   not a stack that CI can read and delete.
//!
//! Not here: what a preview's specs may have (`users::fields`), its backups (`backup::coverage`), and its alerts
//! (`control::findings`).

use std::collections::BTreeSet;

use crate::images::names;
use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::preview::Preview;
use skep_base::types::user::{Rights, User};
use skep_base::types::workload::pushed::{self, PushedImage};
use skep_base::types::workload::revision::{DeployStep, LeaseAction, Purpose, StackHistory, StackLease};
use skep_base::types::workload::variables::{self, StackVariables};
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX, STACK_LABEL, is_name};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, Operation, Status};
use skep_consensus::store::State;

impl Rules for Preview {
    const NOUN: &'static str = "preview";
    const LIMIT: Limit = Limit {
        count: 200,
        bytes: 4 << 10,
        hint: "`skep user ls --json` lists them, and `skep stack rm --volumes STACK` removes one",
    };
    const READ: Permission = Permission::Observe;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack: _, pattern: _ } = &self;
        self
    }
}

/// Returns whether the stack is a preview.
pub fn is_preview(state: &State, stack: &str) -> bool {
    records::may_exist(state) && records::get::<Preview>(state, stack).is_some()
}

/// Returns the previews that the user may change.
pub fn of(state: &State, user: &User) -> BTreeSet<String> {
    if user.stack_patterns.is_empty() {
        return BTreeSet::new();
    }
    let own = records::list::<Preview>(state).filter(|preview| user.stack_patterns.contains(&preview.pattern));
    own.map(|preview| preview.stack).collect()
}

/// Returns the user's rights, with its present previews among the stacks.
pub fn rights(state: &State, user: &User) -> Rights {
    let mut rights = user.rights();
    rights.stacks.extend(of(state, user));
    rights
}

/// Returns the stack to which a write adds something: a deploy, an image, a variable or an object.
pub fn stack_filled_by(write: &WorkloadWrite) -> Option<String> {
    let annotations = match write {
        WorkloadWrite::Deploy { stack, step } if purpose_of(step) == Some(Purpose::Deploy) => {
            return Some(stack.clone());
        }
        WorkloadWrite::PutImage { name, .. } => return pushed::stack_of(name),
        WorkloadWrite::Record(write) if variables::are_stored_by(write) => return Some(write.key.clone()),
        WorkloadWrite::CreateService(spec) => &spec.annotations,
        WorkloadWrite::CreateSecret(spec) => &spec.annotations,
        WorkloadWrite::CreateConfig(spec) => &spec.annotations,
        WorkloadWrite::CreateNetwork(spec) => &spec.annotations,
        _ => return None,
    };
    annotations.labels.get(STACK_LABEL).cloned()
}

/// Returns the purpose of the lease that a step begins. `step` is a [`DeployStep`] as JSON.
pub fn purpose_of(step: &str) -> Option<Purpose> {
    match serde_json::from_slice::<DeployStep>(step.as_bytes()).ok()?.action {
        LeaseAction::Begin(purpose) => Some(purpose),
        _ => None,
    }
}

/// Refuses a write that adds something to a preview, unless `user` has the preview's pattern. `user` is `None` for an
/// admin.
pub fn check_writer(state: &State, user: Option<&User>, write: &WorkloadWrite) -> Result<(), Status> {
    if !records::may_exist(state) {
        return Ok(());
    }
    let Some(stack) = stack_filled_by(write) else { return Ok(()) };
    let Some(Preview { pattern, .. }) = records::get(state, &stack) else { return Ok(()) };
    if user.is_some_and(|user| user.stack_patterns.contains(&pattern)) {
        return Ok(());
    }
    let why = format!("the stack {stack} is a preview, which the deployers of {pattern} can read and delete");
    let hint = if matches!(write, WorkloadWrite::Record(_)) {
        format!("`skep env set --stack '{pattern}' NAME=VALUE` gives a variable to all these previews")
    } else {
        format!("choose another name, or remove the preview with `skep stack rm --volumes {stack}`")
    };
    Err(Status::new(Code::FailedPrecondition, why).with_hint(hint))
}

/// Returns the operations that make `stack` a preview of `pattern`.
pub fn create(state: &State, stack: &str, pattern: &str) -> Result<Vec<Operation>, Status> {
    check_vacant(state, stack, pattern)?;
    // An admin's deploy of the same name may be about to begin, or its variables about to be stored.
    let mut operations =
        vec![records::require_absent::<StackLease>(stack), records::require_absent::<StackVariables>(stack)];
    operations.extend(records::put(state, &Preview { stack: stack.to_owned(), pattern: pattern.to_owned() })?);
    Ok(operations)
}

/// Checks that nothing in the swarm belongs to `stack`, or has a name that would look like one of that stack.
pub fn check_vacant(state: &State, stack: &str, pattern: &str) -> Result<(), Status> {
    let is_taken = is_preview(state, stack)
        || records::get::<StackLease>(state, stack).is_some()
        || records::get::<StackHistory>(state, stack).is_some()
        || has_objects(state, stack)
        || has_similar_names(state, stack)
        || has_data(state, stack)
        || has_variables(state, stack)
        || images_of(state, stack).next().is_some()
        || records::list::<User>(state).any(|user| user.stacks.iter().any(|named| overlaps(stack, named)));
    if !is_taken {
        return Ok(());
    }
    let why = format!("the name {stack} is in use, and a pattern covers only the stacks that were created through it");
    let hint = format!("choose another name that {pattern} matches, or let an admin remove that stack and its data");
    Err(Status::new(Code::PermissionDenied, why).with_hint(hint))
}

/// Returns the operations that clear up after the removal of a preview, which has left no service.
///
/// The record stays while the preview has anything else, so that its deployer can still remove the rest.
pub fn clear_up(state: &State, stack: &str) -> Vec<Operation> {
    let mut operations = Vec::new();
    let mut has_remains = has_objects(state, stack) || has_variables(state, stack);

    let used_elsewhere = names::used_outside(state, stack);
    for image in images_of(state, stack) {
        if used_elsewhere.contains(&pushed::id(&image.name)) {
            has_remains = true;
        } else {
            operations.extend(records::remove::<PushedImage>(state, &pushed::key(&image.name)));
        }
    }
    for claim in records::list::<Claim>(state).filter(|claim| is_claim_of(claim, stack)) {
        if !claim.is_place() {
            has_remains = true;
        } else if claim.hold.is_none() {
            operations.extend(records::remove::<Claim>(state, &claim.name));
        }
    }

    if !has_remains {
        operations.extend(records::remove::<StackData>(state, stack));
        operations.extend(records::remove::<Preview>(state, stack));
    }
    operations
}

/// Returns whether a claim is for a volume of any preview.
pub fn has_claim(state: &State, claim: &Claim) -> bool {
    records::list::<Preview>(state).any(|preview| is_claim_of(claim, &preview.stack))
}

/// Returns whether a claim is for a volume of the preview `stack`. A claim names no stack until a task has run with it.
pub fn is_claim_of(claim: &Claim, stack: &str) -> bool {
    let name = claim.name.trim_start_matches(PLACE_PREFIX);
    match &claim.stack {
        Some(owner) => owner == stack,
        None => is_name(name) && name.starts_with(&format!("{stack}_")),
    }
}

/// Returns whether an object has the label of the stack, or one of the stack's tasks has not ended.
fn has_objects(state: &State, stack: &str) -> bool {
    let is_stack = |label: Option<&String>| label.is_some_and(|label| label == stack);
    for kind in STACK_KINDS {
        if state.iter(kind).any(|stored| is_stack(stored.object.labels().get(STACK_LABEL))) {
            return true;
        }
    }
    let mut live_tasks = state.all_tasks().filter(|task| !task.status.state.is_terminal());
    live_tasks.any(|task| is_stack(task.service_annotations.labels.get(STACK_LABEL)))
}

/// Returns whether an object has a name that the stack could give to one of its own.
fn has_similar_names(state: &State, stack: &str) -> bool {
    for kind in STACK_KINDS {
        if state.iter(kind).any(|stored| stored.object.name().is_some_and(|name| has_prefix(name, stack))) {
            return true;
        }
    }
    false
}

/// Returns whether a node may have a volume or a path that is the stack's, or that has a name like one of the stack's.
fn has_data(state: &State, stack: &str) -> bool {
    for claim in records::list::<Claim>(state) {
        let is_deleted = claim.is_place() && !claim.exists && claim.outdated_on.is_empty();
        let name = claim.name.trim_start_matches(PLACE_PREFIX);
        let is_path_of_stack = name.split_once(':').is_some_and(|(owner, _)| owner == stack);
        let is_related = is_path_of_stack || has_prefix(name, stack) || claim.stack.as_deref() == Some(stack);
        if is_related && !is_deleted {
            return true;
        }
    }
    false
}

fn has_variables(state: &State, stack: &str) -> bool {
    records::get::<StackVariables>(state, stack).is_some()
}

fn images_of<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = PushedImage> + 'a {
    records::list::<PushedImage>(state).filter(move |image| pushed::stack_of(&image.name).as_deref() == Some(stack))
}

/// Returns whether the objects of the stack `other` have names that `stack` could use too.
fn overlaps(stack: &str, other: &str) -> bool {
    other.eq_ignore_ascii_case(stack) || has_prefix(other, stack)
}

/// Returns whether a name begins with `STACK_`. The comparison ignores case, as the store does for names.
fn has_prefix(name: &str, stack: &str) -> bool {
    let Some((head, rest)) = name.split_at_checked(stack.len()) else { return false };
    head.eq_ignore_ascii_case(stack) && rest.starts_with('_')
}

/// The kinds of object that belong to a stack through their label.
const STACK_KINDS: [Kind; 4] = [Kind::Service, Kind::Network, Kind::Secret, Kind::Config];
