//! Replaces the log of a data directory with a new one. The next start finishes a replacement that a crash interrupted.

use std::io;
use std::path::Path;

use super::{NODE_FILE, NodeFile, encode};
use crate::base::sys::files::{self, Disk};
use crate::consensus::wal;

/// Where a log is built that will take the place of `raft`.
pub const NEXT_LOG: &str = "raft.next";
pub const LOG: &str = "raft";

/// Why a log was not put in the place of another one.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// Nothing has changed.
    #[error(transparent)]
    Undecided(io::Error),
    /// The new log counts; the next start does what is left.
    #[error(transparent)]
    Decided(io::Error),
}

/// Puts the log in [`NEXT_LOG`] in the place of the present one, which is kept under the name `aside`, the certificate that
/// `file` names, if any, in the place of the node's, and the rest of `file` in the place of `node.json`.
///
/// The first replacement of `node.json` decides: before it the directory is what it was, after it [`finish`] can do the
/// rest at any time.
pub fn replace_log(disk: &dyn Disk, path: &Path, file: &NodeFile, aside: &str) -> Result<(), ReplaceError> {
    let deciding = NodeFile { replaced_log: Some(aside.to_owned()), ..file.clone() };
    if let Err(error) = write(disk, path, &deciding) {
        // It may be there though it could not be made durable, and then the next start goes by it.
        let decided = files::read(disk, &path.join(NODE_FILE)).is_ok_and(|found| found == encode(&deciding));
        return Err(if decided { ReplaceError::Decided(error) } else { ReplaceError::Undecided(error) });
    }
    finish(disk, path, &deciding).map(drop).map_err(ReplaceError::Decided)
}

/// Finishes a replacement that was decided and interrupted; gives back what `node.json` is then. Does nothing otherwise.
pub fn finish(disk: &dyn Disk, path: &Path, file: &NodeFile) -> io::Result<Option<NodeFile>> {
    let Some(aside) = &file.replaced_log else { return Ok(None) };
    if Path::new(aside).file_name() != Some(aside.as_ref()) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("node.json names {aside}, which is not a file name"),
        ));
    }
    let (log, next, aside) = (path.join(LOG), path.join(NEXT_LOG), path.join(aside));
    // That it is there is durable before anything rests on it: the process that decided may have failed to make it so.
    disk.sync_dir(path)?;
    if exists(disk, &next)? {
        if exists(disk, &log)? {
            disk.rename(&log, &aside)?;
            disk.sync_dir(path)?;
        }
        disk.rename(&next, &log)?;
        disk.sync_dir(path)?;
    }
    // A log that nobody writes needs no space kept for it, and this process may need it now.
    wal::abandon_reserve(disk, &aside);
    if let Some(issued) = &file.replaced_certificate {
        replace(disk, path, "pki/node.crt", issued.chain.as_bytes())?;
        replace(disk, path, "pki/root.crt", issued.root.as_bytes())?;
    }
    let done = NodeFile { replaced_log: None, replaced_certificate: None, ..file.clone() };
    write(disk, path, &done)?;
    Ok(Some(done))
}

pub fn write(disk: &dyn Disk, path: &Path, file: &NodeFile) -> io::Result<()> {
    replace(disk, path, NODE_FILE, &encode(file))
}

fn replace(disk: &dyn Disk, path: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    wal::with_reserve(disk, &path.join(LOG), || files::replace(disk, &path.join(name), bytes))
}

pub fn exists(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    match disk.list(dir) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
