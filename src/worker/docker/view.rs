//! What the node's Docker API learns from the executor: the facts of containers and networks that the engine lacks.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;

use super::health::{ContainerHealth, HealthStatus};
use super::table::Shared;
use crate::executor::status::ContainerEvent;
use skep_base::types::object::TaskState;
use skep_base::types::workload::network::{Overlay, parse_address};
use skep_base::types::{NodeId, ObjectId};

/// A handle to the node's executor.
#[derive(Clone)]
pub struct ExecutorView(pub(super) Arc<Shared>);

/// The engine's networks and mounts that implement overlays.
#[derive(Clone, Debug, Default)]
pub struct EngineNetworks {
    /// The id and the name of each overlay that a container is on or was on, by the name of its bridge.
    pub overlays: BTreeMap<String, (ObjectId, String)>,
    /// The names of the node's bridges and of its gateway network begin with this.
    pub prefix: String,
    pub gateway: String,
    /// The gateway network of the tasks that may not call out.
    pub closed_gateway: String,
    /// The directory of the files that skep mounts for overlays.
    pub files: PathBuf,
}

/// A standalone container on an overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub task: ObjectId,
    pub container: String,
    pub network: ObjectId,
    pub address: Ipv4Addr,
    /// The container's name when it was attached, and then its aliases.
    pub names: Vec<String>,
    pub state: TaskState,
}

impl ExecutorView {
    pub fn node(&self) -> NodeId {
        self.0.node.id
    }

    pub fn networks(&self) -> EngineNetworks {
        let mut names = BTreeMap::new();
        for entry in self.0.table().entries.values() {
            names.extend(entry.record.network_names.clone());
        }
        self.0.networks.describe(names)
    }

    /// The overlays on which the node has containers, as the managers last sent them.
    pub fn overlays(&self) -> Vec<Overlay> {
        self.0.networks.overlays()
    }

    /// Includes those that have just ended.
    pub fn attachments(&self) -> Vec<Attachment> {
        let table = self.0.table();
        let records = table.entries.values().map(|entry| &entry.record).filter(|record| record.is_attachment);
        let attachments = records.filter_map(|record| {
            let network = record.member.networks.first()?;
            Some(Attachment {
                task: record.member.task,
                container: record.container.clone(),
                network: network.network_id,
                address: parse_address(network.addresses.first()?)?,
                names: network.aliases.clone(),
                state: record.status.state,
            })
        });
        attachments.collect()
    }

    /// `container` is a full id. `None` unless it is a task's, and has a health check.
    pub fn health(&self, container: &str) -> Option<ContainerHealth> {
        let table = self.0.table();
        table.entries.values().filter(|it| it.record.container == container).find_map(|it| it.record.health.clone())
    }

    /// The task of the container with this full id.
    pub fn task_of(&self, container: &str) -> Option<ObjectId> {
        self.0.table().entries.iter().find(|(_, it)| it.record.container == container).map(|(task, _)| *task)
    }

    /// By container.
    pub fn health_statuses(&self) -> BTreeMap<String, HealthStatus> {
        let table = self.0.table();
        let records = table.entries.values().map(|entry| &entry.record);
        records.filter_map(|record| Some((record.container.clone(), record.health.as_ref()?.status))).collect()
    }

    /// The recent events after the one with this number.
    pub fn health_events(&self, after: u64) -> Vec<ContainerEvent> {
        self.0.health_events.after(after)
    }

    /// Creates the `/etc/resolv.conf` of a standalone container. It is deleted some time after no container mounts it.
    pub fn create_resolver(&self, container: &str, host_config: &Value) -> io::Result<PathBuf> {
        self.0.networks.create_resolver(container, host_config)
    }

    /// The same for its `/etc/hosts`. `None` if the engine must write that.
    pub fn create_hosts(&self, host_config: &Value) -> io::Result<Option<PathBuf>> {
        self.0.networks.create_hosts(host_config)
    }

    /// Restores what a stopped standalone container needs of its overlays, such as a bridge that was pruned. Blocks.
    pub fn prepare_start(&self, container: &str) {
        let engine = self.0.table().engine.clone();
        if let Some(Err(obstacle)) = engine.map(|engine| self.0.networks.prepare_start(&engine, container)) {
            debug!("the networks of container {container} stay as they are: {obstacle:?}");
        }
    }
}

impl EngineNetworks {
    /// Whether a network of the engine stands for an overlay, known or not.
    pub fn is_bridge(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && !self.is_gateway(name)
    }

    pub fn is_gateway(&self, name: &str) -> bool {
        name == self.gateway || name == self.closed_gateway
    }

    /// The bridges of the overlays that have this name, or whose id begins with it.
    pub fn bridges_of<'a>(&'a self, reference: &'a str) -> impl Iterator<Item = &'a str> {
        let is_named = move |id: &ObjectId, name: &str| {
            name.eq_ignore_ascii_case(reference) || !reference.is_empty() && id.to_string().starts_with(reference)
        };
        self.overlays.iter().filter(move |(_, (id, name))| is_named(id, name)).map(|(bridge, _)| bridge.as_str())
    }
}
