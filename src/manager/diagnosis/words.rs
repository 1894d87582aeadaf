//! Words symptoms in full. These texts may quote a task or a node, so a viewer gets the `outline` in their place.

use std::collections::BTreeMap;

use super::{Condition, Diagnosis, ServiceSymptom, Symptom};
use crate::backup::standby;
use crate::orchestrator::restart::Exhausted;
use crate::orchestrator::view::View;
use crate::volumes;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::ReasonKind;
use skep_base::types::workload::https::entry::ProbeResult;

impl<'a> Diagnosis<'a> {
    /// Words each condition, as a clause about the service or as a predicate of its task.
    ///
    /// Slots that were restarted for the same reason share one text, so that a reader can list them together.
    pub(crate) fn reasons(&self) -> Vec<(ReasonKind, Option<&'a Task>, String)> {
        let view = &self.view;
        let mut reasons = Vec::new();
        let mut restarts = BTreeMap::<Option<String>, Vec<Restart<'a>>>::new();
        for condition in &self.conditions {
            match *condition {
                Condition::Service(ref symptom) => {
                    reasons.push((ReasonKind::Obstacle, None, self.describe_service(symptom)));
                }
                Condition::Task(task, Symptom::Restarted { count, last, ago_ms }) => {
                    let group = restarts.entry(last.map(|last| ending(view, last))).or_default();
                    group.push(Restart { task, count, ago_ms });
                }
                Condition::Task(task, Symptom::Unplaced) if !task.needs_stop_first() => {
                    reasons.push((ReasonKind::Obstacle, Some(task), self.placements.of(view, task).text));
                }
                Condition::Task(task, ref symptom) => {
                    reasons.push((symptom.kind(task), Some(task), describe(view, task, symptom)));
                }
            }
        }
        for (ending, group) in restarts {
            let text = describe_restarts(&group, ending);
            reasons.extend(group.iter().map(|restart| (ReasonKind::Obstacle, Some(restart.task), text.clone())));
        }
        reasons
    }

    fn describe_service(&self, symptom: &ServiceSymptom<'_>) -> String {
        match symptom {
            ServiceSymptom::Standby => standby::NOTICE.to_owned(),
            ServiceSymptom::NoEligibleNode => self.placements.of_new_task(&self.view).text,
            ServiceSymptom::PortClosed { node, port, error } => {
                format!("node {node} cannot serve port {port}: {error}")
            }
            ServiceSymptom::NoAddress { network, fixed: Some(address), .. } => {
                format!("the service waits for the address {address} of network {network}")
            }
            ServiceSymptom::NoAddress { network, subnet, fixed: None } => {
                format!("the service waits for a free address in {subnet} of network {network}")
            }
            ServiceSymptom::UpdateFailed { reason: text, .. }
            | ServiceSymptom::Certificate(text)
            | ServiceSymptom::SubnetConflict(text)
            | ServiceSymptom::TunnelFault(text) => text.clone(),
        }
    }
}

