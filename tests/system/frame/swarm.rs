//! Three hosts for the slow tests, which run whole stacks.

use std::time::Duration;

use super::{Container, Host, Lan, OUTSIDE, Runtime};
use crate::needs;

/// The hosts `h1`, `h2` and `h3`. `h1` is a manager. The outside serves DNS, and the text `outside` as `outside.test`.
pub struct Swarm {
    pub hosts: [Host; 3],
    pub lan: Lan,
    containers: [Containers; 3],
}

/// What runs the containers of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Containers {
    Engine,
    Builtin(Runtime),
}

impl Swarm {
    /// The hosts, on which nothing runs until [`Self::form`]. `None` if the machine lacks root or a program.
    #[track_caller]
    pub fn prepare(containers: [Containers; 3]) -> Option<Self> {
        let programs = ["docker", "dockerd", "iptables-save", "python3"];
        let mut lan = programs.into_iter().all(needs::tool).then(Lan::start)??;
        lan.outside.patience = PATIENCE;
        lan.outside.sh("sysctl -qew net.bridge.bridge-nf-call-iptables=0").ok();
        lan.outside.write("www/index.html", "outside\n");
        lan.outside.spawn("httpd", "busybox httpd -f -h www");
        lan.serve_dns(OUTSIDE);
        let hosts = std::array::from_fn(|index| {
            let runtime = if let Containers::Builtin(runtime) = containers[index] { runtime } else { Runtime::Runc };
            let mut host = lan.host_with(&format!("h{}", index + 1), runtime);
            host.patience = PATIENCE;
            host
        });
        Some(Self { hosts, lan, containers })
    }

    /// Starts the engines and the nodes. `h2` and `h3` join as a `worker` or a `manager`.
    #[track_caller]
    pub fn form(&self, role: &str) {
        self.start_engines();
        let [h1, others @ ..] = &self.hosts;
        h1.start_node(h1.container_flags());
        for host in others {
            host.join(h1, role, host.container_flags());
        }
        let voters = || h1.rows("members").iter().filter(|member| member["role"] == "voter").count();
        h1.until_eq(if role == "manager" { 3 } else { 1 }, voters);
    }

    /// The first part of [`Self::form`], for a test that starts the nodes itself.
    #[track_caller]
    pub fn start_engines(&self) {
        for (host, containers) in self.hosts.iter().zip(self.containers) {
            if containers == Containers::Engine {
                host.start_engine();
            }
        }
    }

    /// The running containers of a service, in the order of the hosts.
    #[track_caller]
    pub fn containers(&self, service: &str) -> Vec<Container<'_>> {
        self.hosts.iter().flat_map(|host| host.containers(&filter(service))).collect()
    }

    /// Waits for a running container of a service, and returns that of the first host which has one.
    #[track_caller]
    pub fn container(&self, service: &str) -> Container<'_> {
        let mut found = None;
        self.lan.outside.until_eq(true, || {
            found = self.hosts.iter().find_map(|host| host.containers(&filter(service)).pop());
            found.is_some()
        });
        found.unwrap()
    }

    /// The id and the pid of every running container.
    #[track_caller]
    pub fn container_pids(&self) -> Vec<(String, u32)> {
        let containers = self.hosts.iter().flat_map(|host| host.containers(""));
        containers.map(|container| (container.id.clone(), container.pid())).collect()
    }
}

impl Host {
    /// The flags of `skep run` for the host's engine, or else for built-in containers.
    pub fn container_flags(&self) -> &'static str {
        if self.has_engine() { "--engine-socket /run/docker.sock" } else { "--containers builtin" }
    }

    /// Stops the node of a [`Swarm`], and starts it with further flags.
    #[track_caller]
    pub fn restart_node(&self, flags: &str) {
        self.kill("node", "TERM");
        self.start_node(&format!("{} {flags}", self.container_flags()));
    }

    /// What a removed stack must leave as it was: links, routes, firewall, namespaces, networks and containers.
    #[track_caller]
    pub fn footprint(&self) -> Vec<String> {
        let parts = [
            self.sh("ip -brief link | sed 's/[@ ].*//; s/^veth.*/veth/'; ip route; ip netns; nft list tables"),
            self.sh(r"iptables-save | sed '/^#/d; s/ \[[0-9:]*\]$//'"),
            self.docker("network ls --format '{{.Name}}'"),
            self.docker("ps -a --format '{{.Names}} {{.State}}'"),
        ];
        parts.map(|part| part.ok()).join("\n").lines().map(str::to_owned).collect()
    }
}

fn filter(service: &str) -> String {
    format!("--filter label=com.docker.swarm.service.name={service}")
}

/// Three engines and their health checks keep a small machine busy.
const PATIENCE: Duration = Duration::from_secs(180);
