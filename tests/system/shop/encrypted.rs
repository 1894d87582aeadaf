//! Encrypted traffic never crosses a link in the clear, whatever happens to the rules, the tunnels or skep.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Stdio;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use regex_lite::Regex;
use rustix::thread::{Uid, set_thread_uid};

use super::faults::{assert_no_failure_after, shim_pid};
use super::pair::{Markers, PORT, Pair};
use super::{CRUN, Listen, RUNC, Shop, socket_inodes};
use crate::command::{Ended, run_within};
use crate::frame::{Containers, Host, Swarm, run_alone};
use crate::needs;

#[test]
#[ignore = "slow"]
fn one_network_stays_unreadable_through_faults_and_closed_to_the_host() {
    run_alone();
    let Some(shop) = form() else { return };
    let pair = Pair::create(&shop);
    assert_eq!(pair.mtus(), ["1370 1450"; 2]);
    let markers = Markers::start(&pair);
    check_captures(&shop, &markers, &["plain", "published"]);
    only_the_encrypted_overlay_merges_segments(shop.manager());
    a_user_of_the_host_injects_nothing(&shop, &markers);
    drop(markers);
    pair.remove();
    shop.await_clean_hosts();
}

#[test]
#[ignore = "slow"]
fn what_hinders_a_tunnel_or_a_switch_is_named_and_overcome() {
    let Some(shop) = form() else { return };
    let pair = Pair::create(&shop);
    a_small_path_mtu_and_a_closed_port_are_named(&pair);
    a_switch_that_cannot_be_saved_holds_for_the_next_shim(&shop);
    a_node_that_misses_the_switch_is_named_and_follows(&shop);
    pair.remove();
    shop.await_clean_hosts();
}

#[test]
#[ignore = "slow"]
fn all_traffic_of_a_running_shop_becomes_unreadable_and_plain_again() {
    run_alone();
    let Some(shop) = form().and_then(Shop::deploy) else { return };
    let h1 = shop.manager();
    let pair = Pair::create(&shop);
    let markers = Markers::start(&pair);
    assert_eq!(peers(h1).len(), 1, "h3 shares no encrypted traffic");

    switch_under_load(&shop, true);
    assert_eq!(pair.mtus(), ["1370 1370"; 2]);
    check_captures(&shop, &markers, &[]);
    drop(markers);
    shop.await_site();
    shop.check_updates();
    shop.check_killed_daemons();
    let ports_in_tunnel = || socket_inodes(&in_tunnel(h1, "ss -Hltne"));
    let before = ports_in_tunnel();
    shop.check_upgrade();
    assert_eq!(ports_in_tunnel(), before);

    switch_under_load(&shop, false);
    h1.until_eq(["1370 1450"; 2], || pair.mtus());
    assert_eq!(Markers::start(&pair).readable_during(|| ()), ["plain", "published"]);
    pair.remove();
    shop.remove();
}

/// Hosts that can encrypt, of which `h2` has an engine.
pub fn prepare() -> Option<Swarm> {
    ["tcpdump", "wg", "wireguard-go"]
        .into_iter()
        .all(needs::tool)
        .then(|| Swarm::prepare([CRUN, Containers::Engine, RUNC]))?
}

/// A swarm that has turned the encryption of all traffic off.
pub fn form() -> Option<Shop> {
    let shop = Shop::form(prepare()?, Listen::Manager)?;
    encrypt(&shop, false).ok();
    Some(shop)
}

pub fn encrypt(shop: &Shop, is_on: bool) -> Ended {
    shop.manager().skep(&format!("cluster update --encrypt-traffic={is_on}"))
}

/// The public keys of the host's peers.
pub fn peers(host: &Host) -> Vec<String> {
    in_tunnel(host, &format!("wg show {} peers", device(host))).lines().map(str::to_owned).collect()
}

pub fn delete_device(host: &Host) {
    in_tunnel(host, &format!("ip link delete {}", device(host)));
}

/// Waits for the tunnel's namespace, which the shim may be rebuilding.
fn namespace(host: &Host) -> String {
    host.until("cd /run/netns; ls skep-*-tunnel")
}

fn device(host: &Host) -> String {
    format!("skw{}", namespace(host).split('-').nth(1).unwrap())
}

#[track_caller]
fn in_tunnel(host: &Host, command: &str) -> String {
    host.until(&format!("nsenter --net=/run/netns/{} {command}", namespace(host)))
}

fn only_the_encrypted_overlay_merges_segments(host: &Host) {
    let read = "sh -c 'cat /sys/class/net/skv*/gro_flush_timeout' 2>/dev/null";
    let timeouts = format!("for name in $(ls /run/netns); do ip netns exec $name {read}; done | sort | xargs");
    host.until_eq("0 50000", || host.sh(&timeouts).ok());
}

fn switch_under_load(shop: &Shop, is_on: bool) {
    let loads = shop.loads(Duration::from_secs(5));
    let began = Instant::now();
    encrypt(shop, is_on).ok();
    assert_no_failure_after(loads, began + Duration::from_secs(30));
}

