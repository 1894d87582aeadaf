//! Warnings about a command line as it was typed: empty values, repeated flags and keys, and common flags that the command
//! does not use. The rules follow the grammar, so a new flag is covered without a change here.
//!
//! The commands still run, because released versions accepted them. No message shows a value, which may be a password.
//!
//! Not here: settings without effect in a service (`service::spec`).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::help;
use skep_deploy::syntax::values;

/// The warnings for a valid command line.
pub fn warnings(grammar: &Command, arguments: &[OsString]) -> Vec<String> {
    let Ok(matches) = keeping_every_value(grammar.clone()).try_get_matches_from(arguments) else { return Vec::new() };
    let mut command = grammar;
    let mut matches = &matches;
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        let Some(below) = command.find_subcommand(name) else { break };
        command = below;
        matches = inner;
        path.push(name);
    }
    let mut warnings = unused_flags(command, matches, &path);
    for arg in command.get_arguments().filter(|arg| is_given(matches, arg.get_id().as_str())) {
        let values = matches.get_raw(arg.get_id().as_str()).into_iter().flatten();
        let values: Vec<&str> = values.filter_map(|value| value.to_str()).collect();
        warnings.extend(of_values(arg, &values, &path));
    }
    let mut seen = BTreeSet::new();
    warnings.retain(|warning| seen.insert(warning.clone()));
    warnings
}

/// The grammar without the environment, and with a list where a flag would override itself.
fn keeping_every_value(command: Command) -> Command {
    let overrides = command.is_args_override_self();
    let change = |arg: Arg| {
        let is_single = overrides && !arg.is_positional() && matches!(arg.get_action(), ArgAction::Set);
        if is_single { arg.action(ArgAction::Append) } else { arg.env(Resettable::Reset) }
    };
    command.mut_args(change).mut_subcommands(keeping_every_value)
}

fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.ids().any(|other| other == id) && matches.value_source(id) == Some(ValueSource::CommandLine)
}

fn unused_flags(command: &Command, matches: &ArgMatches, path: &[&str]) -> Vec<String> {
    let is_write = command.get_arguments().any(|arg| arg.get_id() == "change_id") && !is_given(matches, "dry_run");
    let reads_no_state = is_write || !help::only_reads(&path.join(" "));
    let is_list = matches!(path, [.., "ls" | "ps" | "services"]);
    let unused = [
        ("stale", reads_no_state, "it is for commands that only read the swarm's state"),
        ("timeout", path == ["run"], "a node runs until it is stopped"),
        ("quiet", is_list && is_given(matches, "json"), "--json prints whole rows"),
    ];
    let given = unused.into_iter().filter(|(flag, is_unused, _)| *is_unused && is_given(matches, flag));
    given.map(|(flag, _, why)| format!("--{flag} has no effect: {why}")).collect()
}

fn of_values(arg: &Arg, values: &[&str], path: &[&str]) -> Vec<String> {
    let syntax = arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    let Some(long) = arg.get_long() else {
        return if syntax == "SERVICE=N" { repeated_keys("the service", values) } else { Vec::new() };
    };
    let flag = format!("--{long}");
    let is_list = matches!(arg.get_action(), ArgAction::Append);
    let mut warnings = Vec::new();
    // In an update, an empty value clears a setting.
    if values.contains(&"")
        && (is_list || path != ["service", "update"] && (path, long) != (&["service", "run"][..], "entrypoint"))
    {
        warnings.push(format!("{flag} is empty; was a variable not set?"));
    }
    if !is_list && values.windows(2).any(|pair| pair[0] != pair[1]) {
        warnings.push(format!("{flag} {LAST_COUNTS}"));
    }
    if long.ends_with("-rm") {
        return warnings;
    }
    if KEYED.contains(&syntax) {
        warnings.extend(repeated_keys(&flag, values));
        let spaced = values.iter().filter_map(|text| text.split_once('=')).filter(|(key, _)| key.trim() != *key);
        warnings.extend(spaced.map(|(key, _)| format!("{flag} {key:.80?}: the white space is part of the name")));
    } else if WITH_FIELDS.contains(&syntax) {
        warnings.extend(values.iter().flat_map(|text| repeated_fields(&flag, text)));
    }
    warnings
}

fn repeated_keys(what: &str, entries: &[&str]) -> Vec<String> {
    let pairs = entries.iter().map(|entry| (entry.split('=').next().unwrap_or_default().to_owned(), *entry));
    overridden(pairs).map(|key| format!("{what} {key:.80} {LAST_COUNTS}")).collect()
}

