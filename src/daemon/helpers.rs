//! The entry of the processes that a node starts from its own program. It reaches neither the grammar nor any other command,
//! so the linker leaves those out of a program that embeds a node.

use std::path::{Path, PathBuf};

use crate::doctor;
use crate::shim;
use skep_deploy::command::args::Common;
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::{Ended, Exit};
use skep_deploy::command::ui::{Form, Text, Ui};
use skep_worker::linux::invocation::{self, DOCTOR_TIMEOUT, Invocation};
use skep_worker::linux::procfs;
use skep_worker::shim::ServeOptions;

/// Lets this program be its own shim and helpers, so that its node needs no skep binary.
///
/// Call it first in `main`, before any thread, logger or runtime starts. In a process that was started as the shim or a helper,
/// it does that work and exits. Otherwise it returns the path of this program, for `ServerOptions::new` or `ProcessExecutor::new`.
/// Once the file at that path is replaced, the next start of the node upgrades the shim, and the tasks go on.
///
/// Those processes have an empty environment, so the program must load without `LD_LIBRARY_PATH`.
///
/// Two of the command lines that it takes are for you. `PROGRAM shim --stay --data-dir DIR` runs the shim under a service
/// manager, and `PROGRAM shim --stop --data-dir DIR` ends the shim and its tasks. Any other that begins with `shim` is refused.
pub fn run_helper_if_asked() -> PathBuf {
    run_invocation();
    // The program's own `main` might take a misspelt command for the start of another node.
    if invocation::own_arguments().first().is_some_and(|word| word == "shim") {
        let usage = ["usage: PROGRAM shim --stop --data-dir DIR", "       PROGRAM shim --stay --data-dir DIR"];
        Ui::new(Form::Text).tell(Text::of(usage));
        std::process::exit(Exit::Usage as i32);
    }
    procfs::own_program().unwrap_or_else(|_| std::env::args_os().next().unwrap_or_default().into())
}

/// Does the work and exits, if a node has started this process.
pub fn run_invocation() {
    if let Some(invocation) = Invocation::parse(&invocation::own_arguments()) {
        std::process::exit(run(invocation).into());
    }
}

/// Returns the exit code.
fn run(invocation: Invocation) -> u8 {
    skep_base::sys::lookup::load_no_modules();
    let ended = match invocation {
        Invocation::Helper(arguments) => return skep_worker::helper::main(arguments),
        Invocation::Trial => return invocation::TRIAL_EXIT_CODE,
        Invocation::ConnectedShim { data_dir, stays } => {
            shim::serve(data_dir, ServeOptions { is_connected: true, stays })
        }
        Invocation::ExternalShim { data_dir } => {
            shim::serve(data_dir, ServeOptions { is_connected: false, stays: true })
        }
        Invocation::StopShim { data_dir } => shim::stop(data_dir),
        Invocation::Doctor { data_dir, socket } => check_node(data_dir, socket),
    };
    match ended {
        Ok(exit) => exit as u8,
        Err(failure) => {
            let error = CommandError::from(failure);
            Ui::new(Form::Text).error(&error);
            error.exit_code()
        }
    }
}

fn check_node(data_dir: &Path, socket: &Path) -> Ended {
    let ui = &Ui::new(Form::Json);
    // The checks read the log of a manager that does not answer.
    if let Err(error) = skep_consensus::wal::report_media_errors() {
        ui.tell(format!("skep: cannot install the handler for disk read errors: {error}"));
    }
    let common = Common {
        json: true,
        stale: false,
        timeout: DOCTOR_TIMEOUT,
        is_limited: true,
        works_alone: false,
        needs_stream: false,
        socket: vec![socket.to_owned()],
        data_dir: Some(data_dir.to_owned()),
        is_dir_given: true,
        context: None,
        is_about_this_machine: true,
        firewall: None,
    };

    let exit = doctor::run(&common, ui)?;
    ui.flush()?;
    Ok(exit)
}
