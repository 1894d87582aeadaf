//! Ends the stack leases that nobody renews.

use crate::controller::leases::{LeaseTable, StoredLease};
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records;
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::revision::{LEASE_MS, StackLease};
use skep_base::types::{Kind, ObjectId, Revision};
use skep_consensus::store::State;

/// The controller that ends an expired stack lease. A lease with a plan is the leader's, and never expires.
#[derive(Debug, Default)]
pub struct StackLeaseReaper {
    /// The leases by the id of their record. Every write of the record counts as a renewal.
    leases: LeaseTable<ObjectId, Revision>,
}

impl Controller for StackLeaseReaper {
    fn rebuild(&mut self, state: &State) {
        *self = Self::default();
        for record in records::of_kind(state, StackLease::KIND) {
            self.leases.mark(record.id());
        }
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        if let Changed::Record { old, new } = change
            && let Some(record) = new.or(old)
            && record.is::<StackLease>()
        {
            self.leases.mark(record.id());
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let find_lease = |id: ObjectId| {
            let stored = state.get(Kind::Resource, id)?;
            let record = StoredRecord::of(&stored.object)?;
            let lease = record.decode::<StackLease>().filter(|lease| !lease.is_abandoned && !lease.has_plan)?;
            // Every write of the record counts as a renewal, so its version identifies the last renewal.
            Some(StoredLease { renewal: record.version(), is_revoked: false, objects: lease })
        };
        self.leases.expire(clock.now_ms(), LEASE_MS, batch, find_lease, |lease, batch| {
            for operation in super::interruptions::abandon(state, lease) {
                batch.push(operation);
            }
        });
    }

    fn retry(&mut self) {
        self.leases.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.leases.next_deadline()
    }
}
