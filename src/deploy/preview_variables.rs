//! Gives a preview the variables that an admin has stored under its pattern, such as `shop-pr-*`.

use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::variables;
use skep_base::types::preview::Preview;
use skep_base::types::workload::variables::StackVariables;
use skep_transport::client::ClientError;

/// Returns the variables with which a stack is deployed. A preview's own variables win over those of its pattern.
pub fn read_with_inherited(context: &mut CommandContext, stack: &str) -> Result<StackVariables, Failure> {
    let own = variables::read(context, stack)?;
    let Some(pattern) = pattern_of(context, stack)? else { return Ok(own) };
    let mut all = variables::read(context, &pattern)?;
    all.stack = stack.to_owned();
    all.are_values_hidden |= own.are_values_hidden;
    all.values.extend(own.values);
    Ok(all)
}

/// Returns the pattern of a preview, or the one through which the user would create the stack.
fn pattern_of(context: &mut CommandContext, stack: &str) -> Result<Option<String>, ClientError> {
    // A list is narrowed for a deployer, whereas the read of another stack's record would be refused.
    let previews = context.client.records::<Preview>(stack, context.stale, context.timeout)?;
    if let Some(record) = previews.into_iter().find(|record| record.value.stack == stack) {
        return Ok(Some(record.value.pattern));
    }
    let user = context.client.read_restricted_user(context.stale, context.timeout)?;
    Ok(user.and_then(|user| user.pattern_for(stack).map(str::to_owned)))
}