/// Returns a predicate of the task. It reads no other service, and so does not say why a task has no node.
pub(super) fn describe(view: &View<'_>, task: &Task, symptom: &Symptom<'_>) -> String {
    let error = &task.status.error;
    let message = &task.status.message;
    let node = view.node_of(task).map_or("its node", |node| &node.description.hostname);
    match symptom {
        Symptom::Unplaced => format!("is {message}"),
        Symptom::AwaitsOutcome => "waits for the outcome of the task before it".to_owned(),
        Symptom::AwaitsData => format!("waits: {error}"),
        Symptom::AwaitsCertificate(host) => format!("waits for the certificate of {host}"),
        Symptom::AwaitsPredecessor => "waits for the task before it to stop".to_owned(),
        Symptom::AwaitsExclusive(wait) => wait.describe(view.state),
        Symptom::AwaitsDependency(dependency) => dependency.text(),
        Symptom::AwaitsRestart(Some(last)) => {
            format!("waits for its restart delay; the task before it {}", ending(view, last))
        }
        Symptom::AwaitsRestart(None) => "waits for its restart delay".to_owned(),
        Symptom::AboutToStart => "is about to start".to_owned(),
        Symptom::Refused => format!("is {message}: {error}"),
        Symptom::Starting { is_slow } => {
            // The message names any other cause, such as a pull or a health check.
            let servers = suspected_servers(task, *is_slow && task.cause().is_none());
            format!("is {} on {node}: {message}{servers}", task.status.state.name())
        }
        Symptom::RestartingInPlace => format!("is {error}"),
        Symptom::Unhealthy => format!("runs, and gets no traffic while it is {error}"),
        Symptom::Failing => format!("is stopping: {error}"),
        Symptom::Unanswered(unanswered) if unanswered.result == ProbeResult::Pending => unanswered.text(),
        Symptom::Unanswered(unanswered) => format!("runs, but {}", unanswered.text()),
        Symptom::Ended => format!("{}, and is about to be replaced", ending(view, task)),
        Symptom::GivenUp(why) => format!("{}; {}", ending(view, task), exhaustion(*why)),
        Symptom::NodeSilent => format!("is on node {node}, which does not answer"),
        Symptom::NodeDown => {
            let since_ms = view.node_of(task).map_or(view.now_ms, |node| node.meta.updated_at.0);
            format!("is on node {node}, which is down for {}", short_duration(view.now_ms.saturating_sub(since_ms)))
        }
        Symptom::NodeShutDown => match volumes::claims(view.state, task).first() {
            Some(claim) => {
                format!("waits for node {node}, which was shut down; its volume {} is pinned there", claim.name)
            }
            None => format!("waits for node {node}, which was shut down; a drain ends the wait"),
        },
        Symptom::ServesUntilPull(progress) => {
            format!("runs until {node} has the new image ({})", progress.as_deref().unwrap_or("pulling"))
        }
        Symptom::ServesUntilCertificate(host) => format!("runs until {host} has a certificate"),
        Symptom::ServesUntilMove => "waits for its turn to move to another node".to_owned(),
        Symptom::Stopping { is_slow } => format!("is stopping{}", suspected_servers(task, *is_slow)),
        &Symptom::Restarted { count, last, ago_ms } => {
            describe_restarts(&[Restart { task, count, ago_ms }], last.map(|last| ending(view, last)))
        }
        Symptom::Flaw(flaw) => flaw.describe(node),
    }
}

/// The newest task of a slot that was restarted.
struct Restart<'a> {
    task: &'a Task,
    count: u64,
    ago_ms: u64,
}

/// Describes the restarts of slots whose last tasks had the same `ending`.
fn describe_restarts(group: &[Restart<'_>], ending: Option<String>) -> String {
    let most = group.iter().map(|restart| restart.count).max().unwrap_or(0);
    let bound = if group.iter().all(|restart| restart.count == most) { "" } else { "up to " };
    let times = if most == 1 { "time" } else { "times" };
    let ago = short_duration(group.iter().map(|restart| restart.ago_ms).min().unwrap_or(0));
    let last = ending.map(|ending| format!("; {ago} ago its task {ending}")).unwrap_or_default();
    format!("was restarted {bound}{most} {times}{last}")
}

/// Names the file servers of a task whose start or stop is slow.
pub(super) fn suspected_servers(task: &Task, is_slow: bool) -> String {
    if is_slow { volumes::suspected_servers(task) } else { String::new() }
}

/// Says what became of a task that has ended or was given up, as a predicate.
fn ending(view: &View<'_>, task: &Task) -> String {
    let status = &task.status;
    match status.state {
        TaskState::Complete => "exited with code 0".to_owned(),
        TaskState::Failed => format!("failed: {}", status.error),
        TaskState::Rejected => format!("could not start: {}", status.error),
        TaskState::Orphaned => format!("was given up: {}", status.message),
        _ if task.was_stopped_for_shutdown() => format!("was {}", status.message),
        _ if view.is_unreachable(task) => "was lost with its node".to_owned(),
        _ => "was stopped".to_owned(),
    }
}

fn exhaustion(why: Exhausted) -> String {
    match why {
        Exhausted::Condition => "its restart condition allows no other".to_owned(),
        Exhausted::Timeout => "it has run for longer than skep.job.timeout allows".to_owned(),
        Exhausted::Attempts(1) => "its one restart is used up".to_owned(),
        Exhausted::Attempts(attempts) => format!("its {attempts} restarts are used up"),
    }
}
