//! Helpers for tests: disks that fail in the ways that real ones do, and the report of a skipped test.

#![allow(clippy::unwrap_used)]

mod faulty;
mod memory;
mod skipped;
mod unreadable;

pub use faulty::{FAULTS, Fault, FaultyDisk};
pub use memory::TestDisk;
pub use skipped::skipped;
pub use unreadable::{PAGE, UnreadableDisk};
