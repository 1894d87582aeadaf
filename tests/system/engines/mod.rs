//! The stack of `stack.yml` on three hosts with a real dockerd each.
//!
//! Such a swarm is slow to set up, so a test takes it through several steps. Each step is a function named for its claim.

mod changes;
mod networks;
mod ports;
mod speed;
mod standalone;
mod upgrade;

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::frame::{Container, Containers, Host, Image, Load, Swarm};

/// The stack `app`. `h1` is the only manager.
struct App {
    swarm: Swarm,
    /// Of each host, before the stack was deployed.
    footprints: [Vec<String>; 3],
}

impl App {
    fn start() -> Option<Self> {
        let swarm = Swarm::prepare([Containers::Engine; 3])?;
        swarm.form("worker");
        // These tests are about the ports of plain traffic, and expect no namespace to outlast the stack.
        swarm.hosts[0].skep("cluster update --encrypt-traffic=false").ok();
        Self::start_on(swarm)
    }

    fn start_on(swarm: Swarm) -> Option<Self> {
        let image = Image::busybox()?;
        let archive = image.archive("box:latest");
        swarm.lan.outside.sh(&format!("ip address add {OTHER_DNS}/24 dev lan")).ok();
        swarm.lan.serve_dns(OTHER_DNS);
        for host in &swarm.hosts {
            host.docker(&format!("load -i {archive}")).ok();
            // The user's own container, which skep must leave alone.
            host.docker("run -d --name own --restart always --stop-timeout 0 box sleep 100000").ok();
        }
        let app = Self { footprints: swarm.hosts.each_ref().map(Host::footprint), swarm };
        app.manager().write("password", "hush");
        app.manager().write("stack.yml", include_str!("stack.yml"));
        app.deploy();
        Some(app)
    }

    fn deploy(&self) {
        self.manager().sh(&format!("{UNRESOLVED} skep stack deploy -c stack.yml app")).ok();
        self.until_answers("client", "web", &REPLICAS);
    }

    /// Removes the stack, and checks that every host is as it was.
    fn remove(self) {
        self.manager().skep("stack rm app").ok();
        for (host, before) in self.swarm.hosts.iter().zip(self.footprints) {
            host.until_eq(before, || host.footprint());
        }
    }

    const fn manager(&self) -> &Host {
        &self.swarm.hosts[0]
    }

    const fn outside(&self) -> &Host {
        &self.swarm.lan.outside
    }

    #[track_caller]
    fn task(&self, service: &str) -> Container<'_> {
        self.swarm.container(&format!("app_{service}"))
    }

    /// Waits until a task of the service `from` gets exactly these answers.
    #[track_caller]
    fn until_answers(&self, from: &str, url: &str, expected: &[&str]) {
        self.manager().until_eq(expected, || self.task(from).answers(url));
    }

    /// Requests to the virtual address of `web`, and to its published port.
    fn load(&self) -> Vec<Load> {
        let client = self.task("client");
        vec![
            Load::start(client.network(), &format!("{}:80", client.addresses("web")[0])),
            Load::start(self.outside().network(), &format!("{}:8080", self.swarm.hosts[1].address)),
        ]
    }

    /// Runs a job on every node that calls `web` over the overlay.
    fn probe_every_node(&self) {
        let manager = self.manager();
        let create = "skep service create -q --name probe --mode global-job --network app_front box wget -qO- web";
        manager.sh(&format!("{UNRESOLVED} {create}")).ok();
        let completed = || manager.rows("service ps probe").iter().filter(|task| task["state"] == "complete").count();
        manager.until_eq(3, completed);
        manager.skep("service rm probe").ok();
    }
}

/// Waits until `web` answers a host at `ADDRESS:PORT`.
#[track_caller]
fn until_open(from: &Host, url: &str) {
    from.until_eq(Ok(true), || is_web(from, url));
}

#[track_caller]
fn until_closed(from: &Host, url: &str, error: io::ErrorKind) {
    from.until_eq(Err(error), || is_web(from, url));
}

fn is_web(from: &Host, url: &str) -> Result<bool, io::ErrorKind> {
    let answer = from.network().get(url, REQUEST_TIMEOUT);
    answer.map(|body| REPLICAS.contains(&&*body)).map_err(|error| error.kind())
}

/// What the tasks of `web` answer.
const REPLICAS: [&str; 3] = ["web1", "web2", "web3"];
/// The name server of the service `far`.
const OTHER_DNS: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 253);
/// Only the engines have the image `box`.
const UNRESOLVED: &str = "SKEP_RESOLVE_IMAGE=never";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
