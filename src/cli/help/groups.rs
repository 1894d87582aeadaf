//! Groups the commands of `skep --help` by who needs them. clap has only one heading for all.

use std::collections::BTreeMap;

use clap::Command;

/// Each heading with its commands, in the order of the help.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Deploy and inspect applications",
        &[
            "up",
            "down",
            "ps",
            "logs",
            "restart",
            "stop",
            "start",
            "rollback",
            "env",
            "stack",
            "service",
            "task",
            "exec",
            "cp",
            "port-forward",
            "top",
            "ui",
            "image",
            "volume",
            "network",
            "secret",
            "config",
        ],
    ),
    ("Serve sites", &["https", "route", "cert"]),
    ("Set up this machine", &["install", "uninstall", "run", "local", "status", "unlock", "shutdown", "leave", "shim"]),
    ("Operate the swarm", &["node", "members", "token", "user", "cluster", "alert", "backup", "ca", "unlock-key"]),
    ("Diagnose and repair", &["events", "doctor", "debug", "recover", "raft", "wal", "snapshot"]),
    ("Build on skep", &["map", "watch", "extension", "resource", "bench"]),
    ("Other commands", &["context", "completions", "version", "help"]),
];

/// The same grammar with a grouped help. Use it only to print help: it hides the commands from completions.
pub fn with_grouped_help(grammar: Command) -> Command {
    let entries = entries(&grammar);
    let style = *grammar.get_styles().get_header();
    let mut template = format!("{{about-with-newline}}\n{}\n", grammar.clone().render_usage().ansi());
    for (heading, names) in GROUPS {
        template += &format!("\n{style}{heading}:{style:#}\n");
        template.extend(names.iter().filter_map(|name| entries.get(*name)).map(String::as_str));
    }
    let topics = "`skep help labels` lists the settings that are service labels, like schedules and pinned volumes.";
    grammar
        .after_help(topics)
        .mut_subcommands(|command| command.hide(true))
        .help_template(template + "\n{all-args}{after-help}")
}

/// The lines of each visible command, as clap aligns, wraps and styles them.
fn entries(grammar: &Command) -> BTreeMap<String, String> {
    let list = grammar.clone().help_template("{subcommands}").render_help();
    let plain = list.to_string();
    let styled = list.ansi().to_string();
    let mut entries = BTreeMap::<String, String>::new();
    let mut name = "";
    for (plain, styled) in plain.lines().zip(styled.lines()) {
        // A name is indented by two columns, and a wrapped line by more.
        if !plain.starts_with("   ") {
            name = plain.split_whitespace().next().unwrap_or(name);
        }
        entries.entry(name.to_owned()).or_default().extend([styled, "\n"]);
    }
    entries
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::grammar::Cli;

    #[test]
    fn every_visible_command_is_in_one_group() {
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.sort_unstable();
        for width in [30, 100] {
            assert_eq!(entries(&Cli::command().term_width(width)).into_keys().collect::<Vec<_>>(), grouped);
        }
    }

    #[test]
    fn the_long_help_shows_the_groups() {
        for line in ["skep --help", "skep help"] {
            let help = Cli::read(&line.split(' ').map(Into::into).collect::<Vec<_>>()).expect_err(line).to_string();
            assert!(help.contains("Operate the swarm:\n  node") && !help.contains("Commands:"), "{help}");
        }
    }
}
