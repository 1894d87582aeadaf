//! Creates, removes and finds networks.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::super::validate::attributes;
use super::super::write::Reject;
use super::super::{filter, refusal};
use super::validate::{Checked, demand, invalid};
use crate::allocator::allocate_subnet;
use crate::allocator::networks::{self, INGRESS_ID};
use skep_base::codec::envelope;
use skep_base::sys::order::Order as _;
use skep_base::types::api::{Filter, PAGE_BYTES};
use skep_base::types::object::{AddressFamily, IpamConfig, Network, NetworkSpec, NodeState, Task, TaskSpec, TaskState};
use skep_base::types::workload::network::{
    HOST_NETWORK_ID, MTU_OPTION, OVERLAY_DRIVER, REMOVED_NAME_LABEL, VXLAN_ID_OPTION,
};
use skep_base::types::workload::wire::Page;
use skep_base::types::{Code, Expect, Kind, Object, ObjectId, Operation, Selector, Status};
use skep_consensus::store::State;

pub(super) fn create(state: &State, id: ObjectId, spec: &NetworkSpec) -> Result<Vec<Operation>, Reject> {
    check_spec(spec)?;
    crate::settings::restrictions::check_network(spec).map_err(Reject::Invalid)?;
    let name = &spec.annotations.name;
    if let Some(holder) = networks::all(state).find(|other| other.name().eq_ignore_ascii_case(name)) {
        return Err(Reject::Precondition(refusal::already_exists(Kind::Network, name, holder.id)));
    }
    if let Some(other) = networks::all(state).find(|other| spec.ingress && other.spec.ingress) {
        let status = Status::new(Code::AlreadyExists, format!("ingress network {} is already present", other.name()));
        return Err(Reject::Precondition(
            status.with_hint(format!("remove it first: `skep network rm {}`", other.name())),
        ));
    }
    if state.count(Kind::Network) >= MAX_NETWORKS {
        let status = Status::new(Code::FailedPrecondition, format!("a swarm has at most {MAX_NETWORKS} networks"));
        return Err(Reject::Precondition(status.with_hint("remove one that is not used")));
    }
    let mut network = Network { id, spec: spec.clone(), ..Network::default() };
    let mut operations = allocate_subnet(state, &mut network).map_err(Reject::Precondition)?;
    operations.push(Operation::Create(Object::Network(network.into())));
    Ok(operations)
}

/// Marks a network for removal, and frees its name at once. The allocator deletes it when its last task has ended.
pub(super) fn remove(state: &State, reference: &str) -> Result<Vec<Operation>, Reject> {
    let mut network = find(state, reference).map_err(Reject::Precondition)?.into_owned();
    let id = network.id;
    // Free the name by renaming the network, because the store requires every network to have a name. The new name
    // cannot collide with a user's network, whose name never starts with a dot.
    let name = std::mem::replace(&mut network.spec.annotations.name, format!(".{id}"));
    if id == HOST_NETWORK_ID {
        let status = Status::new(Code::PermissionDenied, "host is a pre-defined network and cannot be removed");
        return Err(Reject::Invalid(status.with_hint("it holds nothing: it stands for each node's own network")));
    }
    let any_of = vec![Selector::ReferencedNetwork(id)];
    let services = state.find_some(Kind::Service, &any_of, NAMED_USERS);
    let users: Vec<String> = services.iter().filter_map(|it| it.object.name()).map(str::to_owned).collect();
    if !users.is_empty() {
        return Err(Reject::Precondition(refusal::in_use(Kind::Network, &name, Kind::Service, &users)));
    }
    let is_heard =
        |task: &Task| task.node_id.and_then(|id| state.node(id)).is_some_and(|it| it.status.state != NodeState::Down);
    // As in Swarm, a stopped container does not use its networks.
    let is_stopped = |task: &Task| task.status.state == TaskState::Running && !task.is_serving();
    let is_user = |task: &&Task| is_attachment(task) && !is_stopped(task) && is_heard(task);
    let mut attached = state.tasks(Selector::ReferencedNetwork(id)).filter(is_user);
    if let Some(task) = attached.next() {
        let container = task.networks.iter().flat_map(|it| &it.aliases).next().map_or("", String::as_str);
        let node = super::read::node_name(state, task.node_id);
        let message = format!("network {name} is in use by container {container} on node {node}");
        let hint = format!("on that node: `skep network disconnect {name} {container}`");
        return Err(Reject::Precondition(Status::new(Code::InvalidArgument, message).with_hint(hint)));
    }
    network.pending_delete = true;
    network.spec.annotations.labels = [(REMOVED_NAME_LABEL.to_owned(), name)].into();
    if id == INGRESS_ID {
        let absent = Operation::Require { kind: Kind::Network, id, expect: Expect::Absent };
        let network = Network { ipam: None, driver_state: None, ..network };
        return Ok(vec![absent, Operation::Create(Object::Network(network.into()))]);
    }
    Ok(vec![Operation::RequireNone { kind: Kind::Service, any_of }, Operation::Update(Object::Network(network.into()))])
}

