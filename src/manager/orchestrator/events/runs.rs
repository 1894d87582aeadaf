//! How the runs of jobs end.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{Report, describe, of_service, of_task};
use super::tasks::Failure;
use crate::controller::Clock;
use crate::orchestrator::jobs::{self, Phase};
use crate::orchestrator::restart::Exhausted;
use crate::orchestrator::view::{Slot, View};
use skep_base::types::ObjectId;
use skep_base::types::duration::short_duration;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Service, Task, TaskState};
use skep_consensus::store::State;

#[derive(Default)]
pub(super) struct Runs {
    /// The iteration in which each job has last failed.
    failed: BTreeMap<ObjectId, Option<u64>>,
    /// Jobs, and one of their tasks that has ended or was given up; without a task all slots need a look.
    dirty: BTreeSet<(ObjectId, Option<ObjectId>)>,
    /// For each job: an iteration, and how many of its tasks complete before all slots are worth a look. `None` once it has
    /// completed. So a run costs a few such looks, however many tasks it has.
    missing: BTreeMap<ObjectId, (u64, Option<u64>)>,
    may_be_complete: BTreeSet<ObjectId>,
}

impl Runs {
    pub fn rebuild(&mut self, state: &State) {
        self.failed.retain(|id, _| state.service(*id).is_some());
        self.missing.retain(|id, _| state.service(*id).is_some());
        self.may_be_complete.extend(self.missing.keys());
        self.dirty.extend(state.services().filter(|it| it.spec.mode.is_job()).map(|job| (job.id, None)));
    }

    pub fn removed(&mut self, job: ObjectId) {
        self.failed.remove(&job);
        self.missing.remove(&job);
    }

    pub fn task_changed(&mut self, old: Option<&Task>, new: &Task) {
        let Some((iteration, job)) = new.job_iteration.zip(new.service_id) else { return };
        if new.status.state > TaskState::Complete || !new.is_wanted() {
            self.dirty.insert((job, Some(new.id)));
        }
        if new.status.state == TaskState::Complete && old.is_some_and(|old| old.status.state != TaskState::Complete) {
            let run = self.missing.entry(job).or_insert((iteration, Some(1)));
            if run.0 < iteration {
                *run = (iteration, Some(1));
            }
            if let Some(missing) = &mut run.1 {
                *missing = missing.saturating_sub(1);
                self.may_be_complete.extend((*missing == 0).then_some(job));
            }
        }
    }

    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || !self.may_be_complete.is_empty()
    }

    pub fn reconcile(&mut self, clock: &Clock, state: &State, report: &mut Report) {
        for (job, task) in std::mem::take(&mut self.dirty) {
            if let Some(job) = state.service(job) {
                self.look_for_failure(clock, state, job, task, report);
            }
        }
        for job in std::mem::take(&mut self.may_be_complete).into_iter().filter_map(|job| state.service(job)) {
            self.look_for_completion(clock, state, job, report);
        }
    }

    /// A job with a slot that has no restart left cannot complete, although its other slots may still run.
    fn look_for_failure(
        &mut self,
        clock: &Clock,
        state: &State,
        job: &Service,
        task: Option<ObjectId>,
        report: &mut Report,
    ) {
        let iteration = job.job_status.map(|status| status.iteration);
        if self.failed.get(&job.id) == Some(&iteration) {
            return;
        }
        let view = View::at(clock, state, job);
        let slots: Vec<Slot<'_>> = match task {
            Some(task) => state.task(task).map(|task| view.slot_of(task)).into_iter().collect(),
            None => view.slots().into_values().collect(),
        };
        let failure = slots.iter().find_map(|slot| match jobs::phase(&view, slot) {
            Phase::Failed(entry, why) => Some((entry.task, why)),
            _ => None,
        });
        let Some((task, why)) = failure else { return };
        let without_error = if view.is_unreachable(task) { "was lost with its node" } else { "was stopped" };
        let rule = match why {
            Exhausted::Condition => "its restart condition allows no other",
            Exhausted::Timeout => "it has run for longer than skep.job.timeout allows",
            Exhausted::Attempts(_) => "its restarts are used up",
        };
        self.failed.insert(job.id, iteration);
        let name = &job.spec.annotations.name;
        let error = &task.status.error;
        let line = |ending: &str| format!("job {name} has failed: {} {ending}; {rule}", describe(state, task));
        let has_error = task.status.state.is_terminal() && !error.is_empty();
        report.log(log::Level::Warn, if has_error { line(&format!("failed: {error}")) } else { line(without_error) });
        let text = Failure::of(task).map_or_else(|| line(without_error), |failure| line(&failure.words(task)));
        report.record(Level::Error, Event { outcome: "failed".to_owned(), ..of_task(Kind::Job, state, task, text) });
    }

    fn look_for_completion(&mut self, clock: &Clock, state: &State, job: &Service, report: &mut Report) {
        let is_present = |run: &&mut (u64, Option<u64>)| job.job_status.is_some_and(|it| it.iteration == run.0);
        let Some((_, missing @ Some(_))) = self.missing.get_mut(&job.id).filter(is_present) else { return };
        // A stopped job lacks nothing.
        if STOPPED.of(&job.spec.annotations.labels) {
            return;
        }
        // Half, because a global job needs fewer when it loses nodes.
        *missing = Some(jobs::missing_completions(&View::at(clock, state, job)).div_ceil(2)).filter(|left| *left > 0);
        if missing.is_none() {
            let span = short_duration(clock.now_ms().saturating_sub(clock.last_run_ms(job)));
            let text = format!("job {} has ended after {span}", job.spec.annotations.name);
            let event = of_service(Kind::Job, &job.spec.annotations, text);
            report.record(Level::Info, Event { outcome: "completed".to_owned(), ..event });
        }
    }
}
