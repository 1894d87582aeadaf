//! Claims, which bind a local named volume to one node.
//!
//! Each claim is one hidden resource whose id derives from the volume's name, and whose payload is a [`Claim`] in JSON.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::types::object::Task;
use crate::base::types::{NodeId, Object, ObjectId};

/// The service label that asks for claims, and its only value.
pub const LABEL: &str = "skep.volumes";
pub const PIN: &str = "pin";
/// The feature level from which managers keep claims, and nodes honour them and give volumes to processes.
pub const LEVEL: u32 = 4;
/// The kind of those resources. The name of an extension cannot begin with a space.
pub const KIND: &str = " skep.volume";
/// The label with which a manager tells a node the volumes that it must not create. It is not stored.
pub const EXISTING_LABEL: &str = "skep.existing-volumes";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub name: String,
    pub node: NodeId,
    /// For people, also after the node has left the swarm.
    pub hostname: String,
    /// A task has run with the volume on that node.
    pub exists: bool,
}

/// One claim in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSummary {
    pub claim: Claim,
    /// The services that mount it.
    pub services: Vec<String>,
    pub is_node_removed: bool,
}

impl Claim {
    pub fn of(object: &Object) -> Option<Self> {
        match object {
            Object::Resource(resource) if resource.kind() == KIND => serde_json::from_slice(resource.payload()).ok(),
            _ => None,
        }
    }
}

pub fn id(name: &str) -> ObjectId {
    let digest = ring::digest::digest(&ring::digest::SHA256, format!("{KIND} {name}").as_bytes());
    ObjectId(u128::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
}

/// `labels` are those of a service.
pub fn is_pinned(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(LABEL)
}

/// The names that Docker takes. None is a path.
pub fn is_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// On a node: refuses to give a task a new, empty volume in place of one that it has had. `exists` looks for it.
pub fn check_not_vanished<E: From<String>>(
    task: &Task,
    mut exists: impl FnMut(&str) -> Result<bool, E>,
) -> Result<(), E> {
    for name in task.annotations.labels.get(EXISTING_LABEL).into_iter().flat_map(|names| names.split(',')) {
        if !exists(name)? {
            return Err(E::from(format!(
                "the pinned volume {name} has vanished from this node; bring its data back, or start with an empty one \
                 after `skep volume release {name}`"
            )));
        }
    }
    Ok(())
}
