//! Replaces the tasks of a service when a certificate that it mounts has changed.
//!
//! A renewal is a paced replacement, like a drain: it takes the service's order, parallelism and delay, and writes only
//! tasks. So it is no update and no revision, and a new leader continues it from the records of the tasks.
//!
//! A slot is in flight until its new task has run for the monitor period. If the task misses the update deadline, the slot
//! has failed, and no other slot is renewed unless the service tolerates that. Nothing is rolled back, because the former
//! certificate is gone.

use super::plan::Plan;
use super::record::{Cause, Networking, Record};
use super::view::{Entry, Slot, View};
use super::{first_start, probes, slot};
use crate::controller::Changed;
use crate::https::mounted::TaskCertificate;
use crate::{records, volumes};
use skep_base::codec::digest128;
use skep_base::types::object::{Service, Task, TaskState};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::mounted::{is_mounted, stale_at};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::{Claim, STACK_LABEL};
use skep_base::types::{Selector, Timestamp};
use skep_consensus::store::State;

/// A task that should have a newer certificate, and does not get it in time.
pub struct Lag {
    pub host: String,
    /// When the task's certificate expires.
    pub not_after: Timestamp,
    /// Whether a task with the newer certificate was tried, and has failed.
    pub has_failed: bool,
    /// A clause that names the task, and says why it is not replaced.
    pub text: String,
}

/// Returns the task of the service whose certificate expires first, among those that lag.
pub fn lag(now_ms: u64, state: &State, service: &Service) -> Option<Lag> {
    if !may_mount(service) {
        return None;
    }
    let view = View::new(now_ms, state, service);
    let slots = view.slots();
    let is_halted = slots.values().any(|slot| has_failed_slot(&view, slot) && slot.running().is_none());
    let mut lags = Vec::new();
    for entry in slots.values().flat_map(Slot::wanted) {
        if entry.task.status.state.is_terminal() || view.is_unreachable(entry.task) {
            continue;
        }
        let has_failed = is_halted || entry.record.failed_renewal.is_some();
        for held in outdated(&view, entry) {
            if !has_failed && Timestamp(now_ms) < stale_at(held.not_before, held.not_after) {
                continue;
            }
            let why = match obstacle(&view, entry) {
                _ if has_failed => "a task with the new one has failed",
                Some(why) => why,
                None => "it waits for its turn",
            };
            let text = format!("task {} has an old certificate of {}: {why}", entry.task.full_name(), held.host);
            lags.push(Lag { host: held.host.clone(), not_after: held.not_after, has_failed, text });
        }
    }
    lags.into_iter().min_by_key(|lag| lag.not_after)
}

/// Whether a task of the service may mount a certificate. A paused update keeps tasks of the previous spec.
pub(super) fn may_mount(service: &Service) -> bool {
    let previous = service.previous_spec.as_deref();
    is_mounted(&service.spec.annotations.labels) || previous.is_some_and(|spec| is_mounted(&spec.annotations.labels))
}

/// Whether the change may alter which certificates tasks get, or end an [`obstacle`].
pub(super) fn may_change(change: Changed<'_>) -> bool {
    let Changed::Record { old, new } = change else { return false };
    new.or(old).is_some_and(|record| {
        record.is::<Certificate>() || record.is::<Claim>() || record.is::<BackupState>() || record.is::<StackLease>()
    })
}

/// Gives the tasks that have no node yet the present certificates. Returns whether it has written a task.
pub(super) fn update_pending(plan: &mut Plan<'_, '_>) -> bool {
    let view = plan.view;
    if !may_mount(view.service) {
        return false;
    }
    let operations_before = plan.operation_count();
    for task in view.state.tasks(Selector::Service(view.service.id)) {
        if task.is_wanted() && task.status.state == TaskState::Pending && !plan.is_full() {
            let record = Record::of(task);
            let certificates = for_new_task(view, task);
            if record.certificates != certificates {
                plan.set_record_if_unchanged(task, &Record { certificates, ..record });
            }
        }
    }
    plan.operation_count() > operations_before
}

/// Returns the certificates that a task with the labels of `task` would get now.
pub(super) fn for_new_task(view: &View<'_>, task: &Task) -> Vec<TaskCertificate> {
    let labels = &task.service_annotations.labels;
    if is_mounted(labels) { view.certificates().for_task(labels) } else { Vec::new() }
}

