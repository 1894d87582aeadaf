//! Guarantee 26: a site that is down is reported, also without a visitor.

use serde_json::Value;

use crate::frame::{Lan, Receiver};
use crate::needs;

#[test]
#[ignore = "slow"]
fn idle_sites_that_fail_are_reported_and_a_crawler_or_a_deploy_is_not() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(lan) = Lan::start() else { return };
    let Some(receiver) = Receiver::start(&lan) else { return };
    let host = lan.host("m");
    host.start_node("--executor process");
    host.skep("https enable").ok();
    host.write("site.py", include_str!("outages.py"));
    host.sh("install -d /run/sites; install site.py /run/sites").ok();
    let set = |name: &str, mode: &str| {
        host.sh(&format!("echo {mode} >/run/sites/{name}; chmod a+r /run/sites/{name}")).ok();
    };
    for name in FAILING.into_iter().chain(["crawled", "idle", "deployed"]) {
        set(name, "works");
        let program = format!("host python3 /run/sites/site.py /run/sites/{name}");
        host.skep(&format!("service create -q --name {name} --route {name}.lan:80 {program}")).ok();
    }
    host.skep(&format!("alert add pager {}; skep alert update --after 5s", Receiver::url("pager"))).ok();
    let curl = "curl -sk --resolve crawled.lan:443:127.0.0.1 https://crawled.lan";
    host.write("crawl", format!("{curl}/; while sleep 0.3; do {curl}/broken; {curl}/ -X PROPFIND; done"));
    host.spawn("crawler", "sh crawl");
    host.until_says("route logs crawled.lan", " 500 ");
    host.skep("service update -q --force deployed").ok();

    let expected = FAILING.map(|name| format!("site-down {name}"));
    for name in FAILING {
        set(name, name);
    }
    host.until_eq(expected.clone(), || alerts(&receiver, "open"));
    host.skep("service update --force errors").refused_with_hint(7, &["https://errors.lan does not work"]);
    for name in FAILING {
        set(name, "works");
    }
    host.until_eq(expected.clone(), || alerts(&receiver, "ended"));
    assert_eq!(alerts(&receiver, "open"), expected);
}

#[test]
#[ignore = "slow"]
fn a_new_task_that_answers_with_errors_gets_no_visitor_and_fails_its_update() {
    if !needs::tool("haproxy") {
        return;
    }
    let Some(lan) = Lan::start() else { return };
    let host = lan.host("m");
    host.start_node("--executor process");
    host.skep("https enable").ok();
    host.write("site.py", include_str!("outages.py"));
    host.sh("install -d /run/sites; install site.py /run/sites").ok();
    let options = "--route web.lan:80 --update-order start-first --env MODE=works";
    host.skep(&format!("service create -q --name web {options} host python3 /run/sites/site.py")).ok();
    let curl = r"curl -sk -w '%{http_code}\n' --resolve web.lan:443:127.0.0.1 https://web.lan/login";
    host.write("visit", format!("while sleep 0.1; do {curl} >>statuses; done"));
    host.spawn("visitor", "sh visit");

    let said = host.sh("! skep service update --env-add MODE=errors web 2>&1").ok();
    assert!(said.contains("answers 500 on its route"), "{said}");
    host.skep("service update -q --env-add MODE=repaired web").ok();
    assert_eq!(host.sh("sort -u statuses").ok().trim(), "200");
}

/// Returns the kind and the service of each alert that has arrived with this status, sorted.
fn alerts(receiver: &Receiver<'_>, status: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for body in receiver.bodies("pager") {
        let body: Value = body.parse().unwrap();
        for alert in body["alerts"].as_array().unwrap().iter().filter(|alert| alert["status"] == status) {
            lines.push(format!("{} {}", alert["kind"].as_str().unwrap(), alert["service"].as_str().unwrap_or("-")));
        }
    }
    lines.sort();
    lines
}

/// Each service is named after its way to fail.
const FAILING: [&str; 5] = ["deaf", "errors", "gone", "hangs", "loops"];
