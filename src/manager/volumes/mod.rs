//! Keeps tasks on the node that has their data. A claim is the record that binds one local named volume to one node.
//!
//! A service with the label `skep.volumes=pin` gets a claim for each of its volumes. If its slots already have a node,
//! the write that adds the label makes the claims (`writes`). Otherwise the scheduler makes them with the first
//! assignment. From then on a claim binds every task that mounts the volume, whatever its labels are, until an operator
//! releases it.
//!
//! A new service gets that label by default (`defaults`), but the default leaves some names as Swarm has them
//! (`per_node`). The task of a service without the label gets no claim, and waits for its data all the same (`unpinned`).
//!
//! The `VOLUME`s of an image and anonymous mounts get their names from the node, and then claims too (`given`, `learner`).
//!
//! Before the scheduler makes a volume's first claim, it asks the nodes which of them has the volume. `surveys` carries
//! the questions, and `search` judges the answers.
//!
//! A move or an import locks its claim with a lease (`holds`). It also locks all claims that must stay on the same node
//! (`tied`). It then binds these claims to their new node in one change.
//!
//! A host path that a stack mounts can have a claim too, which only a client makes. `presence` keeps tasks from
//! starting while such a path is missing. `stacks` remembers the mounts of each stack.
//!
//! The volumes of global services have no claims. Volumes on a file server, such as NFS, have no claims either.
//!
//! Invariants: each assignment rewrites the claims that it relies on, so that it conflicts with a concurrent release. A
//! slot has one task on a claimed volume at a time, unless its service starts first and the mount allows that
//! (`overlap`).

pub mod affinity;
pub mod disks;
mod emptied;
pub mod given;
pub mod holds;
pub mod hostnames;
pub mod image_change;
mod keeper;
mod learner;
pub mod mounts;
pub mod of_images;
pub mod overlap;
pub mod per_node;
mod places;
pub mod presence;
pub mod replicas;
pub mod search;
pub mod stacks;
mod surveys;
pub mod tied;
pub mod unpinned;
pub mod writes;
pub mod written;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

pub use keeper::ClaimKeeper;
pub use learner::Learner;
pub use mounts::suspected_servers;
pub use places::{history, place_for};
pub use surveys::{Inquiries, Question, Surveys};

use self::unpinned::UnpinnedVolume;
use crate::records::{self, Rules as _};
use skep_base::sys::order::Order as _;
use skep_base::template::{Context, NodeFields};
use skep_base::types::object::{ContainerSpec, Mount, MountKind, Service, ServiceMode, Task, TaskSpec, TaskState};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::volumes::paths::EXPECTED_LABEL;
use skep_base::types::workload::volumes::{self, Claim, STACK_LABEL, VolumeSummary};
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::State;

/// The label of a task that names the node on which its slot last ran with a local volume.
pub const DATA_NODE_LABEL: &str = "skep.data-node";

/// Returns the node in the task's `DATA_NODE_LABEL`.
pub fn data_node(task: &Task) -> Option<NodeId> {
    task.annotations.labels.get(DATA_NODE_LABEL)?.parse().ok()
}

/// Returns whether a task with this spec has neither a volume nor a writable bind mount.
pub fn keeps_no_data(spec: &TaskSpec) -> bool {
    let is_stateless = |mount: &Mount| match mount.kind {
        MountKind::Tmpfs(_) => true,
        MountKind::Bind(_) => mount.read_only,
        MountKind::Volume(_) | MountKind::Npipe | MountKind::Cluster => false,
    };
    spec.container().is_some_and(|container| container.mounts.iter().all(is_stateless))
}

/// Returns the swarm's settings for the volumes of new services.
pub fn swarm_defaults(state: &State) -> ServiceDefaults {
    records::get(state, ServiceDefaults::KEY).unwrap_or_default()
}

/// Returns the claim with this name.
pub fn find(state: &State, name: &str) -> Option<Claim> {
    records::get(state, name)
}

