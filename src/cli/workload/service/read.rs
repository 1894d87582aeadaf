//! The commands that list and show services and tasks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::args::{TaskFilterTerm, TaskListArgs};
use super::{ports, rows};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::{Filter, RaftState};
use skep_base::types::duration::short_duration;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::{Node, NodeState, Task, TaskState};
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::https::route::{self, HttpRoute};
use skep_base::types::workload::{ServiceSummary, TaskFilter, TaskSummary};
use skep_base::types::{Kind, NodeId, Object, ObjectId};
use skep_deploy::command::args::LsArgs;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::nodes::resolve_self;
use skep_deploy::command::objects::word;
use skep_deploy::command::steps::ids;
use skep_deploy::command::tasks::task_order;
use skep_deploy::command::ui::Ui;
use skep_deploy::command::{format, objects, parse};

/// Runs `skep service ls`.
pub fn services(context: &mut CommandContext, args: &LsArgs) -> Result<(), Failure> {
    let filter = parse::filters(&args.filter)?;
    let listed = context.client.services(&filter, context.stale, context.timeout);
    let mut services = listed.map_err(cannot("list", "services"))?;
    services.order_by(|a, b| a.service.spec.annotations.name.cmp(&b.service.spec.annotations.name));
    if let Some(format) = args.format.get(args.quiet) {
        format.print(&context.ui, &format::rows::SERVICE, services.iter().map(format::rows::service))?;
    } else if context.ui.is_brief(args.quiet) {
        ids(context, services.iter().map(|summary| summary.service.id))?;
    } else {
        service_table(context, &services)?;
    }
    Ok(())
}

/// Prints services as a table, or with `--json` as an array.
pub fn service_table(context: &mut CommandContext, services: &[ServiceSummary]) -> Result<(), Failure> {
    let mut services = services.to_vec();
    ports::add_those_of_old_tasks(context, &mut services)?;
    let row = context.ui.pick::<fn(&ServiceSummary) -> Value>(rows::service, service_for_people);
    context.ui.rows(&SERVICE_COLUMNS, &services.iter().map(row).collect::<Vec<_>>())?;
    if services.iter().any(|summary| summary.running < summary.desired) {
        context.warn_of_standby();
    }
    Ok(())
}

/// Returns the row of a service in the table. Unlike the JSON, it lists the URLs of the routes among the ports.
fn service_for_people(summary: &ServiceSummary) -> Value {
    let ServiceSummary { running, desired, completed, .. } = summary;
    let mut row = rows::service(summary);

    let mut addresses = Vec::new();
    let ports = word(&row["ports"]);
    if !ports.is_empty() {
        addresses.push(ports);
    }
    let routes = route::of(&summary.service.spec.annotations.labels);
    addresses.extend(routes.iter().take(LISTED_ROUTES).map(HttpRoute::url));
    if routes.len() > LISTED_ROUTES {
        addresses.push(format!("+{}", routes.len() - LISTED_ROUTES));
    }
    row["ports"] = addresses.join(",").into();

    let has_schedule = summary.service.spec.annotations.labels.contains_key(SCHEDULE.key);
    let replicas = if summary.service.awaits_first_run() && !has_schedule {
        format!("{running} ({})", summary.service.first_run_outlook())
    } else if summary.service.spec.mode.is_job() {
        format!("{running} ({completed}/{desired} completed)")
    } else if summary.is_done() {
        "done".to_owned()
    } else {
        format!("{running}/{desired}")
    };
    row["replicas"] = replicas.into();
    row
}

/// Runs `skep node ps`. Without `nodes` it lists the tasks of the node that answers.
pub fn node_ps(context: &mut CommandContext, nodes: &[String], args: &TaskListArgs) -> Result<(), Failure> {
    let nodes = if nodes.is_empty() { vec!["self".to_owned()] } else { nodes.to_vec() };
    tasks(context, TaskFilter::default().with_nodes(nodes), args)
}

