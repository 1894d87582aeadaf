//! `skep cluster init`, `node add` and `cluster upgrade` from a host that is no node.

use std::time::Duration;

use super::cluster::runs_new_binary;
use super::joining::admit_over_ssh;
use super::{machine, program, says, sh};
use crate::frame::{Host, Lan};

/// Returns a laptop and machines that it reaches as root. The laptop has `old`, another build of this version.
fn laptop_and<const N: usize>(lan: &Lan, names: [&str; N]) -> (Host, [Host; N]) {
    let hosts = names.map(|name| machine(lan, name));
    let mut laptop = machine(lan, "laptop");
    laptop.patience = Duration::from_secs(300);
    admit_over_ssh(&laptop, &hosts.each_ref());
    laptop.sh("install --strip bin/skep old; echo >>old").ok();
    (laptop, hosts)
}

fn daemon(host: &Host) -> String {
    host.sh("cat /run/daemon.pid").ok()
}

#[test]
#[ignore = "slow: it installs two machines"]
fn cluster_init_saves_a_context_can_be_repeated_and_replaces_nothing() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let (laptop, [m, w]) = &laptop_and(&lan, ["m", "w"]);
    let init = |flags: &str, host: &Host| sh(laptop, &format!("skep cluster init {flags} root@{}", host.address));
    let name = m.address.to_string();

    laptop.sh("tar -czf release.tar.gz --transform s/old/skep/ old").ok();
    says(&init("--binary release.tar.gz", m), 0, &["m is ready: a manager", &format!("the context {name}"), "skep up"]);
    assert_eq!(sh(laptop, "skep node ls --format '{{.Hostname}}'").ok(), "m");
    assert_eq!(m.log("sshd").matches("Accepted publickey").count(), 1, "a firewall may limit logins");

    // An earlier run has ended before it saved the context. This program is another build than the machine's.
    let first_daemon = daemon(m);
    laptop.sh("rm -r .config/skep").ok();
    let report = init("--json", m).json();
    assert!(report["created"] == false && report["context"] == name, "{report}");
    says(&init("", m), 0, &["it is a manager already"]);
    assert_eq!(daemon(m), first_daemon);

    says(&init(&format!("--name {name}"), w), 3, &["belongs to another swarm"]);
    w.sh("[ ! -e /etc/skep ] && ! ls -A /run/root | grep skep").ok();
    sh(laptop, &format!("skep node add --binary old root@{}", w.address)).ok();
    says(&init("", w), 3, &["it is a worker"]);
    assert_eq!(laptop.sh("ls .config/skep/contexts").ok(), name);
}

#[test]
#[ignore = "slow: it installs a machine twice, and restic derives a key in each run"]
fn cluster_init_on_a_restored_swarm_names_the_step_that_ends_the_standby() {
    let Some(lan) = Lan::start_with(&["sshd", "restic"]) else { return };
    let (laptop, [m]) = &laptop_and(&lan, ["m"]);
    sh(m, "skep install --containers none; skep backup enable $PWD/repository --key-file recovery.key").ok();
    sh(m, "skep backup now; skep uninstall --purge --yes").ok();
    sh(m, "bin/skep backup restore --yes --from $PWD/repository --key-file recovery.key").ok();
    says(&sh(m, "bin/skep install --containers none"), 0, &["on standby", "`skep backup resume`"]);

    let init = |flags: &str| sh(laptop, &format!("skep cluster init {flags} root@{}", m.address));
    let told = init("").ok();
    assert!(
        told.contains("    skep backup resume") && !told.contains("is ready") && !told.contains("skep up"),
        "{told}"
    );
    assert_eq!(init("--json").json()["standby"], true);
    sh(laptop, "skep backup resume --yes").ok();
    says(&init(""), 0, &["m is ready"]);
}

