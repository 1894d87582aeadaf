//! The commands for backups with restic.

pub mod source;
