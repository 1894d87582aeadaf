//! Records what the commands of `everyday.sh` give to a pipe, to a terminal and with `--json`: standard output, standard
//! error and the exit code. In the files, `! ` marks a line of standard error, which a terminal cannot tell apart.

use regex_lite::Regex;

use super::compare;
use crate::frame::{Lan, quote};

/// `wrap` turns a line of `everyday.sh` into the script that runs it.
fn check(name: &str, wrap: impl Fn(&str) -> String) {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("");
    host.write("compose.yaml", PROJECT);
    let accidents = ACCIDENTS.map(|(pattern, replacement)| (Regex::new(pattern).unwrap(), replacement));
    let counts = COUNTS.map(|(pattern, replacement)| (Regex::new(pattern).unwrap(), replacement));

    let mut transcript = String::new();
    for line in include_str!("everyday.sh").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(condition) = line.strip_prefix("until ") {
            host.until(condition);
            continue;
        }
        let command = line.trim_end_matches(" # counts");
        let ended = host.sh(&wrap(command));
        let mut said = ended.stdout;
        for line in ended.stderr.lines() {
            said += &format!("! {line}\n");
        }
        said = replace(said, &accidents);
        if command != line {
            said = replace(said, &counts);
        }
        transcript += &format!("$ {command}\n{}exit code {}\n\n", visible(&said), ended.code.unwrap());
    }
    compare(name, &transcript);
}

#[test]
fn a_pipe_gets_the_recorded_text() {
    check("everyday-pipe", str::to_owned);
}

#[test]
fn a_terminal_gets_the_recorded_text() {
    check("everyday-terminal", |command| format!("script -qec {} /dev/null", quote(command)));
}

#[test]
fn a_script_gets_the_recorded_json() {
    check("everyday-json", |command| command.replacen("skep ", "skep --json ", 1));
}

#[test]
fn progress_is_redrawn_on_a_terminal_and_is_plain_in_a_pipe_and_absent_from_json() {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("");
    let create = |name: &str| format!("skep service create --name {name} host sleep 1000");

    let screen = host.sh(&format!("script -qec '{}' /dev/null", create("a"))).ok();
    assert!(screen.ends_with("\r\x1b[?7la: 1 of 1 tasks running\x1b[K\r\n\x1b[J\x1b[?7h"), "{screen:?}");
    let log = host.sh(&create("b")).stderr;
    assert!(log.ends_with("b: 1 of 1 tasks running\n") && !log.contains(['\x1b', '\r']), "{log:?}");
    let script = host.sh(&create("c --json"));
    assert_eq!((script.code, script.stderr.as_str()), (Some(0), ""));
}

fn replace(mut text: String, patterns: &[(Regex, &str)]) -> String {
    for (pattern, replacement) in patterns {
        text = pattern.replace_all(&text, *replacement).into_owned();
    }
    text
}

/// Spells out the characters that a terminal would act on, so that a diff shows whether one has got through.
fn visible(text: &str) -> String {
    let mut shown = String::new();
    for character in text.chars() {
        if (character.is_control() && character != '\n') || character == '\u{202e}' {
            shown += &format!("<U+{:04X}>", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// What differs from run to run. A value that can stand in a table is replaced by one of the same width.
const ACCIDENTS: [(&str, &str); 12] = [
    (r"\r\n", "\n"),
    // A slow machine shows the line of the heartbeat.
    (r"(\r\x1b\[\?7l\[\d+ s\][^\x1b]*\x1b\[K\x1b\[\?7h)+\r\x1b\[K", ""),
    (r"skepctx1_[\w-]+", "CONTEXT"),
    (r"SWMTKN-[\w-]+", "TOKEN"),
    (r"\b[0-9a-z]{25}\b", "xxxxxxxxxxxxxxxxxxxxxxxxx"),
    (r"(?m)(^|api\.1\.)[0-9a-z]{12}(  |@)", "${1}xxxxxxxxxxxx$2"),
    (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", "YYYY-MM-DDThh:mm:ss.sssZ"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
    (r#""(version|\w+_ms|index|revision|pid)": ?\d+"#, r#""$1": N"#),
    (r#""skep.process-user": "\d+""#, r#""skep.process-user": "N""#),
    (r"\b[0-9a-z]{32,}\b", "HASH"),
    (r"\d+\.\d+\.\d+\.\d+:4242", "nn.nn.nn.nn:4242"),
];

const COUNTS: [(&str, &str); 2] = [(r"\d+(\.\d+)*", "N"), (r"(\S) {2,}", "$1  ")];

const PROJECT: &str = "
name: shop
services:
  web:
    image: host
    command: sleep 1001
    restart: always
    deploy: {update_config: {monitor: 1ms}}
";
