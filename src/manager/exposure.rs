//! The stored defaults that decide who reaches a service's ports, and whom its tasks reach.
//!
//! A write never closes what its service already has open, because that could take a working service down. It closes what it
//! adds, and what is closed stays closed if a later write does not mention the label.
//!
//! A rollback gets none of these defaults. It returns to a spec that ran, with the ports and the way out that this spec had.

use std::collections::BTreeSet;

use crate::settings;
use skep_base::types::ObjectId;
use skep_base::types::labels::{FIREWALL, INTERNAL};
use skep_base::types::object::{ServiceSpec, TaskSpec};
use skep_base::types::workload::host_ports::{self, NO_PORTS, Port, Reach};
use skep_base::types::workload::https::route;
use skep_base::types::workload::outside::CONFINEMENT_LEVEL;
use skep_consensus::store::State;

/// Completes the spec of a service that is created, or that has the spec `old`.
pub fn apply(state: &State, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    complete(old, new);
    let keeps_way_out = old.is_some_and(|old| has_way_out_by_port(state, old) && networks(old) == networks(new));
    if state.feature_level() >= CONFINEMENT_LEVEL && has_way_out_by_port(state, new) && !keeps_way_out {
        new.annotations.labels.insert(INTERNAL.key.to_owned(), INTERNAL.example.to_owned());
    }
}

/// Does the part of [`apply`] that a client needs before it compares two specs. The rest changes only a spec whose networks,
/// ports or routes differ anyway.
pub fn complete(old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    if let Some(text) = old.and_then(|old| old.annotations.labels.get(INTERNAL.key)) {
        new.annotations.labels.entry(INTERNAL.key.to_owned()).or_insert_with(|| text.clone());
    }
    firewall_new_ports(old, new);
}

/// Returns whether a service has only internal networks, and still reaches the outside because it has a port or a route.
///
/// Only such a service gets the label `skep.internal`. Any other is cut off without it, also by a node of the previous release.
pub fn has_way_out_by_port(state: &State, spec: &ServiceSpec) -> bool {
    let labels = &spec.annotations.labels;
    let has_ports = !settings::ports(spec).is_empty() || route::is_routed(labels);
    has_ports && !INTERNAL.of(labels) && has_only_internal_networks(state, &spec.task)
}

/// Returns whether the spec names networks, and all of them are internal.
pub fn has_only_internal_networks(state: &State, spec: &TaskSpec) -> bool {
    let is_internal = |id| state.network(id).is_some_and(|network| network.spec.internal);
    !spec.networks.is_empty() && spec.networks.iter().all(|network| is_internal(network.target))
}

/// Adds to the label `skep.firewall` each port that would bypass the firewall, unless it does so already or the label is `none`.
///
/// A list in the write does not exempt the other ports. A client that has read and edited the spec sends the stored list back.
fn firewall_new_ports(old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    if new.annotations.labels.get(FIREWALL.key).is_some_and(|text| text.trim() == NO_PORTS) {
        return;
    }
    let bypassing_before = old.map(bypassing_ports).unwrap_or_default();
    let added = &bypassing_ports(new) - &bypassing_before;
    if added.is_empty() {
        return;
    }
    let mut listed = FIREWALL.of(&new.annotations.labels);
    listed.retain(|port| settings::ports(new).iter().any(|published| Port::of(published) == *port));
    listed.extend(added);
    new.annotations.labels.insert(FIREWALL.key.to_owned(), host_ports::write_list(&listed));
}

/// Returns the value of `skep.firewall` that closes the ports of an older service, unless its user has chosen `none`.
pub fn missing_firewall_list(spec: &ServiceSpec) -> Option<String> {
    let mut closed = spec.clone();
    firewall_new_ports(None, &mut closed);
    let list = closed.annotations.labels.remove(FIREWALL.key);
    list.filter(|list| spec.annotations.labels.get(FIREWALL.key) != Some(list))
}

/// Returns the ports that bypass the firewall of their node, and that the label `skep.firewall` could list.
fn bypassing_ports(spec: &ServiceSpec) -> BTreeSet<Port> {
    let mut bypassing = BTreeSet::new();
    for host_port in host_ports::of(spec) {
        if host_port.reach == Reach::PassesFirewall && host_port.port.can_be_firewalled() {
            bypassing.insert(host_port.port);
        }
    }
    bypassing
}

fn networks(spec: &ServiceSpec) -> BTreeSet<ObjectId> {
    spec.task.networks.iter().map(|network| network.target).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, PortConfig, PublishMode, Runtime};

    fn spec(ports: &[u32], label: Option<&str>) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.task.runtime = Runtime::Container(ContainerSpec { image: "a".to_owned(), ..Default::default() }.into());
        for &published_port in ports {
            let port =
                PortConfig { published_port, publish_mode: PublishMode::Host, target_port: 80, ..Default::default() };
            spec.endpoint.get_or_insert_default().ports.push(port);
        }
        spec.annotations.labels.extend(label.map(|text| (FIREWALL.key.to_owned(), text.to_owned())));
        spec
    }

    /// Returns the stored label, and checks that the same write changes nothing the second time.
    fn check(old: Option<ServiceSpec>, written: ServiceSpec) -> Option<String> {
        let mut stored = written.clone();
        complete(old.as_ref(), &mut stored);
        let mut repeated = written;
        complete(Some(&stored), &mut repeated);
        assert_eq!(repeated, stored);
        stored.annotations.labels.remove(FIREWALL.key)
    }

    #[test]
    fn a_new_port_is_firewalled_unless_the_label_is_none() {
        assert_eq!(check(None, spec(&[81, 80, 0], None)).as_deref(), Some("80,81"));
        assert_eq!(check(None, spec(&[80], Some("none"))).as_deref(), Some("none"));
        assert_eq!(check(Some(spec(&[80], Some("80"))), spec(&[80, 81], Some("80"))).as_deref(), Some("80,81"));
        assert_eq!(check(Some(spec(&[80], Some("80"))), spec(&[81], Some("80"))).as_deref(), Some("81"));
        assert_eq!(check(None, spec(&[], None)), None);
    }

    #[test]
    fn only_an_older_port_without_a_choice_lacks_the_label() {
        assert_eq!(missing_firewall_list(&spec(&[80, 81], Some("81"))).as_deref(), Some("80,81"));
        assert_eq!(missing_firewall_list(&spec(&[80], Some("80"))), None);
        assert_eq!(missing_firewall_list(&spec(&[80], Some("none"))), None);
    }

    #[test]
    fn a_deployed_port_keeps_its_behaviour_until_the_label_says_otherwise() {
        assert_eq!(check(Some(spec(&[80], None)), spec(&[80], None)), None);
        assert_eq!(check(Some(spec(&[80], None)), spec(&[80, 81], None)).as_deref(), Some("81"));
        assert_eq!(check(Some(spec(&[80], None)), spec(&[80], Some("80"))).as_deref(), Some("80"));
        assert_eq!(check(Some(spec(&[80], Some("80"))), spec(&[80], None)).as_deref(), Some("80"));
        assert_eq!(check(Some(spec(&[80], Some("80"))), spec(&[80], Some("none"))).as_deref(), Some("none"));
        assert_eq!(check(Some(spec(&[80], Some("none"))), spec(&[80], None)), None);
    }
}
