//! Gives up old revisions, and the pushed images that they keep, while a manager's disk is nearly full.

use super::history;
use crate::controller::{Batch, Changed, Clock, Controller};
use crate::images::names;
use crate::{backup, records};
use skep_base::types::Role;
use skep_base::types::workload::disk::{Content, DiskReport};
use skep_base::types::workload::revision::{StackHistory, StackLease};
use skep_consensus::store::State;

/// The controller. It first drops the revisions, and in its next change the images that have become unused.
#[derive(Debug, Default)]
pub struct RevisionReaper {
    is_dirty: bool,
}

impl Controller for RevisionReaper {
    fn rebuild(&mut self, _: &State) {
        self.is_dirty = true;
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        self.is_dirty |= match change {
            Changed::Record { new: Some(new), .. } => new.is::<DiskReport>(),
            Changed::Record { old: Some(old), new: None } => old.is::<StackLease>(),
            _ => false,
        };
    }

    fn reconcile(&mut self, _: &Clock, state: &State, batch: &mut Batch) {
        if !std::mem::take(&mut self.is_dirty) || !lacks_room(state) || backup::is_on_standby(state) {
            return;
        }
        // A command that holds a lease may be about to roll back to any revision.
        let idle =
            records::list::<StackHistory>(state).filter(|it| records::get::<StackLease>(state, &it.stack).is_none());
        let released =
            idle.map(|stored| history::release_images(state, &stored)).find(|operations| !operations.is_empty());
        for operation in released.unwrap_or_else(|| names::remove_outdated(state)) {
            self.is_dirty = true;
            batch.push(operation);
        }
    }

    fn retry(&mut self) {
        self.is_dirty = true;
    }

    fn next_deadline(&self) -> Option<u64> {
        self.is_dirty.then_some(0)
    }
}

/// Whether a disk with pushed images is nearly full. Each manager has them in its data directory.
fn lacks_room(state: &State) -> bool {
    records::list::<DiskReport>(state).any(|report| {
        let is_manager = state.node(report.node).is_some_and(|node| node.role == Role::Manager);
        is_manager && report.full.iter().any(|disk| disk.holds.contains(&Content::Data) && !disk.space.has_recovered())
    })
}
