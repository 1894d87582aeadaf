//! The commands for backups of the swarm's state that run on any machine: `skep backup save`, `inspect` and `resume`.
//!
//! Not here: `skep backup restore`, which writes this machine's data directory (`recovery`), and the backups of volumes
//! (`workload::backup`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `args` | their flags |
//! | `opened` | a backup of the state that was read |
//! | `pending_file` | a file that gets its name only when it is complete |
//! | `save` | `skep backup save` |
//! | `inspect` | `skep backup inspect` |
//! | `successors` | which new node takes the place of each former one |
//! | `sources` | where each volume gets its data from |
//! | `drill` | what a drill cannot cut off |
//! | `resume` | `skep backup resume` |

pub mod args;
mod drill;
pub mod inspect;
pub mod opened;
mod pending_file;
pub mod resume;
pub mod save;
mod sources;
mod successors;
