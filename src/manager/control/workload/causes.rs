//! Explains why a service has not converged, in a form that is safe for unauthenticated readers.
//!
//! The error of a task or node may reveal a command, a path or a health check's output. A [`Cause`] cannot: it is
//! `Copy` and has no lifetime, so it holds only numbers and static text. `explain` gives the full text, for `service
//! why`.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::allocator::{networks, port_name};
use crate::orchestrator::progress::{self, Holdup};
use crate::orchestrator::record::Record;
use crate::scheduler::{Loads, Needs};
use crate::{encryption, volumes};
use skep_base::sys::order::Order as _;
use skep_base::types::Selector;
use skep_base::types::finding;
use skep_base::types::object::{NodeState, Service, Task, TaskState, UpdateState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::{Convergence, Reason};
use skep_consensus::store::State;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    UpdatePaused,
    RolledBack,
    PortUnavailable,
    NoAddress,
    TunnelFault,
    GivenUp(Ending),
    /// The leader has not acted on the end, as when there is none.
    NotReplaced(Ending),
    /// Holds how the previous task ended, or `None` if that task is no longer in the history.
    Restarted(Option<Ending>),
    NoNode {
        obstacle: &'static str,
        nodes: usize,
    },
    NodeDown,
    Unhealthy,
    InState(TaskState),
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ending {
    Exited(i32),
    Unhealthy,
    OutOfMemory,
    Failed,
    Rejected,
    Lost,
    TimedOut,
    Stopped,
}

/// Returns each cause with the number of tasks that it affects. Service-wide causes come first, with a count of 0. The
/// rest are sorted by descending count.
pub(crate) fn of(state: &State, now_ms: u64, service: &Service) -> Vec<(u64, Cause)> {
    let mut counts = BTreeMap::<Cause, u64>::new();
    for cause in of_tasks(state, now_ms, service) {
        *counts.entry(cause).or_default() += 1;
    }
    let exited = progress::summary(now_ms, state, service).exited_servers();
    if exited > 0 {
        counts.insert(Cause::GivenUp(Ending::Exited(0)), exited);
    }
    let mut counted: Vec<_> = counts.into_iter().map(|(cause, count)| (count, cause)).collect();
    counted.order_by_key(|(count, _)| std::cmp::Reverse(*count));
    of_service(state, now_ms, service).into_iter().map(|cause| (0, cause)).chain(counted).collect()
}

/// As [`of`], for a viewer's `service why`.
pub(crate) fn reasons(state: &State, now_ms: u64, service: &Service) -> Vec<Reason> {
    let reason = |(count, cause): (u64, Cause)| Reason::default().with_count(count).with_text(cause.to_string());
    of(state, now_ms, service).into_iter().map(reason).collect()
}

/// How the task has ended, or else the reasons of its service.
pub(crate) fn reasons_of_task(state: &State, now_ms: u64, task: &Task) -> Vec<Reason> {
    match task.service_id.and_then(|id| state.service(id)) {
        Some(service) if !task.status.state.is_terminal() => reasons(state, now_ms, service),
        _ => vec![Reason::default().with_text(of_error(task))],
    }
}

/// What a viewer is told in place of the task's error.
pub(crate) fn of_error(task: &Task) -> String {
    match task.status.state {
        state if state.is_terminal() => Ending::of(task).to_string(),
        _ if task.cause() == Some(TaskCause::Unhealthy) => Cause::Unhealthy.to_string(),
        state => Cause::InState(state).to_string(),
    }
}

fn of_service(state: &State, now_ms: u64, service: &Service) -> Vec<Cause> {
    let has_failed = matches!(progress::summary(now_ms, state, service).update, Convergence::Failed { .. });
    let is_back = service.update_status.as_ref().is_some_and(|it| it.state == UpdateState::RollbackCompleted);
    let mut ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports).map(port_name);
    let ready = || state.nodes().filter(|node| node.status.state == NodeState::Ready);
    let causes = [
        (has_failed, if is_back { Cause::RolledBack } else { Cause::UpdatePaused }),
        (ports.any(|port| ready().any(|it| it.description.port_error(&port).is_some())), Cause::PortUnavailable),
        (networks::without_virtual_ip(service).any(|id| state.network(id).is_some()), Cause::NoAddress),
        (!encryption::explain(state, service).is_empty(), Cause::TunnelFault),
    ];
    causes.into_iter().filter_map(|(holds, cause)| holds.then_some(cause)).collect()
}