#[test]
#[ignore = "slow: it installs a machine"]
fn cluster_init_opens_the_socket_to_a_user_who_is_not_root() {
    let Some(lan) = Lan::start_with(&["sshd", "gpasswd"]) else { return };
    let (laptop, [m]) = &laptop_and(&lan, ["m"]);
    // systemd would create /run/skep. The host's own /usr holds the program that stands in for sudo.
    m.sh("echo 'op:*:4321:4321::/run/op:/bin/sh' >>/etc/passwd; echo op:x:4321: >>/etc/group
          install -d /run/op /run/skep; cp -r /run/root/.ssh /run/op; chown -R op /run/op
          install -m 666 /dev/null /run/calls; install -m 4750 -g op $(command -v setpriv) /usr/local/bin/as-root")
        .ok();
    program(
        m,
        "sudo",
        "shift; exec as-root --reuid 0 --regid 0 --clear-groups env SUDO_USER=op PATH=$PATH:/usr/sbin \"$@\"",
    );
    let init = format!("skep cluster init --name prod --binary old op@{}", m.address);
    says(&sh(laptop, &init), 0, &["added op to the group skep", "m is ready"]);
    sh(laptop, "skep config create motd /etc/passwd").ok();

    // An earlier run has ended before the user joined the group.
    m.sh("gpasswd -d op skep").ok();
    says(&sh(laptop, &init), 0, &["it is a manager already", "added op to the group skep"]);
}

#[test]
#[ignore = "slow: it installs and upgrades three machines"]
fn a_laptop_upgrades_the_managers_of_its_context_and_outlives_the_first() {
    let Some(lan) = Lan::start_with(&["sshd"]) else { return };
    let (laptop, hosts) = &laptop_and(&lan, ["m1", "m2", "m3"]);
    let [m1, m2, m3] = hosts;
    let flags = "-- --containers none";
    sh(laptop, &format!("skep cluster init --name prod --binary old root@{} {flags}", m1.address)).ok();
    let add = format!("skep node add --role manager --binary old root@{} root@{} {flags}", m2.address, m3.address);
    says(&sh(laptop, &add), 0, &["the context prod now also reaches the swarm"]);
    sh(laptop, "skep service create -q --name idle --mode global host sleep 1000").ok();
    let tasks = || hosts.each_ref().map(|host| host.sh("pgrep -f '^sleep 1000'").ok());
    let first_tasks = tasks();

    says(&sh(laptop, "skep cluster upgrade"), 0, &["handing leadership over", "upgraded to skep"]);
    assert_eq!(hosts.each_ref().map(runs_new_binary), [true; 3]);
    assert_eq!(tasks(), first_tasks);
    assert_eq!(laptop.sh("cd .local/state; stat -c %a skep-backups skep-backups/*").ok(), "700\n600");
    laptop.sh("[ ! -e /usr/local/bin/skep ] && [ ! -e /var/lib/skep-backups ]").ok();
    says(&sh(laptop, "skep cluster upgrade"), 0, &["nothing to upgrade"]);

    m1.sh("systemctl stop skep.service").ok();
    assert_eq!(laptop.until("env -u SKEP_DATA_DIR skep config ls -q"), "");
}

#[test]
#[ignore = "slow: it installs a machine"]
fn a_laptop_notices_a_closed_port_and_the_printed_commands_open_it() {
    let Some(lan) = Lan::start_with(&["sshd", "haproxy", "iptables"]) else { return };
    let (laptop, [m]) = &laptop_and(&lan, ["m"]);
    m.sh("rm -f /usr/sbin/netfilter-persistent
          iptables -A INPUT ! -i lo -p tcp -m multiport --dports 80,443 -j REJECT --reject-with icmp-host-prohibited")
        .ok();
    let unreached = format!("cannot connect to port 443 of {}", m.address);
    let follow_hint = |output: &str, chain: &str| {
        let (_, hint) = output.split_once(chain).unwrap_or_else(|| panic!("{chain} in {output}"));
        m.sh(hint.split('`').nth(1).unwrap()).ok();
    };
    let init = sh(laptop, &format!("skep cluster init --binary old root@{} -- --https --containers none", m.address));
    says(&init, 0, &[&unreached, "the server's own firewall probably"]);
    follow_hint(&init.stderr, "the chain INPUT of iptables closes 80/tcp 443/tcp");

    let own = "table inet own { chain in { type filter hook input priority 0; policy drop;
        ct state vmap { established : accept, invalid : drop }; iif lo accept; tcp dport { 22, 80 } accept; }; }";
    m.sh(&format!("echo '{own}' | nft -f -")).ok();
    sh(laptop, "skep https enable").ok();
    let doctor = || sh(laptop, "skep doctor").stdout;
    laptop.until_eq(true, || doctor().contains("your provider's firewall"));

    // A trusted proxy ends the call only while every site is behind it.
    sh(laptop, "skep https enable --trusted-proxy-add 192.0.2.7").ok();
    for (name, option, is_called) in [("cdn", ",tls=front", false), ("direct", "", true)] {
        let route = format!("host={name}.lan,port=80{option}");
        sh(laptop, &format!("skep service create -d --name {name} --replicas 0 --route {route} host true")).ok();
        laptop.until_eq(is_called, || doctor().contains(&unreached));
    }
    follow_hint(&doctor(), "the chain `in` of the nft table `inet own` closes 443/tcp");
    let found = doctor();
    assert!(!found.contains(&unreached) && !found.contains("the chain"), "{found}");
}
