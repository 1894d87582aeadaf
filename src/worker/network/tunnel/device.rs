//! Creates the namespace and the device, and runs `wg`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::key::Key;
use super::peers::{self, Dump, Loss, Peers};
use super::requirements::{NO_WIREGUARD, PROGRAM};
use crate::linux::net::{self, in_namespace, ip};
use crate::linux::programs::run;
use crate::network::overlay::Hosts;
use crate::network::overlay::names::{TUNNEL_PREFIX, tunnel_device, tunnel_namespace, tunnel_path};
use crate::network::state::TunnelState;
use skep_base::sys::child::find_program;
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::time::monotonic;
use skep_base::types::NodeId;
use skep_base::types::workload::tunnel::address;
use skep_transport::links::{self, Link};

/// It is held open, because a device in a namespace whose name was deleted keeps its UDP port until it is removed.
#[derive(Debug)]
pub struct Namespace {
    pub node: NodeId,
    file: File,
}

#[derive(Debug, Default)]
pub struct Device {
    peers: Peers,
    /// What it was last made to match.
    applied: Option<(TunnelState, Hosts)>,
}

impl Namespace {
    pub fn open(node: NodeId) -> io::Result<Self> {
        let mut file = File::open(tunnel_path(node)).ok();
        if !net::is_namespace(&tunnel_path(node)) {
            file = None;
        }
        file.map(|file| Self { node, file }).context("the tunnel's namespace has vanished")
    }

    pub fn create(node: NodeId) -> io::Result<Self> {
        // A killed `ip` may have left an empty file.
        let _ = fs::remove_file(tunnel_path(node));
        ip(&format!("netns add {}\n", tunnel_namespace(node)))?;
        Self::open(node)
    }

    pub fn has_its_name(&self) -> bool {
        let id = |file: fs::Metadata| (file.dev(), file.ino());
        self.file.metadata().map(id).ok() == fs::metadata(tunnel_path(self.node)).map(id).ok()
    }

    pub fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        in_namespace(&PathBuf::from(format!("/proc/self/fd/{}", self.file.as_raw_fd())), work)
    }

    /// There may be none. `wireguard-go` ends with its device, and then deletes its socket, even if that is its successor's by now.
    pub fn remove_device(&self) {
        let name = tunnel_device(self.node);
        let _ = self.enter(|| ip(&format!("link delete dev {name}\n")));
        let socket = Path::new(SOCKET_DIR).join(name + ".sock");
        let deadline = monotonic() + EXIT_PATIENCE;
        while UnixStream::connect(&socket).is_ok() && monotonic() < deadline {
            std::thread::sleep(EXIT_POLL);
        }
        let _ = fs::remove_file(socket);
    }

    pub fn remove(self) {
        net::attempt("ip", &format!("netns delete {}\n", tunnel_namespace(self.node)));
    }
}

impl Device {
    pub fn last_handshake(&self, node: NodeId) -> Option<u64> {
        self.peers.last_handshake(node)
    }

    /// Whether [`Self::apply`] has succeeded with these, and the link is as it left it. Starts no program. The probes notice a
    /// wrong key, peer or route.
    pub fn matches(&self, namespace: &Namespace, state: &TunnelState, hosts: &Hosts) -> bool {
        let links = || net::set_sysctls(&SYSCTLS).and_then(|()| links::list());
        self.applied.as_ref().is_some_and(|applied| applied.0 == *state && applied.1 == *hosts)
            && namespace.enter(links).is_ok_and(|links| links.iter().any(|link| is_configured(link, state)))
    }

