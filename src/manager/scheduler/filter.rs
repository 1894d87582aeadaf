//! Whether a node can take a task, and if not, why.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::load::{NodeLoad, holds_resources, host_ports, reservations};
use crate::allocator::port_name;
use crate::backup::standby;
use crate::constraint::{Constraint, has_level, has_platform, platforms};
use crate::volumes::unpinned::UnpinnedVolume;
use crate::volumes::{self, Ties};
use crate::{encryption, exclusive, guard};
use skep_base::types::NodeId;
use skep_base::types::duration::short_duration;
use skep_base::types::labels::{self, DEVICES, EXCLUSIVE, MAPS};
use skep_base::types::object::{
    Availability, GenericResource, MembershipState, Node, NodeState, PortConfig, PublishMode, Service, Task, TaskSpec,
};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::devices::Device;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::outside::{CONFINEMENT_LEVEL, OPEN_DRILL, Unconfinable};
use skep_base::types::workload::volumes::Claim;
use skep_consensus::store::State;

/// What a task needs of a node.
#[derive(Debug)]
pub struct Needs<'a> {
    task: &'a Task,
    constraints: Vec<Constraint>,
    /// The feature levels that the task's labels need of the node, each with the feature's name.
    levels: Vec<(u32, &'static str)>,
    needs_tunnel: bool,
    /// Why a drill holds the task back.
    unconfinable: Option<Unconfinable>,
    devices: Vec<Device>,
    pub ties: Ties<'a>,
    /// The constraints of the services that share its volumes, each with the service's name.
    others_constraints: Vec<(&'a str, Constraint)>,
    /// The volume that an earlier task of its slot may still write to.
    busy_volume: Option<String>,
    /// The nodes that have a replaced copy of one of its volumes, each with the volume's name.
    outdated_copies: Vec<(NodeId, String)>,
    /// Whether a silent node is an obstacle. For a task with data it is none: the node may be back in seconds, and on
    /// another node the task would start without its data and stay there.
    avoids_silent_nodes: bool,
    /// The nodes that have stopped renewing the permit of an earlier task of its slot, and have not reported its end since.
    unresponsive_nodes: Vec<NodeId>,
}

/// The first thing that keeps a task off a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle<'a> {
    Constraint(&'a Constraint),
    /// The node runs none of the platforms of this spec.
    Platform(&'a TaskSpec),
    /// The node cannot run the image of this service, which shares a volume with the task.
    OtherPlatform(&'a str),
    /// The node does not have this claim.
    Volume(&'a Claim),
    /// The task would leave this volume behind.
    UnpinnedVolume(&'a UnpinnedVolume),
    VolumeInUse(&'a str),
    /// A move, an import, a restore or a backup has the volume.
    VolumeHeld(&'a str),
    OutdatedCopy(&'a str),
    /// A service that shares a volume with the task cannot run on the node.
    OtherService(&'a str),
    Device(&'a str),
    NoInit,
    /// The node runs containers with Docker or Podman, and this label needs the shim as their parent.
    Engine(&'static str),
    /// With the reason.
    NoTunnel(&'a str),
    Down {
        since_ms: u64,
    },
    /// The node waits for approval, has not reported yet, is silent, or is being removed.
    NotReady,
    Paused,
    Drained,
    NoExecutor(&'a str),
    /// The node runs no containers, and has a loopback address, as in a local cluster without root.
    NoLocalRuntime,
    ExecutorUnavailable(&'a str),
    /// The node's version of skep does not know this label or feature.
    Outdated(&'static str),
    /// The swarm is a drill, and cannot cut the task off.
    Drill(Unconfinable),
    Memory {
        free: i64,
        needed: i64,
    },
    Cpu {
        free: i64,
        needed: i64,
    },
    Generic {
        kind: &'a str,
        free: i64,
        needed: i64,
    },
    HostPort(&'a PortConfig),
    MaxReplicas(u64),
}

impl<'a> Needs<'a> {
    pub fn of(state: &'a State, task: &'a Task) -> Self {
        let copies = |name: String| {
            let nodes = volumes::history(state, &name).map(|it| it.outdated_on).unwrap_or_default();
            nodes.into_iter().map(move |node| (node, name.clone()))
        };
        let outdated_copies = volumes::names(task).into_iter().flat_map(copies).collect();
        let avoids_silent_nodes = volumes::keeps_no_data(&task.spec);
        let mut needs =
            Self { outdated_copies, avoids_silent_nodes, ..Self::with_ties(state, task, Ties::of(state, task)) };
        if standby::cuts_off(state) {
            needs.unconfinable = Unconfinable::of(&task.spec);
            needs.levels.push((CONFINEMENT_LEVEL, "a drill"));
        }
        needs
    }

    /// What the task needs of a node to which its volumes are brought.
    pub fn without_volumes(state: &'a State, task: &'a Task) -> Self {
        Self::with_ties(state, task, Ties::default())
    }

    fn with_ties(state: &'a State, task: &'a Task, ties: Ties<'a>) -> Self {
        let of_other = |other: &&'a Service| {
            let name = other.spec.annotations.name.as_str();
            Constraint::of(&other.spec.task).into_iter().map(move |constraint| (name, constraint))
        };
        let busy_unpinned = ties.unpinned.as_ref().filter(|volume| volume.is_busy(state, task));
        let busy_pinned = volumes::other_writer(state, task, &ties.claims).map(|(_, name)| name);
        let mut ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.spec.ports);
        let has_ingress_port = ports.any(|port| port.publish_mode == PublishMode::Ingress);
        Self {
            task,
            needs_tunnel: encryption::needs_tunnel(state, &task.spec, has_ingress_port),
            unconfinable: None,
            constraints: Constraint::of(&task.spec),
            levels: labels::node_levels(&task.service_annotations.labels).collect(),
            devices: DEVICES.of(&task.service_annotations.labels),
            others_constraints: ties.others.iter().flat_map(of_other).collect(),
            busy_volume: busy_pinned
                .or(busy_unpinned.map(|volume| volume.name.clone()))
                .or_else(|| guard::busy_data(state, task)),
            outdated_copies: Vec::new(),
            avoids_silent_nodes: true,
            unresponsive_nodes: unresponsive_nodes(state, task),
            ties,
        }
    }

    /// The nodes to consider: the task's own if it was made for one, or that of its volumes, or else all.
    pub fn nodes<'s>(&self, state: &'s State) -> impl Iterator<Item = &'s Node> + use<'s> {
        let of_claim = self.ties.claims.first().map(|claim| claim.node);
        let only = self.task.node_id.or(of_claim).or(self.ties.unpinned.as_ref().map(|volume| volume.node));
        let all = only.is_none().then(|| state.nodes());
        only.and_then(|id| state.node(id)).into_iter().chain(all.into_iter().flatten())
    }

    pub fn obstacle<'o>(&'o self, node: &'o Node, load: &NodeLoad) -> Option<Obstacle<'o>> {
        self.mismatch(node)
            .or(self.unconfinable.map(Obstacle::Drill))
            .or_else(|| self.unusable_volume(node))
            .or_else(|| self.unavailability(node))
            .or_else(|| self.outdated(node))
            .or_else(|| self.engine(node))
            .or_else(|| self.missing_device(node))
            .or_else(|| self.missing_init(node))
            .or_else(|| self.needs_tunnel.then(|| node.description.tunnel_obstacle()).flatten().map(Obstacle::NoTunnel))
            .or_else(|| self.busy_volume.as_deref().map(Obstacle::VolumeInUse))
            .or_else(|| self.shortage(node, load))
    }

    /// The generic resources that the task gets on a node without an obstacle.
    pub(super) fn generic_resources(&self, node: &Node, load: &NodeLoad) -> Vec<GenericResource> {
        self.requests().flat_map(|(kind, count)| load.choose_generic(node, kind, count).unwrap_or_default()).collect()
    }

    fn mismatch(&self, node: &Node) -> Option<Obstacle<'_>> {
        let elsewhere = self.ties.claims.iter().find(|claim| claim.node != node.id).map(Obstacle::Volume);
        let of_other = || self.others_constraints.iter().find(|(_, constraint)| !constraint.holds(node));
        elsewhere
            .or_else(|| self.ties.unpinned.as_ref().filter(|it| it.node != node.id).map(Obstacle::UnpinnedVolume))
            .or_else(|| self.constraints.iter().find(|constraint| !constraint.holds(node)).map(Obstacle::Constraint))
            .or_else(|| (!has_platform(&self.task.spec, node)).then_some(Obstacle::Platform(&self.task.spec)))
            .or_else(|| of_other().map(|(service, _)| Obstacle::OtherService(service)))
            .or_else(|| self.other_platform(node))
    }

    /// This only guides the first claim. Afterwards a wrong image of the other service must not keep this one down.
    fn other_platform(&self, node: &Node) -> Option<Obstacle<'_>> {
        if !self.ties.claims.is_empty() {
            return None;
        }
        let other = self.ties.others.iter().find(|other| !has_platform(&other.spec.task, node))?;
        Some(Obstacle::OtherPlatform(&other.spec.annotations.name))
    }

    fn unusable_volume(&self, node: &Node) -> Option<Obstacle<'_>> {
        let held = self.ties.claims.iter().find(|claim| claim.hold.is_some());
        let outdated = self.outdated_copies.iter().find(|(id, _)| *id == node.id);
        held.map(|claim| Obstacle::VolumeHeld(&claim.name)).or(outdated.map(|(_, name)| Obstacle::OutdatedCopy(name)))
    }

    fn missing_device(&self, node: &Node) -> Option<Obstacle<'_>> {
        let mut sources = self.devices.iter().map(|device| device.source.as_str());
        sources.find(|source| node.description.has_device(source) != Some(true)).map(Obstacle::Device)
    }

    fn engine(&self, node: &Node) -> Option<Obstacle<'_>> {
        let labels = &self.task.service_annotations.labels;
        let label = [EXCLUSIVE.key, MAPS.key].into_iter().find(|key| labels.contains_key(*key))?;
        (!node.description.runs_in_shim(self.task.spec.executor())).then_some(Obstacle::Engine(label))
    }

    fn missing_init(&self, node: &Node) -> Option<Obstacle<'_>> {
        let wants_init = self.task.spec.container().is_some_and(|it| !it.is_host() && it.init == Some(true));
        (wants_init && node.description.lacks_init()).then_some(Obstacle::NoInit)
    }

    fn unavailability<'o>(&'o self, node: &'o Node) -> Option<Obstacle<'o>> {
        let executor = self.task.spec.executor();
        match (node.status.state, node.spec.availability) {
            (NodeState::Down, _) => Some(Obstacle::Down { since_ms: node.meta.updated_at.0 }),
            (NodeState::Unknown | NodeState::Disconnected, _) => Some(Obstacle::NotReady),
            _ if self.avoids_silent_nodes && node.is_silent() => Some(Obstacle::NotReady),
            _ if self.unresponsive_nodes.contains(&node.id) => Some(Obstacle::NotReady),
            _ if node.is_awaited() || node.spec.membership != MembershipState::Accepted => Some(Obstacle::NotReady),
            (_, Availability::Pause) => Some(Obstacle::Paused),
            (_, Availability::Drain) => Some(Obstacle::Drained),
            (NodeState::Ready, Availability::Active) => match node.description.executor(executor) {
                ExecutorState::Ready => None,
                ExecutorState::Unavailable(reason) => Some(Obstacle::ExecutorUnavailable(reason)),
                ExecutorState::Missing => Some(Obstacle::missing_executor(node, executor)),
            },
        }
    }

    fn outdated(&self, node: &Node) -> Option<Obstacle<'_>> {
        let unmet = self.levels.iter().find(|(level, _)| !has_level(node, *level));
        unmet.map(|&(_, feature)| Obstacle::Outdated(feature))
    }

    fn shortage(&self, node: &Node, load: &NodeLoad) -> Option<Obstacle<'_>> {
        if let Some(reserved) = reservations(self.task) {
            let free = node.description.memory_bytes.saturating_sub(load.memory_bytes).max(0);
            if free < reserved.memory_bytes {
                return Some(Obstacle::Memory { free, needed: reserved.memory_bytes });
            }
            let free = node.description.nano_cpus.saturating_sub(load.nano_cpus).max(0);
            if free < reserved.nano_cpus {
                return Some(Obstacle::Cpu { free, needed: reserved.nano_cpus });
            }
        }
        for (kind, needed) in self.requests() {
            if let Err(free) = load.choose_generic(node, kind, needed) {
                return Some(Obstacle::Generic { kind, free, needed });
            }
        }
        if let Some(port) = host_ports(self.task).find(|port| load.uses_port(self.task, port)) {
            return Some(Obstacle::HostPort(port));
        }
        let most = self.task.spec.placement.as_ref().map_or(0, |placement| placement.max_replicas);
        (most > 0 && load.replicas(self.task.service_id).unsigned_abs() >= most).then_some(Obstacle::MaxReplicas(most))
    }

    /// The count for each kind. A request for a resource by its name has no effect.
    fn requests(&self) -> impl Iterator<Item = (&'a str, i64)> + use<'a> {
        let mut counts = BTreeMap::<&str, i64>::new();
        for request in reservations(self.task).into_iter().flat_map(|reserved| &reserved.generic) {
            if let GenericResource::Discrete { kind, value } = request {
                counts.entry(kind).and_modify(|count| *count = count.saturating_add(*value)).or_insert(*value);
            }
        }
        counts.into_iter()
    }
}

impl<'a> Obstacle<'a> {
    /// The obstacle of a node that lacks this executor.
    pub fn missing_executor(node: &Node, executor: &'a str) -> Self {
        let is_local = crate::constraint::host(node).parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        if is_local && executor == DOCKER_EXECUTOR { Self::NoLocalRuntime } else { Self::NoExecutor(executor) }
    }

    /// The obstacle without anything that changes while it lasts, for a task's stored status.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Constraint(_) => "scheduling constraints not satisfied",
            Self::Platform(_) | Self::OtherPlatform(_) => "unsupported platform",
            Self::Volume(_) => "its pinned volumes are on different nodes",
            Self::UnpinnedVolume(_) => "another of its volumes is on another node",
            Self::VolumeInUse(_) => "an earlier task still has its volume",
            Self::VolumeHeld(_) => "its volume is being moved, imported, restored or saved",
            Self::OutdatedCopy(_) => "outdated copy of its volume",
            Self::OtherService(_) => "constraints of a service that shares its volume not satisfied",
            Self::Device(_) => "missing device",
            Self::NoInit => "missing init program",
            Self::Engine(_) => "needs built-in containers",
            Self::NoTunnel(_) => "cannot encrypt traffic",
            Self::Down { .. } | Self::NotReady | Self::Paused | Self::Drained => "node not available for new tasks",
            Self::NoExecutor(_) | Self::NoLocalRuntime | Self::ExecutorUnavailable(_) => "missing executor",
            Self::Outdated(_) => "outdated version of skep",
            Self::Drill(_) => "held back by the drill",
            Self::Memory { .. } => "insufficient memory",
            Self::Cpu { .. } => "insufficient CPU",
            Self::Generic { .. } => "insufficient generic resources",
            Self::HostPort(_) => "host-mode port already in use",
            Self::MaxReplicas(_) => "max replicas per node reached",
        }
    }

    /// Obstacles with one key are counted together in an explanation.
    pub fn group_key(&self) -> String {
        match self {
            Self::Down { .. } => "down".to_owned(),
            Self::Memory { .. } | Self::Cpu { .. } => self.kind().to_owned(),
            Self::Generic { kind, .. } => format!("generic {kind}"),
            _ => self.describe(1, 0),
        }
    }

    /// Of the obstacles in one group, the one with the highest value comes closest to taking the task.
    pub const fn closeness(&self) -> i64 {
        match self {
            Self::Down { since_ms } => *since_ms as i64,
            Self::Memory { free, .. } | Self::Cpu { free, .. } | Self::Generic { free, .. } => *free,
            _ => 0,
        }
    }

    /// Says that `count` nodes have this obstacle, of which this is the closest: `3 lack node.labels.disk==ssd`.
    pub fn describe(&self, count: usize, now_ms: u64) -> String {
        format!("{count} {}", self.predicate(count, now_ms))
    }

    /// [`Self::describe`] without the number.
    pub fn predicate(&self, count: usize, now_ms: u64) -> String {
        let (is, has, lacks, at_most, or_more) =
            if count == 1 { ("is", "has", "lacks", "", "") } else { ("are", "have", "lack", "at most ", " or more") };
        let cpus = |nano_cpus: &i64| *nano_cpus as f64 / 1e9;
        match self {
            Self::Constraint(constraint) => format!("{lacks} {constraint}"),
            Self::Platform(spec) => format!("{has} another platform than the image's {}", platforms::describe(spec)),
            Self::OtherPlatform(name) => format!("cannot run the image of {name}, which shares a volume"),
            Self::Volume(claim) => format!("{lacks} volume {}, which is pinned to {}", claim.name, claim.hostname),
            Self::UnpinnedVolume(volume) => format!("{lacks} volume {}, which is on {}", volume.name, volume.hostname),
            Self::VolumeInUse(name) => format!("still {has} an earlier task with volume {name}"),
            Self::VolumeHeld(name) => format!("{is} busy with a move, an import, a restore or a backup of {name}"),
            Self::OutdatedCopy(name) => format!("{has} a copy of {name} that was replaced"),
            Self::OtherService(name) => format!("{is} ruled out by the constraints of {name}, which shares a volume"),
            Self::Device(path) => format!("{lacks} the device {path}"),
            Self::NoInit => format!("{lacks} the package catatonit or tini, which init needs"),
            Self::Engine(label) => {
                format!("{has} Docker or Podman, and {label} needs built-in containers (`--containers builtin`)")
            }
            Self::NoTunnel(reason) => format!("cannot encrypt traffic ({reason})"),
            // A time that lies ahead is of another clock, and gives no age.
            Self::Down { since_ms } => match now_ms.checked_sub(*since_ms) {
                Some(age_ms) => format!("{is} down for {}{or_more}", short_duration(age_ms)),
                None => format!("{is} down"),
            },
            Self::NotReady => format!("{is} not ready"),
            Self::Paused => format!("{is} paused"),
            Self::Drained => format!("{is} drained"),
            Self::NoExecutor(DOCKER_EXECUTOR) => format!(
                "{lacks} a runtime for containers (there, `skep install --install-packages` adds crun, and `skep doctor` \
                 says more)"
            ),
            Self::NoLocalRuntime => {
                format!("{lacks} a runtime for containers (`sudo skep local up` starts a local cluster that runs them)")
            }
            Self::NoExecutor(name) => format!("{lacks} the {name} executor"),
            Self::ExecutorUnavailable(reason) => format!("cannot start tasks ({reason})"),
            Self::Outdated(label) => format!("{has} a skep too old for {label}"),
            Self::Drill(task) => {
                format!("{is} in a drill, which cannot cut off {} (`{OPEN_DRILL}` starts it)", task.noun())
            }
            Self::Memory { free, needed } => {
                format!("{has} {at_most}{} MiB of the {} needed", free >> 20, (needed + MIB - 1) >> 20)
            }
            Self::Cpu { free, needed } => format!("{has} {at_most}{} CPUs of the {} needed", cpus(free), cpus(needed)),
            Self::Generic { kind, free, needed } => format!("{has} {at_most}{free} {kind} of the {needed} needed"),
            Self::HostPort(port) => format!("{has} port {} in use", port_name(port)),
            Self::MaxReplicas(most) => format!("{has} the {most} replicas that --replicas-max-per-node allows"),
        }
    }
}

/// A node is down only long after it has stopped renewing permits, and a successor must not go there meanwhile.
fn unresponsive_nodes(state: &State, task: &Task) -> Vec<NodeId> {
    if !task.is_exclusive() {
        return Vec::new();
    }
    let is_revoked = |other: &&Task| holds_resources(other) && exclusive::is_revoked(state, other);
    super::slot_tasks(state, task).filter(is_revoked).filter_map(|other| other.node_id).collect()
}

const MIB: i64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::api::OLDEST_LEVEL;
    use skep_base::types::{Lineage, Role};

    #[test]
    fn a_node_below_the_level_of_a_label_does_not_get_the_task() {
        let state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
        let task = Task::default();
        let needs = Needs { levels: vec![(OLDEST_LEVEL + 1, "skep.later")], ..Needs::of(&state, &task) };
        let is_outdated = |level| {
            let mut node = Node::new(NodeId(1), Role::Worker);
            node.spec.membership = MembershipState::Accepted;
            node.status.state = NodeState::Ready;
            node.description.update_facts(|facts| {
                facts.feature_level = Some(level);
                facts.executors = [(task.spec.executor().to_owned(), Ok(()))].into();
            });
            matches!(needs.obstacle(&node, &NodeLoad::default()), Some(Obstacle::Outdated("skep.later")))
        };
        assert!(is_outdated(OLDEST_LEVEL));
        assert!(!is_outdated(OLDEST_LEVEL + 1));
    }
}
