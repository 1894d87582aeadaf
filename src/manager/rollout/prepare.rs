//! Does what must precede the first write of a phase. A plan that fails here has changed no service.

use std::collections::{BTreeMap, BTreeSet};

use super::Look;
use super::run::{Break, Run, Stage};
use crate::backup::{deploys, wants_backup};
use crate::control::workload::confirm_plan;
use crate::revisions::migrations::{self, endangered_jobs};
use crate::revisions::plan::{BackupNeed, NewClaim, Scrutiny};
use crate::verdict::procedure::{Phase, Procedure};
use crate::verdict::{self, Comparison, Criterion, Goal};
use skep_base::types::labels::{SCHEDULE, STOPPED};
use skep_base::types::names::name_list;
use skep_base::types::object::{Service, ServiceSpec, Task, TaskState};
use skep_base::types::record::{Edit, Record as _, RecordWrite};
use skep_base::types::workload::Convergence;
use skep_base::types::workload::backup::deploy::DeployBackupProgress;
use skep_base::types::workload::handover::{Handover, StoredHandover};
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackHistory, StackRevision};
use skep_base::types::workload::rollout::{Entry, Notice, PlanStep, Shortfall, StepWrite, Trouble};
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Kind, Selector, Status, Timestamp};

impl Run {
    /// Carries out a stage that precedes the procedure, and returns the next.
    pub(super) fn prepare(&mut self, look: &mut Look<'_>, stage: Stage) -> Result<Stage, Break> {
        match stage {
            Stage::Admission => self.admit(look).map(|()| Stage::Backup),
            Stage::Backup => self.back_up(look).map(|()| Stage::Dumps),
            Stage::Dumps => self.await_dumps(look).map(|()| Stage::ScheduledRuns),
            Stage::ScheduledRuns => self.await_scheduled_runs(look).map(|()| Stage::Guard),
            Stage::Guard => self.pass_guard(look).map(|()| Stage::Paths),
            Stage::Paths => self.write_paths(look).map(|()| Stage::Claim(0)),
            Stage::Claim(index) => match self.plan.claims.get(index).cloned() {
                Some(claim) => self.write_claim(look, claim).map(|()| Stage::Claim(index + 1)),
                None => Ok(Stage::Begin),
            },
            Stage::Begin => {
                self.rollout.journal.push(Entry::Began);
                Ok(Stage::Jobs)
            }
            Stage::Jobs => self.await_endangered_jobs(look).map(|()| Stage::Baseline),
            Stage::Baseline => self.note_baseline(look).map(|()| Stage::Procedure),
            Stage::Procedure | Stage::GivenUp => Ok(stage),
        }
    }

    fn admit(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        self.check_author(look).map_err(refused)?;
        if self.plan.rolls_back && self.compares() && look.lease.purpose == Purpose::Deploy {
            self.progress.undo_to = look.history().undo_target();
        }
        self.progress.procedure = Procedure::new(Phase::Deploy, self.progress.undo_to.is_some());
        // The entry nodes delay the requests for the stopped services until those run again.
        look.lease.is_restart = self.plan.is_restart;
        Ok(())
    }

