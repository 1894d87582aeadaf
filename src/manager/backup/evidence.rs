//! Keeps what jobs have learned about damaged backups and lost data, so that no later job overwrites it.
//!
//! Damage is stored in the part's state, and a loss in the volume's claim. No old copy is removed while either is open,
//! because it may be the only sound one.

use super::jobs::{Active, Purpose};
use super::pass::Pass;
use super::schedule::HOUR_MS;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupState, Cause, Fault};

impl Pass<'_> {
    /// Marks or clears the damage of a repository after a job. `fault` is `None` if the job has succeeded.
    pub fn note_soundness(&mut self, job: &Active, fault: Option<&Fault>) {
        // The fault of a job with several parts is evidence only if it names one of them.
        let only_part = if job.parts.len() == 1 { job.parts.first() } else { None };
        let Some(part) = fault.and_then(|fault| fault.part.as_ref()).or(only_part) else { return };
        let Some(state) = self.states.get_mut(part) else { return };
        let before = (state.found_damage.clone(), state.packs_checked_at);

        // The damage that an older leader has stored must outlast the outcome of this job too.
        state.found_damage = state.damage().cloned();
        // Only a check that a person has requested reads all data.
        let is_full_check = matches!(job.purpose, Purpose::Check) && !job.requests.is_empty();
        match fault {
            Some(fault) => state.note_damage(fault),
            None if is_full_check => state.found_damage = None,
            None => {}
        }
        if matches!(job.purpose, Purpose::Check | Purpose::Packs) {
            state.packs_checked_at = state.last_save.as_ref().map(|save| save.ended);
        }
        if before != (state.found_damage.clone(), state.packs_checked_at) {
            self.urgent.insert(part.clone());
        }
    }

    /// Compares a new copy with what the leader knows of the last one. The part's state must not have the new copy yet.
    pub fn note_evidence_of_copy(&mut self, job: &Active, part: &Part, copy: &GoodCopy) {
        let Some(state) = self.states.get_mut(part) else { return };
        if let Some(last) = &state.last_good
            && !last.is_ahead(copy.time)
            && copy.follows.is_some_and(|newest| newest < last.time)
        {
            let why = format!("the backup of {:.19}Z is gone from the repository {part}", last.time.to_string());
            let hint = "find out what deletes files there, such as an expiry rule of the bucket, and then run `skep \
                        backup check`";
            state.note_damage(&Fault::new(Cause::Damaged, why).with_hint(hint));
        }

        // A person who has deleted or replaced the data, or forced this backup, knows what the volume holds.
        let is_forced = job.requests.iter().any(|(request, _)| request.part == *part && request.is_forced);
        let is_confirmed = state.former.is_some() || state.replaced_at.is_some() || is_forced;
        let known_until = state.last_good.as_ref().map_or(state.since, |last| last.time);
        if !is_confirmed
            && let Some(loss) = copy.loss_after(known_until)
            && let Some(claim) = self.claims.values_mut().find(|claim| Part::of_claim(&claim.name) == *part)
            && claim.undecided_loss().is_none()
            && !(claim.may_shrink && loss.kind.is_of_size())
        {
            claim.loss = Some(loss);
            self.edited_claims.insert(claim.name.clone());
        }
    }

    /// Whether the old copies of a part may be removed now.
    pub fn may_forget(&self, part: &Part) -> bool {
        let is_damaged = self.states.get(part).is_some_and(|state| state.damage().is_some());
        let mut in_doubt = self.claims.values().filter(|claim| claim.undecided_loss().is_some());
        let is_append_only = super::settings(self.state).is_some_and(|settings| settings.is_append_only);
        !is_damaged && !is_append_only && !in_doubt.any(|claim| Part::of_claim(&claim.name) == *part)
    }
}

/// Whether it is time to test that the packs of a part's repository exist. That follows one good backup a day. A backup
/// relies on restic's index, and so succeeds although the storage has lost the data that it shares with older ones.
pub(super) fn are_packs_due(state: &BackupState) -> bool {
    let Some(save) = &state.last_save else { return false };
    let checked_at = state.packs_checked_at.unwrap_or(state.since);
    save.fault.is_none() && state.damage().is_none() && save.ended.0.abs_diff(checked_at.0) >= PACKS_INTERVAL_MS
}

/// A little less than a day, so that a test follows each daily backup.
const PACKS_INTERVAL_MS: u64 = 23 * HOUR_MS;
