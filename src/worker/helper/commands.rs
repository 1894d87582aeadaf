//! Runs two of skep's own commands with the shim's privileges: `skep doctor` and `skep install --admit-nodes`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::linux::invocation::Invocation;
use skep_base::sys::child;
use skep_base::sys::error::describe;
use skep_base::sys::time::monotonic;

/// Runs `skep doctor` for `skep doctor --all`. It is the command itself, so that it finds what an operator on the node
/// would. Returns the command's JSON. The paths are absolute.
pub fn doctor(program: &Path, data_dir: &Path, socket: &Path) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(Invocation::Doctor { data_dir, socket }.arguments());
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + DOCTOR_PATIENCE));
    let output = output.map_err(|error| format!("its checks have failed: {}", describe(&error)))?;
    String::from_utf8(output)
        .ok()
        .filter(|it| !it.is_empty())
        .ok_or_else(|| "its checks have given no result".to_owned())
}

/// Probes of paths that lead nowhere take about half of it.
pub const DOCTOR_PATIENCE: Duration = Duration::from_secs(25);

/// Makes the host's firewall follow the swarm's list of nodes. Only an installed node gets that list, so `program` is skep.
///
/// Returns a line for each change. The command writes its error to the shim's log.
pub fn admit_nodes(program: &Path) -> Result<Vec<String>, String> {
    let mut command = Command::new(program);
    command.args(["install", "--admit-nodes"]).env_clear().env("PATH", PATH);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + ADMIT_PATIENCE));
    let output = output.map_err(|error| describe(&error))?;
    serde_json::from_slice(&output).map_err(|_| "`skep install --open-firewall` shows the error".to_owned())
}

/// ufw takes up to seconds for each rule, and an installation may hold the lock.
pub const ADMIT_PATIENCE: Duration = Duration::from_secs(600);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
