//! The floating address on three managers: who holds it, and how soon it answers after a fault.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::frame::{Host, Https, Lan, Load, Pebble, WebApp, binary, eventually, run_alone};

const ADDRESS: &str = "10.90.0.100";
const HOOK: &str = "/etc/skep/take-address";
const KEEPALIVED: &str = "[^ ]*keepalived --dont-fork.*";
const LIMIT: Duration = Duration::from_secs(5);

struct Entry {
    hosts: [Host; 3],
    lan: Lan,
    address: IpAddr,
}

impl Entry {
    /// The hook of each node adds its variables to the one file `taken` of the outside.
    #[track_caller]
    fn start(address: &str, flags: impl Fn(&Host) -> String) -> Option<Self> {
        let lan = Lan::start_with(&["haproxy", "keepalived"])?;
        lan.outside.sh("ip address add fd00::fe/64 dev lan nodad").ok();
        let hosts = ["h1", "h2", "h3"].map(|name| lan.host(name));
        let taken = lan.outside.path().join("taken");
        for host in &hosts {
            let note = format!("echo $SKEP_FLOATING_IP $SKEP_NODE_NAME >>{}", taken.display());
            host.write(HOOK, format!("#!/bin/sh\n[ ! -e /run/down ] || {{ echo no API >&2; exit 1; }}\n{note}\n"));
            host.sh(&format!("chmod 755 {HOOK}; ip address add fd00::{}/64 dev eth0 nodad", &host.name[1..])).ok();
        }
        // A shim executes the path again at which it has found its file.
        hosts[0].install(&binary());
        hosts[0].start_node(&flags(&hosts[0]));
        hosts[0].skep(&format!("https enable --floating-ip {address} --floating-ip-hook {HOOK}")).ok();
        let entry = Self { hosts, lan, address: address.parse().unwrap() };
        let load = entry.load();
        for host in &entry.hosts[1..] {
            host.join(&entry.hosts[0], "manager", &flags(host));
            entry.await_standby(host);
        }
        load.check("the joins");
        assert_eq!(entry.holder().name, "h1");
        Some(entry)
    }

    fn holds(&self, host: &Host) -> bool {
        host.sh("ip address").ok().contains(&format!(" {}/", self.address))
    }

    /// Waits until there is only one, and its hook was the last to run.
    #[track_caller]
    fn holder(&self) -> &Host {
        eventually("one node holds the address, and has run its hook last", || {
            let [host] = self.hosts.iter().filter(|host| self.holds(host)).collect::<Vec<_>>()[..] else { return None };
            let last = self.lan.outside.sh("tail -n 1 taken").stdout;
            (last.trim() == format!("{} {}", self.address, host.name)).then_some(host)
        })
    }

    /// Waits until the host's keepalived has run for longer than it would wait for an advert.
    #[track_caller]
    fn await_standby(&self, host: &Host) {
        host.until("[ $(ps -o etimes= -p $(cat data/shim/https/floating/vrrp.pid)) -ge 5 ]");
        assert!(!self.holds(host), "{} has taken the address", host.name);
    }

    fn url(&self) -> String {
        format!("{}/.well-known/skep/health", std::net::SocketAddr::new(self.address, 80))
    }

    fn load(&self) -> Load {
        Load::start(self.lan.outside.network(), &self.url())
    }

    /// Returns the holder, after `fault` has struck it and another node has answered in time.
    #[track_caller]
    fn moves(&self, what: &str, fault: impl FnOnce(&Host)) -> &Host {
        let former = self.holder();
        let outside = self.lan.outside.network();
        let began = Instant::now();
        fault(former);
        eventually("another node answers", || {
            let has_moved = self.hosts.iter().any(|host| host.name != former.name && self.holds(host));
            has_moved.then(|| outside.get(&self.url(), Duration::from_millis(200)).ok()).flatten()
        });
        println!("{what}: {:.1?}", began.elapsed());
        assert!(began.elapsed() < LIMIT, "{what} took {:?}", began.elapsed());
        former
    }
}

#[test]
#[ignore = "slow"]
fn a_site_answers_within_5_seconds_of_the_loss_of_its_node_also_without_daemons() {
    run_alone();
    let Some(entry) = Entry::start(ADDRESS, |_| String::new()) else { return };
    let (lan, [h1, ..]) = (&entry.lan, &entry.hosts);
    let Some(pebble) = Pebble::start(lan, Duration::from_secs(86_400)) else { return };
    pebble.point("shop.test", &[ADDRESS.parse().unwrap()]);
    for host in &entry.hosts {
        host.install_webapp();
    }
    h1.skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
    h1.skep(&format!("service create -q --name shop --mode global --route shop.test:80 {}", WebApp::process())).ok();
    for host in &entry.hosts {
        let client = Https::new(&lan.outside, host.address, &pebble.root_file());
        eventually("the node serves the site", || client.post("shop.test/").ok());
    }
    for host in &entry.hosts {
        host.kill("node", "KILL");
    }

    let mut client = Https::new(&lan.outside, entry.address, &pebble.root_file());
    client.timeout = Duration::from_millis(300);
    let began = Instant::now();
    let lost = entry.moves("a lost link", |host| lan.set_link(host, "down"));
    eventually("the site answers", || client.post("shop.test/").ok());
    println!("the site: {:.1?}", began.elapsed());
    assert!(began.elapsed() < LIMIT);

    let holder = entry.holder();
    let load = entry.load();
    lan.set_link(lost, "up");
    // These take longer than the node waits for an advert.
    let enough = load.answers() + 250;
    eventually("the holder goes on answering", || (load.answers() > enough).then_some(()));
    load.check("the return of a node");
    assert_eq!(entry.holder().name, holder.name);
}

