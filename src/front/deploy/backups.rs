//! Prints two warnings about backups during a deploy: a volume will start empty although it has a backup, or a new
//! mount will get no backup.
//!
//! If a read fails, its warnings are left out, and the deploy goes on. A deployer may not read the state of backups, and
//! does not try, because each denial is an event and a line of the audit log.

use std::collections::BTreeSet;

use crate::command::context::CommandContext;
use crate::command::output::warn;
use crate::stack::{Action, DeployPlan, MountState};
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::ago;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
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
    /// Reads which volumes and paths have no backup. Call it before the plan is written. Returns `None` if backups are
    /// off, or if the plan changes no service that has a mount.
    pub fn read(context: &mut CommandContext, plan: &DeployPlan) -> Option<Self> {
        let changed_steps =
            plan.steps.iter().filter(|step| step.kind == Kind::Service && step.action() != Action::Keep);
        let services: BTreeSet<String> = changed_steps.map(|step| step.name.clone()).collect();
        let changes_service_with_mount = plan.storage.rows.iter().any(|mount| services.contains(&mount.service));
        if plan.is_of_deployer || !changes_service_with_mount {
            return None;
        }
        let status = context.client.backup_status(false, context.timeout).ok()?;
        let are_backups_on = status.settings.is_some();
        if !are_backups_on {
            return None;
        }
        let names = status.unsaved().map(|(part, _)| part.name.clone()).collect();
        Some(Self { services, names })
    }

    /// Warns of each volume or path that gets no backup and that a changed service mounts. It skips those in
    /// `self.names`, which had no backup before the deploy either.
    pub fn warn_of_new(&self, context: &mut CommandContext) {
        let Ok(status) = context.client.backup_status(false, context.timeout) else { return };
        for (part, gap) in status.unsaved() {
            let is_new_gap = !self.names.contains(&part.name);
            let is_of_changed_service = !self.services.is_disjoint(&part.services);
            if is_new_gap && is_of_changed_service {
                let hint = gap.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
                warn(context.out.json, &format!("{} gets no backup: {}{hint}", part.name, gap.message));
            }
        }
    }
}

/// Warns of each volume that will start empty although it has a backup, and names the command that restores it.
pub fn warn_of_empty_volumes(context: &mut CommandContext, stack: &str, plan: &DeployPlan) {
    if plan.is_of_deployer {
        return;
    }
    let mut claim_names = BTreeSet::new();
    for mount in &plan.storage.rows {
        if mount.state == MountState::Empty {
            let is_volume = is_name(&mount.source);
            claim_names.insert(if is_volume { mount.source.clone() } else { path_name(stack, &mount.source) });
        }
    }

    for name in claim_names {
        let lookup = context.client.record::<BackupState>(Part::of_claim(&name).as_str(), false, context.timeout);
        let record = match lookup {
            Ok(Some(record)) => record,
            Ok(None) => continue,
            // The warnings are only advice, so the deploy goes on without them.
            Err(_) => return,
        };
        let Some(backup) = record.value.last_good.or(record.value.former) else { continue };
        if backup.is_empty {
            continue;
        }

        if let Some(loss) = backup.loss {
            warn(context.out.json, &loss.describe(&name));
        }
        let text = format!(
            "{name} will be empty, and has a backup of {} from {}; `skep volume restore {} --at {:.19}Z` brings it back",
            binary_size(backup.size_bytes),
            ago(backup.time, Timestamp(wall_ms())),
            quoted(&name),
            backup.time.to_string()
        );
        warn(context.out.json, &text);
    }
}
