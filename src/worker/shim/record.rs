//! What the shim keeps of a task on disk.
//!
//! A record file has one line of JSON for each save, and the last valid line counts. A task is saved a few times in its
//! life. Nothing is synced: a record matters while its processes live, and a loss of power ends them. The space for
//! all saves is allocated before the task starts, so a disk that fills up later loses no exit code.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::journal::JournalFields;
use super::spec::PortFilter;
use crate::executor::health::{HealthCheck, WAITING_FOR_HEALTH};
use crate::executor::status::{Status, next_timestamp};
use crate::linux::cgroup::Cgroup;
use crate::linux::directories::Directories;
use crate::linux::procfs::{self, ProcessId};
use crate::linux::spawn::Environment;
use skep_base::sys::time::wall_ms;
use skep_base::types::object::{ContainerStatus, TaskState};
use skep_base::types::workload::details::{Notes, TaskCause, TaskDetails, TaskError};
use skep_base::types::workload::process::{Rotation, signal_name};
use skep_base::types::workload::wording::sentences;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub version: u32,
    pub origin: Origin,
    pub status: Status,
    /// The main process, once it has started.
    pub process: Option<ProcessId>,
    pub stop_signal: i32,
    pub stop_grace_ms: u64,
    /// The longest wait for its connections, if the service sets one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_limit_ms: Option<u64>,
    pub rotation: Option<Rotation>,
    /// The fields of its lines in the journal, if it has the log driver `journald`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalFields>,
    pub health_check: Option<(HealthCheck, Environment)>,
    /// An unhealthy task is not stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_unhealthy: bool,
    /// A keeper is the parent of its main process.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_keeper: bool,
    /// The task is exclusive, and that keeper is its guard.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_guarded: bool,
    /// Only a process has one.
    pub port_filter: PortFilter,
    pub directories: Directories,
    pub cgroup: Cgroup,
    /// The notes of the status, as the end of its message.
    pub limits_warning: String,
    pub stop_cause: Option<StopCause>,
    /// When the stop signal was sent, in milliseconds since 1970.
    pub signalled_ms: Option<u64>,
    /// The same in milliseconds since the boot. The grace period counts from this time, which no clock step changes.
    pub signalled_uptime_ms: Option<u64>,
    pub exit: Option<Exit>,
    /// The task is deleted once it has ended.
    pub is_removed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerRecord>,
}

/// The part of a record that only a built-in container has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerRecord {
    pub id: String,
    pub drain_ms: u64,
    /// It mounts the shim's Docker socket.
    pub mounts_api: bool,
    /// The process that reads its terminal.
    pub relay: Option<ProcessId>,
    /// Why it could not be started.
    pub rejection: Option<String>,
}

/// The boot and the directory that a record was written in. A record in a copy of a data directory names the processes
/// and files of the original, which the copy's shim must leave alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub boot_id: String,
    device: u64,
    inode: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopCause {
    Requested,
    /// With the last probe's output, which is not saved.
    Unhealthy(String),
    /// The shim itself was told to stop, as when the machine shuts down.
    ShimStopped,
    /// The Docker socket that the container has mounted ended with an earlier shim.
    SocketLost,
    /// The guard of an exclusive task has ended before the task.
    GuardLost,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    Code(i32),
    Signal(i32),
    /// Neither the shim nor a keeper was its parent.
    Unknown,
    /// It ran before the last boot.
    Reboot,
    /// Its guard has killed it.
    PermitEnded,
}

impl Record {
    pub fn new(origin: Origin) -> Self {
        Self { version: VERSION, origin, ..Self::default() }
    }

