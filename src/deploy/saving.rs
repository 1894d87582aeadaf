//! Backs up a stack's data before a deploy changes anything. The leader's side is `manager::backup::deploys`.

use std::time::Duration;

use super::lease::Lease;
use super::options::RolloutOptions;
use super::queries::read_history;
use super::wait::{Waiter, is_transient};
use crate::command::context::CommandContext;
use crate::command::error::repeatable;
use crate::command::escape::clean;
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::{tell, warn};
use crate::command::protections::is_protected;
use crate::stack::{DeployPlan, name_list};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Code;
use skep_base::types::workload::backup::deploy::DeployBackupProgress;
use skep_transport::client::ClientError;

/// Makes the backup if `--backup` asks for it, or if the plan endangers the data of a protected stack and there is no
/// `--no-backup`. Returns whether it has waited for a backup. A backup that fails is an error, unless the user has given `--yes`.
pub fn save_if_needed(
    context: &mut CommandContext,
    lease: &Lease,
    stack: &str,
    plan: &DeployPlan,
    options: &RolloutOptions,
) -> Result<bool, Failure> {
    let is_requested = options.backs_up == Some(true);
    let is_needed = match options.backs_up {
        Some(backs_up) => backs_up,
        None => plan.may_migrate_data() && is_protected(context, stack)?,
    };
    if !is_needed {
        return Ok(false);
    }
    let json = context.out.json;
    let without_backup = |why: &str, hint: &str| {
        if !options.assumes_yes {
            return Err(Failure::refused(Code::FailedPrecondition, format!("{why}; nothing was changed"))
                .with_hint(format!("{hint}; --yes deploys without a backup")));
        }
        warn(json, &clean(&format!("{why}; the deploy goes on without a backup")));
        Ok(())
    };
    let Some(progress) = await_backup(context, lease, options)? else {
        if is_requested {
            without_backup("this swarm makes no backups", "an admin turns them on with `skep backup enable`")?;
        }
        return Ok(false);
    };

    if !progress.unsaved.is_empty() {
        warn(json, &clean(&format!("the backup leaves out {}; {ASK_WHY}", name_list(&progress.unsaved))));
    }
    if !progress.unflushed.is_empty() {
        let names = name_list(&progress.unflushed);
        let text = format!("keys may be missing from the backup of {names}, because Redis has not saved them first");
        warn(json, &clean(&format!("{text}; {ASK_WHY}")));
    }
    if !progress.failed.is_empty() {
        let (cause, hint) = explain(context, plan, &progress).unwrap_or_else(|| (String::new(), ASK_WHY.to_owned()));
        without_backup(&format!("the backup of {} has failed{cause}", name_list(&progress.failed)), &hint)?;
    } else if progress.saved.snapshots.is_empty() {
        if is_requested {
            note(context, options, &format!("{stack} has no data to back up"));
        }
    } else {
        note(context, options, &format!("backed up {}", name_list(progress.saved.snapshots.keys())));
    }
    Ok(true)
}

/// Names the command that undoes a failed deploy with its data, if it or a failed deploy before it has made a backup.
pub fn offer_rollback(context: &mut CommandContext, stack: &str) {
    let Ok(history) = read_history(context, stack) else { return };
    // The revision is 0 if the stack had none.
    let Some(backup) = history.backup_before_failures().filter(|backup| backup.revision > 0) else { return };
    let text = format!(
        "if a deploy has harmed the data, `skep rollback --with-data --to {} {stack}` restores that of {:.19}Z",
        backup.revision,
        backup.began.to_string()
    );
    warn(context.out.json, &clean(&text));
}

