//! Spare copies of images, with which a failover needs no registry.
//!
//! The leader names the nodes that keep a service's image (`manager::scheduler::spares`). Each of them pulls it
//! (`worker::tasks::spares`), and reports only what it cannot get.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::object::{Platform, Sensitive};
use crate::types::record::Record;
use crate::types::{NodeId, ObjectId};

/// The image of one service, and the nodes that keep it whether or not they run the service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpareImage {
    pub service: ObjectId,
    /// The name, with its digest.
    pub image: String,
    pub registry_auth: Sensitive,
    pub platforms: Vec<Platform>,
    /// The nodes in the order in which they were chosen. An earlier one has had more time for its pull.
    pub keepers: Vec<NodeId>,
    /// Tells a keeper that one of its disks is nearly full, which may be that of its engine. It is never stored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_room: bool,
}

/// The spare images that a node cannot keep. The record exists only while there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MissingSpares {
    pub node: NodeId,
    /// The reason for each image. It may quote a registry.
    pub reasons: BTreeMap<String, String>,
}

impl Record for SpareImage {
    const KIND: &'static str = " skep.spare-image";

    fn key(&self) -> String {
        self.service.to_string()
    }
}

impl Record for MissingSpares {
    const KIND: &'static str = " skep.missing-spares";

    fn key(&self) -> String {
        self.node.to_string()
    }
}
