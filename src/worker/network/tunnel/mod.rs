//! The WireGuard device that carries a node's encrypted traffic.
//!
//! ```text
//!  VXLAN of encrypted overlays --+
//!                                +-- skw* ==|== UDP 4243 ~~ other nodes
//!  the proxy's hop --------------+          |
//!            a namespace without any other link | the host, which has only WireGuard's socket
//! ```
//!
//! What must be encrypted is sent from sockets in that namespace. Without the device, a key or a peer it has no way out, so no
//! firewall rule is needed to keep it from leaving in the clear. No process of the host can send into the namespace.
//!
//! Not here: who the peers are (the daemon's `tasks`), the VXLAN devices (`overlay`), and the relay of published ports (`proxy`).
//!
//! Invariants: the device outlives this process, and a new [`Tunnel`] adopts it without disturbing traffic. The private key is
//! only in its file, in memory, and in the standard input and output of `wg`. No program is started while nothing changes and all
//! peers answer.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::files::{self, StateFiles};
use super::overlay::Hosts;
use super::routes::{default_routes, routing_table};
use super::state::{PeerStatus, TunnelState, TunnelStatus};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::NodeId;
use skep_base::types::workload::tunnel::{Encryption, End, Fault, PATH_MTUS, Peer, Report};
use skep_transport::links;

mod device;
mod key;
mod peers;
mod probes;
pub mod requirements;

pub use device::is_own_process;
use device::{Device, Namespace};
use key::Key;
use probes::Probes;

#[derive(Debug)]
pub struct Tunnel {
    files: StateFiles,
    state: Option<TunnelState>,
    is_current: bool,
    is_saved: bool,
    key: Option<Key>,
    link_mtu: u32,
    /// The node has been found to have all that a device needs.
    is_capable: bool,
    namespace: Option<Namespace>,
    device: Device,
    probes: Probes,
    error: Option<String>,
    /// As in its file.
    report: Report,
    check_at: Instant,
    probe_at: Instant,
}

impl Tunnel {
    /// Reads the state that an earlier shim has left. Changes nothing yet.
    pub fn load(files: StateFiles) -> Self {
        let state: Option<TunnelState> = load(&files.tunnel());
        Self {
            namespace: state.as_ref().and_then(|state| Namespace::open(state.node).ok()),
            state,
            is_current: false,
            is_saved: true,
            key: Key::load(&files.tunnel_key()),
            link_mtu: *PATH_MTUS.end(),
            is_capable: false,
            device: Device::default(),
            probes: Probes::default(),
            error: None,
            report: saved_report(&files),
            check_at: Instant::default(),
            probe_at: Instant::default(),
            files,
        }
    }

    pub const fn state(&self) -> Option<&TunnelState> {
        self.state.as_ref()
    }

    /// Takes effect at the next [`Self::maintain`]. `None` forgets the key too.
    pub fn set(&mut self, state: Option<TunnelState>) {
        self.is_current = true;
        if self.state.as_ref().is_some_and(|before| state.as_ref().is_none_or(|state| state.node != before.node)) {
            self.remove_device();
            self.key = None;
            self.error = None;
            self.report = Report::default();
            for file in [self.files.tunnel_key(), self.files.tunnel_report(), self.files.tunnel()] {
                // A full disk may have kept it from being written.
                let _ = fs::remove_file(file);
            }
        }
        if self.state != state {
            self.state = state;
            self.is_saved = false;
            self.check_at = Instant::default();
            // A peer may have another key or address.
            self.probes.make_all_due();
        }
    }

    /// Replaces only the peers, while the daemon is down. The status then makes a daemon send its state again.
    pub fn set_peers(&mut self, peers: BTreeMap<NodeId, Peer>) {
        // The former peers go, because one of them may be removed from the swarm meanwhile.
        self.set(self.state.clone().map(|state| TunnelState { peers, former_keys: Default::default(), ..state }));
        self.is_current = false;
    }

    /// Keeps the namespace for as long as the state or an overlay of `overlays_node` uses it. Returns whether it is a new one.
    pub fn provide_namespace(&mut self, overlays_node: Option<NodeId>) -> bool {
        let wanted = overlays_node.or(self.state.as_ref().filter(|state| state.is_used).map(|state| state.node));
        if self.namespace.as_ref().is_some_and(|namespace| wanted == Some(namespace.node) && namespace.has_its_name()) {
            return false;
        }
        self.remove();
        let Some(node) = wanted else { return false };
        // `apply` reports a namespace that is missing.
        self.namespace = Namespace::open(node).or_else(|_| Namespace::create(node)).ok();
        if self.namespace.is_some() {
            self.check_at = Instant::default();
        }
        self.namespace.is_some()
    }

    /// Removes the device and its namespace. The files stay for the next shim.
    pub fn remove(&mut self) {
        self.remove_device();
        if let Some(namespace) = self.namespace.take() {
            namespace.remove();
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.state.as_ref().map(|it| if it.peers.is_empty() { self.check_at } else { self.check_at.min(self.probe_at) })
    }

    /// Probes the peers, and makes the device match the state, as far as either is due.
    pub fn maintain(&mut self, hosts: &Hosts) {
        let now = monotonic();
        let is_probe_due = now >= self.probe_at;
        let has_news = is_probe_due && self.probes.take_news();
        if (now >= self.check_at || has_news)
            && let Some(state) = self.state.clone()
        {
            let error = self.apply(&state, hosts, has_news).err().map(|error| error.to_string());
            if error != self.error
                && let Some(error) = error.as_ref()
            {
                warn!("this node cannot encrypt traffic, and drops what should be encrypted: {error}");
            }
            self.check_at = now + if error.is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL };
            self.error = error;
        }
        if is_probe_due {
            self.probes.tick();
            self.probe_at = now + probes::TICK;
        }
    }

