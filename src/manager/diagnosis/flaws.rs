//! Finds what is amiss with a single task, although it counts as running. The task need not belong to a service.

use crate::allocator::TaskPorts;
use crate::orchestrator::isolation;
use skep_base::types::object::{PublishMode, Task, TaskState};
use skep_base::types::workload::facts::ExecutorState;
use skep_consensus::store::State;

pub(crate) enum Flaw {
    /// Its node has these warnings about it.
    Warned(String),
    /// It runs without networks and ports, because its volume awaits a dump.
    Isolated,
    /// Its executor is unavailable, so nobody would see it end.
    Unobserved { reason: String },
    /// Other nodes do not forward this published port to it.
    PortNotAdmitted(u32),
}

impl Flaw {
    pub fn all(state: &State, task: &Task, task_ports: &TaskPorts) -> Vec<Self> {
        let mut flaws = Vec::new();
        let warnings = task.details().notes.warnings;
        if !warnings.is_empty() {
            flaws.push(Self::Warned(warnings));
        }
        if task.is_wanted() && isolation::is_isolated(task) {
            flaws.push(Self::Isolated);
        }
        let Some(node) = task.node_id.and_then(|id| state.node(id)) else { return flaws };
        if task.status.state == TaskState::Running
            && let ExecutorState::Unavailable(reason) = node.description.executor(task.spec.executor())
        {
            flaws.push(Self::Unobserved { reason: reason.to_owned() });
        }
        let mut ports = task.status.ports.iter().filter(|port| port.publish_mode == PublishMode::Ingress);
        if task.is_wanted()
            && task.is_serving()
            && let Some(port) = ports.find(|port| !task_ports.admits(node, task, port))
        {
            flaws.push(Self::PortNotAdmitted(port.published_port));
        }
        flaws
    }

    /// Returns a predicate of the task, which is on `node`.
    pub fn describe(&self, node: &str) -> String {
        match self {
            Self::Warned(warnings) => format!("runs, but {warnings}"),
            Self::Isolated => ISOLATED.to_owned(),
            Self::Unobserved { reason } => format!("may have ended unnoticed on {node}: {reason}"),
            Self::PortNotAdmitted(port) => format!(
                "gets no traffic on port {port}: node {node} does not connect from its address, so its --task-ports must \
                 lie within the default or those of a manager"
            ),
        }
    }

    /// Returns what a viewer is told, or `None` for a flaw that consists of nothing but a quote.
    pub(super) const fn outline(&self) -> Option<&'static str> {
        match self {
            Self::Warned(_) => None,
            Self::Isolated => Some(ISOLATED),
            Self::Unobserved { .. } => Some("may have ended unnoticed"),
            Self::PortNotAdmitted(_) => Some("gets no traffic on a published port"),
        }
    }
}

const ISOLATED: &str = "is cut off from its clients until its dump is loaded";
