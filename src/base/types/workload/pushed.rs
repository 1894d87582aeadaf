//! Images that were pushed to the managers. The store has their names and digests, and each manager's disk their blobs.

use serde::{Deserialize, Serialize};

use super::image;
use crate::base::types::ObjectId;
use crate::base::types::object::Task;
use crate::base::types::record::{self, Record};

/// The label with which a manager tells a node the digest of a task's pushed image. It is not stored.
pub const TASK_LABEL: &str = "skep.pushed-image";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedImage {
    /// With its tag, as Docker shows it.
    pub name: String,
    /// Newest first. The name stands for the first, and services may still run the others.
    pub versions: Vec<Version>,
}

/// Also sent as bincode in a released call, so it can gain no field.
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
    /// The version that a reference with this image's name means.
    pub fn version(&self, reference: &str) -> Option<&Version> {
        let wanted = image::split(reference).1;
        self.versions.iter().find(|version| wanted.is_none_or(|digest| digest == version.digest))
    }
}

impl Record for PushedImage {
    const KIND: &'static str = " skep.image";

    fn key(&self) -> String {
        key(&self.name)
    }
}

/// The key of the record for a reference. All spellings of a name and tag have the same.
pub fn key(reference: &str) -> String {
    image::normalized(image::split(reference).0).to_owned()
}

/// The id of that record.
pub fn id(reference: &str) -> ObjectId {
    record::id(PushedImage::KIND, &key(reference))
}

/// On a node: the digest of the task's image, if that was pushed.
pub fn digest_of(task: &Task) -> Option<&str> {
    task.annotations.labels.get(TASK_LABEL).map(String::as_str)
}
