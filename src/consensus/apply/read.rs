//! Decodes log entries into commands ahead of time, possibly on another thread. Nothing here changes the store.
//!
//! A created object carries the revision of its change, which is known only once all earlier changes are decided. The
//! decoder builds the object assuming that none is refused. If that guess is wrong, the store rebuilds the object.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType};

use super::ApplyError;
use crate::store::{Prepared, State};
use skep_base::codec::{DecodeError, envelope};
use skep_base::sys::memory;
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::log::Command;
use skep_base::types::workload::change::{TaskChange, TaskOperation};
use skep_base::types::{Change, Index, MemberChange, Operation, Position, Revision, Term};

/// Decodes and prepares the entries of a replay on another thread, to offload the applier.
#[derive(Debug)]
pub struct Decoder {
    /// The revision after the decoded entries, assuming that every change commits.
    counted: u64,
    /// How far `counted` exceeded the actual revision at the applier's last report.
    excess: Arc<AtomicU64>,
}

impl Decoder {
    /// A decoder for the entries that follow a state at `revision`.
    pub(super) fn after(revision: Revision) -> Self {
        Self { counted: revision.0, excess: Arc::default() }
    }

    /// Decodes the next entries into `decoded`, which must be new or already applied. After an error, `decoded` holds
    /// only some of them.
    pub fn decode(&mut self, entries: &[Entry], decoded: &mut Decoded) -> Result<(), ApplyError> {
        let excess = self.excess.load(Relaxed);
        for entry in entries {
            self.counted += u64::from(decoded.commands.push(entry, Revision(self.counted.wrapping_sub(excess)))?);
        }
        decoded.counted = self.counted;
        decoded.excess = self.excess.clone();
        Ok(())
    }
}

/// The output of a [`Decoder`], for [`Applier::apply_decoded`](super::Applier::apply_decoded).
#[derive(Debug, Default)]
pub struct Decoded {
    pub(super) commands: Commands,
    /// The [`Decoder`]'s estimate of the revision after these entries, if every change commits.
    counted: u64,
    excess: Arc<AtomicU64>,
}

impl Decoded {
    /// Reports the store's revision after these entries, so that the decoder can correct its guesses.
    pub(super) fn report_revision(&self, revision: Revision) {
        self.excess.store(self.counted.wrapping_sub(revision.0), Relaxed);
    }
}

/// A decoded entry without its change's operations, which are stored separately.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) position: Position,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    /// A leader's first entry.
    Nothing,
    Command(Command),
    Member {
        change: MemberChange,
        /// Whether `change`, which the store reads, matches the enclosing `ConfChange`, which raft-rs reads.
        agrees: bool,
    },
}

impl Head {
    const fn change(&self) -> Option<&Change> {
        if let Content::Command(Command::Change(change)) = &self.content { Some(change) } else { None }
    }
}

/// The commands of entries that were read and are not applied yet, in order.
#[derive(Debug, Default)]
pub(super) struct Commands {
    /// Each entry's head and its number of operations.
    pub(super) heads: VecDeque<(Head, usize)>,
    /// The operations of all entries, in one queue. A `Vec` per change would fragment the heap: glibc splits the freed
    /// buffers for new objects, which wastes 40 bytes per resource.
    pub(super) operations: VecDeque<Prepared>,
}

impl Commands {
    /// Adds an entry, assuming that the store will be at `revision` before it. Returns whether the entry is a change,
    /// which may take the next revision.
    pub(super) fn push(&mut self, entry: &Entry, revision: Revision) -> Result<bool, ApplyError> {
        let (head, operations, of_tasks) = read(entry)?;
        let count = operations.len() + of_tasks.len();
        let is_change = head.change().is_some();
        if let Some(change) = head.change() {
            let guess = Revision(revision.0.wrapping_add(1));
            for operation in operations {
                self.operations.push_back(Prepared::new(operation, guess, change.time));
            }
            self.operations.extend(of_tasks.into_iter().map(Prepared::task));
        }
        self.heads.push_back((head, count));
        Ok(is_change)
    }

