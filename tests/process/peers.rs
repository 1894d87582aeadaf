//! A node leaves out the tasks of a node that it does not reach, without a manager.

use super::engine;
use super::needs;
use super::overlays::Hosts;
use super::swarm::eventually;

#[test]
fn traffic_avoids_a_silent_node_and_returns_when_it_answers() {
    check_silent_node(true, "to the proxy");
}

#[test]
fn plain_traffic_avoids_a_silent_node_too() {
    check_silent_node(false, "on its task ports");
}

/// `port_path` is how `doctor` names the path of a published port.
fn check_silent_node(encrypts: bool, port_path: &str) {
    if !engine::is_possible() || !needs::tool("nft") {
        return;
    }
    let mut all = Hosts::start(2, &[]);
    if !encrypts {
        all.run("cluster update --encrypt-traffic=false").ok();
    }
    all.run("network create front").ok();
    all.create("web", "--network front --replicas 2 --replicas-max-per-node 1 --publish 8080:80");
    let web = all.container("web");
    all.await_answers(&web, "web", "web1 web2");
    let [near, far] = &all.hosts[..] else { unreachable!() };
    let own = near.docker(&format!("exec {web} hostname")).ok();
    let tasks = || near.docker(&format!("exec {web} nslookup -type=a tasks.web")).ok().matches("Name:").count();
    let published = || near.sh("busybox wget -qO- 192.0.2.1:8080").ok();
    assert_eq!(tasks(), 2);
    eventually("the published port leads to the other node", || (published() != own).then_some(()));
    for manager in &mut all.swarm.managers {
        manager.kill();
    }

    far.sh("nft 'add table ip cut; add chain ip cut c { type filter hook prerouting priority -300; policy drop; }'")
        .ok();
    // One of the two goes to the silent node first, and moves with a retransmission.
    let answers =
        near.docker(&format!("exec {web} sh -c 'for i in 1 2; do timeout 60 wget -qO- web & done; wait'")).ok();
    assert_eq!(answers, format!("{own}\n{own}"));
    eventually("the names leave the node out", || (tasks() == 1).then_some(()));
    eventually("doctor names both paths", || {
        assert_eq!(published(), own);
        let said = all.run("doctor --timeout 100ms").stdout;
        let paths = ["on the network front", port_path];
        paths.iter().all(|path| said.contains(&format!("node 192.0.2.2 does not answer {path}"))).then_some(())
    });

    far.sh("nft delete table ip cut").ok();
    all.await_answers(&web, "web", "web1 web2");
    eventually("the published port leads to the other node again", || (published() != own).then_some(()));
}
