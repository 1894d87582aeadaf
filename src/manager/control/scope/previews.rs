//! Lets a deployer create the stacks that its patterns match, and delete the volumes of those previews.

use super::Scope;
use crate::users::fields;
use crate::{previews, records, volumes};
use skep_base::types::preview::Preview;
use skep_base::types::workload::revision::Purpose;
use skep_base::types::workload::variables;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Operation, Status};
use skep_consensus::store::State;

impl Scope {
    /// Checks a write of services, networks, images or volumes. `scope` is `None` for a caller without limits.
    ///
    /// If the write creates a preview, the result has the operations that must precede the write's own.
    pub fn admit(scope: Option<Self>, state: &State, write: &WorkloadWrite) -> Result<Vec<Operation>, Status> {
        let Some(mut scope) = scope else {
            previews::check_writer(state, None, write)?;
            if let WorkloadWrite::Record(record) = write
                && variables::are_stored_by(record)
            {
                // A deployer who is creating a preview of this name right now would get to read the values.
                return Ok(vec![records::require_absent::<Preview>(&record.key)]);
            }
            return Ok(Vec::new());
        };
        let operations = scope.create_preview(state, write)?;
        scope.check_workload_write(state, write)?;
        previews::check_writer(state, Some(&scope.user), write)?;
        Ok(operations)
    }

    /// Refuses a stack that the user neither has nor could create. A deploy reads about its stack before it writes.
    pub(super) fn check_present_or_future_stack(&self, state: &State, stack: &str) -> Result<(), Status> {
        if self.has_stack(stack) {
            return Ok(());
        }
        match self.user.pattern_for(stack) {
            Some(pattern) => previews::check_vacant(state, stack, pattern),
            None => Err(self.outside("stack", stack)),
        }
    }

    /// Checks that the user may delete a volume and release its claim. The volume must belong to one of the user's
    /// previews, and nothing may use it.
    pub(super) fn check_volume_removal(&self, state: &State, name: &str) -> Result<(), Status> {
        if !self.previews.iter().any(|stack| fields::is_volume_of(state, stack, name)) {
            return Err(self.for_admins("removing a volume outside the user's previews"));
        }
        let is_mounted = state.services().any(|service| volumes::all_names(service).into_iter().any(|it| it == name));
        let is_held = volumes::history(state, name).is_some_and(|claim| claim.hold.is_some());
        if is_mounted || is_held {
            let why = format!("a service mounts the volume {name:.200}, or it is being copied");
            return Err(Status::new(Code::FailedPrecondition, why).with_hint("`skep volume ls` shows its services"));
        }
        Ok(())
    }

    /// Makes a new stack a preview of the user, if the write is the first of a command that can create one.
    ///
    /// `skep up` pushes its images before it takes the lease, and `skep env` comes before both. A removal counts too,
    /// because the later steps of its lease need the right to the stack. The end of that lease drops the empty preview
    /// again.
    fn create_preview(&mut self, state: &State, write: &WorkloadWrite) -> Result<Vec<Operation>, Status> {
        let stack = if let WorkloadWrite::Deploy { stack, step } = write {
            let may_create = matches!(previews::purpose_of(step), Some(Purpose::Deploy | Purpose::Remove));
            may_create.then(|| stack.clone())
        } else if matches!(write, WorkloadWrite::PutImage { .. } | WorkloadWrite::Record(_)) {
            previews::stack_filled_by(write)
        } else {
            None
        };
        let Some(stack) = stack.filter(|stack| !self.has_stack(stack)) else { return Ok(Vec::new()) };
        let Some(pattern) = self.user.pattern_for(&stack) else { return Ok(Vec::new()) };
        let operations = previews::create(state, &stack, pattern)?;
        self.user.stacks.insert(stack.clone());
        self.previews.insert(stack);
        Ok(operations)
    }
}
