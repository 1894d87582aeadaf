//! The grammar of the commands for backup, recovery and diagnosis.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::swarm::backup::args::{ResumeArgs, SaveArgs};
use crate::workload::backup;
use crate::workload::backup::source::SourceArgs;
use crate::workload::volume::restore::pick::Moment;
use skep_deploy::command::passphrase::PassphraseArgs;
use skep_deploy::command::unlock_key::UnlockArgs;

#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    #[command(flatten)]
    Repository(backup::Command),
    /// Save the running swarm's state to a file
    Save(SaveArgs),
    /// Verify a backup and show what it holds
    Inspect {
        /// The backup, or `-` for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        #[command(flatten)]
        passphrase: PassphraseArgs,
    },
    /// Restore the swarm from a backup file or a repository into an empty data directory
    Restore(RestoreArgs),
    /// Restore all volumes of a swarm that came from a repository, and start its services
    Resume(ResumeArgs),
}

#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// The backup, or `-` for standard input
    #[arg(value_name = "FILE|-", required_unless_present = "from")]
    #[arg(conflicts_with_all = ["from", "at", "key_file", "env_file", "option"])]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub passphrase: PassphraseArgs,
    /// The repository that `skep backup enable` was given; the swarm then waits for `skep backup resume`
    #[arg(long, value_name = "REPOSITORY", requires = "key_file")]
    pub from: Option<String>,
    #[command(flatten)]
    pub source: SourceArgs,
    /// With --from, the last backup before this time, or the backup with this id [default: the newest]
    #[arg(long, value_name = "TIME|ID")]
    pub at: Option<Moment>,
    /// The address at which other nodes reach the new manager [default: the one it advertises when it starts]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// The new manager's name [default: the host name]
    #[arg(long, value_name = "NODE")]
    pub name: Option<String>,
    /// Check everything, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}

#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// The new address at which other nodes reach this manager [default: unchanged]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Recover from the newest intact snapshot and ignore the log, if `skep wal repair` cannot repair the log
    #[arg(long)]
    pub from_snapshot: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub unlock: UnlockArgs,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DebugCommand {
    /// Write diagnostics to a tar archive; it holds no secrets
    Bundle(BundleArgs),
}

#[derive(Clone, Debug, Args)]
pub struct BundleArgs {
    /// The archive to write, or `-` for standard output
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    /// Replace the file if it exists
    #[arg(short, long)]
    pub force: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum WalCommand {
    /// Show the segments and batches of a stopped manager's log
    Inspect {
        /// The data directory, or its `raft` directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        #[command(flatten)]
        unlock: UnlockArgs,
    },
    /// Truncate a damaged log where the damage begins; a last resort
    Repair {
        /// The data directory of a stopped manager
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Show what would be cut off, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        unlock: UnlockArgs,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Verify a snapshot and show what it holds
    Inspect {
        /// The snapshot file; its key is read from the data directory that contains it, or from --data-dir
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        unlock: UnlockArgs,
    },
}
