//! Notices failures that come and go. Each is an event, and `series` counts it towards a finding.

use std::collections::BTreeSet;

use super::folds::{Folds, Topic};
use super::nodes;
use super::report::{Report, describe, of_service, of_task};
use super::series::{Flap, Tally};
use crate::controller::absences::AbsenceInbox;
use crate::controller::{Batch, Changed, Clock, Controller};
use skep_base::history::Recorder;
use skep_base::types::event::{Event, Kind};
use skep_base::types::finding::Cause;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::{ObjectId, Timestamp};
use skep_consensus::store::State;

/// The controller that writes the `Flaps` records.
pub struct FlapCounter {
    absences: AbsenceInbox,
    report: Report,
    folds: Folds,
    tally: Tally,
}

impl FlapCounter {
    pub fn new(absences: AbsenceInbox, recorder: Recorder) -> Self {
        // These are from an earlier term.
        absences.take();
        let mut report = Report::new(Box::new(|_, _| {}), recorder);
        report.has_begun = true;
        Self { absences, report, folds: Folds::default(), tally: Tally::default() }
    }

    /// A task that is stopped for its health, or that a kill ends, is a failed task and no flap.
    fn task_changed(&mut self, state: &State, old: &Task, new: &Task) {
        let Some(subject) = new.service_id else { return };
        // A task without labels has no stored details.
        if new.status.state != TaskState::Running || !new.is_wanted() || new.annotations.labels.is_empty() {
            return;
        }
        let mut note = |cause, outcome: &str, text| {
            let event = Event { outcome: outcome.to_owned(), ..of_task(Kind::Task, state, new, text) };
            self.note(Flap { cause, subject, witness: new.id }, event, new.meta.updated_at);
        };
        if old.is_serving() && new.is_left_unhealthy() {
            note(Cause::HealthFlaps, "unhealthy", format!("{} has turned unhealthy", describe(state, new)));
        }
        let processes = match new.details().memory_kills.saturating_sub(old.details().memory_kills) {
            0 => return,
            1 => "a process was".to_owned(),
            count => format!("{count} processes were"),
        };
        let text = format!("{processes} killed for memory in {}, which lives on", describe(state, new));
        note(Cause::MemoryKills, "out of memory", text);
    }

    fn entry_changed(&mut self, state: &State, old: Option<StoredRecord<'_>>, new: StoredRecord<'_>) {
        let at = new.meta().updated_at;
        let old: EntryReport = old.and_then(StoredRecord::decode).unwrap_or_default();
        let new: EntryReport = new.decode().unwrap_or_default();
        let Some(node) = state.node(new.node) else { return };
        let hostname = &node.description.hostname;
        for id in &failing_services(&new) - &failing_services(&old) {
            let Some(service) = state.service(id) else { continue };
            let annotations = &service.spec.annotations;
            let text = format!("a site of service {} fails on entry node {hostname}", annotations.name);
            let event = Event {
                node: hostname.clone(),
                node_id: Some(node.id),
                outcome: "site fails".to_owned(),
                ..of_service(Kind::Task, annotations, text)
            };
            self.note(Flap { cause: Cause::SiteFlaps, subject: id, witness: node.id.into() }, event, at);
        }
    }

    fn take_absences(&mut self, clock: &Clock, state: &State) {
        for (id, absence) in self.absences.take() {
            let Some(node) = state.node(id) else { continue };
            let flap = Flap { cause: Cause::LinkFlaps, subject: id.into(), witness: id.into() };
            if absence.was_down {
                // `nodes` has told of it.
                self.tally.add(flap);
                continue;
            }
            let name = &node.description.hostname;
            let event = nodes::event(id, name, format!("node {name} lost its connection for a short time"));
            self.note(flap, Event { outcome: "reconnected".to_owned(), ..event }, Timestamp(clock.wall_ms()));
        }
    }

    fn note(&mut self, flap: Flap, event: Event, at: Timestamp) {
        self.folds.add((flap.subject, None, Topic::Flap(flap.cause)), event, at, &mut self.report);
        self.tally.add(flap);
    }
}

impl Controller for FlapCounter {
    fn rebuild(&mut self, state: &State) {
        self.tally.rebuild(state);
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Task { old: Some(old), new: Some(new) } => self.task_changed(state, old, new),
            Changed::Record { old, new: Some(new) } if new.is::<EntryReport>() => self.entry_changed(state, old, new),
            Changed::Service { old: Some(service), new: None } => self.folds.sum_up(service.id, &mut self.report),
            _ => self.tally.changed(change),
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.take_absences(clock, state);
        self.folds.reconcile(clock.now_ms(), batch, &mut self.report);
        self.report.flush();
        self.tally.reconcile(clock, state, batch);
    }

    fn retry(&mut self) {
        self.tally.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        if !self.absences.is_empty() {
            return Some(0);
        }
        [self.tally.next_deadline(), self.folds.next_deadline(), self.report.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Drop for FlapCounter {
    fn drop(&mut self) {
        self.folds.sum_up_all(&mut self.report);
        self.report.flush();
    }
}

fn failing_services(report: &EntryReport) -> BTreeSet<ObjectId> {
    let of_backends = report.backend_faults.iter().map(|(service, ..)| *service);
    of_backends.chain(report.failing_routes.iter().map(|(service, ..)| *service)).collect()
}
