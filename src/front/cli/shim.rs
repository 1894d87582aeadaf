//! `skep shim`, and the flags of `skep run` that choose how a node runs tasks.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;

use super::args::{Common, RunArgs};
use super::context::data_dir;
use super::exit::{Ended, Exit, Failure};
use super::{daemon, logger, run};
use crate::node;
use crate::shim::{self, ProcessExecutor, ServeOptions};
use crate::types::Code;
use crate::types::object::GenericResource;

#[derive(Clone, Debug, Args)]
pub struct ShimArgs {
    /// Stop the shim and all tasks of the data directory, and wait until they have ended
    #[arg(long, conflicts_with_all = ["stay", "connected"])]
    stop: bool,
    /// Keep running without tasks and without a daemon, as under a service manager
    #[arg(long)]
    stay: bool,
    /// Standard input is a connection to the daemon
    #[arg(long, hide = true)]
    connected: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ExecutorArgs {
    /// What runs tasks on this node: process or none
    #[arg(long, value_name = "NAME", default_value = "process", value_parser = executor)]
    executor: ExecutorChoice,
    /// A resource that tasks can reserve, as KIND=COUNT or KIND=NAME; can be repeated
    #[arg(long, value_name = "KIND=VALUE", value_parser = generic_resource)]
    generic_resource: Vec<GenericResource>,
    /// The ports that tasks with published ports listen on [default: 20000-29999]
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range)]
    task_ports: Option<RangeInclusive<u16>>,
    /// Never start a shim: a service manager runs `skep shim --stay`
    #[arg(long)]
    external_shim: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExecutorChoice {
    Process,
    None,
}

/// `skep run`.
pub fn run_node(common: &Common, args: &RunArgs) -> Ended {
    let flags = &args.executors;
    check_generic_resources(&flags.generic_resource).map_err(Failure::usage)?;
    // Now, because an upgrade may replace the file later.
    let program = shim::own_program().unwrap_or_else(|_| PathBuf::from("skep"));
    let mut tasks = node::Options { generic_resources: flags.generic_resource.clone(), ..node::Options::default() };
    if flags.executor == ExecutorChoice::Process {
        let executor = if flags.external_shim { ProcessExecutor::external() } else { ProcessExecutor::new(&program) };
        tasks =
            tasks.with_executor(executor.with_task_ports(flags.task_ports.clone().unwrap_or(shim::DEFAULT_TASK_PORTS)));
    }
    run::run(common, args, |options, while_waiting| {
        if flags.executor == ExecutorChoice::None {
            stop_earlier_tasks(&program, &options.data_dir)?;
        }
        daemon::start(options, tasks, while_waiting)
    })
}

/// Waits until the tasks have ended. The managers replace them as soon as the node reports that it has no executor.
fn stop_earlier_tasks(program: &Path, data_dir: &Path) -> Result<(), Failure> {
    if !shim::has_state(data_dir) && shim::unavailable_reason(data_dir).is_none() {
        return Ok(());
    }
    // The tasks may belong to another daemon.
    let _lock = node::lock_data_dir(data_dir)?;
    shim::forget_unavailable_reason(data_dir);
    if shim::has_state(data_dir) {
        log::info!("stopping the tasks of an earlier start, because of --executor none");
        let mut command = Command::new(program);
        command.args(["shim", "--stop", "--data-dir"]).arg(data_dir).env_clear().stdin(Stdio::null());
        match command.output() {
            Ok(output) if output.status.success() => {}
            Ok(output) => log::warn!("{}", String::from_utf8_lossy(&output.stderr).trim()),
            Err(error) => log::warn!("cannot run `skep shim --stop`: {error}"),
        }
    }
    Ok(())
}

/// `skep shim`.
pub fn run(common: &Common, args: &ShimArgs) -> Ended {
    let dir = data_dir(common)?;
    logger::install(if args.stop { log::LevelFilter::Warn } else { log::LevelFilter::Info });
    let (verb, result) = match args.stop {
        true => ("stop", shim::stop(&dir)),
        false => ("run", shim::serve(&dir, ServeOptions { is_connected: args.connected, stays: args.stay })),
    };
    result.map(|()| Exit::Done).map_err(|error| {
        let failure = match error.kind() {
            std::io::ErrorKind::AddrInUse => Failure::refused(Code::FailedPrecondition, error.to_string())
                .with_hint("`skep shim --stop` stops it and its tasks"),
            _ => Failure::internal(error.to_string()),
        };
        failure.while_attempting(|| format!("cannot {verb} the shim of {}", dir.display()))
    })
}

fn executor(text: &str) -> Result<ExecutorChoice, String> {
    match text {
        "process" => Ok(ExecutorChoice::Process),
        "none" => Ok(ExecutorChoice::None),
        _ if text.split(',').any(|name| name == "docker") => {
            Err("this version runs no containers; use process or none".to_owned())
        }
        _ => Err("expected process or none".to_owned()),
    }
}

fn generic_resource(text: &str) -> Result<GenericResource, String> {
    let pair = text.split_once('=').filter(|(kind, value)| !kind.is_empty() && !value.is_empty());
    let (kind, value) = pair.ok_or("expected KIND=COUNT or KIND=NAME, such as ssd=2 or gpu=UUID1")?;
    match value.parse::<i64>() {
        Ok(..0) => Err("a count cannot be negative".to_owned()),
        Ok(value) => Ok(GenericResource::Discrete { kind: kind.to_owned(), value }),
        Err(_) => Ok(GenericResource::Named { kind: kind.to_owned(), value: value.to_owned() }),
    }
}

/// A kind has one count, or different names.
fn check_generic_resources(resources: &[GenericResource]) -> Result<(), String> {
    use GenericResource::{Discrete, Named};
    for (index, resource) in resources.iter().enumerate() {
        let (Discrete { kind, .. } | Named { kind, .. }) = resource;
        let clashes = |earlier: &GenericResource| match (earlier, resource) {
            (Named { .. }, Named { .. }) => earlier == resource,
            (Discrete { kind: other, .. } | Named { kind: other, .. }, _) => other == kind,
        };
        if resources[..index].iter().any(clashes) {
            return Err(format!("--generic-resource {kind} must have one count, or names that differ"));
        }
    }
    Ok(())
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let range = text.split_once('-').and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
    let range = range.filter(|range| *range.start() > 0 && !range.is_empty());
    range.ok_or_else(|| "expected FIRST-LAST between 1 and 65535, such as 20000-29999".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_generic_resource_has_one_count_or_different_names() {
        let check = |flags: &[&str]| {
            let resources = flags.iter().map(|flag| generic_resource(flag)).collect::<Result<Vec<_>, _>>();
            resources.and_then(|resources| check_generic_resources(&resources)).is_ok()
        };
        assert!(check(&["gpu=a", "gpu=b", "ssd=2"]));
        for flags in [&["gpu"][..], &["=1"], &["gpu=-1"], &["gpu=a", "gpu=a"], &["gpu=1", "gpu=a"], &["gpu=a", "gpu=1"]]
        {
            assert!(!check(flags), "{flags:?}");
        }
    }

    #[test]
    fn a_port_range_is_not_empty() {
        assert_eq!(port_range("80-80"), Ok(80..=80));
        for text in ["80", "0-5", "9-8", "1-65536", "a-b"] {
            assert!(port_range(text).is_err(), "{text}");
        }
    }
}
