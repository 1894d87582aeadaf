//! What the nodes of an overlay network are told of it.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::Arc;

use super::gathering::Urgency;
use crate::allocator::networks;
use crate::constraint::host;
use crate::controller::Changed;
use crate::orchestrator::isolation;
use crate::traffic;
use crate::volumes::hostnames;
use skep_base::template::{Context, NodeFields};
use skep_base::types::labels::DNS_UNREADY;
use skep_base::types::object::{ContainerSpec, Node, NodeDescription, Runtime, Service, Task, TaskState};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::{
    EndpointState, MTU_OPTION, Overlay, OverlayEndpoint, OverlayNode, OverlayService, overlays_of, parse_address,
};
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::{Kind, Object, ObjectId, Selector};
use skep_consensus::store::State;

/// The overlays that streams have sent. One is computed again only when a stream is about to send it.
#[derive(Debug, Default)]
pub(super) struct Overlays {
    known: BTreeMap<ObjectId, Arc<Overlay>>,
    outdated: BTreeSet<ObjectId>,
    /// The last comparison of each overlay. Nearly all streams need the same one.
    compared: BTreeMap<ObjectId, Comparison>,
}

#[derive(Debug)]
struct Comparison {
    old: Arc<Overlay>,
    new: Arc<Overlay>,
    changes: Option<Vec<EndpointChange>>,
}

impl Overlays {
    /// Adds to `changed` the overlays that an event may have changed.
    pub fn concerned(&self, change: Changed<'_>, changed: &mut BTreeSet<ObjectId>) {
        match change {
            Changed::Task { old, new } => {
                let placed = old.into_iter().chain(new).filter(|task| task.status.state >= TaskState::Assigned);
                changed.extend(placed.flat_map(|task| &task.networks).map(|it| it.network_id));
            }
            Changed::Service { old, new } => {
                changed.extend(old.into_iter().chain(new).flat_map(|it| &it.spec.task.networks).map(|it| it.target));
            }
            Changed::Network { old, new } => changed.extend(new.or(old).map(|network| network.id)),
            Changed::Node { old: Some(old), new: Some(new) }
                if old.status == new.status && old.takes_traffic() == new.takes_traffic() => {}
            Changed::Node { old: Some(_), .. } => changed.extend(self.ids()),
            Changed::Node { old: None, .. } | Changed::Cluster | Changed::Record { .. } => {}
        }
    }

    pub fn ids(&self) -> impl Iterator<Item = ObjectId> {
        self.known.keys().copied()
    }

    /// Keeps of `changed` those that a stream has asked for, and marks them as outdated.
    pub fn invalidate(&mut self, state: &State, changed: &mut BTreeSet<ObjectId>) {
        changed.retain(|id| self.known.contains_key(id));
        self.outdated.extend(&*changed);
        for id in changed.iter().filter(|id| state.network(**id).is_none()) {
            self.known.remove(id);
            self.outdated.remove(id);
            self.compared.remove(id);
        }
    }

    /// The same `Arc` as before if nothing in it has changed.
    pub fn get(&mut self, state: &State, id: ObjectId) -> Option<Arc<Overlay>> {
        if self.outdated.remove(&id) || !self.known.contains_key(&id) {
            let overlay = overlay(state, id)?;
            if self.known.get(&id).is_none_or(|known| **known != overlay) {
                self.known.insert(id, Arc::new(overlay));
            }
        }
        self.known.get(&id).cloned()
    }

    /// Returns [`EndpointChange::between`] two versions of an overlay.
    pub fn changes_between(&mut self, old: &Arc<Overlay>, new: &Arc<Overlay>) -> Option<Vec<EndpointChange>> {
        if let Some(last) = self.compared.get(&new.id)
            && Arc::ptr_eq(&last.old, old)
            && Arc::ptr_eq(&last.new, new)
        {
            return last.changes.clone();
        }
        let changes = EndpointChange::between(slice::from_ref(&**old), slice::from_ref(&**new));
        self.compared.insert(new.id, Comparison { old: old.clone(), new: new.clone(), changes: changes.clone() });
        changes
    }
}

/// How soon the nodes must hear of what an event has changed in their overlays.
pub(super) fn urgency(change: Changed<'_>) -> Urgency {
    let is_listed = |task: &&Task| task.node_id.is_some() && !task.status.state.is_terminal();
    let is_urgent = match change {
        Changed::Task { old, new } => match (old.filter(is_listed), new.filter(is_listed)) {
            (None, new) => new.is_some_and(|new| !new.networks.is_empty()),
            // The end of a task that had no traffic only takes its names away.
            (Some(old), None) => old.is_wanted() && !old.networks.is_empty(),
            (Some(old), Some(new)) => !new.networks.is_empty() && listing(old) != listing(new),
        },
        Changed::Service { .. } | Changed::Network { .. } | Changed::Node { .. } => true,
        Changed::Cluster | Changed::Record { .. } => false,
    };
    if is_urgent { Urgency::High } else { Urgency::Low }
}

