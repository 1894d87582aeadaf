//! Hosts on a link that has no way out, with a registry.
//!
//! ```ignore
//! let Some(lan) = Lan::start() else { return };
//! let (m, w) = (lan.host("m"), lan.host_with("w", Runtime::Runc));
//! m.start_node("--containers builtin");
//! w.join(&m, "worker", "--containers builtin");
//! m.skep(&format!("service create -q --name box {IMAGE} sleep 1000")).ok();
//! ```
//!
//! A [`Swarm`] is three such hosts, with or without dockerd. What needs systemd, a firewall or AppArmor runs in a [`Guest`].
//! A test of routes takes [`Pebble`], a [`WebApp`] and an [`Https`] client. A test of backups takes a [`Bucket`],
//! and one of alerts a [`Receiver`].
//!
//! Tests run side by side. One that needs the whole machine begins with [`run_alone`].
//!
//! Dropping a host kills all that runs in it, also when a test has failed. The end of its logs is printed then.

// No test file uses all of it.
#![allow(dead_code)]

mod bucket;
mod guest;
mod host;
mod https;
mod hub;
mod images;
mod load;
mod mirror;
mod pebble;
mod receiver;
mod router;
mod sharing;
mod swarm;
mod switch;
mod webapp;

use std::cell::Cell;
use std::net::Ipv4Addr;

pub use self::bucket::{Bucket, Restic};
pub use self::guest::Guest;
use self::host::{BUSYBOX_FILES, Kind, OUTSIDE};
pub use self::host::{Container, Host, Network, REGISTRY, Runtime, binary, quote};
pub use self::https::Https;
pub use self::images::{Image, Official};
pub use self::load::Load;
pub use self::mirror::Mirror;
pub use self::pebble::Pebble;
pub use self::receiver::Receiver;
pub use self::router::Router;
pub use self::sharing::run_alone;
pub use self::swarm::{Containers, Swarm};
pub use self::switch::Switch;
pub use self::webapp::WebApp;
pub use crate::command::eventually;
use crate::needs;

/// The machine's static busybox with all its programs. It has no `/etc/passwd`, and no command.
pub const IMAGE: &str = "registry.test:5000/box";

/// The network 10.90.0.0/24.
pub struct Lan {
    /// The host 10.90.0.254, which is not in the swarm. It has the bridge `lan` and the registry. It is the gateway and the name
    /// server of the others, but forwards nothing and serves no DNS.
    pub outside: Host,
    hosts: Cell<u8>,
}

impl Lan {
    /// Like [`Lan::start`], for a test that also needs these programs.
    #[track_caller]
    pub fn start_with(programs: &[&str]) -> Option<Self> {
        if !programs.iter().copied().all(needs::tool) {
            return None;
        }
        Self::start()
    }

    /// `None` if the machine lacks root or a program.
    #[track_caller]
    pub fn start() -> Option<Self> {
        let programs = [
            "busybox",
            "catatonit",
            "crun",
            "curl",
            "docker-registry",
            "ip",
            "nft",
            "nsenter",
            "runc",
            "wg",
            "wireguard-go",
        ];
        if !needs::condition(rustix::process::geteuid().is_root(), "root") || !programs.into_iter().all(needs::tool) {
            return None;
        }
        sharing::share_machine();
        let outside = Host::start("outside", OUTSIDE, Kind::Isolated(Runtime::Crun));
        outside.sh(&format!("ip link add lan up type bridge; ip address add {OUTSIDE}/24 dev lan")).ok();
        let storage = format!("{{filesystem: {{rootdirectory: {}/registry}}}}", outside.path().display());
        let log = "{level: error, accesslog: {disabled: true}}";
        outside
            .write("registry.yml", format!("version: 0.1\nlog: {log}\nstorage: {storage}\nhttp: {{addr: ':5000'}}\n"));
        outside.spawn("registry", "docker-registry serve registry.yml");
        outside.until(&format!("curl -fsS {REGISTRY}/v2/"));
        let lan = Self { outside, hosts: Cell::new(0) };
        lan.push("box", "");
        Some(lan)
    }

