//! `skep run`: starts the node with its executors and its Docker API.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::args::RunArgs;
use super::docker_socket::DockerSocket;
use super::run;
use crate::front::cli::common::args::Common;
use crate::front::cli::common::exit::{Ended, Failure};
use crate::front::cli::common::output::warn;
use crate::node;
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
        let (processes, discovery) = (flags.process_executor(&program), flags.discovery(api.path()));
        let shim = processes.shim();
        if !choice.docker {
            remove_earlier_containers(&data_dir)?;
        }
        if !choice.process && (!choice.docker || shim::layout::has_processes(&data_dir)) {
            stop_earlier_processes(&program, &data_dir, choice.docker)?;
        }
        let pages = args.ui.then(|| status_page(&options)).transpose()?;
        let is_advertise_guessed = args.advertise.is_none();
        let tasks =
            node::Options { pages, is_advertise_guessed, ..flags.options(processes, discovery.clone(), api.path()) };
        let daemon = api.start_node(options, tasks, discovery, while_waiting)?;
        if !choice.docker && shim::layout::has_containers(&data_dir) {
            shim.notify(shim::Call::Retain(BTreeSet::new()));
        }
        Ok(daemon)
    })
}

fn status_page(options: &super::lifecycle::Options) -> Result<crate::transport::net::Pages, Failure> {
    let socket = options.socket.clone().unwrap_or_else(|| options.data_dir.join("skep.sock"));
    crate::front::web::start(&socket)
        .map_err(|error| Failure::internal(format!("cannot start the status page: {error}")))
}

/// Waits until the containers have ended. The managers replace them as soon as the node reports that it lacks the executor.
fn remove_earlier_containers(data_dir: &Path) -> Result<(), Failure> {
    if !docker::has_records(data_dir) && docker::engine_state(data_dir).is_none() {
        return Ok(());
    }
    // The containers may belong to another daemon.
    let _lock = node::lock_data_dir(data_dir)?;
    if docker::has_records(data_dir) {
        info!("removing the containers of an earlier start, because the node runs without the docker executor");
        docker::remove_containers(data_dir).unwrap_or_else(|error| warn!("{error}"));
    }
    docker::forget_engine_state(data_dir);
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
