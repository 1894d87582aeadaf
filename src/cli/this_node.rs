//! Runs the commands that need the code of a node. A build without that code refuses them (`no_node`).

use super::grammar::Command;
use super::recovery_args::{BackupCommand, DebugCommand};
use super::{bench, recovery};
use skep_daemon::{self as daemon, doctor, install};
use skep_deploy::command::args::Common;
use skep_deploy::command::exit::Ended;
use skep_deploy::command::output::Output;
use skep_worker::linux::heap;

/// Runs a command of a node. `dispatch` passes on no other.
pub fn run(common: &Common, command: &Command, mut out: Output) -> Ended {
    if matches!(command, Command::Run(_)) {
        // The grammar took more memory than an idle daemon needs for everything else.
        heap::trim();
        heap::use_one_for_each_core();
    }
    let exit = match command {
        Command::Run(args) => daemon::start::run_node(common, args),
        Command::Shim(args) => daemon::shim::run(common, args),
        Command::DialStdio => daemon::dial_stdio::run(common),
        Command::Install(args) => install::install(common, args, &mut out),
        Command::Uninstall(args) => install::uninstall(common, args, &mut out),
        Command::Backup(BackupCommand::Restore(args)) => return recovery::restore::run(common, args, out),
        Command::Recover(args) => recovery::recover::run(common, args, &mut out),
        Command::Wal(command) => recovery::wal::run(&mut out, command),
        Command::Snapshot(command) => recovery::snapshot::run(common, &mut out, command),
        Command::Doctor { all: false } => doctor::run(common, &mut out),
        Command::Debug(DebugCommand::Bundle(args)) => recovery::bundle::run(common, args, &mut out),
        Command::Bench(command) => bench::run(common, command, &mut out),
        _ => unreachable!("the client runs every other command"),
    }?;
    out.flush()?;
    Ok(exit)
}