    /// `users_follow` says whether the node's overlays and its proxy are as an encryption setting wants them.
    pub fn status(&mut self, users_follow: impl Fn(Encryption) -> bool) -> TunnelStatus {
        let Some(state) = &self.state else {
            return TunnelStatus { is_current: self.is_current, ..Default::default() };
        };
        self.probes.read_replies();
        let status = |(node, peer): (&NodeId, &_)| {
            let last_handshake = self.device.last_handshake(*node);
            let fault = |it| if it == Fault::Silent && last_handshake.is_none() { Fault::NoHandshake } else { it };
            let verdict = self.probes.verdict(*node).map(|verdict| verdict.map_err(fault));
            // That of a peer that answers is not kept up to date.
            let last_handshake = if verdict == Some(Ok(())) { None } else { last_handshake };
            (*node, PeerStatus { peer: Clone::clone(peer), verdict, last_handshake })
        };
        let peers: BTreeMap<NodeId, PeerStatus> = state.peers.iter().map(status).collect();
        let encryption = state.settings.encryption;
        let key = self.key.as_ref();
        // The operator is told of faults before the traffic moves.
        let is_judged = !state.awaits_keys && peers.values().all(|peer| peer.verdict.is_some());
        let follows = self.is_saved && users_follow(encryption) && (encryption != Encryption::Preparing || is_judged);
        let report = Report {
            end: key.map(|key| End {
                public_key: key.public.clone(),
                port: state.own.end.port,
                link_mtu: self.link_mtu,
            }),
            error: self.error.clone(),
            follows: if follows { key.map(|key| (encryption, key.generation)) } else { None },
            faults: peers.iter().filter_map(|(node, peer)| Some((*node, peer.verdict?.err()?))).collect(),
        };
        if report != self.report {
            log_changes(state, &self.report, &report);
            save(&self.files.tunnel_report(), &report);
            self.report = report.clone();
        }
        TunnelStatus {
            report,
            own: state.own.clone(),
            peers: peers.into_values().collect(),
            is_current: self.is_current,
        }
    }

    fn apply(&mut self, state: &TunnelState, hosts: &Hosts, has_news: bool) -> io::Result<()> {
        // First, so that the next shim knows of everything that this one builds.
        self.is_saved = self.is_saved || save(&self.files.tunnel(), state);
        if !self.is_capable {
            requirements::check()?;
            self.is_capable = true;
        }
        if self.key.as_ref().is_none_or(|key| key.generation != state.settings.key_generation) {
            self.key = Some(Key::generate(state.settings.key_generation)?);
        }
        if let Some(key) = &mut self.key {
            key.save(&self.files.tunnel_key());
        }
        self.link_mtu = link_mtu(state, hosts)?;
        let Some((namespace, key)) = self.namespace.as_ref().zip(self.key.as_ref()) else {
            if state.is_used {
                bail!("cannot create a network namespace");
            }
            return Ok(());
        };
        if !has_news && self.error.is_none() && self.device.matches(namespace, state, hosts) {
            return Ok(());
        }
        let applied = self.device.apply(namespace, key, state, hosts, &self.probes.take_lost());
        // A package may have been removed, and the next attempt then names it.
        self.is_capable = applied.is_ok();
        applied.and(self.probes.set(namespace, state.peers.keys().copied(), state.mtu))
    }

    fn remove_device(&mut self) {
        if let Some(namespace) = &self.namespace {
            namespace.remove_device();
        }
        (self.device, self.probes) = Default::default();
    }
}

/// What the shim of these files has last reported.
pub fn saved_report(files: &StateFiles) -> Report {
    load(&files.tunnel_report()).unwrap_or_default()
}

/// That of the link with the node's address, or else the least of the default routes, as behind NAT.
fn link_mtu(state: &TunnelState, hosts: &Hosts) -> io::Result<u32> {
    let links = links::list()?;
    let table = routing_table();
    let own = hosts.get(&state.own.host).and_then(|address| links.iter().find(|link| link.has_address(*address)));
    let routed = links.iter().filter(|link| default_routes(&table).contains(&link.ifname.as_str()));
    let mtu = own.map(|link| link.mtu).or(routed.map(|link| link.mtu).min());
    Ok(mtu.unwrap_or(u32::MAX).clamp(*PATH_MTUS.start(), *PATH_MTUS.end()))
}

fn log_changes(state: &TunnelState, before: &Report, now: &Report) {
    for (node, peer) in &state.peers {
        match (before.faults.get(node), now.faults.get(node)) {
            (before, Some(fault)) if before != Some(fault) => {
                let (text, hint) = fault.explain(&state.own, peer);
                warn!("{}", format!("{text}; {hint}").escape_debug());
            }
            (Some(_), None) => info!("the tunnel to node {} works again", peer.name.escape_debug()),
            _ => {}
        }
    }
}

fn load<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Returns whether the file was written. A failure is logged.
fn save(path: &Path, value: &impl Serialize) -> bool {
    files::save(path, value).inspect_err(|error| warn!("cannot save {}: {error}", path.display())).is_ok()
}

/// How often the link is compared with the state while all peers answer.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
