//! Who asks, and what a request needs.

use serde::{Deserialize, Serialize};

use super::{NodeId, ObjectId, Role};

/// On whose behalf a request is made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Principal {
    /// A caller on TLS without a certificate.
    Anonymous,
    /// A node, by its certificate.
    Node { node: NodeId, role: Role, is_expired: bool },
    /// The daemon's own process.
    Daemon { node: NodeId },
    /// Another process that could open the control socket or the Docker socket of `node`.
    Local { node: NodeId, uid: Option<u32> },
    /// A container that mounts the Docker socket.
    Task { node: NodeId, task: Option<ObjectId>, is_read_only: bool },
}

/// What a request needs of its principal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// To read services, tasks, nodes and networks, as the read-only Docker socket does.
    View,
    /// To read all other state, and the logs of tasks.
    Read,
    /// To read what admits to the swarm or decrypts its data.
    ReadKeys,
    /// To change workloads: services, networks, secrets, configs and images.
    Deploy,
    /// To change the swarm itself: its settings, nodes, keys and volumes.
    Administer,
    /// To speak for one node.
    Node,
    /// To take part in the work of the managers.
    Manager,
}
