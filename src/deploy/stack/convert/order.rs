//! The relations between the services of a stack: `depends_on`, `links`, and shared volumes.

use std::collections::{BTreeMap, BTreeSet};

use crate::stack::fields;
use crate::stack::node::{Node, Warnings};
use crate::stack::{Condition, Project, ServiceDefinition};
use crate::syntax::values::choice;
use skep_base::types::Status;
use skep_base::types::object::ServiceSpec;

/// Returns the key of each service that `service` depends on, with the condition that the dependency must reach.
///
/// If a dependency has `required: false` and names a missing service, the dependency is left out.
pub(super) fn dependencies<'a>(
    project: &Project,
    service: &'a Node,
    warnings: &mut Warnings,
) -> Result<BTreeMap<&'a str, Condition>, Status> {
    let mut conditions = BTreeMap::new();

    // A linked service must have started.
    for link in links(service)? {
        if !project.has_service(link.key) {
            return Err(missing_service(project, link.at, link.key));
        }
        conditions.insert(link.key, Condition::Started);
    }

    // A condition in `depends_on` overrides the condition of a link.
    let Some(depends_on) = service.get("depends_on") else { return Ok(conditions) };
    for (key, node) in depends_on.map()? {
        let (condition, is_required) = fields::read(node, |fields| {
            if fields.flag("restart")? {
                warnings.remark(&node.location, "restart has no effect in skep");
            }
            let condition = fields.parse("condition", |text| choice(text, &CONDITIONS))?;
            let is_required = fields.flag_or("required", true)?;
            Ok((condition.unwrap_or(Condition::Started), is_required))
        })?;
        if project.has_service(key) {
            conditions.insert(key.as_str(), condition);
        } else if is_required {
            return Err(missing_service(project, node, key));
        }
    }
    Ok(conditions)
}

/// Returns the error for a dependency on the service `key`, which is inactive or does not exist.
fn missing_service(project: &Project, at: &Node, key: &str) -> Status {
    if project.inactive.contains(key) {
        at.error(format!("the service {key:.80} is in no active profile")).with_hint("name one with --profile")
    } else {
        at.error(format!("there is no service {key:.80}"))
    }
}

/// One item of a service's `links`, which is written `KEY` or `KEY:ALIAS`.
pub(super) struct Link<'a> {
    /// The item in the file, to which errors point.
    at: &'a Node,
    /// The key of the linked service.
    pub key: &'a str,
    /// The name under which the linked service is reached. It defaults to `key`.
    pub alias: &'a str,
}

pub(super) fn links(service: &Node) -> Result<Vec<Link<'_>>, Status> {
    let mut links = Vec::new();
    for item in service.optional_list("links")? {
        let text = item.text()?;
        let (key, alias) = text.split_once(':').unwrap_or((text, text));
        links.push(Link { at: item, key, alias });
    }
    Ok(links)
}

/// Sorts the services so that each comes after its dependencies, but otherwise as early as possible.
pub(super) fn sort(mut unsorted: Vec<ServiceDefinition>) -> Result<Vec<ServiceDefinition>, Status> {
    let mut sorted = Vec::new();
    let mut sorted_names = BTreeSet::new();
    while !unsorted.is_empty() {
        // Each round takes the services whose dependencies are all sorted.
        let is_ready = |service: &mut ServiceDefinition| service.after.keys().all(|name| sorted_names.contains(name));
        let ready: Vec<_> = unsorted.extract_if(.., is_ready).collect();
        if ready.is_empty() {
            return Err(circle_error(&unsorted));
        }
        for service in ready {
            sorted_names.insert(service.spec.annotations.name.clone());
            sorted.push(service);
        }
    }
    Ok(sorted)
}

/// Returns the error for `services` that cannot be sorted, because their dependencies form a circle. The error lists
/// at most ten names. `services` must not be empty.
fn circle_error(services: &[ServiceDefinition]) -> Status {
    let mut names = Vec::new();
    for service in services.iter().take(10) {
        names.push(service.spec.annotations.name.as_str());
    }
    services[0].location.error(format!("depends_on forms a circle among {}", names.join(", ")))
}

/// Gives the same placement constraints to all services that share a pinned volume.
///
/// Such services must run on one node. The deploy writes them to the swarm one by one, and the first service already
/// claims a node for the volume. So the first service must carry the constraints of the later services too.
pub(super) fn join_placements(services: &mut [ServiceDefinition]) {
    let mut ungrouped = Vec::new();
    for service in services {
        if service.spec.has_pinned_volume() {
            let volume_names = local_volume_names(&service.spec);
            ungrouped.push((volume_names, service));
        }
    }
    while let Some((mut group_volumes, first_service)) = ungrouped.pop() {
        // Grow the group until no ungrouped service uses one of the group's volumes.
        let mut group = vec![first_service];
        loop {
            let next_member = ungrouped.iter().position(|(volumes, _)| !volumes.is_disjoint(&group_volumes));
            let Some(index) = next_member else { break };
            let (volumes, service) = ungrouped.swap_remove(index);
            group_volumes.extend(volumes);
            group.push(service);
        }
        share_constraints(group);
    }
}

/// Gives every service in `group` the placement constraints of all services in `group`.
fn share_constraints(group: Vec<&mut ServiceDefinition>) {
    let mut all_constraints = BTreeSet::new();
    for service in &group {
        if let Some(placement) = &service.spec.task.placement {
            all_constraints.extend(placement.constraints.iter().cloned());
        }
    }
    for service in group {
        let own_constraints = &mut service.spec.task.placement.get_or_insert_default().constraints;
        for constraint in &all_constraints {
            if !own_constraints.contains(constraint) {
                own_constraints.push(constraint.clone());
            }
        }
    }
}

fn local_volume_names(spec: &ServiceSpec) -> BTreeSet<String> {
    let Some(container) = spec.task.container() else { return BTreeSet::new() };
    container.local_volumes().map(|mount| mount.source.clone()).collect()
}

const CONDITIONS: [(&str, Condition); 3] = [
    ("service_started", Condition::Started),
    ("service_healthy", Condition::Healthy),
    ("service_completed_successfully", Condition::Completed),
];
