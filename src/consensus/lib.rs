//! The replicated state: Raft, its log, and the store that committed entries are applied to.
//!
//! Every replica that applies the same entries has the same store. This crate opens no socket: it hands Raft's messages to
//! its caller. Nor does it know why a change is made, which is for `skep-manager` to decide.
//!
//! A folder may import only from folders above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | folder | charter |
//! |---|---|
//! | `wal` | the log and snapshot files; knows index and term, not contents |
//! | `store` | tables, indexes, read snapshots, transactions, watch |
//! | `apply` | committed entries to store; deterministic, exactly once, the one writer |
//! | `backup` | the file that holds a whole swarm: written as a stream, sealed, checked |
//! | `raft` | agreement: tikv/raft-rs wrapped in a machine; membership, proposals, reads, snapshots |

// The client uses only a part of this crate.
#![cfg_attr(not(node), allow(dead_code, unused_imports))]

#[macro_use]
extern crate skep_base;

pub mod apply;
pub mod backup;
pub mod raft;
pub mod store;
pub mod wal;
