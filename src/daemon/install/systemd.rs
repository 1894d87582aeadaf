//! Calls of `systemctl` and `journalctl`.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};

use super::units::{DAEMON, UNIT_DIR, Unit};
use skep_base::types::Code;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::SYSTEM_DATA_DIR;
use skep_deploy::command::exit::{Failure, refusal};
use skep_worker::shim::layout::Layout;

/// Checks that this process can manage the units. Until the result is dropped, no other `install` or `uninstall` runs.
pub fn lock(common: &Common) -> Result<Lock, Failure> {
    if common.data_dir.as_ref().is_some_and(|dir| dir != Path::new(SYSTEM_DATA_DIR)) {
        return Err(Failure::usage(format!("the service keeps its data in {SYSTEM_DATA_DIR}"))
            .with_hint("leave out --data-dir and SKEP_DATA_DIR; to use another disk, mount it there"));
    }
    // The test of sd_booted(3).
    if !Path::new("/run/systemd/system").is_dir() {
        return Err(refusal("this machine does not run systemd", "have its service manager start `skep run`"));
    }
    Ok(Lock { _units: lock_units()?, _firewall: lock_firewall()? })
}

/// The locks of an `install` or an `uninstall`.
pub struct Lock {
    _units: File,
    _firewall: Option<File>,
}

/// Waits until no other process changes skep's rules in the firewall. The shim does that at any time, so it must not make a
/// command fail. The lock is on the shim's directory, because `skep cluster upgrade` holds one on the data directory while
/// it runs `skep install`. Without that directory there is no shim, and nothing is locked.
pub fn lock_firewall() -> Result<Option<File>, Failure> {
    let path = Layout::of(Path::new(SYSTEM_DATA_DIR)).root;
    let failed = |error: io::Error| Failure::internal(format!("cannot lock {}: {error}", path.display()));
    let dir = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    rustix::io::retry_on_intr(|| flock(&dir, FlockOperation::LockExclusive)).map_err(|errno| failed(errno.into()))?;
    Ok(Some(dir))
}

fn lock_units() -> Result<File, Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::refused(Code::PermissionDenied, "it needs root").with_hint("run the command with sudo"));
    }
    let dir = File::open(UNIT_DIR).map_err(|error| Failure::internal(format!("cannot open {UNIT_DIR}: {error}")))?;
    flock(&dir, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
        Failure::refused(Code::Unavailable, "another `skep install` or `skep uninstall` is running")
            .with_hint("wait until it has ended")
    })?;
    // A lost ssh connection must not leave the daemon stopped. Registering fails only for signals that cannot be caught.
    let _ = signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::default());
    Ok(dir)
}

/// Runs a program to its end, out of reach of the terminal's signals, and returns its output.
pub fn run(program: impl AsRef<OsStr>, arguments: &[&str]) -> Result<String, Failure> {
    output(Command::new(program).args(arguments))
}

/// As [`run`]. The output is not translated, because some of it is parsed.
pub fn output(command: &mut Command) -> Result<String, Failure> {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let line = words.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ");
    // Python, and so ufw, puts `LANGUAGE` first.
    let output = command.env("LC_ALL", "C").env_remove("LANGUAGE").stdin(Stdio::null()).process_group(0).output();
    let output = output.map_err(|error| Failure::internal(format!("cannot run `{line}`: {error}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(Failure::internal(format!("`{line}` failed: {}", text(&output.stderr).replace('\n', " ")))),
    }
}

pub fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    run("systemctl", arguments).map(drop)
}

/// What systemd knows of a unit.
#[derive(Clone, Debug)]
pub struct UnitState {
    /// Its main process, while it has one.
    pub pid: Option<u32>,
    pub is_active: bool,
    pub is_enabled: bool,
    pub needs_reload: bool,
    /// Its command line, with the drop-ins applied and the variables not expanded.
    pub command: String,
}

impl UnitState {
    pub fn of(unit: Unit) -> Result<Self, Failure> {
        let properties = "--property=MainPID,ActiveState,UnitFileState,NeedDaemonReload,ExecStart";
        let shown = run("systemctl", &["show", properties, unit.name])?;
        let get = |key: &str| shown.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        let command = get("ExecStart=").split(" ; ").find_map(|field| field.strip_prefix("argv[]="));
        Ok(Self {
            pid: get("MainPID=").parse().ok().filter(|pid| *pid > 0),
            is_active: get("ActiveState=") == "active",
            is_enabled: get("UnitFileState=") == "enabled",
            needs_reload: get("NeedDaemonReload=") == "yes",
            command: command.unwrap_or_default().to_owned(),
        })
    }
}

/// A position in the journal.
pub struct Cursor(Option<String>);

impl Cursor {
    pub fn now() -> Self {
        let shown = run("journalctl", &["--quiet", "--lines=1", "--output=cat", "--show-cursor"]).unwrap_or_default();
        Self(shown.rsplit_once("-- cursor: ").map(|(_, cursor)| cursor.to_owned()))
    }

    /// Why the daemon has ended since then.
    pub fn daemon_error(&self) -> Failure {
        let since = self.0.as_ref().map_or("--lines=20".to_owned(), |cursor| format!("--cursor={cursor}"));
        read_error(|| {
            // Without it the last lines may be missing, which the hint allows for.
            let _ = run("journalctl", &["--sync"]);
            run("journalctl", &["--quiet", "--output=cat", "--unit", DAEMON.name, &since]).unwrap_or_default()
        })
    }
}

/// Reads the journal again if it seems empty, because `journalctl` may silently skip a file that journald is writing.
/// The tests of systemd do the same (systemd/systemd#41969).
fn read_error(read_journal: impl FnMut() -> String) -> Failure {
    let journal = std::iter::repeat_with(read_journal).take(READ_ATTEMPTS).find(|journal| !journal.is_empty());
    error_in(journal.as_deref().unwrap_or("the journal does not say why"))
}

/// The daemon's own error with its hint, or else the last lines, in which systemd says what happened.
fn error_in(journal: &str) -> Failure {
    let lines: Vec<&str> = journal.lines().collect();
    let is_error = |line: &&str| line.starts_with("skep: ") && !line.starts_with("skep: warning: ");
    let (why, hint) = match lines.iter().rposition(is_error) {
        Some(at) => {
            (lines[at]["skep: ".len()..].to_owned(), lines.get(at + 1).and_then(|it| it.strip_prefix("hint: ")))
        }
        None => (lines[lines.len().saturating_sub(LAST_LINES)..].join(" "), None),
    };
    Failure::internal(format!("the daemon did not start: {why}")).with_hint(hint.unwrap_or("see `journalctl -u skep`"))
}

const LAST_LINES: usize = 5;
const READ_ATTEMPTS: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_daemons_error_is_found_among_the_lines_of_systemd() {
        let found = error_in("Starting\nskep: the port is in use\nhint: choose another\nFailed\nskep: warning: odd");
        assert_eq!(found.text(), "skep: the daemon did not start: the port is in use\nhint: choose another\n");
        assert!(error_in("skep.service: Failed at step GROUP").message.ends_with("Failed at step GROUP"));
    }

    #[test]
    fn a_journal_that_seems_empty_is_read_again() {
        let mut answers = ["", "", "skep: the port is in use"].into_iter();
        let found = read_error(|| answers.next().unwrap().to_owned());
        assert_eq!(found.message, "the daemon did not start: the port is in use");
        assert_eq!(read_error(String::new).message, "the daemon did not start: the journal does not say why");
    }
}
