//! What the tasks on each node hold. A function of the tasks in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use rustc_hash::{FxBuildHasher, FxHashMap};

use skep_base::types::labels::PORT_ADDRESSES;
use skep_base::types::object::{
    GenericResource, Node, PortConfig, Protocol, PublishMode, ResourceReservations, Task, TaskState,
};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

/// The loads of all nodes that have tasks.
#[derive(Debug, Default)]
pub struct Loads {
    /// Never iterated, so its order decides nothing.
    of_node: FxHashMap<NodeId, NodeLoad>,
    /// The nodes of [`Self::list`], by their number of tasks.
    by_tasks: BTreeSet<(i64, NodeId)>,
    /// When each task of [`Self::add_failure`] failed.
    failed_at_ms: BTreeMap<ObjectId, u64>,
}

/// The maps have no entry for a count of zero.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    pub nano_cpus: i64,
    pub memory_bytes: i64,
    /// Tasks that are meant to run.
    pub tasks: i64,
    /// The same for each service, and under the id 0 for tasks without one. Never iterated.
    replicas: FxHashMap<ObjectId, i64>,
    /// By kind and name. A countable resource has no name.
    generic: BTreeMap<(String, Option<String>), i64>,
    /// With each of their [`addresses`].
    ports: BTreeMap<(Protocol, u32, Ipv4Addr), i64>,
    /// Failed tasks that the store still has, by service and time.
    failures: BTreeMap<(Option<ObjectId>, u64), i64>,
}

/// Whether a task's reservations and host ports are in use.
pub fn holds_resources(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && !task.status.state.is_terminal()
}

/// Whether a task speaks against its node. One that a reboot or a crash of the node has ended does not.
pub(super) fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
        && !task.was_lost_with_node()
        && task.cause() != Some(TaskCause::Unobserved)
}

pub(super) fn reservations(task: &Task) -> Option<&ResourceReservations> {
    task.spec.resources.as_ref()?.reservations.as_ref()
}

/// The fixed ports that a task binds on its node.
pub fn host_ports(task: &Task) -> impl Iterator<Item = &PortConfig> {
    let ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.spec.ports);
    ports.filter(|port| port.publish_mode == PublishMode::Host && port.published_port != 0)
}

/// The addresses at which a task holds one of its [`host_ports`]. The unspecified one stands for all. It also stands for an IPv6
/// address, because a node relays the clients of those by the port's number alone.
fn addresses(task: &Task, port: &PortConfig) -> Vec<Ipv4Addr> {
    let own = PORT_ADDRESSES.of(&task.service_annotations.labels).into_iter().filter(|address| address.is_for(port));
    let own: Vec<_> =
        own.map(|address| if let IpAddr::V4(ip) = address.ip { ip } else { Ipv4Addr::UNSPECIFIED }).collect();
    if own.is_empty() { vec![Ipv4Addr::UNSPECIFIED] } else { own }
}

impl Loads {
    /// The loads for a reader, which dates failures by their stored times.
    pub fn of_state(state: &State) -> Self {
        let mut loads = Self::default();
        for task in state.all_tasks() {
            loads.count(task, 1);
        }
        for task in state.all_tasks().filter(|task| has_failed(task)) {
            loads.add_failure(task, task.status.applied_at.unwrap_or_default().0);
        }
        loads
    }

    pub fn of(&self, node: NodeId) -> &NodeLoad {
        self.of_node.get(&node).unwrap_or(&IDLE)
    }

    /// Adds a node to [`Self::least_loaded`], or takes it out.
    pub(super) fn list(&mut self, node: NodeId, is_listed: bool) {
        let key = (self.of(node).tasks, node);
        if is_listed {
            self.by_tasks.insert(key)
        } else {
            self.by_tasks.remove(&key)
        };
    }

    /// The listed nodes, those with the fewest tasks first.
    pub(super) fn least_loaded(&self) -> impl Iterator<Item = NodeId> {
        self.by_tasks.iter().map(|(_, node)| *node)
    }

    /// Adds what a stored task holds, or with `sign` -1 takes it away.
    pub fn count(&mut self, task: &Task, sign: i64) {
        let Some(node) = task.node_id else { return };
        if holds_resources(task) {
            self.claim(node, task, &task.assigned_generic_resources, sign);
        }
    }

    /// `at_ms` is on the clock that [`NodeLoad::is_failing`] is asked with.
    pub(super) fn add_failure(&mut self, task: &Task, at_ms: u64) {
        if let Some(node) = task.node_id {
            self.failed_at_ms.insert(task.id, at_ms);
            self.change(node, |load| add(&mut load.failures, (task.service_id, at_ms), 1));
        }
    }

    pub(super) fn remove_failure(&mut self, task: &Task) {
        if let Some((node, at_ms)) = task.node_id.zip(self.failed_at_ms.remove(&task.id)) {
            self.change(node, |load| add(&mut load.failures, (task.service_id, at_ms), -1));
        }
    }

    /// Adds or takes away a task as a replica alone, not what it holds.
    pub fn count_replica(&mut self, task: &Task, sign: i64) {
        task.node_id.inspect(|node| self.change(*node, |load| load.count_replica(task, sign)));
    }

