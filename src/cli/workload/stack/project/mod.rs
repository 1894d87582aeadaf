//! The daily commands of a Compose project: `skep down`, `ps`, `logs`, `restart`, `stop` and `start`.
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

use self::args::{DownArgs, PsArgs, RestartArgs, ServicesArgs};
use super::protect;
use super::report::StepReport;
use crate::workload::project_args::ProjectArgs;
use crate::workload::service::{ChangeArgs, logs, past, read, restart};
use skep_base::sys::order::Order as _;
use skep_base::types::Code;
use skep_base::types::labels::{DEPENDS_ON, STOPPED};
use skep_base::types::preview::is_stack_pattern;
use skep_base::types::workload::one_off::Step;
use skep_base::types::workload::{ServiceSummary, TaskFilter, TaskSummary};
use skep_deploy::command::args::{Common, WriteArgs};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{CommandError, cannot};
use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::command::protections;
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::observer::with_warnings;
use skep_deploy::project::{DeployedNames, LocatedProject, checks};
use skep_deploy::queries::{ask_for_project, services_of, tasks_of};
use skep_deploy::start_stop::{self, Switch};
use skep_deploy::wait::WaitOptions;

pub use self::args::ProjectCommand;

/// Runs `skep down`, `ps`, `logs`, `restart`, `stop` or `start`.
pub fn project(common: &Common, command: &ProjectCommand, ui: &Ui) -> Result<Exit, CommandError> {
    match command {
        ProjectCommand::Down(args) => {
            let (mut context, names) =
                open_project(common, ui, &args.project, "`skep stack stop STACK`", Intent::Change)?;
            let stack = &names.stack;
            if args.volumes {
                let external = names.external_volumes;
                let target = down::Target { stack, external, is_confirmed: args.yes, is_quiet: args.quiet };
                down::run(&mut context, &target).map_err(cannot("remove stack", stack))?;
            } else {
                stop(&mut context, stack, args)?;
            }
        }
        ProjectCommand::Ps(args) => {
            let (context, names) = &mut open_project(common, ui, &args.project, "`skep stack ps STACK`", Intent::Read)?;
            list(context, &names.stack, args)?;
        }
        ProjectCommand::Logs(args) => {
            let (context, names) =
                &mut open_project(common, ui, &args.project, "`skep stack logs STACK`", Intent::Read)?;
            let stack = &names.stack;
            let services = select(context, stack, &args.services)?;
            logs::print(context, scope(stack, &args.services, &services), &args.options)
                .map_err(cannot("read the logs of stack", stack))?;
        }
        ProjectCommand::Restart(args) => {
            let (context, names) =
                &mut open_project(common, ui, &args.project, "`skep stack restart STACK`", Intent::Change)?;
            restart(context, &names.stack, args)?;
        }
        ProjectCommand::Stop { args, yes } => stop_services(common, ui, args, *yes)?,
        ProjectCommand::Start(args) => start_services(common, ui, args)?,
    }
    Ok(Exit::Done)
}

/// What a command does with the stack of a project. Only a change must be sure that the stack is this project's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Read,
    Change,
}

impl Intent {
    /// Connects to the project's swarm. A change is refused if another project may own the stack.
    pub fn connect(self, common: &Common, ui: &Ui, project: &LocatedProject) -> Result<CommandContext, Failure> {
        let mut context = project.connect(common, ui)?;
        ask_for_project(&mut context, &project.name);
        if self == Self::Change {
            checks::directory(&mut context, project, Some("--stack"))?;
        }
        Ok(context)
    }

    /// Call this once the stack is found. A command that changes it may poll, and so must read anew.
    pub fn finish_lookup(self, context: &mut CommandContext) {
        if self == Self::Change {
            context.client.forget_reads();
        }
    }
}

