//! Writes the steps of a plan under the stack's lease, and waits for their services. Deploys and rollbacks share this
//! code, and `procedure` calls it in the right order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lease::Lease;
use super::migrations;
use super::observer::Observer;
use super::queries::read_history;
use super::sites::SiteCheck;
use super::untouched::{self, Untouched};
use super::wait::{self, Goal, SharedComparison, Target, WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, repeatable};
use crate::command::escape::clean;
use crate::command::exit::{Exit, Failure};
use crate::command::output::warn;
use crate::stack::{Action, Condition, DeployPlan, Step, Swarm};
use skep_base::sys::order::Order as _;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::handover::Handover;
use skep_base::types::workload::revision::DeployOutcome;
use skep_base::types::{Code, Kind, Revision};
use skep_manager::verdict::Comparison;
use skep_manager::verdict::procedure::Phase;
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
    /// What the leader is told, for `skep up` and its rollback. The caller sets what the plan does not show, and the
    /// run adds the baseline.
    pub handover: Option<Handover>,
}

/// The error that has stopped a deploy or a rollback.
pub struct RunError {
    pub error: Box<CommandError>,
    pub blame: Blame,
}

/// What an error says about the new specs.
#[derive(Debug, PartialEq, Eq)]
pub enum Blame {
    /// It says nothing, as when the connection is lost.
    Nobody,
    /// Something fails as it did before, and nothing has got worse.
    Unmended,
    /// Something has got worse.
    Worse,
    /// A spec cannot be deployed, and other services are written already.
    Spec,
    /// Something has got worse, and the choice or the undo that followed has ended with this outcome.
    Handled(DeployOutcome),
}

impl RunError {
    pub fn new(error: impl Into<CommandError>, blame: Blame) -> Self {
        Self { error: Box::new(error.into()), blame }
    }

    /// Returns whether the command was refused, for example because a spec is invalid.
    pub fn is_refusal(&self) -> bool {
        matches!(&*self.error, CommandError::Failure(failure) if is_refusal(failure))
    }
}

impl From<Failure> for RunError {
    fn from(failure: Failure) -> Self {
        Self::new(failure, Blame::Nobody)
    }
}

/// One plan, and how far it has come. A deploy, its undo and the taking back of that undo each have their own.
pub struct Attempt<'a> {
    phase: Phase,
    plan: DeployPlan,
    untouched: Untouched,
    sites: SiteCheck<'a>,
    /// The index of the first step that is not written yet.
    next_step: usize,
    /// The services to wait for, each with its name, in the order of their steps.
    targets: Vec<(String, Target)>,
    /// For each service name, the strongest `depends_on` condition that has already been waited for.
    reached: BTreeMap<String, Condition>,
    /// The services that have been created, updated or removed, each with the store's revision at its write.
    pub(super) written: BTreeMap<String, Revision>,
    /// The jobs that may start no retry until their own steps are reached.
    pub(super) held_jobs: BTreeSet<String>,
    /// The warning about the dependency whose failure keeps the next step from being written.
    stop: Option<String>,
}

impl Attempt<'_> {
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    pub const fn comparison(&self) -> &SharedComparison {
        &self.sites.comparison
    }

    pub fn has_unwritten_services(&self) -> bool {
        self.plan.steps[self.next_step..].iter().any(Step::writes_service)
    }

    pub fn unwritten_specs(&self) -> Vec<ServiceSpec> {
        self.plan.steps[self.next_step..].iter().filter_map(Step::written_spec).cloned().collect()
    }

    pub fn into_unwritten_steps(mut self) -> Vec<Step> {
        self.plan.steps.split_off(self.next_step)
    }

    /// Returns the first failure that the attempt has gone on from.
    pub fn unmended(&self, context: &CommandContext) -> Option<CommandError> {
        let fault = self.comparison().borrow().unmended().cloned()?;
        Some(CommandError::ServiceFailed(wait::with_log(context, fault)))
    }

    /// Warns of a step that is left unwritten. Call it once it is certain that the attempt does not go on.
    pub fn warn_of_stop(&mut self, json: bool) {
        if let Some(warning) = self.stop.take() {
            warn(json, &warning);
        }
    }

    /// Returns whether the service `name` has converged already, while a service that depends on it was waiting.
    fn has_converged(&self, name: &str) -> bool {
        self.reached.get(name).is_some_and(|condition| *condition != Condition::Started)
    }
}