/// What the endpoints of a task are made of, as far as it can change.
fn listing(task: &Task) -> impl PartialEq {
    let container = task.status.container.as_ref().map(|container| &container.container_id);
    let states =
        (task.is_wanted(), traffic::is_awaited(task), task.is_serving(), task.status.state == TaskState::Running);
    (states, task.status.state >= TaskState::Assigned, task.node_id, &task.networks, container)
}

fn overlay(state: &State, id: ObjectId) -> Option<Overlay> {
    let network = state.network(id)?;
    let subnet = networks::subnet(network)?;
    let options = &network.driver_state.as_ref()?.options;
    let mut nodes = BTreeMap::new();
    let mut endpoints = Vec::new();
    // Only the services that have a stand-in get an entry.
    let mut receivers = BTreeMap::<ObjectId, BTreeSet<ObjectId>>::new();
    let mut process_hosts = BTreeMap::<ObjectId, BTreeSet<String>>::new();
    for task in state.tasks(Selector::ReferencedNetwork(id)).filter(|task| !task.status.state.is_terminal()) {
        if isolation::is_isolated(task) {
            continue;
        }
        let Some(node) = task.node_id.and_then(|node| state.node(node)) else { continue };
        // A dropped manager may run on in a second swarm, with the same VXLAN id and addresses. Nodes accept the packets only of
        // those that are listed here.
        if node.was_dropped() {
            continue;
        }
        let service = task.service_id;
        let stands_in = traffic::is_stand_in(state, task, node)
            && service.is_some_and(|service| {
                let find = || traffic::receivers(state, service).iter().map(|(task, _)| task.id).collect();
                receivers.entry(service).or_insert_with(find).contains(&task.id)
            });
        let state = if stands_in { EndpointState::Ready } else { endpoint_state(task, node) };
        if let Some(service) = service
            && state == EndpointState::Ready
            && !is_container(task)
        {
            process_hosts.entry(service).or_default().insert(host(node).to_owned());
        }
        let Some(attachment) = overlays_of(task).find(|it| it.network_id == id) else { continue };
        let Some((address, of_node)) = networks::addresses(attachment) else { continue };
        nodes.entry(node.id).or_insert_with(|| OverlayNode::new(node.id, host(node).to_owned(), of_node));
        let names = match service {
            Some(_) => with_short_id([task_names(task, node), slot_names(task, &attachment.aliases)].concat(), task),
            // A stopped standalone container keeps its address, and has no names.
            None if task.status.state == TaskState::Running && !task.is_serving() => Vec::new(),
            None => with_short_id(attachment.aliases.clone(), task),
        };
        endpoints.push(OverlayEndpoint::new(task.id, service, node.id, address, names, state));
    }
    let services = state.find(Kind::Service, &[Selector::ReferencedNetwork(id)]).into_iter();
    let services = services.filter_map(|stored| match &stored.object {
        Object::Service(service) => Some(describe(service, id, process_hosts.remove(&service.id).unwrap_or_default())),
        _ => None,
    });
    let name = if network.pending_delete { String::new() } else { network.name().to_owned() };
    let mut overlay = Overlay::new(id, name, subnet.network(), subnet.prefix_len(), networks::vxlan_id(network)?);
    overlay.mtu = options.get(MTU_OPTION).and_then(|text| text.parse().ok());
    overlay.internal = network.spec.internal;
    overlay.nodes = nodes.into_values().collect();
    overlay.services = services.collect();
    overlay.endpoints = endpoints;
    overlay.encryption = if network.spec.is_encrypted() { Encryption::On } else { Encryption::Off };
    Some(overlay)
}

fn describe(service: &Service, network: ObjectId, process_hosts: BTreeSet<String>) -> OverlayService {
    let aliases = service.spec.task.networks.iter().filter(|it| it.target == network).flat_map(|it| &it.aliases);
    let virtual_ip = service.endpoint.iter().flat_map(|it| &it.virtual_ips).find(|it| it.network_id == network);
    // A virtual address cannot lead to a process, which is not on the network.
    let has_containers = service.spec.task.executor() == DOCKER_EXECUTOR;
    OverlayService::new(
        service.id,
        std::iter::once(&service.spec.annotations.name).chain(aliases).cloned().collect(),
        if has_containers { virtual_ip.and_then(|it| parse_address(&it.addr)) } else { None },
    )
    .with_lists_unready(DNS_UNREADY.of(&service.spec.annotations.labels))
    .with_process_hosts(process_hosts.into_iter().collect())
}

