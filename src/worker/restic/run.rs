//! Runs restic once, with limits on memory and time. The calling thread reads restic's output, and stops restic if the
//! job is cancelled, times out or stalls.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::MemfdFlags;
use serde_json::Value;

use super::program::Restic;
use super::{faults, render};
use crate::linux::cgroup::Cgroup;
use crate::linux::programs::dependent;
use crate::linux::spawn;
use skep_base::sys::error::describe;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::duration::short_duration;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{Cause, Fault};

/// Describes one run of restic.
#[derive(Default)]
pub struct Call<'a> {
    pub arguments: Vec<OsString>,
    pub kind: Kind,
    /// Whether the command takes a lock in the repository.
    pub locks: bool,
    /// Whether restic is stopped as soon as it repeats a request. restic 0.14 spends a minute on retries for a file
    /// that no longer exists.
    pub forbids_retries: bool,
    /// restic's working directory. `None` means `/`.
    pub dir: Option<&'a Path>,
    pub input: Option<&'a PipeReader>,
    /// The pipe for restic's standard output. With `None`, the output is collected in [`Ended::output`].
    pub output: Option<&'a PipeWriter>,
    pub pipe_thread: Option<&'a PipeThread>,
    pub deadline: Option<Instant>,
}

/// The kind of a run, which decides restic's priority and limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// The run reads or writes only a few small files. It gets a short stall timeout, so that an unreachable repository
    /// is noticed quickly.
    #[default]
    Opening,
    /// The run creates a repository. It is treated like `Opening`, but cannot be cancelled, because a half-created
    /// repository can be neither used nor created again.
    Creating,
    /// The run has low priority for the processor and the disk.
    Background,
    /// The run is `restic check`. It has low priority, like `Background`. It gets a private cache directory, because
    /// restic creates a temporary cache for a check (restic's `cmd/restic/cmd_check.go`), and leaves it behind if
    /// killed.
    Checking,
    /// Tasks are paused until the run ends. So restic has normal priority, and gets no grace period when it must stop.
    Urgent,
    /// The run is a restore, which a person waits for. It has no time limit. It also has no memory limit, because the
    /// dirty pages of the restored files would count against that limit.
    Restoring,
}

/// The state of the thread that writes restic's input or reads its output.
#[derive(Debug, Default)]
pub struct PipeThread {
    /// Whether the thread is blocked on something other than restic, such as the dump command. While this is set,
    /// restic is not treated as stalled.
    pub is_awaited: AtomicBool,
    /// Whether the thread has failed. Setting this flag stops restic.
    pub has_failed: AtomicBool,
    /// Whether the thread has received any of restic's output.
    pub has_data: AtomicBool,
}

/// Counts what a running restic has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The bytes that are done and their total, if restic has reported them.
    pub status: Option<(u64, u64)>,
    /// The sum of the file counters that restic reports. The value has no meaning: it is used only to detect progress.
    files: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    processor_ms: u64,
}

/// The result of a run of restic. restic has either exited by itself, or was stopped because its retries were hopeless.
#[derive(Debug, Default)]
pub struct Ended {
    pub code: Option<i32>,
    /// restic's standard output, without the lines that report progress.
    pub output: Vec<u8>,
    /// restic's standard error. It may contain credentials, which `faults::scrub` removes.
    pub errors: String,
    /// Whether the middle of `errors` was dropped because it was too long.
    pub is_cut: bool,
}

/// Runs restic on a part's repository, and calls `progress` a few times a second. An exit code other than 0 is not an
/// error here.
pub fn run(
    restic: &Restic,
    part: &Part,
    password: &Sensitive,
    call: &Call<'_>,
    progress: &mut dyn FnMut(&Activity),
) -> Result<Ended, Fault> {
    if (restic.is_cancelled)() {
        return Err(cancelled());
    }
    let location = &restic.access.location;
    let mut command = Command::new(&restic.program);
    command.env_clear().envs(render::environment(location, part, password, restic.machine_variables())?);
    let needs_private_cache = call.kind == Kind::Checking;
    match restic.scratch.cache(needs_private_cache) {
        Some(dir) => command.arg("--cache-dir").arg(dir),
        None => command.arg("--no-cache"),
    };
    command.args(location.options.iter().map(|option| format!("--option={option}"))).args(&call.arguments);

    let is_limited = restic.uses_cgroups && call.kind != Kind::Restoring;
    let cgroup = if is_limited { Cgroup::of_program("restic", restic.memory_bytes()) } else { Cgroup::default() };
    let ended = run_in(&cgroup, restic, part, command, call, progress);
    cgroup.remove();
    ended
}

