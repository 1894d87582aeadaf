//! Returns a stack to an earlier revision together with the data that a deploy has saved of it.
//!
//! ```text
//! ask -> download -> stop the stack -> install the data -> write the specs -> load the dumps -> start the stack
//! ```
//!
//! Invariant: neither version of the code runs on the other's data. The services are stopped by their label, which
//! outlasts this command, so that also holds after an interruption. The same command then does everything again.

use std::collections::BTreeSet;

use super::follow;
use super::lease::Lease;
use super::observer::{Observer, Silent, with_warnings};
use super::queries::{check_level, no_history, read_history, services_of, swarm};
use super::removal::write_step;
use super::rollback::RollbackOptions;
use super::start_stop::{self, Switch};
use super::wait::{WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, cannot, repeatable};
use crate::command::exit::Failure;
use crate::command::protections::{self, Consent};
use crate::command::ui::Text;
use crate::stack::{DeployPlan, Warnings, name_list};
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::ago;
use skep_base::types::labels::{SCHEDULE, STOPPED};
use skep_base::types::workload::backup::deploy::DeployBackup;
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackHistory, StackRevision};
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{Code, Timestamp};
use skep_manager::settings::dependencies;

/// The steps of restoring a stack's volumes, in the order in which they are called.
pub trait DataRestore {
    /// Finds the backups and their nodes, and says what their restore would do.
    fn plan(&mut self, context: &mut CommandContext, stack: &str, backup: &DeployBackup) -> Result<DataPlan, Failure>;

    /// Stages all backups next to their volumes. No task is disturbed.
    fn download(&mut self, context: &mut CommandContext) -> Result<(), Failure>;

    /// Replaces the volumes. One whose backup is a dump becomes empty.
    fn install(&mut self, context: &mut CommandContext) -> Result<(), Failure>;

    /// Returns the services that must run for [`Self::load`].
    fn loaders(&self, context: &mut CommandContext) -> Result<BTreeSet<String>, Failure>;

    /// Loads the dumps.
    fn load(&self, context: &mut CommandContext) -> Result<(), Failure>;

    /// Asks for new backups, so that the rejected data does not stay the newest.
    fn save_again(&self, context: &mut CommandContext);

    fn can_put_back(&self) -> bool;

    /// Undoes [`Self::install`].
    fn put_back(&self, context: &mut CommandContext) -> Result<(), Failure>;
}

/// What the restore of a stack's volumes would do.
pub struct DataPlan {
    /// The lines that describe the restore.
    pub lines: Vec<String>,
    /// The services that mount the restored data, whichever stack they belong to.
    pub users: BTreeSet<String>,
    /// The error for a script, if the restore replaces another stack's data. Only a person can confirm that.
    pub refusal: Option<Failure>,
}

/// Runs `skep rollback --with-data`.
pub fn run(
    context: &mut CommandContext,
    stack: &str,
    options: &RollbackOptions,
    data: &mut dyn DataRestore,
    observer: &mut dyn Observer,
) -> Result<(), CommandError> {
    let refused = |failure: Failure| cannot("roll back stack", stack)(failure);
    if context.client.restricted_user(context.timeout).map_err(Failure::from)?.is_some() {
        let failure = Failure::refused(Code::PermissionDenied, "only an admin may restore data");
        return Err(refused(failure.with_hint("ask an admin, or leave out --with-data")).into());
    }
    if options.is_dry_run {
        let planned = plan_and_ask(context, stack, options, data).map_err(refused)?;
        return Ok(follow::show(context, &planned.specs, observer)?);
    }

    check_level(context).map_err(refused)?;
    let wait = WaitOptions { is_quiet: options.is_quiet, fails_fast: false };
    let lease_waiter = Waiter::new(context, wait);
    let lease = Lease::take(context, stack, Purpose::Rollback(options.to), &lease_waiter).map_err(refused)?;
    let prepared = plan_and_ask(context, stack, options, data).and_then(|planned| {
        data.download(context)?;
        Ok(planned)
    });
    let planned = match prepared {
        Ok(planned) => planned,
        Err(failure) => {
            lease.finish_refused(context);
            return Err(refused(failure).into());
        }
    };

    let result = Swap { context: &mut *context, lease: &lease, planned: &planned, wait }.carry_out(data, observer);
    lease.finish(context, if result.is_ok() { DeployOutcome::Succeeded } else { DeployOutcome::Failed });
    if result.is_ok() {
        data.save_again(context);
    }
    if result.is_ok() && !options.is_quiet {
        context.ui.note(format!("{stack} runs revision {} again, with its data", planned.to));
    }
    result
}

