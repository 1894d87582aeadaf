//! Tells a deploy what the `counts` do not: whether the new tasks answer their routes, and whether to wait for them.
//!
//! An update is judged by the orchestrator. This also covers what is no update: a new service, and a changed route to the same tasks.

use std::collections::BTreeSet;

use super::crashes::Crashes;
use super::{down, unplaceable};
use crate::https::{judge, mounted};
use crate::orchestrator::view::{Slot, View};
use crate::orchestrator::{first_start, restart};
use crate::{records, settings};
use skep_base::types::Selector;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{NodeState, PortConfig, Service, Task};
use skep_base::types::workload::https::entry::ProbeResult;
use skep_base::types::workload::https::mounted::is_mounted;
use skep_base::types::workload::https::visit::VisitOutcome;
use skep_base::types::workload::readiness::{Delay, Outage, Readiness};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_consensus::store::State;

/// Returns what a deploy must know about the current tasks of `service`, beyond their counts.
pub fn of(now_ms: u64, state: &State, service: &Service) -> Readiness {
    let view = View::new(now_ms, state, service);
    let is_new = |task: &&Task| task.is_wanted() && view.is_current(task);
    let tasks: Vec<&Task> = state.tasks(Selector::Service(service.id)).filter(is_new).collect();
    let starting = tasks.iter().filter(|task| first_start::is_never_healthy(task) && !view.is_unreachable(task));
    let migrating = tasks.iter().filter(|task| first_start::may_be_migrating(&view, task));
    let has_just_crashed = view.slots().values().any(|slot| has_just_crashed(&view, slot));
    let lacks_task = tasks.is_empty() || tasks.iter().any(|task| !task.is_serving());
    let may_be_failing = view.probes().has_routes() || lacks_task || has_just_crashed;
    let new_ports: Vec<&PortConfig> = settings::new_ports(service).collect();
    let former_ports = settings::ports(&service.spec).iter().filter(|port| !new_ports.contains(port));
    Readiness {
        has_just_crashed,
        is_down: down::of(&view),
        routine_exit: routine_exit(&view),
        erring: starting.clone().filter(|task| is_erring(&view, task)).map(|task| task.id).take(MAX_LISTED).collect(),
        outages: outages_if_needed(&view, may_be_failing),
        unanswered: unanswered(&view, &tasks),
        never_healthy: starting.map(|task| never_healthy(&view, task)).max_by_key(|delay| delay.is_overdue),
        without_certificate: without_certificate(&view, &tasks),
        unplaceable: unplaceable::reason(&view, &tasks),
        closed_port: unplaceable::closed_port(state, new_ports.iter().copied()),
        closed_former_port: unplaceable::closed_port(state, former_ports),
        migrating: migrating.take(MAX_LISTED).map(|task| migration(&view, task)).collect(),
    }
}

/// Returns the lease of the deploy that is working on the service's stack.
fn lease(view: &View<'_>) -> Option<StackLease> {
    let stack = view.service.spec.annotations.labels.get(STACK_LABEL)?;
    records::get(view.state, stack)
}

/// Finding the [`outages`] reads all services, so this does it only when a deploy uses them. That is for the baseline, which a
/// command reads before its handover, and for a service whose failure they could explain.
fn outages_if_needed(view: &View<'_>, may_be_failing: bool) -> Vec<Outage> {
    match lease(view) {
        Some(lease) if lease.handover.is_none() || may_be_failing => outages(view.state, &lease),
        _ => Vec::new(),
    }
}

/// Returns the services of a stack that are down with their node, and those of other stacks on its networks that are down.
pub fn outages(state: &State, lease: &StackLease) -> Vec<Outage> {
    let stack = &lease.stack;
    let is_own = |service: &Service| service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|own| own == stack);
    let own_services = state.services().filter(|service| is_own(service));
    let networks: BTreeSet<_> =
        own_services.flat_map(|service| &service.spec.task.networks).map(|attachment| attachment.target).collect();
    let lost_node = |task: &Task| {
        let node = state.node(task.node_id?)?;
        let is_lost = node.status.state == NodeState::Down || node.is_silent();
        (is_lost && !task.status.state.is_terminal()).then_some(node)
    };

    let mut outages = Vec::new();
    // A site that worked before the deploy has not needed a service that was created since.
    let may_be_needed = |service: &&Service| !service.spec.mode.is_job() && service.meta.created_at < lease.began;
    for service in state.services().filter(may_be_needed) {
        let is_near = service.spec.task.networks.iter().any(|attachment| networks.contains(&attachment.target));
        let tasks = || state.tasks(Selector::Service(service.id));
        if !(is_own(service) || is_near) || tasks().any(|task| task.is_serving() && lost_node(task).is_none()) {
            continue;
        }
        let text = match tasks().find_map(lost_node) {
            Some(node) => format!("node {} does not answer", node.description.hostname),
            None if is_own(service) => continue,
            None => "a service of another stack on the same network is down".to_owned(),
        };
        outages.push(Outage { service: service.id, text });
    }
    outages
}

