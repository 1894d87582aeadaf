//! Writes `docs/reference/commands.md` from the screens of `--help`. A change to a flag thus shows in the review of that
//! page. `scripts/deb` makes the manual page from it. The other tests of the help use [`commands`] and [`screen`] too.

use clap::{Command, CommandFactory as _};

use super::{examples, with_help};
use crate::cli::grammar::Cli;

/// cargo runs a test in the directory of the package.
const PAGE: &str = "docs/reference/commands.md";

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from the grammar and src/front/cli/help/examples.txt: see contributing.md. -->

Each command prints its section with `--help`. [Command line](command-line.md) has what all commands share: waiting,
exit codes, formats and JSON.
";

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
    let grammar = with_help(Cli::command().term_width(100));
    let words = ["skep"].into_iter().chain(path.split_whitespace()).chain(["-h"]);
    grammar.try_get_matches_from(words).expect_err("help ends the parse").to_string()
}

#[test]
fn the_help_of_every_command_is_in_the_manual() {
    let grammar = Cli::command();
    let top = screen("");
    let mut text = format!("{INTRODUCTION}\n## skep\n\n```text\n{}\n```\n", trimmed(&top));
    let common_flags = entries_of_common_flags(&top);
    let mut commands = commands(&grammar);
    // The sections follow the order of the first screen.
    commands.sort_by_key(|(path, _)| top.find(&format!("\n  {} ", path.split(' ').next().unwrap_or(path))));
    for (path, command) in commands {
        text += &section(&path, command, &common_flags);
    }
    if std::env::var_os("SKEP_BLESS").is_some() {
        std::fs::write(PAGE, &text).expect(PAGE);
    }
    let is_current = std::fs::read_to_string(PAGE).is_ok_and(|page| page == text);
    assert!(is_current, "{PAGE} is stale; if the change of the help is right, run the test with SKEP_BLESS=1");
}

/// Returns the section of one command. Of the `usual` common flags it has only the names.
fn section(path: &str, command: &Command, usual: &[String]) -> String {
    let help = screen(path);
    let (summary, rest) = help.split_once("\n\nUsage: ").expect(path);
    let (rest, _) = rest.split_once("\n\nExamples:").expect(path);
    let own_flags = rest.split("\n\nCommon options:").next().unwrap_or(rest);

    let mut text = format!("\n## skep {path}\n\n{}.\n", summary.replace('\n', " "));
    // `-h` leaves out the paragraphs after the summary.
    let long_summary = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    if let Some((_, details)) = long_summary.split_once("\n\n") {
        text += &format!("\n{details}\n");
    }
    text += "\n```sh\n";
    for example in examples::of(path) {
        text += &format!("# {}\n{}\n", example.purpose, example.line);
    }
    text += &format!("```\n\n```text\nUsage: {}\n```\n", without_help_flag(own_flags));

    let mut names = Vec::new();
    let mut adapted = String::new();
    for entry in entries_of_common_flags(rest) {
        let name = entry.split(' ').next().unwrap_or_default();
        if usual.contains(&entry) {
            names.push(format!("`{name}`"));
        } else if let Some((_, default)) = entry.split_once("Give up after this time [default: ") {
            names.push(format!("`{name}` ({})", default.trim_end_matches(']')));
        } else {
            names.push(format!("`{name}`"));
            adapted += &format!("\n```text\n{entry}\n```\n");
        }
    }
    if !names.is_empty() {
        text += &format!("\nCommon options: {}.\n{adapted}", names.join(", "));
    }
    text
}

/// Returns each flag under "Common options" with its description, on one line.
fn entries_of_common_flags(help: &str) -> Vec<String> {
    let lines = help.lines().skip_while(|line| *line != "Common options:").skip(1).take_while(|line| !line.is_empty());
    let mut entries = String::new();
    for line in lines {
        // A flag is indented by six columns, and a description on a line of its own by more.
        entries.push(if line.starts_with("      --") { '\n' } else { ' ' });
        entries += &line.split_whitespace().collect::<Vec<_>>().join(" ");
    }
    entries.lines().skip(1).map(str::to_owned).collect()
}

/// Removes `--help`, and the heading "Options" if that was its only flag.
fn without_help_flag(flags: &str) -> String {
    let is_about_help = |line: &str| line.starts_with("  -h, --help") || line.trim_start().starts_with("Print help");
    let kept: Vec<&str> = flags.lines().filter(|line| !is_about_help(line)).collect();
    trimmed(&kept.join("\n")).trim_end_matches("\n\nOptions:").to_owned()
}

/// Removes the spaces at the ends of lines, and the line breaks at the end of the text.
fn trimmed(text: &str) -> String {
    let lines: Vec<&str> = text.trim_end().lines().map(str::trim_end).collect();
    lines.join("\n")
}
