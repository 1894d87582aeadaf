//! Gives the help of each command its own default of `--timeout`. The grammar has one flag with one default for all.

use clap::Arg;

/// Each default with the commands that have it. The other commands give up after the grammar's 10 s.
const DEFAULTS: &[(&str, &[&str])] = &[
    ("15m after the build; 10s for each request", &["up"]),
    (
        "15m; 10s for each request",
        &[
            "down",
            "restart",
            "stop",
            "start",
            "rollback",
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
    (
        "none; 10s for each request",
        &["map watch", "shutdown", "ca rotate", "backup now", "backup check", "backup test"],
    ),
    ("10s; 15m to wait for a drain", &["node update"]),
    ("10s; 90s for a change of encryption", &["cluster update"]),
    ("10s; 35s for the nodes with --all", &["doctor"]),
    ("10s; 2s for each node", &["top"]),
    ("30s", &["uninstall", "https enable"]),
    ("45s", &["alert test"]),
    ("60s", &["install"]),
    ("90s", &["cert retry"]),
    ("10s; 90s with --rotate", &["cert root", "cert account"]),
    ("10s; 60s to test the paths to a new node", &["node add"]),
    ("2m", &["network connect", "network disconnect"]),
    ("5m for each wait", &["cluster upgrade"]),
    ("15m for each wait", &["cluster reboot"]),
    ("15m for the services; 2m for images and for the removal; 10s for each request", &["node retire"]),
];

/// Returns the flag `--timeout` as the help of one command shows it.
pub fn with_own_default(flag: Arg, path: &str) -> Arg {
    match DEFAULTS.iter().find(|(_, paths)| paths.contains(&path)) {
        Some((default, _)) => with_default(flag, default),
        None => flag,
    }
}

/// Returns the flag `--timeout` with this text in place of the grammar's default.
pub fn with_default(flag: Arg, default: &str) -> Arg {
    flag.hide_default_value(true).help(format!("Give up after this time [default: {default}]"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::Cli;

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
