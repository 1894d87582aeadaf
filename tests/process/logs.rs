//! Output comes back byte for byte, and says where a full disk has cut it.

use std::fs;

use super::engine::{self, Host, IMAGE};
use super::mounted::Mounted;
use super::needs;
use super::swarm::{Manager, Swarm, eventually};
use super::workloads::run_on;

/// Prints 2 MB on one line, another line, and one without a line break.
const SCRIPT: &str = "sh -c 'seq 300000 | tr \"\\n\" \" \"; echo; echo short; printf unfinished'";

/// Runs [`SCRIPT`] as a job, and reads its log in every way.
#[track_caller]
fn check_exact(node: &Manager, name: &str, flags_and_image: &str, line_break: &str) {
    let long: String = (1..=300_000).map(|number| format!("{number} ")).collect();
    let expected = [&long, "short", "unfinished"].join(line_break);
    run_on(node, &format!("service create --name {name} --mode replicated-job {flags_and_image} {SCRIPT}")).ok();
    for flags in ["", "--tail 3"] {
        let read = run_on(node, &format!("service logs --raw {flags} {name}"));
        assert!(read.stdout == expected, "{name} {flags}: {} bytes of {}", read.stdout.len(), expected.len());
    }
    let tail = run_on(node, &format!("service logs --raw --tail 2 {name}")).stdout;
    assert_eq!(tail, format!("short{line_break}unfinished"));
    assert_eq!(run_on(node, &format!("service logs {name}")).ok().matches(" | ").count(), 3);
    if needs::tool("docker") {
        let mut docker = std::process::Command::new("docker");
        docker.arg("-H").arg(format!("unix://{}", node.dir.join("docker.sock").display()));
        let read = docker.args(["service", "logs", "--raw", name]).output().unwrap();
        assert!(read.stdout == expected.as_bytes(), "docker: {} bytes of {}", read.stdout.len(), expected.len());
    }
}

#[test]
fn a_long_line_of_a_process_or_a_container_comes_back_unchanged() {
    if !engine::is_possible() {
        return check_exact(&Swarm::of(1).managers[0], "process", "host", "\n");
    }
    let swarm = Swarm::empty();
    let host = Host::with_docker();
    // Declared again, so that it is dropped before the host.
    let mut swarm = swarm;
    swarm.join(|manager| host.configure(manager));
    check_exact(&swarm.managers[0], "process", "host", "\n");
    check_exact(&swarm.managers[0], "container", IMAGE, "\n");
    check_exact(&swarm.managers[0], "terminal", &format!("--tty {IMAGE}"), "\r\n");
}

#[test]
fn stack_logs_and_stack_ps_show_one_stack() {
    let swarm = Swarm::of(1);
    let node = &swarm.managers[0];
    let file = swarm.path().join("stack.yml");
    let service = "{ image: host, command: [sh, -c, 'echo I am $$SKEP_SERVICE_NAME; exec sleep 1000'] }";
    fs::write(&file, format!("services:\n  a: {service}\n  b: {service}\n")).unwrap();
    for stack in ["one", "two"] {
        run_on(node, &format!("stack deploy -c {} {stack}", file.display())).ok();
    }
    eventually("both services have printed", || {
        let mut lines: Vec<_> = run_on(node, "stack logs --raw one").ok().lines().map(str::to_owned).collect();
        lines.sort();
        (lines == ["I am one_a", "I am one_b"]).then_some(())
    });
    for flags in ["", "-f desired-state=running"] {
        assert_eq!(run_on(node, &format!("stack ps -q {flags} two")).ok().lines().count(), 2);
    }
    run_on(node, "stack logs three").refused_with_hint(3, &["no stack is named three"]);
}

#[test]
fn logs_stop_at_a_floor_of_free_space_and_say_so() {
    let mut swarm = Swarm::empty();
    let dir = swarm.path().join("m1");
    let Some(disk) = Mounted::at(&dir, false, "mount -t tmpfs -o mode=0700,size=96m small \"$0\"", &[&dir]) else {
        return crate::swarm::skipped("root");
    };
    swarm.join(|manager| disk.carry(manager));
    let node = &swarm.managers[0];
    let flags = "--log-driver local --log-opt max-size=200m";
    run_on(node, &format!("service create --name verbose {flags} host yes {}", "x".repeat(4000))).ok();
    eventually("the log says that output is dropped", || {
        let said = run_on(node, "service logs --raw --tail 1 verbose").stderr;
        (said == "skep: output is dropped from here on: the node's disk has less than 24.0 MiB free\n").then_some(())
    });
    // The manager takes writes, and a task that prints little keeps its log.
    run_on(node, "service create --name quiet --mode replicated-job host echo kept").ok();
    assert_eq!(run_on(node, "service logs --raw quiet").ok(), "kept");
    run_on(node, "service rm verbose quiet").ok();
    eventually("the tasks are gone", || run_on(node, "task ls -q").ok().is_empty().then_some(()));
}
