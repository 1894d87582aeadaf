//! The flags of `skep shim`.

use clap::Args;

#[derive(Clone, Debug, Args)]
pub struct ShimArgs {
    /// Stop the shim and all tasks of the data directory, and wait until they have ended
    #[arg(long, conflicts_with_all = ["stay", "connected"])]
    pub stop: bool,
    /// Keep running without tasks and without a daemon, as under a service manager
    #[arg(long)]
    pub stay: bool,
    /// Standard input is a connection to the daemon
    #[arg(long, hide = true)]
    pub connected: bool,
}
