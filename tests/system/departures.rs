//! A task on an overlay gets its stop signal when all nodes have dropped it, and no sooner.

use std::time::{Duration, Instant};

use crate::frame::{Container, Containers, IMAGE, Load, Runtime, Swarm};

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
    let rules = h1.sh("ip netns exec $(ip netns | cut -d' ' -f1 | grep -v task) nft list chain ip skep balance").ok();
    assert!(rules.contains(&format!("ip daddr {address} dnat to numgen inc mod 3 map {{ 0 : 10.")), "{rules}");
    let load = |client: &Container<'_>| Load::start(client.network(), &format!("{address}:80/hostname"));
    let loads = Vec::from_iter(clients.iter().map(load));
    for _ in 0..4 {
        h1.skep("service update -q --force web").ok();
    }
    loads.iter().for_each(|load| load.check("updates"));
    drop(loads);
    h1.sh("ip netns exec $(ip netns | cut -d' ' -f1 | grep -v task) nft flush ruleset").ok();
    load(&clients[0]).check("a repair of the overlay's rules");

    // The shim of h3 goes on with the tasks that it has last heard of.
    h3.kill("node", "KILL");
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
