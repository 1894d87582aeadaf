//! Commands for diagnosis and repair. Most work on the files of a node that does not run.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `wal` | `skep wal` |
//! | `snapshot` | `skep snapshot` |
//! | `repository` | `skep backup restore --from` |
//! | `restore` | `skep backup restore` |
//! | `recover` | `skep recover` |
//! | `bundle` | `skep debug bundle` |

pub mod bundle;
pub mod recover;
mod repository;
pub mod restore;
pub mod snapshot;
pub mod wal;
