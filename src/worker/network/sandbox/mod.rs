//! The network namespaces of built-in containers.
//!
//! ```text
//!  host -- skg* ==|== gw0    a namespace for each container    eth0 ==|== br0 in the namespace of an overlay
//! ```
//!
//! The host routes one address to each container, and has no bridge, so containers reach each other only on overlays and
//! through published ports. A container without overlays calls its link to the host `eth0`.
//!
//! Not here: names (`dns`), and the overlays themselves (`overlay`).
//!
//! Invariants: all state is in the kernel, and a new [`Sandboxes`] adopts it without disturbing traffic. The host's rules
//! exist before the first link does. Without those rules, the `filters` of a link keep its container isolated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::overlay::{Kernel, conntrack};
use super::proxy::host_ports::HostPorts;
use super::routes::{default_routes, routing_table};
use super::state::{NetworkErrors, NetworkState, Sandbox};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::object::Protocol;

pub mod addresses;
pub mod filters;
mod host;
mod legacy;
mod links;
mod offload;
pub mod passage;
pub mod requests;
pub(super) mod rules;
pub mod trial;

use host::Host;
use links::{HostEnds, Veth};
pub use links::{host_end, namespace_path};

#[derive(Debug)]
pub struct Sandboxes {
    host: Host,
    /// The shim's main thread locks them during an upgrade.
    ports: Arc<Mutex<HostPorts>>,
    /// The links that each namespace is known to have.
    built: BTreeMap<ObjectId, Vec<Veth>>,
    /// The containers that UDP flows may be translated to.
    udp_backends: BTreeSet<Ipv4Addr>,
    /// That of the host's default routes; `None` if it must be read again.
    mtu: Option<u32>,
    /// The kernel may hold something.
    is_in_use: bool,
}

impl Sandboxes {
    /// `forwarding` is a file of its own.
    pub fn new(forwarding: PathBuf, ports: Arc<Mutex<HostPorts>>) -> Self {
        Self {
            host: Host::new(forwarding),
            ports,
            built: BTreeMap::new(),
            udp_backends: BTreeSet::new(),
            mtu: None,
            is_in_use: false,
        }
    }

    /// Notes a state that an earlier shim may have applied.
    pub fn inherit(&mut self, state: &NetworkState) {
        self.is_in_use |= !state.sandboxes.is_empty();
    }

    /// Makes the next [`Self::apply`] repair what others have changed. The host's own firewall is looked at only if its
    /// rules have changed, because that starts programs.
    pub fn recheck(&mut self, have_rules_changed: bool) {
        self.mtu = None;
        self.host.recheck(have_rules_changed);
        if !self.built.is_empty()
            && let Ok(host) = HostEnds::read()
        {
            self.built.retain(|_, links| links.iter().all(|link| link.is_intact(&host)));
        }
    }

    /// When the host's firewall, which could not be opened, must be tried again.
    pub fn retry_at(&self) -> Option<Instant> {
        self.host.retry_at()
    }

    /// Builds the sandboxes of the state, and removes the node's others. Returns why each task's sandbox has failed.
    pub fn apply(&mut self, state: &NetworkState, kernel: &Kernel) -> NetworkErrors {
        let wanted = &state.sandboxes;
        let mut errors = NetworkErrors::new();
        if !std::mem::replace(&mut self.is_in_use, !wanted.is_empty()) && wanted.is_empty() {
            return errors;
        }
        lock(&self.ports).retain(|(task, binding)| wanted.get(task).is_some_and(|it| it.ports.contains(binding)));
        for task in links::tasks(state.node).into_iter().filter(|task| !wanted.contains_key(task)) {
            links::destroy(state.node, task, &self.built.remove(&task).unwrap_or_default());
        }
        for (task, sandbox) in wanted {
            let opened = sandbox.gateway.map(|address| lock(&self.ports).open(*task, address, &sandbox.ports));
            errors.extend(opened.and_then(Result::err).map(|error| (*task, error.to_string())));
        }
        // A port that another program has must not be translated.
        let usable: Vec<_> = wanted.iter().filter(|(task, _)| !errors.contains_key(*task)).collect();
        let host = match wanted.is_empty() {
            true => self.host.remove(state.node).map(|()| BTreeSet::new()),
            false => self.host.apply(state.node, usable.iter().map(|(_, sandbox)| *sandbox)),
        };
        for (task, sandbox) in usable {
            if let Err(error) = &host {
                errors.insert(*task, error.to_string());
            } else if let Err(error) = self.build(state, *task, sandbox, kernel) {
                errors.insert(*task, error.to_string());
            }
        }
        self.move_udp_flows(state, &host.unwrap_or_default());
        errors
    }

    fn build(&mut self, state: &NetworkState, task: ObjectId, sandbox: &Sandbox, kernel: &Kernel) -> io::Result<()> {
        let mut links = Vec::new();
        // An overlay that has failed has an error of its own, and one that is gone belongs to a task that is stopping.
        for (index, (network, address)) in sandbox.overlays.iter().enumerate() {
            let found = state.overlays.iter().find(|it| it.id == *network).zip(kernel.container_mtu(*network));
            links.extend(found.map(|(overlay, mtu)| Veth::to_overlay(state.node, index, overlay, *address, mtu)));
        }
        // Last, because some programs listen on their first address and expect their neighbours to reach it.
        if let Some(address) = sandbox.gateway {
            let name = if sandbox.overlays.is_empty() { "eth0" } else { "gw0" };
            links.push(Veth::to_host(state.node, name, address, *self.mtu.get_or_insert_with(uplink_mtu)));
        }
        if self.built.get(&task) != Some(&links) {
            links::build(&links::namespace(state.node, task), &links)?;
            self.built.insert(task, links);
        }
        Ok(())
    }

    /// The kernel treats all packets of a steady UDP flow as it did the first. The flow would stay translated to a container
    /// that is gone, or stay untranslated if it is older than its port's rule among the `added`.
    fn move_udp_flows(&mut self, state: &NetworkState, added: &BTreeSet<String>) {
        let mut ports = Vec::new();
        for (sandbox, address) in state.sandboxes.values().filter_map(|it| Some((it, it.gateway?))) {
            ports.extend(sandbox.ports.iter().filter(|it| it.protocol == Protocol::Udp).map(|it| (it, address)));
        }
        let backends = ports.iter().map(|(_, address)| *address).collect();
        let gone = &std::mem::replace(&mut self.udp_backends, backends) - &self.udp_backends;
        ports.retain(|(port, address)| rules::port(port, *address).is_some_and(|rule| added.contains(&rule)));
        if gone.is_empty() && ports.is_empty() {
            return;
        }
        let own: BTreeSet<_> =
            skep_transport::links::list().into_iter().flatten().flat_map(|link| link.addresses).collect();
        let is_untranslated = |flow: conntrack::Flow| {
            flow.backend == flow.destination
                && own.contains(&IpAddr::from(flow.destination))
                && ports.iter().any(|(binding, _)| flow.udp_port == Some(binding.port))
        };
        if let Err(error) = conntrack::delete_flows(|flow| gone.contains(&flow.backend) || is_untranslated(flow)) {
            warn!("cannot delete conntrack entries, so steady UDP flows do not move to new containers: {error}");
        }
    }
}

fn uplink_mtu() -> u32 {
    let table = routing_table();
    let links = skep_transport::links::list().unwrap_or_default();
    let routes = default_routes(&table);
    links.iter().filter(|link| routes.contains(&link.ifname.as_str())).map(|link| link.mtu).fold(1500, u32::min)
}
