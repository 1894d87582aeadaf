//! The replicated store: tables, indexes, changes, members, snapshots and watch.
//!
//! [`State`] is all replicated data, as a persistent value. A clone shares the data and costs a few reference counts,
//! and it never changes while the writer continues. [`Store`] is the handle that threads share: a state behind a lock,
//! and a ring of its latest events.
//!
//! # Guarantees
//!
//! - *Determinism.* [`State::apply_change`] decides a [`Change`](skep_base::types::Change) from the change, its
//!   entry's term and the state alone. A change is applied in full, or leaves only its outcome. Replicas that applied
//!   the same entries give the same outcomes and have the same [`State::hash`].
//! - *At most once.* The state includes the outcomes of the latest changes. A repeated change gets its first outcome
//!   before anything else is checked. A change so old that its outcome may have been evicted gets
//!   [`Forgotten`](skep_base::types::Outcome::Forgotten), and is never applied.
//! - *Dense revisions.* Every committed change takes the next revision, and a refused one takes none. The objects that
//!   a change writes have its revision as their version.
//! - *Indexes agree with [`Selector::matches`](skep_base::types::Selector::matches).* [`State::find`] returns what a
//!   scan would, in id order, each object once.
//! - *No gaps.* The ring is the only buffer of events. A watcher is a [`Cursor`], a position in the ring. It costs
//!   nothing while it waits, cannot slow the writer, and gets [`WatchError::TooOld`] when the ring has moved past it.
//!   Events become visible together with the state that they lead to. [`watch::check`] states these guarantees as code.
//! - *Bounded records of removed nodes.* A Raft id below the counter that belongs to no member was removed. A removed
//!   manager is recorded with the expiry of its certificates, and forgotten a week after that. A removed worker leaves
//!   no record. [`State::standing`] returns the role that a node may act in.
//! - *Checked snapshots.* [`SnapshotEncoder`] and [`SnapshotDecoder`] compute the state hash from the bytes that they
//!   write and read, and reject a state that does not match.
//! - *Memory corruption is detected.* The state hash sums digests taken when each part was written. [`scrub`] slowly
//!   and continuously recomputes them from memory, and names the first that differs.
//!
//! # Reading
//!
//! Use [`Store::view`] for a short read. For a long one, use [`Store::snapshot`] and drop it soon: while a clone
//! exists, the writer copies each tree node that it touches, once.
//!
//! The indexes by id, by name and by state use the purpose-built map in `radix`. The outcomes of recent changes are in
//! the arrays of `pages`. The other indexes are `imbl` B-trees.
//!
//! Not here: authorisation and validation of specs (`control`), the order of entries (`apply`), files (`wal`), and
//! redaction. Objects and events contain secrets.
//!
//! # Invariants
//!
//! - The hashed bytes are those of `codec::envelope`.
//! - The hash is a wrapping sum of independent digests: one for each object, one for each remembered change with its
//!   number, and one for the counters and members. A write therefore costs two digests at any size of the state.
//! - Names are compared ignoring ASCII case only. Unicode's tables differ between compilers, and replicas may be built
//!   by different ones.
//! - What is forgotten, and when, depends only on the sequence of changes.

mod by_age;
mod change;
mod dedup;
mod fork_lineage;
mod handle;
mod hash;
mod membership;
mod names;
mod pages;
mod prefetch;
mod radix;
mod revoked;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod scrub;
mod snapshot;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod typed;
pub mod watch;

pub use change::Prepared;
pub use fork_lineage::ERA;
pub use handle::Store;
pub use snapshot::{SNAPSHOT_CHUNK_BYTES, SnapshotDecoder, SnapshotEncoder, SnapshotError};
pub use state::{MAX_CANDIDATES, ResolveError, State, Stored};
use table::Objects;
pub use table::Search;
pub use watch::{Cursor, Event, EventBatch, RecentChanges, WatchError};
