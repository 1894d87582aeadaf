//! A node with `--boot-alone` gives up its tasks when they must not come back. `leaderless` tests that they resume.

use crate::frame::{Host, Lan};

const SLEEPER: &str = "sleep 4321";

/// Returns a manager, and a worker that boots alone and runs one task.
fn swarm(lan: &Lan) -> (Host, Host) {
    let manager = lan.host("m");
    let worker = lan.host("w");
    manager.start_node("--executor none");
    worker.join(&manager, "worker", "--boot-alone");
    manager.skep(&format!("service create -q --name nap host {SLEEPER}")).ok();
    worker.until("test -s $SKEP_DATA_DIR/boot-memo");
    (manager, worker)
}

#[test]
fn a_worker_that_leaves_keeps_no_boot_memo() {
    let Some(lan) = Lan::start() else { return };
    let (_manager, worker) = swarm(&lan);
    worker.skep("leave").ok();
    assert_eq!(worker.processes(SLEEPER), 0);
    worker.sh("test ! -e $SKEP_DATA_DIR/boot-memo").ok();
}

#[test]
#[ignore = "slow: waits for a leader after a boot"]
fn a_copy_that_has_resumed_stops_its_tasks_once_a_manager_refuses_it() {
    let Some(lan) = Lan::start() else { return };
    let (_manager, worker) = swarm(&lan);
    let mut copy = lan.host("c");
    lan.reboot(&mut copy);
    let original = worker.sh("echo $SKEP_DATA_DIR").ok();
    copy.sh(&format!("mkdir -m 700 $SKEP_DATA_DIR; cd {original}; cp -a *.json pki defaults boot-memo $SKEP_DATA_DIR"))
        .ok();
    lan.set_link(&copy, "down");
    copy.spawn("node", "skep run --boot-alone");
    copy.until_eq(1, || copy.processes(SLEEPER));

    lan.set_link(&copy, "up");
    copy.until_eq(0, || copy.processes(SLEEPER));
    copy.sh("test ! -e $SKEP_DATA_DIR/boot-memo").ok();
    assert_eq!(worker.processes(SLEEPER), 1);
}