/// A rollback that the user has confirmed.
struct Planned {
    history: StackHistory,
    /// The revision that runs before the rollback.
    from: u64,
    to: u64,
    specs: DeployPlan,
    /// The services that are stopped meanwhile.
    paused: BTreeSet<String>,
}

/// Plans the rollback, and asks one question about all that it does.
fn plan_and_ask(
    context: &mut CommandContext,
    stack: &str,
    options: &RollbackOptions,
    data: &mut dyn DataRestore,
) -> Result<Planned, Failure> {
    let history = read_history(context, stack)?;
    let from = history.revisions.last().ok_or_else(|| no_history(stack))?.number;
    let backup = choose_backup(&history, options.to)?;
    let to = backup.revision;
    let restored = backup.snapshots.keys().map(|name| path_of(name).unwrap_or(name).to_owned()).collect();
    let mut rollback = with_warnings(&context.ui.clone(), |warnings| {
        swarm(context).plan_rollback_with(&history, to, restored, warnings)
    })?;
    swarm(context).judge_rollback(&mut rollback)?;
    for risk in &rollback.risks {
        context.ui.warn(risk);
    }
    protections::confirm_losses(&context.ui, &rollback.exposures, "", Consent::Given)?;

    let services = services_of(context, Some(stack))?;
    let paused: BTreeSet<String> =
        services.iter().filter(|service| !has_finished(service)).map(|service| name_of(service).clone()).collect();
    let DataPlan { mut lines, mut users, refusal } = data.plan(context, stack, backup)?;
    lines.push(format!("{stack} returns to revision {to}. It stops {}, and starts them again.", name_list(&paused)));
    users.retain(|user| services.iter().all(|service| name_of(service) != user));
    if !users.is_empty() {
        lines.push(format!("It also restarts the other services that mount this data: {}.", name_list(&users)));
    }
    lines.push(format!(
        "All writes since {:.19}Z ({}) are LOST.",
        backup.began.to_string(),
        ago(backup.began, Timestamp(wall_ms()))
    ));
    lines.extend(describe_others(&history, backup));
    let text = Text::of(lines);
    let is_assumed = options.is_dry_run || (options.assumes_yes && refusal.is_none());
    if is_assumed && !options.is_quiet {
        context.ui.note(&text);
    }
    match refusal {
        Some(refusal) if !is_assumed => context.ui.confirm_at_terminal(&text, refusal)?,
        _ => context.ui.confirm(&text, is_assumed)?,
    }
    Ok(Planned { history, from, to, specs: rollback.plan, paused })
}

/// Returns the backup of revision `to`, or else the newest sound one whose revision has worked. Without `to`, it never
/// passes over the backup of a deploy that has succeeded.
fn choose_backup(history: &StackHistory, to: Option<u64>) -> Result<&DeployBackup, Failure> {
    let chosen = match to {
        Some(to) => history.revision(to).and_then(|_| history.backup_of(to)),
        None => history.sound_backups().rfind(|it| history.revision(it.revision).is_some_and(StackRevision::is_good)),
    };
    // A stack may serve for days after a failed deploy. An older backup would lose all those writes.
    let place = |backup: &DeployBackup| history.backups.iter().position(|listed| std::ptr::eq(listed, backup));
    let passed_over =
        history.backup_before_last_success().filter(|newer| to.is_none() && place(newer) > chosen.and_then(place));
    if let Some(newer) = passed_over {
        return Err(refuse_to_choose(history, newer));
    }
    if let Some(backup) = chosen {
        return Ok(backup);
    }
    let why = match to {
        Some(to) => format!("it has no revision {to} with a backup"),
        None => "no deploy has made a backup of a revision that has worked".to_owned(),
    };
    let numbers = history.revisions.iter().map(|revision| revision.number);
    let saved =
        name_list(numbers.filter(|number| history.backup_of(*number).is_some()).map(|number| number.to_string()));
    let mut hint = "roll back without --with-data, and then run `skep volume restore NAME --at TIME`".to_owned();
    if !saved.is_empty() {
        hint += &format!("; or give --to a revision that has a backup: {saved}");
    }
    Err(Failure::refused(Code::FailedPrecondition, why).with_hint(hint))
}

