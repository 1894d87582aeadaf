//! Takes the statuses that the executors report, and repeats each to the leader until the assignments show it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Entry, Machine};
use crate::executor::Reports;
use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::object::{TaskState, TaskStatus};
use skep_base::types::workload::details::{TaskCause, TaskDetails};
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::wire::StatusBatch;
use skep_base::types::workload::wording::sentences;
use skep_base::types::{ObjectId, Timestamp};

impl Machine {
    /// Takes what an executor has observed.
    pub fn reports(&mut self, executor: usize, reports: Reports) {
        if let Some(readiness) = &reports.readiness {
            self.executors[executor].readiness = Some(readiness.clone());
            self.dirty.extend(self.tasks.keys());
            self.pulls_changed = true;
        }
        if let Some(inventory) = reports.inventory {
            for (id, entry) in &mut self.tasks {
                if entry.holder == Some(executor) && !entry.has_reported_start() && !inventory.contains(id) {
                    entry.holder = None;
                    entry.is_told_to_stop = false;
                }
            }
            self.executors[executor].inventory = Some(inventory);
        }
        let is_listing = reports.readiness == Some(Ok(()));
        if is_listing {
            // Requests may have been lost: it holds what it names, and nothing else.
            for entry in self.tasks.values_mut().filter(|entry| entry.holder == Some(executor)) {
                entry.holder = None;
                entry.is_told_to_stop = false;
            }
            self.executors[executor].inventory = Some(BTreeSet::new());
            self.ingress_ports_changed = true;
            self.overlays_changed = true;
        }
        for (id, status) in reports.statuses {
            self.tasks.entry(id).or_default().holder = Some(executor);
            self.observe_run(id, status, is_listing);
        }
        for id in reports.prepared {
            self.tasks.entry(id).and_modify(|entry| entry.is_prepared = true);
            self.dirty.insert(id);
        }
    }

    /// The statuses to send now, as many as fit into one call.
    pub fn take_report(&mut self, now: Instant) -> Option<StatusBatch> {
        let mut statuses = Vec::new();
        let mut bytes = 0;
        while let Some(&(_, id)) = self.unconfirmed.first().filter(|(at, _)| *at <= now && self.may_report()) {
            if let Some(status) = self.tasks.get(&id).and_then(Entry::report) {
                let StatusBatch(entries) = StatusBatch::of(id, status);
                bytes += envelope::encoded_len(&entries);
                if bytes > REPORT_BYTES && !statuses.is_empty() {
                    break;
                }
                statuses.extend(entries);
            }
            self.schedule_report(id, Some(now + REPEAT));
        }
        (!statuses.is_empty()).then_some(StatusBatch(statuses))
    }

    /// When [`Self::take_report`] has something.
    pub fn next_report(&self) -> Option<Instant> {
        if !self.may_report() {
            return None;
        }
        self.unconfirmed.first().map(|(at, _)| *at)
    }

    fn may_report(&self) -> bool {
        self.incoming.is_none() && !self.is_silent()
    }

    pub(super) fn observe(&mut self, id: ObjectId, reported: DetailedStatus) {
        let DetailedStatus { mut status, mut details } = reported.bounded();
        let entry = self.tasks.entry(id).or_default();
        if status.state >= TaskState::Starting {
            self.announced_changed |= std::mem::take(&mut entry.is_announced);
        } else if entry.is_announced && status.state == TaskState::Preparing {
            // A state never goes back, but the message says what the task waits for.
            status.state = TaskState::Ready;
        }
        // A program that exits with 0 at its stop signal has not finished its work.
        let was_stopped = status.state == TaskState::Shutdown
            || status.state == TaskState::Complete
                && entry.is_told_to_stop
                && details.cause != Some(TaskCause::Finished);
        if was_stopped && self.shutdown.stops_tasks() {
            status.state = TaskState::Shutdown;
            status.message = sentences::STOPPED_FOR_SHUTDOWN.to_owned();
            details = TaskDetails { cause: Some(TaskCause::NodeShutdown), ..TaskDetails::default() };
        }
        self.dirty.insert(id);
        let is_news =
            |known: &TaskStatus| !known.state.is_terminal() && known.state <= status.state && *known != status;
        // The leader refuses a whole report that holds any other state.
        if (TaskState::Accepted..=TaskState::Rejected).contains(&status.state)
            && entry.status.as_ref().is_none_or(is_news)
        {
            if let Some(note) = &mut entry.note {
                note.2 = status.timestamp.max(Timestamp(note.2.0 + 1));
            }
            entry.status = Some(status);
            entry.details = details;
            self.schedule_report(id, None);
        }
    }

    pub(super) fn update_report(&mut self, id: ObjectId) {
        let Some(entry) = self.tasks.get(&id) else { return };
        let is_unconfirmed = entry.assigned.as_ref().zip(entry.status.as_ref()).is_some_and(|(stored, own)| {
            !stored.state.is_terminal()
                && (stored.state < own.state || stored.state == own.state && stored.timestamp != entry.reported_at(own))
        });
        let is_due = is_unconfirmed && !entry.withholds_end();
        self.schedule_report(id, is_due.then_some(entry.report_at.unwrap_or_default()));
    }

    pub(super) fn schedule_report(&mut self, id: ObjectId, at: Option<Instant>) {
        let Some(entry) = self.tasks.get_mut(&id) else { return };
        if let Some(former) = std::mem::replace(&mut entry.report_at, at) {
            self.unconfirmed.remove(&(former, id));
        }
        self.unconfirmed.extend(at.map(|at| (at, id)));
    }
}

/// A status that the assignments do not show after this time is sent again.
const REPEAT: Duration = Duration::from_secs(1);
/// Only a report of a single status is longer, and the largest status stays below the 32 KiB that a manager of 0.8.0 takes.
const REPORT_BYTES: usize = 12 << 10;