    /// `None` if the task's directory has no record that this version can read.
    pub fn load(dir: &Path) -> Option<Self> {
        let bytes = std::fs::read(dir.join(FILE)).ok()?;
        let record: Self = bytes.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok())?;
        (record.version == VERSION).then_some(record)
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        self.append(dir).map(drop)
    }

    /// Saves the record of a task that is about to start, and allocates the space for all later saves.
    pub fn save_first(&self, dir: &Path) -> io::Result<()> {
        let (file, line_bytes) = self.append(dir)?;
        reserve(&file, line_bytes)
    }

    /// Returns the file, and the length of the new line.
    fn append(&self, dir: &Path) -> io::Result<(File, usize)> {
        let mut line = Vec::with_capacity(USUAL_BYTES);
        // The line break comes first, to end a line that a full disk has cut short.
        line.push(b'\n');
        serde_json::to_writer(&mut line, &*self.without_probe_output())?;
        let mut file = File::options().create(true).append(true).open(dir.join(FILE))?;
        file.write_all(&line)?;
        Ok((file, line.len()))
    }

    /// Whether the status says that the task is unhealthy, and no stop follows from that.
    pub fn is_left_unhealthy(&self) -> bool {
        self.keeps_unhealthy && self.status.cause() == Some(TaskCause::Unhealthy)
    }

    /// A health check may print a secret.
    fn without_probe_output(&self) -> Cow<'_, Self> {
        let mut record = Cow::Borrowed(self);
        if self.status.state == TaskState::Starting && self.health_check.is_some() && self.process.is_some() {
            let record = record.to_mut();
            record.set_state(TaskState::Starting, WAITING_FOR_HEALTH, TaskCause::Waiting);
            record.status.time_ms = self.status.time_ms;
        }
        if record.is_left_unhealthy() {
            record.to_mut().status.error = sentences::unhealthy(LOST_OUTPUT).error;
        }
        if matches!(self.stop_cause, Some(StopCause::Unhealthy(_))) {
            let record = record.to_mut();
            let cause = record.stop_cause.insert(StopCause::Unhealthy(LOST_OUTPUT.to_owned()));
            record.status.error =
                if self.status.error.is_empty() { String::new() } else { cause.error().unwrap_or_default().error };
        }
        record
    }

    /// Keeps what a process has started with, for an exec beside it. It is apart from the record, which is saved often.
    pub fn save_environment(dir: &Path, environment: &Environment) -> io::Result<()> {
        let mut json = Vec::with_capacity(USUAL_BYTES);
        serde_json::to_writer(&mut json, environment)?;
        std::fs::write(dir.join(ENVIRONMENT_FILE), json)
    }

    /// A task of version 0.1.0 has it only if it has a health check.
    pub fn environment(&self, dir: &Path) -> Option<Environment> {
        let saved = std::fs::read(dir.join(ENVIRONMENT_FILE)).ok().and_then(|it| serde_json::from_slice(&it).ok());
        saved.or_else(|| Some(self.health_check.as_ref()?.1.clone()))
    }

    pub fn delete_environment(dir: &Path) {
        // A container has none.
        let _ = std::fs::remove_file(dir.join(ENVIRONMENT_FILE));
    }

    /// Allocates the space for all later saves, where the file system can.
    pub fn reserve_space(&self, dir: &Path) -> io::Result<()> {
        let file = File::options().write(true).open(dir.join(FILE))?;
        reserve(&file, serde_json::to_vec(self)?.len())
    }

    /// Frees what [`Self::reserve_space`] has allocated and no save has used.
    pub fn release_space(dir: &Path) -> io::Result<()> {
        let file = File::options().write(true).open(dir.join(FILE))?;
        file.set_len(file.metadata()?.len())
    }

    /// Notes that the task has its stop signal, and returns the rest of its grace period. If an older shim sent the signal,
    /// the period begins again.
    pub fn on_signalled(&mut self, uptime_ms: u64) -> Duration {
        self.signalled_ms.get_or_insert_with(wall_ms);
        let waited_ms = uptime_ms.saturating_sub(*self.signalled_uptime_ms.get_or_insert(uptime_ms));
        Duration::from_millis(self.stop_grace_ms.saturating_sub(waited_ms))
    }

    /// The message as it was given to [`Self::set_state`].
    pub fn message(&self) -> &str {
        let message = self.status.message.as_str();
        let without_warning = message.strip_suffix(self.limits_warning.as_str()).and_then(|it| it.strip_suffix("; "));
        without_warning.unwrap_or(message)
    }

    /// Every later status has them.
    pub fn set_notes(&mut self, notes: Notes) {
        self.limits_warning = sentences::write_notes(&notes).into_iter().flatten().collect::<Vec<_>>().join("; ");
        self.status.details.get_or_insert_default().notes = notes;
    }

    /// Changes the state and the timestamp.
    pub fn set_state(&mut self, state: TaskState, message: &str, why: impl Into<TaskError>) {
        let message = match self.limits_warning.as_str() {
            "" => message.to_owned(),
            warning => format!("{message}; {warning}"),
        };
        let status = &mut self.status;
        let TaskError { cause, error } = why.into();
        let memory_kills = status.memory_kills();
        let notes = status.details.take().map_or_else(|| sentences::read_notes(&self.limits_warning), |it| it.notes);
        status.details = Some(TaskDetails { cause, notes, memory_kills, ..TaskDetails::default() });
        status.state = state;
        status.message = message;
        status.error = error;
        status.time_ms = next_timestamp(status.time_ms, wall_ms());
    }

    /// Empty for a process.
    pub fn container_id(&self) -> String {
        self.container.as_ref().map(|it| it.id.clone()).unwrap_or_default()
    }

    /// Sets the terminal status of a task that ran.
    pub fn set_ended(&mut self, exit: Exit, was_out_of_memory: bool) {
        self.status.process =
            Some(ContainerStatus { exit_code: exit.code(), pid: 0, container_id: self.container_id() });
        let error = match (&self.stop_cause, exit) {
            (Some(cause), _) => match cause.error() {
                Some(error) => error,
                None => return self.set_state(TaskState::Shutdown, "shutdown", String::new()),
            },
            (None, Exit::Code(0)) => {
                return self.set_state(TaskState::Complete, sentences::FINISHED, TaskCause::Finished);
            }
            (None, _) if was_out_of_memory && exit != Exit::PermitEnded => sentences::out_of_memory(exit.code()),
            (None, _) => exit.error(),
        };
        self.set_state(TaskState::Failed, "failed", error);
    }
}