/// Returns the refusal for a stack whose `newest` backup follows a failed deploy. Only its user knows which data is right.
fn refuse_to_choose(history: &StackHistory, newest: &DeployBackup) -> Failure {
    let why = format!(
        "the backup of {:.19}Z follows a failed deploy, and an older one would lose the writes in between",
        newest.began.to_string()
    );
    let mut choices = Vec::new();
    for backup in history.backups.iter().rev().take(LISTED_BACKUPS) {
        choices.push(format!("{} restores the data of {:.19}Z", way_to(history, backup), backup.began.to_string()));
    }
    Failure::refused(Code::FailedPrecondition, why).with_hint(format!("choose one: {}", choices.join("; ")))
}

/// Returns the option or the command that restores `backup`.
fn way_to(history: &StackHistory, backup: &DeployBackup) -> String {
    let revision = backup.revision;
    let is_selectable = history.revision(revision).is_some() && history.backup_of(revision) == Some(backup);
    if is_selectable { format!("--to {revision}") } else { "`skep volume restore --at`".to_owned() }
}

/// Returns the lines that list the backups of other deploys, newest first.
fn describe_others(history: &StackHistory, chosen: &DeployBackup) -> Vec<String> {
    let mut lines = Vec::new();
    for other in history.backups.iter().rev().filter(|other| *other != chosen).take(LISTED_BACKUPS) {
        let revision = other.revision;
        let way = way_to(history, other);
        let is_sound = history.sound_backups().any(|sound| sound == other);
        let doubt = if is_sound { "" } else { ", after a failed deploy that may have migrated" };
        lines.push(format!("  {:.19}Z of revision {revision}{doubt}, with {way}", other.began.to_string()));
    }
    if !lines.is_empty() {
        lines.insert(0, "Other deploys have made these backups:".to_owned());
    }
    lines
}

/// Exchanges the data and the specs of a stack.
struct Swap<'a> {
    context: &'a mut CommandContext,
    lease: &'a Lease,
    planned: &'a Planned,
    wait: WaitOptions,
}

