//! Adapts the help of a flag or a subcommand that several commands share, where the shared text is wrong for one.

use clap::{Arg, Command};

/// The flags that a command shares with another, and ignores or refuses. Each is a path and an id.
const HIDDEN: &[(&str, &str)] =
    &[("install", "external_shim"), ("install", "unlock_key_fd"), ("stack stop", "fail_fast")];

/// The commands that have their own text for a shared flag: their paths, the flag's id, and the text.
const FLAGS: &[(&[&str], &str, &str)] = &[
    (&["run"], "socket", "Serve the control socket at this path [default: <data-dir>/skep.sock]"),
    (
        &["install"],
        "socket",
        "Serve the control socket at this path [default: /var/lib/skep/skep.sock, or with a group /run/skep/skep.sock]",
    ),
    (
        &["install"],
        "unlock_key_file",
        "The file that holds the unlock key, such as one in /etc/skep; read only when the manager is locked",
    ),
    (
        &["network connect", "network disconnect", "debug bundle", "bench swarm"],
        "socket",
        "The control socket of this machine's node [default: <data-dir>/skep.sock, or that of the installed node]",
    ),
    (
        &["bench write", "bench read", "bench mixed", "bench watch"],
        "socket",
        "The control socket of a manager on this machine; may be repeated [default: <data-dir>/skep.sock, or that of \
         the installed node]",
    ),
    (&["run", "shim", "recover", "backup restore"], "data_dir", DATA_DIR_ALONE),
    (&["snapshot inspect"], "data_dir", "The data directory with the snapshot's key [default: the one that holds it]"),
    (&["doctor"], "context", "The context whose swarm is checked; `local` checks this machine [env: SKEP_CONTEXT]"),
    (&["resource ls"], "filter", "name=PREFIX, id=PREFIX, label=K[=V] or kind=EXTENSION; may be repeated"),
    (&["user renew"], "ttl", "The key expires after this time [default: the life of the old key]"),
    (
        &["stack restart"],
        "detach",
        "Return once the stack has stopped; else the command also waits for the start, for 15m unless --timeout is given",
    ),
];
const DATA_DIR_ALONE: &str = "The node's data directory [default: /var/lib/skep as root, else $XDG_STATE_HOME/skep]";

/// Returns the command with the texts that are true for it.
pub fn adapt(mut command: Command, path: &str) -> Command {
    // The subcommands of `config` are those of `secret`.
    if path.starts_with("config ") {
        let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
        command = command.about(summary.replace("secret", "config"));
    }
    command.mut_args(|flag| adapt_flag(flag, path))
}

fn adapt_flag(mut flag: Arg, path: &str) -> Arg {
    // The service gets only the flags that were typed, and none of this command's variables.
    if path == "install" && flag.get_env().is_some() {
        flag = flag.hide_env(true);
    }
    let id = flag.get_id().as_str();
    if HIDDEN.contains(&(path, id)) {
        return flag.hide(true);
    }
    if let Some((_, _, text)) = FLAGS.iter().find(|(paths, other, _)| *other == id && paths.contains(&path)) {
        return flag.help(*text);
    }
    // An update keeps each setting that it does not name, so the defaults of `service create` do not apply.
    if path == "service update" && !flag.is_global_set() {
        let text = flag.get_help().map(ToString::to_string).unwrap_or_default();
        if let Some((without_default, _)) = text.split_once(" [default: ") {
            return flag.help(without_default.to_owned());
        }
    }
    flag
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::super::tests::{commands, screen};
    use super::*;
    use crate::grammar::Cli;

    #[test]
    fn the_tables_name_only_flags_that_exist() {
        let grammar = Cli::command();
        let commands = commands(&grammar);
        let mut named = HIDDEN.to_vec();
        for (paths, id, _) in FLAGS {
            named.extend(paths.iter().map(|path| (*path, *id)));
        }
        for (path, id) in named {
            let (_, command) = commands.iter().find(|(other, _)| other == path).expect(path);
            assert!(
                command.get_arguments().chain(grammar.get_arguments()).any(|arg| arg.get_id() == id),
                "{path} {id}"
            );
        }
    }

    #[test]
    fn an_update_shows_no_default_of_a_new_service() {
        assert!(screen("service create").contains("[default: stop-first]"));
        assert!(!screen("service update").contains("[default: stop-first]"));
    }

    #[test]
    fn every_argument_that_the_help_shows_is_described() {
        for (path, command) in commands(&Cli::command()) {
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                assert!(arg.get_help().is_some(), "{path}: {}", arg.get_id());
            }
        }
    }
}
