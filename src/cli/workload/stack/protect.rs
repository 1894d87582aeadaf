//! `skep stack protect`, and the question before a protected stack is stopped or removed.

use serde_json::json;

use skep_base::types::Code;
use skep_base::types::workload::protected::ProtectedStack;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{cannot, repeatable};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::protections::is_protected;
use skep_deploy::queries::{read_history, require};

/// Turns the protection of a stack on or off. Doing that twice is no error.
pub fn set(context: &mut CommandContext, stack: &str, protects: bool) -> Result<(), Failure> {
    if protects {
        turn_on(context, stack)?;
    } else if is_protected(context, stack)? {
        context.client.remove_record::<ProtectedStack>(stack, None, context.timeout).map_err(repeatable)?;
    } else {
        require(context, stack)?;
    }
    context.ui.report(
        &json!({ "stack": stack, "protected": protects }),
        format!("{stack} is {}", if protects { "protected" } else { "not protected" }),
    )
}

fn turn_on(context: &mut CommandContext, stack: &str) -> Result<(), Failure> {
    let services = require(context, stack)?;
    let record = ProtectedStack { stack: stack.to_owned() };
    context.client.put_record(&record, None, context.timeout).map_err(repeatable)?;

    let has_inputs = read_history(context, stack)?.revisions.last().is_some_and(|newest| newest.inputs.is_some());
    if !has_inputs && services.iter().any(|summary| summary.service.spec.is_of_compose()) {
        let why = "the last deploy has not recorded its files and variables";
        context.ui.warn(&format!("{why}; deploy once, so that later deploys can be compared with it"));
    }
    Ok(())
}

/// Asks before a command does `verb` to a protected stack, unless the command has `--yes`.
pub fn confirm(context: &mut CommandContext, verb: &str, stack: &str, assumes_yes: bool) -> Result<(), Failure> {
    let action = format!("{verb} stack");
    if assumes_yes || !is_protected(context, stack).map_err(cannot(&action, stack))? {
        return Ok(());
    }
    let question = format!("The stack {stack} is protected. Do you want to {verb} it?");
    context.ui.confirm(&question, false).map_err(|_| {
        let refusal = Failure::refused(Code::FailedPrecondition, "it is protected, and this was not confirmed");
        cannot(&action, stack)(refusal.with_hint("if you mean this stack, add --yes"))
    })
}
