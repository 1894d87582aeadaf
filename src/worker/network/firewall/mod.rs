//! Guards the ports of containers, whose packets are translated before a host firewall like ufw sees them.
//!
//! | file | its nft table |
//! |---|---|
//! | `rules` | keeps task ports to the swarm's nodes, or anybody could pass by the proxy |
//! | `route_ports` | keeps this node's containers from the task ports that exist only for routes, on all nodes |
//! | `host_ports` | has the host's firewall decide on the ports of the label `skep.firewall` |
//!
//! The tables name the ports that tasks have, and not the whole range, which may also hold published ports and other programs.
//!
//! [`Firewall`] belongs to the shim's main thread. The `firewall` thread runs `nft`, restores a table that is flushed, and
//! keeps the state in a file for the next shim. Containers outlive a shim that stops, so the tables do too.
//!
//! Not here: the ports of processes, which a host firewall sees, and VXLAN (`overlay`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::files::StateFiles;
use super::state::Peers;
use crate::executor::container::Binding;
use crate::executor::{Exposure, RoutePorts};
use crate::linux::net::has_chain;
use crate::linux::procfs::boot_id;
use skep_base::types::object::{PortConfig, Protocol, PublishMode};
use skep_base::types::workload::https::route;
use skep_base::types::{NodeId, ObjectId};

mod host_ports;
mod route_ports;
pub mod rules;
mod run;

use host_ports::Family;
pub use route_ports::is_container_link;
use run::Handle;

pub struct Firewall {
    files: StateFiles,
    state: State,
    wake: Arc<dyn Fn() + Send + Sync>,
    /// Started when there is first something to guard.
    thread: Option<Handle>,
}

/// What is kept in the file. A new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct State {
    node: NodeId,
    /// The boot in which the tasks run. It is empty in a file of version 0.4.0.
    boot_id: String,
    /// The networks that are admitted besides the nodes. `None` admits all.
    clients: Option<Vec<String>>,
    /// The addresses and host names of the nodes. `None` while the managers name none.
    peers: Option<Vec<String>>,
    /// By task.
    ports: BTreeMap<ObjectId, Vec<(Protocol, u32)>>,
    /// Containers can reach the task ports, which is false for a node that listens on the loopback.
    are_ports_reachable: bool,
    /// The ports that each task has only for routes. They are closed before the managers have heard of them.
    reserved_for_routes: BTreeMap<ObjectId, BTreeSet<u16>>,
    /// What the managers have said of such ports.
    route_ports: RoutePorts,
    /// The ports of each task that the host's firewall applies to.
    firewalled: BTreeMap<ObjectId, Vec<Binding>>,
}

impl State {
    fn is_wanted(&self) -> bool {
        self.guards_task_ports() || self.guards_route_ports() || !self.firewalled.is_empty()
    }

    fn guards_task_ports(&self) -> bool {
        self.clients.is_some() && !self.ports.is_empty()
    }

    fn guards_route_ports(&self) -> bool {
        self.are_ports_reachable && !(self.reserved_for_routes.is_empty() && self.route_ports.is_empty())
    }

    fn add(&mut self, task: ObjectId, reserved: &[PortConfig], firewalled: &[Binding]) {
        self.ports.insert(task, task_ports(reserved));
        self.reserved_for_routes.insert(task, route::exclusive_ports(reserved, reserved));
        self.firewalled.insert(task, firewalled.to_vec());
        self.retain(|_| true);
    }

    /// Also drops the tasks that have no port of a kind.
    fn retain(&mut self, is_kept: impl Fn(&ObjectId) -> bool) {
        self.ports.retain(|task, ports| is_kept(task) && !ports.is_empty());
        self.reserved_for_routes.retain(|task, ports| is_kept(task) && !ports.is_empty());
        self.firewalled.retain(|task, ports| is_kept(task) && !ports.is_empty());
    }

    fn firewalled_ports(&self) -> BTreeSet<Binding> {
        self.firewalled.values().flatten().copied().collect()
    }

    fn load(files: &StateFiles) -> Option<Self> {
        serde_json::from_slice(&fs::read(files.firewall()).ok()?).ok()
    }
}