    /// Waits for the backup of the stack's data. A backup that fails or lacks data ends the deploy.
    fn back_up(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        if self.plan.backup == BackupNeed::None {
            return Ok(());
        }
        let is_required = self.plan.backup == BackupNeed::Required;
        let fail = |shortfall| Err(Break::Refused(Trouble::Backup(shortfall)));
        let Some(mut backup) = look.lease.backup.clone() else {
            let begun = deploys::begin(look.state, &look.lease.stack, Timestamp(look.clock.wall_ms()));
            let Some((backup, requests)) = begun else {
                return if is_required { fail(Shortfall::BackupsAreOff) } else { Ok(()) };
            };
            // A gap is known when the backup begins, so the deploy is refused without the wait.
            self.check_gaps(look, &backup).or_else(fail)?;
            if !backup.pending.is_empty() {
                self.tell(Notice::Note(format!("backing up {}", name_list(&backup.pending))));
            }
            look.operations.extend(requests);
            look.lease.backup = Some(backup);
            return Err(Break::Pending);
        };
        look.operations.extend(deploys::follow(look.state, &look.lease.stack, &mut backup));
        look.lease.backup = Some(backup.clone());
        self.check_gaps(look, &backup).or_else(fail)?;

        if !backup.pending.is_empty() {
            let names = name_list(&backup.pending);
            if look.clock.wall_ms() >= backup.saved.began.0 + EXPLANATION_DELAY_MS && !self.memory.has_explained {
                self.memory.has_explained = true;
                let way_out = "; a protected stack makes it by itself, and --no-backup skips it for a hotfix";
                let way_out = if is_required { "" } else { way_out };
                self.warn(format!(
                    "the deploy waits for the backup of {names}, which may itself wait for another{way_out}"
                ));
            }
            return self.wait_patiently(look, "the backup has not ended", format!("backing up {names}"));
        }
        if !backup.failed.is_empty() {
            return fail(Shortfall::Failed(backup.failed.into_iter().collect()));
        }
        if !backup.unflushed.is_empty() {
            return fail(Shortfall::Unflushed(backup.unflushed.into_iter().collect()));
        }
        if !backup.saved.snapshots.is_empty() {
            self.tell(Notice::Note(format!("backed up {}", name_list(backup.saved.snapshots.keys()))));
        } else if is_required {
            self.tell(Notice::Note(format!("{} has no data to back up", look.lease.stack)));
        }
        Ok(())
    }

    /// Fails if the backup leaves out data that the stack's services keep once the plan is written. The deploy that
    /// brings the label which excludes the data is therefore not refused.
    fn check_gaps(&self, look: &Look<'_>, backup: &DeployBackupProgress) -> Result<(), Shortfall> {
        if backup.unsaved.is_empty() {
            return Ok(());
        }
        let mut services = BTreeMap::new();
        for service in look.services() {
            services.insert(&service.spec.annotations.name, service.clone());
        }
        for spec in &self.plan.specs {
            services.insert(&spec.annotations.name, Service { spec: spec.clone(), ..Service::default() });
        }
        let is_wanted = |name: &&String| services.values().any(|service| wants_backup(service, name));
        let names: Vec<String> = backup.unsaved.iter().filter(is_wanted).cloned().collect();
        if names.is_empty() { Ok(()) } else { Err(Shortfall::Unsaved(names)) }
    }

    /// If the plan runs a job, waits until no dump of the stack runs. None begins from then on, until the lease ends.
    fn await_dumps(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let Some(job) = self.awaited_job() else { return Ok(()) };
        deploys::hold_dumps(look.state, &mut look.lease);
        let hold = look.lease.dump_hold.clone().unwrap_or_default();
        if !hold.is_answered {
            let activity = "waiting for the leader to end the stack's dumps".to_owned();
            return self.wait_patiently(look, "the dump has not ended", activity);
        }
        if !hold.running.is_empty() {
            let activity = format!("waiting for the dump of {}", name_list(&hold.running));
            self.warn(format!(
                "{activity}, because its locks could block the job {job}, and the database's clients behind that; \
                 `skep up --only SERVICE` deploys a service without the job"
            ));
            return self.wait_patiently(look, "the dump has not ended", activity);
        }
        if !hold.ended.is_empty() {
            let ended = name_list(&hold.ended);
            self.tell(Notice::Note(format!("ended the dump of {ended}, which is repeated after the deploy")));
        }
        Ok(())
    }

    /// Waits for a backup or a dump. These have time limits of their own, so only the user's limit ends the wait.
    fn wait_patiently(&mut self, look: &mut Look<'_>, what: &str, activity: String) -> Result<(), Break> {
        if !self.plan.limit.is_given {
            self.restart_time_limit(look);
        } else if self.is_overdue(look) {
            return Err(refused(self.timed_out(&format!("{what}, and nothing was changed"), &activity)));
        }
        Err(self.wait_for(activity))
    }