fn check_captures(shop: &Shop, markers: &Markers, readable: &[&str]) {
    let [h1, h2, _] = &shop.swarm.hosts;
    let check = |what: &str, action: &dyn Fn()| {
        println!("a capture with {what}");
        assert_eq!(markers.readable_during(action), readable, "with {what}");
    };
    let on_both = |action: &dyn Fn(&Host)| {
        action(h1);
        action(h2);
    };
    let kill_shim = |host: &Host| drop(host.sh(&format!("kill -KILL {}", shim_pid(host))).ok());

    check("no fault", &|| ());
    check("flushed rules", &|| {
        h1.sh("nft flush ruleset").ok();
        in_tunnel(h1, "nft flush ruleset");
        // A flush would also remove the rules of dockerd, which never restores them.
        for table in h2.sh("nft list tables | grep skep").ok().lines() {
            h2.sh(&format!("nft delete {table}")).ok();
        }
    });
    check("a removed peer", &|| drop(in_tunnel(h1, &format!("wg set {} peer {} remove", device(h1), peers(h1)[0]))));
    check("deleted devices", &|| on_both(&delete_device));
    check("deleted namespaces", &|| {
        on_both(&|host| drop(host.sh(&format!("ip netns delete {}", namespace(host))).ok()))
    });
    check("killed shims", &|| on_both(&kill_shim));
    check("no daemon, shim or device", &|| {
        on_both(&|host| {
            // The new shim must have its tunnel before it can lose it.
            host.until_eq(false, || peers(host).is_empty());
            host.kill("node", "KILL");
        });
        on_both(&kill_shim);
        on_both(&delete_device);
        std::thread::sleep(Duration::from_secs(3));
        on_both(&|host| shop.start_node(host));
    });
    check("rotated keys", &|| {
        let old = peers(h1);
        assert!(!old.is_empty());
        h1.until("skep cluster update --rotate-traffic-keys");
        h1.until_eq(vec![false; old.len()], || peers(h1).iter().map(|key| old.contains(key)).collect::<Vec<_>>());
    });
}

