//! Keeps an exclusive task from running beside its successor (guarantee 33).
//!
//! ```text
//!            the orchestrator admits a task               no renewal for DURATION
//! no holder -------------------------------> holder ---------------------------------> revoked
//!     ^                                        |                                          |
//!     +------- its node reports the end -------+---- or DURATION and a margin have -------+
//!                                                    passed since the last renewal
//! ```
//!
//! A task runs only under a permit, which its node renews with the leader (`Renewals`). The leader grants one after a
//! linearizable read has shown the task as its slot's `Holder`. The permit lasts DURATION from when the node sent the request, and
//! the task's guard kills it when the permit ends. The next task is admitted only when the holder is gone (`Revoker`).
//!
//! That is safe, because every permit was requested before a moment that the leader knows on its own clock. A permit of this term
//! was requested before the leader noted it. A permit of an earlier term was requested before this term began, because a majority
//! still followed the earlier leader after the request. Once the revocation is applied, no permit is added. So nothing is stored
//! for a renewal, and no two clocks are compared.
//!
//! Stopping a task does not revoke it, so the task has its whole grace period.
//!
//! Not here: how a node renews (`worker::tasks::permits`), and the guard (`worker::shim::guard`).

mod renewals;
mod revoker;

pub use renewals::Renewals;
pub use revoker::Revoker;

use crate::records::{self, Limit, Rules};
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::access::Permission;
use skep_base::types::duration::short_duration;
use skep_base::types::labels::EXCLUSIVE;
use skep_base::types::object::{NodeState, ServiceMode, Task, TaskState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::MAX_DESIRED_TASKS;
use skep_base::types::workload::exclusive::{FormerPermits, Holder, LEVEL, wait_ms};
use skep_base::types::{Kind, Object, Operation, Selector};
use skep_consensus::store::{ERA, State};

/// What keeps a task from starting.
#[derive(Clone, Debug)]
pub enum Wait<'a> {
    /// An exclusive task of the same name may still run.
    Holder(Holder),
    /// This task is from before the label. It has no guard, so only its node knows whether it runs.
    Unguarded(&'a Task),
    /// The swarm was recovered or restored, and its former managers may have granted permits that it does not know.
    FormerPermits { wait_ms: u64 },
}

impl Wait<'_> {
    /// Says for whom a task waits and how long, as a predicate.
    pub fn describe(&self, state: &State) -> String {
        let place = |task: &Task| {
            let node = task.node_id.and_then(|id| state.node(id));
            node.map(|node| format!(" on {}", node.description.hostname)).unwrap_or_default()
        };
        match self {
            Self::Holder(holder) => format!(
                "waits until the exclusive task {:.12}{} has ended, or until {} after that task's last renewal",
                holder.task.to_string(),
                state.task(holder.task).map(place).unwrap_or_default(),
                short_duration(wait_ms(holder.duration_ms))
            ),
            Self::Unguarded(task) => format!(
                "waits until the task {:.12}{} has ended, which is not exclusive; if that node is off for good, `skep node rm` ends the wait",
                task.id.to_string(),
                place(task)
            ),
            Self::FormerPermits { wait_ms } => format!(
                "waits {} after the swarm's recovery, in which a task of its former managers may still run",
                short_duration(*wait_ms)
            ),
        }
    }
}

/// False if no task of the swarm holds a slot. It is for paths that run for each task.
pub fn has_holders(state: &State) -> bool {
    records::may_exist(state)
        && !state.find_some(Kind::Resource, &[Selector::Kind(Holder::KIND.to_owned())], 1).is_empty()
}

