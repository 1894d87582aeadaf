//! `skep stack`: parses the arguments of the stack commands, and prints their output.
//!
//! The code that changes a stack is in [`skep_deploy`].

mod args;
mod env;
mod history;
mod project;
mod protect;
mod report;
mod up;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use self::project::Intent;
use self::project::down;
use self::report::StepReport;
use super::service::{logs, read, sites};
use super::volume::restore::stack::StackRestore;
use skep_base::types::api::Filter;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::https::route;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{CommandError, cannot};
use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::command::format::{FormatArg, rows};
use skep_deploy::command::parse::FilterTerm;
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::command::{protections, remote};
use skep_deploy::observer::with_warnings;
use skep_deploy::project::files::{self, FileOptions};
use skep_deploy::project::{LocatedProject, checks};
use skep_deploy::queries::{self, require, services_of, tasks_of};
use skep_deploy::stack::{NAMESPACE_LABEL, Warnings, stack_labels};
use skep_deploy::start_stop::{self, Switch};
use skep_deploy::{data_rollback, git, removal, rollback, rollout};

pub use args::{RollbackArgs, StackCommand};
pub use env::{EnvCommand, env};
pub use project::{ProjectCommand, project};
pub use up::{UpArgs, up};

/// Runs a subcommand of `skep stack`.
pub fn stack(common: &Common, command: &StackCommand, ui: &Ui) -> Result<Exit, CommandError> {
    match command {
        StackCommand::Deploy(args) => deploy(common, ui, args)?,
        StackCommand::Config { files, stack, quiet } => config(common, ui, files, stack.as_deref(), *quiet)?,
        StackCommand::Ls(format) => list(&mut CommandContext::open(common, ui)?, format)?,
        StackCommand::Services { stack, list } => {
            let (context, stack) = &mut open(common, ui, stack, Intent::Read)?;
            require(context, stack)?;
            let mut list = list.clone();
            list.filter.push(FilterTerm::Label(NAMESPACE_LABEL.to_owned(), Some(stack.clone())));
            read::services(context, &list)?;
        }
        StackCommand::Ps { stack, list } => {
            let (context, stack) = &mut open(common, ui, stack, Intent::Read)?;
            // A stack that was just removed may still have tasks, and they are listed. An unknown stack is therefore an
            // error only if it has no tasks.
            let tasks = context.client.tasks_as(&tasks_of(stack), context.stale, context.timeout, drop);
            if tasks.map_err(Failure::from)?.is_empty() {
                require(context, stack)?;
            }
            read::tasks(context, tasks_of(stack), list)?;
        }
        StackCommand::Logs { stack, options } => {
            let (context, stack) = &mut open(common, ui, stack, Intent::Read)?;
            require(context, stack)?;
            logs::print(context, tasks_of(stack), options).map_err(cannot("read the logs of stack", stack))?;
        }
        StackCommand::History { stack, format } => {
            let (context, stack) = &mut open(common, ui, stack, Intent::Read)?;
            history::list(context, stack, format)?;
        }
        StackCommand::Rollback(args) => {
            let (context, stack) = &mut open(common, ui, &args.name, Intent::Change)?;
            roll_back(context, stack, args)?;
        }
        StackCommand::Protect { stack, off } => {
            let (context, stack) = &mut open(common, ui, stack, Intent::Change)?;
            protect::set(context, stack, !off).map_err(cannot("change the protection of stack", stack))?;
        }
        StackCommand::Stop { args, yes } => {
            let (mut context, stack) = open(common, ui, &args.name, Intent::Change)?;
            protect::confirm(&mut context, "stop", &stack, *yes)?;
            switch((context, stack), Switch::Stop, args)?;
        }
        StackCommand::Start(args) => switch(open(common, ui, &args.name, Intent::Change)?, Switch::Start, args)?,
        StackCommand::Restart(args) => switch(open(common, ui, &args.name, Intent::Change)?, Switch::Restart, args)?,
        StackCommand::Rm { stacks, volumes: true, yes, .. } => remove_with_volumes(common, ui, stacks, *yes)?,
        StackCommand::Rm { stacks, detach, yes, .. } => {
            let context = &mut open_named(common, ui, stacks)?;
            for stack in stacks {
                protect::confirm(context, "remove", stack, *yes)?;
            }
            let waits = *detach == Some(false);
            removal::remove(context, stacks, waits, &mut StepReport::default())?;
        }
    }
    Ok(Exit::Done)
}

