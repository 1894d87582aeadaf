//! Health checks of processes.

use std::fs;

use super::shim::{await_lines, await_state, create};
use super::swarm::eventually;
use super::workloads::{Cluster, is_alive, pids};

#[test]
fn a_task_runs_once_it_is_healthy_and_fails_with_the_output_of_its_probe() {
    let cluster = Cluster::start(1, 0);
    let check = "--health-cmd 'test -e started && cat $D/healthy' --health-interval 50ms --health-start-period 1h";
    create(&cluster, "web", check, "touch started; exec sleep 1000");
    let pid = pids(&[await_state(&cluster, "web", "starting")])[0];
    fs::write(cluster.shared_dir().join("healthy"), "").unwrap();
    await_state(&cluster, "web", "running");
    fs::remove_file(cluster.shared_dir().join("healthy")).unwrap();
    let error = await_state(&cluster, "web", "failed")["error"].as_str().unwrap().to_owned();
    assert!(error.starts_with("unhealthy: cat: ") && error.contains("healthy: No such file"), "{error}");
    assert!(!is_alive(pid));
}

#[test]
fn an_unhealthy_task_has_an_error_from_the_start_of_its_grace_period() {
    let cluster = Cluster::start(1, 0);
    let flags = "--health-cmd 'test ! -e $D/sick' --health-interval 20ms --stop-signal WINCH --stop-grace-period 1h";
    create(&cluster, "web", flags, "exec sleep 1000");
    let pid = pids(&cluster.await_running("web", 1))[0];
    fs::write(cluster.shared_dir().join("sick"), "").unwrap();
    eventually("the running task has an error", || {
        (await_state(&cluster, "web", "running")["error"] == "unhealthy: non-zero exit (1)").then_some(())
    });
    assert!(is_alive(pid));
}

#[test]
fn a_probe_that_times_out_leaves_no_process() {
    let cluster = Cluster::start_without_root(1, 0);
    let probe = "--health-cmd '(setsid sleep 1000 & echo $! >>$D/probes); sleep 1000 | cat'";
    let flags = format!("{probe} --health-timeout 100ms --health-interval 50ms --health-start-period 1h");
    create(&cluster, "slow", &flags, "exec sleep 1000");
    let exists = |pid: &String| fs::exists(format!("/proc/{pid}")).unwrap();
    let probes = await_lines(&cluster, "probes", 4);
    eventually("the earlier probes are gone", || (!probes[..3].iter().any(exists)).then_some(()));
    cluster.run("service rm slow").ok();
    eventually("all probes are gone", || (!await_lines(&cluster, "probes", 4).iter().any(exists)).then_some(()));
}

#[test]
fn an_unhealthy_task_is_not_stopped_while_the_daemon_is_down() {
    let mut cluster = Cluster::start(1, 0);
    let check = "--health-cmd 'test ! -e $D/sick || { echo >>$D/failures; false; }' --health-interval 20ms";
    create(&cluster, "web", check, "exec sleep 1000");
    let pid = pids(&cluster.await_running("web", 1))[0];
    cluster.node_mut("m1").kill();
    fs::write(cluster.shared_dir().join("sick"), "").unwrap();
    await_lines(&cluster, "failures", 6);
    assert!(is_alive(pid));
    cluster.node_mut("m1").start();
    cluster.await_nodes();
    assert_eq!(await_state(&cluster, "web", "failed")["error"], "unhealthy: non-zero exit (1)");
}
