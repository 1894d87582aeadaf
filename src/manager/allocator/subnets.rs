//! Gives a new network its subnet and its VXLAN id.
//!
//! A network's VXLAN id is one above the highest in use, and is kept in a custom index. The change demands that the network
//! with the highest id still exists and that nobody has the next one. Two concurrent creations therefore exclude each other,
//! and each sees all subnets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::links;
use super::networks::{self, INGRESS_ID, subnet, vxlan_id};
use crate::records;
use skep_base::types::object::{AddressFamily, Cluster, Driver, Ipam, IpamConfig, Network};
use skep_base::types::workload::addresses::is_relative;
use skep_base::types::workload::network::{LEAST_VXLAN_ID, OVERLAY_DRIVER, PoolStart, VXLAN_ID_OPTION};
use skep_base::types::{Code, Expect, Kind, Operation, Selector, Status};
use skep_consensus::store::State;

/// Fills in `ipam` and `driver_state` of a network with a valid spec. Returns the demands that must precede its creation.
pub fn allocate_subnet(state: &State, network: &mut Network) -> Result<Vec<Operation>, Status> {
    let given = network.spec.ipam.iter().flat_map(|ipam| &ipam.configs).find_map(|config| config.subnet.parse().ok());
    let subnet = given.map_or_else(|| next_default(state), |given| check_given(state, given))?;
    let highest = state.networks().filter_map(|other| Some((vxlan_id(other)?, other.id))).max();
    let next = highest.map(|(number, _)| number).or(state.cluster().map(first_vxlan_id)).unwrap_or_default() + 1;
    if next > MAX_VXLAN_ID {
        return Err(Status::new(Code::FailedPrecondition, "all VXLAN ids are used")
            .with_hint("remove the newest network, and create it again"));
    }
    assign(network, subnet, next);
    network.spec.annotations.indices = BTreeMap::from([(VXLAN_INDEX.to_owned(), next.to_string())]);
    let any_of = vec![Selector::Custom { index: VXLAN_INDEX.to_owned(), value: next.to_string() }];
    let remains = highest.map(|(_, id)| Operation::Require { kind: Kind::Network, id, expect: Expect::Present });
    Ok(remains.into_iter().chain([Operation::RequireNone { kind: Kind::Network, any_of }]).collect())
}

/// The id of the first `ingress`, which the other networks follow. A host may also be in a Docker swarm, whose ids begin at 4096,
/// or in another skep swarm, so each swarm begins at one of 200 places far from there.
pub(super) fn first_vxlan_id(cluster: &Cluster) -> u32 {
    LEAST_VXLAN_ID + (((cluster.id.0 % 200) as u32) << 16)
}

/// The subnets of the swarm's default pools, in order.
pub(super) fn default_subnets(cluster: &Cluster) -> impl Iterator<Item = Ipv4Net> {
    let prefix_len = u8::try_from(cluster.subnet_size).unwrap_or(u8::MAX);
    let pools = cluster.default_address_pool.iter().filter_map(|pool| pool.parse::<Ipv4Net>().ok());
    pools.filter_map(move |pool| pool.subnets(prefix_len).ok()).flatten()
}

pub(super) fn assign(network: &mut Network, subnet: Ipv4Net, vxlan_id: u32) {
    let asked = network.spec.ipam.iter().flat_map(|ipam| &ipam.configs).next().cloned().unwrap_or_default();
    let mut config = IpamConfig { family: AddressFamily::Ipv4, subnet: subnet.to_string(), ..asked };
    if config.gateway.is_empty() {
        config.gateway = subnet.hosts().next().map(|first| first.to_string()).unwrap_or_default();
    }
    let driver = Driver { name: "default".to_owned(), ..Driver::default() };
    network.ipam = Some(Ipam { driver, configs: vec![config] });
    let mut options = network.spec.driver.as_ref().map(|driver| driver.options.clone()).unwrap_or_default();
    options.insert(VXLAN_ID_OPTION.to_owned(), vxlan_id.to_string());
    network.driver_state = Some(Driver { name: OVERLAY_DRIVER.to_owned(), options });
}

/// A removed network does not count, so that a stack can be deployed again at once: its nodes keep the two apart. Neither
/// does the first `ingress`, on which nothing has an address.
fn check_given(state: &State, given: Ipv4Net) -> Result<Ipv4Net, Status> {
    let mut others = networks::all(state).filter(|other| other.id != INGRESS_ID);
    match others.find_map(|other| Some((subnet(&other).filter(|own| overlap(*own, given))?, other))) {
        None => Ok(given),
        Some((own, other)) => {
            let message = format!("subnet {given} overlaps {own} of network {}", other.name());
            Err(Status::new(Code::InvalidArgument, message).with_hint("name another subnet, or leave it out"))
        }
    }
}

