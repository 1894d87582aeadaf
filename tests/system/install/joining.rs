//! Machines that join: their firewalls, the test of their paths, and their addresses.

use std::time::Duration;

use super::{as_machine, machine, says, serve_ssh, sh};
use crate::frame::{Host, IMAGE, Lan, REGISTRY, Runtime};
use crate::needs;

/// Gives `client` a key that logs in to each of the hosts, under any of their addresses.
pub(super) fn admit_over_ssh(client: &Host, hosts: &[&Host]) {
    client.sh("ssh-keygen -q -t ed25519 -N '' -f /run/key; install -D -m 600 /run/key /run/root/.ssh/id_ed25519").ok();
    client.write("/run/root/.ssh/config", "StrictHostKeyChecking no\nLogLevel error\n");
    for host in hosts {
        serve_ssh(host, client);
    }
}

fn routed_machine(lan: &Lan, name: &str) -> Host {
    let mut host = as_machine(lan.routed_host(name, Runtime::Crun));
    host.patience = PATIENCE;
    // Containers need a data directory that is no overlay itself.
    host.sh("mkdir -m 700 installed /var/lib/skep; mount --bind installed /var/lib/skep").ok();
    host.write("/etc/skep/registries.json", format!(r#"{{"insecure-registries": ["{REGISTRY}"]}}"#));
    host
}

/// A machine in a subnet of its own, whose ufw admits only ssh.
fn rented_machine(lan: &Lan, name: &str) -> Host {
    let host = routed_machine(lan, name);
    host.sh("sed -i '/^IPT_SYSCTL/d' /etc/default/ufw; ufw logging off; ufw allow 22/tcp; ufw --force enable").ok();
    host
}

/// As [`rented_machine`], with firewalld.
fn firewalld_machine(lan: &Lan, name: &str) -> Host {
    let host = routed_machine(lan, name);
    host.sh("mkdir /run/dbus; dbus-daemon --system --nopidfile >/dev/null 2>&1").ok();
    host.spawn("firewalld", "firewalld --nofork --nopid --log-target console");
    host.until("firewall-cmd --state");
    host
}

fn create_web(manager: &Host, replicas: usize) {
    let server = "sh -c 'echo hello >/www/index.html; exec httpd -f -p 80 -h /www'";
    let flags = format!("--network net --replicas {replicas} --replicas-max-per-node 1 --stop-signal KILL");
    sh(manager, &format!("skep network create net; skep service create -q --name web {flags} {IMAGE} {server}")).ok();
}

#[track_caller]
fn check_all_pairs(manager: &Host, replicas: usize) {
    let script = format!(
        "for a in $(seq {replicas}); do for b in $(seq {replicas}); do
            skep exec web.$a timeout 3 wget -qO- web.$b || true
        done; done"
    );
    manager.until_eq(replicas * replicas, || sh(manager, &script).stdout.matches("hello").count());
}

#[test]
#[ignore = "slow: it installs four machines"]
fn nodes_in_different_subnets_admit_each_other_and_a_later_one_until_it_leaves() {
    let Some(lan) = Lan::start() else { return };
    if !["sshd", "ufw", "firewalld", "dbus-daemon"].into_iter().all(needs::tool) {
        return;
    }
    let m1 = rented_machine(&lan, "m1");
    let m2 = firewalld_machine(&lan, "m2");
    let [m3, w] = ["m3", "w"].map(|name| rented_machine(&lan, name));
    let mut laptop = machine(&lan, "laptop");
    laptop.patience = PATIENCE;
    admit_over_ssh(&laptop, &[&m1, &m2, &m3, &w]);
    // Only plain traffic needs ports that are open to the other nodes alone.
    sh(&m1, "skep install; skep cluster update --encrypt-traffic=false").ok();
    let add = format!("skep --socket ssh://root@{} node add --role manager root@{}", m1.address, m2.address);
    says(&sh(&laptop, &add), 0, &["two managers are less available than one", "tested 2 paths"]);

    m3.write("token", sh(&m1, "skep token show --role manager").ok());
    let joined = sh(&m3, &format!("skep install --join {} --token-file token", m1.address));
    says(&joined, 0, &["tested 6 paths"]);
    assert!(!joined.stderr.contains("two managers"), "{joined:?}");
    create_web(&m1, 3);
    check_all_pairs(&m1, 3);

    // The earlier machines are not on the command line, and the new one keeps its firewall closed at first.
    sh(&laptop, &format!("skep context add prod ssh://root@{}; skep context use prod", m2.address)).ok();
    let closed = sh(&laptop, &format!("skep node add --timeout 10s root@{} -- --no-firewall", w.address));
    let remedy = format!("skep install --open-firewall {},{},{}", m1.address, m2.address, m3.address);
    says(&closed, 4, &["w is closed to m1, m2, m3 at 20000-29999/tcp and 4789/udp", &format!("on w run `{remedy}`")]);
    says(&sh(&m1, "skep doctor"), 0, &["task port 29999/tcp is closed"]);
    // A firewall that rejects sends errors, as a free port does.
    w.sh("ufw default reject incoming").ok();
    let rejected = sh(&laptop, &format!("skep node add --timeout 5s root@{}", w.address));
    says(&rejected, 4, &["w is closed to m1, m2, m3 at 20000-29999/tcp and 4789/udp"]);
    sh(&w, &remedy).ok();
    says(&sh(&laptop, &format!("skep node add root@{}", w.address)), 0, &["tested 12 paths"]);
    sh(&m1, "skep service scale web=4").ok();
    check_all_pairs(&m1, 4);

    sh(&w, "skep uninstall --purge --yes; ! ufw show added | grep skep").ok();
    let rich_rules = "firewall-cmd --list-rich-rules; firewall-cmd --permanent --list-rich-rules";
    for (earlier, rules) in [(&m1, "ufw show added"), (&m2, rich_rules), (&m3, "ufw show added")] {
        earlier.until(&format!("({rules}) >rules; grep 4789 rules; ! grep -F {} rules", w.address));
    }
    check_all_pairs(&m1, 3);
}

#[test]
#[ignore = "slow: a join is tried for half a minute"]
fn a_manager_that_has_failed_to_join_breaks_no_check_and_can_try_again() {
    let Some(lan) = Lan::start_with(&["ufw"]) else { return };
    let [m1, m2] = ["m1", "m2"].map(|name| rented_machine(&lan, name));
    sh(&m1, "skep install").ok();
    let web = format!("skep service create -q --name web --replicas 2 --stop-signal KILL {IMAGE} sleep 1000");
    sh(&m1, &web).ok();
    m2.write("token", sh(&m1, "skep token show --role manager").ok());
    let join = format!("skep install --join {} --token-file token", m1.address);
    says(&sh(&m2, &format!("{join} --no-firewall")), 1, &["lists this machine as a node that has never connected"]);
    says(&sh(&m1, "skep doctor --all"), 0, &["has never connected"]);
    says(&sh(&m2, &join), 0, &["two managers are less available than one", "tested 2 paths"]);
    says(&sh(&m1, "skep doctor"), 0, &["`skep service rebalance web`"]);
}

#[test]
#[ignore = "slow: it installs three machines"]
fn machines_with_only_ipv6_form_a_swarm_whose_containers_reach_each_other() {
    let Some(lan) = Lan::start_with(&["sshd", "ufw"]) else { return };
    let [m1, m2, w] = ["m1", "m2", "w"].map(|name| rented_machine(&lan, name));
    admit_over_ssh(&m1, &[&m2]);
    lan.outside.sh("ip address add 2001:db8::fe/64 dev lan nodad").ok();
    for (index, host) in [&m1, &m2, &w].into_iter().enumerate() {
        let number = index + 1;
        host.sh(&format!(
            "ip -4 address flush dev eth0; ip address add 2001:db8::{number}/64 dev eth0 nodad
             ip route add default via 2001:db8::fe; sed -i 's/.* registry.test/2001:db8::fe registry.test/' /etc/hosts"
        ))
        .ok();
    }
    says(&sh(&m1, "skep install"), 0, &["a manager at [2001:db8::1]:4242", "nothing outside the swarm"]);
    let added = sh(&m1, "skep node add --role manager root@2001:db8::2");
    says(&added, 0, &["tested 2 paths"]);
    w.write("token", sh(&m1, "skep token show --role worker").ok());
    says(&sh(&w, "skep install --join 2001:db8::1 --token-file token"), 0, &["w is ready", "tested 2 paths"]);
    create_web(&m1, 3);
    check_all_pairs(&m1, 3);
    says(&sh(&w, "skep doctor"), 0, &["warn  forwarding   this machine has only IPv6"]);
}

#[test]
#[ignore = "slow: it installs two machines"]
fn a_worker_behind_nat_is_told_so_when_it_joins_a_swarm_without_encryption() {
    let Some(lan) = Lan::start() else { return };
    let [m, w] = ["m", "w"].map(|name| routed_machine(&lan, name));
    let rules = format!(
        "table ip router {{
            chain postrouting {{
                type nat hook postrouting priority srcnat
                ip saddr {} masquerade
            }}
        }}\n",
        w.address
    );
    lan.outside.sh_with_input("nft -f -", rules.as_bytes()).ok();
    sh(&m, "skep install; skep cluster update --encrypt-traffic=false").ok();
    w.write("token", sh(&m, "skep token show --role worker").ok());
    let joined = sh(&w, &format!("skep install --join {} --token-file token", m.address));
    says(&joined, 0, &["w is ready", "NAT seems to hide w", "--encrypt-traffic"]);
    assert!(!joined.stderr.contains("found no fault"), "{joined:?}");
}

#[test]
fn a_new_overlay_avoids_the_routes_of_a_node_and_doctor_names_an_overlap() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    m.skep("network create early").ok();
    // A VPN may keep its routes in a table of its own.
    m.sh("ip route add 10.213.0.0/16 via 10.90.0.254; ip route add 10.214.0.0/24 via 10.90.0.254 table 52").ok();
    m.until_says("doctor", "of network early overlaps the route to 10.213.0.0/16 of node m");
    m.until_says("node inspect self", "10.214.0.0/24");
    m.skep("network create late").ok();
    says(&m.skep("network inspect late"), 0, &["10.214.1.0/24"]);
}

#[test]
fn a_deploy_fails_at_once_in_a_swarm_without_a_runtime_and_doctor_says_why() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    m.write("site/compose.yaml", format!("services:\n  web:\n    image: {IMAGE}\n    command: sleep 1000\n"));
    says(&m.sh("cd site; skep up"), 7, &["lacks a runtime for containers", "--install-packages"]);
    says(&m.skep("doctor"), 4, &["no node runs containers, so these services cannot start", "site_web"]);
}

const PATIENCE: Duration = Duration::from_secs(120);
