//! Runs `skep install --admit-nodes`, which makes the host's firewall follow the swarm's list of nodes.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::base::sys::child;
use crate::base::sys::error::describe;
use crate::base::sys::time::monotonic;

/// Returns a line for each change. The command writes its error to the shim's log.
pub fn run(program: &Path) -> Result<Vec<String>, String> {
    let mut command = Command::new(program);
    command.args(["install", "--admit-nodes"]).env_clear().env("PATH", PATH);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + PATIENCE));
    let output = output.map_err(|error| describe(&error))?;
    serde_json::from_slice(&output).map_err(|_| "`skep install --open-firewall` shows the error".to_owned())
}

/// ufw takes up to seconds for each rule, and an installation may hold the lock.
pub const PATIENCE: Duration = Duration::from_secs(600);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
