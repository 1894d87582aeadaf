//! Tells when each job of a plan will run, and whether the deploy waits for it.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use super::plan::DeployPlan;
use super::step::Operation;
use super::{Condition, ServiceDefinition};
use skep_base::types::object::Service;
use skep_base::types::{Kind, Status, Timestamp};
use skep_manager::orchestrator::schedule::write_starts_run;
use skep_manager::settings::Settings;
use skep_manager::volumes::written::changes_image_on_data;

/// When a job will run as a result of its step in a plan, and whether the deploy waits for it.
#[derive(Clone, Debug, Serialize)]
pub struct JobPlan {
    /// Whether the step starts a run.
    pub runs_now: bool,
    /// The time of the job's next scheduled run, if it has a schedule.
    pub next_run: Option<Timestamp>,
    /// Whether the deploy waits for the job's run, and fails if the run fails.
    pub is_awaited: bool,
    /// `next_run` as text, in the time zone of the schedule.
    #[serde(skip)]
    local_time: Option<String>,
}

impl fmt::Display for JobPlan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.runs_now, &self.local_time) {
            (true, Some(time)) => write!(formatter, "runs now, and next at {time}"),
            (true, None) => formatter.write_str("runs now"),
            (false, Some(time)) => write!(formatter, "runs next at {time}"),
            (false, None) => formatter.write_str("does not run again"),
        }
    }
}

impl DeployPlan {
    /// Returns whether the deploy runs a job that it waits for, or gives a service with data another image.
    pub fn may_migrate_data(&self) -> bool {
        let changes_image = self.steps.iter().any(|step| {
            let (Operation::CreateService(new) | Operation::UpdateService(new)) = &step.operation else { return false };
            changes_image_on_data(&new.spec, self.former_specs.values())
        });
        changes_image || self.awaited_job().is_some()
    }

    /// Returns the name of the first job that the deploy runs and waits for.
    pub fn awaited_job(&self) -> Option<&str> {
        let step =
            self.steps.iter().find(|step| step.job.as_ref().is_some_and(|job| job.runs_now && job.is_awaited))?;
        Some(&step.name)
    }
}

/// Refuses a service that waits for a job to complete, if that job runs only on its schedule. A deploy does not wait
/// for a schedule, so the service would start before the job has run. The specs must have the swarm's defaults.
pub(super) fn check_awaited(services: &[ServiceDefinition]) -> Result<(), Status> {
    for job in services {
        if !Settings::of(&job.spec).defers_first_run() {
            continue;
        }
        let name = &job.spec.annotations.name;
        let waiting_service = services.iter().find(|service| service.after.get(name) == Some(&Condition::Completed));
        if let Some(service) = waiting_service {
            let error = service.location.error(format!("it waits for {name}, which does not run at the deploy"));
            return Err(error.with_hint(
                "add `skep.schedule.run-at-creation: \"true\"` to the job's deploy.labels, or remove the dependency",
            ));
        }
    }
    Ok(())
}

/// Sets [`JobPlan`] in each step whose service is a job. `services` has the services that exist before the deploy.
pub(super) fn describe(plan: &mut DeployPlan, services: &[Service], now_ms: u64) {
    let prerequisites = names_awaited_until_completed(plan);
    for step in plan.steps.iter_mut().filter(|step| step.kind == Kind::Service) {
        let old = services.iter().find(|service| Some(service.id) == step.id);
        let (spec, runs_now) = match (&step.operation, old) {
            (Operation::CreateService(new), _) => (&new.spec, !Settings::of(&new.spec).defers_first_run()),
            (Operation::UpdateService(new), Some(old)) => (&new.spec, write_starts_run(old, &new.spec)),
            (Operation::Keep, Some(old)) => (&old.spec, false),
            _ => continue,
        };
        if !spec.mode.is_job() {
            continue;
        }

        // The deploy waits for every ordinary job. It waits for a scheduled job only if another step needs this run.
        let is_ordinary_job = !spec.runs_only_on_schedule();
        let is_run_needed = runs_now && prerequisites.contains(&step.name);
        let settings = Settings::of(spec);
        step.job = Some(JobPlan {
            runs_now,
            next_run: settings.next_run_ms(now_ms).map(Timestamp),
            is_awaited: is_ordinary_job || is_run_needed,
            local_time: settings.describe_next_run(now_ms),
        });
    }
}

