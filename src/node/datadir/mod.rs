//! The data directory: its lock, `node.json`, and the key files.
//!
//! ```text
//! LOCK                     held while a process uses the directory
//! node.json                the node's identity and setup phase
//! defaults                 marks a directory created by version 0.3.0 or later, which has the new port defaults
//! ports.json               facts about the ports, for `skep doctor`
//! last-port                the port of a node that listens on any free one
//! peers.json               the newest boot counter seen from each peer
//! managers.json            the managers' addresses, for a node without a log
//! outage.json              what a manager without a leader has told the receivers of alerts
//! boot-memo                the tasks that a node with `--boot-alone` resumes (`worker::tasks`)
//! boot-memo.reserve        room for the next `boot-memo` on a full disk
//! event-history/           a manager's history of events (`base::history`)
//! pki/root.crt node.crt    the swarm's root and this node's chain (`node.crt.next` while it is replaced)
//! pki/node.key             this node's private key and data keys (`keys`)
//! raft/                    log and snapshots (`wal`)
//! raft.next/               a log that will replace `raft/` (`replace`)
//! ```
//!
//! A new node writes `node.json` before its keys and log, and again once it is a member. A first start that a crash
//! interrupted can therefore be repeated. A directory with a log but no `node.json` is never treated as new.

pub mod bootstrap;
pub mod credential_store;
mod entries;
mod identity;
pub mod keys;
pub mod managers;
mod node_file;
pub mod open;
pub mod purge;
pub mod replace;
mod retired;

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use self::replace::NEXT_LOG;
use super::common::exposure::DEFAULTS_FILE;
use super::common::{StartError, StartFailure};
use skep_base::pki;
use skep_base::sys::files::{self, Disk, RealDisk};
use skep_base::sys::time::wall_ms;
use skep_base::types::object::Profile;
use skep_consensus::wal;

pub(crate) use entries::is_harmless;
pub use node_file::{Issued, NODE_FILE, NodeFile, Phase, encode, first_advertised, is_member, is_worker};
pub use node_file::{is_just_restored, joined_through, phase};
pub(crate) use retired::RETIRED_WITHIN;
pub use retired::retired_logs;

/// The hint for a file that cannot be read or written.
const IO_HINT: &str = "check the disk (`df`, `dmesg`) and the permissions, then run the same command again";
const PORT_FILE: &str = "last-port";
/// Names the boot and the directory in which a worker has had a session.
pub(crate) const SERVED_FILE: &str = "served";

/// An open data directory, locked against other processes.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Durable writes go through this disk, so that tests can fail any system call.
    disk: Arc<dyn Disk>,
    lock: File,
    /// Held while `node.json` is replaced, so that [`Self::update`] undoes no other thread's write.
    writing: Mutex<()>,
    /// See [`crate::Options::has_small_log`].
    #[doc(hidden)]
    pub has_small_log: bool,
}