/// Runs `skep stack rm --volumes`.
fn remove_with_volumes(common: &Common, ui: &Ui, stacks: &[String], is_confirmed: bool) -> Result<(), Failure> {
    let [stack] = stacks else {
        return Err(Failure::usage("--volumes takes one stack").with_hint("run the command for each"));
    };
    let context = &mut open_named(common, ui, stacks)?;
    let target = down::Target { stack, external: BTreeSet::new(), is_confirmed, is_quiet: false };
    down::run(context, &target).map_err(cannot("remove stack", stack))
}

/// Runs `skep stack deploy`.
fn deploy(common: &Common, ui: &Ui, args: &args::DeployArgs) -> Result<(), CommandError> {
    let options = args.options();
    let located = LocatedProject::new(args.files.options(), args.stack.as_deref())?;
    args.wait.check(args.detach)?;

    let _heartbeat = ui.heartbeat(args.wait.quiet, "connecting to the swarm");
    let context = &mut located.connect(common, ui)?;
    queries::ask_for_checks(context, &located.name);
    if !options.is_dry_run {
        queries::check_level(context).map_err(cannot("deploy stack", &located.name))?;
    }
    checks::directory(context, &located, None).map_err(cannot("deploy stack", &located.name))?;
    let (loaded, mut stack) = with_warnings(ui, |warnings| {
        let loaded = located.load(context, warnings)?;
        rollout::read(&options, &loaded, warnings).map(|stack| (loaded, stack))
    })?;
    checks::override_file(context, &loaded).map_err(cannot("deploy stack", &stack.name))?;
    checks::values(context, &mut stack).map_err(cannot("deploy stack", &stack.name))?;
    loaded.mark(&mut stack, context)?;
    let commit = git::commit_of(ui, &loaded.project.directory);
    let mut report = StepReport::new(args.dry_run);
    rollout::deploy(context, &mut stack, &options, commit, &mut report)?;

    // Print the URLs of the stack's sites.
    if !args.dry_run && stack.specs_mut().any(|spec| route::is_routed(&spec.annotations.labels)) {
        let filter = Filter { labels: stack_labels(Some(&stack.name)), ..Filter::default() };
        let waits = args.detach != Some(true);
        let routes = sites::announce(context, &filter, waits, args.wait.quiet);
        if waits {
            sites::check_working(routes.iter().filter(|route| report.written_services.contains(&route.service)))?;
        }
    }
    Ok(())
}

/// Runs `skep rollback`, which finds its stack and its swarm as `skep up` does.
pub fn roll_back_project(common: &Common, args: &RollbackArgs, ui: &Ui) -> Result<Exit, CommandError> {
    let (context, stack) = &mut project::open_stack(common, ui, &args.name.as_flags(), Intent::Change)?;
    roll_back(context, stack, args)?;
    Ok(Exit::Done)
}

/// Runs `skep stack rollback`, and then prints the URLs of the stack's sites.
fn roll_back(context: &mut CommandContext, stack: &str, args: &RollbackArgs) -> Result<(), CommandError> {
    let options = args.options();
    let _heartbeat = context.ui.heartbeat(args.quiet, &format!("rolling back {stack}"));
    let report = &mut StepReport::new(options.is_dry_run);
    if args.with_data {
        data_rollback::run(context, stack, &options, &mut StackRestore::new(options.is_quiet), report)?;
    } else {
        rollback::run(context, stack, &options, report)?;
    }
    if !options.is_dry_run {
        let filter = Filter { labels: stack_labels(Some(stack)), ..Filter::default() };
        sites::announce(context, &filter, !options.is_detached, options.is_quiet);
    }
    Ok(())
}

/// Runs `skep stack stop`, `start` or `restart`.
fn switch(mut opened: (CommandContext, String), switch: Switch, args: &args::SwitchArgs) -> Result<(), CommandError> {
    let (context, stack) = &mut opened;
    args.wait.check(args.detach)?;
    let waits = args.detach != Some(true);
    start_stop::run(context, stack, switch, args.wait.options(), waits, &mut StepReport::default())
}

