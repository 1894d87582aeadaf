//! Makes claims of the volumes that no spec names: the `VOLUME`s of images, and anonymous mounts.
//!
//! A manager asks the node to name these volumes whenever it sends a task ([`labelled`]). The task's status reports
//! their targets, and the leader records them in one change ([`record`]): as a note among the service's indices, as
//! mounts of the task, and as claims. Each later task gets the mounts from that note ([`task_spec`]).
//!
//! Invariants: the note is no part of the spec that a client writes or compares, and `TaskTemplate` ignores the mounts.
//! So learning of a volume replaces no task, and changes no deploy. The note only grows, so a new image keeps the data.
//!
//! Not here: when the leader looks at a task (`learner`), and the rule for the names (`base`'s `volumes::given`).

use std::collections::BTreeSet;
use std::path::Path;

use super::stacks::written_mounts;
use super::written::mounts as mounts_of;
use super::{find, mounts, new_claim};
use crate::records;
use skep_base::types::limits::MAX_LABEL_BYTES;
use skep_base::types::object::{MountKind, Runtime, Service, ServiceMode, ServiceSpec, Task, TaskSpec, TaskState};
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::volumes::paths::DataMount;
use skep_base::types::workload::volumes::{Claim, STACK_LABEL, given, system};
use skep_base::types::{ObjectId, Operation, Selector};
use skep_consensus::store::State;

/// The feature level from which managers ask for names, and nodes give them.
pub const LEVEL: u32 = 10;

/// Returns the targets at which the tasks of a stored service have named volumes that its spec does not name.
pub fn targets(spec: &ServiceSpec) -> BTreeSet<String> {
    let note = spec.annotations.indices.get(NOTE);
    note.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default()
}

/// Returns whether [`targets`] has any.
pub fn has_any(spec: &ServiceSpec) -> bool {
    spec.annotations.indices.contains_key(NOTE)
}

/// Returns `spec`, which is that of `service` or of one of its tasks, with the mounts that the service's note adds.
pub fn task_spec(service: &ServiceSpec, spec: &TaskSpec) -> TaskSpec {
    let mut spec = spec.clone();
    if has_any(service)
        && let Runtime::Container(container) = &mut spec.runtime
        && !container.is_host()
    {
        given::unmount(container);
        given::mount(container, &service.annotations, &targets(service));
    }
    spec
}

/// Returns the spec without its note, as a client has written it.
pub fn without_note(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.annotations.indices.remove(NOTE);
    spec
}

/// Returns the noted volumes of the stored spec `old` in whose place `new` mounts something else.
pub fn replaced_mounts(old: &ServiceSpec, new: &ServiceSpec) -> Vec<DataMount> {
    let noted = targets(old);
    let declared = written_mounts(old);
    let is_replaced = |target: &Path| {
        mounts_of(new).iter().any(|mount| Path::new(&mount.target) == target && !given::is_anonymous(mount))
    };
    let mut mounts = written_mounts(&ServiceSpec { task: task_spec(old, &old.task), ..old.clone() });
    mounts.retain(|mount| !declared.contains(mount) && is_replaced(&mount.target));
    mounts.retain(|mount| noted.iter().any(|target| Path::new(target) == mount.target));
    mounts
}

/// Gives a service that is about to be written the note of its stored version. A new service gets the volumes that a
/// removed service of the same name and stack has left, as it would get named ones.
pub fn keep_note(state: &State, service: &mut Service) {
    let targets = match state.service(service.id) {
        Some(stored) => targets(&stored.spec),
        None if wants_names(state, &service.spec) => left_behind(state, &service.spec),
        None => BTreeSet::new(),
    };
    set_note(&mut service.spec, &targets);
}

/// Returns whether the unnamed volumes of a service get names.
pub fn wants_names(state: &State, spec: &ServiceSpec) -> bool {
    let is_container = spec.task.container().is_some_and(|container| !container.is_host());
    is_container
        && matches!(spec.mode, ServiceMode::Replicated { .. })
        && state.feature_level() >= LEVEL
        && !is_cache(spec)
        && (!records::may_exist(state) || super::swarm_defaults(state).pin_volumes)
}

/// Returns the task as it is sent to its node: with the request to name its volumes, if its service wants that.
pub fn labelled(state: &State, mut task: Task) -> Task {
    if service_of(state, &task).is_some_and(|service| wants_names(state, &service.spec)) {
        task.annotations.labels.insert(given::NAMING_LABEL.to_owned(), true.to_string());
    }
    task
}

/// Returns the service of a task, unless the task is a one-off task, whose unnamed volumes are its own.
pub(super) fn service_of<'a>(state: &'a State, task: &Task) -> Option<&'a Service> {
    // A one-off task has no `service_id`.
    state.service(task.service_id?)
}

/// Returns the writes which record that `task` has named volumes at `reported`, or none if the store says so already.
/// `noted` has the services whose note the same change already writes.
pub(super) fn record(
    state: &State,
    task: &Task,
    reported: &BTreeSet<String>,
    noted: &mut BTreeSet<ObjectId>,
) -> Vec<Operation> {
    let Some(stored) = service_of(state, task) else { return Vec::new() };
    let mut operations = Vec::new();

    let mut service = stored.clone();
    let mut all = targets(&stored.spec);
    for target in reported.iter().filter(|target| given::holds_data(&stored.spec.annotations, target)) {
        if all.len() < given::MAX_VOLUMES {
            all.insert(target.clone());
        }
    }
    set_note(&mut service.spec, &all);
    if service.spec.annotations.indices != stored.spec.annotations.indices && noted.insert(service.id) {
        operations.push(Operation::Update(service.clone().into()));
    }

    // The task has only the volumes that it has reported.
    let mut own = task.clone();
    if let Runtime::Container(container) = &mut own.spec.runtime {
        given::mount(container, &stored.spec.annotations, all.intersection(reported));
    }
    operations.extend(claims_of(state, &own).iter().flat_map(|claim| records::put_admitted(state, claim)));
    if own.spec != task.spec {
        operations.push(Operation::Update(own.into()));
    }

    // A successor that has no node yet must follow the claims.
    for successor in state.tasks(Selector::Slot(stored.id, task.slot)) {
        if successor.status.state == TaskState::Pending && !successor.is_one_off() {
            let spec = task_spec(&service.spec, &successor.spec);
            if spec != successor.spec {
                operations.push(Operation::Update(Task { spec, ..successor.clone() }.into()));
            }
        }
    }
    operations
}

