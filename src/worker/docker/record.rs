//! What the executor keeps of a task on disk.
//!
//! The record of a task that has started is synced. After a loss of power it is the only evidence that the task has ended,
//! until the engine answers.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::boot::Boot;
use super::health::ContainerHealth;
use super::networks::Member;
use crate::executor::choice::STATE_FILE;
use crate::executor::health::HealthCheck;
use crate::executor::status::{Status, next_timestamp};
use skep_base::sys::time::wall_ms;
use skep_base::types::object::TaskState;
use skep_base::types::workload::details::{Notes, TaskCause, TaskDetails, TaskError};
use skep_base::types::workload::wording::sentences;
use skep_base::types::{NodeId, ObjectId};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub status: Status,
    pub node: NodeId,
    /// The name of its service; empty if it is not known.
    pub service: String,
    /// The boot that the container runs in. Empty in a record of version 0.1.0, until its container is seen alive.
    pub boot_id: String,
    /// The socket of the engine that has the container.
    pub engine: PathBuf,
    /// The container's id; its name while it is being created; empty before.
    pub container: String,
    /// The container of the task's first run, if the task was restarted in place. It keeps its log and its anonymous volumes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub first_container: String,
    /// The container is not skep's own, and is never stopped or removed.
    pub is_attachment: bool,
    pub member: Member,
    /// The names of its overlays. The container of a task that has ended still shows them.
    pub network_names: BTreeMap<ObjectId, String>,
    pub has_tty: bool,
    /// The container is a one-off task's, and is started only when its client is attached.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_client: bool,
    /// `None` in a record of 0.3.0 or earlier, which has only the next two fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notes: Option<Notes>,
    /// The settings that have no effect, as the end of every status message; empty if there are none.
    pub warnings: String,
    /// The part of the status message that names the image's digest. `None` in a record of version 0.1.0.
    pub image_note: Option<String>,
    pub health_check: Option<HealthCheck>,
    /// The results of that check. They are saved only with a change of the status.
    pub health: Option<ContainerHealth>,
    /// An unhealthy task is not stopped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_unhealthy: bool,
    pub stop_grace_ms: u64,
    /// The shortest time between the order to stop and the stop signal. Zero if the task is behind no balancer.
    pub drain_ms: u64,
    /// The longest wait for its connections, if the service sets one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_limit_ms: Option<u64>,
    /// The inode of the shim's socket, if the container mounts it.
    pub api_inode: Option<u64>,
    /// Set once the task is being stopped: its error, which is empty if the stop was requested.
    pub stop_error: Option<String>,
    /// The cause of that error. A record of 0.3.0 or earlier has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_cause: Option<TaskCause>,
    /// When the stop signal was sent, in milliseconds since 1970. No deadline depends on it.
    pub signalled_ms: Option<u64>,
    /// The same moment in milliseconds since the boot.
    pub signalled_uptime_ms: Option<u64>,
    /// The directories of its pinned volumes and bind mounts, until the node has noted whether the task has left files in them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_dirs: Vec<PathBuf>,
    /// The shim may hold something for the task.
    pub uses_shim: bool,
    /// The task has ended, and has left its networks.
    pub is_released: bool,
}

/// The file of a record.
#[derive(Serialize, Deserialize)]
struct Saved<R> {
    version: u32,
    /// The device and inode of the data directory. The records in a copy of it name the containers of the original.
    origin: Option<(u64, u64)>,
    record: R,
}

/// The directory of the records.
#[derive(Clone, Debug)]
pub struct Records {
    dir: PathBuf,
    origin: Option<(u64, u64)>,
}

impl Record {
    pub fn new(task: ObjectId) -> Self {
        Self { member: Member { task, ..Member::default() }, ..Self::default() }
    }

    /// Its group in the pools. A container whose service is not known has a group of its own.
    pub fn group(&self) -> &str {
        if self.service.is_empty() { &self.container } else { &self.service }
    }

    /// The status message without the image's digest and the warnings.
    pub fn message(&self) -> &str {
        let message = self.status.message.strip_suffix(&self.warnings).unwrap_or(&self.status.message);
        self.image_note.as_ref().and_then(|note| message.strip_suffix(note)).unwrap_or(message)
    }

    pub fn notes(&self) -> Notes {
        let parts = || [self.image_note.as_deref().unwrap_or_default(), &self.warnings].concat();
        self.notes.clone().unwrap_or_else(|| sentences::read_notes(&parts()))
    }

    /// Every later status has them.
    pub fn set_notes(&mut self, notes: Notes) {
        let [image, warnings] =
            sentences::write_notes(&notes).map(|part| part.map(|part| format!("; {part}")).unwrap_or_default());
        self.notes = Some(notes);
        self.image_note = Some(image);
        self.warnings = warnings;
    }

    /// Why the task is being stopped, if it is.
    pub fn stop(&self) -> Option<TaskError> {
        let error = self.stop_error.clone()?;
        Some(TaskError { cause: self.stop_cause.or_else(|| sentences::read_error(&error)), error })
    }

    pub fn set_stop(&mut self, TaskError { cause, error }: TaskError) {
        self.stop_cause = cause;
        self.stop_error = Some(error);
    }