/// Lists the tasks in `scope` that match the user's filters.
pub fn tasks(context: &mut CommandContext, scope: TaskFilter, args: &TaskListArgs) -> Result<(), Failure> {
    tasks_except(context, scope, args, &BTreeSet::new())
}

/// Lists tasks as [`tasks`] does, except those in `hidden`.
pub fn tasks_except(
    context: &mut CommandContext,
    scope: TaskFilter,
    args: &TaskListArgs,
    hidden: &BTreeSet<ObjectId>,
) -> Result<(), Failure> {
    let mut filter = narrow(scope, &args.filter)?;
    for node in &mut filter.nodes {
        *node = resolve_self(context, node)?;
    }
    let format = args.format.get(args.quiet);
    let now_ms = wall_ms();
    let is_brief = context.ui.is_brief(args.quiet);
    let for_people = |summary: &TaskSummary| task_for_people(summary, args.no_trunc, now_ms);
    let row_of = context.ui.pick::<&dyn Fn(&TaskSummary) -> Value>(&rows::task, &for_people);
    let keep = |summary: TaskSummary| {
        let row = match format {
            Some(_) => format::rows::task(&summary, args.no_trunc, now_ms),
            None if is_brief => Value::Null,
            None => row_of(&summary),
        };
        (task_order(&summary), ListedTask { id: summary.task.id, live: LiveTask::of(&summary.task), row })
    };
    let listed = context.client.tasks_as(&filter, context.stale, context.timeout, keep);
    let mut listed = listed.map_err(cannot("list", "tasks"))?;
    listed.retain(|(_, task)| !hidden.contains(&task.id));
    listed.order_by(|(one, _), (other, _)| one.cmp(other));
    let mut tasks: Vec<ListedTask> = listed.into_iter().map(|(_, task)| task).collect();

    if is_brief && format.is_none() {
        ids(context, tasks.iter().map(|task| task.id))?;
        return Ok(());
    }
    mark_unconfirmed_tasks(context, &mut tasks)?;
    let rows = tasks.into_iter().map(|task| task.row);
    if let Some(format) = format {
        format.print(&context.ui, &format::rows::TASK, format::rows::tasks(format, rows))?;
    } else {
        context.ui.rows(&TASK_COLUMNS, &rows.collect::<Vec<_>>())?;
    }
    Ok(())
}

/// What a list keeps of a task. It does not keep the whole task, because there may be very many.
struct ListedTask {
    id: ObjectId,
    /// It is `None` if the task has ended or has no node.
    live: Option<LiveTask>,
    row: Value,
}

/// Where a task that has not ended is supposed to run.
struct LiveTask {
    node: NodeId,
    executor: String,
    state: TaskState,
}

impl LiveTask {
    fn of(task: &Task) -> Option<Self> {
        let state = task.status.state;
        if state.is_terminal() {
            return None;
        }
        Some(Self { node: task.node_id?, executor: task.spec.executor().to_owned(), state })
    }
}

/// Marks the rows of the tasks whose state may be outdated, because their node cannot report it.
fn mark_unconfirmed_tasks(context: &mut CommandContext, tasks: &mut [ListedTask]) -> Result<(), Failure> {
    let node_ids = tasks.iter().filter_map(|task| Some(task.live.as_ref()?.node)).collect();
    // A worker lists only its own tasks, and knows no nodes.
    if context.stale && context.lone_node().is_some_and(|status| status.role == RaftState::Worker) {
        return Ok(());
    }
    let nodes = read_nodes(context, &node_ids).map_err(cannot("list", "tasks"))?;
    let lone_manager = context.manager_without_leader();
    for task in tasks {
        let Some(live) = &task.live else { continue };
        if let Some(node) = nodes.get(&live.node)
            && let Some(doubt) = doubt(node, &live.executor, live.state)
        {
            mark_unconfirmed(&mut task.row, doubt, &context.ui);
        } else if lone_manager.is_some_and(|manager| manager != live.node) {
            mark_unconfirmed(&mut task.row, "this manager has no leader", &context.ui);
        }
    }
    Ok(())
}

