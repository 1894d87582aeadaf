//! Finds the mounts that pin a service to a node, and groups the services that must run on the same node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{NODE_CONSTRAINT, StoragePlanner, constraints};
use crate::stack::{ServiceDefinition, Stack};
use skep_base::types::NodeId;
use skep_base::types::labels::CONCURRENT_VOLUMES;
use skep_base::types::object::{Mount, MountKind, Runtime, Service, ServiceMode, ServiceSpec, UpdateOrder};
use skep_base::types::workload::devices::HostAccess;
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::survey::SourceKind;
pub(super) use skep_base::types::workload::volumes::system::{is_data, is_on_every_node};
use skep_base::types::workload::volumes::{self, Claim};
use skep_manager::records::Rules as _;
use skep_manager::volumes::mounts::device_of;
use skep_manager::volumes::{names, sample, slots};

/// A volume or a path that has a claim, or gets one.
#[derive(Clone, Debug)]
pub(super) struct DataSource {
    /// The name of the source's claim.
    pub name: String,
    /// The path on the node, for a bind mount or for a volume that binds a directory.
    pub path: Option<String>,
    /// The mounts of this source. There is at least one.
    pub mounts: Vec<SourceMount>,
}

/// Where one slot of a service mounts a source.
#[derive(Clone, Debug)]
pub(super) struct SourceMount {
    /// The index of the service among the stack's services.
    pub service: usize,
    pub slot: u64,
    pub target: String,
}

/// A mount whose source can have a claim, in one slot of its service.
pub(super) struct Claimable {
    pub slot: u64,
    /// The name that the claim has, or would have.
    pub name: String,
    pub mount: Mount,
}

/// A set of services that must run on the same node. If each slot has its own volume, each slot gets its own group.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// The indices of the group's services among the stack's services.
    pub services: BTreeSet<usize>,
    /// The sources that the services mount, by name.
    pub sources: BTreeMap<String, DataSource>,
}

impl DataSource {
    /// Returns the name under which the nodes report the source's data. For a volume that binds a directory, that name
    /// is the directory's path.
    pub fn sought(&self) -> &str {
        match &self.path {
            Some(path) if volumes::is_name(&self.name) => path,
            _ => &self.name,
        }
    }
}

impl Stack {
    /// Returns the names to ask the nodes about. These are the volumes and paths that have a claim or might get one. If
    /// there is at least one, the result also includes the paths of the services' devices.
    pub(super) fn sources(&self, claims: &BTreeMap<String, Claim>) -> BTreeSet<String> {
        let mut sources = BTreeSet::new();
        for service in &self.services {
            for Claimable { name, mount, .. } in claimable(&service.spec) {
                let may_get_claim = if volumes::is_name(&name) {
                    volumes::is_pinned(&service.spec.annotations.labels)
                } else {
                    service.is_compose && is_data(&mount)
                };
                if may_get_claim || claims.contains_key(&name) {
                    // For a volume that binds a directory, the nodes are asked about that directory too.
                    if let Some(bound_directory) = device_of(&mount) {
                        sources.insert(bound_directory.clone());
                    }
                    sources.insert(name);
                }
            }
        }
        if !sources.is_empty() {
            let devices =
                self.services.iter().flat_map(|service| HostAccess::of(&service.spec.annotations.labels).devices);
            sources.extend(devices.map(|device| device.source));
        }
        sources
    }
}

impl ServiceDefinition {
    /// Returns whether the service needs the host that its Compose file was written for. It does if it mounts files of
    /// that host, or publishes a port on one of the host's addresses.
    pub(in crate::stack) fn needs_one_machine(&self) -> bool {
        let labels = &self.spec.annotations.labels;
        let is_local_bind = |mount: &Mount| {
            matches!(mount.kind, MountKind::Bind(_)) && !is_on_every_node(mount) && !volumes::is_shared(labels, mount)
        };
        let mounts_host_files =
            self.spec.task.container().is_some_and(|container| container.mounts.iter().any(is_local_bind));
        let uses_host_address = !HostAccess::of(labels).port_addresses.is_empty();
        self.is_compose && !self.spec.mode.is_global() && (mounts_host_files || uses_host_address)
    }
}