fn of_tasks(state: &State, now_ms: u64, service: &Service) -> Vec<Cause> {
    let mut ended: Vec<_> =
        state.tasks(Selector::Service(service.id)).filter(|it| it.status.state.is_terminal()).collect();
    ended.order_by_key(|task| Record::of(task).sequence);
    let last_endings: BTreeMap<_, _> = ended.into_iter().map(|task| (task.slot_name(), Ending::of(task))).collect();
    let restarted = |task: &Task| Cause::Restarted(last_endings.get(&task.slot_name()).copied());
    let loads = LazyCell::new(|| Loads::of_state(state));
    let mut placements = BTreeMap::new();
    let mut causes = BTreeSet::new();
    for (task, holdup) in progress::holdups(now_ms, state, service) {
        let node = task.node_id.and_then(|id| state.node(id));
        let cause = match holdup {
            Holdup::Unplaced => {
                // Tasks with the same spec have the same obstacles, unless they are bound to a node or a volume.
                let key = (task.spec_version, task.node_id, (!volumes::names(task).is_empty()).then_some(task.id));
                let found = placements.entry(key).or_insert_with(|| obstacles(state, &loads, task));
                causes.extend(found.iter().map(|cause| (task.id, *cause)));
                continue;
            }
            Holdup::Failed(_) => Cause::GivenUp(Ending::of(task)),
            _ if node.is_some_and(|node| node.status.state == NodeState::Down || node.is_silent()) => Cause::NodeDown,
            _ if task.status.state.is_terminal() && task.is_wanted() => Cause::NotReplaced(Ending::of(task)),
            _ if task.status.state.is_terminal() => restarted(task),
            _ if task.cause() == Some(TaskCause::Unhealthy) => Cause::Unhealthy,
            _ if task.cause() == Some(TaskCause::Restarting) => restarted(task),
            _ if task.status.state == TaskState::Running || !task.is_wanted() => Cause::Leaving,
            _ if task.desired_state == TaskState::Ready && Record::of(task).restarts.count > 0 => restarted(task),
            _ => Cause::InState(task.status.state),
        };
        causes.insert((task.id, cause));
    }
    causes.extend(progress::crash_loops(now_ms, state, service).iter().map(|it| (it.task.id, restarted(it.task))));
    causes.into_iter().map(|(_, cause)| cause).collect()
}

fn obstacles(state: &State, loads: &Loads, task: &Task) -> Vec<Cause> {
    let needs = Needs::of(state, task);
    let mut counts = BTreeMap::<_, usize>::new();
    for node in needs.nodes(state) {
        *counts.entry(needs.obstacle(node, loads.of(node.id)).map(|it| it.kind())).or_default() += 1;
    }
    let causes: Option<Vec<_>> =
        counts.into_iter().map(|(obstacle, nodes)| Some(Cause::NoNode { obstacle: obstacle?, nodes })).collect();
    causes.filter(|it| !it.is_empty()).unwrap_or_else(|| vec![Cause::InState(TaskState::Pending)])
}

impl Cause {
    /// Returns the finding that covers this cause when it lasts. A new cause needs a judge in `control::findings`.
    pub const fn reported_as(self) -> finding::Cause {
        match self {
            Self::UpdatePaused => finding::Cause::UpdatePaused,
            Self::RolledBack => finding::Cause::RolledBack,
            Self::PortUnavailable => finding::Cause::PortUnavailable,
            Self::NoAddress => finding::Cause::NoAddress,
            Self::TunnelFault => finding::Cause::TunnelFault,
            Self::Restarted(_) => finding::Cause::CrashLoop,
            Self::NodeDown => finding::Cause::NodeDown,
            Self::GivenUp(_)
            | Self::NotReplaced(_)
            | Self::NoNode { .. }
            | Self::Unhealthy
            | Self::InState(_)
            | Self::Leaving => finding::Cause::ReplicasMissing,
        }
    }
}

impl Ending {
    fn of(task: &Task) -> Self {
        let status = &task.status;
        let cause = task.cause();
        let code = status.container.as_ref().map(|it| it.exit_code).filter(|code| *code > 0);
        match status.state {
            _ if task.was_lost_with_node() || cause == Some(TaskCause::Unobserved) => Self::Lost,
            _ if cause == Some(TaskCause::Unhealthy) => Self::Unhealthy,
            _ if task.was_out_of_memory() => Self::OutOfMemory,
            TaskState::Complete => Self::Exited(0),
            TaskState::Failed => code.map_or(Self::Failed, Self::Exited),
            TaskState::Rejected => Self::Rejected,
            TaskState::Shutdown if Record::of(task).has_timed_out() => Self::TimedOut,
            TaskState::Shutdown => Self::Stopped,
            _ => Self::Lost,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UpdatePaused => f.write_str("the update is paused after a failure"),
            Self::RolledBack => f.write_str("the update was rolled back after a failure"),
            Self::PortUnavailable => f.write_str("a node cannot serve a published port"),
            Self::NoAddress => f.write_str("the service waits for a free address"),
            Self::TunnelFault => f.write_str("a node has a fault in its encrypted traffic"),
            Self::GivenUp(ending) => write!(f, "{ending}, and is not restarted"),
            Self::NotReplaced(ending) => write!(f, "{ending}, and is not replaced yet"),
            Self::Restarted(Some(ending)) => write!(f, "{ending}, and is restarted"),
            Self::Restarted(None) => f.write_str("is restarted"),
            Self::NoNode { obstacle, nodes: 1 } => write!(f, "{obstacle} on 1 node"),
            Self::NoNode { obstacle, nodes } => write!(f, "{obstacle} on {nodes} nodes"),
            Self::NodeDown => f.write_str("is on a node that is down"),
            Self::Unhealthy => f.write_str("is unhealthy"),
            Self::InState(TaskState::Starting) => f.write_str("is starting, or waits for its health check"),
            Self::InState(state) => write!(f, "is {}", state.name()),
            Self::Leaving => f.write_str("is being stopped or replaced"),
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Exited(code) => return write!(f, "exited with code {code}"),
            Self::Unhealthy => "was unhealthy",
            Self::OutOfMemory => "ran out of memory",
            Self::Failed => "failed",
            Self::Rejected => "could not start",
            Self::Lost => "was lost",
            Self::TimedOut => "ran out of time",
            Self::Stopped => "was stopped",
        })
    }
}
