//! Names skep's way for the commands and flags of `docker compose` that skep does not have.

use std::ffi::OsString;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ErrorKind};

use super::grammar::Cli;
use skep_deploy::command::exit::Failure;

/// Returns a better error than clap's, if the command line is one of Compose.
pub fn explain(error: &clap::Error, arguments: &[OsString]) -> Option<Failure> {
    let (noun, context) = match error.kind() {
        ErrorKind::InvalidSubcommand => ("command", ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => ("flag", ContextKind::InvalidArg),
        _ => return None,
    };
    let word = error.get(context)?.to_string();
    let path = path_before(&word, arguments);
    let is_of_path = |paths: &str| paths.split(',').any(|own| own == path);
    let (.., hint) =
        HINTS.iter().find(|(paths, words, _)| is_of_path(paths) && words.split(' ').any(|own| own == word))?;
    let place = if path.is_empty() { "there is".to_owned() } else { format!("`{path}` has") };
    Some(Failure::usage(format!("{place} no {noun} {word}")).with_hint(*hint))
}

/// Returns a hint for any mistake in a command whose name means something else in Compose, or takes less there.
pub fn hint_for_command(arguments: &[OsString]) -> Option<&'static str> {
    let words: Vec<&str> = arguments.iter().skip(1).filter_map(|argument| argument.to_str()).collect();
    match words[..] {
        ["run", first, ..] if !first.starts_with("--") || ["--rm", "--no-deps", "--entrypoint"].contains(&first) => {
            Some("`skep run` runs a node; `skep service run SERVICE COMMAND` runs a command in a new task")
        }
        ["config"] | ["config", "-q" | "--quiet" | "--services", ..] => {
            Some("`skep stack config --compose` prints a Compose project")
        }
        ["down", first, ..] if !first.starts_with('-') => {
            Some("`skep down` stops the whole project, and `skep stop SERVICE` stops one service")
        }
        ["ps", ..] if words.windows(2).any(|pair| pair[0] == "-f" && !pair[1].contains('=')) => {
            Some("here -f means --filter; name a Compose file with -c, as in `skep ps -c FILE`")
        }
        ["stop" | "start"] => Some("`skep down` stops the whole project, and `skep stack start` starts it"),
        _ => None,
    }
}

/// Returns the command that the arguments before `word` name.
fn path_before(word: &str, arguments: &[OsString]) -> String {
    let grammar = Cli::command();
    let mut command = &grammar;
    let mut path = Vec::new();
    for argument in arguments.iter().skip(1).filter_map(|argument| argument.to_str()) {
        if argument.split('=').next() == Some(word) {
            break;
        }
        if let Some(below) = command.find_subcommand(argument) {
            command = below;
            path.push(below.get_name());
        }
    }
    path.join(" ")
}

