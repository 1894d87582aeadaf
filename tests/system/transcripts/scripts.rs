//! Records what a script gets from `up`, `stack deploy`, `rollback` and `restart`: standard output and the exit code, as
//! text and as JSON, and the error of a failure.

use regex_lite::Regex;

use super::{compare, without_accidents};
use crate::frame::Lan;

fn check(name: &str, flag: &str) {
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("");
    host.write("compose.yaml", PROJECT);
    let ids = Regex::new(r"\b[0-9a-z]{25}\b").unwrap();
    let mut transcript = String::new();
    for command in COMMANDS {
        let script = format!("set +e; {command}{flag} 2>said; code=$?; [ $code = 0 ] || {ERROR}; echo exit code $code");
        let said = without_accidents(&host.sh(&script).ok());
        transcript += &format!("$ {command}{flag}\n{}\n\n", ids.replace_all(&said, "ID"));
    }
    compare(name, &transcript);
}

#[test]
fn a_script_gets_the_recorded_text() {
    check("script-text", "");
}

#[test]
fn a_script_gets_the_recorded_json() {
    check("script-json", " --json");
}

/// Prints the error, which follows all progress and warnings.
const ERROR: &str = r#"grep -v '^skep: warning\|"warning"' said | grep '^skep: \|^hint: \|^{'"#;

const COMMANDS: &[&str] = &[
    "skep up --dry-run",
    "skep up",
    "skep up",
    "WEB='sleep 1002' skep up",
    "skep rollback --dry-run",
    "skep rollback",
    "skep rollback --to 9",
    "skep restart",
    "JOB=false skep up",
    "skep stack deploy --compose -c compose.yaml shop",
    "WEB='sleep 1003' skep stack deploy --compose -c compose.yaml shop",
    "WEB='sleep 1004' skep stack deploy --detach --compose -c compose.yaml shop",
    "JOB='sleep 1000' skep up --timeout 2s",
];

const PROJECT: &str = r#"
name: shop
services:
  job: {image: host, command: "${JOB:-true}"}
  web:
    image: host
    command: ${WEB:-sleep 1001}
    restart: always
    configs: [site]
    depends_on: {job: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 1ms}}
configs:
  site: {content: hello}
"#;
