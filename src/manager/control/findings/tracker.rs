//! Keeps the health of the services in trouble up to date between rounds.
//!
//! A round must not read every task of a large swarm. So after a task has changed, the tracker reads only that task's
//! slot, and those slots of the same service that were already failing.

use std::collections::{BTreeMap, BTreeSet};

use super::round::{Round, Timer, tick_ms};
use super::services::is_switched_off;
use crate::controller::Changed;
use crate::diagnosis::health::{self, Lack, SlotHealth, SlotId};
use skep_base::types::alert::AlertSettings;
use skep_base::types::finding::FindingKey;
use skep_base::types::object::{Node, Service, Task};
use skep_base::types::workload::Convergence;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::State;

/// Follows the store's events to learn which services and slots the next round must read.
#[derive(Debug, Default)]
pub struct ServiceTracker {
    /// The services that have changed, are in trouble, or have an open alert, by id.
    tracked: BTreeMap<ObjectId, TrackedService>,
    /// The service at which `read_slice` continues.
    ///
    /// `rebuild` does not reset this id.
    /// If it did, a leader that often misses events would never reach the last service.
    next_read: ObjectId,
}

/// The health of all slots of one service, combined. All times are steady times.
#[derive(Debug, Default)]
pub(super) struct ServiceHealth {
    /// Whether all slots work, and no update is under way.
    pub is_well: bool,
    /// The time of the last change in the slots that were read.
    pub changed_ms: u64,
    /// The nodes that are down and that slots of the service wait for, each with one waiting task.
    pub lost_nodes: BTreeMap<NodeId, WaitingTask>,
    /// One of the slots that have no serving task: the slot that will be reported first.
    pub missing: Option<MissingTask>,
    /// The earliest time since which a running task has failed its health check.
    pub unhealthy_ms: Option<u64>,
    /// The earliest time since which the runs of a job have failed.
    pub failed_run_ms: Option<u64>,
    pub crash_loop: Option<CrashLoop>,
    pub has_failed_update: bool,
    pub is_updating: bool,
    /// Whether at least one slot is not doing its work now.
    /// A slot that crashed recently, but serves again, does not count.
    pub has_failing_slot: bool,
}

/// A task that waits for a node that is down. In comparisons, a task with data on the node is greater than one without.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitingTask {
    /// Whether the lost node has the task's data.
    pub node_has_data: bool,
    pub task: ObjectId,
}

/// A slot without a serving task. The order compares `due_ms` first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MissingTask {
    /// The time from which the missing task counts as a failure.
    pub due_ms: u64,
    /// The time since which no task of the slot has served.
    pub since_ms: u64,
    /// The newest task of the slot.
    pub task: ObjectId,
}

/// The period in which a service's tasks have crashed repeatedly.
#[derive(Clone, Copy, Debug)]
pub(super) struct CrashLoop {
    pub began_ms: u64,
    pub last_crash_ms: u64,
}

#[derive(Debug)]
struct TrackedService {
    /// The slots that the next refresh must read, because they have changed or were failing. `None` means all slots.
    suspects: Option<BTreeSet<SlotId>>,
    /// The time at which `health` becomes out of date. `None` means that it stays valid until the next store event.
    stale_ms: Option<u64>,
    last_full_read: Option<FullRead>,
    health: ServiceHealth,
}

/// A read of all slots of a service.
#[derive(Clone, Copy, Debug)]
struct FullRead {
    at_ms: u64,
    slots: u64,
}

impl ServiceTracker {
    /// Forgets what is known, so that the next round reads all slots of all services.
    pub fn rebuild(&mut self, state: &State) {
        self.tracked.clear();
        for service in state.services() {
            self.mark_all_slots(service.id);
        }
    }