impl Swap<'_> {
    fn carry_out(&mut self, data: &mut dyn DataRestore, observer: &mut dyn Observer) -> Result<(), CommandError> {
        let stack = &self.planned.history.stack;
        let to = self.planned.to;
        let farewell = format!("{stack} may be stopped; `skep rollback --with-data --to {to} {stack}` goes on");
        self.lease.set_farewell(format!("interrupted: {farewell}"));
        let undone = self.exchange(data, observer).inspect_err(|_| self.context.ui.warn(&farewell))?;
        let started = self.start();
        match undone {
            Some(cause) => Err(cause.into()),
            None => started,
        }
    }

    /// Leaves the stack stopped, with specs and data that belong together. If a dump does not load, those are the ones
    /// from before this command, and the result holds the reason.
    fn exchange(
        &mut self,
        data: &mut dyn DataRestore,
        observer: &mut dyn Observer,
    ) -> Result<Option<Failure>, CommandError> {
        let Planned { from, to, .. } = *self.planned;
        self.lease.roll_back(self.context, to).map_err(repeatable)?;
        // The leader then reports the stack if this command leaves it stopped.
        self.lease.announce_restart(self.context);
        self.switch(Switch::Stop, true, |_| true)?;
        data.install(self.context)?;
        self.write_specs(to, observer)?;
        self.start_loaders(data)?;
        let Err(cause) = data.load(self.context) else { return Ok(None) };

        let cause = Failure { attempted: format!("cannot load the dump of revision {to}"), ..cause };
        if !data.can_put_back() {
            return Err(cause.into());
        }
        self.context.ui.warn(&format!("{}; going back to revision {from}", cause.message));
        self.switch(Switch::Stop, true, |_| true)?;
        self.write_specs(from, &mut Silent)?;
        data.put_back(self.context)?;
        Ok(Some(cause.with_hint(format!(
            "revision {from} and its data are back in place; `skep volume restore --as` gets the dump as a file"
        ))))
    }

    /// Writes the specs of a revision, and waits for nothing. The plan is made anew, so that it keeps services stopped.
    fn write_specs(&mut self, revision: u64, observer: &mut dyn Observer) -> Result<(), CommandError> {
        let planned = swarm(self.context).plan_rollback(&self.planned.history, revision, &mut Warnings::default());
        let mut plan = planned.map_err(repeatable)?.plan;
        self.lease.roll_back(self.context, revision).map_err(repeatable)?;
        self.lease.accept_plan(self.context, &plan).map_err(repeatable)?;
        observer.planned(self.context, &plan);
        let written = (0..plan.steps.len()).try_for_each(|index| {
            write_step(self.context, self.lease, &mut plan, index)?;
            observer.step(self.context, &plan.steps[index])
        });
        // The observer reports the steps that were written, even if a later step has failed.
        observer.applied(self.context)?;
        Ok(written?)
    }

    /// Starts the services that load dumps, and those that they depend on.
    fn start_loaders(&mut self, data: &dyn DataRestore) -> Result<(), CommandError> {
        let services = services_of(self.context, Some(&self.planned.history.stack))?;
        let specs: Vec<_> = services.into_iter().map(|summary| summary.service.spec).collect();
        let mut needed = BTreeSet::new();
        for loader in data.loaders(self.context)? {
            needed.extend(dependencies::of(&loader, &specs));
            needed.insert(loader);
        }
        self.switch(Switch::Start, false, |service| needed.contains(name_of(service)))
    }

    /// Starts the stack in order. As in any rollback, no job is waited for. Even after a failure nothing stays stopped.
    fn start(&mut self) -> Result<(), CommandError> {
        self.switch(Switch::Start, false, |service| service.service.spec.mode.is_job())?;
        let started = self.switch(Switch::Start, true, |service| !service.service.spec.mode.is_job());
        started.and(self.switch(Switch::Start, false, |_| true))
    }

    /// Stops or starts those of the paused services that `is_chosen` accepts.
    fn switch(
        &mut self,
        switch: Switch,
        waits: bool,
        is_chosen: impl Fn(&ServiceSummary) -> bool,
    ) -> Result<(), CommandError> {
        let mut services = services_of(self.context, Some(&self.planned.history.stack))?;
        let specs: Vec<_> = services.iter().map(|summary| summary.service.spec.clone()).collect();
        for summary in &mut services {
            start_stop::inherit_dependencies(&mut summary.service.spec, &specs);
        }
        services.retain(|service| self.planned.paused.contains(name_of(service)) && is_chosen(service));
        start_stop::under_lease(self.context, self.lease, services, switch, self.wait, waits)
    }
}

/// Returns whether a service has done its one run. Stopping and starting it could repeat that run.
fn has_finished(summary: &ServiceSummary) -> bool {
    let spec = &summary.service.spec;
    let labels = &spec.annotations.labels;
    if STOPPED.of(labels) || SCHEDULE.of(labels).is_some() {
        return false;
    }
    if spec.mode.is_job() { !matches!(summary.tasks, Convergence::Converging { .. }) } else { summary.is_done() }
}

