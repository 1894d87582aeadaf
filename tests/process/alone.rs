//! A node answers for its own tasks: `logs`, `exec` and `volume export` on its control socket need no leader.

use std::process::{Command, Stdio};

use rustix::process::geteuid;

use super::command::run_to_end;
use super::swarm::{Manager, eventually, skipped};
use super::workloads::{Cluster, copy_binary, run_on};

const READ_SALES: &str = "sh -c 'cat $SKEP_VOLUMES_DIR/data/sales'";

/// Starts the service `name` on `node`. Its task greets, and leaves a file in its volume.
fn start_service(cluster: &Cluster, name: &str, node: &str) {
    let flags = format!("--name {name} --constraint node.hostname=={node} --label skep.volumes=pin");
    let mount = format!("--mount src={name}-data,dst=/var/data");
    let program =
        format!("sh -c 'echo sale-of-{name} >$SKEP_VOLUMES_DIR/data/sales; echo {name} is open; exec sleep 1000'");
    cluster.run(&format!("service create {flags} {mount} host {program}")).ok();
    cluster.await_logs(name, "is open", 1);
}

/// Checks the three commands for the service `name`. Each warns with `warning`.
#[track_caller]
fn check_own_task(node: &Manager, name: &str, warning: &str) {
    let check = |line: String, expected: String| {
        let ended = run_on(node, &line);
        assert!(ended.code == Some(0) && ended.stdout.contains(&expected), "{line}: {ended:?}");
        assert_eq!(ended.stderr.matches(warning).count(), 1, "{line}: {ended:?}");
    };
    check(format!("service logs {name}"), format!("@{} | {name} is open", node.name));
    check(format!("task logs --tail 1 {name}.1"), format!("{name} is open"));
    check(format!("exec {name} {READ_SALES}"), format!("sale-of-{name}"));
    run_on(node, &format!("volume export {name}-data")).refused(3, &["can write to it"]);
    check(format!("volume export --live {name}-data"), format!("sale-of-{name}"));
    assert_eq!(run_on(node, &format!("exec {name}.1 sh -c 'exit 3'")).code, Some(3));
}

#[test]
fn a_manager_without_a_majority_and_a_worker_answer_for_their_own_tasks() {
    let mut cluster = Cluster::start(2, 1);
    for (name, node) in [("till", "m1"), ("stock", "m2"), ("printer", "w1")] {
        start_service(&cluster, name, node);
    }
    cluster.run("service create --name everywhere --mode global host sleep 1000").ok();
    check_own_task(cluster.node("w1"), "printer", "this node is a worker, so it answers only for its own tasks");

    assert!(run_on(cluster.node("w1"), "task ls --stale").ok().contains("printer.1"));

    cluster.node_mut("m1").kill();
    // The nodes then know their tasks only from their disks and their shims.
    for name in ["m2", "w1"] {
        cluster.node_mut(name).kill();
    }
    let [manager_log, worker_log] = ["m2", "w1"].map(|name| cluster.node(name).log_length());
    for name in ["m2", "w1"] {
        cluster.node_mut(name).spawn();
    }
    let [manager, worker] = ["m2", "w1"].map(|name| cluster.node(name));
    eventually("the manager has its task again", || (run_on(manager, "exec stock true").code == Some(0)).then_some(()));
    check_own_task(manager, "stock", "this node has no majority, so it answers only for its own tasks");
    assert!(run_on(manager, "exec everywhere true").stderr.contains("using task everywhere on node m2"));
    run_on(manager, "exec till true").refused(125, &["node m1 is not connected"]);
    run_on(manager, "volume export till-data").refused(3, &["it is on node m1"]);
    assert!(manager.log_since(manager_log).contains(r#"exports the volume "stock-data""#));

    // A daemon that has started without a manager may know a task only by its id.
    let task = eventually("the worker has its tasks again", || {
        let ids = run_on(worker, "task ls --stale --quiet").stdout;
        let greets = |id: &&str| run_on(worker, &format!("task logs {id}")).stdout.contains("printer is open");
        ids.lines().find(greets).map(str::to_owned)
    });
    assert_eq!(run_on(worker, &format!("exec {task} {READ_SALES}")).stdout, "sale-of-printer\n");
    assert!(run_on(worker, "volume export --live printer-data").stdout.contains("sale-of-printer"));
    run_on(worker, "exec stock true").refused(125, &["this node is a worker, and has no task of"]);
    run_on(worker, "volume import printer-data").refused(3, &["this node is a worker"]);
    let log = worker.log_since(worker_log);
    for line in [&format!("reads the log of task \"{task}\""), "exec of", r#"exports the volume "printer-data""#] {
        assert!(log.contains(line), "{line}: {log}");
    }
}

#[test]
fn on_a_worker_the_group_of_the_socket_reaches_no_task() {
    if !geteuid().is_root() {
        return skipped("root");
    }
    let mut cluster = Cluster::start(1, 0);
    let socket = cluster.swarm.path().join("group.sock").display().to_string();
    cluster.add_worker(&["--socket", &socket, "--socket-group", "65534"]);
    eventually("the worker has joined", || (cluster.rows("node ls").len() == 2).then_some(()));
    start_service(&cluster, "printer", "w1");
    let program = cluster.swarm.path().join("skep");
    copy_binary(&program);
    let run_as = |user: u32, line: &str| {
        let mut command = Command::new("setpriv");
        command.args([&format!("--reuid={user}"), "--regid=65534", "--clear-groups"]).arg(&program);
        command.args(["--socket", &socket]).args(line.split(' '));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        run_to_end(command, b"")
    };
    run_as(65_534, "status").ok();
    let export = "volume export --live printer-data";
    for (line, code) in [("service logs printer", 3), ("exec printer true", 125), (export, 3)] {
        assert_eq!(run_as(0, line).code, Some(0), "{line}");
        run_as(65_534, line).refused(code, &["only root may reach its tasks and volumes"]);
    }
    assert!(cluster.node("w1").log_since(0).contains("only root may reach"));
}
