//! `skep run`: starts the node with its executors and its Docker API.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::args::RunArgs;
use super::docker_socket::DockerSocket;
use super::run;
use crate::front::command::args::Common;
use crate::front::command::exit::{Ended, Failure};
use crate::front::command::output::warn;
use crate::front::docker_api::Containers;
use crate::node;
use crate::transport::net::{Pages, Site};
use crate::worker::container::{self, ContainerExecutor};
use crate::worker::executor::choice::{self, ContainerKind};
use crate::worker::linux::procfs;
use crate::worker::{docker, shim};

/// `skep run`.
pub fn run_node(common: &Common, args: &RunArgs) -> Ended {
    let (flags, choice) = (&args.executors, args.executors.choice());
    flags.check()?;
    if let Some(warning) = flags.without_effect() {
        warn(common.json, warning);
    }
    // Now, because an upgrade may replace the file later.
    let program = procfs::own_program().unwrap_or_else(|_| PathBuf::from("skep"));
    let mut docker_socket = None;
    run::run(common, args, |options, while_waiting| {
        let data_dir = options.data_dir.clone();
        let api = docker_socket.insert(DockerSocket::new(args.docker_socket.as_deref(), &data_dir));
        let (processes, kind) = (flags.process_executor(&program), flags.container_kind(&data_dir));
        let builtin = (kind == Some(ContainerKind::Builtin))
            .then(|| ContainerExecutor::beside(&processes, api.path().to_owned()));
        let (shim, discovery) = (processes.shim(), flags.discovery(api.path()).filter(|_| builtin.is_none()));
        if kind != Some(ContainerKind::Engine) {
            remove_earlier_containers(&data_dir)?;
        }
        if !choice.process && (!choice.docker || shim::layout::has_processes(&data_dir)) {
            stop_earlier_processes(&program, &data_dir, choice.docker)?;
        }
        let site = site(args, &options)?;
        let is_advertise_guessed = args.advertise.is_none();
        let containers = match (&builtin, &discovery) {
            (Some(executor), _) => Containers::Builtin(executor.handle()),
            (None, Some(discovery)) => Containers::Engine(discovery.clone()),
            (None, None) => Containers::None,
        };
        let tasks =
            node::Options { site, is_advertise_guessed, ..flags.options(processes, builtin, discovery, api.path()) };
        let daemon = api.start_node(options, tasks, containers, while_waiting)?;
        if !choice.docker && shim::layout::has_containers(&data_dir) {
            shim.notify(shim::Call::Retain(BTreeSet::new()));
        }
        if kind != Some(ContainerKind::Builtin) {
            container::remove_networks(&data_dir, &shim);
        }
        if let Some(kind) = kind.filter(|kind| ContainerKind::load(&data_dir).is_some_and(|earlier| earlier != *kind)) {
            warn!(
                "--containers has changed: the volumes of earlier containers stay where they are, and new tasks do not see them"
            );
            kind.save(&data_dir);
        }
        Ok(daemon)
    })
}

fn site(args: &RunArgs, options: &super::lifecycle::Options) -> Result<Site, Failure> {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let given = [&options.name, &options.advertise, &options.http].into_iter().flatten().cloned();
    let pages = args.ui.then(|| status_page(options)).transpose()?;
    Ok(Site { pages, own_hosts: given.chain([hostname]).collect(), listed_hosts: args.http_host.clone() })
}

fn status_page(options: &super::lifecycle::Options) -> Result<Pages, Failure> {
    let socket = options.socket.clone().unwrap_or_else(|| options.data_dir.join("skep.sock"));
    crate::front::web::start(&socket)
        .map_err(|error| Failure::internal(format!("cannot start the status page: {error}")))
}

/// Waits until the containers have ended. The managers replace them as soon as the node reports that it lacks the executor.
fn remove_earlier_containers(data_dir: &Path) -> Result<(), Failure> {
    if !docker::has_records(data_dir) && choice::state(data_dir).is_none() {
        return Ok(());
    }
    // The containers may belong to another daemon.
    let _lock = node::lock_data_dir(data_dir)?;
    if docker::has_records(data_dir) {
        info!("removing the containers of an earlier start, because the node runs without the docker executor");
        docker::remove_containers(data_dir).unwrap_or_else(|error| warn!("{error}"));
    }
    choice::forget_state(data_dir);
    Ok(())
}

/// As [`remove_earlier_containers`], for processes. Also ends the shim.
fn stop_earlier_processes(program: &Path, data_dir: &Path, needs_shim: bool) -> Result<(), Failure> {
    if !shim::layout::has_state(data_dir) && shim::layout::unavailable_reason(data_dir).is_none() {
        return Ok(());
    }
    let _lock = node::lock_data_dir(data_dir)?;
    shim::layout::forget_unavailable_reason(data_dir);
    if shim::layout::has_state(data_dir) {
        info!("stopping the tasks of an earlier start, because the node runs without the process executor");
        let mut command = Command::new(program);
        command.args(["shim", "--stop", "--data-dir"]).arg(data_dir).env_clear().stdin(Stdio::null());
        match command.output() {
            // Else every start would stop the shim for them.
            Ok(output) if output.status.success() && needs_shim => shim::layout::forget_processes(data_dir),
            Ok(output) if output.status.success() => {}
            Ok(output) => warn!("{}", String::from_utf8_lossy(&output.stderr).trim()),
            Err(error) => warn!("cannot run `skep shim --stop`: {error}"),
        }
    }
    Ok(())
}
