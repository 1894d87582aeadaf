//! The grammar of the commands for backup, recovery and diagnosis.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// A passphrase is never an argument: those show in `ps`.
#[derive(Clone, Debug, Args)]
pub struct PassphraseArgs {
    /// The file that holds the passphrase, or `-` for standard input
    #[arg(long, value_name = "FILE|-", conflicts_with = "passphrase_fd")]
    pub passphrase_file: Option<PathBuf>,
    /// The open file descriptor to read the passphrase from
    #[arg(long, value_name = "N")]
    pub passphrase_fd: Option<u32>,
}

/// An unlock key is never an argument: those show in `ps`.
#[derive(Clone, Debug, Default, Args)]
pub struct UnlockArgs {
    /// The file that holds the unlock key, or `-` for standard input; read only when the manager is locked
    #[arg(long, value_name = "FILE|-", conflicts_with = "unlock_key_fd")]
    pub unlock_key_file: Option<PathBuf>,
    /// The open file descriptor to read the unlock key from
    #[arg(long, value_name = "N")]
    pub unlock_key_fd: Option<u32>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Save everything to a file, while the swarm runs
    Save(SaveArgs),
    /// Check a backup to its last byte, and say what it holds
    Inspect {
        /// The backup, or `-` for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        #[command(flatten)]
        passphrase: PassphraseArgs,
    },
    /// Begin the swarm again from a backup, in an empty data directory
    Restore(RestoreArgs),
}

#[derive(Clone, Debug, Args)]
pub struct SaveArgs {
    /// The file to write, or `-` for standard output
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    #[command(flatten)]
    pub passphrase: PassphraseArgs,
    /// Replace the file if it is there
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// The backup, or `-` for standard input
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    #[command(flatten)]
    pub passphrase: PassphraseArgs,
    /// Where others reach the new manager [default: where it says when it starts]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// The new manager's name [default: the host name]
    #[arg(long, value_name = "NODE")]
    pub name: Option<String>,
    /// Check everything, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// Where others reach this manager from now on [default: where they did]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Begin from the newest whole snapshot and leave out the log, when `skep wal repair` cannot mend that
    #[arg(long)]
    pub from_snapshot: bool,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
    /// Say what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub unlock: UnlockArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DebugCommand {
    /// Put everything that helps to find a fault, and no secret, into a tar archive
    Bundle(BundleArgs),
}

#[derive(Clone, Debug, Args)]
pub struct BundleArgs {
    /// The archive to write, or `-` for standard output
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    /// Replace the file if it is there
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum WalCommand {
    /// Print segments and batches of a log that no manager has open
    Inspect {
        /// The data directory, or its `raft` directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        #[command(flatten)]
        unlock: UnlockArgs,
    },
    /// Cut a damaged log off where the damage begins, as the last resort
    Repair {
        /// The data directory of a manager that does not run
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        /// Say what would be cut off, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        unlock: UnlockArgs,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Check a snapshot from end to end and say what it holds
    Inspect {
        /// The file; its key is in the data directory around it, or in that of --data-dir
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        unlock: UnlockArgs,
    },
}
