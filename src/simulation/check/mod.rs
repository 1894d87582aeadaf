//! The guarantees of docs/reference/guarantees.md as code. A broken one is a panic that names its number.
//!
//! They are judged from the store and from what really runs on the nodes, without the orchestrator's own code.

use std::collections::{BTreeMap, BTreeSet};

use super::node::SimNode;
use super::world::World;
use skep_base::types::object::*;
use skep_base::types::workload::https::mounted;
use skep_base::types::workload::network::EndpointState;
use skep_base::types::workload::wire::{Assignment, WorkloadAnswer, WorkloadRead};
use skep_base::types::{NodeId, Object, ObjectId, Selector};
use skep_consensus::store::State;
use skep_manager::allocator::networks::NODE_ADDRESS_OPTION;
use skep_manager::control::workload;
use skep_manager::https::mounted::file_id;
use skep_manager::orchestrator::record::Record;

mod endings;
mod exclusive;
mod ingress;
mod outages;
mod specs;
mod timers;
mod volumes;

pub use specs::is_refused;

/// A service, and the number or the node of a slot.
type SlotId = (Option<ObjectId>, String);

#[derive(Default)]
pub struct Checker {
    started: BTreeSet<ObjectId>,
    /// Services that have ever had the order start-first.
    may_overlap: BTreeSet<ObjectId>,
    /// With the successors that the slot had by then. The start of one may be under way.
    completed: BTreeMap<(SlotId, u64), BTreeSet<ObjectId>>,
    pub endings: endings::Endings,
    pub exclusive: exclusive::Exclusive,
    pub outages: outages::Outages,
    traffic: ingress::Traffic,
    pub specs: specs::Specs,
    pub timers: timers::Timers,
    /// Secrets and the nodes that have had a task with them.
    entitled: BTreeSet<(NodeId, ObjectId)>,
    /// Nodes that have come back with less than their tasks hold.
    pub shrunk: BTreeSet<NodeId>,
}

fn slot(task: &Task) -> SlotId {
    (task.service_id, task.slot_name())
}

/// The tasks of a service that a change has created or edited, each with what it was before.
fn changed_tasks<'a>(before: &'a State, state: &'a State) -> impl Iterator<Item = (Option<&'a Task>, &'a Task)> {
    let changed = state.all_tasks().filter(|task| task.service_id.is_some() && task.meta.version > before.revision());
    changed.map(|task| (before.task(task.id), task))
}

/// The tasks in the slot of `task`, itself included.
fn siblings<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a Task> + use<'a> {
    let service = task.service_id.unwrap_or_default();
    let own = slot(task);
    state.tasks(Selector::Service(service)).filter(move |other| slot(other) == own)
}

impl Checker {
    /// After every change of the store.
    pub fn committed(&mut self, now_ms: u64, before: &State, state: &State) {
        self.timers.committed(now_ms, before, state, &self.endings);
        self.endings.committed(before, state);
        let mut published = BTreeSet::new();
        for service in state.services() {
            if [service.spec.update, service.spec.rollback]
                .iter()
                .flatten()
                .any(|it| it.order == UpdateOrder::StartFirst)
            {
                self.may_overlap.insert(service.id);
            }
            for port in
                service.endpoint.iter().flat_map(|it| &it.ports).filter(|it| it.publish_mode == PublishMode::Ingress)
            {
                assert!(
                    published.insert(port.published_port),
                    "promise 3: port {} is published twice",
                    port.published_port
                );
            }
        }
        gives_no_address_twice(state);
        let mut wanted = BTreeMap::new();
        for task in state.all_tasks().filter(|task| task.service_id.is_some()) {
            if let Some(old) = before.task(task.id) {
                assert!(old.status.state <= task.status.state, "{old:?} to {task:?}");
                if old.desired_state > task.desired_state {
                    may_be_taken_back(before, old);
                }
                assert!(old.node_id.is_none() || old.node_id == task.node_id, "{} has changed its node", task.id);
            }
            let count = wanted.entry(slot(task)).or_insert(0);
            *count += usize::from(task.is_wanted());
            let allowed = 1 + usize::from(task.service_id.is_some_and(|id| self.may_overlap.contains(&id)));
            assert!(*count <= allowed, "promise 2: slot {} has {count} wanted tasks", task.full_name());
            if task.status.state == TaskState::Complete
                && let Some(iteration) = task.job_iteration
            {
                let successors = || siblings(state, task).filter(|it| it.is_wanted()).map(|it| it.id).collect();
                self.completed.entry((slot(task), iteration)).or_insert_with(successors);
            }
            let secrets = task.spec.container().into_iter().flat_map(|container| &container.secrets);
            self.entitled.extend(secrets.filter_map(|secret| Some((task.node_id?, secret.secret_id))));
            if let Some(node) = task.node_id {
                for mount in mounted::of(&task.service_annotations.labels) {
                    self.entitled.extend([&mount.chain, &mount.key].map(|target| (node, file_id(task.id, target))));
                }
            }
        }
        for node in state.nodes().filter(|node| !self.shrunk.contains(&node.id)) {
            let on_node = state.tasks(Selector::Node(node.id.into()));
            holds_no_more_than_it_has(
                node,
                on_node.filter(|it| (TaskState::Assigned..=TaskState::Running).contains(&it.status.state)),
            );
        }
    }

