//! Decides from the entry nodes' probes whether a new task can take over its routes.
//!
//! A task has answered when one entry node reaches it on all ports of its routes, and so does every entry node that reached the
//! task before it. An entry node that is down or silent, has a fault or reports no probes does not count. With none, health alone decides.
//! An entry node that withholds its visitors from the task, because only other tasks pass their visits, does not reach it.

use std::collections::{BTreeMap, BTreeSet};

use super::isolation;
use super::record::Cause;
use super::view::{Entry, View};
use crate::controller::Changed;
use crate::{https, records, settings};
use skep_base::types::object::{Node, Service, Task};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::entry::{EntryReport, ProbeResult, Probes};
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::route;
use skep_base::types::workload::https::visit::{VisitOutcome, Withheld, suggests_start};
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

/// What the entry nodes that count have found, for the routes of one service.
#[derive(Default)]
pub(crate) struct RouteProbes<'a> {
    ports: BTreeSet<u16>,
    entry_nodes: Vec<EntryNode<'a>>,
    /// Whether all hosts of the routes are paused. A task may then answer 503 on purpose.
    is_paused: bool,
}

/// An entry node gets no answer from a task.
pub(crate) struct Unanswered {
    pub result: ProbeResult,
    entry_node: String,
    port: u16,
    /// What the visits have found, if the task has answered its probes. A failed visit has the `result` `Silent`.
    visit: Withheld,
}

struct EntryNode<'a> {
    node: &'a Node,
    probes: Probes,
    withheld_tasks: BTreeMap<ObjectId, Withheld>,
    /// It follows the service as it is. An earlier answer may have been in another scheme.
    is_up_to_date: bool,
}

impl<'a> RouteProbes<'a> {
    pub fn of(state: &'a State, service: &Service) -> Self {
        let ports = route::ports(&service.spec.annotations.labels);
        if ports.is_empty() {
            return Self::default();
        }
        let settings = https::settings(state);
        let entry_node = |report: EntryReport| {
            let node = state.node(report.node)?;
            let serves = report.fault.is_none() && node.takes_traffic() && https::is_entry(settings.as_ref()?, node);
            if !serves || node.is_silent() {
                return None;
            }
            Some(EntryNode {
                node,
                probes: report.probes?,
                withheld_tasks: report.withheld_tasks,
                is_up_to_date: report.applied >= service.meta.version,
            })
        };
        let routes = route::of(&service.spec.annotations.labels);
        let is_paused = routes.iter().all(|route| records::get::<Pause>(state, &route.host).is_some());
        Self { ports, entry_nodes: records::list(state).filter_map(entry_node).collect(), is_paused }
    }

    pub fn has_routes(&self) -> bool {
        !self.ports.is_empty()
    }

    /// The entry nodes that get an answer from the task.
    pub fn reaching(&self, task: &Task) -> Vec<NodeId> {
        let reaches = |entry_node: &&EntryNode<'_>| {
            let ports = entry_node.probes.get(&task.id);
            ports.is_some_and(|ports| ports.values().any(|result| *result == ProbeResult::Answered))
        };
        self.entry_nodes.iter().filter(reaches).take(MAX_REQUIRED).map(|it| it.node.id).collect()
    }

    /// Returns the visit of a task that gets no visitors, if its answer shows that its program has finished its start.
    pub fn started_answer(&self, task: &Task) -> Option<Withheld> {
        let mut visits = self.entry_nodes.iter().filter_map(|it| it.withheld_tasks.get(&task.id).copied());
        visits.find(|visit| !suggests_start(visit.outcome.and_then(VisitOutcome::status)))
    }

    /// The worst result that keeps the task from counting as answered. All entry nodes in `required` must reach it.
    pub fn unanswered(&self, task: &Task, required: &[NodeId]) -> Option<Unanswered> {
        // No entry node knows such a task, and the load of its dump must not wait for one.
        if isolation::is_isolated(task) {
            return None;
        }
        let is_reached = self.entry_nodes.iter().any(|it| self.failure(it, task).is_none());
        let awaited = self.entry_nodes.iter().filter(|it| !is_reached || required.contains(&it.node.id));
        awaited.filter_map(|it| self.failure(it, task)).max_by_key(|failure| failure.result)
    }

    fn failure(&self, entry_node: &EntryNode<'_>, task: &Task) -> Option<Unanswered> {
        let results = if entry_node.is_up_to_date { entry_node.probes.get(&task.id) } else { None };
        let result_of = |port: &u16| results.and_then(|it| it.get(port)).copied().unwrap_or(ProbeResult::Pending);
        let (mut result, port) = self.ports.iter().map(|port| (result_of(port), *port)).max()?;
        let mut visit = Withheld::default();
        if result == ProbeResult::Answered {
            visit = *entry_node.withheld_tasks.get(&task.id)?;
            if self.is_paused && visit.outcome == Some(VisitOutcome::ServerError(503)) {
                return None;
            }
            result = if visit.outcome.is_some() { ProbeResult::Silent } else { ProbeResult::Pending };
        }
        Some(Unanswered { result, entry_node: entry_node.node.description.hostname.clone(), port, visit })
    }
}

