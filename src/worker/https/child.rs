//! Runs a program, such as HAProxy, that must survive an upgrade or a crash of the shim.
//!
//! A file records the process, so that the next shim can adopt it. The shim normally kills unknown child processes, but
//! spares those that belong to a [`Child`].

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::fs::{MemfdFlags, SealFlags};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, WaitOptions};
use serde::{Deserialize, Serialize};

use crate::executor::spec::DEFAULT_PATH;
use crate::linux::cgroup::Cgroup;
use crate::linux::procfs::{self, ProcessId};
use crate::linux::spawn::{self, Environment};
use crate::linux::user::{self, Credentials};
use crate::network::files;
use skep_base::sys::error::describe;
use skep_base::sys::limits::allow_open_files;
use skep_base::sys::mutex::lock;
use skep_base::types::object::Ulimit;

/// A running program. Dropping the value kills the process, and deletes the file that records it.
#[derive(Debug)]
pub struct Child {
    id: ProcessId,
    file: PathBuf,
    /// A pidfd of the process. It is `None` before Linux 5.3.
    descriptor: Option<OwnedFd>,
}

/// Describes how to start a program.
pub struct Launch<'a> {
    pub argv: Vec<String>,
    /// The names and values of the program's variables, other than `PATH`.
    pub variables: &'a [(&'a str, &'a str)],
    /// The descriptors that the program inherits. They are numbered from [`spawn::FIRST_PASSED`] on.
    pub passed: &'a [BorrowedFd<'a>],
    /// The file that takes standard output and standard error.
    pub output: &'a File,
    /// Whether the program runs as the shim's own user. If this is false, a root shim runs it as [`user::PROXY`].
    pub is_privileged: bool,
    /// The network namespace to run in.
    pub namespace: Option<BorrowedFd<'a>>,
    /// A text for the shim that adopts the process. It is written to the disk, so it must hold no secret.
    pub note: String,
}

/// The content of the file that records a process.
#[derive(Serialize, Deserialize)]
struct ChildRecord {
    id: ProcessId,
    /// The boot id, and the device and inode of the directory that holds this record. These values differ in a copy of
    /// the data directory, so a shim that runs on a copy does not adopt the process.
    origin: Option<(String, u64, u64)>,
    note: String,
}

impl Child {
    /// Starts the program in a session of its own, outside the shim's systemd unit, and records it in `file`.
    pub fn spawn(file: &Path, launch: Launch<'_>) -> io::Result<Self> {
        let mut environment = program_environment(launch.is_privileged);
        environment.variables.extend(launch.variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
        let cgroup = Cgroup::of_helpers();
        let copy = || launch.output.try_clone().map(OwnedFd::from).map_err(|error| io::Error::other(describe(&error)));
        let output = [copy()?, copy()?];
        let pid = spawn::spawn_server(&launch.argv, &environment, &cgroup, output, launch.passed, launch.namespace)?;

        // Record the process for the next shim.
        let id = match procfs::stat(pid) {
            Some(stat) => stat.id,
            // The process is already gone, so its start time is unknown.
            None => ProcessId { pid, start_ticks: 0 },
        };
        if let Err(error) = files::save(file, &ChildRecord { id, origin: origin(file), note: launch.note }) {
            warn!("cannot write {}, so the next shim will not find process {pid}: {error}", file.display());
        }
        Ok(Self::keep(id, file))
    }

    /// Adopts the process that an earlier shim has recorded in `file`, and returns it with its [`Launch::note`].
    /// If the process has ended, the file is deleted.
    pub fn adopt(file: &Path) -> Option<(Self, String)> {
        let bytes = fs::read(file).ok()?;
        if let Ok(record) = serde_json::from_slice::<ChildRecord>(&bytes)
            && record.origin == origin(file)
            && record.id.is_alive()
        {
            return Some((Self::keep(record.id, file), record.note));
        }
        // If the file cannot be deleted, the next shim finds it outdated too.
        let _ = fs::remove_file(file);
        None
    }

    /// Registers the process, so that [`is_kept`] protects it.
    fn keep(id: ProcessId, file: &Path) -> Self {
        lock(&KEPT).insert(id.pid);
        let descriptor =
            Pid::from_raw(id.pid).and_then(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty()).ok());
        Self { id, file: file.to_owned(), descriptor }
    }

