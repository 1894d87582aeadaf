//! The summary that the status page shows. Its size is bounded whatever the size of the swarm.

use std::collections::{BTreeMap, BTreeSet};

use super::census::Census;
use crate::allocator::port_name;
use crate::control::findings;
use crate::diagnosis::{self, Diagnosis};
use skep_base::sys::order::Order as _;
use skep_base::types::NodeId;
use skep_base::types::finding::Finding;
use skep_base::types::object::{Availability, Node, NodeState, Service, Task};
use skep_base::types::workload::overview::{
    Health, NodeRow, Overview, Phase, PhaseCounts, ServiceRow, TaskGroup, TaskTile,
};
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_consensus::store::State;

/// Builds the summary of all nodes, and of the services and tasks whose labels `is_shown` accepts. Scans every task.
pub(crate) fn overview(state: &State, now_ms: u64, is_shown: &dyn Fn(&BTreeMap<String, String>) -> bool) -> Overview {
    let shown_services: Vec<&Service> =
        state.services().filter(|service| is_shown(&service.spec.annotations.labels)).collect();
    let mut census = Census::take(state);
    census.tasks.retain(|(task, _)| is_shown(&task.service_annotations.labels));
    let mut tasks = PhaseCounts::default();
    let mut by_node = BTreeMap::<Option<NodeId>, PhaseCounts>::new();
    for (task, phase) in &census.tasks {
        tasks.count(*phase);
        by_node.entry(task.node_id).or_default().count(*phase);
    }
    let counts = |node: Option<NodeId>| by_node.get(&node).copied().unwrap_or_default();
    let mut nodes: Vec<&Node> = state.nodes().collect();
    let node_count = nodes.len() as u64;
    let ready_node_count = nodes.iter().filter(|node| is_ready(node)).count() as u64;
    // The findings only decide which rows are listed, so a swarm that fits needs none.
    let fits = nodes.len() <= MAX_NODES && shown_services.len() <= MAX_SERVICES;
    let findings = if fits { Vec::new() } else { findings::read(state, now_ms).findings };
    let named: BTreeSet<&String> = findings.iter().filter_map(|finding| finding.subject.node.as_ref()).collect();
    nodes.order_by_key(|node| {
        let name = &node.description.hostname;
        (!named.contains(name), is_settled(node, &counts(Some(node.id))), name)
    });
    nodes.truncate(MAX_NODES);
    nodes.order_by_key(|node| &node.description.hostname);

    let listed = nodes.iter().map(|node| Some(node.id)).chain([None]);
    let mut groups: BTreeMap<_, _> =
        listed.map(|node| (node, TaskGroup { counts: counts(node), tiles: Vec::new() })).collect();
    let has_tiles = |group: &TaskGroup| group.counts.total() <= MAX_TILES_IN_GROUP;
    let tile_count: u64 = groups.values().filter(|group| has_tiles(group)).map(|group| group.counts.total()).sum();
    let mut elsewhere = PhaseCounts::default();
    for (task, phase) in &census.tasks {
        match groups.get_mut(&task.node_id) {
            Some(group) if tile_count <= MAX_TILES && has_tiles(group) => group.tiles.push(tile(task, *phase)),
            Some(_) => {}
            None => elsewhere.count(*phase),
        }
    }
    let unassigned = groups.remove(&None).unwrap_or_default();
    let node_row = |node: &Node| NodeRow {
        id: node.id,
        name: node.description.hostname.clone(),
        role: node.role,
        state: node.status.state,
        availability: node.spec.availability,
        tasks: groups.remove(&Some(node.id)).unwrap_or_default(),
    };
    Overview {
        tasks,
        service_count: shown_services.len() as u64,
        node_count,
        ready_node_count,
        services: services(state, now_ms, &shown_services, &census, &findings),
        nodes: nodes.into_iter().map(node_row).collect(),
        unassigned,
        elsewhere,
    }
}

pub(super) fn health(summary: &ServiceSummary) -> Health {
    if summary.exited_servers() > 0 {
        return Health::Failed;
    }
    let of = |convergence: &Convergence| match convergence {
        Convergence::Converged => Health::Converged,
        Convergence::Failed { .. } => Health::Failed,
        _ => Health::Converging,
    };
    of(&summary.tasks).min(of(&summary.update))
}

fn is_ready(node: &Node) -> bool {
    node.status.state == NodeState::Ready
}

fn is_settled(node: &Node, tasks: &PhaseCounts) -> bool {
    is_ready(node) && node.spec.availability == Availability::Active && tasks.failing == 0
}

fn tile(task: &Task, phase: Phase) -> TaskTile {
    let service = task.service_annotations.name.clone();
    let slot = (!task.is_global()).then_some(task.slot);
    TaskTile { id: task.id, service, slot, phase }
}

fn services(
    state: &State,
    now_ms: u64,
    shown: &[&Service],
    census: &Census<'_>,
    findings: &[Finding],
) -> Vec<ServiceRow> {
    let named: BTreeSet<&String> = findings.iter().filter_map(|finding| finding.subject.service.as_ref()).collect();
    let mut rows: Vec<_> =
        shown.iter().map(|service| (service_row(state, now_ms, census, service), *service)).collect();
    rows.order_by(|(left, _), (right, _)| {
        (!named.contains(&left.name), left.health, &left.name).cmp(&(
            !named.contains(&right.name),
            right.health,
            &right.name,
        ))
    });
    rows.truncate(MAX_SERVICES);
    for (row, service) in rows.iter_mut().filter(|(row, _)| row.health != Health::Converged).take(MAX_EXPLAINED) {
        let reasons = Diagnosis::of(now_ms, state, service).outlines().into_iter().take(MAX_REASONS);
        row.reasons = reasons.map(|(count, outline)| (count, outline.to_string())).collect();
    }
    rows.order_by(|(left, _), (right, _)| left.name.cmp(&right.name));
    rows.into_iter().map(|(row, _)| row).collect()
}

fn service_row(state: &State, now_ms: u64, census: &Census<'_>, service: &Service) -> ServiceRow {
    let summary = diagnosis::summary(now_ms, state, service);
    let counts = census.of_service(service.id);
    let task = &service.spec.task;
    let image = task.container().map_or(task.executor(), |container| &container.image);
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| port.published_port != 0);
    ServiceRow {
        id: service.id,
        name: service.spec.annotations.name.clone(),
        mode: service.spec.mode.name().to_owned(),
        image: shortened(image.split_once("@sha256:").map_or(image, |(name, _)| name)),
        ports: ports.take(MAX_PORTS).map(port_name).collect(),
        running: summary.running,
        desired: summary.desired,
        completed: if summary.is_done() { summary.desired } else { summary.completed },
        up_to_date: summary.up_to_date,
        restarts: counts.restarts,
        health: health(&summary),
        update: service.update_status.as_ref().map(|status| status.state),
        tasks: counts.phases,
        reasons: Vec::new(),
    }
}

fn shortened(text: &str) -> String {
    text.char_indices().nth(MAX_TEXT_CHARS).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

const MAX_SERVICES: usize = 200;
const MAX_NODES: usize = 200;
const MAX_TILES: u64 = 1500;
const MAX_TILES_IN_GROUP: u64 = 120;
/// The maximum number of services to explain, because each explanation may scan every task.
const MAX_EXPLAINED: usize = 20;
const MAX_REASONS: usize = 3;
const MAX_PORTS: usize = 8;
const MAX_TEXT_CHARS: usize = 240;
