//! While a node's daemon is down, its shim follows the tasks of the other nodes.

use std::time::Duration;

use crate::frame::{Containers, Host, IMAGE, Network, Runtime, Swarm};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_node_with_built_in_containers_and_no_daemon_follows_updates_and_admits_a_newcomer() {
    check(Containers::Builtin(Runtime::Crun));
}

#[test]
#[ignore = "slow"]
fn a_node_with_an_engine_and_no_daemon_follows_updates_and_admits_a_newcomer() {
    check(Containers::Engine);
}

/// `h2` runs the service `client` and loses its daemon. The service `web` then moves from `h1` to `h3`, which had no container.
fn check(containers: Containers) {
    let kinds = [Containers::Builtin(Runtime::Crun), containers, Containers::Builtin(Runtime::Crun)];
    let has_wireguard = ["wg", "wireguard-go"].into_iter().all(needs::tool);
    let Some(swarm) = has_wireguard.then(|| Swarm::prepare(kinds)).flatten() else { return };
    swarm.form("worker");
    let [h1, h2, h3] = &swarm.hosts;
    let outside = swarm.lan.outside.network();
    h1.skep("network create plain").ok();
    h1.skep("network create --opt encrypted secret").ok();
    for (name, port, node) in [("web", 8080, "h1"), ("client", 8081, "h2")] {
        let networks = format!("--network name=plain,alias={name}-plain --network name=secret,alias={name}-secret");
        let flags = format!("--update-monitor 0s --stop-signal KILL -p {port}:80 --constraint node.hostname=={node}");
        h1.skep(&format!("service create -q --name {name} {networks} {flags} {IMAGE} httpd -f -h /etc")).ok();
    }
    let client = swarm.container("client");
    let client_name = client.sh("hostname").ok();
    let from_client = client.network();
    let lookup = format!("nsenter --net --target {} busybox nslookup -type=a", client.pid());
    let virtual_addresses = ["web-plain", "web-secret"].map(|name| client.addresses(name).remove(0));
    let client_addresses = ["tasks.client-plain", "tasks.client-secret"].map(|name| client.addresses(name).remove(0));
    let web = || h3.containers("").remove(0);
    let check_web = || {
        let name = web().sh("hostname").ok();
        for address in &virtual_addresses {
            await_answer(h2, &from_client, &format!("{address}:80"), &name);
        }
        let address = h2.sh(&format!("{lookup} tasks.web-plain 127.0.0.11 | sed -n 's/^Address: //p'")).ok();
        await_answer(h2, &from_client, &format!("{address}:80"), &name);
        await_answer(h2, &outside, &format!("{}:8080", h2.address), &name);
    };
    let is_following = || h2.sh("grep -x routing /proc/$(cat data/shim/lock)/task/*/comm").code == Some(0);
    assert!(!is_following());

    h2.kill("node", "KILL");
    h1.skep("service update -q --constraint-rm node.hostname==h1 --constraint-add node.hostname==h3 web").ok();
    check_web();
    for address in &client_addresses {
        await_answer(h3, &web().network(), &format!("{address}:80"), &client_name);
    }

    // The task of `client` keeps its traffic, also from the other nodes.
    h1.until_eq("down", || h1.skep("--json node inspect h2").json()["status"]["state"].clone());
    h1.skep("service update -q --force web").ok();
    check_web();
    h1.until_says("status", "the daemon of h2 is down, and its machine runs");
    for host in [h1, h2] {
        await_answer(host, &outside, &format!("{}:8081", host.address), &client_name);
    }
    h1.skep("cluster update --rotate-traffic-keys --force").ok();
    check_web();

    h2.start_node(h2.container_flags());
    h2.until_eq(false, is_following);
    h1.skep("service update -q --force web").ok();
    let name = web().sh("hostname").ok();
    await_answer(h2, &outside, &format!("{}:8080", h2.address), &name);
    for alias in ["web-plain", "web-secret"] {
        h2.until_eq([name.as_str()], || swarm.container("client").answers(&format!("{alias}/hostname")));
    }

    h2.kill("node", "TERM");
    h2.until_eq(true, is_following);
    // The shim of a removed node is refused, and stops trying.
    h1.skep("node rm --force h2").ok();
    h2.until_eq(false, is_following);
}

/// Waits until the container with this host name answers at `ADDRESS:PORT`.
#[track_caller]
fn await_answer(host: &Host, from: &Network, address: &str, name: &str) {
    let get = || from.get(&format!("{address}/hostname"), Duration::from_secs(2)).map_err(|error| error.to_string());
    host.until_eq(Ok(name.to_owned()), get);
}
