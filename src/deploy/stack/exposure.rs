//! Keeps a service from being reached by clients that its file does not intend. This module does no I/O.
//!
//! A deployed service keeps its present settings, so that an unchanged file changes nothing after an upgrade of skep.

use super::plan::DeployPlan;
use super::step::Step;
use super::{NetworkDefinition, ServiceDefinition};
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Network, NetworkAttachmentConfig, ServiceSpec};
use skep_base::types::workload::network::{HOST_NETWORK, HOST_NETWORK_ID};
use skep_manager::{defaults, exposure};

impl DeployPlan {
    /// Names the services whose Docker socket stops taking writes. In Docker, `:ro` has no such effect.
    pub fn socket_notes(&self) -> impl Iterator<Item = String> {
        let note = |step: &Step| defaults::socket_note(self.former_specs.get(&step.name), step.written_spec()?);
        self.steps.iter().filter_map(note)
    }
}

/// Adds the labels that the manager will store with the service, so that the plan compares and shows them. The modes of the
/// ports must be final.
pub(super) fn add_stored_labels(service: &mut ServiceDefinition, old: Option<&ServiceSpec>) {
    // The plan looks the networks up later, but a port on the network `host` needs no label.
    for (name, attachment) in service.networks.iter().zip(&mut service.spec.task.networks) {
        if name == HOST_NETWORK {
            attachment.target = HOST_NETWORK_ID;
        }
    }
    exposure::complete(old, &mut service.spec);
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