    /// A host with crun. The first has the address 10.90.0.1 on `eth0`, the next 10.90.0.2.
    #[track_caller]
    pub fn host(&self, name: &str) -> Host {
        self.host_with(name, Runtime::Crun)
    }

    #[track_caller]
    pub fn host_with(&self, name: &str, runtime: Runtime) -> Host {
        self.hosts.set(self.hosts.get() + 1);
        let host = Host::start(name, Ipv4Addr::new(10, 90, 0, self.hosts.get()), Kind::Isolated(runtime));
        self.plug_in(&host);
        host
    }

    /// A host in a subnet of its own: the first has 10.90.1.1, the next 10.90.2.1. [`Self::outside`] becomes their router.
    #[track_caller]
    pub fn routed_host(&self, name: &str, runtime: Runtime) -> Host {
        self.hosts.set(self.hosts.get() + 1);
        let host = Host::start(name, Ipv4Addr::new(10, 90, self.hosts.get(), 1), Kind::Isolated(runtime));
        // A bridge without a fixed link address takes that of a new port, and the hosts would lose their router.
        let route = format!(
            "ip link set lan address 02:00:00:90:00:fe; ip address add {}/24 dev lan
             sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.lan.send_redirects=0",
            gateway(&host)
        );
        self.outside.sh(&route).ok();
        self.plug_in(&host);
        host
    }

    /// Cuts the host's power and boots it. It keeps the files below [`Host::path`], and starts no program.
    #[track_caller]
    pub fn reboot(&self, host: &mut Host) {
        let mac = host.sh("ip -json link show eth0").json()[0]["address"].clone();
        host.sh("ip link delete eth0").ok();
        host.restart();
        self.plug_in(host);
        host.sh(&format!("ip link set eth0 address {mac}")).ok();
    }

    /// Sets the bridge's end of the host's `eth0` to `up` or `down`.
    #[track_caller]
    pub fn set_link(&self, host: &Host, state: &str) {
        self.outside.sh(&format!("ip link set {}-eth0 {state}", host.name)).ok();
    }

    /// Serves DNS on an address of [`Self::outside`]. The only name is `outside.test`, which has that address.
    #[track_caller]
    pub fn serve_dns(&self, address: Ipv4Addr) {
        self.outside.write("dns.py", include_str!("dns.py"));
        self.outside.spawn(&format!("dns-{address}"), &format!("python3 dns.py {address}"));
        self.outside.until(&format!("busybox nslookup -type=a outside.test {address}"));
    }

    #[track_caller]
    fn plug_in(&self, host: &Host) {
        self.connect(host, "eth0");
        host.sh(&format!("ip address add {}/24 dev eth0; ip route add default via {}", host.address, gateway(host)))
            .ok();
    }

    /// Gives a host a link to the bridge, without an address. The bridge's end is named `HOST-LINK`.
    #[track_caller]
    pub fn connect(&self, host: &Host, link: &str) {
        let end = format!("{}-{link}", host.name);
        let add = format!("link add {end} up master lan type veth peer name {link} netns {}", host.pid());
        // Only outside the hosts does that pid name a process.
        let mut command = std::process::Command::new("nsenter");
        command.args(["--net", "--target", &self.outside.pid().to_string(), "ip"]).args(add.split(' '));
        assert!(command.status().unwrap().success(), "cannot add {end}");
        host.sh(&format!("ip link set {link} up")).ok();
    }

    /// Pushes the files of [`IMAGE`] under another name, after `script` has changed them in its working directory. Returns the
    /// image's full name.
    #[track_caller]
    pub fn push(&self, name: &str, script: &str) -> String {
        let push = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/push-image");
        let build = format!(
            "cd \"$(mktemp -d -p .)\"; {BUSYBOX_FILES}
             {script}
             {} http://{REGISTRY} {name}:latest .",
            quote(push)
        );
        self.outside.sh(&build).ok();
        format!("{REGISTRY}/{name}")
    }
}

fn gateway(host: &Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 90, host.address.octets()[2], 254)
}