#[test]
#[ignore = "slow"]
fn the_address_leaves_a_node_that_cannot_serve_and_is_never_left_behind() {
    run_alone();
    let Some(entry) = Entry::start(ADDRESS, |_| String::new()) else { return };
    let h1 = &entry.hosts[0];
    let drained =
        entry.moves("a drain", |it| drop(h1.skep(&format!("node update --availability drain {}", it.name)).ok()));
    assert!(entry.holder().processes(KEEPALIVED) > 0);
    drained.until_eq(0, || drained.processes(KEEPALIVED));
    h1.skep(&format!("node update --availability active {}", drained.name)).ok();
    entry.await_standby(drained);

    let kill = "cd data/shim/https/floating; kill -s KILL -- -$(cat main.pid)";
    let killed = entry.moves("a killed keepalived", |host| drop(host.sh(kill).ok()));
    entry.await_standby(killed);

    let remove = "mount --bind /dev/null $(command -v haproxy); kill -s KILL $(pgrep -f '^[^ ]*haproxy ')";
    let broken = entry.moves("a lost HAProxy", |host| drop(host.sh(remove).ok()));
    broken.sh("umount /usr/sbin/haproxy").ok();
    entry.await_standby(broken);

    // The node that was cut off may keep the address, and must then run its hook again.
    let set_master =
        |host: &Host, master| drop(entry.lan.outside.sh(&format!("ip link set {}-eth0 {master}", host.name)).ok());
    let cut_off = entry.moves("a partition", |host| set_master(host, "nomaster"));
    set_master(cut_off, "master lan");
    entry.holder();

    for host in &entry.hosts {
        let _ = host.sh("touch /run/down").ok();
    }
    let stopped = entry.holder();
    for host in &entry.hosts {
        let _ = host.until("skep https status");
    }
    stopped.kill("node", "TERM");
    stopped.skep("shim --stop").ok();
    assert!(!entry.holds(stopped) && stopped.processes(KEEPALIVED) == 0);
    let other = entry.hosts.iter().find(|host| host.name != stopped.name).unwrap();
    other.until_says("https status", "no API");
    for host in &entry.hosts {
        let _ = host.sh("rm /run/down").ok();
    }
    entry.holder();

    other.skep("https disable").ok();
    for host in &entry.hosts {
        host.until("[ ! -e data/shim/https/floating ]");
        assert!(!entry.holds(host) && host.processes(KEEPALIVED) == 0);
    }
}

#[test]
#[ignore = "slow"]
fn the_address_stays_through_an_upgrade_and_is_not_the_nodes_own() {
    let Some(entry) = Entry::start(ADDRESS, |_| String::new()) else { return };
    let h1 = &entry.hosts[0];
    let load = entry.load();
    let keepalived = || h1.sh("cat data/shim/https/floating/vrrp.pid").ok();
    let before = keepalived();
    h1.install(&binary());
    h1.kill("node", "TERM");
    h1.start_node("");
    h1.until("[ /proc/$(cat data/shim/lock)/exe -ef bin/skep ]");
    h1.until("skep https status");
    load.check("an upgrade");
    h1.sh("kill -s KILL $(cat data/shim/lock)").ok();
    h1.until("[ /proc/$(cat data/shim/lock)/exe -ef bin/skep ] && skep https status");
    load.check("a crash of the shim");
    assert_eq!((entry.holder().name.as_str(), keepalived()), ("h1", before));

    let node = h1.skep("--json node inspect h1").ok();
    assert!(node.contains("10.90.0.1/24") && !node.contains(ADDRESS), "{node}");
    assert!(h1.sh("ip route get 10.90.0.2; ip route get 192.0.2.1").ok().matches("src 10.90.0.1 ").count() == 2);

    // A node whose address changes does not take the floating one for its successor.
    h1.kill("node", "TERM");
    h1.sh("ip address add 10.90.0.11/32 dev eth0; ip address delete 10.90.0.1/24 dev eth0").ok();
    h1.sh("ip route add 10.90.0.0/24 dev eth0 src 10.90.0.11").ok();
    h1.start_node("");
    h1.until_says("members", "10.90.0.11:4242");
}

#[test]
#[ignore = "slow"]
fn an_ipv6_address_floats_between_nodes_that_listen_on_one_ipv4_address() {
    run_alone();
    let Some(entry) = Entry::start("fd00::100", |host| format!("--listen {}", host.address)) else { return };
    let node = entry.hosts[0].skep("--json node inspect h1").ok();
    assert!(node.contains("fd00::1/64") && !node.contains("fd00::100"), "{node}");
    let kill = "cd data/shim/https/floating; kill -s KILL -- -$(cat main.pid)";
    entry.moves("a killed keepalived", |host| drop(host.sh(kill).ok()));
    entry.holder();
}
