//! The daily commands of a Compose project: `skep down`, `ps`, `logs` and `restart`.
//!
//! These commands find their stack and their swarm as `skep up` does, and touch no service outside that stack.
//!
//! Not here: how other commands accept a service's key in the Compose file, such as `web` for `shop_web` (`cli::keys`).
//!
//! | file | job |
//! |---|---|
//! | `args` | the grammar |
//! | `ownership` | decides which data `down --volumes` may delete |
//! | `down` | asks, and removes the stack with that data |

mod args;
pub(super) mod down;
mod ownership;

use std::collections::BTreeSet;

use self::args::{DownArgs, ProjectArgs, PsArgs, RestartArgs};
use super::protect;
use super::report::StepReport;
use crate::cli::workload::service::{ChangeArgs, logs, past, read, restart};
use crate::command::args::{Common, WriteArgs};
use crate::command::context::CommandContext;
use crate::command::error::{CommandError, cannot};
use crate::command::exit::{Exit, Failure};
use crate::command::heartbeat::Heartbeat;
use crate::command::output::{Output, tell};
use crate::deploy::observer::with_warnings;
use crate::deploy::project::LoadedProject;
use crate::deploy::project::files::FileOptions;
use crate::deploy::queries::{services_of, tasks_of};
use crate::deploy::start_stop::{self, Switch};
use crate::deploy::wait::WaitOptions;
use crate::stack::Warnings;
use skep_base::sys::order::Order as _;
use skep_base::types::Code;
use skep_base::types::labels::STOPPED;
use skep_base::types::workload::{ServiceSummary, TaskFilter};

pub use self::args::ProjectCommand;

/// Runs `skep down`, `ps`, `logs` or `restart`.
pub fn project(common: &Common, command: &ProjectCommand, out: Output) -> Result<Exit, CommandError> {
    let mut loaded = load_project(command)?;
    let context = &mut loaded.connect(common, out)?;
    let project_name = loaded.name.clone();
    with_warnings(context.out.json, |warnings| loaded.keep_former_names(context, warnings))?;
    let stack = &loaded.name;
    // `keep_former_names` may have switched to the stack name that version 0.3.0 read from the files. `down` and
    // `restart` refuse to act on that other stack. Otherwise a second `skep down` of a removed preview stack would stop
    // the main stack.
    let has_switched_stack = *stack != project_name;
    let changes_stack = matches!(command, ProjectCommand::Down(_) | ProjectCommand::Restart(_));
    if has_switched_stack && changes_stack {
        let failure = Failure::refused(Code::NotFound, format!("the project {project_name} is not deployed"));
        return Err(failure.with_hint(format!("if you mean the stack {stack}, add `--stack {stack}`")).into());
    }
    match command {
        ProjectCommand::Down(args) if args.volumes => {
            let external = loaded.project.external_volumes(stack);
            let target = down::Target { stack, external, is_confirmed: args.yes, is_quiet: args.quiet };
            down::run(context, &target).map_err(cannot("remove stack", stack))?;
        }
        ProjectCommand::Down(args) => stop(context, stack, args)?,
        ProjectCommand::Ps(args) => list(context, stack, args)?,
        ProjectCommand::Logs(args) => {
            let services = select(context, stack, &args.services)?;
            logs::print(context, scope(stack, &args.services, &services), &args.options)
                .map_err(cannot("read the logs of stack", stack))?;
        }
        ProjectCommand::Restart(args) => restart(context, stack, args)?,
    }
    Ok(Exit::Done)
}

/// Loads the Compose project that `command` is about. If that fails, the hint names the equivalent `skep stack`
/// command, which needs no Compose file.
fn load_project(command: &ProjectCommand) -> Result<LoadedProject, Failure> {
    let (args, stack_command) = match command {
        ProjectCommand::Down(args) => (&args.project, "`skep stack stop STACK`"),
        ProjectCommand::Ps(args) => (&args.project, "`skep stack ps STACK`"),
        ProjectCommand::Logs(args) => (&args.project, "`skep stack logs STACK`"),
        ProjectCommand::Restart(args) => (&args.project, "`skep stack restart STACK`"),
    };
    let ProjectArgs { stack, compose_file, env_file } = args.clone();
    let files = FileOptions { compose_files: compose_file, env_files: env_file, ..FileOptions::of_directory() };
    LoadedProject::new(files, stack.as_deref(), &mut Warnings::default()).map_err(|failure| {
        let alternative = format!("{stack_command} needs no file, and `skep stack ls` lists the stacks");
        let hint = if failure.hint.is_empty() { alternative } else { format!("{}; {alternative}", failure.hint) };
        failure.with_hint(hint)
    })
}

/// Runs `skep down` without `--volumes`: stops all services of the stack, and waits until their tasks have ended.
fn stop(context: &mut CommandContext, stack: &str, args: &DownArgs) -> Result<(), CommandError> {
    // Fail with a helpful message if the project is not deployed. The services themselves are not needed here.
    deployed_services(context, stack)?;
    protect::confirm(context, "stop", stack, args.yes)?;

    let is_silent = args.quiet || context.out.json;
    let _heartbeat = Heartbeat::start(is_silent, &format!("stopping {stack}"));
    let wait_options = WaitOptions { is_quiet: args.quiet, fails_fast: false };
    let waits_for_tasks = true;
    start_stop::run(context, stack, Switch::Stop, wait_options, waits_for_tasks, &mut StepReport::default())?;
    if !is_silent {
        tell(&format!("{stack} is stopped, and keeps its data; `skep up` starts it again"));
    }
    Ok(())
}

