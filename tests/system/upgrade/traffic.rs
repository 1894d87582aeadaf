//! A swarm that relies on each former default about access is upgraded under load, and then turns encryption on.

use super::{FLAGS, NEW_LEVEL, level, old_binary, running_tasks, upgrade};
use crate::frame::{Host, IMAGE, Lan, eventually};

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn a_protected_site_loses_no_request_no_task_and_no_download() {
    let lan = Lan::start_with(&["haproxy", "wg", "wireguard-go"]).expect("the machine has HAProxy and WireGuard");
    let outside = &lan.outside;
    let m = lan.host("m");
    let w = lan.host("w");
    for host in [&m, &w] {
        host.install(&old_binary());
    }
    m.start_node(FLAGS);
    w.join(&m, "worker", FLAGS);
    m.skep("https enable").ok();
    m.write("shop/compose.yaml", PROJECT.replace("IMAGE", IMAGE));
    m.write("shop/serve", SERVE);
    m.sh("cd shop; echo \"ann:$(openssl passwd -6 right)\" >staff; skep up").ok();
    let tasks = running_tasks(&m, SERVICES);
    assert_eq!(tasks.len(), 3, "{tasks:?}");

    outside.write("root.pem", m.until("skep cert root"));
    let curl = format!("curl -sS -m 60 --cacert root.pem --connect-to :443:{}:", m.address);
    let port = format!("{}:8080", m.address);
    let visits = [
        ("https://shop.lan", 401),
        ("https://shop.lan -u ann:right", 200),
        ("https://tool.lan", 401),
        ("https://tool.lan -u ann:right", 200),
        (port.as_str(), 200),
    ];
    let mut round = String::new();
    for (request, status) in visits {
        let visit = format!("[ \"$({curl} -o /dev/null -w '%{{http_code}}' {request})\" = {status} ]");
        outside.until(&visit);
        round += &format!("{visit} && echo served || echo FAILED {request}\n");
    }
    outside.write("visit", format!("while sleep 0.05; do {round} done"));
    outside.spawn("visitor", "sh visit");
    check_answers(outside, &m, "the start");

    for host in [&w, &m] {
        upgrade(host);
        check_answers(outside, &m, &format!("the upgrade of {}", host.name));
    }
    m.until_eq(NEW_LEVEL, || level(&m));
    m.sh("cd shop; skep up").ok();
    m.until_says("status", "--encrypt-traffic");

    let downloads = [("route", "-u ann:right https://shop.lan"), ("port", port.as_str())];
    for (name, request) in downloads {
        outside.spawn(name, &format!("{curl} -N {request}/slow"));
        eventually("the download begins", || outside.log(name).contains("hello").then_some(()));
    }
    m.skep("cluster update --encrypt-traffic").ok();
    for (name, _) in downloads {
        outside.until_eq("hello\n".repeat(24).trim(), || outside.log(name).trim().to_owned());
    }
    check_answers(outside, &m, "the switch to encryption");
    m.sh("! skep status | grep -e --encrypt-traffic").ok();
    assert_eq!(running_tasks(&m, SERVICES), tasks);
    outside.kill("visitor", "TERM");
}

/// Waits for further answers to the visitor, and checks that none of its requests has failed. The dashboard must go on
/// reading too.
fn check_answers(outside: &Host, manager: &Host, after: &str) {
    let visits = || outside.log("visitor");
    let reads = || manager.until("skep service logs --raw shop_board").matches("shop_site").count();
    let visits_before = visits().lines().count();
    let reads_before = reads();
    eventually("the visitor and the dashboard get answers", || {
        let log = visits();
        let failures: Vec<&str> = log.lines().filter(|line| *line != "served").collect();
        assert_eq!(failures, [""; 0], "after {after}");
        (log.lines().count() >= visits_before + 25 && reads() > reads_before).then_some(())
    });
}

const SERVICES: &str = "shop_site shop_tool shop_board";
/// The site's port leads around its password, which the release has only warned of.
const PROJECT: &str = r#"
x-on-worker: &on-worker
  restart: always
  stop_signal: KILL
  deploy: {placement: {constraints: [node.hostname==w]}}
services:
  site:
    <<: *on-worker
    image: IMAGE
    command: nc -ll -p 80 -e sh /serve
    configs: [serve]
    networks: [back]
    ports: [{target: 80, published: 8080, mode: ingress}]
    labels: {skep.route: "host=shop.lan,port=80,auth=staff"}
  tool:
    <<: *on-worker
    image: host
    command: [sh, -c, "echo tool >index.html; exec busybox httpd -f -p $$SKEP_HOST:$$PORT"]
    labels: {skep.route: "host=tool.lan,port=80,auth=staff"}
  board:
    image: IMAGE
    restart: always
    stop_signal: KILL
    command: [sh, -c, "while sleep 0.3; do /usr/bin/curl -s --unix-socket /var/run/docker.sock localhost/services | grep -o shop_site; done"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro", "/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro"]
    deploy: {placement: {constraints: [node.hostname==m]}}
networks: {back: {internal: true}}
configs: {serve: {file: serve}}
secrets: {staff: {file: staff}}
"#;
/// Answers one request. `/slow` is a download that takes 12 s.
const SERVE: &str = r#"
read -r method path version
while read -r line && [ ${#line} -gt 1 ]; do :; done
count=1; [ "$path" != /slow ] || count=24
printf 'HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %s\r\n\r\n' $((count * 6))
[ "$method" != HEAD ] || exit
for _ in $(seq $count); do echo hello; [ $count = 1 ] || sleep 0.5; done
"#;
