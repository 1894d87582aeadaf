//! The requests of envelope version 2: services and tasks.
//!
//! A write is decided like any other, on the leader's `net` thread, and costs at most a look at every service. A read may
//! look at every task, so the node answers it from a snapshot on another thread.

mod explain;
mod read;
mod validate;
mod write;

pub(crate) use read::read;
pub(crate) use write::{decide, ended};