/// Returns what a task must wait for before it is told to start. A task without the label waits for a holder too.
pub fn wait_of<'a>(state: &'a State, task: &Task) -> Option<Wait<'a>> {
    let name = &task.service_annotations.name;
    // A single replica may have another slot than the one before it had, and the slots of jobs and of global services are no
    // successors of a replicated service's.
    let mode = task.service_id.and_then(|id| state.service(id)).map(|service| service.spec.mode);
    let is_one_of_many = matches!(mode, Some(ServiceMode::Replicated { replicas: 2.. }));
    let holder = match is_one_of_many {
        true => holder(state, task),
        false => records::list::<Holder>(state).find(|holder| holder.service.eq_ignore_ascii_case(name)),
    };
    if let Some(holder) = holder {
        return Some(Wait::Holder(holder));
    }
    let wait_ms = wait_ms(task.permit_ms()?);
    if waited_ms(state) < wait_ms && !flaws::has(Flaw::RecoveryIgnoresPermits) {
        return Some(Wait::FormerPermits { wait_ms });
    }
    let of_slot = state.tasks(Selector::Slot(task.owner_id()?, task.slot));
    let of_removed_namesake = state.tasks(Selector::DesiredState(TaskState::Remove)).filter(|other| {
        let is_sibling = is_one_of_many && other.owner_id() == task.owner_id();
        !is_sibling && other.service_annotations.name.eq_ignore_ascii_case(name)
    });
    of_slot.chain(of_removed_namesake).find(|other| may_run_unguarded(state, other)).map(Wait::Unguarded)
}

/// Returns whether a task is from before its service's label, so that the swarm must not stop waiting for its end.
pub fn is_awaited(state: &State, task: &Task) -> bool {
    let service = state.by_name(Kind::Service, &task.service_annotations.name).map(|stored| &stored.object);
    matches!(service, Some(Object::Service(it)) if it.spec.annotations.labels.contains_key(EXCLUSIVE.key))
        && !task.is_exclusive()
}

/// Returns the operations that make an exclusive task its slot's holder. They fail if the slot has one by then.
pub fn admit(state: &State, task: &Task) -> Vec<Operation> {
    let Some(duration_ms) = task.permit_ms() else { return Vec::new() };
    let holder = Holder {
        service: task.service_annotations.name.clone(),
        slot: task.slot,
        task: task.id,
        duration_ms,
        lineage: state.lineage(),
        is_revoked: false,
    };
    records::put_admitted(state, &holder)
}

/// Returns whether the task is exclusive, and can get permits.
pub fn is_permitted(state: &State, task: &Task) -> bool {
    task.is_exclusive()
        && holder(state, task)
            .is_some_and(|holder| holder.task == task.id && !holder.is_revoked && holder.lineage == state.lineage())
}

/// Returns whether the task is exclusive, no longer waits for its turn, and will get no permit.
pub fn is_revoked(state: &State, task: &Task) -> bool {
    task.is_exclusive() && task.desired_state > TaskState::Ready && !is_permitted(state, task)
}

/// Returns the operation that makes a change fail if the holder of the task's slot is revoked or gone by then.
pub fn require_same_holder(state: &State, task: &Task) -> Operation {
    records::require_unchanged::<Holder>(state, &key_of(task))
}

fn holder(state: &State, task: &Task) -> Option<Holder> {
    records::get(state, &key_of(task))
}

fn key_of(task: &Task) -> String {
    Holder::key_of(&task.service_annotations.name, task.slot)
}

/// Returns how long ago, at least, the managers of an earlier lineage have lost the swarm.
fn waited_ms(state: &State) -> u64 {
    if state.revision().0 < ERA {
        return u64::MAX;
    }
    let stored = records::get::<FormerPermits>(state, FormerPermits::KEY);
    stored.filter(|it| it.lineage == state.lineage()).map_or(0, |it| it.waited_ms)
}

/// Whoever removes a node vouches that it runs nothing.
fn may_run_unguarded(state: &State, task: &Task) -> bool {
    let Some(node) = task.node_id.and_then(|id| state.node(id)) else { return false };
    let may_run = match task.status.state {
        TaskState::Orphaned => node.status.state == NodeState::Down,
        state => state >= TaskState::Assigned && !state.is_terminal(),
    };
    may_run && !task.is_exclusive()
}

impl Rules for Holder {
    const NOUN: &'static str = "exclusive task";
    const LEVEL: u32 = LEVEL;
    const LIMIT: Limit = Limit { count: MAX_DESIRED_TASKS as usize, bytes: 4 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { service: _, slot: _, task: _, duration_ms: _, lineage: _, is_revoked: _ } = &self;
        self
    }
}

impl Rules for FormerPermits {
    const NOUN: &'static str = "wait for former permit";
    const LEVEL: u32 = LEVEL;
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { lineage: _, waited_ms: _ } = &self;
        self
    }
}
