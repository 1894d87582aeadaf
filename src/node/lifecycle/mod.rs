//! The life of a node: start, change of role, stop.
//!
//! `start` leads from a data directory to a running manager or `worker`. It waits in `locked` while the unlock key is
//! missing. From then on, the thread in `role_loop` follows the node's role. A manager whose disk has gone back in time
//! becomes a worker through `rolled_back`.

mod locked;
mod own_tasks;
mod relay;
mod role_loop;
mod rolled_back;
mod start;
mod worker;

pub use locked::is_locked;
pub(super) use role_loop::{ActiveRole, Shared};
pub use start::refuse_in_helper;
pub(super) use start::{Monitors, start};