    /// After every change of the store, with what runs on the nodes.
    pub fn assigned(before: &State, state: &State, nodes: &[SimNode]) {
        let is_assigned = |task: &Task| task.status.state == TaskState::Assigned;
        let new = changed_tasks(before, state).filter(|(old, task)| is_assigned(task) && !old.is_some_and(is_assigned));
        for (_, task) in new {
            volumes::assigned(state, task, nodes);
        }
    }

    /// An executor was told to start a task.
    pub fn started(&mut self, task: &Task, state: &State, nodes: &[SimNode]) {
        assert!(self.started.insert(task.id), "promise 1: task {} is started a second time", task.full_name());
        self.specs.started(task);
        let successors = task.job_iteration.and_then(|iteration| self.completed.get(&(slot(task), iteration)));
        let is_done = successors.is_some_and(|successors| !successors.contains(&task.id));
        assert!(!is_done, "promise 7: {} runs after its slot has completed", task.full_name());
        self.runs_alone(task, state, nodes);
    }

    /// The store has gone back to an older copy. Of all promises, only 33 spans that.
    pub fn recovered(&mut self) {
        *self = Self { exclusive: std::mem::take(&mut self.exclusive), ..Self::default() };
    }

    /// A node has lost its records. Nothing then tells it that a service's task has started, unless the store shows that.
    pub fn lost_records(&mut self, state: &State) {
        let is_unknown = |task: &Task| task.status.state < TaskState::Starting && task.job_iteration.is_none();
        self.started.retain(|id| !state.task(*id).is_some_and(is_unknown));
    }

    /// An executor was told to run a task again in place.
    pub fn restarted(&mut self, now_ms: u64, task: &Task, state: &State, nodes: &[SimNode]) {
        if !task.service_id.is_some_and(|id| self.may_overlap.contains(&id)) {
            volumes::restarted(state, task, nodes);
        }
        let boots_alone = nodes.iter().any(|node| Some(node.id) == task.node_id && node.boot_memo.is_some());
        self.outages.restarted(now_ms, task, self.endings.was_rebooted(task), boots_alone);
        self.endings.forgotten([&task.id].into_iter());
        self.specs.started(task);
        if !nodes.iter().filter_map(|node| node.processes.get(&task.id)).any(|process| process.was_given_up) {
            self.runs_alone(task, state, nodes);
        }
    }

    fn runs_alone(&self, task: &Task, state: &State, nodes: &[SimNode]) {
        let others =
            nodes.iter().flat_map(SimNode::live).filter(|other| other.task.id != task.id && !other.was_given_up);
        let others = others.filter(|other| {
            other.task.node_id.and_then(|id| state.node(id)).is_some_and(|it| it.status.state != NodeState::Down)
        });
        let allowed = usize::from(task.service_id.is_some_and(|id| self.may_overlap.contains(&id)));
        let is_draining = |it: &Task| !it.is_wanted() && it.service_annotations.labels.contains_key("skep.drain");
        let others = others.filter(|other| allowed == 0 || !state.task(other.task.id).is_some_and(is_draining));
        let overlaps = others.filter(|other| task.service_id.is_some() && slot(&other.task) == slot(task)).count();
        assert!(
            overlaps <= allowed,
            "promise 2: {} starts while {overlaps} other tasks of its slot run",
            task.full_name()
        );
    }

