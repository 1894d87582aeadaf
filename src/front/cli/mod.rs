//! What a person types and reads: the grammar of the command line, tables and JSON, exit codes, and the daemon's
//! surroundings (logger, signals, service manager).
//!
//! [`main`] is the whole of the binary. Most commands are a conversation with a running manager over its control socket,
//! through [`crate::transport::client`]. `run` is the daemon itself; `recover`, `backup inspect`, `backup restore`, `wal` and
//! `snapshot` work on files of one that does not run; `doctor` and `debug bundle` take whatever they can get of either.
//!
//! What people and scripts may rely on:
//!
//! - Exit codes ([`Exit`], and 7 for a service that failed) and the JSON of `--json` are stable; both say the same as the text does.
//! - Messages are `skep: what was attempted: why`, then `hint:` with the next command to type. With `--json` an error is
//!   one object on standard error: `code`, `message`, `hint`, and `change_id` for a write whose outcome is not known. An
//!   unlock key that nobody can show after the command stands before it, in an object with a `hint` alone.
//! - A reader that closes standard output early (`| head`) ends a command quietly.
//! - What other people stored is printed without its control characters; secrets are not printed at all.
//!
//! A passphrase or an unlock key is never an argument: it is read from a file, a descriptor, a credential of the service
//! manager, or a terminal that does not show it.
//!
//! A log that the disk cannot deliver (SIGBUS) ends `run` with the file, the offset and exit code 5.
//!
//! The logger, the signal handlers and the service manager's notifications are set up here and nowhere else: a program
//! that embeds a node has its own.
//!
//! Not here: decisions. Whether a name is valid or a change allowed is for the manager to say; the command line refuses
//! only what cannot be sent.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::CommandFactory as _;

mod address;
mod advertise;
mod args;
mod backup;
mod bench;
mod bundle;
mod ca;
mod commands;
mod context;
mod daemon;
mod docker_socket;
mod doctor;
mod exit;
mod format;
#[doc(hidden)]
pub mod fuzz;
mod install;
mod journal;
mod labels;
mod logger;
mod network;
mod nodes;
mod notify;
mod objects;
mod output;
mod parse;
mod passphrase;
mod question;
mod raft;
mod recover;
mod review;
mod run;
mod service;
mod several;
mod shim;
mod shutdown;
mod snapshot;
mod socket_links;
mod stack;
mod status;
mod tar;
mod text;
mod tokens;
mod unlock;
mod wal;
mod watch;

use args::{Cli, Command};
use context::CommandContext;
pub use daemon::{Daemon, Options, Stopped};
use exit::Ended;
pub use exit::{Exit, Failure};
use output::Output;
use service::CommandError;

/// The binary: reads the process's arguments, does what they say, and gives the exit code.
pub fn main() -> ExitCode {
    // `run` reads its log through a map.
    if let Err(error) = crate::consensus::wal::report_media_errors() {
        output::tell(&format!("skep: cannot install the handler for disk read errors: {error}"));
    }
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let cli = match Cli::read(&arguments) {
        Ok(cli) => cli,
        Err(error) => return not_parsed(&error, &arguments).into(),
    };
    let json = cli.common.json;
    review::warnings(&arguments).iter().for_each(|warning| output::warn(json, warning));
    let result = match &cli.command {
        Command::Service(command) => {
            service::service(&cli.common, command, Output::new(Box::new(std::io::stdout()), json))
        }
        Command::Stack(command) => stack::stack(&cli.common, command, Output::new(Box::new(std::io::stdout()), json)),
        _ => dispatch(cli).map_err(CommandError::from),
    };
    match result {
        Ok(exit) => exit.into(),
        Err(error) => {
            complain(&error, json);
            error.exit_code().into()
        }
    }
}

