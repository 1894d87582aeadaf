//! Freezes cgroups and processes for a backup, and keeps the note by which any process of the node can thaw them.
//!
//! The note is one file with a line of JSON for each [`Entry`]. It describes the node's last pause. Nothing is frozen before
//! the note names it, and a thaw needs no free space. The note is not synced, because a boot thaws everything.
//!
//! Not here: which tasks are paused, and the guard that thaws them if the backup dies (`worker::backup`).

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::procfs::{self, ProcessId};
use super::{cgroup, spawn, usage};
use skep_base::types::ObjectId;

/// The note at this path.
#[derive(Clone, Debug)]
pub struct Freezer(pub PathBuf);

/// Something that can be frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Handle {
    /// The `freezer.state` of a cgroup.
    V1(PathBuf),
    /// The `cgroup.freeze` of a cgroup.
    V2(PathBuf),
    /// It is stopped with `SIGSTOP`.
    Process(ProcessId),
}

/// Times are those of [`procfs::uptime_ms`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Entry {
    Began(Header),
    Freezes(Vec<Handle>),
    Thawed(u64),
}

#[derive(Serialize, Deserialize)]
struct Header {
    boot_id: String,
    owner: ProcessId,
    /// The owner's child, which thaws if the owner dies.
    guard: Option<ProcessId>,
    until_ms: u64,
    tasks: Vec<ObjectId>,
}

struct Note {
    header: Header,
    handles: Vec<Handle>,
    /// `None` while something may be frozen.
    thawed_ms: Option<u64>,
}

impl Freezer {
    /// Notes that this process is about to pause `tasks`.
    pub fn begin(&self, tasks: &[ObjectId], until_ms: u64, guard: Option<ProcessId>) -> io::Result<()> {
        self.interrupt();
        let owner = procfs::stat(procfs::own_pid()).ok_or(io::ErrorKind::NotFound)?.id;
        File::create(&self.0)?;
        self.append(&Entry::Began(Header { boot_id: procfs::boot_id(), owner, guard, until_ms, tasks: tasks.to_vec() }))
    }

    /// Does not wait until they are frozen.
    pub fn freeze(&self, handles: &[Handle]) -> io::Result<()> {
        self.append(&Entry::Freezes(handles.to_vec()))?;
        handles.iter().try_for_each(|handle| handle.set(true))
    }

    /// Thaws what the note names, also if it says that this was done: its owner may have frozen more at that moment.
    pub fn thaw(&self) {
        self.thaw_known(&self.read().map(|note| note.handles).unwrap_or_default());
    }

    /// For the owner, which needs no note.
    pub fn thaw_known(&self, handles: &[Handle]) {
        // Children go first, so that no parent sees one stopped.
        for handle in handles.iter().rev() {
            if let Some(error) = handle.set(false).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                warn!("cannot thaw {handle:?}: {error}");
            }
        }
        if self.append(&Entry::Thawed(procfs::uptime_ms())).is_err() {
            // The disk is full, or there is no note. One that stayed would suspend the health checks.
            let _ = fs::remove_file(&self.0);
        }
    }

    /// Ends the pause, if there is one.
    pub fn interrupt(&self) {
        self.thaw_if(|_| true);
    }

    /// Ends the pause if `task` is in it.
    pub fn release(&self, task: ObjectId) {
        self.thaw_if(|header| header.tasks.contains(&task));
    }

    /// Ends a pause whose time is over, or whose owner has died.
    pub fn maintain(&self) {
        self.thaw_if(|header| procfs::uptime_ms() >= header.until_ms || !header.owner.is_alive());
    }

    /// It becomes a child of the shim when it is needed, and must not be killed as a leftover then.
    pub fn is_guard(&self, pid: i32) -> bool {
        self.read().and_then(|note| note.header.guard).is_some_and(|guard| guard.pid == pid && guard.is_alive())
    }

    pub fn is_paused(&self, task: ObjectId) -> bool {
        self.read().is_some_and(|note| note.thawed_ms.is_none() && note.header.tasks.contains(&task))
    }

    /// Returns once `task` is not paused.
    pub fn wait_for(&self, task: ObjectId) {
        while self.is_paused(task) {
            std::thread::sleep(WAIT_POLL);
        }
    }

    /// Whether a pause may explain that a health check has failed just now, after it has run for `duration`. That holds for
    /// all tasks of the node, because the check of an application often asks its database.
    pub fn excuses(&self, duration: Duration) -> bool {
        let began_ms = u128::from(procfs::uptime_ms()).saturating_sub(duration.as_millis());
        let ended_ms = self.read().map(|note| note.thawed_ms.unwrap_or(note.header.until_ms));
        ended_ms.is_some_and(|ended_ms| began_ms < u128::from(ended_ms) + CATCH_UP.as_millis())
    }

    fn thaw_if(&self, is_due: impl Fn(&Header) -> bool) {
        if let Some(note) = self.read().filter(|note| note.thawed_ms.is_none() && is_due(&note.header)) {
            self.thaw_known(&note.handles);
            info!("ended the pause of a backup early");
        }
    }

    fn append(&self, entry: &Entry) -> io::Result<()> {
        // The line break comes first, so that a line which a full disk has cut spoils no other.
        File::options().append(true).open(&self.0)?.write_all(format!("\n{}", serde_json::to_string(entry)?).as_bytes())
    }

    fn read(&self) -> Option<Note> {
        let text = fs::read(&self.0).ok()?;
        let mut entries = text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
        let Entry::Began(header) = entries.next()? else { return None };
        let mut note = Note { header, handles: Vec::new(), thawed_ms: None };
        for entry in entries {
            match entry {
                Entry::Began(_) => {}
                Entry::Freezes(mut handles) => {
                    note.handles.append(&mut handles);
                    note.thawed_ms = None;
                }
                Entry::Thawed(at_ms) => note.thawed_ms = Some(at_ms),
            }
        }
        (note.header.boot_id == procfs::boot_id()).then_some(note)
    }
}

