//! Recovery of the last manager, on real directories.

use std::time::Duration;

use ::raft::eraftpb::Entry;

use super::*;
use crate::{Config, Node as Manager};
use skep_base::pki;
use skep_base::sys::testing::UnreadableDisk;
use skep_base::sys::testing::{FAULTS, FaultyDisk};
use skep_base::types::log::Command;
use skep_base::types::object;
use skep_base::types::{Change, ChangeId, ObjectId, Operation};
use skep_consensus::wal::{HardState, Persist, Wal};

/// The directory of a manager that has stopped.
fn stopped() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let node = Manager::start(Config::local(dir.path())).unwrap();
    let mut client = node.client().unwrap();
    let write = skep_base::types::api::Write::CreateConfig {
        name: "motd".to_owned(),
        labels: Default::default(),
        data: b"x".to_vec(),
    };
    client.write(write, Duration::from_secs(30)).unwrap();
    node.stop(Duration::from_secs(5));
    dir
}

fn config(id: u128) -> Entry {
    let mut config = object::Config { id: ObjectId(id), ..object::Config::default() };
    config.spec.annotations.name = format!("c{id}");
    let operations = vec![Operation::Create(config.into())];
    let change = Change { id: ChangeId(id), after: Revision(0), time: Timestamp(5), term: None, operations };
    Entry { data: skep_consensus::apply::encode(&Command::Change(change)).into(), ..Entry::default() }
}

/// Appends uncommitted entries, and records a vote in the next term.
fn append_uncommitted(dir: &Path, count: u64) {
    let opened = DataDir::open(dir).unwrap();
    let file = opened.read().unwrap().unwrap();
    let key = opened.open_keys(None).unwrap().unwrap().keyring();
    let options = wal::Options { segment_bytes: wal::SEGMENT_BYTES, lineage: file.lineage.unwrap() };
    let (mut wal, recovered) = Wal::open(Arc::new(RealDisk), &opened.raft(), &key, options).unwrap();
    let Position { term, index } = recovered.last;
    let entries = (1..=count).map(|at| Entry { term: term.0, index: index.0 + at, ..config(u128::from(at)) });
    let hard_state = HardState { term: term.next(), vote: RaftId(1), commit: recovered.hard_state.commit };
    wal.write(&[Persist {
        number: 1,
        entries: entries.collect(),
        hard_state: Some(hard_state),
        snapshot: None,
        must_sync: true,
    }])
    .unwrap();
    wal.close().unwrap();
}

#[test]
fn entries_that_were_not_known_to_be_committed_are_kept_and_counted() {
    let dir = stopped();
    let known = Recovery::open(dir.path(), Basis::Log, None).unwrap().found().uncommitted;
    append_uncommitted(dir.path(), 3);
    let recovery = Recovery::open(dir.path(), Basis::Log, None).unwrap();
    let found = recovery.found().clone();
    assert_eq!(found.uncommitted, known + 3);
    let configs = found.objects.iter().find(|(kind, _)| *kind == Kind::Config).unwrap().1;
    assert_eq!(configs, 4);
    let recovered = recovery.carry_out(None).unwrap();
    assert_eq!((recovered.parent, recovered.raft_id), (found.lineage, RaftId(2)));
    let node = Manager::start(Config::local(dir.path())).unwrap();
    assert_eq!(node.raft_id(), RaftId(2));
    let configs = node.client().unwrap().list(
        Kind::Config,
        &skep_base::types::api::Filter::default(),
        false,
        Duration::from_secs(30),
    );
    assert_eq!(configs.unwrap().len(), 4);
    node.stop(Duration::from_secs(5));
}

#[test]
fn a_look_at_a_directory_leaves_every_byte_of_its_log_as_it_was() {
    let dir = stopped();
    let read = || -> Vec<(String, Vec<u8>)> {
        let mut files: Vec<_> = std::fs::read_dir(dir.path().join("raft"))
            .unwrap()
            .flatten()
            .map(|entry| {
                (entry.file_name().to_string_lossy().into_owned(), std::fs::read(entry.path()).unwrap_or_default())
            })
            .collect();
        files.sort();
        files
    };
    let before = read();
    Recovery::open(dir.path(), Basis::Log, None).unwrap();
    assert!(before == read());
}

