//! A node with `--boot-alone` gives up its tasks when they must not come back. `leaderless` tests that they resume.
//! They resume in order, and also on a full disk.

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

#[test]
#[ignore = "slow: waits for a leader after a boot, and for a schedule"]
fn resumed_tasks_and_a_job_that_catches_up_start_after_their_database() {
    let Some(lan) = Lan::start() else { return };
    let (manager, mut worker) = swarm(&lan);
    let dir = worker.sh("mkdir -m 777 order; echo $PWD/order").ok();
    // The database is ready 8 s after its start. The others note whether they have found it so.
    let check = format!("--health-cmd 'test -e {dir}/ready' --health-interval 1s --health-start-period 1m");
    let database = format!("sh -c 'sleep 8; touch {dir}/ready; exec sleep 4322'");
    let note = |name: &str| format!("test -e {dir}/ready && echo after >>{dir}/{name} || echo before >>{dir}/{name}");
    let create = "service create -q --stop-signal KILL";
    let dependent = format!("{create} -l skep.depends-on=db:ready");
    manager.skep(&format!("{create} --name db {check} host {database}")).ok();
    manager.skep(&format!("{dependent} --name till host sh -c '{}; exec sleep 4323'", note("till"))).ok();
    let cut_power = |worker: &mut Host| {
        lan.reboot(worker);
        worker.sh(&format!("rm -f {dir}/*")).ok();
    };

    manager.kill("node", "KILL");
    cut_power(&mut worker);
    worker.spawn("node", "skep run --boot-alone");
    worker.until(&format!("test -s {dir}/till"));
    assert_eq!(worker.sh(&format!("cat {dir}/till")).ok(), "after");

    manager.start_node("--executor none");
    let job = "--mode replicated-job --restart-condition none -l 'skep.schedule=* * * * *'";
    manager.skep(&format!("{dependent} --name report {job} host sh -c '{}'", note("report"))).ok();
    manager.kill("node", "KILL");
    cut_power(&mut worker);
    let minute = manager.sh("date +%M").ok();
    // Each wait lasts half a minute at most.
    manager.until(&format!("[ $(date +%M) != {minute} ] || [ $(date +%S) -ge 30 ]"));
    manager.until(&format!("[ $(date +%M) != {minute} ]"));
    manager.start_node("--executor none");
    worker.spawn("node", "skep run --boot-alone");
    worker.until(&format!("test -s {dir}/report"));
    assert_eq!(worker.sh(&format!("cat {dir}/report")).ok(), "after");
}

#[test]
#[ignore = "slow"]
fn a_full_disk_keeps_the_boot_memo_through_several_changes() {
    let Some(lan) = Lan::start() else { return };
    let manager = lan.host("m");
    let worker = lan.host("w");
    manager.start_node("--executor none");
    worker.sh("mkdir -p $SKEP_DATA_DIR; mount -t tmpfs -o size=32m,mode=700 card $SKEP_DATA_DIR").ok();
    worker.join(&manager, "worker", "--boot-alone");
    for name in ["till", "offer", "advert"] {
        manager.skep(&format!("service create -q --name {name} host {SLEEPER}")).ok();
    }
    for (name, left) in [("offer", 2), ("advert", 1)] {
        let before = worker.sh("cksum <$SKEP_DATA_DIR/boot-memo").ok();
        worker.sh("! cat /dev/zero >>$SKEP_DATA_DIR/recording").ok();
        manager.skep(&format!("service rm {name}")).ok();
        worker.until_eq(left, || worker.processes(SLEEPER));
        assert_ne!(worker.sh("cksum <$SKEP_DATA_DIR/boot-memo").ok(), before);
    }
    assert!(!worker.log("node").contains("no task would resume"));
}
