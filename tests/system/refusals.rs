//! Guarantee 29: a node resumes its tasks when the managers are silent, and never after they have turned it away.

use std::time::Duration;

use serde_json::Value;

use crate::frame::{Host, IMAGE, Lan};

const FLAGS: &str = "--containers builtin --boot-alone";
const FLOATING_IP: &str = "10.90.0.100";
/// The command line of both tasks of each node.
const SLEEPER: &str = "sleep 4321";
/// Finds a file in a volume that lasts only as long as its task's record.
const ONLY_COPY: &str = "find $SKEP_DATA_DIR -name only-copy | grep .";

#[test]
#[ignore = "slow: waits for a leader after three boots"]
fn dropped_managers_resume_nothing_and_give_up_the_floating_address() {
    let Some(lan) = Lan::start_with(&["haproxy", "keepalived"]) else { return };
    let [mut a, mut b, mut c] = managers(&lan);
    a.skep(&format!("https enable --floating-ip {FLOATING_IP}")).ok();
    b.until("pgrep -f 'keepalived --dont-fork'");
    cut_power(&lan, [&mut a, &mut b, &mut c]);

    resume(&b);
    b.until(&format!("ip address | grep {FLOATING_IP}"));
    recover(&a);
    await_stop(&b);
    b.until(&format!("! ip address | grep {FLOATING_IP} && ! pgrep -x keepalived"));
    a.until(&format!("ip address | grep {FLOATING_IP}"));
    a.until_says("status", "a manager from before the recovery or restore runs at 10.90.0.2:4242");
    a.until_says("status", "its data directory cannot rejoin, so clear the machine");
    assert!(!a.skep("status").stdout.contains("start the machine"));

    // The refusal outlasts a boot in silence.
    cut_power(&lan, [&mut b]);
    lan.set_link(&b, "down");
    start(&b);
    start(&c);
    for host in [&b, &c] {
        outwait(host);
        assert_eq!(host.processes(SLEEPER), 0);
    }
    assert!(!c.log("node").contains("restarting task"));

    // Most of the former managers are a second swarm, which skep leaves alone.
    lan.set_link(&b, "up");
    for host in [&b, &c] {
        await_tasks(host);
        host.until_says("status", "a swarm that was recovered or restored turns this manager away");
    }
    a.until_says("status", "run at 10.90.0.2:4242 and 10.90.0.3:4242");
}

#[test]
#[ignore = "slow: a dropped manager waits ten minutes for its majority"]
fn a_dropped_manager_that_never_booted_stops_its_tasks_when_its_wait_ends() {
    let Some(lan) = Lan::start() else { return };
    let [mut a, b, mut c] = managers(&lan);
    let flags = "--constraint node.hostname==b --stop-signal KILL --mount type=volume,dst=/anonymous";
    a.skep(&format!("service create -q --name ledger {flags} {IMAGE} sh -c 'touch /anonymous/only-copy; sleep 999'"))
        .ok();
    b.until(ONLY_COPY);
    cut_power(&lan, [&mut a, &mut c]);
    recover(&a);
    b.until("test ! -e $SKEP_DATA_DIR/boot-memo");
    outwait(&b);
    assert_eq!(b.processes(SLEEPER), 2);
    b.sh_within(Duration::from_secs(720), "while [ -e /proc/$(cat node.pid)/exe ]; do sleep 1; done").ok();
    assert_eq!(b.processes(SLEEPER), 0);
    b.sh("ls $SKEP_DATA_DIR/raft | grep .; ls $SKEP_DATA_DIR/volumes | grep sales").ok();
    b.sh(ONLY_COPY).ok();
}

#[test]
#[ignore = "slow: waits for a leader after a boot"]
fn a_swarm_that_was_restored_on_another_machine_turns_its_former_managers_away() {
    let Some(lan) = Lan::start() else { return };
    let [mut a, mut b, mut c] = managers(&lan);
    a.skep("backup save --unencrypted saved").ok();
    cut_power(&lan, [&mut a, &mut b, &mut c]);
    resume(&b);
    c.sh(&format!("rm -r $SKEP_DATA_DIR; cp {}/saved .", a.path().display())).ok();
    c.skep(&format!("backup restore saved --yes --advertise {}", c.address)).ok();
    c.start_node("--executor none");
    await_stop(&b);
}

#[test]
#[ignore = "slow: waits for a leader after a boot"]
fn a_worker_that_a_recovered_swarm_has_removed_stops_what_it_has_resumed() {
    let Some(lan) = Lan::start() else { return };
    let [mut a, mut w] = ["a", "w"].map(|name| lan.host(name));
    a.start_node(FLAGS);
    w.join(&a, "worker", FLAGS);
    deploy(&a, [&a, &w]);
    cut_power(&lan, [&mut a, &mut w]);
    lan.set_link(&w, "down");
    resume(&w);
    recover(&a);
    a.skep("node rm --force w").ok();
    lan.set_link(&w, "up");
    await_stop(&w);
}

