//! Guarantee 20, under POSTs that are never repeated.

use super::{A_DAY, Site, three_managers, upgrade};
use crate::frame::Load;
use crate::needs;

#[test]
#[ignore = "slow"]
fn updates_changes_of_routes_killed_daemons_and_an_upgrade_fail_no_request() {
    let Some(swarm) = three_managers() else { return };
    let Some(site) = Site::enable(&swarm, A_DAY) else { return };
    let (m, [_, h2, h3]) = (site.manager(), &swarm.hosts);
    site.serve_containers("shop", "--replicas 3 --update-parallelism 0");
    site.serve_processes("chat", "");
    site.serve_processes("other", "");
    let loads = site.loads("shop.test");
    let mut sockets = site.clients().map(|client| client.websocket("chat.test"));
    let mut check = |during: &str| {
        loads.check(during);
        for socket in &mut sockets {
            socket.check(during);
        }
    };
    let update = |version: u32| format!("service update -q --env-add VERSION={version} shop");
    let await_version = |version: u32| {
        for client in site.clients() {
            assert!(client.post("shop.test").unwrap().starts_with(&format!("{version} ")));
        }
    };

    for version in 2..=21 {
        m.skep(&update(version)).ok();
        check(&format!("the update to version {version}"));
    }
    await_version(21);

    for change in 1..=20 {
        m.skep(&format!("service update -q --route-add 'host=other.test,port=80,header=X-Change: {change}' other"))
            .ok();
        for host in &swarm.hosts {
            let ask = format!("{} -I --resolve other.test:443:{} https://other.test", site.curl(), host.address);
            site.outside().until(&format!("{ask} | grep -i '^x-change: {change}'"));
        }
        check(&format!("change {change} of another route"));
    }

    // It outlasts the 2 s for which a node waits for connections.
    let [client, ..] = site.clients();
    let slow = std::thread::spawn(move || client.post("shop.test/slow?8000"));
    m.skep(&update(22)).ok();
    slow.join().unwrap().unwrap();

    for host in &swarm.hosts {
        host.kill("node", "KILL");
        check(&format!("the death of the daemon of {}", host.name));
        host.start_node(host.container_flags());
        check(&format!("the return of the daemon of {}", host.name));
    }

    // An entry node without its daemon follows an update, but does not report that, so the old tasks wait for it.
    m.skep("service update -q --constraint-add node.hostname!=h3 shop").ok();
    h3.kill("node", "KILL");
    m.skep(&update(23).replace(" -q ", " -d ")).ok();
    m.until_eq(true, || site.clients()[1].post("shop.test").is_ok_and(|body| body.starts_with("23 ")));
    for _ in 0..5 {
        check("an update that an entry node does not report");
    }
    m.until_eq(true, || site.clients()[2].post("shop.test").unwrap().starts_with("23 "));
    h3.start_node(h3.container_flags());
    h2.until_eq(3, || swarm.containers("shop").len());
    check("the end of that update");
    await_version(23);

    upgrade(&swarm);
    check("an upgrade");
    m.skep(&update(24)).ok();
    check("an update after the upgrade");
    await_version(24);
    println!("{} requests were answered", loads.answers());
}

#[test]
#[ignore = "slow"]
fn an_entry_node_without_its_daemon_follows_updates_also_when_it_is_down_or_encrypts() {
    let Some(swarm) = ["wg", "wireguard-go"].into_iter().all(needs::tool).then(three_managers).flatten() else {
        return;
    };
    let Some(site) = Site::enable(&swarm, A_DAY) else { return };
    let [m, _, h3] = &swarm.hosts;
    m.skep("cluster update --encrypt-traffic=false").ok();
    site.serve_containers("shop", "--replicas 2 --update-parallelism 0 --constraint node.hostname!=h3");
    site.serve_processes("pinned", "--constraint node.hostname==h3");
    m.skep("service update -q --route-add host=pinned.test,port=80,allow=10.0.0.0/8 pinned").ok();
    let [.., client] = site.clients();
    let update = |version: u32| {
        let load = Load::posts(&client, "shop.test");
        m.skep(&format!("service update -q --env-add VERSION={version} shop")).ok();
        m.until_eq(2, || swarm.hosts[..2].iter().map(|host| host.containers("").len()).sum::<usize>());
        load.check(&format!("the update to version {version}"));
        assert!(client.post("shop.test").unwrap().starts_with(&format!("{version} ")));
    };

    h3.kill("node", "KILL");
    update(2);
    m.until_eq("down", || m.skep("--json node inspect h3").json()["status"]["state"].clone());
    update(3);
    // The task of this service still runs, although its node is down.
    client.post("pinned.test").unwrap();
    // The shim cannot set up a new restriction, so it must close the route.
    m.skep("service update -d --route-add host=pinned.test,port=80,allow=192.0.2.0/24 pinned").ok();
    let restricted = m.skep("service update --route-add host=shop.test,port=80,allow=10.0.0.0/8 shop");
    assert!(restricted.stderr.contains("may still use its former rules"), "{}", restricted.stderr);
    for host in ["pinned.test", "shop.test"] {
        m.until_eq(true, || client.post(host).is_err_and(|error| error.to_string().contains(" 503 ")));
    }

    h3.start_node(h3.container_flags());
    m.until_eq(true, || client.post("shop.test").is_ok());
    m.until("skep cluster update --encrypt-traffic");
    update(4);
    h3.kill("node", "TERM");
    update(5);
}