    /// If the plan runs a job, waits until no scheduled job of the stack runs, and then holds them all.
    ///
    /// A run may hold locks behind which a migration, and all clients behind that, would queue. During the wait only the
    /// awaited jobs are held, so that one long run delays no other schedule.
    fn await_scheduled_runs(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let mut scheduled = look.services();
        scheduled.retain(|service| service.spec.annotations.labels.contains_key(SCHEDULE.key));
        let name_of = |service: &&Service| service.spec.annotations.name.clone();
        if self.plan.is_restart {
            // A run that falls due would find the stack stopped.
            look.lease.held_schedules = scheduled.iter().map(name_of).collect();
        }
        let Some(own_job) = self.awaited_job() else { return Ok(()) };
        let running: BTreeSet<String> = scheduled.iter().filter(|job| is_in_run(look, job)).map(name_of).collect();

        let still_awaited = running.intersection(&self.memory.awaited_schedules).next();
        let Some(job) = still_awaited.or(running.first()).cloned() else {
            let all: BTreeSet<String> = scheduled.iter().map(name_of).collect();
            if look.lease.held_schedules != all {
                // A run may begin just before the hold is committed, so the next look checks again.
                look.lease.held_schedules = all;
                return Err(Break::Pending);
            }
            if !self.plan.limit.is_given {
                self.restart_time_limit(look);
            }
            return Ok(());
        };
        let hint = format!("`skep service logs {job}` prints its output, and `skep stop {job}` ends it");
        if self.is_overdue(look) {
            let what = format!("the scheduled job {job} is still running");
            return Err(refused(self.timed_out(&what, "nothing was changed").with_hint(hint)));
        }
        // A job that was awaited stays held, or jobs that take turns could keep the deploy waiting for ever.
        self.memory.awaited_schedules.insert(job.clone());
        look.lease.held_schedules.clone_from(&self.memory.awaited_schedules);
        let activity = format!("waiting for the scheduled job {job}");
        self.warn(format!("{activity}, because its locks could block the job {own_job}; {hint}"));
        Err(self.wait_for(activity))
    }

    /// Returns the name of the first job that the plan runs and waits for.
    fn awaited_job(&self) -> Option<String> {
        self.steps.iter().find(|step| step.runs_job && step.is_awaited).map(|step| step.name.clone())
    }

    /// Has the guard judge all writes of the plan together. The user has confirmed what needs only a confirmation.
    fn pass_guard(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let steps = self.steps.iter().filter(|step| !look.lease.overridden.contains(&step.name));
        let writes = self.guarded_writes(look, steps)?;
        if writes.is_empty() {
            return Ok(());
        }
        self.check_author(look).map_err(refused)?;
        let operations = confirm_plan(look.state, &mut look.lease, &writes, self.author()).map_err(refused)?;
        look.operations.extend(operations);
        Ok(())
    }

    fn write_paths(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let Some(paths) = &self.plan.paths else { return Ok(()) };
        let edit = Edit::Put(paths.to_json());
        let write = RecordWrite { kind: StackData::KIND.to_owned(), key: paths.key(), expect: None, edit };
        self.write_for_author(look, WorkloadWrite::Record(write)).map_err(refused)
    }

    fn write_claim(&mut self, look: &mut Look<'_>, NewClaim { name, node, found }: NewClaim) -> Result<(), Break> {
        let write = WorkloadWrite::ClaimVolume { name: name.clone(), node: node.to_string(), found };
        self.write_for_author(look, write)
            .map_err(|status| refused(Status { message: format!("{name}: {}", status.message), ..status }))
    }

