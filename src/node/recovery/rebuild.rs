//! Turns a recovered or restored state into the data directory of a single-manager swarm with a new lineage.
//!
//! The functions take the disk as a parameter, so that tests can fail any system call. They read no clock.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::datadir::replace::{LOG, exists};
pub use crate::datadir::replace::{NEXT_LOG, ReplaceError, finish, replace_log};
use skep_base::pki::Keyring;
use skep_base::sys::entropy::Entropy;
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::files::Disk;
use skep_base::types::object::Sensitive;
use skep_base::types::object::{MembershipState, Node, NodeState};
use skep_base::types::{
    Change, ChangeId, Kind, Lineage, Member, NodeId, Object, Operation, Outcome, RaftId, Revision, Role, Term,
    Timestamp,
};
use skep_consensus::raft::recover::{self, RecoverError, Recovery, Snapshots};
use skep_consensus::store::State;
use skep_consensus::wal::{self, LogReader, Options, Recovered, Wal, WalError};

/// Replays the whole log, including entries not known to be committed. Returns the state, and the newest revision that
/// is known to be committed.
///
/// If an intact snapshot is newer than the end of the log, returns that snapshot's state, which is fully committed.
/// This happens when a repair has cut the log, or a fetched snapshot was not yet recorded.
pub fn read_all(
    reader: &LogReader,
    recovered: &Recovered,
    snapshots: &Snapshots,
) -> Result<(State, Revision), RecoverError> {
    let Recovery { mut applier, applied, .. } = recover::recover(reader, recovered, snapshots, 0)?;
    let known = applier.store().view(State::revision);
    if !planted(Fault::RecoveredToCommit) {
        recover::replay(&mut applier, reader, applied.next(), recovered.last.index)?;
    }
    let state = applier.store().snapshot();
    let beyond = wal::list_snapshots(snapshots.disk.as_ref(), &snapshots.dir)?;
    let mut beyond = beyond.into_iter().rev().take_while(|index| *index > recovered.last.index);
    match beyond.find_map(|index| snapshots.load(index).ok()) {
        Some(state) => Ok((state.clone(), state.revision())),
        None => Ok((state, known)),
    }
}

/// The only manager of a new lineage.
#[derive(Debug)]
pub struct Successor {
    /// The manager's node id.
    pub node_id: NodeId,
    /// The manager's advertised address, `host:port`.
    pub addr: String,
    /// The manager's node object. If the state already has one, only its certificate is replaced.
    pub node: Option<Node>,
    /// Overrides the state's unlock key. `Some(None)` turns autolock off, and `None` keeps the state's setting.
    pub lock: Option<Option<Sensitive>>,
    /// The newest term that the manager may have voted in.
    pub voted: Term,
    /// The newest revision that the manager knows to be committed.
    pub known: Revision,
}

