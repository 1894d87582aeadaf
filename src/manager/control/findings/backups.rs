//! Turns the problems that `backup::judge` reports into findings.
//!
//! The swarm and each volume are backed up separately, and each of these *parts* has its own finding. If the repository
//! cannot be used, all parts fail, and there is only one finding.

use std::collections::BTreeSet;

use super::round::{Round, Verdict};
use super::services::{ServiceTroubles, is_switched_off, service_named};
use crate::{backup, volumes};
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::labels::BACKUP_DATABASE;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, Problem, ProblemKind};
use skep_base::types::workload::backup::{self as backups, repository::Part};
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::{NodeId, Timestamp};
use skep_consensus::store::State;

/// Adds a verdict on the backups of the swarm and of each volume, and a verdict on the repository.
pub(super) fn judge(round: &mut Round<'_>, troubles: &ServiceTroubles<'_>) {
    let state = round.state;
    if backup::settings(state).is_none() {
        return;
    }
    round.wake_for_aging();
    let status = backup::judge::status(state, round.clock.wall_ms());
    let busy_nodes: BTreeSet<NodeId> =
        status.parts.iter().filter_map(|part| node_of_recent_job(part, status.now)).collect();

    // Judge the swarm and each volume. The first problem with the repository becomes the repository's verdict.
    let mut repository_verdict = None;
    for part in &status.parts {
        let is_left_out_of_backups = part.gap.is_some();
        if is_left_out_of_backups && part.problems.is_empty() {
            continue;
        }
        let key = FindingKey::Backup(part.part.to_string());
        let node = part.node.and_then(|id| state.node(id));
        // The swarm's own backup has no fixed node, and may wait behind the job of any volume.
        let node_is_busy = part.node.map_or(!busy_nodes.is_empty(), |id| busy_nodes.contains(&id));
        let is_busy = node_is_busy || node_of_recent_job(part, status.now).is_some() || is_postponed(part, status.now);
        // A lost node or a missing task is reported by another finding, so the backup needs none.
        let node_is_lost = node.is_some_and(|node| !node.takes_traffic());
        let is_loading = part.has(ProblemKind::AwaitsLoad)
            && part.state.as_ref().is_some_and(|known| known.loading_until > Some(status.now));
        let is_explained = node_is_lost || is_loading || lacks_task_for_dump(state, part, troubles);
        let problems = if is_explained { Vec::new() } else { lasting_problems(state, part, is_busy) };
        let node_changed_ms = node.map_or(0, |node| round.clock.node_updated_ms(node));
        // The store does not show since when data is left out of the backups.
        let stored_ms = if is_left_out_of_backups { None } else { Some(last_attempt_ms(part).max(node_changed_ms)) };

        let verdict = match problems.split_first() {
            None if part.problems.is_empty() => Verdict::Well(0),
            None => Verdict::Unclear,
            Some((problem, _)) if is_repository_problem(problem) => {
                if repository_verdict.is_none() {
                    let finding = unusable_repository(problem);
                    repository_verdict = Some(round.track_failure(&FindingKey::Repository, stored_ms, finding));
                }
                Verdict::Unclear
            }
            Some((first, others)) => {
                let mut finding = failed_backup(state, part, first);
                for problem in others {
                    finding = finding.and(failed_backup(state, part, problem));
                }
                round.track_failure(&key, stored_ms, finding)
            }
        };
        round.verdicts.insert(key, verdict);

        for (key, notice) in [
            (FindingKey::BackupSchedule(part.part.to_string()), slow_backup(state, part)),
            (FindingKey::BackupTrials(part.part.to_string()), untried_backup(state, &status, part)),
            (FindingKey::BackupRecipe(part.part.to_string()), unused_recipe(state, part)),
        ] {
            if notice.is_some() || round.open.contains_key(&key) {
                round.conclude_undated(key, notice);
            }
        }
    }

    let verdict = match repository_verdict {
        Some(verdict) => verdict,
        None if repository_works(&status) => Verdict::Well(0),
        None => Verdict::Unclear,
    };
    round.verdicts.insert(FindingKey::Repository, verdict);
}