    /// Changes the state, with a new timestamp. Returns whether anything has changed.
    pub fn set_state(&mut self, state: TaskState, message: &str, why: impl Into<TaskError>) -> bool {
        let TaskError { cause, error } = why.into();
        let mut notes = self.notes();
        if state < TaskState::Running {
            notes.digests.clear();
        }
        let note = match &self.image_note {
            Some(note) if state >= TaskState::Running => note.as_str(),
            _ => "",
        };
        let status = &mut self.status;
        let message = format!("{message}{note}{}", self.warnings);
        let is_new = (status.state, &status.message, &status.error) != (state, &message, &error);
        if is_new {
            status.state = state;
            status.message = message;
            status.error = error;
            let memory_kills = status.memory_kills();
            status.details = Some(TaskDetails { cause, notes, memory_kills, ..TaskDetails::default() });
            status.time_ms = next_timestamp(status.time_ms, wall_ms());
        }
        is_new
    }
}

impl Records {
    pub fn of(data_dir: &Path) -> Self {
        let origin = fs::metadata(data_dir).ok().map(|found| (found.dev(), found.ino()));
        Self { dir: data_dir.join("containers"), origin }
    }

    /// Deletes a record that cannot be read or was written elsewhere. A container without a record is found by its labels.
    pub fn load(&self) -> BTreeMap<ObjectId, Record> {
        let boot = Boot::current();
        let inode = |origin: Option<(u64, u64)>| origin.map(|(_, inode)| inode);
        let read = |id: ObjectId| {
            let bytes = fs::read(self.dir.join(id.to_string())).ok()?;
            let saved: Saved<Record> = serde_json::from_slice(&bytes).ok()?;
            // A disk may get another device number at a boot.
            let is_own = saved.origin == self.origin
                || inode(saved.origin) == inode(self.origin) && boot.is_after(&saved.record);
            (saved.version == VERSION && is_own).then_some(saved.record)
        };
        let mut records = BTreeMap::new();
        for id in self.ids() {
            match read(id) {
                Some(record) => drop(records.insert(id, record)),
                None => self.delete(id),
            }
        }
        records
    }

    /// One record as it is on disk, for another process.
    pub fn peek(&self, id: ObjectId) -> Option<Record> {
        let saved: Saved<Record> = serde_json::from_slice(&fs::read(self.dir.join(id.to_string())).ok()?).ok()?;
        Some(saved.record)
    }

    /// Returns all records as they are on disk, for another process.
    pub fn peek_all(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for id in self.ids() {
            records.extend(self.peek(id));
        }
        records
    }

    pub fn save(&self, id: ObjectId, record: &Record) -> io::Result<()> {
        self.write(
            &id.to_string(),
            &Saved { version: VERSION, origin: self.origin, record },
            record.status.state >= TaskState::Starting,
        )
    }

    /// Makes the names of the saved records survive a loss of power.
    pub fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    /// Writes a task's seccomp profile, and returns its path.
    pub fn save_seccomp(&self, id: ObjectId, profile: &[u8]) -> io::Result<PathBuf> {
        fs::write(self.seccomp_file(id), profile).map(|()| self.seccomp_file(id))
    }

    pub fn delete_seccomp(&self, id: ObjectId) {
        // Most tasks have none.
        let _ = fs::remove_file(self.seccomp_file(id));
    }

    /// Notes that the client of a one-off task is attached. Fails for a second one.
    pub fn note_client(&self, id: ObjectId) -> io::Result<()> {
        File::create_new(self.client_file(id)).map(drop)
    }

    pub fn has_client(&self, id: ObjectId) -> bool {
        self.client_file(id).exists()
    }

    pub fn delete(&self, id: ObjectId) {
        self.delete_seccomp(id);
        // Most tasks have none.
        let _ = fs::remove_file(self.client_file(id));
        match fs::remove_file(self.dir.join(id.to_string())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => warn!("cannot delete task {id}: {error}"),
            _ => {}
        }
    }

    pub fn save_engine_state(&self, state: &Result<String, String>) {
        if let Err(error) = self.write(STATE_FILE, state, false) {
            debug!("cannot note the state of the engine: {error}");
        }
    }

    fn seccomp_file(&self, id: ObjectId) -> PathBuf {
        self.dir.join(format!("{id}.json"))
    }

    fn client_file(&self, id: ObjectId) -> PathBuf {
        self.dir.join(format!("{id}.client"))
    }

    fn ids(&self) -> Vec<ObjectId> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    fn write(&self, name: &str, value: &impl Serialize, syncs: bool) -> io::Result<()> {
        // Usually it exists, and otherwise the write says what is wrong. A deleted data directory is not made anew.
        let _ = DirBuilder::new().mode(0o700).create(&self.dir);
        let temporary = self.dir.join(format!("{name}.new"));
        let write = || {
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec(value)?)?;
            if syncs {
                file.sync_data()?;
            }
            fs::rename(&temporary, self.dir.join(name))
        };
        write().inspect_err(|_| drop(fs::remove_file(&temporary)))
    }
}

/// Whether the node of this data directory has tasks that are containers.
pub fn has_records(data_dir: &Path) -> bool {
    !Records::of(data_dir).ids().is_empty()
}

const VERSION: u32 = 1;
