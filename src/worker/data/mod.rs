//! Finds, copies and replaces the data that tasks mount on this node, and finds who else writes to it.
//!
//! A node has two stores of volumes. Its own store is a directory for processes and built-in containers. The other
//! store belongs to an engine, Docker or Podman. [`Stores`] locates a volume in both, even in the directory of an
//! engine that does not run. The work needs root and may block, so it runs in a helper process of the shim
//! (`worker::helper`).
//!
//! Not here: the decisions that follow from an answer (`manager::volumes`), and mounting (`oci`, `docker`).
//!
//! Invariants: if an engine should answer and does not, that is an error, and its volumes never count as missing. A
//! survey touches no network file system, and ends within a fixed time. Data that is replaced is kept until a user
//! deletes it.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `emptied` | notices that a mounted directory has lost its files while no task was using it |
//! | `read_only` | finds the file systems that have stopped taking writes |
//! | `disks` | measures the file systems that the node depends on; it also runs in the daemon |
//! | `capacity` | the machine's free memory and disk space, for the status page; it runs in the daemon |
//! | `containers` | an engine's containers, with their mounts |
//! | `stores` | **locates a volume**, and knows which store the tasks use |
//! | `usage` | finds the disks of the tasks' data, and what fills a disk |
//! | `anonymous` | lists volumes without a name, and gives their data to a named one |
//! | `unlisted` | finds writers by their mount tables, also those that no engine lists |
//! | `mount_point` | replaces the contents of a mount point |
//! | `copies` | stages a volume's new contents, puts them in place, and keeps what they replace |
//! | `local_data` | finds the copies under one name for a transfer or a backup, and who uses them |
//! | `transfer` | serves an export, an import or a move, and replaces data for a restore |
//! | `survey` | answers a `Query` |

mod anonymous;
pub mod capacity;
mod containers;
mod copies;
pub mod disks;
pub mod emptied;
mod local_data;
mod mount_point;
mod read_only;
pub mod stores;
mod survey;
#[cfg(test)]
mod tests;
mod transfer;
mod unlisted;
pub mod usage;

pub use crate::oci::host_paths::{INNER_COPY_PREFIX, unescape};
pub use anonymous::{adopt, anonymous_data};
pub use copies::{Copies, Staged};
pub use local_data::BackupSource;
pub use stores::Stores;
pub use survey::survey;
pub use transfer::{replace, transfer};