/// Returns the claim names of a task's volumes and paths, whether or not those claims exist.
pub fn names(task: &Task) -> Vec<String> {
    if task.spec.container().is_none_or(|container| container.mounts.is_empty()) {
        return Vec::new();
    }
    let mut names = volume_names(task);
    names.extend(paths(task).map(|(name, _)| name).collect::<BTreeSet<_>>());
    names
}

/// Returns the names of a task's volumes that can have a claim, with their templates expanded.
pub fn volume_names(task: &Task) -> Vec<String> {
    if task.is_global() { Vec::new() } else { expanded_names(task, &NodeFields::default()) }
}

/// Returns the bind mounts of a task that can have a claim, each with the name of that claim. Only the tasks of a stack
/// have such mounts.
fn paths(task: &Task) -> impl Iterator<Item = (String, &Mount)> {
    let labels = &task.service_annotations.labels;
    let container = if task.is_global() { None } else { task.spec.container() };
    let mounts = container.into_iter().flat_map(|container| &container.mounts);
    let bind_mounts = mounts.filter(|mount| matches!(mount.kind, MountKind::Bind(_)));
    let unshared = bind_mounts.filter(|mount| !volumes::is_shared(labels, mount));
    unshared.filter_map(|mount| {
        let stack = labels.get(STACK_LABEL)?;
        Some((volumes::path_name(stack, &mount.source), mount))
    })
}

/// Returns whether a task counts as a writer of the claim `name`. For a volume, any mount counts, even a read-only one.
/// For a path, the task must have a writable mount of the path, or of a path above or below it.
fn writes_to(task: &Task, name: &str) -> bool {
    let Some(path) = volumes::path_of(name).map(Path::new) else {
        return volume_names(task).iter().any(|it| it == name);
    };
    let overlaps = |mount: &Mount| path.starts_with(&mount.source) || Path::new(&mount.source).starts_with(path);
    paths(task).any(|(_, mount)| !mount.read_only && overlaps(mount))
}

/// Returns the existing claims of a task's volumes and paths.
pub fn claims(state: &State, task: &Task) -> Vec<Claim> {
    let names = if records::may_exist(state) { names(task) } else { Vec::new() };
    names.iter().filter_map(|name| find(state, name)).collect()
}

/// Returns whether claims restrict where the service runs. They do if the service is pinned and has a volume. They also
/// do if its first slot writes to a claimed volume or path.
pub fn is_bound(state: &State, service: &Service) -> bool {
    if !has_sources(service) {
        return false;
    }
    let task = sample(service, *slots(service).start());
    if volume_names(&task).iter().any(|name| per_node::is_pinned_by(state, service, name)) {
        return true;
    }
    claims(state, &task).iter().any(|claim| writes_to(&task, &claim.name))
}

/// Returns the task as it is sent to its node: with its host name, and with labels that list the volumes and paths
/// which must already exist there.
pub fn labelled(state: &State, mut task: Task) -> Task {
    hostnames::apply(&mut task);

    // List the volumes of a global task too. No claim binds such a task, but it must not recreate a vanished volume.
    let mut existing = Vec::new();
    let mut watched = BTreeMap::new();
    for name in expanded_names(&task, &NodeFields::default()) {
        if let Some(claim) = find(state, &name)
            && Some(claim.node) == task.node_id
        {
            existing.extend(claim.exists.then_some(claim.name));
            let is_database = emptied::has_database(state, &task, &name);
            watched.insert(name, is_database);
        }
    }
    if !watched.is_empty() {
        task.annotations.labels.insert(volumes::WATCHED_LABEL.to_owned(), serde_json::json!(watched).to_string());
    }
    if !existing.is_empty() {
        task.annotations.labels.insert(volumes::EXISTING_LABEL.to_owned(), existing.join(","));
    }

    let expected = presence::expected_on_node(state, &task);
    if !expected.is_empty() {
        task.annotations.labels.insert(EXPECTED_LABEL.to_owned(), serde_json::json!(expected).to_string());
    }
    given::labelled(state, task)
}

