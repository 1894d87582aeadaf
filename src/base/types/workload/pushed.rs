//! Images that were pushed to the managers. The store has their names and digests, and each manager's disk their blobs.
//!
//! Each name is one hidden resource whose id derives from the name, and whose payload is a [`PushedImage`] in JSON.

use serde::{Deserialize, Serialize};

use super::image;
use crate::base::types::object::Task;
use crate::base::types::{Object, ObjectId};

/// The kind of those resources. The name of an extension cannot begin with a space.
pub const KIND: &str = " skep.image";
/// The label with which a manager tells a node the digest of a task's pushed image. It is not stored.
pub const TASK_LABEL: &str = "skep.pushed-image";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedImage {
    /// With its tag, as Docker shows it.
    pub name: String,
    /// Newest first. The name stands for the first, and services may still run the others.
    pub versions: Vec<Version>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Of its manifest or index.
    pub digest: String,
    pub media_type: String,
    /// Such as `linux/arm/v7`.
    pub platforms: Vec<String>,
    /// All blobs, including the manifest.
    pub blobs: Vec<Blob>,
    pub pushed_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    pub digest: String,
    pub size: u64,
}

/// One version in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSummary {
    pub name: String,
    pub digest: String,
    pub media_type: String,
    pub manifest_bytes: u64,
    pub platforms: Vec<String>,
    pub size_bytes: u64,
    pub pushed_ms: u64,
    /// A later push has taken its name.
    pub is_replaced: bool,
    /// The services that run it, or would after a rollback.
    pub services: Vec<String>,
}

impl PushedImage {
    pub fn of(object: &Object) -> Option<Self> {
        match object {
            Object::Resource(resource) if resource.kind() == KIND => serde_json::from_slice(resource.payload()).ok(),
            _ => None,
        }
    }

    /// The version that a reference with this image's name means.
    pub fn version(&self, reference: &str) -> Option<&Version> {
        let wanted = image::split(reference).1;
        self.versions.iter().find(|version| wanted.is_none_or(|digest| digest == version.digest))
    }
}

/// The id of the resource for a reference. All spellings of a name and tag have the same.
pub fn id(reference: &str) -> ObjectId {
    let name = format!("{KIND} {}", image::normalized(image::split(reference).0));
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    ObjectId(u128::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
}

/// On a node: the digest of the task's image, if that was pushed.
pub fn digest_of(task: &Task) -> Option<&str> {
    task.annotations.labels.get(TASK_LABEL).map(String::as_str)
}
