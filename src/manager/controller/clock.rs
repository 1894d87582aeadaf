//! The time of one term, which steps of the wall clock do not move.
//!
//! Stored times are readings of some leader's wall clock, so the difference of two of them is not a duration. [`Clock`] notes on
//! the monotonic clock when each stored time was committed, and controllers measure from there. This *steady* time counts
//! milliseconds, and equals the wall clock at the beginning of the term.
//!
//! A time from before the term is taken as it is stored, but as no later than the beginning of the term. A delay therefore
//! resumes, and lasts no longer than its length. A deadline that fails something must not rely on the former leader's clock, and
//! counts from [`Clock::restarted_ms`].

use rustc_hash::FxHashMap;

use super::Changed;
use skep_base::types::object::{Meta, Node, Service, Task};
use skep_base::types::{Kind, ObjectId, Timestamp};
use skep_consensus::store::State;

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub wall_ms: u64,
    /// Since any fixed moment.
    pub monotonic_ms: u64,
}

/// The present time, and the stored times of tasks, nodes and jobs in steady time.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    wall_ms: u64,
    now_ms: u64,
    term_began_ms: u64,
    /// The monotonic clock at the beginning of the term; `None` before it.
    origin_ms: Option<u64>,
    stepped_to_ms: u64,
    /// When a standby last changed.
    resumed_ms: u64,
    /// Has no entry for a task that is as the term has found it. Nothing iterates over it, so its order has no effect.
    times: FxHashMap<Key, Times>,
    /// The stored times of the tasks that the term began with, in order. Only [`Self::rebuild`] reads them.
    inherited: Vec<(Key, [Timestamp; 3])>,
}

/// By [`CREATED`], [`ENTERED`] and [`UPDATED`]: the stored time, and the steady one.
type Times = [(Timestamp, u64); 3];

/// An id in halves, and its kind. The alignment of a `u128` would add a third to each of a million keys.
type Key = (u64, u64, Kind);

const fn key(kind: Kind, ObjectId(id): ObjectId) -> Key {
    ((id >> 64) as u64, id as u64, kind)
}

impl Clock {
    /// The clock of a reader, which has no term and takes stored times as they are.
    pub fn of_reader(wall_ms: u64) -> Self {
        Self { wall_ms, now_ms: wall_ms, stepped_to_ms: wall_ms, ..Self::default() }
    }

    /// The steady time.
    pub const fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The wall clock, for schedules and for times that are stored.
    pub const fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    /// What the wall clock showed after its last step, or else at the beginning of the term.
    pub const fn stepped_to_ms(&self) -> u64 {
        self.stepped_to_ms
    }

    /// When a deadline that began at the steady time `began_ms` counts from: it begins again under a new leader, and after a
    /// standby.
    pub fn restarted_ms(&self, began_ms: u64) -> u64 {
        began_ms.max(self.term_began_ms).max(self.resumed_ms)
    }

    pub(super) const fn restart_deadlines(&mut self) {
        self.resumed_ms = self.now_ms;
    }

    pub fn created_ms(&self, task: &Task) -> u64 {
        self.steady(of_task(task), CREATED)
    }

    /// When the task entered its state.
    pub fn entered_ms(&self, task: &Task) -> u64 {
        self.steady(of_task(task), ENTERED)
    }

    pub fn updated_ms(&self, task: &Task) -> u64 {
        self.steady(of_task(task), UPDATED)
    }

    pub fn node_updated_ms(&self, node: &Node) -> u64 {
        self.steady(of_node(node), UPDATED)
    }

    pub fn service_updated_ms(&self, service: &Service) -> u64 {
        self.steady(of_service(service), UPDATED)
    }

    /// When the present run of a job began.
    pub fn last_run_ms(&self, job: &Service) -> u64 {
        self.steady(of_service(job), ENTERED)
    }

    /// How far the wall clock was stepped since the task was created. Forward is positive.
    pub fn step_since_creation_ms(&self, task: &Task) -> i64 {
        self.step_ms(task, self.wall_ms, self.now_ms)
    }

