//! Runs the operator's hook when this node takes the floating address, and retries it until it succeeds.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};

use crate::executor::spec::DEFAULT_PATH;
use crate::https::child;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::error::describe;
use skep_base::sys::time::Instant;

/// Runs the operator's hook program while this node holds the floating address. Dropping the value kills the program.
/// A program that went on running could take the address away from the next holder.
pub struct Hook {
    path: PathBuf,
    variables: [(&'static str, String); 4],
    run: Option<Run>,
    /// When the first run or the next retry is due. `None` while the program runs, and after it has succeeded.
    start_at: Option<Instant>,
    /// When the run that [`Self::repeat`] has asked for is due.
    repeat_at: Option<Instant>,
    /// The pause before the next retry.
    pause: Duration,
    error: Option<String>,
}

/// One run of the program.
struct Run {
    child: Child,
    output: File,
    deadline: Instant,
}

impl Hook {
    pub fn new(path: &str, address: IpAddr, node_name: &str) -> Self {
        let variables = [
            ("SKEP_FLOATING_IP", address.to_string()),
            ("SKEP_NODE_NAME", node_name.to_owned()),
            ("PATH", DEFAULT_PATH.to_owned()),
            ("HOME", "/root".to_owned()),
        ];
        // The default instant is in the past, so the first run is due at once.
        let start_at = Some(Instant::default());
        Self { path: path.into(), variables, run: None, start_at, repeat_at: None, pause: FIRST_PAUSE, error: None }
    }

    /// Schedules another run of the hook. Call it when a second node has briefly held the address, and so has run the
    /// hook too. The new run is delayed, so that the second node has given the address up by then.
    pub fn repeat(&mut self, now: Instant) {
        self.repeat_at = Some(now + REPEAT_PAUSE);
    }

    /// Notices the end of a run, and starts one that is due. Returns the error of the last run that has ended.
    pub fn step(&mut self, now: Instant) -> Option<String> {
        if let Some(outcome) = self.run.as_mut().and_then(|run| run.outcome(now)) {
            self.run = None;
            self.record_outcome(now, outcome);
        }
        if self.run.is_none() && self.take_due(now) {
            match self.start(now) {
                Ok(run) => {
                    self.run = Some(run);
                    self.start_at = None;
                }
                Err(error) => self.record_outcome(now, Err(format!("is not run: {}", describe(&error)))),
            }
        }
        self.error.clone()
    }

    /// Clears `start_at` and `repeat_at` if they are due, and returns whether either was due.
    fn take_due(&mut self, now: Instant) -> bool {
        let start = self.start_at.take_if(|time| now >= *time);
        let repeat = self.repeat_at.take_if(|time| now >= *time);
        start.is_some() || repeat.is_some()
    }

    /// Records how a run has ended, and schedules a retry if it has failed.
    fn record_outcome(&mut self, now: Instant, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => {
                self.error = None;
                self.start_at = None;
                self.pause = FIRST_PAUSE;
            }
            Err(why) => {
                self.error = Some(format!("{} {why}", self.path.display()));
                self.start_at = Some(now + self.pause);
                self.pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(self.pause);
            }
        }
    }

    fn start(&self, now: Instant) -> io::Result<Run> {
        check_owners(&self.path, MAX_LINKS)?;
        let mut command = Command::new(&self.path);
        let output = child::output_file()?;
        command.env_clear().envs(self.variables.clone()).current_dir("/").process_group(0);
        // Standard output is discarded. It may hold the answer of a cloud's API, which must not get into the swarm's
        // records.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output.try_clone()?);
        Ok(Run { child: command.spawn()?, output, deadline: now + TIMEOUT })
    }
}

impl Run {
    /// Returns the result of the run once it has ended or timed out.
    fn outcome(&mut self, now: Instant) -> Option<Result<(), String>> {
        match self.child.try_wait() {
            Ok(Some(status)) if status.success() => Some(Ok(())),
            Ok(Some(status)) => {
                let mut message = format!("has failed ({status})");
                let output = child::read_output(&self.output);
                if let Some(last_line) = output.trim().lines().last() {
                    message += &format!(": {:.300}", last_line.replace(char::is_control, " "));
                }
                Some(Err(message))
            }
            // The program still runs, or its state cannot be read.
            Ok(None) | Err(_) => {
                if now < self.deadline {
                    return None;
                }
                Some(Err(format!("has not ended within {} s", TIMEOUT.as_secs())))
            }
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // Both calls fail harmlessly if the program has ended.
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Refuses a program that anybody but root could replace, directly or through a symbolic link.
fn check_owners(path: &Path, links_left: u32) -> io::Result<()> {
    if !path.is_absolute() || links_left == 0 {
        return Err(io::Error::other("its path is relative, or has too many symbolic links"));
    }
    // Check the file itself, and each directory above it.
    for part in path.ancestors() {
        let metadata = fs::symlink_metadata(part)?;
        let is_writable_by_others = metadata.mode() & 0o022 != 0;
        if metadata.is_symlink()
            && let Some(dir) = part.parent()
        {
            // A link's own owner and mode do not matter, so its target is checked instead.
            let link_target = dir.join(fs::read_link(part)?);
            check_owners(&link_target, links_left - 1)?;
        } else if metadata.uid() != 0 || is_writable_by_others {
            return Err(io::Error::other(format!(
                "{} must belong to root, and be writable only by root",
                part.display()
            )));
        }
    }
    Ok(())
}

const TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The delay of the run that [`Hook::repeat`] schedules. It is longer than the interval of VRRP adverts.
const REPEAT_PAUSE: Duration = Duration::from_secs(2);
const MAX_LINKS: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn hook(path: &str) -> Hook {
        Hook::new(path, [10, 0, 0, 9].into(), "m1")
    }

    /// The times until `end` at which the program starts, if each run ends at once.
    fn starts(hook: &mut Hook, begin: u64, end: u64) -> Vec<u64> {
        let has_started = |second: &u64| {
            hook.step(at(*second));
            let has_run = hook.run.as_mut().is_some_and(|run| run.child.wait().is_ok());
            hook.step(at(*second));
            has_run
        };
        (begin..end).filter(has_started).collect()
    }

    #[test]
    fn a_hook_that_fails_is_repeated_with_growing_pauses() {
        let mut hook = hook("/bin/false");
        assert_eq!(starts(&mut hook, 0, 200), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert_eq!(hook.step(at(200)).unwrap(), "/bin/false has failed (exit status: 1)");
    }

    #[test]
    fn a_hook_that_has_succeeded_runs_again_only_after_a_rival() {
        let mut hook = hook("/bin/true");
        assert_eq!((starts(&mut hook, 0, 100), hook.step(at(100))), (vec![0], None));
        hook.repeat(at(100));
        assert_eq!(starts(&mut hook, 100, 200), [102]);
    }

    #[test]
    fn a_hook_that_hangs_is_killed() {
        let mut hook = hook("/bin/yes");
        assert_eq!(hook.step(at(0)), None);
        let pid = hook.run.as_ref().unwrap().child.id();
        assert_eq!(hook.step(at(30)).unwrap(), "/bin/yes has not ended within 30 s");
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }

    #[test]
    fn a_program_that_others_could_replace_is_not_run() {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let link = dir.path().join("hook");
        std::os::unix::fs::symlink("/bin/true", &link).unwrap();
        assert!(hook(link.to_str().unwrap()).step(at(0)).unwrap().ends_with("be writable only by root"));
        assert!(hook("true").step(at(0)).unwrap().contains("relative"));
    }
}
