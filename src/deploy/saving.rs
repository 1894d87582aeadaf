//! Decides whether a deploy backs up the stack's data first, and describes a backup that is not complete. The leader makes
//! the backup (`manager::rollout`).

use super::options::RolloutOptions;
use super::queries::read_history;
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::protections::is_protected;
use crate::stack::{DeployPlan, Stack, name_list};
use skep_base::types::Code;
use skep_base::types::workload::backup::status::PartStatus;
use skep_base::types::workload::one_off::is_run_only;
use skep_base::types::workload::rollout::Shortfall;
use skep_manager::revisions::plan::BackupNeed;

/// A deploy needs a backup if `--backup` asks for it, or if the plan endangers the data of a protected stack and there is
/// no `--no-backup`. `--yes` does not change that.
pub fn need(
    context: &mut CommandContext,
    stack: &mut Stack,
    plan: &DeployPlan,
    options: &RolloutOptions,
) -> Result<BackupNeed, Failure> {
    let starts_nothing = stack.specs_mut().all(|spec| is_run_only(spec));
    Ok(match options.backs_up {
        Some(true) => BackupNeed::Required,
        None if !starts_nothing && plan.may_migrate_data() && is_protected(context, &stack.name)? => {
            BackupNeed::IfEnabled
        }
        Some(false) | None => BackupNeed::None,
    })
}

/// Returns the error of a deploy whose backup is not complete.
pub fn refusal(
    context: &mut CommandContext,
    stack: &str,
    plan: &DeployPlan,
    need: BackupNeed,
    shortfall: &Shortfall,
) -> Failure {
    let (mut why, cause, hint) = match shortfall {
        Shortfall::BackupsAreOff => {
            let hint = "an admin turns them on with `skep backup enable`".to_owned();
            ("this swarm makes no backups".to_owned(), None, Some(hint))
        }
        Shortfall::Unsaved(names) => {
            let gap = first_part(context, plan, names).and_then(|part| part.gap);
            let why = format!("the backup leaves out {}", name_list(names));
            (why, gap.as_ref().map(|gap| gap.message.clone()), gap.and_then(|gap| gap.hint))
        }
        Shortfall::Failed(names) => {
            let state = first_part(context, plan, names).and_then(|part| part.state).unwrap_or_default();
            let fault = state.last_save.as_ref().and_then(|save| save.fault.as_ref()).or_else(|| state.damage());
            let why = format!("the backup of {} has failed", name_list(names));
            (why, fault.map(|fault| fault.message.clone()), fault.and_then(|fault| fault.hint.clone()))
        }
        Shortfall::Unflushed(names) => {
            let names = name_list(names);
            let why = format!("keys may be missing from the backup of {names}, because Redis has not saved them first");
            (why, None, Some("give Redis its password in REDIS_PASSWORD, or turn on `appendonly`".to_owned()))
        }
    };
    if let Some(cause) = cause {
        why += &format!(": {cause}");
    }
    let hint = hint.as_deref().unwrap_or("`skep backup ls` tells an admin more");
    let waiver = if need == BackupNeed::Required { "--no-backup in place of --backup" } else { "--no-backup" };
    Failure::refused(Code::FailedPrecondition, format!("{why}; nothing was changed"))
        .with_hint(format!("{hint}; {waiver} deploys without a backup"))
        .while_attempting(|| format!("cannot deploy stack {stack}"))
}

/// Returns the status of the first of these volumes and paths. A deployer may not read it.
fn first_part(context: &mut CommandContext, plan: &DeployPlan, names: &[String]) -> Option<PartStatus> {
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
    context.ui.warn(&text);
}
