//! `skep backup restore`: creates a single-manager swarm in an empty directory from the state in a backup.
//!
//! The manager gets a new identity, signed by the restored root, because the manager that made the backup may still be
//! running. For the same reason, all former members are dropped and a new lineage starts.
//!
//! `node.json` says `restoring` before any data is written, and `member` at the end. An interrupted restore can
//! therefore be repeated, and `skep run` refuses its leftovers.

use std::path::Path;
use std::sync::Arc;

use super::rebuild::{self, Successor};
use crate::common::description::describe;
use crate::common::{StartError, StartFailure};
use crate::datadir;
use crate::datadir::{DataDir, NodeFile, Phase};
use skep_base::pki::KeyFile;
use skep_base::pki::seal::DataKey;
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::files::{Disk, RealDisk};
use skep_base::sys::time::wall_ms;
use skep_base::types::object::NodeState;
use skep_base::types::{ClusterId, Lineage, NodeId, RaftId, Revision, Status, Term};
use skep_consensus::store::State;
use skep_manager::ca;

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The new manager's node id.
    pub node_id: NodeId,
    /// The new manager's Raft id.
    pub raft_id: RaftId,
    /// The swarm's id, which is unchanged.
    pub cluster_id: ClusterId,
    /// The new lineage.
    pub lineage: Lineage,
    /// The first revision of the new lineage.
    pub revision: Revision,
    /// The manager's advertised address.
    pub addr: String,
}

fn what(path: &Path) -> String {
    format!("cannot restore to {}", path.display())
}

/// Checks that `state` can be restored to `path`. Writes nothing.
pub fn check(path: &Path, state: &State) -> Result<(), StartError> {
    newcomer(path, state, None)?;
    check_empty(path)
}

/// The part of [`check`] that needs no state.
#[doc(hidden)]
pub fn check_empty(path: &Path) -> Result<(), StartError> {
    let entries = match std::fs::read_dir(path) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            return Err(StartError::new(StartFailure::Internal, what(path), error, "choose another with --data-dir"));
        }
    };
    let names: Vec<String> = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    if datadir::phase(path) == Some(Phase::Restoring) {
        return Ok(());
    }
    match names.iter().find(|name| !datadir::is_harmless(path, name)) {
        Some(name) => Err(taken(path, &format!("it is not empty: it holds {name}"))),
        None => Ok(()),
    }
}

fn taken(path: &Path, why: &str) -> StartError {
    StartError::refused(
        what(path),
        why,
        "choose an empty directory with --data-dir, or stop this one's tasks \
         (`skep shim --stop --data-dir DIR`) and move it away (keep it: it holds the node's volumes)",
    )
}

/// The placeholder address for a restore without an advertise address. The manager reports its real address when it
/// starts.
pub const PLACEHOLDER_ADDR: &str = "127.0.0.1:4242";

/// Restores `state` to `path`. `name` is the new manager's name, by default the host name.
pub fn restore(path: &Path, state: State, name: Option<String>, addr: &str) -> Result<Restored, StartError> {
    restore_with(path, state, name, addr, || Ok(()))
}

/// As [`restore`]. `add_files` runs while the directory is locked and marked as unfinished.
#[doc(hidden)]
pub fn restore_with<E: From<StartError>>(
    path: &Path,
    state: State,
    name: Option<String>,
    addr: &str,
    add_files: impl FnOnce() -> Result<(), E>,
) -> Result<Restored, E> {
    let (dir, file) = begin(Arc::new(RealDisk), path, &state, addr)?;
    add_files()?;
    let segment_bytes = dir.segment_bytes(file.profile);
    Ok(finish(Arc::new(RealDisk), (dir, file), state, name, addr, segment_bytes)?)
}

fn internal(path: &Path, why: &dyn std::fmt::Display) -> StartError {
    let hint = "make room or repair the disk, and run the same command again";
    StartError::new(StartFailure::Internal, what(path), why, hint)
}

fn unwritten(path: &Path, error: StartError) -> StartError {
    match error.failure {
        StartFailure::Internal => internal(path, &format_args!("{}: {}", error.what, error.why)),
        _ => error,
    }
}

