//! The status page in a real browser, and the metrics of workloads.

use std::net::TcpStream;

use serde_json::Value;

use super::isolation::use_empty_disk;
use super::needs;
use super::swarm::{Manager, eventually, skep};
use super::tools::{free_addr, get};
use super::workloads::Cluster;

mod browser;
mod diagnosis;
mod log;
mod outages;
mod ui;

use browser::Browser;

const ENTER: char = '\u{e007}';
const BACKSPACE: char = '\u{e003}';
const HOME: char = '\u{e011}';

fn has_browser() -> bool {
    needs::tool("chromium") && needs::tool("chromedriver")
}

/// Restarts a manager with `--http` and more flags, and returns the address.
fn serve_http(manager: &mut Manager, flags: &[&str]) -> String {
    let http = free_addr();
    manager.stop();
    manager.arguments.extend(["--http", &http].iter().chain(flags).map(|word| (*word).to_owned()));
    manager.start();
    eventually("the manager is ready", || (get(&http, "/readyz").0 == 200).then_some(()));
    http
}

/// Waits until a series has a value that `is_wanted` accepts.
#[track_caller]
fn await_metric(http: &str, series: &str, is_wanted: impl Fn(u64) -> bool) {
    eventually(series, || {
        let (_, page) = get(http, "/metrics");
        page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).filter(|value| is_wanted(*value))
    });
}

#[test]
fn a_browser_sees_tasks_an_election_and_the_end_of_the_swarm() {
    if !has_browser() {
        return;
    }
    use_empty_disk();
    let mut cluster = Cluster::start(3, 0);
    let here = cluster.swarm.followers()[0];
    let name = "<b>x</b>";
    name.clone_into(&mut cluster.swarm.managers[here].name);
    let http = serve_http(&mut cluster.swarm.managers[here], &["--ui"]);
    eventually("it reaches all managers", || cluster.swarm.managers[here].status().filter(|it| it["reachable"] == 3));
    let browser = Browser::open(&format!("http://{http}/#/nodes"));
    browser.await_count("#members .follower", 2);
    browser.await_text("#nodes .name", name);
    browser.await_text("#managers th", name);

    cluster.run("service create --name web --replicas 2 host sleep 1000").ok();
    browser.await_count("#nodes .task.running", 2);
    cluster.run("service scale web=7").ok();
    browser.await_count("#nodes .task.running", 7);
    browser.await_text("#nodes .machine", "GiB");
    browser.go_to("");
    browser.await_text("main #services .count", "7 / 7");
    browser.await_text("#status.up", "No findings");
    browser.await_text("main #history li", " ago");
    cluster.run("service create -d --name db --replicas 2 --constraint node.labels.disk==ssd host sleep 1000").ok();
    browser.await_text("#services .reasons", "constraints not satisfied on 3 nodes");
    browser.await_text("#findings .summary", "db");
    browser.await_text("#services .service.down:first-child .name", "db");
    browser.await_count("#status.down", 1);
    browser.go_to("nodes");
    browser.await_count("#nodes .task.pending", 2);

    let watch = "window.flown = ''; new MutationObserver((changes) => changes.forEach((change) =>
        change.addedNodes.forEach((dot) => (window.flown += dot.getAttribute('class'))))
    ).observe(document.getElementById('messages'), { childList: true })";
    browser.script(watch, &[]);
    let await_dot = |kind| {
        eventually(kind, || (browser.script("return flown.includes(arguments[0])", &[kind]) == true).then_some(()));
    };
    await_dot("heartbeat");
    let first = (here + 1) % 3;
    let target = cluster.swarm.managers[first].name.clone();
    if cluster.leader() != target {
        cluster.run(&format!("raft transfer {target}")).ok();
    }
    browser.await_text("#caption", &format!("{target} leads"));
    browser.script("flown = ''", &[]);
    cluster.swarm.managers[first].kill();
    await_dot("vote");
    let term = eventually("the page names the new leader", || {
        let leader = &cluster.swarm.managers[cluster.swarm.leader()];
        let term = leader.raft_number("term");
        (browser.texts("#caption") == [format!("{} leads in term {term}", leader.name)]).then_some(term)
    });
    browser.await_text("#events li", &format!("leads in term {term}"));
    browser.await_count("#members .unreachable", 1);

    browser.press("#position", HOME);
    browser.await_text("#pause", "Go live");
    browser.await_count("#managers .unreachable", 0);
    browser.press("#pause", ENTER);
    browser.await_count("#managers .unreachable", 1);

    cluster.swarm.managers[3 - here - first].kill();
    browser.await_text("#status.down", "No leader");
    browser.await_count("#nodes .node.down", 2);
    cluster.swarm.managers[here].kill();
    browser.await_text("#status", "Manager gone");
    assert_eq!(browser.errors(), [] as [Value; 0]);
}

