//! Keeps a service from being reached by clients that its file does not intend. This module does no I/O.
//!
//! A deployed service keeps its present settings, so that an unchanged file changes nothing after an upgrade of skep.

use std::collections::BTreeSet;

use super::convert::ComposeOptions;
use super::{NetworkDefinition, ServiceDefinition};
use skep_base::sys::order::Order as _;
use skep_base::types::labels::FIREWALL;
use skep_base::types::object::{Network, NetworkAttachmentConfig, ServiceSpec};
use skep_base::types::workload::host_ports::{self, Port, Reach};

/// Sets the label `skep.firewall`, which lists the ports that the node's firewall applies to. The label covers only
/// ports that have no mode in the file, and that skep has switched to host mode.
///
/// If the file sets the label, the label stays unchanged.
pub(super) fn apply_firewall(spec: &mut ServiceSpec, old: Option<&ServiceSpec>, compose_options: &ComposeOptions) {
    if spec.annotations.labels.contains_key(FIREWALL.key) {
        return;
    }
    let ports_without_mode: BTreeSet<Port> = compose_options.ports_without_mode.iter().map(Port::of).collect();
    let deployed_firewalled = old.map(|old| FIREWALL.of(&old.annotations.labels)).unwrap_or_default();
    let deployed_bypassing = old.map(ports_bypassing_firewall).unwrap_or_default();

    // The label is not set yet, so `ports_bypassing_firewall` also returns the ports that are about to be firewalled.
    let mut firewalled = BTreeSet::new();
    for port in ports_bypassing_firewall(spec) {
        if !ports_without_mode.contains(&port) || !port.can_be_firewalled() {
            continue;
        }
        // A deployed port keeps its state, whether firewalled or bypassing. A new port is firewalled.
        let was_firewalled = deployed_firewalled.contains(&port);
        let was_bypassing = deployed_bypassing.contains(&port);
        if was_firewalled || !was_bypassing {
            firewalled.insert(port);
        }
    }
    if !firewalled.is_empty() {
        spec.annotations.labels.insert(FIREWALL.key.to_owned(), host_ports::write_list(&firewalled));
    }
}

/// Puts the stack's own networks before the external ones. A deployed service whose networks are unchanged keeps their
/// order.
///
/// The order matters because a name is resolved on the first network that knows it. With an external network first, the
/// service `db` of another stack could get the connections meant for this stack's `db`.
pub(super) fn order_networks(
    service: &mut ServiceDefinition,
    old: Option<&ServiceSpec>,
    declared: &[NetworkDefinition],
    existing: &[Network],
) {
    let old_attachments = match old {
        Some(old) => old.task.networks.as_slice(),
        None => &[],
    };
    let old_position = |name: &str| position_of_network(name, old_attachments, existing);
    let has_same_count = old_attachments.len() == service.networks.len();
    let is_unchanged = has_same_count && service.networks.iter().all(|name| old_position(name).is_some());

    // The names and the attachments are parallel lists, so they are taken out, sorted as pairs, and put back.
    let mut pairs: Vec<_> = service.networks.drain(..).zip(service.spec.task.networks.drain(..)).collect();
    if is_unchanged {
        pairs.order_by_key(|(name, _)| old_position(name));
    } else {
        // `false` sorts first, so the stack's own networks come first.
        pairs.order_by_key(|(name, _)| is_external(name, declared));
    }
    for (name, attachment) in pairs {
        service.networks.push(name);
        service.spec.task.networks.push(attachment);
    }
}

/// Returns the position in `attachments` of the attachment to the existing network `name`.
fn position_of_network(name: &str, attachments: &[NetworkAttachmentConfig], existing: &[Network]) -> Option<usize> {
    let network = existing.iter().find(|network| network.name().eq_ignore_ascii_case(name))?;
    attachments.iter().position(|attachment| attachment.target == network.id)
}

/// Returns whether the files declare the network `name` as external.
fn is_external(name: &str, declared: &[NetworkDefinition]) -> bool {
    declared.iter().any(|network| network.name == name && network.spec.is_none())
}

/// Returns the ports of a spec that bypass the firewall of their node.
fn ports_bypassing_firewall(spec: &ServiceSpec) -> BTreeSet<Port> {
    let mut bypassing = BTreeSet::new();
    for host_port in host_ports::of(spec) {
        if host_port.reach == Reach::PassesFirewall {
            bypassing.insert(host_port.port);
        }
    }
    bypassing
}
