//! Runs restic, version 0.14 or later. Each call blocks until restic has ended, and no call leaves it running.
//!
//! [`Restic`] is the program with the access and the limits of one job. It gives a [`Repository`] for each part.
//!
//! Not here: what is saved, and which copies stay (`backup`).
//!
//! Invariants: the address, the passwords and the credentials reach restic only through its environment and through
//! files in memory. No `Fault` quotes them.
//!
//! Where a comment cites a file of restic, the path is relative to <https://github.com/restic/restic>.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `render` | the address and the environment for one repository |
//! | `faults` | what restic's messages mean, and what may be shown of them |
//! | `contents` | the snapshots of a repository, and the markers that make copies good |
//! | `scratch` | restic's cache and temporary files |
//! | `program` | finds restic and its version, and holds what the runs of a job share |
//! | `run` | runs it once, with its limits |
//! | `locks` | clears the locks of runs that have died |
//! | `repository` | the commands |

mod contents;
mod faults;
mod locks;
mod program;
mod render;
mod repository;
mod run;
mod scratch;
#[cfg(test)]
mod tests;

pub use contents::{Contents, Marker, Snapshot};
pub use faults::FaultError;
pub use program::{Restic, installed};
pub use render::with_proxies;
pub use repository::{Repository, SnapshotOptions, Summary};
pub use scratch::lock_within;