impl Unanswered {
    /// How long a running task may stay like this.
    pub fn limit_ms(&self, view: &View<'_>, task: &Task) -> u64 {
        let deadline_ms = view.settings.update_deadline_ms;
        let start_period_ms = settings::start_period_ms(&task.spec).map(|period_ms| period_ms.max(REFUSAL_MS));
        if let Some(outcome) = self.visit.outcome {
            return match (suggests_start(outcome.status()), self.visit.has_lasted) {
                (true, _) => start_period_ms.unwrap_or(deadline_ms),
                (false, true) => deadline_ms.min(REFUSAL_MS),
                (false, false) => deadline_ms,
            };
        }
        // Without a health check, nothing says that the task has finished its start.
        let has_check = task.spec.container().is_some_and(|it| it.has_health_check());
        match self.result {
            // A short deadline must not fail a task for an entry node that is about to be marked down.
            ProbeResult::Pending | ProbeResult::Answered => deadline_ms.max(LOST_NODE_MS),
            ProbeResult::BadResponse => deadline_ms.min(REFUSAL_MS),
            _ if !has_check => deadline_ms,
            ProbeResult::Refused | ProbeResult::Silent => deadline_ms.min(start_period_ms.unwrap_or(REFUSAL_MS)),
            ProbeResult::Unreachable => deadline_ms.min(LOST_NODE_MS),
        }
    }

    /// Says what the task does, as a predicate.
    pub fn text(&self) -> String {
        if let Some(what) = self.visit.outcome.map(VisitOutcome::text) {
            return format!("{what} on its route");
        }
        let Self { entry_node, port, .. } = self;
        match self.result {
            ProbeResult::Pending | ProbeResult::Answered => format!("waits for the probe of entry node {entry_node}"),
            ProbeResult::Silent => format!("accepts connections to port {port} of its route, and does not answer"),
            ProbeResult::Unreachable => format!("cannot be reached from entry node {entry_node}"),
            ProbeResult::Refused => format!("refuses connections to port {port} of its route"),
            ProbeResult::BadResponse => format!("does not speak the scheme of its route on port {port}"),
        }
    }

    /// As [`Self::text`], with what to do about it.
    pub fn text_with_remedy(&self) -> String {
        let remedy = match self.result {
            _ if self.visit.outcome.is_some() => {
                "see its log; if the site works, name a path to probe in the label skep.probe".to_owned()
            }
            ProbeResult::Refused => format!("it must listen on 0.0.0.0:{}, or the route must name its port", self.port),
            ProbeResult::BadResponse | ProbeResult::Silent => {
                "check the route's port, and its scheme: http, https or h2c".to_owned()
            }
            ProbeResult::Pending | ProbeResult::Answered | ProbeResult::Unreachable => {
                "`skep doctor --all` tests the paths between the nodes".to_owned()
            }
        };
        format!("{} ({remedy})", self.text())
    }
}

/// The answer that a replacement still waits for, although its task is healthy.
pub(crate) fn awaited(view: &View<'_>, entry: &Entry<'_>) -> Option<Unanswered> {
    // A drain must also empty its node of a service whose route does not work.
    let is_move = matches!(entry.record.replacement, Some((Cause::Move | Cause::Renewal, _)));
    let is_idle_move = is_move && entry.record.reached_by.is_empty();
    if is_idle_move || !entry.task.is_serving() {
        return None;
    }
    view.probes().unanswered(entry.task, &entry.record.reached_by)
}

/// Whether the change may alter what [`RouteProbes::of`] returns.
pub(super) fn may_change(state: &State, change: Changed<'_>) -> bool {
    match change {
        Changed::Record { old, new } => {
            new.or(old).is_some_and(|it| it.is::<EntryReport>() || it.is::<HttpsSettings>() || it.is::<Pause>())
        }
        Changed::Node { old: Some(node), .. } => records::get::<EntryReport>(state, &node.id.to_string()).is_some(),
        _ => false,
    }
}

const REFUSAL_MS: u64 = 30_000;
/// A lost node is marked down within this time. Its loss says nothing about the new spec.
const LOST_NODE_MS: u64 = 90_000;
/// The ids must fit into the labels of a task.
const MAX_REQUIRED: usize = 16;
