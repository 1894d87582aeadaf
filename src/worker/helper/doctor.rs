//! Runs `skep doctor` for `skep doctor --all`. It is the command itself, so that it finds what an operator on the node would.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::base::sys::child;
use crate::base::sys::error::describe;
use crate::base::sys::time::monotonic;

/// Returns the command's JSON. The paths are absolute.
pub fn run(program: &Path, data_dir: &Path, socket: &Path) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(["doctor", "--json", "--timeout", "3s", "--data-dir"]).arg(data_dir).arg("--socket").arg(socket);
    command.env_clear().stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let output = command.spawn().and_then(|running| child::output(running, monotonic() + PATIENCE));
    let output = output.map_err(|error| format!("its checks have failed: {}", describe(&error)))?;
    String::from_utf8(output)
        .ok()
        .filter(|it| !it.is_empty())
        .ok_or_else(|| "its checks have given no result".to_owned())
}

/// Probes of paths that lead nowhere take about half of it.
pub const PATIENCE: Duration = Duration::from_secs(25);
