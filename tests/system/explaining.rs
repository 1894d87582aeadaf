//! What the commands, the metrics and the status page say of entry nodes and routes.

use std::time::Duration;

use serde_json::Value;

use crate::frame::{Host, Lan, Pebble, WebApp};

const HTTP: &str = "127.0.0.1:4280";

fn until_state(manager: &Host, host: &str, state: &str) {
    manager.until_eq(state, || manager.rows(&format!("route ls --filter host={host}"))[0]["state"].clone());
}

#[test]
fn a_site_is_explained_from_enabling_to_disabling() {
    let Some(lan) = Lan::start_with(&["haproxy"]) else { return };
    let m = lan.host("m");
    m.install_webapp();
    // The page's headline would name this machine's disk instead of the site, if that disk were nearly full.
    m.sh("mkdir -p data; mount -t tmpfs -o size=2g,mode=700 tmpfs data").ok();
    m.start_node(&format!("--executor process --http {HTTP} --ui"));
    let created = m.skep(&format!("service create --name shop --label skep.route=shop.lan:80 {}", WebApp::process()));
    assert!(created.stderr.contains("shop: https://shop.lan is not served") && created.stderr.contains("HTTPS is off"));
    assert_eq!(created.ok().lines().count(), 1);
    m.skep("https enable --constraint node.labels.entry==true").refused_with_hint(3, &["no node matches"]);
    m.skep(&format!("https enable --floating-ip {}", m.address)).refused_with_hint(3, &["an address of node m"]);
    for (address, why) in [("10.90.0.254", "a machine answers"), ("10.90.0.255", "the whole network")] {
        m.skep(&format!("https enable --floating-ip {address}")).refused_with_hint(3, &[why, "--force"]);
    }

    m.spawn("squatter", "busybox httpd -f -p 80");
    m.until("curl -s 127.0.0.1");
    let blocked = m.skep("https enable");
    assert!(blocked.code == Some(4) && blocked.stderr.contains("busybox"), "{}", blocked.stderr);
    m.kill("squatter", "KILL");
    assert!(m.skep("https enable").ok().contains(&m.address.to_string()));
    until_state(&m, "shop.lan", "ready");
    m.skep("https status").ok();
    assert_eq!(m.skep("route ls -q").ok().trim(), "https://shop.lan");

    m.sh("curl -sk --resolve shop.lan:443:127.0.0.1 'https://shop.lan/a?token=1' 'https://shop.lan/status?500'").ok();
    let requests = || {
        let lines = m.skep("--json route logs shop").ok();
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.map(|it| format!("{} {}", it["path"].as_str().unwrap(), it["status"])).collect::<Vec<_>>()
    };
    m.until_eq(["/a 200", "/status 500"], requests);
    let errors = r#"skep_route_requests_total{route="shop.lan",service="shop",node="m",code="5xx"} 1"#;
    m.until(&format!("curl -s {HTTP}/metrics | grep -Fx '{errors}'"));
    m.sh(&format!("curl -s {HTTP}/metrics | grep '^skep_certificate_expiry_timestamp_seconds.host=.shop.lan'")).ok();
    m.sh(&format!("curl -s {HTTP}/ui/routes.json | grep -F shop.lan")).ok();
    m.until(&format!("curl -s {HTTP}/ui/judgement.json | grep -F 'Sites: 1 up'"));
    m.until(&format!("curl -s {HTTP}/ui/machines.json | grep -F total_bytes"));

    m.skep("service scale -q shop=0").ok();
    m.until_says("service why shop", "no ready task");
    let declined = m.sh_with_input("skep https disable", b"no\n");
    assert!(declined.code == Some(3) && declined.stderr.contains("https://shop.lan (shop)"), "{}", declined.stderr);
    m.skep("https disable --yes").ok();
    until_state(&m, "shop.lan", "https_off");
    assert_eq!(m.rows("route ls")[0]["certificate"], "private");
}

#[test]
#[ignore = "slow: it waits for orders to fail"]
fn the_faults_of_names_and_backends_are_told_apart() {
    let Some(lan) = Lan::start_with(&["haproxy"]) else { return };
    let Some(pebble) = Pebble::start(&lan, Duration::from_secs(3600)) else { return };
    let m = lan.host("m");
    let w = lan.host("w");
    let other = lan.host("other");
    m.start_node("--executor process");
    w.join(&m, "worker", "--executor process");
    w.install_webapp();
    other.spawn("httpd", "busybox httpd -f -p 80");
    pebble.point("shop.test", &[w.address]);
    pebble.point("elsewhere.test", &[other.address]);
    pebble.point("closed.test", &[m.address]);
    m.skep(&format!("https enable --email op@shop.test --constraint node.role==worker {}", pebble.flags())).ok();
    let routes = [
        ("shop.test", "port=80", "ready"),
        ("elsewhere.test", "port=80", "points_elsewhere"),
        ("closed.test", "port=80", "port_80_closed"),
        ("nowhere.test", "port=80", "no_address"),
        ("*.shop.test", "port=80", "wildcard_uncovered"),
    ];
    let label = |(number, (host, fields, _))| format!("--label 'skep.route.r{number}=host={host},{fields}'");
    let labels = routes.into_iter().enumerate().map(label).collect::<Vec<_>>().join(" ");
    m.skep(&format!("service create -q --name shop --constraint node.role==worker {labels} {}", WebApp::process()))
        .ok();
    for (host, _, state) in routes {
        until_state(&m, host, state);
    }

    for (name, fields, program, state) in [
        ("deaf", "port=80", "host sleep 1000".to_owned(), "wrong_port"),
        ("plain", "port=80,scheme=https", WebApp::process(), "wrong_scheme"),
    ] {
        let flags = format!("--name {name} --constraint node.role==worker --label skep.route=host={name}.lan,{fields}");
        m.skep(&format!("service create --label skep.update.deadline=3s {flags} {program}"))
            .refused(7, &["of its route"]);
        w.sh(&format!("curl -sk --resolve {name}.lan:443:127.0.0.1 https://{name}.lan/")).ok();
        until_state(&m, &format!("{name}.lan"), state);
    }
    m.until_says("route logs deaf.lan", " 503 ");
    assert!(w.skep("doctor").stdout.contains("this entry node serves"));
    assert!(m.skep("doctor").stdout.contains("the tasks of deaf refuse connections to port 80"));
}
