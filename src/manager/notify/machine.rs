//! The leader's controller for deliveries.
//!
//! It keeps an outbox for each receiver, and stores the outboxes for the next leader. It also removes silences that
//! have expired.

use std::collections::BTreeMap;

use super::deploys;
use super::jobs::{Job, Runner};
use super::outbox::{DeliveryContext, Next, Outbox};
use crate::backup::standby;
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::{alerts, records};
use skep_base::history::Recorder;
use skep_base::types::alert::{Alert, AlertSettings};
use skep_base::types::receiver::{Delivery, Format, Receiver, Silence};
use skep_base::types::record::Record as _;
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_consensus::store::State;

/// Sends the stored alerts, the test messages and the heartbeats.
///
/// A `Notifier` lives for one Raft term. If the leader loses its majority, the term ends and the heartbeats stop.
pub struct Notifier {
    here: NodeId,
    runner: Box<dyn Runner>,
    history: Recorder,
    /// The outbox of each receiver, by the receiver's id.
    outboxes: BTreeMap<ObjectId, Outbox>,
    /// The steady time at which `reconcile` next has work.
    deadline_ms: Option<u64>,
}

impl Notifier {
    pub fn new(here: NodeId, runner: Box<dyn Runner>, history: Recorder) -> Self {
        Self { here, runner, history, outboxes: BTreeMap::new(), deadline_ms: None }
    }

    /// Asks for a call of `reconcile` at this steady time, or earlier. The time 0 means at once.
    fn wake_at(&mut self, at_ms: u64) {
        self.deadline_ms = Some(self.deadline_ms.map_or(at_ms, |deadline_ms| deadline_ms.min(at_ms)));
    }

    /// Removes the silences that have expired. For each remaining silence, it schedules a `reconcile` at its end.
    fn expire_silences(&mut self, context: &DeliveryContext, state: &State, batch: &mut Batch) {
        for silence in &context.silences {
            let left_ms = silence.until.0.saturating_sub(context.wall_time.0);
            if left_ms > 0 {
                self.wake_at(context.now_ms + left_ms);
            } else if let Some(operation) = records::remove::<Silence>(state, &silence.key()) {
                batch.push(operation);
            }
        }
    }

    /// Brings each receiver's outbox up to date with the open alerts, and starts the messages that are due.
    fn deliver(&mut self, context: &DeliveryContext, state: &State, receivers: &[Receiver]) {
        let open = alerts::open(state);
        let wants_deploys = receivers.iter().any(|receiver| receiver.wants_deploys);
        let histories: Vec<StackHistory> = if wants_deploys { records::list(state).collect() } else { Vec::new() };
        for receiver in receivers {
            let outbox = self.outboxes.entry(receiver.id).or_insert_with(|| load_outbox(context, state, receiver));
            if receiver.format != Format::Heartbeat {
                outbox.update_entries(context, &open, |id| records::get(state, &id.to_string()));
            }
            if receiver.wants_deploys {
                outbox.delivery.deploys = Some(deploys::updated(outbox.delivery.deploys.take(), &histories));
            }
            match outbox.next(context, receiver) {
                Next::Send(message) => {
                    self.runner.start(Job { receiver: receiver.clone(), message, asks_peers: false });
                }
                Next::Wait(Some(until_ms)) => self.wake_at(until_ms),
                Next::Wait(None) => {}
            }
        }
    }

    /// Writes the `Delivery` records that have changed, and removes the records of removed receivers.
    ///
    /// If the batch is full, the remaining records go into the next batch. These writes wake the controller for it.
    fn store(&self, state: &State, receivers: &[Receiver], batch: &mut Batch) {
        let mut stored: BTreeMap<String, Delivery> =
            records::list::<Delivery>(state).map(|delivery| (delivery.key(), delivery)).collect();
        for receiver in receivers {
            let stored_delivery = stored.remove(&receiver.name);
            let Some(outbox) = self.outboxes.get(&receiver.id) else { continue };
            let delivery = outbox.to_store();
            let has_changed = stored_delivery.as_ref() != Some(&delivery);
            if has_changed && !batch.is_full() {
                for operation in records::put_admitted(state, &delivery) {
                    batch.push(operation);
                }
            }
        }
        for removed_receiver in stored.keys() {
            if let Some(operation) = records::remove::<Delivery>(state, removed_receiver) {
                batch.push(operation);
            }
        }
    }
}

impl Controller for Notifier {
    /// Schedules a `reconcile`. The outboxes are kept, because they may hold outcomes that are not stored yet.
    fn rebuild(&mut self, state: &State) {
        if records::may_exist(state) {
            self.wake_at(0);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        let Changed::Record { old, new } = change else { return };
        let kinds =
            [Alert::KIND, AlertSettings::KIND, Receiver::KIND, Delivery::KIND, Silence::KIND, StackHistory::KIND];
        if new.or(old).is_some_and(|record| kinds.contains(&record.kind())) {
            self.wake_at(0);
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.deadline_ms = None;
        let context = DeliveryContext::new(state, self.here, clock.now_ms(), Timestamp(clock.wall_ms()));
        self.expire_silences(&context, state, batch);

        let receivers: Vec<Receiver> = records::list(state).collect();
        self.outboxes.retain(|id, _| receivers.iter().any(|receiver| receiver.id == *id));
        for (id, outcome) in self.runner.take_ended() {
            if let Some(outbox) = self.outboxes.get_mut(&id) {
                outbox.record_outcome(&context, outcome, &self.history);
            }
        }

        if !receivers.is_empty() && standby::get(state).is_none() {
            self.deliver(&context, state, &receivers);
        }
        self.store(state, &receivers, batch);
    }

    fn clock_stepped(&mut self, state: &State) {
        self.rebuild(state);
    }

    fn retry(&mut self) {
        self.wake_at(0);
    }

    fn next_deadline(&self) -> Option<u64> {
        if self.runner.has_ended() { Some(0) } else { self.deadline_ms }
    }
}

/// Creates the receiver's outbox from its stored `Delivery` record.
///
/// The outbox starts empty if there is no record, or if the record belongs to a removed receiver with the same name.
fn load_outbox(context: &DeliveryContext, state: &State, receiver: &Receiver) -> Outbox {
    let delivery = match records::get::<Delivery>(state, &receiver.name) {
        Some(stored) if stored.receiver_id == receiver.id => stored,
        _ => Delivery::new(receiver),
    };
    Outbox::of_leader(context, delivery, receiver)
}
