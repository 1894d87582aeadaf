//! `skep cluster upgrade` and `reboot`. The nodes begin with `SKEP_OLD_BIN`, or else with another build of this version.

use std::time::Duration;

use super::{connect_with_ssh, machine, program, says, sh, simulate_reboots};
use crate::frame::{Host, Lan, binary, quote};
use crate::upgrade::NEW_LEVEL;

#[test]
#[ignore = "slow"]
fn a_cluster_upgrade_checks_first_stops_at_a_failure_and_goes_on_from_there() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let hosts = swarm(&lan, ["m1", "m2", "m3", "w"]);
    let [m1, m2, m3, w] = &hosts;
    let upgrade = |line: &str| sh(m1, &format!("skep cluster upgrade {line}"));
    let all = "root@10.90.0.2 root@10.90.0.3 root@10.90.0.4";
    let pids = |pattern: &str| hosts.each_ref().map(|host| host.sh(&format!("pgrep -f '{pattern}'")).ok());
    let tasks = pids("^sleep 1000");
    let daemons = pids("^[^ ]*skep run");
    let first_level = level(m1);
    let options = w.sh("cat /etc/skep/options").ok();

    let logins = || m2.log("sshd").matches("Accepted publickey").count();
    let logins_before = logins();

    let refused = upgrade(&format!("{all} 10.90.0.4 root@10.90.0.254"));
    says(&refused, 3, &["the same node as root@10.90.0.4", "cannot upgrade root@10.90.0.254", "nothing was changed"]);
    says(&upgrade("--dry-run root@10.90.0.2"), 0, &["left-out", "dry run"]);
    m1.sh("[ ! -e /var/lib/skep-backups ]").ok();
    assert_eq!(pids("^[^ ]*skep run"), daemons);
    assert_eq!(logins(), logins_before + 1, "a firewall may limit logins");

    before_systemctl(m3, "start", "rm $0; exit 1");
    let stopped = upgrade(all);
    says(&stopped, 1, &["has stopped at m3", "the node runs as before", "repeat this command"]);
    let last_table = stopped.stdout.lines().rev().take(4).filter_map(|line| line.split(' ').next_back());
    assert_eq!(last_table.collect::<Vec<_>>(), ["pending", "failed", "upgraded", "upgraded"]);
    assert_eq!(hosts.each_ref().map(runs_new_binary), [false, true, false, true]);
    assert_eq!(level(m1), first_level);
    let backup = m1.sh("sha256sum /var/lib/skep-backups/*; stat -c %a /var/lib/skep-backups/*").ok();
    assert!(backup.ends_with("-1.skep\n600"), "{backup}");

    let done = m2.sh("cat /run/daemon.pid").ok();
    says(&upgrade(all), 0, &["handing leadership over", "from before the first run", "docs/releases/"]);
    assert_eq!(hosts.each_ref().map(runs_new_binary), [true; 4]);
    assert_eq!((pids("^sleep 1000"), m2.sh("cat /run/daemon.pid").ok()), (tasks, done));
    assert_eq!(w.sh("cat /etc/skep/options; ! ls -A /run/root | grep skep").ok(), options);
    assert!(m1.sh("sha256sum /var/lib/skep-backups/*").ok().starts_with(backup.lines().next().unwrap()));
    sh(m1, "./old backup restore --dry-run --data-dir restored /var/lib/skep-backups/*-1.skep").ok();
    assert_eq!(sh(m1, "skep config ls -q").ok(), "");
    says(&upgrade(all), 0, &[&format!("nothing to upgrade; the swarm has feature level {}", level(m1))]);
    assert_eq!(level(m1), NEW_LEVEL);
    says(&sh(m1, "skep uninstall --purge --yes"), 0, &["the backups in /var/lib/skep-backups stay"]);
}

