//! Reads and changes the variables that the swarm keeps for a stack.

use std::collections::BTreeMap;

use crate::command::context::CommandContext;
use crate::command::error::{cannot, repeatable};
use crate::command::exit::Failure;
use skep_base::types::record::Versioned;
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::{Code, Expect};
use skep_transport::client::ClientError;

/// Maps the names of variables to their values.
pub type Values = BTreeMap<String, String>;

/// Returns the variables of a stack. There are none for the deployer of another stack.
pub fn read(context: &mut CommandContext, stack: &str) -> Result<StackVariables, Failure> {
    let stored = context.client.record::<StackVariables>(stack, context.stale, context.timeout);
    let stored = stored.map_err(cannot("read the variables of stack", stack))?;
    Ok(stored.map(|record| record.value).unwrap_or_default())
}

/// Returns the values of the variables, or the refusal for a viewer.
pub fn values_of(variables: StackVariables) -> Result<Values, Failure> {
    if variables.are_values_hidden {
        let why = format!("a viewer sees only the names of the variables of stack {}", variables.stack);
        return Err(Failure::refused(Code::PermissionDenied, why).with_hint("use the key of a deployer or an admin"));
    }
    Ok(variables.values)
}

/// Lets `edit` change the variables of a stack, and stores the result in one write. If another command has changed
/// them meanwhile, `edit` is called again with that command's result.
pub fn change<T>(
    context: &mut CommandContext,
    stack: &str,
    edit: impl Fn(&mut Values) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut attempt = 1;
    loop {
        let stored = context.client.record::<StackVariables>(stack, false, context.timeout)?;
        let mut values = match &stored {
            Some(record) => values_of(record.value.clone())?,
            None => Values::new(),
        };
        let result = edit(&mut values)?;
        match store(context, stack, stored, values) {
            Ok(()) => return Ok(result),
            Err(ClientError::Refused(status)) if CONFLICTS.contains(&status.code) && attempt < ATTEMPTS => attempt += 1,
            Err(error) => return Err(repeatable(error)),
        }
    }
}

/// Replaces the `stored` variables with `values`. A stack without variables has no record, which would reserve its name.
fn store(
    context: &mut CommandContext,
    stack: &str,
    stored: Option<Versioned<StackVariables>>,
    values: Values,
) -> Result<(), ClientError> {
    let client = &mut context.client;
    let timeout = context.timeout;
    let written = match stored {
        None if values.is_empty() => return Ok(()),
        None => {
            let record = StackVariables { stack: stack.to_owned(), values, are_values_hidden: false };
            client.put_record(&record, Some(Expect::Absent), timeout)
        }
        Some(old) if values.is_empty() => client.remove_record::<StackVariables>(stack, Some(old.version), timeout),
        Some(old) if old.value.values == values => return Ok(()),
        Some(old) => client.update_record(old, |record| record.values = values, timeout),
    };
    written.map(drop)
}

/// The refusals of a write to a record that another command has changed, created or removed.
const CONFLICTS: [Code; 3] = [Code::Aborted, Code::AlreadyExists, Code::NotFound];
const ATTEMPTS: u32 = 10;
