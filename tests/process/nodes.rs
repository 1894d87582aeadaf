//! Nodes in trouble: one cut link, a full disk on a worker, and a manager that cannot answer yet.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use serde_json::Value;

use super::mounted::Mounted;
use super::proxy::Network;
use super::swarm::{Manager, Swarm, eventually, skipped};
use super::workloads::run_on;

fn node(asked: &Manager, name: &str) -> Value {
    let rows = asked.json(&["node", "ls"]);
    rows.as_array().unwrap().iter().find(|row| row["name"] == name).cloned().unwrap_or_default()
}

/// A worker that was not started yet.
fn worker(swarm: &Swarm) -> Manager {
    let token = swarm.managers[0].skep(&["token", "show", "--role", "worker"]).ok();
    let mut worker = Manager::new(swarm.path(), "w1");
    worker.arguments =
        vec!["--join".into(), swarm.managers[0].addr.clone(), "--token-file".into(), swarm.token_file(&token)];
    worker
}

#[test]
fn a_manager_that_has_lost_only_its_link_to_the_leader_keeps_its_tasks_and_gets_more() {
    let (swarm, network) = Network::of(3);
    let leading = swarm.leader();
    let followers = swarm.followers();
    let [leader, other, cut] = [leading, followers[0], followers[1]].map(|place| &swarm.managers[place]);
    let create = |name: &str| {
        let flags = format!("--timeout 50s --name {name} --constraint node.hostname=={}", cut.name);
        run_on(leader, &format!("service create -q {flags} host sleep 1000")).ok();
    };
    create("before");
    let tasks = leader.json(&["service", "ps", "before"]);
    run_on(leader, "cluster update --heartbeat 500ms").ok();

    network.cut(&[leading], &[followers[1]]);
    // It starts only once the manager has given up on a leader of its own, which takes longer than six periods.
    create("meanwhile");
    assert_eq!(leader.json(&["service", "ps", "before"]), tasks);
    for asked in [leader, other] {
        assert_eq!(node(asked, &cut.name)["state"], "ready");
    }
    assert_eq!(node(leader, &cut.name)["manager"], "unreachable");
}

#[test]
fn a_worker_is_reached_at_the_address_that_it_advertises() {
    let swarm = Swarm::of(1);
    let mut worker = worker(&swarm);
    worker.arguments.extend(["--advertise".into(), "127.0.0.77".into()]);
    worker.spawn();
    eventually("it has reported", || (node(&swarm.managers[0], "w1")["state"] == "ready").then_some(()));
    assert_eq!(node(&swarm.managers[0], "w1")["addr"], "127.0.0.77");
}

#[test]
fn a_worker_on_a_full_disk_starts_and_renews_its_certificate() {
    let swarm = Swarm::of(1);
    let dir = swarm.path().join("w1");
    let Some(disk) = Mounted::at(&dir, true, "mount -t tmpfs -o mode=0700,size=1m small \"$0\"", &[&dir]) else {
        return skipped("user namespaces");
    };
    let mut worker = worker(&swarm);
    disk.carry(&mut worker);
    worker.arguments.extend(["--executor".into(), "none".into()]);
    let start = |worker: &mut Manager| {
        worker.spawn();
        eventually("it has a session", || worker.status().filter(|status| status["state"] == "ready"));
    };
    start(&mut worker);
    worker.stop();

    let mut filler = std::fs::File::create(disk.outside("filler")).unwrap();
    while filler.write_all(&[7; 4096]).is_ok() {}
    let before = worker.log_length();
    start(&mut worker);
    run_on(&swarm.managers[0], "ca rotate --wait --timeout 50s").ok();
    assert!(worker.log_since(before).contains("this node has a new certificate"), "{}", worker.log_since(before));
    worker.stop();
    start(&mut worker);
}

/// Commands of both envelope versions, and the Docker API, fail with `said`.
#[track_caller]
fn check_refusals(manager: &Manager, said: &str) {
    eventually("it answers", || manager.status());
    let reads = ["node ls", "service ls", "task ls", "stack ls", "network ls", "service why web", "service logs web"];
    for line in reads.into_iter().chain(["service rm web", "service create -d --name web host true"]) {
        run_on(manager, &format!("--timeout 300ms {line}")).refused(4, &[said]);
    }
}

#[test]
fn a_locked_manager_says_so_to_every_command_and_on_the_docker_socket() {
    let mut swarm = Swarm::of(1);
    let manager = &mut swarm.managers[0];
    run_on(manager, "cluster update --autolock").ok();
    eventually("its keys are sealed", || skep::node::is_locked(&manager.dir).then_some(()));
    manager.stop();
    manager.spawn();
    check_refusals(manager, "is locked");
    for path in ["services", "tasks", "nodes"] {
        let mut socket =
            eventually("the socket is there", || UnixStream::connect(manager.dir.join("docker.sock")).ok());
        write!(socket, "GET /v1.41/{path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("locked"), "{answer}");
    }
}

#[test]
fn a_joining_node_says_so_to_every_command() {
    let mut swarm = Swarm::of(1);
    let mut joiner = worker(&swarm);
    swarm.managers[0].stop();
    joiner.spawn();
    check_refusals(&joiner, "is joining");
}
