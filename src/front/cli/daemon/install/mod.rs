//! A node as a service of systemd: `skep install`, `skep uninstall` and `skep node add`.
//!
//! `install` compares the machine with what it should be, and changes the difference. That one path is a first installation,
//! an upgrade, a change of flags, and the takeover of a node that was installed by hand.
//!
//! | file | has |
//! |---|---|
//! | `plan` | the daemon's flags, from the stored and the given ones |
//! | `apply` | the steps of an installation, and their rollback |
//! | `options`, `units` | the contents of the options file and of the units |
//! | `changes` | writes that can be undone |
//! | `systemd`, `requirements` | questions to the machine |
//! | `uninstall` | `skep uninstall` |
//!
//! Invariants: a running shim is never restarted, so no task is. The binary keeps its path, because the shim executes that path
//! in an upgrade. The options of a member have `--existing`. A join token is in no argument of a program that is started here.

use clap::Args;

use super::args::RunArgs;
use crate::base::types::Code;
use crate::front::cli::common::exit::Failure;
use crate::front::cli::common::output::tell;

mod apply;
mod changes;
pub mod options;
mod plan;
mod requirements;
mod systemd;
mod uninstall;
mod units;

pub use apply::install;
pub use uninstall::uninstall;

#[derive(Clone, Debug, Args)]
// `--http` may be among the stored flags.
#[command(mut_arg("ui", |ui| ui.requires(clap::builder::Resettable::Reset)))]
pub struct InstallArgs {
    /// Open the control socket and the Docker socket to this group, which is created if needed; its members can run
    /// anything as root
    #[arg(long, value_name = "GROUP", conflicts_with = "socket_group")]
    group: Option<String>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Clone, Debug, Args)]
pub struct UninstallArgs {
    /// Also leave the swarm, and delete the data directory, the options and the volumes that skep has created here
    #[arg(long)]
    purge: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Go on if the swarm may lose its majority, or if the container engine does not answer
    #[arg(long)]
    force: bool,
}

/// Progress is for people. With `--json`, standard error has only warnings and the error.
pub fn progress(json: bool, step: &str) {
    if !json {
        tell(step);
    }
}

pub fn refusal(why: impl Into<String>, hint: impl Into<String>) -> Failure {
    Failure::refused(Code::FailedPrecondition, why).with_hint(hint)
}

const CONFIG_DIR: &str = "/etc/skep";
const OPTIONS_FILE: &str = "/etc/skep/options";
/// Exists only until the node has joined.
const TOKEN_FILE: &str = "/etc/skep/token";
/// This program, also after its file was replaced.
pub const OWN_BINARY: &str = "/proc/self/exe";
