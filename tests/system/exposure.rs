//! Who reaches the ports of containers: past the host's firewall, and past a route.

use std::net::UdpSocket;
use std::time::Duration;

use crate::frame::{Host, IMAGE, Lan, Network, Runtime};
use crate::needs;

/// `db` answers with the address of its client.
const SHOP: &str = r#"
name: shop
services:
  db:
    image: IMAGE
    command:
      - sh
      - -c
      - |
        mkdir -p /data/cgi-bin
        printf '#!/bin/sh\necho; echo $$REMOTE_ADDR\n' >/data/cgi-bin/client
        chmod +x /data/cgi-bin/client
        exec httpd -f -p 0.0.0.0:80 -h /data
    stop_signal: SIGKILL
    ports: ["5432:80", "5353:53/udp", "127.0.0.1:5433:80", {target: 80, published: 5434, mode: host}]
    volumes: ["data:/data"]
  open:
    image: IMAGE
    command: sh -c 'echo hi >/www/index.html; exec httpd -f -h /www'
    stop_signal: SIGKILL
    ports: [{target: 80, published: 5435, mode: host}]
    deploy: {labels: {skep.firewall: none}}
volumes: {data: {}}
"#;

struct Firewall {
    name: &'static str,
    start: fn(&Host),
    /// These are commands, with `PORT` for a port and its protocol.
    allow: &'static str,
    close: &'static str,
    reload: &'static str,
}

const UFW: Firewall = Firewall {
    name: "ufw",
    start: |host| {
        host.sh("sed -i '/^IPT_SYSCTL/d' /etc/default/ufw; ufw logging off; ufw --force enable").ok();
    },
    allow: "ufw allow PORT",
    close: "ufw delete allow PORT",
    reload: "ufw reload",
};

const FIREWALLD: Firewall = Firewall {
    name: "firewalld",
    start: |host| {
        host.sh("mkdir /run/dbus; dbus-daemon --system --nopidfile >/dev/null 2>&1").ok();
        host.spawn("firewalld", "firewalld --nofork --nopid --log-target console");
        host.until("firewall-cmd --state");
    },
    allow: "firewall-cmd --zone=public --add-port=PORT",
    close: "firewall-cmd --zone=public --remove-port=PORT",
    reload: "firewall-cmd --reload",
};

#[test]
#[ignore = "slow: waits for connections that must fail"]
fn ufw_applies_to_the_port_of_a_builtin_container() {
    check_firewall(&UFW, false);
}

#[test]
#[ignore = "slow: starts firewalld"]
fn firewalld_applies_to_the_port_of_a_builtin_container() {
    check_firewall(&FIREWALLD, false);
}

#[test]
#[ignore = "slow: starts an engine"]
fn ufw_applies_to_the_port_of_an_engines_container() {
    check_firewall(&UFW, true);
}

#[test]
#[ignore = "slow: starts firewalld and an engine"]
fn firewalld_applies_to_the_port_of_an_engines_container() {
    check_firewall(&FIREWALLD, true);
}

