//! Backs up the data of a stack for the deploy that holds its lease.
//!
//! The leader writes ordinary requests on the deploy's behalf, and copies their outcomes into the lease. A deployer
//! therefore needs no right to backups, and no client can name the snapshots that an admin's rollback restores.

use std::collections::BTreeSet;

use super::judge::anonymous;
use super::{coverage, is_on_standby, settings};
use crate::volumes::written::changes_image_on_data;
use crate::{records, volumes};
use skep_base::types::object::ServiceSpec;
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::deploy::{DeployBackup, DeployBackupProgress, DumpHold};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupRequest, BackupState};
use skep_base::types::workload::revision::{Purpose, RevisionSpec, StackHistory, StackLease};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Operation, Timestamp};
use skep_consensus::store::State;

/// Requests a backup of the stack's data. Returns `None` if the swarm makes no backups.
pub fn begin(state: &State, stack: &str, now: Timestamp) -> Option<(DeployBackupProgress, Vec<Operation>)> {
    if settings(state).is_none() || is_on_standby(state) {
        return None;
    }
    let mut progress = DeployBackupProgress::default();
    progress.saved.began = now;
    let mut operations = Vec::new();
    for Covered { name, plan, .. } in data_of(state, stack) {
        match plan {
            Ok(_) => {
                operations.extend(records::put_admitted(state, &request_for(&name)));
                progress.pending.insert(name);
            }
            Err(gap) if gap.reason.is_harmless() => {}
            Err(_) => {
                progress.unsaved.insert(name);
            }
        }
    }
    Some((progress, operations))
}

/// Notes the outcomes of the requests that were answered. Once all have succeeded, it returns the operations that name
/// the backup in the stack's history. A partial backup is not named, because restoring it would mix two moments.
pub fn follow(state: &State, stack: &str, progress: &mut DeployBackupProgress) -> Vec<Operation> {
    if progress.pending.is_empty() {
        return Vec::new();
    }
    for name in std::mem::take(&mut progress.pending) {
        if records::get::<BackupRequest>(state, &request_for(&name).key()).is_some() {
            progress.pending.insert(name);
        } else if let Some(copy) = copy_since(state, &name, progress.saved.began) {
            if copy.is_unflushed {
                progress.unflushed.insert(name.clone());
            }
            for (service, target) in anonymous::unsaved_beside(state, &copy) {
                progress.unsaved.insert(format!("{service} at {target}"));
            }
            progress.saved.snapshots.insert(name, copy.snapshot);
        } else {
            progress.failed.insert(name);
        }
    }
    let is_complete = progress.pending.is_empty() && progress.failed.is_empty() && progress.unflushed.is_empty();
    if is_complete { add_to_history(state, stack, &mut progress.saved) } else { Vec::new() }
}

/// Asks the controller to keep the stack's dumps away (see `dumps`). While backups are off, there is nothing to ask.
pub fn hold_dumps(state: &State, lease: &mut StackLease) {
    lease.dump_hold.get_or_insert_with(|| DumpHold { is_answered: settings(state).is_none(), ..DumpHold::default() });
}

/// Ends a series of failed deploys, because a command with this purpose has succeeded.
pub fn resolve(history: &mut StackHistory, purpose: Purpose) {
    let count = match purpose {
        Purpose::Deploy => history.backups.len(),
        // The series stays together, so that a repeated rollback chooses the same backup.
        Purpose::Rollback(_) if history.rolled_back_at.is_none() => 1,
        // A deploy's own rollback leaves the data as it is.
        Purpose::Rollback(_) | Purpose::Remove | Purpose::Switch => 0,
    };
    for backup in history.backups.iter_mut().rev().take(count) {
        backup.is_unresolved = false;
    }
}

/// Returns the snapshots of a part that recent deploys have made.
pub(super) fn spared(state: &State, part: &Part, now: Timestamp) -> BTreeSet<String> {
    let backups = records::list::<StackHistory>(state).flat_map(|history| history.backups);
    let snapshots = backups.filter(|backup| backup.is_spared(now)).flat_map(|backup| backup.snapshots);
    snapshots.filter(|(name, _)| Part::of_claim(name) == *part).map(|(_, snapshot)| snapshot).collect()
}

/// Returns the newest revision of the stack whose services mount the data.
pub(super) fn revision_of(state: &State, covered: &Covered) -> Option<u64> {
    let annotations = state.services().map(|service| &service.spec.annotations);
    let stack =
        annotations.filter(|it| covered.services.contains(&it.name)).find_map(|it| it.labels.get(STACK_LABEL))?;
    Some(records::get::<StackHistory>(state, stack)?.revisions.last()?.number)
}

