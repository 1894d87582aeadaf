//! Paced replacements: updates, rollbacks, drains, rebalances and renewals.
//!
//! All of them take the service's order, parallelism and delay, and share one budget of slots in flight. An update begins in
//! control ([`begin`]) and ends here: completed, paused or rolled back.

use super::first_start;
use super::global;
use super::index::{SlotIndex, Tag};
use super::plan::Plan;
use super::probes;
use super::pull::{self, Pull};
use super::record::{Cause, Rebalance, Record};
use super::renewal;
use super::restart;
use super::schedule;
use super::slot::{self, Deadline, Step};
use super::stopped;
use super::unplaced::{Excused, unplaced};
use super::view::{Entry, Slot, SlotKey, View};
use crate::allocator::{allocate_ports, networks};
use crate::https::claims;
use crate::settings::{self, TaskTemplate};
use crate::volumes;
use skep_base::types::duration::short_duration;
use skep_base::types::object::{
    FailureAction, Runtime, Service, ServiceMode, ServiceSpec, Task, TaskState, UpdateOrder, UpdateState, UpdateStatus,
};
use skep_base::types::workload::harm::{ServiceWrite, outline};
use skep_base::types::workload::image;
use skep_base::types::{Code, Expect, Kind, Object, Operation, Selector, Status, Timestamp};
use skep_consensus::store::State;

/// Gives the slots that have changed the tags that do not depend on other slots. It must precede [`reconcile`].
pub(super) fn survey(view: &View<'_>, index: &mut SlotIndex) {
    for key in index.take_changed(view) {
        let slot = index.slot(view, key);
        let is_member = match key {
            SlotKey::Number(_) => slot.newest().is_some(),
            SlotKey::Node(_) if slot.entries.is_empty() => view.is_open(&slot),
            SlotKey::Node(_) => !global::has_lost_its_node(view, &slot),
        };
        let cause = replacement_due(view, &slot);
        for (holds, tag) in [
            (true, Tag::Member),
            (slot.has_node(), Tag::HasNode),
            (slot.newest().is_some_and(|it| view.had_no_node(it)), Tag::HadNoNode),
            (unplaced(&slot).is_some_and(|it| view.is_current(it.task)), Tag::Unplaced),
            (slot.newest().is_some_and(|it| view.has_failed_update(it)), Tag::Failed),
            (cause == Some(Cause::Update), Tag::DueForUpdate),
            (cause == Some(Cause::Move), Tag::DueForMove),
            (cause == Some(Cause::Renewal), Tag::DueForRenewal),
            (renewal::has_failed_slot(view, &slot), Tag::FailedRenewal),
        ] {
            index.tag_if(is_member && holds, tag, key);
        }
        index.set_timer(view, key);
    }
}

/// Takes the next step in each slot, and begins as many replacements as the service allows. `lacks_slots`: the caller has
/// more to fill, so an update cannot complete yet.
pub(super) fn reconcile(plan: &mut Plan<'_, '_>, index: &mut SlotIndex, lacks_slots: bool) {
    let view = plan.view;
    if view.is_updating() && stop_after_failures(plan, index) {
        return;
    }
    let unplaced = index.slots(view, Tag::Unplaced);
    let mut excused = Excused::of(view, index, &unplaced);
    let mut worst = Step::Nothing;
    while !plan.is_full()
        && let Some(key) = index.next_unsettled()
    {
        worst = worst.max(step(plan, index, key, &excused));
    }
    if plan.is_full() || worst == Step::Failed {
        return;
    }
    let Some(Round { in_flight, needs_excused }) = replace_queued(plan, index, &mut excused) else { return };
    let mut is_unfinished = lacks_slots || index.count(Tag::Unfinished) + index.count(Tag::DueForUpdate) > 0;
    if needs_excused && view.is_updating() {
        for entry in excused.monitored() {
            is_unfinished = true;
            if in_flight == 0 && !plan.is_full() {
                slot::monitor(plan, entry, Deadline::FromBeginning);
            }
        }
    }
    if worst == Step::Nothing && !is_unfinished && view.is_updating() {
        complete(plan, &index.slots(view, Tag::Member), excused.monitored());
    }
}