#[test]
#[ignore = "slow"]
fn an_interrupted_cluster_upgrade_leaves_its_manager_unlocked_and_admits_no_second_run() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let hosts = swarm(&lan, ["m1", "m2", "m3"]);
    let [m1, m2, m3] = &hosts;
    sh(m1, "./old cluster update --autolock >key").ok();
    before_systemctl(m2, "start", "touch /run/stopped; until [ -e /run/go ]; do sleep 0.1; done");
    let upgrade = "skep cluster upgrade root@10.90.0.2 root@10.90.0.3";
    m1.spawn("upgrade", &format!("env -u SKEP_DATA_DIR setsid {upgrade}"));
    m2.until("[ -e /run/stopped ]");
    says(&sh(m1, upgrade), 4, &["another upgrade or reboot runs on this machine"]);
    says(&sh(m3, "skep cluster upgrade"), 4, &["begun on m1"]);

    // As Ctrl-C does, this ends ssh too.
    m1.sh("kill -s INT -- -$(cat upgrade.pid)").ok();
    m2.sh("touch /run/go").ok();
    m1.until("grep 'it was interrupted' upgrade.log && [ ! -e /proc/$(cat upgrade.pid)/exe ]");
    sh(m2, "skep status").ok();
    assert_eq!(hosts.each_ref().map(runs_new_binary), [false, true, false]);

    says(&sh(m1, upgrade), 0, &["its passphrase is the unlock key"]);
    assert_eq!(hosts.each_ref().map(runs_new_binary), [true; 3]);
    let inspect = "./old backup inspect /var/lib/skep-backups/*-1.skep";
    says(&sh(m1, inspect), 3, &["passphrase"]);
    sh(m1, &format!("{inspect} --passphrase-file key")).ok();
}

#[test]
#[ignore = "slow: it watches the services after each reboot"]
fn a_cluster_reboot_waits_for_each_machine_stops_at_a_failure_and_takes_its_own_last() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let hosts = swarm(&lan, ["m1", "m2", "w"]);
    let [m1, m2, w] = &hosts;
    sh(m1, "skep cluster upgrade root@10.90.0.2 root@10.90.0.3; skep cluster update --autolock >key").ok();
    for host in &hosts {
        simulate_reboots(host);
    }
    let boots = || hosts.each_ref().map(|host| host.sh("cat /run/boots 2>/dev/null | wc -l").ok());
    w.sh("touch /run/reboot-required").ok();
    let doctor = sh(m1, "skep --json doctor --all || :").json();
    let is_named = |row: &serde_json::Value| row["check"] == "reboot" && row["node"] == "w";
    assert!(doctor.as_array().unwrap().iter().any(is_named), "{doctor}");

    let all = "self root@10.90.0.2 root@10.90.0.3";
    says(&sh(m1, &format!("skep cluster reboot --dry-run {all}")), 0, &["two managers have no majority", "dry run"]);
    program(w, "systemd-inhibit", "echo 'APT 0 root 7 apt-get shutdown APT is installing or removing packages block'");
    says(&sh(m1, &format!("skep cluster reboot --timeout 3s {all}")), 4, &["apt blocks its shutdown"]);
    w.sh("rm /usr/local/bin/systemd-inhibit; touch /run/stays-off").ok();
    let stopped = sh(m1, &format!("skep cluster reboot --timeout 8s {all}"));
    says(&stopped, 4, &["the reboot has stopped at w", "`skep cluster reboot root@10.90.0.2 self`"]);
    assert_eq!(boots(), ["0", "0", "1"]);

    sh(w, "rm /run/stays-off; systemctl start skep.service").ok();
    m1.until("env -u SKEP_DATA_DIR skep service wait -q idle");
    says(&sh(m1, &format!("skep cluster reboot {all}")), 0, &["this machine reboots now", "skep unlock"]);
    m1.until_eq(["1", "1", "2"], boots);
    assert_eq!([m2, w].map(|host| host.processes("sleep 1000")), [1, 1]);
    m1.until("env -u SKEP_DATA_DIR skep unlock <key");
    assert_eq!(m2.until("env -u SKEP_DATA_DIR skep config ls -q"), "");
}

