//! Puts containers on their networks.
//!
//! [`Networks::set`] must not block. The other methods run on threads that may block, for several tasks at a time but never
//! twice at once for one task. Each may be repeated after an error or a restart of the daemon.

use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::engine::{Engine, EngineError};
use super::pool::lock;
use super::start::Obstacle;
use crate::executor::{Detach, NodeInfo};
use crate::shim::ShimHandle;
use crate::types::ObjectId;
use crate::types::object::NetworkAttachment;
use crate::types::workload::network::{HOST_NETWORK, Overlay};

#[derive(Debug)]
pub struct Networks {
    overlays: Mutex<Vec<Overlay>>,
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
    /// For a container behind a virtual address: how long the nodes need to drop it before it gets its stop signal.
    pub drain: Duration,
}

impl Networks {
    pub fn new(_node: &NodeInfo, _shim: ShimHandle) -> Self {
        Self { overlays: Mutex::default() }
    }

    /// All overlays of the node's containers.
    pub fn set(&self, overlays: &[Overlay]) {
        *lock(&self.overlays) = overlays.to_vec();
    }

    /// Whenever the engine has been connected, before tasks advance: all tasks that have not been released.
    pub fn adopt(&self, _engine: &Engine, _members: &[Member]) -> Result<(), EngineError> {
        Ok(())
    }

    /// Before a container is created.
    pub fn plan(&self, _engine: &Engine, member: &Member) -> Result<Plan, Obstacle> {
        let is_overlay = |network: &NetworkAttachment| {
            !network.addresses.is_empty() || lock(&self.overlays).iter().any(|it| it.id == network.network_id)
        };
        if member.networks.iter().any(is_overlay) {
            return Err(Obstacle::Reject(NO_OVERLAYS.to_owned()));
        }
        let mode = if member.networks.is_empty() { "" } else { HOST_NETWORK };
        Ok(Plan { mode: mode.to_owned(), nameservers: member.nameservers.clone(), ..Plan::default() })
    }

    /// Between the creation of a container and its start.
    pub fn connect(&self, _engine: &Engine, _member: &Member, _container: &str) -> Result<(), Obstacle> {
        Ok(())
    }

    /// Connects a standalone container, for a task with `Runtime::Attachment`.
    pub fn attach(&self, _engine: &Engine, _member: &Member, _container: &str) -> Result<(), Obstacle> {
        Err(Obstacle::Reject(NO_OVERLAYS.to_owned()))
    }

    /// After a task has ended, also one that never had a container. `standalone` is the container of an attachment, which
    /// may still run and must be disconnected. An error makes the call repeat.
    pub fn release(&self, _engine: &Engine, _member: &Member, _standalone: Option<&str>) -> Result<(), EngineError> {
        Ok(())
    }

    /// The node stops. With [`Detach::RemoveTasks`] its tasks were released before. May block for a second.
    pub fn detach(&self, _detach: Detach) {}
}

const NO_OVERLAYS: &str = "this node cannot put containers on overlay networks";
