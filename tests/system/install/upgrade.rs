//! `skep cluster upgrade`. The nodes begin with `SKEP_OLD_BIN`, or else with another build of this version.

use std::time::Duration;

use super::{machine, says, serve_ssh, sh};
use crate::frame::{Host, Lan, binary, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_cluster_upgrade_checks_first_stops_at_a_failure_and_goes_on_from_there() {
    let Some(lan) = Lan::start().filter(|_| needs::tool("sshd")) else { return };
    let hosts = swarm(&lan, ["m1", "m2", "m3", "w"]);
    let [m1, m2, m3, w] = &hosts;
    let upgrade = |line: &str| sh(m1, &format!("skep cluster upgrade {line}"));
    let all = "root@10.90.0.2 root@10.90.0.3 root@10.90.0.4";
    let pids = |pattern: &str| hosts.each_ref().map(|host| host.sh(&format!("pgrep -f '{pattern}'")).ok());
    let (tasks, daemons, first_level) = (pids("^sleep 1000"), pids("^[^ ]*skep run"), level(m1));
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
    assert_eq!(Vec::from_iter(last_table), ["pending", "failed", "upgraded", "upgraded"]);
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
    assert!(level(m1) >= 6);
    says(&sh(m1, "skep uninstall --purge --yes"), 0, &["the backups in /var/lib/skep-backups stay"]);
}

#[test]
#[ignore = "slow"]
fn an_interrupted_cluster_upgrade_leaves_its_manager_unlocked_and_admits_no_second_run() {
    let Some(lan) = Lan::start().filter(|_| needs::tool("sshd")) else { return };
    let hosts = swarm(&lan, ["m1", "m2", "m3"]);
    let [m1, m2, m3] = &hosts;
    sh(m1, "./old cluster update --autolock >key").ok();
    before_systemctl(m2, "start", "touch /run/stopped; until [ -e /run/go ]; do sleep 0.1; done");
    let upgrade = "skep cluster upgrade root@10.90.0.2 root@10.90.0.3";
    m1.spawn("upgrade", &format!("env -u SKEP_DATA_DIR setsid {upgrade}"));
    m2.until("[ -e /run/stopped ]");
    says(&sh(m1, upgrade), 4, &["another upgrade runs on this machine"]);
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

/// A name with `m` is a manager. The first leads, and reaches the others with ssh. Each runs one task.
fn swarm<const N: usize>(lan: &Lan, names: [&str; N]) -> [Host; N] {
    let mut hosts = names.map(|name| machine(lan, name));
    hosts[0].patience = Duration::from_secs(300);
    let (first, others) = (&hosts[0], &hosts[1..]);
    let old = std::env::var_os("SKEP_OLD_BIN").map_or_else(binary, Into::into);
    first.sh(&format!("install --strip {} old; echo >>old", quote(old.to_str().unwrap()))).ok();
    first.sh("ssh-keygen -q -t ed25519 -N '' -f /run/key; install -D -m 600 /run/key /run/root/.ssh/id_ed25519").ok();
    others.iter().for_each(|host| serve_ssh(host, first));
    let addresses = Vec::from_iter(others.iter().map(|host| host.address.to_string())).join(" ");
    first.sh(&format!("ssh-keyscan -t ed25519 {addresses} >/etc/ssh/ssh_known_hosts")).ok();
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

fn runs_new_binary(host: &Host) -> bool {
    let compare = "for pid in $(cat /run/daemon.pid /var/lib/skep/shim/lock); do cmp /proc/$pid/exe bin/skep; done";
    host.sh(compare).code == Some(0)
}

fn level(manager: &Host) -> u64 {
    sh(manager, "skep --json cluster inspect").json()["feature_level"].as_u64().unwrap()
}
