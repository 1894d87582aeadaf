//! Finds the nodes that were away for a round of `dispatcher::presence` or longer, and have come back.
//!
//! A node counts only after this leader has seen it, so an election makes nobody absent. Neither does a shutdown, an upgrade, or
//! the loss of the manager that had a worker's session.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use skep_base::types::object::NodeState;
use skep_base::types::{NodeId, Role};
use skep_consensus::store::State;

/// Follows the rounds of one term.
#[derive(Debug, Default)]
pub struct AbsenceWatch {
    seen: BTreeMap<NodeId, Seen>,
    /// Whom each manager has vouched for in the last round.
    vouched_by: BTreeMap<NodeId, Vec<NodeId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    /// It has lasted until the node was marked down.
    pub was_down: bool,
}

/// Carries absences to the controllers' thread. It holds one for each node at most. Clones share it.
#[derive(Clone, Default)]
pub struct AbsenceInbox(Arc<Mutex<Waiting>>);

impl AbsenceWatch {
    /// Takes the nodes that were present in a round. Returns the absences that have ended.
    pub fn end_round(
        &mut self,
        state: &State,
        present: &BTreeSet<NodeId>,
        vouched_by: BTreeMap<NodeId, Vec<NodeId>>,
    ) -> BTreeMap<NodeId, Absence> {
        let mut orphans: BTreeSet<NodeId> = BTreeSet::new();
        for (manager, nodes) in std::mem::replace(&mut self.vouched_by, vouched_by) {
            if !self.vouched_by.contains_key(&manager) {
                orphans.extend(nodes);
            }
        }
        let mut before = std::mem::take(&mut self.seen);
        let mut ended = BTreeMap::new();
        for node in state.nodes().filter(|node| !node.description.is_shutting_down()) {
            let version = &node.description.engine_version;
            let seen = before.remove(&node.id).filter(|seen| seen.version == *version);
            let has_lost_manager = node.role == Role::Worker && orphans.contains(&node.id);
            if present.contains(&node.id) {
                let mut seen = seen.unwrap_or_else(|| Seen { version: version.clone(), absence: None });
                if let Some(absence) = seen.absence.take() {
                    ended.insert(node.id, absence);
                }
                self.seen.insert(node.id, seen);
            } else if !has_lost_manager && let Some(mut seen) = seen {
                seen.absence.get_or_insert(Absence { was_down: false }).was_down |=
                    node.status.state == NodeState::Down;
                self.seen.insert(node.id, seen);
            }
        }
        ended
    }
}

impl AbsenceInbox {
    /// Sets the function that wakes the reader.
    pub fn wake_with(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.lock().wake = Some(Arc::new(wake));
    }

    pub fn add(&self, absences: BTreeMap<NodeId, Absence>) {
        if absences.is_empty() {
            return;
        }
        self.lock().absences.extend(absences);
        let wake = self.lock().wake.clone();
        if let Some(wake) = wake {
            wake();
        }
    }

    pub fn take(&self) -> BTreeMap<NodeId, Absence> {
        std::mem::take(&mut self.lock().absences)
    }

    pub fn is_empty(&self) -> bool {
        self.lock().absences.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl fmt::Debug for AbsenceInbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AbsenceInbox").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Seen {
    version: String,
    absence: Option<Absence>,
}

#[derive(Default)]
struct Waiting {
    absences: BTreeMap<NodeId, Absence>,
    wake: Option<Arc<dyn Fn() + Send + Sync>>,
}