    /// Prefetches the memory that the first `count` entries will touch.
    pub(super) fn fetch(&self, count: usize, state: &State) {
        let ids = self.heads.range(..count).filter_map(|(head, _)| Some(head.change()?.id));
        let operations: usize = self.heads.range(..count).map(|(_, operations)| operations).sum();
        state.fetch(ids, self.operations.range(..operations));
    }
}

/// Decodes an entry into its head and the operations of its change.
pub(super) fn read(entry: &Entry) -> Result<(Head, Vec<Operation>, Vec<TaskOperation>), ApplyError> {
    let position = Position { term: Term(entry.term), index: Index(entry.index) };
    let undecodable = |source| ApplyError::Undecodable { index: position.index, source };
    let mut of_tasks = Vec::new();
    let mut content = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => Content::Nothing,
        EntryType::EntryNormal if envelope::is_v2(&entry.data) => {
            let TaskChange { change, tasks } = envelope::decode_v2(&entry.data).map_err(undecodable)?;
            of_tasks = tasks;
            Content::Command(Command::Change(change))
        }
        EntryType::EntryNormal => Content::Command(super::decode(&entry.data).map_err(undecodable)?),
        EntryType::EntryConfChange => read_member_change(&entry.data).map_err(undecodable)?,
        EntryType::EntryConfChangeV2 => {
            return Err(ApplyError::NotUnderstood { index: position.index, what: "a joint membership change" });
        }
    };
    let operations = match &mut content {
        Content::Command(Command::Change(change)) => std::mem::take(&mut change.operations),
        _ => Vec::new(),
    };
    if operations.iter().any(|operation| matches!(operation, Operation::Create(_))) {
        // Count only creates: an update frees about as much memory as it allocates.
        memory::grown(entry.data.len());
    }
    Ok((Head { position, content }, operations, of_tasks))
}

fn read_member_change(payload: &[u8]) -> Result<Content, DecodeError> {
    let outer = ConfChange::parse_from_bytes(payload).map_err(|_| DecodeError::Malformed)?;
    let change = envelope::decode(&outer.context, MAX_FRAME_BYTES)?;
    Ok(Content::Member { agrees: agree(&outer, &change), change })
}

/// Whether raft-rs's `ConfChange` describes the same membership change as `change`.
fn agree(outer: &ConfChange, change: &MemberChange) -> bool {
    let (kind, raft_id) = match change {
        MemberChange::AddLearner { raft_id, .. } => (ConfChangeType::AddLearnerNode, raft_id),
        MemberChange::Promote { raft_id } => (ConfChangeType::AddNode, raft_id),
        MemberChange::Remove { raft_id } | MemberChange::Leave { raft_id } => (ConfChangeType::RemoveNode, raft_id),
    };
    outer.change_type == kind && outer.node_id == raft_id.0
}

#[cfg(test)]
mod tests {
    use super::super::machine::tests::{applier, create};
    use super::*;

    #[test]
    fn a_refusal_spoils_the_guesses_of_a_decoder_for_a_while_and_nothing_else() {
        // The third is refused.
        let entries: Vec<_> =
            (2..).zip(["a", "b", "A", "c", "d", "e"]).map(|(index, name)| create(index, name)).collect();
        let mut singly = applier();
        let mut replayed = applier();
        for entry in &entries {
            singly.apply(entry).unwrap();
        }
        let mut decoder = replayed.decoder();
        let mut decoded = Decoded::default();
        for part in entries.chunks(4) {
            decoder.decode(part, &mut decoded).unwrap();
            replayed.apply_decoded(&mut decoded);
            assert_eq!(decoder.counted - decoder.excess.load(Relaxed), replayed.store().revision().0);
        }
        assert_eq!(replayed.store().view(State::hash), singly.store().view(State::recompute_hash));
    }
}
