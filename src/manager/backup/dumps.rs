//! Keeps the dumps of a stack apart from the jobs of its deploys.
//!
//! A dump holds its locks until its last byte is in the repository. A migration that alters a table waits for them, and
//! every query of that table waits behind the migration.
//!
//! A deploy asks for a [`DumpHold`] in its lease, and writes nothing until the controller has answered that no dump
//! runs. Only the controller starts dumps, so none can begin between that answer and the job.
//!
//! Invariants: deploys end a dump at most once between two of its outcomes, and never one that a command waits for.
//! A job that outlasts its deploy keeps dumps away for at most [`LONGEST_JOB_MS`].

use std::collections::BTreeSet;

use super::jobs::Purpose;
use super::machine::Effect;
use super::pass::Pass;
use super::schedule::{HOUR_MS, SECOND_MS};
use crate::controller::Batch;
use crate::records;
use skep_base::types::Selector;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::Service;
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::deploy::{AwaitedBackup, DumpHold, Postponement};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;

impl<'a> Pass<'a> {
    /// Ends the dumps that give way to a deploy, and tells each deploy which dumps it still has to wait for.
    pub fn answer_deploys(&mut self, batch: &mut Batch) {
        for mut lease in records::list::<StackLease>(self.state) {
            let Some(former) = hold_of(&lease) else { continue };
            let mut hold = DumpHold { is_answered: true, running: BTreeSet::new(), ended: former.ended.clone() };
            for covered in self.covered {
                if self.stack_of_dump(covered) != Some(&lease.stack) {
                    continue;
                }
                let Some(id) = self.running_backup(&covered.part) else { continue };
                if self.end_if_scheduled(id, &covered.part) {
                    hold.ended.insert(covered.name.clone());
                } else {
                    hold.running.insert(covered.name.clone());
                }
            }
            if hold != *former {
                lease.dump_hold = Some(hold);
                for operation in records::put_admitted(self.state, &lease) {
                    batch.push(operation);
                }
            }
        }
    }

    /// Returns `true` while a dump that is due must wait for a deploy, and notes that in the state of its part.
    pub fn wait_for_deploy(&mut self, covered: &Covered) -> bool {
        let Some(stack) = self.stack_of_dump(covered) else { return false };
        let lease = records::get::<StackLease>(self.state, stack);
        // The next deploy may be the fix for a job that never ends, so its own backup does not wait.
        let own_backup = lease.as_ref().and_then(|lease| lease.backup.as_ref());
        if own_backup.is_some_and(|backup| backup.pending.contains(&covered.name)) {
            return false;
        }
        let is_held = lease.as_ref().and_then(hold_of).is_some();
        let is_own = |service: &&Service| service.spec.annotations.labels.get(STACK_LABEL) == Some(stack);
        if !is_held && !self.state.services().filter(is_own).any(|service| self.may_be_migrating(service)) {
            return false;
        }
        // The end of a job causes no pass.
        self.wake_at(self.clock.now_ms() + POLL_MS);
        let since = self.now();
        if let Some(state) = self.states.get_mut(&covered.part) {
            state.postponed.get_or_insert(Postponement { since, was_ended: false });
        }
        true
    }

    /// Whether the service is a one-shot job whose recent run has not ended. Such a run outlasts the lease of a deploy
    /// that has detached, has timed out or was killed.
    fn may_be_migrating(&self, service: &Service) -> bool {
        let Some(began) = service.job_status.and_then(|job| job.last_execution) else { return false };
        let age_ms = began.0.abs_diff(self.clock.wall_ms());
        if age_ms >= LONGEST_JOB_MS || service.spec.annotations.labels.contains_key(SCHEDULE.key) {
            return false;
        }
        let mut tasks = self.state.tasks(Selector::Service(service.id));
        age_ms < FIRST_TASK_MS || tasks.any(|task| task.is_wanted() && !task.status.state.is_terminal())
    }

    /// Ends the job `id`, unless a command waits for it, or it repeats a dump that a deploy has ended. Returns whether it has.
    /// No outcome is stored, so the dump stays due and raises no alert.
    fn end_if_scheduled(&mut self, id: u64, part: &Part) -> bool {
        let since = self.now();
        let job = &self.memory.jobs[&id];
        let node = job.node;
        // The command renews its record only once it has seen the job run.
        let renewed = records::meta(self.state, &AwaitedBackup { part: part.clone(), ..AwaitedBackup::default() });
        let heard_at = renewed.map_or(job.began, |meta| meta.updated_at.max(job.began));
        if !job.requests.is_empty() && heard_at.0.abs_diff(since.0) < AwaitedBackup::VALID_MS {
            self.wake_at(self.clock.now_ms() + POLL_MS);
            return false;
        }
        let Some(state) = self.states.get_mut(part) else { return false };
        let is_repetition = state.postponed.is_some_and(|postponed| postponed.was_ended);
        if is_repetition {
            return false;
        }
        state.postponed = Some(Postponement { since, was_ended: true });
        self.memory.jobs.remove(&id);
        self.note_abandoned_backup(part, node);
        self.urgent.insert(part.clone());
        self.effects.push(Effect::Cancel(id));
        let text = format!("the dump of {part} gives way to a deploy, and is repeated after it");
        self.effects.push(Effect::Log { is_fault: false, text });
        true
    }

    /// Returns the id of the job that saves the part.
    fn running_backup(&self, part: &Part) -> Option<u64> {
        let mut jobs = self.memory.jobs.iter();
        let (id, _) = jobs.find(|(_, job)| matches!(job.purpose, Purpose::Volumes(_)) && job.parts.contains(part))?;
        Some(*id)
    }

    /// Returns the stack of the service that dumps the data, or `None` if the data is not saved as a dump.
    fn stack_of_dump(&self, covered: &Covered) -> Option<&'a String> {
        let commands = covered.plan.as_ref().ok()?.dump.as_ref()?;
        let mut annotations = self.state.services().map(|service| &service.spec.annotations);
        annotations.find(|annotations| annotations.name == commands.service)?.labels.get(STACK_LABEL)
    }
}

/// Whether a record is a lease whose deploy waits for the controller's first answer.
pub(super) fn is_unanswered(record: StoredRecord<'_>) -> bool {
    record.is::<StackLease>()
        && record.decode::<StackLease>().is_some_and(|lease| hold_of(&lease).is_some_and(|hold| !hold.is_answered))
}

/// Returns the hold of a lease that is not halted. The leader starts no job for a halted plan.
fn hold_of(lease: &StackLease) -> Option<&DumpHold> {
    if lease.is_abandoned { None } else { lease.dump_hold.as_ref() }
}

/// How long after its start a job keeps dumps away without a lease. A job that hangs must not end the backups.
const LONGEST_JOB_MS: u64 = HOUR_MS;
/// A job that was written this recently may not have its first task yet.
const FIRST_TASK_MS: u64 = 5 * SECOND_MS;
const POLL_MS: u64 = SECOND_MS;