/// Returns the node on which a backup job for `part` is running.
/// A job that began more than `EXCUSED_JOB_MS` ago is ignored, because it may be hanging.
fn node_of_recent_job(part: &PartStatus, now: Timestamp) -> Option<NodeId> {
    let running = part.state.as_ref()?.running.as_ref()?;
    let is_recent = running.began.0.abs_diff(now.0) < EXCUSED_JOB_MS;
    if is_recent { Some(running.node) } else { None }
}

/// Returns whether the dump of `part` has given way to a deploy, less than `EXCUSED_JOB_MS` ago.
fn is_postponed(part: &PartStatus, now: Timestamp) -> bool {
    let postponed = part.state.as_ref().and_then(|state| state.postponed);
    postponed.is_some_and(|postponed| postponed.since.0.abs_diff(now.0) < EXCUSED_JOB_MS)
}

/// Returns whether the dump command of `part` cannot run, because its service has no task.
///
/// The backup then needs no finding. Either the service has a finding of its own, or it was stopped on purpose.
fn lacks_task_for_dump(state: &State, part: &PartStatus, troubles: &ServiceTroubles<'_>) -> bool {
    let blocks_dump =
        |problem: &Problem| problem.kind == ProblemKind::Blocked && problem.cause == Some(backups::Cause::DumpFailed);
    let is_out_of_service =
        |name: &str| troubles.troubled.contains(name) || service_named(state, name).is_some_and(is_switched_off);
    part.problems.iter().any(blocks_dump) && part.services.iter().any(|name| is_out_of_service(name))
}

/// Returns the problems with the backups of `part` that will not go away by themselves, the most serious first.
///
/// `is_busy` is true if a backup job is running for `part`, or on the node of `part`, or if a deploy has put it off.
fn lasting_problems<'p>(state: &State, part: &'p PartStatus, is_busy: bool) -> Vec<&'p Problem> {
    let lasting = part.problems.iter().filter(|problem| match problem.kind {
        // An overdue backup may be under way, or be queued behind another job on its node.
        ProblemKind::Overdue => !is_busy,
        // A restore holds the volume while it empties it.
        ProblemKind::AwaitsLoad => volumes::find(state, &part.name).is_none_or(|claim| claim.hold.is_none()),
        _ => !problem.cause.is_some_and(is_transient),
    });
    lasting.collect()
}

/// Returns whether the repository is known to work: at least one backup has no problem, and none fails because of it.
///
/// It is not enough that no backup blames the repository. The latest retry may have been interrupted, or have lost
/// its node.
fn repository_works(status: &BackupStatus) -> bool {
    let has_working_part = status.saved().any(|part| part.problems.is_empty());
    has_working_part && !status.saved().flat_map(|part| &part.problems).any(is_repository_problem)
}

/// Returns when the last backup, check or failed trial of `part` ended, or 0. If `part` is failing, it has failed since then.
fn last_attempt_ms(part: &PartStatus) -> u64 {
    let Some(state) = &part.state else { return 0 };
    let attempts = [&state.last_save, &state.last_check].into_iter().flatten();
    let failed_trial_ms = state.trials.failed.as_ref().map(|trial| trial.ended.0);
    attempts.map(|attempt| attempt.ended.0).chain(failed_trial_ms).max().unwrap_or(0)
}

/// Returns whether the leader soon retries a backup that fails for this cause.
/// If the retries fail too, the backup is reported as overdue.
const fn is_transient(cause: backups::Cause) -> bool {
    use backups::Cause::{AwaitsLoad, Busy, Held, Interrupted, NodeDown};
    matches!(cause, Busy | Interrupted | NodeDown | Held | AwaitsLoad)
}