/// Takes the next step in one slot, and tags the slot with what the others must know of it.
fn step(plan: &mut Plan<'_, '_>, index: &mut SlotIndex, key: SlotKey, excused: &Excused<'_, '_>) -> Step {
    let view = plan.view;
    let slot = &index.slot(plan.view, key);
    if !index.has(Tag::Member, key) {
        if slot.newest().is_some() {
            plan.remove_slot(slot);
            index.mark(key);
        }
        return Step::Nothing;
    }
    let step = match slot::step(plan, slot, excused.deadline(slot)) {
        Step::Nothing => mark_if_unplaced(plan, slot),
        step => step,
    };
    let is_excused = excused.contains(slot);
    // A step may be part of a replacement. The next pass shows whether it was.
    let is_in_flight = step != Step::Nothing || !is_excused && is_in_flight(view, slot);
    index.tag_if(is_in_flight, Tag::InFlight, key);
    index.tag_if(is_in_flight && step == Step::Nothing && unplaced(slot).is_some(), Tag::Stuck, key);
    // Slots without a node go first, or their old tasks would take the room that another slot frees. Then come those that
    // serve nobody, and then those whose pull has begun.
    let is_pulling = slot.wanted().any(|entry| entry.record.pull_for.is_some());
    let rank = 4 * u8::from(slot.has_node()) + 2 * u8::from(slot.running().is_some()) + u8::from(!is_pulling);
    let is_due = [Tag::DueForUpdate, Tag::DueForMove, Tag::DueForRenewal].into_iter().any(|tag| index.has(tag, key));
    index.tag_if(is_due && !is_in_flight, Tag::Queued(rank), key);
    let is_monitored = !is_excused && slot.wanted().any(|entry| view.is_monitored(entry));
    let is_overlap = slot.wanted().count() > 1 && !index.has(Tag::Failed, key);
    index.tag_if(is_monitored || is_overlap, Tag::Unfinished, key);
    index.set_timer(view, key);
    // A step may not be committed. Whether a slot is excused, and so how a deadline runs, depends on the other slots.
    let has_shared_deadline = is_monitored && index.count(Tag::HadNoNode) > 0 && slot.wanted().any(is_starting);
    if step != Step::Nothing || index.has(Tag::Unplaced, key) || has_shared_deadline {
        index.mark(key);
    }
    step
}

fn is_starting(entry: &Entry<'_>) -> bool {
    entry.task.status.state < TaskState::Running
}

struct Round {
    /// With the replacements that the round has begun.
    in_flight: usize,
    /// Only an excused task can show that the new spec runs.
    needs_excused: bool,
}

/// Begins replacements up to the parallelism. Returns `None` if a failed pull has stopped the update, or if the
/// update waits for a certificate.
fn replace_queued(plan: &mut Plan<'_, '_>, index: &SlotIndex, excused: &mut Excused<'_, '_>) -> Option<Round> {
    let view = plan.view;
    let config = plan.view.update_config();
    let parallelism = usize::try_from(config.parallelism).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let mut in_flight = index.count(Tag::InFlight);
    let mut needs_excused = index.count(Tag::HasNode) == 0;
    // A drain does not wait for a task that fits nowhere.
    let mut unpaced = if index.count(Tag::DueForMove) > 0 { index.count(Tag::Stuck) } else { 0 };
    // The new spec fits nowhere at present, so a slot without a node only trades one pending task for another.
    let is_crowded = !excused.monitored().is_empty() && !view.service.spec.mode.is_global() && in_flight < parallelism;
    for key in index.queue() {
        if in_flight - unpaced >= parallelism || plan.is_full() {
            break;
        }
        let cause = if index.has(Tag::DueForMove, key) {
            Cause::Move
        } else if index.has(Tag::DueForRenewal, key) {
            Cause::Renewal
        } else {
            Cause::Update
        };
        // A certificate that breaks one slot would break the others too. A failed slot may try a newer certificate.
        if cause == Cause::Renewal
            && !index.has(Tag::FailedRenewal, key)
            && !tolerates(view, index.count(Tag::FailedRenewal), index.count(Tag::Member))
        {
            continue;
        }
        if is_crowded && !index.has(Tag::HasNode, key) && unplaced(&index.slot(view, key)).is_some() {
            unpaced += 1;
        } else if cause != Cause::Move && in_flight >= parallelism {
            continue;
        }
        let slot = &index.slot(view, key);
        if cause == Cause::Update
            && slot.running().is_some()
            && let Some(host) = view.missing_certificate(&view.service.spec.annotations.labels)
        {
            await_certificate(plan, &host);
            return None;
        }
        let stopped = slot.running().filter(|old| cause == Cause::Update && must_stop_first(view, old));
        if stopped.is_some_and(|old| !excused.allows_stopping(view, old)) {
            needs_excused = true;
            continue;
        }
        let old = if stopped.is_some() { slot.wanted().next() } else { None };
        match old.map(|old| (old, pull::of(view, old))) {
            Some((old, Pull::ToAsk)) => {
                plan.set_record(old.task, &Record { pull_for: view.service.spec_version, ..old.record.clone() });
            }
            Some((_, Pull::UnderWay(_))) => {}
            Some((old, Pull::Failed(why)))
                if !tolerates(view, index.count(Tag::Failed) + 1, index.count(Tag::Member)) =>
            {
                let node = view.node_of(old.task).map_or("", |node| &node.description.hostname);
                stop(plan, &format!("on {node}: {why}; task {} was not stopped", old.task.full_name()));
                return None;
            }
            _ => replace(plan, slot, cause),
        }
        in_flight += 1;
    }
    Some(Round { in_flight, needs_excused })
}

