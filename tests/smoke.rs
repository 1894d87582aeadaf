//! One test on real processes for each of skep's three uses: a cluster, a deploy, and a node inside a program.
//!
//! `scripts/check` runs them, so they need neither root nor any other program, and take seconds. The details of each subject
//! are in `tests/process`, whose harness this file borrows.

#![allow(clippy::unwrap_used)]

#[path = "process/command.rs"]
#[allow(dead_code)]
mod command;
#[path = "process/isolation.rs"]
#[allow(dead_code)]
mod isolation;
#[path = "process/needs.rs"]
#[allow(dead_code)]
mod needs;
#[path = "process/swarm.rs"]
#[allow(dead_code, unused_imports)]
mod swarm;
#[path = "process/workloads.rs"]
#[allow(dead_code)]
mod workloads;

use std::fs;
use std::path::{Path, PathBuf};

use skep::types::object::{ContainerSpec, Runtime, ServiceSpec};
use skep::{Config, Server, ServerOptions};

use swarm::{PATIENCE, eventually, skep};
use workloads::{Cluster, is_alive, pids};

#[test]
fn a_cluster_that_loses_its_leader_keeps_its_data_and_its_tasks() {
    let mut cluster = Cluster::start(3, 0);
    cluster.manager().create_config("before", b"one");
    cluster.run("service create -q --name nap --replicas 3 host sleep 1000").ok();
    let tasks = cluster.running("nap");
    for node in ["m1", "m2", "m3"] {
        assert_eq!(tasks.iter().filter(|task| task["node"] == node).count(), 1, "{node}: {tasks:?}");
    }

    let leader = cluster.leader();
    cluster.node_mut(&leader).kill();
    assert_ne!(cluster.leader(), leader);
    cluster.manager().create_config("after", b"two");

    cluster.node_mut(&leader).start();
    cluster.swarm.converge();
    cluster.run("service scale -q nap=6").ok();
    let configs = cluster.node(&leader).skep(&["config", "ls", "--format", "{{.Name}}"]).ok();
    assert_eq!(configs, "after\nbefore");
    let running = pids(&cluster.running("nap"));
    assert_eq!(running.iter().filter(|pid| is_alive(**pid)).count(), 6);
    assert!(pids(&tasks).iter().all(|pid| running.contains(pid)), "a task was replaced: {tasks:?}");
}

#[test]
fn a_deploy_is_rolled_back_on_request_and_when_it_fails() {
    let cluster = Cluster::start(1, 0);
    let project = cluster.shared_dir();
    let run = |subcommand: &str| {
        skep(|command| {
            command.arg(subcommand).env("SKEP_SOCKET", cluster.manager().socket()).current_dir(&project);
        })
    };
    let deploy = |version: &str| {
        fs::write(project.join("compose.yaml"), compose_file(&project, version)).unwrap();
        run("up")
    };

    deploy("one").ok();
    await_only_version(&project, "one");
    deploy("two").ok();
    await_only_version(&project, "two");
    run("rollback").ok();
    await_only_version(&project, "one");
    deploy("broken").refused(7, &["shop_web"]);
    await_only_version(&project, "one");
}

#[test]
fn an_embedded_node_runs_a_process_and_adopts_it_after_a_restart() {
    let node = EmbeddedNode { dir: tempfile::tempdir().unwrap() };
    let server = node.start();
    let command = ["sleep", "1000"].map(str::to_owned).to_vec();
    let mut spec = ServiceSpec::default();
    spec.annotations.name = "nap".into();
    spec.task.runtime =
        Runtime::Container(Box::new(ContainerSpec { image: "host".into(), command, ..Default::default() }));
    let mut client = server.node().client().unwrap();
    client.create_service(spec, PATIENCE).unwrap();
    assert_eq!(client.wait_for_service("nap", PATIENCE).unwrap().running, 1);
    let before = task_pids(&server);
    server.stop(PATIENCE);
    assert!(is_alive(before[0]), "the task has ended with its node");

    let server = node.start();
    let mut client = server.node().client().unwrap();
    assert_eq!(task_pids(&server), before);
    client.remove_service("nap", PATIENCE).unwrap();
    eventually("the second node stops the task of the first", || (!is_alive(before[0])).then_some(()));
    server.stop(PATIENCE);
}

/// Returns a project whose task writes its process id into a file named after its version. The version `broken` then fails.
fn compose_file(project: &Path, version: &str) -> String {
    let script = "echo $$$$ >$$VERSION.pid; [ $$VERSION != broken ] && exec sleep 1000";
    format!(
        "name: shop
services:
  web:
    image: host
    command: [sh, -c, '{script}']
    working_dir: {}
    environment: {{VERSION: {version}}}
    restart: always
    deploy: {{update_config: {{monitor: 2s}}, rollback_config: {{monitor: 1ms}}}}",
        project.display()
    )
}

/// Waits until the processes show that this version runs, and no other.
#[track_caller]
fn await_only_version(project: &Path, wanted: &str) {
    let runs = |version: &&str| {
        let pid = fs::read_to_string(project.join(format!("{version}.pid"))).unwrap_or_default();
        pid.trim().parse().is_ok_and(is_alive)
    };
    eventually(&format!("only version {wanted} runs"), || {
        let running: Vec<&str> = ["one", "two", "broken"].into_iter().filter(runs).collect();
        (running == [wanted]).then_some(())
    });
}

/// The data directory of an embedded node. Dropping it stops the shim and the tasks, which outlive the node.
struct EmbeddedNode {
    dir: tempfile::TempDir,
}

impl EmbeddedNode {
    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("node")
    }

    fn start(&self) -> Server {
        Server::start(Config::local(self.data_dir()), ServerOptions::new(env!("CARGO_BIN_EXE_skep"), None)).unwrap()
    }
}

impl Drop for EmbeddedNode {
    fn drop(&mut self) {
        skep(|command| {
            command.args(["shim", "--stop", "--data-dir"]).arg(self.data_dir());
        });
    }
}

fn task_pids(server: &Server) -> Vec<u64> {
    let listed = skep(|command| {
        command.args(["service", "ps", "nap", "--json", "--socket"]).arg(server.node().socket());
    });
    pids(listed.json().as_array().unwrap())
}
