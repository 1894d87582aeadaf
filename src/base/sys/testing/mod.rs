//! Helpers for tests: disks that fail in the ways that real ones do, and the report of a skipped test.

#![allow(clippy::unwrap_used)]

mod faulty;
mod memory;
mod names;
mod power_cut;
mod skipped;
mod unreadable;

pub use faulty::{FAULTS, Fault, FaultyDisk};
pub use memory::TestDisk;
pub use names::{NameChange, Names};
pub use power_cut::UnsyncedDir;
pub use skipped::skipped;
pub use unreadable::{PAGE, UnreadableDisk};