/// Connects to the swarm of a stack, and returns the connection and the stack's name. If `arg` gives no name, the name
/// comes from the Compose project in the working directory.
fn open(common: &Common, ui: &Ui, arg: &args::NameArg, intent: Intent) -> Result<(CommandContext, String), Failure> {
    if arg.project.is_given() {
        return project::open_stack(common, ui, &arg.as_flags(), intent);
    }
    if let Some(name) = &arg.stack {
        return Ok((open_named(common, ui, std::slice::from_ref(name))?, name.clone()));
    }
    let located = LocatedProject::new(FileOptions::of_directory(), None).map_err(|failure| {
        Failure::usage(format!("the command names no stack: {}", failure.message))
            .with_hint("give the stack's name; `skep stack ls` lists the stacks")
    })?;
    let mut context = intent.connect(common, ui, &located)?;
    let names = located.deployed_names(&mut context, &mut Warnings::default())?;
    intent.finish_lookup(&mut context);
    Ok((context, names.stack))
}

/// Connects to the swarm that has the named stacks.
///
/// If the Compose project in the working directory is one of these stacks, its files choose the swarm. Otherwise a
/// command copied from a hint, which always names the stack, could reach production's `shop` instead of staging's.
fn open_named(common: &Common, ui: &Ui, stacks: &[String]) -> Result<CommandContext, Failure> {
    if remote::is_undecided(common)
        && let Ok(located) = LocatedProject::new(FileOptions::of_directory(), None)
        && stacks.contains(&located.name)
    {
        return located.connect(common, ui);
    }
    CommandContext::open(common, ui)
}

/// Runs `skep stack config`. It asks a swarm only for the variables of `stack`.
fn config(common: &Common, ui: &Ui, args: &args::FileArgs, stack: Option<&str>, quiet: bool) -> Result<(), Failure> {
    let project = with_warnings(ui, |warnings| {
        let project = if stack.is_some() {
            let located = LocatedProject::new(args.options(), stack)?;
            let context = &mut located.connect(common, ui)?;
            located.load(context, warnings)?.project
        } else {
            files::load(args.options(), None, warnings)?
        };
        // If the project has no name, the check uses the one-letter stack name `s`. Service names begin with the stack
        // name, so the shortest one cannot make a valid service name too long.
        project.check(project.name()?.unwrap_or("s"), warnings)?;
        Ok::<_, Failure>(project)
    })?;
    if quiet {
        return Ok(());
    }
    ui.report(&project.to_json(), Text::block(&project.to_yaml()))
}

/// Runs `skep stack ls`.
fn list(context: &mut CommandContext, format: &FormatArg) -> Result<(), Failure> {
    let services = services_of(context, None)?;
    let mut stacks: BTreeMap<&String, Vec<&ServiceSummary>> = BTreeMap::new();
    for summary in &services {
        if let Some(name) = summary.service.spec.annotations.labels.get(NAMESPACE_LABEL) {
            stacks.entry(name).or_default().push(summary);
        }
    }
    if let Some(template) = format.get(false) {
        let stack_rows = stacks.iter().map(|(name, services)| rows::stack(name, services.len()));
        return template.print(&context.ui, &rows::STACK, stack_rows).map(drop);
    }
    let protected = protections::protected_stacks(context)?;
    let mut table = Vec::new();
    for (name, services) in stacks {
        // Jobs and one-shot services are not counted, because their tasks are not meant to keep running.
        let long_running: Vec<_> =
            services.iter().filter(|summary| !summary.service.spec.mode.is_job() && !summary.is_done()).collect();
        let running: u64 = long_running.iter().map(|summary| summary.running).sum();
        let desired: u64 = long_running.iter().map(|summary| summary.desired).sum();
        let mut row = json!({ "name": name, "services": services.len(), "running": running, "desired": desired });
        if protected.contains(name) {
            row["protected"] = true.into();
        }
        table.push(row);
    }
    let mut columns = vec![("NAME", "name"), ("SERVICES", "services"), ("RUNNING", "running"), ("DESIRED", "desired")];
    if !protected.is_empty() {
        columns.push(("PROTECTED", "protected"));
    }
    context.ui.rows(&columns, &table)
}
