//! One pass of the backup controller over the whole store. A pass loads the `BackupState` record of every part, edits
//! the records in memory, and then writes those that have changed.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::{Effect, Memory};
use crate::controller::{Batch, Clock};
use crate::records;
use skep_base::codec::digest128;
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::coverage::{Covered, Reason};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{
    BackupRequest, BackupSettings, BackupState, Fault, Retention, Standby, Work, loss,
};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{NodeId, Revision, Timestamp};
use skep_consensus::store::State;

/// The working data of one pass. `queue`, `jobs` and `writers` add the steps of a pass as further methods.
pub(super) struct Pass<'a> {
    /// The leader's own node.
    pub here: NodeId,
    pub clock: &'a Clock,
    pub state: &'a State,
    pub covered: &'a [Covered],
    pub memory: &'a mut Memory,
    /// The claims of volumes and paths, by name.
    pub claims: BTreeMap<String, Claim>,
    /// The names of the claims in which this pass has recorded a loss.
    pub edited_claims: BTreeSet<String>,
    /// The states of the parts, as this pass has edited them.
    pub states: BTreeMap<Part, BackupState>,
    /// The users' requests that are not answered yet, each with its version in the store. To answer a request, the pass
    /// removes it from this map. `write` then removes the request from the store too.
    pub requests: BTreeMap<(Part, Work), (BackupRequest, Revision)>,
    /// The parts whose `BackupState` must be written in this pass, even if it is unchanged or the batch is full. The
    /// pass has changed the controller's memory or queued effects for these parts, which is valid only if the write
    /// commits.
    pub urgent: BTreeSet<Part>,
    pub effects: Vec<Effect>,
    /// When the next pass is due, on the monotonic clock.
    wake_ms: Option<u64>,
}

impl<'a> Pass<'a> {
    pub fn new(
        here: NodeId,
        clock: &'a Clock,
        state: &'a State,
        covered: &'a [Covered],
        memory: &'a mut Memory,
    ) -> Self {
        let mut claims = BTreeMap::new();
        for claim in records::list::<Claim>(state) {
            if !claim.is_place() {
                claims.insert(claim.name.clone(), claim);
            }
        }

        let mut states = BTreeMap::new();
        for part_state in records::list::<BackupState>(state) {
            states.insert(part_state.part.clone(), part_state);
        }

        let mut requests = BTreeMap::new();
        for stored in records::of_kind(state, BackupRequest::KIND) {
            if let Some(request) = stored.decode::<BackupRequest>() {
                requests.insert((request.part.clone(), request.wanted()), (request, stored.version()));
            }
        }
        Self {
            here,
            clock,
            state,
            covered,
            memory,
            claims,
            edited_claims: BTreeSet::new(),
            states,
            requests,
            urgent: BTreeSet::new(),
            effects: Vec::new(),
            wake_ms: None,
        }
    }

    /// Runs the pass, and adds its writes to `batch`. Returns the effects to perform once the batch is committed, and
    /// the time on the monotonic clock at which the next pass is due.
    pub fn run(mut self, batch: &mut Batch) -> (Vec<Effect>, Option<u64>) {
        let old_states = self.states.clone();
        let old_requests: Vec<_> = self.requests.values().map(|(request, _)| request.clone()).collect();
        let settings = super::settings(self.state);
        let standby = records::get::<Standby>(self.state, Standby::KEY);
        let wanted_repository = settings.as_ref().map(repository);
        let is_active = settings.is_some() && standby.is_none();

        // All jobs end if backups are off or on standby, or if the repository has changed.
        let mut job_repositories = self.memory.jobs.values().map(|job| &job.repository);
        let has_other_repository = job_repositories.any(|used| Some(used) != wanted_repository.as_ref());
        if !is_active || has_other_repository {
            self.effects.extend(self.memory.jobs.keys().map(|id| Effect::Cancel(*id)));
            // Only the job counter survives the reset, so that no job id is used twice.
            *self.memory = Memory { jobs_begun: self.memory.jobs_begun, ..Memory::default() };
        }

        match &wanted_repository {
            Some(repository) => self.sync_states_with_claims(repository, standby.as_ref()),
            // Backups are off. Only the states of volumes that wait for a dump to be loaded are still needed.
            None => self.states.retain(|_, state| state.awaits_load_from.is_some()),
        }
        self.note_backups_of_former_leader();
        // The steps below set `running` and `blocked` again where they still apply.
        let is_append_only = settings.as_ref().is_some_and(|settings| settings.is_append_only);
        for state in self.states.values_mut() {
            state.running = None;
            state.trials.running = None;
            state.blocked = None;
            if is_append_only && let Some(save) = &mut state.last_save {
                save.retention_fault = None;
            }
        }
        // Requests that no job can answer are dropped.
        let states = &self.states;
        self.requests.retain(|(part, _), _| is_active && states.contains_key(part));

        self.follow_jobs();
        self.answer_deploys(batch);
        if is_active && let Some(settings) = settings {
            let job_id_seed = batch.new_id().0;
            self.start_jobs(&settings, job_id_seed);
            self.show_jobs();
        }
        self.write_holds(batch);
        self.write(&old_states, &old_requests, batch);
        (self.effects, self.wake_ms)
    }

