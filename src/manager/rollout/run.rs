//! Moves one plan through its stages, a little at each look, and stores how far it has come.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Look;
use super::waits::Memory;
use crate::backup::standby;
use crate::revisions::plan::{Plan, Scrutiny};
use crate::verdict::Comparison;
use crate::verdict::procedure::{Event, Phase, Procedure, Step};
use crate::{records, revisions};
use skep_base::codec::envelope;
use skep_base::types::access::Principal;
use skep_base::types::workload::revision::{Purpose, StackLease};
use skep_base::types::workload::rollout::{End, Entry, Notice, PlanStep, Rollout, Trouble, Waiting};
use skep_base::types::{Code, Operation, Revision, Status};
use skep_consensus::store::State;

/// The leader's work on one plan.
pub(super) struct Run {
    pub plan: Arc<Plan>,
    /// Why the plan cannot be read. It is then empty.
    unreadable: Option<Status>,
    /// The steps of the present phase.
    pub steps: Arc<[PlanStep]>,
    /// The record as it will be stored, without its `progress`.
    pub rollout: Rollout,
    pub progress: Progress,
    pub memory: Memory,
    /// When the time limit ends, in steady time.
    pub deadline_ms: u64,
    /// Whether `progress` has changed in a way that a new leader could not work out again.
    pub has_progressed: bool,
    lease_id: u64,
    /// Since when no change of this run has been committed, if the last one was not.
    refused_since_ms: Option<u64>,
    /// What the store has once the last change is committed.
    stored: Stored,
}

/// What was last stored of a run.
#[derive(Default)]
struct Stored {
    /// The lease's count of renewals. Only the leader raises it while the lease has a plan.
    renewals: u64,
    entries: usize,
    waiting: Waiting,
    at_ms: u64,
}

/// What a new leader needs to go on with a plan. A field that a later release adds needs a default.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    author: Option<Principal>,
    pub stage: Stage,
    /// What is left of the time limit. Time without a leader does not count.
    time_left_ms: Option<u64>,
    /// The revision to which a failed deploy returns. With `None` it stays as it is.
    pub undo_to: Option<u64>,
    pub procedure: Procedure,
    pub attempt: Attempt,
    /// The services that were stopped before the deploy.
    pub stopped: BTreeSet<String>,
    /// The index of the first step that the deploy had not reached when its undo began.
    pub unreached_from: usize,
    /// The job that has completed in the failed deploy, and may have migrated the data.
    pub completed_job: Option<String>,
    /// What has gone wrong in the plan's own steps. The first trouble is the command's error, and the others are warnings.
    pub troubles: Vec<Trouble>,
    /// Why the undo has failed, or why a step was given up.
    pub setback: Option<Setback>,
}

/// How far the steps of one phase have come. A deploy, its undo and the taking back of that undo each have their own.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attempt {
    /// The index of the first step that is not done.
    pub next_step: usize,
    /// The services that have been written, each with the store's revision at its write.
    pub written: BTreeMap<String, Revision>,
    /// The service that the last change has written. Its revision is known only once that change is committed.
    pub last_written: Option<String>,
    /// The services that somebody else has written first, and whose steps were therefore skipped.
    pub skipped: BTreeSet<String>,
    /// The first of those that runs on with a spec which is not the plan's.
    pub left_out: Option<String>,
    /// The written jobs whose runs may migrate the data.
    pub migrations: BTreeSet<String>,
    /// The unchanged services whose specs have worked. They are not waited for.
    pub left_alone: BTreeSet<String>,
    /// The unchanged services that are judged all the same, each with the revision after which its failures count.
    pub never_worked: BTreeMap<String, Revision>,
    pub comparison: Comparison,
    /// The warning about the dependency whose failure keeps the next step from being written.
    pub stop: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    #[default]
    Admission,
    Backup,
    Dumps,
    ScheduledRuns,
    Guard,
    /// The stack's record of its paths is written, and then each claim.
    Paths,
    Claim(usize),
    Begin,
    Jobs,
    Baseline,
    Procedure,
    /// The plan has failed before it changed a service.
    GivenUp,
}