/// Keeps the old tasks while the new spec lacks a certificate, and fails the update when its deadline has passed.
fn await_certificate(plan: &mut Plan<'_, '_>, host: &str) {
    let view = plan.view;
    let began_ms = view.clock.restarted_ms(view.clock.service_updated_ms(view.service));
    let can_fail = view.is_updating() && view.update_config().failure_action != FailureAction::Continue;
    if can_fail && view.has_passed(began_ms, view.settings.update_deadline_ms) {
        let deadline = short_duration(view.settings.update_deadline_ms);
        stop(plan, &format!("{host} got no certificate within {deadline}"));
    }
}

/// Counts a slot whose task needs no update and has no node, because it competes for the room that the update frees.
fn mark_if_unplaced(plan: &mut Plan<'_, '_>, slot: &Slot<'_>) -> Step {
    let view = plan.view;
    let is_untouched =
        |entry: &&Entry<'_>| view.is_current(entry.task) && !view.is_monitored(entry) && !view.has_failed_update(entry);
    if !view.is_updating() {
        return Step::Nothing;
    }
    let Some(entry) = unplaced(slot).filter(is_untouched) else { return Step::Nothing };
    let record = Record { had_no_node: view.service.spec_version, ..entry.record.clone() };
    if record == entry.record {
        return Step::Nothing;
    }
    plan.set_record(entry.task, &record);
    Step::Taken
}

/// Why the slot's task should be replaced although it has not ended, or although the restart policy is exhausted.
pub(crate) fn replacement_due(view: &View<'_>, slot: &Slot<'_>) -> Option<Cause> {
    let newest = slot.newest()?;
    if !view.is_open(slot) {
        return None;
    }
    let mut wanted = slot.wanted();
    let may_update = !view.is_paused() && !view.has_failed_update(newest);
    match (wanted.next(), wanted.next()) {
        (None, _) => {
            let is_due = !view.has_template(newest.task) || view.is_left_from_earlier_update(newest);
            (may_update && is_due).then_some(Cause::Update)
        }
        // A task on a node that is waited for cannot be stopped.
        (Some(only), None) if !view.is_unreachable(only.task) && !view.awaits_node(only.task) => {
            let must_move = only.record.rebalance == Rebalance::MustMove || view.is_drained(only.task);
            if may_update && !view.is_current(only.task) {
                Some(Cause::Update)
            } else if must_move {
                Some(Cause::Move)
            } else {
                renewal::is_due(view, only).then_some(Cause::Renewal)
            }
        }
        _ => None,
    }
}

