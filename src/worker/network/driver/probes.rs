//! The `probes` thread: sends ICMP echo requests to the other nodes of the overlays, and reads the replies.
//!
//! It is not part of the `networks` thread, which may wait seconds for the kernel while many tasks start.
//!
//! The verdicts choose among the tasks behind virtual addresses and names. While no container uses either, only the nodes that
//! were found silent are probed: otherwise a swarm at rest would send packets by the square of its size.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use socket2::Socket;

use super::preference::{Target, Verdicts};
use crate::linux::net::in_namespace;
use crate::network::overlay::{Names, conntrack};
use crate::network::peers::{Reachability, TICK};
use skep_base::sys::icmp::{ECHO_REQUEST, open, replier};
use skep_base::sys::netlink::Netlink;
use skep_base::sys::queue::Latest;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::wake::Wake;
use skep_base::types::{NodeId, ObjectId};

/// The handle of the thread, which ends within a second when this is dropped.
#[derive(Debug)]
pub struct Probes {
    orders: Latest<Order>,
    verdicts: Latest<Verdicts>,
    must_stop: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Order {
    node: NodeId,
    targets: BTreeSet<Target>,
    /// The DNS server sets it with each query.
    was_asked: Arc<AtomicBool>,
}

impl Probes {
    /// `wake` is woken when there are new verdicts.
    pub fn start(wake: Wake) -> io::Result<Self> {
        let probes = Self { orders: Latest::default(), verdicts: Latest::default(), must_stop: Arc::default() };
        let orders = probes.orders.clone();
        let verdicts = probes.verdicts.clone();
        let must_stop = probes.must_stop.clone();
        thread::spawn("probes", move || {
            let mut prober = Prober { used_until: monotonic() + USE_LIFETIME, ..Prober::default() };
            let mut reported = Verdicts::new();
            while !must_stop.load(Ordering::Relaxed) {
                if let Some(order) = orders.take() {
                    prober.set(&order);
                }
                let is_used = prober.poll_use();
                let found = prober.tick(is_used);
                let pause = if is_used || !found.is_empty() { TICK } else { IDLE_TICK };
                if found != reported {
                    reported.clone_from(&found);
                    verdicts.put(found);
                    wake.wake();
                }
                std::thread::sleep(pause);
            }
        })?;
        Ok(probes)
    }

    /// To be called after the overlays were built or repaired, also with the same targets.
    pub fn set(&self, node: NodeId, targets: BTreeSet<Target>, was_asked: Arc<AtomicBool>) {
        self.orders.put(Order { node, targets, was_asked });
    }

    /// The verdicts, if they have changed.
    pub fn take(&self) -> Option<Verdicts> {
        self.verdicts.take()
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
    }
}

#[derive(Default)]
struct Prober {
    peers: Reachability<Target>,
    /// By network, each with the inode of its namespace. `None` if it could not be opened, which the log has said.
    sockets: BTreeMap<Option<ObjectId>, (u64, Option<Sockets>)>,
    was_asked: Arc<AtomicBool>,
    used_until: Instant,
}

struct Sockets {
    icmp: Socket,
    /// In the namespace of an overlay.
    conntrack: Option<Netlink>,
}

impl Prober {
    /// A peer that cannot be probed counts as reachable.
    fn set(&mut self, Order { node, targets, was_asked }: &Order) {
        self.was_asked = was_asked.clone();
        let mut before = std::mem::take(&mut self.sockets);
        for network in targets.iter().map(|target| target.network).collect::<BTreeSet<_>>() {
            let namespace = network.map(|id| Names::new(*node, id).path());
            let Ok(inode) = namespace.as_ref().map_or(Ok(0), |path| fs::metadata(path).map(|it| it.ino())) else {
                continue;
            };
            let known = before.remove(&network).filter(|(known, _)| *known == inode).map(|(_, socket)| socket);
            let has_warned = known.is_some();
            let socket = known.flatten().or_else(|| {
                let open_with = |conntrack| open().map(|icmp| Sockets { icmp, conntrack });
                let on_overlay = || open_with(Netlink::netfilter().ok());
                let opened = namespace.map_or_else(|| open_with(None), |path| in_namespace(&path, on_overlay));
                if !has_warned && let Err(error) = &opened {
                    warn!("cannot probe the other nodes of an overlay, so a lost one keeps its traffic: {error}");
                }
                opened.ok()
            });
            self.sockets.insert(network, (inode, socket));
        }
        let has_socket = |target: &&Target| matches!(self.sockets.get(&target.network), Some((_, Some(_))));
        self.peers.set_peers(targets.iter().filter(has_socket).map(|target| (*target, target.network.is_none())));
    }

    /// Looks for new use, and returns whether a container has asked for a name, or has had a flow through a virtual
    /// address, in the last minute.
    fn poll_use(&mut self) -> bool {
        let now = monotonic();
        let mut tables = self.sockets.values().filter_map(|(_, sockets)| sockets.as_ref()?.conntrack.as_ref());
        let mut has_flows = || tables.any(|socket| conntrack::has_flows(socket).unwrap_or(true));
        if self.was_asked.swap(false, Ordering::Relaxed) || now >= self.used_until && has_flows() {
            self.used_until = now + USE_LIFETIME;
        }
        now < self.used_until
    }

    fn tick(&mut self, is_used: bool) -> Verdicts {
        let mut packet = [0; 128];
        for (network, (_, socket)) in &self.sockets {
            let Some(mut socket) = socket.as_ref().map(|sockets| &sockets.icmp) else { continue };
            for _ in 0..MAX_REPLIES_PER_TICK {
                let Ok(length) = socket.read(&mut packet) else { break };
                if let Some(address) = replier(&packet[..length]) {
                    self.peers.on_answer(&Target { network: *network, address });
                }
            }
        }
        for target in self.peers.tick(|_| is_used) {
            if let Some((_, Some(Sockets { icmp: socket, .. }))) = self.sockets.get(&target.network) {
                // A probe that cannot leave is not answered, and traffic would fare no better.
                let _ = socket.send_to(&ECHO_REQUEST, &SocketAddr::from((target.address, 0)).into());
            }
        }
        self.peers.verdicts()
    }
}

/// A node that has just joined an overlay probes for as long, so that a closed port shows without a client.
const USE_LIFETIME: Duration = Duration::from_secs(60);
/// A first connection to a dead node then moves with the retransmission after 3 s, as it does while the nodes are probed.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// A container that floods its node's address with ICMP must not hold up the other networks.
const MAX_REPLIES_PER_TICK: usize = 16_384;