#[test]
fn the_page_needs_its_flag_and_shows_nothing_private() {
    skep(|command| {
        command.args(["run", "--ui"]);
    })
    .refused(2, &["--http"]);
    let mut cluster = Cluster::start(1, 0);
    let http = serve_http(&mut cluster.swarm.managers[0], &["--ui"]);
    let with_page = free_addr();
    let without = free_addr();
    cluster.add_worker(&["--http", &with_page, "--ui"]);
    cluster.add_worker(&["--http", &without]);
    cluster.await_nodes();
    assert_eq!([get(&without, "/").0, get(&without, "/ui/raft.json").0], [404, 404]);
    let (status, body) = get(&with_page, "/ui/raft.json");
    assert!(status == 503 && body.contains("this node is a worker"), "{body}");

    let private = "-d -e KEY=hunter2 --label owner=hunter2 --restart-condition none";
    let check = "--health-cmd 'echo hunter2; false' --health-interval 100ms --health-retries 1";
    cluster.run(&format!("service create --name sick {private} {check} host sh -c 'exec sleep 1000' hunter2")).ok();
    cluster.run(&format!("service create --name missing {private} host /hunter2")).ok();
    eventually("both failures are explained", || {
        let (_, body) = get(&http, "/ui/swarm.json");
        assert!(!body.contains("hunter2"), "{body}");
        (body.contains("unhealthy") && body.contains("could not start")).then_some(())
    });
    for name in ["judgement", "stacks", "events", "machines"] {
        let (status, body) = get(&http, &format!("/ui/{name}.json"));
        assert!(status == 200 && !body.contains("hunter2"), "{name}: {body}");
    }
    for private in ["stack.json", "plots.json", "log"] {
        assert_eq!(get(&http, &format!("/ui/{private}?service=sick")).0, 404, "{private}");
    }
    assert_eq!([get(&http, "/").0, get(&http, "/ui/../node.json").0, get(&http, "/healthz").0], [200, 404, 200]);
}

#[test]
fn managers_and_workers_count_their_tasks_and_connections() {
    let mut cluster = Cluster::start(1, 0);
    let manager = serve_http(&mut cluster.swarm.managers[0], &[]);
    let worker = free_addr();
    cluster.add_worker(&["--http", &worker]);
    cluster.await_nodes();
    let port = 10_000 + (std::process::id() % 5000) as u16;
    let flags = format!("--replicas 3 --constraint node.role==worker -p {port}:80");
    cluster.run(&format!("service create --name idle {flags} host sleep 1000")).ok();
    await_metric(&manager, "skep_service_running_tasks{service=\"idle\"}", |value| value == 3);
    await_metric(&manager, "skep_tasks{state=\"running\"}", |value| value == 3);
    await_metric(&manager, "skep_scheduling_seconds_count", |value| value >= 3);
    await_metric(&manager, "skep_controller_backlog{controller=\"scheduler\"}", |value| value == 0);
    await_metric(&worker, "skep_node_tasks{state=\"running\"}", |value| value == 3);

    // No task listens, so the proxy gives this connection up.
    let _client = eventually("the port is open", || TcpStream::connect((cluster.host("w1"), port)).ok());
    await_metric(&worker, "skep_proxy_accepted_connections_total", |value| value == 1);
    await_metric(&worker, "skep_proxy_failed_connections_total", |value| value == 1);
    await_metric(&worker, "skep_proxy_connections", |value| value == 0);
    for (_, page) in [get(&manager, "/metrics"), get(&worker, "/metrics")] {
        assert_eq!(page.matches("# TYPE ").count(), page.matches("# HELP ").count(), "{page}");
    }

    cluster.run("service rm idle").ok();
    await_metric(&worker, "skep_node_tasks{state=\"running\"}", |value| value == 0);
    eventually("the service's series are gone", || (!get(&manager, "/metrics").1.contains("\"idle\"")).then_some(()));
}
