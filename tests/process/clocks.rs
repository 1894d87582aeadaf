//! Nodes whose wall clocks jump by years. Each daemon loads `tests/year/clock.c`, so the machine's clock is not touched.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::needs;
use super::swarm::{Manager, Swarm, eventually};
use super::tools::free_addr;
use super::workloads::{Cluster, run_on};

/// The wall clock of some daemons.
struct Clock {
    offset: File,
    library: String,
}

impl Clock {
    /// Returns `None` if this machine cannot shift a clock.
    fn new(swarm: &Swarm, name: &str) -> Option<Self> {
        let is_fit = cfg!(all(target_arch = "x86_64", target_env = "gnu"));
        if !needs::tool("cc") || !needs::unpackaged(is_fit, "a dynamic binary for x86-64") {
            return None;
        }
        let path = swarm.path().join(format!("{name}.offset"));
        fs::write(&path, [0; 8]).unwrap();
        let library = format!("{}.so", path.display());
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-Wl,-z,now", "-o", &library, &format!("-DOFFSET_FILE=\"{}\"", path.display())]);
        assert!(cc.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/year/clock.c")).status().unwrap().success());
        Some(Self { offset: File::options().write(true).open(path).unwrap(), library })
    }

    /// Restarts the daemon with this clock.
    fn give_to(&self, node: &mut Manager) {
        node.stop();
        node.environment.push(("LD_PRELOAD".to_owned(), self.library.clone()));
        node.spawn();
        await_ready(node);
    }

    fn set_ahead(&self, days: i64) {
        self.offset.write_all_at(&(days * 86_400).to_ne_bytes(), 0).unwrap();
    }
}

#[track_caller]
fn await_ready(node: &Manager) {
    eventually(&format!("{} is ready", node.name), || (node.status()?["state"] == "ready").then_some(()));
}

/// Waits until `skep status` says this, and returns all that it says.
#[track_caller]
fn status_says(node: &Manager, words: &str) -> String {
    eventually(words, || {
        let ended = run_on(node, "status");
        Some(ended.stdout + &ended.stderr).filter(|said| said.contains(words))
    })
}

fn grace_days(node: &Manager) -> u64 {
    fn find(value: &Value) -> Option<u64> {
        value["expired_grace_ms"].as_u64().or_else(|| value.as_object()?.values().find_map(find))
    }
    find(&node.json(&["cluster", "inspect"])).unwrap() / 86_400_000
}

#[test]
fn only_a_new_swarm_of_founders_or_on_sd_cards_has_no_limit_on_the_grace() {
    let mut swarm = Swarm::empty();
    let secret = swarm.token_file("q7Vh2mXc9LrT4wZp1sKd8NyB5eGj3uFa6oHi0CxRbWM=");
    let addr = free_addr();
    let founders = ["--founders", &addr, "--founder-secret-file", &secret];
    for (arguments, days) in [(&founders[..], 36_500), (&["--profile", "sdcard"], 36_500), (&[], 365)] {
        let place = swarm.add();
        let node = &mut swarm.managers[place];
        if place == 0 {
            node.addr.clone_from(&addr);
        }
        node.arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
        node.spawn();
        await_ready(node);
        assert_eq!(grace_days(node), days, "{arguments:?}");
    }
    let node = &swarm.managers[2];
    run_on(node, "cluster update --expired-grace unlimited").ok();
    assert_eq!(grace_days(node), 36_500);
}

#[test]
fn a_leader_whose_clock_jumps_by_years_keeps_its_peers_and_its_workers() {
    let mut cluster = Cluster::start(3, 1);
    let Some(clock) = Clock::new(&cluster.swarm, "m1") else { return };
    clock.give_to(cluster.node_mut("m1"));
    cluster.run("service create --name till --constraint node.hostname==w1 host sleep 1000").ok();
    eventually("m1 leads", || {
        run_on(cluster.node(&cluster.leader()), "raft transfer m1");
        (cluster.leader() == "m1").then_some(())
    });
    let tasks = cluster.running("till");
    let term = cluster.node("m1").status().unwrap()["term"].clone();

    // The grace is a year, so only the clocks of the other managers keep the nodes in.
    clock.set_ahead(5 * 365);
    for peer in ["m2", "m3"] {
        status_says(cluster.node("m1"), &format!("the clock of {peer} is"));
    }
    cluster.node_mut("w1").stop();
    let before = cluster.node("w1").log_length();
    let peer = cluster.node("m1").addr.clone();
    let worker = cluster.node_mut("w1");
    // Without its list the worker knows only the manager that it has joined.
    fs::remove_file(worker.dir.join("managers.json")).unwrap();
    worker.spawn();
    status_says(worker, &peer);
    await_ready(worker);
    eventually("the leader reaches the task", || (cluster.run("exec till true").code == Some(0)).then_some(()));
    for name in ["m1", "m2", "m3"] {
        cluster.node(name).create_config(name, b"written");
    }
    assert_eq!(cluster.running("till")[0]["id"], tasks[0]["id"]);
    assert_eq!(cluster.node("m1").status().unwrap()["term"], term);

    let log = cluster.node("w1").log_since(before);
    assert!(!log.contains("new certificate"), "{log}");

    // It also finds its peers after a restart, once the grace has no limit.
    cluster.run("cluster update --expired-grace unlimited").ok();
    cluster.node_mut("m3").stop();
    cluster.node_mut("m1").stop();
    cluster.node_mut("m1").spawn();
    for name in ["m1", "m2"] {
        await_ready(cluster.node(name));
        cluster.node(name).create_config(&format!("{name}-again"), b"written");
    }
}

#[test]
fn the_end_of_a_grace_is_announced_and_a_refused_node_is_not_called_dead() {
    let mut cluster = Cluster::start(1, 1);
    let Some(clock) = Clock::new(&cluster.swarm, "all") else { return };
    for name in ["m1", "w1"] {
        clock.give_to(cluster.node_mut(name));
    }
    cluster.shorten_heartbeat();
    cluster.node_mut("w1").kill();
    assert!(!status_says(cluster.manager(), "node w1 is down").contains("grace"));

    // A certificate lasts 90 days, and the grace 365.
    clock.set_ahead(440);
    status_says(cluster.manager(), "node w1 will be refused from");
    // The manager must have renewed its own certificate before that one's grace ends too.
    let present = jiff::Timestamp::now() + Duration::from_secs(440 * 86_400);
    eventually("the manager has renewed", || {
        let expires_at = cluster.manager().status()?["certificate"]["expires_at"].as_str()?.to_owned();
        (expires_at.parse::<jiff::Timestamp>().unwrap() > present).then_some(())
    });
    clock.set_ahead(460);
    cluster.node_mut("w1").spawn();
    let said = status_says(cluster.manager(), "a machine runs as node w1, and is refused");
    assert!(said.contains("`skep node approve w1`") && !said.contains("w1 is down"), "{said}");

    cluster.run("node approve w1").ok();
    await_ready(cluster.node("w1"));
    eventually("nothing is left to say", || (!cluster.run("status").stdout.contains("refused")).then_some(()));
}
