//! A program that embeds a [`Server`]. That program is this test, which runs itself again in a host of its own.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use skep::types::object::{ContainerSpec, Runtime, ServiceSpec};
use skep::{Config, ContainerKind, Node, Server, ServerOptions};

use super::engine::{self, Host};
use super::host::HIDE_CGROUP2;
use super::swarm::{PATIENCE, eventually, run_to_end, skep_with_input};
use super::{images, needs};

/// Set in the embedding program: the host's directory.
const HOST_DIR: &str = "SKEP_TEST_HOST_DIR";

#[test]
fn an_embedded_server_runs_a_builtin_container_and_the_next_one_adopts_it() {
    if let Some(dir) = std::env::var_os(HOST_DIR) {
        return embed(Path::new(&dir));
    }
    if !engine::is_possible() || !["crun", "nft"].into_iter().all(needs::tool) {
        return;
    }
    let host = Host::without_engine();
    host.sh(HIDE_CGROUP2).ok();
    fs::write(host.path().join("box.tar"), images::archive("box", &[fs::read(host.archive()).unwrap()])).unwrap();
    let mut program = host.program(std::env::current_exe().unwrap().to_str().unwrap());
    program.args(["--exact", std::thread::current().name().unwrap()]).env(HOST_DIR, host.path());
    let report = String::from_utf8(program.output().unwrap().stdout).unwrap();
    host.sh(&format!("{} shim --stop --data-dir {}/node", env!("CARGO_BIN_EXE_skep"), host.path().display())).ok();
    assert!(report.contains("ok. 1 passed"), "{report}");
}

#[test]
fn a_program_that_ignores_that_it_is_a_helper_can_start_no_node() {
    if std::env::args().nth(1).as_deref() == Some("shim-helper") {
        let dir = tempfile::tempdir().unwrap();
        let config = || Config::local(dir.path());
        let options = ServerOptions::new(std::env::current_exe().unwrap(), None);
        for error in [Node::start(config()).unwrap_err(), Server::start(config(), options).unwrap_err()] {
            assert!(error.hint.contains("skep::run_helper_if_asked()"), "{error:?}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        return;
    }
    // The test harness takes the first argument for the name of one more test.
    let mut program = Command::new(std::env::current_exe().unwrap());
    program.args(["shim-helper", "--exact", std::thread::current().name().unwrap()]);
    let report = String::from_utf8(program.output().unwrap().stdout).unwrap();
    assert!(report.contains("ok. 1 passed"), "{report}");
}

#[test]
fn a_server_does_not_start_if_its_own_program_fails_as_a_shim() {
    let dir = tempfile::tempdir().unwrap();
    let options = ServerOptions::new(std::env::current_exe().unwrap(), None);
    let error = Server::start(Config::local(dir.path()), options).unwrap_err();
    assert!(error.to_string().contains("skep::run_helper_if_asked()"), "{error:?}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

fn embed(dir: &Path) {
    let options = ServerOptions::new(env!("CARGO_BIN_EXE_skep"), Some(ContainerKind::Builtin));
    let start = || Server::start(Config::local(dir.join("node")), options.clone()).unwrap();
    let server = start();
    let socket = server.docker_socket().to_owned();
    let docker = |line: &str| {
        let mut command = Command::new("docker");
        command.arg("--config").arg(dir).arg(format!("--host=unix://{}", socket.display())).args(line.split(' '));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        run_to_end(command, b"").ok()
    };
    let pushed = skep_with_input(&fs::read(dir.join("box.tar")).unwrap(), |push| {
        push.args(["image", "push", "-", "--socket"]).arg(server.node().socket());
    });
    pushed.ok();

    let command = ["sh", "-c", "trap exit TERM; sleep 1000 & wait"].map(str::to_owned).to_vec();
    let mut spec = ServiceSpec::default();
    spec.annotations.name = "nap".into();
    spec.task.runtime =
        Runtime::Container(Box::new(ContainerSpec { image: "box".into(), command, ..Default::default() }));
    let mut client = server.node().client().unwrap();
    client.create_service(spec, PATIENCE).unwrap();
    assert_eq!(client.wait_for_service("nap", PATIENCE).unwrap().running, 1);
    let container = docker("ps -q");
    assert_eq!(docker(&format!("exec {container} readlink /proc/1/exe")), "/bin/busybox");

    assert!(has_thread("docker-api"));
    server.stop(PATIENCE);
    assert!(!socket.exists());
    eventually("the API's thread ends", || (!has_thread("docker-api")).then_some(()));
    let server = start();
    eventually("the next server has the same container", || (docker("ps -q") == container).then_some(()));
    server.stop(PATIENCE);
}

fn has_thread(name: &str) -> bool {
    let mut threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    threads.any(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it.trim() == name))
}
