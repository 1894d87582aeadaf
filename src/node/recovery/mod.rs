//! Offline operations on a data directory. No node runs meanwhile.
//!
//! `recover` makes a swarm of one manager from a manager that lost its majority, and `restore` makes one from a backup.
//! Both start a new history with `rebuild`. `repair` cuts damage off a log. `standby` prepares the state
//! that a repository had for `restore`.

pub mod rebuild;
pub mod recover;
pub mod repair;
pub mod restore;
pub(super) mod standby;
