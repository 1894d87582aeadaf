//! The grammar as a whole.

use std::any::TypeId;

use clap::Parser as _;

use super::*;
use skep_deploy::command::format::Format;
use skep_deploy::command::ui::Ui;

#[test]
fn the_grammar_holds_together() {
    Cli::command().debug_assert();
}

/// A list is known by its name or by its summary, so a new one is covered without a change here.
#[test]
fn every_list_takes_a_format() {
    let mut lists = 0;
    for (path, command) in help::tests::commands(&Cli::command()) {
        let summary = command.get_about().unwrap().to_string();
        if ["ls", "ps"].contains(&command.get_name()) || summary.starts_with("List ") {
            let flag = command.get_arguments().find(|arg| arg.get_long() == Some("format")).expect(&path);
            assert!(flag.get_value_parser().type_id() == TypeId::of::<Format>(), "{path}");
            lists += 1;
        }
    }
    assert!(lists > 20, "only {lists} were found");
}

#[test]
fn common_flags_stand_after_any_command() {
    for line in [
        "status --json --stale --timeout 1m --socket /s --data-dir /d",
        "config create a - --label x=y --json --timeout 500ms",
        "--json config ls",
        "secret update a --label x=y --label-rm z --if-version 7",
        "config update a --label-rm z",
        "extension create e --description text",
        "resource create r f --kind e --label a=b --index c=d",
        "resource update r - --if-version 3 --change-id 0000000000000000000000000@4",
        "cluster update --snapshot-bytes 64MiB --keep-bytes 1GiB --cert-expiry 90d --if-version 9",
        "node ls -q --filter name=m",
        "node promote a b --wait --timeout 1m",
        "node demote a --change-id 0000000000000000000000000@4",
        "node rm --force a b --wait",
        "node update a --availability drain --label x=y --label-rm z --if-version 3",
        "token show --role worker",
        "ca show --json",
        "ca rotate --cert f --key - --skip m3 --skip m4 --wait --change-id 0000000000000000000000000@4",
        "raft transfer m2",
        "leave --force",
        "backup save f --stale --passphrase-file p --force",
        "backup save - --passphrase-fd 3",
        "backup inspect f --json",
        "backup enable s3:h/b --key-file k --env-file e --option s3.region=r --keep daily=7 --memory 256MiB --force",
        "backup now db swarm --force --detach",
        "backup check",
        "backup test db --detach",
        "backup ls db",
        "backup restore f --data-dir /d --advertise h:1 --name n --dry-run --yes --passphrase-file p",
        "recover --data-dir /d --advertise h:1 --from-snapshot --yes --dry-run --json",
        "watch --from 7 --kind config --kind secret",
        "bench write --clients 4 --total 10 --size 1KiB --socket /a --socket /b",
        "run --data-dir /d --token-file - --log debug",
        "wal inspect /d",
        "wal repair /d --dry-run --yes",
        "snapshot inspect /d/raft/snap-000000000001 --json --data-dir /d",
        "completions bash",
        "service create --json --timeout 1m -d --name web host sleep 1",
        "service update web --detach=false --env-add A=1 --if-version 3 --json",
        "service update --rollback -q web --timeout 1m",
        "service scale a=1 b=0 -d",
        "service ps a b -f desired-state=running --no-trunc",
        "service logs -ft -n 5 --since 10m web",
        "task ls --filter node=m1 --filter state=failed",
        "node ps",
        "node update a --availability drain --wait --label-add ssd",
        "cluster update --heartbeat 0.5s --task-history-limit -1",
        "secret create a - --template-driver golang",
        "version",
        "node list -f Role=Manager -f membership=pending -f node.label=a=b",
        "node remove -f a b",
        "node update --availability Drain -l ssd a",
        "config create -l a -l b=c web -",
        "secret update --label-add a web",
        "resource remove a b",
        "extension inspect a b",
        "service inspect a b",
        "token list",
        "token show --role WORKER",
        "cluster update --autolock=False --cert-expiry 1.5h --keep-bytes 1.5GiB",
        "watch --kind Config",
        "task ls -f State=Running",
        "run --log DEBUG --profile WAN",
    ] {
        let parsed = Cli::try_parse_from(["skep"].into_iter().chain(line.split(' ')));
        assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
    }
}

#[test]
fn wrong_command_lines_are_refused() {
    for line in [
        "config create a",
        "config update a",
        "cluster update",
        "resource create r f",
        "status --timeout 5",
        "watch --kind nonsense",
        "bench write --clients 0",
        "bench write --size 2MiB",
        "run --token T --token-file F",
        "run --profile moon",
        "extension update e",
        "secret rm",
        "backup save",
        "backup save f --passphrase-file p --passphrase-fd 3",
        "frob",
        "service create host true",
        "service create --name web",
        "service scale web",
        "node ls -f role=leader",
        "secret ls -f role=manager",
        "service logs --tail many web",
        "task ls --filter state=asleep",
        "node update a --label x=y --wait",
        "config create a - --template-driver jinja",
    ] {
        let error = Cli::try_parse_from(["skep"].into_iter().chain(line.split(' '))).unwrap_err();
        assert!(error.use_stderr(), "{line}");
    }
}

#[test]
fn an_operation_on_several_sockets_is_for_bench_only() {
    let cli = Cli::try_parse_from(["skep", "status", "--socket", "/a", "--socket", "/b"]).unwrap();
    assert_eq!(dispatch(&cli, &Ui::new(Form::Text)).unwrap_err().exit_code(), Exit::Usage as u8);
}

