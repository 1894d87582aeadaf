//! The command lines with which a node executes its own program, which is skep or a program that embeds it.
//!
//! They are commands of `skep`, but are read here without its grammar, which an embedder does not link. Only these exact forms
//! count, so an embedder may have a `doctor` of its own. They never change: a shim executes the next version with them.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use super::procfs;
use skep_base::sys::time::monotonic;

/// What a process was started for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invocation<'a> {
    /// A helper of the shim, with the arguments that follow [`HELPER_ARGUMENT`].
    Helper(&'a [OsString]),
    /// The shim that a daemon starts, or that a shim becomes in an upgrade. Its standard input leads to the daemon.
    ConnectedShim { data_dir: &'a Path, stays: bool },
    /// The shim that a service manager starts.
    ExternalShim { data_dir: &'a Path },
    /// Stops the shim and its tasks.
    StopShim { data_dir: &'a Path },
    /// Exits with [`TRIAL_EXIT_CODE`], which shows that the program serves these command lines.
    Trial,
    /// Prints the results of the node's checks as JSON.
    Doctor { data_dir: &'a Path, socket: &'a Path },
}

impl<'a> Invocation<'a> {
    /// Reads the arguments that follow the name of the program. Returns `None` if they are the program's own business.
    pub fn parse(arguments: &'a [OsString]) -> Option<Self> {
        let words: Vec<&str> = arguments.iter().map(|word| word.to_str().unwrap_or_default()).collect();
        let path = |index: usize| {
            let is_path = !arguments[index].is_empty() && !words[index].starts_with('-');
            is_path.then(|| Path::new(&arguments[index]))
        };
        Some(match words[..] {
            [HELPER_ARGUMENT, ..] => Self::Helper(&arguments[1..]),
            ["shim", "--connected", "--data-dir", _] => Self::ConnectedShim { data_dir: path(3)?, stays: false },
            ["shim", "--connected", "--data-dir", _, "--stay"] => {
                Self::ConnectedShim { data_dir: path(3)?, stays: true }
            }
            ["shim", "--stay", "--data-dir", _] => Self::ExternalShim { data_dir: path(3)? },
            ["shim", "--stop", "--data-dir", _] => Self::StopShim { data_dir: path(3)? },
            ["shim", "--trial"] => Self::Trial,
            ["doctor", "--json", "--timeout", "3s", "--data-dir", _, "--socket", _] if path(7)?.is_absolute() => {
                Self::Doctor { data_dir: path(5)?, socket: path(7)? }
            }
            _ => return None,
        })
    }

    /// Returns the arguments that follow the name of the program.
    pub fn arguments(self) -> Vec<OsString> {
        let word = OsStr::new::<str>;
        let shim = |flag, data_dir: &'a Path| vec![word("shim"), word(flag), word("--data-dir"), data_dir.as_os_str()];
        let words = match self {
            Self::Helper(rest) => {
                [word(HELPER_ARGUMENT)].into_iter().chain(rest.iter().map(OsString::as_os_str)).collect()
            }
            Self::ConnectedShim { data_dir, stays: false } => shim("--connected", data_dir),
            Self::ConnectedShim { data_dir, stays: true } => {
                [shim("--connected", data_dir), vec![word("--stay")]].concat()
            }
            Self::ExternalShim { data_dir } => shim("--stay", data_dir),
            Self::StopShim { data_dir } => shim("--stop", data_dir),
            Self::Trial => vec![word("shim"), word("--trial")],
            Self::Doctor { data_dir, socket } => {
                let places = [word("--data-dir"), data_dir.as_os_str(), word("--socket"), socket.as_os_str()];
                [["doctor", "--json", "--timeout", "3s"].map(word), places].concat()
            }
        };
        words.into_iter().map(OsStr::to_owned).collect()
    }
}

/// Returns the arguments of this process, without the name of the program.
pub fn own_arguments() -> Vec<OsString> {
    std::env::args_os().skip(1).collect()
}

/// Fails if `program` is that of this process, and does not run as a shim. Call this before connecting to a shim, which would
/// otherwise execute the program, and lose its published ports.
pub fn try_as_shim(program: &Path) -> io::Result<()> {
    if procfs::is_own_program(program) != Some(true) {
        return Ok(());
    }
    // A trial that cannot start, takes too long or is killed says more about the machine than about the program.
    match run_trial(program) {
        Ok(status)
            if status.code() != Some(TRIAL_EXIT_CODE.into())
                && status.signal().is_none_or(|it| it == libc::SIGABRT) =>
        {
            Err(io::Error::other(format!(
                "{} does not run as a shim ({status}); it must call `skep::run_helper_if_asked()` first in `main`",
                program.display()
            )))
        }
        _ => Ok(()),
    }
}

fn run_trial(program: &Path) -> io::Result<ExitStatus> {
    let mut command = Command::new(program);
    command.args(Invocation::Trial.arguments()).env_clear();
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let deadline = monotonic() + TRIAL_TIMEOUT;
    while child.try_wait()?.is_none() && monotonic() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    child.kill()?;
    child.wait()
}

/// A code with which no usual `main` exits.
pub const TRIAL_EXIT_CODE: u8 = 83;
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The first argument of a helper process.
pub const HELPER_ARGUMENT: &str = "shim-helper";
/// The `--timeout` of [`Invocation::Doctor`].
pub const DOCTOR_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn words(line: &[u8]) -> Vec<OsString> {
        line.split(|byte| *byte == b' ').map(|word| OsString::from_vec(word.to_vec())).collect()
    }

    #[test]
    fn the_command_lines_of_released_versions_are_read_and_written() {
        for line in [
            &b"shim-helper launch /cgroup"[..],
            b"shim --connected --data-dir /caf\xe9",
            b"shim --connected --data-dir /data --stay",
            b"shim --stay --data-dir /data",
            b"shim --stop --data-dir data",
            b"doctor --json --timeout 3s --data-dir /data --socket /data/skep.sock",
        ] {
            let arguments = words(line);
            assert_eq!(Invocation::parse(&arguments).unwrap().arguments(), arguments);
        }
    }

    #[test]
    fn a_program_that_reads_its_own_arguments_first_is_refused_as_its_shim() {
        // The test harness is such a program: it does not know the flag `--trial`.
        let error = try_as_shim(&std::env::current_exe().unwrap()).unwrap_err();
        assert!(error.to_string().contains("run_helper_if_asked"), "{error}");
        try_as_shim(Path::new("/bin/false")).expect("another program may be an older skep, which knows no trial");
    }

    #[test]
    fn every_other_command_line_is_left_to_the_program() {
        assert_eq!(Invocation::parse(&[]), None);
        for line in [
            "shim",
            "shim --stop --data-dir --help",
            "shim --stop --data-dir ",
            "shim --stop --data-dir /data --json",
            "doctor --json",
            "doctor --json --timeout 3s --data-dir /data --socket ssh://other",
            "run shim-helper",
        ] {
            assert_eq!(Invocation::parse(&words(line.as_bytes())), None, "{line}");
        }
    }
}
