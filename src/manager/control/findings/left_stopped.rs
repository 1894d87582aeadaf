//! Reports the stacks that skep has stopped for an operation which then died. They would otherwise pass for stacks that
//! a user has stopped.

use super::round::{Round, Verdict};
use crate::records;
use crate::revisions::left_stopped::stopped;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::workload::left_stopped::LeftStopped;
use skep_base::types::workload::revision::StackLease;

pub(super) fn judge(round: &mut Round<'_>) {
    let state = round.state;
    let open_keys = round.open.keys().filter(|key| matches!(key, FindingKey::LeftStopped(_)));
    for key in open_keys.cloned().collect::<Vec<_>>() {
        round.verdicts.insert(key, Verdict::Well(0));
    }
    for record in records::list::<LeftStopped>(state) {
        let key = FindingKey::LeftStopped(record.stack.clone());
        if records::get::<StackLease>(state, &record.stack).is_some() {
            round.verdicts.insert(key, Verdict::Unclear);
        } else if !stopped(state, &record.stack).is_empty() {
            round.conclude(key, record.began.0, Some(describe(record)));
        }
    }
}

fn describe(LeftStopped { stack, restores, .. }: LeftStopped) -> Finding {
    let (operation, remedy) = match restores {
        Some(to) => ("rollback with data", format!("`skep rollback --with-data --to {to} {stack}` finishes it")),
        None => ("restart", format!("`skep stack start {stack}` starts it")),
    };
    let summary = format!("stack {stack} is stopped, because its {operation} has not finished");
    let hint = format!("{remedy}; `skep stack stop {stack}` says that it shall stay stopped");
    Finding::new(Cause::LeftStopped, Subject { stack: Some(stack), ..Subject::default() }, summary, hint)
}
