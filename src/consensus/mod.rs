//! The replicated state: Raft, its log, and the store that committed entries are applied to.

pub mod apply;
pub mod backup;
pub mod raft;
pub mod store;
pub mod wal;
