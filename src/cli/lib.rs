//! What a person types and reads: the grammar of the command line, and the commands that operate a swarm.
//!
//! [`main`] is the whole of the binary. Most commands are a conversation with a running manager over its control socket,
//! through [`skep_transport::client`]. `run` is the daemon itself; `recover`, `backup inspect`, `backup restore`, `wal` and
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
//! Not here: the daemon (`skep-daemon`), the installer (`daemon::install`), what all commands share (`deploy::command`),
//! and decisions. Whether a name is valid or a change allowed is for the manager to say; the command line refuses
//! only what cannot be sent.
//!
//! Most of the crate is the client, which operates a swarm from any machine. The client imports nothing from `skep-worker`
//! or `skep-node`, nor from the parts here that do: `bench`, `fuzz`, `recovery` and `this_node`. Only this file, which calls
//! every command, names both sides.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `workload` | `service`, `task`, `network`, `stack`, `image`, `volume`, `https`, `route`, `cert`, `exec`, `port-forward`, `top` |
//! | `swarm` | `status`, `node`, `cluster`, `token`, `ca`, `raft`, `secret` and the other stored objects |
//! | `recovery_args` | the flags of `backup` and of the commands in `recovery` |
//! | `bench_args` | the flags of `bench` |
//! | `recovery` | `backup restore`, `recover`, `wal`, `snapshot`, `debug` |
//! | `bench` | `bench` |
//! | `local_args` | the flags of `local` |
//! | `local` | `local` |
//! | `help` | the screens of `--help`, with their examples |
//! | `label_help` | `skep help labels` |
//! | `grammar` | the list of commands |
//! | `this_node` | calls the commands that need the code of a node |
//! | `no_node` | refuses those commands in a build without that code |
//! | `keys` | services by their keys in a Compose project |
//! | `habits` | hints for the commands and flags of `docker compose` |
//! | `review` | warnings about a command line as it was typed |
//! | `fuzz` | exports for the fuzz targets |

use std::ffi::OsString;
use std::process::ExitCode;

use clap::CommandFactory as _;

use skep_base::types::Kind;
#[cfg(node)]
pub use skep_daemon::lifecycle::{Daemon, Stopped};
use skep_deploy::command::context::{CommandContext, require_local};
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::{DONE, Ended};
pub use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::command::ui::{Form, Text, Ui};
use skep_deploy::command::{escape, remote, unlock_key};
#[cfg(node)]
pub use skep_node::Config as Options;

#[cfg(node)]
mod bench;
mod bench_args;
#[doc(hidden)]
#[cfg(node)]
pub mod fuzz;
mod grammar;
mod habits;
mod help;
mod keys;
mod label_help;
#[cfg(node)]
mod local;
mod local_args;
mod no_node;
#[cfg(node)]
mod recovery;
mod recovery_args;
mod review;
mod swarm;
#[cfg(node)]
mod this_node;
mod workload;

use grammar::{Cli, Command};
use recovery_args::BackupCommand;
use workload::reach::exec;
use workload::service::ServiceCommand;

/// The binary: reads the process's arguments, does what they say, and gives the exit code.
pub fn main() -> ExitCode {
    #[cfg(node)]
    skep_daemon::helpers::run_invocation();
    skep_base::sys::lookup::load_no_modules();
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // `run` reads its log through a map.
    if let Err(error) = skep_consensus::wal::report_media_errors() {
        Ui::new(Form::Text).tell(format!("skep: cannot install the handler for disk read errors: {error}"));
    }
    let grammar = Cli::grammar_for(&arguments);
    let mut cli = match Cli::read_with(grammar.clone(), &arguments) {
        Ok(cli) => cli,
        Err(error) => {
            let exit = not_parsed(&error, &arguments);
            return if exit == Exit::Usage && is_exec(&arguments) { exec::FAILED.into() } else { exit.into() };
        }
    };
    let ui = &Ui::new(cli.common.form());
    if !cfg!(node)
        && let Some(failure) = no_node::refusal(&cli.command)
    {
        ui.error(&failure.into());
        return Exit::Usage.into();
    }
    #[cfg(node)]
    {
        cli.common.firewall = Some(&skep_daemon::install::firewall::MachineFirewall);
    }
    if let Err(failure) = remote::take_variable(ui, &mut cli.common) {
        ui.error(&failure.into());
        return Exit::Usage.into();
    }
    for warning in &review::warnings(&grammar, &arguments) {
        ui.warn(warning);
    }
    if let Err(failure) = keys::resolve(ui, &mut cli) {
        let code = if is_exec(&arguments) { exec::FAILED } else { failure.exit as u8 };
        ui.error(&failure.into());
        return code.into();
    }

    let session = match &cli.command {
        Command::Exec(args) => Some(exec::run(&cli.common, args, ui)),
        Command::Service(ServiceCommand::Run(args)) => Some(workload::reach::run::run(&cli.common, args, ui)),
        #[cfg(node)]
        Command::Local(command) => Some(local::run(command, ui)),
        _ => None,
    };
    if let Some(ended) = session {
        return ExitCode::from(ended.unwrap_or_else(|(mut failure, code)| {
            keys::suggest_name(ui, &mut cli, &mut failure);
            ui.error(&failure.into());
            code
        }));
    }
    match dispatch(&cli, ui).and_then(|exit| Ok(ui.flush().and(Ok(exit))?)) {
        Ok(exit) => exit.into(),
        Err(mut error) => {
            if let CommandError::Failure(failure) = &mut error {
                keys::suggest_name(ui, &mut cli, failure);
            }
            ui.error(&error);
            error.exit_code().into()
        }
    }
}

