//! `skep context`.

use std::path::Path;

use clap::Subcommand;
use serde_json::{Value, json};

use skep_base::types::{ClusterId, Code};
use skep_deploy::command::args::Common;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::remote::{self, Context, LOCAL, MAX_LINE_BYTES, MAX_MANAGERS, SavedContexts};
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::command::{address, unlock_key};
use skep_transport::client::{Client, ManagerAddress, SshTarget};

#[derive(Clone, Debug, Subcommand)]
pub enum ContextCommand {
    /// Save a swarm under a name: by ssh://, or with the line of `skep user add` on standard input
    Add {
        /// The name
        name: String,
        /// ssh://[USER@]HOST for each manager; or HOST[:PORT], to replace the addresses in the line
        #[arg(value_name = "MANAGER")]
        managers: Vec<String>,
        /// Replace a context that has this name
        #[arg(short, long)]
        force: bool,
    },
    /// Send later commands to a context's swarm
    Use {
        /// A saved context, or `local` for this machine's node
        name: String,
    },
    /// List the contexts
    #[command(alias = "list")]
    Ls(FormatArg),
    /// Forget contexts; their keys stay valid until they expire or their users are removed
    #[command(alias = "remove")]
    Rm {
        /// The names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

pub fn run(common: &Common, command: &ContextCommand, ui: &Ui) -> Ended {
    let saved = SavedContexts::of_user()?;
    match command {
        ContextCommand::Add { name, managers, force } => {
            let context = add(ui, common, &saved, name, managers, *force)
                .map_err(|failure| failure.while_attempting(|| "cannot add the context".to_owned()))?;
            let is_current = saved.current().is_ok_and(|current| current == *name);
            ui.report(&row(name, Some(&context), is_current), name)?;
            if !is_current {
                ui.hint(&format!("choose it with `skep context use {name}`, or with --context for one command"));
            }
        }
        ContextCommand::Use { name } => {
            saved.set_current(name)?;
            warn_if_overridden(ui, common);
            ui.report(&json!({ "name": name }), name)?;
        }
        ContextCommand::Ls(format) => list(common, &saved, format, ui)?,
        ContextCommand::Rm { names } => {
            for name in names {
                saved.remove(name)?;
                if saved.current().is_ok_and(|current| current == *name) {
                    ui.warn(&format!("{name} was in use; commands fail until `skep context use` names another"));
                }
                ui.print(name)?;
            }
            ui.print_json(&json!({ "removed": names }))?;
        }
    }
    DONE
}

/// Warns if later commands will not follow the context that was just chosen.
pub(super) fn warn_if_overridden(ui: &Ui, common: &Common) {
    if common.context.is_some() || !common.socket.is_empty() || common.data_dir.is_some() {
        ui.warn("SKEP_CONTEXT, SKEP_SOCKET and SKEP_DATA_DIR come first, and one of them is set");
    }
}

fn add(
    ui: &Ui,
    common: &Common,
    saved: &SavedContexts,
    name: &str,
    managers: &[String],
    force: bool,
) -> Result<Context, Failure> {
    if saved.contains(name)? && !force {
        return Err(Failure::refused(Code::AlreadyExists, format!("a context is named {name}"))
            .with_hint("add --force to replace it"));
    }
    if managers.iter().any(|manager| manager.len() > MAX_ADDRESS_BYTES || remote::without_lines(manager) != *manager) {
        return Err(Failure::usage(
            "a context's line is no argument, because other users of this machine could read it",
        )
        .with_hint("give the line of `skep user add` on standard input"));
    }
    if managers.len() > MAX_MANAGERS {
        return Err(Failure::usage(format!("a context has at most {MAX_MANAGERS} managers")));
    }
    let context = if managers.iter().any(|manager| SshTarget::parse(Path::new(manager)).is_some()) {
        let context = Context { swarm: ClusterId(0), managers: managers.to_vec(), user: None, advertised: Vec::new() };
        Context { swarm: find_swarm(ui, common, &context)?, ..context }
    } else {
        let complete = |it: &String| address::complete("the manager", it, Some(address::DEFAULT_PORT), ui);
        let managers = managers.iter().map(complete).collect::<Result<Vec<_>, _>>()?;
        let line = unlock_key::read_unseen(ui, "context's line", MAX_LINE_BYTES)?;
        let line = skep_base::text::token(&line).map_err(|why| Failure::usage(format!("standard input, {why}")))?;
        if line.is_empty() {
            return Err(Failure::usage("standard input is empty")
                .with_hint("give it the line of `skep user add`, or name the managers as ssh://[USER@]HOST"));
        }
        let given = Context::from_line(&line)?;
        if managers.is_empty() { given } else { Context { managers, advertised: Vec::new(), ..given } }
    };
    context.addresses()?;
    saved.write(name, &context)?;
    Ok(context)
}

/// Asks each machine for its swarm. Here `ssh` may ask a person, so that it learns each machine's key.
fn find_swarm(ui: &Ui, common: &Common, context: &Context) -> Result<ClusterId, Failure> {
    let mut found = None;
    let mut failures = Vec::new();
    for (address, name) in context.addresses()?.into_iter().zip(&context.managers) {
        let ManagerAddress::Ssh(target) = address else { continue };
        match Client::ssh(target.with_connect_timeout(), common.timeout).map(|client| client.hello().clone()) {
            Ok(hello) if hello.raft_id.is_none() => failures.push(
                Failure::refused(Code::FailedPrecondition, format!("{name} is not a running manager"))
                    .with_hint("`skep members` on a manager lists the managers"),
            ),
            Ok(hello) => {
                let (swarm, first) = *found.get_or_insert((hello.cluster_id, name));
                if swarm != hello.cluster_id {
                    let message = format!("{first} and {name} belong to different swarms");
                    return Err(Failure::refused(Code::FailedPrecondition, message).with_hint("add a context for each"));
                }
            }
            Err(error) => failures.push(error.into()),
        }
    }
    let Some((swarm, _)) = found else { return Err(failures.swap_remove(0)) };
    for failure in failures {
        ui.warn(&format!("{}; the context names it all the same", failure.message));
    }
    Ok(swarm)
}

/// The current one is the one that other commands would follow now, which may be the line in `SKEP_CONTEXT`.
fn list(common: &Common, saved: &SavedContexts, format: &FormatArg, ui: &Ui) -> Result<(), Failure> {
    let selected = remote::select(common).inspect_err(|failure| ui.warn(&failure.message));
    let mut rows = vec![row(LOCAL, None, matches!(selected, Ok(None)))];
    let selected = selected.ok().flatten();
    for name in saved.names()? {
        let context = saved.read(&name).inspect_err(|it| ui.warn(&format!("{name}: {}", it.message))).ok();
        rows.push(row(&name, context.as_ref(), selected.as_ref().is_some_and(|it| it.name.as_ref() == Some(&name))));
    }
    rows.extend(selected.filter(|it| it.name.is_none()).map(|it| row("$SKEP_CONTEXT", Some(&it.context), true)));
    if let Some(format) = format.unless_plain_table() {
        return format.print_documents(ui, &rows).map(drop);
    }
    let document = json!(rows);
    for row in &mut rows {
        row["current"] = if row["current"] == true { "*" } else { "" }.into();
        let managers = row["managers"].as_array().into_iter().flatten().filter_map(Value::as_str);
        row["managers"] = managers.collect::<Vec<_>>().join(",").into();
    }
    let columns =
        [("NAME", "name"), ("CURRENT", "current"), ("SWARM", "swarm"), ("USER", "user"), ("MANAGERS", "managers")];
    ui.report(&document, Text::table(&columns, &rows))
}

fn row(name: &str, context: Option<&Context>, is_current: bool) -> Value {
    json!({
        "name": name,
        "current": is_current,
        "swarm": context.map(|it| it.swarm),
        "user": context.and_then(|it| it.user.as_ref()).map(|user| &user.name),
        "managers": context.map_or(&[][..], |it| &it.managers),
    })
}

/// A host name, a user and the path of a socket.
const MAX_ADDRESS_BYTES: usize = 512;
