//! Starts, reloads and stops keepalived.
//!
//! All of keepalived's files are in one directory, which it gets as a descriptor. So no path needs quoting, and any
//! other keepalived on the node is not disturbed.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{CWD, Mode};
use rustix::process::{Pid, Signal};

use super::instance::{self, Instance};
use crate::https::child::{self, Child, Launch};
use crate::linux::spawn;
use skep_base::sys::child::find_program;
use skep_base::sys::error::{Context as _, describe};
use skep_base::sys::time::Instant;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault};
use skep_transport::links;

/// One run of keepalived. Dropping it kills keepalived's processes, and takes the address off the link.
pub struct Keepalived {
    pub instance: Instance,
    child: Child,
    dir: PathBuf,
    /// Whether `instance` is known to be the configuration that keepalived runs with. It is false after an adoption,
    /// because `instance` is then the configuration from keepalived's start, which the last shim may have changed.
    is_current: bool,
    /// keepalived's standard output and standard error. `None` after an adoption.
    output: Option<File>,
    /// The FIFO to which keepalived writes its events.
    events: Option<File>,
    /// When keepalived is killed if it still runs. It is set once keepalived has been told to stop.
    kill_at: Option<Instant>,
}

/// Returns the path of keepalived, or why this node cannot run it.
pub fn program() -> Result<PathBuf, EntryFault> {
    let fault = |cause, detail: &str| EntryFault { cause, detail: detail.to_owned() };
    if !rustix::process::geteuid().is_root() {
        return Err(fault(EntryCause::NotPermitted, "keepalived needs a shim that runs as root"));
    }
    find_program("keepalived").map_err(|_| fault(EntryCause::ProgramMissing, "keepalived is not installed"))
}

/// Takes the floating address off its link, in case a killed keepalived has left it there.
pub fn release(address: IpAddr) {
    let is_ours = |ip: IpAddr| ip == address || Some(ip) == instance::placeholder(address);
    for (link, leftover) in links::floating_addresses().into_iter().flatten() {
        if !is_ours(leftover.addr()) {
            continue;
        }
        if let Err(error) = links::remove_address(link, leftover) {
            warn!("cannot remove the floating address {leftover}: {}", describe(&error));
        }
    }
}

impl Keepalived {
    /// Writes keepalived's files into `dir`, and starts keepalived with the settings of `instance`.
    pub fn start(program: &Path, dir: &Path, instance: Instance) -> io::Result<Self> {
        prepare_files(dir, &instance).context(CANNOT_WRITE)?;
        let directory = File::open(dir).context(CANNOT_WRITE)?;
        let output = child::output_file().context(CANNOT_WRITE)?;
        // The note tells a later shim with which settings keepalived was started.
        let note = serde_json::to_string(&instance).context(CANNOT_WRITE)?;

        let [main_pid_file, vrrp_pid_file] = PID_FILES;
        let mut argv = vec![program.display().to_string()];
        argv.extend(["--dont-fork", "--dont-respawn", "--vrrp", "--log-console", "--no-syslog"].map(str::to_owned));
        argv.push(format!("--use-file={}", passed(CONFIG_FILE)));
        argv.push(format!("--pid={}", passed(main_pid_file)));
        argv.push(format!("--vrrp_pid={}", passed(vrrp_pid_file)));

        let launch = Launch {
            argv,
            variables: &[],
            passed: &[directory.as_fd()],
            output: &output,
            is_privileged: true,
            namespace: None,
            note,
        };
        let child = Child::spawn(&dir.join(PROCESS_FILE), launch)?;
        Ok(Self::new(dir, child, instance, Some(output)))
    }

    /// Adopts the keepalived that an earlier shim has started, if it still runs.
    pub fn adopt(dir: &Path) -> Option<Self> {
        let (child, note) = Child::adopt(&dir.join(PROCESS_FILE))?;
        let instance = serde_json::from_slice(note.as_bytes()).ok()?;
        Some(Self::new(dir, child, instance, None))
    }

    /// Wraps a running keepalived, and opens its FIFO of events. `output` is `None` if the process was adopted.
    fn new(dir: &Path, child: Child, instance: Instance, output: Option<File>) -> Self {
        let events = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(dir.join(EVENTS_FILE)).ok();
        let is_adopted = output.is_none();
        Self { instance, child, dir: dir.to_owned(), is_current: !is_adopted, output, events, kill_at: None }
    }

    /// Applies a new configuration. New peers need only a reload, which keeps the address. For any other change,
    /// keepalived is stopped, and the caller starts a new one.
    pub fn follow(&mut self, now: Instant, instance: Instance) -> io::Result<()> {
        let needs_reload = !self.is_current || instance != self.instance;
        if !self.instance.can_reload_as(&instance) {
            self.stop(now);
        } else if needs_reload && !self.is_stopping() {
            configure(&self.dir, &instance).context(CANNOT_WRITE)?;
            self.child.signal(libc::SIGHUP);
            self.instance = instance;
            self.is_current = true;
        }
        Ok(())
    }