fn dispatch(Cli { common, command }: &Cli, ui: &Ui) -> Result<Exit, CommandError> {
    // A command reads its input first, so that a person who types keeps no connection waiting.
    let connected = |run: &dyn Fn(&mut CommandContext) -> Ended| run(&mut CommandContext::open(common, ui)?);
    if command.is_local() {
        require_local(common)?;
    }
    let ended = match command {
        Command::Exec(_) | Command::Local(_) => unreachable!("it has exit codes of its own, so `main` runs it"),
        Command::Cp(args) => workload::reach::copy::run(common, args, ui),
        Command::PortForward(args) => connected(&|context| workload::reach::forward::run(context, args)),
        Command::Top(args) => connected(&|context| workload::reach::top::run(context, args)),
        Command::Image(command) => workload::image::image(common, command, ui),
        Command::Volume(command) => connected(&|context| workload::volume::volume(context, command)),
        Command::Https(command) => connected(&|context| workload::https::https(context, command)),
        Command::Cert(command) => workload::cert::cert(common, command, ui),
        Command::Route(command) => connected(&|context| workload::https::route(context, command)),
        Command::Shutdown(args) => swarm::shutdown::run(common, args, ui),

        Command::Service(command) => return workload::service::service(common, command, ui),
        Command::Up(args) => return workload::stack::up(common, args, ui),
        Command::Project(command) => return workload::stack::project(common, command, ui),
        Command::Rollback(args) => return workload::stack::roll_back_project(common, args, ui),
        Command::Env(command) => workload::stack::env(common, command, ui),
        Command::Stack(command) => return workload::stack::stack(common, command, ui),
        Command::Task(command) => connected(&|context| workload::service::task(context, command)),
        Command::Network(command) => connected(&|context| workload::network::network(context, command)),

        Command::Backup(BackupCommand::Repository(command)) => workload::backup::run(common, command, ui),
        Command::Backup(BackupCommand::Save(args)) => swarm::backup::save::run(common, args, ui),
        Command::Backup(BackupCommand::Inspect { file, passphrase }) => {
            swarm::backup::inspect::run(file, passphrase, ui)
        }
        Command::Backup(BackupCommand::Resume(args)) => connected(&|context| swarm::backup::resume::run(context, args)),
        Command::Doctor { all: true } => connected(&swarm::doctor::run),
        Command::Doctor { all: false } if !cfg!(node) || remote::select(common)?.is_some() => {
            connected(&swarm::doctor::run_for_context)
        }

        Command::Status => connected(&swarm::status::status),
        Command::Ui(args) => connected(&|context| swarm::ui::run(context, args)),
        Command::Members(format) => connected(&|context| swarm::nodes::members(context, format)),
        Command::Node(command) => connected(&|context| swarm::nodes::node(context, command)),
        Command::Events(args) => connected(&|context| workload::service::events::events(context, args)),
        Command::Watch(args) => connected(&|context| swarm::watch::watch(context, args)),
        Command::Cluster(command) => swarm::cluster::cluster(common, command, ui),
        Command::Token(command) => connected(&|context| swarm::tokens::token(context, command)),
        Command::Alert(command) => swarm::alerts::alert(common, command, ui),
        Command::User(command) => connected(&|context| swarm::users::user(context, command)),
        Command::Ca(command) => swarm::ca::run(common, command, ui),
        Command::Raft(command) => connected(&|context| swarm::raft::raft(context, command)),
        Command::Leave(args) => connected(&|context| swarm::raft::leave(context, args)),
        Command::UnlockKey(command) => connected(&|context| swarm::unlock::key(context, command)),
        Command::Unlock(args) => {
            let key = unlock_key::key_to_unlock_with(ui, args)?;
            connected(&|context| swarm::unlock::unlock(context, &key))
        }
        Command::Config(data) | Command::Secret(data) => {
            let kind = if matches!(command, Command::Secret(_)) { Kind::Secret } else { Kind::Config };
            return swarm::resources::data(common, kind, data, ui);
        }
        Command::Map(command) => {
            let input = command.input()?;
            connected(&|context| swarm::maps::run(context, command, input.clone()))
        }
        Command::Resource(command) => {
            let input = command.input()?;
            connected(&|context| swarm::resources::resource(context, command, input.clone()))
        }
        Command::Extension(command) => connected(&|context| swarm::resources::extension(context, command)),

        Command::Context(command) => swarm::contexts::run(common, command, ui),
        Command::Completions { shell } => completions(*shell, ui),
        Command::Version => version(ui),

        #[cfg(node)]
        Command::Run(_)
        | Command::Shim(_)
        | Command::DialStdio
        | Command::Install(_)
        | Command::Uninstall(_)
        | Command::Backup(BackupCommand::Restore(_))
        | Command::Recover(_)
        | Command::Wal(_)
        | Command::Snapshot(_)
        | Command::Doctor { all: false }
        | Command::Debug(_)
        | Command::Bench(_) => this_node::run(common, command, ui),
        #[cfg(not(node))]
        _ => unreachable!("`main` has refused the commands of a node"),
    };
    Ok(ended?)
}