/// Returns whether the problem lies with the repository. All backups then fail, and they share one alert.
const fn is_repository_problem(problem: &Problem) -> bool {
    matches!(problem.cause, Some(backups::Cause::Unreachable | backups::Cause::WrongKey))
}

fn unusable_repository(problem: &Problem) -> Finding {
    let summary = "backups fail, because the repository cannot be used".to_owned();
    let finding = Finding::new(Cause::Backup, Subject::default(), summary, backup_hint(problem, None));
    Finding { detail: problem.text.clone(), ..finding }
}

fn failed_backup(state: &State, part: &PartStatus, problem: &Problem) -> Finding {
    let is_swarm = part.part == Part::swarm();
    let name = part.name.as_str();
    let what = if is_swarm { "the swarm".to_owned() } else { format!("volume {name}") };
    let summary = match problem.kind {
        ProblemKind::AwaitsLoad => format!("{what} was emptied for a dump that has not been loaded"),
        ProblemKind::Blocked => format!("the backup of {what} cannot begin"),
        ProblemKind::Overdue => format!("the backup of {what} is overdue"),
        ProblemKind::CheckFailed => format!("the check of the backups of {what} has failed"),
        ProblemKind::Damaged => format!("backups of {what} are damaged or gone"),
        ProblemKind::TrialFailed => format!("the backup of {what} has failed its trial"),
        ProblemKind::RetentionFailed => format!("old backups of {what} are not removed"),
        ProblemKind::Unsaved => format!("{what} is not backed up"),
        ProblemKind::Failed | ProblemKind::Other => format!("the backup of {what} has failed"),
    };
    let finding = Finding::new(Cause::Backup, subject_of(state, part), summary, backup_hint(problem, Some(name)));
    Finding { detail: problem.text.clone(), ..finding.named(&problem_name(problem)) }
}

/// Returns the name by which an alert remembers a kind of problem.
fn problem_name(problem: &Problem) -> String {
    match problem.kind {
        // Damage is one problem, whichever job has met it.
        _ if problem.cause == Some(backups::Cause::Damaged) => "damaged".to_owned(),
        // A backup that fails becomes overdue in time, which is no news.
        ProblemKind::Blocked | ProblemKind::Failed | ProblemKind::Overdue => "failed".to_owned(),
        kind => serde_json::json!(kind).as_str().unwrap_or_default().to_owned(),
    }
}

/// Returns the notice that skep has made a volume's backups daily, if it has. The user expects hourly backups, and has
/// not asked for the change.
fn slow_backup(state: &State, part: &PartStatus) -> Option<Finding> {
    let cost = part.daily_because.filter(|cost| cost.is_measured())?;
    let summary = format!("volume {} is backed up only daily, because {}", part.name, cost.text());
    let hint = "one quick backup makes it hourly again; the label skep.backup.schedule of its service sets the times \
                whatever they cost, and ends this notice";
    Some(Finding::new(Cause::SlowBackup, subject_of(state, part), summary, hint.to_owned()))
}

/// Returns the notice that no complete trial of a part was possible for a month, although trials are on.
fn untried_backup(state: &State, status: &BackupStatus, part: &PartStatus) -> Option<Finding> {
    let trials = part.trials()?;
    let are_on = status.settings.as_ref()?.trial_limit_bytes.is_some() && !status.is_on_standby;
    if !are_on || status.now.0.saturating_sub(trials.untried_since?.0) < UNTRIED_MS {
        return None;
    }
    let summary = format!("the backup of {} has had no complete trial for a month", part.name);
    let hint = format!("`skep backup ls` says why, and `skep backup test {}` tries it now", quoted(&part.name));
    let detail = trials.last.as_ref()?.reason.as_ref()?.message.clone();
    Some(Finding { detail, ..Finding::new(Cause::UntriedBackup, subject_of(state, part), summary, hint) })
}

