//! Runs the plans of deploys, rollbacks and restarts. This is the only driver of `verdict::procedure`.
//!
//! A command stores its plan under the stack's lease (`revisions::plan`), and from then on only reads the [`Rollout`]
//! record. So the outcome depends neither on the command's distance nor on its connection (guarantee 23).
//!
//! ```text
//! backup -> dumps -> scheduled runs -> guard -> claims -> jobs -> baseline -> procedure -> end
//! `------------------------ prepare ------------------------------------'     writes, waits, undo   ending
//! ```
//!
//! An undo begins again at `jobs`, with steps that the leader plans itself.
//!
//! The command polls the record of its progress, which needs no code to resume after an election.
//!
//! Invariants:
//!
//! - Each write is checked with its author's present rights, as if the author had sent it.
//! - Each change rewrites the lease. A change that was prepared before somebody else wrote a service of the stack, or
//!   before the command halted its plan, is therefore refused, and is prepared again.
//! - A change holds one write of one plan, because each write is checked against the state before it.
//! - All choices and all progress are in the store. A new leader only begins the present wait again.
//! - A deploy is undone whole or not at all, and not if a person would have to confirm that.

mod ending;
mod facts;
mod prepare;
mod run;
mod undo;
mod waits;
mod writes;

use std::collections::BTreeMap;

use self::run::Run;
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::volumes::{Inquiries, Surveys};
use crate::{records, revisions};
use skep_base::types::access::Principal;
use skep_base::types::api::Write;
use skep_base::types::object::Annotations;
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::revision::{DeployOutcome, StackLease};
#[cfg(doc)]
use skep_base::types::workload::rollout::Rollout;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{ChangeId, Operation, Status};
use skep_consensus::store::State;
use skep_transport::access::audit;

/// The controller that works on the leases with a plan.
pub struct Rollouts {
    /// The keys are the names of the stacks.
    slots: BTreeMap<String, Slot>,
    /// The stack of the last change. The next look begins after it, so that a large plan starves no other.
    last: String,
    inquiries: Inquiries,
    auditor: Auditor,
    /// The entries of the audit log for the change under way, each with the refusal that it reports.
    uncommitted: Vec<(audit::Entry, Option<Status>)>,
}

/// Begins the entry of the audit log for something that the leader does in the name of a plan's author.
pub type Auditor = Box<dyn Fn(Principal, Act) -> audit::Entry + Send>;

/// What the leader does for the author of a plan, as the request that the author would have sent.
pub enum Act {
    Workload(WorkloadWrite),
    Plain(Write),
}

/// One stack's place in the controller.
#[derive(Default)]
struct Slot {
    /// It is `None` before the first look.
    run: Option<Run>,
    due_ms: u64,
    /// An event causes no look before this time, so that a busy swarm leaves the leader time for other work.
    rests_until_ms: u64,
}

/// What one look at a lease works with, and what it wants to write.
struct Look<'a> {
    clock: &'a Clock,
    state: &'a State,
    /// The lease as it will be stored.
    lease: StackLease,
    /// The id of a service that this look creates derives from this.
    change: ChangeId,
    inquiries: &'a mut Inquiries,
    /// The operations besides those that store the lease and the rollout.
    operations: Vec<Operation>,
    /// What the audit log must say, each with the refusal that it has met.
    acts: Vec<(Act, Option<Status>)>,
    /// When to look again if nothing happens.
    due_ms: u64,
    /// About how many tasks the look has read.
    read_tasks: u64,
}

impl Rollouts {
    pub fn new(surveys: &Surveys, auditor: Auditor) -> Self {
        let inquiries = Inquiries::new(surveys.separate());
        Self { slots: BTreeMap::new(), last: String::new(), inquiries, auditor, uncommitted: Vec::new() }
    }

    fn note_lease(&mut self, lease: StackLease) {
        if lease.has_plan || lease.is_abandoned {
            self.slots.entry(lease.stack).or_default().due_ms = 0;
        } else {
            self.slots.remove(&lease.stack);
        }
    }

    fn wake_all(&mut self) {
        for slot in self.slots.values_mut() {
            slot.wake();
        }
    }

    fn wake_stack_of(&mut self, service: Option<&Annotations>) {
        let stack = service.and_then(|service| service.labels.get(STACK_LABEL));
        if let Some(slot) = stack.and_then(|stack| self.slots.get_mut(stack)) {
            slot.wake();
        }
    }

