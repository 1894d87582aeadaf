//! Tells a deploy of the volumes that a restore has emptied, and whose dumps it has not loaded.
//!
//! A deploy that runs a job is refused. Any other is carried out, because loading the dump may need that very deploy.
//! `skep up` then fails at its end, and undoes nothing. Only an admin's deploy of the database itself succeeds, because a
//! script runs that before the load.
//!
//! If the state of backups cannot be read, only the database's isolation keeps its clients away.

use std::collections::{BTreeMap, BTreeSet};

use super::queries::{read_history, services_of};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, ServiceFailure};
use crate::command::exit::Failure;
use crate::stack::{DeployPlan, MountRow, name_list};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::workload::volumes::{Claim, is_name, path_name};
use skep_base::types::{Code, Status};
use skep_manager::volumes;

/// Warns of each volume of the stack that awaits its dump, or fails if the plan runs a job. Returns whether the
/// deploy's success depends on [`check_loaded`].
pub(super) fn review(
    context: &mut CommandContext,
    stack: &str,
    plan: &DeployPlan,
    history: &StackHistory,
) -> Result<bool, Status> {
    let job = plan.steps.iter().find(|step| step.job.as_ref().is_some_and(|job| job.runs_now));
    if job.is_none() && plan.storage.rows.is_empty() {
        return Ok(false);
    }
    let unloaded = find(context, stack, &plan.storage.rows).unwrap_or_default();
    if let Some(warning) = judge(&unloaded, history, job.map(|step| step.name.as_str()))? {
        context.ui.warn(&warning);
    }
    let prepares_load =
        |volume: &Unloaded| plan.steps.iter().any(|step| step.writes_service() && volume.services.contains(&step.name));
    Ok(unloaded.iter().any(|volume| plan.is_of_deployer || !prepares_load(volume)))
}

/// Fails if a volume of the deployed stack still awaits its dump. The restore may have ended during the deploy.
pub fn check_loaded(context: &mut CommandContext, stack: &str) -> Result<(), CommandError> {
    let Some(unloaded) = find(context, stack, &[]) else {
        let failure = Failure::refused(Code::Unavailable, "cannot read whether the restore has finished");
        return Err(failure.with_hint("the deploy stays; run the command again").into());
    };
    let Some(first) = unloaded.first() else { return Ok(()) };
    let (why, hint) = explain(&unloaded, &read_history(context, stack).unwrap_or_default());
    Err(CommandError::ServiceFailed(ServiceFailure {
        service: name_list(&first.services),
        reason: why,
        task: None,
        log: Vec::new(),
        hint: Some(format!("the deploy stays, and an admin must load the dump: {hint}")),
    }))
}

/// A volume or path that awaits a dump.
struct Unloaded {
    name: String,
    /// The services that mount it.
    services: BTreeSet<String>,
    snapshot: String,
    load_command: String,
}

/// Returns what awaits a dump among the `planned` mounts and those of the stack's services, or `None` if a read fails.
fn find(context: &mut CommandContext, stack: &str, planned: &[MountRow]) -> Option<Vec<Unloaded>> {
    let mut awaited = Vec::new();
    for record in context.client.records::<BackupState>("", false, context.timeout).ok()? {
        let state = record.value;
        let (Some(empty_from), Some(dump)) = (state.awaits_load_from, &state.awaited_dump) else { continue };
        let claim = context.client.record::<Claim>(&dump.name, false, context.timeout).ok()?;
        // Until the restore is committed, the volume has its former data.
        if claim.is_some_and(|claim| !claim.value.is_place() && claim.value.generation >= empty_from) {
            awaited.push((dump.clone(), state.load_command(&dump.name)));
        }
    }
    if awaited.is_empty() {
        return Some(Vec::new());
    }

    let mut services_by_volume = BTreeMap::<String, BTreeSet<String>>::new();
    for summary in services_of(context, Some(stack)).ok()? {
        for name in volumes::all_names(&summary.service) {
            services_by_volume.entry(name).or_default().insert(summary.service.spec.annotations.name.clone());
        }
    }
    for mount in planned {
        let name = if is_name(&mount.source) { mount.source.clone() } else { path_name(stack, &mount.source) };
        services_by_volume.entry(name).or_default().insert(mount.service.clone());
    }
    let mut unloaded = Vec::new();
    for (dump, load_command) in awaited {
        if let Some(services) = services_by_volume.remove(&dump.name) {
            unloaded.push(Unloaded { name: dump.name, services, snapshot: dump.snapshot, load_command });
        }
    }
    Some(unloaded)
}

/// Returns the warning about `unloaded`, or the refusal if the deploy runs `job`.
fn judge(unloaded: &[Unloaded], history: &StackHistory, job: Option<&str>) -> Result<Option<String>, Status> {
    if unloaded.is_empty() {
        return Ok(None);
    }
    let (why, hint) = explain(unloaded, history);
    match job {
        Some(job) => Err(Status::new(Code::FailedPrecondition, format!("{why}, so {job} must not run"))
            .with_hint(format!("{hint}; `skep up --only SERVICE` deploys a database alone"))),
        None => Ok(Some(format!("{why}; {hint}"))),
    }
}

/// Returns what is wrong, and the commands that mend it. `unloaded` is not empty.
fn explain(unloaded: &[Unloaded], history: &StackHistory) -> (String, String) {
    let first = &unloaded[0];
    let names = name_list(unloaded.iter().map(|volume| &volume.name));
    let why = format!("an unfinished restore has left {names} EMPTY or partly filled, and cut off from clients");
    let commands = unloaded.iter().map(|volume| format!("`{}`", volume.load_command)).collect::<Vec<_>>().join(" and ");
    let hint = match history.backups.iter().find(|backup| backup.snapshots.get(&first.name) == Some(&first.snapshot)) {
        Some(backup) => format!(
            "if it was a rollback, finish it with `skep rollback --with-data --to {} {}`, and otherwise with {commands}",
            backup.revision, history.stack
        ),
        None => format!("finish it with {commands}"),
    };
    (why, hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::backup::deploy::DeployBackup;

    #[test]
    fn an_unfinished_restore_is_named_with_its_command_and_lets_no_job_run() {
        let unloaded = [Unloaded {
            name: "pg".to_owned(),
            services: BTreeSet::new(),
            snapshot: "c8".to_owned(),
            load_command: "load".to_owned(),
        }];
        let mut history = StackHistory { stack: "shop".to_owned(), ..StackHistory::default() };
        assert!(judge(&[], &history, Some("migrate")).unwrap().is_none());
        assert!(judge(&unloaded, &history, Some("migrate")).unwrap_err().message.contains("migrate must not run"));
        assert!(judge(&unloaded, &history, None).unwrap().unwrap().ends_with("finish it with `load`"));

        let snapshots = [("pg".to_owned(), "c8".to_owned())].into();
        history.backups.push(DeployBackup { revision: 3, snapshots, ..DeployBackup::default() });
        assert!(judge(&unloaded, &history, None).unwrap().unwrap().contains("`skep rollback --with-data --to 3 shop`"));
    }
}