    /// A node has taken a step. `is_led`: it and a leader hear each other.
    pub fn ran(&mut self, now_ms: u64, state: &State, node: &SimNode, is_led: bool) {
        self.outages.ran(now_ms, state, node, is_led);
        self.endings.ran(node);
        self.traffic.ran(now_ms, state, node);
    }

    pub fn sent(&mut self, now_ms: u64, node: NodeId, record: &Assignment) {
        self.outages.received(now_ms, node, record);
        if let Assignment::File(file) = record {
            assert!(
                self.entitled.contains(&(node, file.id)),
                "promise 9: node {node} gets a secret that is not for its tasks"
            );
        }
    }

    /// Nothing has been written for a while.
    pub fn settled(&self, now_ms: u64, state: &State, nodes: &[SimNode]) {
        let connected: Vec<&SimNode> = nodes.iter().filter(|node| node.is_connected()).collect();
        timers::settled(state);
        self.endings.settled(state);
        for node in &connected {
            let running = state
                .tasks(Selector::Node(node.id.into()))
                .filter(|it| it.status.state == TaskState::Running && it.is_wanted());
            let really = node.live().filter(|it| it.status.state == TaskState::Running).map(|it| it.task.id);
            assert!(
                running.map(|task| task.id).eq(really),
                "promise 2: node {} runs other tasks than it should",
                node.id
            );
            assert!(
                node.processes.keys().all(|id| state.task(*id).is_some()),
                "promise 9: node {} keeps a reaped task",
                node.id
            );
            holds_no_more_than_it_has(state.node(node.id).unwrap(), node.live().map(|process| &process.task));
            for backend in node.ingress_ports.iter().flat_map(|port| &port.backends) {
                assert!(
                    ingress::may_get_traffic(state, backend.task),
                    "promise 8: node {} still sends traffic to {}",
                    node.id,
                    backend.task
                );
            }
        }
        for node in &connected {
            knows_its_networks(state, node);
        }
        for network in state.networks().filter(|it| it.pending_delete && it.ipam.is_some()) {
            let mut users = state.tasks(Selector::ReferencedNetwork(network.id));
            assert!(users.any(|task| !task.status.state.is_terminal()), "promise 9: a removed network is kept");
        }
        let limit = state.cluster().unwrap().spec.task_history_retention_limit.max(1);
        let mut ended = BTreeMap::new();
        for task in state.all_tasks() {
            let count = ended.entry(slot(task)).or_insert(0);
            *count += i64::from(task.status.state.is_terminal());
            assert!(*count <= limit, "promise 9: slot {} keeps {count} ended tasks", task.full_name());
            assert!(
                task.desired_state < TaskState::Remove || !task.status.state.is_terminal(),
                "promise 9: {} is kept",
                task.id
            );
            if task.status.state == TaskState::Pending && task.desired_state > TaskState::Ready {
                let why = workload::read(state, now_ms, &WorkloadRead::ExplainTask(task.id.to_string()));
                let is_explained = matches!(&why, Ok(WorkloadAnswer::Explanation(why)) if why.reasons.iter().any(|it| it.text != "is being scheduled"));
                assert!(
                    is_explained && !task.status.error.is_empty(),
                    "promise 4: {} waits without a reason: {why:?}",
                    task.full_name()
                );
            }
        }
    }
}

/// A retired task is wanted again only if it has not ended, is no job's, and no later task of its slot has had a node.
fn may_be_taken_back(before: &State, task: &Task) {
    let is_successor = |other: &Task| Record::of(other).sequence > Record::of(task).sequence && other.was_assigned();
    let is_free = !siblings(before, task).any(is_successor);
    let may_run = !task.status.state.is_terminal() && task.desired_state == TaskState::Shutdown;
    assert!(is_free && may_run && task.job_iteration.is_none(), "promise 2: {} is wanted again", task.full_name());
}

