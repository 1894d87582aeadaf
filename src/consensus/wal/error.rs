//! Errors of the log and of snapshot files, grouped by how the caller reacts.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use skep_base::types::Lineage;

/// Why a log or snapshot file could not be used. After any error of [`super::Wal`] the process stops, because the state
/// of the disk is unknown until the next open.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The operating system failed the call. A failed sync is among these, and is never retried: the kernel may
    /// drop the pages it could not write and report success the next time.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// What was attempted, as in "cannot …".
        doing: &'static str,
        /// The file or directory of the failed call.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file is corrupt or has unreadable sectors, or part of the log is missing.
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged {
        /// The segment's or snapshot's name.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// The file's format requires a newer version of skep.
    #[error(
        "{file} was written in format {version}, which needs a reader of format {min_reader} or newer; this is {ours}"
    )]
    Newer {
        /// The file's name.
        file: String,
        /// The file's format version.
        version: u16,
        /// The oldest reader that understands it.
        min_reader: u16,
        /// The newest format this program knows.
        ours: u16,
    },
    /// The file was sealed with another data key.
    #[error("{file} is encrypted with data key {found:016x}, but the available key is {expected:016x}")]
    WrongKey {
        /// The file's name.
        file: String,
        /// The id of the key it was sealed with.
        found: u64,
        /// The id of the newest available key.
        expected: u64,
    },
    /// The file belongs to another lineage of the swarm.
    #[error("{file} belongs to lineage {found}, and this manager to lineage {expected}")]
    ForeignLineage {
        /// The file's name.
        file: String,
        /// The lineage in the file.
        found: Lineage,
        /// The lineage it should have.
        expected: Lineage,
    },
    /// An entry does not fit into an empty segment.
    #[error("an entry of {bytes} bytes does not fit into a log segment, which holds {limit}")]
    EntryTooLarge {
        /// The entry's encoded length.
        bytes: u64,
        /// The capacity of a segment, in bytes.
        limit: u64,
    },
    /// An earlier write failed. The log accepts no writes until it is reopened.
    #[error("the log failed earlier and accepts no more writes")]
    Failed,
}

impl WalError {
    /// Advice for the operator; empty if the message is enough.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => {
                "make room on the disk: the log needs space for two more segments; or shrink it with `skep cluster \
                 update --snapshot-bytes SIZE --keep-bytes SIZE`"
            }
            Self::Damaged { .. } => {
                "`skep wal repair DIR --dry-run` shows whether a repair would lose data, and `skep wal inspect DIR` \
                 shows all damage; with a majority of the others alive, remove this member there (`skep node rm \
                 --force NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the data directory \
                 aside and join again with `skep run --join`"
            }
            Self::Newer { .. } => "start the version of skep that wrote it, or a newer one",
            Self::WrongKey { .. } => "restore the key file that belongs to this data directory",
            Self::ForeignLineage { .. } => "this file comes from another swarm or from before a restore: move it aside",
            Self::Io { .. } => "check the disk (`df`, `dmesg`) and the permissions, then run the same command again",
            Self::EntryTooLarge { .. } | Self::Failed => "",
        }
    }

    /// Whether stored data is damaged, rather than refused or inaccessible. Damage makes the process exit with code 5.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }

    /// Classifies a failed read of `file`. `EIO` is damage, like a wrong checksum. Other errors, such as a missing
    /// permission or lack of memory, say nothing about the stored data and must not make a repair truncate the log. The
    /// same holds for errors of a corrupt file system, which its own tools must repair first.
    pub(super) fn of_read(file: &str, path: &Path, offset: u64, source: io::Error) -> Self {
        if Errno::from_io_error(&source) == Some(Errno::IO) {
            return Self::damaged(file, offset, format!("the disk cannot read that part: {source}"));
        }
        Self::Io { doing: "read", path: path.to_owned(), source }
    }

    pub(super) fn damaged(file: &str, offset: u64, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_owned(), offset, what: what.into() }
    }
}

/// Adds the attempted action and its path to an I/O error.
pub(super) trait IoContext<T> {
    fn doing(self, doing: &'static str, path: &Path) -> Result<T, WalError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn doing(self, doing: &'static str, path: &Path) -> Result<T, WalError> {
        self.map_err(|source| WalError::Io { doing, path: path.to_owned(), source })
    }
}

/// Why old entries could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The entries were deleted because a snapshot covers them: send that snapshot.
    #[error("the log begins after the entries asked for")]
    Compacted,
    /// The log does not reach that far.
    #[error("the log ends before the entries asked for")]
    Unavailable,
    /// The stored data is corrupt or unreadable.
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged {
        /// The segment's name.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// The operating system failed the read.
    #[error("cannot read {}: {source}", path.display())]
    Io {
        /// The file that could not be read.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl From<WalError> for ReadError {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Io { path, source, .. } => Self::Io { path, source },
            WalError::Damaged { file, offset, what } => Self::Damaged { file, offset, what },
            other => Self::Damaged { file: String::new(), offset: 0, what: other.to_string() },
        }
    }
}
