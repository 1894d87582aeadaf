//! Says which of the common flags each command takes. The help hides the others.

use clap::Arg;

use super::timeouts;

/// The commands that go to no swarm, each with the ids of the common flags that it takes.
/// Any other command takes all of them, and `--stale` if it only reads.
const LOCAL: &[(&[&str], &[&str])] = &[
    (&["completions"], &[]),
    (&["local up", "local down", "local env", "local leader", "local address", "local logs", "local start"], &[]),
    (&["local stop", "local kill", "local crash", "local rm", "local cut", "local freeze", "local heal"], &[]),
    (&["local status", "local faults"], &["json"]),
    (&["shim"], &["data_dir"]),
    (&["backup inspect", "wal inspect", "wal repair", "version"], &["json"]),
    (&["context use", "context ls", "context rm"], &["json"]),
    (&["context add", "cluster init", "uninstall"], &["json", "timeout"]),
    (&["backup restore", "recover", "snapshot inspect"], &["json", "data_dir"]),
    (&["install"], &["json", "timeout", "socket"]),
    (&["run"], &["json", "socket", "data_dir"]),
    (&["leave", "shutdown", "unlock", "raft snapshot", "raft rotate-key"], OF_ONE_NODE),
    (&["network connect", "network disconnect", "debug bundle"], OF_ONE_NODE),
    (&["bench write", "bench watch", "bench swarm"], OF_ONE_NODE),
    (&["bench read", "bench mixed"], &["json", "stale", "timeout", "socket", "data_dir"]),
];
const OF_ONE_NODE: &[&str] = &["json", "timeout", "socket", "data_dir"];

/// The last words of the commands that only read the swarm's state.
const READING_VERBS: &[&str] = &["ls", "ps", "services", "inspect", "show", "logs", "why", "history", "outdated"];
/// The other commands that only read the swarm's state, at least with some of their flags.
const READERS: &[&str] = &[
    "exec",
    "cp",
    "port-forward",
    "top",
    "watch",
    "map get",
    "map watch",
    "service rebalance",
    "https status",
    "cert root",
    "cert account",
    "backup key",
    "backup save",
];
/// The commands that only read, and choose by themselves whether to ask the leader. `--stale` is needless, but no mistake.
const STALE_IS_NEEDLESS: &[&str] =
    &["status", "ui", "members", "raft status", "events", "doctor", "debug bundle", "service wait", "volume export"];

/// Whether `--stale` suits the command.
pub fn only_reads(path: &str) -> bool {
    takes(path, "stale") || STALE_IS_NEEDLESS.contains(&path)
}

/// Returns a common flag as the help of one command shows it.
pub fn adapt(flag: Arg, path: &str) -> Arg {
    if !takes(path, flag.get_id().as_str()) {
        flag.hide(true)
    } else if flag.get_id() == "timeout" {
        timeouts::with_own_default(flag, path)
    } else {
        flag
    }
}

/// Whether the common flag with this id has an effect on the command.
fn takes(path: &str, id: &str) -> bool {
    if let Some((_, ids)) = LOCAL.iter().find(|(paths, _)| paths.contains(&path)) {
        return ids.contains(&id);
    }
    let verb = path.rsplit(' ').next().unwrap_or(path);
    id != "stale" || READING_VERBS.contains(&verb) || READERS.contains(&path)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::super::examples;
    use super::super::tests::{commands, screen};
    use super::*;
    use crate::grammar::Cli;

    #[test]
    fn the_tables_name_only_commands_that_exist() {
        let paths: Vec<String> = commands(&Cli::command()).into_iter().map(|(path, _)| path).collect();
        let local = LOCAL.iter().flat_map(|(paths, _)| paths.iter());
        for named in local.chain(READERS).chain(STALE_IS_NEEDLESS) {
            assert!(paths.iter().any(|path| path == named), "{named}");
        }
    }

    #[test]
    fn a_command_that_refuses_a_context_does_not_offer_one() {
        for (path, _) in commands(&Cli::command()) {
            let refuses = |example: &examples::Example| {
                Cli::try_parse_from(example.arguments()).is_ok_and(|cli| cli.command.is_about_this_machine())
            };
            // `doctor` takes a context with `--all`, so one example that takes it is enough.
            if examples::of(&path).iter().all(refuses) {
                assert!(!takes(&path, "context"), "{path}");
            }
        }
    }

    #[test]
    fn a_flag_that_the_help_hides_is_still_accepted() {
        let help = screen("install");
        assert!(!help.contains("--data-dir <") && !help.contains("--stale") && help.contains("--timeout <"), "{help}");
        let line = "skep install --data-dir /var/lib/skep --stale --external-shim";
        let arguments: Vec<_> = line.split(' ').map(Into::into).collect();
        Cli::read(&arguments).expect(line);
    }
}