/// Why a failed deploy has not come to one of its usual ends.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Setback {
    /// A clause for the command's user.
    pub why: String,
    /// A clause for a finding. Viewers may read it, so it quotes no task's error.
    pub finding: String,
    /// Whether no rollback would help.
    pub needs_deploy: bool,
}

/// Why a stage or a step has not come to its ordinary end.
pub(super) enum Break {
    /// It goes on at a later look.
    Pending,
    /// The verdict has failed, or the time is up.
    Worsened(Trouble),
    /// The plan cannot be carried out.
    Refused(Trouble),
    /// A failed deploy cannot go on, for example because a person would have to confirm its undo.
    Stopped(Setback),
}

impl Run {
    /// Returns the run of `lease`. `former` is used as far as the store agrees with it. Returns `None` if the lease has
    /// no plan.
    pub fn resume(former: Option<Self>, now_ms: u64, state: &State, lease: &StackLease) -> Option<Self> {
        let former = former.filter(|run| run.lease_id == lease.id);
        let mut run = match former {
            Some(run) if run.stored.renewals == lease.renewals && run.rollout.end.is_none() => {
                Self { refused_since_ms: None, ..run }
            }
            former => Self::read(former, now_ms, state, lease)?,
        };
        let attempt = &mut run.progress.attempt;
        if let Some(service) = attempt.last_written.take() {
            // Only the leader writes the rollout, and has last done so together with that service.
            attempt.written.insert(service, records::meta(state, &run.rollout)?.version);
        }
        Some(run)
    }

    fn read(former: Option<Self>, now_ms: u64, state: &State, lease: &StackLease) -> Option<Self> {
        let mut rollout = records::get::<Rollout>(state, &Rollout::key_of(&lease.stack, lease.id))?;
        let progress: Progress = serde_json::from_value(rollout.progress.take()).ok()?;
        let (plan, unreadable) = match &former {
            Some(run) => (run.plan.clone(), run.unreadable.clone()),
            None => match Plan::read(state, lease) {
                Ok(plan) => (Arc::new(plan), None),
                Err(status) => (Arc::default(), Some(status)),
            },
        };
        let rollback_steps = rollout.journal.iter().rev().find_map(|entry| match entry {
            Entry::RollsBack { steps, .. } => Some(steps),
            _ => None,
        });
        let time_left_ms = progress.time_left_ms.unwrap_or(plan.limit.left_ms);
        let stored = Stored {
            renewals: lease.renewals,
            entries: rollout.journal.len(),
            waiting: rollout.waiting.clone(),
            at_ms: 0,
        };
        Some(Self {
            steps: rollback_steps.unwrap_or(&plan.steps).as_slice().into(),
            deadline_ms: now_ms.saturating_add(time_left_ms),
            plan,
            unreadable,
            rollout,
            progress,
            memory: Memory::default(),
            has_progressed: false,
            lease_id: lease.id,
            refused_since_ms: former.map(|run| run.refused_since_ms.unwrap_or(now_ms)),
            stored,
        })
    }

    /// Returns the caller with whose rights the plan is carried out.
    pub fn author(&self) -> Principal {
        self.progress.author.unwrap_or(Principal::Anonymous)
    }

    pub const fn phase(&self) -> Phase {
        self.progress.procedure.phase()
    }

