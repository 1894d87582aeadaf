//! Finds the unset variables that would lift a restriction. `misread` refuses them.
//!
//! Docker puts an empty text in the place of an unset variable. So `${BIND}:5432:5432` would publish a database at all
//! addresses, and a `skep.` label could lose an option.

use std::collections::BTreeSet;

use super::ServiceDefinition;
use super::misread::{MisreadValue, Reading};
use super::node::{Misreading, Node};
use skep_base::types::Kind;
use skep_base::types::labels::PORT_ADDRESSES;
use skep_base::types::object::{Protocol, ServiceSpec};
use skep_base::types::workload::devices::PortAddress;
use skep_base::types::workload::https::route;
use skep_manager::settings;

/// Where a service publishes its ports. The modes are left out, because a later step of the deploy chooses them.
#[derive(PartialEq, Eq)]
pub(super) struct Ports {
    /// The published number, the target and the protocol of each port.
    numbers: BTreeSet<(u32, u32, Protocol)>,
    addresses: BTreeSet<PortAddress>,
}

impl Ports {
    pub fn of(spec: &ServiceSpec) -> Self {
        let ports = settings::ports(spec).iter();
        let numbers = ports.map(|port| (port.published_port, port.target_port, port.protocol)).collect();
        Self { numbers, addresses: PORT_ADDRESSES.of(&spec.annotations.labels) }
    }
}

/// Returns the ports and the `skep.` labels of `service` that refer to an unset variable. `node` is its mapping.
pub(super) fn find(node: &Node, service: &ServiceDefinition) -> Vec<MisreadValue> {
    let spec = &service.spec;
    let mut values = Vec::new();
    for port in node.items_of("ports") {
        // The long form has a value for each part of the port.
        for part in std::iter::once(port).chain(port.children()) {
            values.extend(check(part, spec, "ports", || Reading::Ports(Ports::of(spec))));
        }
    }
    for labels in [node.get("labels"), node.at_path(&["deploy", "labels"])].into_iter().flatten() {
        for (key, label) in labels.map().into_iter().flatten().filter(|(key, _)| key.starts_with("skep.")) {
            values.extend(check(label, spec, key, || Reading::Label { key: key.clone(), text: label_of(spec, key) }));
        }
    }
    values
}

/// Returns a label of the service or of its container. A route loses the names of its secret and its config, because a
/// later step of the deploy chooses their versions.
pub(super) fn label_of(spec: &ServiceSpec, key: &str) -> Option<String> {
    let mut text = spec.annotations.labels.get(key).or_else(|| spec.task.container()?.labels.get(key))?.clone();
    if route::name_in(key).is_some() {
        for (kind, _) in route::syntax::data(&text) {
            text = route::syntax::with_data(&text, kind, Kind::name(kind));
        }
    }
    Some(text)
}

/// Describes `node`, which is a part of `setting`, if it refers to an unset variable.
fn check(node: &Node, spec: &ServiceSpec, setting: &str, reading: impl FnOnce() -> Reading) -> Option<MisreadValue> {
    let Misreading::Unset { variable } = node.misreading.as_deref()? else { return None };
    let service = &spec.annotations.name;
    let caution = if setting == "ports" { ", but a port without an address is open to other machines" } else { "" };
    Some(MisreadValue {
        location: node.location.clone(),
        service: Some(service.clone()),
        name: format!("{service} {setting} ${variable}"),
        why: format!("the variable {variable:.80} is not set"),
        hint: format!("set it; or write `${{{variable:.80}:-}}` if it may be empty{caution}"),
        reading: reading(),
    })
}
