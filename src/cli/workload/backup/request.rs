//! `skep backup now`, `check` and `test`. These commands write their requests as records into the store, so a
//! request survives the end of the command and a change of leader.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stderr};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use super::{find, list, names, not_found, tried, with_hint};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::sys::time::wall_ms;
use skep_base::types::Code;
use skep_base::types::Timestamp;
use skep_base::types::duration::short_duration;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::deploy::AwaitedBackup;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, ProblemKind};
use skep_base::types::workload::backup::trial::{Trial, TrialResult};
use skep_base::types::workload::backup::{Attempt, BackupRequest, Cause, Fault, Work};
use skep_deploy::command::backup_jobs::describe_progress;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::progress::Progress;
use skep_deploy::command::ui::Text;
use skep_manager::backup::not_enabled;
use skep_transport::client::ClientError;

#[derive(Clone, Debug, Args)]
pub struct RequestArgs {
    /// Volumes, pinned paths, or `swarm` [default: everything]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Return at once; `skep backup ls` shows the outcome
    #[arg(short, long)]
    detach: bool,
}

/// Requests a backup, a check or a trial of the parts, and waits for the outcomes unless `--detach` is given.
pub fn run(context: &mut CommandContext, args: &RequestArgs, work: Work, is_forced: bool) -> Ended {
    let (action, noun) = match work {
        Work::Save => ("make", "backup"),
        Work::Check => ("check", "check"),
        Work::Trial => ("test", "trial"),
    };
    let parts = request(context, args, work, is_forced).map_err(cannot(action, "a backup"))?;
    let saves_everything = args.names.is_empty() && work == Work::Save;
    if args.detach {
        let requested: Vec<_> = parts.iter().map(|part| &part.name).collect();
        context.ui.print_json(&json!({ "requested": requested }))?;
        context.ui.note("Requested. `skep backup ls` shows the progress and the outcome.");
        if saves_everything {
            check_complete(&context.client.backup_status(false, context.timeout)?)?;
        }
        return DONE;
    }

    let (status, outcomes) = wait(context, parts, work)
        .map_err(|failure| failure.with_hint("the request stays; `skep backup ls` shows the outcome"))?;
    let rows: Vec<_> = outcomes.iter().map(|outcome| outcome.row(&status, work)).collect();
    context.ui.print_json(&json!({ "parts": rows }))?;

    let failed: Vec<_> = outcomes.iter().filter(|outcome| outcome.attempt.fault.is_some()).collect();
    if failed.is_empty() {
        if saves_everything {
            check_complete(&status)?;
        }
        return DONE;
    }
    let ending = if work == Work::Trial { "did not pass" } else { "failed" };
    let why = format!("the {noun} of {} {ending}", names(failed.iter().map(|outcome| &outcome.part)));
    let mut faults = failed.iter().filter_map(|outcome| outcome.attempt.fault.as_ref());
    let mut trials = failed.iter().filter_map(|outcome| outcome.trial.as_ref());
    if trials.any(|trial| trial.result == TrialResult::Failed) || faults.any(|fault| fault.cause == Cause::Damaged) {
        Err(Failure::damaged(why))
    } else {
        Err(Failure::refused(Code::Unavailable, why))
    }
}

/// Fails if some data is neither saved nor excluded by a label.
fn check_complete(status: &BackupStatus) -> Result<(), Failure> {
    let unsaved: Vec<_> = status.unsaved().filter(|(part, _)| part.has(ProblemKind::Unsaved)).collect();
    let (why, hint) = match unsaved[..] {
        [] => return Ok(()),
        [(part, gap)] => (format!("{}: {}", part.name, gap.message), gap.hint.as_deref().unwrap_or_default()),
        _ => {
            let all = names(unsaved.iter().map(|(part, _)| *part));
            (format!("{all:.300}"), "`skep backup ls` says for each how to save or exclude it")
        }
    };
    Err(Failure::refused(Code::FailedPrecondition, format!("the backup leaves out {why}")).with_hint(hint))
}

