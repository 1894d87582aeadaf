//! The controller that frees a slot when its holder has ended, or when the holder's last permit has.

use std::collections::BTreeMap;

use super::{Renewals, key_of, waited_ms};
use crate::backup::standby;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::records;
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::labels::EXCLUSIVE;
use skep_base::types::object::{Service, Task, TaskState};
use skep_base::types::record::{self, Record as _, StoredRecord};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::exclusive::{FormerPermits, Holder, wait_ms};
use skep_base::types::{Kind, ObjectId, Term};
use skep_consensus::store::State;

#[derive(Debug)]
pub struct Revoker {
    renewals: Renewals,
    /// The ids of the records of holders.
    holders: Dirty<ObjectId>,
    /// The steady time from which this term has expected renewals for each task.
    expected_ms: BTreeMap<ObjectId, u64>,
    /// The waits of exclusive tasks that a recovered swarm may not have served yet.
    waits: Dirty<u64>,
}

impl Revoker {
    pub fn new(term: Term, renewals: Renewals) -> Self {
        renewals.begin(term);
        Self { renewals, holders: Dirty::default(), expected_ms: BTreeMap::new(), waits: Dirty::default() }
    }

    fn note_service(&mut self, service: &Service) {
        self.waits.extend(EXCLUSIVE.of(&service.spec.annotations.labels).map(wait_ms));
    }

    fn note_task(&mut self, task: &Task) {
        if let Some(duration_ms) = task.permit_ms() {
            self.holders.mark(record::id(Holder::KIND, &key_of(task)));
            self.waits.mark(wait_ms(duration_ms));
        }
    }

    fn free_slots(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let now_ms = clock.now_ms();
        self.holders.drain(now_ms, batch, |id, batch| {
            let holder: Holder = StoredRecord::of(&state.get(Kind::Resource, id)?.object)?.decode()?;
            // The store of another lineage may be wrong about the task.
            let task = if holder.lineage == state.lineage() { state.task(holder.task) } else { None };
            if task.is_some_and(|task| task.status.state < TaskState::Assigned) {
                return None;
            }
            let expected_ms = *self.expected_ms.entry(holder.task).or_insert(now_ms);
            let granted_ms = self.renewals.granted_ms(holder.task).map(|at_ms| clock.steady_of(at_ms));
            let silent_since_ms = expected_ms.max(granted_ms.unwrap_or(0));
            let patience_ms = match holder.is_revoked {
                _ if flaws::has(Flaw::ExclusiveWaitTooShort) => holder.duration_ms * 9 / 10,
                true => wait_ms(holder.duration_ms),
                false => holder.duration_ms,
            };
            let has_ended = task.is_some_and(has_certainly_ended);
            if !has_ended && now_ms < silent_since_ms + patience_ms {
                return Some(silent_since_ms + patience_ms);
            }
            let operations = match has_ended || holder.is_revoked {
                true => records::remove::<Holder>(state, &holder.key()).into_iter().collect(),
                false => records::put_admitted(state, &Holder { is_revoked: true, ..holder }),
            };
            for operation in operations {
                batch.push(operation);
            }
            None
        });
    }

    /// Stores how long this leader has had a recovered swarm, whenever that lets a task start.
    fn serve_waits(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let began_ms = clock.restarted_ms(0);
        let mut is_due = false;
        self.waits.drain(clock.now_ms(), batch, |wait_ms, _| {
            // The former swarm may run until the restored one is resumed.
            let is_asleep = || standby::get(state).is_some_and(|it| it.admitted.is_empty() && !it.is_drill);
            if waited_ms(state) >= wait_ms || is_asleep() {
                return None;
            }
            let at_ms = began_ms + wait_ms;
            is_due |= at_ms <= clock.now_ms();
            (at_ms > clock.now_ms()).then_some(at_ms)
        });
        if is_due {
            let record = FormerPermits { lineage: state.lineage(), waited_ms: clock.now_ms() - began_ms };
            for operation in records::put_admitted(state, &record) {
                batch.push(operation);
            }
        }
    }
}

impl Controller for Revoker {
    fn rebuild(&mut self, state: &State) {
        self.holders.extend(records::of_kind(state, Holder::KIND).map(StoredRecord::id));
        for service in state.services() {
            self.note_service(service);
        }
    }

    fn found(&mut self, _: &State, tasks: &[&Task]) {
        for task in tasks.iter().filter(|task| task.desired_state == TaskState::Ready) {
            self.note_task(task);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        match change {
            Changed::Service { new: Some(service), .. } => self.note_service(service),
            Changed::Task { new: Some(task), .. } | Changed::Task { old: Some(task), .. } => self.note_task(task),
            Changed::Record { new: Some(stored), .. } if stored.is::<Holder>() => self.holders.mark(stored.id()),
            Changed::Record { old: Some(stored), new: None } => {
                if let Some(holder) = stored.decode::<Holder>() {
                    self.expected_ms.remove(&holder.task);
                    self.renewals.forget(holder.task);
                }
            }
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.free_slots(clock, state, batch);
        self.serve_waits(clock, state, batch);
    }

    fn retry(&mut self) {
        self.holders.retry();
        self.waits.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.holders.next_deadline().into_iter().chain(self.waits.next_deadline()).min()
    }
}

/// Returns whether the task has never had a node, or its node has seen its end. `orphaned` is only the leader's guess.
fn has_certainly_ended(task: &Task) -> bool {
    let state = task.status.state;
    state.is_terminal() && state != TaskState::Orphaned && task.cause() != Some(TaskCause::Unobserved)
}
