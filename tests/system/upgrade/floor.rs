//! An installed swarm of 0.7.0 is below the oldest feature level that a running peer may have.
//!
//! `SKEP_OLD_BIN` is 0.7.0, and `SKEP_FLOOR_BIN` is 0.8.0. In a script, `skep` is the new binary.

use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_base::types::api::OLDEST_LEVEL;

use super::{FLAGS, NEW_LEVEL, old_binary};
use crate::command::Ended;
use crate::frame::{Host, IMAGE, Lan, Load, REGISTRY, quote};
use crate::install::{connect_with_ssh, machine, sh};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn both_installers_refuse_the_swarm_and_change_nothing() {
    let lan = start_lan();
    let hosts = swarm(&lan, NAMES);
    let [m1, m2, _, worker] = &hosts;
    connect_with_ssh(m1, &hosts[1..]);
    let before = (hosts.each_ref().map(installation), tasks(&hosts));
    let load = start_load(&lan, worker);

    for host in [worker, m2, m1] {
        check_refused(host, "install", &[]);
    }
    check_refused(m1, &format!("cluster upgrade {MANAGERS} {WORKER}"), &[]);
    check_refused(m1, "node ls", &[]);

    assert_eq!((hosts.each_ref().map(installation), tasks(&hosts)), before);
    load.check("the refusals");
    check_update(&hosts);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn one_old_worker_holds_a_cluster_upgrade_back_even_if_it_is_left_out() {
    let lan = start_lan();
    let hosts = swarm(&lan, NAMES);
    let [m1, m2, m3, worker] = &hosts;
    connect_with_ssh(m1, &hosts[1..]);
    let first_tasks = tasks(&hosts);
    for manager in [m3, m2, m1] {
        install(manager, &floor_binary(), "");
        await_shim(manager);
    }
    m1.until_eq(u64::from(OLDEST_LEVEL), || level(m1));
    let before = hosts.each_ref().map(installation);

    let upgrade_all = format!("cluster upgrade {MANAGERS} {WORKER}");
    check_refused(m1, &upgrade_all, &[&worker.name]);
    check_refused(m1, &format!("cluster upgrade {MANAGERS}"), &[&worker.name]);
    assert_eq!(hosts.each_ref().map(installation), before);

    // The step that the refusal names is enough.
    install(worker, &floor_binary(), "");
    sh(m1, &format!("skep {upgrade_all}")).ok();
    await_upgrade(&hosts);
    assert_eq!(tasks(&hosts), first_tasks);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_full_stop_keeps_the_pid_of_every_task() {
    let lan = start_lan();
    let hosts = swarm(&lan, NAMES);
    let [m1, .., worker] = &hosts;
    let before = tasks(&hosts);
    let load = start_load(&lan, worker);

    installed(m1, "backup save before.skep").ok();
    stop_daemons(&hosts);
    upgrade_stopped(&hosts);

    await_upgrade(&hosts);
    assert_eq!(tasks(&hosts), before);
    load.check("the full stop");
    check_update(&hosts);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn install_alone_upgrades_a_single_machine() {
    let lan = start_lan();
    let hosts = swarm(&lan, ["m1"]);
    let before = tasks(&hosts);
    let load = start_load(&lan, &hosts[0]);

    sh(&hosts[0], "skep install").ok();

    await_upgrade(&hosts);
    assert_eq!(tasks(&hosts), before);
    load.check("the upgrade");
    check_update(&hosts);
}

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_daemon_that_returns_is_refused_and_keeps_its_data_and_tasks_until_it_is_upgraded() {
    let lan = start_lan();
    let hosts = swarm(&lan, NAMES);
    let [m1, _, m3, worker] = &hosts;
    let node_ids = || installed(m1, "node ls -q").ok();
    let members = node_ids();
    stop_daemons(&hosts);
    let kept = || [m3, worker].map(|host| (host.sh(IDENTITY).ok(), task_pids(host)));
    let before = kept();
    upgrade_stopped(&hosts[..2]);

    for host in [m3, worker] {
        start_daemon(host);
    }
    for host in [m3, worker] {
        println!("{}: {}", host.name, host.until("grep -F 0.8.0 daemon.log"));
    }
    // A node that took itself for removed would end its tasks meanwhile.
    std::thread::sleep(REFUSED_FOR);
    assert_eq!(kept(), before);
    for host in [m3, worker] {
        let log = host.log("daemon");
        assert!(!log.contains("removed"), "{log}");
        assert_ne!(installed(host, "status --timeout 1s").code, Some(0), "{} is ready", host.name);
    }
    installed(m1, "config create written /etc/hosts").ok();

    // The manager skips 0.8.0, and the worker goes through it.
    stop_daemons(&hosts[2..3]);
    upgrade_stopped(&hosts[2..3]);
    install(worker, &floor_binary(), "");
    sh(worker, "skep install").ok();
    await_upgrade(&hosts);
    assert_eq!(node_ids(), members);
    installed(m3, "config inspect written").ok();
    check_update(&hosts);
}

fn start_lan() -> Lan {
    Lan::start_with(&["sshd"]).expect("the machine can run system tests with sshd")
}

/// Installs the release. A name with `m` is a manager. Each node runs a process, and a container with a published port.
fn swarm<const N: usize>(lan: &Lan, names: [&str; N]) -> [Host; N] {
    let mut hosts = names.map(|name| machine(lan, name));
    for host in &mut hosts {
        host.patience = PATIENCE;
        // A container's overlay cannot lie on that of `/var/lib`. The frame also finds the logs and the tasks here.
        host.sh("mkdir -m 700 data /var/lib/skep; mount --bind data /var/lib/skep; ln -s $PWD/daemon.log /run").ok();
        host.write("/etc/docker/daemon.json", format!(r#"{{"insecure-registries": ["{REGISTRY}"]}}"#));
    }
    let first = &hosts[0];
    install(first, &old_binary(), FLAGS);
    for host in &hosts[1..] {
        let role = if host.name.starts_with('m') { "manager" } else { "worker" };
        host.write("token", installed(first, &format!("token show --role {role}")).ok());
        host.sh("chmod 600 token").ok();
        install(host, &old_binary(), &format!("{FLAGS} --join {} --token-file token", first.address));
    }
    let create = "service create -q --mode global --stop-signal KILL";
    installed(first, &format!("{create} --name idle host sleep 1000")).ok();
    let serve = "sh -c 'echo $VERSION >/www/index.html; exec httpd -f -h /www'";
    installed(first, &format!("{create} --name web -p 8080:80 -e VERSION=1 {IMAGE} {serve}")).ok();
    for host in &hosts {
        host.until("pgrep -f '^httpd -f'");
    }
    first.until_eq(2 * N, || running_tasks(first).len());
    hosts
}

/// Runs `skep install` of a release.
#[track_caller]
fn install(host: &Host, release: &Path, flags: &str) {
    sh(host, &format!("{} install {flags}", quote(release.to_str().unwrap()))).ok();
}

/// Runs a command of the binary that is installed on the host.
#[track_caller]
fn installed(host: &Host, line: &str) -> Ended {
    sh(host, &format!("/usr/local/bin/skep {line}"))
}

fn stop_daemons(hosts: &[Host]) {
    for host in hosts {
        sh(host, "systemctl stop skep.service").ok();
    }
}

/// Does not wait, because a daemon may need others to become ready.
fn start_daemon(host: &Host) {
    host.spawn("start", "systemctl start skep.service");
}

/// Replaces the binaries, starts all daemons together, and then runs `skep install` on each machine.
fn upgrade_stopped(hosts: &[Host]) {
    for host in hosts {
        host.sh("install bin/skep /usr/local/bin/skep").ok();
    }
    for host in hosts {
        start_daemon(host);
    }
    for host in hosts {
        host.until("[ -e /proc/$(cat /run/daemon.pid)/exe ]");
        sh(host, "skep install").ok();
    }
}

/// Waits until the swarm has the new level, and every node is ready and runs only the new binary.
fn await_upgrade(hosts: &[Host]) {
    for host in hosts {
        host.until("cmp /proc/$(cat /run/daemon.pid)/exe bin/skep && skep status --timeout 1s");
        await_shim(host);
    }
    hosts[0].until_eq(NEW_LEVEL, || level(&hosts[0]));
}

fn await_shim(host: &Host) {
    host.until("cmp /proc/$(cat data/shim/lock)/exe /usr/local/bin/skep");
}

/// Checks that a command of the new binary is refused, and names the release to go through.
#[track_caller]
fn check_refused(host: &Host, line: &str, words: &[&str]) {
    let said = sh(host, &format!("skep {line}")).refused(3, &[&["0.8.0"], words].concat());
    println!("{}$ skep {line}\n{said}", host.name);
}

/// Updates `web`, and checks that every node runs and serves the new version.
fn check_update(hosts: &[Host]) {
    let manager = &hosts[0];
    installed(manager, "service update -q --env-add VERSION=2 web").ok();
    for host in hosts {
        host.until("grep -xz VERSION=2 /proc/$(pgrep -of '^httpd -f')/environ");
        manager.until(&format!("curl -fsS -m 2 {}:8080 | grep -x 2", host.address));
    }
}

fn start_load(lan: &Lan, host: &Host) -> Load {
    Load::start(lan.outside.network(), &format!("{}:8080", host.address))
}

/// Returns all that an installer may change: the binary, the units, the options, the backups, and the daemon's and shim's pids.
fn installation(host: &Host) -> String {
    host.sh("find /usr/local/bin/skep /etc/skep /etc/systemd/system/skep* -type f | sort | xargs cksum
        [ ! -e /var/lib/skep-backups ] || ls -la /var/lib/skep-backups
        pgrep -f '^[^ ]*skep run'; cat data/shim/lock")
        .ok()
}

/// Returns the tasks as the first manager lists them, and their pids as each host sees them.
fn tasks(hosts: &[Host]) -> (Vec<String>, Vec<String>) {
    (running_tasks(&hosts[0]), hosts.iter().map(task_pids).collect())
}

/// Returns the id and the pid of each.
fn running_tasks(manager: &Host) -> Vec<String> {
    let rows = installed(manager, "--json task ls --filter state=running").json();
    rows.as_array().unwrap().iter().map(|row| format!("{} {}", row["id"], row["pid"])).collect()
}

/// httpd forks for each request, so its oldest process is the task.
fn task_pids(host: &Host) -> String {
    host.sh("pgrep -xf 'sleep 1000'; pgrep -of '^httpd -f'").ok()
}

fn level(manager: &Host) -> u64 {
    installed(manager, "--json cluster inspect").json()["feature_level"].as_u64().unwrap()
}

fn floor_binary() -> PathBuf {
    std::env::var_os("SKEP_FLOOR_BIN").expect("SKEP_FLOOR_BIN names the binary of 0.8.0").into()
}

const NAMES: [&str; 4] = ["m1", "m2", "m3", "outpost"];
/// The other machines of [`NAMES`], as `m1` reaches them with ssh.
const MANAGERS: &str = "root@10.90.0.2 root@10.90.0.3";
const WORKER: &str = "root@10.90.0.4";
/// Prints what makes a data directory a member of its swarm. Each start raises `boot`, and a removed manager renames `raft`.
const IDENTITY: &str = r#"cd data; sed 's/"boot": *[0-9]*//' node.json; cksum pki/*; find . -maxdepth 1 -name 'raft*'"#;
const REFUSED_FOR: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(180);