/// The claims, volumes and services that decide on which node a task with local volumes can run.
#[derive(Debug, Default)]
pub struct Ties<'a> {
    /// The claims of the task, and the claims of the services in `others`.
    pub claims: Vec<Claim>,
    /// The task's volumes that get a claim when the task is assigned.
    pub unclaimed: Vec<String>,
    /// The other services that must run on the task's node. Each shares an unclaimed volume with the task, or with
    /// another service in this list.
    pub others: Vec<&'a Service>,
    /// The unclaimed volumes of the task and of the services in `others`. The task must run on the node that has data
    /// in any of these volumes.
    pub sought: BTreeSet<String>,
    /// A volume that no service pins, and that the task must not leave behind. A task that has its node has none.
    pub unpinned: Option<UnpinnedVolume>,
}

impl<'a> Ties<'a> {
    /// Finds the task's claims, its unclaimed volumes, and the services that share those unclaimed volumes.
    pub fn of(state: &'a State, task: &Task) -> Self {
        let mut ties = Self::default();
        for name in names(task) {
            if let Some(claim) = find(state, &name) {
                ties.claims.push(claim);
            } else if volumes::path_of(&name).is_none() {
                ties.unclaimed.push(name);
            }
        }
        if !ties.unclaimed.is_empty() {
            if task.node_id.is_none() {
                ties.unpinned = unpinned::of_task(state, task);
            }
            ties.add_others(state, task);
        }
        ties
    }

    /// Returns whether only the swarm's default asks for the first claims, and no author of a service.
    pub fn are_by_default(&self, state: &State, task: &Task) -> bool {
        let own_service = task.owner_id().and_then(|id| state.service(id));
        let mut services = own_service.iter().chain(&self.others);
        !services.any(|service| volumes::is_pinned_by_author(&service.spec.annotations.labels))
    }

    /// Adds the services that share an unclaimed volume with the task, and drops the volumes that no service pins.
    ///
    /// The task is compared with the slot of the same number in each other service. Only these two slots would share a
    /// volume with a name like `data-{{.Task.Slot}}`.
    fn add_others(&mut self, state: &'a State, task: &Task) {
        let is_pinned = |service: &Service| volumes::is_pinned(&service.spec.annotations.labels);
        if !state.services().any(is_pinned) {
            self.unclaimed.clear();
            return;
        }

        // Collect the other services that have volumes, each with the claim names that it mounts.
        let mut candidates: Vec<(&Service, Vec<String>)> = Vec::new();
        for service in state.services() {
            if Some(service.id) != task.owner_id() && has_volumes(service) {
                candidates.push((service, names(&sample(service, task.slot))));
            }
        }
        let own_service = task.owner_id().and_then(|id| state.service(id));
        // A volume gets a claim if the task's own service pins it, or another service that mounts it.
        self.unclaimed.retain(|name| {
            let pins = |service: &Service| per_node::is_pinned_by(state, service, name);
            own_service.is_some_and(pins)
                || candidates.iter().any(|(other, mounted)| mounted.contains(name) && pins(other))
        });

        // Add each service that mounts a sought volume. If that service is pinned, its volumes are sought too.
        let mut sought: BTreeSet<String> = self.unclaimed.iter().cloned().collect();
        while let Some(index) = candidates.iter().position(|(_, mounted)| mounted.iter().any(|it| sought.contains(it)))
        {
            let (other, mounted) = candidates.swap_remove(index);
            self.others.push(other);
            for name in mounted {
                if let Some(claim) = find(state, &name) {
                    self.claims.push(claim);
                } else if volumes::path_of(&name).is_none() && per_node::is_pinned_by(state, other, &name) {
                    sought.insert(name);
                }
            }
        }
        self.sought = sought;
    }
}

/// Returns an earlier task that must end before `task` may start, and the name of the claim that both write to.
pub fn other_writer<'a>(state: &'a State, task: &Task, claims: &[Claim]) -> Option<(&'a Task, String)> {
    for claim in claims.iter().filter(|claim| writes_to(task, &claim.name)) {
        for other in live_tasks(state, claim.node) {
            let is_writer = other.id != task.id && writes_to(other, &claim.name);
            if is_writer && (must_follow(state, task, other) || is_leftover(state, other, &claim.name)) {
                return Some((other, claim.name.clone()));
            }
        }
    }
    None
}

