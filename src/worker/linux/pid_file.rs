//! The file in which the processes of a task name themselves, between `fork` and `exec`.
//!
//! The shim learns a pid only after the fork, and may be killed before it has written it down. The child holds a copy of
//! the shim's lock until it has written this file, so the next shim starts only after that.
//!
//! The file has a slot for each [`Role`], with the beginning of `/proc/self/stat`.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::procfs::{self, ProcessId};

#[derive(Clone, Copy, Debug)]
pub enum Role {
    Main = 0,
    /// The latest probe of a shim up to version 0.4.0. Later ones mark a probe instead (`mark`).
    Probe = 1,
    /// The parent of a job's main process. The launcher is then in the slot [`Role::Main`].
    Keeper = 2,
    /// The program that a keeper has started for a process task.
    Kept = 3,
}

#[derive(Debug)]
pub struct Slot {
    file: File,
    role: Role,
}

impl Slot {
    pub fn open(dir: &Path, role: Role) -> io::Result<Self> {
        Ok(Self { file: File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?, role })
    }

    /// Writes the identity of the calling process. Neither allocates nor locks.
    pub fn fill(&self) -> Result<(), Errno> {
        let mut stat = [b' '; SLOT_BYTES];
        let own = rustix::fs::open(c"/proc/self/stat", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::io::read(own, &mut stat[..])?;
        let written = rustix::io::pwrite(&self.file, &stat, (self.role as usize * SLOT_BYTES) as u64)?;
        if written == SLOT_BYTES { Ok(()) } else { Err(Errno::NOSPC) }
    }
}

/// The process that last filled a slot of the task in `dir`.
pub fn read(dir: &Path, role: Role) -> Option<ProcessId> {
    let bytes = fs::read(dir.join(FILE)).ok()?;
    let text = String::from_utf8_lossy(bytes.chunks(SLOT_BYTES).nth(role as usize)?);
    Some(procfs::parse_stat(text.split_once(' ')?.0.parse().ok()?, &text)?.id)
}

const FILE: &str = "pids";
/// The fields up to the start time take less than 400 bytes.
const SLOT_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_names_the_process_that_filled_it() {
        let dir = tempfile::tempdir().unwrap();
        Slot::open(dir.path(), Role::Keeper).unwrap().fill().unwrap();
        let own = procfs::stat(procfs::own_pid()).unwrap().id;
        assert_eq!([Role::Main, Role::Keeper].map(|role| read(dir.path(), role)), [None, Some(own)]);
    }
}