/// Locks the directory, and marks it as unfinished.
fn begin(disk: Arc<dyn Disk>, path: &Path, state: &State, addr: &str) -> Result<(DataDir, NodeFile), StartError> {
    check(path, state)?;
    let unwritten = |error| unwritten(path, error);
    let dir = DataDir::open_on(disk, path)?;
    match dir.read().map_err(unwritten)?.map(|file| file.phase) {
        None => {}
        Some(Phase::Restoring) => dir.wipe_unfinished().map_err(unwritten)?,
        Some(_) => return Err(taken(path, "it already holds a manager")),
    }
    crate::datadir::bootstrap::time(what(path))?;
    let cluster = state.cluster().ok_or_else(|| internal(path, &"the backup holds no swarm"))?;
    let mut file = NodeFile::new(Phase::Restoring, cluster.spec.raft.profile);
    file.advertise = Some(addr.to_owned()).filter(|addr| addr != PLACEHOLDER_ADDR);
    dir.mark_new().and_then(|()| dir.write(&file)).map_err(unwritten)?;
    Ok((dir, file))
}

fn finish(
    disk: Arc<dyn Disk>,
    (dir, mut file): (DataDir, NodeFile),
    state: State,
    name: Option<String>,
    addr: &str,
    segment_bytes: u64,
) -> Result<Restored, StartError> {
    let path = dir.path();
    let unwritten = |error| unwritten(path, error);
    let cluster = state.cluster().expect("`begin` has checked it");
    let cluster_id = cluster.id;
    let root_pem = cluster.root_ca.certificate.clone();
    let mut entropy = OsEntropy;
    let (mut node, identity) = newcomer(path, &state, name)?;
    let node_id = node.id;
    node.status.state = NodeState::Ready;
    addr.clone_into(&mut node.status.addr);
    // Store the keys in plaintext. The manager seals them once it runs, when the operator can ask it for the unlock
    // key.
    let keys =
        dir.create_keys(KeyFile::new(identity.key().clone(), DataKey::generate(&mut entropy))).map_err(unwritten)?;
    dir.write_certificate(&identity, &root_pem).map_err(unwritten)?;
    let lineage = Lineage(entropy.next_u128());
    // A backup holds only applied entries, which are committed.
    let known = state.revision();
    let successor = Successor { node_id, addr: addr.to_owned(), node: Some(node), lock: None, voted: Term(0), known };
    let (state, raft_id) = rebuild::succeed(state, lineage, successor, wall_ms(), &mut entropy);
    let revision = state.revision();
    let random: &dyn Fn() -> Box<dyn Entropy> = &|| Box::new(OsEntropy);
    rebuild::write_log(disk, &dir.raft(), &keys.keyring(), state, segment_bytes, random)
        .map_err(|error| internal(path, &error))?;
    file.phase = Phase::Member;
    file.node_id = Some(node_id);
    file.cluster_id = Some(cluster_id);
    file.raft_id = Some(raft_id);
    file.parent_lineage = file.lineage.replace(lineage);
    if let Err(error) = dir.write(&file) {
        // The new `node.json` may be in place although its sync failed. The restore has then taken effect.
        let decided = dir.read().is_ok_and(|found| found.is_some_and(|found| found.phase == Phase::Member));
        if !decided {
            return Err(unwritten(error));
        }
        let why = format!("its last write may not be durable: {}", error.why);
        let hint = "repair the disk and start it with `skep run`; if that says that a restore was not finished, run \
             the same command again";
        return Err(StartError::new(StartFailure::Internal, what(path), why, hint));
    }
    Ok(Restored { node_id, raft_id, cluster_id, lineage, revision, addr: addr.to_owned() })
}