/// Returns the wait for the newest task that runs and does not answer its routes.
///
/// One task that answers serves the site. The others then get only a moment to join it, and are never overdue.
fn unanswered(view: &View<'_>, tasks: &[&Task]) -> Option<Delay> {
    let mut is_served = false;
    let mut failures = Vec::new();
    for task in tasks.iter().filter(|task| task.is_serving() && !view.is_unreachable(task)) {
        match view.probes().unanswered(task, &[]) {
            Some(failure) => failures.push((task, failure)),
            None => is_served = true,
        }
    }
    let (task, failure) = failures.into_iter().max_by_key(|(task, _)| view.clock.entered_ms(task))?;
    let mut since_ms = view.clock.entered_ms(task);
    if is_served && view.has_passed(since_ms, STRAGGLER_MS) {
        return None;
    }
    // After a change of the service, even an old task has no result at first. A change without an update may also
    // have given it a new route, for which it gets the whole time.
    if failure.result == ProbeResult::Pending || view.service.update_status.is_none() {
        since_ms = since_ms.max(view.service.meta.updated_at.0);
    }
    let is_overdue = !is_served && view.has_passed(since_ms, failure.limit_ms(view, task));
    if failure.result == ProbeResult::Pending && !view.has_passed(since_ms, STRAGGLER_MS) {
        return Some(Delay { task: task.id, ..Delay::default() });
    }
    let text = if is_overdue { failure.text_with_remedy() } else { failure.text() };
    Some(delay(view, task, &text, is_overdue))
}

/// Returns whether the slot's last task has crashed so soon after its start that an undo would have nothing to return to.
fn has_just_crashed(view: &View<'_>, slot: &Slot<'_>) -> bool {
    if view.service.spec.mode.is_job() || !view.is_counted(slot) {
        return false;
    }
    let life_ms = Crashes::of(view, slot).and_then(|crashes| crashes.failed_after_ms);
    let (Some(life_ms), Some(newest)) = (life_ms, slot.newest()) else { return false };
    let monitor_ms = view.update_config().monitor_ms.unwrap_or(0);
    life_ms < USEFUL_LIFE_MS && !view.has_run_for(newest.task, life_ms.saturating_add(monitor_ms))
}

/// Describes the exit of a worker that exits with 0 by design, if every slot has such a task or a serving one.
///
/// A worker that exits when it is idle may never be seen running, and has converged all the same.
fn routine_exit(view: &View<'_>) -> Option<String> {
    let mut exited = None;
    for slot in view.slots().values().filter(|slot| view.is_counted(slot)) {
        let last_ended = slot.entries.iter().rfind(|entry| entry.task.status.state.is_terminal());
        match last_ended {
            Some(entry) if view.is_current(entry.task) && restart::is_routine_exit(view, entry) => {
                exited = Some(entry.task);
            }
            _ if slot.running().is_some_and(|task| task.is_serving() && view.is_current(task)) => {}
            _ => return None,
        }
    }
    Some(delay(view, exited?, "has exited with 0, and is restarted", false).text)
}

/// Returns whether a starting task has answered only with server errors for some time.
fn is_erring(view: &View<'_>, task: &Task) -> bool {
    let answer = view.probes().started_answer(task);
    answer.is_some_and(|visit| visit.has_lasted && matches!(visit.outcome, Some(VisitOutcome::ServerError(_))))
}

/// Returns the wait for a task that has not yet passed its health check.
fn never_healthy(view: &View<'_>, task: &Task) -> Delay {
    let output = if task.status.error.is_empty() { &task.status.message } else { &task.status.error };
    let deadline = short_duration(view.settings.update_deadline_ms);
    let text = format!("did not pass its health check within {deadline}: {output}");
    delay(view, task, &text, is_past_deadline(view, task))
}

/// Returns the wait for a task whose mounted certificate does not exist yet.
fn without_certificate(view: &View<'_>, tasks: &[&Task]) -> Option<Delay> {
    let task = tasks.iter().find(|task| mounted::is_waiting(task))?;
    let found = judge::mounts(view.state, view.now_ms)(view.service)?;
    Some(Delay { task: task.id, text: found.problem.sentence(), is_overdue: is_past_deadline(view, task) })
}

/// Returns the wait for a task that must not be stopped, because it may be migrating its data.
fn migration(view: &View<'_>, task: &Task) -> Delay {
    // The deadline of an update may end sooner, because it also counts earlier attempts.
    // A task that was restarted after the failure has only inherited the mark, and gets its own time.
    let slot = view.slot_of(task);
    let failed = slot.entries.iter().filter(|entry| view.has_failed_update(entry));
    let has_failed = failed.map(|entry| entry.task.id).eq([task.id]);
    delay(view, task, "is still starting, and may be migrating its data", has_failed || is_past_deadline(view, task))
}

/// Returns whether a task has used up its update deadline. A deploy that resumes a paused update gives the task its time again.
fn is_past_deadline(view: &View<'_>, task: &Task) -> bool {
    let resumed = view.service.update_status.as_ref().and_then(|status| status.started_at).unwrap_or_default();
    let mut since_ms = view.clock.created_ms(task).max(resumed.0);
    // So does each deploy for a task that mounts a certificate, because the task may have spent its time waiting for that.
    if is_mounted(&task.service_annotations.labels) {
        let deployed = lease(view).map(|lease| lease.began).unwrap_or_default().max(view.service.meta.updated_at);
        since_ms = since_ms.max(deployed.0);
    }
    view.has_passed(since_ms, view.settings.update_deadline_ms)
}

fn delay(view: &View<'_>, task: &Task, predicate: &str, is_overdue: bool) -> Delay {
    let node = view.node_of(task).map_or("its node", |node| &node.description.hostname);
    let text = format!("task {}.{} on {node} {predicate}", task.service_annotations.name, task.slot_name());
    Delay { task: task.id, text, is_overdue }
}

/// A task that runs for this long does useful work, even if it crashes then.
const USEFUL_LIFE_MS: u64 = 120_000;
const STRAGGLER_MS: u64 = 3000;
const MAX_LISTED: usize = 100;
