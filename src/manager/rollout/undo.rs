//! Plans the undo of a deploy that has made something worse, and the return to that deploy if the undo breaks a site.
//!
//! The undo gives up where `skep rollback` would ask, because a rollback restores no data. Stopping a task during a data
//! migration is such a step: the old code would start on half-migrated data.

use std::collections::{BTreeMap, BTreeSet};

use super::run::{Attempt, Break, Run, Setback, Stage};
use super::waits::Memory;
use super::writes::put;
use super::{Act, Look};
use crate::diagnosis::readiness;
use crate::revisions::rollback::{RollbackPlan, SwarmSnapshot};
use crate::revisions::{self, rollback_steps};
use crate::verdict::procedure::Phase;
use crate::{guard, records};
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::harm::{ServiceWrite, outline};
use skep_base::types::workload::readiness::Delay;
use skep_base::types::workload::revision::{DeployStep, LeaseAction, RevisionSpec, StackHistory};
use skep_base::types::workload::rollout::{Entry, Notice, PlanStep, StepWrite, Trouble};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Status};

impl Run {
    /// Carries out the step `Undo` of the procedure.
    pub(super) fn begin_undo(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let stack = look.lease.stack.clone();
        let to = self.progress.undo_to.ok_or_else(|| stopped("no earlier revision has run".to_owned(), ""))?;
        let by_hand = format!("`skep stack rollback --to {to} {stack}` asks and rolls back");
        self.warn_of_stop();

        let present = self.snapshot(look, &look.services(), Phase::Undo);
        let history = look.history();
        let plan = plan(look, &history, to, None, &present).map_err(|status| stopped(status.message, ""))?;
        let mut steps = rollback_steps::of(&plan, &present, to).map_err(|status| stopped(status.message, ""))?;
        if !steps.iter().any(PlanStep::writes_service) {
            return Err(stopped(format!("this deploy has not changed revision {to}"), &how_to_inspect(&stack)));
        }
        if !plan.risks.is_empty() {
            return Err(stopped(format!("in revision {to}, {}", plan.risks.join(", and ")), &by_hand));
        }
        self.check_rights(look, &plan)?;
        // The deploy's `--yes` does not count here, because its user has meant to add the protection.
        if let Some(exposure) = guard::exposures(look.state, &guarded_writes(&plan, &steps)).first() {
            return Err(stopped(format!("in revision {to}, {exposure}"), &by_hand));
        }
        if let Some(task) = self.await_migrating_tasks(look, &steps)? {
            let advice = format!(
                "`skep stack logs {stack}` prints its output, `skep up` waits again (see the label skep.update.deadline), \
                 and {by_hand}"
            );
            return Err(stopped(task.text, &advice));
        }
        for warning in plan.warnings {
            self.warn(warning);
        }

        let failed = &self.progress.attempt;
        let mut attempt = Attempt::default();
        attempt.comparison.before.sites_to_restore = failed.comparison.before.working.keys().cloned().collect();
        // A service that has failed after a job may go on failing on the migrated data. The undo must not pass for a
        // success then, also if it does not change that service.
        if self.progress.completed_job.is_some() {
            let failed_services: BTreeSet<&str> =
                self.progress.troubles.iter().filter_map(Trouble::failed_service).collect();
            for step in steps.iter_mut().filter(|step| failed_services.contains(step.name.as_str())) {
                if !failed.written.contains_key(&step.name) && !step.is_awaited {
                    step.is_awaited = true;
                    attempt.never_worked.insert(step.name.clone(), look.state.revision());
                }
            }
        }
        self.progress.unreached_from = failed.next_step;
        // The undo restores all that the deploy has written, and leaves the other changes of other people as they are.
        look.lease.overridden.retain(|name| !failed.written.contains_key(name));
        self.begin_rollback(look, to, steps, attempt)
    }

