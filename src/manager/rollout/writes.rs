//! Writes the steps of a phase in order, each once its dependencies are met, and with the author's present rights.

use super::prepare::unchanged_since;
use super::run::{Break, Run};
use super::{Act, Look};
use crate::control::workload::operations_for;
use crate::control::{object_id, removal_for};
use crate::users::authentication;
use crate::verdict::procedure::Phase;
use crate::{guard, records};
use skep_base::types::access::Principal;
use skep_base::types::api::Write;
use skep_base::types::labels::{ASKS_FOR_ROLLBACK, STOPPED};
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::Convergence;
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::harm::{ServiceWrite, outline};
use skep_base::types::workload::revision::DeployOutcome;
use skep_base::types::workload::rollout::{Entry, PlanStep, StepWrite, Trouble};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, Operation, Status};

impl Run {
    /// Carries out the step `Write` of the procedure.
    pub(super) fn write(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let result = self.write_steps(look);
        if !matches!(result, Err(Break::Pending)) {
            self.rollout.journal.push(Entry::Applied);
        }
        result
    }

    fn write_steps(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let is_own_plan = self.phase() == Phase::Deploy;
        let goes_on_after_failure = is_own_plan && !self.progress.troubles.is_empty() && !self.plan.is_restart;
        if goes_on_after_failure && !self.memory.has_resumed {
            self.resume_after_failure(look);
        }
        if is_own_plan && look.lease.is_abandoned {
            return Ok(());
        }

        let steps = self.steps.clone();
        while let Some(step) = steps.get(self.progress.attempt.next_step) {
            // A restart that has failed starts the remaining services without waiting, so that none stays stopped.
            let is_hurried = self.plan.is_restart && !self.progress.troubles.is_empty();
            let result = if is_hurried { Ok(()) } else { self.await_dependencies(look, step) };
            match result.and_then(|()| self.write_step(look, step)) {
                Err(Break::Worsened(trouble)) if self.plan.is_restart => self.note_trouble(trouble),
                Err(Break::Refused(trouble)) if self.plan.is_restart && !self.progress.attempt.written.is_empty() => {
                    self.note_trouble(trouble);
                    self.progress.attempt.next_step += 1;
                }
                result => result?,
            }
            self.has_progressed = true;
            if !look.operations.is_empty() {
                return Err(Break::Pending);
            }
        }
        Ok(())
    }

    /// Lets a failed deploy go on, which the procedure has chosen to keep.
    fn resume_after_failure(&mut self, look: &mut Look<'_>) {
        self.memory.has_resumed = true;
        self.progress.attempt.stop = None;
        // The jobs that were held only for that choice may retry again.
        let unwritten = &self.steps[self.progress.attempt.next_step..];
        let is_halted = look.lease.is_abandoned;
        look.lease.held_jobs.retain(|job| !is_halted && unwritten.iter().any(|step| step.name == *job));
        // The failure may have used up the time, which would then fail each remaining service.
        if unwritten.iter().any(PlanStep::writes_service) {
            self.restart_time_limit(look);
        }
    }

    /// Makes the write of `step`, which is the next one, and notes that it is done.
    fn write_step(&mut self, look: &mut Look<'_>, step: &PlanStep) -> Result<(), Break> {
        let index = self.progress.attempt.next_step;
        let mut is_shown = true;
        let mut id = None;
        let former_count = look.operations.len();
        if step.kind != Kind::Service {
            is_shown = step.write != StepWrite::Remove || self.remove_data(look, step);
        } else if self.is_overridden(look, step) {
            is_shown = false;
            self.check_skip(look)?;
            self.skip(look, step);
        } else if let Some(write) = self.write_of(look, step)? {
            let verb = verb_of(step, &write);
            if matches!(write, WorkloadWrite::CreateService(_)) {
                id = Some(object_id(look.change, Kind::Service));
            }
            let may_migrate = self.may_migrate(look, step);
            self.write_for_author(look, write).map_err(|status| {
                Break::Refused(Trouble::Error { attempted: format!("cannot {verb} service {}", step.name), status })
            })?;

            let attempt = &mut self.progress.attempt;
            attempt.written.insert(step.name.clone(), look.state.revision());
            attempt.last_written = Some(step.name.clone());
            if may_migrate {
                attempt.migrations.insert(step.name.clone());
            }
            if step.runs_job {
                look.lease.held_schedules.remove(&step.name);
            }
        }
        if step.kind == Kind::Service {
            look.lease.held_jobs.remove(&step.name);
        }
        if is_shown {
            self.rollout.journal.push(Entry::Step { index, id, has_written: look.operations.len() > former_count });
        }
        self.progress.attempt.next_step += 1;
        Ok(())
    }