#[test]
#[ignore = "slow"]
fn a_cluster_upgrade_takes_a_node_with_the_package_and_passes_a_crash_loop() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let [m, w] = &swarm(&lan, ["m", "w"]);
    let as_packaged = "systemctl stop skep.service; skep shim --stop; mv /usr/local/bin/skep /usr/bin
        sed -i s,/usr/local/bin/skep,/usr/bin/skep, /etc/systemd/system/skep*.service /usr/local/bin/systemctl
        mkdir -p /var/lib/dpkg/info; touch /var/lib/dpkg/info/skep.list; systemctl start skep.service >/dev/null 2>&1";
    sh(w, as_packaged).ok();
    sh(m, "./old service create -d --name crashing --mode global --restart-delay 1ms host sh -c 'sleep 2; false'").ok();
    m.until("[ $(env -u SKEP_DATA_DIR skep service ps crashing | grep -ci failed) -ge 4 ]");
    says(&sh(m, "skep cluster upgrade root@10.90.0.2"), 0, &["the Debian package on w", "upgraded to skep"]);
    assert!(runs_new_binary(w));
    w.sh("cmp /usr/bin/skep bin/skep && [ ! -e /usr/local/bin/skep ]").ok();
}

#[test]
#[ignore = "slow"]
fn a_purge_right_after_a_demotion_leaves_the_swarm() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let [m1, m2, m3] = &swarm(&lan, ["m1", "m2", "m3"]);
    sh(m3, "skep node demote self; skep uninstall --purge --yes").ok();
    sh(m1, "skep node demote self; skep uninstall --purge --yes").ok();
    assert_eq!(sh(m2, "skep node ls --format '{{.Hostname}}'").ok(), "m2");
}

/// A name with `m` is a manager. The first leads, and reaches the others with ssh. Each runs one task.
fn swarm<const N: usize>(lan: &Lan, names: [&str; N]) -> [Host; N] {
    let mut hosts = names.map(|name| machine(lan, name));
    hosts[0].patience = Duration::from_secs(300);
    let first = &hosts[0];
    let others = &hosts[1..];
    let old = std::env::var_os("SKEP_OLD_BIN").map_or_else(binary, Into::into);
    first.sh(&format!("install --strip {} old; echo >>old", quote(old.to_str().unwrap()))).ok();
    connect_with_ssh(first, others);
    sh(first, "./old install --containers none").ok();
    for host in others {
        let (role, flags) = match host.name.starts_with('m') {
            true => ("manager", ""),
            false => ("worker", "--socket /run/own.sock"),
        };
        sh(first, &format!("./old node add --role {role} root@{} -- --containers none {flags}", host.address)).ok();
    }
    sh(first, "./old service create -q --name idle --mode global host sleep 1000").ok();
    hosts
}

/// Makes `systemctl VERB skep.service` run `script` first.
fn before_systemctl(host: &Host, verb: &str, script: &str) {
    let text = format!(
        "#!/bin/sh\n[ \"$*\" != '{verb} skep.service' ] || {{ {script}; }}\nexec /usr/local/bin/systemctl \"$@\"\n"
    );
    host.write("/usr/local/sbin/systemctl", text);
    host.sh("chmod 755 /usr/local/sbin/systemctl").ok();
}

pub(super) fn runs_new_binary(host: &Host) -> bool {
    let compare = "for pid in $(cat /run/daemon.pid /var/lib/skep/shim/lock); do cmp /proc/$pid/exe bin/skep; done";
    host.sh(compare).code == Some(0)
}

fn level(manager: &Host) -> u64 {
    sh(manager, "skep --json cluster inspect").json()["feature_level"].as_u64().unwrap()
}
