//! Counts failures that come and go in [`Flaps`] records, so that any manager can judge them, also after an election.
//!
//! A series is written for each of its first three failures, when it comes to span the wait of the alerts, and then once in each
//! wait. It is removed after [`QUIET_WAITS`] waits without a write.

use std::collections::{BTreeMap, BTreeSet};

use super::records::typed;
use crate::controller::{Batch, Changed, Clock, Dirty};
use crate::records::{self, Limit, Rules};
use crate::{backup, volumes};
use skep_base::types::access::Permission;
use skep_base::types::alert::{Alert, AlertSettings};
use skep_base::types::finding::{Cause, FindingKey};
use skep_base::types::flaps::{Flaps, REPEATS};
use skep_base::types::object::{Service, Task, UpdateState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupState, Work};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::{Claim, STACK_LABEL};
use skep_base::types::{ObjectId, Selector, Timestamp};
use skep_consensus::store::State;

/// One short failure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Flap {
    pub cause: Cause,
    pub subject: ObjectId,
    /// The task or the node that has shown the failure.
    pub witness: ObjectId,
}

#[derive(Default)]
pub(super) struct Tally {
    series: BTreeMap<Key, Series>,
    dirty: Dirty<Key>,
    uncounted: BTreeSet<Flap>,
    /// The records that a rebuild has found. They wait for a clock.
    inherited: Vec<Flaps>,
    /// The keys of the open alerts.
    alerts: BTreeSet<FindingKey>,
    /// A node has shut down, come back from that, or changed its version since the last look.
    has_maintenance: bool,
    /// When that last happened.
    maintenance_ms: Option<u64>,
}

impl Tally {
    pub fn add(&mut self, flap: Flap) {
        self.uncounted.insert(flap);
    }

    pub fn rebuild(&mut self, state: &State) {
        self.inherited = records::list(state).collect();
        self.alerts =
            records::list::<Alert>(state).filter(Alert::is_open).map(|alert| FindingKey::parse(&alert.key)).collect();
        self.mark_all();
    }

    pub fn changed(&mut self, change: Changed<'_>) {
        match change {
            Changed::Node { old: Some(old), new: Some(new) } => {
                self.has_maintenance |= old.description.is_shutting_down() != new.description.is_shutting_down()
                    || old.description.engine_version != new.description.engine_version;
            }
            Changed::Record { old, new } if new.or(old).is_some_and(|it| it.is::<AlertSettings>()) => self.mark_all(),
            Changed::Record { new, .. } => {
                let Some(alert) = typed::<Alert>(new) else { return };
                if alert.is_open() {
                    self.alerts.insert(FindingKey::parse(&alert.key));
                    self.mark_all();
                } else {
                    self.alerts.remove(&FindingKey::parse(&alert.key));
                }
            }
            _ => {}
        }
    }

    pub fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        if backup::is_on_standby(state) {
            *self = Self { alerts: std::mem::take(&mut self.alerts), ..Self::default() };
            return;
        }
        let now_ms = clock.now_ms();
        let after_ms = records::get::<AlertSettings>(state, AlertSettings::KEY).unwrap_or_default().after_ms;
        if std::mem::take(&mut self.has_maintenance) {
            self.maintenance_ms = Some(now_ms);
        }
        for record in self.inherited.drain(..).filter(|record| record.cause != Cause::Other) {
            let key = (record.cause, record.subject);
            let last_ms = now_ms.saturating_sub(clock.wall_ms().saturating_sub(record.last.0));
            self.series.entry(key).or_insert_with(|| Series::new(record, last_ms));
            self.dirty.mark(key);
        }
        let mut excuses = BTreeMap::new();
        for flap in std::mem::take(&mut self.uncounted) {
            let is_excused = || self.is_planned(clock, state, flap, after_ms);
            if !*excuses.entry((flap.cause, flap.subject)).or_insert_with(is_excused) {
                self.count(clock, state, flap, after_ms);
            }
        }
        self.write(now_ms, state, batch, (QUIET_WAITS * after_ms).max(LEAST_QUIET_MS));
    }

    pub fn retry(&mut self) {
        self.dirty.retry();
    }

    pub fn next_deadline(&self) -> Option<u64> {
        let has_news = self.has_maintenance || !self.uncounted.is_empty() || !self.inherited.is_empty();
        if has_news { Some(0) } else { self.dirty.next_deadline() }
    }

    fn mark_all(&mut self) {
        self.dirty.extend(self.series.keys().copied());
    }

    fn count(&mut self, clock: &Clock, state: &State, flap: Flap, after_ms: u64) {
        let Flap { cause, subject, witness } = flap;
        let key = (cause, subject);
        if let Some(series) = self.series.get_mut(&key) {
            if series.is_new_failure(clock.now_ms(), state, witness, after_ms) {
                series.witnesses.clear();
                series.repeat(clock, after_ms);
                self.dirty.mark(key);
            }
            series.witnesses.insert(witness);
        } else if self.series.keys().filter(|(known, _)| *known == cause).count() < MAX_SERIES {
            let record = Flaps { cause, subject, count: 1, last: Timestamp(clock.wall_ms()), span_ms: 0 };
            self.series.insert(key, Series { witnesses: [witness].into(), ..Series::new(record, clock.now_ms()) });
            self.dirty.mark(key);
        }
    }

    /// Stores the series that have changed. Drops those that are quiet, and those whose subject has an alert for a lasting failure.
    fn write(&mut self, now_ms: u64, state: &State, batch: &mut Batch, quiet_ms: u64) {
        self.dirty.drain(now_ms, batch, |(cause, subject), batch| {
            let empty = Flaps { cause, subject, ..Flaps::default() };
            if let Some(series) = self.series.get(&(cause, subject))
                && now_ms < series.last_ms + quiet_ms
                && !self.alerts.contains(&empty.lasting_key())
            {
                if records::get::<Flaps>(state, &empty.key()) != Some(series.record) {
                    for operation in records::put_admitted(state, &series.record) {
                        batch.push(operation);
                    }
                }
                return Some(series.last_ms + quiet_ms);
            }
            self.series.remove(&(cause, subject));
            if let Some(operation) = records::remove::<Flaps>(state, &empty.key()) {
                batch.push(operation);
            }
            None
        });
    }

    /// Returns whether planned work explains the failure. A service also fails while its database is away, so its whole stack counts.
    fn is_planned(&self, clock: &Clock, state: &State, flap: Flap, after_ms: u64) -> bool {
        // The absences of nodes come without the planned ones.
        let Some(service) = state.service(flap.subject) else { return flap.cause != Cause::LinkFlaps };
        let grace_ms = after_ms.min(LONGEST_GRACE_MS);
        if flap.cause == Cause::MemoryKills {
            return !service.spec.mode.is_job() && is_changing(clock, service, grace_ms);
        }
        let stack = service.spec.annotations.labels.get(STACK_LABEL);
        if self.maintenance_ms.is_some_and(|at_ms| clock.now_ms() < at_ms + after_ms)
            || stack.is_some_and(|stack| records::get::<StackLease>(state, stack).is_some())
        {
            return true;
        }
        let is_related = |other: &Service| {
            other.id == service.id || stack.is_some() && other.spec.annotations.labels.get(STACK_LABEL) == stack
        };
        state.services().filter(|other| is_related(other) && !other.spec.mode.is_job()).any(|other| {
            let mut claims = state.tasks(Selector::Service(other.id)).flat_map(|task| volumes::claims(state, task));
            is_changing(clock, other, grace_ms) || claims.any(|claim| is_being_copied(clock, state, &claim, grace_ms))
        })
    }
}

