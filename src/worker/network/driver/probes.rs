//! The `probes` thread: sends ICMP echo requests to the other nodes of the overlays, and reads the replies.
//!
//! It is not part of the `networks` thread, which may wait seconds for the kernel while many tasks start.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use socket2::Socket;

use super::preference::{Target, Verdicts};
use crate::base::sys::queue::Latest;
use crate::base::sys::thread;
use crate::base::sys::wake::Wake;
use crate::base::types::{NodeId, ObjectId};
use crate::worker::linux::net::in_namespace;
use crate::worker::network::icmp::{ECHO_REQUEST, open, replier};
use crate::worker::network::overlay::Names;
use crate::worker::network::peers::{Reachability, TICK};

/// The handle of the thread, which ends within a tick when this is dropped.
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
}

impl Probes {
    /// `wake` is woken when there are new verdicts.
    pub fn start(wake: Wake) -> io::Result<Self> {
        let probes = Self { orders: Latest::default(), verdicts: Latest::default(), must_stop: Arc::default() };
        let (orders, verdicts, must_stop) = (probes.orders.clone(), probes.verdicts.clone(), probes.must_stop.clone());
        thread::spawn("probes", move || {
            let (mut prober, mut reported) = (Prober::default(), Verdicts::new());
            while !must_stop.load(Ordering::Relaxed) {
                orders.take().into_iter().for_each(|order| prober.set(&order));
                let found = prober.tick();
                if found != reported {
                    reported.clone_from(&found);
                    verdicts.put(found);
                    wake.wake();
                }
                std::thread::sleep(TICK);
            }
        })?;
        Ok(probes)
    }

    /// To be called after the overlays were built or repaired, also with the same targets.
    pub fn set(&self, node: NodeId, targets: BTreeSet<Target>) {
        self.orders.put(Order { node, targets });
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
    sockets: BTreeMap<Option<ObjectId>, (u64, Option<Socket>)>,
}

impl Prober {
    /// A peer that cannot be probed counts as reachable.
    fn set(&mut self, Order { node, targets }: &Order) {
        let mut before = std::mem::take(&mut self.sockets);
        for network in targets.iter().map(|target| target.network).collect::<BTreeSet<_>>() {
            let namespace = network.map(|id| Names::new(*node, id).path());
            let Ok(inode) = namespace.as_ref().map_or(Ok(0), |path| fs::metadata(path).map(|it| it.ino())) else {
                continue;
            };
            let known = before.remove(&network).filter(|(known, _)| *known == inode).map(|(_, socket)| socket);
            let has_warned = known.is_some();
            let socket = known.flatten().or_else(|| {
                let opened = namespace.map_or_else(open, |path| in_namespace(&path, open));
                if let Some(error) = opened.as_ref().err().filter(|_| !has_warned) {
                    warn!("cannot probe the other nodes of an overlay, so a lost one keeps its traffic: {error}");
                }
                opened.ok()
            });
            self.sockets.insert(network, (inode, socket));
        }
        let has_socket = |target: &&Target| matches!(self.sockets.get(&target.network), Some((_, Some(_))));
        self.peers.set_peers(targets.iter().filter(has_socket).map(|target| (*target, target.network.is_none())));
    }

    fn tick(&mut self) -> Verdicts {
        let mut packet = [0; 128];
        for (network, (_, socket)) in &self.sockets {
            let Some(mut socket) = socket.as_ref() else { continue };
            for _ in 0..MAX_REPLIES_PER_TICK {
                let Ok(length) = socket.read(&mut packet) else { break };
                if let Some(address) = replier(&packet[..length]) {
                    self.peers.on_answer(&Target { network: *network, address });
                }
            }
        }
        for target in self.peers.tick(|_| true) {
            if let Some((_, Some(socket))) = self.sockets.get(&target.network) {
                // A probe that cannot leave is not answered, and traffic would fare no better.
                let _ = socket.send_to(&ECHO_REQUEST, &SocketAddr::from((target.address, 0)).into());
            }
        }
        self.peers.verdicts()
    }
}

/// A container that floods its node's address with ICMP must not hold up the other networks.
const MAX_REPLIES_PER_TICK: usize = 16_384;