/// Whether the slot counts against the parallelism.
fn is_in_flight(view: &View<'_>, slot: &Slot<'_>) -> bool {
    let Some(entry) = slot.wanted().next_back() else { return false };
    let task = entry.task;
    let is_overlap = slot.wanted().count() > 1;
    let is_paced = match entry.record.replacement {
        Some((Cause::Update, _)) => {
            view.is_monitored(entry) || task.spec_version == view.service.spec_version && !view.has_failed_update(entry)
        }
        // If no node takes the task, waiting helps nobody: a drain must still empty its node.
        Some((Cause::Move, _)) if task.status.state < TaskState::Running => {
            let fits_nowhere = task.status.state == TaskState::Pending && !task.status.error.is_empty();
            // Nor does the update that may repair the task wait for it: its slot goes first.
            let is_due = replacement_due(view, slot) == Some(Cause::Update);
            (is_overlap || !fits_nowhere) && !is_due && !slot::is_overdue_move(view, entry)
        }
        Some((Cause::Move, _)) => true,
        // `renewal::complete` ends it. The update that may repair the task does not wait for that.
        Some((Cause::Renewal, _)) => {
            return !renewal::has_failed(view, entry) && replacement_due(view, slot) != Some(Cause::Update);
        }
        None => false,
    };
    let is_moving =
        || matches!(entry.record.replacement, Some((Cause::Move, _))) && !slot::is_overdue_move(view, entry);
    if is_paced && probes::awaited(view, entry).is_some() && (is_overlap || view.is_monitored(entry) || is_moving()) {
        return true;
    }
    // It may stay unhealthy for good, and must not hold up the other slots for as long.
    let is_given_up = || task.is_left_unhealthy() && view.is_overdue(task, view.began_ms(entry));
    is_paced && !is_given_up() && !(view.has_settled(task) && view.has_run_for(task, view.update_config().delay_ms))
}

fn replace(plan: &mut Plan<'_, '_>, slot: &Slot<'_>, cause: Cause) {
    let view = plan.view;
    let old = slot.wanted().next().map(|entry| entry.task);
    let stops_first = slot.running().is_none_or(|old| must_stop_first(view, old));
    let last_ended = slot.entries.iter().rfind(|entry| entry.task.status.state.is_terminal());
    let is_one_off = slot.running().is_none() && last_ended.is_some_and(|last| restart::is_one_off(view, last));
    let is_monitored = cause == Cause::Update && view.is_updating() && !is_one_off;
    let monitored = if is_monitored { view.service.spec_version } else { None };
    let mut record = Record { replacement: Some((cause, view.now_ms)), monitored, ..Record::default() };
    // An earlier attempt at this replacement has ended beside the old task.
    let is_attempt = |entry: &&Entry<'_>| {
        let has_cause = entry.record.replacement.is_some_and(|(earlier, _)| earlier == cause);
        let has_goal = cause != Cause::Update || entry.task.spec_version == view.service.spec_version;
        !entry.task.is_wanted() && has_cause && has_goal
    };
    if let Some(attempt) = slot.newest().filter(is_attempt) {
        let retry = restart::retry(view, attempt);
        record = Record { replacement: retry.replacement.or(record.replacement), monitored, ..retry };
    }
    // The old task goes on serving, so the slot's failure in the update must not be forgotten.
    record.failed_update = match slot.newest() {
        Some(newest) if cause != Cause::Update => newest.record.failed_update,
        _ => None,
    };
    record.had_no_node = match slot.newest() {
        Some(newest) if view.had_no_node(newest) => newest.record.had_no_node,
        _ if cause == Cause::Update && !slot.has_node() => view.service.spec_version,
        _ => None,
    };
    record.reached_by = old.map(|old| view.probes().reaching(old)).unwrap_or_default();
    let has_pulled = slot.wanted().any(|entry| entry.record.pull_for.is_some()) && cause == Cause::Update;
    record.preferred_node = if has_pulled || cause == Cause::Renewal { old.and_then(|old| old.node_id) } else { None };
    if stops_first && let Some(old) = old {
        plan.retire(old);
    }
    let model = if cause == Cause::Update { None } else { old.and_then(|old| slot::model(view, old)) };
    plan.create(slot, model, record, stops_first && old.is_some());
}

fn must_stop_first(view: &View<'_>, old: &Task) -> bool {
    view.update_config().order == UpdateOrder::StopFirst && !view.drains_beside_successor(old)
}

