//! How the other crates of skep make the released types that are `#[non_exhaustive]`, for which they cannot write a literal.
//!
//! These functions are hidden, and no release promises them. A field that `new` does not take starts empty, zero or off.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::network::{EndpointState, Overlay, OverlayEndpoint, OverlayNode, OverlayService};
use super::tunnel::Encryption;
use super::{
    Backend, Convergence, IngressPort, LogLine, LogPage, Reason, ServiceSummary, TaskFilter, TaskMove, TaskSummary,
};
use crate::types::object::{Protocol, Service, Task, TaskState};
use crate::types::{NodeId, ObjectId};

/// Defines a method that replaces one field.
macro_rules! setter {
    ($method:ident, $field:ident: $type:ty) => {
        #[must_use]
        pub fn $method(self, $field: $type) -> Self {
            Self { $field, ..self }
        }
    };
}

#[doc(hidden)]
impl Overlay {
    pub const fn new(id: ObjectId, name: String, subnet: Ipv4Addr, prefix_len: u8, vxlan_id: u32) -> Self {
        Self {
            id,
            name,
            subnet,
            prefix_len,
            vxlan_id,
            mtu: None,
            internal: false,
            nodes: Vec::new(),
            services: Vec::new(),
            endpoints: Vec::new(),
            encryption: Encryption::Off,
            tunnel_mtu: None,
        }
    }

    setter!(with_id, id: ObjectId);
    setter!(with_name, name: String);
    setter!(with_vxlan_id, vxlan_id: u32);
    setter!(with_mtu, mtu: Option<u32>);
    setter!(with_internal, internal: bool);
    setter!(with_nodes, nodes: Vec<OverlayNode>);
    setter!(with_services, services: Vec<OverlayService>);
    setter!(with_endpoints, endpoints: Vec<OverlayEndpoint>);
    setter!(with_encryption, encryption: Encryption);
    setter!(with_tunnel_mtu, tunnel_mtu: Option<u32>);
}

#[doc(hidden)]
impl OverlayNode {
    pub const fn new(id: NodeId, host: String, address: Ipv4Addr) -> Self {
        Self { id, host, address }
    }
}

#[doc(hidden)]
impl OverlayService {
    pub const fn new(id: ObjectId, names: Vec<String>, virtual_ip: Option<Ipv4Addr>) -> Self {
        Self { id, names, virtual_ip, lists_unready: false, process_hosts: Vec::new() }
    }

    setter!(with_lists_unready, lists_unready: bool);
    setter!(with_process_hosts, process_hosts: Vec<String>);
}

#[doc(hidden)]
impl OverlayEndpoint {
    pub const fn new(
        task: ObjectId,
        service: Option<ObjectId>,
        node: NodeId,
        address: Ipv4Addr,
        names: Vec<String>,
        state: EndpointState,
    ) -> Self {
        Self { task, service, node, address, names, state }
    }

    setter!(with_address, address: Ipv4Addr);
}

#[doc(hidden)]
impl ServiceSummary {
    pub const fn new(service: Service, tasks: Convergence, update: Convergence) -> Self {
        Self { service, running: 0, desired: 0, completed: 0, up_to_date: 0, tasks, update }
    }

    setter!(with_running, running: u64);
    setter!(with_desired, desired: u64);
    setter!(with_completed, completed: u64);
    setter!(with_up_to_date, up_to_date: u64);
}

#[doc(hidden)]
impl TaskSummary {
    pub const fn new(task: Task, name: String, node_name: String, sequence: u64) -> Self {
        Self { task, name, node_name, sequence }
    }
}

#[doc(hidden)]
impl TaskMove {
    pub const fn new(task: ObjectId, name: String, from: String, to: String) -> Self {
        Self { task, name, from, to }
    }
}

#[doc(hidden)]
impl IngressPort {
    pub const fn new(service: ObjectId, protocol: Protocol, published_port: u16, backends: Vec<Backend>) -> Self {
        Self { service, protocol, published_port, proxy_protocol: None, backends, encryption: Encryption::Off }
    }

    setter!(with_published_port, published_port: u16);
    setter!(with_proxy_protocol, proxy_protocol: Option<u8>);
    setter!(with_encryption, encryption: Encryption);
}

#[doc(hidden)]
impl Backend {
    pub const fn new(task: ObjectId, node: NodeId, host: String, port: u16) -> Self {
        Self { task, node, host, port }
    }
}

#[doc(hidden)]
impl TaskFilter {
    setter!(with_services, services: Vec<String>);
    setter!(with_nodes, nodes: Vec<String>);
    setter!(with_states, states: Vec<TaskState>);
    setter!(with_desired_states, desired_states: Vec<TaskState>);
    setter!(with_id_prefixes, id_prefixes: Vec<String>);
    setter!(with_name_prefixes, name_prefixes: Vec<String>);
    setter!(with_labels, labels: BTreeMap<String, Option<String>>);
}

#[doc(hidden)]
impl Reason {
    setter!(with_count, count: u64);
    setter!(with_text, text: String);
}

#[doc(hidden)]
impl LogLine {
    setter!(with_is_partial, is_partial: bool);
}

#[doc(hidden)]
impl LogPage {
    setter!(with_read_at_ns, read_at_ns: u64);
    setter!(with_end, end: Option<u64>);
}
