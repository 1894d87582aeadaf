//! Applies committed log entries to the store: exactly once, in log order, by one writer.
//!
//! [`Applier`] is the machine. It takes one entry and returns one [`Effect`], with no clock and no I/O beyond the store
//! in memory. [`spawn`] gives it a thread. Raft hands over committed entries in batches, and an entry carries a token
//! if a proposal on this manager waits for it. After each batch, Raft learns the applied index, the outcomes of those
//! proposals, and which membership entries were accepted. Only then does Raft adopt those membership changes.
//!
//! # Guarantees
//!
//! - Replicas that applied the same entries have the same state, because the result of an entry depends only on the
//!   entry, its term and the state. [`crate::store::State::hash`] verifies this.
//! - Entries arrive without gaps or repeats. Anything else panics: Raft and the store disagree about their position,
//!   and any guess could make this replica diverge.
//! - An entry that cannot be decoded stops the process with exit code 5, because skipping it would also diverge. Such
//!   an entry comes from a newer version or from a fault.
//! - A reader never waits for a whole batch: the store is locked for one entry at a time.
//!
//! # Replay
//!
//! Applying dominates the start of a manager with a long log. So another thread decodes ahead, and builds and hashes
//! the objects that creates will store, under the revisions that it predicts ([`Decoder`]). A replay also skips work on
//! data that would be evicted before it ends: hashing deduplication records, and keeping watch events.
//!
//! Not here: whether an entry is committed (`raft`), what a change may do (`store`), and recovery, which feeds the same
//! entries to the same [`Applier`] before its thread runs.

mod machine;
mod read;
mod run;

pub use machine::{Applier, ApplyError, Effect};
pub use read::{Decoded, Decoder};
pub use run::{Handle, Progress, Request, Work, spawn};

use skep_base::codec::{DecodeError, envelope};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::log::Command;

/// The payload of a normal log entry.
pub fn encode(command: &Command) -> Vec<u8> {
    envelope::encode(command)
}

/// Reads what [`encode`] wrote.
pub fn decode(payload: &[u8]) -> Result<Command, DecodeError> {
    envelope::decode(payload, MAX_FRAME_BYTES)
}