/// Adds the user's `--filter` terms to the filter of the command. A term that would widen the list is refused.
fn narrow(scope: TaskFilter, terms: &[TaskFilterTerm]) -> Result<TaskFilter, Failure> {
    let mut filter = scope.clone();
    let mut common = Vec::new();
    for term in terms.iter().cloned() {
        match term {
            // A task matches if it has any of a field's values, so one more value would widen the list.
            TaskFilterTerm::Service(_) if !scope.services.is_empty() => {
                return Err(Failure::usage("--filter service= does not apply here; name services as arguments"));
            }
            TaskFilterTerm::Node(_) if !scope.nodes.is_empty() => {
                return Err(Failure::usage("--filter node= does not apply here; name nodes as arguments"));
            }
            TaskFilterTerm::Service(service) => filter.services.push(service),
            TaskFilterTerm::Node(node) => filter.nodes.push(node),
            TaskFilterTerm::State(state) => filter.states.push(state),
            TaskFilterTerm::DesiredState(state) => filter.desired_states.push(state),
            TaskFilterTerm::Common(term) => common.push(term),
        }
    }
    let common = parse::filters(&common)?;
    for (key, value) in common.labels {
        let wanted = filter.labels.entry(key.clone()).or_default();
        if value.is_some() && wanted.is_some() && *wanted != value {
            return Err(Failure::usage(format!(
                "--filter label={key}= does not apply here; the command sets that label"
            )));
        }
        *wanted = wanted.take().or(value);
    }
    Ok(filter.with_id_prefixes(common.id_prefixes).with_name_prefixes(common.name_prefixes))
}

/// Reads these nodes. If they are many, it reads all nodes instead.
fn read_nodes(context: &mut CommandContext, nodes: &BTreeSet<NodeId>) -> Result<BTreeMap<NodeId, Box<Node>>, Failure> {
    if nodes.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut filter = Filter::default();
    if nodes.len() <= MAX_NAMED_NODES {
        filter.id_prefixes = nodes.iter().map(NodeId::to_string).collect();
    }
    let by_id = |object| if let Object::Node(node) = object { Some((node.id, node)) } else { None };
    let listed = context.client.list_as(Kind::Node, &filter, true, context.timeout, by_id)?;
    Ok(listed.into_iter().flatten().collect())
}

/// Returns why the node cannot confirm the state of a task that has not ended, or `None` if it can.
fn doubt(node: &Node, executor: &str, state: TaskState) -> Option<&'static str> {
    if node.status.state == NodeState::Down || node.is_awaited() {
        return Some("its node is not connected");
    }
    if node.description.is_shutting_down() {
        return Some("its node is shutting down");
    }
    let is_unavailable = matches!(node.description.executor(executor), ExecutorState::Unavailable(_));
    (is_unavailable && state >= TaskState::Starting).then_some("its node's shim or engine is unavailable")
}

/// Marks the row of a task as unconfirmed. Only the rows of `--format` have the field `CurrentState`.
fn mark_unconfirmed(row: &mut Value, doubt: &str, ui: &Ui) {
    if let Some(state) = row.get_mut("CurrentState") {
        *state = format!("{} (unconfirmed)", word(state)).into();
    } else {
        let mark = ui.pick::<fn(&mut Value, &str)>(mark_document, mark_cells);
        mark(row, doubt);
    }
}

fn mark_document(row: &mut Value, _doubt: &str) {
    row["confirmed"] = false.into();
}

fn mark_cells(row: &mut Value, doubt: &str) {
    row["state"] = format!("{}?", word(&row["state"])).into();
    row["error"] = format!("{doubt}; this is the last known state").into();
}

