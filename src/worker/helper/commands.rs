//! Runs two of skep's own commands with the shim's privileges: `skep doctor` and `skep install --admit-nodes`.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::linux::invocation::Invocation;
use skep_base::sys::child;
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::time::monotonic;

/// Runs `skep doctor` for `skep doctor --all`. It is the command itself, so that it finds what an operator on the node
/// would. Returns the command's JSON. The paths are absolute.
pub fn doctor(program: &Path, data_dir: &Path, socket: &Path) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(Invocation::Doctor { data_dir, socket }.arguments());
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + DOCTOR_PATIENCE));
    let output = output.context("its checks have failed")?;
    String::from_utf8(output).ok().filter(|it| !it.is_empty()).context("its checks have given no result")
}

/// Probes of paths that lead nowhere take about half of it.
pub const DOCTOR_PATIENCE: Duration = Duration::from_secs(25);

/// Makes the host's firewall follow the swarm's list of nodes. Only an installed node gets that list, so `program` is skep.
///
/// Returns a line for each change. The command writes its error to the shim's log.
pub fn admit_nodes(program: &Path) -> io::Result<Vec<String>> {
    let mut command = Command::new(program);
    command.args(["install", "--admit-nodes"]).env_clear().env("PATH", PATH);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + ADMIT_PATIENCE));
    let output = output.map_err(|error| io::Error::other(describe(&error)))?;
    serde_json::from_slice(&output).ok().context("`skep install --open-firewall` shows the error")
}

/// ufw takes up to seconds for each rule, and an installation may hold the lock.
pub const ADMIT_PATIENCE: Duration = Duration::from_secs(600);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