/// Builds the first state of `lineage` from `state`, with `successor` as the only member. Returns the state and that
/// member's Raft id. The other former managers are marked as down. Workers are marked as awaited, so that leaders give
/// them time to reconnect.
pub fn succeed(
    state: State,
    lineage: Lineage,
    successor: Successor,
    now_ms: u64,
    entropy: &mut dyn Entropy,
) -> (State, RaftId) {
    let Successor { node_id, addr, node: successor_node, lock, voted, known } = successor;
    let dropped: Vec<Member> = state.members().values().filter(|member| member.node_id != node_id).cloned().collect();
    let mut state = state.begin_anew(lineage, node_id, addr.as_str(), voted, known);
    let raft_id = state.member_of(node_id).expect("it is the only member").raft_id;
    let mut operations = Vec::new();
    if let Some(mut node) = stored(&state, node_id) {
        node.status.addr.clone_from(&addr);
        node.status.state = NodeState::Ready;
        node.status.message.clear();
        // Cancel any pending demotion or removal, which would otherwise resume once a second manager joins.
        node.role = Role::Manager;
        node.spec.desired_role = Role::Manager;
        node.spec.membership = MembershipState::Accepted;
        if let Some(Node { certificate, .. }) = successor_node {
            node.certificate = certificate;
        }
        operations.push(Operation::Update(Object::Node(Box::new(node))));
    } else if let Some(node) = successor_node {
        operations.push(Operation::Create(Object::Node(Box::new(node))));
    }
    for mut node in dropped.iter().filter_map(|member| stored(&state, member.node_id)) {
        node.status.state = NodeState::Down;
        node.status.message = format!("{} from {node_id}", Node::DROPPED);
        operations.push(Operation::Update(Object::Node(Box::new(node))));
    }
    let is_worker = |node: &&Node| node.id != node_id && dropped.iter().all(|member| member.node_id != node.id);
    for mut node in state.nodes().filter(is_worker).filter(|node| node.status.state == NodeState::Ready).cloned() {
        Node::AWAITED.clone_into(&mut node.status.message);
        operations.push(Operation::Update(Object::Node(Box::new(node))));
    }
    if let (Some(key), Some(cluster)) = (lock, state.cluster()) {
        let mut cluster = cluster.clone();
        cluster.set_unlock_key(key.as_ref());
        operations.push(Operation::Update(cluster.into()));
    }
    let change = Change {
        id: ChangeId(entropy.next_u128()),
        after: state.revision(),
        time: Timestamp(now_ms),
        term: None,
        operations,
    };
    if !change.operations.is_empty() {
        let term = state.applied().term;
        let (outcome, _) = state.apply_change(change, term);
        assert!(matches!(outcome, Outcome::Committed(_)), "each object was just read: {outcome:?}");
    }
    (state, raft_id)
}

fn stored(state: &State, node_id: NodeId) -> Option<Node> {
    match &state.get(Kind::Node, node_id.into())?.object {
        Object::Node(node) => Some((**node).clone()),
        _ => None,
    }
}

/// Writes the log that begins with `state` to `dir`, durably. What an earlier attempt left there is removed first.
pub fn write_log(
    disk: Arc<dyn Disk>,
    dir: &Path,
    keys: &Keyring,
    state: State,
    segment_bytes: u64,
    entropy: &dyn Fn() -> Box<dyn Entropy>,
) -> Result<(), WriteError> {
    clear(disk.as_ref(), dir)?;
    let options = Options { segment_bytes, lineage: state.lineage() };
    let snapshots = Snapshots { disk: disk.clone(), dir: dir.to_owned(), keys: keys.clone(), lineage: options.lineage };
    let (mut wal, _) = Wal::open_with(disk, dir, keys, options, entropy(), false).map_err(RecoverError::from)?;
    recover::bootstrap(&mut wal, &snapshots, state, entropy().as_mut())?;
    wal.close().map_err(RecoverError::from)?;
    Ok(())
}

/// As [`write_log`], into [`NEXT_LOG`] in the data directory `path`. On a full disk, frees the disk space reserved for
/// the old log and retries. On failure, removes the partial files.
pub fn write_next(
    disk: &Arc<dyn Disk>,
    path: &Path,
    key: &Keyring,
    state: &State,
    segment_bytes: u64,
    entropy: &dyn Fn() -> Box<dyn Entropy>,
) -> Result<(), WriteError> {
    let next = path.join(NEXT_LOG);
    let write = || write_log(disk.clone(), &next, key, state.clone(), segment_bytes, entropy);
    let written = match write() {
        Err(error) if error.is_full() => {
            wal::abandon_reserve(disk.as_ref(), &path.join(LOG));
            write()
        }
        result => result,
    };
    if written.is_err() {
        // The next attempt removes any leftovers.
        let _ = clear(disk.as_ref(), &next);
    }
    written
}

/// Why the new log was not written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// A file could not be removed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The log or its snapshot could not be written.
    #[error(transparent)]
    Log(#[from] RecoverError),
}

impl WriteError {
    fn is_full(&self) -> bool {
        match self {
            Self::Io(error) | Self::Log(RecoverError::Wal(WalError::Io { source: error, .. })) => wal::is_full(error),
            Self::Log(_) => false,
        }
    }
}

