//! The reasons against a retirement that the swarm's state shows, and what else its operator should know.

use std::collections::{BTreeMap, BTreeSet};

use super::view::View;
use crate::swarm::baseline::Baseline;
use skep_base::types::MemberRole;
use skep_base::types::object::{MountKind, Node, NodeState, Service, Task};
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::workload::volumes::{STACK_LABEL, is_shared, path_name, system};
use skep_deploy::command::exit::{Failure, refusal};
use skep_manager::constraint::{Constraint, has_platform};
use skep_manager::volumes;

/// Nothing can be copied from a node that does not answer.
pub fn check_up(view: &View) -> Result<(), Failure> {
    let node = &view.node;
    let is_reachable = view.member().is_none_or(|member| member.reachable);
    if node.status.state == NodeState::Ready && is_reachable && !node.is_awaited() {
        return Ok(());
    }
    let state = if node.status.state == NodeState::Down { "is down" } else { "does not answer" };
    let remove = format!("`skep node rm --force {}` removes it", node.id);
    let names: Vec<&str> = view.own_volumes().map(|volume| volume.claim.name.as_str()).collect();
    if names.is_empty() {
        return Err(refusal(format!("it {state}"), format!("start it; if it is gone for good, {remove}")));
    }
    Err(refusal(
        format!("it {state}, and has the data of {}", names.join(", ")),
        format!("start it; if it is lost, {}, and {remove}", restore_hint(view.name())),
    ))
}

pub fn restore_hint(node: &str) -> String {
    format!("`skep volume restore --from-node {}` brings its data back from the backups", quoted(node))
}

/// Returns the reasons that concern neither data nor room.
pub fn problems(view: &View) -> Vec<Failure> {
    let mut problems = Vec::new();
    problems.extend(check_managers(view).err());
    problems.extend(check_entry_nodes(view).err());
    for task in view.own_tasks().filter(|task| task.is_global() && task.job_iteration.is_none() && task.is_serving()) {
        let is_sibling = |other: &Task| other.service_id == task.service_id && other.node_id != task.node_id;
        if !view.tasks.iter().any(|other| is_sibling(other) && other.is_wanted() && other.is_serving()) {
            let name = &task.service_annotations.name;
            problems.push(refusal(
                format!("the global service {name} runs on no other node"),
                format!("let another node meet its constraints, or remove it with `skep service rm {name}`"),
            ));
        }
    }
    problems
}

/// Returns a problem for each volume and writable path that a task would find empty on another node. `moved` has those that go along.
pub fn unpinned_data(view: &View, moved: &BTreeSet<String>) -> Vec<Failure> {
    let mut problems = BTreeMap::new();
    let claim = |name: &str| format!("`skep volume claim {} {}` makes it move too", quoted(name), quoted(view.name()));
    let is_elsewhere = |name: &String| {
        let claim = view.volumes.iter().find(|volume| volume.claim.name == *name);
        let node = claim.map(|volume| &volume.claim.node).or(view.places.get(name));
        node.is_some_and(|node| *node != view.node.id)
    };
    let of_volume = |name: &str, service: &str| {
        let why = format!("volume {name} of service {service} is not pinned, and would be empty on another node");
        refusal(why, format!("{}; the label skep.volumes.disposable says that it may be empty", claim(name)))
    };
    // A service without replicas has no task that tells where its volumes are.
    for summary in &view.services.summaries {
        for name in volumes::all_names(&summary.service) {
            if view.places.contains_key(&name) && !moved.contains(&name) && !is_elsewhere(&name) {
                problems.insert(name.clone(), of_volume(&name, &summary.service.spec.annotations.name));
            }
        }
    }
    for task in view.own_tasks().chain(&view.idle_tasks).filter(|task| !task.is_global()) {
        // The data of a task that has ended may have moved since.
        let is_safe = |name: &String| moved.contains(name) || task.status.state.is_terminal() && is_elsewhere(name);
        let service = &task.service_annotations.name;
        // A label that replaces no task is only in the service.
        let mut services = view.services.summaries.iter().map(|summary| &summary.service);
        let Some(owner) = services.find(|service| task.service_id == Some(service.id)) else { continue };
        let labels = &owner.spec.annotations.labels;
        let task = &Task { service_annotations: owner.spec.annotations.clone(), ..task.clone() };
        for name in volumes::volume_names(task).into_iter().filter(|name| !is_safe(name)) {
            problems.insert(name.clone(), of_volume(&name, service));
        }
        for mount in task.spec.container().into_iter().flat_map(|container| &container.mounts) {
            let is_bind = matches!(mount.kind, MountKind::Bind(_));
            let name = labels.get(STACK_LABEL).map(|stack| path_name(stack, &mount.source));
            let is_moved = name.as_ref().is_some_and(is_safe);
            if !is_bind || mount.read_only || is_moved || !system::is_data(mount) || is_shared(labels, mount) {
                continue;
            }
            let why =
                format!("service {service} writes to {}, which is not pinned and would stay behind", mount.source);
            let label = quoted(&format!("skep.volumes.shared={}", mount.source));
            let shared = format!("if every node has it, run `skep service update --label-add {label} {service}`");
            let hint = name.map_or_else(|| shared.clone(), |name| format!("{}; {shared}", claim(&name)));
            problems.insert(mount.source.clone(), refusal(why, hint));
        }
    }
    problems.into_values().collect()
}

