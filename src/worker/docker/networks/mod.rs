//! Puts containers on their networks.
//!
//! For each overlay the engine gets a bridge network without an address (`bridges`), and the shim joins that bridge to the
//! other nodes (`sync`). A container's default route and published ports use a second network, the gateway, on which
//! containers cannot reach each other. A container that may not call out is on a closed gateway instead.
//!
//! [`Networks::set`] must not block. The other methods run on threads that may block, for several tasks at a time but never
//! twice at once for one task. Each may be repeated after an error or a restart of the daemon.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::engine::{Engine, EngineError};
use super::start::Obstacle;
use crate::executor::stop::OVERLAY_DRAIN;
use crate::executor::{Detach, NodeInfo};
use crate::shim::ShimHandle;
use skep_base::sys::error::describe;
use skep_base::types::object::{ContainerSpec, NetworkAttachment};
use skep_base::types::workload::network::{HOST_NETWORK, Overlay, parse_address};
use skep_base::types::workload::outside::Confinement;
use skep_base::types::{NodeId, ObjectId};

mod bridges;
mod files;
mod mtu;
mod settings;
mod standalone;
mod sync;

pub use bridges::DATA_DIR_LABEL as NETWORK_DATA_DIR_LABEL;
use bridges::Gateway;
use files::Files;
use sync::Shared;

#[derive(Debug)]
pub struct Networks {
    shared: Arc<Shared>,
    files: Files,
    node: NodeId,
    /// The directory of the `resolv.conf` files of standalone containers.
    resolvers: PathBuf,
    /// Held while the networks of a standalone container change.
    standalone_turn: Mutex<()>,
}

/// What the networks need to know of a task. It is part of the task's record, so a new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub task: ObjectId,
    pub networks: Vec<NetworkAttachment>,
    /// The DNS servers of its spec.
    pub nameservers: Vec<String>,
    pub publishes_ports: bool,
    pub confinement: Confinement,
    /// The names of its service lead to its own address.
    pub resolves_self: bool,
    /// The id of the container that it attaches, if it has none of its own.
    pub standalone: Option<String>,
}

/// The network settings that a container is created with.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// `HostConfig.NetworkMode`; empty for the engine's default network.
    pub mode: String,
    /// `NetworkingConfig.EndpointsConfig`.
    pub endpoints: Map<String, Value>,
    /// `HostConfig.Dns`.
    pub nameservers: Vec<String>,
    /// Files of the node, each with its path in the container. A mount of the spec at that path takes precedence.
    pub files: Vec<(PathBuf, &'static str)>,
    /// For a container behind a virtual address: how long the nodes are given to drop it before it gets its stop signal.
    pub drain: Duration,
    /// The engine's networks that it is connected to once it exists, each with its address there.
    further: Vec<(String, Option<Ipv4Addr>)>,
    /// The names that the engine's resolver must pass on to the shim.
    hidden: Vec<String>,
}

impl Member {
    /// Its overlays, each with its address there.
    fn addresses(&self) -> impl Iterator<Item = (ObjectId, Ipv4Addr)> {
        self.networks.iter().filter_map(|it| Some((it.network_id, parse_address(it.addresses.first()?)?)))
    }

    fn has_overlays(&self) -> bool {
        self.addresses().next().is_some()
    }

    /// Whether it is on networks that skep creates. For a task that is cut off, the closed gateway replaces the engine's default network.
    fn needs_bridges(&self) -> bool {
        self.has_overlays() || self.confinement == Confinement::Total
    }
}

impl Networks {
    pub fn new(node: &NodeInfo, shim: ShimHandle) -> Self {
        Self {
            shared: Arc::new(Shared::new(node, shim)),
            files: Files::of(&node.data_dir),
            node: node.id,
            resolvers: node.data_dir.join("networks/standalone"),
            standalone_turn: Mutex::default(),
        }
    }

    /// All overlays of the node's containers.
    pub fn set(&self, overlays: &[Overlay]) {
        self.shared.set(overlays);
    }

    /// Before a restart in place, for which a new daemon may have heard from no manager.
    pub fn resume(&self) {
        self.shared.resume();
    }

