//! The state directory: its lock, `node.json`, and the key files.
//!
//! ```text
//! LOCK                     held while a process uses the directory
//! node.json                who this node is and how far its start has come
//! defaults                 the directory was begun by version 0.3.0 or later, and has its defaults for ports
//! ports.json               what `skep doctor` says of the ports
//! peers.json               the newest start seen of each peer
//! managers.json            where the managers are, for a node that has no log to tell it
//! pki/root.crt node.crt    the swarm's root and this node's chain (`node.crt.next` while it is replaced)
//! pki/node.key             this node's key, and the keys that seal what is on disk (`keys`)
//! raft/                    log and snapshots (`wal`)
//! raft.next/               a log that is to take its place (`replace`)
//! ```
//!
//! `node.json` is written before the keys and the log of a new node and again when it has become a member: a start that a crash
//! cut off is begun again, and a directory whose log is there but whose `node.json` is not is never taken for a new one.

pub mod bootstrap;
pub mod credential_store;
pub mod keys;
pub mod managers;
pub mod open;
pub mod purge;
pub mod replace;
mod retired;

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use self::keys::{KEY_FILE, KeyStore};
use self::replace::NEXT_LOG;
use crate::base::pki::{self, KeyFile, NodeIdentity, UnlockKey};
use crate::base::sys::files::{self, Disk, RealDisk};
use crate::base::sys::time::wall_ms;
use crate::base::types::object::Profile;
use crate::base::types::{ChangeId, ClusterId, Lineage, NodeId, RaftId, Revision};
use crate::consensus::wal;
use crate::node::common::exposure::{DEFAULTS_FILE, NOTES_FILE};
use crate::node::common::{StartError, StartFailure};
use crate::worker::agent;

pub(in crate::node) use retired::RETIRED_WITHIN;
pub use retired::retired_logs;

/// Who this node is and how far its start has come.
pub const NODE_FILE: &str = "node.json";
/// The format of `node.json`.
const FORMAT: u32 = 1;

/// How far a node's start has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// A new swarm is being made; nothing is worth keeping yet.
    Founding,
    /// A certificate is being asked for, or is there, and the swarm has not taken the node in yet.
    Joining,
    /// A backup is being restored; nothing is worth keeping yet.
    Restoring,
    /// A member.
    Member,
    /// A worker: part of the swarm, and not of the Raft group.
    Worker,
}

/// `node.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFile {
    /// The format of this file.
    pub format: u32,
    /// The oldest format a reader must understand.
    pub min_reader: u32,
    /// How far the start has come.
    pub phase: Phase,
    /// The node.
    pub node_id: Option<NodeId>,
    /// The swarm.
    pub cluster_id: Option<ClusterId>,
    /// Its place in the Raft group.
    pub raft_id: Option<RaftId>,
    /// Where others were told to reach it at its first start, when that was not the address it listens on. A later start may
    /// come before the network, or find more addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// Its history.
    pub lineage: Option<Lineage>,
    /// The history before, after a recovery.
    pub parent_lineage: Option<Lineage>,
    /// Raised and synced at each start.
    pub boot: u64,
    /// Timing.
    pub profile: Profile,
    /// The request for a certificate: the same one is sent again after a crash, and gives the same node.
    pub request: Option<(ChangeId, Revision)>,
    /// Where the swarm was to be joined.
    pub join: Option<String>,
    /// What was cut off when the log was repaired. It may have been acknowledged, so that a member with this mark must
    /// not take part in the group again: it would vote without what it had promised to remember.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repaired: Option<String>,
    /// Why this member must not take part again: it had forgotten what it had acknowledged, as the others found. One more start
    /// does not mend that, and has a number that they may not know better than to welcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced: Option<String>,
    /// The log in `raft.next/` is the one that the rest of this file is about: it is to take the place of `raft/`, which is
    /// kept under this name. Set from the moment that decides until all is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_log: Option<String>,
    /// What is to take its place in `pki/` with that log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_certificate: Option<Issued>,
    /// A person took the node out of the group here: it does not ask whether it is a worker now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
}

/// A node's certificate for the key that it has, and the root to trust with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// For `pki/node.crt`, PEM.
    pub chain: String,
    /// For `pki/root.crt`, PEM.
    pub root: String,
}