pub fn warnings(view: &View, baseline: &Baseline) -> Vec<String> {
    let mut warnings = Vec::new();
    let mounted: BTreeSet<String> =
        view.services.summaries.iter().flat_map(|it| volumes::all_names(&it.service)).collect();
    for (name, node) in &view.places {
        if *node == view.node.id && !mounted.contains(name) && !view.volumes.iter().any(|it| it.claim.name == *name) {
            let claim = format!("`skep volume claim {name} {}` makes it move too", quoted(view.name()));
            warnings
                .push(format!("volume {name} has no service and is not pinned, so it stays on the machine; {claim}"));
        }
    }
    for summary in &view.services.summaries {
        let service = &summary.service;
        let name = &service.spec.annotations.name;
        let task = view.own_tasks().find(|task| task.service_id == Some(service.id));
        let has_volume = service.spec.task.container().is_some_and(|container| container.has_local_volume());
        if suits(service, &view.node) && !view.others.iter().any(|node| suits(service, node)) {
            warnings.push(format!("no other node meets the constraints of service {name}, so it cannot run again"));
        } else if task.is_some() && service.spec.mode.is_job() {
            warnings.push(format!("job {name} runs on this node; the drain interrupts it"));
        } else if task.is_some() && service.spec.mode.is_global() && has_volume {
            warnings.push(format!("the volumes that the global service {name} has on this node are not moved"));
        } else if view.concerns(service) && !baseline.has(service.id) && !service.spec.mode.is_job() {
            let should_run = summary.desired > 0 && !summary.is_done();
            warnings.extend(should_run.then(|| format!("service {name} does not run now, and is not waited for")));
        }
    }
    warnings
}

fn check_managers(view: &View) -> Result<(), Failure> {
    if view.member().is_none_or(|member| member.role != MemberRole::Voter) {
        return Ok(());
    }
    let voters = view.members.iter().filter(|it| it.role == MemberRole::Voter && it.node_id != view.node.id);
    let count = voters.clone().count();
    if count == 0 {
        let is_ready = |node: &&Node| node.status.state == NodeState::Ready;
        let hint = match view.others.iter().find(is_ready) {
            Some(node) => format!("run `skep node promote --wait {}` first", quoted(&node.description.hostname)),
            None => "add a manager with `skep node add --role manager USER@HOST`".to_owned(),
        };
        return Err(refusal("it is the last manager", hint));
    }
    let absent: Vec<&str> = voters.filter(|member| !member.reachable).map(|member| member.name.as_str()).collect();
    if count - absent.len() > count / 2 {
        return Ok(());
    }
    Err(refusal(
        format!("the other managers have no majority while they lack {}", absent.join(", ")),
        "start that manager, or remove it with `skep node rm --force NODE` if it is gone for good",
    ))
}

fn check_entry_nodes(view: &View) -> Result<(), Failure> {
    let (own, others): (Vec<_>, Vec<_>) = view.https.entry_nodes.iter().partition(|entry| entry.id == view.node.id);
    if own.is_empty() || view.services.routes.is_empty() || others.iter().any(|entry| entry.is_serving) {
        return Ok(());
    }
    let constraints = view.https.settings.as_ref().map(|it| it.entry_constraints.join(" and ")).unwrap_or_default();
    let hint = if !others.is_empty() {
        "`skep https status` says why the others do not serve".to_owned()
    } else if constraints.is_empty() {
        "the entry nodes are the managers: run `skep install --https` on another node, and promote it".to_owned()
    } else {
        format!("run `skep install --https` on another node, and let it meet {constraints}")
    };
    Err(refusal("no other entry node serves the sites", hint))
}

fn suits(service: &Service, node: &Node) -> bool {
    Constraint::of(&service.spec.task).iter().all(|it| it.holds(node)) && has_platform(&service.spec.task, node)
}