    /// Whenever the engine has been connected, before tasks advance: all tasks that have not been released.
    pub fn adopt(&self, engine: &Engine, members: &[Member]) -> Result<(), EngineError> {
        if engine.is_podman { Ok(()) } else { self.shared.adopt(engine, members) }
    }

    /// The engine has started a container. Does not block.
    pub fn on_start(&self, container: &str) {
        self.shared.on_start(container);
    }

    /// Before a container is created. `image` is the engine's name of its image.
    pub fn plan(&self, engine: &Engine, member: &Member, spec: &ContainerSpec, image: &str) -> Result<Plan, Obstacle> {
        if !member.needs_bridges() {
            let mode = if member.networks.is_empty() { "" } else { HOST_NETWORK };
            return Ok(Plan { mode: mode.to_owned(), nameservers: member.nameservers.clone(), ..Plan::default() });
        }
        let joined = self.shared.join(engine, member)?;
        if !member.has_overlays() {
            self.shared.confirm(member)?;
            // The engine would forward names from the host. This address is the container's own, so every look-up fails.
            let nameservers = vec![Ipv4Addr::LOCALHOST.to_string()];
            return Ok(Plan {
                mode: self.shared.bridges.gateway_name(Gateway::Closed),
                nameservers,
                ..Plan::default()
            });
        }
        let settings = self.shared.settings.learn(engine, image)?;
        self.shared.confirm(member)?;
        let hidden = self.shared.chosen_names();
        let bridges = &self.shared.bridges;
        let mut networks = member.addresses().map(|(network, address)| (bridges.name(network), Some(address)));
        let (mode, address) = networks.next().unwrap_or_default();
        self.files.write_resolver(member.task, joined.nameserver, spec, &settings).map_err(unwritable)?;
        self.files.write_hosts(member, spec, "", &settings).map_err(unwritable)?;
        Ok(Plan {
            endpoints: Map::from_iter([(mode.clone(), bridges::endpoint(address, &hidden))]),
            mode,
            nameservers: vec![joined.nameserver.to_string()],
            files: self.files.mounts(member.task, spec, &settings),
            drain: OVERLAY_DRAIN,
            further: networks.chain(joined.gateway.map(|gateway| (bridges.gateway_name(gateway), None))).collect(),
            hidden,
        })
    }

    /// Between the creation of a container and its start.
    pub fn connect(
        &self,
        engine: &Engine,
        member: &Member,
        spec: &ContainerSpec,
        plan: &Plan,
        container: &str,
    ) -> Result<(), Obstacle> {
        if member.has_overlays() {
            self.files.write_hosts(member, spec, container, &self.shared.settings.get()).map_err(unwritable)?;
            bridges::connect(engine, container, &plan.further, &plan.hidden)?;
            self.shared.set_container(member.task, container);
        }
        Ok(())
    }

    /// Whether all nodes of its overlays have dropped a task. An error means that the shim cannot tell.
    pub fn is_dropped(&self, task: ObjectId, patience: Duration) -> std::io::Result<bool> {
        self.shared.client.is_dropped(task, patience)
    }

    /// After a task has ended, also one that never had a container. A standalone container may still run, and is
    /// disconnected. An error makes the call repeat.
    pub fn release(&self, engine: &Engine, member: &Member) -> Result<(), EngineError> {
        if !member.needs_bridges() || engine.is_podman {
            return Ok(());
        }
        if let Some(container) = &member.standalone {
            return self.detach_standalone(engine, member, container);
        }
        self.files.delete(member.task);
        self.shared.leave(engine, member.task)
    }

    /// The node stops. With [`Detach::RemoveTasks`] its tasks were released before. May block for ten seconds.
    pub fn detach(&self, detach: Detach) {
        self.shared.stop(detach);
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        self.shared.stop(Detach::KeepTasks);
    }
}

fn unwritable(error: std::io::Error) -> Obstacle {
    Obstacle::Reject(format!("cannot write the container's resolv.conf or hosts: {}", describe(&error)))
}