fn dispatch(cli: Cli) -> Ended {
    let mut out = Output::new(Box::new(std::io::stdout()), cli.common.json);
    match &cli.command {
        Command::Run(args) => return shim::run_node(&cli.common, args),
        Command::Shim(args) => return shim::run(&cli.common, args),
        Command::Install(args) => {
            return install::install(&cli.common, args, &mut out).and_then(|exit| out.flush().and(Ok(exit)));
        }
        Command::Uninstall(args) => {
            return install::uninstall(&cli.common, args, &mut out).and_then(|exit| out.flush().and(Ok(exit)));
        }
        Command::Shutdown(args) => return shutdown::run(&cli.common, args, out),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "skep", &mut script);
            out.text(&String::from_utf8_lossy(&script))?;
            out.flush()?;
            return Ok(Exit::Done);
        }
        Command::Version => {
            match out.json {
                true => out.document(&serde_json::json!({ "version": env!("CARGO_PKG_VERSION") }))?,
                false => out.text(&Cli::command().render_version())?,
            };
            out.flush()?;
            return Ok(Exit::Done);
        }
        Command::Doctor => {
            let exit = doctor::run(&cli.common, &mut out)?;
            out.flush()?;
            return Ok(exit);
        }
        Command::Debug(args::DebugCommand::Bundle(args)) => {
            let exit = bundle::run(&cli.common, args, &mut out)?;
            out.flush()?;
            return Ok(exit);
        }
        Command::Wal(command) => {
            let exit = wal::run(&mut out, command)?;
            out.flush()?;
            return Ok(exit);
        }
        Command::Snapshot(command) => {
            let exit = snapshot::run(&cli.common, &mut out, command)?;
            out.flush()?;
            return Ok(exit);
        }
        Command::Backup(command) => return backup::run(&cli.common, command, out),
        Command::Ca(command) => return ca::run(&cli.common, command, out),
        Command::Recover(args) => {
            let exit = recover::run(&cli.common, args, &mut out)?;
            out.flush()?;
            return Ok(exit);
        }
        Command::Bench(command) => {
            let exit = bench::run(&cli.common, command, &mut out)?;
            out.flush()?;
            return Ok(exit);
        }
        _ => {}
    }
    if let Command::Unlock(args) = &cli.command {
        // Before a manager is asked: a person who types keeps no connection waiting.
        let key = unlock::key_to_unlock_with(args)?;
        let mut context = CommandContext::open(&cli.common, out)?;
        let exit = unlock::unlock(&mut context, &key)?;
        context.out.flush()?;
        return Ok(exit);
    }
    let input = commands::input(&cli.command)?;
    let mut context = CommandContext::open(&cli.common, out)?;
    let exit = ask(&mut context, &cli.command, input)?;
    context.out.flush()?;
    Ok(exit)
}

/// Commands that are questions to a manager; `input` is what the command read.
fn ask(context: &mut CommandContext, command: &Command, input: Vec<u8>) -> Ended {
    use crate::base::types::Kind;
    match command {
        Command::Status => status::status(context),
        Command::Members(format) => nodes::members(context, format),
        Command::Watch(args) => watch::watch(context, args),
        Command::Node(command) => nodes::node(context, command),
        Command::Task(command) => service::task(context, command),
        Command::Network(command) => network::network(context, command),
        Command::Config(command) => commands::data(context, Kind::Config, command, input),
        Command::Secret(command) => commands::data(context, Kind::Secret, command, input),
        Command::Extension(command) => commands::extension(context, command),
        Command::Resource(command) => commands::resource(context, command, input),
        Command::Cluster(command) => commands::cluster(context, command),
        Command::Token(command) => tokens::token(context, command),
        Command::UnlockKey(command) => unlock::key(context, command),
        Command::Raft(command) => raft::raft(context, command),
        Command::Leave(args) => raft::leave(context, args),
        Command::Run(_)
        | Command::Shim(_)
        | Command::Install(_)
        | Command::Uninstall(_)
        | Command::Shutdown(_)
        | Command::Service(_)
        | Command::Stack(_)
        | Command::Unlock(_)
        | Command::Completions { .. }
        | Command::Version
        | Command::Doctor
        | Command::Debug(_)
        | Command::Wal(_)
        | Command::Snapshot(_)
        | Command::Recover(_)
        | Command::Backup(_)
        | Command::Ca(_)
        | Command::Bench(_) => {
            unreachable!("dispatch has handled the commands that ask nobody, or in their own way")
        }
    }
}

/// A command line that is wrong, or a question for help.
fn not_parsed(error: &clap::Error, arguments: &[OsString]) -> Exit {
    if !error.use_stderr() {
        // A reader that left early is no failure here either.
        let _ = error.print();
        return Exit::Done;
    }
    let mut text = error.render().to_string();
    // The error quotes the argument, and a line break in it would begin a line that passes for ours.
    let typed = arguments.iter().filter_map(|argument| argument.to_str());
    for part in
        typed.flat_map(|it| it.splitn(2, '=').chain([it])).filter(|it| it.contains('\n') && !it.trim().is_empty())
    {
        text = text.replace(part, &output::clean(part));
    }
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let text = text.replace("For more information, try '--help'.", "hint: add --help to see the usage");
    // What the environment gives is taken for a part of what has to be typed.
    let text = text.replace(" --socket <PATH>", "").replace(" --data-dir <DIR>", "");
    if arguments.iter().any(|argument| argument == "--json") {
        // What is missing, or does not go together, stands below the first line.
        let first: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
        complain(&Failure::usage(first.join(" ")).with_hint("add --help to see the usage").into(), true);
    } else if text.starts_with("skep")
        || error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    {
        output::tell(text.trim_end());
    } else {
        output::tell(&format!("skep: {}", text.trim_end()));
    }
    Exit::Usage
}

fn complain(error: &CommandError, json: bool) {
    match json {
        true => output::tell_json(&error.json()),
        false => output::tell(&journal::with_priority(log::Level::Error, error.text().trim_end_matches('\n'))),
    }
}

#[cfg(test)]
mod tests;