    /// Builds or repairs the device, and sets its key and its peers.
    pub fn apply(
        &mut self,
        namespace: &Namespace,
        key: &Key,
        state: &TunnelState,
        hosts: &Hosts,
        lost: &BTreeMap<NodeId, Loss>,
    ) -> io::Result<()> {
        self.applied = None;
        let name = tunnel_device(state.node);
        let port = state.own.end.port;
        let show = || Dump::parse(&run("wg", &["show", &name, "dump"], "").ok()?);
        let found = match namespace.enter(|| Ok(show()))? {
            Some(found) if found.port == port => found,
            _ => create(namespace, state).map(|()| Dump::default())?,
        };
        let changes = self.peers.changes(state, hosts, &found, lost);
        namespace.enter(|| {
            if found.public_key != key.public {
                run(
                    "wg",
                    &["set", &name, "listen-port", &port.to_string(), "private-key", "/dev/stdin"],
                    &key.private,
                )?;
            }
            configure_link(state)?;
            changes.iter().flat_map(|changes| changes.chunks(PEERS_PER_COMMAND)).try_for_each(|peers| {
                let words = ["set", &name].into_iter().chain(peers.iter().flat_map(|peer| peer.split(' ')));
                run("wg", &words.collect::<Vec<_>>(), "").map(drop)
            })
        })?;
        if let Some(clash) = peers::clash(state) {
            bail!("{clash}");
        }
        self.applied = Some((state.clone(), hosts.clone()));
        Ok(())
    }
}

/// Whether a child of the shim is the `wireguard-go` of a tunnel, and not something that a task has left behind.
pub fn is_own_process(pid: i32) -> bool {
    let is_root = fs::metadata(format!("/proc/{pid}")).is_ok_and(|process| process.uid() == 0);
    let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let is_program = |(program, rest): (&str, &str)| program.ends_with(PROGRAM) && rest.starts_with(TUNNEL_PREFIX);
    is_root && command.split_once('\0').is_some_and(is_program)
}

/// The device is created on the host, so that its UDP socket stays there.
fn create(namespace: &Namespace, state: &TunnelState) -> io::Result<()> {
    let name = tunnel_device(state.node);
    let port = state.own.end.port;
    let mtu = state.mtu;
    namespace.remove_device();
    // A shim may have been killed before it moved one.
    net::attempt("ip", &format!("link delete dev {name}\n"));
    // `wireguard-go` would not say so.
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).map_err(|error| {
        io::Error::other(format!(
            "cannot listen on {port}/udp: {}; `skep run --tunnel-port` sets another port",
            describe(&error)
        ))
    })?;
    if ip(&format!("link add name {name} type wireguard\n")).is_err() {
        find_program(PROGRAM).ok().context(NO_WIREGUARD)?;
        run(PROGRAM, &[&name], "")
            .ok()
            .context(format!("`{PROGRAM}` cannot create a device; it needs /dev/net/tun"))?;
        // It answers once it has looked the device up by its name, which it can only do on the host.
        run("wg", &["show", &name, "listen-port"], "")?;
    }
    ip(&format!("link set dev {name} mtu {mtu}\nlink set dev {name} netns {}\n", tunnel_namespace(state.node)))
}

/// In the namespace. Each line leaves a link that is right as it is.
fn configure_link(state: &TunnelState) -> io::Result<()> {
    let name = tunnel_device(state.node);
    let own = address(state.node);
    let mtu = state.mtu;
    net::set_sysctls(&SYSCTLS)?;
    ip(&format!(
        "link set dev lo up\n\
         link set dev {name} mtu {mtu} up\n\
         address replace {own}/32 dev {name}\n\
         route replace 240.0.0.0/4 dev {name} src {own}\n"
    ))
}

fn is_configured(link: &Link, state: &TunnelState) -> bool {
    link.ifname == tunnel_device(state.node)
        && link.is_up
        && link.mtu == state.mtu
        && link.has_address(address(state.node).into())
}

const SYSCTLS: [(&str, &str); 2] = [("ipv4/ip_forward", "0"), ("ipv6/conf/all/disable_ipv6", "1")];
/// Where `wireguard-go` listens for `wg`.
const SOCKET_DIR: &str = "/var/run/wireguard";
const EXIT_PATIENCE: Duration = Duration::from_secs(5);
const EXIT_POLL: Duration = Duration::from_millis(20);
/// Keeps a command line far below the kernel's limit.
const PEERS_PER_COMMAND: usize = 500;
