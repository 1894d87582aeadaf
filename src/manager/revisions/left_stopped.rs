//! Notes that a command has stopped a stack and has ended before it started the stack again.

use super::services;
use crate::records::{self, Limit, Rules};
use skep_base::types::Operation;
use skep_base::types::access::Permission;
use skep_base::types::labels::STOPPED;
use skep_base::types::workload::left_stopped::LeftStopped;
use skep_base::types::workload::revision::{DeployOutcome, StackLease};
use skep_consensus::store::State;

/// Returns the operations that write or remove the stack's record when a lease ends with this outcome.
pub(super) fn note(state: &State, lease: &StackLease, outcome: DeployOutcome) -> Vec<Operation> {
    let stack = &lease.stack;
    if matches!(outcome, DeployOutcome::Succeeded | DeployOutcome::Detached) || stopped(state, stack).is_empty() {
        return records::remove::<LeftStopped>(state, stack).into_iter().collect();
    }
    if !lease.is_restart {
        return Vec::new();
    }
    let record = LeftStopped { stack: stack.clone(), began: lease.began, restores: lease.purpose.restores() };
    records::put_admitted(state, &record)
}

/// Returns the names of the stack's services that are stopped.
pub fn stopped<'a>(state: &'a State, stack: &'a str) -> Vec<&'a str> {
    let annotations = services(state, stack).map(|service| &service.spec.annotations);
    annotations.filter(|it| STOPPED.of(&it.labels)).map(|it| it.name.as_str()).collect()
}

impl Rules for LeftStopped {
    const NOUN: &'static str = "stopped stack";
    const LIMIT: Limit = Limit { count: usize::MAX, bytes: 4 << 10, hint: "`skep stack start` starts one" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { stack: _, began: _, restores: _ } = &self;
        self
    }
}