/// Creates a new manager identity, with a certificate signed by the restored root.
fn newcomer(
    path: &Path,
    state: &State,
    name: Option<String>,
) -> Result<(skep_base::types::object::Node, skep_base::pki::NodeIdentity), StartError> {
    let refused = |status: Status| {
        let hint = "this backup cannot start a swarm: use a backup from another time";
        StartError::refused(what(path), &status.message, hint)
    };
    let cluster = state.cluster().ok_or_else(|| {
        StartError::refused(what(path), "the backup holds no swarm", "use a backup of a manager that was ready")
    })?;
    let node_id = NodeId(OsEntropy.next_u128());
    ca::succeed(cluster, node_id, describe(name.as_deref()), wall_ms(), &mut OsEntropy).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Node};
    use skep_base::sys::testing::{FAULTS, FaultyDisk};
    use skep_base::types::Kind;
    use skep_base::types::object::Profile;

    /// The state of a swarm with a root that can sign.
    fn state() -> State {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(Config::local(dir.path())).unwrap();
        node.stop(std::time::Duration::from_secs(5));
        drop(node);
        let recovery =
            crate::recovery::recover::Recovery::open(dir.path(), crate::recovery::recover::Basis::Log, None).unwrap();
        recovery.into_state()
    }

    #[test]
    fn a_restore_that_was_cut_off_is_no_manager_and_is_begun_again() {
        let state = state();
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("new");
        // Simulate a crash just before the end of the restore.
        let restored = restore(&path, state.clone(), None, "a:1").unwrap();
        let opened = DataDir::open(&path).unwrap();
        let file = opened.read().unwrap().unwrap();
        opened.write(&NodeFile::new(Phase::Restoring, Profile::Lan)).unwrap();
        drop(opened);
        let error = Node::start(Config::local(&path)).unwrap_err();
        assert_eq!(error.failure, StartFailure::Refused);
        assert!(error.why.contains("restore") && error.hint.contains("skep backup restore"), "{error:?}");
        // Simulate a crash while the log was written.
        std::fs::remove_file(path.join("raft").join("spare")).ok();
        std::fs::write(path.join("raft").join("wal-00000000000000000001"), b"half").unwrap();
        let again = restore(&path, state.clone(), None, "a:1").unwrap();
        assert_ne!(again.node_id, restored.node_id);
        assert_ne!(Some(again.lineage), file.lineage);
        assert!(datadir::is_just_restored(&path));
        let node = Node::start(Config::local(&path)).unwrap();
        assert!(!datadir::is_just_restored(&path));
        assert_eq!((node.node_id(), node.raft_id()), (again.node_id, again.raft_id));
        node.stop(std::time::Duration::from_secs(5));
        // A completed restore is not overwritten.
        let error = restore(&path, state, None, "a:1").unwrap_err();
        assert!(error.failure == StartFailure::Refused && error.why.contains("not empty"), "{error:?}");
    }

    const SEGMENT_BYTES: u64 = 64 << 10;

    fn small(disk: impl Disk + 'static, path: &Path, state: State) -> Result<Restored, StartError> {
        let disk: Arc<dyn Disk> = Arc::new(disk);
        finish(disk.clone(), begin(disk, path, &state, "a:1")?, state, None, "a:1", SEGMENT_BYTES)
    }

    #[test]
    fn whichever_call_of_a_restore_fails_it_is_done_or_can_be_given_again() {
        let state = state();
        let root = tempfile::tempdir().unwrap();
        let whole = FaultyDisk::new(RealDisk, None);
        small(whole.clone(), &root.path().join("whole"), state.clone()).unwrap();
        let calls = whole.calls();
        assert!(calls > 40, "{calls}");
        let mut again = 0;
        let mut done = 0;
        for at in 1..=calls {
            for fault in FAULTS {
                let what = format!("call {at} with {fault:?}");
                let path = root.path().join("faulty");
                let result = small(FaultyDisk::new(RealDisk, Some((at, fault))), &path, state.clone());
                // The next start follows the phase on disk, regardless of what the command returned.
                if datadir::phase(&path) == Some(Phase::Member) {
                    done += 1;
                } else {
                    let error = result.as_ref().unwrap_err();
                    assert!(error.hint.contains("again") || error.hint.contains("--data-dir"), "{what}: {error:?}");
                    small(RealDisk, &path, state.clone()).unwrap_or_else(|error| panic!("{what}: {error:?}"));
                    again += 1;
                }
                let recovery =
                    crate::recovery::recover::Recovery::open(&path, crate::recovery::recover::Basis::Log, None)
                        .unwrap_or_else(|error| panic!("{what}: {error:?}"));
                assert_eq!(recovery.found().objects, objects(&state), "{what}");
                drop(recovery);
                std::fs::remove_dir_all(&path).unwrap();
            }
        }
        assert!(again > 100 && done > 0, "{again} {done}");
    }

    /// The object counts expected after a restore, which adds one node.
    fn objects(state: &State) -> Vec<(Kind, u64)> {
        let count = |kind| state.count(kind) as u64 + u64::from(kind == Kind::Node);
        Kind::ALL.into_iter().map(|kind| (kind, count(kind))).filter(|(_, count)| *count > 0).collect()
    }

    #[test]
    fn a_check_touches_nothing() {
        let state = state();
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("new");
        check(&path, &state).unwrap();
        assert!(!path.exists());
        std::fs::create_dir(&path).unwrap();
        check(&path, &state).unwrap();
        std::fs::create_dir(path.join("lost+found")).unwrap();
        check(&path, &state).unwrap();
        std::fs::write(path.join("holiday.jpg"), b"x").unwrap();
        assert!(check(&path, &state).unwrap_err().why.contains("holiday.jpg"));
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 2);
    }
}