    /// Tells keepalived to stop. A keepalived that holds the address informs its peers, so that a peer takes over at
    /// once.
    pub fn stop(&mut self, now: Instant) {
        if !self.is_stopping() {
            self.kill_at = Some(now + STOP_TIMEOUT);
            self.child.signal(libc::SIGTERM);
        }
    }

    pub const fn is_stopping(&self) -> bool {
        self.kill_at.is_some()
    }

    /// Reaps keepalived if it has ended. Returns `true` if it has ended, or has used up its time to stop.
    pub fn poll_end(&self, now: Instant) -> bool {
        self.child.reap_if_ended() || self.kill_at.is_some_and(|time| now >= time)
    }

    /// Returns why keepalived has ended, or `None` if it was told to stop.
    pub fn failure(&self) -> Option<String> {
        if self.is_stopping() {
            return None;
        }
        let output = self.output.as_ref().map(child::read_output).unwrap_or_default();
        Some(explain(&output))
    }

    /// Reads keepalived's new events. Returns `true` if another node has also claimed the address and must yield to
    /// this node. That happens when a network partition ends (keepalived.conf(5), `MASTER_RX_LOWER_PRI`).
    pub fn take_rival_event(&mut self) -> bool {
        let mut lines = String::new();
        if let Some(events) = &mut self.events {
            // The FIFO does not block, so the read ends with an error when there is nothing more.
            let _ = events.read_to_string(&mut lines);
        }
        lines.contains("MASTER_RX_LOWER_PRI")
    }
}

impl Drop for Keepalived {
    fn drop(&mut self) {
        // Kill the whole process group, because keepalived runs VRRP in a child process. The group is usually gone
        // already.
        if let Some(group) = Pid::from_raw(self.child.pid()) {
            let _ = rustix::process::kill_process_group(group, Signal::KILL);
        }
        release(self.instance.address);
    }
}

/// Creates the directory, the FIFO and the configuration file that keepalived needs to start.
fn prepare_files(dir: &Path, instance: &Instance) -> io::Result<()> {
    fs::create_dir_all(dir)?;

    // Delete old pid files. If another process has such a pid by now, keepalived refuses to start.
    for name in PID_FILES {
        let _ = fs::remove_file(dir.join(name));
    }

    let events_path = dir.join(EVENTS_FILE);
    let _ = fs::remove_file(&events_path);
    rustix::fs::mkfifoat(CWD, events_path, Mode::RUSR | Mode::WUSR)?;
    configure(dir, instance)
}

/// Replaces keepalived's configuration file in one step.
fn configure(dir: &Path, instance: &Instance) -> io::Result<()> {
    let temporary = dir.join("new.conf");
    fs::write(&temporary, instance.render(&passed(EVENTS_FILE)))?;
    fs::rename(temporary, dir.join(CONFIG_FILE))
}

/// Returns the path by which keepalived opens a file in its directory.
fn passed(name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", spawn::FIRST_PASSED)
}

const CANNOT_WRITE: &str = "cannot write the files of keepalived";

/// Summarises why keepalived has ended, from its last messages. Times and pids are left out, so that the node's report
/// stays the same while keepalived keeps failing.
fn explain(output: &str) -> String {
    let mut messages = Vec::new();
    for line in output.lines() {
        // A line has the form `TIME: MESSAGE`.
        let message = line.split_once(": ").map_or(line, |(_time, message)| message);
        let is_routine = ROUTINE.iter().any(|prefix| message.trim().starts_with(prefix));
        if !is_routine {
            messages.push(message);
        }
    }
    if messages.is_empty() {
        return "keepalived has ended".to_owned();
    }
    let last_two = &messages[messages.len().saturating_sub(2)..];
    format!("keepalived has ended after saying: {:.300}", last_two.join("; "))
}

const CONFIG_FILE: &str = "keepalived.conf";
const EVENTS_FILE: &str = "events";
const PID_FILES: [&str; 2] = ["main.pid", "vrrp.pid"];
const PROCESS_FILE: &str = "process";
/// How long keepalived gets to stop. It lingers for a second after it has given up the address.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The prefixes of keepalived's routine messages, which are left out of error reports. The warning about an equal
/// priority appears when a node without peers receives its own adverts.
const ROUTINE: [&str; 11] = [
    "Start",
    "Stop",
    "Reload",
    "Running on",
    "Command line",
    "'",
    "Configuration file /",
    "Script user",
    "pid ",
    "(skep) Entering",
    "(skep) WARNING - equal priority",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_explained_without_times_and_pids() {
        let output = "Tue Dec 29 12:53:47 2026: Starting VRRP child process, pid=34
Tue Dec 29 12:53:47 2026: Non-existent interface specified in configuration
Tue Dec 29 12:53:47 2026: pid 34 exited with permanent error CONFIG. Terminating
Tue Dec 29 12:53:47 2026: Stopped Keepalived v2.2.7 (01/16,2022)";
        assert_eq!(
            explain(output),
            "keepalived has ended after saying: Non-existent interface specified in configuration"
        );
        assert_eq!(explain(""), "keepalived has ended");
    }
}
