//! `skep local`: a swarm on this machine, for trying a project and watching it fail over.
//!
//! As root, each node is a machine: a process with its own network, mounts, processes and host name. Otherwise the nodes have
//! loopback addresses. `scripts/cluster` calls this too, and may name another binary for the nodes.
//!
//! | part | charter |
//! |---|---|
//! | `cluster` | the settings, and the cluster's directory |
//! | `processes` | finds, starts and ends processes |
//! | `node` | a node's files, and what its daemon says |
//! | `forwarding` | lets the machines reach what the host reaches |
//! | `host` | the bridge, its way through the host's firewalls, and the name servers |
//! | `machine` | powers a machine on and off |
//! | `partitions` | cuts machines off, and freezes them |
//! | `localhost` | passes the ports 80 and 443 of localhost on to the managers |
//! | `starting` | starts daemons, and waits for them |
//! | `stopping` | stops, crashes and deletes nodes |
//! | `context` | the key of the user `local` |
//! | `commands` | the short commands |
//! | `up` | `up` |
//! | `faults` | `faults` |
//!
//! Invariant: no file records what runs. The kernel says that: a process is known by the lock that it holds, and links and rules
//! by names that follow from the directory's path. So a reboot, an interrupt or a deleted directory leaves no wrong record.

mod cluster;
mod commands;
mod context;
mod faults;
mod forwarding;
mod host;
mod localhost;
mod machine;
mod node;
mod partitions;
mod processes;
mod starting;
mod stopping;
mod up;

use self::cluster::{Cluster, Done};
use crate::local_args::{LocalCommand, NodeArg};
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::ui::Ui;

/// Returns the exit code, also with a failure.
pub fn run(command: &LocalCommand, ui: &Ui) -> Result<u8, (Failure, u8)> {
    let with_code = |failure: Failure| {
        let code = failure.exit as u8;
        (failure, code)
    };
    if let LocalCommand::Machine { directory } = command {
        return Err(with_code(machine::be_first_process(directory, ui)));
    }
    let cluster = Cluster::find(ui).map_err(with_code)?;
    dispatch(&cluster, command).map_err(|failure| match failure.code {
        faults::FAILED => (failure, 7),
        // Scripts that call `scripts/cluster` know only this code.
        _ if cluster.is_checkout => (failure, 1),
        _ => with_code(failure),
    })
}

fn dispatch(cluster: &Cluster, command: &LocalCommand) -> Done<u8> {
    use LocalCommand::{Address, Env, Leader, Logs, Status};
    let only_reads = matches!(command, Status | Env | Leader | Address(_) | Logs { .. });
    if !only_reads && !cluster.may_control() {
        let why = format!("the cluster in {} belongs to another user", cluster.dir.display());
        return Err(refusal(why, format!("run `{} {}`", cluster.as_root(), cluster::typed_arguments())));
    }
    let node = |argument: &NodeArg| cluster.existing_node(&argument.node);
    match command {
        LocalCommand::Up(args) => up::run(cluster, args)?,
        LocalCommand::Down { wipe: false } => commands::down(cluster).map(drop)?,
        LocalCommand::Down { wipe: true } => commands::wipe(cluster)?,
        LocalCommand::Start { node: name, flags } => commands::start(&node(name)?, flags)?,
        LocalCommand::Stop(name) => stopping::stop_daemons(&[node(name)?])?,
        LocalCommand::Kill(name) => commands::kill(&node(name)?)?,
        LocalCommand::Crash(name) => commands::crash(&node(name)?)?,
        LocalCommand::Rm(name) => commands::remove(&node(name)?)?,
        LocalCommand::Cut { nodes } => commands::cut(cluster, nodes)?,
        LocalCommand::Freeze(name) => commands::freeze(&node(name)?)?,
        LocalCommand::Heal => commands::heal(cluster)?,
        LocalCommand::Faults { command } => return faults::run(cluster, command),
        Status => commands::status(cluster)?,
        Env => cluster.print_line(&context::shell_line(cluster)?)?,
        Leader => cluster.print_line(&commands::leader(cluster)?)?,
        Address(name) => cluster.print_line(&node(name)?.address().to_string())?,
        Logs { node: name, flags } => return Err(commands::logs(&node(name)?, flags)),
        LocalCommand::Machine { .. } => unreachable!("it belongs to no cluster's directory, so `run` has run it"),
    }
    Ok(0)
}
