//! Disks for tests, which fail in the ways that real ones do.

#![allow(clippy::unwrap_used)]

mod faulty;
mod memory;
mod unreadable;

pub use faulty::{FAULTS, Fault, FaultyDisk};
pub use memory::TestDisk;
pub use unreadable::{PAGE, UnreadableDisk};
