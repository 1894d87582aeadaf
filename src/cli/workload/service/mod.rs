//! The commands about services and tasks: `skep service`, `skep task`, `skep node ps`, and the wait for a drain.
//!
//! A command that changes tasks writes, prints the service's id, and then waits (`deploy::wait`). Standard output gets
//! only the id or JSON, and progress goes to standard error. The swarm does not know of the wait, so Ctrl-C ends only
//! the wait and not the change.

mod args;
mod change;
pub mod data;
pub mod drain;
pub mod events;
pub mod logs;
pub mod past;
pub mod ports;
pub mod read;
pub mod restart;
pub mod rows;
pub mod session_args;
pub mod sites;
pub mod spec;
mod why;

pub use args::{ChangeArgs, LogArgs, ServiceCommand, TaskCommand, TaskListArgs, WaitArgs};
pub use read::node_ps;

use skep_base::types::workload::TaskFilter;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{CommandError, cannot};
use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::command::tasks::of_task;
use skep_deploy::command::ui::Ui;
use skep_deploy::wait::{Goal, Target, Waiter};

/// Runs a subcommand of `skep service`.
pub fn service(common: &Common, command: &ServiceCommand, ui: &Ui) -> Result<Exit, CommandError> {
    // The connection is opened only after the files are read, so that it does not idle while a person types a file on
    // standard input.
    let open = || CommandContext::open(common, ui);
    match command {
        ServiceCommand::Create(args) => {
            let (spec, warnings) = spec::create(&args.flags).map_err(cannot("create service", &args.flags.name))?;
            change::create(&mut open()?, spec, &warnings, args)?;
        }
        ServiceCommand::Update(args) if args.rollback => {
            change::rollback(&mut open()?, &args.service.service, &args.change, args.yes)?;
        }
        ServiceCommand::Update(args) => {
            let edit = spec::Edit::new(&args.flags).map_err(cannot("update service", &args.service.service))?;
            change::update(&mut open()?, args, &edit)?;
        }
        ServiceCommand::Restart { services, change } => restart::run(&mut open()?, services, change)?,
        ServiceCommand::Scale { targets, change } => change::scale(&mut open()?, targets, change)?,
        ServiceCommand::Rollback { service, change, yes } => {
            change::rollback(&mut open()?, &service.service, change, *yes)?;
        }
        ServiceCommand::Rebalance { service, dry_run, change } => {
            change::rebalance(&mut open()?, &service.service, *dry_run, change)?;
        }
        ServiceCommand::Rm { services, yes, version, write } => {
            change::remove(&mut open()?, services, version.if_version, write, *yes)?;
        }
        ServiceCommand::Wait { services, wait } => wait_for_services(&mut open()?, services, *wait)?,
        ServiceCommand::Ls(args) => read::services(&mut open()?, args)?,
        ServiceCommand::Ps { services, list } => {
            read::tasks(&mut open()?, TaskFilter::default().with_services(services.clone()), list)?;
        }
        ServiceCommand::Inspect { services } => {
            return Ok(skep_deploy::command::several::show(&mut open()?, services, read::service_document)?);
        }
        ServiceCommand::Run(_) => unreachable!("it has exit codes of its own, so `main` runs it"),
        ServiceCommand::Why(arg) => why::service(&mut open()?, &arg.service)?,
        ServiceCommand::Logs { service, options } => {
            logs::print(&mut open()?, TaskFilter::of_service(&service.service), options)
                .map_err(cannot("read the logs of service", &service.service))?;
        }
    }
    Ok(Exit::Done)
}

/// Runs a subcommand of `skep task`.
pub fn task(context: &mut CommandContext, command: &TaskCommand) -> Result<Exit, Failure> {
    match command {
        TaskCommand::Ls(args) => read::tasks(context, TaskFilter::default(), args)?,
        TaskCommand::Inspect { tasks } => {
            return skep_deploy::command::several::show(context, tasks, read::task_document);
        }
        TaskCommand::Why(arg) => why::task(context, &arg.task)?,
        TaskCommand::Logs { task, options } => {
            let found = context.client.task(&task.task, context.stale, context.timeout).map_err(Failure::from);
            found
                .and_then(|found| logs::print(context, of_task(found.task.id), options))
                .map_err(cannot("read the logs of task", &task.task))?;
        }
    }
    Ok(Exit::Done)
}

/// Runs `skep service wait`.
fn wait_for_services(context: &mut CommandContext, services: &[String], args: WaitArgs) -> Result<(), CommandError> {
    let target = |service: &String| Target { service: service.clone(), goal: Goal::Settled, written: None };
    let targets: Vec<Target> = services.iter().map(target).collect();
    let converged = Waiter::new(context, args.options()).wait(context, &targets)?;
    context.ui.print_json(&converged.iter().map(rows::service).collect())?;
    Ok(())
}