#[test]
fn a_recovery_that_was_decided_and_interrupted_is_finished_by_the_next_start() {
    let dir = stopped();
    let Recovery { dir: opened, file, keys, state, known, found, .. } =
        Recovery::open(dir.path(), Basis::Log, None).unwrap();
    let successor =
        Successor { node_id: found.node_id, addr: found.addr, node: None, lock: None, voted: found.last.term, known };
    let (state, raft_id) = rebuild::succeed(state, Lineage(2), successor, 9, &mut OsEntropy);
    let next = opened.path().join(NEXT_LOG);
    let random: &dyn Fn() -> Box<dyn Entropy> = &|| Box::new(OsEntropy);
    rebuild::write_log(Arc::new(RealDisk), &next, &keys.store.keyring(), state, wal::SEGMENT_BYTES, random).unwrap();
    let file = NodeFile { raft_id: Some(raft_id), lineage: Some(Lineage(2)), ..file };
    let decided = NodeFile { replaced_log: Some("raft.before-recover-x".to_owned()), ..file };
    opened.write(&decided).unwrap();
    drop(opened);
    let node = Manager::start(Config::local(dir.path())).unwrap();
    assert_eq!(node.raft_id(), raft_id);
    assert!(dir.path().join("raft.before-recover-x").is_dir() && !next.exists());
    node.stop(Duration::from_secs(5));
}

/// Copies a directory recursively, except `LOCK`.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().flatten() {
        let path = entry.path();
        let name = to.join(entry.file_name());
        if path.is_dir() {
            copy(&path, &name);
        } else if entry.file_name() != "LOCK" {
            std::fs::copy(&path, &name).unwrap();
        }
    }
}

#[test]
fn whichever_call_of_a_recovery_fails_the_old_swarm_or_the_new_one_is_there_whole() {
    const SEGMENT_BYTES: u64 = 64 << 10;
    // Prepare a directory with small log segments and an expired certificate.
    let first = stopped();
    Recovery::open(first.path(), Basis::Log, None).unwrap().carry_out_with(SEGMENT_BYTES, None).unwrap();
    expire(first.path(), None);
    std::fs::remove_dir_all(
        std::fs::read_dir(first.path())
            .unwrap()
            .flatten()
            .map(|entry| entry.path())
            .find(|path| path.file_name().unwrap().to_string_lossy().starts_with("raft.before-recover"))
            .unwrap(),
    )
    .unwrap();
    let root = tempfile::tempdir().unwrap();
    let recover = |disk: Arc<dyn Disk>, path: &Path| {
        Recovery::open_on(disk, path, Basis::Log, None).and_then(|found| found.carry_out_with(SEGMENT_BYTES, None))
    };
    let whole = FaultyDisk::new(RealDisk, None);
    copy(first.path(), &root.path().join("whole"));
    recover(Arc::new(whole.clone()), &root.path().join("whole")).unwrap();
    let before = Recovery::open(first.path(), Basis::Log, None).unwrap().found().clone();
    let calls = whole.calls();
    assert!(calls > 60, "{calls}");
    let mut seen = [0, 0];
    for at in 1..=calls {
        for fault in FAULTS {
            let what = format!("call {at} with {fault:?}");
            let path = root.path().join("faulty");
            copy(first.path(), &path);
            let result = recover(Arc::new(FaultyDisk::new(RealDisk, Some((at, fault)))), &path);
            if let Err(error) = &result {
                assert!(!error.hint.is_empty(), "{what}: {error:?}");
            }
            let found = Recovery::open(&path, Basis::Log, None).unwrap_or_else(|error| panic!("{what}: {error:?}"));
            let is_new = found.found().lineage != before.lineage;
            assert!(result.is_err() || is_new, "{what}");
            assert_eq!(found.found().objects, before.objects, "{what}");
            seen[usize::from(is_new)] += 1;
            if !is_new {
                // The failed attempt does not prevent another recovery.
                assert_eq!(found.found(), &before, "{what}");
                found.carry_out_with(SEGMENT_BYTES, None).unwrap_or_else(|error| panic!("{what}: {error:?}"));
            }
            std::fs::remove_dir_all(&path).unwrap();
        }
    }
    assert!(seen[0] > 100 && seen[1] > 10, "{seen:?}");
}