    pub fn now(&self) -> Timestamp {
        Timestamp(self.clock.wall_ms())
    }

    /// Returns whether the monotonic clock has reached `at_ms`. If it has not, schedules a pass for that time.
    pub fn poll_timer(&mut self, at_ms: u64) -> bool {
        self.wake_at(at_ms);
        at_ms <= self.clock.now_ms()
    }

    /// Returns whether a time on the wall clock has come. If it has not, schedules a pass for that time.
    pub fn poll_wall_timer(&mut self, wall_ms: u64) -> bool {
        let left_ms = wall_ms.saturating_sub(self.clock.wall_ms());
        self.poll_timer(self.clock.now_ms().saturating_add(left_ms))
    }

    /// Schedules a pass for `at_ms` on the monotonic clock. Does nothing if that time has passed, or if an earlier pass
    /// is already scheduled.
    pub fn wake_at(&mut self, at_ms: u64) {
        if at_ms > self.clock.now_ms() && self.wake_ms.is_none_or(|wake_ms| at_ms < wake_ms) {
            self.wake_ms = Some(at_ms);
        }
    }

    /// Rebuilds `self.states`, so that the swarm and each claimed volume or path have an up-to-date `BackupState`.
    /// After a claim is removed, its state stays for a while if the part has copies.
    fn sync_states_with_claims(&mut self, repository: &str, standby: Option<&Standby>) {
        let now = self.now();
        let mut old_states = std::mem::take(&mut self.states);

        // The swarm always has a state.
        let swarm = Part::swarm();
        let mut swarm_state = for_repository(old_states.remove(&swarm), &swarm, repository, now);
        swarm_state.lineages = self.lineages(standby, &swarm_state.lineages);
        self.states.insert(swarm, swarm_state);

        // Update or create the state of each claimed volume or path.
        let default_keep = super::settings(self.state).map(|settings| settings.keep);
        for covered in self.covered {
            let is_claimed = covered.node.is_some();
            if !is_claimed {
                continue;
            }
            let old_state = old_states.remove(&covered.part);
            // Data that skep cannot save gets no new state. Excluded data gets one, which remembers the exclusion.
            let cannot_be_saved = covered.plan.is_err() && !is_left_out_by_user(covered);
            if cannot_be_saved && old_state.is_none() {
                continue;
            }
            let mut part_state = for_repository(old_state, &covered.part, repository, now);
            follow_coverage(&mut part_state, covered, default_keep, now);
            if let Some(claim) = self.claims.get(&covered.name) {
                follow_claim(&mut part_state, claim, now);
            }
            self.states.insert(covered.part.clone(), part_state);
        }

        // The states that remain in `old_states` belong to parts without a claim.
        for (part, old_state) in old_states {
            let part_state = for_repository(Some(old_state), &part, repository, now);
            self.keep_unclaimed(part, part_state, now);
        }
    }

    /// Returns the swarm's current lineage, followed by the lineages that the swarm was restored or recovered from.
    /// Each lineage appears once. `known` is the list that the swarm's `BackupState` had so far.
    fn lineages(&self, standby: Option<&Standby>, known: &[String]) -> Vec<String> {
        let mut lineages = vec![self.state.lineage().to_string()];
        if let Some(standby) = standby {
            lineages.push(standby.lineage.clone());
            lineages.extend_from_slice(&standby.ancestors);
        }
        lineages.extend_from_slice(known);

        // Keep only the first occurrence of each lineage.
        let mut seen = BTreeSet::new();
        lineages.retain(|lineage| seen.insert(lineage.clone()));
        lineages.truncate(MAX_LINEAGES);
        lineages
    }

    /// Puts the state of a part without a claim back into `self.states`, if the state is still needed. It is needed
    /// while it names a recent copy of the deleted data, or while a restore is about to load a dump.
    fn keep_unclaimed(&mut self, part: Part, mut state: BackupState, now: Timestamp) {
        note_data_is_gone(&mut state, now);

        // A restore sets `awaits_load_from` before it creates the claim, so the field is cleared only after a delay.
        if state.awaits_load_from.is_some() && self.poll_wall_timer(state.since.0 + UNCLAIMED_MS) {
            state.awaits_load_from = None;
            state.awaited_dump = None;
        }
        let awaits_dump = state.awaits_load_from.is_some();

        // The last copy of the deleted data is remembered for a limited time, and only if the store has room.
        let has_room = self.states.len() < MAX_STATES_WITH_FORMER;
        let forget_at_ms = state.since.0 + loss::KEPT_MS;
        let remembers_copy = state.former.is_some() && has_room && !self.poll_wall_timer(forget_at_ms);

        if remembers_copy || awaits_dump {
            self.states.insert(part, state);
        }
    }

