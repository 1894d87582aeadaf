//! The tasks and the plots of one service, and the log of a service or a stack. Only `skep ui` serves them, because they are private.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::time::Duration;

use serde_json::{Value, json};

use super::access::{Access, Audience, Part};
use super::stack::Selection;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::NodeId;
use skep_base::types::finding::FindingKey;
use skep_base::types::workload::revision::{DeployOutcome, StackHistory};
use skep_base::types::workload::trend::{DAY, HOUR, Subject, Trend};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::{TaskFilter, TaskSummary};
use skep_transport::client::{Client, ClientError, LogEvent, LogOptions, Logs};

/// Returns what `skep service why` and `skep service ps` say.
pub(super) fn tasks(client: &mut Client, service: &str) -> Result<Value, ClientError> {
    let why = client.explain_service(service, true, TIMEOUT)?;
    let tasks = client.tasks(&TaskFilter::of_service(service), true, TIMEOUT)?;
    Ok(json!({ "why": why, "task_count": tasks.len(), "tasks": task_rows(tasks) }))
}

/// Live tasks come first, and then the newest.
pub(super) fn task_rows(mut tasks: Vec<TaskSummary>) -> Value {
    tasks.order_by_key(|summary| (summary.task.status.state.is_terminal(), Reverse(summary.task.status.timestamp)));
    let row = |TaskSummary { task, name, node_name, .. }: &TaskSummary| {
        json!({
            "name": name,
            "node": node_name,
            "node_key": task.node_id.map(|node| FindingKey::Node(node).to_string()),
            "state": task.status.state,
            "has_ended": task.status.state.is_terminal(),
            "age_ms": wall_ms().saturating_sub(task.status.timestamp.0),
            "error": task.status.error,
        })
    };
    tasks.iter().take(MAX_TASKS).map(row).collect()
}

/// Returns the figures of a service and of one of its sites, the deploys of its stack, and the nodes that gave no figures.
pub(super) fn plots(client: &mut Client, service: &str, site: Option<&str>) -> Result<Value, ClientError> {
    Access::read(client, Audience::User)?.require(Part::Figures)?;
    let annotations = Selection::Service(service).services(client)?.remove(0).service.spec.annotations;
    // The service may have run on any node during the day.
    let overview = client.overview(TIMEOUT)?;
    let nodes: BTreeMap<NodeId, &String> = overview.nodes.iter().map(|node| (node.id, &node.name)).collect();
    let dialer = client.dialer();
    let mut silent = BTreeMap::new();
    let mut gather = |subject: Subject| {
        let mut sum = Trend::default();
        for (node, answer) in dialer.trend(nodes.keys().copied().collect(), subject, NODE_TIMEOUT) {
            match answer {
                Ok(trend) => sum.merge(trend),
                Err(reason) => drop(silent.insert(nodes[&node], reason)),
            }
        }
        sum
    };
    let of_service = gather(Subject::Service(annotations.name));
    let of_site = site.map(|address| gather(Subject::Site(address.to_owned())));

    let mut deploys = Vec::new();
    if let Some(stack) = annotations.labels.get(STACK_LABEL)
        && let Some(history) = client.record::<StackHistory>(stack, true, TIMEOUT)?
    {
        for revision in history.value.revisions.iter().filter(|revision| revision.outcome != DeployOutcome::Found) {
            let time_s = revision.began.0 / 1000;
            deploys.push(json!({ "time_s": time_s, "revision": revision.number, "outcome": revision.outcome }));
        }
    }
    Ok(json!({
        "now_s": wall_ms() / 1000,
        "spans": { "hour": HOUR, "day": DAY },
        "service": of_service,
        "site": of_site,
        "deploys": deploys,
        "silent": silent,
        "asked_count": nodes.len(),
        "node_count": overview.node_count,
    }))
}

pub(super) fn open_log(client: &mut Client, selection: Selection<'_>) -> Result<Logs, ClientError> {
    Access::read(client, Audience::User)?.require(Part::Logs)?;
    let task_count: u64 = selection.services(client)?.iter().map(|summary| summary.desired).sum();
    let mut options = LogOptions::default();
    options.follow = true;
    options.tail = Some((TAIL_LINES / task_count.max(1)).max(MIN_TAIL_LINES));
    options.stale = true;
    client.logs(selection.task_filter(), options, TIMEOUT)
}

/// Writes a line of JSON for each line of the log, until the log ends or the browser leaves.
pub(super) fn send_log(log: Logs, browser: impl Write) -> io::Result<()> {
    let mut browser = BufWriter::new(browser);
    for event in log {
        match event {
            Ok(LogEvent::Line { name, line, .. }) => {
                let text = String::from_utf8_lossy(&line.text[..line.text.len().min(MAX_LINE_BYTES)]);
                writeln!(browser, "{}", json!({ "at_ms": line.time_ns / 1_000_000, "task": name, "text": text }))?;
            }
            Ok(LogEvent::NodeUnavailable { node_name, reason }) => {
                let error = format!("the lines of node {node_name} are missing: {reason}");
                writeln!(browser, "{}", json!({ "error": error }))?;
            }
            // Only a write reveals that the browser has left.
            Ok(_) => {
                writeln!(browser)?;
                browser.flush()?;
            }
            Err(error) => {
                writeln!(browser, "{}", json!({ "error": error.status().message }))?;
                break;
            }
        }
    }
    browser.flush()
}

const TIMEOUT: Duration = Duration::from_secs(10);
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_TASKS: usize = 20;
/// The tasks share these lines from before the page was opened.
const TAIL_LINES: u64 = 2000;
const MIN_TAIL_LINES: u64 = 10;
const MAX_LINE_BYTES: usize = 8 << 10;