/// Starts restic in the cgroup, and watches it until it exits or must be stopped. restic has ended when this returns.
fn run_in(
    cgroup: &Cgroup,
    restic: &Restic,
    part: &Part,
    command: Command,
    call: &Call<'_>,
    progress: &mut dyn FnMut(&Activity),
) -> Result<Ended, Fault> {
    let mut process = Process::start(restic, command, call, cgroup).map_err(cannot_run)?;
    // Record the pid in a file, so that a later job can recognize a lock that this restic leaves behind.
    let pid_note = if call.locks { restic.scratch.run_note(part, process.child.id()) } else { None };
    if let Some(note) = &pid_note {
        // The error is ignored. Without the file, such a lock is only removed once it is 30 minutes old.
        let _ = File::create(note);
    }

    // End restic even if watching has failed. That failure is returned only afterwards.
    let watch_result = process.watch(restic, part, call, progress);
    let is_urgent = call.kind == Kind::Urgent;
    let status = process.end(is_urgent).map_err(cannot_run)?;
    // A restic that has ended cleanly has removed its lock.
    if let Some(note) = &pid_note
        && status.success()
        && process.errors.text.is_empty()
    {
        let _ = fs::remove_file(note);
    }

    if call.locks && watch_result.is_err() {
        lock(&restic.interrupted_parts).insert(part.clone());
    }
    let stop_reason = watch_result?;

    // If restic has died of SIGKILL before skep stopped it, the signal has probably come from the OOM killer.
    let was_killed_by_other = stop_reason == Stop::Exited && status.signal() == Some(libc::SIGKILL);
    if was_killed_by_other {
        if cgroup.was_out_of_memory() {
            return Err(restic.explain(Cause::OutOfMemory, "", part));
        }
        return Err(Fault::new(Cause::Other, "restic was killed, perhaps because the node lacks memory"));
    }
    let errors = String::from_utf8_lossy(&process.errors.text).into_owned();
    Ok(Ended { code: status.code(), output: process.output.text, errors, is_cut: process.errors.is_cut })
}

pub fn cannot_run(error: io::Error) -> Fault {
    Fault::new(Cause::Other, format!("cannot run restic: {}", describe(&error)))
}

/// A running restic.
struct Process {
    child: Child,
    output: Lines,
    errors: Lines,
    activity: Activity,
}

/// Why `Process::watch` has returned.
#[derive(PartialEq, Eq)]
enum Stop {
    Exited,
    /// restic still runs, but only retries a request that will not succeed.
    Hopeless,
}

/// Collects restic's standard output or standard error.
#[derive(Default)]
struct Lines {
    /// The pipe to read from, or `None` after its end.
    pipe: Option<File>,
    text: Vec<u8>,
    /// The index in `text` at which the last, unfinished line begins.
    line_start: usize,
    /// Whether the middle of `text` was dropped.
    is_cut: bool,
    /// The number of bytes that were read from the pipe, including those that were dropped.
    count_bytes: u64,
}

impl Process {
    /// Starts restic. Credential files are passed to it as memfds, so that they never reach a disk.
    fn start(restic: &Restic, mut command: Command, call: &Call<'_>, cgroup: &Cgroup) -> io::Result<Self> {
        let mut credential_files = Vec::new();
        for (name, contents) in &restic.access.location.files {
            let mut file = File::from(rustix::fs::memfd_create("credentials", MemfdFlags::CLOEXEC)?);
            file.write_all(&contents.0)?;
            command.env(name, format!("/proc/self/fd/{}", file.as_raw_fd()));
            credential_files.push(file);
        }
        // Before 0.16, restic knows the TLS settings only as flags (restic's changelog of 0.16.0, issue 1926).
        if restic.version < [0, 16, 0] {
            copy_variable_to_flag(&mut command, "RESTIC_CACERT", "--cacert");
            copy_variable_to_flag(&mut command, "RESTIC_TLS_CLIENT_CERT", "--tls-client-cert");
        }

        command.current_dir(call.dir.unwrap_or(Path::new("/"))).stderr(Stdio::piped());
        match call.input {
            Some(pipe) => command.stdin(pipe.try_clone()?),
            None => command.stdin(Stdio::null()),
        };
        match call.output {
            Some(pipe) => command.stdout(pipe.try_clone()?),
            None => command.stdout(Stdio::piped()),
        };
        let has_low_priority = matches!(call.kind, Kind::Background | Kind::Checking);
        let mut child = dependent::spawn(command, cgroup.open()?, credential_files, has_low_priority)?;

        let output = Lines::new(child.stdout.take().map(OwnedFd::from));
        let errors = Lines::new(child.stderr.take().map(OwnedFd::from));
        Ok(Self { child, output, errors, activity: Activity::default() })
    }

