//! The sockets of the ports that built-in containers publish in host mode.
//!
//! The kernel translates IPv4 traffic before it reaches them. A socket keeps other programs off its port, and relays the
//! clients that come over IPv6.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use socket2::Socket;

use super::dialer::Dialer;
use super::run::{Handle, Meters, Target};
use super::{CLOSE_PATIENCE, CLOSE_POLL, SHARE_PATIENCE, listener, name};
use crate::base::sys::error::describe;
use crate::base::sys::limits::allow_open_files;
use crate::base::sys::time::monotonic;
use crate::base::types::ObjectId;
use crate::base::types::object::Protocol;
use crate::worker::executor::container::Binding;
use crate::worker::linux::budget::Budget;

#[derive(Debug, Default)]
pub struct HostPorts {
    /// Each with its container's address.
    sockets: BTreeMap<(ObjectId, Binding), (Arc<Socket>, Ipv4Addr)>,
    /// Started with the first port.
    thread: Option<Handle>,
}

impl HostPorts {
    /// Opens those of a container's ports that need a socket and have none.
    pub fn open(&mut self, task: ObjectId, container: Ipv4Addr, bindings: &[Binding]) -> Result<(), String> {
        for binding in bindings.iter().filter(|it| it.is_public && it.protocol != Protocol::Sctp) {
            if !self.sockets.contains_key(&(task, *binding)) {
                let socket = self.bind(binding).map_err(|error| {
                    format!("cannot publish port {}: {}", name((binding.protocol, binding.port)), describe(&error))
                })?;
                self.sockets.insert((task, *binding), (Arc::new(socket), container));
                self.send_table();
            }
        }
        Ok(())
    }

    /// Closes the ports of the other tasks, and waits until they can be bound again.
    pub fn retain(&mut self, is_kept: impl Fn(&ObjectId) -> bool) {
        let closed = self.sockets.iter().filter(|((task, _), _)| !is_kept(task));
        let closed = Vec::from_iter(closed.map(|(_, (socket, _))| Arc::downgrade(socket)));
        if closed.is_empty() {
            return;
        }
        self.sockets.retain(|(task, _), _| is_kept(task));
        self.send_table();
        let deadline = monotonic() + CLOSE_PATIENCE;
        while closed.iter().any(|socket| socket.strong_count() > 0) && monotonic() < deadline {
            std::thread::sleep(CLOSE_POLL);
        }
    }

    fn bind(&mut self, binding: &Binding) -> io::Result<Socket> {
        if self.thread.is_none() {
            let budget = Budget::of((allow_open_files(0) / DESCRIPTOR_DIVISOR).try_into().unwrap_or(usize::MAX));
            self.thread = Some(Handle::start(Meters::default(), &budget, SHARE_PATIENCE, &Dialer::default())?);
        }
        listener::bind(binding.protocol, (binding.ip.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), binding.port).into())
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
            target.sockets.push(socket.clone());
        }
        if let Some(thread) = &self.thread {
            thread.send(table);
        }
    }
}

/// The relay has the budget of a shim with this fraction of the open files.
const DESCRIPTOR_DIVISOR: u64 = 16;