/// Whether the only wanted task of a slot is to be replaced now, to give the slot a newer certificate.
pub(super) fn is_due(view: &View<'_>, entry: &Entry<'_>) -> bool {
    if entry.record.certificates.is_empty() {
        return false;
    }
    if let Some(time) = view.certificates().next_change() {
        view.look_again_at(view.clock.now_ms() + (time.0 - view.now_ms));
    }
    if outdated(view, entry).is_empty() || obstacle(view, entry).is_some() {
        return false;
    }
    let has_tried = entry.record.failed_renewal == Some(goal(view, entry.task));
    !has_tried || view.has_passed(view.clock.updated_ms(entry.task), RETRY_MS)
}

/// Identifies the certificates that a renewal of this task would bring.
pub(super) fn goal(view: &View<'_>, task: &Task) -> u64 {
    let digests: Vec<u8> = for_new_task(view, task).iter().flat_map(|it| it.digest.to_le_bytes()).collect();
    digest128(&[&digests]) as u64
}

/// Ends the renewal of a slot whose new task has proved itself. Returns whether it did.
pub(super) fn complete(plan: &mut Plan<'_, '_>, entry: &Entry<'_>) -> bool {
    let view = plan.view;
    if !is_renewing(entry) || probes::awaited(view, entry).is_some() {
        return false;
    }
    let config = view.update_config();
    let is_proved = view.has_run_for(entry.task, config.monitor_ms.unwrap_or(0).max(config.delay_ms));
    if is_proved {
        plan.set_record(entry.task, &Record { replacement: None, ..entry.record.clone() });
    }
    is_proved
}

/// Whether the task was created by a renewal, and has yet to prove itself.
pub(super) const fn is_renewing(entry: &Entry<'_>) -> bool {
    matches!(entry.record.replacement, Some((Cause::Renewal, _)))
}

/// Whether the task of a renewal has ended, or does not work although its deadline has passed.
pub(super) fn has_failed(view: &View<'_>, entry: &Entry<'_>) -> bool {
    if !is_renewing(entry) {
        return false;
    }
    let works = entry.task.is_serving() && probes::awaited(view, entry).is_none();
    !entry.task.is_wanted() || !works && view.is_overdue(entry.task, view.began_ms(entry))
}

pub(super) fn has_failed_slot(view: &View<'_>, slot: &Slot<'_>) -> bool {
    view.is_open(slot) && slot.newest().is_some_and(|newest| has_failed(view, newest))
}

/// Returns the task's certificates that a valid one has superseded.
fn outdated<'e>(view: &View<'_>, entry: &'e Entry<'_>) -> Vec<&'e TaskCertificate> {
    let now = Timestamp(view.now_ms);
    let mut outdated = Vec::new();
    for (held, new) in entry.record.certificates.iter().zip(for_new_task(view, entry.task)) {
        if held.digest != new.digest && (new.not_before..new.not_after).contains(&now) {
            outdated.push(held);
        }
    }
    outdated
}

/// Returns why the task must not be stopped for a renewal now.
fn obstacle(view: &View<'_>, entry: &Entry<'_>) -> Option<&'static str> {
    let task = entry.task;
    let stack = view.service.spec.annotations.labels.get(STACK_LABEL);
    let is_deployed = stack.is_some_and(|stack| records::get::<StackLease>(view.state, stack).is_some());
    let is_busy = |claim: &Claim| {
        let backup = records::get::<BackupState>(view.state, Part::of_claim(&claim.name).as_str());
        claim.hold.is_some() || backup.is_some_and(|backup| backup.running.is_some())
    };
    // A task that never gets healthy may lack just the new certificate.
    let is_starting = task.status.state < TaskState::Running && !view.is_overdue(task, view.clock.created_ms(task));

    if view.service.spec.mode.is_job() {
        Some("the run of a job is never interrupted")
    } else if is_deployed || view.is_updating() {
        Some("a deploy is under way")
    } else if !view.is_current(task) && slot::model(view, task).is_none() {
        Some("its successor would have the spec of a failed update")
    } else if !view.node_of(task).is_some_and(|node| view.is_eligible(node)) {
        Some("its node takes no new task")
    } else if entry.record.networking == Networking::Isolated || volumes::claims(view.state, task).iter().any(is_busy) {
        Some("its volume is being saved, moved or restored")
    } else if is_starting || first_start::may_be_migrating(view, task) {
        Some("it is still starting")
    } else {
        None
    }
}

/// How long an old task keeps serving after the task that should replace it has failed, until the next attempt.
const RETRY_MS: u64 = 3_600_000;
