//! The types that say who makes a request, and which permission it needs. `transport::access` decides with them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::user::UserRef;
use super::{Caller, NodeId, ObjectId, Role};

/// The caller for whom a request is made. New variants go at the end, because the encoding stores their position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Principal {
    /// A caller on TLS without a certificate.
    Anonymous,
    /// A node that its certificate identifies. `role` is the role that the store allows it.
    Node { node: NodeId, role: Role, is_expired: bool },
    /// A caller on the control socket or the Docker socket of `node`. On that node itself, `node` is `None`.
    Local { node: Option<NodeId>, caller: LocalCaller },
    /// A user whose key the store knows.
    User(UserRef),
}

/// The caller that has connected to a Unix socket of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LocalCaller {
    /// The daemon's own process, which includes a program that embeds the node.
    Daemon,
    /// Another process. `uid` is `None` if the account is not known.
    Account { uid: Option<u32> },
    /// A container that mounts the Docker socket. `task` is `None` if the shim cannot see the container's process.
    Task { task: Option<ObjectId>, is_read_only: bool },
}

/// The permission that a principal needs for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// To ask for a certificate. The authority checks the join token.
    Enroll,
    /// To make the reads behind the read-only Docker socket. The Docker API removes the confidential fields.
    View,
    /// To make the other reads of a viewer. `manager::control::scope` removes the values.
    Observe,
    /// To read all other state, and the logs of tasks.
    Read,
    /// To read the tokens that admit a node to the swarm, and the keys that decrypt its data.
    ReadKeys,
    /// To change workloads: services, networks, secrets, configs and the names of images.
    Deploy,
    /// To upload the blobs of an image.
    Push,
    /// To download the blobs of an image.
    Pull,
    /// To run a program in a task, or connect to its ports.
    Exec,
    /// To change the swarm itself: its settings, nodes, keys and volumes.
    Administer,
    /// To control the node that is asked: its daemon, its copy of the store, and its container engine.
    Operate,
    /// To connect a standalone container of the caller's node to a network.
    Attach,
    /// To speak for the caller's node, and receive its tasks with their secrets.
    Node,
    /// To take part in the work of the managers.
    Manager,
}

impl Principal {
    /// This node's own process.
    pub const DAEMON: Self = Self::local(LocalCaller::Daemon);

    /// A caller on a socket of this node.
    pub const fn local(caller: LocalCaller) -> Self {
        Self::Local { node: None, caller }
    }

    /// Returns the principal as other nodes must see it when the node `origin` forwards its request.
    pub fn passed_on_by(self, origin: NodeId) -> Self {
        match self {
            Self::Local { node: None, caller } => Self::Local { node: Some(origin), caller },
            Self::Anonymous | Self::Node { .. } | Self::Local { .. } | Self::User(_) => self,
        }
    }

    /// Returns whether the caller lacks a valid certificate, and so could be anyone.
    pub const fn is_stranger(self) -> bool {
        matches!(self, Self::Anonymous | Self::Node { is_expired: true, .. })
    }
}

impl From<&Caller> for Principal {
    fn from(caller: &Caller) -> Self {
        match *caller {
            Caller::Local => Self::local(LocalCaller::Account { uid: None }),
            Caller::Anonymous => Self::Anonymous,
            Caller::Node { node_id, role, expired, .. } => Self::Node { node: node_id, role, is_expired: expired },
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("a caller without a certificate"),
            Self::Node { node, role, is_expired: false } => write!(f, "{} {node}", role.name()),
            Self::Node { node, role, is_expired: true } => write!(f, "{} {node} (expired)", role.name()),
            Self::Local { node: None, caller } => caller.fmt(f),
            Self::Local { node: Some(node), caller } => write!(f, "{caller} on node {node}"),
            Self::User(user) => write!(f, "user {}", user.name()),
        }
    }
}

impl fmt::Display for LocalCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Daemon => f.write_str("the daemon"),
            Self::Account { uid: Some(uid) } => write!(f, "uid {uid}"),
            Self::Account { uid: None } => f.write_str("a user"),
            Self::Task { task: Some(task), .. } => write!(f, "task {task}"),
            Self::Task { task: None, .. } => f.write_str("a task"),
        }
    }
}
