//! Takes the steps of a plan under the stack's lease, and waits for their services.

use std::collections::{BTreeMap, BTreeSet};

use super::lease::Lease;
use super::observer::Observer;
use crate::base::sys::order::Order as _;
use crate::base::types::workload::revision::DeployOutcome;
use crate::base::types::{Code, Kind};
use crate::front::cli::workload::image::push::repeatable;
use crate::front::cli::workload::service::CommandError;
use crate::front::cli::workload::service::wait::{Goal, Monitored, Target, Waiter};
use crate::front::command::context::CommandContext;
use crate::front::command::escape::clean;
use crate::front::command::exit::{Exit, Failure};
use crate::front::command::output::warn;
use crate::front::stack::{Action, Condition, DeployPlan, Step, Swarm};
use crate::transport::client::Written;

pub struct Run<'a> {
    pub lease: &'a Lease,
    pub observer: &'a mut dyn Observer,
    /// `None` with `--detach`.
    pub waiter: Option<Waiter>,
    /// The first task that fails ends the run, and new tasks must last for their monitor period.
    pub stays_up: bool,
    /// Only in a rollback: the services not to wait for.
    pub settled: Option<BTreeSet<String>>,
}

/// Why a run has ended early.
pub struct Stopped {
    pub error: Box<CommandError>,
    /// The swarm has rejected the new specs, or their tasks do not run. Otherwise the command could not go on.
    pub has_failed: bool,
}

impl From<Failure> for Stopped {
    fn from(failure: Failure) -> Self {
        Self { error: Box::new(failure.into()), has_failed: false }
    }
}

impl Run<'_> {
    pub fn carry_out(&mut self, context: &mut CommandContext, plan: &mut DeployPlan) -> Result<(), Stopped> {
        self.observer.planned(context, plan);
        let (mut targets, mut reached) = (Vec::<(String, Target)>::new(), BTreeMap::new());
        let mut has_written = false;
        let applied = (0..plan.steps.len()).try_for_each(|index| {
            self.await_dependencies(context, &plan.steps[index], &targets, &mut reached)?;
            let written = apply(context, self.lease, plan, index).map_err(|failure| {
                let is_rejected = failure.exit == Exit::Refused && failure.code != Code::Aborted.name();
                Stopped { has_failed: has_written && is_rejected, error: Box::new(failure.into()) }
            })?;
            let step = &plan.steps[index];
            has_written |= step.kind == Kind::Service && written.is_some();
            targets.extend(self.target(step, written).map(|target| (step.name.clone(), target)));
            Ok::<_, Stopped>(self.observer.step(context, step)?)
        });
        self.observer.applied(context)?;
        applied?;
        targets.retain(|(name, _)| self.stays_up || reached.get(name).is_none_or(|it| *it == Condition::Started));
        let mut targets = Vec::from_iter(targets.into_iter().map(|(_, target)| target));
        // Updates first: they always end, and a new service may wait in vain for one that was rolled back.
        targets.order_by_key(|target| !matches!(target.goal, Goal::OwnUpdate(_)));
        self.wait(context, &targets, Monitored::Written)
    }

    pub fn outcome(&self, result: &Result<(), Stopped>) -> DeployOutcome {
        match result {
            Ok(()) if self.waiter.is_some() => DeployOutcome::Succeeded,
            Ok(()) => DeployOutcome::Detached,
            Err(stopped) if stopped.has_failed => DeployOutcome::Failed,
            Err(_) => DeployOutcome::Interrupted,
        }
    }

    /// `written` has the services of the earlier steps, and `reached` what was already waited for.
    fn await_dependencies(
        &mut self,
        context: &mut CommandContext,
        step: &Step,
        written: &[(String, Target)],
        reached: &mut BTreeMap<String, Condition>,
    ) -> Result<(), Stopped> {
        for (name, target) in written {
            let Some(condition) = step.after.get(name).filter(|it| reached.get(name) < Some(*it)) else { continue };
            let goal = if *condition == Condition::Started { Goal::Started } else { target.goal.clone() };
            let target = Target { service: target.service.clone(), goal, written: target.written };
            self.wait(context, &[target], Monitored::None).inspect_err(|_| {
                let why = match self.settled {
                    None => format!("the deploy stops before {}, which depends on {name}", step.name),
                    Some(_) => format!("the rollback stops before {}, which waits for {name}", step.name),
                };
                warn(context.out.json, &why);
            })?;
            reached.insert(name.clone(), *condition);
        }
        Ok(())
    }

    fn wait(&mut self, context: &mut CommandContext, targets: &[Target], monitored: Monitored) -> Result<(), Stopped> {
        let Some(waiter) = &self.waiter else { return Ok(()) };
        let strict = self.stays_up.then(|| waiter.failing_fast(monitored));
        self.observer.wait(context, strict.as_ref().unwrap_or(waiter), targets).map_err(|error| {
            let has_failed = match &error {
                // The time may have run out only because no manager has answered.
                CommandError::Failure(it) => {
                    it.code == Code::DeadlineExceeded.name() && self.lease.is_confirmed(context)
                }
                CommandError::ServiceFailed(_) => true,
            };
            Stopped { error: Box::new(error), has_failed }
        })
    }

    /// The service of a step, and what to wait for.
    fn target(&self, step: &Step, written: Option<Written>) -> Option<Target> {
        let goal = match (step.kind, step.action(), written) {
            _ if self.settled.as_ref().is_some_and(|settled| settled.contains(&step.name)) => return None,
            (Kind::Service, Action::Create, _) => Goal::Tasks,
            (Kind::Service, Action::Update, Some(written)) => Goal::OwnUpdate(written.revision),
            // The service may be returning by its own `failure_action`, which ends as a failed update.
            (Kind::Service, Action::Keep, _) if self.settled.is_some() => Goal::Tasks,
            (Kind::Service, Action::Keep, _) => Goal::Update,
            _ => return None,
        };
        let service = step.id.map_or_else(|| step.name.clone(), |id| id.to_string());
        Some(Target { service, goal, written: written.map(|written| written.revision) })
    }
}

/// The dry run of a plan.
pub fn show(context: &mut CommandContext, plan: &DeployPlan, observer: &mut dyn Observer) -> Result<(), Failure> {
    observer.planned(context, plan);
    plan.steps.iter().try_for_each(|step| observer.step(context, step))?;
    observer.applied(context)
}

pub fn apply(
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
