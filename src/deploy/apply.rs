//! Writes the steps of a plan under the stack's lease, and waits for their services. Deploys and rollbacks share this
//! code.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lease::Lease;
use super::migrations;
use super::observer::Observer;
use super::sites::SiteCheck;
use super::untouched::{self, Untouched};
use super::wait::{Goal, Target, WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, repeatable};
use crate::command::escape::clean;
use crate::command::exit::{Exit, Failure};
use crate::command::output::warn;
use crate::stack::{Action, Condition, DeployPlan, Step, Swarm};
use skep_base::sys::order::Order as _;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::handover::Handover;
use skep_base::types::workload::revision::DeployOutcome;
use skep_base::types::{Code, Kind};
use skep_transport::client::Written;

/// Carries out the plan of one deploy or one rollback.
pub struct PlanRun<'a> {
    pub lease: &'a Lease,
    pub observer: &'a mut dyn Observer,
    /// Waits for the services. With `--detach` it is `None`, and nothing is waited for.
    pub waiter: Option<Waiter>,
    /// Whether new tasks must keep running for their monitor period. If so, the first failed task is an error.
    pub stays_up: bool,
    /// In a rollback, the names of the services that need not be waited for. In a deploy, `None`.
    pub settled: Option<BTreeSet<String>>,
    /// What the leader is told, for `skep up` and its rollback. The caller
    /// sets what the plan does not show, and the run adds the sites that work before its first write.
    pub handover: Option<Handover>,
}

/// The error that has stopped a deploy or a rollback.
pub struct RunError {
    pub error: Box<CommandError>,
    /// True if the new specs are at fault: the swarm has rejected them, or their tasks do not run. False for other
    /// errors, such as a lost connection. A deploy is rolled back only if this is true.
    pub blames_specs: bool,
}

impl RunError {
    /// Returns whether the command was refused, for example because a spec is invalid.
    pub fn is_refusal(&self) -> bool {
        matches!(&*self.error, CommandError::Failure(failure) if is_refusal(failure))
    }
}

impl From<Failure> for RunError {
    fn from(failure: Failure) -> Self {
        Self { error: Box::new(failure.into()), blames_specs: false }
    }
}

/// What a `PlanRun` remembers of the steps that it has written so far.
#[derive(Default)]
struct StepsTaken {
    /// The services to wait for, each with its name, in the order of their steps.
    targets: Vec<(String, Target)>,
    /// For each service name, the strongest `depends_on` condition that has already been waited for.
    reached: BTreeMap<String, Condition>,
    has_written_service: bool,
    /// The jobs that may start no retry until their own steps are reached.
    held_jobs: BTreeSet<String>,
}

impl StepsTaken {
    /// Returns whether the service `name` has converged already, while a service that depends on it was waiting.
    fn has_converged(&self, name: &str) -> bool {
        self.reached.get(name).is_some_and(|condition| *condition != Condition::Started)
    }
}

impl<'a> PlanRun<'a> {
    /// Writes the steps in order, each once its dependencies are met. Then waits until the services have converged.
    pub fn carry_out(
        &mut self,
        context: &mut CommandContext,
        plan: &mut DeployPlan,
        untouched: &Untouched,
    ) -> Result<(), RunError> {
        self.observer.planned(context, plan);
        let job_waiter = self.waiter.clone().unwrap_or_else(|| Waiter::new(context, WaitOptions::default()));
        let held_jobs = migrations::await_jobs(context, self.lease, plan, &job_waiter)?;
        let sites = self.begin(context, plan, untouched)?;
        let mut taken = StepsTaken { held_jobs, ..StepsTaken::default() };
        let write_result = self.write_steps(context, plan, untouched, &mut taken);
        // The observer reports the steps that were written, even if a later step has failed.
        self.observer.applied(context)?;
        write_result?;

        self.await_services(context, &taken, untouched)?;
        if let Err(error) = sites.finish(context, self.waiter.as_ref()) {
            return Err(self.blame(context, error));
        }
        self.report_left_alone(context, &taken, untouched);
        Ok(())
    }