    /// How far the wall clock was stepped between the task's creation and the time at which it entered its state.
    pub fn step_before_state_ms(&self, task: &Task) -> i64 {
        self.step_ms(task, task.status.applied_at.unwrap_or_default().0, self.entered_ms(task))
    }

    /// Moves to `now`. Returns how far the wall clock was stepped since the last call.
    pub(super) fn advance(&mut self, now: Now) -> i64 {
        let Some(origin_ms) = self.origin_ms else {
            *self =
                Self { term_began_ms: now.wall_ms, origin_ms: Some(now.monotonic_ms), ..Self::of_reader(now.wall_ms) };
            return 0;
        };
        let now_ms = self.term_began_ms + now.monotonic_ms.saturating_sub(origin_ms);
        let step_ms = as_step(difference(now.wall_ms, self.wall_ms).saturating_sub(difference(now_ms, self.now_ms)));
        self.wall_ms = now.wall_ms;
        self.now_ms = now_ms;
        if step_ms != 0 {
            self.stepped_to_ms = now.wall_ms;
        }
        step_ms
    }

    /// Returns the steady time of a reading of the monotonic clock.
    pub fn steady_of(&self, monotonic_ms: u64) -> u64 {
        self.term_began_ms + monotonic_ms.saturating_sub(self.origin_ms.unwrap_or(monotonic_ms))
    }

    /// The steady time at `now`.
    pub(super) fn steady_at(&self, now: Now) -> u64 {
        self.steady_of(now.monotonic_ms)
    }

    /// Takes the state that the term begins with. [`Self::inherit_tasks`] must follow for all its tasks, in order.
    pub(super) fn inherit(&mut self, state: &State) {
        self.times = of_others(state).map(|(key, stored)| (key, self.capped(stored))).collect();
        self.inherited = Vec::with_capacity(state.count(Kind::Task));
    }

    pub(super) fn inherit_tasks(&mut self, tasks: &[&Task]) {
        self.inherited.extend(tasks.iter().copied().map(of_task));
    }

    /// Takes a state whose events were missed. What has changed counts as committed now.
    pub(super) fn rebuild(&mut self, state: &State) {
        let note = |(key, stored): (Key, [Timestamp; 3])| {
            let at = self.inherited.binary_search_by_key(&key, |it| it.0).ok();
            let inherited = at.map(|at| self.inherited[at].1);
            (inherited != Some(stored)).then(|| (key, self.noted(key, inherited, stored)))
        };
        self.times = state.all_tasks().map(of_task).chain(of_others(state)).filter_map(note).collect();
    }

    pub(super) fn changed(&mut self, change: Changed<'_>) {
        let (old, new) = match change {
            Changed::Task { old, new } => (old.map(of_task), new.map(of_task)),
            Changed::Node { old, new } => (old.map(of_node), new.map(of_node)),
            Changed::Service { old, new } => (old.map(of_service), new.map(of_service)),
            Changed::Network { .. } | Changed::Cluster | Changed::Record { .. } => return,
        };
        if let Some((key, stored)) = new {
            self.times.insert(key, self.noted(key, old.map(|it| it.1), stored));
        } else if let Some((key, _)) = old {
            self.times.remove(&key);
        }
    }

    fn capped(&self, stored: [Timestamp; 3]) -> Times {
        stored.map(|stored| (stored, stored.0.min(self.term_began_ms)))
    }

    /// `inherited`: what the term has found in the object, in case that it has no entry.
    fn noted(&self, key: Key, inherited: Option<[Timestamp; 3]>, stored: [Timestamp; 3]) -> Times {
        let known = self.times.get(&key).copied().or_else(|| inherited.map(|it| self.capped(it)));
        std::array::from_fn(|index| {
            known.map(|known| known[index]).filter(|it| it.0 == stored[index]).unwrap_or((stored[index], self.now_ms))
        })
    }