fn failures<'s, 'a>(view: &View<'_>, slots: &'s [Slot<'a>]) -> Vec<&'s Entry<'a>> {
    slots.iter().filter_map(|slot| slot.newest()).filter(|newest| view.has_failed_update(newest)).collect()
}

/// Pauses or rolls back an update that has more failed slots than it tolerates. Returns whether it did.
fn stop_after_failures(plan: &mut Plan<'_, '_>, index: &SlotIndex) -> bool {
    let view = plan.view;
    if tolerates(view, index.count(Tag::Failed), index.count(Tag::Member)) {
        return false;
    }
    let slots = index.slots(view, Tag::Failed);
    let failed = failures(view, &slots);
    // The others have been restarted, and their successors have no error to show.
    let Some(culprit) = failed.iter().max_by_key(|entry| entry.task.status.state) else { return false };
    stop(plan, &failure(view, culprit));
    true
}

fn tolerates(view: &View<'_>, failed_slots: usize, all_slots: usize) -> bool {
    let config = view.update_config();
    let ratio = failed_slots as f32 / all_slots.max(1) as f32;
    ratio <= config.max_failure_ratio || config.failure_action == FailureAction::Continue
}

/// Takes the failure action, which is not `continue`.
pub(super) fn stop(plan: &mut Plan<'_, '_>, why: &str) {
    let view = plan.view;
    let config = plan.view.update_config();
    let is_migrating = |task: &Task| view.is_current(task) && first_start::may_be_migrating(view, task);
    let exposures = match view.service.previous_spec.as_deref() {
        Some(previous) => crate::guard::exposures(view.state, &[ServiceWrite::Restore(outline(previous))]),
        None => Vec::new(),
    };
    if view.update_state() == UpdateState::RollbackStarted {
        plan.set_update_state(UpdateState::RollbackPaused, &format!("rollback paused: {why}"));
    } else if config.failure_action == FailureAction::Pause {
        plan.set_update_state(UpdateState::Paused, &format!("update paused: {why}"));
    } else if view.state.tasks(Selector::Service(view.service.id)).any(is_migrating) {
        let note = format!("update paused: {why}; no rollback: a new task may be migrating its data");
        plan.set_update_state(UpdateState::Paused, &note);
    } else if let Some(exposure) = exposures.first() {
        let note = format!("update paused: {why}; no rollback: with the previous spec, {exposure}");
        plan.set_update_state(UpdateState::Paused, &note);
    } else {
        match roll_back(view.state, view.service, view.now_ms) {
            Ok((mut service, demands)) => {
                // No rollback may return to the broken spec. This also tells an automatic rollback from one that was asked for.
                service.previous_spec = None;
                service.previous_spec_version = None;
                plan.require(demands);
                *plan.service_mut() = service;
                plan.set_update_state(UpdateState::RollbackStarted, &format!("update rolled back: {why}"));
            }
            Err(status) => {
                plan.set_update_state(UpdateState::Paused, &format!("update paused: {why}; no rollback: {status}"))
            }
        }
    }
}

fn failure(view: &View<'_>, entry: &Entry<'_>) -> String {
    let task = entry.task;
    let status = &entry.task.status;
    let what = match status.state {
        TaskState::Complete => "exited during its monitor period".to_owned(),
        state if state.is_terminal() && !task.was_lost_with_node() => "failed".to_owned(),
        TaskState::Running if task.is_left_unhealthy() => "did not stay healthy".to_owned(),
        _ => match probes::awaited(view, entry) {
            Some(unanswered) => unanswered.text_with_remedy(),
            None => format!("did not start within {}", short_duration(view.settings.update_deadline_ms)),
        },
    };
    let place = view.node_of(task).map(|node| format!(" on {}", node.description.hostname)).unwrap_or_default();
    let error = if status.error.is_empty() { String::new() } else { format!(": {}", status.error) };
    format!("task {}{place} {what}{error}", task.full_name())
}

/// `excused`: the tasks of the update that still have no node. They become ordinary pending tasks first.
fn complete(plan: &mut Plan<'_, '_>, slots: &[Slot<'_>], excused: &[&Entry<'_>]) {
    for entry in excused {
        if plan.is_full() {
            return;
        }
        plan.set_record(entry.task, &Record { monitored: None, replacement: None, ..entry.record.clone() });
    }
    let (state, mut note) = match plan.view.update_state() {
        UpdateState::RollbackStarted => (UpdateState::RollbackCompleted, "rollback completed".to_owned()),
        _ => (UpdateState::Completed, "update completed".to_owned()),
    };
    let failed = failures(plan.view, slots);
    if let Some(first) = failed.first() {
        let attempts = slots.iter().flat_map(|slot| &slot.entries).filter(|it| plan.view.has_failed_update(it));
        let culprit =
            attempts.max_by_key(|it| (!it.task.status.error.is_empty(), it.task.status.state)).unwrap_or(first);
        note = format!("{note} with {} of {} slots failed: {}", failed.len(), slots.len(), failure(plan.view, culprit));
    }
    let waiting = slots.iter().filter_map(|slot| unplaced(slot)).filter(|it| !plan.view.has_failed_update(it)).count();
    if waiting > 0 {
        note = format!("{note}; no node has room for {waiting} of {} slots", slots.len());
    }
    plan.set_update_state(state, &note);
}

/// The service with a new spec, and what must hold when it is written. `resumes`: a paused update begins again.
pub fn begin(
    state: &State,
    old: &Service,
    spec: ServiceSpec,
    resumes: bool,
    now_ms: u64,
) -> Result<(Service, Vec<Operation>), Status> {
    if let Some(service) = stopped::switched(old, &spec) {
        return Ok((service, Vec::new()));
    }
    let pinned = with_running_digest(state, old, &spec);
    let old = pinned.as_ref().unwrap_or(old);
    let mut service = Service { spec, ..old.clone() };
    let mut demands = allocate_ports(state, &mut service)?;
    demands.extend(claims::claim(state, Some(old), &mut service)?);
    settings::proxy_protocol::keep_for_older_tasks(state, old, &mut service);
    demands.extend(require_references(state, &service)?);
    demands.extend(volumes::writes::pin(state, &service)?);
    let was = old.update_status.as_ref().map_or(UpdateState::Unknown, |status| status.state);
    let is_paused = matches!(was, UpdateState::Paused | UpdateState::RollbackPaused);
    let is_unfinished = is_paused || matches!(was, UpdateState::Updating | UpdateState::RollbackStarted);
    let changes_template = TaskTemplate::of(&service.spec) != TaskTemplate::of(&old.spec);
    let is_unchanged = settings::has_same_effect(&service.spec, &old.spec);
    let differs = service.spec.task != old.spec.task || settings::ports(&service.spec) != settings::ports(&old.spec);
    let has_new_tasks = changes_template || differs && !is_unchanged;
    // A rollback must find the spec from before an unfinished update, and not one that is known to be broken.
    let is_unproven = matches!(was, UpdateState::Updating | UpdateState::Paused) && old.previous_spec.is_some();
    if is_unchanged && !is_unfinished {
        // See `was_left_unchanged`.
        service.previous_spec_version = Some(old.meta.version);
    } else if !is_unchanged && !is_unproven && (has_new_tasks || !is_unfinished) {
        service.previous_spec = Some(old.spec.clone().into());
        service.previous_spec_version = old.spec_version;
    } else if service.spec.mode != old.spec.mode
        && let Some(previous) = &mut service.previous_spec
    {
        previous.mode = service.spec.mode;
    }
    if has_new_tasks || is_paused && resumes {
        // The version that is replaced is unique, and known before the change is.
        service.spec_version = Some(old.meta.version);
        let started =
            UpdateStatus { state: UpdateState::Updating, started_at: Some(Timestamp(now_ms)), ..Default::default() };
        service.update_status = needs_update(&old.spec, &service.spec).then_some(started);
    } else if !is_unfinished {
        service.update_status = None;
    }
    service.job_status = schedule::status_after_write(state, old, &service.spec, now_ms);
    Ok((service, demands))
}

/// The service as if it had always been pinned, if `spec` adds the digest that its tasks already run.
///
/// A task that has not said which image it runs is replaced, because it may be stale. A job is not run again on a doubt.
fn with_running_digest(state: &State, old: &Service, spec: &ServiceSpec) -> Option<Service> {
    let pinned = &spec.task.container()?.image;
    let digest = image::added_digest(&old.spec.task.container()?.image, pinned)?;
    let iteration = old.job_status.as_ref().map(|job| job.iteration);
    let is_same = |task: &Task| match iteration {
        Some(_) => task.job_iteration != iteration || image::runs(task, digest) != Some(false),
        None => !task.is_wanted() || image::runs(task, digest) == Some(true),
    };
    let mut service = state.tasks(Selector::Service(old.id)).all(is_same).then(|| old.clone())?;
    if let Runtime::Container(container) = &mut service.spec.task.runtime {
        container.image.clone_from(pinned);
    }
    // Docker's client adds the image's platforms with its digest.
    if let Some(placement) = spec.task.placement.as_ref().filter(|it| !it.platforms.is_empty()) {
        service.spec.task.placement.get_or_insert_default().platforms.clone_from(&placement.platforms);
    }
    Some(service)
}

/// Whether new tasks need an update to pace and to judge them. Its end is a write, which would put the next one of a client
/// out of sequence. Schedulers such as swarm-cronjob scale a service to 0 and back, each time by force.
fn needs_update(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let is_empty = |spec: &ServiceSpec| spec.mode == ServiceMode::Replicated { replicas: 0 };
    let is_only_forced = || {
        let mut forced = old.clone();
        forced.task.force_update = new.task.force_update;
        TaskTemplate::of(&forced) == TaskTemplate::of(new)
    };
    !(new.mode.is_job() || is_empty(new) || is_empty(old) && is_only_forced())
}

/// Whether the last update changed nothing. Swarm would then have the present spec as the previous one too. skep keeps the
/// spec to roll back to, and advances only its version, which is otherwise never ahead of the present spec's.
pub fn was_left_unchanged(service: &Service) -> bool {
    service.previous_spec_version > service.spec_version
}

/// The service with its previous spec, and what must hold when it is written.
pub fn roll_back(state: &State, old: &Service, now_ms: u64) -> Result<(Service, Vec<Operation>), Status> {
    let name = &old.spec.annotations.name;
    let previous = old.previous_spec.as_deref().ok_or_else(|| {
        Status::new(Code::FailedPrecondition, format!("service {name} does not have a previous spec"))
            .with_hint("change it with `skep service update`")
    })?;
    let mut previous = previous.clone();
    // A rollback neither stops a service nor starts it.
    stopped::copy_label(&old.spec, &mut previous);
    if previous.runs_only_on_schedule() {
        // A higher count would be taken for `--force`.
        previous.task.force_update = old.spec.task.force_update;
    }
    let (mut service, demands) = begin(state, old, previous, true, now_ms)?;
    service.previous_spec = Some(old.spec.clone().into());
    service.previous_spec_version = old.spec_version;
    let started_at = Some(Timestamp(now_ms));
    let started = UpdateStatus { state: UpdateState::RollbackStarted, started_at, ..UpdateStatus::default() };
    service.update_status = (!service.spec.mode.is_job()).then_some(started);
    Ok((service, demands))
}

/// Demands that the secrets, configs and networks of a service exist, and that it can use those networks.
pub fn require_references(state: &State, service: &Service) -> Result<Vec<Operation>, Status> {
    let container = service.spec.task.container();
    let secrets = container.iter().flat_map(|it| &it.secrets).map(|it| (Kind::Secret, it.secret_id, &it.secret_name));
    let configs = container.iter().flat_map(|it| &it.configs).map(|it| (Kind::Config, it.config_id, &it.config_name));
    let require = |(kind, id, name): (Kind, _, &String)| match state.get(kind, id).map(|stored| &stored.object) {
        Some(Object::Secret(secret)) if secret.internal => Err(missing(kind, name)),
        Some(object) if object.has_name(name) => Ok(Operation::Require { kind, id, expect: Expect::Present }),
        _ => Err(missing(kind, name)),
    };
    let attached: Vec<_> = service.spec.task.networks.iter().filter_map(|it| networks::get(state, it.target)).collect();
    let networks = service.spec.task.networks.iter().filter_map(|it| networks::require(state, it.target).transpose());
    let demands = secrets.chain(configs).map(require).chain(networks).collect::<Result<_, _>>()?;
    let specs: Vec<_> = attached.iter().map(|network| &network.spec).collect();
    networks::check_isolation(&service.spec.task, &specs)?;
    Ok(demands)
}

fn missing(kind: Kind, name: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("{kind} not found: {name:.80}"))
        .with_hint(format!("`skep {kind} ls` lists them; create it, and name it in the service again"))
}
