//! Turns the grammar into the screens of `--help`.
//!
//! The grammar accepts every common flag after every command, as all releases have, and several commands share one
//! struct of flags. [`with_help`] makes a copy in which each command shows only what applies to it. Hiding a flag there
//! therefore never refuses a command line.
//!
//! A command's path is its words after `skep`, such as `service create`.
//!
//! `groups` has the headings of `skep --help`, and `examples.txt` the examples. `common` says which common flags a
//! command takes, and `timeouts` has its default of `--timeout`. `wording` adapts the texts that commands share.
//! `overview` is the short screen of `skep -h`. `scripts/commands` makes a page of the book from the screens.
//!
//! # Adding a command or a flag
//!
//! The grammar is declared with clap, beside the code of each command. A field's doc comment is its help text. A new command also needs
//! a heading in `groups`, and one to three examples in `examples.txt`. If it does not take all common flags, or has its own default of
//! `--timeout`, say so in `common` or `timeouts`.
//!
//! - A flag of `run` and `install` is in `RunArgs` in `daemon/setup/run_args.rs`. `daemon/run/mod.rs` turns those into the node's
//!   `Config`. `skep install` remembers a flag of `run` without further code.
//! - Such a flag about tasks is in `ExecutorArgs` in `daemon/setup/executor_args.rs`. `options` in `daemon/executors.rs` turns those into
//!   the `ServerOptions` of `daemon/server.rs`.
//! - A flag of `service create` and `update` is in `cli/workload/service/spec/flags.rs`: in the struct of its subject, or in `Additions`
//!   and `Removals` for a list. It takes effect in `settings.rs` beside that file, or in `lists.rs` for `-add` and `-rm` forms.
//! - A flag of every command is in `Common` in `deploy/command/args.rs`, and takes effect in `deploy/command/context.rs`.
//! - A flag of another command is in the `Args` type that its variant in `cli/grammar.rs` names. It takes effect in the function that
//!   `dispatch` in `cli/lib.rs` calls.
//!
//! Use Docker's name and syntax if Docker has the flag. Where the flag cannot take effect, refuse it or warn (guarantee 10). Add a test,
//! in `tests/process/` if it needs a daemon.

mod common;
mod examples;
mod groups;
pub mod overview;
#[cfg(test)]
pub mod tests;
mod timeouts;
mod wording;

use clap::{Arg, Command};

pub use common::only_reads;

/// Returns the grammar with its finished help. Use it only to print help: it hides commands and flags from completions.
pub fn with_help(grammar: Command) -> Command {
    let common_flags: Vec<Arg> = grammar.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let grammar = grammar.mut_subcommands(|command| describe(command, "", &common_flags));
    groups::with_grouped_help(grammar.mut_arg("timeout", |flag| timeouts::with_default(flag, "that of the command")))
}

/// Finishes the help of a command and of all below it. `parents` is empty, or a path with a space after it.
fn describe(mut command: Command, parents: &str, common_flags: &[Arg]) -> Command {
    let path = format!("{parents}{}", command.get_name());
    // clap passes a global flag down only to the commands that have none of that name, so these copies replace them.
    if command.has_subcommands() {
        command = command.args(common_flags.iter().map(|flag| flag.clone().hide(true)));
        return command.mut_subcommands(|below| describe(below, &format!("{path} "), common_flags));
    }
    command = command.args(common_flags.iter().map(|flag| common::adapt(flag.clone(), &path)));
    examples::add(wording::adapt(command, &path), &path)
}
