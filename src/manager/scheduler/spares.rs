//! Chooses the nodes that keep the image of a Compose project's service, so that a failover needs no registry.
//!
//! A service has one keeper more than it has replicas. The first keepers are the nodes that run it. A keeper stays one
//! across updates and outages, and another node stands in while it is away or cannot get the image.

use std::collections::BTreeSet;

use super::filter::{Needs, Obstacle};
use super::held::is_updating;
use super::load::NodeLoad;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::images::names;
use crate::records::{self, Limit, NodeFilter, Rules};
use crate::{backup, previews, volumes};
use skep_base::sys::order::Order as _;
use skep_base::types::access::Permission;
use skep_base::types::labels::{COMPOSE_NAME, KEEPS_UNHEALTHY, SCHEDULE, UP};
use skep_base::types::object::{Annotations, Node, Sensitive, Service, ServiceMode, Task};
use skep_base::types::record::Record;
use skep_base::types::workload::disk::DiskReport;
use skep_base::types::workload::spare::{MissingSpares, SpareImage};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::{image, pushed};
use skep_base::types::{Code, NodeId, ObjectId, Selector, Status};
use skep_consensus::store::State;

/// The controller that writes the [`SpareImage`] of each service.
#[derive(Debug, Default)]
pub struct SparePlanner {
    dirty: Dirty<ObjectId>,
    /// Whether something has changed that may concern every service.
    checks_all: bool,
}

impl Controller for SparePlanner {
    fn rebuild(&mut self, _: &State) {
        *self = Self { dirty: Dirty::default(), checks_all: true };
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        match change {
            Changed::Service { old, new } => {
                let services = old.into_iter().chain(new).filter(|service| is_of_project(&service.spec.annotations));
                self.dirty.extend(services.map(|service| service.id));
            }
            Changed::Task { old, new: Some(new) } => {
                if old.and_then(|old| old.node_id) != new.node_id && is_of_project(&new.service_annotations) {
                    self.dirty.extend(new.service_id);
                }
            }
            Changed::Node { .. } | Changed::Cluster => self.checks_all = true,
            Changed::Record { old, new } => self.checks_all |= new.or(old).is_some_and(|it| it.is::<MissingSpares>()),
            Changed::Task { new: None, .. } | Changed::Network { .. } => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        if backup::is_on_standby(state) {
            *self = Self::default();
            return;
        }
        if std::mem::take(&mut self.checks_all) {
            let services = state.services().filter(|service| is_of_project(&service.spec.annotations));
            self.dirty.extend(services.map(|service| service.id));
            self.dirty.extend(records::list::<SpareImage>(state).map(|spare| spare.service));
            let of_removed_nodes = records::list::<MissingSpares>(state).filter(|it| state.node(it.node).is_none());
            for removal in of_removed_nodes.filter_map(|it| records::remove::<MissingSpares>(state, &it.key())) {
                batch.push(removal);
            }
        }
        self.dirty.drain(clock.now_ms(), batch, |id, batch| {
            let key = id.to_string();
            let stored = records::get::<SpareImage>(state, &key);
            let operations = match state.service(id).and_then(|service| plan(state, service, stored.as_ref())) {
                Some(wanted) if stored.as_ref() == Some(&wanted) => Vec::new(),
                // A service beyond the limits of the records goes without a spare image.
                Some(wanted) => records::put(state, &wanted).unwrap_or_default(),
                None => records::remove::<SpareImage>(state, &key).into_iter().collect(),
            };
            for operation in operations {
                batch.push(operation);
            }
            None
        });
    }

    fn retry(&mut self) {
        self.checks_all = true;
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.checks_all { Some(0) } else { self.dirty.next_deadline() }
    }
}

/// Returns the nodes that the scheduler prefers for a task, the best first. An update spreads its tasks by load alone,
/// because it has the registry at hand.
pub(super) fn preferred_nodes(state: &State, task: &Task) -> Vec<NodeId> {
    if !is_of_project(&task.service_annotations) {
        return Vec::new();
    }
    let service = task.service_id.and_then(|id| state.service(id)).filter(|service| !is_updating(service));
    let spare = service.and_then(|service| records::get::<SpareImage>(state, &service.id.to_string()));
    let Some(SpareImage { image, mut keepers, .. }) = spare else { return Vec::new() };
    keepers.retain(|node| why_missing(state, *node, &image).is_none());
    keepers
}

/// Returns why a keeper does not have an image, if it has reported that.
pub fn why_missing(state: &State, node: NodeId, image: &str) -> Option<String> {
    records::get::<MissingSpares>(state, &node.to_string())?.reasons.remove(image)
}

fn is_of_project(service: &Annotations) -> bool {
    UP.of(&service.labels) || COMPOSE_NAME.of(&service.labels) || service.labels.contains_key(KEEPS_UNHEALTHY.key)
}

/// Returns the record that the service should have, if any.
fn plan(state: &State, service: &Service, stored: Option<&SpareImage>) -> Option<SpareImage> {
    let spec = &service.spec;
    let container = spec.task.container()?;
    // The managers have a pushed image. A tag without a digest could give the keeper another image than the tasks have.
    let is_pushed = pushed::is_reserved(&container.image) || names::digest_of(state, &spec.task).is_some();
    let has_digest = image::split(&container.image).1.is_some();
    let is_preview = spec.annotations.labels.get(STACK_LABEL).is_some_and(|stack| previews::is_preview(state, stack));
    if !is_of_project(&spec.annotations) || is_pushed || !has_digest || is_preview {
        return None;
    }
    let replicas = match spec.mode {
        ServiceMode::Replicated { replicas } => replicas.clamp(1, MAX_COUNTED_REPLICAS) as usize,
        ServiceMode::ReplicatedJob { .. } => 1,
        ServiceMode::Global | ServiceMode::GlobalJob => return None,
    };
    let former = stored.map_or(&[][..], |stored| stored.keepers.as_slice());
    let keepers = choose_keepers(state, service, &container.image, former, replicas + 1);
    (keepers.len() > 1).then(|| SpareImage {
        service: service.id,
        image: container.image.clone(),
        registry_auth: container.registry_auth.clone(),
        platforms: spec.task.placement.as_ref().map(|placement| placement.platforms.clone()).unwrap_or_default(),
        keepers,
        lacks_room: false,
    })
}

/// Returns keepers of which `wanted` are usable now, if the swarm has that many.
fn choose_keepers(state: &State, service: &Service, image: &str, former: &[NodeId], wanted: usize) -> Vec<NodeId> {
    let tasks = state.tasks(Selector::Service(service.id)).filter(|task| task.is_wanted());
    let running: BTreeSet<NodeId> = tasks.filter_map(|task| task.node_id).collect();
    // The scheduler places the first task by load. Only a scheduled job may have none for long.
    if former.is_empty() && running.is_empty() && !service.spec.annotations.labels.contains_key(SCHEDULE.key) {
        return Vec::new();
    }
    let mut candidates: Vec<&Node> = state.nodes().collect();
    // The last field spreads the services over the nodes.
    candidates.order_by_key(|node| (position(former, node.id), !running.contains(&node.id), node.id.0 ^ service.id.0));

    // A restore or a move can bring the service's data to any node.
    let sample = volumes::sample(service, 1);
    let needs = Needs::without_volumes(state, &sample);
    let mut keepers = Vec::new();
    let mut usable = 0;
    for node in candidates {
        let is_present = match needs.obstacle(node, &NodeLoad::default()) {
            None => true,
            Some(_) if !former.contains(&node.id) => continue,
            Some(Obstacle::NotReady) => true,
            Some(Obstacle::Down { .. } | Obstacle::Paused | Obstacle::Drained | Obstacle::ExecutorUnavailable(_)) => {
                false
            }
            Some(_) => continue,
        };
        keepers.push(node.id);
        usable += usize::from(is_present && why_missing(state, node.id, image).is_none());
        if usable == wanted || keepers.len() == wanted + MAX_STAND_INS {
            break;
        }
    }
    keepers
}

/// Returns the place of a node in a list. A node that is not in it comes last.
pub(super) fn position(nodes: &[NodeId], node: NodeId) -> usize {
    nodes.iter().position(|other| *other == node).unwrap_or(nodes.len())
}

impl Rules for SpareImage {
    const NOUN: &'static str = "spare image";
    const LIMIT: Limit = Limit { count: 5000, bytes: 64 << 10, hint: "remove services" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;
    const RECEIVERS: Option<NodeFilter> = Some(|_, _| true);
    const DEPENDS_ON: &'static [&'static str] = &[DiskReport::KIND];

