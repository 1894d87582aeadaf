//! Docker's JSON shapes. `From` makes one of a stored object, and `into_stored` reads one from a request.
//!
//! The Docker API answers with them, and the command line fills the templates of `--format` from them. They do no I/O.

pub mod container;
pub mod data;
pub mod error;
pub mod json;
pub mod mount;
pub mod network;
pub mod node;
pub mod service;
pub mod swarm;
pub mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use self::error::{ApiError, Result};
use self::json::{Word, model, words};
use skep_base::types::ObjectId;
use skep_base::types::object::{self as stored, Protocol, PublishMode};

pub type Labels = BTreeMap<String, String>;

model! {
    struct Version {
        "Index" index: u64,
    }

    struct Driver {
        "Name" name: String,
        "Options" options: Labels,
    }

    struct Platform {
        "Architecture" architecture: String,
        "OS" os: String,
    }

    struct Port {
        "Name" name: String,
        "Protocol" protocol: Word<Protocol>,
        "TargetPort" target: u32,
        "PublishedPort" published: u32,
        "PublishMode" mode: Word<PublishMode>,
    }

    /// One of its fields is set.
    struct GenericResource {
        "DiscreteResourceSpec" discrete: Option<DiscreteResource>,
        "NamedResourceSpec" named: Option<NamedResource>,
    }

    struct DiscreteResource {
        "Kind" kind: String,
        "Value" value: i64,
    }

    struct NamedResource {
        "Kind" kind: String,
        "Value" value: String,
    }

    /// What a node has, or what a task reserves.
    struct Resources {
        "NanoCPUs" nano_cpus: i64,
        "MemoryBytes" memory_bytes: i64,
        "GenericResources" generic: Vec<GenericResource>,
    }
}

words! {
    Protocol { "tcp" Tcp, "udp" Udp, "sctp" Sctp, }
    PublishMode { "ingress" Ingress, "host" Host, }
}

/// The fields that every object but a network begins with. Use it with `#[serde(flatten)]`.
#[derive(serde::Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Meta {
    #[serde(rename = "ID")]
    id: ObjectId,
    version: Version,
    created_at: skep_base::types::Timestamp,
    updated_at: skep_base::types::Timestamp,
}

impl Meta {
    pub fn new(id: impl Into<ObjectId>, meta: stored::Meta) -> Self {
        let version = Version { index: meta.version.0 };
        Self { id: id.into(), version, created_at: meta.created_at, updated_at: meta.updated_at }
    }
}

impl From<stored::Driver> for Driver {
    fn from(stored::Driver { name, options }: stored::Driver) -> Self {
        Self { name, options }
    }
}

impl Driver {
    pub fn into_stored(self) -> stored::Driver {
        stored::Driver { name: self.name, options: self.options }
    }
}

impl From<stored::PortConfig> for Port {
    fn from(port: stored::PortConfig) -> Self {
        Self {
            name: port.name,
            protocol: port.protocol.into(),
            target: port.target_port,
            published: port.published_port,
            mode: port.publish_mode.into(),
        }
    }
}

impl Port {
    fn into_stored(self) -> stored::PortConfig {
        stored::PortConfig {
            name: self.name,
            protocol: self.protocol.or_default(),
            target_port: self.target,
            published_port: self.published,
            publish_mode: self.mode.or_default(),
        }
    }
}

impl From<stored::GenericResource> for GenericResource {
    fn from(resource: stored::GenericResource) -> Self {
        match resource {
            stored::GenericResource::Discrete { kind, value } => {
                Self { discrete: Some(DiscreteResource { kind, value }), named: None }
            }
            stored::GenericResource::Named { kind, value } => {
                Self { discrete: None, named: Some(NamedResource { kind, value }) }
            }
        }
    }
}

impl GenericResource {
    fn into_stored(self) -> Result<stored::GenericResource> {
        match (self.discrete, self.named) {
            (Some(DiscreteResource { kind, value }), None) => Ok(stored::GenericResource::Discrete { kind, value }),
            (None, Some(NamedResource { kind, value })) => Ok(stored::GenericResource::Named { kind, value }),
            _ => Err(ApiError::invalid("GenericResources: give either DiscreteResourceSpec or NamedResourceSpec")),
        }
    }
}

pub fn convert_all<S, T: From<S>>(items: Vec<S>) -> Vec<T> {
    items.into_iter().map(T::from).collect()
}

fn annotations(name: String, labels: Option<Labels>) -> stored::Annotations {
    stored::Annotations { name, labels: labels.unwrap_or_default(), indices: BTreeMap::new() }
}

/// An empty id is 0, with which the leader finds the object by name.
fn parse_id(field: &str, text: &str) -> Result<ObjectId> {
    match text {
        "" => Ok(ObjectId(0)),
        _ => text.parse().map_err(|error| ApiError::invalid(format!("{field} {text:.80?}: {error}"))),
    }
}