impl StopCause {
    /// `None` if the stop is no failure.
    pub fn error(&self) -> Option<TaskError> {
        match self {
            Self::Requested => None,
            Self::SocketLost => Some("its Docker socket was lost when the node's shim ended".into()),
            Self::GuardLost => Some(TaskCause::PermitEnded.with_error("killed because its guard process had ended")),
            Self::Unhealthy(output) => Some(sentences::unhealthy(output)),
            Self::ShimStopped => Some(sentences::ended_with_shim()),
        }
    }
}

impl Origin {
    pub fn of(dir: &Path) -> io::Result<Self> {
        let metadata = std::fs::metadata(dir)?;
        Ok(Self { boot_id: procfs::boot_id(), device: metadata.dev(), inode: metadata.ino() })
    }
}

impl Exit {
    /// As a shell reports it; -1 if it is not known.
    const fn code(self) -> i32 {
        match self {
            Self::Code(code) => code,
            Self::Signal(signal) => 128 + signal,
            Self::PermitEnded => 128 + libc::SIGKILL,
            Self::Unknown | Self::Reboot => -1,
        }
    }

    fn error(self) -> TaskError {
        match self {
            Self::Code(code) => format!("non-zero exit ({code})").into(),
            Self::Signal(signal) => format!("killed by {} (exit code {})", signal_name(signal), self.code()).into(),
            Self::Unknown => sentences::ended_without_shim(),
            Self::Reboot => sentences::ended_by_reboot(),
            Self::PermitEnded => {
                TaskCause::PermitEnded.with_error("killed because its node could not renew its permit (skep.exclusive)")
            }
        }
    }
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.error().error)
    }
}

/// Allocates the space for all later saves of a record that now takes `line_bytes`, where the file system can.
fn reserve(file: &File, line_bytes: usize) -> io::Result<()> {
    let bytes = SAVES * (line_bytes + GROWTH_BYTES);
    match fallocate(file, FallocateFlags::KEEP_SIZE, file.metadata()?.len(), bytes as u64) {
        Err(errno @ (Errno::NOSPC | Errno::DQUOT)) => Err(errno.into()),
        _ => Ok(()),
    }
}

