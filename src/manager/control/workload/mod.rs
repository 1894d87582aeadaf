//! The requests of envelope version 2: services, tasks and networks.
//!
//! A write is decided like any other, on the leader's `net` thread, and costs at most a look at every service. A read may
//! look at every task, so the node answers it from a snapshot on another thread.

pub(crate) mod attachments;
mod explain;
mod networks;
mod read;
mod validate;
mod write;

pub(crate) use read::read;
pub(crate) use write::{decide, ended};