/// Returns the row of a task in the table. The id and the error are shortened unless `is_whole`.
fn task_for_people(summary: &TaskSummary, is_whole: bool, now_ms: u64) -> Value {
    let mut row = rows::task(summary);
    row["since"] = short_duration(now_ms.saturating_sub(summary.task.state_since().0) / 1000 * 1000).into();
    let mut error = word(&row["error"]).split_whitespace().collect::<Vec<_>>().join(" ");
    if !is_whole {
        row["id"] = word(&row["id"])[..objects::SHORT_ID].into();
        if let Some((end, _)) = error.char_indices().nth(SHORT_ERROR) {
            error.replace_range(end.., "...");
        }
    }
    row["error"] = error.into();
    row
}

/// Returns what `skep service inspect` shows of a service.
pub fn service_document(context: &mut CommandContext, service: &str) -> Result<Value, Failure> {
    let read = context.client.service(service, context.stale, context.timeout);
    let summary = read.map_err(cannot("show service", service))?;
    let mut document = json!(summary.service);
    document["tasks"] = json!({
        "running": summary.running,
        "desired": summary.desired,
        "completed": summary.completed,
        "up_to_date": summary.up_to_date,
    });
    let routes = route::of(&summary.service.spec.annotations.labels);
    if !routes.is_empty() {
        document["urls"] = routes.iter().map(HttpRoute::url).collect();
    }
    // People do not get the previous spec, because it would double the length of the page. A tree leaves out null.
    if let Some(previous_spec) = document.get_mut("previous_spec") {
        *previous_spec = context.ui.pick(previous_spec.take(), Value::Null);
    }
    Ok(document)
}

/// Returns what `skep task inspect` shows of a task.
pub fn task_document(context: &mut CommandContext, task: &str) -> Result<Value, Failure> {
    let summary = context.client.task(task, context.stale, context.timeout).map_err(cannot("show task", task))?;
    let mut document = json!(summary.task);
    document["name"] = summary.name.into();
    document["node_name"] = summary.node_name.into();
    Ok(document)
}

const SERVICE_COLUMNS: [(&str, &str); 7] = [
    ("ID", "id"),
    ("NAME", "name"),
    ("MODE", "mode"),
    ("REPLICAS", "replicas"),
    ("IMAGE", "image"),
    ("PORTS", "ports"),
    ("UPDATE", "update_state"),
];

const TASK_COLUMNS: [(&str, &str); 9] = [
    ("ID", "id"),
    ("NAME", "name"),
    ("NODE", "node"),
    ("DESIRED", "desired_state"),
    ("STATE", "state"),
    ("SINCE", "since"),
    ("PID", "pid"),
    ("PORTS", "ports"),
    ("ERROR", "error"),
];

const LISTED_ROUTES: usize = 2;
/// How many characters of an error a table shows.
const SHORT_ERROR: usize = 80;
/// Up to this many nodes are asked for by id. If there are more, all nodes are listed.
const MAX_NAMED_NODES: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::command::parse::FilterTerm;

    #[test]
    fn a_filter_narrows_the_labels_of_the_scope_and_never_replaces_them() {
        let label = |key: &str, value: Option<&str>| (key.to_owned(), value.map(str::to_owned));
        let narrowed = |(key, value)| {
            let scope = TaskFilter::default().with_labels([label("stack", Some("one"))].into());
            narrow(scope, &[TaskFilterTerm::Common(FilterTerm::Label(key, value))])
                .ok()
                .map(|filter| filter.labels.into_iter().collect::<Vec<_>>())
        };
        assert_eq!(narrowed(label("tier", None)).unwrap(), [label("stack", Some("one")), label("tier", None)]);
        assert_eq!(narrowed(label("stack", None)).unwrap(), [label("stack", Some("one"))]);
        assert_eq!(narrowed(label("stack", Some("two"))), None);
    }
}