    /// Carries out the step `TakeBack` of the procedure. It also writes what the failed deploy had not reached.
    pub(super) fn begin_take_back(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        if let Some(setback) = self.progress.setback.take() {
            self.warn(format!("{}; the rollback is taken back", setback.why));
        }
        let history = look.history();
        let to = history.current().ok_or_else(|| stopped("the revision of the deploy was not kept".to_owned(), ""))?;
        let present = self.snapshot(look, &look.services(), Phase::TakeBack);
        let planned = plan(look, &history, to, None, &present).and_then(|plan| rollback_steps::of(&plan, &present, to));
        let mut steps = planned.map_err(|status| stopped(status.message, ""))?;

        let unreached = if look.lease.is_abandoned { &[] } else { &self.plan.steps[self.progress.unreached_from..] };
        for step in unreached {
            // A rollback runs no job. If it wrote one that has never run, the next deploy could take it for done.
            let is_awaited_job = step.is_awaited && self.plan.spec_of(step).is_some_and(|spec| spec.mode.is_job());
            if step.writes_service() && !is_awaited_job {
                steps.retain(|planned| planned.name != step.name);
                steps.push(step.clone());
            }
        }
        if let Some(handover) = &mut look.lease.handover {
            handover.work.is_taking_back = true;
            handover.work.undo_to = None;
        }
        self.begin_rollback(look, to, steps, Attempt::default())
    }

    /// Turns the lease into that of a rollback to revision `to`, which gets a time limit of its own.
    fn begin_rollback(
        &mut self,
        look: &mut Look<'_>,
        to: u64,
        steps: Vec<PlanStep>,
        attempt: Attempt,
    ) -> Result<(), Break> {
        let operations = revisions::begin_rollback(look.state, &mut look.lease, to, look.clock.wall_ms());
        look.operations.extend(operations.map_err(|status| stopped(status.message, ""))?);
        look.note_lease_action(LeaseAction::RollBack(to));

        self.steps = steps.as_slice().into();
        self.rollout.journal.push(Entry::RollsBack { to, steps });
        self.progress.attempt = attempt;
        self.progress.stage = Stage::Jobs;
        self.memory = Memory::default();
        self.restart_time_limit(look);
        Ok(())
    }

    /// Returns the spec that the present rollback gives to the service `name`.
    ///
    /// It is made only now, because it depends on the present service. For example, it keeps a stop.
    pub(super) fn restored_spec(&self, look: &Look<'_>, name: &str) -> Result<ServiceSpec, Break> {
        let to = look.lease.purpose.restores().unwrap_or_default();
        let present = self.snapshot(look, look.service(name).as_slice(), self.phase());
        let restored =
            plan(look, &look.history(), to, Some(name), &present).map(|mut plan| plan.restores.remove(0).spec);
        restored.map_err(|status| Break::Refused(status.into()))
    }

    /// Returns what the plan of the rollback in `phase` needs to know about the `services`.
    fn snapshot(&self, look: &Look<'_>, services: &[&Service], phase: Phase) -> SwarmSnapshot {
        // An undo returns to what ran, so it stops again what the deploy has started. Taking it back starts that again.
        let mut stops = BTreeMap::new();
        for name in self.progress.stopped.iter().filter(|name| !look.lease.overridden.contains(*name)) {
            let was_written = |step: &PlanStep| step.name == *name && step.writes_service();
            if phase == Phase::Undo || self.plan.steps[..self.progress.unreached_from].iter().any(was_written) {
                stops.insert(name.clone(), phase == Phase::Undo);
            }
        }
        SwarmSnapshot { unneeded_volumes: self.plan.new_volumes.clone(), stops, ..look.snapshot(services) }
    }

    /// Refuses an undo that its author could carry out only in part.
    fn check_rights(&self, look: &Look<'_>, plan: &RollbackPlan<'_>) -> Result<(), Break> {
        let mut writes = Vec::new();
        for restore in plan.restores.iter().filter(|restore| restore.is_write()) {
            writes.push((restore.name(), put(restore.deployed.map(|summary| &summary.service), restore.spec.clone())));
        }
        for service in plan.removed_first.iter().chain(&plan.removed_last) {
            let removal = WorkloadWrite::RemoveService { service: service.id.to_string(), if_version: None };
            writes.push((&service.spec.annotations.name, removal));
        }
        for (name, write) in writes {
            let is_denial = |status: &Status| status.code == Code::PermissionDenied;
            if let Some(status) =
                self.check_author(look).err().or_else(|| self.operations_of(look, write).err().filter(is_denial))
            {
                return Err(stopped(format!("{} may not restore {name}", look.lease.author), &status.message));
            }
        }
        Ok(())
    }