/// Removes the files in a directory, if it is there.
fn clear(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if !exists(disk, dir)? {
        return Ok(());
    }
    let names = disk.list(dir)?;
    for name in &names {
        disk.remove(&dir.join(name))?;
    }
    if names.is_empty() { Ok(()) } else { disk.sync_dir(dir) }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::datadir::replace::write;
    use crate::datadir::{self, NodeFile, Phase};
    use skep_base::pki::seal::DataKey;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::sys::files::{File, RealDisk};
    use skep_base::types::object::{Config, Profile};
    use skep_base::types::{Index, MemberChange, ObjectId, Position};
    use skep_consensus::wal;

    const SEGMENT_BYTES: u64 = 64 << 10;
    const HERE: NodeId = NodeId(11);

    fn random() -> Box<dyn Entropy> {
        // Use a new seed each time: the salts and keys of two attempts must differ.
        static SEED: Mutex<u64> = Mutex::new(0);
        let mut seed = SEED.lock().unwrap();
        *seed += 1;
        Box::new(SeededEntropy::new(*seed))
    }

    fn key() -> Keyring {
        DataKey::from_bytes([7; 32]).into()
    }

    /// A swarm of two with their nodes and a config.
    fn state() -> State {
        let mut state = State::bootstrap(Lineage(1), HERE, "a:1");
        let mut config = Config { id: ObjectId(5), ..Config::default() };
        config.spec.annotations.name = "motd".to_owned();
        let node = |id| Operation::Create(Object::Node(Box::new(Node::new(id, Role::Manager))));
        let change = Change {
            id: ChangeId(1),
            after: Revision(0),
            time: Timestamp(1),
            term: None,
            operations: vec![Operation::Create(config.into()), node(HERE), node(NodeId(12))],
        };
        assert!(matches!(state.apply_change(change, Term(1)).0, Outcome::Committed(_)));
        state.advance(Position { term: Term(1), index: Index(2) });
        let join = MemberChange::AddLearner { raft_id: RaftId(2), node_id: NodeId(12), addr: "b:1".to_owned() };
        assert!(state.apply_member_change(&join));
        state
    }

    fn successor() -> Successor {
        Successor { node_id: HERE, addr: "c:1".to_owned(), node: None, lock: None, voted: Term(4), known: Revision(1) }
    }

    fn file(lineage: u128, raft_id: u64) -> NodeFile {
        NodeFile {
            raft_id: Some(RaftId(raft_id)),
            lineage: Some(Lineage(lineage)),
            ..NodeFile::new(Phase::Member, Profile::Lan)
        }
    }

    /// A manager's directory, without its keys.
    fn old_dir() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        write_log(Arc::new(RealDisk), &dir.path().join(LOG), &key(), state(), SEGMENT_BYTES, &random).unwrap();
        write(&RealDisk, dir.path(), &file(1, 1)).unwrap();
        dir
    }

    fn other(error: &WriteError) -> io::Error {
        io::Error::other(error.to_string())
    }

    /// What `skep recover` does once it has read everything.
    fn rebuild(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), ReplaceError> {
        let (state, raft_id) = succeed(state(), Lineage(2), successor(), 9, random().as_mut());
        write_next(disk, dir, &key(), &state, SEGMENT_BYTES, &random)
            .map_err(|error| ReplaceError::Undecided(other(&error)))?;
        replace_log(disk.as_ref(), dir, &file(2, raft_id.0), "raft.before-recover-1")
    }

    /// The lineage and state that the next start finds, after it finishes any committed replacement.
    fn found(dir: &Path) -> (Lineage, State) {
        let read =
            || serde_json::from_slice::<NodeFile>(&std::fs::read(dir.join(datadir::NODE_FILE)).unwrap()).unwrap();
        finish(&RealDisk, dir, &read()).unwrap();
        let file = read();
        assert_eq!(file.replaced_log, None);
        let lineage = file.lineage.unwrap();
        let options = Options { segment_bytes: SEGMENT_BYTES, lineage };
        let log = dir.join(LOG);
        let (_, recovered) = wal::look(&RealDisk, &log, key(), &options).unwrap();
        let snapshots = Snapshots { disk: Arc::new(RealDisk), dir: log, keys: key(), lineage };
        let state = snapshots.load(recovered.snapshot.unwrap().position.index).unwrap();
        assert_eq!(Some(state.member_of(HERE).unwrap().raft_id), file.raft_id);
        (lineage, state)
    }

    #[test]
    fn the_heir_is_alone_and_the_lost_managers_nodes_are_down() {
        let (state, raft_id) = succeed(state(), Lineage(2), successor(), 9, random().as_mut());
        assert_eq!((raft_id, state.members().len()), (RaftId(3), 1));
        let node = |id| stored(&state, NodeId(id)).unwrap();
        assert_eq!((node(11).status.state, node(11).status.addr.as_str()), (NodeState::Ready, "c:1"));
        assert_eq!(node(12).status.state, NodeState::Down);
        assert_eq!(node(12).meta.version, state.revision());
        assert!(node(12).status.message.contains(&HERE.to_string()));
        // Everything else is as it was.
        let config = state.get(Kind::Config, ObjectId(5)).unwrap();
        assert_eq!(config.object.meta().version, Revision(1));
    }

    #[test]
    fn workers_that_were_ready_are_awaited() {
        let mut state = state();
        let worker = |id, is| {
            let mut node = Node::new(NodeId(id), Role::Worker);
            node.status.state = is;
            Operation::Create(node.into())
        };
        let operations = vec![worker(20, NodeState::Ready), worker(21, NodeState::Down)];
        let change = Change { id: ChangeId(2), after: Revision(0), time: Timestamp(2), term: None, operations };
        assert!(matches!(state.apply_change(change, Term(1)).0, Outcome::Committed(_)));
        let (state, _) = succeed(state, Lineage(2), successor(), 9, random().as_mut());
        let awaited = state.nodes().filter(|node| node.is_awaited());
        assert_eq!(awaited.map(|node| node.id).collect::<Vec<_>>(), [NodeId(20)]);
    }

    #[test]
    fn an_heir_that_was_leaving_stays() {
        let mut state = state();
        assert!(state.mark_leaving(HERE, state.applied()).is_some());
        let (state, _) = succeed(state, Lineage(2), successor(), 9, random().as_mut());
        let node = stored(&state, HERE).unwrap();
        assert_eq!((node.spec.desired_role, node.spec.membership), (Role::Manager, MembershipState::Accepted));
    }

    #[test]
    fn recovery_lifts_the_revocation_of_the_surviving_manager() {
        let mut state = state();
        let operations = vec![Operation::Revoke { node: HERE, until: Timestamp(1000) }];
        let change = Change { id: ChangeId(2), after: Revision(0), time: Timestamp(2), term: None, operations };
        assert!(matches!(state.apply_change(change, Term(1)).0, Outcome::Committed(_)));
        assert!(state.is_revoked(HERE));
        let (state, _) = succeed(state, Lineage(2), successor(), 9, random().as_mut());
        assert!(!state.is_revoked(HERE));
    }

    #[test]
    fn an_heir_that_had_no_node_gets_one() {
        let newcomer = NodeId(99);
        let node = Some(Node::new(newcomer, Role::Manager));
        let successor = Successor {
            node_id: newcomer,
            addr: "c:1".to_owned(),
            node,
            lock: None,
            voted: Term(0),
            known: Revision(1),
        };
        let (state, _) = succeed(state(), Lineage(2), successor, 9, random().as_mut());
        assert!(stored(&state, newcomer).is_some() && state.is_removed_raft_id(RaftId(1)));
        assert_eq!(stored(&state, HERE).unwrap().status.state, NodeState::Down);
    }

    #[test]
    fn a_log_is_replaced_and_the_old_one_kept() {
        let dir = old_dir();
        assert_eq!(found(dir.path()).0, Lineage(1));
        rebuild(&(Arc::new(RealDisk) as Arc<dyn Disk>), dir.path()).unwrap();
        let (lineage, state) = found(dir.path());
        assert_eq!((lineage, state.lineage()), (Lineage(2), Lineage(2)));
        let options = Options { segment_bytes: SEGMENT_BYTES, lineage: Lineage(1) };
        let aside = dir.path().join("raft.before-recover-1");
        assert!(wal::look(&RealDisk, &aside, key(), &options).is_ok());
    }

    #[test]
    fn a_name_that_leads_out_of_the_directory_moves_nothing() {
        let dir = old_dir();
        std::fs::create_dir(dir.path().join(NEXT_LOG)).unwrap();
        for name in ["../x", "/x", "a/b", "..", ""] {
            let file = NodeFile { replaced_log: Some(name.to_owned()), ..file(2, 3) };
            assert_eq!(finish(&RealDisk, dir.path(), &file).unwrap_err().kind(), io::ErrorKind::InvalidData, "{name}");
            assert!(dir.path().join(LOG).is_dir() && dir.path().join(NEXT_LOG).is_dir(), "{name}");
        }
    }

    #[test]
    fn a_crash_at_any_step_leaves_the_old_state_or_the_new_one_and_it_can_be_done_again() {
        let mut seen = [0, 0];
        for step in 0.. {
            let dir = old_dir();
            let disk = Failing::after(step);
            let result = rebuild(&(disk.clone() as Arc<dyn Disk>), dir.path());
            if result.is_ok() {
                assert!(step > 20, "only {step} steps: the disk does not see them");
                break;
            }
            let (lineage, state) = found(dir.path());
            let expected = if lineage == Lineage(1) { super::tests::state() } else { state.clone() };
            assert_eq!(state.hash(), expected.hash());
            seen[usize::from(lineage == Lineage(2))] += 1;
            if lineage == Lineage(1) {
                rebuild(&(Arc::new(RealDisk) as Arc<dyn Disk>), dir.path()).unwrap();
                assert_eq!(found(dir.path()).0, Lineage(2));
            }
            assert!(dir.path().join("raft.before-recover-1").is_dir(), "step {step}");
            assert!(!dir.path().join(NEXT_LOG).exists(), "step {step}");
        }
        assert!(seen[0] > 0 && seen[1] > 0, "{seen:?}");
    }

    /// Simulates a crash: every modifying call fails after a given number of them.
    #[derive(Debug)]
    struct Failing {
        left: Arc<AtomicU64>,
    }

    impl Failing {
        fn after(changes: u64) -> Arc<Self> {
            Arc::new(Self { left: Arc::new(AtomicU64::new(changes)) })
        }
    }

    fn spend(left: &AtomicU64) -> io::Result<()> {
        match left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)) {
            Ok(_) => Ok(()),
            Err(_) => Err(io::Error::other("the process is gone")),
        }
    }

    impl Disk for Failing {
        fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
            spend(&self.left)?;
            Ok(Arc::new(FailingFile { file: RealDisk.create(path)?, left: self.left.clone() }))
        }

        fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
            Ok(Arc::new(FailingFile { file: RealDisk.open(path)?, left: self.left.clone() }))
        }

        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            spend(&self.left)?;
            RealDisk.rename(from, to)
        }

        fn remove(&self, path: &Path) -> io::Result<()> {
            spend(&self.left)?;
            RealDisk.remove(path)
        }

        fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
            RealDisk.list(dir)
        }

        fn create_dir(&self, dir: &Path) -> io::Result<()> {
            spend(&self.left)?;
            RealDisk.create_dir(dir)
        }

        fn sync_dir(&self, dir: &Path) -> io::Result<()> {
            spend(&self.left)?;
            RealDisk.sync_dir(dir)
        }
    }

    #[derive(Debug)]
    struct FailingFile {
        file: Arc<dyn File>,
        left: Arc<AtomicU64>,
    }

    impl File for FailingFile {
        fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
            spend(&self.left)?;
            self.file.write_at(offset, bytes)
        }

        fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
            self.file.read_at(offset, bytes)
        }

        fn sync_data(&self) -> io::Result<()> {
            spend(&self.left)?;
            self.file.sync_data()
        }

        fn len(&self) -> io::Result<u64> {
            self.file.len()
        }

        fn allocate(&self, len: u64) -> io::Result<()> {
            spend(&self.left)?;
            self.file.allocate(len)
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            spend(&self.left)?;
            self.file.set_len(len)
        }

        fn os_file(&self) -> Option<&std::fs::File> {
            self.file.os_file()
        }
    }
}