impl Handle {
    /// The cgroup of the task with this process, if it has one of its own that this process may freeze. The task's cgroups have
    /// `cgroup_name` in their names, wherever the version that started it has put them.
    pub fn of_cgroup(pid: i32, cgroup_name: &str) -> Option<Self> {
        let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        let file = |hierarchy: &str, mount: &str, name: &str| {
            let dir = usage::own_cgroup(&memberships, hierarchy, cgroup_name)?;
            let file = Path::new(cgroup::ROOT).join(mount).join(dir).join(name);
            File::options().write(true).open(&file).is_ok().then_some(file)
        };
        // On a hybrid host, an older runtime starts the program of an exec outside the container's cgroup of version 2.
        let v1 = file("freezer", "freezer", "freezer.state").map(Self::V1);
        v1.or_else(|| ["", "unified"].iter().find_map(|mount| file("", mount, "cgroup.freeze")).map(Self::V2))
    }

    /// Whether somebody has frozen it, or has begun to.
    pub fn is_set(&self) -> bool {
        match self {
            Self::V1(state) => has_line(state, "FROZEN") || has_line(state, "FREEZING"),
            Self::V2(freeze) => has_line(freeze, "1"),
            Self::Process(process) => process.is_alive() && self.is_frozen(),
        }
    }

    /// Whether no thread of it runs, or is in the middle of a write. That is true of a process that has ended.
    pub fn is_frozen(&self) -> bool {
        match self {
            Self::V1(state) => has_line(state, "FROZEN"),
            Self::V2(freeze) => has_line(&freeze.with_file_name("cgroup.events"), "frozen 1"),
            Self::Process(process) if !process.is_alive() => true,
            Self::Process(process) => {
                let threads = fs::read_dir(format!("/proc/{}/task", process.pid)).into_iter().flatten().flatten();
                threads.filter_map(|thread| fs::read(thread.path().join("stat")).ok()).all(|stat| {
                    let after_name = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
                    matches!(after_name.get(1), Some(b'T' | b't' | b'Z' | b'X'))
                })
            }
        }
    }

    /// Before Linux 6.1, version 1 misses a thread that was busy, until it is asked again.
    pub fn repeat(&self) -> io::Result<()> {
        if matches!(self, Self::V1(state) if has_line(state, "FREEZING")) { self.set(true) } else { Ok(()) }
    }

    fn set(&self, is_frozen: bool) -> io::Result<()> {
        let (file, value) = match self {
            Self::V1(state) => (state, if is_frozen { "FROZEN" } else { "THAWED" }),
            Self::V2(freeze) => (freeze, if is_frozen { "1" } else { "0" }),
            Self::Process(process) => {
                if process.is_alive() {
                    spawn::kill(process.pid, if is_frozen { libc::SIGSTOP } else { libc::SIGCONT });
                }
                return Ok(());
            }
        };
        File::options().write(true).open(file)?.write_all(value.as_bytes())
    }
}

fn has_line(file: &Path, line: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.lines().any(|own| own == line))
}

/// A task that was thawed first serves the requests that have waited.
const CATCH_UP: Duration = Duration::from_secs(2);
const WAIT_POLL: Duration = Duration::from_millis(50);
/// When a health check that a pause has prevented is tried again.
pub const PROBE_RETRY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_process_thaws_what_the_note_names_and_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let freezer = Freezer(dir.path().join("paused"));
        let file = dir.path().join("cgroup.freeze");
        let [task, other] = [1, 2].map(ObjectId);
        let handles = [Handle::V2(file.clone())];
        fs::write(&file, "0").unwrap();
        assert!(freezer.freeze(&handles).is_err() && !handles[0].is_set(), "no note, no freeze");
        assert!(!freezer.excuses(Duration::MAX));

        freezer.begin(&[task], u64::MAX, None).and_then(|()| freezer.freeze(&handles)).unwrap();
        File::options().append(true).open(&freezer.0).unwrap().write_all(b"\n{\"freezes\":[{\"v2").unwrap();
        freezer.maintain();
        freezer.release(other);
        assert!(handles[0].is_set() && freezer.is_paused(task) && !freezer.is_paused(other));
        freezer.release(task);
        assert!(!handles[0].is_set() && !freezer.is_paused(task));
        assert!(freezer.excuses(Duration::from_secs(3600)), "a check that was under way");

        // A user has paused it since.
        fs::write(&file, "1").unwrap();
        freezer.interrupt();
        assert!(handles[0].is_set());

        freezer.begin(&[task], 0, None).and_then(|()| freezer.freeze(&handles)).unwrap();
        assert!(!freezer.excuses(Duration::ZERO), "the time of the pause is long over");
        freezer.maintain();
        assert!(!handles[0].is_set());
    }
}
