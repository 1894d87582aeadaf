//! Names and the gateway network of containers on an overlay, with a real Docker engine.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, RCODE, ResourceRecord, TYPE};

use super::engine::{self, Host, IMAGE};
use super::needs;
use super::overlays::Hosts;
use super::swarm::{Swarm, eventually};

/// The only name that the engine's server knows, and its address.
const OUTSIDE: (&str, Ipv4Addr) = ("db.corp.test", Ipv4Addr::new(192, 0, 2, 99));

fn start() -> Hosts {
    let host = Host::without_engine();
    host.start_engine_with("--dns 127.0.0.53 --dns-search corp.test --dns-opt attempts:3 --mtu 1400");
    host.import(IMAGE, &[]);
    host.sh("ip link add eth0 up type veth peer name loose; ip address add 192.0.2.1/24 dev eth0").ok();
    let socket = host.inside(|| UdpSocket::bind("127.0.0.53:53").unwrap());
    std::thread::spawn(move || serve_outside(&socket));
    let mut swarm = Swarm::empty();
    swarm.join(|manager| {
        host.configure(manager);
        manager.addr = "192.0.2.1:4242".to_owned();
    });
    Hosts { swarm, hosts: vec![host] }
}

/// Ends when nobody has asked for minutes.
fn serve_outside(socket: &UdpSocket) {
    socket.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
    let mut buffer = [0; 512];
    loop {
        let (count, client) = match socket.recv_from(&mut buffer) {
            Ok(received) => received,
            // The end of a child process can interrupt a call that has a timeout.
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(_) => return,
        };
        let query = Packet::parse(&buffer[..count]).unwrap();
        let question = query.questions[0].clone();
        let mut reply = Packet::new_reply(query.id());
        reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
        if question.qname.to_string() != OUTSIDE.0 {
            *reply.rcode_mut() = RCODE::NameError;
        } else if question.qtype == TYPE::A.into() {
            reply.answers.push(ResourceRecord::new(question.qname.clone(), CLASS::IN, 5, RData::A(OUTSIDE.1.into())));
        }
        reply.questions.push(question);
        socket.send_to(&reply.build_bytes_vec().unwrap(), client).unwrap();
    }
}

/// A command that prints the addresses of a name. `server` may be empty.
fn look_up(name: &str, server: &str) -> String {
    format!("nslookup -type=a {name} {server} | sed -n \"/^Name:/,\\$s/^Address: //p\"")
}

#[test]
fn a_container_has_the_names_ports_and_mtu_that_it_would_have_in_swarm() {
    if !engine::is_possible() || !needs::tool("nft") {
        return;
    }
    let mut all = start();
    // The engine's first choice for the gateway network.
    all.run("network create --subnet 172.18.0.0/24 front").ok();
    all.run("network create other").ok();
    let create = |all: &Hosts, flags: &str, script: &str| {
        all.run(&format!("service create --init --stop-grace-period 0s {flags} {IMAGE} sh -c '{script}'")).ok();
    };
    let sh = |all: &Hosts, service: &str, script: &str| {
        all.hosts[0].docker(&format!("exec {} sh -c '{script}'", all.container(service))).ok()
    };
    let ports = "-p 8080:80 -p mode=host,published=8081,target=80 --host node:host-gateway";
    let serve = "echo api >/www/index.html; exec httpd -f -h /www -p $(hostname -i):80";
    create(&all, &format!("--name api --hostname api --network front {ports}"), serve);
    let at_once = format!("{} >/tmp/new; mv /tmp/new /tmp/first; sleep 1000", look_up("api.", "127.0.0.11"));
    create(&all, "--name proxy --network front", &at_once);
    create(&all, "--name stranger --hostname stranger --network other", "sleep 1000");

    let virtual_ip = sh(&all, "proxy", &look_up("api.", ""));
    assert!(virtual_ip.starts_with("172.18.0."), "{virtual_ip}");
    assert_eq!(sh(&all, "proxy", "until cat /tmp/first 2>/dev/null; do sleep 0.1; done"), virtual_ip);
    eventually("the host name on another overlay is unknown", || {
        sh(&all, "proxy", &look_up("stranger.", "127.0.0.11")).is_empty().then_some(())
    });
    let own = sh(&all, "proxy", "hostname -i");
    eventually("the short id resolves", || {
        (sh(&all, "api", &look_up(&format!("{}.", all.container("proxy")), "")) == own).then_some(())
    });

    let resolver = sh(&all, "proxy", "tail -n +2 /etc/resolv.conf");
    assert_eq!(resolver, "search corp.test\noptions attempts:3 ndots:0");
    assert_eq!(sh(&all, "api", "grep -w node /etc/hosts"), "172.17.0.1\tnode");
    assert_eq!(sh(&all, "proxy", "cat /sys/class/net/gw0/mtu"), "1400");
    for port in [8080, 8081] {
        let fetch = format!("timeout 2 busybox wget -qO- 192.0.2.1:{port} || true");
        eventually("the port reaches the host name's address", || {
            (all.hosts[0].sh(&fetch).ok() == "api").then_some(())
        });
    }

    // A new daemon finds the containers and the engine's settings again, and a link that has become smaller.
    all.hosts[0].sh("ip link set eth0 mtu 1300").ok();
    all.swarm.managers[0].kill();
    all.swarm.managers[0].start();
    eventually("TCP segments fit the link", || {
        all.hosts[0].sh("nft list ruleset").ok().contains("set 1260").then_some(())
    });
    assert_eq!(sh(&all, "proxy", &look_up("stranger.", "127.0.0.11")), "");
    for server in ["", "127.0.0.11"] {
        assert_eq!(sh(&all, "proxy", &look_up(OUTSIDE.0, server)), OUTSIDE.1.to_string());
    }
    assert_eq!(all.hosts[0].docker("ps -aq -f name=settings").ok(), "");
}

#[test]
fn prune_connect_and_volumes_from_cost_no_container_its_network_or_its_names() {
    if !engine::is_possible() || !needs::tool("nft") {
        return;
    }
    let all = start();
    let host = &all.hosts[0];
    let socket = all.swarm.managers[0].dir.join("docker.sock");
    let docker = |line: &str| host.sh(&format!("docker -H unix://{} {line}", socket.display())).ok();
    all.run("network create --attachable --label kept front").ok();
    docker(&format!("run -d --name tool --stop-timeout 0 --network front {IMAGE} sleep 1000"));
    docker("stop tool");
    assert_eq!(docker("network prune -f --filter 'label!=kept'"), "");
    host.docker("start tool").ok();

    all.create("db", "--network front --mount dst=/data");
    let db = all.container("db");
    assert!(docker(&format!("network connect front {db} 2>&1 || true")).contains("already attached"));
    assert!(docker(&format!("network disconnect front {db} 2>&1 || true")).contains("from its service"));

    docker(&format!("exec {db} touch /data/rows"));
    let backup = "rm /data/rows 2>/dev/null; ls /data; cat /etc/resolv.conf";
    let said = docker(&format!("run --rm --volumes-from {db}:ro {IMAGE} sh -c '{backup}'"));
    assert_eq!(said, format!("rows\n{}", docker(&format!("run --rm {IMAGE} cat /etc/resolv.conf"))));
}
