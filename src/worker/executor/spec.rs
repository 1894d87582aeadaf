//! The parts of a spec that mean the same to every executor.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::types::object::{FileTarget, GenericResource, Sensitive, Task};

/// A secret or a config.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FileSpec {
    pub target: FileTarget,
    pub data: Sensitive,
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
