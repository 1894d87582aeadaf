//! Runs the commands that need the code of a node. A build without that code refuses them (`no_node`).

use super::grammar::Command;
use super::recovery_args::{BackupCommand, DebugCommand};
use super::{bench, recovery};
use skep_daemon::{self as daemon, doctor, install};
use skep_deploy::command::args::Common;
use skep_deploy::command::exit::Ended;
use skep_deploy::command::ui::Ui;
use skep_worker::linux::heap;

/// Runs a command of a node. `dispatch` passes on no other.
pub fn run(common: &Common, command: &Command, ui: &Ui) -> Ended {
    if matches!(command, Command::Run(_)) {
        // The grammar took more memory than an idle daemon needs for everything else.
        heap::trim();
        heap::use_one_for_each_core();
    }
    match command {
        Command::Run(args) => daemon::start::run_node(common, args, ui),
        Command::Shim(args) => daemon::shim::run(common, args),
        Command::DialStdio => daemon::dial_stdio::run(common),
        Command::Install(args) => install::install(common, args, ui),
        Command::Uninstall(args) => install::uninstall(common, args, ui),
        Command::Backup(BackupCommand::Restore(args)) => recovery::restore::run(common, args, ui),
        Command::Recover(args) => recovery::recover::run(common, args, ui),
        Command::Wal(command) => recovery::wal::run(ui, command),
        Command::Snapshot(command) => recovery::snapshot::run(common, ui, command),
        Command::Doctor { all: false } => doctor::run(common, ui),
        Command::Debug(DebugCommand::Bundle(args)) => recovery::bundle::run(common, args, ui),
        Command::Bench(command) => bench::run(common, command, ui),
        _ => unreachable!("the client runs every other command"),
    }
}