    /// Adds or takes away what `task` holds if it is on `node`.
    pub(super) fn claim(&mut self, node: NodeId, task: &Task, generic: &[GenericResource], sign: i64) {
        self.change(node, |load| load.claim(task, generic, sign));
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut NodeLoad)) {
        let load = self.of_node.entry(node).or_default();
        let before = load.tasks;
        change(load);
        if load.tasks != before && self.by_tasks.remove(&(before, node)) {
            self.by_tasks.insert((load.tasks, node));
        }
        if *load == IDLE {
            self.of_node.remove(&node);
        }
    }
}

impl NodeLoad {
    /// Adds or takes away what `task` holds with these generic resources.
    pub fn claim(&mut self, task: &Task, generic: &[GenericResource], sign: i64) {
        if let Some(reserved) = reservations(task) {
            self.nano_cpus += sign * reserved.nano_cpus;
            self.memory_bytes += sign * reserved.memory_bytes;
        }
        for resource in generic {
            match resource {
                GenericResource::Discrete { kind, value } => add(&mut self.generic, (kind.clone(), None), sign * value),
                GenericResource::Named { kind, value } => {
                    add(&mut self.generic, (kind.clone(), Some(value.clone())), sign)
                }
            }
        }
        for port in host_ports(task) {
            for address in addresses(task, port) {
                add(&mut self.ports, (port.protocol, port.published_port, address), sign);
            }
        }
        if task.is_wanted() {
            self.count_replica(task, sign);
        }
    }

    /// Whether more is held than the node has, as after its restart with less.
    pub fn exceeds(&self, node: &Node) -> bool {
        let description = &node.description;
        let lacks = |((kind, name), held): (&(String, Option<String>), &i64)| match name {
            None => *held > countable(node, kind),
            Some(name) => !names(node, kind).any(|has| has == name),
        };
        self.nano_cpus > description.nano_cpus.max(0)
            || self.memory_bytes > description.memory_bytes.max(0)
            || self.generic.iter().any(lacks)
    }

    pub(super) fn replicas(&self, service: Option<ObjectId>) -> i64 {
        self.replicas.get(&service.unwrap_or_default()).copied().unwrap_or(0)
    }

    /// Whether `port` of `task` is in use. Tasks at different addresses share a number.
    pub(super) fn uses_port(&self, task: &Task, port: &PortConfig) -> bool {
        let key = |address| (port.protocol, port.published_port, address);
        let mut held = self.ports.range(key(Ipv4Addr::UNSPECIFIED)..=key(Ipv4Addr::BROADCAST));
        held.any(|((_, _, held), _)| {
            held.is_unspecified()
                || addresses(task, port).iter().any(|wanted| wanted.is_unspecified() || wanted == held)
        })
    }

    /// Whether tasks of the service have failed here repeatedly of late.
    pub(super) fn is_failing(&self, service: Option<ObjectId>, now_ms: u64) -> bool {
        let recent = self.failures.range((service, now_ms.saturating_sub(FAILURE_WINDOW_MS))..=(service, now_ms));
        recent.map(|(_, count)| count).sum::<i64>() >= FAILURES
    }

    /// Chooses `count` free resources of a kind. The error is how many are free.
    pub(super) fn choose_generic(&self, node: &Node, kind: &str, count: i64) -> Result<Vec<GenericResource>, i64> {
        let held = |name: Option<&String>| self.generic.get(&(kind.to_owned(), name.cloned())).copied().unwrap_or(0);
        let countable = countable(node, kind).saturating_sub(held(None)).max(0);
        if countable >= count {
            return Ok(vec![GenericResource::Discrete { kind: kind.to_owned(), value: count }]);
        }
        let free = names(node, kind).filter(|name| held(Some(name)) == 0).take(count as usize);
        let chosen: Vec<_> =
            free.map(|name| GenericResource::Named { kind: kind.to_owned(), value: name.clone() }).collect();
        if chosen.len() as i64 == count { Ok(chosen) } else { Err(countable.max(chosen.len() as i64)) }
    }

    fn count_replica(&mut self, task: &Task, sign: i64) {
        self.tasks += sign;
        let service = task.service_id.unwrap_or_default();
        if *self.replicas.entry(service).and_modify(|count| *count += sign).or_insert(sign) == 0 {
            self.replicas.remove(&service);
        }
    }
}

fn countable(node: &Node, wanted: &str) -> i64 {
    node.description.generic_resources.iter().fold(0, |sum: i64, resource| match resource {
        GenericResource::Discrete { kind, value } if kind == wanted => sum.saturating_add(*value),
        _ => sum,
    })
}

fn names<'a>(node: &'a Node, wanted: &'a str) -> impl Iterator<Item = &'a String> {
    node.description.generic_resources.iter().filter_map(move |resource| match resource {
        GenericResource::Named { kind, value } if kind == wanted => Some(value),
        _ => None,
    })
}

fn add<K: Ord>(counts: &mut BTreeMap<K, i64>, key: K, amount: i64) {
    let count = counts.remove(&key).unwrap_or(0) + amount;
    if count != 0 {
        counts.insert(key, count);
    }
}

static IDLE: NodeLoad = NodeLoad {
    nano_cpus: 0,
    memory_bytes: 0,
    tasks: 0,
    replicas: FxHashMap::with_hasher(FxBuildHasher),
    generic: BTreeMap::new(),
    ports: BTreeMap::new(),
    failures: BTreeMap::new(),
};

/// SwarmKit counts five in memory. These are counted in the task history, which keeps four ended tasks of a slot by default.
const FAILURES: i64 = 3;
const FAILURE_WINDOW_MS: u64 = 300_000;