/// The addresses of live tasks: network, address, and the address of the task's node.
fn addresses(state: &State) -> impl Iterator<Item = (&Task, ObjectId, &String, &String)> {
    let live = state.all_tasks().filter(|task| !task.status.state.is_terminal());
    let attachments = live.flat_map(|task| task.networks.iter().map(move |attachment| (task, attachment)));
    attachments.filter_map(|(task, it)| {
        Some((task, it.network_id, it.addresses.first()?, &it.driver_options[NODE_ADDRESS_OPTION]))
    })
}

fn gives_no_address_twice(state: &State) {
    let mut holders = BTreeMap::new();
    let mut of_nodes = BTreeMap::new();
    let mut hold = |network: ObjectId, address: &String, holder: ObjectId| {
        let first = *holders.entry((network, address.clone())).or_insert(holder);
        assert_eq!(first, holder, "promise 3: address {address} is given out twice");
    };
    for service in state.services() {
        for virtual_ip in service.endpoint.iter().flat_map(|endpoint| &endpoint.virtual_ips) {
            hold(virtual_ip.network_id, &virtual_ip.addr, service.id);
        }
    }
    for (task, network, own, of_node) in addresses(state) {
        assert!(state.network(network).is_some(), "promise 3: the network of {} was freed", task.id);
        hold(network, own, task.id);
        hold(network, of_node, task.node_id.unwrap().into());
        assert_eq!(*of_nodes.entry((network, task.node_id)).or_insert(of_node), of_node, "a node has two addresses");
    }
}

/// A node knows exactly the networks of its containers, and in each exactly the containers that have not ended.
fn knows_its_networks(state: &State, node: &SimNode) {
    let own: BTreeSet<ObjectId> =
        addresses(state).filter(|(task, ..)| task.node_id == Some(node.id)).map(|(_, network, ..)| network).collect();
    let stored = addresses(state).filter(|(_, network, ..)| own.contains(network));
    let stored: BTreeSet<_> = stored.map(|(task, network, ..)| (network, task.id)).collect();
    let known = node.overlays.iter().flat_map(|overlay| overlay.endpoints.iter().map(|it| (overlay.id, it.task)));
    assert_eq!(known.collect::<BTreeSet<_>>(), stored, "node {} has outdated overlays", node.id);
    for endpoint in node.overlays.iter().flat_map(|it| &it.endpoints).filter(|it| it.state == EndpointState::Ready) {
        let serves = ingress::may_get_traffic(state, endpoint.task);
        assert!(serves, "promise 8: node {} still sends traffic to {}", node.id, endpoint.task);
    }
}

fn holds_no_more_than_it_has<'a>(node: &Node, tasks: impl Iterator<Item = &'a Task>) {
    let mut reserved = 0;
    let mut nano_cpus = 0;
    let mut ports = BTreeMap::new();
    let mut free = units(&node.description.generic_resources);
    for task in tasks {
        for wanted in task.spec.resources.iter().flat_map(|resources| &resources.reservations) {
            reserved += wanted.memory_bytes;
            nano_cpus += wanted.nano_cpus;
            let held = units(&task.assigned_generic_resources);
            // A request by name has no effect.
            let mut counted = wanted.generic.clone();
            counted.retain(|it| matches!(it, GenericResource::Discrete { .. }));
            let is_met = held.iter().map(|(kind, _)| kind).eq(units(&counted).iter().map(|(kind, _)| kind));
            assert!(is_met, "promise 3: {} holds other generic resources than it has reserved", task.full_name());
            for unit in held {
                let index = free.iter().position(|other| *other == unit);
                free.remove(index.unwrap_or_else(|| panic!("promise 3: {unit:?} is not free on {}", node.id)));
            }
        }
        for port in task.endpoint.iter().flat_map(|it| &it.spec.ports).filter(|it| it.publish_mode == PublishMode::Host)
        {
            let addresses = skep_base::types::labels::PORT_ADDRESSES.of(&task.service_annotations.labels);
            let own: BTreeSet<_> = addresses.iter().filter(|it| it.is_for(port)).map(|it| it.ip).collect();
            let others: &mut Vec<BTreeSet<_>> = ports.entry(port.published_port).or_default();
            assert!(
                others.iter().all(|other| !own.is_empty() && !other.is_empty() && own.is_disjoint(other)),
                "promise 3: host port {} is used twice on {}",
                port.published_port,
                node.id
            );
            others.push(own);
        }
    }
    assert!(reserved <= node.description.memory_bytes, "promise 3: {reserved} bytes are reserved on {}", node.id);
    assert!(nano_cpus <= node.description.nano_cpus, "promise 3: {nano_cpus} nano-CPUs are reserved on {}", node.id);
}