    /// Adds two kinds of write to the batch: the states that this pass has changed, and the removal of the requests
    /// that it has answered. `old_states` and `old_requests` are the records from before the pass.
    ///
    /// A part's state and the removal of its requests go into one change, so a client that sees its request gone also
    /// sees the outcome. Parts that do not fit into the batch are left to the next pass.
    fn write(&mut self, old_states: &BTreeMap<Part, BackupState>, old_requests: &[BackupRequest], batch: &mut Batch) {
        // The pass has answered each request that is no longer in `self.requests`.
        let mut answered_requests = Vec::new();
        for request in old_requests {
            if !self.requests.contains_key(&(request.part.clone(), request.wanted())) {
                answered_requests.push(request);
            }
        }
        let mut parts: BTreeSet<_> = old_states.keys().chain(self.states.keys()).collect();
        parts.extend(answered_requests.iter().map(|request| &request.part));

        for part in parts {
            // An urgent part is written even if the batch is full, or if its state is unchanged.
            let is_urgent = self.urgent.contains(part);
            if batch.is_full() && !is_urgent {
                continue;
            }
            let old_state = old_states.get(part);
            let new_state = self.states.get(part);
            let has_changed = old_state != new_state;

            let mut operations = Vec::new();
            match new_state {
                Some(new_state) => {
                    if has_changed || is_urgent {
                        operations.extend(records::put_admitted(self.state, new_state));
                    }
                }
                None => operations.extend(records::remove::<BackupState>(self.state, part.as_str())),
            }
            for request in &answered_requests {
                if request.part == *part {
                    operations.extend(records::remove::<BackupRequest>(self.state, &request.key()));
                }
            }
            for operation in operations {
                batch.push(operation);
            }

            if has_changed && let Some(new_state) = new_state {
                let old_state = old_state.cloned().unwrap_or_default();
                self.effects.extend(log_lines(&old_state, new_state));
            }
        }
    }
}

/// Whether this volume or path is left out of the backups by a label, or for lack of one.
fn is_left_out_by_user(covered: &Covered) -> bool {
    let Err(gap) = &covered.plan else { return false };
    matches!(
        gap.reason,
        Reason::LabelNone | Reason::Excluded | Reason::Disposable | Reason::OutsideProject | Reason::NoData
    )
}

/// Updates a part's state with what the labels of its services currently ask for. `default_keep` is the swarm's
/// retention policy.
fn follow_coverage(state: &mut BackupState, covered: &Covered, default_keep: Option<Retention>, now: Timestamp) {
    let Ok(plan) = &covered.plan else {
        if is_left_out_by_user(covered) {
            state.is_left_out = true;
        }
        return;
    };
    // A part that was excluded or had no data needs backups only from now on.
    if state.is_left_out || state.is_absent {
        state.since = now;
    }
    state.is_left_out = false;
    state.is_absent = false;
    // A part that no service mounts keeps the retention policy of its last service.
    if !covered.services.is_empty() {
        // The swarm's default policy is stored as `None`.
        let uses_default = Some(plan.keep) == default_keep;
        state.keep = if uses_default { None } else { Some(plan.keep) };
    }
}

/// Returns the `stored` state if it belongs to the current `repository`. Otherwise returns a new state, which takes
/// over only the fields that do not depend on the repository.
fn for_repository(stored: Option<BackupState>, part: &Part, repository: &str, now: Timestamp) -> BackupState {
    let stored = stored.unwrap_or_default();
    if stored.repository == repository {
        return stored;
    }
    BackupState {
        part: part.clone(),
        since: now,
        repository: repository.to_owned(),
        awaits_load_from: stored.awaits_load_from,
        awaited_dump: stored.awaited_dump,
        awaited_source: stored.awaited_source,
        loading_until: stored.loading_until,
        undone_jobs: stored.undone_jobs,
        is_left_out: stored.is_left_out,
        keep: stored.keep,
        lineages: stored.lineages,
        ..BackupState::default()
    }
}

