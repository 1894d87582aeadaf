//! Backs up a stack's data before a deploy changes anything. The leader's side is `manager::backup::deploys`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lease::Lease;
use super::options::RolloutOptions;
use super::queries::{read_history, services_of};
use super::wait::{Waiter, is_transient};
use crate::command::context::CommandContext;
use crate::command::error::repeatable;
use crate::command::escape::clean;
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::{tell, warn};
use crate::command::protections::is_protected;
use crate::stack::{DeployPlan, Step, name_list};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Code;
use skep_base::types::object::Service;
use skep_base::types::workload::backup::deploy::DeployBackupProgress;
use skep_base::types::workload::backup::status::PartStatus;
use skep_manager::backup::wants_backup;
use skep_transport::client::ClientError;

/// Makes the backup if `--backup` asks for it, or if the plan endangers the data of a protected stack and there is no
/// `--no-backup`. Returns whether it has waited for a backup. A backup that fails or lacks data is an error, and
/// `--yes` does not change that.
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
    let refusal = |Shortfall { why, hint }| {
        let waiver = if is_requested { "--no-backup in place of --backup" } else { "--no-backup" };
        Failure::refused(Code::FailedPrecondition, format!("{why}; nothing was changed"))
            .with_hint(format!("{hint}; {waiver} deploys without a backup"))
    };

    // A gap is known when the backup begins, so the deploy is refused without the wait. A node may find further ones.
    let mut excused = BTreeSet::new();
    let mut check_gaps = |context: &mut CommandContext, unsaved: &BTreeSet<String>| {
        if unsaved.is_subset(&excused) {
            return Ok(());
        }
        excused.clone_from(unsaved);
        gap(context, stack, plan, unsaved)?.map_or(Ok(()), |shortfall| Err(refusal(shortfall)))
    };
    let Some(progress) = await_backup(context, lease, options, &mut check_gaps)? else {
        if is_requested {
            let why = "this swarm makes no backups".to_owned();
            return Err(refusal(Shortfall {
                why,
                hint: "an admin turns them on with `skep backup enable`".to_owned(),
            }));
        }
        return Ok(false);
    };

    if !progress.failed.is_empty() {
        return Err(refusal(failure(context, plan, &progress.failed)));
    }
    if !progress.unflushed.is_empty() {
        let names = name_list(&progress.unflushed);
        let why = format!("keys may be missing from the backup of {names}, because Redis has not saved them first");
        let hint = "give Redis its password in REDIS_PASSWORD, or turn on `appendonly`".to_owned();
        return Err(refusal(Shortfall { why, hint }));
    }
    if !progress.saved.snapshots.is_empty() {
        note(context, options, &format!("backed up {}", name_list(progress.saved.snapshots.keys())));
    } else if is_requested {
        note(context, options, &format!("{stack} has no data to back up"));
    }
    Ok(true)
}

/// Why a deploy has no complete backup, and the remedy.
struct Shortfall {
    why: String,
    hint: String,
}

/// Describes the `unsaved` data that the stack's services keep once the plan is written, or returns `None` if there is
/// none. The deploy that brings the label which excludes the data is therefore not refused.
fn gap(
    context: &mut CommandContext,
    stack: &str,
    plan: &DeployPlan,
    unsaved: &BTreeSet<String>,
) -> Result<Option<Shortfall>, Failure> {
    let mut services = BTreeMap::new();
    for summary in services_of(context, Some(stack))? {
        services.insert(summary.service.spec.annotations.name.clone(), summary.service);
    }
    for spec in plan.steps.iter().filter_map(Step::written_spec) {
        services.insert(spec.annotations.name.clone(), Service { spec: spec.clone(), ..Service::default() });
    }
    let mut names = unsaved.clone();
    names.retain(|name| services.values().any(|service| wants_backup(service, name)));
    if names.is_empty() {
        return Ok(None);
    }

    let mut why = format!("the backup leaves out {}", name_list(&names));
    let gap = first_part(context, plan, &names).and_then(|part| part.gap);
    if let Some(gap) = &gap {
        why += &format!(": {}", gap.message);
    }
    Ok(Some(Shortfall { why, hint: gap.and_then(|gap| gap.hint).unwrap_or_else(|| ASK_WHY.to_owned()) }))
}

/// Describes the backups that have `failed`, with the cause of the first.
fn failure(context: &mut CommandContext, plan: &DeployPlan, failed: &BTreeSet<String>) -> Shortfall {
    let mut why = format!("the backup of {} has failed", name_list(failed));
    let state = first_part(context, plan, failed).and_then(|part| part.state).unwrap_or_default();
    let fault = state.last_save.as_ref().and_then(|save| save.fault.as_ref()).or_else(|| state.damage());
    if let Some(fault) = fault {
        why += &format!(": {}", fault.message);
    }
    Shortfall { why, hint: fault.and_then(|fault| fault.hint.clone()).unwrap_or_else(|| ASK_WHY.to_owned()) }
}

/// Returns the status of the first of these volumes and paths. A deployer may not read it.
fn first_part(context: &mut CommandContext, plan: &DeployPlan, names: &BTreeSet<String>) -> Option<PartStatus> {
    if plan.is_of_deployer {
        return None;
    }
    let status = context.client.backup_status(false, context.timeout).ok()?;
    status.parts.into_iter().find(|part| names.contains(&part.name))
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
///
/// `check_gaps` gets the data that the backup is known to leave out, and ends the wait if it fails.
fn await_backup(
    context: &mut CommandContext,
    lease: &Lease,
    options: &RolloutOptions,
    check_gaps: &mut impl FnMut(&mut CommandContext, &BTreeSet<String>) -> Result<(), Failure>,
) -> Result<Option<DeployBackupProgress>, Failure> {
    let mut patience = Patience::new(context, options);
    let mut activity = String::new();
    let mut has_explained = false;
    loop {
        let answer = patience.answer(lease.advance_backup(context).and_then(|()| lease.backup(context)))?;
        if let Some(Some(progress)) = &answer {
            check_gaps(context, &progress.unsaved)?;
        }
        match answer {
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
        text += "; a protected stack makes it by itself, and --no-backup skips it for a hotfix";
    }
    text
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
