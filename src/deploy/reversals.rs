//! Warns when a deploy reverses what somebody has done by hand: a stop, a scaling or a rollback.

use crate::stack::{Change, DeployPlan, Step};
use skep_base::types::Kind;
use skep_base::types::workload::revision::{DeployOutcome, GitCommit, StackHistory, StackRevision};

/// Returns the warnings about `plan`, which deploys `commit`.
pub fn warnings(plan: &DeployPlan, history: &StackHistory, commit: Option<&GitCommit>) -> Vec<String> {
    let services: Vec<&Step> = plan.steps.iter().filter(|step| step.kind == Kind::Service).collect();
    let is_started = |step: &Step| step.changes.iter().any(|change| matches!(change, Change::Start));
    // Whoever deploys a stack that is stopped as a whole means to start it.
    let was_running = services.iter().any(|step| step.id.is_some() && step.job.is_none() && !is_started(step));

    let mut warnings = Vec::new();
    for step in services {
        let name = &step.name;
        if was_running && is_started(step) && step.job.as_ref().is_none_or(|job| job.next_run.is_some()) {
            warnings.push(format!("{name} was stopped, and this deploy starts it"));
        }
        let is_scaled = step.changes.iter().any(|change| matches!(change, Change::Replicas(_)));
        if is_scaled && was_scaled_by_hand(history, name) {
            warnings.push(format!(
                "{name} was scaled by hand, and this deploy resets it; write deploy.replicas to keep that"
            ));
        }
    }
    if let Some(commit) = commit.filter(|commit| !commit.is_dirty && plan.has_changes())
        && let Some(rollback) = rollback_of(history, commit)
    {
        warnings
            .push(format!("this deploy brings back the commit {commit}, which revision {rollback} has rolled back"));
    }
    warnings
}

fn was_scaled_by_hand(history: &StackHistory, service: &str) -> bool {
    for revision in history.revisions.iter().rev() {
        let mut changes = revision.changes.iter().filter(|change| change.service == service);
        if changes.any(|change| change.fields.iter().any(|field| field == "mode")) {
            return revision.outcome == DeployOutcome::Found;
        }
    }
    false
}

/// Returns the number of the revision that has rolled the last deploy of `commit` back, if one has.
fn rollback_of(history: &StackHistory, commit: &GitCommit) -> Option<u64> {
    let deployed = history.revisions.iter().rfind(|revision| revision.commit.as_ref() == Some(commit))?.number;
    let undoes =
        |revision: &&StackRevision| revision.number > deployed && revision.restores.is_some_and(|to| to < deployed);
    history.revisions.iter().find(undoes).map(|revision| revision.number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::Timestamp;

    /// Takes revisions as the digit of their commit and the revision that they restore.
    fn check(revisions: &[(char, Option<u64>)], deployed: char) -> Option<u64> {
        let commit = |digit: char| GitCommit { id: digit.to_string().repeat(40), is_dirty: false };
        let mut history = StackHistory::default();
        for (number, &(digit, restores)) in (1..).zip(revisions) {
            history.revisions.push(StackRevision {
                number,
                began: Timestamp(0),
                author: String::new(),
                outcome: DeployOutcome::Succeeded,
                restores,
                spared: Default::default(),
                has_recovered: false,
                is_still_failing: false,
                changes: Vec::new(),
                commit: Some(commit(digit)),
                inputs: None,
            });
        }
        rollback_of(&history, &commit(deployed))
    }

    #[test]
    fn only_a_commit_whose_last_deploy_was_rolled_back_is_warned_of() {
        let rolled_back = [('a', None), ('b', None), ('a', Some(1))];
        assert_eq!(['a', 'b', 'c'].map(|commit| check(&rolled_back, commit)), [None, Some(3), None]);
        assert_eq!(check(&[('a', None), ('b', None), ('a', Some(1)), ('b', None)], 'b'), None);
    }
}