    /// Waits until no job runs whose task or dependencies the steps would stop. The lease keeps these jobs from starting a
    /// retry until their own steps are reached. If the time is up, the running job is left alone.
    fn await_endangered_jobs(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let services = look.services();
        let mut unfinished = BTreeSet::new();
        for job in services.iter().filter(|service| service.spec.mode.is_job()) {
            if matches!(look.summary(job).tasks, Convergence::Converging { .. }) {
                unfinished.insert(job.spec.annotations.name.clone());
            }
        }
        let mut disturbed = BTreeSet::new();
        for step in self.steps.iter().filter(|step| step.writes_service()) {
            let ends_tasks = step.replaces_tasks || matches!(step.write, StepWrite::Remove | StepWrite::Stop);
            if ends_tasks || unfinished.contains(&step.name) {
                disturbed.insert(step.name.clone());
            }
        }
        let specs: Vec<ServiceSpec> = services.iter().map(|service| service.spec.clone()).collect();
        let jobs: BTreeSet<String> = endangered_jobs(&specs, &disturbed).intersection(&unfinished).cloned().collect();
        self.await_jobs(look, &jobs).map_err(|failure| match failure {
            Some(timeout) => refused(timeout),
            None => Break::Pending,
        })
    }

    /// Holds the one-shot `jobs`, and succeeds once none of their tasks runs. The error is `None` until the time is up.
    pub(super) fn await_jobs(&mut self, look: &mut Look<'_>, jobs: &BTreeSet<String>) -> Result<(), Option<Status>> {
        if !jobs.is_subset(&look.lease.held_jobs) {
            look.lease.held_jobs.extend(jobs.iter().cloned());
            return Err(None);
        }
        let is_running = |job: &&String| {
            look.service(job).is_some_and(|job| look.state.tasks(Selector::Service(job.id)).any(migrations::is_running))
        };
        let Some(job) = jobs.iter().find(is_running) else { return Ok(()) };
        let hint = format!("`skep service logs {job}` prints its output, and `skep stop {job}` ends it");
        if self.is_overdue(look) {
            let what = format!("the job {job} is still running");
            return Err(Some(self.timed_out(&what, "it may be a migration, and was left alone").with_hint(hint)));
        }
        self.warn(format!("waiting for the job {job}, which may be a migration; {hint}"));
        self.rollout.waiting.activity = format!("waiting for the job {job}");
        Err(None)
    }

    /// Notes the sites and services as they are before the first write of the phase.
    fn note_baseline(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        if self.plan.scrutiny == Scrutiny::None || self.plan.is_restart {
            return Ok(());
        }
        let history = look.history();
        if look.lease.purpose == Purpose::Deploy {
            self.find_untouched(look, &history);
        }
        let attempt = &self.progress.attempt;
        let never_worked: BTreeSet<String> = attempt.never_worked.keys().cloned().collect();
        let written = self.steps.iter().filter(|step| step.writes_service()).map(|step| &step.name);
        let changed: BTreeSet<String> =
            written.chain(&never_worked).filter(|name| !attempt.left_alone.contains(*name)).cloned().collect();

        let mut comparison = Comparison::new(self.phase(), Default::default(), changed);
        if !comparison.changed.is_empty() {
            let began_ms = self.ask_for_visits(look)?;
            let facts = self.site_facts(look, true);
            let has_fresh_visits = facts.visited().all(|(_, visit)| visit.is_fresh);
            if !has_fresh_visits && look.clock.now_ms() < began_ms + BASELINE_WAIT_MS {
                return Err(Break::Pending);
            }
            comparison.before = verdict::baseline(&facts, &never_worked);
        }
        if self.compares() && !comparison.changed.is_empty() {
            let watched_since = (!Self::is_rollback(look)).then(|| look.state.revision());
            for service in look.services() {
                comparison.note_service(&look.facts_of(service, &Goal::Tasks, Criterion::Up), watched_since);
            }
            // A deploy with `--no-rollback` accepts the refusals that an earlier deploy has left.
            if self.progress.undo_to.is_some() || Self::is_rollback(look) {
                comparison.note_broken_sites(&history.expected_sites);
            }
        }
        comparison.before.sites_to_restore =
            std::mem::take(&mut self.progress.attempt.comparison.before.sites_to_restore);

        if self.compares() && look.lease.purpose == Purpose::Deploy {
            let stopped = look.services().into_iter().map(|service| &service.spec.annotations);
            self.progress.stopped = stopped.filter(|it| STOPPED.of(&it.labels)).map(|it| it.name.clone()).collect();
            let work = Handover { undo_to: self.progress.undo_to, ..Handover::default() };
            look.lease.handover = Some(StoredHandover { work, author: self.author(), is_superseded: false });
        }
        if let Some(handover) = &mut look.lease.handover {
            handover.work.baseline.clone_from(&comparison.before);
        }
        self.progress.attempt.comparison = comparison;
        Ok(())
    }

