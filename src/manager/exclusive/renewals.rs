//! Grants permits, and remembers when each task has got its last one in this term.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::records;
use skep_base::sys::mutex::lock;
use skep_base::types::workload::exclusive::Permit;
use skep_base::types::{Code, NodeId, ObjectId, Status, Term};
use skep_consensus::store::Store;

/// The thread that answers nodes shares it with the [`Revoker`](super::Revoker).
#[derive(Clone, Debug, Default)]
pub struct Renewals(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The latest term in which this manager has led.
    term: Option<Term>,
    /// The monotonic time of each holder's last permit.
    granted_ms: BTreeMap<ObjectId, u64>,
}

impl Renewals {
    /// Returns the permits for those of a node's `tasks` that may run. A linearizable read must have ended since the request came.
    ///
    /// The store stays locked meanwhile, so whoever sees a revocation also sees every permit that came before it.
    pub fn grant(&self, store: &Store, node: NodeId, tasks: &[ObjectId], now_ms: u64) -> Result<Vec<Permit>, Status> {
        store.view(|state| {
            let mut table = lock(&self.0);
            // The read may have gone through a later leader, which would not know of these permits.
            if table.term.is_none_or(|term| term < state.applied().term) {
                return Err(Status::new(Code::Unavailable, "the lead is changing"));
            }
            let mut permits = Vec::new();
            for task in tasks.iter().filter_map(|id| state.task(*id)) {
                if task.node_id == Some(node)
                    && !task.status.state.is_terminal()
                    && super::is_permitted(state, task)
                    && let Some(holder) = super::holder(state, task)
                    && let Some(meta) = records::meta(state, &holder)
                {
                    table.granted_ms.insert(task.id, now_ms);
                    permits.push(Permit { task: task.id, duration_ms: holder.duration_ms, fence: meta.version });
                }
            }
            Ok(permits)
        })
    }

    pub(super) fn begin(&self, term: Term) {
        *lock(&self.0) = Table { term: Some(term), granted_ms: BTreeMap::new() };
    }

    pub(super) fn granted_ms(&self, task: ObjectId) -> Option<u64> {
        lock(&self.0).granted_ms.get(&task).copied()
    }

    pub(super) fn forget(&self, task: ObjectId) {
        lock(&self.0).granted_ms.remove(&task);
    }
}
