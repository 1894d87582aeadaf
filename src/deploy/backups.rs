//! Prints two warnings about backups during a deploy: a volume will start empty although it has a backup, or a new
//! mount will get no backup.
//!
//! If a read fails, its warnings are left out, and the deploy goes on. A deployer may not read the state of backups, and
//! does not try, because each denial is an event and a line of the audit log.

use std::collections::BTreeSet;

use crate::command::context::CommandContext;
use crate::command::escape::clean;
use crate::command::output::{tell, warn};
use crate::stack::{Action, DeployPlan, MountState, name_list};
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::ago;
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
                tell(&clean(&format!("the data in {names} has no backup; `skep backup enable` turns backups on")));
            }
            return;
        }
        for (part, gap) in status.unsaved() {
            if self.is_new(part) {
                let hint = gap.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
                warn(context.out.json, &format!("{} gets no backup: {}{hint}", part.name, gap.message));
            }
        }
    }

    /// Returns whether a changed service mounts the part, and its lack of a backup was not known before.
    fn is_new(&self, part: &PartStatus) -> bool {
        !self.names.contains(&part.name) && !self.services.is_disjoint(&part.services)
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
