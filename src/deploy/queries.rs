//! Reads the services, the tasks and the history of a stack.

use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::stack::{Swarm, stack_labels};
use skep_base::types::Code;
use skep_base::types::api::Filter;
use skep_base::types::preview::Preview;
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::workload::{ServiceSummary, TaskFilter};
use skep_transport::client::ClientError;

/// Returns the services of a stack, and fails if it has none.
pub fn require(context: &mut CommandContext, stack: &str) -> Result<Vec<ServiceSummary>, Failure> {
    let services = services_of(context, Some(stack))?;
    if services.is_empty() {
        let failure = Failure::refused(Code::NotFound, format!("no stack is named {stack}"));
        return Err(failure.with_hint("`skep stack ls` lists the stacks"));
    }
    Ok(services)
}

/// Returns the services of a stack. With `None` it returns the services of all stacks.
pub fn services_of(context: &mut CommandContext, stack: Option<&str>) -> Result<Vec<ServiceSummary>, Failure> {
    let filter = Filter { labels: stack_labels(stack), ..Filter::default() };
    let listed = context.client.services(&filter, context.stale, context.timeout);
    listed.map_err(|error| Failure::from(error).while_attempting(|| "cannot list services".to_owned()))
}

/// Returns the filter that selects the tasks of a stack.
pub fn tasks_of(stack: &str) -> TaskFilter {
    TaskFilter::default().with_labels(stack_labels(Some(stack)))
}

/// Reads the history of a stack. The history is empty if the stack has no revisions.
pub fn read_history(context: &mut CommandContext, stack: &str) -> Result<StackHistory, ClientError> {
    let record = context.client.record::<StackHistory>(stack, false, context.timeout)?;
    let mut history = record.map(|record| record.value).unwrap_or_default();
    // Only `newest_inputs` returns the little that a plain `stack deploy` records. It cannot be compared with a project.
    for revision in &mut history.revisions {
        revision.inputs.take_if(|inputs| !inputs.is_of_project());
    }
    Ok(history)
}

/// Returns the inputs of the stack's newest revision, if they are recorded.
pub fn deployed_inputs(context: &mut CommandContext, stack: &str) -> Result<Option<DeployInputs>, ClientError> {
    Ok(read_history(context, stack)?.revisions.pop().and_then(|newest| newest.inputs))
}

/// Works like [`deployed_inputs`], and also returns what a plain `stack deploy` has recorded.
pub fn newest_inputs(context: &mut CommandContext, stack: &str) -> Result<Option<DeployInputs>, ClientError> {
    let record = context.client.record::<StackHistory>(stack, false, context.timeout)?;
    Ok(record.and_then(|mut record| record.value.revisions.pop()?.inputs))
}

/// Returns whether a stack is a preview. For a deployer this fails if the stack is another's.
pub fn is_preview(context: &mut CommandContext, stack: &str) -> Result<bool, ClientError> {
    Ok(context.client.record::<Preview>(stack, false, context.timeout)?.is_some())
}

/// Returns the error for a stack that has no revisions.
pub fn no_history(stack: &str) -> Failure {
    Failure::refused(Code::NotFound, format!("no stack named {stack} has revisions"))
        .with_hint("`skep stack ls` lists the stacks; a history begins with the next `skep stack deploy`")
}

/// Lends the command's connection to the planner of `stack`.
pub fn swarm(context: &mut CommandContext) -> Swarm<'_> {
    Swarm { client: &mut context.client, timeout: context.timeout }
}
