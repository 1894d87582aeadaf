//! Overlay networks between hosts with a real Docker engine each. `tests/system/engines` checks more.

use std::collections::BTreeSet;

use serde_json::Value;

use super::engine::{self, Host, IMAGE};
use super::needs;
use super::swarm::{Ended, Swarm, eventually};
use super::workloads::run_on;

/// Managers `m1`, `m2`, each on a host of its own, joined by one cable.
pub struct Hosts {
    /// Before `hosts`, which must outlive it.
    pub swarm: Swarm,
    pub hosts: Vec<Host>,
}

impl Hosts {
    /// `wrapper` runs the daemons.
    pub fn start(count: usize, wrapper: &[&str]) -> Self {
        let mut all = Self { swarm: Swarm::empty(), hosts: (0..count).map(|_| Host::with_docker()).collect() };
        let peer = all.hosts.get(1).map_or("name loose".to_owned(), |host| format!("name eth0 netns {}", host.pid()));
        all.hosts[0].sh(&format!("ip link add eth0 type veth peer {peer}")).ok();
        for (host, number) in all.hosts.iter().zip(1..) {
            host.sh(&format!("ip link set eth0 up; ip address add 192.0.2.{number}/24 dev eth0")).ok();
            all.swarm.join(|manager| {
                host.configure(manager);
                manager.wrapper.extend(wrapper.iter().map(|word| (*word).to_owned()));
                manager.addr = format!("192.0.2.{number}:4242");
            });
        }
        all
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> Ended {
        run_on(&self.swarm.managers[0], line)
    }

    /// Creates a service that answers HTTP with its name and slot.
    #[track_caller]
    pub fn create(&self, name: &str, flags: &str) {
        let script = "hostname >/www/index.html; httpd -h /www; trap exit TERM; sleep 1000 & wait";
        let flags = format!("--name {name} --hostname '{name}{{{{.Task.Slot}}}}' {flags}");
        self.run(&format!("service create {flags} {IMAGE} sh -c '{script}'")).ok();
    }

    /// The distinct answers that a container on the first host gets to four requests.
    #[track_caller]
    fn answers(&self, container: &str, name: &str) -> String {
        let script = format!("for i in 1 2 3 4; do timeout 5 wget -qO- {name} || {{ echo failed; break; }}; done");
        let answers = self.hosts[0].docker(&format!("exec {container} sh -c '{script}'")).ok();
        answers.lines().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" ")
    }

    #[track_caller]
    pub fn await_answers(&self, container: &str, name: &str, expected: &str) {
        let what = format!("{name} answers {expected}");
        eventually(&what, || (self.answers(container, name) == expected).then_some(()));
    }

    /// The container of a service on the first host.
    #[track_caller]
    pub fn container(&self, service: &str) -> String {
        self.hosts[0].docker(&format!("ps -q -f label=com.docker.swarm.service.name={service}")).ok()
    }

    /// What overlays change on the hosts.
    fn state(&self) -> Vec<String> {
        let script = "ls /run/netns 2>/dev/null || true; ip -brief link | cut -d ' ' -f 1; ip route | cut -d ' ' -f 1; \
                      nft list tables; iptables -S; iptables -t nat -S";
        self.hosts.iter().flat_map(|host| [host.sh(script).ok(), host.docker("network ls -q").ok()]).collect()
    }
}

fn is_possible() -> bool {
    engine::is_possible() && needs::tool("nft")
}

#[test]
fn containers_on_two_hosts_reach_each_other_by_name_without_the_daemons_and_leave_nothing() {
    if !is_possible() {
        return;
    }
    let mut all = Hosts::start(2, &[]);
    let before = all.state();
    all.run("network create --attachable front").ok();
    all.run("network create --internal back").ok();
    all.create("client", "--network front --constraint node.hostname==m1");
    all.create("db", "--network back --constraint node.hostname==m2");
    all.create("web", "--network name=front,alias=www --network back --replicas 2 --replicas-max-per-node 1");
    let client = all.container("client");
    let web = all.container("web");
    all.await_answers(&client, "www", "web1 web2");
    all.await_answers(&web, "web", "web1 web2");
    all.await_answers(&web, "db", "db1");
    assert_eq!(all.answers(&client, "web2"), "web2");
    assert_eq!(all.answers(&client, "db"), "failed");

    all.hosts[0].docker(&format!("run -d --name solo {IMAGE} sleep 1000")).ok();
    all.run("network connect front solo").ok();
    assert_eq!(all.answers("solo", "web"), "web1 web2");

    for manager in &mut all.swarm.managers {
        manager.kill();
    }
    assert_eq!(all.answers(&client, "web"), "web1 web2");
    for manager in &mut all.swarm.managers {
        manager.start();
    }
    all.swarm.converge();
    all.create("late", "--network front --constraint node.hostname==m2");
    all.await_answers("solo", "late", "late1");
    assert_eq!(all.container("client"), client);

    all.run("network disconnect front solo").ok();
    all.hosts[0].docker("rm -f solo").ok();
    all.run("service rm client db web late").ok();
    // The tunnel belongs to the swarm, and not to a service.
    all.run("cluster update --encrypt-traffic=false").ok();
    eventually("the hosts are as they were", || (all.state() == before).then_some(()));
}

#[test]
fn a_task_says_that_its_node_lacks_the_privileges_for_overlays() {
    if !is_possible() || !needs::tool("setpriv") {
        return;
    }
    let all = Hosts::start(1, &["setpriv", "--bounding-set", "-net_admin"]);
    let before = all.state();
    all.run("network create front").ok();
    all.create("web", "-d --network front --restart-condition none");
    let task: Value = eventually("the task is rejected", || {
        all.run("--json service ps web -f state=rejected").json().as_array()?.first().cloned()
    });
    assert!(task["error"].as_str().unwrap().contains("overlay networks need root"), "{task}");
    assert_eq!(all.state(), before);
}