/// Returns the names of the jobs whose completion some step of `plan` waits for.
fn names_awaited_until_completed(plan: &DeployPlan) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (name, condition) in plan.steps.iter().flat_map(|step| &step.after) {
        if *condition == Condition::Completed {
            names.insert(name.clone());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::plan::Existing;
    use crate::stack::tests::compose_stack;
    use crate::stack::{Step, Warnings};
    use skep_base::types::ObjectId;

    const SCHEDULED: &str = "deploy: {mode: replicated-job, labels: {skep.schedule: '0 6 1 * *'}}";

    /// Returns the step of the service `job`, in a swarm that has what the step `earlier` has created.
    fn plan_job(services: &str, earlier: Option<&Step>) -> Step {
        let mut existing = Existing::default();
        if let Some(spec) = earlier.and_then(Step::created) {
            existing.services.push(Service { id: ObjectId(1), spec: spec.clone(), ..Service::default() });
        }
        let stack = compose_stack(&format!("services: {{{services}}}"));
        let mut plan = DeployPlan::new(&stack, &existing, false, &mut Warnings::default()).expect("the file is valid");
        describe(&mut plan, &existing.services, 0);
        plan.steps.into_iter().find(|step| step.name == "s_job").expect("the file has the job")
    }

    #[track_caller]
    fn check(step: &Step, text: &str, is_awaited: bool) {
        let job = step.job.as_ref().expect("it is a job");
        assert_eq!(job.to_string(), text);
        assert_eq!(job.is_awaited, is_awaited);
    }

    #[test]
    fn a_deploy_names_the_time_of_a_scheduled_job_and_does_not_wait_for_it() {
        let created = plan_job(&format!("job: {{image: a, {SCHEDULED}}}"), None);
        check(&created, "runs now, and next at 1970-01-01 06:00 UTC", false);
        let updated = plan_job(&format!("job: {{image: b, {SCHEDULED}}}"), Some(&created));
        check(&updated, "runs next at 1970-01-01 06:00 UTC", false);
        assert!(!updated.replaces_tasks);
    }

    #[test]
    fn only_a_one_shot_job_or_another_image_on_data_may_migrate_it() {
        let plan = |services: &str, existing: &Existing| {
            let stack = compose_stack(&format!("volumes: {{data: {{}}}}\nservices: {{{services}}}"));
            let mut plan = DeployPlan::new(&stack, existing, false, &mut Warnings::default()).unwrap();
            describe(&mut plan, &existing.services, 0);
            plan
        };
        let mut existing = Existing::default();
        let first = plan("db: {image: a, volumes: ['data:/d']}, web: {image: a}", &existing);
        for (spec, id) in first.steps.iter().filter_map(Step::created).zip(1..) {
            existing.services.push(Service { id: ObjectId(id), spec: spec.clone(), ..Service::default() });
        }
        for (services, expected) in [
            ("db: {image: b, volumes: ['data:/d']}", true),
            ("renamed: {image: b, volumes: ['data:/d']}", true),
            ("job: {image: a, deploy: {mode: replicated-job}}", true),
            ("db: {image: a, command: other, volumes: ['data:/d']}, web: {image: b}", false),
            (&format!("job: {{image: a, {SCHEDULED}}}"), false),
        ] {
            assert_eq!(plan(services, &existing).may_migrate_data(), expected, "{services}");
        }
    }

    #[test]
    fn a_deploy_waits_for_a_run_that_another_service_needs() {
        let web = "web: {image: a, depends_on: {job: {condition: service_completed_successfully}}}";
        let scheduled = plan_job(&format!("job: {{image: a, {SCHEDULED}}}, {web}"), None);
        check(&scheduled, "runs now, and next at 1970-01-01 06:00 UTC", true);
        let migration = plan_job(&format!("job: {{image: a}}, {web}"), None);
        check(&plan_job(&format!("job: {{image: b}}, {web}"), Some(&migration)), "runs now", true);
    }
}