const fn name_of(summary: &ServiceSummary) -> &String {
    &summary.service.spec.annotations.name
}

const LISTED_BACKUPS: usize = 5;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the revision whose backup is chosen. Each revision is an outcome, and the revision that it restores.
    fn check(revisions: &[(&str, Option<u64>)], saved: &[u64], to: Option<u64>) -> Option<u64> {
        choose_backup(&history_of(revisions, saved), to).ok().map(|backup| backup.revision)
    }

    fn history_of(revisions: &[(&str, Option<u64>)], saved: &[u64]) -> StackHistory {
        let mut history = StackHistory::default();
        for ((outcome, restores), number) in revisions.iter().zip(1..) {
            let revision = json!({
                "number": number, "began": Timestamp(0), "author": "", "outcome": outcome, "restores": restores,
                "has_recovered": false, "is_still_failing": false, "changes": [],
            });
            history.revisions.push(serde_json::from_value(revision).unwrap());
        }
        let spec = json!({ "service": "web", "first": 1, "last": 9, "digest": "", "image": "", "data": [] });
        history.specs.push(serde_json::from_value(spec).unwrap());
        history.backups = saved.iter().map(|&revision| DeployBackup { revision, ..DeployBackup::default() }).collect();
        history
    }

    #[test]
    fn the_default_is_the_data_from_before_the_first_of_consecutive_failed_deploys() {
        let bad = ("failed", None);
        let revisions = [("succeeded", None), bad, ("succeeded", Some(1)), bad, ("succeeded", Some(3))];
        let chosen_index = |saved: &[u64], unresolved: [bool; 2], to: Option<u64>| {
            let mut history = history_of(&revisions, saved);
            for ((backup, is_unresolved), index) in history.backups.iter_mut().zip(unresolved).zip(0..) {
                backup.is_unresolved = is_unresolved;
                backup.began = Timestamp(index);
            }
            choose_backup(&history, to).ok().map(|backup| backup.began.0)
        };
        assert_eq!(chosen_index(&[1, 3], [true, true], None), Some(0));
        assert_eq!(chosen_index(&[1, 3], [true, true], Some(3)), Some(1));
        assert_eq!(chosen_index(&[1, 1], [true, true], Some(1)), Some(0));
        // The user has rolled back after both failures, or between them.
        assert_eq!(chosen_index(&[1, 3], [true, false], None), Some(0));
        assert_eq!(chosen_index(&[1, 3], [false, true], None), Some(1));
    }

    #[test]
    fn the_default_is_the_newest_backup_of_a_revision_that_has_worked() {
        let good = ("succeeded", None);
        let bad = ("failed", None);
        assert_eq!(check(&[good, good, good], &[1, 2, 3], None), Some(3));
        assert_eq!(check(&[good, good, bad, ("succeeded", Some(2))], &[1, 2], None), Some(2));
        assert_eq!(check(&[good, bad, bad, ("found", None)], &[1, 2], None), Some(1));
        assert_eq!(check(&[good, good, good], &[1], None), Some(1));
        assert_eq!(check(&[good, good, good], &[1], Some(1)), Some(1));
        assert_eq!(check(&[good], &[7], Some(7)), None);
        // The failed revision was kept and has served, so the older backup lacks its writes.
        assert_eq!(check(&[good, good, bad, good], &[1, 3], None), None);
        assert_eq!(check(&[good, good, bad, good], &[1, 3], Some(3)), Some(3));

        let mut history = history_of(&[good, bad, ("succeeded", Some(1)), good], &[1, 3]);
        history.backups[1].follows_migration = true;
        let refusal = choose_backup(&history, None).unwrap_err();
        assert!(refusal.hint.contains("--to 3 restores") && refusal.hint.contains("--to 1 restores"), "{refusal:?}");
        let chosen = choose_backup(&history, Some(1)).unwrap();
        assert_eq!(
            describe_others(&history, chosen)[1],
            "  1970-01-01T00:00:00Z of revision 3, after a failed deploy that may have migrated, with --to 3"
        );
    }
}
