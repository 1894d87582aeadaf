//! Reads of services and tasks.

use ring::digest::{SHA256, digest};

use super::super::redact::{self, redact_task_spec};
use super::super::{filter, findings, refusal};
use super::{explain, networks, transfers};
use crate::backup;
use crate::diagnosis::{self, Diagnosis, readiness};
use crate::https::judge;
use crate::images::names;
use crate::orchestrator::record::Record;
use crate::scheduler::rebalance;
use crate::{records, volumes};
use skep_base::codec::envelope;
use skep_base::types::api::{Filter, PAGE_BYTES, PAGE_OBJECTS};
use skep_base::types::object::{NodeState, Service, ServiceMode, Task, TaskState};
use skep_base::types::workload::wire::{Page, RunningTask, WorkloadAnswer, WorkloadRead};
use skep_base::types::workload::{ServiceSummary, TaskFilter, TaskMove, TaskSummary};
use skep_base::types::{Code, Kind, NodeId, Object, ObjectId, Selector, Status};
use skep_consensus::store::{ResolveError, State, Stored};

/// Answers a read from `state`. May scan every task of the swarm.
pub fn read(state: &State, now_ms: u64, what: &WorkloadRead) -> Result<WorkloadAnswer, Status> {
    Ok(match what {
        WorkloadRead::Services { filter, after } => WorkloadAnswer::Services(services(state, now_ms, filter, *after)?),
        WorkloadRead::Overview => {
            WorkloadAnswer::Overview(Box::new(super::overview::overview(state, now_ms, &|_| true)))
        }
        WorkloadRead::Service(reference) => {
            let items = vec![service_summary(state, now_ms, find_service(state, reference)?)];
            WorkloadAnswer::Services(Page { items, after: None })
        }
        WorkloadRead::Tasks { filter, after } => WorkloadAnswer::Tasks(tasks(state, filter, *after)?),
        WorkloadRead::Task(reference) => {
            WorkloadAnswer::Tasks(Page { items: vec![task_summary(state, find_task(state, reference)?)], after: None })
        }
        WorkloadRead::ExplainService(reference) => {
            let service = find_service(state, reference)?;
            let explained = explain::service(state, now_ms, &Diagnosis::of(now_ms, state, service));
            WorkloadAnswer::Explanation(explained.with_routes(state, now_ms, service))
        }
        WorkloadRead::Reasons(reference) => {
            let diagnosis = Diagnosis::of(now_ms, state, find_service(state, reference)?);
            WorkloadAnswer::Reasons(explain::service(state, now_ms, &diagnosis).reasons)
        }
        WorkloadRead::Readiness(reference) => {
            let readiness = readiness::of(now_ms, state, find_service(state, reference)?);
            WorkloadAnswer::Readiness(serde_json::json!(readiness).to_string())
        }
        WorkloadRead::ExplainTask(reference) => {
            WorkloadAnswer::Explanation(explain::task(state, now_ms, find_task(state, reference)?).into())
        }
        WorkloadRead::Networks { filter, after } => WorkloadAnswer::Networks(networks::list(state, filter, *after)?),
        WorkloadRead::Network(reference) => {
            WorkloadAnswer::Networks(Page { items: vec![networks::find(state, reference)?.into_owned()], after: None })
        }
        WorkloadRead::PlanRebalance(reference) => {
            WorkloadAnswer::Moves(moves(state, now_ms, find_service(state, reference)?)?)
        }
        WorkloadRead::Images { after } => WorkloadAnswer::Images(names::list(state, after)),
        WorkloadRead::FindImages(references) => {
            WorkloadAnswer::FoundImages(references.iter().map(|it| names::look_up(state, it)).collect())
        }
        WorkloadRead::TaskOfContainer(container) => {
            let items: Vec<_> =
                task_of_container(state, container).map(|task| task_summary(state, task)).into_iter().collect();
            WorkloadAnswer::Tasks(Page { items, after: None })
        }
        WorkloadRead::RunningTasks { services, after } => {
            WorkloadAnswer::RunningTasks(running_tasks(state, services, *after)?)
        }
        WorkloadRead::Volumes { after } => WorkloadAnswer::Volumes(volumes::list(state, after)),
        WorkloadRead::PlanTransfer(intent) => {
            WorkloadAnswer::TransferPlan(serde_json::json!(transfers::plan(state, intent)?).to_string())
        }
        WorkloadRead::HttpsStatus => {
            let items = vec![serde_json::json!(judge::status(state, now_ms)).to_string()];
            WorkloadAnswer::Https(Page { items, after: None })
        }
        WorkloadRead::HttpRoutes { filter, after } => {
            WorkloadAnswer::Https(http_routes(state, now_ms, filter, *after)?)
        }
        WorkloadRead::Findings => WorkloadAnswer::Findings(findings::encode(findings::read(state, now_ms))),
        WorkloadRead::MapEntry { map, key } => WorkloadAnswer::MapEntry(crate::maps::read(state, map, key)),
        WorkloadRead::MapListing(request) => WorkloadAnswer::MapListing(crate::maps::list(state, request)),
        WorkloadRead::ConfigSizes { filter, after } => {
            WorkloadAnswer::ConfigSizes(config_sizes(state, filter, *after)?)
        }
        WorkloadRead::Harms(writes) => {
            WorkloadAnswer::Harms(serde_json::json!(super::harms(state, writes)?).to_string())
        }
        WorkloadRead::RecoveryKey => {
            let settings = backup::settings(state).ok_or_else(backup::not_enabled)?;
            WorkloadAnswer::RecoveryKey(settings.key.0)
        }
        WorkloadRead::BackupStatus { skip } => {
            WorkloadAnswer::BackupStatus(backup::judge::page(state, now_ms, *skip as usize))
        }
        WorkloadRead::Records(read) => WorkloadAnswer::Records(records::requests::read(state, read)?),
        WorkloadRead::SecretEquals { secret, digest } => {
            WorkloadAnswer::Equals(secret_equals(state, *secret, &digest.0)?)
        }
    })
}

