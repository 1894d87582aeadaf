//! Virtual addresses that a service names in its label `skep.virtual-ips`.
//!
//! A write is refused if the address cannot be given. The allocator gives it afterwards, so another holder may still come
//! first. The service then waits for the address.

use std::net::Ipv4Addr;

use super::networks::{self, balanced_networks, virtual_ips_of};
use skep_base::types::labels::VIRTUAL_IPS;
use skep_base::types::object::{Network, Service, ServiceSpec};
use skep_base::types::workload::network::{overlays_of, parse_address};
use skep_base::types::{Code, Selector, Status};
use skep_consensus::store::State;

/// The virtual address that a spec asks for on a network. The subnets of a swarm do not overlap.
pub fn fixed_address(spec: &ServiceSpec, network: &Network) -> Option<Ipv4Addr> {
    let addresses = VIRTUAL_IPS.of(&spec.annotations.labels);
    addresses.into_iter().find(|address| networks::subnet(network).is_some_and(|subnet| subnet.contains(address)))
}

/// Checks the addresses that a service asks for and does not have yet.
pub fn check_fixed_addresses(state: &State, service: &Service) -> Result<(), Status> {
    for address in VIRTUAL_IPS.of(&service.spec.annotations.labels) {
        let refusal = |why: String, hint: &str| {
            let message = format!("label {}: {address} {why}", VIRTUAL_IPS.key);
            Status::new(Code::FailedPrecondition, message).with_hint(hint)
        };
        let mut attached = balanced_networks(service).filter_map(|id| state.network(id));
        let network = attached.find(|it| fixed_address(&service.spec, it) == Some(address)).ok_or_else(|| {
            let hint = "name at most one address in the subnet of each network, with the endpoint mode vip";
            refusal("belongs to none of the service's networks".to_owned(), hint)
        })?;
        if let Some(holder) = holder(state, service, network, address) {
            let hint = "choose another address, or remove the network and its services and create them again";
            return Err(refusal(format!("is taken in network {} by {holder}", network.name()), hint));
        }
    }
    Ok(())
}

/// Who has the address, unless it is free or the service's own.
fn holder(state: &State, service: &Service, network: &Network, address: Ipv4Addr) -> Option<String> {
    let subnet = networks::subnet(network)?;
    let mut gateways = network.ipam.iter().flat_map(|ipam| &ipam.configs).filter_map(|it| parse_address(&it.gateway));
    if [subnet.network(), subnet.broadcast()].contains(&address) || gateways.any(|gateway| gateway == address) {
        return Some("the network itself".to_owned());
    }
    let has_it = |other: &&Service| {
        virtual_ips_of(other).iter().any(|it| it.network_id == network.id && parse_address(&it.addr) == Some(address))
    };
    if let Some(other) = state.services().find(has_it) {
        return (other.id != service.id).then(|| format!("the service {}", other.spec.annotations.name));
    }
    let mut live = state.tasks(Selector::ReferencedNetwork(network.id)).filter(|it| !it.status.state.is_terminal());
    live.find_map(|task| {
        let (own, of_node) = networks::addresses(overlays_of(task).find(|it| it.network_id == network.id)?)?;
        let node = || Some(format!("the node {}", state.node(task.node_id?)?.description.hostname));
        (own == address)
            .then(|| format!("the task {}", task.full_name()))
            .or_else(|| (of_node == address).then(node)?)
    })
}