impl NodeFile {
    /// A node that begins.
    pub fn new(phase: Phase, profile: Profile) -> Self {
        Self {
            format: FORMAT,
            min_reader: FORMAT,
            phase,
            node_id: None,
            cluster_id: None,
            raft_id: None,
            advertise: None,
            lineage: None,
            parent_lineage: None,
            boot: 0,
            profile,
            request: None,
            join: None,
            repaired: None,
            fenced: None,
            replaced_log: None,
            replaced_certificate: None,
            left: false,
        }
    }
}

/// What stands in a new state directory besides ours without meaning that it is somebody else's.
/// Some of it a node writes that ends, when somebody has moved the rest away already.
/// The shim makes its folder before the daemon starts, where it has a unit of its own.
const HARMLESS: [&str; 12] = [
    DEFAULTS_FILE,
    ".defaults.new",
    NOTES_FILE,
    "shim",
    "containers",
    "lost+found",
    "LOCK",
    "skep.sock",
    "docker.sock",
    ".node.json.new",
    "stopped.json",
    ".stopped.json.new",
];
/// What version control, packages, file managers and storage systems put into a directory that is otherwise empty.
const PLACEHOLDERS: [&str; 8] =
    [".keep", ".gitkeep", ".gitignore", ".placeholder", ".DS_Store", ".snapshot", ".snapshots", ".zfs"];
/// After a file could not be read or written.
const MEND: &str = "check the disk (`df`, `dmesg`) and the permissions, then run the same command again";
/// After `node.json` is missing or unreadable.
const LOST: &str = "restore node.json as it was at the last start (a manager with an older copy is rejected), or \
     stop the node's tasks (`skep shim --stop --data-dir DIR`), move the whole directory aside and join again; if \
     this was the last manager, use `skep recover`";
const OURS: [&str; 5] = [NODE_FILE, "peers.json", "managers.json", "pki", "raft"];

/// An open state directory, which no other process can open.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// What is kept is written through it, so that a test can let any system call fail.
    disk: Arc<dyn Disk>,
    /// Holds the lock.
    _lock: File,
}