    fn steady(&self, (key, stored): (Key, [Timestamp; 3]), index: usize) -> u64 {
        let latest_ms = if self.origin_ms.is_some() { self.term_began_ms } else { self.now_ms };
        self.times.get(&key).map_or(stored[index].0.min(latest_ms), |known| known[index].1)
    }

    fn step_ms(&self, task: &Task, wall_ms: u64, steady_ms: u64) -> i64 {
        let by_wall = difference(wall_ms, task.meta.created_at.0);
        as_step(by_wall.saturating_sub(difference(steady_ms, self.created_ms(task))))
    }
}

fn of_others(state: &State) -> impl Iterator<Item = (Key, [Timestamp; 3])> {
    state.nodes().map(of_node).chain(state.services().map(of_service))
}

fn of_task(task: &Task) -> (Key, [Timestamp; 3]) {
    (key(Kind::Task, task.id), stored_times(&task.meta, task.status.applied_at))
}

fn of_node(node: &Node) -> (Key, [Timestamp; 3]) {
    (key(Kind::Node, node.id.into()), stored_times(&node.meta, None))
}

fn of_service(service: &Service) -> (Key, [Timestamp; 3]) {
    (key(Kind::Service, service.id), stored_times(&service.meta, service.scheduled_from()))
}

fn stored_times(meta: &Meta, entered: Option<Timestamp>) -> [Timestamp; 3] {
    [meta.created_at, entered.unwrap_or_default(), meta.updated_at]
}

const fn difference(later_ms: u64, earlier_ms: u64) -> i64 {
    later_ms.wrapping_sub(earlier_ms).cast_signed()
}

/// A smaller difference between the clocks is the time that a commit takes, or the time between their readings.
const fn as_step(difference_ms: i64) -> i64 {
    if difference_ms.unsigned_abs() > LEAST_STEP_MS { difference_ms } else { 0 }
}

const LEAST_STEP_MS: u64 = 1000;
const CREATED: usize = 0;
/// A task's state, or a job's run.
const ENTERED: usize = 1;
const UPDATED: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::{Change, ChangeId, Lineage, NodeId, Operation, Outcome, Term};

    fn write(state: &mut State, operation: Operation, time_ms: u64) {
        let id = ChangeId(time_ms.into());
        let after = state.revision();
        let time = Timestamp(time_ms);
        let change = Change { id, after, time, term: None, operations: vec![operation] };
        assert!(matches!(state.apply_change(change, Term(1)).0, Outcome::Committed(_)));
    }

    /// The term begins at 50 s. The task is written 10 s later, after a step of the wall clock to 5 s.
    fn check(created_ms: u64, expected_ms: u64) {
        for is_missed in [false, true] {
            let mut state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
            for id in [1, 2] {
                let task = Task { id: ObjectId(id), ..Task::default() };
                write(&mut state, Operation::Create(task.into()), created_ms + id as u64 - 1);
            }
            let task = |state: &State, id| state.task(ObjectId(id)).expect("it was created").clone();
            let mut clock = Clock::default();
            clock.advance(Now { wall_ms: 50_000, monotonic_ms: 0 });
            clock.inherit(&state);
            clock.inherit_tasks(&state.all_tasks().collect::<Vec<_>>());
            let old = task(&state, 1);
            let untouched = task(&state, 2);
            let before_ms = clock.updated_ms(&untouched);
            write(&mut state, Operation::Update(Task { slot: 1, ..old.clone() }.into()), 5000);
            clock.advance(Now { wall_ms: 5000, monotonic_ms: 10_000 });
            let new = task(&state, 1);
            if is_missed {
                clock.rebuild(&state);
            } else {
                clock.changed(Changed::Task { old: Some(&old), new: Some(&new) });
            }
            assert_eq!((clock.created_ms(&new), clock.updated_ms(&new)), (expected_ms, 60_000));
            assert_eq!(clock.updated_ms(&untouched), before_ms);
        }
    }

    #[test]
    fn a_task_keeps_the_times_that_the_term_has_found_also_if_its_change_is_missed() {
        check(20_000, 20_000);
        check(90_000, 50_000);
    }
}