/// Updates a part's state if its claim shows that the data was replaced or deleted.
fn follow_claim(state: &mut BackupState, claim: &Claim, now: Timestamp) {
    let is_replaced = state.generation != claim.generation;
    state.generation = claim.generation;
    // Clear the failures, because they concern the old data. A failure's hint may tell the user to restore the volume.
    // That hint must disappear with the restore, and not only at the next backup, which may be hours away.
    if is_replaced && state.failures > 0 {
        state.failures = 0;
        state.last_save = None;
    }
    // If a dump could not be loaded and the user then deleted or released the volume, stop waiting for the dump.
    if !claim.exists && claim.hold.is_none() {
        state.awaits_load_from = None;
        state.awaited_dump = None;
    }

    if !claim.exists {
        note_data_is_gone(state, now);
        return;
    }
    // The next backup comes only after a person has decided about the older data, so it must not report the loss again.
    if claim.blocking_loss().is_some() {
        state.replaced_at.get_or_insert(now);
    }
    // A restore, an import or a move has brought other data. Generation 0 is only a newly created claim.
    if is_replaced && claim.generation > 0 {
        state.former = None;
        let has_copy_of_old_data = state.last_good.is_some();
        state.replaced_at = if has_copy_of_old_data { Some(now) } else { None };
    }
}

/// Notes that a part's data is gone. Moves its last good copy to `former`, and clears its last attempt and failures.
fn note_data_is_gone(state: &mut BackupState, now: Timestamp) {
    if state.last_good.is_some() {
        state.former = state.last_good.take();
        state.trials = Default::default();
        state.since = now;
        state.last_save = None;
        state.failures = 0;
    }
    state.is_absent = state.former.is_some();
}

/// Returns a digest that identifies the repository by its address and key. New credentials for the same address do not
/// change it.
pub(super) fn repository(settings: &BackupSettings) -> String {
    // The password of the test repository stands for the key, from which it is derived.
    let password = settings.key.password(&Part::probe());
    let address = settings.location.shown.trim_end_matches('/');
    let digest = digest128(&[address.as_bytes(), &password.0]);
    format!("{digest:032x}")
}

/// Compares a part's state before and after a pass, and returns a log line for each new outcome or obstacle.
fn log_lines(old: &BackupState, new: &BackupState) -> Vec<Effect> {
    let mut lines = Vec::new();
    if old.last_save != new.last_save {
        lines.extend(backup_log_line(old, new));
    }
    if old.last_check != new.last_check {
        lines.extend(check_log_line(new));
    }
    if old.blocked != new.blocked {
        lines.extend(blocked_log_line(new));
    }
    lines
}

/// Returns the log line for a change of `last_save` between the `old` and the `new` state of a part.
fn backup_log_line(old: &BackupState, new: &BackupState) -> Option<Effect> {
    let part = &new.part;
    let attempt = new.last_save.as_ref()?;

    let old_end = old.last_save.as_ref().map(|old_attempt| old_attempt.ended);
    let is_new_attempt = old_end != Some(attempt.ended);
    if is_new_attempt {
        if let Some(fault) = &attempt.fault {
            return Some(failure_log_line(&format!("the backup of {part} has failed"), fault));
        }
        if let Some(copy) = &new.last_good {
            let text = format!(
                "saved {part} on {} as {:.8}: {} bytes, {} added, paused for {} ms",
                copy.hostname, copy.snapshot, copy.size_bytes, copy.added_bytes, copy.pause_ms
            );
            return Some(Effect::Log { is_fault: false, text });
        }
    }

    // Old copies are removed after the backup, and a failure of that removal is added to the same attempt.
    let fault = attempt.retention_fault.as_ref()?;
    Some(failure_log_line(&format!("old backups of {part} stay"), fault))
}

/// Returns the log line for the last check of a part, or `None` if the part was never checked.
fn check_log_line(state: &BackupState) -> Option<Effect> {
    let part = &state.part;
    let check = state.last_check.as_ref()?;
    match &check.fault {
        Some(fault) => Some(failure_log_line(&format!("the check of {part} has failed"), fault)),
        None => Some(Effect::Log { is_fault: false, text: format!("the check of {part} has found no error") }),
    }
}

/// Returns the log line that says why a part's backup cannot begin, or `None` if the backup is not blocked.
fn blocked_log_line(state: &BackupState) -> Option<Effect> {
    let fault = state.blocked.as_ref()?;
    Some(failure_log_line(&format!("the backup of {} waits", state.part), fault))
}

/// Returns a warning for the log: the `headline`, followed by the fault's message and hint.
fn failure_log_line(headline: &str, fault: &Fault) -> Effect {
    let mut text = format!("{headline}: {}", fault.message);
    if let Some(hint) = &fault.hint {
        text += &format!(" (hint: {hint})");
    }
    Effect::Log { is_fault: true, text }
}

const MAX_LINEAGES: usize = 16;
/// How long a part keeps `awaits_load_from` while it has no claim.
const UNCLAIMED_MS: u64 = 86_400_000;
/// The states of deleted volumes are dropped once the swarm has this many `BackupState` records. That leaves enough
/// room in the store for a state for each possible claim.
const MAX_STATES_WITH_FORMER: usize = 2000;