    /// Reads restic's output until restic has exited, or must be ended. Fails if the job is cancelled, a time limit is
    /// reached, or restic makes no progress.
    fn watch(
        &mut self,
        restic: &Restic,
        part: &Part,
        call: &Call<'_>,
        progress: &mut dyn FnMut(&Activity),
    ) -> Result<Stop, Fault> {
        let stall_timeout = if matches!(call.kind, Kind::Opening | Kind::Creating) { OPENING_STALL } else { STALL };
        let began = monotonic();
        // When restic last made progress, and its counters at that time.
        let mut progressed_at = began;
        let mut last_activity = self.activity;
        let mut measured_at = began;
        let mut seen_error_bytes = 0;
        while self.child.try_wait().map_err(cannot_run)?.is_none() {
            self.read(TICK);
            let now = monotonic();
            check_may_go_on(restic, call, now)?;
            if now.since(measured_at) < MEASURE_EVERY {
                continue;
            }
            measured_at = now;

            // Give up on hopeless retries, but only early in the run. Later, the same messages come from a failed
            // renewal of the lock, and the connection may still recover.
            let has_new_errors = self.errors.text.len() != seen_error_bytes;
            seen_error_bytes = self.errors.text.len();
            if has_new_errors && now.since(began) < STALL {
                let errors = String::from_utf8_lossy(&self.errors.text);
                if faults::is_hopeless(&errors) || (call.forbids_retries && errors.lines().any(faults::is_retry)) {
                    return Ok(Stop::Hopeless);
                }
            }

            // Detect a stall. A restic that cannot be measured, or that waits for the pipe, never counts as stalled.
            let is_measured = self.measure().is_some();
            progress(&self.activity);
            let waits_for_pipe = call.pipe_thread.is_some_and(|pipe_thread| pipe_thread.is_awaited.load(SeqCst));
            let has_progressed = self.activity.has_moved_since(&last_activity, stall_timeout);
            if has_progressed || waits_for_pipe || !is_measured {
                progressed_at = now;
                last_activity = self.activity;
            } else if now.since(progressed_at) > stall_timeout {
                let said = String::from_utf8_lossy(&self.errors.text);
                let why = format!("restic has made no progress for {}\n{said}", in_words(stall_timeout));
                return Err(restic.explain(Cause::Unreachable, &why, part));
            }
        }
        Ok(Stop::Exited)
    }

    /// Stops restic if it still runs, and returns its exit status. restic first gets SIGINT and a grace period, in
    /// which it removes its lock (restic's `cmd/restic/cleanup.go`). If `is_urgent` is true, it is killed at once.
    fn end(&mut self, is_urgent: bool) -> io::Result<ExitStatus> {
        if !is_urgent && self.child.try_wait()?.is_none() {
            spawn::kill(self.child.id().cast_signed(), libc::SIGINT);
            let deadline = monotonic() + GRACE;
            while self.child.try_wait()?.is_none() && monotonic() < deadline {
                self.read(TICK);
            }
        }
        let status = self.child.kill().and_then(|()| self.child.wait())?;
        // Read only the output that is already in the pipes. Waiting for their end could block, because a child of
        // restic may keep them open.
        while self.read(Duration::ZERO) {}
        Ok(status)
    }

