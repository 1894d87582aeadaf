//! `skep doctor --all`.

use std::time::Duration;

use serde_json::Value;

use crate::frame::{Host, IMAGE, Lan};

/// Each finding about the node `name` as `LEVEL CHECK`. The rows of a plain `doctor` name no node.
fn findings(json: &str, name: &str) -> Vec<String> {
    let rows: Vec<Value> = serde_json::from_str(json).unwrap();
    let own = rows.iter().filter(|row| row["scope"] == "node" && row.get("node").is_none_or(|node| node == name));
    own.map(|row| format!("{} {}", row["level"].as_str().unwrap(), row["check"].as_str().unwrap())).collect()
}

#[test]
#[ignore = "slow"]
fn every_node_finds_what_root_finds_there_and_silent_ones_are_named() {
    let Some(lan) = Lan::start() else { return };
    let m1 = lan.host("m1");
    let mut m2 = lan.host("m2");
    let w = lan.host("w");
    let laptop = &lan.outside;
    // A node may take a minute to find a new directory.
    m2.patience = Duration::from_secs(90);
    m1.start_node("--containers none");
    m2.join(&m1, "manager", "--executor none");
    // As an installed node: the daemon has none of root's powers, and the shim has all.
    w.write("token", m1.skep("token show --role worker").ok());
    w.sh("chmod 600 token").ok();
    w.spawn("shim", "skep shim --stay");
    let flags = format!("--external-shim --containers builtin --join {} --token-file token", m1.address);
    w.spawn("node", &format!("setpriv --bounding-set -all --no-new-privs skep run {flags}"));
    w.until("skep status --timeout 1s");
    w.sh("mkdir -p -m 700 data/volumes; mount -t tmpfs -o size=30m tmpfs data/volumes").ok();
    m1.skep("alert update --after 1s").ok();
    m1.skep(&format!("service create -q --name box --constraint node.hostname==w {IMAGE} sleep 1000")).ok();
    let context = |role: &str| m1.skep(&format!("user add the-{role} --role {role}")).ok();
    let admin = context("admin");
    let viewer = context("viewer");
    let all = |context: &str, flags: &str| {
        laptop.sh(&format!("env -u SKEP_DATA_DIR SKEP_CONTEXT={context} skep doctor --all {flags}"))
    };

    let json = all(&admin, "--json").ok();
    for host in [&m1, &m2, &w] {
        assert_eq!(findings(&json, &host.name), findings(&host.skep("doctor --json").ok(), &host.name), "{json}");
    }
    assert!(findings(&json, "w").contains(&"ok forwarding".to_owned()), "{json}");
    let text = all(&admin, "").ok();
    assert!(text.matches("tolerate no failure").count() == 1 && text.contains("ok    m2 "), "{text}");
    all(&viewer, "").refused(3, &["viewer"]);

    // Without `--all`, a laptop checks the swarm of its context too, and each form says what it has checked.
    let plain = |context: &str| laptop.sh(&format!("env -u SKEP_DATA_DIR SKEP_CONTEXT={context} skep doctor"));
    let checked = plain(&admin);
    assert!(checked.stdout.contains("ok    m2 ") && checked.stderr.contains("checking every node"), "{checked:?}");
    let shown = plain(&viewer);
    assert!(shown.stdout.contains(" alerts ") && shown.stderr.contains("no machine is checked"), "{shown:?}");
    assert!(w.skep("doctor").stderr.contains("checking only this machine, w;"));
    w.skep("doctor --all").refused_with_hint(3, &["no running manager"]);

    w.sh("fallocate -l 25m data/volumes/filler").ok();
    m2.until_says("status", "on node w the disk of the volumes is nearly full");
    assert!(findings(&all(&admin, "--json").ok(), "w").contains(&"warn disk-space".to_owned()));
    w.sh("rm data/volumes/filler").ok();
    m2.until_eq(0, || m2.skep("--json status").json()["alerts"].as_array().unwrap().len());

    let fails = |host: &Host, name: &str| {
        let ended = host.skep("doctor --all --json");
        assert_eq!(ended.code, Some(4), "{ended:?}");
        findings(&ended.stdout, name)
    };
    w.kill("node", "KILL");
    assert_eq!(fails(&m2, "w"), ["fail daemon"]);
    m2.kill("node", "KILL");
    m1.until("skep status | grep 'has no leader'");
    assert_eq!(fails(&m1, "m2"), ["fail daemon"]);
    assert!(fails(&m1, "m1").contains(&"fail state".to_owned()));
}
