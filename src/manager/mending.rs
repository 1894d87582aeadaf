//! Promotes a founder again that has given up its unusable log, and has returned as a worker.
//!
//! `control::workload::rolled_back` has removed the node from Raft, and has stored a [`Mending`]. That record stays until a day
//! after the promotion. So it limits a card that keeps failing to one promotion a day, and a finding names the card meanwhile.

use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::founding::{MENDING_LEVEL, Mending};
use skep_base::types::object::NodeState;
use skep_base::types::record::Record as _;
use skep_base::types::{Operation, Role, Timestamp};
use skep_consensus::store::State;

/// The controller that follows the [`Mending`] records.
#[derive(Default)]
pub struct Mender {
    /// Whether the last look has found a record.
    has_records: bool,
    due_ms: Option<u64>,
}

impl Controller for Mender {
    fn rebuild(&mut self, state: &State) {
        self.due_ms = records::may_exist(state).then_some(0);
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        match change {
            Changed::Record { new: Some(record), .. } if record.is::<Mending>() => self.due_ms = Some(0),
            Changed::Node { .. } if self.has_records => self.due_ms = Some(0),
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        if self.due_ms.is_none_or(|due_ms| clock.now_ms() < due_ms) {
            return;
        }
        self.has_records = records::list::<Mending>(state).next().is_some();
        self.due_ms = self.has_records.then(|| clock.now_ms() + LOOK_EVERY_MS);
        for operation in operations(state, Timestamp(clock.wall_ms())) {
            batch.push(operation);
        }
    }

    fn retry(&mut self) {
        self.due_ms = Some(0);
    }

    fn next_deadline(&self) -> Option<u64> {
        self.due_ms
    }
}

/// Returns the operations that promote the founders which are due, and that remove the records which have done their work.
pub fn operations(state: &State, now: Timestamp) -> Vec<Operation> {
    let mut operations = Vec::new();
    for mending in records::list::<Mending>(state) {
        // A clock that was set back by years must not keep a box out for as long.
        let has_rested = mending.promoted_at.is_none_or(|at| at.0.abs_diff(now.0) >= DAY_MS);
        match state.node(mending.node) {
            // This mark is gone once the node is promoted, or a person has given it a role.
            Some(node) if node.description.was_rolled_back() => {
                // The node reports as a worker only after it has set its log aside.
                let has_returned = node.role == Role::Worker && node.status.state == NodeState::Ready;
                if has_returned && has_rested {
                    let mut promoted = node.clone();
                    promoted.spec.desired_role = Role::Manager;
                    promoted.description.update_facts(|facts| facts.was_rolled_back = false);
                    operations.push(Operation::Update(promoted.into()));
                    operations.extend(records::put_admitted(state, &Mending { promoted_at: Some(now), ..mending }));
                }
            }
            Some(_) if !has_rested => {}
            _ => operations.extend(records::remove::<Mending>(state, &mending.key())),
        }
    }
    operations
}

impl Rules for Mending {
    const NOUN: &'static str = "mended founder";
    const LEVEL: u32 = MENDING_LEVEL;
    const LIMIT: Limit = Limit { count: 64, bytes: 4 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { node: _, defect: _, count: _, promoted_at: _ } = &self;
        self
    }
}

const DAY_MS: u64 = 24 * 3_600_000;
const LOOK_EVERY_MS: u64 = 60_000;