/// Runs `skep ps`. The default output has a table of the services above the table of the tasks. The tasks alone would
/// show no URLs, and would omit a service that has no tasks.
fn list(context: &mut CommandContext, stack: &str, args: &PsArgs) -> Result<(), Failure> {
    let services = select(context, stack, &args.services)?;
    let task_filter = scope(stack, &args.services, &services);
    let is_filtered = !args.list.filter.is_empty();
    let shows_past_tasks = args.all || is_filtered;
    let hidden_tasks = if shows_past_tasks { BTreeSet::new() } else { past::tasks(context, &task_filter)? };

    let is_for_people = !context.out.json && !args.list.quiet && args.list.format.get(false).is_none();
    if is_for_people && !is_filtered {
        read::service_table(context, &services)?;
        context.out.line("")?;
    }

    // A filter may name a service by its key in the Compose file. Replace each such key with the service's full name.
    let mut task_list_args = args.list.clone();
    for service_in_filter in task_list_args.services_mut() {
        let service = find(&services, stack, service_in_filter)?;
        *service_in_filter = name(service);
    }
    read::tasks_except(context, task_filter, &task_list_args, &hidden_tasks)?;

    if is_for_people {
        tell_of_stopped(&services);
    }
    Ok(())
}

/// Tells the user which of `services` are stopped, if any are.
fn tell_of_stopped(services: &[ServiceSummary]) {
    let stopped_services = services.iter().filter(|summary| STOPPED.of(&summary.service.spec.annotations.labels));
    let stopped_names: Vec<String> = stopped_services.map(name).collect();
    if !stopped_names.is_empty() {
        tell(&format!("stopped until the next `skep up`: {}", stopped_names.join(", ")));
    }
}

/// Runs `skep restart`. If the user names services, it replaces their tasks. Otherwise it stops and starts the whole
/// stack.
fn restart(context: &mut CommandContext, stack: &str, args: &RestartArgs) -> Result<(), CommandError> {
    let RestartArgs { detach, wait, .. } = *args;
    let names: Vec<String> = select(context, stack, &args.services)?.iter().map(name).collect();
    let _heartbeat = Heartbeat::start(wait.quiet || context.out.json, &format!("restarting {stack}"));
    let restarts_whole_stack = args.services.is_empty();
    if restarts_whole_stack {
        wait.check(detach)?;
        let waits = detach != Some(true);
        start_stop::run(context, stack, Switch::Restart, wait.options(), waits, &mut StepReport::default())
    } else {
        restart::run(context, &names, &ChangeArgs { detach, wait, write: WriteArgs { change_id: None } })
    }
}

/// Returns the services that the user has named in `words`, or all services of the stack if `words` is empty.
fn select(context: &mut CommandContext, stack: &str, words: &[String]) -> Result<Vec<ServiceSummary>, Failure> {
    let services = deployed_services(context, stack)?;
    if words.is_empty() {
        return Ok(services);
    }
    words.iter().map(|word| find(&services, stack, word).cloned()).collect()
}

/// Returns the services of the stack, sorted by name. Fails if it has none.
fn deployed_services(context: &mut CommandContext, stack: &str) -> Result<Vec<ServiceSummary>, Failure> {
    let mut services = services_of(context, Some(stack))?;
    if services.is_empty() {
        return Err(Failure::refused(Code::NotFound, format!("the project {stack} is not deployed"))
            .with_hint("`skep up` deploys it; if `skep stack ls` lists it under another name, add --stack NAME"));
    }
    services.order_by_key(name);
    Ok(services)
}

/// Returns the service that `word` names, by its full name or by its key in the Compose file.
fn find<'a>(services: &'a [ServiceSummary], stack: &str, word: &str) -> Result<&'a ServiceSummary, Failure> {
    let prefix = format!("{stack}_");
    for wanted in [word.to_owned(), format!("{prefix}{word}")] {
        let found = services.iter().find(|summary| summary.service.spec.annotations.name.eq_ignore_ascii_case(&wanted));
        if let Some(summary) = found {
            return Ok(summary);
        }
    }

    // No service matches, so the hint lists the keys that exist.
    let names = services.iter().map(|summary| summary.service.spec.annotations.name.as_str());
    let keys: Vec<&str> = names.map(|name| name.strip_prefix(&prefix).unwrap_or(name)).collect();
    Err(Failure::refused(Code::NotFound, format!("the stack {stack} has no service {word:.80}"))
        .with_hint(format!("it has {:.400}; `skep up` deploys new services", keys.join(", "))))
}

/// Returns the filter for the tasks of `services`. `words` holds the service names from the command line. If the user
/// has named none, the filter matches the whole stack, including services that a later deploy adds.
fn scope(stack: &str, words: &[String], services: &[ServiceSummary]) -> TaskFilter {
    if words.is_empty() {
        return tasks_of(stack);
    }
    TaskFilter::default().with_services(services.iter().map(name).collect())
}

fn name(summary: &ServiceSummary) -> String {
    summary.service.spec.annotations.name.clone()
}
