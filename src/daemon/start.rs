//! `skep run`: starts a [`Server`] as the flags say.

use std::path::PathBuf;

use super::run;
use super::server::Server;
use crate::setup::run_args::RunArgs;
use skep_deploy::command::args::Common;
use skep_deploy::command::exit::{Ended, Failure};
use skep_deploy::command::output::warn;
use skep_node::Config;
use skep_transport::net::{Pages, Site};
use skep_worker::linux::procfs;

/// `skep run`.
pub fn run_node(common: &Common, args: &RunArgs) -> Ended {
    let flags = &args.executors;
    flags.check()?;
    if let Some(warning) = flags.without_effect() {
        warn(common.json, warning);
    }
    // Now, because an upgrade may replace the file later.
    let program = procfs::own_program().unwrap_or_else(|_| PathBuf::from("skep"));
    // Kept here, so that its sockets are removed even while another thread still holds the node.
    let mut server = None;
    run::run(common, args, |config, while_waiting| {
        let mut options = flags.options(program, &config.data_dir);
        options.docker_socket.clone_from(&args.docker_socket);
        options.node.site = site(args, &config)?;
        options.node.is_advertise_guessed = args.advertise.is_none();
        Ok(server.insert(Server::start_waiting(config, options, Some(while_waiting))?).node.clone())
    })
}

fn site(args: &RunArgs, config: &Config) -> Result<Site, Failure> {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let given = [&config.name, &config.advertise, &config.http].into_iter().flatten().cloned();
    let pages = args.ui.then(|| status_page(args, config)).transpose()?;
    Ok(Site { pages, own_hosts: given.chain([hostname]).collect(), listed_hosts: args.http_host.clone() })
}

fn status_page(args: &RunArgs, config: &Config) -> Result<Pages, Failure> {
    let socket = config.control_socket();
    crate::web::start(&socket, args.executors.task_ports_allow.clone())
        .map_err(|error| Failure::internal(format!("cannot start the status page: {error}")))
}
