//! Says what is wrong with a service. `why`, `status`, alerts, the verdict of a deploy and the page all read it here.
//!
//! Nothing is stored. A diagnosis follows from the same facts that the orchestrator decides from, so any manager can make it,
//! and a new leader finds the same.
//!
//! | file | job |
//! |---|---|
//! | `symptom` | finds why a slot does not do its work, as a value |
//! | `flaws` | finds what is amiss with a task that counts as running |
//! | `crashes` | defines a crash loop |
//! | `down` | defines when a service is down |
//! | `counts` | counts the tasks, and says whether they and their update have converged |
//! | `health` | adds the times from which alerts are decided, and can read single slots |
//! | `readiness` | says what else a deploy must know of the new tasks |
//! | `placement` | says why a task has no node, and `unplaceable` whether any node could ever take it |
//! | `words` | words a symptom for an admin or a deployer, and may quote the task |
//! | `outline` | words it for a viewer and for the summary of an alert, and cannot quote anything |
//!
//! Not here: what a reader does about a symptom. Alerts wait until it has lasted (`control::findings`), and a deploy compares it
//! with what was before (`verdict`). Advice on lost data needs the backups, so `control::workload::explain` adds that.

mod counts;
mod crashes;
mod down;
mod flaws;
pub mod health;
mod outline;
mod placement;
pub mod readiness;
mod symptom;
mod unplaceable;
mod words;

pub use counts::summary;
pub use crashes::may_be_in_loop;
pub use down::{is_down, serving_tasks};
pub(crate) use flaws::Flaw;
pub use outline::Outline;
pub use symptom::RECENT_RESTART_MS;
pub(crate) use symptom::Symptom;

use self::placement::Placements;
use crate::allocator::{TaskPorts, fixed_address, links, networks, port_name};
use crate::backup::standby;
use crate::encryption;
use crate::https::judge;
use crate::orchestrator::renewal;
use crate::orchestrator::view::{Slot, View};
use skep_base::types::object::{NodeState, PublishMode, Service, Task, UpdateState};
use skep_base::types::workload::{Convergence, DOCKER_EXECUTOR, ServiceSummary};
use skep_consensus::store::State;

/// All that is not as it should be with one service, at one moment.
pub struct Diagnosis<'a> {
    pub summary: ServiceSummary,
    pub(crate) conditions: Vec<Condition<'a>>,
    view: View<'a>,
    placements: Placements,
}

/// A symptom, and what has it.
pub(crate) enum Condition<'a> {
    Service(ServiceSymptom<'a>),
    Task(&'a Task, Symptom<'a>),
}

/// What is wrong with a service as a whole.
pub(crate) enum ServiceSymptom<'a> {
    /// The swarm starts no task after a restore.
    Standby,
    UpdateFailed {
        reason: String,
        is_rolled_back: bool,
    },
    /// A global service belongs on no node.
    NoEligibleNode,
    /// A certificate that the tasks mount is missing or bad, or they have not got its renewal.
    Certificate(String),
    PortClosed {
        node: &'a str,
        port: String,
        error: &'a str,
    },
    /// The subnet of a network overlaps one of a node's own.
    SubnetConflict(String),
    /// `fixed` is the address that the service asks for, if it does.
    NoAddress {
        network: &'a str,
        subnet: String,
        fixed: Option<String>,
    },
    TunnelFault(String),
}

impl<'a> Diagnosis<'a> {
    /// Reads all tasks of the service.
    pub fn of(now_ms: u64, state: &'a State, service: &'a Service) -> Self {
        let view = View::new(now_ms, state, service);
        let slots: Vec<Slot<'a>> = view.slots().into_values().collect();
        let summary = counts::of_slots(&view, &slots);
        let mut conditions = Vec::new();
        if !view.settings.is_stopped && standby::holds(state, service) {
            conditions.push(Condition::Service(ServiceSymptom::Standby));
        } else {
            let task_ports = TaskPorts::of(state);
            for slot in &slots {
                for (task, symptom) in symptom::all(&view, slot) {
                    conditions.push(Condition::Task(task, symptom));
                }
                for task in slot.wanted().map(|entry| entry.task) {
                    let flaws = Flaw::all(state, task, &task_ports).into_iter();
                    conditions.extend(flaws.map(|flaw| Condition::Task(task, Symptom::Flaw(flaw))));
                }
            }
            if !view.settings.is_stopped && !service.awaits_first_run() {
                conditions.extend(service_symptoms(&view, &summary).into_iter().map(Condition::Service));
            }
        }
        Self { summary, conditions, view, placements: Placements::default() }
    }

    /// Returns whether a task was restarted within [`RECENT_RESTART_MS`], or has not served since its restart.
    pub fn has_restarts(&self) -> bool {
        self.conditions.iter().any(|condition| matches!(condition, Condition::Task(_, Symptom::Restarted { .. })))
    }
}

fn service_symptoms<'a>(view: &View<'a>, summary: &ServiceSummary) -> Vec<ServiceSymptom<'a>> {
    let View { state, service, now_ms, .. } = *view;
    let mut symptoms = Vec::new();
    if let Convergence::Failed { reason, .. } = &summary.update {
        let is_rolled_back = view.update_state() == UpdateState::RollbackCompleted;
        symptoms.push(ServiceSymptom::UpdateFailed { reason: reason.clone(), is_rolled_back });
    }
    if service.spec.mode.is_global() && summary.desired == 0 {
        symptoms.push(ServiceSymptom::NoEligibleNode);
    }
    if let Some(found) = judge::mounts(state, now_ms)(service) {
        symptoms.push(ServiceSymptom::Certificate(found.problem.sentence()));
    }
    if let Some(lag) = renewal::lag(now_ms, state, service) {
        symptoms.push(ServiceSymptom::Certificate(lag.text));
    }

    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    for port in ports.filter(|port| port.publish_mode == PublishMode::Ingress).map(port_name) {
        for node in state.nodes().filter(|node| node.status.state == NodeState::Ready) {
            if let Some(error) = node.description.port_error(&port) {
                let node = &node.description.hostname;
                symptoms.push(ServiceSymptom::PortClosed { node, port: port.clone(), error });
            }
        }
    }
    if service.spec.task.executor() == DOCKER_EXECUTOR {
        let overlays = service.spec.task.networks.iter().filter_map(|attachment| state.network(attachment.target));
        let conflicts = overlays.filter_map(|network| links::conflict(network, state.nodes()));
        symptoms.extend(conflicts.map(ServiceSymptom::SubnetConflict));
    }
    for network in networks::without_virtual_ip(service).filter_map(|id| state.network(id)) {
        let subnet = networks::subnet(network).unwrap_or_default().to_string();
        let fixed = fixed_address(&service.spec, network).map(|address| address.to_string());
        symptoms.push(ServiceSymptom::NoAddress { network: network.name(), subnet, fixed });
    }
    symptoms.extend(encryption::explain(state, service).into_iter().map(ServiceSymptom::TunnelFault));
    symptoms
}
