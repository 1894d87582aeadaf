//! A new swarm encrypts the traffic between its nodes, and a join takes no work from a member.

use std::time::Duration;

use crate::frame::{Host, Https, Lan, Load, WebApp};

#[test]
fn a_member_without_wireguard_keeps_serving_and_the_refusal_of_a_join_names_the_package() {
    let Some(lan) = Lan::start() else { return };
    let [m, w, sensor] = ["m", "w", "sensor"].map(|name| lan.host(name));
    remove_wireguard(&m);
    m.start_node("");
    serve(&m, "web", "-p 81:80");
    let load = Load::start(lan.outside.network(), &format!("{}:81/hosts", m.address));

    w.write("token", m.skep("token show --role worker").ok());
    let join = format!("skep run --join {} --token-file token", m.address);
    let words = ["service web", "node m cannot encrypt", "install wireguard-tools", "--encrypt-traffic=false"];
    w.sh(&format!("chmod 600 token; exec {join}")).refused(3, &words);
    assert_eq!(m.rows("node ls").len(), 1);

    // A node without tasks shares no traffic.
    sensor.join(&m, "worker", "--executor none");
    m.skep("service scale web=2").ok();
    assert_eq!(causes(&m), [""; 0]);
    load.check("two joins");

    m.skep("cluster update --encrypt-traffic=false").ok();
    w.join(&m, "worker", "");
    lan.outside.until(&format!("curl -fsS -m 2 {}:81/hosts", w.address));
    assert_eq!(causes(&m), [""; 0]);
    load.check("a join without encryption");
}

#[test]
fn a_newcomer_without_wireguard_joins_and_takes_no_part_in_the_traffic_until_it_can() {
    let Some(lan) = Lan::start() else { return };
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    remove_wireguard(&w);
    m.start_node("");
    serve(&m, "web", "-p 81:80");
    w.join(&m, "worker", "");

    m.until_says(
        "status",
        "node w cannot encrypt traffic, so it runs and forwards no published port, route or overlay",
    );
    m.until_says("service why web", "node w cannot encrypt traffic: it lacks `wg`: install wireguard-tools");
    m.skep("service scale web=3").ok();
    assert!(m.rows("service ps web").iter().all(|task| task["node"] == "m"));
    m.skep("service create -q --name plain --constraint node.hostname==w host sleep 1000").ok();

    // The exit code 7 means that the connection was refused.
    let fetch = format!("curl -fsS -m 2 {}:81/hosts", w.address);
    assert_eq!(lan.outside.sh(&fetch).code, Some(7));

    w.sh("umount /usr/bin/wg").ok();
    lan.outside.until(&fetch);
    m.until_eq([""; 0], || causes(&m));
}

#[test]
fn the_tunnel_begins_with_the_second_node_and_cuts_no_connection_of_the_first() {
    let Some(lan) = Lan::start_with(&["haproxy", "python3"]) else { return };
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    m.install_webapp();
    m.start_node("");
    m.skep("https enable").ok();
    let flags = "--route chat.internal:80 -p 81:80 --constraint node.hostname==m";
    m.skep(&format!("service create -q --name chat {flags} {}", WebApp::process())).ok();
    lan.outside.write("root.pem", m.skep("cert root").ok());
    let client = Https::new(&lan.outside, m.address, lan.outside.path().join("root.pem").to_str().unwrap());
    lan.outside.until_eq(true, || client.post("chat.internal").is_ok());
    assert!(!has_tunnel(&m));

    let mut socket = client.websocket("chat.internal");
    let mut connection = lan.outside.inside(|| std::net::TcpStream::connect((m.address, 81)).unwrap());
    let loads =
        [Load::posts(&client, "chat.internal"), Load::start(lan.outside.network(), &format!("{}:81", m.address))];
    w.join(&m, "worker", "");
    lan.outside.until(&format!("curl -fsS -m 2 {}:81", w.address));
    assert!(has_tunnel(&m) && has_tunnel(&w));
    // The proxy of the routes has moved into the tunnel's namespace.
    m.until("ps -o comm= -p $(ip netns pids $(ls /run/netns) | xargs) | grep haproxy");
    m.skep("cluster update --encrypt-traffic").ok();

    for load in &loads {
        load.check("the join");
    }
    socket.check("the join");
    connection.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    std::io::Write::write_all(&mut connection, b"GET / HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(connection).unwrap().contains(" 200 "));
}

#[test]
fn machines_that_share_no_traffic_have_no_tunnel_until_a_service_needs_one() {
    let Some(lan) = Lan::start() else { return };
    let [m, w] = ["m", "w"].map(|name| lan.host(name));
    m.start_node("");
    w.join(&m, "worker", "");
    m.skep("service create -q --name meter --mode global host sleep 1000").ok();
    assert!(!has_tunnel(&m) && !has_tunnel(&w));

    serve(&m, "web", "-p 81:80 --constraint node.hostname==w");
    lan.outside.until(&format!("curl -fsS -m 2 {}:81/hosts", m.address));
    assert!(has_tunnel(&m) && has_tunnel(&w));
}

fn remove_wireguard(host: &Host) {
    host.sh("mount --bind /dev/null /usr/bin/wg").ok();
}

fn serve(manager: &Host, name: &str, flags: &str) {
    let server = "host sh -c 'exec busybox httpd -f -p $PORT -h /etc'";
    manager.skep(&format!("service create -q --name {name} {flags} {server}")).ok();
}

/// Whether the host has a key, or the daemon's thread for the tunnel.
fn has_tunnel(host: &Host) -> bool {
    host.sh("[ -e data/shim/tunnel-key ] || grep -qx tunnel /proc/$(cat node.pid)/task/*/comm").code == Some(0)
}

/// The causes of the swarm's findings, without those about the disk of the machine that runs the test.
fn causes(manager: &Host) -> Vec<String> {
    let status: serde_json::Value = serde_json::from_str(&manager.skep("--json status").stdout).unwrap();
    let findings = status["findings"].as_array().unwrap();
    let causes = findings.iter().map(|finding| finding["cause"].as_str().unwrap().to_owned());
    causes.filter(|cause| !cause.starts_with("disk-")).collect()
}