/// Returns whether `task` replaces `earlier` in one slot, and must not run beside it.
///
/// A one-off task runs beside its service, as in Compose. A forgotten shell must not keep a service from starting.
fn must_follow(state: &State, task: &Task, earlier: &Task) -> bool {
    let is_same_slot = earlier.slot == task.slot && earlier.service_annotations.name == task.service_annotations.name;
    is_same_slot && !task.is_one_off() && !earlier.is_one_off() && !overlap::may_join(state, task, earlier)
}

/// Returns whether a task is left over from a service that no longer writes to the claim `name`. Either the service was
/// removed, or it has dropped the mount and is stopping the task. An example is the old task of a renamed database.
fn is_leftover(state: &State, task: &Task, name: &str) -> bool {
    let Some(service) = task.owner_id().and_then(|id| state.service(id)) else { return true };
    !task.is_wanted() && !writes_to(&sample(service, task.slot), name)
}

/// Returns the tasks on a claim's node that mount its volume and have not ended.
fn holders<'a>(state: &'a State, claim: &Claim) -> impl Iterator<Item = &'a Task> {
    live_tasks(state, claim.node).filter(|task| names(task).contains(&claim.name))
}

/// Returns the tasks that were assigned to a node and have not ended.
fn live_tasks(state: &State, node: NodeId) -> impl Iterator<Item = &Task> {
    let is_live = |task: &&Task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
    state.tasks(Selector::Node(node.into())).filter(is_live)
}

/// Returns a new claim that binds `name` to `node`, with `exists` set to false. The claim inherits the volume's
/// history, such as its generation.
pub fn new_claim(state: &State, name: &str, node: NodeId) -> Claim {
    let hostname = state.node(node).map(|node| node.description.hostname.clone()).unwrap_or_default();
    let Claim { generation, outdated_on, stack, container_hostnames, .. } = history(state, name).unwrap_or_default();
    Claim {
        name: name.to_owned(),
        node,
        hostname,
        generation,
        outdated_on,
        stack,
        container_hostnames,
        ..Claim::default()
    }
}

/// Returns one page of claims in order of name. `after` is the last name of the previous page, or empty at first.
pub fn list(state: &State, after: &str) -> Vec<VolumeSummary> {
    let mut claims: Vec<Claim> = records::list(state).collect();
    claims.retain(|claim| !claim.is_place() && claim.name.as_str() > after);
    claims.order_by(|one, other| one.name.cmp(&other.name));
    claims.truncate(PAGE_CLAIMS);
    if claims.is_empty() {
        return Vec::new();
    }

    let mut services_by_volume = BTreeMap::<String, BTreeSet<&str>>::new();
    for service in state.services() {
        for name in all_names(service) {
            services_by_volume.entry(name).or_default().insert(&service.spec.annotations.name);
        }
    }

    let mut page = Vec::new();
    for mut claim in claims {
        let node = state.node(claim.node);
        if let Some(node) = node {
            claim.hostname.clone_from(&node.description.hostname);
        }
        let users = services_by_volume.get(&claim.name).into_iter().flatten();
        let services = users.take(MAX_NAMED_USERS).map(|name| (*name).to_owned()).collect();
        page.push(VolumeSummary { services, is_node_removed: node.is_none(), claim });
    }
    page
}

/// Returns the claims on `node` whose data exists and is mounted by a service. It returns at most one page of them.
pub fn live_on(state: &State, node: NodeId) -> Vec<VolumeSummary> {
    let mut live = Vec::new();
    let mut after = String::new();
    while live.len() < PAGE_CLAIMS {
        let page = list(state, &after);
        let Some(last) = page.last() else { break };
        after.clone_from(&last.claim.name);
        live.extend(page.into_iter().filter(|volume| volume.is_live_on(node)));
    }
    live.truncate(PAGE_CLAIMS);
    live
}

/// Returns whether the service has volumes that can have claims.
fn has_volumes(service: &Service) -> bool {
    let has_named_volume = service.spec.task.container().is_some_and(ContainerSpec::has_local_volume);
    !service.spec.mode.is_global() && (has_named_volume || given::has_any(&service.spec))
}

