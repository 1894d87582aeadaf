//! The shop without encryption: on engines, on built-in containers, and on both.

use super::{ASK_POSTGRES, ASK_REDIS, CRUN, Listen, RUNC, Shop, await_every_api, socket_inodes};
use crate::frame::{Containers, Swarm, run_alone};

#[test]
#[ignore = "slow"]
fn engines_serve_through_killed_daemons_and_a_cut_link() {
    run_alone();
    let Some(shop) = start([Containers::Engine; 3]) else { return };
    the_site_answers_on_every_address(&shop);
    let [manager, _, worker] = &shop.swarm.hosts;
    for host in [manager, worker] {
        assert_eq!(host.node_docker(&format!("run --rm --network app_back postgres {ASK_POSTGRES}")).ok(), "42");
        assert_eq!(host.node_docker(&format!("run --rm --network app_back redis {ASK_REDIS}")).ok(), "PONG");
    }
    shop.check_killed_daemons();
    shop.check_cut_link();
    shop.remove();
}

#[test]
#[ignore = "slow"]
fn builtin_containers_serve_through_updates_an_upgrade_and_faults() {
    run_alone();
    check([CRUN, RUNC, CRUN]);
}

#[test]
#[ignore = "slow"]
fn mixed_hosts_serve_through_updates_an_upgrade_and_faults() {
    run_alone();
    check([RUNC, CRUN, Containers::Engine]);
}

fn check(containers: [Containers; 3]) {
    let Some(shop) = start(containers) else { return };
    let web = shop.manager().skep("service inspect app_web").ok();
    assert!(web.contains("nginx:latest@sha256:"), "the tag is not pinned: {web}");
    the_site_answers_on_every_address(&shop);
    shop.check_names();
    shop.check_updates();

    let foreign = containers.iter().filter(|kind| **kind == Containers::Engine).count();
    shop.manager().until_eq(TASKS + foreign, || shop.swarm.hosts.iter().flat_map(|host| host.containers("")).count());
    let pids = shop.swarm.container_pids();
    shop.check_killed_daemons();
    let dns_sockets = || socket_inodes(&shop.task("redis").beside("ss -Hlntue src 127.0.0.11").ok());
    let before = dns_sockets();
    shop.check_upgrade();
    assert_eq!(dns_sockets(), before);
    assert_eq!(shop.swarm.container_pids(), pids);

    health_checks_go_on_without_the_daemon(&shop);
    shop.check_cut_link();
    shop.remove();
}

fn start(containers: [Containers; 3]) -> Option<Shop> {
    let shop = Shop::form(Swarm::prepare(containers)?, Listen::All)?;
    shop.manager().skep("cluster update --encrypt-traffic=false").ok();
    shop.deploy()
}

/// `--listen` does not limit published ports.
fn the_site_answers_on_every_address(shop: &Shop) {
    let outside = &shop.swarm.lan.outside;
    outside.sh("ip address add 198.51.100.254/24 dev lan").ok();
    for host in &shop.swarm.hosts {
        let second = format!("198.51.100.{}", host.address.octets()[3]);
        host.sh(&format!("ip address add {second}/24 dev eth0")).ok();
        await_every_api(outside, &format!("{second}:80"));
        await_every_api(host, "127.0.0.1:80");
        host.sh(&format!("ip address delete {second}/24 dev eth0")).ok();
    }
}

fn health_checks_go_on_without_the_daemon(shop: &Shop) {
    let h1 = shop.manager();
    let flags =
        "--constraint node.hostname==h1 --stop-signal KILL --health-cmd 'echo x >>/tmp/probes' --health-interval 200ms";
    h1.skep(&format!("service create -q --name probed {flags} redis sleep 1000")).ok();
    let pid = shop.swarm.container("probed").pid();
    let probes = || h1.sh(&format!("cat /proc/{pid}/root/tmp/probes")).ok().lines().count();
    h1.kill("node", "KILL");
    let before = probes();
    h1.until_eq(true, || probes() >= before + 3);
    shop.start_node(h1);
    h1.until("skep service rm probed");
}

const TASKS: usize = 9;
