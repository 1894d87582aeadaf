//! Lists the commands and renders their screens, for the tests of the help.

use std::sync::LazyLock;

use clap::{Command, CommandFactory as _};

use super::{examples, with_help};
use crate::grammar::Cli;

/// Returns each command that a person can run and that the help lists, with its path.
pub fn commands(parent: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        if !command.has_subcommands() {
            found.push((name.to_owned(), command));
        }
        for (path, below) in commands(command) {
            found.push((format!("{name} {path}"), below));
        }
    }
    found
}

/// Returns what `skep PATH -h` prints on a terminal of 100 columns.
pub fn screen(path: &str) -> String {
    static GRAMMAR: LazyLock<Command> = LazyLock::new(|| with_help(Cli::command().term_width(100)));
    let words = ["skep"].into_iter().chain(path.split_whitespace()).chain(["-h"]);
    GRAMMAR.clone().try_get_matches_from(words).expect_err("help ends the parse").to_string()
}

#[test]
fn the_help_of_every_command_has_its_usage_and_its_examples() {
    for (path, _) in commands(&Cli::command()) {
        let help = screen(&path);
        let (_, rest) = help.split_once("\n\nUsage: ").expect(&path);
        let (_, shown) = rest.split_once("\n\nExamples:").expect(&path);
        assert_eq!(shown.matches("\n  # ").count(), examples::of(&path).len(), "{help}");
    }
}
