//! Reads the services, the tasks and the history of a stack.
//!
//! The functions named `ask_for_...` send the reads of a whole stage together, so that the stage costs one round trip. A
//! read that is missing from their lists still works, and costs a round trip of its own.

use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::command::protections::protected_stacks;
use crate::stack::{Stack, Swarm, stack_labels};
use skep_base::types::api::Filter;
use skep_base::types::preview::Preview;
use skep_base::types::workload::https::route;
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::workload::rollout::{ROLLOUT_LEVEL, lacks_rollouts};
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::{ServiceSummary, TaskFilter};
use skep_base::types::{Code, Kind, Object};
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

/// Refuses a swarm whose leader may not know how to run a plan. Call it before the command's first write.
pub fn check_level(context: &mut CommandContext) -> Result<(), Failure> {
    let level_of = |object: Object| if let Object::Cluster(cluster) = object { cluster.feature_level } else { 0 };
    let levels = context.client.list_as(Kind::Cluster, &Filter::default(), false, context.timeout, level_of)?;
    if levels.iter().any(|level| *level >= ROLLOUT_LEVEL) { Ok(()) } else { Err(lacks_rollouts().into()) }
}

/// Sends the reads that find the stack of a project. From now on each read is made only once.
pub fn ask_for_project(context: &mut CommandContext, stack: &str) {
    context.client.remember_reads();
    context.ahead(|context| {
        let _ = context.client.read_restricted_user(context.stale, context.timeout);
        let _ = context.client.record::<StackVariables>(stack, context.stale, context.timeout);
        let _ = context.client.records::<Preview>(stack, context.stale, context.timeout);
        let _ = services_of(context, Some(stack));
    });
}

/// Sends the reads that a deploy of `stack` makes before it takes the lease. From now on each read is made only once.
pub fn ask_for_checks(context: &mut CommandContext, stack: &str) {
    ask_for_project(context, stack);
    context.ahead(|context| {
        let _ = check_level(context);
        let _ = read_history(context, stack);
        let _ = swarm(context).nodes();
    });
}

/// Begins to open the streams on which the planner will ask the nodes about the data of `stack`.
pub fn open_streams_for_surveys(context: &mut CommandContext, stack: &Stack) {
    if stack.is_compose() {
        let node_count = swarm(context).nodes().map_or(0, |nodes| nodes.len());
        context.client.open_streams_ahead(node_count * stack.survey_rounds(), context.timeout);
    }
}

/// Sends the reads from which the deploy of `stack` is planned. From now on each read is made only once.
pub fn ask_for_plan(context: &mut CommandContext, stack: &Stack) {
    context.client.remember_reads();
    context.ahead(|context| {
        swarm(context).ask_for_deploy(stack);
        let _ = read_history(context, &stack.name);
        let _ = protected_stacks(context);
    });
}

/// Sends the first reads that name the addresses of a deployed stack.
pub fn ask_for_addresses(context: &mut CommandContext, stack: &mut Stack) {
    let filter = Filter { labels: stack_labels(Some(&stack.name)), ..Filter::default() };
    if stack.specs_mut().any(|spec| route::is_routed(&spec.annotations.labels)) {
        let timeout = context.timeout;
        context.client.ahead(|client| {
            let _ = client.http_routes(&filter, false, timeout);
            let _ = client.https_status(true, timeout);
        });
    }
}