#[test]
fn a_repaired_log_is_good_enough_for_a_swarm_of_its_own_and_for_nothing_else() {
    let dir = stopped();
    let opened = DataDir::open(dir.path()).unwrap();
    let file = opened.read().unwrap().unwrap();
    opened.write(&NodeFile { repaired: Some("wal-1 was damaged".to_owned()), ..file }).unwrap();
    drop(opened);
    let error = Manager::start(Config::local(dir.path())).unwrap_err();
    assert!(error.failure == StartFailure::Refused && error.hint.contains("recover --data-dir "), "{error:?}");
    Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    let node = Manager::start(Config::local(dir.path())).unwrap();
    node.stop(Duration::from_secs(5));
}

#[test]
fn a_snapshot_that_a_cut_log_no_longer_leads_to_is_recovered_from() {
    let dir = stopped();
    Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    let before = Recovery::open(dir.path(), Basis::Log, None).unwrap().found().clone();
    // Corrupt the first batch, which names the snapshot that the log starts from.
    let segment = dir.path().join("raft/wal-00000001");
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[600] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    assert_eq!(Recovery::open(dir.path(), Basis::Log, None).unwrap_err().failure, StartFailure::Damaged);
    crate::recovery::repair::Repair::plan(dir.path(), None).unwrap().unwrap().carry_out().unwrap();
    let recovery = Recovery::open(dir.path(), Basis::Log, None).unwrap();
    let found = recovery.found();
    assert_eq!((found.last, found.revision), (before.last, before.revision));
    assert_eq!(found.objects, before.objects);
    recovery.carry_out(None).unwrap();
    Manager::start(Config::local(dir.path())).unwrap().stop(Duration::from_secs(5));
}

