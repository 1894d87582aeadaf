//! `ui/plots.json`: the figures of a service and of one of its sites, and the deploys of its stack. Only `skep ui` serves it.
//!
//! Each node keeps its own figures, and loses them when its daemon restarts. The sum of the others is then too low, and may
//! be zero. So a step is marked as partial if it lacks a node that should have figures for it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;
use serde_json::{Value, json};

use super::access::{Access, Audience, Part};
use super::stack::Selection;
use skep_base::sys::time::wall_ms;
use skep_base::types::NodeId;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackHistory, StackLease};
use skep_base::types::workload::trend::{DAY, Figures, HOUR, Series, Span, Subject, Trend};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_transport::client::{Client, ClientError};

pub(super) fn read(client: &mut Client, service: &str, site: Option<&str>) -> Result<Value, ClientError> {
    Access::read(client, Audience::User)?.require(Part::Figures)?;
    let selection = Selection::Service(service);
    let annotations = selection.services(client)?.remove(0).service.spec.annotations;
    // The service may have run on any node during the day.
    let overview = client.overview(TIMEOUT)?;
    let nodes: BTreeMap<NodeId, &String> = overview.nodes.iter().map(|node| (node.id, &node.name)).collect();
    let dialer = client.dialer();
    let mut silent = BTreeMap::new();
    let mut gather = |subject: Subject, mut duties: Vec<Duty>| {
        duties.retain(|duty| nodes.contains_key(&duty.node));
        let mut trends = BTreeMap::new();
        for (node, answer) in dialer.trend(nodes.keys().copied().collect(), subject, NODE_TIMEOUT) {
            match answer {
                Ok(trend) => drop(trends.insert(node, trend)),
                Err(reason) => drop(silent.insert(nodes[&node], reason)),
            }
        }
        json!({
            "hour": steps(&trends, |trend| &trend.hour, HOUR, &duties),
            "day": steps(&trends, |trend| &trend.day, DAY, &duties),
        })
    };

    let tasks = client.tasks(&TaskFilter::of_service(service), true, TIMEOUT)?;
    let duties = tasks.iter().filter_map(|summary| Duty::of_task(&summary.task)).collect();
    let of_service = gather(Subject::Service(annotations.name), duties);
    let mut of_site = None;
    if let Some(address) = site {
        let entry_nodes = client.https_status(true, TIMEOUT)?.entry_nodes;
        let duties = entry_nodes.iter().map(|node| Duty { node: node.id, time_s: 0..u64::MAX }).collect();
        of_site = Some(gather(Subject::Site(address.to_owned()), duties));
    }
    let deploys = match annotations.labels.get(STACK_LABEL) {
        Some(stack) => deploys(client, stack)?,
        None => Vec::new(),
    };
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

/// Returns the oldest first. A deploy that is under way has no revision yet.
fn deploys(client: &mut Client, stack: &str) -> Result<Vec<Value>, ClientError> {
    let lease = client.record::<StackLease>(stack, true, TIMEOUT)?.map(|record| record.value);
    let history = client.record::<StackHistory>(stack, true, TIMEOUT)?.map(|record| record.value).unwrap_or_default();
    let mut marks = Vec::new();
    for revision in history.revisions.iter().filter(|revision| revision.outcome != DeployOutcome::Found) {
        marks.push(
            json!({ "time_s": revision.began.0 / 1000, "revision": revision.number, "outcome": revision.outcome }),
        );
    }
    if let Some(lease) = lease.filter(|lease| matches!(lease.purpose, Purpose::Deploy | Purpose::Rollback(_))) {
        marks.push(json!({ "time_s": lease.began.0 / 1000, "revision": null, "outcome": "running" }));
    }
    Ok(marks)
}

/// A time for which a node should have figures.
struct Duty {
    node: NodeId,
    time_s: Range<u64>,
}

impl Duty {
    fn of_task(task: &Task) -> Option<Self> {
        let since_s = task.state_since().0 / 1000;
        let time_s = match task.status.state {
            TaskState::Running => since_s..u64::MAX,
            // The store has no time at which such a task began to run, and its last reading may have come too late.
            TaskState::Complete | TaskState::Shutdown | TaskState::Failed | TaskState::Orphaned => {
                task.meta.created_at.0 / 1000 + HOUR.step_s..since_s.saturating_sub(READING_DELAY_S)
            }
            _ => return None,
        };
        Some(Self { node: task.node_id?, time_s })
    }
}

#[derive(Debug, Serialize)]
struct Step {
    time_s: u64,
    figures: Figures,
    is_partial: bool,
}

/// Adds up one series of all nodes. A step for which no node has figures is absent.
fn steps(trends: &BTreeMap<NodeId, Trend>, series: fn(&Trend) -> &Series, span: Span, duties: &[Duty]) -> Vec<Step> {
    let mut sum = Trend::default();
    for trend in trends.values() {
        sum.merge(trend.clone());
    }
    let is_lost = |duty: &Duty, time_s: u64| {
        // A node reads its counters when a step ends.
        let was_due = duty.time_s.contains(&(time_s + span.step_s - 1));
        was_due && !trends.get(&duty.node).is_some_and(|trend| series(trend).contains_key(&time_s))
    };
    let step = |(&time_s, &figures)| Step { time_s, figures, is_partial: duties.iter().any(|it| is_lost(it, time_s)) };
    series(&sum).iter().map(step).collect()
}

const TIMEOUT: Duration = Duration::from_secs(10);
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const READING_DELAY_S: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    /// The first node has figures for four steps, and the second only for the last. Returns which steps are partial.
    fn check(node: u128, time_s: Range<u64>) -> Vec<bool> {
        let trend = |times_s: &[u64]| Trend {
            hour: times_s.iter().map(|time_s| (*time_s, Figures::default())).collect(),
            ..Trend::default()
        };
        let trends = [(NodeId(1), trend(&[0, 30, 60, 90])), (NodeId(2), trend(&[90]))].into();
        let duty = Duty { node: NodeId(node), time_s };
        steps(&trends, |trend| &trend.hour, HOUR, &[duty]).iter().map(|step| step.is_partial).collect()
    }

    #[test]
    fn a_step_is_partial_if_a_node_that_served_at_its_end_has_no_figures() {
        assert_eq!(check(1, 0..u64::MAX), [false; 4]);
        assert_eq!(check(2, 0..u64::MAX), [true, true, true, false], "the node has restarted");
        assert_eq!(check(2, 100..u64::MAX), [false; 4], "its task is new");
        assert_eq!(check(3, 40..70), [false, true, false, false], "a silent node had a task for a while");
    }
}