    /// Waits until the tasks that the `steps` would stop, and that may be migrating their data, are ready or have ended.
    /// Returns a task that is still starting after its own deadline or that of the deploy.
    fn await_migrating_tasks(&mut self, look: &mut Look<'_>, steps: &[PlanStep]) -> Result<Option<Delay>, Break> {
        let mut delays = Vec::new();
        for step in steps.iter().filter(|step| step.replaces_tasks || step.write == StepWrite::Remove) {
            if let Some(service) = look.service(&step.name) {
                delays.extend(readiness::of(look.clock.wall_ms(), look.state, service).migrating);
            }
        }
        // A service in a crash loop always has a new task that is starting, so waiting for later tasks too would never end.
        let awaited =
            self.memory.migrating_tasks.get_or_insert_with(|| delays.iter().map(|delay| delay.task).collect());
        let Some(delay) = delays.into_iter().find(|delay| awaited.contains(&delay.task)) else { return Ok(None) };
        if delay.is_overdue || self.is_overdue(look) {
            return Ok(Some(delay));
        }
        let activity = format!("the deploy has failed, and its rollback waits: {}", delay.text);
        if !std::mem::replace(&mut self.memory.has_explained, true) {
            self.tell(Notice::Note(activity.clone()));
        }
        Err(self.wait_for(activity))
    }

    /// Warns of a step that is left unwritten. Call it once it is certain that the attempt does not go on.
    pub(super) fn warn_of_stop(&mut self) {
        if let Some(warning) = self.progress.attempt.stop.take() {
            self.warn(warning);
        }
    }
}

impl Look<'_> {
    /// Has the audit log note a step of the lease, as if the plan's author had sent it.
    pub(super) fn note_lease_action(&mut self, action: LeaseAction) {
        let step = serde_json::json!(DeployStep::new(0, action)).to_string();
        self.acts.push((Act::Workload(WorkloadWrite::Deploy { stack: self.lease.stack.clone(), step }), None));
    }
}

/// Plans the return to revision `to`, for the whole stack or `only` for one of its services.
fn plan<'a>(
    look: &Look<'_>,
    history: &StackHistory,
    to: u64,
    only: Option<&str>,
    present: &'a SwarmSnapshot,
) -> Result<RollbackPlan<'a>, Status> {
    let kept = history.specs_of(to).filter(|kept| only.is_none_or(|name| kept.service == name));
    let keys = kept.map(|kept| RevisionSpec::key_of(&history.stack, &kept.service, kept.first));
    let specs: Option<Vec<RevisionSpec>> = keys.map(|key| records::get(look.state, &key)).collect();
    let specs = specs.filter(|specs| !specs.is_empty());
    let lost = || revisions::rollback::unusable(format!("the specs of revision {to} were too large to keep"));
    RollbackPlan::new(history, to, specs.ok_or_else(lost)?, present)
}

/// Returns the writes of a rollback for the guard, in their order.
fn guarded_writes(plan: &RollbackPlan<'_>, steps: &[PlanStep]) -> Vec<ServiceWrite> {
    let mut writes = Vec::new();
    for step in steps.iter().filter(|step| step.writes_service()) {
        writes.push(match plan.restores.iter().find(|restore| restore.name() == step.name) {
            Some(restore) => ServiceWrite::Restore(outline(&restore.spec)),
            None => ServiceWrite::Remove(step.name.clone()),
        });
    }
    writes
}

/// Gives the undo up. `obstacle` is for everybody, and `advice` only for the command's user.
fn stopped(obstacle: String, advice: &str) -> Break {
    let why = if advice.is_empty() { obstacle.clone() } else { format!("{obstacle}; {advice}") };
    Break::Stopped(Setback { why, finding: obstacle, needs_deploy: false })
}

pub(super) fn how_to_inspect(stack: &str) -> String {
    format!("`skep stack ps {stack}` lists the tasks, and `skep stack logs {stack}` prints their output")
}
