//! Tells the node of a stopping task when no other node of its overlays sends it new connections.
//!
//! A node that has taken a task out of its virtual addresses and names sends a notice to the task's node: a UDP datagram on the
//! overlay itself, between the nodes' own addresses. That needs no manager and no port of the host. A node that is silent or
//! lags sends none, and the task then waits for as long as it would without notices.
//!
//! There is no thread. The `networks` thread sends, and whoever asks about a task reads what has arrived.
//!
//! A container that may forge packets on the overlay can forge a notice, and so shorten a wait. It can also take the task's address.
//!
//! Not here: the wait itself (`executor::stop`).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rustix::net::sockopt::{set_socket_recv_buffer_size_force, set_socket_send_buffer_size_force};

use super::overlay::{NOTICE_PORT, Names};
use super::state::NetworkState;
use crate::linux::net::in_namespace;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;

mod machine;

use machine::{Ledger, MAX_NOTICE_BYTES};

/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Departures(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    networks: BTreeMap<ObjectId, Network>,
    /// When each task was first found to be dropped by all.
    dropped_at: BTreeMap<ObjectId, Instant>,
}

#[derive(Debug, Default)]
struct Network {
    ledger: Ledger,
    /// With the inode of its namespace, and its address.
    socket: Option<(UdpSocket, (u64, Ipv4Addr))>,
}

impl Departures {
    /// To be called after the kernel and DNS have followed the state. `is_current` takes an overlay and a service, and
    /// says whether this node's containers go only to the tasks that are ready in that state.
    pub fn set(&self, state: &NetworkState, is_current: &dyn Fn(ObjectId, ObjectId) -> bool) {
        let State { networks, dropped_at } = &mut *lock(&self.0);
        networks.retain(|id, _| state.overlays.iter().any(|overlay| overlay.id == *id));
        for overlay in &state.overlays {
            let network = networks.entry(overlay.id).or_default();
            let namespace = Names::new(state.node, overlay.id).path();
            network.bind(&namespace, overlay.address_of(state.node));
            // What was sent before this change must not be read after it.
            network.receive();
            network.ledger.set(monotonic(), state.node, overlay, &|service| is_current(overlay.id, service));
        }
        dropped_at.retain(|task, _| is_dropped_by_all(networks, *task));
    }

    /// Sends the notices that are due, and returns when the next ones are.
    pub fn send(&self) -> Option<Instant> {
        let networks = &mut lock(&self.0).networks;
        for network in networks.values_mut() {
            for (address, notice) in network.ledger.take_notices(monotonic()) {
                // A notice that cannot leave is lost, as on the way.
                let _ = network.socket.as_ref().map(|(socket, _)| socket.send_to(&notice, (address, NOTICE_PORT)));
            }
        }
        networks.values().filter_map(|network| network.ledger.next_deadline()).min()
    }

    /// Since when all nodes are known to have dropped a task of this node. It does not block.
    pub fn dropped_at(&self, task: ObjectId) -> Option<Instant> {
        let State { networks, dropped_at } = &mut *lock(&self.0);
        for network in networks.values_mut().filter(|it| it.ledger.is_dropped_by_all(task).is_some()) {
            network.receive();
        }
        is_dropped_by_all(networks, task).then(|| *dropped_at.entry(task).or_insert_with(monotonic))
    }
}

impl Network {
    fn bind(&mut self, namespace: &Path, address: Option<Ipv4Addr>) {
        let wanted = namespace.metadata().ok().map(|file| file.ino()).zip(address);
        self.socket.take_if(|(_, place)| Some(*place) != wanted);
        if self.socket.is_some() {
            return;
        }
        let Some((inode, address)) = wanted else { return };
        match in_namespace(namespace, || open(address)) {
            Ok(socket) => self.socket = Some((socket, (inode, address))),
            // The DNS server has the same trouble, and reports it.
            Err(error) => debug!("cannot listen for the notices of other nodes on {address}: {error}"),
        }
    }

    fn receive(&mut self) {
        let (Some((socket, _)), mut buffer) = (&self.socket, [0; MAX_NOTICE_BYTES]) else { return };
        for _ in 0..MAX_READS {
            let Ok((length, SocketAddr::V4(from))) = socket.recv_from(&mut buffer) else { return };
            if from.port() == NOTICE_PORT {
                self.ledger.on_notice(*from.ip(), &buffer[..length]);
            }
        }
    }
}

fn is_dropped_by_all(networks: &BTreeMap<ObjectId, Network>, task: ObjectId) -> bool {
    networks.values().filter_map(|network| network.ledger.is_dropped_by_all(task)).min() == Some(true)
}

fn open(address: Ipv4Addr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, NOTICE_PORT))?;
    socket.set_nonblocking(true)?;
    // The defaults hold about 200 notices, and those to silent nodes wait for ARP in the send buffer.
    let _ = set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES);
    let _ = set_socket_send_buffer_size_force(&socket, BUFFER_BYTES);
    Ok(socket)
}

const BUFFER_BYTES: usize = 1 << 20;
/// A container that floods the port must not hold up the shim's loop.
const MAX_READS: usize = 1024;
