//! The parts of a spec that mean the same to every executor.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::TaskFile;
use skep_base::types::object::{FileTarget, GenericResource, ResourceRequirements, Sensitive, Task};

/// A secret or a config.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FileSpec {
    pub target: FileTarget,
    pub data: Sensitive,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_archive: bool,
}

impl FileSpec {
    pub fn of(file: &TaskFile) -> Self {
        Self { target: file.target.clone(), data: (*file.data).clone(), is_archive: file.is_archive }
    }
}

/// The variables that name a task's generic resources, as in Docker.
pub fn resource_variables(task: &Task) -> impl Iterator<Item = (String, String)> {
    let mut resources = BTreeMap::<String, Vec<String>>::new();
    for resource in &task.assigned_generic_resources {
        let (kind, value) = match resource {
            GenericResource::Discrete { kind, value } => (kind, value.to_string()),
            GenericResource::Named { kind, value } => (kind, value.clone()),
        };
        resources.entry(format!("DOCKER_RESOURCE_{}", kind.to_uppercase())).or_default().push(value);
    }
    resources.into_iter().map(|(name, values)| (name, values.join(",")))
}

pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub memory_bytes: Option<u64>,
    /// Swap on top of the memory. `None` means as much again, as in Docker; a negative number means no limit.
    pub swap_bytes: Option<i64>,
    pub swappiness: Option<u64>,
    pub nano_cpus: Option<u64>,
    pub pids: Option<u64>,
}

impl Limits {
    pub fn new(resources: Option<&ResourceRequirements>, pids_limit: i64) -> Self {
        let positive = |value: i64| u64::try_from(value).ok().filter(|value| *value > 0);
        let limits = resources.and_then(|resources| resources.limits.as_ref());
        Self {
            memory_bytes: limits.and_then(|limits| positive(limits.memory_bytes)),
            swap_bytes: resources.and_then(|resources| resources.swap_bytes),
            swappiness: resources.and_then(|resources| resources.memory_swappiness?.try_into().ok()),
            nano_cpus: limits.and_then(|limits| positive(limits.nano_cpus)),
            pids: limits.and_then(|limits| positive(limits.pids)).or(positive(pids_limit)),
        }
    }
}