/// Returns the new or changed claims of the volumes to which the task's node has given names.
fn claims_of(state: &State, task: &Task) -> Vec<Claim> {
    let Some(node) = task.node_id else { return Vec::new() };
    let mut claims = Vec::new();
    for (name, mount) in mounts::of(task).filter(|(_, mount)| given::is_given(mount)) {
        let stored = find(state, &name);
        let mut claim = match &stored {
            Some(claim) if claim.node == node && claim.hold.is_none() => claim.clone(),
            None if records::check_room::<Claim>(state, claims.len() + 1).is_ok() => new_claim(state, &name, node),
            _ => continue,
        };
        claim.exists |= task.status.state == TaskState::Running;
        claim.stack = claim.stack.or_else(|| mounts::claimant(task, &name));
        claim.target = Some(mount.target.trim_end_matches('/').to_owned());
        if stored.as_ref() != Some(&claim) {
            claims.push(claim);
        }
    }
    claims
}

/// Returns the targets of the claims that were made for a service with this name, in the same stack.
fn left_behind(state: &State, spec: &ServiceSpec) -> BTreeSet<String> {
    let name = &spec.annotations.name;
    let prefix = format!("{name}.");
    // A swarm has thousands of claims, and few of them need to be decoded.
    let may_match = |record: &StoredRecord<'_>| str::from_utf8(record.json()).is_ok_and(|json| json.contains(&prefix));
    let mut targets = BTreeSet::new();
    for claim in records::of_kind(state, Claim::KIND).filter(may_match).filter_map(StoredRecord::decode::<Claim>) {
        let is_own =
            claim.name.starts_with(&prefix) && claim.stack.as_ref() == spec.annotations.labels.get(STACK_LABEL);
        if is_own && targets.len() < given::MAX_VOLUMES {
            targets.extend(claim.target);
        }
    }
    targets
}

/// Stores the note, unless it is empty or the service's labels leave no room for it.
fn set_note(spec: &mut ServiceSpec, targets: &BTreeSet<String>) {
    if targets.is_empty() {
        return;
    }
    let json = serde_json::json!(targets).to_string();
    let annotations = &mut spec.annotations;
    let others = annotations.labels.iter().chain(&annotations.indices).filter(|(key, _)| *key != NOTE);
    let used_bytes: usize = others.map(|(key, value)| key.len() + value.len()).sum();
    if used_bytes + NOTE.len() + json.len() <= MAX_LABEL_BYTES {
        annotations.indices.insert(NOTE.to_owned(), json);
    }
}

/// Returns whether a service runs a known cache, and nothing in its spec asks to keep data. Such a service is more use
/// on another node than waiting for a lost one.
fn is_cache(spec: &ServiceSpec) -> bool {
    let Some(container) = spec.task.container() else { return false };
    let repository = container.image.split('@').next().and_then(|name| name.rsplit('/').next());
    let name = repository.and_then(|name| name.split(':').next()).unwrap_or_default();
    if !CACHES.contains(&name) {
        return false;
    }
    let has_data = container.mounts.iter().any(|mount| {
        let is_path = system::host_path(mount).is_some() && system::is_data(mount);
        !mount.read_only && (is_path || matches!(mount.kind, MountKind::Volume(_)))
    });
    let words: Vec<&str> = container.command.iter().chain(&container.args).flat_map(|it| it.split(' ')).collect();
    let asks_to_persist = words.iter().any(|word| word.ends_with(".conf"))
        || words.windows(2).any(|pair| match pair {
            ["--appendonly", value] => value.contains("yes"),
            ["--save", value] => value.contains(|c: char| c.is_ascii_digit()),
            _ => false,
        });
    !has_data && !asks_to_persist
}

/// The index of a service that has the JSON of [`targets`].
const NOTE: &str = "skep.given-volumes";
/// The last components of the names of images that are caches unless they are told otherwise.
const CACHES: [&str; 4] = ["redis", "valkey", "memcached", "varnish"];

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::ContainerSpec;

    #[test]
    fn a_known_image_is_a_cache_until_its_command_asks_to_keep_data() {
        let check = |image: &str, command: &str| {
            let args = vec![command.to_owned()];
            let container = ContainerSpec { image: image.to_owned(), args, ..ContainerSpec::default() };
            let task = TaskSpec { runtime: Runtime::Container(container.into()), ..TaskSpec::default() };
            is_cache(&ServiceSpec { task, ..ServiceSpec::default() })
        };
        assert!(check("redis:8@sha256:0a", ""));
        assert!(check("valkey/valkey", "valkey-server --save '' --appendonly no"));
        assert!(!check("redis", "redis-server --appendonly yes"));
        assert!(!check("redis", "--save 60 1"));
        assert!(!check("redis", "redis-server /etc/redis.conf"));
        assert!(!check("redis/postgres", ""));
    }
}