    /// Goes on until the plan must wait or has something to write, and leaves the operations in `look`.
    pub fn step(&mut self, look: &mut Look<'_>) {
        let stored_lease = look.lease.clone();
        loop {
            self.rollout.waiting = Waiting::default();
            if self.end_if_due(look) {
                return self.store_end(look);
            }
            let is_pending = !self.advance(look);
            // The next stage must see these writes in the store.
            if !look.operations.is_empty() || look.lease != stored_lease {
                return self.store(look);
            }
            if is_pending {
                break;
            }
        }

        if self.has_progressed || self.rollout.journal.len() > self.stored.entries {
            return self.store(look);
        }
        // The text of a wait may change at each look, and nobody reads that fast. The time that is left is stored too.
        let pause_ms = if self.rollout.waiting == self.stored.waiting { LONGEST_SILENCE_MS } else { SHOW_EVERY_MS };
        if look.clock.now_ms() >= self.stored.at_ms + pause_ms {
            return self.store(look);
        }
        look.look_again_at(self.stored.at_ms + pause_ms);
    }

    /// Ends the run if its procedure has ended, or if something else ends it. Returns whether it has.
    fn end_if_due(&mut self, look: &mut Look<'_>) -> bool {
        // A disk that is low on space takes the end of a plan, which frees the stack for `stack stop` and `stack rm`.
        let is_stuck = self.refused_since_ms.is_some_and(|since_ms| look.clock.now_ms() >= since_ms + STUCK_AFTER_MS);
        if standby::get(look.state).is_some() {
            self.abort(look, "the swarm was restored from a backup");
        } else if self.unreadable.is_some() && self.progress.stage == Stage::Procedure {
            self.abort(look, "a new leader cannot read its plan");
        } else if is_stuck && !self.plan.is_restart {
            self.abort(look, "the swarm has refused its changes for a minute");
        } else if let Some(user) = look.lease.ended_by.clone() {
            self.end_for_rollback(look, &user);
        } else if self.progress.stage == Stage::GivenUp || self.is_halted_without_work(look) {
            self.end_unchanged(look);
        } else if let (Stage::Procedure, Step::End(ending)) = (self.progress.stage, self.progress.procedure.step()) {
            self.conclude(look, &ending.clone());
        }
        self.rollout.end.is_some()
    }

    /// Returns whether the command was interrupted, and leaves nothing to do. What `skep up` has written is judged, and undone
    /// if it fails. A restart finishes, unless it still waits for a job.
    fn is_halted_without_work(&self, look: &Look<'_>) -> bool {
        let lease = &look.lease;
        let has_written = self.phase() != Phase::Deploy || !self.progress.attempt.written.is_empty();
        let awaits_job = self.progress.stage == Stage::Jobs && !lease.held_jobs.is_empty();
        (lease.is_abandoned && !(lease.handover.is_some() && has_written)) || (lease.is_hurried && awaits_job)
    }

    /// Carries out the present stage, or the present step of the procedure. Returns false if that must wait.
    fn advance(&mut self, look: &mut Look<'_>) -> bool {
        let result = match self.progress.stage {
            Stage::Procedure => self.carry_out(look).map(|event| self.report(event)),
            stage => match self.unreadable.clone() {
                Some(status) => Err(Break::Refused(status.into())),
                None => self.prepare(look, stage).map(|next| self.progress.stage = next),
            },
        };
        match result {
            Ok(()) => {}
            Err(Break::Pending) => return false,
            Err(Break::Worsened(trouble)) => {
                // Otherwise the next `skep rollback` would only choose the same revision again.
                if let (Phase::Deploy, Some(restored)) = (self.phase(), look.lease.purpose.restores())
                    && trouble.failed_service().is_some()
                {
                    look.operations.extend(revisions::note_failure(look.state, &look.lease.stack, restored));
                }
                self.fail(trouble, Event::Worsened);
            }
            Err(Break::Refused(trouble)) => self.fail(trouble, Event::Refused),
            Err(Break::Stopped(setback)) => {
                self.progress.setback = Some(setback);
                self.progress.stage = Stage::Procedure;
                self.report(Event::Stopped);
            }
        }
        self.memory.forget_waits();
        self.has_progressed = true;
        true
    }

