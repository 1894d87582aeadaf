//! Finds the tasks that the routes of a service lead to.

use std::collections::{BTreeMap, BTreeSet};

use crate::allocator::TaskPorts;
use crate::constraint::host;
use crate::settings::proxy_protocol;
use crate::settings::routes::{is_for_route, leads_to};
use crate::traffic;
use skep_base::types::Selector;
use skep_base::types::object::{Node, PortConfig, Service, Task, TaskState};
use skep_base::types::workload::Backend;
use skep_base::types::workload::https::route::{self, HttpRoute, Target};
use skep_consensus::store::State;

/// Returns the backends for each port of the service's `routes`.
pub fn of(state: &State, service: &Service, routes: &[HttpRoute]) -> BTreeMap<u16, Vec<Backend>> {
    of_tasks(state, service, routes, traffic::receivers(state, service.id))
}

/// Returns the tasks that have never been healthy and are left running, as the backends that they would be.
pub fn unready(state: &State, service: &Service, routes: &[HttpRoute]) -> BTreeMap<u16, Vec<Backend>> {
    let tasks = state.tasks(Selector::Service(service.id)).filter(|task| task.is_wanted() && is_unready(task));
    let placed: Vec<_> = tasks.filter_map(|task| Some((task, state.node(task.node_id?)?))).collect();
    if placed.is_empty() { BTreeMap::new() } else { of_tasks(state, service, routes, placed) }
}

pub fn is_unready(task: &Task) -> bool {
    task.status.state == TaskState::Starting && task.is_left_unhealthy()
}

fn of_tasks(
    state: &State,
    service: &Service,
    routes: &[HttpRoute],
    tasks: Vec<(&Task, &Node)>,
) -> BTreeMap<u16, Vec<Backend>> {
    // For each port of the routes, find the port on each task's node that leads there.
    let route_ports: BTreeSet<_> = routes.iter().filter_map(HttpRoute::port).collect();
    let task_ports = TaskPorts::of(state);
    let mut by_port = BTreeMap::new();
    for &route_port in &route_ports {
        let max_backends_per_port = MAX_BACKENDS / route_ports.len();
        let mut backends = Vec::new();
        for &(task, node) in &tasks {
            if backends.len() == max_backends_per_port {
                break;
            }
            let Some(port_mapping) = mapping(service, routes, task, route_port) else { continue };
            let is_usable = task_ports.admits(node, task, port_mapping)
                && !expects_proxy_header(task, service, port_mapping.target_port);
            if is_usable && let Ok(node_port) = u16::try_from(port_mapping.published_port) {
                backends.push(Backend::new(task.id, node.id, host(node).to_owned(), node_port));
            }
        }
        by_port.insert(route_port, backends);
    }
    by_port
}

/// Finds the port mapping through which routes to `port` reach the task.
///
/// If an update changes the routes' port from 80 to 8080, an old task has no mapping for 8080. Its mapping for 80 is
/// returned instead, so that the task serves until it is replaced.
fn mapping<'a>(service: &Service, routes: &[HttpRoute], task: &'a Task, port: u16) -> Option<&'a PortConfig> {
    let mapping_to = |target: u16| task.status.ports.iter().find(|mapping| leads_to(mapping, target));
    if let Some(mapping) = mapping_to(port) {
        return Some(mapping);
    }

    // Look for the old port in the labels that the task was created with, and then in the service's previous spec.
    let mut old_label_sets = vec![&task.service_annotations.labels];
    if let Some(previous_spec) = &service.previous_spec {
        old_label_sets.push(&previous_spec.annotations.labels);
    }
    for old_labels in old_label_sets {
        if let Some(old_port) = former_port(port, routes, &route::of(old_labels))
            && let Some(mapping) = mapping_to(old_port)
        {
            return Some(mapping);
        }
    }
    None
}

/// Takes the `routes` that lead to `port`, and returns the port that they led to in `old_routes`.
///
/// Returns `None` if they led to different ports, or if one of them is new or has changed its scheme. Using an old port
/// in those cases could expose the pages of another route, which may be protected by a password.
fn former_port(port: u16, routes: &[HttpRoute], old_routes: &[HttpRoute]) -> Option<u16> {
    let mut common_old_port = None;
    for route in routes {
        let Target::Port { port: new_port, scheme: new_scheme, .. } = route.target else { continue };
        if new_port != port {
            continue;
        }
        let old_route = old_routes.iter().find(|old| old.host == route.host && old.path == route.path)?;
        let Target::Port { port: old_port, scheme: old_scheme, .. } = old_route.target else { return None };
        let differs_from_other_routes = common_old_port.is_some_and(|common_port| common_port != old_port);
        if old_scheme != new_scheme || differs_from_other_routes {
            return None;
        }
        common_old_port = Some(old_port);
    }
    common_old_port
}

/// Whether the task expects a PROXY protocol header at the port `target`. Entry nodes send no such header, so they
/// cannot use the task. This happens only to a task that was created before its port got a route.
fn expects_proxy_header(task: &Task, service: &Service, target: u32) -> bool {
    let mut ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.spec.ports);
    let is_route_port = ports.any(|port| is_for_route(port) && port.target_port == target);
    !is_route_port && proxy_protocol::of_task(task, service).is_some()
}

/// The most backends of one service. Each entry node gets all of them again whenever one changes.
const MAX_BACKENDS: usize = 2000;