/// Asks for the backup, and waits until it has ended. Returns `None` if the swarm makes no backups.
fn await_backup(
    context: &mut CommandContext,
    lease: &Lease,
    options: &RolloutOptions,
) -> Result<Option<DeployBackupProgress>, Failure> {
    let mut patience = Patience::new(context, options);
    let mut activity = String::new();
    let mut has_explained = false;
    loop {
        match patience.answer(lease.advance_backup(context).and_then(|()| lease.backup(context)))? {
            Some(Some(progress)) if !progress.pending.is_empty() => {
                let is_first = activity.is_empty();
                activity = format!("backing up {}", name_list(&progress.pending));
                heartbeat::set_activity(&activity);
                if is_first {
                    note(context, options, &activity);
                }
                if !has_explained && monotonic().since(patience.began) >= EXPLANATION_DELAY {
                    has_explained = true;
                    warn(context.out.json, &clean(&describe_wait(&progress, options)));
                }
            }
            Some(ended) => return Ok(ended),
            None => {}
        }
        patience.pause(context, "the backup has not ended, and nothing was changed", &activity)?;
    }
}

/// Paces the wait for a backup. A backup has a time limit of its own, so only an explicit `--timeout` ends the wait.
pub(super) struct Patience {
    waiter: Waiter,
    began: Instant,
    answered_at: Instant,
}

impl Patience {
    pub fn new(context: &CommandContext, options: &RolloutOptions) -> Self {
        let began = monotonic();
        Self { waiter: Waiter::new(context, options.wait), began, answered_at: began }
    }

    /// Returns the leader's answer, or `None` after an error that may pass.
    pub fn answer<T>(&mut self, result: Result<T, ClientError>) -> Result<Option<T>, Failure> {
        match result {
            Ok(answer) => {
                self.answered_at = monotonic();
                Ok(Some(answer))
            }
            Err(error) => {
                let may_pass = is_transient(&error) || matches!(error, ClientError::OutcomeUnknown { .. });
                if !may_pass || monotonic().since(self.answered_at) > ANSWER_TIMEOUT {
                    return Err(repeatable(error));
                }
                Ok(None)
            }
        }
    }

    /// Sleeps until the next poll. If the time is up, it fails with `what` and the present `activity`.
    pub fn pause(&self, context: &CommandContext, what: &str, activity: &str) -> Result<(), Failure> {
        if context.is_limited && self.waiter.time_left().is_zero() {
            return Err(self.waiter.timed_out(what, activity));
        }
        // Each poll is a write, so a long backup is polled less often.
        std::thread::sleep((monotonic().since(self.began) / 10).clamp(SHORTEST_POLL, LONGEST_POLL));
        Ok(())
    }
}

fn describe_wait(progress: &DeployBackupProgress, options: &RolloutOptions) -> String {
    let mut text = format!(
        "the deploy waits for the backup of {}, which may itself wait for another",
        name_list(&progress.pending)
    );
    if options.backs_up.is_none() {
        text += "; a protected stack makes it by itself, and `skep up --no-backup` skips it for a hotfix";
    }
    text
}

/// Returns the cause of the first failure as the end of a sentence, and its hint. A deployer may not read them.
fn explain(
    context: &mut CommandContext,
    plan: &DeployPlan,
    progress: &DeployBackupProgress,
) -> Option<(String, String)> {
    if plan.is_of_deployer {
        return None;
    }
    let status = context.client.backup_status(false, context.timeout).ok()?;
    let state = status.parts.into_iter().find(|part| progress.failed.contains(&part.name))?.state?;
    let fault = state.last_save.as_ref()?.fault.as_ref().or_else(|| state.damage())?;
    Some((format!(": {}", fault.message), fault.hint.clone().unwrap_or_else(|| ASK_WHY.to_owned())))
}

pub(super) fn note(context: &CommandContext, options: &RolloutOptions, text: &str) {
    if !context.out.json && !options.wait.is_quiet {
        tell(&clean(text));
    }
}

const ASK_WHY: &str = "`skep backup ls` tells an admin more";
const EXPLANATION_DELAY: Duration = Duration::from_secs(10);
const SHORTEST_POLL: Duration = Duration::from_millis(100);
const LONGEST_POLL: Duration = Duration::from_secs(5);
/// How long the wait outlasts an election, or the restart of a manager.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