fn secret_equals(state: &State, id: ObjectId, expected: &[u8]) -> Result<bool, Status> {
    match state.get(Kind::Secret, id).map(|stored| &stored.object) {
        Some(Object::Secret(secret)) if !secret.internal => {
            Ok(digest(&SHA256, &secret.spec.data.0).as_ref() == expected)
        }
        _ => Err(refusal::not_found(Kind::Secret, &id.to_string())),
    }
}

fn services(
    state: &State,
    now_ms: u64,
    wanted: &Filter,
    after: Option<ObjectId>,
) -> Result<Page<ServiceSummary>, Status> {
    filter::check(Kind::Service, wanted)?;
    Ok(page(state, Kind::Service, &filter::selectors(wanted), after, |stored| match &stored.object {
        Object::Service(service) if filter::matches(wanted, &stored.object) => {
            Some(service_summary(state, now_ms, service))
        }
        _ => None,
    }))
}

pub fn config_sizes(state: &State, wanted: &Filter, after: Option<ObjectId>) -> Result<Page<(Object, u64)>, Status> {
    filter::check(Kind::Config, wanted)?;
    let weight = |_: &Stored, (config, _): &(Object, u64)| envelope::encoded_len(config);
    Ok(weighed_page(state, Kind::Config, &filter::selectors(wanted), after, weight, |stored| {
        let is_listed = !redact::is_internal(&stored.object) && filter::matches(wanted, &stored.object);
        is_listed.then(|| stored.object.clone().without_config_data())
    }))
}

fn http_routes(state: &State, now_ms: u64, wanted: &Filter, after: Option<ObjectId>) -> Result<Page<String>, Status> {
    filter::check(Kind::Service, wanted)?;
    let mut routes_of = judge::routes(state, now_ms);
    let mut bytes = 0;
    let mut last = None;
    let page = page(state, Kind::Service, &filter::selectors(wanted), after, |stored| match &stored.object {
        Object::Service(service) if bytes < PAGE_BYTES && filter::matches(wanted, &stored.object) => {
            let routes = routes_of(service);
            if routes.is_empty() {
                return None;
            }
            let json = serde_json::to_string(&routes).expect("the keys of a status are strings");
            bytes += json.len();
            last = Some(service.id);
            Some(json)
        }
        _ => None,
    });
    // The judgement of a service may be larger than the service.
    Ok(if bytes < PAGE_BYTES { page } else { Page { after: last, ..page } })
}