/// Returns the notice that offers a recipe to a database from before recipes. An upgrade changes no service by itself.
fn unused_recipe(state: &State, part: &PartStatus) -> Option<Finding> {
    let database = part.database.as_ref().filter(|database| !database.has_recipe)?;
    let summary = format!("the backups of {} do not use skep's recipe for its database", database.service);
    let hint = format!(
        "`skep service update --label-add {}={} {}` restarts nothing, and lets trials count the rows; the value none, \
         also in the Compose file, declines it",
        BACKUP_DATABASE.key,
        database.kind.name(),
        database.service
    );
    Some(Finding::new(Cause::UnusedRecipe, subject_of(state, part), summary, hint))
}

fn subject_of(state: &State, part: &PartStatus) -> Subject {
    let mut subject = Subject::default();
    if !part.hostname.is_empty() {
        subject.node = Some(part.hostname.clone());
    }
    if part.part != Part::swarm() {
        let claim = volumes::find(state, &part.name);
        subject.volume = Some(part.name.clone());
        subject.stack = claim.and_then(|claim| claim.stack).filter(|stack| !stack.is_empty());
    }
    subject
}

/// Returns the hint for a problem with the backups of `name`. `None` means that all backups have the problem.
fn backup_hint(problem: &Problem, name: Option<&str>) -> String {
    let retry_command = match (problem.kind, name.map(quoted)) {
        (ProblemKind::AwaitsLoad | ProblemKind::Unsaved, _) => return problem.hint.clone().unwrap_or_default(),
        (ProblemKind::CheckFailed | ProblemKind::Damaged, Some(name)) => format!("`skep backup check {name}`"),
        (ProblemKind::CheckFailed | ProblemKind::Damaged, None) => "`skep backup check`".to_owned(),
        (ProblemKind::TrialFailed, Some(name)) => format!("`skep backup test {name}`"),
        (_, Some(name)) => format!("`skep backup now {name}`"),
        (_, None) => "`skep backup now`".to_owned(),
    };
    // Begin the advice with the cause. `problem.hint` alone would not say what it is the cure for.
    let advice = match (problem.cause.and_then(describe_cause), &problem.hint) {
        (Some(cause), Some(hint)) => format!("{cause}: {hint}; "),
        (Some(cause), None) => format!("{cause}; "),
        (None, _) => String::new(),
    };
    format!("{advice}`skep backup ls` says more, and {retry_command} tries again")
}

/// Describes a cause without quoting restic, so that the role viewer may see the text.
/// Returns `None` for a transient or unknown cause.
const fn describe_cause(cause: backups::Cause) -> Option<&'static str> {
    use backups::Cause::*;
    Some(match cause {
        NoRestic => "restic is missing or too old",
        Unreachable => "the repository does not answer, or refuses the credentials",
        NoRepository => "the repository is missing",
        WrongKey => "the key does not open the repository",
        Locked => "the repository is locked",
        TimedOut => "it takes too long",
        OutOfMemory => "restic runs out of memory",
        DiskFull => "a disk is full",
        Incomplete => "some files or a file system inside it cannot be saved",
        Vanished => "the volume is gone",
        PauseTooLong => "its tasks would be paused for too long",
        Writer => "a task that writes to it cannot be paused",
        DumpFailed => "the dump command fails",
        NoLogin => "the recipe cannot log in to the database",
        Damaged => "the repository is damaged",
        TwinFailed => "a copy of its service fails on the restored data",
        Busy | Interrupted | NodeDown | Held | AwaitsLoad | Untestable | LacksRows | Other => return None,
    })
}

/// While a backup job runs on a node, the overdue backups of that node are not reported, for at most this time.
/// The limit keeps a hanging job from hiding them for ever.
const EXCUSED_JOB_MS: u64 = 3_600_000;
const UNTRIED_MS: u64 = 30 * 86_400_000;
