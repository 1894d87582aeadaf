//! Tells a deploy of the volumes that a restore has emptied, and whose dumps it has not loaded.
//!
//! A deploy that runs a job is refused. Any other gets a warning, because loading the dump may need that very deploy.
//! If the state of backups cannot be read, as by a deployer, only the database's isolation keeps its clients away.

use std::collections::BTreeSet;

use super::queries::services_of;
use crate::command::context::CommandContext;
use crate::command::escape::clean;
use crate::command::output::warn;
use crate::stack::{DeployPlan, name_list};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::workload::volumes::{Claim, is_name, path_name};
use skep_base::types::{Code, Status};
use skep_manager::volumes;

/// Warns of each volume of the stack that awaits its dump. Fails if there is one, and the plan runs a job.
pub fn review(
    context: &mut CommandContext,
    stack: &str,
    plan: &DeployPlan,
    history: &StackHistory,
) -> Result<(), Status> {
    let job = plan.steps.iter().find(|step| step.job.as_ref().is_some_and(|job| job.runs_now));
    if plan.is_of_deployer || (job.is_none() && plan.storage.rows.is_empty()) {
        return Ok(());
    }
    let unloaded = find(context, stack, plan).unwrap_or_default();
    if let Some(warning) = judge(&unloaded, history, job.map(|step| step.name.as_str()))? {
        warn(context.out.json, &clean(&warning));
    }
    Ok(())
}

/// A volume or path that awaits a dump.
struct Unloaded {
    name: String,
    snapshot: String,
    load_command: String,
}

/// Returns what awaits a dump among the mounts of the plan and of the stack's services, or `None` if a read fails.
fn find(context: &mut CommandContext, stack: &str, plan: &DeployPlan) -> Option<Vec<Unloaded>> {
    let mut unloaded = Vec::new();
    for record in context.client.records::<BackupState>("", false, context.timeout).ok()? {
        let state = record.value;
        let (Some(empty_from), Some(dump)) = (state.awaits_load_from, &state.awaited_dump) else { continue };
        let claim = context.client.record::<Claim>(&dump.name, false, context.timeout).ok()?;
        // Until the restore is committed, the volume has its former data.
        if claim.is_some_and(|claim| !claim.value.is_place() && claim.value.generation >= empty_from) {
            let load_command = state.load_command(&dump.name);
            unloaded.push(Unloaded { name: dump.name.clone(), snapshot: dump.snapshot.clone(), load_command });
        }
    }
    if !unloaded.is_empty() {
        let services = services_of(context, Some(stack)).ok()?;
        let mut own: BTreeSet<_> = services.iter().flat_map(|summary| volumes::all_names(&summary.service)).collect();
        for mount in &plan.storage.rows {
            own.insert(if is_name(&mount.source) { mount.source.clone() } else { path_name(stack, &mount.source) });
        }
        unloaded.retain(|volume| own.contains(&volume.name));
    }
    Some(unloaded)
}

/// Returns the warning about `unloaded`, or the refusal if the deploy runs `job`.
fn judge(unloaded: &[Unloaded], history: &StackHistory, job: Option<&str>) -> Result<Option<String>, Status> {
    let Some(first) = unloaded.first() else { return Ok(None) };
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
    match job {
        Some(job) => Err(Status::new(Code::FailedPrecondition, format!("{why}, so {job} must not run"))
            .with_hint(format!("{hint}; `skep up --only SERVICE` deploys a database alone"))),
        None => Ok(Some(format!("{why}; {hint}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::backup::deploy::DeployBackup;

    #[test]
    fn an_unfinished_restore_is_named_with_its_command_and_lets_no_job_run() {
        let unloaded = [Unloaded { name: "pg".to_owned(), snapshot: "c8".to_owned(), load_command: "load".to_owned() }];
        let mut history = StackHistory { stack: "shop".to_owned(), ..StackHistory::default() };
        assert!(judge(&[], &history, Some("migrate")).unwrap().is_none());
        assert!(judge(&unloaded, &history, Some("migrate")).unwrap_err().message.contains("migrate must not run"));
        assert!(judge(&unloaded, &history, None).unwrap().unwrap().ends_with("finish it with `load`"));

        let snapshots = [("pg".to_owned(), "c8".to_owned())].into();
        history.backups.push(DeployBackup { revision: 3, snapshots, ..DeployBackup::default() });
        assert!(judge(&unloaded, &history, None).unwrap().unwrap().contains("`skep rollback --with-data --to 3 shop`"));
    }
}