fn check_firewall(firewall: &Firewall, has_engine: bool) {
    if !needs::tool(firewall.name) || !needs::tool("dbus-daemon") || has_engine && !needs::tool("dockerd") {
        return;
    }
    let Some(lan) = Lan::start() else { return };
    let mut m = lan.host_with("m", Runtime::Runc);
    // Each call of `firewall-cmd` takes seconds on a busy machine.
    m.patience = Duration::from_secs(180);
    m.sh("sysctl -qw net.ipv4.conf.all.rp_filter=1; ip address add 2001:db8::1/64 dev eth0 nodad").ok();
    lan.outside.sh("ip address add 2001:db8::fe/64 dev lan nodad").ok();
    (firewall.start)(&m);
    if has_engine {
        m.start_engine();
    }
    m.start_node(m.container_flags());
    m.write("shop/compose.yaml", SHOP.replace("IMAGE", IMAGE));
    let run = |command: &str, port: &str| m.sh(&command.replace("PORT", port)).ok();
    let request = |address: &str| format!("curl -gfsS -m 1 http://{address}/cgi-bin/client");
    let is_closed = |address: &str| lan.outside.sh(&request(address)).code != Some(0);
    let database = format!("{}:5432", m.address);

    let said = m.sh("cd shop; skep up 2>&1").ok();
    for words in [
        &firewall.allow.replace("PORT", "5432/tcp"),
        &firewall.allow.replace("PORT", "5434/tcp"),
        "does not apply to 5435/tcp of shop_open",
        "port 5433 at 127.0.0.1 on node m",
    ] {
        assert!(said.contains(words), "no `{words}` in:\n{said}");
    }
    m.until_says("doctor", "does not apply to 5435/tcp of shop_open");
    m.until(&request("127.0.0.1:5432"));
    lan.outside.until(&format!("curl -fsS -m 1 {}:5435", m.address));
    assert!(is_closed(&format!("{}:5434", m.address)));
    assert!(is_closed(&database) && is_closed("[2001:db8::1]:5432") && is_closed(&format!("{}:5433", m.address)));

    // The other commands name the port too, and a further port is closed although the edited spec has a list.
    let server = format!("--stop-signal KILL {IMAGE} sh -c 'echo hi >/www/index.html; exec httpd -f -h /www'");
    for (port, command) in [
        (81, format!("create --name web -p mode=host,published=81,target=80 {server}")),
        (82, "update --publish-add mode=host,published=82,target=80 web".to_owned()),
    ] {
        let said = m.skep(&format!("service {command} 2>&1")).ok();
        assert!(said.contains(&firewall.allow.replace("PORT", &format!("{port}/tcp"))), "{said}");
        let request = format!("curl -fsS -m 1 {}:{port}", m.address);
        m.until(&request);
        assert_ne!(lan.outside.sh(&request).code, Some(0));
    }
    m.skep("service rm web").ok();

    // A neighbour may use the node as its router.
    let own = m.skep("exec shop_db ip -4 -o address show gw0").ok();
    let own = own.split([' ', '/']).find(|word| word.contains('.')).unwrap();
    lan.outside.sh(&format!("ip route add {own} via {}", m.address)).ok();
    assert!(is_closed(own));

    let pid = m.sh("pgrep -of '^httpd -f -p 0.0.0.0:80'").ok().parse().unwrap();
    let server = Network::of(&m, pid).run(|| UdpSocket::bind("0.0.0.0:53").unwrap());
    server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let client = lan.outside.inside(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    client.connect((m.address, 5353)).unwrap();
    client.send(b"early").unwrap();
    run(firewall.allow, "5353/udp");
    // firewalld has rejected the first datagram.
    client.take_error().unwrap();
    client.send(b"later").unwrap();
    let mut datagram = [0; 5];
    let (_, sender) = server.recv_from(&mut datagram).unwrap();
    assert_eq!((&datagram, sender), (b"later", client.local_addr().unwrap()));
    server.send_to(b"reply", sender).unwrap();
    assert_eq!(client.recv(&mut datagram).unwrap(), 5);

    run(firewall.allow, "5432/tcp");
    assert_eq!(lan.outside.sh(&request(&database)).ok(), lan.outside.address.to_string());
    lan.outside.sh(&request("[2001:db8::1]:5432")).ok();
    m.skep(&format!("exec shop_db timeout 5 wget -qO- http://{database}/cgi-bin/client")).ok();
    run(firewall.close, "5432/tcp");
    assert!(is_closed(&database));

    if has_engine {
        m.sh("iptables -N DOCKER-USER || true; iptables -I DOCKER-USER -i eth0 -p sctp -j DROP").ok();
        m.until_says("doctor", "-i eth0 -p sctp -j DROP` does not apply");
    }

    // The rules outlast a reload, and the shim restores them without its daemon.
    m.kill("node", "KILL");
    run(firewall.reload, "");
    m.sh("nft delete $(nft list tables | grep 'ip skep.*-host')").ok();
    m.until("nft list tables | grep 'ip skep.*-host'");
    assert!(is_closed(&database));
    m.start_node(m.container_flags());
    m.skep("stack rm shop").ok();
    m.until("! nft list tables | grep -e -host");

    // Without its rules the port would be open.
    m.sh("mount --bind /bin/false $(command -v nft)").ok();
    let flags = "-p published=81,target=80,mode=host";
    m.skep(&format!("service create -d --name open {flags} {IMAGE} httpd -f")).ok();
    m.until_says("service why open", "cannot put its ports behind the node's firewall");
}

#[test]
#[ignore = "slow: starts an engine"]
fn no_container_of_any_node_reaches_the_port_of_a_route_or_the_status_page() {
    let Some(lan) = Lan::start_with(&["dockerd"]) else { return };
    let hosts = ["m", "w"].map(|name| lan.host_with(name, Runtime::Runc));
    let [m, w] = &hosts;
    w.start_engine();
    m.start_node(&format!("--containers builtin --http {}:4280 --ui", m.address));
    w.join(m, "worker", w.container_flags());
    m.skep("network create apart").ok();
    let server = format!("--mode global --stop-signal KILL {IMAGE} sh -c 'echo hi >/index.html; exec httpd -f -h /'");
    m.skep(&format!("service create -q --name routed --network apart --route a.test:80 {server}")).ok();
    m.skep(&format!("service create -q --name published --network apart -p 8080:80 {server}")).ok();
    m.skep("network create other").ok();
    let mut clients = Vec::new();
    for host in &hosts {
        for (kind, flags) in [("plain", ""), ("overlay", "--network other")] {
            let name = format!("{}-{kind}", host.name);
            let place = format!("--constraint node.hostname=={} --stop-signal KILL", host.name);
            m.skep(&format!("service create -q --name {name} {place} {flags} {IMAGE} sleep 1000")).ok();
            clients.push(name);
        }
    }
    let task_url = |service: &str, host: &Host| {
        let tasks = m.rows(&format!("service ps {service}"));
        let ports = tasks.iter().find(|task| task["node"] == host.name).unwrap()["ports"].as_str().unwrap();
        format!("http://{}:{}/", host.address, ports.split(|it: char| !it.is_ascii_digit()).next().unwrap())
    };
    let reaches = |client: &str, url: &str| m.skep(&format!("exec {client} timeout 2 wget -qO- {url}")).code == Some(0);

    for host in &hosts {
        let routed = task_url("routed", host);
        for node in &hosts {
            node.until(&format!("curl -fsS -m 2 {routed}"));
        }
        for client in &clients {
            assert!(reaches(client, &task_url("published", host)), "{client} lacks a way to {}", host.name);
            assert!(!reaches(client, &routed), "{client} reaches {routed}");
        }
    }
    w.docker("network create local").ok();
    let from_local = |url: String| w.docker(&format!("run --rm --network local {IMAGE} timeout 2 wget -qO- {url}"));
    from_local(task_url("published", m)).ok();
    for host in &hosts {
        assert_eq!(from_local(task_url("routed", host)).stdout, "");
    }
    let page = format!("http://{}:4280/ui/swarm.json", m.address);
    lan.outside.sh(&format!("curl -fsS {page}")).ok();
    m.sh(&format!("curl -fsS {page}")).ok();
    for client in &clients {
        assert!(!reaches(client, &page) && reaches(client, &format!("http://{}:4280/metrics", m.address)), "{client}");
    }
    m.skep("service rm routed").ok();
    for host in &hosts {
        host.until("! nft list tables | grep -e -routes");
    }
}

#[test]
fn a_deploy_that_the_client_refuses_is_in_the_audit_log_and_the_events() {
    let Some(lan) = Lan::start() else { return };
    let m = lan.host("m");
    m.start_node("--containers none");
    let key = m.skep("user add ci --role deployer --stack shop").ok();
    let up = |stack: &str| {
        let file = format!("name: {stack}\nservices: {{web: {{image: '{IMAGE}', cap_add: [NET_ADMIN]}}}}");
        m.write("shop/compose.yaml", file);
        m.sh(&format!("cd shop; env -u SKEP_DATA_DIR SKEP_CONTEXT={key} skep up"))
    };
    up("shop").refused_with_hint(3, &["may not add the capability"]);
    up("bank").refused_with_hint(3, &["may not change stack bank"]);
    for change in [r#"changes stack "shop" at "cap_add""#, r#"changes stack "bank""#] {
        m.until(&format!("grep -F 'audit: user ci (deployer) {change}: PermissionDenied' node.log"));
        m.until_says("events --kind access", change);
    }
    m.until_says("events --stack shop", r#"finishes deploying stack "shop" [refused]"#);
}
