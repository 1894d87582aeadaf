//! A host's own dockerd, and its containers as the `docker` command shows them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{Host, Kind, Network, quote};
use crate::command::Ended;

impl Host {
    /// Starts dockerd on [`Self::engine_socket`], as the program `engine`. The host needs runc.
    #[track_caller]
    pub fn start_engine(&self) {
        self.start_engine_with("");
    }

    #[track_caller]
    pub fn start_engine_with(&self, flags: &str) {
        // With forwarding off, dockerd enables it and sets the FORWARD policy to DROP, as on a real host.
        self.sh("echo 0 >/proc/sys/net/ipv4/ip_forward").ok();
        let cgroups = format!("--exec-opt native.cgroupdriver=cgroupfs --cgroup-parent /{}", self.engine_cgroup());
        let socket = self.engine_socket().display().to_string();
        self.spawn("engine", &format!("dockerd --host unix://{socket} --data-root $PWD/engine {cgroups} {flags}"));
        self.until("docker version");
    }

    pub fn engine_socket(&self) -> PathBuf {
        match self.kind {
            Kind::Isolated(_) => "/var/run/docker.sock".into(),
            // At the usual path, the host's nodes with built-in containers would find the engine too.
            Kind::SharedPids => self.path().join("engine.sock"),
        }
    }

    pub fn has_engine(&self) -> bool {
        self.path().join("engine").exists()
    }

    /// The `docker` command on the host's engine. Without one, the node answers for the containers.
    #[track_caller]
    pub fn docker(&self, line: &str) -> Ended {
        if self.has_engine() { self.sh(&format!("docker {line}")) } else { self.node_docker(line) }
    }

    /// The `docker` command on the node's socket.
    #[track_caller]
    pub fn node_docker(&self, line: &str) -> Ended {
        self.sh(&format!("docker -H unix://$PWD/data/docker.sock {line}"))
    }

    /// The running containers that these flags of `docker ps` select, ordered by id.
    #[track_caller]
    pub fn containers(&self, flags: &str) -> Vec<Container<'_>> {
        let ids = self.docker(&format!("ps -q --no-trunc {flags}")).ok();
        ids.lines().collect::<BTreeSet<_>>().into_iter().map(|id| self.container(id)).collect()
    }

    pub fn container(&self, id_or_name: &str) -> Container<'_> {
        Container { host: self, id: id_or_name.to_owned() }
    }

    pub(super) fn engine_cgroup(&self) -> &str {
        self.path().file_name().unwrap().to_str().unwrap()
    }
}

/// Its image must have busybox.
pub struct Container<'a> {
    pub host: &'a Host,
    pub id: String,
}

impl Container<'_> {
    #[track_caller]
    pub fn sh(&self, script: &str) -> Ended {
        self.host.docker(&format!("exec {} sh -c {}", self.id, quote(script)))
    }

    /// The pid that it has in its host.
    #[track_caller]
    pub fn pid(&self) -> u32 {
        self.host.docker(&format!("inspect -f '{{{{.State.Pid}}}}' {}", self.id)).ok().parse().unwrap()
    }

    #[track_caller]
    pub fn network(&self) -> Network {
        Network::of(self.host, self.pid())
    }

    /// Runs a program of the host in the container's network.
    #[track_caller]
    pub fn beside(&self, command: &str) -> Ended {
        self.host.sh(&format!("nsenter --net --target {} {command}", self.pid()))
    }

    /// The different answers to twelve requests, sorted. A request without an answer gives `failed`.
    #[track_caller]
    pub fn answers(&self, url: &str) -> Vec<String> {
        let script = format!("for _ in $(seq 12); do timeout 5 wget -qO- {url} || {{ echo failed; break; }}; done");
        self.sh(&script).stdout.lines().map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The IPv4 addresses of `NAME` or `NAME SERVER`, sorted. The server must answer, if only with an error.
    #[track_caller]
    pub fn addresses(&self, query: &str) -> Vec<String> {
        let mut output = String::new();
        self.host.until_eq(true, || {
            output = self.sh(&format!("nslookup -type=a {query}")).stdout;
            output.starts_with("Server:")
        });
        let records = output.lines().skip_while(|line| !line.starts_with("Name:"));
        let mut addresses: Vec<_> =
            records.filter_map(|line| line.strip_prefix("Address: ")).map(str::to_owned).collect();
        addresses.sort();
        addresses
    }
}