/// Writes a request for each part that the arguments name. Returns the status that those parts had before the requests
/// were written.
fn request(
    context: &mut CommandContext,
    args: &RequestArgs,
    work: Work,
    is_forced: bool,
) -> Result<Vec<PartStatus>, Failure> {
    let status = context.client.backup_status(false, context.timeout)?;
    let parts = choose(&status, &args.names, work)?;
    for part in &parts {
        let request = BackupRequest::new(part.part.clone(), work, is_forced);
        // If it is unknown whether the write has succeeded, write again. A duplicate request does no harm.
        match context.client.put_record(&request, None, context.timeout) {
            Err(ClientError::OutcomeUnknown { .. }) => context.client.put_record(&request, None, context.timeout)?,
            written => written?,
        };
    }
    Ok(parts)
}

/// Returns the parts to back up or check. These are the parts in `names`, or every part that can be backed up or
/// checked if `names` is empty. Fails if a named part cannot be backed up or checked.
fn choose(status: &BackupStatus, names: &[String], work: Work) -> Result<Vec<PartStatus>, Failure> {
    if status.settings.is_none() {
        return Err(not_enabled().into());
    }
    if status.is_on_standby {
        let hint = "unless it is a drill, `skep backup resume` ends that";
        return Err(refusal("this restored swarm is on standby".to_owned(), hint));
    }

    let mut chosen = Vec::<&PartStatus>::new();
    if names.is_empty() {
        // A check needs a copy to read, and a backup does not.
        chosen.extend(status.saved().filter(|part| work == Work::Save || part.last_good().is_some()));
    }
    for name in names {
        let part = find(status, name)?.ok_or_else(|| not_found(name))?;
        check_can_be_requested(name, part, work)?;
        if !chosen.contains(&part) {
            chosen.push(part);
        }
    }
    if chosen.is_empty() {
        return Err(refusal("there is no good backup yet".to_owned(), MAKES_ONE));
    }

    // Sort the swarm last. The leader delays the swarm's backup only for volumes that were already requested.
    chosen.order_by_key(|part| part.part == Part::swarm());
    Ok(chosen.into_iter().cloned().collect())
}

/// Fails if the part cannot be backed up or checked, as `work` says. `name` is what the user has called the part.
fn check_can_be_requested(name: &str, part: &PartStatus, work: Work) -> Result<(), Failure> {
    // Any part that has a copy can be checked, even if it is no longer saved.
    if work != Work::Save && part.last_good().is_some() {
        return Ok(());
    }
    if let Some(gap) = &part.gap {
        return Err(refusal(format!("{name} is not saved: {}", gap.message), gap.hint.as_deref().unwrap_or("")));
    }
    match work {
        Work::Save => Ok(()),
        Work::Check | Work::Trial => Err(refusal(format!("{name} has no good backup yet"), MAKES_ONE)),
    }
}

fn refusal(why: String, hint: &str) -> Failure {
    Failure::refused(Code::FailedPrecondition, why).with_hint(hint)
}

/// Waits until the leader has answered the requests for all `pending` parts, and prints each outcome as it arrives.
/// Returns the last status that was read, and the outcomes.
fn wait(
    context: &mut CommandContext,
    mut pending: Vec<PartStatus>,
    work: Work,
) -> Result<(BackupStatus, Vec<RequestOutcome>), Failure> {
    let mut progress = Progress::new(&context.ui, false);
    let mut outcomes = Vec::new();
    let part_count = pending.len();
    let began = monotonic();
    let is_terminal = stderr().is_terminal();
    let mut answered_at = began;
    let mut next_log_at = began;
    let mut next_renewal_at = began + RENEWAL_PERIOD;
    loop {
        match poll(context, work) {
            Ok((unanswered_parts, status)) => {
                answered_at = monotonic();

                // Move each part whose request was answered from `pending` to `outcomes`, and print its outcome.
                for answered_part in pending.extract_if(.., |part| !unanswered_parts.contains(&part.part)) {
                    let outcome = RequestOutcome::of(answered_part, &status, work);
                    progress.clear();
                    context.ui.print(outcome.text(work))?;
                    outcomes.push(outcome);
                }
                if pending.is_empty() {
                    return Ok((status, outcomes));
                }

                if work == Work::Save && monotonic() >= next_renewal_at {
                    keep_awaiting(context, &status, &pending);
                    next_renewal_at = monotonic() + RENEWAL_PERIOD;
                }

                // Show the progress. A terminal is updated in place, and other output gets a line now and then.
                let job_lines = running_lines(&status, &pending);
                let headline = format!("{} of {part_count} done", outcomes.len());
                let is_worth_logging = !job_lines.is_empty() || monotonic() >= began + LOG_PERIOD;
                if is_terminal {
                    progress.show(&headline, || job_lines.iter().map(|line| format!("  {line}")).collect());
                } else if is_worth_logging && monotonic() >= next_log_at {
                    let mut items = vec![headline];
                    items.extend(job_lines);
                    progress.finish(&items.join("; "), Vec::new);
                    next_log_at = monotonic() + LOG_PERIOD;
                }
            }
            Err(error) => {
                // Errors are normal during an election, so give up only if no manager has answered for a long time.
                if monotonic() > answered_at + ANSWER_TIMEOUT {
                    return Err(error.into());
                }
                progress.show("waiting for a leader", Vec::new);
            }
        }
        if context.is_limited && monotonic() > began + context.timeout {
            return Err(Failure::refused(
                Code::DeadlineExceeded,
                format!("still waiting for {}", names(pending.iter())),
            ));
        }
        std::thread::sleep(POLL);
    }
}

