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
//!
//! # Adding a kind of log entry
//!
//! First see whether you need one. A `Change` (`base/types/change.rs`) already creates, updates and removes any object under conditions.
//! A new kind may be written only when the swarm's feature level shows that every manager knows it.
//!
//! 1. Choose the level. If a release has the present `FEATURE_LEVEL` (`base/types/api/mod.rs`), raise it by one; otherwise share it. Give
//!    your feature a constant of its own with that number. `manager/level.rs` raises the swarm's level and needs no change.
//! 2. Define the entry. An edit of a task is a new *last* variant of `TaskEdit` in `base/types/workload/change.rs`, because the log stores
//!    a variant's position. Anything else needs an unexported type under a new version in `base/codec/envelope.rs`: the enums `Command`
//!    and `Operation` are released and exhaustive.
//! 3. Decode and apply it. `read.rs` decodes entries, `machine.rs` applies them, and `consensus/store/change.rs` edits the state. The
//!    result may depend only on the entry and the state, so put times and random values into the entry.
//! 4. Check the level wherever it is proposed. Compare `state.feature_level()` with your constant. Refuse a request in `decide` in
//!    `manager/control/workload/write.rs`, and hold back a controller that would write the entry.
//! 5. Decide whether a leader with a nearly full disk accepts it, in `purpose` in `consensus/raft/machine/disk.rs`.
//! 6. Add its bytes to `consensus/store/tests/golden.rs`, and write the file with `SKEP_GOLDEN=write cargo test -p skep-consensus golden`.
//!    No existing file in `tests/golden/` may change. Test the refusal at `OLDEST_LEVEL`, and run `scripts/compat`.
//! 7. Add to the release notes what an operator will notice.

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