fn tasks(state: &State, wanted: &TaskFilter, after: Option<ObjectId>) -> Result<Page<TaskSummary>, Status> {
    let ids =
        |kind, references: &[String]| references.iter().map(|it| find(state, kind, it)).collect::<Result<Vec<_>, _>>();
    let services = ids(Kind::Service, &wanted.services)?;
    let nodes = ids(Kind::Node, &wanted.nodes)?;
    let selectors = [
        wanted.id_prefixes.iter().cloned().map(Selector::IdPrefix).collect(),
        nodes.iter().copied().map(Selector::Node).collect(),
        services.iter().copied().map(Selector::Service).collect(),
        vec![Selector::All],
    ];
    let selectors: Vec<Selector> = selectors.into_iter().find(|it: &Vec<Selector>| !it.is_empty()).unwrap_or_default();
    let has_label = |task: &Task, (key, value): (&String, &Option<String>)| {
        task.service_annotations.labels.get(key).is_some_and(|own| value.as_ref().is_none_or(|value| value == own))
    };
    Ok(page(state, Kind::Task, &selectors, after, |stored| {
        let Object::Task(task) = &stored.object else { return None };
        // The attachments of standalone containers are not listed, as in Docker. A detached command is listed only by its
        // id or name, so that no wait takes it for a task of its service.
        let is_named = !wanted.id_prefixes.is_empty() || !wanted.name_prefixes.is_empty();
        let matches = (task.service_id.is_some() || is_named && task.is_detached())
            && any(&services, |id| task.service_id == Some(*id))
            && any(&nodes, |id| task.node_id == Some(NodeId::from(*id)))
            && any(&wanted.states, |state| task.status.state == *state)
            && any(&wanted.desired_states, |state| task.desired_state == *state)
            && any(&wanted.id_prefixes, |prefix| stored.object.has_id_prefix(prefix))
            && any(&wanted.name_prefixes, |prefix| task.full_name().to_lowercase().starts_with(&prefix.to_lowercase()))
            && wanted.labels.iter().all(|label| has_label(task, label));
        matches.then(|| task_summary(state, task))
    }))
}

fn running_tasks(state: &State, services: &[String], after: Option<ObjectId>) -> Result<Page<RunningTask>, Status> {
    let ids = services.iter().map(|it| find(state, Kind::Service, it)).collect::<Result<Vec<_>, _>>()?;
    let selectors =
        if ids.is_empty() { vec![Selector::All] } else { ids.iter().copied().map(Selector::Service).collect() };
    Ok(page(state, Kind::Task, &selectors, after, |stored| match &stored.object {
        Object::Task(task) if any(&ids, |id| task.service_id == Some(*id)) => running(state, task),
        _ => None,
    }))
}

/// Describes `task` if the store shows its program as running. Excludes a replaced task on a node that is down.
pub fn running(state: &State, task: &Task) -> Option<RunningTask> {
    let runs = matches!(task.status.state, TaskState::Starting | TaskState::Running) && task.service_id.is_some();
    if !runs {
        return None;
    }
    let node = state.node(task.node_id?)?;
    let limit = task.spec.resources.as_ref().and_then(|it| it.limits.as_ref()?.memory_bytes.try_into().ok());
    (task.is_wanted() || node.status.state != NodeState::Down).then(|| RunningTask {
        id: task.id,
        name: short_name(task),
        service: task.service_annotations.name.clone(),
        node_id: node.id,
        node: node.description.hostname.clone(),
        memory_limit_bytes: limit.filter(|bytes| *bytes > 0 && !task.details().notes.is_memory_unlimited),
        restarts: Record::of(task).restarts.count + task.details().restarts,
    })
}

/// Finds a task by its container's name, which is the task's full name, or by a unique prefix of the container id.
fn task_of_container<'a>(state: &'a State, container: &str) -> Option<&'a Task> {
    if let Some((_, id)) = container.rsplit_once('.') {
        return state.task(id.parse().ok()?).filter(|task| task.full_name() == container);
    }
    let process = container.get(..32).and_then(|hex| state.task(ObjectId(u128::from_str_radix(hex, 16).ok()?)));
    if let Some(task) = process.filter(|task| task.process_container_id() == container) {
        return Some(task);
    }
    let has_id = |task: &&Task| task.status.container.as_ref().is_some_and(|it| it.container_id.starts_with(container));
    let mut found = state.all_tasks().filter(|task| task.service_id.is_some()).filter(has_id);
    let first = found.next()?;
    if found.next().is_some() { None } else { Some(first) }
}

/// Whether `values` is empty or has a matching value.
fn any<T>(values: &[T], matches: impl Fn(&T) -> bool) -> bool {
    values.is_empty() || values.iter().any(matches)
}

fn page<T>(
    state: &State,
    kind: Kind,
    selectors: &[Selector],
    after: Option<ObjectId>,
    take: impl FnMut(&Stored) -> Option<T>,
) -> Page<T> {
    weighed_page(state, kind, selectors, after, |stored, _| stored.bytes as usize, take)
}

