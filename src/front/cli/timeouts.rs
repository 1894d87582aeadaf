//! Gives the help of each command its own default of `--timeout`. The grammar has one flag with one default for all.

use clap::{Arg, Command};

/// Each default with the commands that have it. The other commands give up after the grammar's 10 s.
const DEFAULTS: &[(&str, &[&str])] = &[
    ("15m after the build; 10s for each request", &["up"]),
    (
        "15m; 10s for each request",
        &[
            "down",
            "restart",
            "service create",
            "service update",
            "service restart",
            "service scale",
            "service rollback",
            "service rebalance",
            "service wait",
            "stack deploy",
            "stack rollback",
            "stack stop",
            "stack start",
            "stack restart",
            "stack rm",
            "config update",
            "secret update",
        ],
    ),
    ("15m after the copy; 10s for each request", &["volume import", "volume move", "volume restore", "backup resume"]),
    ("none; 10s for each request", &["shutdown", "ca rotate", "backup now", "backup check"]),
    ("10s; 15m to wait for a drain", &["node update"]),
    ("10s; 90s for a change of encryption", &["cluster update"]),
    ("10s; 35s for the nodes with --all", &["doctor"]),
    ("10s; 2s for each node", &["top"]),
    ("30s", &["uninstall", "https enable"]),
    ("45s", &["alert test"]),
    ("60s", &["install"]),
    ("90s", &["cert retry"]),
    ("2m", &["network connect", "network disconnect"]),
    ("5m for each node", &["cluster upgrade"]),
    ("15m for each wait", &["cluster reboot"]),
    ("15m for each wait; 10s for each request", &["node retire"]),
];

/// Returns the same grammar with those defaults. Use it only to print help.
pub fn with_own_defaults(grammar: Command) -> Command {
    let flag = grammar.get_arguments().find(|arg| arg.get_id() == "timeout").expect("`Common` has it").clone();
    grammar.mut_subcommands(|command| describe(command, "", &flag))
}

fn describe(command: Command, parents: &str, flag: &Arg) -> Command {
    let path = format!("{parents}{}", command.get_name());
    let Some((default, _)) = DEFAULTS.iter().find(|(_, paths)| paths.contains(&path.as_str())) else {
        return command.mut_subcommands(|below| describe(below, &format!("{path} "), flag));
    };
    // clap passes a global flag down only to the commands that have none of that name.
    command.arg(flag.clone().hide_default_value(true).help(format!("Give up after this time [default: {default}]")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::cli::grammar::Cli;

    #[test]
    fn the_help_of_a_command_has_its_own_default() {
        for (default, paths) in DEFAULTS.iter().chain(&[("10s", &["service ls"][..])]) {
            for path in *paths {
                let arguments: Vec<_> = format!("skep {path} --help").split(' ').map(Into::into).collect();
                let help = Cli::read(&arguments).expect_err(path).to_string();
                let words: Vec<&str> = help.split_whitespace().collect();
                assert!(words.join(" ").contains(&format!("Give up after this time [default: {default}]")), "{help}");
            }
        }
    }
}