#[test]
#[ignore = "slow: waits for a leader after a boot"]
fn the_copy_of_a_managers_card_stops_what_it_has_resumed() {
    let Some(lan) = Lan::start() else { return };
    let [_a, b, _c] = managers(&lan);
    let mut copy = lan.host("copy");
    cut_power(&lan, [&mut copy]);
    let original = b.sh("echo $SKEP_DATA_DIR").ok();
    let files = "*.json pki raft defaults boot-memo";
    b.freeze("node", || {
        copy.sh(&format!("mkdir -m 700 $SKEP_DATA_DIR; cd {original}; cp -a {files} $SKEP_DATA_DIR")).ok();
    });
    // The original has started again since.
    b.kill("node", "TERM");
    b.start_node(FLAGS);
    lan.set_link(&copy, "down");
    start(&copy);
    copy.until(&format!("pgrep -xf '{SLEEPER}'"));
    lan.set_link(&copy, "up");
    await_stop(&copy);
    assert_eq!(b.processes(SLEEPER), 2);
}

#[test]
#[ignore = "slow: waits for a leader after a boot"]
fn a_box_of_another_swarm_at_a_managers_address_stops_no_task() {
    let Some(lan) = Lan::start() else { return };
    let [mut a, mut b, mut w] = ["a", "b", "w"].map(|name| lan.host(name));
    a.start_node(FLAGS);
    b.join(&a, "manager", FLAGS);
    w.join(&a, "worker", FLAGS);
    deploy(&a, [&a, &b, &w]);
    cut_power(&lan, [&mut a, &mut b, &mut w]);
    a.sh("rm -r $SKEP_DATA_DIR").ok();
    a.start_node("--executor none");
    start(&w);
    resume(&b);
    await_tasks(&w);
    let before = [&b, &w].map(pids);
    outwait(&b);
    assert_eq!([&b, &w].map(pids), before);
    for host in [&b, &w] {
        host.sh("test -s $SKEP_DATA_DIR/boot-memo").ok();
    }
}

#[test]
#[ignore = "slow"]
fn a_mistaken_recovery_beside_a_healthy_majority_stops_no_task() {
    let Some(lan) = Lan::start() else { return };
    let [mut a, mut b, c] = managers(&lan);
    let before = [&b, &c].map(pids);
    cut_power(&lan, [&mut a]);
    assert!(a.skep("recover --dry-run").stderr.contains("most managers still take connections"));
    recover(&a);
    for host in [&b, &c] {
        host.until_says("status", "a swarm that was recovered or restored turns this manager away");
    }
    assert_eq!([&b, &c].map(pids), before);

    // While one of them reboots, the other has no leader and is refused.
    cut_power(&lan, [&mut b]);
    c.until_says("status", "this node was turned away");
    start(&b);
    for host in [&b, &c] {
        await_tasks(host);
        host.until("! skep status 2>&1 | grep 'this node was turned away'");
    }
    assert_eq!(pids(&c), before[1]);
}

/// Returns three managers that each run a process and a container.
fn managers(lan: &Lan) -> [Host; 3] {
    let hosts = ["a", "b", "c"].map(|name| lan.host(name));
    hosts[0].start_node(FLAGS);
    for host in &hosts[1..] {
        host.join(&hosts[0], "manager", FLAGS);
    }
    for host in &hosts {
        host.until("skep status | grep '3 voters'");
    }
    deploy(&hosts[0], hosts.each_ref());
    hosts
}

fn deploy<const N: usize>(manager: &Host, hosts: [&Host; N]) {
    let create = "service create -q --mode global --stop-signal KILL";
    manager.skep(&format!("{create} --name process host {SLEEPER}")).ok();
    manager.skep(&format!("{create} --name container --mount type=volume,src=sales,dst=/data {IMAGE} {SLEEPER}")).ok();
    for host in hosts {
        await_tasks(host);
    }
}

fn cut_power<const N: usize>(lan: &Lan, hosts: [&mut Host; N]) {
    // No leader may see one of them go.
    for host in &hosts {
        lan.set_link(host, "down");
    }
    for host in hosts {
        lan.reboot(host);
    }
}

fn start(host: &Host) {
    host.spawn("node", &format!("skep run {FLAGS}"));
}

fn resume(host: &Host) {
    start(host);
    await_tasks(host);
}

fn recover(host: &Host) {
    host.skep("recover --yes").ok();
    host.start_node(FLAGS);
}

/// Waits until a manager has had no leader for longer than it waits after a boot.
fn outwait(host: &Host) {
    let leaderless_ms = || {
        let status: Value = serde_json::from_str(&host.skep("status --json").stdout).ok()?;
        status["leaderless_ms"].as_u64()
    };
    host.until_eq(true, || leaderless_ms() > Some(20_000));
}

#[track_caller]
fn await_tasks(host: &Host) {
    host.until_eq(2, || host.processes(SLEEPER));
    host.until("test -s $SKEP_DATA_DIR/boot-memo");
}

#[track_caller]
fn await_stop(host: &Host) {
    host.until_eq(0, || host.processes(SLEEPER));
    host.sh("test ! -e $SKEP_DATA_DIR/boot-memo").ok();
}

fn pids(host: &Host) -> String {
    host.sh(&format!("pgrep -xf '{SLEEPER}'")).ok()
}
