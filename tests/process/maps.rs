//! `skep map`, as scripts use it.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::command::{PATIENCE, wait};
use super::swarm::{Manager, Swarm, binary, eventually};

/// Returns the exact bytes that a command prints into a pipe.
fn piped(manager: &Manager, arguments: &[&str]) -> Vec<u8> {
    binary().args(arguments).arg("--socket").arg(manager.socket()).output().unwrap().stdout
}

#[test]
fn a_watch_marks_its_listing_and_ends_with_its_reader_or_its_time_limit() {
    let swarm = Swarm::of(1);
    let manager = &swarm.managers[0];
    let version = manager.skep(&["map", "put", "deploy", "state", "starting"]).ok();
    manager.skep(&["map", "put", "deploy", "other", "x"]).ok();

    let mut watch = binary();
    watch.args(["map", "watch", "deploy", "--prefix", "st", "--socket"]).arg(manager.socket());
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), format!("{} set state starting", version.trim()));
    assert!(lines.next().unwrap().ends_with(" listed"));
    manager.skep(&["map", "put", "deploy", "other", "y"]).ok();
    let version = manager.skep(&["map", "put", "deploy", "state", "ready"]).ok();
    assert_eq!(lines.next().unwrap(), format!("{} set state ready", version.trim()));
    drop(lines);
    assert_eq!(wait(&mut watch, PATIENCE).unwrap().code(), Some(0));

    let limited = manager.skep(&["map", "watch", "empty", "--json", "--timeout", "2s"]);
    assert!(limited.stdout.contains(r#""action":"listed""#) && limited.stderr.contains("time limit"), "{limited:?}");
    assert_eq!(limited.code, Some(4));
}

#[test]
fn a_watch_says_when_its_manager_loses_and_regains_the_majority() {
    let mut swarm = Swarm::of(2);
    let log = swarm.path().join("watch");
    let mut watch = binary();
    watch.args(["map", "watch", "m", "--socket"]).arg(swarm.managers[0].socket());
    let mut watch = watch.stdout(File::create(&log).unwrap()).spawn().unwrap();
    let says = |end: &str| eventually(end, || fs::read_to_string(&log).unwrap().ends_with(end).then_some(()));
    says(" listed\n");
    swarm.managers[1].kill();
    says(" cut-off\n");
    swarm.managers[1].start();
    says(" connected\n");
    swarm.managers[0].skep(&["map", "put", "m", "k", "v"]).ok();
    says(" set k v\n");
    watch.kill().unwrap();
    watch.wait().unwrap();
}

#[test]
fn any_value_is_stored_and_piped_exactly() {
    let swarm = Swarm::of(1);
    let manager = &swarm.managers[0];
    let version = manager.skep_with_input(b"a\tb\n\xff", &["map", "put", "m", "k", "-"]).ok();
    assert_eq!(piped(manager, &["map", "ls", "m", "--format", "{{.Key}}={{.Value}}"]), b"k=a\tb\n\xff\n");
    let line = [version.trim().as_bytes(), b" set k a\tb\n\xff\n"].concat();
    assert!(piped(manager, &["map", "watch", "m", "--timeout", "2s"]).starts_with(&line));

    manager.skep(&["map", "put", "m", "k", "-h"]).refused_with_hint(2, &["before the value"]);
    for value in ["-h", "-", "--"] {
        put_literally(manager, value);
        assert_eq!(piped(manager, &["map", "get", "m", "k"]), value.as_bytes());
    }
}

fn put_literally(manager: &Manager, value: &str) {
    let mut put = binary();
    put.arg("--socket").arg(manager.socket()).args(["map", "put", "m", "k", "--", value]);
    assert!(put.stdin(Stdio::null()).output().unwrap().status.success(), "{value}");
}

#[test]
fn a_prefix_lists_and_removes_more_keys_than_one_transaction_holds() {
    let swarm = Swarm::of(1);
    let manager = &swarm.managers[0];
    for number in 0..130 {
        manager.skep(&["map", "put", "m", &format!("old/{number}"), "x"]).ok();
    }
    manager.skep(&["map", "put", "m", "older", "x"]).ok();
    manager.skep(&["map", "put", "other", "old/1", "x"]).ok();
    assert_eq!(manager.json(&["map", "ls", "m", "--prefix", "old/12"]).as_array().unwrap().len(), 11);
    assert_eq!(manager.json(&["map", "rm", "m", "--prefix", "old/"])["removed"], 130);
    assert_eq!(piped(manager, &["map", "ls", "--format", "{{.Map}} {{.Keys}}"]), b"m 1\nother 1\n");
    manager.skep(&["map", "rm", "m"]).refused(2, &["<KEY>"]);
    manager.skep(&["map", "rm", "m", "--prefix", ""]).refused(2, &["--all"]);
    assert_eq!(manager.json(&["map", "rm", "m", "--all"])["removed"], 1);
}