impl StoragePlanner<'_> {
    /// Divides the stack into groups that must each run on one node. Services are in the same group if they mount the
    /// same volume or overlapping paths.
    pub(super) fn groups(&self) -> Vec<Group> {
        let mut groups = Vec::<Group>::new();
        let pinning_services =
            self.stack.services.iter().filter(|service| volumes::is_pinned(&service.spec.annotations.labels));
        let pinned_mounts = pinning_services.flat_map(|service| claimable(&service.spec));
        let pinned_names: BTreeSet<_> = pinned_mounts.map(|mount| mount.name).collect();
        let left_to_manager = self.volumes_left_to_manager();

        for index in 0..self.stack.services.len() {
            for mut group in self.groups_of_service(index, &pinned_names, &left_to_manager) {
                // The new group absorbs each earlier group with which it overlaps.
                let overlapping: Vec<_> = groups.extract_if(.., |other| other.overlaps(&group)).collect();
                for other in overlapping {
                    group.services.extend(other.services);
                    for source in other.sources.into_values() {
                        group.add(source);
                    }
                }
                groups.push(group);
            }
        }
        groups
    }

    /// Returns one group for each slot that must stay on a node, for the service at `index`. `pinned` has the names of
    /// the volumes that any service of the stack pins. The volumes in `left_to_manager` join no group.
    fn groups_of_service(
        &self,
        index: usize,
        pinned: &BTreeSet<String>,
        left_to_manager: &BTreeSet<String>,
    ) -> Vec<Group> {
        let service = &self.stack.services[index];
        let mut by_slot = BTreeMap::<u64, Group>::new();
        for Claimable { slot, name, mount } in claimable(&service.spec) {
            if left_to_manager.contains(&name) {
                continue;
            }
            let should_get_claim = if volumes::is_name(&name) {
                pinned.contains(&name)
            } else {
                self.wants_claim(service, &name, &mount) && !self.stays_unclaimed(service)
            };
            if should_get_claim || self.facts.claim(&name).is_some() {
                let bound_directory = device_of(&mount).map(String::as_str);
                let path = volumes::path_of(&name).or(bound_directory).map(str::to_owned);
                let mounts = vec![SourceMount { service: index, slot, target: mount.target }];
                by_slot.entry(slot).or_default().add(DataSource { name, path, mounts });
            }
        }
        // A service can need one node without having any data. It then gets a group without sources.
        if by_slot.is_empty() && self.must_stay_on_one_node(service) {
            by_slot.insert(0, Group::default());
        }

        let mut groups: Vec<Group> = by_slot.into_values().collect();
        for group in &mut groups {
            group.services.insert(index);
        }
        groups
    }

    /// Returns whether the service must stay on one node: the node of its first deploy, or the node that has its data.
    /// Returns false for any service that has placement constraints in its Compose file.
    pub(super) fn must_stay_on_one_node(&self, service: &ServiceDefinition) -> bool {
        let has_own_constraints = !constraints(&service.spec).is_empty();
        if has_own_constraints {
            return false;
        }
        if self.is_pinned_by_host_network(service) {
            return true;
        }
        if !service.needs_one_machine() {
            return false;
        }

        let uses_host_address = !HostAccess::of(&service.spec.annotations.labels).port_addresses.is_empty();
        uses_host_address || claimable(&service.spec).iter().any(|mount| self.is_local_path(mount))
    }

    /// Returns whether the network `host` pins the service to its node. That applies to a Compose service with one
    /// replica.
    fn is_pinned_by_host_network(&self, service: &ServiceDefinition) -> bool {
        let uses_host_network = service.spec.task.networks.iter().any(|network| network.target == HOST_NETWORK_ID);
        if !service.is_compose || !uses_host_network {
            return false;
        }
        if service.spec.mode != (ServiceMode::Replicated { replicas: 1 }) {
            return false;
        }

        // A deployed service that was free to move stays free.
        let is_new = self.deployed_spec(service).is_none();
        let was_pinned = self.former_node(service).is_some();
        is_new || was_pinned
    }

    /// Returns whether the mount is a path whose content differs from node to node.
    fn is_local_path(&self, Claimable { name, mount, .. }: &Claimable) -> bool {
        let is_path = !volumes::is_name(name);
        is_path && !is_on_every_node(mount) && !self.is_shared_by_kind(name)
    }

    /// Returns whether the service at `index` needs a node constraint, because no claim keeps it on its node.
    pub(super) fn needs_constraint(&self, group: &Group, index: usize) -> bool {
        let service = &self.stack.services[index];
        if !self.must_stay_on_one_node(service) {
            return false;
        }
        let has_nothing_to_claim = group.sources.is_empty();
        has_nothing_to_claim || self.stays_unclaimed(service)
    }

    /// Returns the node to which an earlier deploy has tied the service, by adding a constraint. Returns `None` if that
    /// node has left the swarm, or if the service now has constraints in its Compose file.
    pub(super) fn former_node(&self, service: &ServiceDefinition) -> Option<NodeId> {
        if !constraints(&service.spec).is_empty() {
            return None;
        }
        let deployed_spec = self.deployed_spec(service)?;
        let deployed_constraints = constraints(deployed_spec);
        let mut id_texts = deployed_constraints.iter().filter_map(|text| text.strip_prefix(NODE_CONSTRAINT));
        let id: NodeId = id_texts.find_map(|text| text.parse().ok())?;
        let is_in_swarm = self.facts.node(id).is_some();
        is_in_swarm.then_some(id)
    }

    /// Returns whether a bind mount should get the claim `name`, because it holds data that only one node has.
    fn wants_claim(&self, service: &ServiceDefinition, name: &str, mount: &Mount) -> bool {
        if !service.is_compose || !is_data(mount) || self.is_shared_by_kind(name) {
            return false;
        }
        // A path that the service writes to always needs a claim.
        if !mount.read_only {
            return true;
        }
        // A read-only path needs a claim if the service has one task that could otherwise start on any node.
        let has_own_constraints = !constraints(&service.spec).is_empty();
        let has_several_slots = slots_of(&service.spec).len() > 1;
        if !has_own_constraints && !has_several_slots {
            return true;
        }

        // A read-only path needs no claim if every allowed node has it. It is probably a configuration that was copied
        // to each node.
        let allowed_nodes: Vec<_> =
            self.facts.nodes.iter().filter(|node| self.obstacle(service, node).is_none()).collect();
        let has_data = |node: NodeId| self.facts.found(node, name).is_some_and(|copy| !copy.is_empty);
        let is_everywhere = !allowed_nodes.is_empty() && allowed_nodes.iter().all(|node| has_data(node.id));
        !is_everywhere
    }

    /// Returns whether all copies of a path are special files or on a network file system. Such a path needs no claim.
    pub(super) fn is_shared_by_kind(&self, name: &str) -> bool {
        let copies: Vec<_> = self.facts.copies(name).map(|(_, it)| it.kind).collect();
        !copies.is_empty() && copies.iter().all(|kind| matches!(kind, SourceKind::Remote | SourceKind::Special))
    }

    /// Returns whether the paths of a deployed service must be left without claims. There are two reasons. If the
    /// service runs on several nodes, a claim would move all its tasks to one node. If it uses start-first updates, a
    /// claim could force stop-first updates on it.
    fn stays_unclaimed(&self, service: &ServiceDefinition) -> bool {
        let Some(old) = self.deployed_spec(service) else { return false };
        let is_unclaimed_path = |old_mount: &Claimable| {
            let is_path = !volumes::is_name(&old_mount.name);
            is_path && is_data(&old_mount.mount) && self.facts.claim(&old_mount.name).is_none()
        };
        if !claimable(old).iter().any(is_unclaimed_path) {
            return false;
        }

        // The first reason: the service runs on several nodes.
        let tasks = self.facts.tasks.iter().filter(|task| task.service_annotations.name == old.annotations.name);
        let nodes: BTreeSet<_> = tasks.map(|task| task.node_id).collect();
        if nodes.len() > 1 {
            return true;
        }

        // The second reason: the service starts first, and claims would prevent that.
        let starts_first = service.spec.update.as_ref().is_some_and(|update| update.order == UpdateOrder::StartFirst);
        starts_first && !self.can_start_first_with_claims(old, &service.spec)
    }

    /// Returns whether a service can keep its start-first updates if its paths get claims.
    fn can_start_first_with_claims(&self, old_spec: &ServiceSpec, new_spec: &ServiceSpec) -> bool {
        // An earlier deploy might have pinned the service with a constraint instead of claims. Such a service gets no
        // claims until its Compose file sets the label `CONCURRENT_VOLUMES`.
        let had_constraint = !constraints(old_spec).is_empty();
        let has_label = new_spec.annotations.labels.contains_key(CONCURRENT_VOLUMES.key);
        if had_constraint && !has_label {
            return false;
        }
        claimable(new_spec).iter().all(|in_slot| volumes::allows_overlap(new_spec, &in_slot.mount))
    }
}

