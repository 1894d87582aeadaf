//! Errors of reading a backup, one for each remedy.

use std::io;

use crate::store::SnapshotError;

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not a backup.
    #[error("it is not a backup")]
    NotABackup,
    /// The backup requires a newer version of skep.
    #[error("it was written in format {version}, which needs a reader of format {min_reader} or newer; this is {ours}")]
    Newer {
        /// The format version of the backup.
        version: u16,
        /// The oldest reader that understands it.
        min_reader: u16,
        /// The newest format this program knows.
        ours: u16,
    },
    /// The backup is sealed, and no passphrase was given.
    #[error("it is encrypted with a passphrase, and none was given")]
    Sealed,
    /// The backup is sealed with another passphrase.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// A passphrase was given but the backup is not sealed, so it cannot be the intended file.
    #[error("it is not encrypted, but a passphrase was given")]
    NotSealed,
    /// The file is corrupt or truncated.
    #[error("it is damaged at byte {offset}: {what}")]
    Damaged {
        /// The byte offset of the damage.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// The checksums match, but the content is not a valid state.
    #[error("its content cannot be used: {0}")]
    Content(#[from] SnapshotError),
    /// The header does not match the content.
    #[error("its content does not match its header: {0} differs")]
    Mismatch(&'static str),
}

impl BackupError {
    /// The next step for the operator; empty if the message is enough.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Io(_) => "",
            Self::NotABackup => "give a file that `skep backup save` wrote",
            Self::Newer { .. } => "use the version of skep that wrote it, or a newer one",
            Self::Sealed => "give the file that holds the passphrase with --passphrase-file",
            Self::WrongPassphrase => "try another passphrase; the backup cannot be read without the right one",
            Self::NotSealed => "check that this is the right file, and leave the passphrase out",
            Self::Damaged { .. } | Self::Content(_) | Self::Mismatch(_) => "use another copy of it, or another backup",
        }
    }

    /// Whether the file is damaged, as opposed to refused or inaccessible.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Content(_) | Self::Mismatch(_))
    }

    /// Whether the input was refused, so that a retry needs a different file, passphrase or program.
    pub const fn is_refusal(&self) -> bool {
        !self.is_damage() && !matches!(self, Self::Io(_))
    }
}