    fn redacted(self) -> Self {
        let Self { service, image, registry_auth: _, platforms, keepers, lacks_room } = self;
        Self { service, image, registry_auth: Sensitive::default(), platforms, keepers, lacks_room }
    }

    fn for_node(self, state: &State, node: &Node) -> Option<Self> {
        if !self.keepers.contains(&node.id) {
            return None;
        }
        let lacks_room = records::get::<DiskReport>(state, &node.id.to_string()).is_some();
        Some(Self { lacks_room, keepers: Vec::new(), ..self })
    }
}

impl Rules for MissingSpares {
    const NOUN: &'static str = "spare image report";
    const LIMIT: Limit = Limit { count: 1000, bytes: 32 << 10, hint: "`skep status` says why the images are missing" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;
    const RECEIVERS: Option<NodeFilter> = Some(|_, _| true);

    fn redacted(self) -> Self {
        let Self { node: _, reasons: _ } = &self;
        self
    }

    /// A node gets its own report back, so that it sends one only if that is outdated.
    fn for_node(self, _: &State, node: &Node) -> Option<Self> {
        (self.node == node.id).then_some(self)
    }

    fn check_report(_: &State, node: NodeId, _: Option<&Self>, new: &Self) -> Result<(), Status> {
        if new.node != node {
            return Err(Status::new(Code::PermissionDenied, "a node can report only of itself"));
        }
        Ok(())
    }

    fn is_empty_report(&self) -> bool {
        self.reasons.is_empty()
    }
}

/// A service with more replicas has its image on enough nodes.
const MAX_COUNTED_REPLICAS: u64 = 4;
/// This keeps a registry that refuses everybody from being asked by every node.
const MAX_STAND_INS: usize = 4;