    /// Divides the services that a deploy does not change by whether their specs have ever worked.
    ///
    /// One whose spec has never worked counts as changed. Otherwise a failed deploy would succeed when it is repeated.
    fn find_untouched(&mut self, look: &Look<'_>, history: &StackHistory) {
        // After `--detach`, nobody has checked that the tasks ran.
        let have_worked = unchanged_since(history, |it| it.is_good() && it.outcome != DeployOutcome::Detached);
        let changes_any_service = self.steps.iter().any(|step| step.writes_service() && !step.only_restarts());
        let is_left_alone = |step: &PlanStep, service: &Service| {
            // Every deploy restarts a service that the swarm has stopped retrying. That is no change of the service,
            // and its next failure must not fail the changes to other services.
            let is_retry = || step.only_restarts() && !service.spec.mode.is_job() && changes_any_service;
            !step.writes_service() || (is_retry() && matches!(look.summary(service).tasks, Convergence::Failed { .. }))
        };

        let attempt = &mut self.progress.attempt;
        attempt.left_alone.clear();
        attempt.never_worked.clear();
        for step in self.steps.iter().filter(|step| step.kind == Kind::Service) {
            let Some(service) = look.service(&step.name) else { continue };
            if have_worked.contains(&step.name) {
                if is_left_alone(step, service) {
                    attempt.left_alone.insert(step.name.clone());
                }
            } else if !step.writes_service() {
                attempt.never_worked.insert(step.name.clone(), look.state.revision());
            }
        }
    }
}

/// Returns the names of the services whose present spec was part of the last revision that `counts`.
pub(super) fn unchanged_since(history: &StackHistory, counts: impl Fn(&StackRevision) -> bool) -> BTreeSet<String> {
    let Some(newest) = history.revisions.last() else { return BTreeSet::new() };
    let last_checked = history.revisions.iter().rfind(|revision| counts(revision));
    let Some(last_checked) = last_checked else { return BTreeSet::new() };

    // A present spec was part of that revision if it first appeared in that revision or before.
    let present_specs = history.specs_of(newest.number);
    let checked_specs = present_specs.filter(|spec| spec.first <= last_checked.number);
    checked_specs.map(|spec| spec.service.clone()).collect()
}

/// Returns whether a run of a scheduled job is under way. A task that no node can take may wait for days, and so does
/// not count.
fn is_in_run(look: &Look<'_>, job: &Service) -> bool {
    let tasks: Vec<&Task> = look.state.tasks(Selector::Service(job.id)).collect();
    // A task that has been told to stop may still hold its locks.
    let is_at_work = |task: &&Task| {
        let has_started = (TaskState::Starting..=TaskState::Running).contains(&task.status.state);
        let has_node = task.node_id.and_then(|node| look.state.node(node)).is_some_and(|node| !node.is_silent());
        !task.is_one_off() && (migrations::is_running(task) || (has_started && has_node))
    };
    if tasks.iter().any(is_at_work) {
        return true;
    }
    let Some(status) = job.job_status.filter(|status| status.last_execution.is_some()) else { return false };
    let mut of_run = tasks.iter().filter(|task| task.job_iteration == Some(status.iteration)).peekable();
    let is_about_to_start = of_run.peek().is_none()
        || of_run.any(|task| {
            let is_released = task.is_wanted() && task.desired_state > TaskState::Ready;
            is_released && task.status.state < TaskState::Assigned && task.status.error.is_empty()
        });
    is_about_to_start && matches!(look.summary(job).tasks, Convergence::Converging { .. })
}

fn refused(status: Status) -> Break {
    Break::Refused(status.into())
}

const EXPLANATION_DELAY_MS: u64 = 10_000;
/// The longest wait for the visits before a phase. After it, the last results of the entry nodes count.
pub(super) const BASELINE_WAIT_MS: u64 = 3000;