    /// Returns whether the step must leave its service to somebody who has written it meanwhile.
    fn is_overridden(&self, look: &Look<'_>, step: &PlanStep) -> bool {
        // An undo keeps a stop as it is. To skip the service would leave the failed spec for the next `skep start`.
        let keeps_stop = step.write == StepWrite::Restore && look.is_stopped(&step.name);
        step.write != StepWrite::None && look.lease.overridden.contains(&step.name) && !keeps_stop
    }

    /// Fails if the later steps are harmless only after the next one, which is to be skipped. For example, that one may
    /// remove a service whose volume a later one takes. The guard has accepted the plan only as a whole.
    fn check_skip(&self, look: &Look<'_>) -> Result<(), Break> {
        let remaining = &self.steps[self.progress.attempt.next_step..];
        let accepted = guard::harms(look.state, &self.guarded_writes(look, remaining)?);
        let harms = guard::harms(look.state, &self.guarded_writes(look, &remaining[1..])?);
        let Some(harm) = harms.iter().find(|harm| !accepted.contains(harm)) else { return Ok(()) };
        let why = format!("somebody has changed {} meanwhile, and if it stays as it is, {harm}", remaining[0].name);
        Err(Break::Refused(Status::new(Code::Aborted, why).with_hint("run the command again").into()))
    }

    /// Returns the writes of those `steps` that concern the guard.
    pub(super) fn guarded_writes<'a>(
        &self,
        look: &Look<'_>,
        steps: impl IntoIterator<Item = &'a PlanStep>,
    ) -> Result<Vec<ServiceWrite>, Break> {
        let put = if Self::is_rollback(look) { ServiceWrite::Restore } else { ServiceWrite::Put };
        let mut writes = Vec::new();
        for step in steps.into_iter().filter(|step| step.kind == Kind::Service) {
            let former = look.service(&step.name).map(|service| &service.spec);
            let restored =
                (step.write == StepWrite::Restore).then(|| self.restored_spec(look, &step.name)).transpose()?;
            let new = restored.as_ref().or(self.plan.spec_of(step));
            if !former.into_iter().chain(new).any(guard::concerns) {
                continue;
            }
            if let Some(spec) = new {
                writes.push(put(outline(spec)));
            } else if step.write == StepWrite::Remove {
                writes.push(ServiceWrite::Remove(step.name.clone()));
            }
        }
        if !writes.is_empty() {
            writes.splice(..0, self.plan.circumstances.iter().cloned());
        }
        Ok(writes)
    }

    fn skip(&mut self, look: &Look<'_>, step: &PlanStep) {
        let name = &step.name;
        self.progress.attempt.skipped.insert(name.clone());
        if !self.plan.is_restart && !look.is_stopped(name) {
            self.progress.attempt.left_out.get_or_insert_with(|| name.clone());
        }
        self.warn(if self.plan.is_restart {
            format!("somebody has stopped {name} meanwhile, so it stays stopped; `skep start {name}` starts it")
        } else {
            format!("somebody has changed or stopped {name} meanwhile, so it stays as it is; the next deploy writes it")
        });
    }

    /// Returns the write of a service's step, or `None` if nothing is left to write.
    pub(super) fn write_of(&mut self, look: &mut Look<'_>, step: &PlanStep) -> Result<Option<WorkloadWrite>, Break> {
        let present = look.service(&step.name);
        let spec = match (step.write, present) {
            (StepWrite::Put(_), _) => self.plan.spec_of(step).cloned(),
            (StepWrite::Restore, _) => Some(self.restored_spec(look, &step.name)?),
            (StepWrite::Stop, Some(service)) => switched(service, true),
            (StepWrite::Start, Some(service)) => switched(service, false),
            (StepWrite::Remove, Some(service)) => {
                self.await_reader(look, &step.name)?;
                return Ok(Some(WorkloadWrite::RemoveService { service: service.id.to_string(), if_version: None }));
            }
            (StepWrite::None, _) | (_, None) => None,
        };
        Ok(spec.map(|spec| put(present, spec)))
    }

    /// Gives the command a moment to read the output of a failed task, which goes with its service.
    fn await_reader(&mut self, look: &mut Look<'_>, service: &str) -> Result<(), Break> {
        let has_output = self.progress.troubles.iter().any(|trouble| match trouble {
            Trouble::Service(fault) => fault.service == service && fault.task.is_some(),
            _ => false,
        });
        let until_ms = self.memory.rollback_began_ms.get_or_insert(look.clock.now_ms()).saturating_add(READER_WAIT_MS);
        if has_output && !look.lease.has_read_output && !look.lease.is_abandoned && look.clock.now_ms() < until_ms {
            look.look_again_at(until_ms);
            return Err(Break::Pending);
        }
        Ok(())
    }

    /// Removes an old version of a secret or config, and returns whether it has. One that is still in use stays.
    fn remove_data(&self, look: &mut Look<'_>, step: &PlanStep) -> bool {
        let Some(id) = step.id else { return false };
        let removal = self.check_author(look).and_then(|()| removal_for(look.state, step.kind, id, self.author()));
        let Ok(operations) = removal else { return false };
        look.operations.extend(operations);
        look.acts.push((Act::Plain(Write::Remove { kind: step.kind, object: id.to_string(), if_version: None }), None));
        true
    }

    /// Returns whether the job of `step` may migrate the data, so that the former code may not fit it afterwards.
    ///
    /// A job that is only repeated does not, unless a restore has undone its work. Neither does one whose user has said so.
    fn may_migrate(&self, look: &Look<'_>, step: &PlanStep) -> bool {
        let Some(spec) = self.plan.spec_of(step).filter(|spec| spec.mode.is_job()) else { return false };
        if ASKS_FOR_ROLLBACK.of(&spec.annotations.labels) == Some(false) {
            return false;
        }
        let Some(old) = look.service(&step.name) else { return true };
        if !step.only_restarts() {
            return true;
        }
        let summary = look.summary(old);
        let has_completed = (summary.completed > 0 && summary.tasks == Convergence::Converged)
            || unchanged_since(&look.history(), |it| it.outcome == DeployOutcome::Succeeded).contains(&step.name);
        let iteration = old.job_status.map(|job| job.iteration);
        let is_undone =
            records::list::<BackupState>(look.state).any(|state| state.undone_jobs.get(&old.id).copied() == iteration);
        !has_completed || is_undone
    }

    /// Adds the operations of `write`, as if the plan's author asked for it now.
    pub(super) fn write_for_author(&self, look: &mut Look<'_>, write: WorkloadWrite) -> Result<(), Status> {
        let result = self.operations_of(look, write.clone());
        look.acts.push((Act::Workload(write), result.as_ref().err().cloned()));
        look.operations.extend(result?);
        Ok(())
    }

    pub(super) fn operations_of(&self, look: &Look<'_>, write: WorkloadWrite) -> Result<Vec<Operation>, Status> {
        self.check_author(look)?;
        operations_for(look.state, write, look.change, self.author(), look.clock.wall_ms())
    }

    /// Fails if the author's key has expired, or if the author has been removed or has another role.
    pub(super) fn check_author(&self, look: &Look<'_>) -> Result<(), Status> {
        match self.author() {
            Principal::User(user) => authentication::check(look.state, &user, look.clock.wall_ms()),
            Principal::Anonymous | Principal::Node { .. } | Principal::Local { .. } => Ok(()),
        }
    }
}

