//! `/tasks`.

use std::collections::{BTreeMap, BTreeSet};

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::{host_cidr, nodes, services};
use crate::docker_model::error::Result;
use crate::docker_model::network::TaskNetwork;
use crate::docker_model::task::Task;
use skep_base::types::api::Filter;
use skep_base::types::object::{self as stored, NetworkAttachment, PublishMode};
use skep_base::types::workload::{PROCESS_EXECUTOR, TaskFilter};
use skep_base::types::{Kind, NodeId, ObjectId};
use skep_deploy::command::args::Freshness;
use skep_manager::constraint;
use skep_manager::control::redact::values;
use skep_manager::settings::{Pinning, TaskTemplate};

/// With more objects than this, reading all is as cheap as naming them.
const MAX_NAMED: usize = 100;

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["id", "name", "label", "service", "node", "desired-state", "runtime", UP_TO_DATE])?;
    let filter = TaskFilter::default()
        .with_services(filters.values("service").to_vec())
        .with_nodes(filters.values("node").to_vec())
        .with_desired_states(filters.words("desired-state")?)
        .with_id_prefixes(filters.values("id").to_vec())
        .with_name_prefixes(filters.values("name").to_vec())
        .with_labels(filters.labels());
    let mut tasks = call.manager()?.tasks_as(&filter, false, TIMEOUT, |summary| summary.task)?;
    tasks.retain(|task| {
        services::allows_runtime(&filters, &task.spec)
            && filters.allows_labels("label", &task.service_annotations.labels)
    });

    let only_current = !filters.values(UP_TO_DATE).is_empty();
    let needs_service = |task: &&stored::Task| only_current || task.status.state.is_terminal();
    let specs = current_specs(call, tasks.iter().filter(needs_service).filter_map(|task| task.service_id).collect())?;
    tasks.retain(|task| match task.service_id.map(|id| specs.get(&id)) {
        Some(Some(current)) => !only_current || current.is_of(task),
        // `docker stack rm --detach=false` can loop for ever once it has seen a finished task of a removed service.
        Some(None) => !needs_service(&task),
        None => true,
    });
    Ok(Reply::json(200, &render(call, tasks)?))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let task = find(call)?;
    Ok(Reply::json(200, &render(call, vec![task])?.first()))
}

pub fn find(call: &mut Call<'_>) -> Result<stored::Task> {
    let id = call.id;
    Ok(call.manager()?.task(id, false, TIMEOUT)?.task)
}

/// Swarm lists only the ports in host mode with a task, and these clients show them as published. Others also get the port
/// behind each ingress port, because Prometheus and its kin have no other way to a single task.
const DOCKERS_CLIENTS: [&str; 2] = ["Docker-Client/", "docker-sdk-python/"];
const UP_TO_DATE: &str = "_up-to-date";

/// What the tasks of a service should be made from now.
struct CurrentSpec {
    service: Box<stored::Service>,
    template: TaskTemplate,
}

impl CurrentSpec {
    fn is_of(&self, task: &stored::Task) -> bool {
        let Self { service, template } = self;
        if task.spec_version == service.spec_version {
            return true;
        }
        match template.pinning_of(task, service) {
            Some(pinning) => pinning == Pinning::Met,
            None => template.is_met_by(&TaskTemplate::of_task(task, service)),
        }
    }
}

/// Has no entry for a service that was removed.
fn current_specs(call: &mut Call<'_>, ids: BTreeSet<ObjectId>) -> Result<BTreeMap<ObjectId, CurrentSpec>> {
    let Some(filter) = by_ids(&ids) else { return Ok(BTreeMap::new()) };
    let current = |object| match object {
        stored::Object::Service(service) => {
            Some((service.id, CurrentSpec { template: TaskTemplate::of(&service.spec), service }))
        }
        _ => None,
    };
    // Stale reads suffice from here on: the read of the tasks has brought this manager up to date.
    Ok(call.manager()?.list_as(Kind::Service, &filter, true, TIMEOUT, current)?.into_iter().flatten().collect())
}

fn render(call: &mut Call<'_>, tasks: Vec<stored::Task>) -> Result<Vec<Task>> {
    let ids = tasks.iter().flat_map(|task| &task.networks).map(|attachment| attachment.network_id).collect();
    let mut networks = BTreeMap::new();
    if let Some(filter) = by_ids(&ids) {
        networks.extend(call.manager()?.networks(&filter, true, TIMEOUT)?.into_iter().map(|it| (it.id, it)));
    }
    // A process, and a container on the network `host`, is reached at its node's address.
    let host_of = |task: &stored::Task, attachment: &NetworkAttachment| {
        let is_host = networks.get(&attachment.network_id).is_some_and(stored::Network::is_host);
        if is_host || task.spec.executor() == PROCESS_EXECUTOR { task.node_id } else { None }
    };
    let hosts = tasks.iter().flat_map(|task| task.networks.iter().filter_map(|attachment| host_of(task, attachment)));
    let addresses = node_addresses(call, hosts.map(ObjectId::from).collect())?;
    let agent = call.headers.get("User-Agent").unwrap_or_default();
    let hides_task_ports = DOCKERS_CLIENTS.iter().any(|name| agent.starts_with(name));
    let render = |mut task: stored::Task| {
        task.status.ports.retain(|port| !hides_task_ports || port.publish_mode == PublishMode::Host);
        // A network that was removed is not shown.
        let show = |attachment: &NetworkAttachment| {
            let own = match host_of(&task, attachment) {
                Some(node) => addresses.get(&node).cloned().into_iter().collect(),
                None => attachment.addresses.clone(),
            };
            Some(TaskNetwork::new(networks.get(&attachment.network_id)?, own))
        };
        let attachments = task.networks.iter().filter_map(show).collect();
        Task::new(if call.options.is_read_only { values::task(&task) } else { task }, attachments)
    };
    Ok(tasks.into_iter().map(render).collect())
}

fn node_addresses(call: &mut Call<'_>, ids: BTreeSet<ObjectId>) -> Result<BTreeMap<NodeId, String>> {
    let Some(filter) = by_ids(&ids) else { return Ok(BTreeMap::new()) };
    let nodes =
        nodes::matching(call, &filter, Freshness::Stale)?.into_iter().filter(|node| ids.contains(&node.id.into()));
    Ok(nodes.filter_map(|node| Some((node.id, host_cidr(constraint::host(&node))?))).collect())
}

/// A filter that admits at least these objects; `None` if there are none.
fn by_ids(ids: &BTreeSet<ObjectId>) -> Option<Filter> {
    match ids.len() {
        0 => None,
        1..=MAX_NAMED => {
            Some(Filter { id_prefixes: ids.iter().map(ObjectId::to_string).collect(), ..Filter::default() })
        }
        _ => Some(Filter::default()),
    }
}