    /// Marks the services and slots that a store event may have affected.
    pub fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Task { old, new } => {
                if let Some(task) = new.or(old) {
                    self.mark_slot(task);
                }
            }
            Changed::Service { new: Some(service), .. } => self.mark_all_slots(service.id),
            Changed::Node { old, new } if old.map(Node::takes_traffic) != new.map(Node::takes_traffic) => {
                if let Some(node) = new.or(old) {
                    for task in state.tasks(Selector::Node(node.id.into())) {
                        self.mark_slot(task);
                    }
                }
                self.mark_tracked(|_| true);
            }
            Changed::Record { old, new } => {
                let Some(record) = new.or(old) else { return };
                if record.is::<AlertSettings>() {
                    self.mark_tracked(|_| true);
                } else if record.is::<Claim>() {
                    // A changed claim may mean that a volume is no longer held, or that its data is now on another
                    // node. A slot that was waiting for the volume may then count as missing a task.
                    self.mark_tracked(|health| health.missing.is_none());
                }
            }
            _ => {}
        }
    }

    /// Reads the next batch of changed slots, of about `slice_slots` slots. Returns true if no slots are left to read.
    ///
    /// The other controllers run between two calls, so a large swarm does not block them.
    /// After the last call, the round reads only the slots that have changed in the meantime.
    pub fn read_slice(&mut self, round: &mut Round<'_>, slice_slots: u64) -> bool {
        let state = round.state;
        let busy_services = self.busy_services();
        let mut slots_read = 0;
        for (id, tracked) in self.tracked.range_mut(self.next_read..) {
            if slots_read >= slice_slots {
                self.next_read = *id;
                return false;
            }
            if let Some(service) = active_service(state, *id) {
                slots_read += tracked.refresh(round, service, busy_services);
            }
        }
        self.next_read = ObjectId::default();
        true
    }

    /// Brings the health of each tracked service up to date, and returns the services that need a verdict.
    ///
    /// The tracker forgets a service that works and has no open alert. It tracks the service again when that changes.
    pub(super) fn refresh<'a>(&mut self, round: &mut Round<'a>) -> Vec<(&'a Service, &ServiceHealth)> {
        let state = round.state;
        let busy_services = self.busy_services();
        self.tracked.retain(|id, tracked| {
            let Some(service) = active_service(state, *id) else { return false };
            tracked.refresh(round, service, busy_services);
            let has_alert =
                round.open.contains_key(&FindingKey::Service(*id)) || round.open.contains_key(&FindingKey::Update(*id));
            tracked.health.is_troubled() || has_alert || tracked.stale_ms.is_some()
        });
        self.tracked.iter().filter_map(|(id, tracked)| Some((state.service(*id)?, &tracked.health))).collect()
    }

    /// Counts the services whose next refresh must read all slots, although an earlier one has done so.
    fn busy_services(&self) -> u64 {
        let is_busy = |tracked: &&TrackedService| {
            tracked.suspects.is_none() && tracked.stale_ms.is_some() && tracked.last_full_read.is_some()
        };
        self.tracked.values().filter(is_busy).count() as u64
    }

    /// Tracks a service, and marks its health as out of date.
    fn mark(&mut self, service: ObjectId) -> &mut TrackedService {
        let tracked = self.tracked.entry(service).or_insert_with(TrackedService::new);
        tracked.stale_ms = Some(0);
        tracked
    }

    fn mark_all_slots(&mut self, service: ObjectId) {
        self.mark(service).suspects = None;
    }

    fn mark_slot(&mut self, task: &Task) {
        if let Some(service) = task.service_id {
            self.mark(service).add_suspect(SlotId::of(task));
        }
    }

    /// Marks a tracked service's health as out of date if `is_affected` returns true for that health.
    fn mark_tracked(&mut self, is_affected: impl Fn(&ServiceHealth) -> bool) {
        for tracked in self.tracked.values_mut() {
            if is_affected(&tracked.health) {
                tracked.stale_ms = Some(0);
            }
        }
    }
}

impl ServiceHealth {
    /// Returns whether a slot is in trouble, or an update is under way or has failed.
    pub const fn is_troubled(&self) -> bool {
        !self.is_well || self.has_failed_update
    }

    /// Adds a failing slot to the service's health. `wait_ms` is how long a failure must last before it is reported.
    fn add(&mut self, slot: SlotHealth, wait_ms: u64) {
        self.is_well = false;
        self.has_failing_slot |= slot.lack.is_some();
        match slot.lack {
            None | Some(Lack::Busy) => {}
            Some(Lack::Node { node, has_its_data }) => {
                let waiting = self.lost_nodes.entry(node).or_default();
                *waiting = (*waiting).max(WaitingTask { node_has_data: has_its_data, task: slot.task });
                // Ignore the slot's crashes, because the finding about the node covers this slot.
                return;
            }
            Some(Lack::Task { since_ms, patience_ms }) => {
                let due_ms = since_ms.saturating_add(patience_ms.max(wait_ms));
                keep_least(&mut self.missing, MissingTask { due_ms, since_ms, task: slot.task });
            }
            Some(Lack::Health { since_ms }) => keep_least(&mut self.unhealthy_ms, since_ms),
            Some(Lack::Success { since_ms, is_chronic }) => {
                // If several runs in a row have failed, backdate the failure so that it is reported at once. A frequent
                // job's task history may cover less time than `wait_ms`.
                let since_ms = if is_chronic { since_ms.saturating_sub(wait_ms) } else { since_ms };
                keep_least(&mut self.failed_run_ms, since_ms);
            }
        }

        if let Some(crashes) = slot.crashes
            && let Some(began_ms) = crashes.loop_began_ms
        {
            let crash_loop = self.crash_loop.get_or_insert(CrashLoop { began_ms, last_crash_ms: crashes.last_ms });
            crash_loop.began_ms = crash_loop.began_ms.min(began_ms);
            crash_loop.last_crash_ms = crash_loop.last_crash_ms.max(crashes.last_ms);
        }
    }
}

impl TrackedService {
    fn new() -> Self {
        Self { suspects: Some(BTreeSet::new()), stale_ms: None, last_full_read: None, health: ServiceHealth::default() }
    }