/// Connects to the swarm of the project, and reads its files. If it finds none, the hint names `stack_command`, which
/// needs no Compose file.
fn open_project(
    common: &Common,
    ui: &Ui,
    args: &ProjectArgs,
    stack_command: &str,
    intent: Intent,
) -> Result<(CommandContext, DeployedNames), Failure> {
    if args.stack.is_some() && intent == Intent::Read {
        let (context, stack) = open_stack(common, ui, args, intent)?;
        return Ok((context, DeployedNames { stack, external_volumes: BTreeSet::new() }));
    }
    let located = LocatedProject::new(args.files(), args.stack.as_deref()).map_err(|failure| {
        let alternative = format!("{stack_command} needs no file, and `skep stack ls` lists the stacks");
        let hint = if failure.hint.is_empty() { alternative } else { format!("{}; {alternative}", failure.hint) };
        failure.with_hint(hint)
    })?;
    let mut context = intent.connect(common, ui, &located)?;
    let project_name = located.name.clone();
    let names = with_warnings(ui, |warnings| located.deployed_names(&mut context, warnings))?;
    if intent == Intent::Change {
        refuse_former_name(&project_name, &names.stack)?;
    }
    intent.finish_lookup(&mut context);
    Ok((context, names))
}

/// Connects to the swarm of the project, and returns the name of its stack. The project's variables need not be set
/// yet, and with `--stack` there need be no Compose file.
pub(super) fn open_stack(
    common: &Common,
    ui: &Ui,
    args: &ProjectArgs,
    intent: Intent,
) -> Result<(CommandContext, String), Failure> {
    if let Some(pattern) = args.stack.as_ref().filter(|stack| is_stack_pattern(stack)) {
        // A pattern of previews names no project, but the files here may still name the swarm.
        let context = match LocatedProject::new(args.files(), None) {
            Ok(located) => located.connect(common, ui)?,
            Err(failure) if failure.exit == Exit::Usage => CommandContext::open(common, ui)?,
            Err(failure) => return Err(failure),
        };
        return Ok((context, pattern.clone()));
    }
    let Some(located) = args.locate()? else {
        return Ok((CommandContext::open(common, ui)?, args.stack.clone().unwrap_or_default()));
    };
    let mut context = intent.connect(common, ui, &located)?;
    let stack = located.name.clone();
    if args.stack.is_none() {
        refuse_former_name(&stack, &located.stack_name(&mut context))?;
    }
    intent.finish_lookup(&mut context);
    Ok((context, stack))
}

/// Refuses to change `stack` if only version 0.3.0 read that name from the files. Otherwise a second `skep down` of a
/// removed preview stack would stop the main stack.
fn refuse_former_name(project_name: &str, stack: &str) -> Result<(), Failure> {
    if stack == project_name {
        return Ok(());
    }
    let failure = Failure::refused(Code::NotFound, format!("the project {project_name} is not deployed"));
    Err(failure.with_hint(format!("if you mean the stack {stack}, add `--stack {stack}`")))
}

/// Runs `skep stop`.
fn stop_services(common: &Common, ui: &Ui, args: &ServicesArgs, assumes_yes: bool) -> Result<(), CommandError> {
    let (context, stack) = &mut open_stack(common, ui, &args.project, Intent::Change)?;
    if let [word] = args.services.as_slice()
        && end_detached_command(context, stack, word)?
    {
        return Ok(());
    }
    let services = select(context, stack, &args.services)?;
    if !assumes_yes {
        // A job is ended without a question, because a deploy or a rollback may be waiting for that.
        let specs = services.iter().map(|summary| &summary.service.spec);
        let lasting: Vec<_> = specs.filter(|spec| !spec.mode.is_job()).cloned().collect();
        let protected = protections::protected_stacks(context).map_err(Failure::from)?;
        protections::confirm_services(ui, "stop", &lasting, &protected)?;
    }
    let _heartbeat = ui.heartbeat(args.quiet, &format!("stopping {}", args.services.join(", ")));
    let wait = WaitOptions { is_quiet: args.quiet, ..WaitOptions::default() };
    end_detached_commands(context, stack, &services)?;
    start_stop::stop_services(context, services, wait, !args.detach, &mut StepReport::default())
}

