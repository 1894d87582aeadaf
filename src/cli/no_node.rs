//! The answer of a client's build to a command that needs a node.
//!
//! Such a build has the whole grammar, so that help and completions are the same on a laptop as on a node.

use super::grammar::Command;
use super::recovery_args::BackupCommand;
use super::workload::network::NetworkCommand;
use skep_deploy::command::exit::Failure;

/// Returns the error for a command that works only on a node's own machine, and `None` for any other.
pub fn refusal(command: &Command) -> Option<Failure> {
    let (name, hint) = match command {
        Command::Install(_) => ("install", INSTALL_OVER_SSH),
        Command::Run(_) => ("run", INSTALL_OVER_SSH),
        Command::Backup(BackupCommand::Restore(_)) => {
            ("backup restore", "log in with ssh to the machine that is to be the new manager, and run it there")
        }
        Command::Local(_) => ("local", "run it on Linux, for example in a virtual machine"),
        Command::Uninstall(_) => ("uninstall", LOG_IN),
        Command::Shim(_) => ("shim", LOG_IN),
        Command::DialStdio => ("dial-stdio", LOG_IN),
        Command::Recover(_) => ("recover", LOG_IN),
        Command::Wal(_) => ("wal", LOG_IN),
        Command::Snapshot(_) => ("snapshot", LOG_IN),
        Command::Debug(_) => ("debug", LOG_IN),
        Command::Bench(_) => ("bench", LOG_IN),
        Command::Network(NetworkCommand::Connect { .. }) => ("network connect", LOG_IN),
        Command::Network(NetworkCommand::Disconnect { .. }) => ("network disconnect", LOG_IN),
        _ => return None,
    };
    let message = format!("`{name}` runs only on a Linux node, and this build of skep is only the client");
    Some(Failure::usage(message).with_hint(hint))
}

const INSTALL_OVER_SSH: &str = "install the first node over ssh with `skep cluster init USER@HOST`, and further ones \
                                with `skep node add USER@HOST`";
const LOG_IN: &str = "log in to the node with ssh, and run the command there";

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::grammar::Cli;
    use skep_deploy::command::exit::Exit;

    fn check(line: &str) -> Option<Failure> {
        refusal(&Cli::try_parse_from(["skep"].into_iter().chain(line.split(' '))).unwrap().command)
    }

    #[test]
    fn a_command_that_needs_a_node_says_so_and_names_the_next_step() {
        for (line, name, next_step) in [
            ("install", "install", "skep cluster init USER@HOST"),
            ("run --join h:1", "run", "skep node add USER@HOST"),
            ("backup restore f", "backup restore", "new manager"),
            ("local up", "local", "Linux"),
            ("uninstall", "uninstall", "ssh"),
            ("shim --stop", "shim", "ssh"),
            ("dial-stdio", "dial-stdio", "ssh"),
            ("recover", "recover", "ssh"),
            ("wal inspect /d", "wal", "ssh"),
            ("snapshot inspect f", "snapshot", "ssh"),
            ("debug bundle f", "debug", "ssh"),
            ("bench write", "bench", "ssh"),
            ("network connect front c", "network connect", "ssh"),
            ("network disconnect front c", "network disconnect", "ssh"),
        ] {
            let failure = check(line).unwrap();
            assert_eq!(failure.exit, Exit::Usage, "{line}");
            assert!(failure.message.starts_with(&format!("`{name}` runs only on a Linux node")), "{}", failure.message);
            assert!(failure.hint.contains(next_step), "{line}: {}", failure.hint);
        }
    }

    #[test]
    fn a_command_that_operates_a_swarm_is_not_refused() {
        for line in [
            "up",
            "doctor",
            "doctor --all",
            "backup save f",
            "backup inspect f",
            "backup resume",
            "network ls",
            "leave",
        ] {
            assert!(check(line).is_none(), "{line}");
        }
    }

    #[test]
    #[cfg(not(node))]
    fn without_a_swarm_the_client_looks_for_no_local_node() {
        use skep_deploy::command::context::default_socket;

        let mut common = Cli::try_parse_from(["skep", "status"]).unwrap().common;
        common.data_dir = None;
        let hint = default_socket(&common).unwrap_err().hint;
        assert!(hint.contains("skep cluster init") && hint.contains("skep context add"), "{hint}");

        common.is_about_this_machine = true;
        let hint = default_socket(&common).unwrap_err().hint;
        assert!(hint.contains("--socket ssh://"), "{hint}");
    }
}