/// Its full name, and the host name of its spec or its slot. Clustered programs know their peers by that.
fn task_names(task: &Task, node: &Node) -> Vec<String> {
    let of_spec = task.spec.container().map(|spec| spec.hostname.as_str());
    let hostname = hostnames::of(task).or(of_spec).unwrap_or_default().to_owned();
    let mut spec = ContainerSpec { hostname, ..ContainerSpec::default() };
    let is_valid = !spec.hostname.contains("{{") || {
        let NodeDescription { hostname, architecture, os, .. } = node.description.clone();
        Context::new(task, &NodeFields { id: node.id, hostname, architecture, os }).expand_spec(&mut spec).is_ok()
    };
    let is_name = is_valid && (1..=MAX_HOSTNAME_BYTES).contains(&spec.hostname.len());
    std::iter::once(task.full_name()).chain(is_name.then_some(spec.hostname)).collect()
}

/// Such as `db.1`, for the service's name and each alias.
fn slot_names(task: &Task, aliases: &[String]) -> Vec<String> {
    if task.is_global() {
        return Vec::new();
    }
    let names = std::iter::once(&task.service_annotations.name).chain(aliases);
    let unique: BTreeSet<_> = names.map(|name| format!("{name}.{}", task.slot)).collect();
    unique.into_iter().collect()
}

/// Adds the start of its container's id, which is the container's host name unless it was given one.
fn with_short_id(mut names: Vec<String>, task: &Task) -> Vec<String> {
    let id = match &task.spec.runtime {
        Runtime::Attachment { container_id } => Some(container_id),
        _ => task.status.container.as_ref().map(|container| &container.container_id),
    };
    let is_new_id = |id: &&str| id.bytes().all(|byte| byte.is_ascii_hexdigit()) && !names.iter().any(|name| name == id);
    let short_id = id.and_then(|id| id.get(..SHORT_ID_BYTES)).filter(is_new_id);
    names.extend(short_id.map(str::to_owned));
    names
}

fn is_container(task: &Task) -> bool {
    task.spec.executor() == DOCKER_EXECUTOR
}

fn endpoint_state(task: &Task, node: &Node) -> EndpointState {
    match task.status.state {
        _ if !task.is_wanted() || !node.takes_traffic() => EndpointState::Stopping,
        _ if task.is_serving() => EndpointState::Ready,
        TaskState::Running => EndpointState::Stopping,
        _ => EndpointState::Starting,
    }
}

const SHORT_ID_BYTES: usize = 12;
/// The kernel's limit.
const MAX_HOSTNAME_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use skep_base::types::object::ContainerStatus;
    use skep_base::types::workload::difference::testing::endpoints;

    proptest::proptest! {
        #[test]
        fn each_stream_gets_the_changes_since_its_own_version(
            lists in any::<[u64; 3]>().prop_map(|seeds| seeds.map(endpoints))
        ) {
            let versions = lists.map(|endpoints| Arc::new(Overlay::sample().with_endpoints(endpoints)));
            let mut overlays = Overlays::default();
            for (old, new) in [(0, 1), (0, 1), (0, 2), (1, 2), (1, 2), (0, 2)] {
                let expected = EndpointChange::between(slice::from_ref(&*versions[old]), slice::from_ref(&*versions[new]));
                proptest::prop_assert_eq!(overlays.changes_between(&versions[old], &versions[new]), expected);
            }
        }
    }

    #[test]
    fn only_a_change_that_traffic_or_a_new_name_depends_on_is_urgent() {
        use TaskState::{Assigned, Failed, Pending, Preparing, Ready, Running, Shutdown};
        let task = |(desired_state, state)| {
            let networks = vec![Default::default()];
            let node_id = (state >= Assigned).then(Default::default);
            let mut task = Task { desired_state, networks, node_id, ..Task::default() };
            task.status.state = state;
            task
        };
        let check = |old, new| urgency(Changed::Task { old: Some(&task(old)), new: Some(&task(new)) }) == Urgency::High;
        assert!(check((Ready, Pending), (Ready, Assigned)) && check((Running, Preparing), (Running, Running)));
        assert!(check((Running, Running), (Shutdown, Running)) && check((Running, Running), (Running, Failed)));
        assert!(!check((Ready, Assigned), (Running, Preparing)) && !check((Shutdown, Running), (Shutdown, Shutdown)));
    }

    #[test]
    fn a_container_is_known_by_its_short_id_once() {
        let id = "0123456789ab".repeat(5);
        let mut task = Task::default();
        let names = |known: &str, task: &Task| with_short_id(vec![known.to_owned()], task).join(" ");
        assert_eq!(names("web.1", &task), "web.1");
        task.status.container = Some(ContainerStatus { container_id: id.clone(), pid: 1, exit_code: 0 });
        assert_eq!(names("web.1", &task), "web.1 0123456789ab");
        task.status.container = None;
        task.spec.runtime = Runtime::Attachment { container_id: id };
        assert_eq!(names("tool", &task), "tool 0123456789ab");
        assert_eq!(names("0123456789ab", &task), "0123456789ab");
    }
}
