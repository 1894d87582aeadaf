//! Keeps the task ports of containers to the swarm's nodes.
//!
//! The engine translates the destination of such a port before a host firewall like ufw sees the packet, so anybody could pass by
//! the proxy. An nft table of the shim's drops that traffic. It names the ports that containers have, and not the whole range,
//! which may also hold published ports and other programs.
//!
//! [`Firewall`] belongs to the shim's main thread. The `firewall` thread runs `nft`, restores the table if it is flushed, and
//! keeps the state in a file for the next shim. Containers outlive a shim that stops, so the table does too.
//!
//! Not here: the ports of processes, which a host firewall sees, and VXLAN (`overlay`).

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::files::StateFiles;
use super::state::Peers;
use crate::base::types::object::{PortConfig, Protocol, PublishMode};
use crate::base::types::{NodeId, ObjectId};
use crate::worker::executor::Exposure;

mod rules;
mod run;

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
    /// The networks that are admitted besides the nodes. `None` admits all.
    clients: Option<Vec<String>>,
    /// The addresses and host names of the nodes. `None` while the managers name none.
    peers: Option<Vec<String>>,
    /// By task.
    ports: BTreeMap<ObjectId, Vec<(Protocol, u32)>>,
}

impl State {
    fn is_wanted(&self) -> bool {
        self.clients.is_some() && !self.ports.is_empty()
    }

    fn load(files: &StateFiles) -> Option<Self> {
        serde_json::from_slice(&fs::read(files.firewall()).ok()?).ok()
    }
}

impl Firewall {
    /// Enforces the state in the file. Calls `wake` from another thread when [`Self::is_current`] may have changed.
    pub fn recover<'a>(
        files: StateFiles,
        reservations: impl Iterator<Item = (ObjectId, &'a [PortConfig])>,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        let mut state = State::load(&files).unwrap_or_default();
        let reserved = reservations.map(|(task, ports)| (task, task_ports(ports)));
        state.ports.extend(reserved.filter(|(_, ports)| !ports.is_empty()));
        let mut firewall = Self { files, state: State::default(), wake: Arc::new(wake), thread: None };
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

    /// Guards the ports that a container has reserved.
    pub fn add(&mut self, task: ObjectId, reserved: &[PortConfig]) {
        self.change(|state| match task_ports(reserved) {
            ports if ports.is_empty() => drop(state.ports.remove(&task)),
            ports => drop(state.ports.insert(task, ports)),
        });
    }

    pub fn retain(&mut self, is_kept: impl Fn(&ObjectId) -> bool) {
        self.change(|state| state.ports.retain(|task, _| is_kept(task)));
    }

    /// Whether the last change has taken effect, or has failed to.
    pub fn is_current(&self) -> bool {
        self.thread.as_ref().is_none_or(Handle::is_current)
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

/// Deletes the table that a stopped shim has left for containers that have been removed since.
pub(crate) fn remove(files: &StateFiles) {
    if let Some(state) = State::load(files) {
        run::remove(files, state.node);
    }
}

/// Why the task ports of the node's containers are open to everybody, although they should not be.
pub(crate) fn error(files: &StateFiles) -> Option<String> {
    fs::read_to_string(files.firewall_error()).ok()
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
        let (ingress, host) = (PublishMode::Ingress, PublishMode::Host);
        let reserved = [port(ingress, 20_001), port(ingress, 20_002), port(host, 20_002), port(host, 20_003)];
        assert_eq!(task_ports(&reserved), [(Protocol::Tcp, 20_001)]);
    }
}