/// Ends the stack's detached command whose id is `word`, whole or as lists show it. Returns whether there is one.
fn end_detached_command(context: &mut CommandContext, stack: &str, word: &str) -> Result<bool, Failure> {
    const SHORT_ID_CHARS: usize = 12;
    if word.len() < SHORT_ID_CHARS {
        return Ok(false);
    }
    let filter = tasks_of(stack).with_name_prefixes(vec![stack.to_owned()]);
    for TaskSummary { task, .. } in context.client.tasks(&filter, false, context.timeout)? {
        if task.is_detached() && task.id.to_string().starts_with(word) {
            context.client.write_one_off(&task.service_annotations.name, Step::Remove(task.id), context.timeout)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Ends what `skep service run --detach` has started for these services.
fn end_detached_commands(
    context: &mut CommandContext,
    stack: &str,
    services: &[ServiceSummary],
) -> Result<(), Failure> {
    let filter = tasks_of(stack).with_name_prefixes(vec![stack.to_owned()]);
    for TaskSummary { task, .. } in context.client.tasks(&filter, false, context.timeout)? {
        let is_of_services = services.iter().any(|summary| Some(summary.service.id) == task.owner_id());
        if is_of_services && task.is_detached() && task.is_wanted() && !task.status.state.is_terminal() {
            context.client.write_one_off(&task.service_annotations.name, Step::Remove(task.id), context.timeout)?;
        }
    }
    Ok(())
}

/// Runs `skep start`.
fn start_services(common: &Common, ui: &Ui, args: &ServicesArgs) -> Result<(), CommandError> {
    let (context, stack) = &mut open_stack(common, ui, &args.project, Intent::Change)?;
    let services = select(context, stack, &args.services)?;
    for other in deployed_services(context, stack)? {
        let other_name = name(&other);
        let is_named = services.iter().any(|summary| summary.service.id == other.service.id);
        let needs_other = |summary: &ServiceSummary| {
            DEPENDS_ON.of(&summary.service.spec.annotations.labels).contains_key(&other_name)
        };
        if !is_named && STOPPED.of(&other.service.spec.annotations.labels) && services.iter().any(needs_other) {
            ui.warn(&format!("the dependency {other_name} stays stopped; name it to start it too"));
        }
    }
    let _heartbeat = ui.heartbeat(args.quiet, &format!("starting {}", args.services.join(", ")));
    let wait = WaitOptions { is_quiet: args.quiet, ..WaitOptions::default() };
    start_stop::start_services(context, stack, services, wait, !args.detach, &mut StepReport::default())
}

/// Runs `skep down` without `--volumes`: stops all services of the stack, and waits until their tasks have ended.
fn stop(context: &mut CommandContext, stack: &str, args: &DownArgs) -> Result<(), CommandError> {
    let services = deployed_services(context, stack)?;
    protect::confirm(context, "stop", stack, args.yes)?;
    end_detached_commands(context, stack, &services)?;

    let _heartbeat = context.ui.heartbeat(args.quiet, &format!("stopping {stack}"));
    let wait_options = WaitOptions { is_quiet: args.quiet, fails_fast: false };
    let waits_for_tasks = true;
    start_stop::run(context, stack, Switch::Stop, wait_options, waits_for_tasks, &mut StepReport::default())?;
    if !args.quiet {
        context.ui.note(format!("{stack} is stopped, and keeps its data; `skep up` starts it again"));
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

    let is_for_people = context.ui.shows_progress(args.list.quiet) && args.list.format.get(false).is_none();
    if is_for_people && !is_filtered {
        read::service_table(context, &services)?;
        context.ui.print(Text::of([""]))?;
    }

    // A filter may name a service by its key in the Compose file. Replace each such key with the service's full name.
    let mut task_list_args = args.list.clone();
    for service_in_filter in task_list_args.services_mut() {
        let service = find(&services, stack, service_in_filter)?;
        *service_in_filter = name(service);
    }
    read::tasks_except(context, task_filter, &task_list_args, &hidden_tasks)?;

    if is_for_people {
        tell_of_stopped(&context.ui, &services);
    }
    Ok(())
}

/// Tells the user which of `services` are stopped, if any are.
fn tell_of_stopped(ui: &Ui, services: &[ServiceSummary]) {
    let stopped_services = services.iter().filter(|summary| STOPPED.of(&summary.service.spec.annotations.labels));
    let stopped_names: Vec<String> = stopped_services.map(name).collect();
    if !stopped_names.is_empty() {
        ui.note(format!("stopped until the next `skep up`: {}", stopped_names.join(", ")));
    }
}

/// Runs `skep restart`. If the user names services, it replaces their tasks. Otherwise it stops and starts the whole
/// stack.
fn restart(context: &mut CommandContext, stack: &str, args: &RestartArgs) -> Result<(), CommandError> {
    let RestartArgs { detach, wait, .. } = *args;
    let names: Vec<String> = select(context, stack, &args.services)?.iter().map(name).collect();
    let _heartbeat = context.ui.heartbeat(wait.quiet, &format!("restarting {stack}"));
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
