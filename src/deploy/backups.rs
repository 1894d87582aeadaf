//! Tells what a deploy means for the backups: a database gets its recipe, a backup has failed its trial, a volume will
//! start empty although it has a backup, or a new mount will get no backup.
//!
//! If a read fails, its warnings are left out, and the deploy goes on. A deployer may not read the state of backups, and
//! does not try, because each denial is an event and a line of the audit log.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::context::CommandContext;
use crate::stack::{Action, DeployPlan, MountState, Step, name_list};
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::ago;
use skep_base::types::labels::BACKUP_DATABASE;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::coverage::Reason;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::status::PartStatus;
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::workload::volumes::{is_name, path_name};
use skep_base::types::{Kind, Timestamp};

/// The volumes and paths that already had no backup before a deploy. The deploy does not warn of them again.
pub struct KnownGaps {
    /// The services that the deploy writes.
    services: BTreeSet<String>,
    /// The names of the volumes and paths that had no backup.
    names: BTreeSet<String>,
}

impl KnownGaps {
    /// Reads which volumes and paths have no backup. Call it before the plan is written. Returns `None` if the plan
    /// changes no service that has a mount.
    pub fn read(context: &mut CommandContext, plan: &DeployPlan) -> Option<Self> {
        let changed_steps =
            plan.steps.iter().filter(|step| step.kind == Kind::Service && step.action() != Action::Keep);
        let services: BTreeSet<String> = changed_steps.map(|step| step.name.clone()).collect();
        let changes_service_with_mount = plan.storage.rows.iter().any(|mount| services.contains(&mount.service));
        if plan.is_of_deployer || !changes_service_with_mount {
            return None;
        }
        let status = context.client.backup_status(false, context.timeout).ok()?;
        let names = match status.settings {
            Some(_) => status.unsaved().map(|(part, _)| part.name.clone()).collect(),
            None => status.parts.into_iter().map(|part| part.name).collect(),
        };
        Some(Self { services, names })
    }

    /// Warns of each volume or path that gets no backup and that a changed service mounts. It skips those in
    /// `self.names`, which had no backup before the deploy either. That backups are off is only a remark, which
    /// `has_remarks` allows.
    pub fn warn_of_new(&self, context: &mut CommandContext, has_remarks: bool) {
        let Ok(status) = context.client.backup_status(false, context.timeout) else { return };
        if status.settings.is_none() {
            // The leader may not know yet that a new volume exists.
            let data =
                status.parts.iter().filter(|part| part.gap.as_ref().is_none_or(|gap| gap.reason == Reason::NotCreated));
            let names = name_list(data.filter(|part| self.is_new(part)).map(|part| &part.name));
            if has_remarks && !names.is_empty() {
                context.ui.note(format!("the data in {names} has no backup; `skep backup enable` turns backups on"));
            }
            return;
        }
        for (part, gap) in status.unsaved() {
            if self.is_new(part) {
                let hint = gap.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
                context.ui.warn(&format!("{} gets no backup, which is an alert: {}{hint}", part.name, gap.message));
            }
        }
    }

    /// Returns whether a changed service mounts the part, and its lack of a backup was not known before.
    fn is_new(&self, part: &PartStatus) -> bool {
        !self.names.contains(&part.name) && !self.services.is_disjoint(&part.services)
    }
}

/// Prints what a plan means for the backups, before it is carried out. With `is_quiet` it prints only warnings.
pub fn review(context: &mut CommandContext, stack: &str, plan: &DeployPlan, is_quiet: bool) {
    for spec in plan.steps.iter().filter_map(Step::created) {
        if let Some(database) = BACKUP_DATABASE.of(&spec.annotations.labels)
            && !is_quiet
        {
            let name = &spec.annotations.name;
            context.ui.note(format!(
                "{name} gets the backup recipe {} (label {})",
                database.name(),
                BACKUP_DATABASE.key
            ));
        }
    }
    if !plan.is_of_deployer {
        warn_of_volumes(context, stack, plan);
    }
}

/// Warns of each volume whose backup has failed its trial, or that will start empty although it has a backup.
fn warn_of_volumes(context: &mut CommandContext, stack: &str, plan: &DeployPlan) {
    if plan.storage.rows.is_empty() {
        return;
    }
    let mut starts_empty = BTreeMap::<String, bool>::new();
    for mount in &plan.storage.rows {
        let name = if is_name(&mount.source) { mount.source.clone() } else { path_name(stack, &mount.source) };
        *starts_empty.entry(name).or_default() |= mount.state == MountState::Empty;
    }

    // The warnings are only advice, so the deploy goes on without them.
    let states = context.client.records::<BackupState>("", false, context.timeout).unwrap_or_default();
    for (name, starts_empty) in starts_empty {
        let part = Part::of_claim(&name);
        let Some(state) = states.iter().map(|record| &record.value).find(|state| state.part == part) else { continue };
        if let Some(warning) = state.trials.failure_warning(&name) {
            context.ui.warn(&warning);
        }
        let Some(backup) = state.last_good.as_ref().or(state.former.as_ref()) else { continue };
        if !starts_empty || backup.is_empty {
            continue;
        }

        if let Some(loss) = backup.loss {
            context.ui.warn(&loss.describe(&name));
        }
        let text = format!(
            "{name} will be empty, and has a backup of {} from {}; `skep volume restore {} --at {:.19}Z` brings it back",
            binary_size(backup.size_bytes),
            ago(backup.time, Timestamp(wall_ms())),
            quoted(&name),
            backup.time.to_string()
        );
        context.ui.warn(&text);
    }
}
