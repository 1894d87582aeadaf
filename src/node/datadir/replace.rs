//! Replaces the log of a data directory with a new one. The next start finishes a replacement that a crash interrupted.

use std::io;
use std::path::Path;

use super::{NODE_FILE, NodeFile, encode};
use skep_base::sys::files::{self, Disk};
use skep_consensus::wal;

/// The directory in which the replacement for `raft` is built.
pub const NEXT_LOG: &str = "raft.next";
pub const LOG: &str = "raft";

/// Why replacing the log failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// Nothing has changed.
    #[error(transparent)]
    Undecided(io::Error),
    /// The replacement is committed, and the next start finishes it.
    #[error(transparent)]
    Decided(io::Error),
}

/// Replaces the current log with the one in [`NEXT_LOG`], and keeps the old log under the name `aside`. Also installs
/// the certificate in `file`, if any, and writes `file` as `node.json`.
///
/// The first write of `node.json` is the commit point. Before it, the directory is unchanged. After it, [`finish`] can
/// do the rest at any time.
pub fn replace_log(disk: &dyn Disk, path: &Path, file: &NodeFile, aside: &str) -> Result<(), ReplaceError> {
    let deciding = NodeFile { replaced_log: Some(aside.to_owned()), ..file.clone() };
    if let Err(error) = write(disk, path, &deciding) {
        // The new `node.json` may be in place although its sync failed. The next start would then finish the
        // replacement.
        let decided = files::read(disk, &path.join(NODE_FILE)).is_ok_and(|found| found == encode(&deciding));
        return Err(if decided { ReplaceError::Decided(error) } else { ReplaceError::Undecided(error) });
    }
    finish(disk, path, &deciding).map(drop).map_err(ReplaceError::Decided)
}

/// Finishes a committed replacement and returns the new contents of `node.json`. Returns `None` if none is pending.
pub fn finish(disk: &dyn Disk, path: &Path, file: &NodeFile) -> io::Result<Option<NodeFile>> {
    let Some(aside) = &file.replaced_log else { return Ok(None) };
    if Path::new(aside).file_name() != Some(aside.as_ref()) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("node.json names {aside}, which is not a file name"),
        ));
    }
    let log = path.join(LOG);
    let next = path.join(NEXT_LOG);
    let aside = path.join(aside);
    // Make `node.json` durable first: the process that wrote it may have failed to sync the directory.
    disk.sync_dir(path)?;
    if exists(disk, &next)? {
        if exists(disk, &log)? {
            disk.rename(&log, &aside)?;
            disk.sync_dir(path)?;
        }
        disk.rename(&next, &log)?;
        disk.sync_dir(path)?;
    }
    // The old log no longer needs its reserved disk space, and the writes below may need the space.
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