/// Returns whether the service has volumes or bind mounts that can have claims.
fn has_sources(service: &Service) -> bool {
    if service.spec.mode.is_global() {
        return false;
    }
    let Some(container) = service.spec.task.container() else { return false };
    has_volumes(service) || container.mounts.iter().any(|mount| matches!(mount.kind, MountKind::Bind(_)))
}

/// Returns the claim names of the volumes and paths in all slots of a service. A service with no replicas still has the
/// names that do not depend on the slot.
pub fn all_names(service: &Service) -> BTreeSet<String> {
    if !has_sources(service) {
        return BTreeSet::new();
    }
    let of_slot = |slot: u64| -> BTreeSet<String> { names(&sample(service, slot)).into_iter().collect() };
    let first = of_slot(1);
    let second = of_slot(2);
    let mut all: BTreeSet<String> = first.intersection(&second).cloned().collect();
    let depends_on_slot = first != second;
    if depends_on_slot {
        // Stop one slot past the limit of claims. That is enough for a caller to see that the service exceeds it.
        for slot in slots(service).take(Claim::LIMIT.count + 1) {
            all.extend(of_slot(slot));
        }
    }
    all
}

/// Returns the slot numbers of a service. Replicas count from 1, and the tasks of a job from 0.
pub fn slots(service: &Service) -> std::ops::RangeInclusive<u64> {
    match service.spec.mode {
        ServiceMode::Replicated { replicas } => 1..=replicas,
        ServiceMode::ReplicatedJob { total_completions, .. } => 0..=total_completions.saturating_sub(1),
        ServiceMode::Global | ServiceMode::GlobalJob => 0..=0,
    }
}

/// Builds a sample task for one slot of a service, so that a caller can see what the slot mounts. The service must not
/// be global.
pub fn sample(service: &Service, slot: u64) -> Task {
    let spec = given::task_spec(&service.spec, &service.spec.task);
    let service_annotations = service.spec.annotations.clone();
    let job_iteration = service.spec.mode.is_job().then_some(0);
    Task { spec, slot, service_id: Some(service.id), service_annotations, job_iteration, ..Task::default() }
}

/// Returns the task's volumes whose names are the same for every task of its slot, and on every node.
fn stable_names(task: &Task) -> Vec<String> {
    let mut names = made_up_names(task, 1);
    let others = made_up_names(task, 2);
    names.retain(|name| others.contains(name));
    names
}

/// Expands the names of the volumes for a made-up task id and node, all of whose fields come from `number`.
fn made_up_names(task: &Task, number: u128) -> Vec<String> {
    let text = number.to_string();
    let node = NodeFields { id: NodeId(number), hostname: text.clone(), architecture: text.clone(), os: text };
    expanded_names(&Task { id: ObjectId(number), ..task.clone() }, &node)
}

/// Returns the sorted names of a task's local volumes, with their templates expanded. Disposable volumes are left out.
/// A name with an invalid template is left out too, because the node rejects such a task.
fn expanded_names(task: &Task, node: &NodeFields) -> Vec<String> {
    let mut names = BTreeSet::new();
    for mount in task.spec.container().into_iter().flat_map(ContainerSpec::local_volumes) {
        if !volumes::is_disposable(&task.service_annotations.labels, mount)
            && let Some(name) = expanded_name(task, node, mount)
        {
            names.insert(name);
        }
    }
    names.into_iter().map(Cow::into_owned).collect()
}

/// Returns the source of a mount with its template expanded, or `None` if the template fails.
fn expanded_name<'a>(task: &Task, node: &NodeFields, mount: &'a Mount) -> Option<Cow<'a, str>> {
    if !mount.source.contains("{{") {
        return Some(Cow::Borrowed(&mount.source));
    }
    let mut spec = ContainerSpec { mounts: vec![mount.clone()], ..ContainerSpec::default() };
    Context::new(task, node).expand_spec(&mut spec).ok()?;
    Some(Cow::Owned(spec.mounts.remove(0).source))
}

/// The most claims in one page of `list`.
const PAGE_CLAIMS: usize = 500;
/// The most service names that `list` returns for one claim.
const MAX_NAMED_USERS: usize = 10;