    /// Notes the sites as they are before the first write, and tells the leader what the run is about to do.
    fn begin(
        &mut self,
        context: &mut CommandContext,
        plan: &DeployPlan,
        untouched: &Untouched,
    ) -> Result<SiteCheck<'a>, Failure> {
        let Some(waiter) = &self.waiter else { return Ok(SiteCheck::default()) };
        let planned: BTreeSet<_> =
            plan.steps.iter().filter(|step| step.writes_service()).map(|step| step.name.clone()).collect();
        let never_worked: BTreeSet<_> = untouched.never_worked.keys().cloned().collect();
        let changed = planned.union(&never_worked).cloned().collect();
        // `stack deploy` judges only its own services and their logins, as it always has.
        let lease = self.stays_up.then_some(self.lease);
        let mut sites = SiteCheck::begin(context, lease, changed, &never_worked)?;
        let Some(work) = &mut self.handover else { return Ok(sites) };

        // A site that this deploy or an earlier one has broken must work again.
        for (address, status) in &work.baseline.working {
            sites.baseline.working.entry(address.clone()).or_insert(*status);
        }
        work.baseline.clone_from(&sites.baseline);
        work.time_limit_ms = u64::try_from(waiter.time_left().as_millis()).unwrap_or(u64::MAX);
        work.unwritten = planned;
        work.written.clone_from(&untouched.never_worked);
        work.left_alone = untouched.left_alone.keys().cloned().collect();
        self.lease.hand_over(context, work.clone()).map_err(repeatable)?;
        Ok(sites)
    }

    /// Waits for the services after the last step has been written. It skips those that the deploy leaves alone.
    fn await_services(
        &mut self,
        context: &mut CommandContext,
        taken: &StepsTaken,
        untouched: &Untouched,
    ) -> Result<(), RunError> {
        let mut pending = Vec::new();
        for (name, target) in &taken.targets {
            if untouched.left_alone.contains_key(name) {
                continue;
            }
            // With `stays_up`, even a service that has converged must still be watched for its monitor period.
            if self.stays_up || !taken.has_converged(name) {
                pending.push(target.clone());
            }
        }
        // Name an updated service first. A new service may fail only because it needs one whose update has failed.
        pending.order_by_key(|target| if matches!(target.goal, Goal::OwnUpdate(_)) { 0 } else { 1 });
        let monitors = true;
        self.wait(context, &pending, monitors)
    }

    /// Shows the services that the deploy has not changed, and warns of those that lack tasks.
    fn report_left_alone(&mut self, context: &mut CommandContext, taken: &StepsTaken, untouched: &Untouched) {
        for (name, target) in &taken.targets {
            if !untouched.left_alone.contains_key(name) {
                continue;
            }
            // If the service cannot be read, skip the rest of the report. The deploy has succeeded all the same.
            let Ok(summary) = context.client.service(&target.service, false, context.timeout) else { return };
            self.observer.left_alone(&summary);
            untouched::warn_of(context.out.json, &summary);
        }
    }

    /// Returns the outcome that the history records for a run with this result.
    pub fn outcome<T>(&self, result: &Result<T, RunError>) -> DeployOutcome {
        let is_detached = self.waiter.is_none();
        match result {
            Ok(_) if is_detached => DeployOutcome::Detached,
            Ok(_) => DeployOutcome::Succeeded,
            Err(error) if error.blames_specs => DeployOutcome::Failed,
            Err(_) => DeployOutcome::Interrupted,
        }
    }

    /// Writes the steps of `plan` in order, each once its dependencies are met, and stops at the first error. The
    /// services that must be waited for afterwards are added to `taken.targets`.
    fn write_steps(
        &mut self,
        context: &mut CommandContext,
        plan: &mut DeployPlan,
        untouched: &Untouched,
        taken: &mut StepsTaken,
    ) -> Result<(), RunError> {
        for index in 0..plan.steps.len() {
            self.await_dependencies(context, &plan.steps[index], untouched, taken)?;
            let written = match write_step(context, self.lease, plan, index) {
                Ok(written) => written,
                Err(failure) => {
                    // Blaming the specs makes the caller roll back. That is useful only if the swarm has refused this
                    // step, and an earlier step has already changed a service.
                    let blames_specs = is_refusal(&failure) && taken.has_written_service;
                    return Err(RunError { error: Box::new(failure.into()), blames_specs });
                }
            };

            let step = &plan.steps[index];
            if step.kind == Kind::Service && taken.held_jobs.remove(&step.name) {
                self.lease.hold_jobs(context, &taken.held_jobs).map_err(repeatable)?;
            }
            self.note_step(step, written, untouched, taken);
            self.observer.step(context, step)?;
        }
        Ok(())
    }

    /// Notes in `taken` that `step` has been carried out. `written` is `None` if the step needed no write.
    fn note_step(&self, step: &Step, written: Option<Written>, untouched: &Untouched, taken: &mut StepsTaken) {
        let is_unchanged = written.is_none();
        if step.kind == Kind::Service && !is_unchanged {
            taken.has_written_service = true;
        }

        let Some(mut target) = self.target(step, written) else { return };
        if is_unchanged {
            // Task failures after the revision `target.written` count against the deploy. An unchanged service has no
            // write. If it has never worked, use its last revision before the deploy instead.
            target.written = untouched.never_worked.get(&step.name).copied();
        }
        taken.targets.push((step.name.clone(), target));
    }

    /// Waits until each service that `step` depends on meets its condition of `depends_on`.
    fn await_dependencies(
        &mut self,
        context: &mut CommandContext,
        step: &Step,
        untouched: &Untouched,
        taken: &mut StepsTaken,
    ) -> Result<(), RunError> {
        for (name, dependency) in &taken.targets {
            // `step.after` holds the condition of each service that this step depends on.
            let Some(&condition) = step.after.get(name) else { continue };
            let is_already_met = taken.reached.get(name).is_some_and(|reached| *reached >= condition);
            if is_already_met {
                continue;
            }
            let goal = if condition == Condition::Started { Goal::Started } else { dependency.goal.clone() };
            let target = Target { service: dependency.service.clone(), goal, written: dependency.written };

            if let Err(error) = self.await_dependency(context, name, target, condition, untouched) {
                self.warn_of_stop(context.out.json, step, name);
                return Err(error);
            }
            taken.reached.insert(name.clone(), condition);
        }
        Ok(())
    }

    /// Waits until the dependency `name` meets `condition`. `target` describes that wait.
    fn await_dependency(
        &mut self,
        context: &mut CommandContext,
        name: &str,
        target: Target,
        condition: Condition,
        untouched: &Untouched,
    ) -> Result<(), RunError> {
        // The monitor period comes at the end, for all services together.
        let monitors = false;
        // A dependency that must complete, such as a migration, is waited for even if an earlier deploy started it.
        if condition == Condition::Completed {
            return self.wait(context, &[target], monitors);
        }
        // A dependency that this deploy leaves alone gets a short wait at most, which cannot fail the deploy.
        if let Some(before_deploy) = untouched.left_alone.get(name) {
            self.await_briefly_if_down(context, before_deploy, target);
            return Ok(());
        }
        self.wait(context, &[target], monitors)
    }

    /// Gives an unchanged dependency a short time to start, if it had no running task before the deploy.
    fn await_briefly_if_down(&mut self, context: &mut CommandContext, before_deploy: &ServiceSummary, target: Target) {
        if before_deploy.running > 0 {
            return;
        }
        let Some(waiter) = &self.waiter else { return };
        // Ignore the error. If the dependency is still down when the deploy ends, a warning says so.
        let _ = self.observer.wait(context, &waiter.for_at_most(UNCHANGED_DEPENDENCY_TIMEOUT), &[target]);
    }

    /// Warns that `step` is not written, because the wait for its `dependency` has failed.
    fn warn_of_stop(&self, json: bool, step: &Step, dependency: &str) {
        let warning = if self.is_rollback() {
            format!("the rollback stops before {}, which waits for {dependency}", step.name)
        } else {
            format!("the deploy stops before {}, which depends on {dependency}", step.name)
        };
        warn(json, &warning);
    }

    const fn is_rollback(&self) -> bool {
        self.settled.is_some()
    }

    /// Waits for `targets`, unless the run is detached. The error says whether the services are at fault.
    fn wait(&mut self, context: &mut CommandContext, targets: &[Target], monitors: bool) -> Result<(), RunError> {
        let Some(waiter) = &self.waiter else { return Ok(()) };
        let waiter = if self.stays_up { waiter.failing_fast(monitors) } else { waiter.judging_sites() };
        let Err(error) = self.observer.wait(context, &waiter, targets) else { return Ok(()) };
        Err(self.blame(context, error))
    }

    /// Decides whether the new specs are at fault for the error of a wait.
    fn blame(&self, context: &mut CommandContext, error: CommandError) -> RunError {
        let blames_specs = match &error {
            CommandError::ServiceFailed(_) => true,
            // A timeout is blamed on the services only if the leader still answers. Otherwise it may come from an
            // outage of the managers. Renewing the lease tests whether the leader answers.
            CommandError::Failure(failure) => {
                let is_timeout = failure.code == Code::DeadlineExceeded.name();
                is_timeout && self.lease.try_renew(context)
            }
        };
        RunError { error: Box::new(error), blames_specs }
    }

    /// Returns the service of `step` and the state that it must reach. Returns `None` if the step needs no waiting.
    fn target(&self, step: &Step, written: Option<Written>) -> Option<Target> {
        let is_settled = self.settled.as_ref().is_some_and(|settled| settled.contains(&step.name));
        let is_unawaited_job = step.job.as_ref().is_some_and(|job| !job.is_awaited);
        if step.kind != Kind::Service || is_settled || is_unawaited_job {
            return None;
        }
        let goal = match (step.action(), written) {
            (Action::Create, _) => Goal::Tasks,
            (Action::Update, Some(written)) => Goal::OwnUpdate(written.revision),
            // The swarm may already be rolling this service back, because of its `failure_action`. `Goal::Update` would
            // report that as a failed update, so wait only for the tasks.
            (Action::Keep, _) if self.is_rollback() => Goal::Tasks,
            (Action::Keep, _) => Goal::Update,
            _ => return None,
        };
        let service = match step.id {
            Some(id) => id.to_string(),
            None => step.name.clone(),
        };
        Some(Target { service, goal, written: written.map(|written| written.revision) })
    }
}