/// Tells the leader that this command still waits for the running backups, so that no deploy ends them.
fn keep_awaiting(context: &mut CommandContext, status: &BackupStatus, pending: &[PartStatus]) {
    for part in &status.parts {
        let is_running = part.state.as_ref().is_some_and(|state| state.running.is_some());
        if is_running && pending.iter().any(|awaited| awaited.part == part.part) {
            let record = AwaitedBackup { part: part.part.clone(), renewed: Timestamp(wall_ms()) };
            // If this fails, a deploy may end the dump, which is then repeated.
            let _ = context.client.put_record(&record, None, RENEWAL_PERIOD);
        }
    }
}

/// Returns a line of progress for each of the `pending` parts whose job is running, or waits for a deploy.
fn running_lines(status: &BackupStatus, pending: &[PartStatus]) -> Vec<String> {
    let awaited: BTreeSet<_> = pending.iter().map(|part| &part.part).collect();
    let mut lines = Vec::new();
    for part in status.parts.iter().filter(|part| awaited.contains(&part.part)) {
        let Some(state) = &part.state else { continue };
        if let Some(progress) = state.running.as_ref().map(|job| &job.progress).or(state.trials.running.as_ref()) {
            lines.push(format!("{}: {}", part.name, describe_progress(progress)));
        } else if state.postponed.is_some() {
            lines.push(format!("{}: its dump waits until its stack's deploy and jobs have ended", part.name));
        }
    }
    lines
}

/// Returns the parts whose requests are not answered yet, and the status of all backups. The requests are read first,
/// so the status includes the outcome of every request that is already answered.
fn poll(context: &mut CommandContext, work: Work) -> Result<(BTreeSet<Part>, BackupStatus), ClientError> {
    let requests = context.client.records::<BackupRequest>("", false, context.timeout)?;
    let requests = requests.into_iter().map(|stored| stored.value);
    let requested = requests.filter(|request| request.wanted() == work).map(|request| request.part).collect();
    Ok((requested, context.client.backup_status(false, context.timeout)?))
}

/// How the request for one part has ended.
struct RequestOutcome {
    part: PartStatus,
    attempt: Attempt,
    /// The trial that `attempt` stands for, if the request was for one.
    trial: Option<Trial>,
}

impl RequestOutcome {
    /// Returns the outcome of a request that has disappeared from the store. `before` is the status that the part had
    /// when the request was written, and `status` is the current status. The outcome is the part's new attempt.
    ///
    /// A request also disappears when backups are disabled or its volume is removed. The part then has no new attempt,
    /// and the request is reported as withdrawn.
    fn of(before: PartStatus, status: &BackupStatus, work: Work) -> Self {
        let Some(after) = status.parts.iter().find(|part| part.part == before.part) else {
            return Self::withdrawn(before);
        };
        let Some(mut attempt) = last_attempt(after, work) else {
            return Self::withdrawn(before);
        };
        if last_attempt(&before, work).as_ref() == Some(&attempt) {
            return Self::withdrawn(before);
        }
        if work == Work::Trial {
            return Self { part: after.clone(), attempt, trial: tried::last(after).cloned() };
        }

        // A successful backup is reported as failed if the repository is known to be damaged.
        let known_damage = after.state.as_ref().and_then(|state| state.damage());
        if work == Work::Save
            && attempt.fault.is_none()
            && let Some(damage) = known_damage
        {
            let message = format!("it was saved, but may share the damage of earlier backups: {}", damage.message);
            attempt.fault = Some(Fault { message, ..damage.clone() });
        }
        Self { part: after.clone(), attempt, trial: None }
    }

