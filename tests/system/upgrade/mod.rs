//! Upgrades hosts with built-in containers from the binary `SKEP_OLD_BIN`, under load. `scripts/compat` runs it.
//!
//! That binary is 0.8.0, unless a test names another release. An older one upgrades on a single machine, or by a [`full_stop`].

mod access;
mod databases;
mod features;
mod floor;
mod local;
mod outside;
mod overlay;
mod processes;
mod sessions;
mod site;
mod traffic;

use std::path::PathBuf;

use crate::frame::{Host, IMAGE, Lan, Runtime, binary, eventually, quote};

const FLAGS: &str = "--containers builtin";
/// The feature level of a swarm whose managers are all upgraded.
pub const NEW_LEVEL: u64 = skep::types::api::FEATURE_LEVEL as u64;

#[test]
#[ignore = "needs the binary of a release: run scripts/compat"]
fn an_upgrade_changes_no_pid_and_fails_no_request() {
    let lan = Lan::start().expect("the machine can run system tests");
    let hosts = [("m", Runtime::Crun), ("w1", Runtime::Runc), ("w2", Runtime::Crun)];
    let hosts = hosts.map(|(name, runtime)| lan.host_with(name, runtime));
    let [m, w1, w2] = &hosts;
    for host in &hosts {
        host.install(&old_binary());
    }
    m.start_node(FLAGS);
    for worker in &[w1, w2] {
        worker.join(m, "worker", FLAGS);
    }
    deploy(m);
    let tasks = running_tasks(m, "web client");
    assert_eq!(tasks.len(), 6, "{tasks:?}");
    // This lists every server, but not the children that it forks to answer requests.
    let servers = r#"ps -eo pid,ppid,args | awk '$3 == "httpd" { parent[$1] = $2 }
        END { for (pid in parent) if (!(parent[pid] in parent)) print pid }' | sort | grep ."#;
    let processes = || hosts.iter().map(|host| host.sh(servers).ok()).collect::<Vec<_>>();
    let pids = processes();

    let load = Load::start(&lan, &hosts);
    // One worker is new beside an old manager, and the other is old beside a new one.
    for host in [w1, m, w2] {
        upgrade(host);
        m.until("skep service create -q --name once --mode global-job -u nobody host true && skep service rm once");
        load.check(&format!("the upgrade of {}", host.name));
    }
    assert_eq!((running_tasks(m, "web client"), processes()), (tasks.clone(), pids));

    // The new binary has taken the containers over.
    for (id, _) in &tasks {
        assert_eq!(m.skep(&format!("exec {id} echo inside")).ok().trim(), "inside");
    }
    for (id, _) in running_tasks(m, "web") {
        assert_eq!(m.skep(&format!("task logs {id}")).ok().matches("serving").count(), 1);
    }
    m.skep("service rm web client").ok();
    for host in &hosts {
        let _ = host.until("! pgrep -f '^httpd -f' && [ -z \"$(ls data/shim/tasks)\" ]");
    }
}

pub fn old_binary() -> PathBuf {
    std::env::var_os("SKEP_OLD_BIN").expect("SKEP_OLD_BIN names the release's binary").into()
}

fn level(manager: &Host) -> u64 {
    manager.skep("--json cluster inspect").json()["feature_level"].as_u64().unwrap()
}

fn upgrade(host: &Host) {
    host.install(&binary());
    host.kill("node", "TERM");
    host.start_node(FLAGS);
    await_new_shim(host);
}

/// Stops every daemon, replaces the binaries, and starts all daemons together.
pub fn full_stop(hosts: &[Host], flags: impl Fn(&Host) -> String) {
    for host in hosts {
        host.kill("node", "TERM");
    }
    for host in hosts {
        host.install(&binary());
    }
    for host in hosts {
        host.spawn("node", &format!("skep run {}", flags(host)));
    }
    for host in hosts {
        host.until("skep status --timeout 1s");
        await_new_shim(host);
    }
}

fn await_new_shim(host: &Host) {
    // A node that has had no task may have no shim.
    host.until("! shim=$(pgrep -of '[s]kep shim') || [ /proc/$shim/exe -ef bin/skep ]");
}

/// On each node, `web` has an ingress port and a host port, and `client` waits for the order to call it over the overlay.
fn deploy(manager: &Host) {
    manager.skep("network create net").ok();
    let common = "service create -q --mode global --network net --stop-signal KILL --restart-delay 0s";
    let web = "--name web -p 8080:80 -p mode=host,published=8081,target=80 --health-cmd 'wget -qO- 127.0.0.1' --health-interval 1s";
    let serve = "sh -c 'echo serving | tee /www/index.html; exec httpd -f -h /www'";
    manager.skep(&format!("{common} {web} {IMAGE} {serve}")).ok();
    let call = format!("until [ -e /tmp/go ]; do sleep 0.1; done; {}", requests("wget -qO-", "web"));
    manager.skep(&format!("{common} --name client {IMAGE} sh -c {}", quote(&call))).ok();
}

/// A script that requests each of `urls` without end, and prints a line for each.
fn requests(program: &str, urls: &str) -> String {
    format!("while sleep 0.05; do for url in {urls}; do timeout 10 {program} $url || echo FAILED $url; done; done")
}

/// The id and the pid of each.
fn running_tasks(manager: &Host, services: &str) -> Vec<(String, u64)> {
    let rows = manager.rows(&format!("service ps {services}")).into_iter().filter(|row| row["state"] == "running");
    rows.map(|row| (row["id"].as_str().unwrap().to_owned(), row["pid"].as_u64().unwrap())).collect()
}

/// Requests from outside the swarm to every published port, and from a container on each node to a service's name.
struct Load<'a> {
    outside: &'a Host,
    manager: &'a Host,
    clients: Vec<String>,
}

impl<'a> Load<'a> {
    fn start(lan: &'a Lan, hosts: &'a [Host]) -> Self {
        let outside = &lan.outside;
        let manager = &hosts[0];
        let urls = hosts.iter().flat_map(|host| [8080, 8081].map(|port| format!("{}:{port}", host.address)));
        let urls = urls.collect::<Vec<_>>().join(" ");
        // Each port leads to each task in turn.
        outside.until(&format!("for url in {urls}; do curl -fsS -m 2 $url $url $url; done"));
        outside.spawn("load", &format!("sh -c {}", quote(&requests("curl -fsS", &urls))));
        let clients: Vec<_> = running_tasks(manager, "client").into_iter().map(|(id, _)| id).collect();
        for client in &clients {
            manager.until(&format!("skep exec {client} timeout 5 sh -c 'wget -qO- web web web && touch /tmp/go'"));
        }
        let load = Self { outside, manager, clients };
        load.check("the start");
        load
    }

    /// Waits for further answers to every client, and checks that no request has failed.
    fn check(&self, after: &str) {
        let logs = || {
            let inside = self.clients.iter().map(|client| self.manager.until(&format!("skep task logs {client} 2>&1")));
            inside.chain([self.outside.log("load")]).collect::<Vec<_>>()
        };
        let answers = |log: &String| log.matches("serving").count();
        let before = logs();
        eventually("every client gets answers", || {
            let now = logs();
            let failures = now.iter().flat_map(|log| log.lines()).filter(|line| !line.ends_with("serving"));
            assert_eq!(failures.collect::<Vec<_>>(), [""; 0], "after {after}");
            now.iter().zip(&before).all(|(now, before)| answers(now) >= answers(before) + 20).then_some(())
        });
    }
}
