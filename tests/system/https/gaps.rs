//! Requests during planned gaps, and updates that start first with a volume.

use std::time::{Duration, Instant};

use super::{A_DAY, Loads, Site, three_managers};
use crate::command::Ended;
use crate::frame::{Https, Image, Load};
use crate::needs;

#[test]
#[ignore = "slow"]
fn one_replica_with_sqlite_and_no_health_check_fails_no_request_in_a_planned_gap() {
    let tools = ["restic", "wg", "wireguard-go"];
    let Some(swarm) = tools.into_iter().all(needs::tool).then(three_managers).flatten() else { return };
    let Some(site) = Site::enable(&swarm, A_DAY) else { return };
    let Some(image) = Image::python() else { return };
    image.write("/orders.py", include_str!("orders.py"));
    let image = image.push(&swarm.lan, "orders:latest");
    let m = site.manager();
    m.write("shop/compose.yaml", ORDERS.replace("IMAGE", &image));
    m.skep("backup enable $PWD/repository --key-file recovery.key").ok();
    site.point("shop.test");
    up(&site, "VERSION=1").ok();
    site.await_answer("shop.test");
    let clients = patient_clients(&site);
    let client = &clients[1];
    let loads = Loads(clients.each_ref().map(|client| Load::posts(client, "shop.test")));

    let said = up(&site, "VERSION=2").ok();
    println!("{said}");
    assert!(said.contains("with a gap") && said.contains("skep.volumes.concurrent=/data"), "{said}");
    loads.check("an update");
    assert_eq!(up(&site, "VERSION=broken").code, Some(7));
    loads.check("a broken version and its rollback");
    up(&site, "VERSION=3 OPTIONS=,timeout=1m").ok();
    loads.check("an update that also changes the route");
    for command in
        ["stack rollback shop", "stack restart shop", "service update --force shop_web", "backup now shop_data"]
    {
        let before = m.skep("service ps -q shop_web").ok();
        m.skep(command).ok();
        loads.check(command);
        assert_ne!(m.skep("service ps -q shop_web").ok(), before, "{command}");
    }

    // A route with options needs a new HAProxy, and the requests wait in the former one.
    let task = m.skep("service ps -q --filter desired-state=running shop_web").ok();
    m.skep("service update -d --env-add VERSION=4 shop_web").ok();
    m.until(&format!("skep service ps --filter id={task} --json shop_web | grep -q '\"state\": *\"shutdown\"'"));
    m.skep("service create -d --name old --replicas 0 --route host=old.lan,redirect=https://shop.test host true").ok();
    assert_eq!(client.post("shop.test/once").unwrap(), "4 1");
    loads.check("a reload within a gap");
    assert_eq!(client.post("shop.test/once").unwrap(), "4 2");
    m.until_eq(1, || m.processes("[^ ]*haproxy -db .*"));
    println!("{} requests were answered", loads.answers());
    drop(loads);

    for (stop, start) in
        [("stack stop shop", "stack start shop"), ("service scale shop_web=0", "service scale shop_web=1")]
    {
        m.skep(stop).ok();
        expect_prompt_503(&site, client);
        m.skep(start).ok();
        site.await_answer("shop.test");
    }
    client.post("shop.test/crash").unwrap_err();
    expect_prompt_503(&site, client);

    // The tunnel's relay accepts connections before the task listens.
    m.skep("cluster update --encrypt-traffic").ok();
    m.skep("service update --force shop_web").ok();
    let load = Load::posts(client, "shop.test");
    m.skep("service update --force shop_web").ok();
    load.check("an update with encrypted traffic");
    drop(load);

    // The tunnel to the task's node outlasts the last backend there, until the open requests are answered.
    std::thread::scope(|scope| {
        let request = scope.spawn(|| client.post("shop.test/slow"));
        m.until("skep service logs shop_web | grep 'a slow request has begun'");
        m.skep("service scale -d shop_web=0").ok();
        assert_eq!(request.join().unwrap().unwrap(), "4 1");
    });
}

#[test]
#[ignore = "slow"]
fn the_advice_of_a_deploy_removes_the_gap_of_a_volume_and_a_path() {
    let Some(swarm) = three_managers() else { return };
    let Some(site) = Site::enable(&swarm, A_DAY) else { return };
    let m = site.manager();
    m.write("shop/compose.yaml", UPLOADS.replace("IMAGE", &site.image));
    site.point("shop.test");
    up(&site, "VERSION=1").ok();
    site.await_answer("shop.test");
    let load = Load::posts(&patient_clients(&site)[2], "shop.test");
    let label = "skep.volumes.concurrent=/media,/uploads";
    for said in [up(&site, "VERSION=2").ok(), m.skep("service update --force shop_web 2>&1").ok()] {
        assert!(said.contains(label), "{said}");
    }

    let said = up(&site, &format!("VERSION=3 LABEL={label}")).ok();
    println!("{said}");
    assert!(!said.contains("gap") && !said.contains("stops before") && !said.contains("no effect"), "{said}");
    // The answer names the task. It outlives a successor that fails only if that one has started first.
    let client = &site.clients()[0];
    let answer = client.post("shop.test").unwrap();
    assert_eq!(up(&site, &format!("VERSION=4 LABEL={label} PROGRAM=missing")).code, Some(7));
    assert_eq!(client.post("shop.test").unwrap(), answer);
    load.check("the updates");
}

#[track_caller]
fn up(site: &Site<'_>, variables: &str) -> Ended {
    site.manager().sh(&format!("cd shop; {variables} skep up 2>&1"))
}

/// They wait for longer than a request is held.
fn patient_clients(site: &Site<'_>) -> [Https; 3] {
    let mut clients = site.clients();
    for client in &mut clients {
        client.timeout = Duration::from_secs(40);
    }
    clients
}

#[track_caller]
fn expect_prompt_503(site: &Site<'_>, client: &Https) {
    let began = Instant::now();
    site.outside().until_eq(true, || client.post("shop.test").is_err_and(|error| error.to_string().contains("503")));
    assert!(began.elapsed() < Duration::from_secs(10), "the 503 took {:?}", began.elapsed());
}

const ORDERS: &str = "
services:
  web:
    image: IMAGE
    command: /usr/bin/python3 /orders.py
    environment: [VERSION]
    volumes: [data:/data]
    labels: ['skep.route=host=shop.test,port=80${OPTIONS:-}']
    deploy:
      labels: [skep.backup=stop]
      placement: {constraints: [node.hostname==h1]}
      restart_policy: {delay: 1m}
volumes:
  data:
";

const UPLOADS: &str = "
services:
  web:
    image: IMAGE
    command: ${PROGRAM:-webapp}
    environment: [VERSION]
    volumes: [media:/media, ./uploads:/uploads]
    labels: ['skep.route=shop.test:80', '${LABEL:-owner=shop}']
volumes:
  media:
";
