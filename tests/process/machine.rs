//! A node on its machine: its address, its sockets, its journal, its shutdown and its leaving. `tests/system/guests` has the
//! checks that need systemd.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use super::engine::{self, Host};
use super::swarm::{Manager, Swarm, eventually, skep};
use super::workloads::{Cluster, is_alive, pids, run_on};

#[test]
fn a_node_that_shuts_down_hands_its_tasks_over_and_takes_new_ones_after_a_restart() {
    let mut cluster = Cluster::start(1, 1);
    cluster.run("cluster update --heartbeat 1h").ok();
    cluster.run("service create --name a --replicas 2 --restart-delay 1h host sleep 1000").ok();
    for (name, other) in [("w1", "m1"), ("m1", "w1")] {
        let own = pids(&cluster.rows(&format!("node ps {name} -f state=running")));
        run_on(cluster.node(name), "shutdown").ok();
        assert!(!own.is_empty() && !own.into_iter().any(is_alive));
        assert!(cluster.await_running("a", 2).iter().all(|task| task["node"] == other));
        assert!(cluster.run("node ls").ok().contains("disconnected"));
        cluster.node_mut(name).stop();
        assert!(!cluster.node(name).log_since(0).contains("did not stop in time"));
        cluster.node_mut(name).spawn();
    }
}

#[test]
fn a_worker_leaves_with_its_tasks_and_without_a_manager_only_by_force() {
    let mut cluster = Cluster::start(1, 2);
    cluster.run("service create --name a --mode global host sleep 1000").ok();
    let tasks = pids(&cluster.rows("node ps w1 w2 -f state=running"));
    run_on(cluster.node("w1"), "leave").ok();
    assert_eq!(cluster.rows("node ls").len(), 2);
    cluster.node_mut("m1").kill();
    eventually("the worker has no manager", || (run_on(cluster.node("w2"), "status").code == Some(4)).then_some(()));
    run_on(cluster.node("w2"), "leave --timeout 3s").refused_with_hint(4, &["--force"]);
    run_on(cluster.node("w2"), "leave --force").ok();
    for worker in &mut cluster.workers {
        assert_eq!(worker.ended(), Some(3));
        worker.spawn();
        assert_eq!(worker.ended(), Some(3));
    }
    eventually("their tasks have ended", || (!tasks.iter().any(|pid| is_alive(*pid))).then_some(()));
}

#[test]
fn a_manager_that_leaves_waits_for_its_tasks_unless_it_is_refused() {
    let mut cluster = Cluster::start(2, 0);
    let file = cluster.shared_dir().join("stopped");
    let script = format!("trap \"sleep 1; touch {}; exit\" TERM; echo ready; sleep 1000 & wait", file.display());
    cluster.run(&format!("service create --name db --mode global host sh -c '{script}'")).ok();
    cluster.await_logs("db", "ready", 2);
    run_on(cluster.node("m2"), "leave").ok();
    assert!(file.exists());
    assert_eq!(cluster.node_mut("m2").ended(), Some(3));

    let tasks = pids(&cluster.rows("node ps m1 -f state=running"));
    run_on(cluster.node("m1"), "leave").refused_with_hint(3, &["last"]);
    assert!(tasks.len() == 1 && is_alive(tasks[0]));
}

#[test]
fn the_routes_choose_the_address_and_bridges_and_dead_links_do_not_count() {
    if !engine::is_possible() {
        return;
    }
    let host = Host::without_engine();
    let swarm = Swarm::empty();
    host.sh("ip link add eth0 up type veth peer name docker0; ip link set docker0 up; ip link add eth1 up type veth peer name far").ok();
    host.sh(
        "ip addr add 10.1.0.1/24 dev eth0; ip addr add 172.17.0.1/16 dev docker0; ip addr add 10.2.0.1/24 dev eth1",
    )
    .ok();
    let chosen = |name: &str, arguments: &[&str]| {
        let mut node = Manager::new(swarm.path(), name);
        host.configure(&mut node);
        node.addr = "0.0.0.0:4242".to_owned();
        node.arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
        node.spawn();
        eventually("the node has chosen", || skep::node::first_advertised(&node.dir))
    };
    assert_eq!(chosen("alone", &[]), "10.1.0.1:4242");
    host.sh("ip link set far up; ip route add default via 10.2.0.254").ok();
    assert_eq!(chosen("routed", &[]), "10.2.0.1:4242");
    assert_eq!(chosen("joining", &["--join", "10.1.0.2"]), "10.1.0.1:4242");
}