    /// Waits up to `timeout` for output from restic, and then reads once from each pipe that is ready. Returns whether
    /// any pipe was ready.
    fn read(&mut self, timeout: Duration) -> bool {
        let open_pipes = [&self.output.pipe, &self.errors.pipe].into_iter().flatten();
        let mut poll_entries: Vec<_> = open_pipes.map(|pipe| PollFd::new(pipe, PollFlags::IN)).collect();
        // If both pipes are closed, restic is about to exit, so use a shorter timeout.
        let timeout = if poll_entries.is_empty() { timeout / 10 } else { timeout };
        let ready_count = poll(&mut poll_entries, Timespec::try_from(timeout).ok().as_ref()).unwrap_or(0);
        if ready_count == 0 {
            return false;
        }

        // If the standard output is open, it has the first entry. If the standard error is open, it has the last entry.
        let is_ready = |entry: &PollFd<'_>| !entry.revents().is_empty();
        let has_output = self.output.pipe.is_some() && poll_entries.first().is_some_and(is_ready);
        let has_errors = self.errors.pipe.is_some() && poll_entries.last().is_some_and(is_ready);
        if has_output {
            // Lines that report progress update `activity`, and are not kept.
            self.output.read(MAX_OUTPUT_BYTES, |line| self.activity.take_status(line));
        }
        if has_errors {
            // Every line of the standard error is kept.
            self.errors.read(MAX_ERROR_BYTES, |_| false);
        }
        true
    }

    /// Updates `activity` from the process's counters in `/proc`. Returns `None` if the kernel does not count what a
    /// process reads and writes.
    fn measure(&mut self) -> Option<()> {
        let read_proc_file = |name: &str| fs::read_to_string(format!("/proc/{}/{name}", self.child.id())).ok();
        let io_text = read_proc_file("io")?;
        let stat_text = read_proc_file("stat")?;
        self.activity.processor_ms = processor_ms(&stat_text)?;
        self.activity.read_bytes = io_counter(&io_text, "rchar: ")?;

        // What restic has written to its collected standard output and standard error does not count as work.
        let message_bytes = self.output.count_bytes + self.errors.count_bytes;
        self.activity.written_bytes = io_counter(&io_text, "wchar: ")?.saturating_sub(message_bytes);
        Some(())
    }
}

/// If the command has the environment variable `variable`, passes its value as the flag `flag` too.
fn copy_variable_to_flag(command: &mut Command, variable: &str, flag: &str) {
    let Some((_, Some(value))) = command.get_envs().find(|(name, _)| *name == variable) else { return };
    let value = OsString::from(value);
    command.arg(flag).arg(value);
}

/// Returns the processor time that a process has used. `stat_text` is the text of `/proc/PID/stat`.
fn processor_ms(stat_text: &str) -> Option<u64> {
    // The time is the sum of `utime` and `stime`, the 12th and 13th fields after the program's name (proc_pid_stat(5)).
    let (_, after_name) = stat_text.rsplit_once(')')?;
    let time_fields = after_name.split_ascii_whitespace().skip(11).take(2);
    let ticks: u64 = time_fields.filter_map(|field| field.parse::<u64>().ok()).sum();
    Some(ticks * 1000 / rustix::param::clock_ticks_per_second())
}

/// Returns the number in the line that begins with `prefix`. `io_text` is the text of `/proc/PID/io`.
fn io_counter(io_text: &str, prefix: &str) -> Option<u64> {
    let number = io_text.lines().find_map(|line| line.strip_prefix(prefix))?;
    number.parse().ok()
}

impl Lines {
    fn new(pipe: Option<OwnedFd>) -> Self {
        Self { pipe: pipe.map(File::from), ..Self::default() }
    }

    /// Reads once from the pipe, and appends the bytes to `text`. Each complete line is passed to `consume`, and is
    /// removed from `text` if `consume` returns `true`. If `text` grows beyond `max_bytes`, its middle is cut out.
    fn read(&mut self, max_bytes: usize, mut consume: impl FnMut(&[u8]) -> bool) {
        let Some(pipe) = &mut self.pipe else { return };
        let mut buffer = [0; 1 << 16];
        let byte_count = match pipe.read(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return,
            // The pipe has ended or has broken.
            Ok(0) | Err(_) => {
                self.pipe = None;
                return;
            }
            Ok(byte_count) => byte_count,
        };
        self.count_bytes += byte_count as u64;

        for piece in buffer[..byte_count].split_inclusive(|byte| *byte == b'\n') {
            self.text.extend(piece);
            let completes_line = piece.ends_with(b"\n");
            if completes_line {
                let line = &self.text[self.line_start..];
                if consume(line) {
                    self.text.truncate(self.line_start);
                }
                self.line_start = self.text.len();
            }
        }

        if self.text.len() > max_bytes {
            let kept_at_each_end = max_bytes / 4;
            self.text.drain(kept_at_each_end..self.text.len() - kept_at_each_end);
            self.line_start = self.text.len();
            self.is_cut = true;
        }
    }
}