/// Stays out of the networks that the nodes are on or have routes to. If those leave no room, as with a VPN for all of
/// 10.0.0.0/8, the widest ones are disregarded first. The nodes' own addresses are avoided in any case.
fn next_default(state: &State) -> Result<Ipv4Net, Status> {
    let ingress = networks::get(state, INGRESS_ID);
    let mut needed: Vec<Ipv4Net> = state.networks().chain(ingress.as_deref()).filter_map(subnet).collect();
    let mut avoided = BTreeSet::new();
    for node in state.nodes() {
        for link in links::of_node(node) {
            needed.push(link.addr().into());
            avoided.insert(link.trunc());
        }
        avoided.extend(node.description.routes());
    }
    let start = records::get::<PoolStart>(state, PoolStart::KEY).map(|start| start.address);
    let beside = |shortest_prefix: u8| {
        let narrow = avoided.iter().filter(|network| network.prefix_len() >= shortest_prefix);
        first_free(state.cluster()?, start, &Ipv4Net::aggregate(&narrow.chain(&needed).copied().collect()))
    };
    // No prefix has 33 bits, so the last attempt avoids only what it must.
    let prefixes: BTreeSet<u8> = avoided.iter().map(Ipv4Net::prefix_len).chain([33]).collect();
    prefixes.into_iter().find_map(beside).ok_or_else(|| {
        Status::new(Code::FailedPrecondition, "the default address pool has no free subnet").with_hint(
            "name one, such as `--subnet 172.28.0.0/24`, remove a network, or use `skep cluster update --default-addr-pool`",
        )
    })
}

/// `taken` is sorted, and its subnets do not overlap. In a pool that contains `start`, the subnets before that come last.
fn first_free(cluster: &Cluster, start: Option<Ipv4Addr>, taken: &[Ipv4Net]) -> Option<Ipv4Net> {
    let prefix_len = u8::try_from(cluster.subnet_size).ok()?;
    let search = |pool: Ipv4Net, from: Ipv4Addr| {
        let mut candidate = Ipv4Net::new(from, prefix_len).ok()?.trunc();
        for other in taken {
            if overlap(*other, candidate) {
                let next = other.broadcast().max(candidate.broadcast()).to_bits().checked_add(1)?;
                candidate = Ipv4Net::new(next.into(), prefix_len).ok()?;
            }
        }
        pool.contains(&candidate).then_some(candidate)
    };
    let in_pool = |pool: Ipv4Net| {
        let preferred = start.filter(|start| pool.contains(start)).and_then(|start| search(pool, start));
        preferred.or_else(|| search(pool, pool.network()))
    };
    cluster.default_address_pool.iter().filter_map(|pool| pool.parse().ok()).find_map(in_pool)
}

/// Sets where new networks get their subnets. An empty list and `None` keep what the swarm has.
pub fn set_default_pool(cluster: &mut Cluster, pools: &[String], mask_length: Option<u32>) -> Result<(), Status> {
    let invalid = |message: String, hint: &str| Status::new(Code::InvalidArgument, message).with_hint(hint);
    let mask_length = mask_length.unwrap_or(cluster.subnet_size);
    if !(8..=29).contains(&mask_length) {
        return Err(invalid(
            "the mask length must be from 8 to 29".to_owned(),
            "24 gives a network about 250 addresses",
        ));
    }
    let pools = if pools.is_empty() { &cluster.default_address_pool } else { pools };
    if pools.len() > MAX_POOLS {
        return Err(invalid(format!("a swarm has at most {MAX_POOLS} address pools"), "name fewer and larger ones"));
    }
    let check = |text: &String| match text.parse::<Ipv4Net>() {
        Err(_) => Err(invalid(format!("pool {text:.80?} is not an IPv4 subnet"), "such as 10.200.0.0/16")),
        Ok(pool) if pool != pool.trunc() => Err(invalid(
            format!("pool {pool} does not begin at the start of its range"),
            &format!("write {}", pool.trunc()),
        )),
        Ok(pool) if pool.prefix_len() < 8 || is_relative(pool.addr().into()) || pool.addr().octets()[0] >= 224 => {
            Err(invalid(
                format!("pool {pool} is larger than a /8, or reserved for another purpose"),
                "such as 10.200.0.0/16",
            ))
        }
        // The first subnet is that of `ingress`.
        Ok(pool) if u32::from(pool.prefix_len()) + u32::from(pools.len() == 1) > mask_length => Err(invalid(
            format!("pool {pool} is too small for networks of /{mask_length}"),
            "name a larger pool, or raise --default-addr-pool-mask-length",
        )),
        Ok(pool) => Ok(pool.to_string()),
    };
    cluster.default_address_pool = pools.iter().map(check).collect::<Result<_, _>>()?;
    cluster.subnet_size = mask_length;
    Ok(())
}

fn overlap(a: Ipv4Net, b: Ipv4Net) -> bool {
    a.contains(&b) || b.contains(&a)
}

const VXLAN_INDEX: &str = "vxlan";
const MAX_VXLAN_ID: u32 = (1 << 24) - 1;
const MAX_POOLS: usize = 64;
