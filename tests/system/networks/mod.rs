//! The networks of built-in containers beside firewalls and network managers, and what `skep doctor` finds with packets.

mod encryption;

use std::net::UdpSocket;

use crate::frame::{Host, IMAGE, Lan, eventually};

const BUILTIN: &str = "--containers builtin";
const SERVER: &str = "httpd -f -p 80 -h /etc";
/// The registry is a server outside the swarm.
const GETS_OUT: &str = "skep exec web.1 timeout 2 wget -qO- 10.90.0.254:5000/v2/";
const DROP_FORWARDED: &str =
    "nft 'add table inet own; add chain inet own through { type filter hook forward priority 0; policy drop; }'";

#[track_caller]
fn create(host: &Host, name: &str, flags: &str, command: &str) {
    host.skep(&format!("service create -q --stop-grace-period 0s --name {name} {flags} {IMAGE} {command}")).ok();
}

/// The lines of one check.
fn doctor(host: &Host, check: &str) -> String {
    host.sh(&format!("skep doctor | grep -E '^[a-zA-Z]+ +{check} ' || true")).ok()
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no `{part}` in: {text}");
}

#[test]
fn a_container_keeps_its_way_out_when_others_change_the_hosts_links_and_rules() {
    let Some(lan) = Lan::start_with(&["iptables"]) else { return };
    let m = lan.host("m");
    m.start_node(BUILTIN);
    create(&m, "web", "-p mode=host,published=81,target=80", SERVER);
    let link = m.sh("ls /proc/sys/net/ipv4/conf | grep ^skg").ok().trim().to_owned();
    for damage in [
        format!("ip address flush dev {link}"),
        format!("ip link set {link} down; echo 0 >/proc/sys/net/ipv4/conf/{link}/route_localnet"),
        "nft flush ruleset".to_owned(),
        "iptables -P FORWARD DROP".to_owned(),
        "iptables -F FORWARD".to_owned(),
    ] {
        m.sh(&damage).ok();
        m.until(&format!("{GETS_OUT}; curl -fsS -m 1 127.0.0.1:81/hostname"));
        lan.outside.until("curl -fsS -m 1 10.90.0.1:81/hostname");
    }
    // The repair comes to rest, although its own changes are announced too.
    m.until("[ -z \"$(timeout 2 stdbuf -oL nft monitor)\" ]");
    m.skep("service rm web").ok();
    m.until("! { nft list ruleset; iptables -S; } | grep skg");
}

#[test]
fn doctor_names_a_chain_that_drops_and_its_rules_open_it() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node(BUILTIN);
    m.sh(DROP_FORWARDED).ok();
    assert_has(&doctor(&m, "forwarding"), "the chain `through` of the nft table `inet own` will drop");

    create(&m, "web", "-p mode=host,published=81,target=80", SERVER);
    let found = doctor(&m, "forwarding");
    assert!(found.starts_with("FAIL") && found.contains("`inet own` drops forwarded packets"), "{found}");
    for rule in found.split('`').filter(|part| part.ends_with(" accept")) {
        m.sh(&format!("nft 'insert rule inet own through {rule}'")).ok();
    }
    assert_has(&doctor(&m, "forwarding"), "this host forwards a packet");
    m.sh(GETS_OUT).ok();
    lan.outside.until("curl -fsS -m 1 10.90.0.1:81/hostname");
    assert_eq!(m.sh("ip -brief link | grep -c ^sk; ip netns | wc -l").ok(), "1\n1", "doctor leaves nothing behind");
}

#[test]
fn doctor_tells_a_blocked_forward_chain_from_closed_ports_and_a_low_mtu() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    m.start_node(BUILTIN);
    w.join(&m, "worker", BUILTIN);
    m.skep("cluster update --encrypt-traffic=false").ok();
    m.skep("network create net").ok();
    create(&m, "web", "--network net --constraint node.hostname==w -p 81:80", SERVER);
    create(&m, "client", "--network net --constraint node.hostname==m", "sleep 1000");
    m.until("skep doctor | grep '^ok  *paths .*1 to full-sized packets, 1 at 4789/udp, 1 at a task'");
    w.until("skep doctor | grep \"^ok  *paths .*1 at a manager's port, 1 at 4789/udp\"");
    assert_has(&doctor(&w, "forwarding"), "reaches node 10.90.0.1");

    w.sh(DROP_FORWARDED).ok();
    assert_has(&doctor(&m, "paths"), "the task ports of node 10.90.0.2 are open, but it does not forward");
    assert_has(&doctor(&w, "forwarding"), "`inet own` drops forwarded packets");

    let input = "add chain inet own input { type filter hook input priority 0; }; add rule inet own input";
    w.sh(&format!("nft '{input} th dport {{ 4789, 20000-29999 }} drop'")).ok();
    let found = doctor(&m, "paths");
    assert!(found.contains("4789/udp is closed") && found.contains("its task port"), "{found}");

    w.sh("nft delete table inet own").ok();
    lan.outside.sh("ip link set w-eth0 mtu 1400").ok();
    assert_has(&doctor(&m, "paths"), "packets of 1450 bytes to node 10.90.0.2 are lost on the network net");
}