/// Returns the data that the stack's services can write to. For a stack without services, it returns the data that the
/// stack has left behind.
fn data_of(state: &State, stack: &str) -> Vec<Covered> {
    let annotations = state.services().map(|service| &service.spec.annotations);
    let own = annotations.filter(|annotations| annotations.labels.get(STACK_LABEL).is_some_and(|name| name == stack));
    let services: BTreeSet<String> = own.map(|annotations| annotations.name.clone()).collect();
    let mut data = coverage(state);
    data.retain(|covered| {
        if services.is_empty() {
            return volumes::find(state, &covered.name).is_some_and(|claim| claim.stack.as_deref() == Some(stack));
        }
        let writers = covered.plan.as_ref().map_or(&covered.services, |plan| &plan.writers);
        !writers.is_disjoint(&services)
    });
    data
}

fn request_for(name: &str) -> BackupRequest {
    BackupRequest { part: Part::of_claim(name), ..BackupRequest::default() }
}

/// Returns the copy of the last backup of `name`, if that began at `since` or later and can be trusted.
fn copy_since(state: &State, name: &str, since: Timestamp) -> Option<GoodCopy> {
    let known = records::get::<BackupState>(state, Part::of_claim(name).as_str())?;
    let attempt = known.last_save.as_ref()?;
    let is_good = attempt.began >= since && attempt.fault.is_none() && known.damage().is_none();
    if is_good { known.last_good } else { None }
}

/// Names `backup` as the data of the newest revision. An earlier backup stays named while it is spared, or while its
/// revision is kept.
fn add_to_history(state: &State, stack: &str, backup: &mut DeployBackup) -> Vec<Operation> {
    let mut history = records::get::<StackHistory>(state, stack).unwrap_or_default();
    stack.clone_into(&mut history.stack);
    backup.revision = history.revisions.last().map_or(0, |newest| newest.number);
    backup.is_unresolved = true;

    // A series of failed deploys goes on only if its data may have been migrated since its first backup.
    let first = history.backup_before_failures();
    backup.follows_migration = first.is_some_and(|first| {
        let is_in_longer_series = Some(first) != history.backups.last();
        is_in_longer_series || first.follows_migration || may_have_migrated(state, &history, first)
    });
    if !backup.follows_migration {
        resolve(&mut history, Purpose::Deploy);
    }

    let mut backups = std::mem::take(&mut history.backups);
    backups.retain(|earlier| earlier.is_spared(backup.began) || history.revision(earlier.revision).is_some());
    while backups.iter().map(|earlier| earlier.snapshots.len()).sum::<usize>() > MAX_EARLIER_SNAPSHOTS {
        backups.remove(0);
    }
    backups.push(backup.clone());
    records::put_admitted(state, &StackHistory { backups, ..history })
}

/// Whether a deploy since `backup` has run a one-shot job, or has given data to another image. If the history cannot
/// tell, it may have.
fn may_have_migrated(state: &State, history: &StackHistory, backup: &DeployBackup) -> bool {
    let is_one_shot = |spec: &ServiceSpec| spec.mode.is_job() && !spec.runs_only_on_schedule();
    let is_own = |spec: &ServiceSpec| spec.annotations.labels.get(STACK_LABEL) == Some(&history.stack);
    let jobs = state.services().filter(|service| is_own(&service.spec) && is_one_shot(&service.spec));
    if jobs.filter_map(|job| job.job_status?.last_execution).any(|began| began >= backup.began) {
        return true;
    }

    let mut saved = Vec::new();
    let mut later = Vec::new();
    for kept in history.specs.iter().filter(|kept| kept.last >= backup.revision) {
        let key = RevisionSpec::key_of(&history.stack, &kept.service, kept.first);
        let Some(RevisionSpec { spec, .. }) = records::get(state, &key) else { return true };
        if kept.first <= backup.revision { saved.push(spec) } else { later.push(spec) }
    }
    let newest = history.revisions.last().map_or(0, |newest| newest.number);
    (backup.revision..=newest).any(|number| history.revision(number).is_none())
        || later.iter().any(|spec| is_one_shot(spec) || changes_image_on_data(spec, saved.iter()))
}

/// This limit leaves most of a history's record to its revisions.
const MAX_EARLIER_SNAPSHOTS: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deploy_or_a_users_rollback_ends_a_series_of_failures() {
        let after = |purpose, rolled_back_at| {
            let backups =
                [1, 3].map(|revision| DeployBackup { revision, is_unresolved: true, ..DeployBackup::default() });
            let mut history = StackHistory { backups: backups.into(), rolled_back_at, ..StackHistory::default() };
            resolve(&mut history, purpose);
            (history.backup_before_failures().map(|backup| backup.revision), history.sound_backups().count())
        };
        assert_eq!(after(Purpose::Rollback(Some(3)), Some(Timestamp(1))), (Some(1), 1));
        assert_eq!(after(Purpose::Switch, None), (Some(1), 1));
        assert_eq!(after(Purpose::Rollback(Some(1)), None), (None, 1));
        assert_eq!(after(Purpose::Deploy, None), (None, 2));
    }
}
