//! A service with the label `skep.stopped`: it keeps its spec and the history of its slots, and runs nothing.
//!
//! The newest task of each slot is marked, so that the slot gets another task after the stop whatever the restart policy says.
//! A job's task that had ended before gets no mark: a start continues a run, and does not repeat it.

use super::plan::Plan;
use super::record::{Record, Succession};
use super::view::{Entry, Slot, View};
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Service, ServiceSpec, UpdateState};

pub(super) fn reconcile(plan: &mut Plan<'_, '_>) {
    for slot in plan.view.slots().values() {
        if plan.is_full() {
            return;
        }
        for entry in slot.wanted() {
            plan.retire(entry.task);
        }
        for entry in slot.entries.iter().filter(|entry| entry.record.succession == Succession::Awaited) {
            plan.set_record(entry.task, &Record { succession: Succession::ByPolicy, ..entry.record.clone() });
        }
        if let Some(newest) = unmarked(plan.view, slot) {
            plan.set_record(newest.task, &Record { succession: Succession::Stopped, ..newest.record.clone() });
        }
    }
}

/// The task of a slot that should have the mark, unless it has it.
fn unmarked<'s, 'a>(view: &View<'_>, slot: &'s Slot<'a>) -> Option<&'s Entry<'a>> {
    let newest = slot.newest().filter(|entry| entry.record.succession != Succession::Stopped)?;
    let is_live = newest.task.is_wanted() && !newest.task.status.state.is_terminal();
    (is_live || !view.service.spec.mode.is_job()).then_some(newest)
}

/// Whether every slot has its mark, and every task has ended apart from those on nodes that are down.
pub(crate) fn is_complete(view: &View<'_>) -> bool {
    let slots = view.slots();
    let mut tasks = slots.values().flat_map(|slot| &slot.entries).map(|entry| entry.task);
    tasks.all(|task| !task.is_wanted() && (task.status.state.is_terminal() || view.is_unreachable(task)))
        && slots.values().all(|slot| unmarked(view, slot).is_none())
}

/// The service with `spec`, if that only stops or starts it. The spec to roll back to stays, and so does an unfinished update.
pub(super) fn switched(old: &Service, spec: &ServiceSpec) -> Option<Service> {
    if STOPPED.of(&spec.annotations.labels) == STOPPED.of(&old.spec.annotations.labels) {
        return None;
    }
    let mut service = old.clone();
    copy_label(spec, &mut service.spec);
    let indices = std::mem::replace(&mut service.spec.annotations.indices, spec.annotations.indices.clone());
    let is_all = service.spec == *spec;
    service.spec.annotations.indices = indices;
    service.update_status.take_if(|it| matches!(it.state, UpdateState::Completed | UpdateState::RollbackCompleted));
    is_all.then_some(service)
}

/// Makes `to` stopped exactly if `from` is.
pub(super) fn copy_label(from: &ServiceSpec, to: &mut ServiceSpec) {
    let labels = &mut to.annotations.labels;
    labels.remove(STOPPED.key);
    labels.extend(from.annotations.labels.get(STOPPED.key).map(|text| (STOPPED.key.to_owned(), text.clone())));
}