/// Each row has the commands, the words that they do not know, and the hint.
const HINTS: &[(&str, &str, &str)] = &[
    ("", "compose", "leave that word out, as in `skep up`"),
    ("", "build", "`skep up` builds and deploys, and `skep up --dry-run` only builds"),
    ("", "pull", "`skep up --pull always` deploys newer images, and `skep image outdated` lists them"),
    ("", "push publish", "`skep up` sends built images to the swarm, and `skep image push IMAGE` any other"),
    ("", "create", "`skep up` creates and starts the services, and `skep up --dry-run` shows the plan"),
    ("", "scale", SCALE),
    ("", "kill", "`skep stop SERVICE` ends its tasks, and `skep exec SERVICE kill -HUP 1` sends a signal"),
    ("", "pause unpause", "use `skep stop SERVICE` and `skep start SERVICE`"),
    ("", "rm", "`skep service rm NAME` removes a service, and `skep stack rm STACK` a project; the data stays"),
    ("", "ls", "`skep stack ls` lists the projects"),
    ("", "images", "`skep ps` shows each service's image, and `skep image ls` those that the swarm holds"),
    ("", "volumes", "`skep volume ls` lists the volumes"),
    ("", "port", "`skep ps` shows the published ports, and `skep port-forward SERVICE PORT` reaches any other"),
    ("", "stats", "`skep top` shows the use of processor and memory"),
    ("", "attach", "`skep logs --follow SERVICE` shows the output, and `skep exec SERVICE sh` opens a shell"),
    ("", "wait", "`skep service wait SERVICE` waits for a service or a job"),
    ("", "export commit", "`skep cp SERVICE:PATH .` copies files out of a container"),
    ("", "convert", "`skep stack config --compose` prints the project"),
    (
        "",
        "-f --file -c --compose-file",
        "name the file with -c after the command, as in `skep up -c FILE`, or set COMPOSE_FILE",
    ),
    (
        "",
        "-p --project-name --stack",
        "write it after the command, as in `skep up --stack NAME`, or set COMPOSE_PROJECT_NAME",
    ),
    ("", "--env-file --profile --dry-run", "write it after the command, such as `skep up`"),
    ("", "--project-directory", "run the command in that directory"),
    ("up,down,restart,stop,start,exec,cp,service run", "-f --file", "name a Compose file with -c"),
    ("up", "--scale", SCALE),
    ("up", "--no-deps", "`skep up --only SERVICE` leaves the other services alone"),
    ("up", "--build-arg", "list it under build.args in the Compose file; one without a value comes from your shell"),
    ("up", "--no-cache", "set build.no_cache in the Compose file"),
    ("up", "--wait-timeout", "`skep up` always waits, and --timeout limits that"),
    ("up", "--no-recreate --no-start", "`skep up` replaces only what has changed, and `skep up --dry-run` shows that"),
    (
        "up",
        "--abort-on-container-exit --exit-code-from",
        "`skep service run SERVICE` exits with the code of its command",
    ),
    ("up", "--attach --attach-dependencies", "`skep logs --follow` shows the output afterwards"),
    ("up,down,restart,stop", "-t", "set stop_grace_period in the Compose file"),
    ("down", "--rmi", "`skep image prune --all` removes the images that no stack uses"),
    ("ps", "--services", "`skep stack services` lists the services"),
    ("logs", "--no-log-prefix", "use --raw"),
    ("exec,cp", "--index --all", "name a replica as SERVICE.SLOT, such as web.2"),
    ("exec", "-d --detach", "`skep service run --detach SERVICE COMMAND` leaves a command running in a new task"),
    (
        "cp",
        "-r -R -a -L",
        "leave it out: directories are copied with their modes, and a link that you name is followed",
    ),
    ("service run", "-v --volume", "add the mount to the Compose file, or pass the data on standard input"),
    ("service run", "-P --publish --service-ports", "`skep port-forward TASK PORT` reaches the port of a task"),
    (
        "service run",
        "--build --profile",
        "leave it out: a service of an inactive profile is built for each run, and `skep up` builds the others",
    ),
];
const SCALE: &str = "`skep service scale web=3` sets the replicas, and deploy.replicas in the Compose file keeps them";

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str) -> Option<String> {
        let arguments: Vec<OsString> = format!("skep {line}").split_whitespace().map(OsString::from).collect();
        let error = Cli::read(&arguments).expect_err(line);
        explain(&error, &arguments).map(|failure| failure.hint).or(hint_for_command(&arguments).map(str::to_owned))
    }

    #[test]
    fn each_hint_is_given_for_the_words_of_its_row() {
        for (paths, words, hint) in HINTS {
            let path = paths.rsplit(',').next().unwrap();
            for word in words.split(' ') {
                assert_eq!(check(&format!("{path} {word} up")).as_deref(), Some(*hint), "{path} {word}");
            }
        }
    }

    #[test]
    fn only_a_line_of_compose_gets_a_hint() {
        assert!(["run web sh", "run --rm web", "config", "stop"].iter().all(|line| check(line).is_some()));
        assert!(check("down web").unwrap().contains("skep stop SERVICE"));
        assert!(check("ps -f compose.yaml").unwrap().contains("skep ps -c FILE"));
        assert_eq!(check("ps -f state=asleep"), None);
        assert!(["frob", "node pull", "run --frob", "status --scale"].iter().all(|line| check(line).is_none()));
    }
}