/// Generic resources one by one, sorted: their kind, and their name if they have one.
fn units(resources: &[GenericResource]) -> Vec<(&str, Option<&str>)> {
    let mut units = Vec::new();
    for resource in resources {
        match resource {
            GenericResource::Discrete { kind, value } => units.extend((0..*value).map(|_| (kind.as_str(), None))),
            GenericResource::Named { kind, value } => units.push((kind.as_str(), Some(value.as_str()))),
        }
    }
    units.sort_unstable();
    units
}

/// Promises 1 and 5: `trouble` stops and starts no process.
pub fn replaces_nothing(world: &mut World, promise: u8, trouble: impl FnOnce(&mut World)) {
    let live = |world: &World| world.nodes.iter().flat_map(SimNode::live).map(|it| it.task.id).collect::<BTreeSet<_>>();
    let before = live(world);
    trouble(world);
    world.settle();
    assert!(before == live(world), "promise {promise}: a task was stopped or started");
}

/// Promise 6, once the deadlines of all updates have passed.
pub fn updates_have_ended(state: &State) {
    for (service, status) in state.services().filter_map(|service| Some((service, service.update_status.as_ref()?))) {
        let has_ended = !matches!(status.state, UpdateState::Updating | UpdateState::RollbackStarted);
        assert!(
            has_ended && !status.message.is_empty(),
            "promise 6: the update of {} is {status:?}",
            service.spec.annotations.name
        );
    }
}

/// Each checker, with a world in which its rule is broken from outside.
mod tests {
    use super::super::spec::{GIB, Program, Spec};
    use super::*;
    use skep_base::types::Operation;
    use skep_base::types::workload::wire::AssignedFile;

    pub fn running(spec: &Spec) -> (World, Task) {
        let mut world = World::new(1, 1);
        world.equip(1);
        world.create(spec);
        world.settle();
        let task = world.tasks("a").remove(0);
        (world, task)
    }

    fn forge(world: &mut World, task: Task) {
        world.commit(vec![Operation::Create(Object::from(Task { id: ObjectId(world.now_ms.into()), ..task }))]);
    }

    #[test]
    #[should_panic(expected = "promise 1: a task was stopped")]
    fn a_restart_of_the_daemon_that_loses_its_tasks() {
        replaces_nothing(&mut running(&Spec::replicated("a", 1)).0, 1, |world| world.wipe(1));
    }

    #[test]
    #[should_panic(expected = "promise 2: slot")]
    fn a_second_wanted_task_in_a_slot() {
        let (mut world, task) = running(&Spec::replicated("a", 1));
        forge(&mut world, task);
    }

    #[test]
    #[should_panic(expected = "promise 2: a.1")]
    fn a_successor_that_starts_while_the_old_task_runs() {
        let (mut world, task) = running(&Spec::replicated("a", 1));
        world.checker.started(&Task { id: ObjectId(1), ..task }, &world.state(), &world.nodes);
    }

    #[test]
    #[should_panic(expected = "promise 3: 6442450944 bytes")]
    fn an_assignment_beyond_the_memory_of_a_node() {
        let (mut world, task) = running(&Spec::replicated("a", 1).memory(3 * GIB));
        forge(&mut world, Task { slot: 2, ..task });
    }

    #[test]
    #[should_panic(expected = "promise 3: 6000000000 nano-CPUs")]
    fn an_assignment_beyond_the_cpus_of_a_node() {
        let (mut world, task) = running(&Spec::replicated("a", 1).cpus(3));
        forge(&mut world, Task { slot: 2, ..task });
    }