    pub const fn pid(&self) -> i32 {
        self.id.pid
    }

    /// Reaps the process if it has ended, and returns whether it has.
    pub fn reap_if_ended(&self) -> bool {
        let Some(stat) = self.id.stat() else { return true };
        if stat.is_zombie {
            // The call fails if the shim that started the process was killed. The process's new parent then reaps it.
            let _ = rustix::process::waitpid(Pid::from_raw(self.id.pid), WaitOptions::NOHANG);
        }
        stat.is_zombie
    }

    pub fn signal(&self, signal: i32) {
        if self.id.is_alive() {
            spawn::kill(self.id.pid, signal);
        }
    }

    /// Returns a descriptor that becomes readable when the process ends.
    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.descriptor.as_ref().map(OwnedFd::as_fd)
    }

    /// Copies one of the process's descriptors. That needs Linux 5.6, and the right to trace the process.
    pub fn copy_descriptor(&self, number: RawFd) -> Option<OwnedFd> {
        rustix::process::pidfd_getfd(self.descriptor.as_ref()?, number, PidfdGetfdFlags::empty()).ok()
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.signal(libc::SIGKILL);
        // Wait up to a second, so that the process leaves no zombie and its ports are free.
        for _ in 0..200 {
            if self.reap_if_ended() {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        lock(&KEPT).remove(&self.id.pid);
        // The file may not exist, because the disk was full when the process started.
        let _ = fs::remove_file(&self.file);
    }
}

/// Returns the user, the variables and the limits with which a program runs. A shim that is root runs the program as
/// [`user::PROXY`], unless `is_privileged` is true.
fn program_environment(is_privileged: bool) -> Environment {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let credentials = if uid == 0 && !is_privileged {
        Credentials { uid: user::PROXY, gid: user::PROXY, groups: Some(Vec::new()) }
    } else {
        Credentials { uid, gid, groups: None }
    };

    // Core dumps are disabled with a limit of 1 byte, because a limit of 0 still allows dumps that are piped to a
    // program. A hard limit of 0 cannot be raised, so it stays.
    let hard_core_limit = rustix::process::getrlimit(rustix::process::Resource::Core).maximum;
    let core_limit = if hard_core_limit == Some(0) { 0 } else { 1 };
    let open_files_limit = allow_open_files(0);

    Environment {
        variables: [("PATH".to_owned(), DEFAULT_PATH.to_owned())].into(),
        dir: "/".into(),
        credentials,
        ulimits: vec![ulimit("core", core_limit), ulimit("nofile", open_files_limit)],
        no_new_privileges: !is_privileged,
        ..Environment::default()
    }
}

/// Returns a resource limit whose soft and hard values are both `value`.
fn ulimit(name: &str, value: u64) -> Ulimit {
    Ulimit { name: name.to_owned(), soft: value.cast_signed(), hard: value.cast_signed() }
}

/// Whether the process belongs to a [`Child`]. The shim spares such a process when it kills the leftovers of tasks.
pub fn is_kept(pid: i32) -> bool {
    lock(&KEPT).contains(&pid)
}

/// Creates a file in memory. A program that inherits it as descriptor N opens it as `/proc/self/fd/N`.
pub fn memfd(name: &str, bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC)?);
    file.write_all(bytes)?;
    Ok(file)
}

/// Creates a file in memory for a program's output. It cannot grow, so it keeps only the first messages.
pub fn output_file() -> io::Result<File> {
    let file = File::from(rustix::fs::memfd_create("output", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.set_len(OUTPUT_BYTES as u64)?;
    rustix::fs::fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SEAL)?;
    Ok(file)
}

/// Returns the text that a program has written to an [`output_file`].
pub fn read_output(file: &File) -> String {
    let mut bytes = vec![0; OUTPUT_BYTES];
    let length = file.read_at(&mut bytes, 0).unwrap_or(0);
    String::from_utf8_lossy(&bytes[..length]).trim_end_matches('\0').to_owned()
}

/// Returns the value of [`ChildRecord::origin`] for a record in `file`.
fn origin(file: &Path) -> Option<(String, u64, u64)> {
    let dir = fs::metadata(file.parent()?).ok()?;
    Some((procfs::boot_id(), dir.dev(), dir.ino()))
}

/// The pids of all processes that belong to a [`Child`].
static KEPT: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());
const OUTPUT_BYTES: usize = 1 << 16;