impl Drop for DataDir {
    /// A child that another thread has just forked shares the descriptor until it executes, so closing it would not do.
    fn drop(&mut self) {
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

impl DataDir {
    /// Opens the directory, making it if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        Self::open_on(Arc::new(RealDisk), path)
    }

    /// As [`Self::open`], through `disk`, which must be backed by the real file system.
    pub fn open_on(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, StartError> {
        let dir = Self::lock(disk, path)?;
        dir.check_and_finish()?;
        Ok(dir)
    }

    /// As [`Self::open_on`], for recovery and repair; also returns the contents of `node.json`. If that file is lost or
    /// damaged, its contents are rebuilt from the certificate and the start of the log. They then lack the Raft id, but
    /// suffice to start a new lineage.
    pub fn rescue(disk: Arc<dyn Disk>, path: &Path) -> Result<(Self, Option<NodeFile>), StartError> {
        let dir = Self::lock(disk, path)?;
        match dir.check_and_finish().and_then(|()| dir.read()) {
            Ok(file) => Ok((dir, file)),
            Err(error) if error.failure == StartFailure::Damaged => {
                let hint = "restore the file from a copy of the directory, or restore the swarm with `skep backup \
                     restore FILE`";
                let file =
                    dir.rebuild_node_file().ok_or_else(|| StartError { hint: hint.to_owned(), ..error.clone() })?;
                warn!("{}: {}; taking this manager's identity from its certificate and log", error.what, error.why);
                Ok((dir, Some(file)))
            }
            Err(error) => Err(error),
        }
    }

    fn rebuild_node_file(&self) -> Option<NodeFile> {
        let lineage = wal::lineage_of(self.disk.as_ref(), &self.raft())?;
        let identity = pki::identity_of_pem(&self.read_text("pki/node.crt").ok()??).ok()?;
        Some(NodeFile {
            node_id: Some(identity.node_id),
            cluster_id: Some(identity.cluster_id),
            lineage: Some(lineage),
            // The boot counter was lost with `node.json`. Peers reject a counter that went back, so use the time in
            // milliseconds, which exceeds any real count.
            boot: wall_ms(),
            ..NodeFile::new(Phase::Member, Profile::Lan)
        })
    }

    /// Creates the directory if it is missing, and locks it. Does not check its contents.
    fn lock(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, StartError> {
        let what = || cannot_use(path);
        let fail = |error: io::Error| match error.kind() {
            io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
                let why = "the path or one of its parents is not a directory";
                StartError::refused(what(), why, "choose another directory with --data-dir")
            }
            io::ErrorKind::PermissionDenied => StartError::new(
                StartFailure::Internal,
                what(),
                "permission denied",
                "run as its owner, or choose another directory with --data-dir",
            ),
            _ => StartError::new(StartFailure::Internal, what(), error, "choose another directory with --data-dir"),
        };
        create(disk.as_ref(), path).map_err(fail)?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(path.join("LOCK"))
            // A directory on a read-only file system can still be inspected.
            .or_else(|error| match error.kind() {
                io::ErrorKind::ReadOnlyFilesystem => File::open(path.join("LOCK")),
                _ => Err(error),
            })
            .map_err(fail)?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let why = "another skep process is using it";
                let hint = "query that process (`skep status --data-dir ...`), or stop it first";
                // Worth a retry: the other process may have been killed and only be waiting for a slow disk.
                return Err(StartError::new(StartFailure::Unavailable, what(), why, hint));
            }
            Err(error) => return Err(fail(error.into())),
        }
        Ok(Self { path: path.to_owned(), disk, lock, writing: Mutex::default(), has_small_log: false })
    }

    /// Refuses a directory that is not skep's, and finishes operations that a crash interrupted.
    fn check_and_finish(&self) -> Result<(), StartError> {
        self.refuse_foreign(&cannot_use(&self.path))?;
        self.finish_replacement()?;
        self.finish_all_retiring()
            .map_err(|error| StartError::new(StartFailure::Internal, cannot_use(&self.path), error, IO_HINT))
    }

    /// Finishes a recovery that crashed after its commit point.
    fn finish_replacement(&self) -> Result<(), StartError> {
        let Some(file) = self.read()? else { return Ok(()) };
        let finished = replace::finish(self.disk.as_ref(), &self.path, &file).map_err(|error| {
            let what = format!("cannot finish the recovery of {}", self.path.display());
            StartError::new(StartFailure::Internal, what, error, IO_HINT)
        })?;
        if finished.is_some() {
            warn!("finished an interrupted recovery of {}", self.path.display());
        }
        // A recovery that crashed before its commit point leaves a partial log.
        if let Err(error) = skep_base::sys::tree::remove(&self.path.join(NEXT_LOG)) {
            warn!("{NEXT_LOG} cannot be removed: {error}");
        }
        Ok(())
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The disk through which the directory is written.
    pub fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    /// The directory of the log and snapshots.
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// The size of the log's new segments.
    #[doc(hidden)]
    pub fn segment_bytes(&self, profile: Profile) -> u64 {
        if self.has_small_log || profile == Profile::Sdcard { wal::SEGMENT_BYTES_SDCARD } else { wal::SEGMENT_BYTES }
    }

    /// The port that the system has last given to a node that asks for any. The other managers look for the node there.
    #[doc(hidden)]
    pub fn former_port(&self) -> Option<u16> {
        self.read_text(PORT_FILE).ok()??.trim().parse().ok()
    }

    /// Stores the port for [`Self::former_port`], if there is one. The node can run without that.
    #[doc(hidden)]
    pub fn remember_port(&self, port: Option<u16>) {
        if let Some(port) = port.filter(|port| self.former_port() != Some(*port))
            && let Err(error) = self.replace(PORT_FILE, format!("{port}\n").as_bytes())
        {
            warn!("{error}");
        }
    }

    /// Marks a new directory (one without `node.json`) with the last version that has changed the defaults of a node.
    pub fn mark_new(&self) -> Result<(), StartError> {
        self.replace(DEFAULTS_FILE, b"0.6.0\n")
    }

    /// Replaces a file of the directory, durably.
    pub fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), StartError> {
        let path = self.path.join(name);
        // On a full disk, use the space reserved for the Raft log: a manager must be able to start, so that it can
        // compact its log.
        let replace = || files::replace(self.disk.as_ref(), &path, bytes);
        wal::with_reserve(self.disk.as_ref(), &self.raft(), replace).map_err(|error| {
            StartError::new(StartFailure::Internal, format!("cannot write {}", path.display()), error, IO_HINT)
        })
    }