#[test]
fn a_process_binds_a_low_host_port_and_gets_no_other_capability() {
    if !engine::is_possible() {
        return;
    }
    let host = Host::without_engine();
    let mut swarm = Swarm::empty();
    swarm.join(|manager| host.configure(manager));
    let capabilities = |port: u16| {
        let create = format!("service create --name p{port} -p mode=host,published={port},target={port} host");
        run_on(&swarm.managers[0], &format!("{create} busybox httpd -f -p {port}")).ok();
        eventually("it listens", || host.inside(|| std::net::TcpStream::connect(("127.0.0.1", port)).ok()));
        let tasks = swarm.managers[0].json(&["service", "ps", &format!("p{port}")]);
        host.sh(&format!("grep CapPrm /proc/{}/status | cut -f 2", tasks[0]["pid"])).ok()
    };
    assert_eq!([capabilities(81), capabilities(8081)], ["0000000000000400", "0000000000000000"]);
}

#[test]
fn a_moved_socket_is_found_through_the_data_directory_and_can_move_back_after_a_crash() {
    let mut swarm = Swarm::of(1);
    for socket in [Some(swarm.path().join("moved.sock")), None] {
        let manager = &mut swarm.managers[0];
        manager.kill();
        manager.socket = socket;
        manager.start();
        skep(|command| _ = command.args(["node", "ls", "--data-dir"]).arg(&manager.dir)).ok();
    }
}

#[test]
fn lines_for_the_journal_have_a_priority_and_no_time() {
    let mut swarm = Swarm::of(1);
    let manager = &mut swarm.managers[0];
    manager.stop();
    let log = fs::metadata(&manager.log).unwrap();
    manager.environment.push(("JOURNAL_STREAM".to_owned(), format!("{}:{}", log.dev(), log.ino())));
    manager.start();
    let lines = manager.log_since(log.len());
    assert!(lines.lines().any(|line| line.starts_with("<6>INFO  main: listening on")), "{lines}");
}

#[test]
fn node_add_checks_the_processor_first_and_passes_a_token_on_standard_input() {
    let swarm = Swarm::of(1);
    let dir = swarm.path();
    let manager = &swarm.managers[0];
    // The destination is the name of its processor.
    let ssh = r#"#!/bin/sh
        shift 6; echo "$*" >>"$0.arguments"; echo Welcome
        case $2 in
            *uname*) echo "skep-answer Linux $1 systemd sudo" ;;
            *mktemp*) echo skep-answer /home/op/dir ;;
            *) cat >"$0.input"; echo it is ready ;;
        esac"#;
    fs::write(dir.join("ssh"), ssh).unwrap();
    fs::set_permissions(dir.join("ssh"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(dir.join("binary"), [b"\x7fELF\x02\x01".as_slice(), &[0; 12], &[183, 0]].concat()).unwrap();
    let ended = skep(|command| {
        command.env("PATH", format!("{}:/usr/bin:/bin", dir.display())).arg("--socket").arg(manager.socket());
        command.env_remove("SUDO_UID").env("SKEP_REGISTRY_CONFIG", dir);
        command.current_dir(dir).args("node add --binary binary x86_64 aarch64 -- --join m1".split(' '));
    });
    assert_eq!(ended.code, Some(3));
    for said in ["its processor is x86_64", "aarch64: it is ready", "not added: x86_64\n"] {
        assert!(ended.stderr.contains(said), "{}", ended.stderr);
    }
    let [arguments, token] = ["ssh.arguments", "ssh.input"].map(|name| fs::read_to_string(dir.join(name)).unwrap());
    assert!(token.parse::<skep_base::pki::JoinToken>().is_ok() && !arguments.contains(&token), "{arguments}");
    assert_eq!(arguments.lines().filter(|line| line.starts_with("x86_64")).count(), 1);
    assert_eq!(manager.skep(&["token", "ls", "-q"]).ok(), "");
}
