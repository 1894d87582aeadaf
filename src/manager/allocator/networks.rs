//! Which networks a swarm has, and what they and their tasks hold.
//!
//! `host` and the first `ingress` are not stored: every swarm has them without a write. Removing that `ingress` stores a
//! removed network under its id, for good.

use std::borrow::Cow;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use skep_base::types::object::{
    Annotations, Driver, Meta, Network, NetworkAttachment, NetworkSpec, ResolutionMode, Service, Task, TaskSpec,
    VirtualIp,
};
use skep_base::types::workload::PROCESS_EXECUTOR;
use skep_base::types::workload::network::{
    HOST_NETWORK, HOST_NETWORK_ID, OVERLAY_DRIVER, VXLAN_ID_OPTION, overlays_of, parse_address,
};
use skep_base::types::{Code, Expect, Kind, ObjectId, Operation, Status};
use skep_consensus::store::State;

pub const INGRESS_ID: ObjectId = ObjectId(0x3f1c_52a7_9be0_4d68_a1d3_7c05_e894_26bb);
/// The entry of a task's attachment that holds the address of its node on that network.
pub const NODE_ADDRESS_OPTION: &str = "skep.node-address";

/// The networks that were not removed: first the predefined ones, then the stored ones in order of id.
pub fn all(state: &State) -> impl Iterator<Item = Cow<'_, Network>> {
    let predefined = [HOST_NETWORK_ID, INGRESS_ID].into_iter().filter_map(|id| get(state, id));
    predefined.chain(state.networks().filter(|network| !network.pending_delete).map(Cow::Borrowed))
}

/// A network that was not removed.
pub fn get(state: &State, id: ObjectId) -> Option<Cow<'_, Network>> {
    match state.network(id) {
        Some(network) => (!network.pending_delete).then_some(Cow::Borrowed(network)),
        None => predefined(state, id).map(Cow::Owned),
    }
}

fn predefined(state: &State, id: ObjectId) -> Option<Network> {
    let cluster = state.cluster()?;
    let (name, driver) = match id {
        HOST_NETWORK_ID => (HOST_NETWORK, HOST_NETWORK),
        INGRESS_ID => ("ingress", OVERLAY_DRIVER),
        _ => return None,
    };
    let driver = Driver { name: driver.to_owned(), ..Driver::default() };
    let spec = NetworkSpec {
        annotations: Annotations { name: name.to_owned(), ..Annotations::default() },
        driver: Some(driver.clone()),
        ingress: id == INGRESS_ID,
        ..NetworkSpec::default()
    };
    let created_at = cluster.meta.created_at;
    let meta = Meta { created_at, updated_at: created_at, ..Meta::default() };
    let mut network = Network { id, meta, spec, driver_state: Some(driver), ..Network::default() };
    if id == INGRESS_ID {
        let subnet = super::subnets::default_subnets(cluster).next()?;
        super::subnets::assign(&mut network, subnet, super::subnets::first_vxlan_id(cluster));
    }
    Some(network)
}

/// Demands that a network is not removed before the change that begins to use it.
pub fn require(state: &State, id: ObjectId) -> Result<Option<Operation>, Status> {
    let network = get(state, id).ok_or_else(|| {
        Status::new(Code::InvalidArgument, format!("network not found: {id}"))
            .with_hint("`skep network ls` lists them; create it, and name it in the service again")
    })?;
    if network.spec.ingress {
        let message = format!("network {} is the ingress network, and nothing can attach to it", network.name());
        return Err(Status::new(Code::InvalidArgument, message).with_hint("published ports work without it"));
    }
    // Only its removal changes a network.
    let expect = Expect::Version(network.meta.version);
    Ok((id != HOST_NETWORK_ID).then_some(Operation::Require { kind: Kind::Network, id, expect }))
}

/// Refuses a process whose `networks` are all internal. It would run on its node's network, with a way out.
pub fn check_isolation(task: &TaskSpec, networks: &[&NetworkSpec]) -> Result<(), Status> {
    let is_isolated = !networks.is_empty() && networks.iter().all(|network| network.internal);
    if is_isolated && task.executor() == PROCESS_EXECUTOR {
        let message = "network: all its networks are internal, but a process uses its node's network";
        return Err(Status::new(Code::InvalidArgument, message)
            .with_hint("use a container image, or add a network that is not internal"));
    }
    Ok(())
}

pub fn subnet(network: &Network) -> Option<Ipv4Net> {
    network.ipam.as_ref()?.configs.first()?.subnet.parse().ok()
}

pub fn vxlan_id(network: &Network) -> Option<u32> {
    network.driver_state.as_ref()?.options.get(VXLAN_ID_OPTION)?.parse().ok()
}

/// Whether a task cannot start before the allocator has seen it.
pub fn lacks_addresses(task: &Task) -> bool {
    overlays_of(task).any(|attachment| attachment.addresses.is_empty())
}

/// The networks on which a service should have a virtual address.
pub fn balanced_networks(service: &Service) -> impl Iterator<Item = ObjectId> {
    let is_balanced = service.spec.endpoint.as_ref().is_none_or(|spec| spec.mode == ResolutionMode::VirtualIp);
    service.spec.task.networks.iter().map(|it| it.target).filter(move |id| is_balanced && *id != HOST_NETWORK_ID)
}

pub fn virtual_ips_of(service: &Service) -> &[VirtualIp] {
    service.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.virtual_ips)
}

/// Those of [`balanced_networks`] on which it has none yet.
pub fn without_virtual_ip(service: &Service) -> impl Iterator<Item = ObjectId> {
    balanced_networks(service).filter(|id| virtual_ips_of(service).iter().all(|it| it.network_id != *id))
}

/// The task's address and its node's, once they are allocated.
pub fn addresses(attachment: &NetworkAttachment) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let of_node = attachment.driver_options.get(NODE_ADDRESS_OPTION)?;
    parse_address(attachment.addresses.first()?).zip(parse_address(of_node))
}
