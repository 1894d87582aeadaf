//! Plans the undo of a deploy that has made something worse, and describes how it has ended. `procedure` carries it out.
//!
//! The undo gives up where `skep rollback` would ask, because a rollback restores no data. Stopping a task during a data
//! migration is such a step: the old code would start on half-migrated data.

use std::collections::BTreeSet;

use super::migrations::migrating_tasks;
use super::observer::with_warnings;
use super::queries::{read_history, swarm};
use super::wait::{WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::stack::{Action, DeployPlan, Rollback, Step, Warnings, name_list};
use skep_base::types::ObjectId;
use skep_base::types::workload::readiness::Delay;
use skep_manager::verdict::procedure::Reason;
use skep_transport::client::ClientError;

/// The way back from a deploy.
pub struct Undo<'a> {
    pub stack: &'a str,
    /// The revision that ran just before the deploy.
    pub to: u64,
    /// The volumes that the deploy adds, which do not keep it from being undone.
    pub new_volumes: BTreeSet<String>,
    pub wait: WaitOptions,
}

/// Why an undo has no plan.
pub enum Obstacle {
    /// This clause says what a person must decide or mend.
    NeedsPerson(String),
    NoAnswer(ClientError),
}

impl From<ClientError> for Obstacle {
    fn from(error: ClientError) -> Self {
        if error.is_definite() { Self::NeedsPerson(error.into_status().message) } else { Self::NoAnswer(error) }
    }
}

impl Undo<'_> {
    /// Plans the undo. `waiter` holds the deadline of the deploy, which limits how long a migration is waited for.
    pub fn plan(&self, context: &mut CommandContext, waiter: &Waiter) -> Result<Rollback, Obstacle> {
        let Self { stack, to, .. } = *self;
        let by_hand = format!("`skep stack rollback --to {to} {stack}` asks and rolls back");
        let history = read_history(context, stack)?;
        let rollback = with_warnings(context.out.json, |warnings| {
            swarm(context).plan_undo(&history, to, &self.new_volumes, warnings)
        })?;
        if rollback.plan.steps.iter().all(|step| step.action() == Action::Keep) {
            return Err(Obstacle::NeedsPerson(format!(
                "this deploy has not changed revision {to}; {}",
                how_to_inspect(stack)
            )));
        }

        // An automatic rollback gives up if it could do harm: if it has risks, or would stop a task that is migrating data.
        if !rollback.risks.is_empty() {
            return Err(Obstacle::NeedsPerson(format!(
                "in revision {to}, {}; {by_hand}",
                rollback.risks.join(", and ")
            )));
        }
        let migrating = wait_for_migrations(context, &rollback.plan, waiter)?;
        if let Some(task) = migrating {
            return Err(Obstacle::NeedsPerson(format!(
                "{}; `skep stack logs {stack}` prints its output, `skep up` waits again (see the label \
                 skep.update.deadline), and {by_hand}",
                task.text
            )));
        }

        // The deploy's `--yes` does not count here, because its user has meant to add the protection.
        let harms = swarm(context).harms_of(&rollback.plan)?;
        if let Some(exposure) = harms.iter().find(|harm| harm.is_exposure()) {
            return Err(Obstacle::NeedsPerson(format!("in revision {to}, {exposure}; {by_hand}")));
        }
        Ok(rollback)
    }

    /// Plans the return to the failed deploy, and returns the plan with that deploy's revision. `unwritten` has the steps
    /// that the deploy has not reached.
    pub fn plan_take_back(
        &self,
        context: &mut CommandContext,
        unwritten: Vec<Step>,
    ) -> Result<(u64, Rollback), Failure> {
        let history = read_history(context, self.stack)?;
        let deployed = history.current().ok_or_else(|| Failure::internal("the revision of the deploy was not kept"))?;
        let mut rollback = swarm(context).plan_rollback(&history, deployed, &mut Warnings::default())?;
        for step in unwritten {
            // A rollback runs no job. If it wrote one that has never run, the next deploy could take it for done.
            let is_awaited_job = step.job.as_ref().is_some_and(|job| job.is_awaited);
            if step.writes_service() && !is_awaited_job {
                rollback.append(step);
            }
        }
        Ok((deployed, rollback))
    }

    pub fn describe_stay(&self, reason: &Reason) -> String {
        let Self { stack, to, .. } = self;
        format!(
            "the whole deploy stays, because {reason}; deploy a fix, or go back with `skep rollback --to {to} {stack}`"
        )
    }

    pub fn describe_success(&self) -> String {
        let mut text = format!("the stack was rolled back, and all its services run revision {} again", self.to);
        if !self.new_volumes.is_empty() {
            text += &format!("; the data in {}, which this deploy has added, stays", name_list(&self.new_volumes));
        }
        text
    }

    /// `why` says what still fails after the undo.
    pub fn describe_vain(&self, why: &str, completed_job: Option<&str>) -> String {
        let mut text = format!("{}, but that has not mended it ({why})", self.describe_success());
        if let Some(job) = completed_job {
            text += &format!("; {job} has completed, so the old code may not fit the migrated data");
        }
        text
    }

    pub fn describe_take_back(&self) -> String {
        format!(
            "a site does not work with revision {} any more, so the whole deploy stays; the old code may not fit the \
             migrated data, so deploy a fix",
            self.to
        )
    }

    pub fn describe_interruption(&self, why: &str) -> String {
        let stack = self.stack;
        format!("the command cannot go on ({why}); `skep stack history {stack}` shows what becomes of the deploy")
    }

    pub fn describe_stop(&self, why: &str) -> String {
        let Self { stack, to, .. } = self;
        format!(
            "the rollback has not completed ({why}); `skep stack ps {stack}` shows what runs, and \
             `skep stack rollback --to {to} {stack}` returns to the revision before the deploy"
        )
    }
}

/// Says why a failed deploy has no [`Undo`].
pub fn describe_lack(stack: &str) -> String {
    let why = format!("no earlier revision has run; {}", how_to_inspect(stack));
    format!("nothing was rolled back, and the services stay as they were deployed: {why}")
}

fn how_to_inspect(stack: &str) -> String {
    format!("`skep stack ps {stack}` lists the tasks, and `skep stack logs {stack}` prints their output")
}

/// Waits until the tasks that may be migrating data are ready or have ended, and then returns `None`. If a task is
/// still starting after its own deadline or the command's deadline, that task is returned.
fn wait_for_migrations(
    context: &mut CommandContext,
    plan: &DeployPlan,
    waiter: &Waiter,
) -> Result<Option<Delay>, ClientError> {
    let mut migrations = migrating_tasks(context, plan)?;
    // Wait only for the tasks that are migrating now. A service in a crash loop always has a new task that is starting,
    // so waiting for later tasks too would never end.
    let original_tasks: BTreeSet<ObjectId> = migrations.iter().map(|migration| migration.task).collect();
    let mut poll = waiter.poll();
    let mut progress = waiter.progress();
    loop {
        let unfinished = migrations.into_iter().find(|migration| original_tasks.contains(&migration.task));
        let Some(migration) = unfinished else { break };
        // `pause` sleeps, and returns false once the command's deadline has passed.
        if migration.is_overdue || !poll.pause() {
            return Ok(Some(migration));
        }
        progress.show(&format!("the deploy has failed, and its rollback waits: {}", migration.text), Vec::new);
        context.check_not_ended()?;
        migrations = migrating_tasks(context, plan)?;
    }
    progress.clear();
    Ok(None)
}