#[test]
fn status_succeeds_on_a_manager_that_is_ready_and_on_no_other() {
    for (state, exit) in [
        ("ready", Exit::Done),
        ("joining", Exit::Unavailable),
        ("no leader", Exit::Unavailable),
        ("", Exit::Unavailable),
    ] {
        assert_eq!(swarm::status::status_exit(state), exit, "{state}");
    }
}

#[test]
fn what_a_command_sends_is_read_before_a_manager_is_sought() {
    let line = ["skep", "config", "create", "web", "/nonexistent/file", "--socket", "/nonexistent/socket"];
    let Err(CommandError::Failure(failure)) = dispatch(&Cli::try_parse_from(line).unwrap(), &Ui::new(Form::Text))
    else {
        panic!("no failure")
    };
    assert_eq!(failure.attempted, "cannot create config web");
    assert!(failure.message.starts_with("cannot read /nonexistent/file"), "{}", failure.message);
    assert!(failure.hint.contains("an existing file"), "{}", failure.hint);
}

#[test]
fn a_join_token_is_not_printed() {
    let cli = Cli::try_parse_from(["skep", "run", "--join", "h:1", "--token", "PLANTED-SECRET"]).unwrap();
    let shown = format!("{cli:?}");
    assert!(shown.contains("h:1") && !shown.contains("PLANTED-SECRET"), "{shown}");
    assert!(!shown.contains(&format!("{:?}", b"PLANTED-SECRET")[1..20]), "{shown}");
}

/// Every command that a string of the program names in backquotes, with the file that does.
fn named_commands() -> Vec<(String, String)> {
    let begin = format!("`{} ", "skep");
    let mut found = Vec::new();
    let mut folders = vec![std::path::PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../src"))];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = std::fs::read_to_string(&path).unwrap();
                let code: Vec<&str> = source.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
                // A line that ends with a backslash goes on where the next one begins.
                let code = code.join("\n").replace("\\\n", "");
                for part in code.split(begin.as_str()).skip(1) {
                    let line = part.split('`').next().unwrap();
                    found.push((line.to_owned(), path.display().to_string()));
                }
            }
        }
    }
    found
}

/// Walks the grammar along the words as far as they are given; placeholders stand for arguments.
fn check_command(grammar: &clap::Command, line: &str) -> Result<(), String> {
    // A topic of the help is not in the grammar.
    if line.starts_with("help ") {
        let arguments: Vec<_> = ["skep"].into_iter().chain(line.split(' ')).map(std::ffi::OsString::from).collect();
        let is_shown = Cli::read(&arguments).is_err_and(|it| it.kind() == clap::error::ErrorKind::DisplayHelp);
        return if is_shown { Ok(()) } else { Err("no such help".to_owned()) };
    }
    let mut current = grammar;
    let mut arguments = 0;
    let mut words = line.split_whitespace();
    while let Some(word) = words.next() {
        if word == "--" && current.get_positionals().any(clap::Arg::is_last_set) {
            // The remaining words are for another command.
            break;
        } else if let Some(long) = word.strip_prefix("--") {
            let name = long.split_once('=').map_or(long, |(name, _)| name);
            let option = current
                .get_arguments()
                .find(|argument| argument.get_long() == Some(name))
                .ok_or_else(|| format!("no option --{name}"))?;
            if option.get_action().takes_values() && name == long {
                words.next();
            }
        } else if let Some(option) =
            current.get_arguments().find(|option| option.get_short().is_some_and(|short| word == format!("-{short}")))
        {
            if option.get_action().takes_values() {
                words.next();
            }
        } else if current.has_subcommands() {
            // These stand for kinds that have all of each other's commands.
            let word = if word == "{kind}" { "config" } else { word };
            current = current.find_subcommand(word).ok_or_else(|| format!("no command {word}"))?;
        } else {
            arguments += 1;
        }
    }
    let takes_many = current.get_positionals().any(|it| matches!(it.get_action(), clap::ArgAction::Append));
    match takes_many || arguments <= current.get_positionals().count() {
        true => Ok(()),
        false => Err("too many arguments".to_owned()),
    }
}

#[test]
fn every_command_that_a_message_names_exists() {
    let mut grammar = Cli::command();
    grammar.build();
    for line in ["status", "token show --role manager", "resource update r FILE", "run --join HOST:PORT --token-file F"]
    {
        assert_eq!(check_command(&grammar, line), Ok(()), "{line}");
    }
    for line in ["frob", "help frob", "node frob", "cluster inspect default", "status --frob", "raft status now"] {
        assert!(check_command(&grammar, line).is_err(), "{line}");
    }
    let named = named_commands();
    assert!(named.len() > 40, "only {} were found", named.len());
    let wrong: Vec<_> = named
        .iter()
        .filter_map(|(line, path)| check_command(&grammar, line).err().map(|why| format!("{path}: {line}: {why}")))
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Without `--role` the command prints a table, which a token file cannot hold.
#[test]
fn a_message_that_says_how_to_print_a_token_names_the_role() {
    let named = named_commands().into_iter().filter(|(line, _)| line.starts_with("token show"));
    let (right, wrong): (Vec<_>, Vec<_>) = named.partition(|(line, _)| line.contains("--role "));
    assert!(!right.is_empty() && wrong.is_empty(), "{wrong:?}");
}
