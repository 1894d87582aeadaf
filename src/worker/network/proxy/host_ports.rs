//! The sockets of the ports that built-in containers publish in host mode.
//!
//! The kernel translates IPv4 traffic before it reaches them. A socket keeps other programs off its port, and relays the
//! clients that come over IPv6. The sockets and their connections stay open while the shim executes a new binary.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use socket2::Socket;

use super::handover::{SavedListener, Suspended};
use super::run::{Handle, Meters, Settings, Target};
use super::{CLOSE_PATIENCE, CLOSE_POLL, HANDOVER_PATIENCE, listener, name};
use crate::executor::container::Binding;
use crate::linux::budget::Budget;
use skep_base::sys::limits::allow_open_files;
use skep_base::sys::time::monotonic;
use skep_base::types::ObjectId;
use skep_base::types::object::Protocol;

#[derive(Debug, Default)]
pub struct HostPorts {
    /// Each with its container's address.
    sockets: BTreeMap<(ObjectId, Binding), (Arc<Socket>, Ipv4Addr)>,
    /// Started with the first port.
    thread: Option<Handle>,
    /// What is open while there is no thread.
    suspended: Suspended,
}

impl HostPorts {
    /// Serves what [`Self::hand_over`] has returned in the previous binary, and takes that out of `inherited`.
    pub fn recover(inherited: &mut Vec<OwnedFd>) -> Self {
        let mut ports = Self { suspended: Suspended::import(HANDOVER, inherited), ..Self::default() };
        ports.resume();
        ports
    }

    /// Suspends the ports, and returns the descriptors that carry them and their connections to the next binary.
    pub fn hand_over(&mut self) -> io::Result<[OwnedFd; 2]> {
        if let Some(thread) = self.thread.take() {
            self.suspended = thread.finish(HANDOVER_PATIENCE);
        }
        for (&(task, binding), (socket, container)) in &self.sockets {
            let socket = self.suspended.store.put(socket.try_clone()?);
            self.suspended.listeners.push(SavedListener { task, binding, container: *container, socket });
        }
        self.suspended.export(HANDOVER)
    }

    /// Serves what is suspended: in a new binary, or after that could not be executed.
    pub fn resume(&mut self) {
        for SavedListener { task, binding, container, socket } in std::mem::take(&mut self.suspended.listeners) {
            if let Some(socket) = self.suspended.store.take(socket) {
                self.sockets.insert((task, binding), (Arc::new(socket.into()), container));
            }
        }
        if self.sockets.is_empty() && self.suspended.is_empty() {
            return;
        }
        match self.start_thread() {
            Ok(()) => self.send_table(),
            Err(error) => warn!("cannot relay the IPv6 clients of the ports in host mode: {error}"),
        }
    }

    /// Opens those of a container's ports that need a socket and have none.
    pub fn open(&mut self, task: ObjectId, container: Ipv4Addr, bindings: &[Binding]) -> io::Result<()> {
        for binding in bindings.iter().filter(|it| it.is_public && it.protocol != Protocol::Sctp) {
            if !self.sockets.contains_key(&(task, *binding)) {
                let socket = self.bind(binding).map_err(|error| {
                    let why = listener::explain(&error, binding.protocol, address(binding));
                    io::Error::other(format!("cannot publish port {}: {why}", name((binding.protocol, binding.port))))
                })?;
                self.sockets.insert((task, *binding), (Arc::new(socket), container));
                self.send_table();
            }
        }
        Ok(())
    }

    /// Closes the other ports, and waits until they can be bound again.
    pub fn retain(&mut self, is_kept: impl Fn(&(ObjectId, Binding)) -> bool) {
        let closed = self.sockets.iter().filter(|(key, _)| !is_kept(key));
        let closed: Vec<_> = closed.map(|(_, (socket, _))| Arc::downgrade(socket)).collect();
        if closed.is_empty() {
            return;
        }
        self.sockets.retain(|key, _| is_kept(key));
        self.send_table();
        let deadline = monotonic() + CLOSE_PATIENCE;
        while closed.iter().any(|socket| socket.strong_count() > 0) && monotonic() < deadline {
            std::thread::sleep(CLOSE_POLL);
        }
    }

    fn bind(&mut self, binding: &Binding) -> io::Result<Socket> {
        self.start_thread()?;
        listener::bind(binding.protocol, address(binding))
    }

    fn start_thread(&mut self) -> io::Result<()> {
        if self.thread.is_none() {
            let budget = Budget::of((allow_open_files(0) / DESCRIPTOR_DIVISOR).try_into().unwrap_or(usize::MAX));
            self.thread = Some(Handle::start(Meters::default(), &Settings::new(budget), &mut self.suspended)?);
        }
        Ok(())
    }

    fn send_table(&self) {
        let mut table = BTreeMap::new();
        for ((task, binding), (socket, container)) in &self.sockets {
            let target = table.entry((binding.protocol, binding.port)).or_insert_with(|| Target {
                sockets: Vec::new(),
                service: *task,
                proxy_protocol: None,
                backends: [SocketAddr::from((*container, binding.target))].into(),
            });
            // Tasks at different IPv4 addresses share a number. The socket of a further one only holds its port.
            if target.service == *task {
                target.sockets.push(socket.clone());
            }
        }
        if let Some(thread) = &self.thread {
            thread.send(table);
        }
    }
}

fn address(binding: &Binding) -> SocketAddr {
    (binding.ip.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), binding.port).into()
}

const HANDOVER: &str = "proxy-host-ports";
/// The relay has the budget of a shim with this fraction of the open files.
const DESCRIPTOR_DIVISOR: u64 = 16;