    /// Looks at the lease of `stack`, and returns the operations of its next change.
    fn look_at(&mut self, clock: &Clock, state: &State, stack: &str, change: ChangeId) -> Vec<Operation> {
        let former = self.slots.remove(stack).and_then(|slot| slot.run);
        let lease = records::get::<StackLease>(state, stack);
        let Some(lease) = lease.filter(|lease| lease.has_plan || lease.is_abandoned) else { return Vec::new() };
        let now_ms = clock.now_ms();
        let Some(mut run) = Run::resume(former, now_ms, state, &lease) else {
            self.slots.insert(stack.to_owned(), Slot { due_ms: now_ms + LOOK_EVERY_MS, ..Slot::default() });
            let why = revisions::plan::COMMAND_HAS_GONE.to_owned();
            return revisions::end_unfinished(state, &lease, DeployOutcome::Interrupted, why);
        };

        let mut look = Look {
            clock,
            state,
            lease,
            change,
            inquiries: &mut self.inquiries,
            operations: Vec::new(),
            acts: Vec::new(),
            due_ms: now_ms + LOOK_EVERY_MS,
            read_tasks: 0,
        };
        run.step(&mut look);
        for (act, refusal) in look.acts {
            self.uncommitted.push(((self.auditor)(run.author(), act), refusal));
        }
        let rest_ms = (look.read_tasks / TASKS_FOR_EACH_MS).clamp(SHORTEST_REST_MS, LOOK_EVERY_MS);
        self.slots
            .insert(stack.to_owned(), Slot { run: Some(run), due_ms: look.due_ms, rests_until_ms: now_ms + rest_ms });
        look.operations
    }
}

impl Controller for Rollouts {
    fn rebuild(&mut self, state: &State) {
        // The runs stay, because they read the state anew at each look. Missed events must not restart their waits.
        for lease in records::list::<StackLease>(state) {
            self.note_lease(lease);
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        match change {
            Changed::Record { new: Some(record), .. } if record.is::<StackLease>() => {
                if let Some(lease) = record.decode() {
                    self.note_lease(lease);
                }
            }
            Changed::Record { old: Some(record), new: None } if record.is::<StackLease>() => {
                if let Some(lease) = StoredRecord::decode::<StackLease>(record) {
                    self.slots.remove(&lease.stack);
                }
            }
            _ if self.slots.is_empty() => {}
            Changed::Task { old, new } => self.wake_stack_of(new.or(old).map(|task| &task.service_annotations)),
            Changed::Service { old, new } => self.wake_stack_of(new.or(old).map(|service| &service.spec.annotations)),
            Changed::Record { .. } | Changed::Node { .. } | Changed::Network { .. } | Changed::Cluster => {
                self.wake_all()
            }
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        for (mut entry, refusal) in self.uncommitted.drain(..) {
            entry.end(refusal.as_ref().map_or(Ok(()), Err));
        }
        if !self.inquiries.take_due(clock.now_ms()).is_empty() {
            self.wake_all();
        }
        let due = self.slots.iter().filter(|(_, slot)| slot.due_ms <= clock.now_ms()).map(|(stack, _)| stack.clone());
        let (later, earlier): (Vec<String>, Vec<String>) = due.partition(|stack| *stack > self.last);
        for stack in later.into_iter().chain(earlier) {
            for operation in self.look_at(clock, state, &stack, ChangeId(batch.new_id().0)) {
                batch.push(operation);
            }
            if !batch.is_empty() {
                self.last = stack;
                return;
            }
        }
    }

    fn retry(&mut self) {
        for (entry, _) in self.uncommitted.drain(..) {
            entry.withdraw();
        }
        if let Some(slot) = self.slots.get_mut(&self.last) {
            slot.due_ms = 0;
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        if !self.uncommitted.is_empty() {
            return Some(0);
        }
        self.slots.values().map(|slot| slot.due_ms).chain(self.inquiries.next_deadline()).min()
    }
}

impl Slot {
    fn wake(&mut self) {
        self.due_ms = self.due_ms.min(self.rests_until_ms);
    }
}

impl Look<'_> {
    fn look_again_at(&mut self, at_ms: u64) {
        self.due_ms = self.due_ms.min(at_ms);
    }
}

/// Most limits of a verdict are seconds, and no event marks their end.
const LOOK_EVERY_MS: u64 = 500;
const SHORTEST_REST_MS: u64 = 5;
/// A look is followed by a rest of a millisecond for this many tasks that it has read.
const TASKS_FOR_EACH_MS: u64 = 10;