impl DataDir {
    /// Opens the directory, making it if it is missing, and locks it.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        Self::open_on(Arc::new(RealDisk), path)
    }

    /// As [`Self::open`], on a disk that works on real paths.
    pub fn open_on(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, StartError> {
        let dir = Self::lock(disk, path)?;
        dir.settle()?;
        Ok(dir)
    }

    /// As [`Self::open_on`], for a manager that nobody else can replace, and what `node.json` holds. When that file is lost,
    /// the manager's certificate and the beginning of its log tell what is needed to begin a new history, and nothing names its place
    /// among the members.
    pub fn rescue(disk: Arc<dyn Disk>, path: &Path) -> Result<(Self, Option<NodeFile>), StartError> {
        let dir = Self::lock(disk, path)?;
        match dir.settle().and_then(|()| dir.read()) {
            Ok(file) => Ok((dir, file)),
            Err(error) if error.failure == StartFailure::Damaged => {
                let hint = "restore the file from a copy of the directory, or restore the swarm with `skep backup \
                     restore FILE`";
                let file =
                    dir.member_by_its_log().ok_or_else(|| StartError { hint: hint.to_owned(), ..error.clone() })?;
                warn!("{}: {}; taking this manager's identity from its certificate and log", error.what, error.why);
                Ok((dir, Some(file)))
            }
            Err(error) => Err(error),
        }
    }

    fn member_by_its_log(&self) -> Option<NodeFile> {
        let lineage = wal::lineage_of(self.disk.as_ref(), &self.raft())?;
        let identity = pki::identity_of_pem(&self.read_text("pki/node.crt").ok()??).ok()?;
        Some(NodeFile {
            node_id: Some(identity.node_id),
            cluster_id: Some(identity.cluster_id),
            lineage: Some(lineage),
            // Nodes that knew it before turn away a count that went back: more than there can have been.
            boot: wall_ms(),
            ..NodeFile::new(Phase::Member, Profile::Lan)
        })
    }

    /// Takes the directory, making it if it is missing. Nothing in it has been looked at.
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
            // A disk that can no longer be written is looked at all the same.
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
                // It may be about to end: killed, and held by a disk that does not answer.
                return Err(StartError::new(StartFailure::Unavailable, what(), why, hint));
            }
            Err(error) => return Err(fail(error.into())),
        }
        Ok(Self { path: path.to_owned(), disk, _lock: lock })
    }

    /// Refuses what is not ours, and finishes what a crash cut off.
    fn settle(&self) -> Result<(), StartError> {
        self.refuse_foreign(&cannot_use(&self.path))?;
        self.finish_replacement()?;
        self.finish_all_retiring()
            .map_err(|error| StartError::new(StartFailure::Internal, cannot_use(&self.path), error, MEND))
    }

    fn refuse_foreign(&self, what: &str) -> Result<(), StartError> {
        let internal = |error: io::Error| StartError::new(StartFailure::Internal, what, error, MEND);
        if self.path.join(NODE_FILE).exists() {
            return Ok(());
        }
        let name = |entry: io::Result<std::fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        let names: io::Result<Vec<String>> = std::fs::read_dir(&self.path).map_err(internal)?.map(name).collect();
        let names = names.map_err(internal)?;
        // Whatever else somebody put beside it. Others have directories for certificates too.
        let is_ours = |name: &str| OURS.contains(&name) && (name != "pki" || self.path.join(KEY_FILE).exists());
        if let Some(name) = names.iter().find(|name| is_ours(name)) {
            let why = format!("it holds {name} but no node.json: some of its files were removed");
            return Err(StartError::new(StartFailure::Damaged, what, why, LOST));
        }
        match names.iter().find(|name| !is_harmless(&self.path, name)) {
            Some(name) => {
                let why = format!("it holds {name}, which does not belong to skep");
                Err(StartError::refused(what, why, "choose an empty directory with --data-dir"))
            }
            None => Ok(()),
        }
    }

    /// A crash within a recovery, after it was decided: does the rest.
    fn finish_replacement(&self) -> Result<(), StartError> {
        let Some(file) = self.read()? else { return Ok(()) };
        let finished = replace::finish(self.disk.as_ref(), &self.path, &file).map_err(|error| {
            let what = format!("cannot finish the recovery of {}", self.path.display());
            StartError::new(StartFailure::Internal, what, error, MEND)
        })?;
        if finished.is_some() {
            warn!("finished an interrupted recovery of {}", self.path.display());
        }
        // One that was interrupted before it was decided on leaves the log that it had begun.
        if let Err(error) = crate::base::sys::tree::remove(&self.path.join(NEXT_LOG)) {
            warn!("{NEXT_LOG} cannot be removed: {error}");
        }
        Ok(())
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// What the directory lies on.
    pub fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    /// Log and snapshots.
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// Who this node is; `None` in an empty directory.
    pub fn read(&self) -> Result<Option<NodeFile>, StartError> {
        let path = self.path.join(NODE_FILE);
        let what = || format!("cannot read {}", path.display());
        let damaged = |why: String| StartError::new(StartFailure::Damaged, what(), why, LOST);
        let bytes = match files::read(self.disk.as_ref(), &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
                return Err(damaged(format!("the disk cannot read it: {error}")));
            }
            Err(error) => return Err(StartError::new(StartFailure::Internal, what(), error, MEND)),
        };
        let value: serde_json::Value =
            serde_json::from_slice(&bytes).map_err(|error| damaged(format!("it is not JSON ({error})")))?;
        let min_reader = value.get("min_reader").and_then(serde_json::Value::as_u64).unwrap_or(0);
        if min_reader > u64::from(FORMAT) {
            let why = format!("it was written by a newer skep (format {min_reader}, this one reads up to {FORMAT})");
            return Err(StartError::refused(what(), why, "install the newer skep again"));
        }
        let file: NodeFile =
            serde_json::from_value(value).map_err(|error| damaged(format!("it is malformed ({error})")))?;
        // The next start counts one further, and peers refuse a count that went back.
        if file.boot == u64::MAX {
            return Err(damaged("its boot counter is out of range".to_owned()));
        }
        Ok(Some(file))
    }

    /// Replaces `node.json`, durably.
    pub fn write(&self, file: &NodeFile) -> Result<(), StartError> {
        self.replace(NODE_FILE, &encode(file))
    }

    /// Gives a directory that has no `node.json` yet the defaults of this version.
    pub fn mark_new(&self) -> Result<(), StartError> {
        self.replace(DEFAULTS_FILE, b"0.3.0\n")
    }

    /// Replaces a file of the directory, durably.
    pub fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), StartError> {
        let path = self.path.join(name);
        // A manager on a full disk must be able to start again, to make room.
        let replace = || files::replace(self.disk.as_ref(), &path, bytes);
        wal::with_reserve(self.disk.as_ref(), &self.raft(), replace).map_err(|error| {
            StartError::new(StartFailure::Internal, format!("cannot write {}", path.display()), error, MEND)
        })
    }

    /// Removes what a start that never finished left behind.
    pub fn wipe_unfinished(&self) -> Result<(), StartError> {
        for name in ["raft", "pki"] {
            crate::base::sys::tree::remove(&self.path.join(name)).map_err(|error| {
                let what = format!("cannot remove {}/{name} of a start that did not finish", self.path.display());
                StartError::new(StartFailure::Internal, what, error, MEND)
            })?;
        }
        Ok(())
    }

    /// Writes a new key file.
    pub fn create_keys(&self, file: KeyFile) -> Result<KeyStore, StartError> {
        KeyStore::create(self.disk.clone(), &self.path, file).map_err(|error| {
            let what = format!("cannot write {}", self.path.join(KEY_FILE).display());
            StartError::new(StartFailure::Internal, what, error, MEND)
        })
    }

    /// What the key file holds, with the unlock key if it takes one; `None` when there is none.
    pub fn open_keys(&self, key: Option<&UnlockKey>) -> Result<Option<KeyStore>, StartError> {
        Ok(keys::open(&self.path, key)?.map(|file| self.keys(file)))
    }

    /// The key file that was read from here and holds this.
    pub fn keys(&self, file: KeyFile) -> KeyStore {
        KeyStore::new(self.disk.clone(), &self.path, file)
    }

    /// Writes the node's chain and the swarm's root. Their key comes first: a chain without its key is of no use.
    pub fn write_certificate(&self, identity: &NodeIdentity, root_pem: &str) -> Result<(), StartError> {
        self.replace("pki/node.crt", identity.chain_pem().as_bytes())?;
        self.replace("pki/root.crt", root_pem.as_bytes())
    }

    /// Replaces the node's key and its chain, so that a crash leaves either both old ones or both new ones. What else is in
    /// the key file stays.
    pub fn renew_identity(&self, identity: &NodeIdentity, keys: &KeyStore) -> Result<(), StartError> {
        let pki = self.path.join("pki");
        let what = || format!("cannot write {}", pki.join("node.crt").display());
        let internal = |error: io::Error| StartError::new(StartFailure::Internal, what(), error, MEND);
        let write_key = || keys.replace_node_key(identity.key().clone());
        self.settle_identity(keys).map_err(internal)?;
        let replace = || agent::files::replace(self.disk.as_ref(), &pki, identity.chain_pem(), write_key);
        wal::with_reserve(self.disk.as_ref(), &self.raft(), replace).map_err(internal)
    }

    /// After a renewal that failed on the way: finishes or undoes it, as what `keys` holds belongs to the one chain or the other. Else
    /// the next one would write over the only chain of the key in the file.
    fn settle_identity(&self, keys: &KeyStore) -> io::Result<()> {
        let belongs = |chain: &str| {
            keys.change(|_| {})?;
            Ok::<_, io::Error>(NodeIdentity::new(chain, keys.file().node_key).is_ok())
        };
        agent::files::recover(self.disk.as_ref(), &self.path.join("pki"), belongs).map(drop)
    }

    /// Finishes or undoes a replacement of key and chain that a crash cut off. `unlock` opens a key file that is locked.
    pub fn recover_identity(&self, unlock: Option<&UnlockKey>) -> Result<(), StartError> {
        let belongs = |chain: &str| -> Result<bool, Unfinished> {
            let file = keys::open(&self.path, unlock).map_err(Unfinished::Key)?;
            Ok(file.is_some_and(|file| NodeIdentity::new(chain, file.node_key).is_ok()))
        };
        match agent::files::recover(self.disk.as_ref(), &self.path.join("pki"), belongs) {
            Ok(true) => {
                info!("finished installing a new certificate, which the last stop had interrupted")
            }
            Ok(false) => {}
            Err(Unfinished::Key(error)) => return Err(error),
            Err(Unfinished::Io(error)) => {
                let what = format!("cannot look for a new certificate in {}", self.path.join("pki").display());
                return Err(StartError::new(StartFailure::Internal, what, error, MEND));
            }
        }
        Ok(())
    }

    /// A text file of the directory, if it is there.
    pub fn read_text(&self, name: &str) -> Result<Option<String>, StartError> {
        match std::fs::read_to_string(self.path.join(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let what = format!("cannot read {}", self.path.join(name).display());
                Err(StartError::new(StartFailure::Internal, what, error, MEND))
            }
        }
    }
}

