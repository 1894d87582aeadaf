//! Guards the ports of tasks. The packets for a container are translated before a host firewall like ufw sees them.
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
//! A task with a protected route starts only once its ports are filtered (see [`Firewall::clear_protected`]).
//!
//! Not here: VXLAN (`overlay`).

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
pub(super) mod route_ports;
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

/// A task port of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProcessPort {
    pub protocol: Protocol,
    pub number: u32,
    pub filtering: Filtering,
}

/// What a process said of a task port when it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Filtering {
    /// Its service is older than the filter.
    Open,
    ByDefault,
    /// A protected route leads to it.
    Protected,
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
    /// The task ports of each container.
    ports: BTreeMap<ObjectId, Vec<(Protocol, u32)>>,
    process_ports: BTreeSet<ProcessPort>,
    /// Others can reach the task ports, which is false for a node that listens on the loopback.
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
        let has_ports = !self.ports.is_empty() || self.process_ports.iter().any(|port| self.filters(port));
        self.clients.is_some() && has_ports
    }

    /// On the loopback, a process is reachable only if it ignores `SKEP_HOST`. That is worth a table only for a protected route.
    fn filters(&self, port: &ProcessPort) -> bool {
        let is_listed = || u16::try_from(port.number).is_ok_and(|it| self.route_ports.protected.contains(&it));
        if port.filtering == Filtering::Protected || is_listed() {
            return self.are_ports_reachable || rustix::process::geteuid().is_root();
        }
        port.filtering == Filtering::ByDefault && self.are_ports_reachable
    }

    fn filtered_ports(&self) -> BTreeSet<(Protocol, u32)> {
        let of_processes = self.process_ports.iter().filter(|port| self.filters(port));
        self.ports.values().flatten().copied().chain(of_processes.map(|port| (port.protocol, port.number))).collect()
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
            state.process_ports.clear();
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

    /// Replaces the task ports of all processes.
    pub fn set_process_ports(&mut self, ports: BTreeSet<ProcessPort>) {
        self.change(|state| state.process_ports = ports);
    }

    /// Decides whether a task with a protected route may start, `waited` after its ports were added. Returns `None` while the
    /// task must wait.
    pub fn clear_protected(&self, waited: Duration) -> Option<Result<(), String>> {
        if self.state.clients.is_none() || !self.state.are_ports_reachable {
            return Some(Ok(()));
        }
        if self.state.peers.is_none() {
            // A leader of 0.8.0 names no nodes to a node without containers. The port closes when the leader is upgraded.
            return (waited > PEERS_PATIENCE).then_some(Ok(()));
        }
        let error = match &self.thread {
            Some(thread) if thread.is_current() => thread.task_ports_error(),
            _ if waited <= LOAD_PATIENCE => return None,
            _ => Some("the rules were not loaded in time".to_owned()),
        };
        let Some(error) = error else { return Some(Ok(())) };
        Some(Err(format!(
            "the node cannot filter its task ports, so anybody could pass by the protection of its route: {error}; that needs \
             root and nftables, and `skep run --task-ports-allow all` leaves the ports open"
        )))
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

/// Why the node's task ports are open to everybody, although they should not be.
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

/// Returns whether `port`, among `all` ports of a task, is only for proxies. A port that is also published in host mode is
/// meant for everybody.
pub fn is_task_port(port: &PortConfig, all: &[PortConfig]) -> bool {
    let is_same = |other: &&PortConfig| (other.protocol, other.published_port) == (port.protocol, port.published_port);
    all.iter().filter(is_same).all(|other| other.publish_mode == PublishMode::Ingress)
}

fn task_ports(reserved: &[PortConfig]) -> Vec<(Protocol, u32)> {
    let ports = reserved.iter().filter(|port| is_task_port(port, reserved));
    ports.map(|port| (port.protocol, port.published_port)).collect()
}

/// The managers name the nodes along with the first task that needs them.
const PEERS_PATIENCE: Duration = Duration::from_secs(2);
/// It is shorter than an executor's wait for a reservation.
const LOAD_PATIENCE: Duration = Duration::from_secs(10);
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

    #[test]
    fn the_port_of_an_older_process_is_filtered_only_while_a_protected_route_leads_to_it() {
        let port = |number, filtering| ProcessPort { protocol: Protocol::Tcp, number, filtering };
        let ports = [port(1, Filtering::Open), port(2, Filtering::ByDefault), port(3, Filtering::Protected)];
        let mut state = State { process_ports: ports.into(), are_ports_reachable: true, ..State::default() };
        let numbers = |state: &State| state.filtered_ports().iter().map(|port| port.1).collect::<Vec<_>>();
        assert_eq!(numbers(&state), [2, 3]);
        state.route_ports.protected = [1, 4].into();
        assert_eq!(numbers(&state), [1, 2, 3]);
    }

    #[test]
    fn a_protected_task_needs_the_filter_unless_its_port_is_unreachable_or_meant_to_be_open() {
        let check = |state: &State, waited| {
            let files = StateFiles { root: "/nonexistent".into() };
            let firewall = Firewall { files, state: state.clone(), wake: Arc::new(|| {}), thread: None };
            firewall.clear_protected(waited).map(|result| result.is_ok())
        };
        let filtering =
            State { clients: Some(Vec::new()), peers: Some(Vec::new()), are_ports_reachable: true, ..State::default() };
        assert_eq!(check(&filtering, Duration::ZERO), None);
        assert_eq!(check(&filtering, Duration::MAX), Some(false));
        assert_eq!(check(&State { are_ports_reachable: false, ..filtering.clone() }, Duration::ZERO), Some(true));
        assert_eq!(check(&State { clients: None, ..filtering.clone() }, Duration::ZERO), Some(true));
        assert_eq!(check(&State { peers: None, ..filtering }, Duration::MAX), Some(true));
    }
}
