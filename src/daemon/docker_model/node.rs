//! Nodes.

use serde::Serialize;
use serde_json::{Value, json};

use super::json::{Word, model, words};
use super::swarm::{TlsInfo, TrustRoots};
use super::{Labels, Meta, Platform, Resources, convert_all};
use skep_base::types::Role;
use skep_base::types::api::MemberReport;
use skep_base::types::object::{self as stored, Availability, MembershipState, NodeState};
use skep_manager::constraint;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    #[serde(flatten)]
    meta: Meta,
    spec: NodeSpec,
    description: Description,
    status: NodeStatus,
    #[serde(skip_serializing_if = "Option::is_none")]
    manager_status: Option<ManagerStatus>,
}

model! {
    struct NodeSpec {
        "Name" name: String,
        "Labels" labels: Option<Labels>,
        "Role" role: Word<Role>,
        "Availability" availability: Word<Availability>,
    }

    struct Description {
        "Hostname" hostname: String,
        "Platform" platform: Option<Platform>,
        "Resources" resources: Option<Resources>,
        "Engine" engine: Option<EngineDescription>,
        "TLSInfo" tls: Option<TlsInfo>,
    }

    struct EngineDescription {
        "EngineVersion" version: String,
        "Labels" labels: Labels,
        "Plugins" plugins: Vec<Plugin>,
    }

    struct Plugin {
        "Type" kind: String,
        "Name" name: String,
    }

    struct NodeStatus {
        "State" state: Word<NodeState>,
        "Message" message: String,
        "Addr" addr: String,
    }

    struct ManagerStatus {
        "Leader" leader: bool,
        "Reachability" reachability: String,
        "Addr" addr: String,
    }
}

words! {
    Role { "worker" Worker, "manager" Manager, }
    Availability { "active" Active, "pause" Pause, "drain" Drain, }
    NodeState { "unknown" Unknown, "down" Down, "ready" Ready, "disconnected" Disconnected, }
    MembershipState { "pending" Pending, "accepted" Accepted, "leaving" Leaving, }
}

/// The nodes as the API shows them, and the `TLSInfo` that a node has once it is on the swarm's present root.
pub fn documents(nodes: Vec<stored::Node>, members: &[MemberReport], root_ca: &stored::RootCa) -> (Vec<Value>, Value) {
    let roots = TrustRoots::new(root_ca);
    (nodes.into_iter().map(|node| json!(Node::new(node, members, &roots))).collect(), json!(roots.of_swarm()))
}

impl Node {
    pub fn new(node: stored::Node, members: &[MemberReport], roots: &TrustRoots) -> Self {
        let addr = constraint::host(&node).to_owned();
        let tls = roots.of_node(&node);
        let manager_status = members.iter().find(|member| member.node_id == node.id).map(|member| ManagerStatus {
            leader: member.leader,
            reachability: if member.reachable { "reachable" } else { "unreachable" }.to_owned(),
            addr: member.addr.clone(),
        });
        let spec = node.spec;
        let it = node.description;
        let version = it.container_engine_version().unwrap_or(&it.engine_version).to_owned();
        let plugins = it.plugins.into_iter().map(|(kind, name)| Plugin { kind, name }).collect();
        let generic = convert_all(it.generic_resources);
        Self {
            meta: Meta::new(node.id, node.meta),
            spec: NodeSpec {
                name: spec.annotations.name,
                labels: Some(spec.annotations.labels),
                role: spec.desired_role.into(),
                availability: spec.availability.into(),
            },
            description: Description {
                hostname: it.hostname,
                platform: Some(Platform { architecture: it.architecture, os: it.os }),
                resources: Some(Resources { nano_cpus: it.nano_cpus, memory_bytes: it.memory_bytes, generic }),
                engine: Some(EngineDescription { version, labels: it.engine_labels, plugins }),
                tls: Some(tls),
            },
            status: NodeStatus { state: node.status.state.into(), message: node.status.message, addr },
            manager_status,
        }
    }

    /// What a read-only connection sees. The message and the plugins quote errors of the node and of its engine.
    pub fn read_only(self) -> Self {
        let engine = self.description.engine.map(|engine| EngineDescription { plugins: Vec::new(), ..engine });
        let status = NodeStatus { message: String::new(), ..self.status };
        Self { description: Description { tls: None, engine, ..self.description }, status, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_connection_sees_no_error_of_a_node() {
        let mut node = stored::Node::new(skep_base::types::NodeId(1), Role::Worker);
        node.status.message = "hunter2".to_owned();
        node.description.plugins.push(("ExecutorUnavailable".to_owned(), "hunter2".to_owned()));
        let node = Node::new(node, &[], &TrustRoots::new(&stored::RootCa::default()));
        assert_eq!(json!(node).to_string().matches("hunter2").count(), 2);
        assert!(!json!(node.read_only()).to_string().contains("hunter2"));
    }
}
