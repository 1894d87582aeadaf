//! Lets the next daemon restart tasks in place, if this one ends during an outage of the managers.
//!
//! When the node loses its stream, the shim gets a *memo*: the assignments of the tasks that have a grant, with their secrets.
//! The shim keeps it unread and in memory only, so no memo outlives a boot. A new daemon follows the memo until it has a stream.
//!
//! An outdated memo does no harm. It starts no task, and a task that was stopped or whose end was sent is never seen alive again.

use std::collections::BTreeSet;

use super::{Effect, Entry, Machine};
use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::object::{Sensitive, Task, TaskState};
use skep_base::types::workload::wire::{AssignedFile, AssignedTask, Assignment};

#[derive(Debug, Default)]
pub(super) struct Memo {
    /// The shim may have one.
    is_kept: bool,
    /// This daemon has taken over that of an earlier one.
    is_recalled: bool,
    /// The shim should get a new one.
    pub is_outdated: bool,
}

impl Memo {
    /// The node has the assignments of its boot memo, and follows them as it would follow those of the shim.
    pub const fn begin_following(&mut self) {
        self.is_recalled = true;
    }
}

impl Machine {
    /// Returns what the shim should keep from now on, if that has changed. An empty memo makes it forget.
    pub fn take_memo(&mut self) -> Option<Sensitive> {
        if self.synced.is_none() && !self.memo.is_recalled {
            return None;
        }
        if self.synced.is_some() && !self.outage.has_begun() {
            return std::mem::take(&mut self.memo.is_kept).then(Sensitive::default);
        }
        if !std::mem::take(&mut self.memo.is_outdated) {
            return None;
        }
        let records = self.memo_records();
        self.memo.is_kept |= !records.is_empty();
        self.memo.is_kept.then(|| Sensitive(envelope::encode_v2(&records)))
    }

    /// Takes the memo that the shim has.
    pub fn recall(&mut self, memo: &Sensitive) {
        self.memo.is_kept = true;
        if self.synced.is_some() || std::mem::replace(&mut self.memo.is_recalled, true) {
            return;
        }
        // A newer release may have written it.
        let records: Vec<Assignment> = envelope::decode_v2(&memo.0).unwrap_or_default();
        for record in records {
            self.apply(record);
        }
    }

    /// Decides for the tasks of the memo, before the first complete set of assignments. That set brings a look at all tasks.
    pub(super) fn follow_memo(&mut self, now: Instant, now_ms: u64, effects: &mut Vec<Effect>) {
        self.mark_due_restarts(now);
        while let Some(id) = self.dirty.pop_first() {
            if !self.has_booted_alone() {
                effects.extend(self.follow_first_start(id, now, now_ms));
            }
            let is_followed =
                |entry: &Entry| entry.assigned.is_some() && (self.memo.is_recalled || entry.was_restarted());
            if self.tasks.get(&id).is_some_and(is_followed) {
                effects.extend(self.resume_after_boot(id, now, now_ms));
                effects.extend(self.follow_restart(id, now, now_ms));
                // A task without a record would count as failed while it waits for its dependencies.
                if !self.has_yet_to_resume(id) {
                    effects.extend(self.reconcile(id, now, now_ms, false));
                }
                self.update_listing(id);
            }
        }
    }

    fn memo_records(&self) -> Vec<Assignment> {
        let mut records = Vec::new();
        for (id, entry) in &self.tasks {
            let Some((assigned, grant)) = entry.assigned.as_ref().zip(entry.grant_for_memo()) else { continue };
            // The task has started, whatever the store knows.
            let state = assigned.state.max(TaskState::Starting);
            records.push(Assignment::Task(AssignedTask { state, task: None, ..assigned.clone() }));
            records.push(Assignment::Restartable { task: *id, grant: Some(grant) });
        }
        let files = self.file_records(records.iter().filter_map(|record| match record {
            Assignment::Restartable { grant, .. } => grant.as_ref()?.task.as_deref(),
            _ => None,
        }));
        records.extend(files);
        records
    }

    /// Returns the secrets and configs of these tasks.
    pub(super) fn file_records<'a>(&self, tasks: impl Iterator<Item = &'a Task>) -> Vec<Assignment> {
        let mut ids = BTreeSet::new();
        for container in tasks.filter_map(|task| task.spec.container()) {
            ids.extend(container.secrets.iter().map(|secret| secret.secret_id));
            ids.extend(container.configs.iter().map(|config| config.config_id));
        }
        let mut records = Vec::new();
        for id in ids {
            let Some(file) = self.files.get(&id) else { continue };
            let data = Sensitive::clone(&file.data);
            records.push(Assignment::File(AssignedFile { id, data, is_template: file.is_template }));
        }
        records
    }
}
