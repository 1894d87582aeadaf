//! The names of a node's namespaces, links and firewall table. A link's name has at most 15 bytes.

use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use crate::linux::net::NAMESPACE_DIR;
use skep_base::types::{NodeId, ObjectId};

pub const BRIDGE_PREFIX: &str = "skb";
pub const GATEWAY_PREFIX: &str = "skg";
pub const PATCH_PREFIX: &str = "skp";
pub const TUNNEL_PREFIX: &str = "skw";

/// The names of one overlay on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Names {
    node: NodeId,
    tag: String,
}

impl Names {
    pub fn new(node: NodeId, network: ObjectId) -> Self {
        Self { node, tag: tag(&format!("{node}{network}")) }
    }

    /// `None` if the namespace is not one of this node's.
    pub(super) fn of_namespace(node: NodeId, namespace: &str) -> Option<Self> {
        let tag = namespace.strip_prefix(&format!("skep-{}-", node_tag(node)))?;
        tag.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| Self { node, tag: tag.to_owned() })
    }

    pub fn namespace(&self) -> String {
        format!("skep-{}-{}", node_tag(self.node), self.tag)
    }

    /// The file of the namespace.
    pub fn path(&self) -> PathBuf {
        Path::new(NAMESPACE_DIR).join(self.namespace())
    }

    /// The engine's bridge.
    pub fn bridge(&self) -> String {
        format!("{BRIDGE_PREFIX}{}", self.tag)
    }

    /// The host's end of the link between the engine's bridge and the namespace.
    pub(super) fn patch(&self) -> String {
        format!("{PATCH_PREFIX}{}", self.tag)
    }

    pub(super) fn vxlan(&self) -> String {
        format!("skv{}", self.tag)
    }
}

/// The engine's bridge that gives containers their default route.
pub fn gateway_bridge(node: NodeId) -> String {
    format!("{GATEWAY_PREFIX}{}", node_tag(node))
}

/// The engine's bridge for the ports of the containers that may not call out.
pub fn closed_gateway_bridge(node: NodeId) -> String {
    format!("{}shut", gateway_prefix(node))
}

/// Begins the names of both gateway bridges, and of the host's end of the link to each built-in container.
pub fn gateway_prefix(node: NodeId) -> String {
    format!("{GATEWAY_PREFIX}{:.8}", node_tag(node))
}

/// The WireGuard device.
pub fn tunnel_device(node: NodeId) -> String {
    format!("{TUNNEL_PREFIX}{}", node_tag(node))
}

pub fn tunnel_namespace(node: NodeId) -> String {
    format!("skep-{}-tunnel", node_tag(node))
}

/// The file of the [`tunnel_namespace`].
pub fn tunnel_path(node: NodeId) -> PathBuf {
    Path::new(NAMESPACE_DIR).join(tunnel_namespace(node))
}

/// A short hash of a node's id.
pub fn node_tag(node: NodeId) -> String {
    tag(&node.to_string())
}

/// The node's table in the host's firewall, with its family.
pub fn guard_table(node: NodeId) -> String {
    format!("inet skep-{}", node_tag(node))
}

pub fn tag(text: &str) -> String {
    format!("{:012x}", xxh3_64(text.as_bytes()) >> 16)
}
