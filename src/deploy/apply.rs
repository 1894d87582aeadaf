//! Writes the steps of a plan under the stack's lease, and waits for their services. Deploys and rollbacks share this
//! code.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lease::Lease;
use super::migrations;
use super::observer::Observer;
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
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::handover::{Handover, UNCHANGED_SERVICES_LEVEL};
use skep_base::types::workload::revision::DeployOutcome;
use skep_base::types::{Code, Kind};
use skep_manager::verdict::{Comparison, undo};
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
    /// Something has got worse, or the swarm has refused a spec. Only such a deploy is undone.
    Worse {
        /// The service that has failed, or whose site has.
        service: Option<String>,
        /// The services that an undo must leave as they are.
        spared: BTreeSet<String>,
    },
}

impl Blame {
    pub const WORSE: Self = Self::Worse { service: None, spared: BTreeSet::new() };
}

impl RunError {
    /// Returns whether the command was refused, for example because a spec is invalid.
    pub fn is_refusal(&self) -> bool {
        matches!(&*self.error, CommandError::Failure(failure) if is_refusal(failure))
    }
}

impl From<Failure> for RunError {
    fn from(failure: Failure) -> Self {
        Self { error: Box::new(failure.into()), blame: Blame::Nobody }
    }
}

/// What a `PlanRun` remembers of the steps that it has written so far.
#[derive(Default)]
struct StepsTaken {
    /// The services to wait for, each with its name, in the order of their steps.
    targets: Vec<(String, Target)>,
    /// For each service name, the strongest `depends_on` condition that has already been waited for.
    reached: BTreeMap<String, Condition>,
    /// The services that have been created, updated or removed.
    written: BTreeSet<String>,
    comparison: SharedComparison,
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
        let mut taken = StepsTaken { held_jobs, comparison: sites.comparison.clone(), ..StepsTaken::default() };
        let write_result = self.write_steps(context, plan, untouched, &mut taken);
        // The observer reports the steps that were written, even if a later step has failed.
        self.observer.applied(context)?;

        let targets = self.last_targets(&taken, untouched);
        if let Err(mut failed) = write_result.and_then(|()| self.wait(context, &taken.comparison, &targets, true)) {
            self.find_spared(context, &sites, &taken, Some(&targets), &mut failed.blame);
            return Err(failed);
        }
        let mut judged = sites.finish(context, self.waiter.as_ref());
        if judged.is_ok() && self.stays_up && self.waiter.is_some() {
            judged = wait::look_again(context, &targets, &taken.comparison);
        }
        if let Err(error) = judged {
            let mut failed = self.blame(context, &taken.comparison, error);
            self.find_spared(context, &sites, &taken, None, &mut failed.blame);
            return Err(failed);
        }
        self.report_left_alone(context, &taken, untouched);

        let unmended = taken.comparison.borrow().unmended().cloned();
        let Some(fault) = unmended else { return Ok(()) };
        let error = CommandError::ServiceFailed(wait::with_log(context, fault));
        Err(RunError { error: Box::new(error), blame: Blame::Unmended })
    }

    /// Adds the services that an undo must spare to `blame`. If that depends on the sites, the `unfinished`
    /// services and their sites are first waited for.
    fn find_spared(
        &mut self,
        context: &mut CommandContext,
        sites: &SiteCheck<'_>,
        taken: &StepsTaken,
        unfinished: Option<&[Target]>,
        blame: &mut Blame,
    ) {
        let may_be_undone = !self.is_rollback() && self.handover.as_ref().is_some_and(|work| work.undo_to.is_some());
        let Blame::Worse { spared, .. } = blame else { return };
        if !may_be_undone {
            return;
        }
        let Ok(mut facts) = sites.read(context) else { return };
        if let Some(targets) = unfinished
            && undo::may_spare(&taken.comparison.borrow(), &facts.stack, &taken.written)
        {
            taken.comparison.borrow_mut().go_on(&facts);
            // The deploy has failed already, and the comparison notes what else does.
            let _ = self.wait(context, &taken.comparison, targets, true);
            let _ = sites.finish(context, self.waiter.as_ref());
            facts = sites.read(context).unwrap_or(facts);
        }
        *spared = undo::spared(&taken.comparison.borrow(), &facts, &taken.written);
    }

    /// Notes the sites and services as they are before the first write, and tells the leader what the run is about to do.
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
        let changed =
            planned.union(&never_worked).filter(|name| !untouched.left_alone.contains_key(*name)).cloned().collect();
        // `stack deploy` judges only its own services and their logins, as it always has.
        let lease = self.stays_up.then_some(self.lease);
        let sites = SiteCheck::begin(context, lease, changed, &never_worked)?;
        let mut comparison = sites.comparison.take();
        if self.stays_up && !comparison.changed.is_empty() {
            let watches_unchanged = !self.is_rollback() && context.swarm_has_level(UNCHANGED_SERVICES_LEVEL)?;
            untouched::note_services(context, self.lease, watches_unchanged, &mut comparison)?;
        }
        let is_undo = self.is_rollback() && self.handover.is_some();
        if is_undo {
            comparison = Comparison::of_undo(comparison.before, comparison.changed);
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
    fn last_targets(&self, taken: &StepsTaken, untouched: &Untouched) -> Vec<Target> {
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
        pending.extend(taken.comparison.borrow().unchanged_targets());
        pending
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
            Err(RunError { blame: Blame::Nobody, .. }) => DeployOutcome::Interrupted,
            Err(_) => DeployOutcome::Failed,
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
                    let is_half_done = is_refusal(&failure) && !taken.written.is_empty();
                    let blame = if is_half_done { Blame::WORSE } else { Blame::Nobody };
                    return Err(RunError { error: Box::new(failure.into()), blame });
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
            taken.written.insert(step.name.clone());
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

            if let Err(error) = self.await_dependency(context, &taken.comparison, name, target, condition, untouched) {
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
        Err(self.blame(context, comparison, error))
    }

    /// Decides whether the new specs are at fault for the error of a wait.
    fn blame(&self, context: &mut CommandContext, comparison: &SharedComparison, error: CommandError) -> RunError {
        let is_worse = match &error {
            CommandError::ServiceFailed(_) => true,
            // A timeout is blamed on the services only if the leader still answers. Otherwise it may come from an
            // outage of the managers. Renewing the lease tests whether the leader answers.
            CommandError::Failure(failure) => {
                let is_timeout = failure.code == Code::DeadlineExceeded.name();
                is_timeout && self.lease.try_renew(context)
            }
        };
        let service = comparison.borrow().worse_service().map(str::to_owned);
        let blame = if is_worse { Blame::Worse { service, spared: BTreeSet::new() } } else { Blame::Nobody };
        RunError { error: Box::new(error), blame }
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