/// Whether a task connects a standalone container, or is about to.
pub(super) fn is_attachment(task: &Task) -> bool {
    task.owner_id().is_none() && task.is_wanted() && !task.status.state.is_terminal()
}

/// Finds a network by id, name or unique id prefix.
pub(crate) fn find<'a>(state: &'a State, reference: &str) -> Result<Cow<'a, Network>, Status> {
    let by_id = reference.parse().ok().and_then(|id| networks::get(state, id));
    if let Some(network) = by_id.or_else(|| networks::all(state).find(|it| it.name().eq_ignore_ascii_case(reference))) {
        return Ok(network);
    }
    let has_prefix = |it: &Cow<'_, Network>| !reference.is_empty() && it.id.to_string().starts_with(reference);
    let mut found: Vec<_> = networks::all(state).filter(has_prefix).collect();
    match found.len() {
        0 => Err(refusal::not_found(Kind::Network, reference)),
        1 => Ok(found.remove(0)),
        count => {
            Err(invalid(format!("network {reference} is ambiguous ({count} matches found)"), "give more of its id"))
        }
    }
}

pub(super) fn list(state: &State, wanted: &Filter, after: Option<ObjectId>) -> Result<Page<Network>, Status> {
    filter::check(Kind::Network, wanted)?;
    let mut later: Vec<_> = networks::all(state).filter(|it| after.is_none_or(|after| it.id > after)).collect();
    later.order_by_key(|network| network.id);
    let mut page = Page { items: Vec::new(), after: None };
    let mut bytes = 0;
    for object in later.into_iter().map(|network| Object::Network(network.into_owned().into())) {
        let (true, Object::Network(network)) = (filter::matches(wanted, &object), object) else { continue };
        bytes += envelope::encoded_len(&network);
        page.after = (bytes >= PAGE_BYTES).then_some(network.id);
        page.items.push(*network);
        if page.after.is_some() {
            break;
        }
    }
    Ok(page)
}

/// Validates the network attachments of a task spec, independently of the store.
pub(super) fn check_attachments(task: &TaskSpec) -> Checked {
    let count = task.networks.len();
    let mut seen = BTreeSet::new();
    let message = || format!("network: {count} networks, and the limit is {MAX_TASK_NETWORKS} for a task");
    demand(count <= MAX_TASK_NETWORKS, message, "attach it to fewer")?;
    for attachment in &task.networks {
        let message = || format!("network: {} is named twice", attachment.target);
        demand(seen.insert(attachment.target), message, "name it once, with all its aliases")?;
        let message = || "network: host cannot be combined with another network".to_owned();
        demand(attachment.target != HOST_NETWORK_ID || count == 1, message, "leave out one of them")?;
        let message = || "network: only a standalone container can ask for an address".to_owned();
        let may_ask = task.container().is_none();
        demand(attachment.addresses.is_empty() || may_ask, message, "reach a service by its name")?;
        let message = || format!("network: at most {MAX_ALIASES} aliases on a network");
        demand(attachment.aliases.len() <= MAX_ALIASES, message, "use fewer")?;
        for alias in &attachment.aliases {
            let is_name = (1..=MAX_ALIAS_BYTES).contains(&alias.len()) && alias.bytes().all(|it| it.is_ascii_graphic());
            let hint = "use a host name of at most 253 characters";
            demand(is_name, || format!("network: {alias:.80?} is not a valid alias"), hint)?;
        }
    }
    Ok(())
}