/// The user is on the engine's host, where the networks' bridges are visible. The control is root on the plain network.
fn a_user_of_the_host_injects_nothing(shop: &Shop, markers: &Markers) {
    let arrives = |send: &dyn Fn()| {
        markers.take();
        let rounds = (0..10).map(|_| {
            send();
            std::thread::sleep(Duration::from_millis(200));
            markers.take().concat()
        });
        let names: Vec<_> = rounds.flatten().collect();
        assert!(names.contains(&"secret"), "nothing arrives at all");
        names.contains(&"injected")
    };
    let [h1, h2, _] = &shop.swarm.hosts;
    let ways_in = |network: &str, subnet: u8, uid: u32| {
        let links = bridge_and_ports(shop, network);
        let broadcast = arrives(&|| {
            for link in &links {
                let socket = socket_of(h2, uid);
                socket2::SockRef::from(&socket).bind_device(Some(link.as_bytes())).unwrap();
                socket.set_broadcast(true).unwrap();
                // A filter may refuse it at once.
                let _ = socket.send_to(INJECTED, ("255.255.255.255", PORT));
            }
        });
        let inspected = h1.skep(&format!("--json network inspect {network}")).ok();
        let frame = vxlan_broadcast(captures(r#"vxlanid_list": "(\d+)"#, &inspected)[0].parse().unwrap(), subnet);
        let vxlan = arrives(&|| {
            for address in [Ipv4Addr::LOCALHOST, h1.address] {
                for port in [4789, 4243] {
                    socket_of(h2, uid).send_to(&frame, (address, port)).unwrap();
                }
            }
        });
        (broadcast, vxlan)
    };
    assert_eq!(ways_in("secret", 2, NOBODY), (false, false));
    assert_eq!(ways_in("plain", 1, 0), (true, true));
}

fn socket_of(host: &Host, uid: u32) -> UdpSocket {
    host.inside(|| {
        set_thread_uid(Uid::from_raw(uid)).unwrap();
        UdpSocket::bind("0.0.0.0:0").unwrap()
    })
}

/// The links of a network on `h2`.
fn bridge_and_ports(shop: &Shop, network: &str) -> Vec<String> {
    let [h1, h2, _] = &shop.swarm.hosts;
    let id = h1.skep(&format!("network ls -q --filter name={network}")).ok();
    let local = h2.docker(&format!("network ls -q --filter label=skep.network.id={id}")).ok();
    let bridge = &h2.docker(&format!("network inspect {local}")).json()[0]["Options"]["com.docker.network.bridge.name"];
    let ports = h2.sh(&format!("ip -json link show master {bridge}")).json();
    let names = ports.as_array().unwrap().iter().map(|port| &port["ifname"]).chain([bridge]);
    let links: Vec<_> = names.map(|name| name.as_str().unwrap().to_owned()).collect();
    assert!(links.len() >= 3, "not the bridge, its uplink and the container's link: {links:?}");
    links
}

/// [`INJECTED`] from 10.8.SUBNET.250 to every container of the network with that VNI.
fn vxlan_broadcast(vni: u32, subnet: u8) -> Vec<u8> {
    let udp_length = 8 + INJECTED.len() as u16;
    let vxlan = [0x0800, 0, (vni >> 8) as u16, (vni << 8) as u16];
    let ethernet = [0xffff, 0xffff, 0xffff, 0x0242, 0, 1, 0x0800];
    let mut ip = [0x4500, 20 + udp_length, 0, 0, 0x4011, 0, 0x0a08, u16::from_be_bytes([subnet, 250]), 0xffff, 0xffff];
    ip[5] = !((ip.into_iter().map(u32::from).sum::<u32>() % 0xffff) as u16);
    let headers = [&vxlan[..], &ethernet, &ip, &[PORT, PORT, udp_length, 0]].concat();
    headers.into_iter().flat_map(u16::to_be_bytes).chain(INJECTED.iter().copied()).collect()
}

fn a_small_path_mtu_and_a_closed_port_are_named(pair: &Pair) {
    let ([h1, h2, _], markers) = (&pair.shop.swarm.hosts, Markers::start(pair));
    h2.sh("nft 'table inet block { chain input { type filter hook input priority -20; }; }'").ok();
    h2.sh("nft add rule inet block input udp dport 4243 meta length gt 1300 drop").ok();
    h1.until_says("doctor", "large packets are lost in the tunnel between the nodes h1 and h2");
    h1.skep("cluster update --path-mtu 1300").ok();
    h1.until_says("doctor", "peers answer in the tunnel");
    h1.until_eq(["1170 1450"; 2], || pair.mtus());
    h1.skep("cluster update --path-mtu 1500").ok();

    h2.sh("nft add rule inet block input udp dport 4243 drop").ok();
    h1.until("skep service why far 2>&1 | grep '4243/udp of 10.90.0.[12] is open'");
    let said = encrypt(pair.shop, true).refused(3, &["node h2", "4243/udp"]);
    assert!(captures("node (h[123])", &said).len() >= 2, "{said}");
    h2.sh("nft delete table inet block").ok();
    markers.await_all();
}

/// A directory in the way of a temporary file does what a full disk does.
fn a_switch_that_cannot_be_saved_holds_for_the_next_shim(shop: &Shop) {
    let h1 = shop.manager();
    let obstacles = "data/shim/routes.new data/shim/networks.new";
    let switch = switch_around(shop, h1, || drop(h1.sh(&format!("mkdir {obstacles}")).ok()));
    for file in ["routes", "networks"] {
        h1.until_eq(["on"], || {
            let mut states = captures(r#""encryption": ?"(\w+)""#, &h1.sh(&format!("cat data/shim/{file}")).ok());
            states.dedup();
            states
        });
    }
    h1.sh(&format!("rmdir {obstacles}")).ok();
    switch.join().unwrap().ok();
    encrypt(shop, false).ok();
}

fn a_node_that_misses_the_switch_is_named_and_follows(shop: &Shop) {
    let [h1, h2, _] = &shop.swarm.hosts;
    let warning = "node h2 has not switched";
    switch_around(shop, h2, || h2.kill("node", "KILL")).join().unwrap().refused(4, &[warning]);
    h1.until_says("doctor", warning);
    shop.start_node(h2);
    h1.until("skep cluster update --encrypt-traffic");
    assert!(!h1.skep("doctor").stdout.contains(warning));
    encrypt(shop, false).ok();
}

/// Begins to encrypt all traffic, and runs `fault` when `host` has prepared and no node has switched.
fn switch_around(shop: &Shop, host: &Host, fault: impl FnOnce()) -> JoinHandle<Ended> {
    let [h1, _, h3] = &shop.swarm.hosts;
    let is_prepared = |host: &Host| {
        !captures(r"(preparing) \d", &h1.skep(&format!("--json node inspect {}", host.name)).ok()).is_empty()
    };
    // The reports of an earlier switch must not pass for those of this one.
    h1.until_eq(false, || shop.swarm.hosts.iter().any(is_prepared));
    // While h3 cannot save its routes, it holds the switch up.
    h3.until("mkdir data/shim/routes.new");
    let patience = h1.patience;
    let mut command = h1.command("exec skep cluster update --encrypt-traffic --timeout 60s");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let switch = std::thread::spawn(move || run_within(patience, command, b""));
    h1.until_eq(true, || is_prepared(host));
    fault();
    h3.sh("rmdir data/shim/routes.new").ok();
    switch
}

/// The first group of every match.
fn captures(pattern: &str, text: &str) -> Vec<String> {
    Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_owned()).collect()
}

const NOBODY: u32 = 65534;
const INJECTED: &[u8] = b"marker-injected";
