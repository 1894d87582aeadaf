//! Takes the connections that other nodes' proxies send through the tunnel, and passes them to this node's tasks.
//!
//! The tunnel's namespace has no link to the host, so a second proxy thread listens there, on the published ports that have
//! a task here. It reaches the tasks as a local client does, which a host firewall allows.
//!
//! The sockets stay open while the shim executes a new binary, because closing one resets the clients in its backlog. Each has the
//! inode of its namespace as its mark, by which the new binary tells it from a socket of the host.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use socket2::Socket;

use super::dialer::{Dialer, within};
use super::handover::Suspended;
use super::run::{Handle, Meters, Settings, Target};
use super::{FINISH_PATIENCE, Port, listener};
use crate::linux::budget::{Budget, Claim};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;

#[derive(Debug, Default)]
pub struct Inlet {
    thread: Option<Handle>,
    /// What is open while there is no thread.
    pub suspended: Suspended,
    /// Of the namespace that the sockets are in.
    inode: u64,
    listeners: BTreeMap<Port, Listener>,
    has_failed: bool,
}

#[derive(Debug)]
struct Listener {
    socket: Arc<Socket>,
    /// Set when the port has lost its last local task.
    close_at: Option<Instant>,
    _claim: Claim,
}

/// The tasks of a published port.
pub struct Backends {
    pub service: ObjectId,
    pub local: Vec<SocketAddr>,
    /// The inlets of the other nodes.
    pub remote: Vec<SocketAddr>,
}

impl Listener {
    fn new(socket: Socket, budget: &Budget) -> Self {
        Self { socket: socket.into(), close_at: None, _claim: budget.descriptors.force(1) }
    }
}

impl Inlet {
    /// Takes a socket of the previous binary. Returns it if it is not an inlet's.
    pub fn adopt(&mut self, socket: Socket, budget: &Budget) -> Option<Socket> {
        let Some(inode) = socket.mark().ok().filter(|mark| *mark >= FIRST_NAMESPACE_INODE) else { return Some(socket) };
        let (protocol, address) = listener::adopt(&socket, &[Ipv4Addr::UNSPECIFIED.into()])?;
        self.inode = inode.into();
        self.listeners.insert((protocol, address.port()), Listener::new(socket, budget));
        None
    }

    pub fn sockets(&self) -> impl Iterator<Item = &Arc<Socket>> {
        self.listeners.values().map(|listener| &listener.socket)
    }

    /// Suspends the connections that are still open after `patience`. New ones wait in the backlog.
    pub fn pause(&mut self, patience: Duration) {
        if let Some(thread) = self.thread.take() {
            self.suspended = thread.finish(patience);
        }
    }

    /// Whether [`Self::serve`] must be called although nothing has changed.
    pub fn is_outdated(&self, dialer: &Dialer) -> bool {
        self.has_failed
            || self.thread.is_none() && !(self.listeners.is_empty() && self.suspended.is_empty())
            || inode(dialer) != self.inode
            || self.listeners.values().any(|listener| listener.close_at.is_some())
    }

    /// Other nodes learn a moment later that a port's last task has left this node. Until then their clients go on to
    /// another node.
    pub fn serve(&mut self, settings: &Settings, ports: BTreeMap<Port, Backends>) -> io::Result<()> {
        let Settings { dialer, budget, .. } = settings;
        let now = monotonic();
        let inode = inode(dialer);
        if std::mem::replace(&mut self.inode, inode) != inode {
            self.listeners.clear();
        }
        self.listeners.retain(|port, listener| {
            let has_task = ports.get(port).is_some_and(|backends| !backends.local.is_empty());
            listener.close_at = (!has_task).then(|| listener.close_at.unwrap_or(now + LINGER));
            listener.close_at.is_none_or(|time| now < time)
        });
        let mut table = BTreeMap::new();
        let mut result = Ok(());
        for (port, Backends { service, local, remote }) in ports {
            let tunnel = if inode == 0 || local.is_empty() { None } else { dialer.tunnel.as_deref() };
            if let (Entry::Vacant(entry), Some(tunnel)) = (self.listeners.entry(port), tunnel) {
                let bound = within(tunnel, || listener::bind(port.0, (Ipv4Addr::UNSPECIFIED, port.1).into()));
                let marked = bound.and_then(|socket| socket.set_mark(inode as u32).map(|()| socket));
                result = result.and(marked.map(|socket| _ = entry.insert(Listener::new(socket, budget))));
            }
            let Some(Listener { socket, .. }) = self.listeners.get(&port) else { continue };
            let backends = if local.is_empty() { remote } else { local };
            // The first proxy has sent the header of the PROXY protocol.
            table.insert(port, Target { sockets: vec![socket.clone()], service, proxy_protocol: None, backends });
        }
        self.has_failed = true;
        if self.thread.is_none() && !(table.is_empty() && self.suspended.is_empty()) {
            self.thread = Some(Handle::start(Meters::default(), settings, &mut self.suspended)?);
        }
        if let Some(thread) = &self.thread {
            thread.send(table);
        }
        self.has_failed = result.is_err();
        result
    }

    /// Closes the ports, so that the other nodes try elsewhere, and gives open connections a moment to end.
    pub fn close(&mut self) {
        let thread = std::mem::take(self).thread;
        if let Some(thread) = thread {
            drop(thread.finish(FINISH_PATIENCE));
        }
    }
}

/// 0 without a namespace.
fn inode(dialer: &Dialer) -> u64 {
    dialer.tunnel.as_ref().and_then(|path| fs::metadata(path).ok()).map_or(0, |file| file.ino())
}

const LINGER: Duration = Duration::from_secs(2);
/// The kernel's `PROC_DYNAMIC_FIRST`.
const FIRST_NAMESPACE_INODE: u32 = 0xf000_0000;