/// Why an unfinished replacement could not be judged.
enum Unfinished {
    Key(StartError),
    Io(io::Error),
}

impl From<io::Error> for Unfinished {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// `node.json` as it is written.
pub fn encode(file: &NodeFile) -> Vec<u8> {
    serde_json::to_vec_pretty(file).expect("plain data")
}

/// Keeps every node from starting on the directory until the result is dropped. Fails if one runs there.
pub(crate) fn lock_data_dir(path: &Path) -> Result<impl Sized + use<>, StartError> {
    DataDir::lock(Arc::new(RealDisk), path)
}

/// Whether the directory says that its node has become a part of a swarm, a manager or a worker, and needs no token any more.
/// False also when it cannot be read: whoever starts from it will be told why.
pub fn is_member(path: &Path) -> bool {
    start(path).is_some_and(|start| match start.phase {
        Phase::Member | Phase::Worker => true,
        // The id is written after the certificate. A worker that is being promoted has both.
        Phase::Joining => start.node_id.is_some(),
        Phase::Founding | Phase::Restoring => false,
    })
}

/// Whether the node of the directory is a worker.
pub fn is_worker(path: &Path) -> bool {
    phase(path) == Some(Phase::Worker)
}

/// Where others were told to reach the node of the directory when it began, if that is known.
pub fn first_advertised(path: &Path) -> Option<String> {
    start(path)?.advertise
}

/// How far the directory says that its node has come; `None` also when it cannot be read.
pub(crate) fn phase(path: &Path) -> Option<Phase> {
    start(path).map(|start| start.phase)
}

/// What is needed of [`NodeFile`] before a start, whatever format the rest has.
#[derive(Deserialize)]
struct Start {
    phase: Phase,
    node_id: Option<IgnoredAny>,
    advertise: Option<String>,
}

fn start(path: &Path) -> Option<Start> {
    let bytes = std::fs::read(path.join(NODE_FILE)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// Whether `dir` counts as empty although it holds `name`. Dot files with contents do not: they may mean a home directory.
pub(in crate::node) fn is_harmless(dir: &Path, name: &str) -> bool {
    let is_empty_file =
        || std::fs::symlink_metadata(dir.join(name)).is_ok_and(|file| file.is_file() && file.len() == 0);
    HARMLESS.contains(&name) || PLACEHOLDERS.contains(&name) || name.starts_with('.') && is_empty_file()
}

fn cannot_use(path: &Path) -> String {
    format!("cannot use the data directory {}", path.display())
}

/// Creates a directory and what is missing above it, each with its name durable: what is acknowledged lies below them.
fn create(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    // That of the last one always: whoever made it may have been killed before it was.
    let is_new = |at: &&Path| *at == path || !at.as_os_str().is_empty() && !at.exists();
    let new: Vec<&Path> = path.ancestors().take_while(is_new).collect();
    disk.create_dir(path)?;
    for path in new {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        match disk.sync_dir(parent) {
            // One may make a directory where one may not read, and some file systems sync none.
            Err(error) if !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput) => {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::base::pki::generate_key;
    use crate::base::pki::seal::DataKey;
    use crate::base::pki::testing::{self, CLUSTER, NODE, NOW_MS};
    use crate::base::sys::entropy::SeededEntropy;
    use crate::consensus::wal::tests::faults::{FAULTS, FaultyDisk};

    #[test]
    fn a_count_of_starts_that_could_not_be_raised_is_damage() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let file = |boot| NodeFile { boot, ..NodeFile::new(Phase::Member, Profile::Lan) };
        dir.write(&file(u64::MAX - 1)).unwrap();
        assert_eq!(dir.read().unwrap(), Some(file(u64::MAX - 1)));
        dir.write(&file(u64::MAX)).unwrap();
        let error = dir.read().unwrap_err();
        assert_eq!(error.failure, StartFailure::Damaged);
        assert!(error.to_string().contains("boot counter is out of range"), "{error}");
    }

    #[test]
    fn a_node_needs_no_token_once_it_has_its_certificate() {
        let root = tempfile::tempdir().unwrap();
        let dir = DataDir::open(root.path()).unwrap();
        let check = |phase, node_id, expected: bool| {
            dir.write(&NodeFile { node_id, ..NodeFile::new(phase, Profile::Lan) }).unwrap();
            assert_eq!(is_member(root.path()), expected, "{phase:?} {node_id:?}");
        };
        check(Phase::Joining, None, false);
        check(Phase::Joining, Some(NODE), true);
        check(Phase::Worker, Some(NODE), true);
        check(Phase::Founding, None, false);
    }

    #[test]
    fn whichever_call_of_a_renewal_fails_the_next_attempt_may_be_cut_off_too() {
        let root_ca = testing::root(1);
        let identity = |seed| {
            let key = generate_key(&mut SeededEntropy::new(seed));
            testing::member(&root_ca, key, NODE, CLUSTER, NOW_MS)
        };
        let (first, second, third) = (identity(1), identity(2), identity(3));
        // Gives the number of calls.
        let check = |fault| {
            let root = tempfile::tempdir().unwrap();
            let dir = DataDir::open(root.path()).unwrap();
            dir.write(&NodeFile::new(Phase::Member, Profile::Lan)).unwrap();
            let data_key = DataKey::generate(&mut SeededEntropy::new(4));
            drop(dir.create_keys(KeyFile::new(first.key().clone(), data_key)).unwrap());
            dir.write_certificate(&first, root_ca.certificate_pem()).unwrap();
            drop(dir);
            let disk = FaultyDisk::new(RealDisk, fault);
            // A start that fails changes nothing of it.
            let Ok(dir) = DataDir::open_on(Arc::new(disk.clone()), root.path()) else { return disk.calls() };
            let keys = dir.open_keys(None).unwrap().unwrap();
            let _ = dir.renew_identity(&second, &keys);
            // The next one is cut off when its chain is written and its key is not.
            if dir.settle_identity(&keys).is_ok() {
                std::fs::write(root.path().join("pki/node.crt.next"), third.chain_pem()).unwrap();
            }
            drop(dir);
            let dir = DataDir::open(root.path()).unwrap();
            dir.recover_identity(None).unwrap();
            let key = dir.open_keys(None).unwrap().unwrap().file().node_key;
            let chain = dir.read_text("pki/node.crt").unwrap().unwrap();
            assert!(NodeIdentity::new(&chain, key).is_ok(), "{fault:?}: the key is of another chain");
            disk.calls()
        };
        for at in 1..=check(None) {
            for fault in FAULTS {
                check(Some((at, fault)));
            }
        }
    }

    #[test]
    fn placeholders_do_not_make_a_directory_foreign_but_a_home_directory_is() {
        for (name, contents, is_usable) in
            [(".gitignore", "*", true), (".keep_skep-0", "", true), (".bashrc", "x", false), ("notes", "", false)]
        {
            let dir = tempfile::tempdir().expect("a temporary directory");
            std::fs::write(dir.path().join(name), contents).expect("it is writable");
            assert_eq!(
                DataDir::open(dir.path()).and_then(|dir| dir.refuse_foreign("test")).is_ok(),
                is_usable,
                "{name}"
            );
        }
    }
}
