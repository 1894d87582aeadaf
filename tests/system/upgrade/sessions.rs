//! A swarm that is half upgraded rests without losing a connection or its leader.

use std::time::Duration;

use super::old_binary;
use crate::frame::{Host, Lan, binary};
use crate::liveness::session_ports;

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn an_old_leader_keeps_its_lead_and_all_sessions() {
    check_rest(true);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_new_leader_keeps_its_lead_and_all_sessions() {
    check_rest(false);
}

/// The leader has an old and a new follower, and the sessions of an old and a new worker.
fn check_rest(is_leader_old: bool) {
    let lan = Lan::start().expect("the machine can run system tests");
    let hosts = ["leader", "old-m", "new-m", "old-w", "new-w"].map(|name| lan.host(name));
    let [leader, old_manager, new_manager, old_worker, new_worker] = &hosts;
    for host in [leader, old_manager, old_worker] {
        host.install(&old_binary());
    }
    // An old manager could not join a swarm that a new one has created.
    leader.start_node("");
    old_manager.join(leader, "manager", "");
    new_manager.join(leader, "manager", "");
    leader.until_eq(3, || leader.rows("members").iter().filter(|member| member["role"] == "voter").count());
    if !is_leader_old {
        leader.install(&binary());
        leader.kill("node", "TERM");
        leader.start_node("");
    }
    leader.until("skep --json status | grep '\"role\": \"leader\"' || { skep raft transfer leader; false; }");
    old_worker.join(leader, "worker", "");
    new_worker.join(leader, "worker", "");
    leader.skep("service create -q --name idle --replicas 5 host sleep 1000").ok();

    let look = || {
        let term = leader.skep("--json status").json()["term"].as_u64().expect("a manager states its term");
        (
            term,
            [old_worker, new_worker].map(session_ports),
            hosts.each_ref().map(losses),
            leader.skep("service ps -q idle").ok(),
        )
    };
    let before = look();
    std::thread::sleep(REST);
    // The workers' period is now halved, and the managers probe.
    leader.skep("service update -q --update-order start-first idle").ok();
    std::thread::sleep(REST);
    assert_eq!(look(), before);
}

/// Returns the lines of the node's log that tell of a lost connection or a missed node.
fn losses(host: &Host) -> Vec<String> {
    let signs = ["closing the", "no session", "malformed", "cannot be read", "is down", "does not answer"];
    let log = host.log("node");
    log.lines().filter(|line| signs.iter().any(|sign| line.contains(sign))).map(str::to_owned).collect()
}

/// Longer than a manager waits for a silent session.
const REST: Duration = Duration::from_secs(70);
