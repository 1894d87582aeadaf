//! `node.json`: the node's identity and setup phase, and what can be read of it without the directory's lock.

use std::io;
use std::path::Path;

use rustix::io::Errno;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::{DataDir, IO_HINT};
use crate::common::{StartError, StartFailure};
use skep_base::sys::files;
use skep_base::types::object::Profile;
use skep_base::types::{ChangeId, ClusterId, Lineage, NodeId, RaftId, Revision};

/// The file that holds the node's identity and setup phase.
pub const NODE_FILE: &str = "node.json";
/// The format of `node.json`.
const FORMAT: u32 = 1;

/// How far a node's setup has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// A new swarm is being created. The directory's contents can still be discarded.
    Founding,
    /// The node is requesting a certificate, or has one but has not joined yet.
    Joining,
    /// A backup is being restored. The directory's contents can still be discarded.
    Restoring,
    /// A manager: a member of the Raft group.
    Member,
    /// A worker: part of the swarm, and not of the Raft group.
    Worker,
}

/// The contents of `node.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFile {
    /// The format of this file.
    pub format: u32,
    /// The oldest format a reader must understand.
    pub min_reader: u32,
    /// How far the node's setup has progressed.
    pub phase: Phase,
    /// The node's id, once it has a certificate.
    pub node_id: Option<NodeId>,
    /// The swarm's id, once the node has a certificate.
    pub cluster_id: Option<ClusterId>,
    /// The node's id in the Raft group.
    pub raft_id: Option<RaftId>,
    /// The address advertised at the first start, unless it defaulted to the listen address, or the one that the running
    /// node has followed to. It is saved because a later start may run before the network is up, or find more addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise: Option<String>,
    /// The lineage of the node's log.
    pub lineage: Option<Lineage>,
    /// The previous lineage, after a recovery.
    pub parent_lineage: Option<Lineage>,
    /// The boot counter, incremented and synced at each start.
    pub boot: u64,
    /// The swarm's timing profile.
    pub profile: Profile,
    /// The id of the certificate request. It is reused after a crash, so that the swarm creates only one node.
    pub request: Option<(ChangeId, Revision)>,
    /// The manager address given with `--join`.
    pub join: Option<String>,
    /// Describes the part of the log that a repair cut off. Those entries may have been acknowledged, so a member with
    /// this field set must never vote again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repaired: Option<String>,
    /// Set to the reason when peers find that this member has lost acknowledged writes. It then never starts as a
    /// member again, because a restart raises the boot counter and peers might then accept the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced: Option<String>,
    /// The name under which to keep the old log. Set while a recovery's replacement of the log is committed but
    /// unfinished. `raft/` is renamed to this name, and `raft.next/` replaces it. The other fields already describe the
    /// new log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_log: Option<String>,
    /// The certificates to install in `pki/` together with the new log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_certificate: Option<Issued>,
    /// The operator ran `skep leave` on this node, so the node does not try to continue as a worker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
}

/// A certificate chain for the node's existing key, and the root certificate to trust.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// For `pki/node.crt`, PEM.
    pub chain: String,
    /// For `pki/root.crt`, PEM.
    pub root: String,
}

impl NodeFile {
    /// The file of a new node, which has no ids yet.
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

impl DataDir {
    /// Reads `node.json`; `None` if it does not exist.
    pub fn read(&self) -> Result<Option<NodeFile>, StartError> {
        let path = self.path.join(NODE_FILE);
        let what = || format!("cannot read {}", path.display());
        let damaged = |why: String| StartError::new(StartFailure::Damaged, what(), why, NODE_FILE_HINT);
        let bytes = match files::read(self.disk.as_ref(), &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
                return Err(damaged(format!("the disk cannot read it: {error}")));
            }
            Err(error) => return Err(StartError::new(StartFailure::Internal, what(), error, IO_HINT)),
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
        // The next start would overflow the counter, and peers reject a counter that went back.
        if file.boot == u64::MAX {
            return Err(damaged("its boot counter is out of range".to_owned()));
        }
        Ok(Some(file))
    }

    /// Replaces `node.json`, durably.
    pub fn write(&self, file: &NodeFile) -> Result<(), StartError> {
        let _writing = self.writing.lock();
        self.replace(NODE_FILE, &encode(file))
    }

    /// Changes `node.json`, if it exists.
    pub fn update(&self, change: impl FnOnce(&mut NodeFile)) -> Result<(), StartError> {
        let _writing = self.writing.lock();
        let Some(mut file) = self.read()? else { return Ok(()) };
        change(&mut file);
        self.replace(NODE_FILE, &encode(&file))
    }
}

/// The bytes of `node.json`.
pub fn encode(file: &NodeFile) -> Vec<u8> {
    serde_json::to_vec_pretty(file).expect("plain data")
}

/// Whether the directory's node has joined a swarm, as manager or worker, and so needs no token. Also false if the
/// directory cannot be read; starting the node reports that error.
pub fn is_member(path: &Path) -> bool {
    start(path).is_some_and(|start| match start.phase {
        Phase::Member | Phase::Worker => true,
        // The node id is saved after the certificate, so a node with an id needs no token. That includes a worker that
        // is being promoted.
        Phase::Joining => start.node_id.is_some(),
        Phase::Founding | Phase::Restoring => false,
    })
}

/// Whether the node of the directory is a worker.
pub fn is_worker(path: &Path) -> bool {
    phase(path) == Some(Phase::Worker)
}

/// The address that the directory's node advertised at its first start, if recorded.
pub fn first_advertised(path: &Path) -> Option<String> {
    start(path)?.advertise
}

/// Whether the directory holds a manager that a restore has made, and that has never run.
pub fn is_just_restored(path: &Path) -> bool {
    let file = std::fs::read(path.join(NODE_FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    file.is_some_and(|file: NodeFile| file.phase == Phase::Member && file.boot == 0)
}

/// The manager that the directory's node has joined through, if it did not create the swarm.
pub fn joined_through(path: &Path) -> Option<String> {
    start(path)?.join
}

/// The phase in `node.json`; `None` if the file is missing or unreadable.
pub fn phase(path: &Path) -> Option<Phase> {
    start(path).map(|start| start.phase)
}

/// The fields of [`NodeFile`] that are needed before a start. They parse regardless of the file's format version.
#[derive(Deserialize)]
struct Start {
    phase: Phase,
    node_id: Option<IgnoredAny>,
    advertise: Option<String>,
    join: Option<String>,
}

fn start(path: &Path) -> Option<Start> {
    let bytes = std::fs::read(path.join(NODE_FILE)).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// The hint for a missing or unreadable `node.json`.
pub(super) const NODE_FILE_HINT: &str = "restore node.json as it was at the last start (a manager with an older copy is rejected), or \
     stop the node's tasks (`skep shim --stop --data-dir DIR`), move the whole directory aside (keep it: it holds \
     the node's volumes) and join again; if this was the last manager, use `skep recover`";

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::pki::testing::NODE;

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
}