    fn carry_out(&mut self, look: &mut Look<'_>) -> Result<Event, Break> {
        match self.progress.procedure.step() {
            Step::Write => self.write(look)?,
            Step::JudgeServices => self.judge_services(look)?,
            Step::JudgeSites => self.judge_sites(look)?,
            Step::LookAgain => self.look_again(look)?,
            Step::AwaitJobs => return self.await_own_jobs(look).map(Event::JobsEnded),
            Step::Undo => self.begin_undo(look)?,
            Step::TakeBack => self.begin_take_back(look)?,
            Step::End(_) => return Err(Break::Pending),
        }
        Ok(Event::Done)
    }

    fn report(&mut self, event: Event) {
        let Progress { procedure, attempt, .. } = &mut self.progress;
        procedure.advance(event, &mut attempt.comparison);
    }

    /// Notes the `trouble` of a stage or a step, and tells the procedure of it.
    fn fail(&mut self, trouble: Trouble, event: Event) {
        if let Trouble::Service(fault) = &trouble {
            self.rollout.journal.push(Entry::Failed(fault.clone()));
        }
        let is_preparing = self.progress.stage != Stage::Procedure;
        if self.phase() != Phase::Deploy {
            let finding = match trouble.failed_service() {
                Some(service) => format!("{service} fails"),
                None => "the swarm has refused a change, or the time was up".to_owned(),
            };
            self.progress.setback = Some(Setback { why: trouble.clause(), finding, needs_deploy: false });
            self.progress.stage = Stage::Procedure;
            return self.report(if is_preparing { Event::Stopped } else { event });
        }

        // An undo is of no use if the swarm has refused the first write.
        let is_first_refusal = matches!(event, Event::Refused) && self.progress.attempt.written.is_empty();
        let gives_up = is_preparing || (is_first_refusal && self.progress.troubles.is_empty());
        self.note_trouble(trouble);
        if gives_up {
            self.progress.stage = Stage::GivenUp;
        } else {
            self.report(event);
        }
    }

    pub fn note_trouble(&mut self, trouble: Trouble) {
        // The site of a service that has crashed is no news.
        let service = trouble.failed_service();
        let troubles = &self.progress.troubles;
        let is_known = service.is_some() && troubles.iter().any(|known| known.failed_service() == service);
        if !troubles.is_empty() && !is_known {
            self.warn(trouble.clause());
        }
        if !is_known && self.progress.troubles.len() < MAX_TROUBLES {
            self.progress.troubles.push(trouble);
        }
    }

    /// Adds the operations that store the lease and the progress.
    fn store(&mut self, look: &mut Look<'_>) {
        let now_ms = look.clock.now_ms();
        self.progress.time_left_ms = Some(self.deadline_ms.saturating_sub(now_ms));
        self.rollout.progress = serde_json::to_value(&self.progress).expect("every key in the progress is a string");
        let record = self.fitting_record(look);
        self.rollout.progress = serde_json::Value::Null;
        let Some(record) = record else {
            // The history of this end could not know of the writes that go with it.
            look.operations.clear();
            look.acts.clear();
            self.abort(look, "it is too large for the leader to follow");
            return self.store_end(look);
        };
        look.lease.renewals += 1;
        look.operations.extend(records::put_admitted(look.state, &look.lease));
        look.operations.extend(record);

        self.has_progressed = false;
        self.stored = Stored {
            renewals: look.lease.renewals,
            entries: self.rollout.journal.len(),
            waiting: self.rollout.waiting.clone(),
            at_ms: now_ms,
        };
    }

    /// Adds the operations that store the end. A record that would be too large loses its last entries and its details.
    fn store_end(&mut self, look: &mut Look<'_>) {
        if self.fitting_record(look).is_none() {
            self.rollout.journal.truncate(self.stored.entries);
            let status = Status::new(Code::ResourceExhausted, "the outcome is too large to show")
                .with_hint("`skep stack history` lists it");
            self.rollout.end = Some(End { trouble: Some(status.into()), ..End::default() });
        }
        look.operations.extend(records::put_admitted(look.state, &self.rollout));
    }

