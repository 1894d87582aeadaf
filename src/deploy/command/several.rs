//! Commands that take several names. With `--json`, one name gives an object and several give an array.

use serde_json::{Value, json};

use super::args::WriteArgs;
use super::context::CommandContext;
use super::exit::{DONE, Ended, Failure};
use super::ui::{Text, Ui};
use skep_base::types::api::Write;
use skep_transport::client::Written;

/// Prints all reasons against a command but the last, which ends the command.
pub fn refuse(mut problems: Vec<Failure>, ui: &Ui) -> Failure {
    let mut last = problems.pop().expect("a refusal has a reason");
    for problem in problems {
        ui.notify(&json!({ "warning": problem.json()["message"] }), Text::block(&problem.text()));
    }
    last.message.push_str("; nothing was changed");
    last
}

/// Prints the document that `read` returns for each name. Prints nothing if one of them fails.
pub fn show(
    context: &mut CommandContext,
    names: &[String],
    read: impl Fn(&mut CommandContext, &str) -> Result<Value, Failure>,
) -> Ended {
    let documents = names.iter().map(|name| read(context, name)).collect::<Result<Vec<_>, _>>()?;
    let text = Text::sections(documents.iter().map(Text::tree));
    context.ui.report(&one_or_array(documents, names), text)?;
    DONE
}

/// Sends `request` for each name in turn and prints the ids. Stops at the first failure. `action` is like `remove secret`.
pub fn write(
    context: &mut CommandContext,
    names: &[String],
    args: &WriteArgs,
    action: &str,
    request: impl Fn(String) -> Write,
) -> Ended {
    write_each(context, names, args, action, |context, name| context.write(args, request(name.to_owned())).map(Some))
}

/// [`write()`] for any kind of request. `send` returns `None` for a name that needed no write.
pub fn write_each(
    context: &mut CommandContext,
    names: &[String],
    args: &WriteArgs,
    action: &str,
    send: impl Fn(&mut CommandContext, &str) -> Result<Option<Written>, Failure>,
) -> Ended {
    send_each(context, names, args, action, &send)
}

type SendOne<'a> = &'a dyn Fn(&mut CommandContext, &str) -> Result<Option<Written>, Failure>;

/// Not generic, so that the binary has one copy of it.
fn send_each(context: &mut CommandContext, names: &[String], args: &WriteArgs, action: &str, send: SendOne) -> Ended {
    if args.change_id.is_some() && names.len() > 1 {
        return Err(Failure::usage("--change-id repeats one change; give the one name that it is about"));
    }
    let mut rows = Vec::new();
    let done = names.iter().enumerate().try_for_each(|(place, name)| {
        let written = send(context, name)
            .map_err(|failure| at_name(failure, names, place).while_attempting(|| format!("cannot {action} {name}")))?;
        let Some(written) = written else { return Ok(()) };
        rows.push(json!({ "id": written.id, "version": written.revision }));
        context.ui.print(written.id.to_string())
    });
    if !rows.is_empty() {
        context.ui.print_json(&one_or_array(rows, names))?;
    }
    done.and(DONE)
}

/// Adds to the failure of `names[place]` which names were not tried.
pub fn at_name(mut failure: Failure, names: &[String], place: usize) -> Failure {
    if names.len() > 1 {
        failure = failure.of_part(&format!("the same command for {} alone", names[place]));
    }
    let left = &names[place + 1..];
    if !left.is_empty() {
        failure.message += &format!("; not attempted: {}", left.join(" "));
    }
    failure
}

fn one_or_array(mut values: Vec<Value>, names: &[String]) -> Value {
    if names.len() == 1 { values.remove(0) } else { Value::Array(values) }
}