    /// Recomputes `health` from the slots in `suspects` if it is out of date.
    /// Returns the number of slots that were read.
    fn refresh(&mut self, round: &mut Round<'_>, service: &Service, busy_services: u64) -> u64 {
        let Some(stale_ms) = self.stale_ms else { return 0 };
        let reads_all_slots = self.suspects.is_none();
        // An alert must not open for a failure that has ended while the service waited for the others.
        let is_about_to_alert = round.was_running(&Timer::Seen(FindingKey::Service(service.id)));
        let busy_services = if is_about_to_alert { 1 } else { busy_services };
        let due_ms =
            if reads_all_slots { stale_ms.max(self.next_full_read_ms(round, busy_services)) } else { stale_ms };
        if round.wait_until(due_ms).is_pending() {
            return 0;
        }

        // Compute the health anew. `add_slot` fills `suspects` and `stale_ms` again for the next refresh.
        let suspects = self.suspects.replace(BTreeSet::new());
        self.health = ServiceHealth { is_well: true, ..ServiceHealth::default() };
        self.stale_ms = None;
        let mut slots_read = 0;
        let update = health::survey((round.clock, round.state), service, suspects.as_ref(), |slot| {
            slots_read += 1;
            self.add_slot(round, slot);
        });
        #[cfg(any(test, feature = "testing"))]
        READS.set(READS.get() + slots_read);

        self.health.is_updating = matches!(update, Convergence::Converging { .. });
        self.health.is_well &= !self.health.is_updating;
        self.health.has_failed_update = matches!(update, Convergence::Failed { .. });

        // Schedule the next refresh.
        if reads_all_slots {
            self.last_full_read = Some(FullRead { at_ms: round.clock.now_ms(), slots: slots_read });
        }
        if let Some(stale_ms) = self.stale_ms {
            round.wake_at(stale_ms);
        }
        slots_read
    }

    /// Returns the earliest time for the next read of all slots.
    fn next_full_read_ms(&self, round: &Round<'_>, busy_services: u64) -> u64 {
        self.last_full_read.map_or(0, |last| last.at_ms + pause_ms(last.slots, busy_services, round.after_ms))
    }

    /// Adds one slot to `health`. A failing slot also goes into `suspects`, so that the next refresh reads it again.
    fn add_slot(&mut self, round: &Round<'_>, mut slot: SlotHealth) {
        self.health.changed_ms = self.health.changed_ms.max(slot.changed_ms);

        // Forget the crashes once they are over, and the successor has also served for the delay of alerts.
        if let Some(recovered_ms) = slot.crashes.and_then(|crashes| crashes.over_at_ms(round.after_ms)) {
            if recovered_ms <= round.clock.now_ms() {
                slot.crashes = None;
                self.health.changed_ms = self.health.changed_ms.max(recovered_ms);
            } else {
                keep_least(&mut self.stale_ms, recovered_ms);
            }
        }

        if slot.lack.is_some() || slot.crashes.is_some() {
            self.add_suspect(slot.id);
            self.health.add(slot, round.wait_ms());
        }
    }

    /// Makes the next refresh read this slot. If more than `MAX_SUSPECTS` slots are marked, it reads all slots instead.
    fn add_suspect(&mut self, slot: SlotId) {
        let Some(suspects) = &mut self.suspects else { return };
        suspects.insert(slot);
        if suspects.len() > MAX_SUSPECTS {
            self.suspects = None;
        }
    }
}

/// Returns the pause between two reads of all slots of a service.
///
/// Rounds are a tick apart, so a pause of a tick delays none. It keeps the end of a round from reading again, all at
/// once, the busy services that its slices have just read.
fn pause_ms(slots: u64, busy_services: u64, after_ms: u64) -> u64 {
    let own_ms = slots / SLOTS_PER_MS;
    // The others delay an alert about this service by at most half of the alert delay.
    let shared_ms = (own_ms * busy_services).min(after_ms / 2);
    own_ms.max(shared_ms).max(tick_ms(after_ms))
}

/// Returns the service, unless it was removed or is switched off.
fn active_service(state: &State, id: ObjectId) -> Option<&Service> {
    state.service(id).filter(|service| !is_switched_off(service))
}

/// Sets `least` to `value`, unless `least` already holds a smaller value.
fn keep_least<T: Copy + Ord>(least: &mut Option<T>, value: T) {
    *least = Some(least.map_or(value, |known| known.min(value)));
}

const MAX_SUSPECTS: usize = 256;
/// Sets the pause between two reads of all slots of a service. For example, 5,000 slots give a pause of 1 s, and ten such
/// services at once a pause of 10 s.
///
/// With that pause, these reads take a few percent of the controllers' time.
const SLOTS_PER_MS: u64 = 5;

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static READS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Returns how many slots the rounds on this thread have read since the last call.
#[cfg(any(test, feature = "testing"))]
pub fn take_reads() -> u64 {
    READS.take()
}

#[cfg(test)]
mod tests {
    use super::pause_ms;

    #[test]
    fn many_busy_services_are_read_more_rarely_but_twice_within_the_alert_delay() {
        let pause_s = |slots, busy_services| pause_ms(slots, busy_services, 300_000) / 1000;
        assert_eq!([1, 100, 500, 1000].map(|busy_services| pause_s(1000, busy_services)), [30, 30, 100, 150]);
        assert_eq!([0, 1, 2].map(|busy_services| pause_s(1_000_000, busy_services)), [200, 200, 200]);
    }
}