#[test]
fn a_snapshot_alone_is_enough_when_nothing_of_the_log_stands() {
    let dir = stopped();
    Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    append_uncommitted(dir.path(), 3);
    let before = Recovery::open(dir.path(), Basis::Log, None).unwrap().found().clone();
    let voted = Recovery::open(dir.path(), Basis::Log, None).unwrap().voted;
    let whole = Recovery::open(dir.path(), Basis::Snapshot, None).unwrap();
    assert_eq!((whole.found().left_out, whole.voted), (Some(before.last.index), voted));
    drop(whole);
    // Corrupt every segment's header, so that no part of the log is usable.
    for segment in ["raft/wal-00000001", "raft/wal-00000002"] {
        let mut bytes = std::fs::read(dir.path().join(segment)).unwrap();
        bytes[3] ^= 1;
        std::fs::write(dir.path().join(segment), bytes).unwrap();
    }
    let error = Recovery::open(dir.path(), Basis::Log, None).unwrap_err();
    assert!(error.hint.contains("skep wal repair"), "{error:?}");
    let error = crate::recovery::repair::Repair::plan(dir.path(), None).unwrap_err();
    assert!(error.hint.contains("skep recover --from-snapshot"), "{error:?}");
    let recovery = Recovery::open(dir.path(), Basis::Snapshot, None).unwrap();
    let found = recovery.found();
    assert!(found.last < before.last && found.members == before.members, "{found:?}");
    let configs = found.objects.iter().find(|(kind, _)| *kind == Kind::Config).unwrap().1;
    assert_eq!(configs, 1, "the three after the snapshot are left out");
    recovery.carry_out(None).unwrap();
    Manager::start(Config::local(dir.path())).unwrap().stop(Duration::from_secs(5));
    // Recovery fails without an intact snapshot.
    for entry in std::fs::read_dir(dir.path().join("raft")).unwrap().flatten() {
        if entry.file_name().to_string_lossy().starts_with("snap-") {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }
    let error = Recovery::open(dir.path(), Basis::Snapshot, None).unwrap_err();
    assert!(error.failure == StartFailure::Damaged && error.why.contains("no intact snapshot"), "{error:?}");
}

#[test]
fn an_unreadable_log_page_does_not_prevent_recovery_from_the_snapshot() {
    let dir = stopped();
    Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    append_uncommitted(dir.path(), 3);
    let whole = Recovery::open(dir.path(), Basis::Log, None).unwrap();
    let last = whole.found().last;
    let voted = whole.voted;
    drop(whole);
    // Page 0 of the newest segment holds its header and entries. Page 1 lies after them.
    for page in [1, 0] {
        let disk = UnreadableDisk::new(RealDisk);
        disk.lose(&dir.path().join("raft/wal-00000002"), page);
        let look = |basis| Recovery::open_on(Arc::new(disk.clone()), dir.path(), basis, None);
        let error = look(Basis::Log).unwrap_err();
        assert_eq!(error.failure, StartFailure::Damaged);
        assert!(error.why.contains("the disk cannot read") && error.hint.contains("skep wal repair"), "{error:?}");
        let recovery = look(Basis::Snapshot).unwrap();
        assert!(recovery.found().last < last && recovery.voted > voted, "a vote may be in what is missing");
        if page == 0 {
            recovery.carry_out(None).unwrap();
        }
    }
    Manager::start(Config::local(dir.path())).unwrap().stop(Duration::from_secs(5));
}

/// Replaces a manager's certificate with an expired one.
fn expire(dir: &Path, unlock: Option<&UnlockKey>) {
    let recovery = Recovery::open(dir, Basis::Log, unlock).unwrap();
    let cluster = recovery.state.cluster().unwrap();
    let node_id = recovery.found.node_id;
    let key = recovery.keys.store.file().node_key;
    let long_ago = wall_ms() - 200 * 86_400_000;
    let (_, identity) = ca::succeed_with(cluster, node_id, key, describe(None), long_ago, &mut OsEntropy).unwrap();
    assert!(identity.verify(&recovery.keys.root_pem, wall_ms()).is_err());
    recovery.dir.write_certificate(&identity, &recovery.keys.root_pem).unwrap();
}

#[test]
fn a_manager_whose_certificate_is_over_recovers_and_gives_itself_another() {
    let dir = stopped();
    expire(dir.path(), None);
    let recovery = Recovery::open(dir.path(), Basis::Log, None).unwrap();
    let node_id = recovery.found().node_id;
    recovery.carry_out(None).unwrap();
    let node = Manager::start(Config::local(dir.path())).unwrap();
    assert_eq!(node.node_id(), node_id);
    // The swarm knows the certificate that is in use.
    let inspect = skep_base::types::api::QueryKind::Inspect(Kind::Node, node_id.to_string());
    let answer = node.client().unwrap().query(inspect, false, Duration::from_secs(30)).unwrap();
    let skep_base::types::api::Answer::Object(object) = answer else { panic!() };
    let Object::Node(object) = *object else { panic!() };
    let chain = std::fs::read_to_string(dir.path().join("pki/node.crt")).unwrap();
    assert_eq!(object.certificate.certificate, chain);
    node.stop(Duration::from_secs(5));
}

#[test]
fn a_state_from_before_the_present_root_gets_a_manager_that_others_can_join() {
    let dir = stopped();
    // Simulate a root rotation that is newer than the state.
    let recovery = Recovery::open(dir.path(), Basis::Log, None).unwrap();
    let root = recovery.state.cluster().unwrap().root_ca.certificate.clone();
    let key = recovery.keys.store.file().node_key;
    let next = pki::RootCa::generate(wall_ms(), &mut OsEntropy).unwrap();
    let later = wall_ms() + 10_000;
    let csr = pki::signing_request(&key).unwrap();
    let Found { node_id, cluster_id, .. } = recovery.found;
    let day = Duration::from_secs(86_400);
    let chain = next.sign_request(&csr, node_id, Role::Manager, cluster_id, later, day, &mut OsEntropy).unwrap();
    let identity = pki::NodeIdentity::new(&chain, key).unwrap();
    recovery.dir.write_certificate(&identity, next.certificate_pem()).unwrap();
    drop(recovery);
    let recovered = Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    assert!(recovered.rerooted);
    let manager = Manager::start(Config::local(dir.path())).unwrap();
    let roots = std::fs::read_to_string(dir.path().join("pki/root.crt")).unwrap();
    assert!(roots == root && manager.node_id() == node_id);
    let query = skep_base::types::api::QueryKind::Token(Role::Worker);
    let answer = manager.client().unwrap().query(query, false, Duration::from_secs(30)).unwrap();
    let skep_base::types::api::Answer::Token(token) = answer else { panic!() };
    let other = tempfile::tempdir().unwrap();
    let join = Some(manager.listen_addr().to_string());
    let worker = Manager::start(Config { join, token: Some(token), ..Config::local(other.path()) }).unwrap();
    worker.stop(Duration::from_secs(5));
    manager.stop(Duration::from_secs(5));
    // A second recovery keeps the root.
    let recovered = Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    assert!(!recovered.rerooted);
}

#[test]
fn a_locked_directory_is_recovered_with_the_unlock_key_and_stays_locked_with_it() {
    let dir = stopped();
    let unlock = UnlockKey::generate(&mut skep_base::sys::entropy::SeededEntropy::new(1));
    let opened = DataDir::open(dir.path()).unwrap();
    let store = opened.open_keys(None).unwrap().unwrap();
    let lock = skep_base::pki::keyfile::Lock { key: Some(unlock.clone()), version: Revision(1 << 40) };
    store.change(|file| file.follow(lock)).unwrap();
    drop(opened);
    expire(dir.path(), Some(&unlock));
    let error = Recovery::open(dir.path(), Basis::Log, None).unwrap_err();
    assert!(error.failure == StartFailure::Refused && error.hint.contains("--unlock-key-file"), "{error:?}");
    let wrong = UnlockKey::generate(&mut skep_base::sys::entropy::SeededEntropy::new(2));
    assert_eq!(Recovery::open(dir.path(), Basis::Log, Some(&wrong)).unwrap_err().failure, StartFailure::Refused);
    Recovery::open(dir.path(), Basis::Log, Some(&unlock)).unwrap().carry_out(None).unwrap();
    assert!(crate::is_locked(dir.path()));
    let config = Config { unlock_key: Some(unlock.clone()), ..Config::local(dir.path()) };
    let node = Manager::start(config).unwrap();
    // The state was saved before autolock was turned on, so the manager's unlock key must have become the swarm's.
    let query = skep_base::types::api::QueryKind::UnlockKey;
    let answer = node.client().unwrap().query(query, false, Duration::from_secs(30)).unwrap();
    let skep_base::types::api::Answer::UnlockKey { key, .. } = answer else { panic!() };
    assert_eq!(key.unwrap().0, unlock.expose());
    node.stop(Duration::from_secs(5));
    assert!(crate::is_locked(dir.path()));
}

#[test]
fn a_manager_that_has_lost_the_note_of_who_it_is_is_recovered_all_the_same() {
    let dir = stopped();
    let before = Recovery::open(dir.path(), Basis::Log, None).unwrap().found().clone();
    let note = dir.path().join("node.json");
    for basis in [Basis::Log, Basis::Snapshot] {
        if basis == Basis::Log {
            std::fs::remove_file(&note).unwrap();
        } else {
            std::fs::write(&note, [0; 700]).unwrap();
        }
        let error = Manager::start(Config::local(dir.path())).unwrap_err();
        assert!(error.failure == StartFailure::Damaged && error.hint.contains("skep recover"), "{error:?}");
        // A stray file from a manual repair does not prevent recovery.
        std::fs::write(dir.path().join("node.json.old"), "{").unwrap();
        let recovery = Recovery::open(dir.path(), basis, None).unwrap();
        assert!(recovery.file.boot > 1 << 40, "others may know how often it had started");
        let found = recovery.found();
        assert_eq!((found.node_id, &found.objects, &found.addr), (before.node_id, &before.objects, &before.addr));
        recovery.carry_out(None).unwrap();
        let node = Manager::start(Config::local(dir.path())).unwrap();
        assert_eq!(node.node_id(), before.node_id);
        node.stop(Duration::from_secs(5));
    }
    // A damaged log can be repaired without `node.json` too, but is then usable only for a recovery.
    append_uncommitted(dir.path(), 3);
    std::fs::remove_file(&note).unwrap();
    let segments = std::fs::read_dir(dir.path().join("raft")).unwrap().flatten().map(|entry| entry.path());
    let newest = segments.filter(|path| path.to_string_lossy().contains("/wal-")).max().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    bytes[600] ^= 1;
    std::fs::write(&newest, bytes).unwrap();
    assert_eq!(Recovery::open(dir.path(), Basis::Log, None).unwrap_err().failure, StartFailure::Damaged);
    crate::recovery::repair::Repair::plan(dir.path(), None).unwrap().unwrap().carry_out().unwrap();
    let error = Manager::start(Config::local(dir.path())).unwrap_err();
    assert!(error.failure == StartFailure::Refused && error.hint.contains("recover --data-dir "), "{error:?}");
    Recovery::open(dir.path(), Basis::Log, None).unwrap().carry_out(None).unwrap();
    // Without a log, `node.json` cannot be rebuilt.
    std::fs::remove_file(&note).unwrap();
    std::fs::remove_dir_all(dir.path().join("raft")).unwrap();
    assert_eq!(Recovery::open(dir.path(), Basis::Log, None).unwrap_err().failure, StartFailure::Damaged);
}

#[test]
fn a_non_member_cannot_be_recovered() {
    let refusal = |path: &Path| {
        let error = Recovery::open(path, Basis::Log, None).unwrap_err();
        // A locked directory is a transient failure: the other process may exit soon.
        let is_taken = error.why.contains("another skep process");
        assert_eq!(error.failure, if is_taken { StartFailure::Unavailable } else { StartFailure::Refused });
        error.why
    };
    let dir = stopped();
    let opened = DataDir::open(dir.path()).unwrap();
    assert!(refusal(dir.path()).contains("another skep process"));
    let file = opened.read().unwrap().unwrap();
    drop(opened);
    for phase in [Phase::Joining, Phase::Founding, Phase::Restoring] {
        DataDir::open(dir.path()).unwrap().write(&NodeFile { phase, ..file.clone() }).unwrap();
        assert!(refusal(dir.path()).contains("never became a member"), "{phase:?}");
    }
    // A manager that left the swarm.
    let opened = DataDir::open(dir.path()).unwrap();
    opened.write(&file).unwrap();
    opened.retire(7).unwrap();
    drop(opened);
    assert!(refusal(dir.path()).contains("left the swarm or was removed"));
    // A demoted manager: the log that it moved aside may be the last copy of the state.
    let write = |phase| DataDir::open(dir.path()).unwrap().write(&NodeFile { phase, ..file.clone() }).unwrap();
    for phase in [Phase::Worker, Phase::Joining] {
        write(phase);
        assert!(refusal(dir.path()).contains("its log is in raft.removed-7"), "{phase:?}");
    }
    std::fs::remove_dir_all(dir.path().join("raft.removed-7")).unwrap();
    write(Phase::Worker);
    assert!(refusal(dir.path()).contains("is a worker"));
}