impl Group {
    fn add(&mut self, source: DataSource) {
        if let Some(known) = self.sources.get_mut(&source.name) {
            known.mounts.extend(source.mounts);
        } else {
            self.sources.insert(source.name.clone(), source);
        }
    }

    /// Returns whether the two groups mount the same volume, or overlapping paths such as `/data` and `/data/db`.
    fn overlaps(&self, other: &Self) -> bool {
        for own_source in self.sources.values() {
            if other.sources.values().any(|other_source| sources_overlap(own_source, other_source)) {
                return true;
            }
        }
        false
    }
}

/// Returns whether two sources share data. Two paths do if one contains the other. Any other sources do if they have
/// the same name.
fn sources_overlap(first: &DataSource, second: &DataSource) -> bool {
    if let Some(first_path) = &first.path
        && let Some(second_path) = &second.path
    {
        return Path::new(first_path).starts_with(second_path) || Path::new(second_path).starts_with(first_path);
    }
    first.name == second.name
}

/// Returns each mount of `spec` that can have a claim, once for each slot. If all slots mount the same sources, only
/// the first slot is listed.
pub(super) fn claimable(spec: &ServiceSpec) -> Vec<Claimable> {
    let Some(container) = spec.task.container() else { return Vec::new() };
    if spec.mode.is_global() {
        return Vec::new();
    }
    // The slots can have different sources only if a source is a template.
    let mut slots = slots_of(spec);
    let has_templated_source = container.mounts.iter().any(|mount| mount.source.contains("{{"));
    if !has_templated_source {
        slots.truncate(1);
    }

    // The manager's function `names` returns the claim names of a whole task. To get the names of one mount, the loop
    // builds a sample task that has only that mount.
    let mut service = Service { spec: spec.clone(), ..Service::default() };
    let mut claimables = Vec::new();
    // A source whose name depends on the node has no claim.
    for mount in container.mounts.iter().filter(|mount| !mount.source.contains(".Node.")) {
        if let Runtime::Container(container) = &mut service.spec.task.runtime {
            container.mounts = vec![mount.clone()];
        }
        for &slot in &slots {
            for name in names(&sample(&service, slot)) {
                if volumes::is_name(&name) || volumes::path_of(&name).is_some() {
                    claimables.push(Claimable { slot, name, mount: mount.clone() });
                }
            }
        }
    }
    claimables
}

/// Returns the slots to plan for. A service without replicas is planned as if it had one, so that it stays with its
/// data when it is scaled up.
pub(super) fn slots_of(spec: &ServiceSpec) -> Vec<u64> {
    let slots = slots(&Service { spec: spec.clone(), ..Service::default() });
    let first_slot = *slots.start();
    let last_slot = first_slot.max(*slots.end());
    // The number of claims is limited, so the slots beyond that limit could never get one.
    (first_slot..=last_slot).take(Claim::LIMIT.count).collect()
}