impl<'a> PlanRun<'a> {
    /// Does what must precede the first write of `plan`.
    pub fn begin(
        &mut self,
        context: &mut CommandContext,
        phase: Phase,
        plan: DeployPlan,
        untouched: Untouched,
    ) -> Result<Attempt<'a>, RunError> {
        self.observer.planned(context, &plan);
        let held_jobs = migrations::await_jobs(context, self.lease, &plan, &self.waiter_or_default(context))?;
        let sites = self.note_baseline(context, phase, &plan, &untouched)?;
        Ok(Attempt {
            phase,
            plan,
            untouched,
            sites,
            next_step: 0,
            targets: Vec::new(),
            reached: BTreeMap::new(),
            written: BTreeMap::new(),
            held_jobs,
            stop: None,
        })
    }

    /// Returns a waiter for the jobs that may be migrations. Even a detached run waits for those.
    pub fn waiter_or_default(&self, context: &CommandContext) -> Waiter {
        self.waiter.clone().unwrap_or_else(|| Waiter::new(context, WaitOptions::default()))
    }

    /// Writes the remaining steps in order, each once its dependencies are met, and stops at the first error.
    pub fn write(&mut self, context: &mut CommandContext, attempt: &mut Attempt<'_>) -> Result<(), RunError> {
        attempt.stop = None;
        let mut result = Ok(());
        while result.is_ok() && attempt.next_step < attempt.plan.steps.len() {
            result = self.write_next_step(context, attempt);
        }
        // The observer reports the steps that were written, even if a later step has failed.
        self.observer.applied(context)?;
        result
    }

    /// Lets those jobs retry again that were held only until a failed deploy had chosen to go on.
    pub fn release_jobs(&self, context: &mut CommandContext, attempt: &Attempt<'_>) -> Result<(), RunError> {
        Ok(self.lease.hold_jobs(context, &attempt.held_jobs).map_err(repeatable)?)
    }

    /// Waits until the services that were written have converged, and have stayed up for their monitor period.
    pub fn judge_services(&mut self, context: &mut CommandContext, attempt: &Attempt<'_>) -> Result<(), RunError> {
        self.wait(context, attempt.comparison(), &self.last_targets(attempt), true)
    }

    pub fn judge_sites(&self, context: &mut CommandContext, attempt: &Attempt<'_>) -> Result<(), RunError> {
        attempt.sites.finish(context, self.waiter.as_ref()).map_err(|error| self.blame(context, error))
    }

    /// Fails if a task has failed while the sites were judged.
    pub fn look_again(&self, context: &mut CommandContext, attempt: &Attempt<'_>) -> Result<(), RunError> {
        if !self.stays_up || self.waiter.is_none() {
            return Ok(());
        }
        let targets = self.last_targets(attempt);
        wait::look_again(context, &targets, attempt.comparison()).map_err(|error| self.blame(context, error))
    }

    /// Notes the sites and services as they are before the first write, and tells the leader what the run is about to do.
    fn note_baseline(
        &mut self,
        context: &mut CommandContext,
        phase: Phase,
        plan: &DeployPlan,
        untouched: &Untouched,
    ) -> Result<SiteCheck<'a>, Failure> {
        let Some(waiter) = &self.waiter else { return Ok(SiteCheck::default()) };
        let planned: BTreeSet<_> =
            plan.steps.iter().filter(|step| step.writes_service()).map(|step| step.name.clone()).collect();
        let never_worked: BTreeSet<_> = untouched.never_worked.keys().cloned().collect();
        let changed =
            planned.union(&never_worked).filter(|name| !untouched.left_alone.contains_key(*name)).cloned().collect();
        // `stack deploy` judges only its own services and their logins, as it always has.
        let lease = self.stays_up.then_some(self.lease);
        let sites = SiteCheck::begin(context, lease, changed, &never_worked)?;
        let of_sites = sites.comparison.take();
        let mut comparison = Comparison::new(phase, of_sites.before, of_sites.changed);
        if self.stays_up && !comparison.changed.is_empty() {
            let watches_unchanged = !self.is_rollback();
            untouched::note_services(context, self.lease, watches_unchanged, &mut comparison)?;
            // A deploy with `--no-rollback` accepts the refusals that an earlier deploy has left.
            let may_be_undone = self.handover.as_ref().is_some_and(|work| work.undo_to.is_some());
            if let Some(stack) = self.lease.stack()
                && (may_be_undone || self.is_rollback())
            {
                comparison.note_broken_sites(&read_history(context, stack)?.expected_sites);
            }
        }
        if let Some(work) = &self.handover {
            comparison.before.sites_to_restore.clone_from(&work.baseline.sites_to_restore);
        }
        let baseline = comparison.before.clone();
        sites.comparison.replace(comparison);

        let Some(work) = &mut self.handover else { return Ok(sites) };
        work.baseline = baseline;
        work.time_limit_ms = u64::try_from(waiter.time_left().as_millis()).unwrap_or(u64::MAX);
        work.unwritten = planned;
        work.written.clone_from(&untouched.never_worked);
        work.left_alone = untouched.left_alone.keys().cloned().collect();
        self.lease.hand_over(context, work.clone()).map_err(repeatable)?;
        Ok(sites)
    }

    /// Returns the services to wait for after the last step. The unchanged ones are only watched, and only if they ran.
    fn last_targets(&self, attempt: &Attempt<'_>) -> Vec<Target> {
        let mut pending = Vec::new();
        for (name, target) in &attempt.targets {
            if attempt.untouched.left_alone.contains_key(name) {
                continue;
            }
            // With `stays_up`, even a service that has converged must still be watched for its monitor period.
            if self.stays_up || !attempt.has_converged(name) {
                pending.push(target.clone());
            }
        }
        // Name an updated service first. A new service may fail only because it needs one whose update has failed.
        pending.order_by_key(|target| if matches!(target.goal, Goal::OwnUpdate(_)) { 0 } else { 1 });
        pending.extend(attempt.comparison().borrow().unchanged_targets());
        pending
    }

    /// Shows the services that the deploy has not changed, and warns of those that lack tasks.
    pub fn report_left_alone(&mut self, context: &mut CommandContext, attempt: &Attempt<'_>) {
        for (name, target) in &attempt.targets {
            if !attempt.untouched.left_alone.contains_key(name) {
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
            Err(RunError { blame: Blame::Nobody, .. }) => DeployOutcome::Interrupted,
            Err(RunError { blame: Blame::Handled(outcome), .. }) => *outcome,
            Err(_) => DeployOutcome::Failed,
        }
    }

    fn write_next_step(&mut self, context: &mut CommandContext, attempt: &mut Attempt<'_>) -> Result<(), RunError> {
        self.await_dependencies(context, attempt)?;
        let index = attempt.next_step;
        let written = write_step(context, self.lease, &mut attempt.plan, index).map_err(|failure| {
            // Blaming the specs leads to an undo. That is useful only if the swarm has refused this step, and an earlier
            // step has already changed a service.
            let is_half_done = is_refusal(&failure) && !attempt.written.is_empty();
            RunError::new(failure, if is_half_done { Blame::Spec } else { Blame::Nobody })
        })?;
        attempt.next_step += 1;

        let step = &attempt.plan.steps[index];
        if step.kind == Kind::Service && attempt.held_jobs.remove(&step.name) {
            self.lease.hold_jobs(context, &attempt.held_jobs).map_err(repeatable)?;
        }
        if step.kind == Kind::Service
            && let Some(written) = written
        {
            attempt.written.insert(step.name.clone(), written.revision);
        }
        if let Some(mut target) = self.target(step, written) {
            // Task failures after the revision `target.written` count against the deploy. An unchanged service has no
            // write. If it has never worked, use its last revision before the deploy instead.
            target.written = target.written.or(attempt.untouched.never_worked.get(&step.name).copied());
            attempt.targets.push((step.name.clone(), target));
        }
        Ok(self.observer.step(context, step)?)
    }

    /// Waits until each service that the next step depends on meets its condition of `depends_on`.
    fn await_dependencies(&mut self, context: &mut CommandContext, attempt: &mut Attempt<'_>) -> Result<(), RunError> {
        let step = &attempt.plan.steps[attempt.next_step];
        for (name, dependency) in &attempt.targets {
            // `step.after` holds the condition of each service that this step depends on.
            let Some(&condition) = step.after.get(name) else { continue };
            let is_already_met = attempt.reached.get(name).is_some_and(|reached| *reached >= condition);
            if is_already_met {
                continue;
            }
            let goal = if condition == Condition::Started { Goal::Started } else { dependency.goal.clone() };
            let target = Target { service: dependency.service.clone(), goal, written: dependency.written };

            let comparison = &attempt.sites.comparison;
            if let Err(error) = self.await_dependency(context, comparison, name, target, condition, &attempt.untouched)
            {
                attempt.stop = Some(self.describe_stop(step, name));
                return Err(error);
            }
            attempt.reached.insert(name.clone(), condition);
        }
        Ok(())
    }

    /// Waits until the dependency `name` meets `condition`. `target` describes that wait.
    fn await_dependency(
        &mut self,
        context: &mut CommandContext,
        comparison: &SharedComparison,
        name: &str,
        target: Target,
        condition: Condition,
        untouched: &Untouched,
    ) -> Result<(), RunError> {
        // The monitor period comes at the end, for all services together.
        let monitors = false;
        // A dependency that must complete, such as a migration, is waited for even if an earlier deploy started it.
        if condition == Condition::Completed {
            return self.wait(context, comparison, &[target], monitors);
        }
        // A dependency that this deploy leaves alone gets a short wait at most, which cannot fail the deploy.
        if let Some(before_deploy) = untouched.left_alone.get(name) {
            self.await_briefly_if_down(context, before_deploy, target);
            return Ok(());
        }
        self.wait(context, comparison, &[target], monitors)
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

    /// Says that `step` is not written, because the wait for its `dependency` has failed.
    fn describe_stop(&self, step: &Step, dependency: &str) -> String {
        if step.action() == Action::Remove && !self.is_rollback() {
            format!("the deploy stops before it replaces {}, whose successor depends on {dependency}", step.name)
        } else if self.is_rollback() {
            format!("the rollback stops before {}, which waits for {dependency}", step.name)
        } else {
            format!("the deploy stops before {}, which depends on {dependency}", step.name)
        }
    }

    const fn is_rollback(&self) -> bool {
        self.settled.is_some()
    }

    /// Waits for `targets`, unless the run is detached. The error says whether the services are at fault.
    fn wait(
        &mut self,
        context: &mut CommandContext,
        comparison: &SharedComparison,
        targets: &[Target],
        monitors: bool,
    ) -> Result<(), RunError> {
        let Some(waiter) = &self.waiter else { return Ok(()) };
        let waiter = if self.stays_up { waiter.failing_fast(monitors) } else { waiter.judging_sites() };
        let Err(error) = self.observer.wait(context, &waiter.comparing(comparison), targets) else { return Ok(()) };
        Err(self.blame(context, error))
    }

    /// Decides whether the new specs are at fault for the error of a wait.
    fn blame(&self, context: &mut CommandContext, error: CommandError) -> RunError {
        let is_worse = match &error {
            CommandError::ServiceFailed(_) => true,
            // A timeout is blamed on the services only if the leader still answers. Otherwise it may come from an
            // outage of the managers. Renewing the lease tests whether the leader answers.
            CommandError::Failure(failure) => {
                let is_timeout = failure.code == Code::DeadlineExceeded.name();
                is_timeout && self.lease.try_renew(context)
            }
        };
        RunError::new(error, if is_worse { Blame::Worse } else { Blame::Nobody })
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
