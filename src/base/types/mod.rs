//! Data types: ids, revisions, the eleven object kinds and their specs, changes and their outcomes, and limits.
//!
//! All are plain data with serde: bincode for the disk and the wire (through `codec`), and JSON for people. Nothing
//! here makes decisions, reads a clock or does I/O.
//!
//! Invariants: enum variants are append-only, because bincode writes their position; stored and sent types contain no
//! `usize`, no hash map and no recursion; ids have 128 bits and print as 25 base36 characters; `Debug` never shows the
//! bytes of a secret.

pub mod access;
pub mod alert;
pub mod api;
pub mod base64;
pub mod change;
pub mod date;
pub mod duration;
pub mod error;
pub mod event;
pub mod finding;
pub mod flaps;
pub mod floor;
pub mod founding;
pub mod ids;
pub mod labels;
pub mod lag;
pub mod limits;
pub mod log;
#[cfg(test)]
mod manual_tests;
pub mod map;
pub mod member;
pub mod names;
pub mod object;
pub mod preview;
pub mod receiver;
pub mod record;
pub mod selector;
pub mod session;
pub mod size;
pub mod start;
pub mod user;
pub mod workload;

pub use change::{Change, Expect, Operation, Outcome, Refusal};
pub use error::{Code, Status};
pub use ids::{ChangeId, ClusterId, Index, Lineage, NodeId, ObjectId, RaftId, Revision, Term, Timestamp};
pub use log::Position;
pub use member::{Caller, Member, MemberChange, MemberRole, Role, Standing};
pub use object::{Kind, Object};
pub use selector::Selector;
