//! A task on an overlay gets its stop signal when all nodes have dropped it, and no sooner.

use std::time::{Duration, Instant};

use crate::frame::{Container, Containers, IMAGE, Image, Load, Runtime, Swarm};

#[test]
#[ignore = "slow"]
fn a_task_that_stops_at_once_loses_no_connection_and_waits_for_a_node_that_lags() {
    let kinds = [Containers::Builtin(Runtime::Crun), Containers::Engine, Containers::Builtin(Runtime::Runc)];
    let Some(swarm) = Swarm::prepare(kinds) else { return };
    swarm.form("worker");
    let [h1, h2, h3] = &swarm.hosts;
    h1.skep("network create net").ok();
    let create = "service create -q --mode global --network net --stop-signal KILL --update-monitor 0s --name";
    let check = "--health-cmd 'wget -qO /dev/null 127.0.0.1/hostname' --health-interval 100ms";
    h1.skep(&format!("{create} web {check} {IMAGE} httpd -f -h /etc")).ok();
    h1.skep(&format!("{create} client {IMAGE} sleep 10000")).ok();

    let clients = swarm.containers("client");
    let address = clients[0].addresses("web").remove(0);
    let rules =
        h1.sh("ip netns exec $(ip netns | cut -d' ' -f1 | grep -v -e task -e tunnel) nft list table ip skep").ok();
    assert!(rules.contains("dnat to ip daddr . numgen inc mod 3 map @tasks"), "{rules}");
    assert!(rules.contains(&format!("{address} . 0x00000002 : 10.")), "{rules}");
    let load = |client: &Container<'_>| Load::start(client.network(), &format!("{address}:80/hostname"));
    let loads: Vec<_> = clients.iter().map(load).collect();
    for _ in 0..4 {
        h1.skep("service update -q --force web").ok();
    }
    for load in &loads {
        load.check("updates");
    }
    drop(loads);
    h1.sh("ip netns exec $(ip netns | cut -d' ' -f1 | grep -v -e task -e tunnel) nft flush ruleset").ok();
    load(&clients[0]).check("a repair of the overlay's rules");

    // A frozen daemon keeps its connection, so the shim of h3 goes on with the tasks that it has last heard of.
    h3.sh("kill -STOP $(cat node.pid)").ok();
    let began = Instant::now();
    h1.skep("service rm web").ok();
    let mut lifetimes = [None; 2];
    h1.until_eq(true, || {
        for (host, lifetime) in [h1, h2].into_iter().zip(&mut lifetimes) {
            *lifetime = lifetime.or_else(|| (host.processes("httpd .*") == 0).then(|| began.elapsed()));
        }
        !lifetimes.contains(&None)
    });
    assert!(lifetimes.iter().all(|lifetime| *lifetime >= Some(Duration::from_secs(2))), "{lifetimes:?}");
}

#[test]
#[ignore = "slow"]
fn nginx_loses_no_request_to_tasks_that_it_finds_by_their_own_addresses() {
    let Some(swarm) = Swarm::prepare([Containers::Builtin(Runtime::Crun); 3]) else { return };
    let Some(image) = Image::nginx() else { return };
    let site = "server { listen 80; resolver 127.0.0.11; proxy_connect_timeout 1s; proxy_next_upstream off;
        location ~ ^/(.*) { proxy_pass http://$1/hostname; } }";
    image.write("/etc/nginx/conf.d/default.conf", site);
    let nginx = image.push(&swarm.lan, "nginx:1");
    swarm.form("worker");
    let h1 = &swarm.hosts[0];
    h1.skep("network create net").ok();
    h1.skep(&format!("service create -q --name proxy --network net {nginx}")).ok();
    let create = "service create -q --replicas 3 --network net --stop-signal KILL --update-monitor 0s";
    let check = "--health-cmd 'wget -qO /dev/null 127.0.0.1/hostname' --health-interval 100ms";
    for (service, mode, name) in [("plain", "dnsrr", "plain"), ("web", "vip", "tasks.web")] {
        h1.skep(&format!("{create} --name {service} --endpoint-mode {mode} {check} {IMAGE} httpd -f -h /etc")).ok();
        let load = Load::start(swarm.container("proxy").network(), &format!("127.0.0.1:80/{name}"));
        for _ in 0..2 {
            h1.skep(&format!("service update -q --force {service}")).ok();
        }
        load.check("updates");
    }
}