impl Activity {
    /// Updates the counters from a line of restic's output. Returns whether the line only reports progress.
    fn take_status(&mut self, line: &[u8]) -> bool {
        if line.starts_with(b"{\"message_type\":\"status\"") {
            let json: Value = serde_json::from_slice(line).unwrap_or_default();
            let number = |name: &str| json[name].as_u64().unwrap_or(0);
            // A backup and a restore use different names for their counters, and restic omits a counter that is 0
            // (restic's `internal/ui/backup/json.go` and `internal/ui/restore/json.go`).
            self.status = Some((number("bytes_done") + number("bytes_restored"), number("total_bytes")));
            self.files = number("files_done") + number("files_restored") + number("total_files");
            return true;
        }
        // A line of progress in plain text looks like `[0:12] 50.00%  1 / 2 packs`.
        matches!(line, [b'[', b'0'..=b'9', ..])
    }

    /// Whether restic has made real progress since the counters were at `earlier`. Small changes do not count, because
    /// a restic that waits for the server still reads, writes and computes a little. The thresholds grow with
    /// `timeout`.
    fn has_moved_since(&self, earlier: &Self, timeout: Duration) -> bool {
        let io_bytes = |activity: &Self| activity.read_bytes + activity.written_bytes;
        let moved_bytes = io_bytes(self).saturating_sub(io_bytes(earlier));
        let processor_time = Duration::from_millis(self.processor_ms.saturating_sub(earlier.processor_ms));
        let has_new_status = self.status != earlier.status || self.files != earlier.files;
        // Over the length of `timeout`, the thresholds amount to 1 KiB a second, and to 4% of one processor.
        let has_moved_data = moved_bytes > 1024 * timeout.as_secs();
        let has_computed = processor_time > timeout / 25;
        has_new_status || has_moved_data || has_computed
    }
}

/// Fails if restic must be stopped: the job was cancelled, the thread at restic's pipe has failed, or a time limit is
/// reached.
fn check_may_go_on(restic: &Restic, call: &Call<'_>, now: Instant) -> Result<(), Fault> {
    if call.kind != Kind::Creating && (restic.is_cancelled)() {
        return Err(cancelled());
    }
    if call.pipe_thread.is_some_and(|pipe_thread| pipe_thread.has_failed.load(SeqCst)) {
        return Err(cancelled());
    }
    if let Some(check) = &restic.trial_check {
        check()?;
    }
    if call.deadline.is_some_and(|deadline| now >= deadline) {
        return Err(Fault::new(Cause::TimedOut, "restic has not finished in time"));
    }
    if call.kind != Kind::Restoring && now.since(restic.began) > restic.time_limit() {
        let why = format!("restic has not finished within {}", in_words(restic.time_limit()));
        return Err(Fault::new(Cause::TimedOut, why).with_hint("raise the time limit with `skep backup enable`"));
    }
    Ok(())
}

fn cancelled() -> Fault {
    Fault::new(Cause::Interrupted, "the job was cancelled")
}

fn in_words(duration: Duration) -> String {
    short_duration(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

const TICK: Duration = Duration::from_millis(20);
const MEASURE_EVERY: Duration = Duration::from_millis(250);
/// How long restic gets after SIGINT before it is killed.
const GRACE: Duration = Duration::from_secs(5);
/// How long restic may make no progress while it opens or creates a repository.
const OPENING_STALL: Duration = Duration::from_secs(30);
/// How long restic may make no progress in a run that transfers data. This must be longer than 5 minutes, after which
/// restic itself retries a stuck request (restic's changelog of 0.17.1, issue 4970).
const STALL: Duration = Duration::from_secs(7 * 60);
/// The most standard output that is kept. It is enough for a list of about 100,000 snapshots.
const MAX_OUTPUT_BYTES: usize = 128 << 20;
const MAX_ERROR_BYTES: usize = 4 << 20;