type Key = (Cause, ObjectId);

struct Series {
    /// What the store should hold.
    record: Flaps,
    /// The record's `last` in steady time.
    last_ms: u64,
    /// When the latest failure began, whether it was stored or not.
    failed_ms: u64,
    /// Who has shown that failure.
    witnesses: BTreeSet<ObjectId>,
}

impl Series {
    const fn new(record: Flaps, last_ms: u64) -> Self {
        Self { record, last_ms, failed_ms: last_ms, witnesses: BTreeSet::new() }
    }

    /// Replicas and entry nodes notice one outage at different times. Only a witness that fails again proves another at once.
    fn is_new_failure(&self, now_ms: u64, state: &State, witness: ObjectId, after_ms: u64) -> bool {
        let goes_on = || self.witnesses.iter().filter_map(|id| state.task(*id)).any(Task::is_left_unhealthy);
        witness == self.record.subject
            || self.witnesses.contains(&witness)
            || self.failed_ms + after_ms <= now_ms && !goes_on()
    }

    /// Notes another failure. Changes the record only if the judgement needs that.
    fn repeat(&mut self, clock: &Clock, after_ms: u64) {
        self.failed_ms = clock.now_ms();
        let gap_ms = self.failed_ms.saturating_sub(self.last_ms);
        let span_ms = self.record.span_ms + gap_ms;
        let comes_to_last = self.record.span_ms < after_ms && span_ms >= after_ms;
        if self.record.count < REPEATS || comes_to_last || gap_ms >= after_ms {
            let count = REPEATS.min(self.record.count + 1);
            self.record = Flaps { count, span_ms, last: Timestamp(clock.wall_ms()), ..self.record };
            self.last_ms = self.failed_ms;
        }
    }
}

impl Rules for Flaps {
    const NOUN: &'static str = "flap count";
    const LIMIT: Limit = Limit { count: 4 * MAX_SERIES, bytes: 4 << 10, hint: "each ends after a quiet time" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { cause: _, subject: _, count: _, last: _, span_ms: _ } = &self;
        self
    }
}

fn is_changing(clock: &Clock, service: &Service, grace_ms: u64) -> bool {
    let update = service.update_status.as_ref().map(|status| status.state);
    matches!(update, Some(UpdateState::Updating | UpdateState::RollbackStarted))
        || clock.now_ms() < clock.service_updated_ms(service) + grace_ms
}

/// Returns whether a backup, a move or a restore may have paused or stopped the writers of the claim.
fn is_being_copied(clock: &Clock, state: &State, claim: &Claim, grace_ms: u64) -> bool {
    let backups: BackupState = records::get(state, Part::of_claim(&claim.name).as_str()).unwrap_or_default();
    claim.hold.is_some()
        || backups.running.is_some_and(|running| running.work == Work::Save)
        || backups.last_save.is_some_and(|save| clock.wall_ms().abs_diff(save.ended.0) < grace_ms)
}

/// With the default wait this is half an hour.
const QUIET_WAITS: u64 = 6;
const LEAST_QUIET_MS: u64 = 60_000;
/// A failure may be reported this long after the deploy or the backup that has caused it.
const LONGEST_GRACE_MS: u64 = 60_000;
/// Each of the four causes has at most so many series.
const MAX_SERIES: usize = 200;
