//! What the first start of a task in a Compose project may do without failing its deploy.
//!
//! Compose lets an entrypoint migrate for as long as it takes, and restarts a program that exits because its database is not
//! ready. Many files rely on both.

use super::restart;
use super::view::{Entry, View};
use crate::{records, scheduler, settings, volumes};
use skep_base::types::labels::{DEPENDS_ON, KEEPS_UNHEALTHY, SCHEDULE};
use skep_base::types::object::{Runtime, Service, Task, TaskState};
use skep_base::types::workload::https::entry::ProbeResult;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Selector, Timestamp};

/// Whether the task's program runs, has never passed its health check, and is left running for that.
pub(crate) fn is_never_healthy(task: &Task) -> bool {
    task.status.state == TaskState::Starting && KEEPS_UNHEALTHY.of(&task.service_annotations.labels)
}

/// Whether the task writes to pinned data and has never been ready. Without a health check, only its route can tell.
/// A task whose route answers as a program that has started is not migrating, even if it fails its health check.
pub(crate) fn may_be_migrating(view: &View<'_>, task: &Task) -> bool {
    let Some(container) = task.spec.container() else { return false };
    if !task.is_wanted() || view.is_unreachable(task) || !KEEPS_UNHEALTHY.of(&task.service_annotations.labels) {
        return false;
    }
    let is_unopened = || {
        // A change of only the route starts the same program on the same data.
        let is_new = view.service.previous_spec.as_ref().is_none_or(|previous| previous.task != task.spec);
        is_new && view.probes().unanswered(task, &[]).is_some_and(|it| it.result != ProbeResult::BadResponse)
    };
    let is_starting = is_never_healthy(task) || task.is_serving() && !container.has_health_check() && is_unopened();
    is_starting && view.probes().started_answer(task).is_none() && has_writable_claim(view, task)
}

/// Whether the task has exited while another service of its deploy was starting, and gets another try.
pub(super) fn has_exited_early(view: &View<'_>, entry: &Entry<'_>) -> bool {
    let task = entry.task;
    let labels = &view.service.spec.annotations.labels;
    let Some(stack) = labels.get(STACK_LABEL) else { return false };
    let has_exited = restart::ended_by_itself(entry) && task.status.state != TaskState::Rejected;
    if !has_exited || !labels.contains_key(KEEPS_UNHEALTHY.key) || !view.is_current(task) {
        return false;
    }
    let Some(began) = deploy_began(view, stack) else { return false };
    // A task from before the deploy may lose its connection to a service that the deploy replaces.
    if restart::successor(view, entry).is_err() || view.is_overdue(task, view.began_ms(entry).max(began.0)) {
        return false;
    }
    let is_of_deploy = |other: &&Service| {
        other.id != view.service.id
            && other.meta.updated_at >= began
            && other.spec.annotations.labels.get(STACK_LABEL) == Some(stack)
    };
    let started_ms = view.clock.created_ms(task).saturating_add(entry.record.delay_ms);
    view.state.services().filter(is_of_deploy).any(|other| was_starting(view, other, began, started_ms))
}

/// A detached deploy has given up its lease, and has written all its services within moments.
fn deploy_began(view: &View<'_>, stack: &str) -> Option<Timestamp> {
    if let Some(lease) = records::get::<StackLease>(view.state, stack) {
        return Some(lease.began);
    }
    let started = view.service.update_status.as_ref()?.started_at?;
    view.is_updating().then_some(Timestamp(started.0.saturating_sub(WRITES_MS)))
}

/// Whether `other` had a new task that was not ready at the steady time `at_ms`, and that the viewed service may need.
fn was_starting(view: &View<'_>, other: &Service, began: Timestamp, at_ms: u64) -> bool {
    if depends_on(other, view.service) || SCHEDULE.of(&other.spec.annotations.labels).is_some() {
        return false;
    }
    let is_new = |task: &&Task| task.meta.created_at >= began && task.spec_version == other.spec_version;
    let tasks: Vec<&Task> = view.state.tasks(Selector::Service(other.id)).filter(is_new).collect();
    let is_dependency = depends_on(view.service, other);
    let has_ended = |task: &&Task| match task.status.state {
        TaskState::Complete => !other.spec.mode.is_job(),
        state => matches!(state, TaskState::Failed | TaskState::Rejected),
    };
    // Two services of one broken image would otherwise excuse each other until the deadline.
    if !is_dependency && tasks.iter().any(has_ended) {
        return false;
    }
    tasks.iter().any(|task| match task.status.state {
        TaskState::Running if other.spec.mode.is_job() => true,
        TaskState::Running => {
            let has_check = task.spec.container().is_some_and(|it| it.has_health_check());
            let start_ms = if has_check {
                DISCOVERY_MS
            } else if is_dependency || has_writable_claim(view, task) {
                DATABASE_START_MS
            } else {
                OTHER_START_MS
            };
            at_ms < view.clock.entered_ms(task).saturating_add(start_ms)
        }
        TaskState::Complete => at_ms < view.clock.entered_ms(task),
        // A replica that fits nowhere is not about to start, unless it only waits for its volume.
        _ if scheduler::is_due(task) && !task.status.error.is_empty() => has_writable_claim(view, task),
        // A task that has used up its start period is broken, unless it is still at work on its data.
        _ if task.is_left_unhealthy() && settings::start_period_ms(&task.spec).is_some() => {
            may_be_migrating(&View::new(view.now_ms, view.state, other), task)
        }
        state => task.is_wanted() && !state.is_terminal(),
    })
}

fn depends_on(service: &Service, other: &Service) -> bool {
    DEPENDS_ON.of(&service.spec.annotations.labels).contains_key(&other.spec.annotations.name)
}

fn has_writable_claim(view: &View<'_>, task: &Task) -> bool {
    let mut writer = task.clone();
    if let Runtime::Container(container) = &mut writer.spec.runtime {
        container.mounts.retain(|mount| !mount.read_only);
    }
    !volumes::claims(view.state, &writer).is_empty()
}

const WRITES_MS: u64 = 10_000;
/// Other nodes learn of a healthy task within this time.
const DISCOVERY_MS: u64 = 1000;
/// Nothing tells when a task without a health check is ready. One with data, or one in `depends_on`, is taken to need this long.
const DATABASE_START_MS: u64 = 30_000;
const OTHER_START_MS: u64 = 10_000;