    #[test]
    #[should_panic(expected = "promise 3: (\"licence\", None) is not free")]
    fn an_assignment_beyond_the_countable_resources_of_a_node() {
        let (mut world, task) = running(&Spec::replicated("a", 1).generic("licence", 2));
        forge(&mut world, Task { slot: 2, ..task });
    }

    #[test]
    #[should_panic(expected = "promise 3: (\"gpu\", Some(\"x\")) is not free")]
    fn a_named_resource_for_two_tasks() {
        let (mut world, task) = running(&Spec::replicated("a", 1).generic("gpu", 1));
        forge(&mut world, Task { slot: 2, ..task });
    }

    #[test]
    #[should_panic(expected = "other generic resources than it has reserved")]
    fn an_assignment_without_the_resources_that_were_reserved() {
        let (mut world, task) = running(&Spec::replicated("a", 1).generic("gpu", 1));
        forge(&mut world, Task { slot: 2, assigned_generic_resources: Vec::new(), ..task });
    }

    #[test]
    #[should_panic(expected = "promise 15: b.1")]
    fn a_task_that_is_assigned_away_from_its_claimed_volume() {
        let mut world = World::new(1, 2);
        world.create(&Spec::replicated("b", 1).in_container().volume("data").label("skep.volumes", "pin"));
        world.settle();
        let task = world.tasks("b").remove(0);
        let status = TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() };
        let other = world.nodes.iter().map(|node| node.id).find(|id| Some(*id) != task.node_id);
        forge(&mut world, Task { node_id: other, status, desired_state: TaskState::Shutdown, ..task });
    }

    #[test]
    #[should_panic(expected = "promise 4")]
    fn a_task_that_the_scheduler_has_overlooked() {
        let (mut world, task) = running(&Spec::replicated("a", 1));
        let status =
            TaskStatus { state: TaskState::Pending, error: "no suitable node".to_owned(), ..TaskStatus::default() };
        forge(&mut world, Task { slot: 2, node_id: None, status, ..task });
        world.checker.settled(world.now_ms, &world.state(), &world.nodes);
    }

    #[test]
    #[should_panic(expected = "promise 5")]
    fn an_update_that_replaces_a_task() {
        let spec = Spec::replicated("a", 1);
        replaces_nothing(&mut running(&spec).0, 5, |world| world.update(&spec.clone().env("A=1")));
    }

    #[test]
    #[should_panic(expected = "promise 6")]
    fn an_update_without_a_deadline_whose_task_hangs() {
        let spec = Spec::replicated("a", 1).label("skep.update.deadline", "never");
        let (mut world, _) = running(&spec);
        world.update(&spec.runs(Program::Hang));
        world.run(700_000);
        updates_have_ended(&world.state());
    }

    #[test]
    #[should_panic(expected = "runs after its slot has completed")]
    fn a_thawed_node_that_starts_a_job_which_has_completed_elsewhere() {
        let (mut world, task) = running(&Spec::job("a", 1, 1));
        world.checker.started(&Task { id: ObjectId(1), ..task }, &world.state(), &world.nodes);
    }

    #[test]
    #[should_panic(expected = "promise 7")]
    fn a_completed_slot_whose_task_is_deleted() {
        let (mut world, task) = running(&Spec::job("a", 1, 1));
        world.commit(vec![Operation::Remove { kind: skep_base::types::Kind::Task, id: task.id, version: None }]);
        world.settle();
    }

    #[test]
    #[should_panic(expected = "promise 9: the swarm does not settle")]
    fn a_swarm_that_keeps_writing() {
        // The default delay would grow, until the pauses are long enough to count as rest.
        let always = skep_base::types::object::RestartCondition::Any;
        running(&Spec::replicated("a", 1).runs(Program::Missing).restart(always, 4000, 0));
    }

    #[test]
    #[should_panic(expected = "promise 9: node")]
    fn a_secret_for_another_node() {
        let file = AssignedFile { id: ObjectId(1), data: Sensitive::default(), is_template: false };
        Checker::default().sent(0, NodeId(1), &Assignment::File(file));
    }
}