impl Look<'_> {
    fn is_stopped(&self, service: &str) -> bool {
        self.service(service).is_some_and(|service| STOPPED.of(&service.spec.annotations.labels))
    }
}

/// Returns the write that gives a service `spec`. `present` is the service if it exists.
pub(super) fn put(present: Option<&Service>, spec: ServiceSpec) -> WorkloadWrite {
    let spec = Box::new(spec);
    match present {
        Some(service) => WorkloadWrite::UpdateService { service: service.id.to_string(), spec, if_version: None },
        None => WorkloadWrite::CreateService(spec),
    }
}

/// Returns the spec that stops or starts `service`, or `None` if it is in that state already.
fn switched(service: &Service, is_stopped: bool) -> Option<ServiceSpec> {
    if STOPPED.of(&service.spec.annotations.labels) == is_stopped {
        return None;
    }
    let mut spec = service.spec.clone();
    if is_stopped {
        spec.annotations.labels.insert(STOPPED.key.to_owned(), true.to_string());
    } else {
        spec.annotations.labels.remove(STOPPED.key);
    }
    Some(spec)
}

const fn verb_of(step: &PlanStep, write: &WorkloadWrite) -> &'static str {
    match (step.write, write) {
        (StepWrite::Stop, _) => "stop",
        (StepWrite::Start, _) => "start",
        (StepWrite::Remove, _) => "remove",
        (_, WorkloadWrite::CreateService(_)) => "create",
        _ => "update",
    }
}

const READER_WAIT_MS: u64 = 3000;
