//! Keeps a rollback from stopping a task in the middle of a migration, and starting the old code on that data.

use std::collections::BTreeSet;

use crate::base::types::workload::readiness::Delay;
use crate::base::types::{Kind, ObjectId};
use crate::front::cli::workload::service::wait::Waiter;
use crate::front::command::context::CommandContext;
use crate::front::stack::{Action, DeployPlan};
use crate::transport::client::ClientError;

/// The tasks that the plan would stop, and that may be migrating their data.
pub fn at_risk(context: &mut CommandContext, plan: &DeployPlan) -> Result<Vec<Delay>, ClientError> {
    let mut tasks = Vec::new();
    for step in &plan.steps {
        let stops_tasks = step.kind == Kind::Service && (step.replaces_tasks || step.action() == Action::Remove);
        if stops_tasks && let Some(id) = step.id {
            tasks.extend(context.client.readiness(&id.to_string(), context.timeout)?.unwrap_or_default().migrating);
        }
    }
    Ok(tasks)
}

/// Waits until those tasks are ready or have ended. Returns one that is still starting when its time or the command's is up.
pub fn wait(context: &mut CommandContext, plan: &DeployPlan, waiter: &Waiter) -> Result<Option<Delay>, ClientError> {
    let mut tasks = at_risk(context, plan)?;
    // A service that keeps crashing always has another task that is starting.
    let awaited: BTreeSet<ObjectId> = tasks.iter().map(|it| it.task).collect();
    let mut poll = waiter.poll();
    let mut progress = waiter.progress();
    while let Some(task) = tasks.into_iter().find(|it| awaited.contains(&it.task)) {
        if task.is_overdue || !poll.pause() {
            return Ok(Some(task));
        }
        progress.show(&format!("the deploy has failed, and its rollback waits: {}", task.text), Vec::new);
        tasks = at_risk(context, plan)?;
    }
    progress.clear();
    Ok(None)
}