#[test]
fn an_overlay_on_links_with_the_mtu_1280_has_the_shape_that_images_expect() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    for host in [&m, &w] {
        host.sh("ip link set eth0 mtu 1280").ok();
    }
    m.start_node(BUILTIN);
    w.join(&m, "worker", BUILTIN);
    m.skep("network create net").ok();
    let first = r#"$(ip -o -4 address | grep -vw lo | head -n 1 | tr -s " /" " " | cut -d " " -f 4)"#;
    create(
        &m,
        "web",
        "--network net --constraint node.hostname==w",
        &format!("sh -c 'httpd -f -h /bin -p {first}:80'"),
    );
    create(&m, "client", "--network net --cap-add NET_ADMIN --constraint node.hostname==m", "sleep 1000");
    m.until("skep exec client.1 timeout 5 wget -qO /dev/null web/busybox");
    let add_route = r#"ip route add 192.0.2.0/24 via $(ip route | grep ^default | cut -d " " -f 3)"#;
    m.skep(&format!("exec client.1 sh -c '{add_route}'")).ok();

    // A network manager must not put the host on the overlay.
    m.sh("ip link set $(ip -brief link | grep -o '^skp[0-9a-f]*') up").ok();
    m.until("! ip -brief link show up | grep ^skp");
}

#[test]
fn a_udp_client_that_is_older_than_the_port_is_seen_with_its_own_address() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node(BUILTIN);
    // Its rules make the kernel track the flow.
    create(&m, "first", "", "sleep 1000");
    let client = lan.outside.inside(|| UdpSocket::bind("10.90.0.254:0").unwrap());
    client.send_to(b"early", "10.90.0.1:5353").unwrap();
    create(&m, "web", "-p mode=host,published=5353,target=53,protocol=udp", "sleep 1000");

    let namespace = m.sh("ip netns | grep -o \"skep.*$(skep service ps -q web)[0-9a-z]*\"").ok();
    let path = std::path::PathBuf::from(format!("/proc/{}/root/run/netns/{}", m.pid(), namespace.trim()));
    let server = m.inside(|| {
        let file = std::fs::File::open(path).unwrap();
        rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&file), None).unwrap();
        UdpSocket::bind("0.0.0.0:53").unwrap()
    });
    server.set_nonblocking(true).unwrap();
    let (_, source) = eventually("a datagram arrives", || {
        client.send_to(b"late", "10.90.0.1:5353").unwrap();
        server.recv_from(&mut [0; 8]).ok()
    });
    assert_eq!(source, client.local_addr().unwrap());
}

#[test]
fn running_containers_follow_the_nodes_address_and_its_dns_servers() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node(&format!("{BUILTIN} --listen 10.90.0.1:4242"));
    create(&m, "web", "-p 81:80", SERVER);
    create(&m, "shared", "--network host", "sleep 1000");
    let tasks = m.skep("service ps -q web").ok();

    m.write("/etc/resolv.conf", "nameserver 10.90.0.77\n");
    m.until("for task in web.1 shared.1; do skep exec $task grep -q 10.90.0.77 /etc/resolv.conf; done");
    m.write("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    m.kill("node", "TERM");
    m.sh("ip address flush dev eth0; ip address add 10.90.0.11/24 dev eth0").ok();
    m.start_node(&format!("{BUILTIN} --listen 10.90.0.11:4242 --advertise 10.90.0.11:4242"));
    lan.outside.until("curl -fsS -m 1 10.90.0.11:81/resolv.conf | grep 127.0.0.11");
    m.until("skep exec shared.1 grep -q 127.0.0.53 /etc/resolv.conf");
    assert_eq!(m.skep("service ps -q web").ok(), tasks);

    let stub = m.inside(|| UdpSocket::bind("127.0.0.53:53").unwrap());
    stub.set_nonblocking(true).unwrap();
    m.skep("exec web.1 sh -c 'timeout 1 nslookup name.test; true'").ok();
    eventually("the query reaches the host's server", || stub.recv(&mut [0; 512]).ok());
}

#[test]
fn port_53_beside_a_stub_resolver_names_the_holder_and_a_flag_that_works() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    let _stub = m.inside(|| UdpSocket::bind("127.0.0.53:53").unwrap());
    m.start_node(BUILTIN);
    let created = m.skep(&format!("service create -q --name dns -p 53:53/udp {IMAGE} sleep 1000"));
    created.refused(7, &["no node can serve its port 53/udp"]);
    m.until("skep service why dns | grep 'systemd-resolved listens on 127.0.0.53.*--publish-addr ADDRESS'");
    m.kill("node", "TERM");
    m.start_node(&format!("{BUILTIN} --publish-addr 10.90.0.1"));
    m.until("ss -lun | grep 10.90.0.1:53");
}