pub fn check_spec(spec: &NetworkSpec) -> Checked {
    let name = &spec.annotations.name;
    let bytes = envelope::encoded_len(spec);
    let message = || format!("the network's spec has {bytes} bytes, and the limit is {MAX_SPEC_BYTES}");
    demand(bytes <= MAX_SPEC_BYTES, message, "use fewer labels and options")?;
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= MAX_NAME_LENGTH
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let hint = "use at most 63 letters, digits, -, _ and dots, beginning with a letter or digit";
    demand(is_name, || format!("name: {name:.80?} is not a valid network name"), hint)?;
    let is_engines = ["bridge", "none", "default"].contains(&name.as_str());
    demand(!is_engines, || format!("name: {name} is the name of a pre-defined network"), "choose another name")?;
    attributes([&spec.annotations.labels])?;
    demand(!spec.ipv6, || "ipv6: overlay networks have only IPv4 addresses".to_owned(), "leave it out")?;
    let message = || "config-from: configuration networks are not supported".to_owned();
    demand(spec.config_from.is_empty(), message, "give the subnet and the options directly")?;
    let message = || "attachable: nothing can attach to an ingress network".to_owned();
    demand(!(spec.ingress && spec.attachable), message, "leave out --attachable")?;
    let message = || "option encrypted: an ingress network carries no traffic".to_owned();
    let hint = "`skep cluster update --encrypt-traffic` encrypts that of published ports";
    demand(!(spec.ingress && spec.is_encrypted()), message, hint)?;
    if let Some(driver) = &spec.driver {
        let message = || format!("driver: {:.80?} is not supported", driver.name);
        let hint = "use the driver overlay, or attach the service to the network host";
        demand(["", OVERLAY_DRIVER].contains(&driver.name.as_str()), message, hint)?;
        for (key, value) in &driver.options {
            check_option(key, value)?;
        }
    }
    let Some(ipam) = &spec.ipam else { return Ok(()) };
    let message = || format!("ipam-driver: {:.80?} is not supported", ipam.driver.name);
    demand(["", "default"].contains(&ipam.driver.name.as_str()), message, "leave it out")?;
    demand(ipam.configs.len() <= 1, || "subnet: a network has one subnet".to_owned(), "name one that is large enough")?;
    ipam.configs.iter().try_for_each(check_subnet)
}

fn check_option(key: &str, value: &str) -> Checked {
    match key {
        MTU_OPTION => {
            let is_mtu = value.parse::<u32>().is_ok_and(|mtu| (576..=65_485).contains(&mtu));
            demand(
                is_mtu,
                || format!("option {key} must be from 576 to 65485"),
                "take the MTU between the nodes, less 50",
            )
        }
        VXLAN_ID_OPTION => Err(invalid(format!("option {key}: skep chooses the VXLAN id"), "leave out the option")),
        _ => Ok(()),
    }
}

fn check_subnet(config: &IpamConfig) -> Checked {
    if config.subnet.is_empty() {
        let is_empty = config.range.is_empty() && config.gateway.is_empty() && config.reserved.is_empty();
        let message = || "ip-range, gateway and aux-address need a subnet".to_owned();
        return demand(is_empty, message, "such as `--subnet 10.20.0.0/24`");
    }
    let subnet = if config.family == AddressFamily::Ipv6 { None } else { config.subnet.parse::<Ipv4Net>().ok() };
    let subnet = subnet.ok_or_else(|| {
        invalid(format!("subnet: {:.80?} is not an IPv4 subnet", config.subnet), "such as 10.20.0.0/24")
    })?;
    let message = || format!("subnet: {subnet} does not begin at the start of its range");
    demand(subnet == subnet.trunc(), message, &format!("write {}", subnet.trunc()))?;
    let hint = "each service, container and node on the network takes one address";
    demand(
        (8..=29).contains(&subnet.prefix_len()),
        || "subnet: the prefix length must be from 8 to 29".to_owned(),
        hint,
    )?;
    let is_unicast = !matches!(subnet.addr().octets()[0], 0 | 127 | 224..);
    demand(is_unicast, || format!("subnet: {subnet} is reserved for another purpose"), "such as 10.20.0.0/24")?;
    let is_inside = config.range.is_empty() || config.range.parse::<Ipv4Net>().is_ok_and(|it| subnet.contains(&it));
    let hint = "write a smaller subnet inside it";
    demand(is_inside, || format!("ip-range: {:.80?} is not a part of {subnet}", config.range), hint)?;
    let gateway = (!config.gateway.is_empty()).then_some(("gateway", &config.gateway));
    for (field, text) in config.reserved.values().map(|text| ("aux-address", text)).chain(gateway) {
        let is_inside = text.parse::<Ipv4Addr>().is_ok_and(|address| subnet.contains(&address));
        demand(
            is_inside,
            || format!("{field}: {text:.80?} is not an address in {subnet}"),
            "write it without a prefix",
        )?;
    }
    Ok(())
}

/// The number of networks is limited, because creating one scans all the others.
const MAX_NETWORKS: usize = 4096;
const MAX_SPEC_BYTES: usize = 64 << 10;
const MAX_NAME_LENGTH: usize = 63;
const MAX_TASK_NETWORKS: usize = 64;
const MAX_ALIASES: usize = 64;
const MAX_ALIAS_BYTES: usize = 253;
const NAMED_USERS: usize = 6;