fn repeated_fields(flag: &str, text: &str) -> Vec<String> {
    let fields = values::fields(text).unwrap_or_default().into_iter().filter(|(key, _)| key != "alias");
    let pairs = fields.map(|(key, value)| {
        let value = value.unwrap_or_default();
        let key = match key.as_str() {
            "src" => "source".to_owned(),
            "dst" | "destination" => "target".to_owned(),
            "ro" => "readonly".to_owned(),
            "volume-opt" | "volume-label" => format!("{key} {}", value.split('=').next().unwrap_or_default()),
            _ => key,
        };
        (key, value)
    });
    overridden(pairs).map(|key| format!("{flag}: the field {key:.80} {LAST_COUNTS}")).collect()
}

/// The keys whose value a later pair changes.
fn overridden<T: PartialEq + Clone>(pairs: impl Iterator<Item = (String, T)>) -> impl Iterator<Item = String> {
    let mut earlier = BTreeMap::new();
    pairs.filter_map(move |(key, value)| {
        earlier.insert(key.clone(), value.clone()).filter(|it| *it != value).and(Some(key))
    })
}

const LAST_COUNTS: &str = "is given more than once; the last value counts";
/// The value names of the flags that set one entry for each key.
const KEYED: [&str; 6] = ["K=V", "K[=V]", "NAME[=VALUE]", "NAME=SOFT[:HARD]", "NAME=ADDRESS", "KIND=N"];
/// The value names of the flags that have a long form with commas.
const WITH_FIELDS: [&str; 5] = ["PORT", "MOUNT", "SECRET", "CONFIG", "NETWORK"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::Cli;

    fn check(line: &str) -> Vec<String> {
        let words = shlex::split(&format!("skep {line}")).expect(line);
        let arguments: Vec<OsString> = words.into_iter().map(OsString::from).collect();
        Cli::read(&arguments).expect(line);
        warnings(&Cli::grammar_for(&arguments), &arguments)
    }

    #[test]
    fn a_value_that_is_lost_is_reported_and_not_shown() {
        for (line, start) in [
            ("service update --env-add A=hunter2 --env-add A=1 --env-add A=2 web", "--env-add A is given more"),
            ("service update --ulimit-add nofile=1 --ulimit-add nofile=2 web", "--ulimit-add nofile is given more"),
            ("service update --group-add '' web", "--group-add is empty"),
            ("service create --name a --replicas 1 --replicas 2 app", "--replicas is given more"),
            ("service create --name a -u '' app", "--user is empty"),
            ("service create --name a -e 'A =hunter2' app", "--env \"A \": the white space"),
            ("service create --name a -p target=1,published=2,published=3 app", "--publish: the field published is"),
            ("service create --name a --mount dst=/a,target=/b app", "--mount: the field target is"),
            ("service scale a=1 a=2", "the service a is given more"),
            ("node update --label-add a=1 -l a=2 n", "--label a is given more"),
            ("resource create --kind k --index a=1 --index a=2 r -", "--index a is given more"),
            ("network create --subnet= n", "--subnet is empty"),
            ("run --name ''", "--name is empty"),
            ("--stale service remove a", "--stale has no effect"),
            ("raft snapshot --stale", "--stale has no effect"),
            ("run --timeout 1s", "--timeout has no effect"),
            ("--json service list -q", "--quiet has no effect"),
        ] {
            let warnings = check(line);
            let is_right = warnings.len() == 1 && warnings[0].starts_with(start) && !warnings[0].contains("hunter2");
            assert!(is_right, "{line}: {warnings:?}");
        }
    }

    #[test]
    fn a_command_line_that_loses_nothing_has_no_warning() {
        for line in [
            "service create --name a -dt -e A=1 -e A=1 -e B= --network name=n,alias=a,alias=b app '' -e A=2",
            "service create --name a --mount dst=/a,volume-opt=o=1,volume-opt=type=nfs -p 80 -p 81 app",
            "service update --user '' --env-rm A --env-rm A=1 --env-add A=2 web",
            "run --generic-resource gpu=a --generic-resource gpu=b",
            "service ls --stale -q -f label=a=1 -f label=b=2",
            "service rebalance --stale --dry-run a",
            "extension create e",
        ] {
            assert_eq!(check(line), [""; 0], "{line}");
        }
    }
}