const VERSION: u32 = 1;
/// Most records and environments fit. A buffer that grows step by step writes to many pages, and after a fork each costs a fault.
const USUAL_BYTES: usize = 1024;
/// The most saves after the first: launched, started, healthy, draining, signalled, removed, exited, ended.
const SAVES: usize = 8;
/// A later save has a status with its details, and may have an error twice.
const GROWTH_BYTES: usize = 2048;
const LOST_OUTPUT: &str = "the check's output was lost when the node's shim restarted";
const FILE: &str = "record";
const ENVIRONMENT_FILE: &str = "environment";

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::sys::testing::UnsyncedDir;

    #[test]
    fn the_last_whole_save_counts() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Record::load(dir.path()).is_none());
        let mut record = Record::new(Origin::default());
        for state in [TaskState::Starting, TaskState::Running] {
            record.set_state(state, "", String::new());
            record.save(dir.path()).unwrap();
            let mut file = File::options().append(true).open(dir.path().join(FILE)).unwrap();
            file.write_all(b"\n{\"version\":1,\"sta").unwrap();
            assert_eq!(Record::load(dir.path()).unwrap().status, record.status);
        }
        Record { version: VERSION + 1, ..record }.save(dir.path()).unwrap();
        assert!(Record::load(dir.path()).is_none());
    }

    /// `Task::recover` takes a missing record for one of an earlier boot.
    #[test]
    fn after_a_power_cut_a_record_is_one_of_its_saves_or_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let unsynced = UnsyncedDir::new(dir.path());
        let mut record = Record::new(Origin { boot_id: "before".to_owned(), device: 1, inode: 2 });
        let mut saves = BTreeSet::from([None]);
        for state in [TaskState::Starting, TaskState::Running, TaskState::Failed] {
            record.set_state(state, &"x".repeat(300), String::new());
            record.save(dir.path()).unwrap();
            saves.insert(Some(serde_json::to_string(&record).unwrap()));
        }
        let mut found = BTreeSet::new();
        for seed in 0..300 {
            let booted = tempfile::tempdir().unwrap();
            unsynced.cut_power(booted.path(), &mut SeededEntropy::new(seed));
            found.insert(Record::load(booted.path()).map(|record| serde_json::to_string(&record).unwrap()));
        }
        assert_eq!(found, saves);
    }

    #[test]
    fn the_output_of_a_task_that_is_left_unhealthy_is_not_saved() {
        let dir = tempfile::tempdir().unwrap();
        let mut record = Record { keeps_unhealthy: true, ..Record::new(Origin::default()) };
        record.set_state(TaskState::Running, "left running", sentences::unhealthy("hunter2"));
        record.save(dir.path()).unwrap();
        assert!(!std::fs::read_to_string(dir.path().join(FILE)).unwrap().contains("hunter2"));
        assert!(Record::load(dir.path()).unwrap().is_left_unhealthy());
    }

    #[test]
    fn the_terminal_status_says_why_the_task_ended() {
        let check = |stop_cause, exit, was_out_of_memory, expected: (TaskState, i32, &str)| {
            let mut record = Record { stop_cause, ..Record::default() };
            record.set_ended(exit, was_out_of_memory);
            let Status { state, process, error, .. } = record.status;
            assert_eq!((state, process.unwrap().exit_code, error.as_str()), expected);
        };
        check(None, Exit::Code(0), true, (TaskState::Complete, 0, ""));
        check(None, Exit::Code(7), false, (TaskState::Failed, 7, "non-zero exit (7)"));
        check(None, Exit::Signal(9), false, (TaskState::Failed, 137, "killed by SIGKILL (exit code 137)"));
        check(None, Exit::Signal(9), true, (TaskState::Failed, 137, "killed: out of memory (exit code 137)"));
        check(Some(StopCause::Requested), Exit::Signal(15), false, (TaskState::Shutdown, 143, ""));
        check(Some(StopCause::Unhealthy("no".into())), Exit::Code(0), false, (TaskState::Failed, 0, "unhealthy: no"));
    }

    #[test]
    fn a_task_that_ends_with_its_machine_is_lost_whatever_its_exit_code() {
        for (stop_cause, exit) in [(None, Exit::Reboot), (Some(StopCause::ShimStopped), Exit::Code(0))] {
            let mut record = Record { stop_cause, ..Record::default() };
            record.set_ended(exit, false);
            assert_eq!((record.status.state, record.status.cause()), (TaskState::Failed, Some(TaskCause::Reboot)));
        }
    }

    #[test]
    fn the_notes_and_the_cause_survive_a_shim_that_knows_no_details() {
        let warnings = sentences::not_enforced(&["memory"], "no cgroups");
        let notes =
            Notes { digests: vec!["sha256:0a".to_owned()], warnings, is_memory_unlimited: true, ..Notes::default() };
        let mut record = Record::default();
        record.set_notes(notes.clone());
        record.set_state(TaskState::Starting, WAITING_FOR_HEALTH, TaskCause::Waiting);
        record.status.details = None;
        assert_eq!(record.status.cause(), Some(TaskCause::Waiting));
        record.set_state(TaskState::Running, "up", "");
        assert_eq!(record.status.details, Some(TaskDetails { notes, ..TaskDetails::default() }));
    }

    #[test]
    fn a_timestamp_changes_and_follows_a_clock_that_steps_back() {
        let next = |now_ms| next_timestamp(7_200_000, now_ms);
        assert_eq!([7_200_005, 7_200_000, 7_199_998, 5].map(next), [7_200_005, 7_200_001, 7_200_001, 5]);
    }

    #[test]
    fn the_grace_period_does_not_depend_on_the_wall_clock() {
        for signalled_ms in [None, Some(1), Some(u64::MAX)] {
            let mut record = Record { signalled_ms, stop_grace_ms: 10_000, ..Record::default() };
            assert_eq!([500, 4500, 20_000].map(|uptime_ms| record.on_signalled(uptime_ms).as_secs()), [10, 6, 0]);
        }
    }
}