/// Returns whether a write was refused, for example because its spec is invalid. The loss of the lease (code `Aborted`)
/// does not count as a refusal.
pub fn is_refusal(failure: &Failure) -> bool {
    failure.exit == Exit::Refused && failure.code != Code::Aborted.name()
}

/// Gives the lease back after a deploy or a rollback.
pub fn finish_run<T>(context: &mut CommandContext, lease: Lease, outcome: DeployOutcome, result: &Result<T, RunError>) {
    // A command that was refused before it changed any service has the outcome `Interrupted` too. The leader is told
    // of the refusal, so that it does not report an interruption.
    let was_refused = result.as_ref().is_err_and(RunError::is_refusal);
    if outcome == DeployOutcome::Interrupted && was_refused {
        lease.finish_refused(context);
    } else {
        lease.finish(context, outcome);
    }
}

/// Shows a plan to the observer without writing it, for a dry run.
pub fn show(context: &mut CommandContext, plan: &DeployPlan, observer: &mut dyn Observer) -> Result<(), Failure> {
    observer.planned(context, plan);
    for step in &plan.steps {
        observer.step(context, step)?;
    }
    observer.applied(context)
}

/// Writes step `index` of the plan under the lease. Returns `None` if the step needs no write.
pub fn write_step(
    context: &mut CommandContext,
    lease: &Lease,
    plan: &mut DeployPlan,
    index: usize,
) -> Result<Option<Written>, Failure> {
    if plan.steps[index].action() == Action::Keep {
        return Ok(None);
    }
    let written = lease.write(context, |client, timeout| Swarm { client, timeout }.apply(plan, index));
    let step = &plan.steps[index];
    let attempted = || format!("cannot {} {} {}", step.action().name(), step.kind, clean(&step.name));
    written.map_err(|error| repeatable(error).while_attempting(attempted))
}

/// How long a deploy waits for an unchanged dependency that has no running task.
const UNCHANGED_DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(15);