    /// Returns the operations that store the record, or `None` if no change could carry it.
    fn fitting_record(&self, look: &Look<'_>) -> Option<Vec<Operation>> {
        let operations: Vec<Operation> = records::put_admitted(look.state, &self.rollout).into_iter().collect();
        (operations.iter().map(envelope::encoded_len).sum::<usize>() <= MAX_RECORD_BYTES).then_some(operations)
    }

    /// Adds a notice to the journal, unless it is there already. A new leader would repeat some.
    pub fn tell(&mut self, notice: Notice) {
        let journal = &mut self.rollout.journal;
        let is_routine = |notice: &Notice| matches!(notice, Notice::Reached { .. });
        let phase_start = journal.iter().rposition(|entry| matches!(entry, Entry::RollsBack { .. }));
        let first = if is_routine(&notice) { phase_start.unwrap_or(0) } else { 0 };
        let mut alike = journal[first..].iter().filter_map(|entry| match entry {
            Entry::Notice(told) if is_routine(told) == is_routine(&notice) => Some(told),
            _ => None,
        });
        // The record must fit into a change, however many services fail.
        let is_full = alike.clone().count() >= if is_routine(&notice) { MAX_ROUTINE_NOTICES } else { MAX_WARNINGS };
        if !is_full && !alike.any(|told| is_same_news(told, &notice)) {
            journal.push(Entry::Notice(notice));
        }
    }

    pub fn warn(&mut self, text: String) {
        self.tell(Notice::Warning(text));
    }

    /// Returns [`Break::Pending`], and shows what the plan waits for.
    pub fn wait_for(&mut self, activity: String) -> Break {
        self.rollout.waiting.activity = activity;
        Break::Pending
    }

    /// Returns whether the sites and services are compared with what they were before.
    pub fn compares(&self) -> bool {
        self.plan.scrutiny == Scrutiny::Comparison
    }

    /// Returns whether the present steps restore the specs of a revision.
    pub const fn is_rollback(look: &Look<'_>) -> bool {
        matches!(look.lease.purpose, Purpose::Rollback(_))
    }

    pub fn is_overdue(&self, look: &mut Look<'_>) -> bool {
        let is_overdue = look.clock.now_ms() >= self.deadline_ms;
        if !is_overdue {
            look.look_again_at(self.deadline_ms);
        }
        is_overdue
    }

    pub fn restart_time_limit(&mut self, look: &Look<'_>) {
        self.deadline_ms = look.clock.now_ms().saturating_add(self.plan.limit.whole_ms);
    }

    /// Returns the error for a timeout. Its message is `{what} after {limit}: {state}`.
    pub fn timed_out(&self, what: &str, state: &str) -> Status {
        let limit = std::time::Duration::from_millis(self.plan.limit.whole_ms);
        Status::new(Code::DeadlineExceeded, format!("{what} after {limit:?}: {state}"))
    }
}

fn is_same_news(one: &Notice, other: &Notice) -> bool {
    match (one, other) {
        (
            Notice::Reached { service, state, .. },
            Notice::Reached { service: other_service, state: other_state, .. },
        ) => service == other_service && state == other_state,
        _ => one == other,
    }
}

const SHOW_EVERY_MS: u64 = 250;
/// A new leader gives a plan at most this much more time than it had.
const LONGEST_SILENCE_MS: u64 = 10_000;
const STUCK_AFTER_MS: u64 = 60_000;
/// With the lease and the largest spec, the change still fits into a frame.
const MAX_RECORD_BYTES: usize = 1 << 20;
const MAX_TROUBLES: usize = 50;
const MAX_WARNINGS: usize = 100;
const MAX_ROUTINE_NOTICES: usize = 1000;