/// Whether a command line that cannot be parsed is one of `skep exec` or `skep service run`.
fn is_exec(arguments: &[OsString]) -> bool {
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(arguments);
    matches.is_ok_and(|matches| match matches.subcommand() {
        Some(("service", inner)) => inner.subcommand_name() == Some("run"),
        _ => matches.subcommand_name() == Some("exec"),
    })
}

fn completions(shell: clap_complete::Shell, ui: &Ui) -> Ended {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "skep", &mut script);
    ui.bytes(&script)?;
    DONE
}

fn version(ui: &Ui) -> Ended {
    let document = serde_json::json!({ "version": env!("CARGO_PKG_VERSION"), "client_only": !cfg!(node) });
    ui.report(&document, Text::block(&Cli::command().render_version()))?;
    DONE
}

/// A command line that is wrong, or a question for help.
fn not_parsed(error: &clap::Error, arguments: &[OsString]) -> Exit {
    if !error.use_stderr() {
        // A reader that left early is no failure here either.
        let _ = error.print();
        return Exit::Done;
    }
    let ui = Ui::new(if arguments.iter().any(|argument| argument == "--json") { Form::Json } else { Form::Text });
    if let Some(failure) = habits::explain(error, arguments) {
        ui.error(&failure.into());
        return Exit::Usage;
    }
    let mut text = remote::without_lines(&error.render().to_string());
    // The error quotes the argument, and a line break in it would begin a line that passes for ours.
    let typed = arguments.iter().filter_map(|argument| argument.to_str());
    for part in
        typed.flat_map(|it| it.splitn(2, '=').chain([it])).filter(|it| it.contains('\n') && !it.trim().is_empty())
    {
        text = text.replace(part, &escape::clean(part));
    }
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let text = text.replace("For more information, try '--help'.", "hint: add --help to see the usage");
    let is_help = error.kind() == clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    // What the environment gives is taken for a part of what has to be typed.
    let text = if is_help { text } else { text.replace(" --socket <PATH>", "").replace(" --data-dir <DIR>", "") };
    // What is missing, or does not go together, stands below the first line.
    let first: Vec<&str> = text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    let failure = Failure::usage(first.join(" ")).with_hint("add --help to see the usage");
    let program = if text.starts_with("skep") || is_help { "" } else { "skep: " };
    ui.notify(&failure.json(), Text::block(&format!("{program}{}", text.trim_end())));
    if let Some(hint) = habits::hint_for_command(arguments) {
        ui.hint(hint);
    }
    Exit::Usage
}

#[cfg(test)]
mod tests;
