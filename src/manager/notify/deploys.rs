//! Finds the deploys for the receivers that want them (`--deploys`), and writes the line for each.
//!
//! A deploy is a new revision in a stack's history. So one that changes nothing sends nothing, and a new leader misses none.

use skep_base::types::receiver::{DeployNote, DeployQueue};
use skep_base::types::workload::revision::{DeployOutcome, StackHistory};

/// Returns the queue with the revisions that it has not seen. A receiver without a queue is new, and gets no earlier deploy.
pub fn updated(queue: Option<DeployQueue>, histories: &[StackHistory]) -> DeployQueue {
    let newest = |history: &StackHistory| Some((history.stack.clone(), history.revisions.last()?.number));
    let seen = histories.iter().filter_map(newest).collect();
    let Some(DeployQueue { seen: seen_before, mut waiting }) = queue else {
        return DeployQueue { seen, waiting: Vec::new() };
    };
    for history in histories {
        let last_seen = seen_before.get(&history.stack).copied().unwrap_or(0);
        for revision in
            history.revisions.iter().filter(|it| it.number > last_seen && it.outcome != DeployOutcome::Found)
        {
            waiting.push(DeployNote {
                stack: history.stack.clone(),
                revision: revision.number,
                began: revision.began,
                author: revision.author.clone(),
                outcome: revision.outcome,
                restores: revision.restores,
                commit: revision.commit.clone(),
            });
        }
    }
    waiting.drain(..waiting.len().saturating_sub(MAX_WAITING));
    DeployQueue { seen, waiting }
}

/// Returns a line such as `shop: the deploy by ci has succeeded (revision 4, commit 1a2b3c4d)`.
pub fn line(note: &DeployNote) -> String {
    let DeployNote { stack, revision, author, .. } = note;
    let action = note.restores.map_or_else(|| "deploy".to_owned(), |number| format!("rollback to revision {number}"));
    let outcome = match note.outcome {
        DeployOutcome::Succeeded => "has succeeded",
        DeployOutcome::Failed => "has failed",
        DeployOutcome::Interrupted => "was interrupted",
        DeployOutcome::Detached | DeployOutcome::Found => "has begun, and nobody waits for it",
    };
    let commit = note.commit.as_ref().map(|commit| format!(", commit {commit}")).unwrap_or_default();
    format!("{stack:.100}: the {action} by {author:.100} {outcome} (revision {revision}{commit})")
}

/// A receiver that was down gets only this many of the latest deploys.
const MAX_WAITING: usize = 20;