    /// Returns the outcome of a request that was removed without an attempt.
    fn withdrawn(part: PartStatus) -> Self {
        let fault = Some(Fault::new(Cause::Interrupted, "the request was withdrawn"));
        Self { part, attempt: Attempt { fault, ..Attempt::default() }, trial: None }
    }

    /// Returns the line that reports the outcome, with its hint.
    fn text(&self, work: Work) -> Text {
        let Attempt { began, ended, fault, retention_fault } = &self.attempt;
        let name = &self.part.name;
        if let Some(trial) = &self.trial {
            return tried::line(name, trial);
        }
        if let Some(fault) = fault {
            return with_hint(&format!("{name}: failed: {}", fault.message), fault.hint.as_ref());
        }

        let took = short_duration(ended.0.saturating_sub(began.0));
        // Only a backup makes a copy, so an outcome without a new copy belongs to a check.
        let new_copy = if work == Work::Save { self.part.last_good() } else { None };
        let Some(copy) = new_copy else {
            return with_hint(&format!("{name}: checked in {took}, no errors"), None);
        };

        let size = binary_size(copy.size_bytes);
        let added = binary_size(copy.added_bytes);
        let mut text = format!("{name}: saved {size} ({added} new) as {:.8} in {took}", copy.snapshot);
        if let Some(pause) = list::pause(copy) {
            text += &format!(", paused for {pause}");
        }
        if let Some(census) = &copy.census {
            text += &format!("; the database has {}", census.totals);
        }
        if let Some(note) = list::recipe_note(name, copy) {
            text += &format!("; note: {note}");
        }
        if let Some(loss) = copy.loss.filter(|loss| loss.noticed_at == copy.time && !loss.is_harmless) {
            text += &format!("; note: {}", loss.describe(name));
        }
        match retention_fault {
            Some(fault) => {
                with_hint(&format!("{text}; old backups were not removed: {}", fault.message), fault.hint.as_ref())
            }
            None => with_hint(&text, None),
        }
    }

    /// Returns the outcome as JSON.
    fn row(&self, status: &BackupStatus, work: Work) -> Value {
        let is_ok = self.attempt.fault.is_none();
        let copy = if is_ok && work == Work::Save { self.part.last_good() } else { None };
        json!({
            "name": self.part.name,
            "part": self.part.part,
            "ok": is_ok,
            "fault": self.attempt.fault,
            "retention_fault": self.attempt.retention_fault,
            "trial": self.trial,
            "copy": copy.map(|copy| list::copy_row(status, copy)),
        })
    }
}

/// Returns the part's last backup, check or trial, as `work` says.
fn last_attempt(part: &PartStatus, work: Work) -> Option<Attempt> {
    let state = part.state.as_ref()?;
    match work {
        Work::Save => state.last_save.clone(),
        Work::Check => state.last_check.clone(),
        Work::Trial => tried::last(part).map(tried::as_attempt),
    }
}

const MAKES_ONE: &str = "`skep backup now` makes one";
const RENEWAL_PERIOD: Duration = Duration::from_millis(AwaitedBackup::VALID_MS / 3);
const POLL: Duration = Duration::from_millis(200);
/// The time between two lines of progress if standard error is not a terminal.
const LOG_PERIOD: Duration = Duration::from_secs(5);
/// How long the command keeps polling while no manager answers. That is long enough for a manager to restart, or for an
/// election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::Timestamp;
    use skep_base::types::workload::backup::BackupState;

    #[test]
    fn an_earlier_success_is_not_the_outcome_of_a_request() {
        let part = |ended| {
            let last_save = Some(Attempt { ended: Timestamp(ended), ..Attempt::default() });
            PartStatus { state: Some(BackupState { last_save, ..BackupState::default() }), ..PartStatus::default() }
        };
        let is_ok = |parts| {
            RequestOutcome::of(part(1), &BackupStatus { parts, ..BackupStatus::default() }, Work::Save)
                .attempt
                .fault
                .is_none()
        };
        assert_eq!([vec![part(2)], vec![part(1)], vec![]].map(is_ok), [true, false, false]);
    }
}
