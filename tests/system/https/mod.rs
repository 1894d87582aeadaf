//! HTTPS on three managers, with Pebble as the authority. `h1` and `h2` have built-in containers, and `h3` has an engine.

mod certificates;
mod encrypted;
mod failures;
mod front;
mod gaps;
mod guests;
mod guides;
mod libraries;
mod login;
mod maintenance;
mod mounted;
mod requests;
mod speed;
mod switching;
mod updates;

use std::time::Duration;

use crate::frame::{Containers, Host, Https, Image, Load, Pebble, Runtime, Swarm, WebApp, binary};
use crate::needs;

const START_FIRST: &str = "--update-order start-first --update-monitor 1ms";
const A_DAY: Duration = Duration::from_secs(86_400);

struct Site<'a> {
    swarm: &'a Swarm,
    pebble: Pebble<'a>,
    image: String,
}

fn three_managers() -> Option<Swarm> {
    let kinds = [Containers::Builtin(Runtime::Crun), Containers::Builtin(Runtime::Runc), Containers::Engine];
    let swarm = needs::tool("haproxy").then(|| Swarm::prepare(kinds))??;
    // The shim executes its own path in an upgrade, so that must be no link.
    for host in &swarm.hosts {
        host.install(&binary());
    }
    swarm.form("manager");
    for host in &swarm.hosts {
        host.install_webapp();
    }
    Some(swarm)
}

impl<'a> Site<'a> {
    /// Turns HTTPS on. The authority's certificates last for `lifetime`.
    #[track_caller]
    fn enable(swarm: &'a Swarm, lifetime: Duration) -> Option<Self> {
        let pebble = Pebble::start(&swarm.lan, lifetime)?;
        let image = Image::webapp()?.push(&swarm.lan, "webapp:latest");
        swarm.hosts[0].skep(&format!("https enable --email op@shop.test {}", pebble.flags())).ok();
        Some(Self { swarm, pebble, image })
    }

    const fn manager(&self) -> &'a Host {
        &self.swarm.hosts[0]
    }

    const fn outside(&self) -> &'a Host {
        &self.swarm.lan.outside
    }

    /// Points a name at all entry nodes.
    #[track_caller]
    fn point(&self, name: &str) {
        self.pebble.point(name, &self.swarm.hosts.each_ref().map(|host| host.address));
    }

    /// Serves `NAME.test` from containers, and waits until every entry node answers.
    #[track_caller]
    fn serve_containers(&self, name: &str, flags: &str) {
        self.serve(name, &format!("{flags} {}", WebApp::container(&self.image)));
    }

    #[track_caller]
    fn serve_processes(&self, name: &str, flags: &str) {
        self.serve(name, &format!("{flags} {}", WebApp::process()));
    }

    #[track_caller]
    fn serve(&self, name: &str, rest: &str) {
        self.point(&format!("{name}.test"));
        self.manager()
            .skep(&format!("service create -q --name {name} --route {name}.test:80 {START_FIRST} {rest}"))
            .ok();
        self.await_answer(&format!("{name}.test"));
    }

    #[track_caller]
    fn await_answer(&self, url: &str) {
        for client in self.clients() {
            self.outside().until_eq(None, || client.post(url).err().map(|error| error.to_string()));
        }
    }

    /// One for each entry node.
    fn clients(&self) -> [Https; 3] {
        self.swarm.hosts.each_ref().map(|host| Https::new(self.outside(), host.address, &self.pebble.root_file()))
    }

    fn loads(&self, url: &str) -> Loads {
        Loads(self.clients().map(|client| Load::posts(&client, url)))
    }

    /// The beginning of a command of [`Self::outside`] that trusts the authority.
    fn curl(&self) -> String {
        format!("curl -sS -m 20 --cacert {}", self.pebble.root_file())
    }

    #[track_caller]
    fn leader(&self) -> &'a Host {
        let name = self.manager().until("skep node ls | awk '/[Ll]eader/' | grep -ow 'h[123]'");
        self.swarm.hosts.iter().find(|host| host.name == name).unwrap()
    }
}

/// POSTs through every entry node.
struct Loads([Load; 3]);

impl Loads {
    #[track_caller]
    fn check(&self, during: &str) {
        for load in &self.0 {
            load.check(during);
        }
    }

    fn answers(&self) -> usize {
        self.0.iter().map(Load::answers).sum()
    }
}

/// Replaces each host's binary with another build of this version, and waits until its shim has executed that.
#[track_caller]
fn upgrade(swarm: &Swarm) {
    let newer = swarm.lan.outside.path().join("newer");
    std::fs::write(&newer, [std::fs::read(binary()).unwrap(), b"other".to_vec()].concat()).unwrap();
    for host in &swarm.hosts {
        host.install(&newer);
        host.restart_node("");
        host.until("[ /proc/$(pgrep -of '[s]kep shim')/exe -ef bin/skep ]");
    }
}
