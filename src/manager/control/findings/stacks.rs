//! Judges the last deploy of each stack.

use super::round::{Round, Verdict};
use super::services::{Effects, is_switched_off, stack_of};
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding};
use crate::base::types::workload::revision::{DeployOutcome, StackHistory, StackLease};
use crate::manager::records;

pub(super) fn judge(round: &mut Round<'_>, effects: &Effects<'_>) {
    for history in records::list::<StackHistory>(round.state) {
        judge_stack(round, &history, effects);
    }
}

fn judge_stack(round: &mut Round<'_>, history: &StackHistory, effects: &Effects<'_>) {
    let state = round.state;
    let stack = history.stack.as_str();
    let key = format!("stack/{}", history.stack);
    let Some(failed) = history.rolled_back_at else {
        round.verdicts.insert(key, Verdict::Well(0));
        return;
    };
    if state.services().filter(|service| stack_of(service) == Some(stack)).all(is_switched_off) {
        return;
    }
    let summary = format!("the deploy of stack {stack} has failed, and was rolled back");
    let hint = format!(
        "`skep stack history {stack}` shows what it changed, and `skep stack ps {stack}` the tasks that failed; the next \
         `skep up` that succeeds ends this alert, also one that changes nothing"
    );
    let subject = Subject { stack: Some(stack.to_owned()), ..Subject::default() };
    let verdict = round.failing(&key, failed.0, Finding::new(Cause::RolledBack, subject, summary, hint));
    // A service that the rollback has not repaired gets the alert.
    let revision = history.revisions.iter().rfind(|revision| revision.outcome == DeployOutcome::Failed);
    let is_explained =
        revision.iter().flat_map(|it| &it.changes).any(|it| effects.troubled.contains(it.service.as_str()));
    let is_deployed = records::get::<StackLease>(state, stack).is_some();
    round.verdicts.insert(key, if is_explained || is_deployed { Verdict::Unclear } else { verdict });
}