    /// Removes the log and keys of an unfinished first start.
    pub fn wipe_unfinished(&self) -> Result<(), StartError> {
        for name in ["raft", "pki", "peers.json"] {
            skep_base::sys::tree::remove(&self.path.join(name)).map_err(|error| {
                let what = format!("cannot remove {}/{name} of a start that did not finish", self.path.display());
                StartError::new(StartFailure::Internal, what, error, IO_HINT)
            })?;
        }
        Ok(())
    }

    /// Makes the directory new again after an unfinished first start.
    #[doc(hidden)]
    pub fn forget_first_start(&self) -> Result<(), StartError> {
        self.wipe_unfinished()?;
        let path = self.path.join(NODE_FILE);
        // A log without `node.json` would be taken for damage, so the log must be gone durably first.
        self.disk.sync_dir(&self.path).and_then(|()| std::fs::remove_file(&path)).map_err(|error| {
            StartError::new(StartFailure::Internal, format!("cannot remove {}", path.display()), error, IO_HINT)
        })
    }

    /// Reads a text file in the directory; `None` if it does not exist.
    pub fn read_text(&self, name: &str) -> Result<Option<String>, StartError> {
        match std::fs::read_to_string(self.path.join(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let what = format!("cannot read {}", self.path.join(name).display());
                Err(StartError::new(StartFailure::Internal, what, error, IO_HINT))
            }
        }
    }
}

/// Locks the directory until the result is dropped, so that no node can start on it. Fails if a node is running there.
pub fn lock_data_dir(path: &Path) -> Result<impl Sized + use<>, StartError> {
    DataDir::lock(Arc::new(RealDisk), path)
}

/// Whether the node runs built-in containers if nobody has chosen and no engine is in use. A node keeps the default that it
/// was created with: version 0.1.0 had no such containers, and until 0.6.0 an installed Podman counted as a choice.
pub fn defaults_to_builtin(dir: &Path, has_podman: bool) -> bool {
    if !dir.join(NODE_FILE).exists() {
        return true;
    }
    std::fs::read(dir.join(DEFAULTS_FILE)).is_ok_and(|version| !(has_podman && version.starts_with(b"0.3.0")))
}

fn cannot_use(path: &Path) -> String {
    format!("cannot use the data directory {}", path.display())
}

/// Creates a directory and its missing parents. Syncs each new entry, because acknowledged writes will depend on it.
fn create(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    // Always sync the entry of `path` itself: its creator may have been killed before syncing it.
    let is_new = |at: &&Path| *at == path || !at.as_os_str().is_empty() && !at.exists();
    let new: Vec<&Path> = path.ancestors().take_while(is_new).collect();
    disk.create_dir(path)?;
    for path in new {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        match disk.sync_dir(parent) {
            // The parent may be writable but not readable, and some file systems cannot sync directories.
            Err(error) if !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(())
}