impl Firewall {
    /// Enforces the state in the file. Calls `wake` from another thread when [`Self::is_current`] may have changed.
    pub fn recover<'a>(
        files: StateFiles,
        reservations: impl Iterator<Item = (ObjectId, &'a [PortConfig], &'a [Binding])>,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        let saved = State::load(&files).unwrap_or_default();
        let mut state = State { boot_id: boot_id(), ..saved.clone() };
        if !saved.boot_id.is_empty() && saved.boot_id != state.boot_id {
            // Nothing releases the tasks of an earlier boot, and their ports may be another task's by now.
            state.retain(|_| false);
        }
        for (task, reserved, firewalled) in reservations {
            state.add(task, reserved, firewalled);
        }
        // The thread acts on a difference: it either loads the rules, or deletes the file.
        let before = if state.is_wanted() { State::default() } else { saved };
        let mut firewall = Self { files, state: before, wake: Arc::new(wake), thread: None };
        firewall.change(|own| *own = state);
        firewall
    }

    pub fn configure(&mut self, node: NodeId, exposure: &Exposure, peers: &Peers) {
        self.change(|state| {
            state.node = node;
            state.clients.clone_from(&exposure.task_port_clients);
            match peers {
                Peers::Unchanged => {}
                Peers::Unknown => state.peers = None,
                Peers::Known(hosts) => state.peers = Some(hosts.clone()),
            }
        });
    }

    /// Takes what the managers have said of the ports of routes. With `None` their last word stays.
    pub fn close_to_containers(&mut self, listen_ip: IpAddr, ports: Option<&RoutePorts>) {
        self.change(|state| {
            state.are_ports_reachable = !listen_ip.is_loopback();
            if let Some(ports) = ports {
                state.route_ports.clone_from(ports);
            }
        });
    }

    /// Guards the ports that a container has reserved.
    pub fn add(&mut self, task: ObjectId, reserved: &[PortConfig], firewalled: &[Binding]) {
        self.change(|state| state.add(task, reserved, firewalled));
    }

    pub fn retain(&mut self, is_kept: impl Fn(&ObjectId) -> bool) {
        self.change(|state| state.retain(is_kept));
    }

    /// Removes all rules, for a node that has left the swarm.
    pub fn clear(&mut self) {
        self.change(|state| {
            state.retain(|_| false);
            state.route_ports = RoutePorts::default();
        });
    }

    /// Whether the last change has taken effect, or has failed to.
    pub fn is_current(&self) -> bool {
        self.thread.as_ref().is_none_or(Handle::is_current)
    }

    /// Returns why the host's firewall may not apply to the ports in host mode that were added last.
    pub fn host_ports_error(&self) -> Option<String> {
        match &self.thread {
            Some(thread) if thread.is_current() => thread.host_ports_error(),
            _ => Some("its rules were not loaded in time".to_owned()),
        }
    }

    /// Waits for the last change, and ends the thread.
    pub fn stop(&mut self) {
        if self.thread.take().is_some_and(|thread| !thread.finish(STOP_PATIENCE)) {
            warn!("the firewall of the task ports was not updated in time");
        }
    }

    fn change(&mut self, edit: impl FnOnce(&mut State)) {
        let before = self.state.clone();
        edit(&mut self.state);
        if self.state == before || !self.state.is_wanted() && !before.is_wanted() {
            return;
        }
        match self.thread.take().map_or_else(|| Handle::start(self.files.clone(), self.wake.clone()), Ok) {
            Ok(thread) => self.thread.insert(thread).send(self.state.clone()),
            Err(error) => warn!("cannot start the firewall of the task ports: {error}"),
        }
    }
}

/// Deletes the tables that a stopped shim has left for containers that have been removed since.
pub fn remove(files: &StateFiles) {
    if let Some(state) = State::load(files) {
        run::remove(files, state.node);
    }
}

/// Why the task ports of the node's containers are open to everybody, although they should not be.
pub fn error(files: &StateFiles) -> Option<String> {
    fs::read_to_string(files.firewall_error()).ok()
}

/// Returns the ports in host mode that the host's firewall applies to at this moment. It needs root.
pub fn firewalled_ports(files: &StateFiles) -> BTreeSet<Binding> {
    let state = State::load(files).unwrap_or_default();
    let mut ports = state.firewalled_ports();
    ports.retain(|port| {
        let family = if port.ip.is_some_and(|ip| ip.is_ipv6()) { Family::Ipv6 } else { Family::Ipv4 };
        has_chain(&host_ports::table(state.node, family), rules::CHECK)
    });
    ports
}

/// A port that is also published in host mode is meant for everybody.
fn task_ports(reserved: &[PortConfig]) -> Vec<(Protocol, u32)> {
    let of_mode = |mode| {
        reserved.iter().filter(move |port| port.publish_mode == mode).map(|port| (port.protocol, port.published_port))
    };
    of_mode(PublishMode::Ingress).filter(|port| of_mode(PublishMode::Host).all(|public| public != *port)).collect()
}

const STOP_PATIENCE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_host_mode_is_not_guarded() {
        let port = |publish_mode, published_port| PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target_port: 80,
            published_port,
            publish_mode,
        };
        let ingress = PublishMode::Ingress;
        let host = PublishMode::Host;
        let reserved = [port(ingress, 20_001), port(ingress, 20_002), port(host, 20_002), port(host, 20_003)];
        assert_eq!(task_ports(&reserved), [(Protocol::Tcp, 20_001)]);
    }
}
