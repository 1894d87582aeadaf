//! `why` and the commands that wait say what is wrong.

use std::net::TcpListener;

use super::swarm::eventually;
use super::workloads::Cluster;

#[test]
fn why_shows_a_crash_loop_with_its_count_and_its_last_output() {
    let cluster = Cluster::start(1, 0);
    let script = format!(
        "mkdir {0}/1 || mkdir {0}/2 || exec sleep 1000; echo no database; exit 3",
        cluster.shared_dir().display()
    );
    cluster.run(&format!("service create -d --name loop --restart-delay 0s host sh -c '{script}'")).ok();
    let why = eventually("the third task runs", || {
        Some(cluster.run("service why loop").ok()).filter(|why| why.contains("1 of 1") && why.contains("2 times"))
    });
    assert!(why.contains("ago its task failed: non-zero exit (3)") && why.contains("  | no database"), "{why}");
    let log = &cluster.run("--json task why loop.1").json()["output"][0]["log"];
    assert!(log.as_array().unwrap().contains(&"no database".into()), "{log}");
}

#[test]
fn a_command_that_waits_reports_failures_and_can_end_with_the_first() {
    let cluster = Cluster::start(1, 0);
    let broken = "host sh -c 'echo unknown flag >&2; exit 1'";
    let fast = cluster.run(&format!("service create --fail-fast --update-monitor 1m --name fast {broken}"));
    fast.refused_with_hint(7, &["task fast.1 failed on m1: non-zero exit (1)", "  | unknown flag"]);
    let patient = cluster.run(&format!("service create --timeout 3s --health-cmd false --name patient {broken}"));
    let said = patient.refused(4, &["warning: task patient.1 failed on m1"]);
    assert_eq!(said.matches("  | unknown flag").count(), 1, "{said}");
    // The first task fails at once, and the second when it has run for a while.
    let dir = cluster.shared_dir().display().to_string();
    let script = format!("mkdir {dir}/once || {{ touch {dir}/second; sleep 2; }}; exit 1");
    let flags = "--name again --restart-delay 1s --update-monitor 1m --health-interval 50ms --health-retries 1000";
    let check = format!("--health-cmd 'test -e {dir}/second'");
    cluster
        .run(&format!("service create {flags} {check} host sh -c '{script}'"))
        .refused_with_hint(7, &["task again.1 failed"]);
    // The failures of the spec that it replaces are not those of an update.
    cluster.run("service update --fail-fast --update-monitor 100ms --args 'sleep 1000' fast").ok();
    cluster.run("service scale -d --fail-fast fast=2").refused_with_hint(2, &["no effect with --detach"]);
}

#[test]
fn a_deploy_fails_if_all_tasks_of_a_service_have_failed_by_its_end() {
    let cluster = Cluster::start(1, 0);
    let dir = cluster.shared_dir().display().to_string();
    // `a` fails while the command waits for `b`.
    let file = format!(
        "services:\n  a: {{image: host, command: [sh, -c, 'until [ -e {dir}/go ]; do sleep 0.05; done; sleep 0.3; exit 3'], \
         deploy: {{restart_policy: {{condition: none}}}}}}\n  b: {{image: host, command: sleep 1000, \
         healthcheck: {{test: 'test -e {dir}/healthy', interval: 50ms, retries: 10000}}}}\n"
    );
    std::fs::write(format!("{dir}/stack.yml"), file).unwrap();
    let has_state = |state: &str| {
        let listed = cluster.run("--json task ls -f name=s_a").json();
        (listed[0]["state"] == state).then_some(())
    };
    std::thread::scope(|scope| {
        let deploy = scope.spawn(|| cluster.run(&format!("stack deploy -c {dir}/stack.yml s")));
        eventually("a runs", || has_state("running"));
        std::fs::write(format!("{dir}/go"), "").unwrap();
        eventually("a has failed", || has_state("failed"));
        std::fs::write(format!("{dir}/healthy"), "").unwrap();
        deploy.join().unwrap().refused_with_hint(7, &["s_a.1", "non-zero exit (3)"]);
    });
}

#[test]
fn a_wait_that_succeeds_still_warns_of_a_port_that_is_not_served() {
    let cluster = Cluster::start(1, 0);
    let taken = TcpListener::bind((cluster.host("m1"), 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    cluster.run(&format!("service create -d --name web -p {port}:80 host sleep 1000")).ok();
    let reason = format!("node m1 cannot serve port {port}/tcp");
    eventually("why names the port", || cluster.run("service why web").ok().contains(&reason).then_some(()));
    let waited = cluster.run("service wait -q web");
    assert!(waited.code == Some(0) && waited.stderr.contains(&format!("warning: web: {reason}")), "{waited:?}");
}

#[test]
fn a_limit_that_is_not_enforced_is_warned_of() {
    let cluster = Cluster::start_without_root(1, 0);
    let created = cluster.run("service create -q --name small --limit-memory 64M host sleep 1000");
    let message = cluster.running("small")[0]["message"].as_str().unwrap().to_owned();
    // A user with a delegated cgroup gets the limit.
    let is_warned = created.stderr.contains("warning: small.1: runs, but limits are not enforced");
    assert_eq!(is_warned, message != "started", "{message}: {created:?}");
}

#[test]
fn a_task_on_a_node_that_is_down_is_shown_as_unconfirmed() {
    let mut cluster = Cluster::start(1, 1);
    cluster.run("service create --name each --mode global host sleep 1000").ok();
    cluster.shorten_heartbeat();
    cluster.crash("w1");
    eventually("the task is unconfirmed", || (cluster.rows("node ps w1")[0]["confirmed"] == false).then_some(()));
    assert!(cluster.run("node ps w1").ok().contains("running?"));
    assert_eq!(cluster.rows("node ps m1")[0]["confirmed"], true);
}