/// Works like [`page`]. `weight` says how many bytes an item takes in the answer.
fn weighed_page<T>(
    state: &State,
    kind: Kind,
    selectors: &[Selector],
    after: Option<ObjectId>,
    weight: impl Fn(&Stored, &T) -> usize,
    mut take: impl FnMut(&Stored) -> Option<T>,
) -> Page<T> {
    let mut page = Page { items: Vec::new(), after: None };
    let Some(from) = after.map_or(Some(0), |after| after.0.checked_add(1)).map(ObjectId) else { return page };
    let search = state.search(kind, selectors, from);
    let mut bytes = 0;
    for stored in state.candidates(kind, &search, from) {
        let Some(item) = take(stored) else { continue };
        bytes += weight(stored, &item);
        page.items.push(item);
        if page.items.len() >= PAGE_OBJECTS || bytes >= PAGE_BYTES {
            page.after = Some(stored.object.id());
            break;
        }
    }
    page
}

fn moves(state: &State, now_ms: u64, service: &Service) -> Result<Vec<TaskMove>, Status> {
    if !matches!(service.spec.mode, ServiceMode::Replicated { .. }) {
        let message = format!("a {} service cannot be rebalanced", service.spec.mode.name());
        return Err(
            Status::new(Code::InvalidArgument, message).with_hint("only a replicated service has tasks to move")
        );
    }
    let describe = |(task, to): (&Task, NodeId)| {
        TaskMove::new(task.id, short_name(task), node_name(state, task.node_id), node_name(state, Some(to)))
    };
    let mut bytes = 0;
    let fits = |(task, _): &(&Task, NodeId)| {
        bytes += skep_base::codec::envelope::encoded_len(task);
        bytes <= MOVED_BYTES
    };
    Ok(rebalance::plan(state, service, now_ms).into_iter().take_while(fits).map(describe).collect())
}

fn service_summary(state: &State, now_ms: u64, service: &Service) -> ServiceSummary {
    let mut summary = diagnosis::summary(now_ms, state, service);
    let Service { spec, previous_spec, .. } = &mut summary.service;
    super::login::name_registry(spec);
    for spec in std::iter::once(spec).chain(previous_spec.as_deref_mut()) {
        redact_task_spec(&mut spec.task);
    }
    summary
}

pub fn task_summary(state: &State, task: &Task) -> TaskSummary {
    let name = short_name(task);
    let node_name = node_name(state, task.node_id);
    let sequence = Record::of(task).sequence;
    let mut task = task.clone();
    redact_task_spec(&mut task.spec);
    TaskSummary::new(task, name, node_name, sequence)
}

pub(super) fn short_name(task: &Task) -> String {
    format!("{}.{}", task.service_annotations.name, task.slot_name())
}

pub(super) fn node_name(state: &State, node: Option<NodeId>) -> String {
    node.and_then(|id| state.node(id)).map(|node| node.description.hostname.clone()).unwrap_or_default()
}

fn find(state: &State, kind: Kind, reference: &str) -> Result<ObjectId, Status> {
    let found = state.resolve(kind, reference).map(|stored| stored.object.id());
    found.map_err(|error| refusal::unresolved(state, kind, reference, &error))
}

pub(crate) fn find_service<'a>(state: &'a State, reference: &str) -> Result<&'a Service, Status> {
    state.service(find(state, Kind::Service, reference)?).ok_or_else(|| refusal::not_found(Kind::Service, reference))
}

/// Finds a task by id, id prefix or `SERVICE.SLOT.ID`. `SERVICE.SLOT` selects the newest task of the slot.
pub(crate) fn find_task<'a>(state: &'a State, reference: &str) -> Result<&'a Task, Status> {
    let found = match reference.split('.').collect::<Vec<_>>()[..] {
        [service, slot] => {
            let tasks = state.tasks(Selector::Service(find_service(state, service)?.id));
            let is_in_slot =
                |task: &&Task| task.slot_name() == slot || task.is_global() && node_name(state, task.node_id) == slot;
            tasks.filter(is_in_slot).max_by_key(|task| Record::of(task).sequence)
        }
        [id] | [_, _, id] => state.task(find(state, Kind::Task, id)?),
        _ => None,
    };
    found.ok_or_else(|| refusal::unresolved(state, Kind::Task, reference, &ResolveError::NotFound))
}

/// The maximum total size of the tasks that one rebalance moves, because its change contains each task in full. The
/// remaining tasks need another rebalance.
const MOVED_BYTES: usize = 640 << 10;
