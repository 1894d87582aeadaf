use super::*;
use crate::store::{SnapshotEncoder, State};
use skep_base::sys::entropy::SeededEntropy;
use skep_base::types::api::BackupInfo;
use skep_base::types::object::{Cluster, Config, Profile, RootCa};
use skep_base::types::{
    Change, ChangeId, ClusterId, Lineage, NodeId, Object, ObjectId, Operation, Outcome, Revision, Term, Timestamp,
};

const PASSPHRASE: &[u8] = b"correct horse";
/// Few rounds, because the tests derive the key hundreds of times.
const FEW_ROUNDS: u32 = 2;

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(ClusterId(9), RootCa::default(), Profile::Lan);
    // As in the golden file.
    cluster.spec.ca.node_certificate_expiry_ms = 7_200_000;
    cluster.spec.acceptance_policies.clear();
    cluster.default_address_pool.clear();
    cluster.feature_level = 1;
    cluster
}

fn state(bytes: usize) -> State {
    let mut state = State::bootstrap(Lineage(7), NodeId(11), "a:1");
    let mut config = Config { id: ObjectId(5), ..Config::default() };
    config.spec.annotations.name = "motd".to_owned();
    config.spec.data = vec![0x5a; bytes];
    let change = Change {
        id: ChangeId(1),
        after: Revision(0),
        time: Timestamp(1),
        term: None,
        operations: vec![Operation::Create(Object::Cluster(Box::new(cluster()))), Operation::Create(config.into())],
    };
    assert!(matches!(state.apply_change(change, Term(1)).0, Outcome::Committed(_)));
    state
}

fn info(state: &State) -> BackupInfo {
    BackupInfo {
        created_at: Timestamp(1_700_000_000_000),
        version: "0.1.0".to_owned(),
        node_id: NodeId(11),
        cluster_id: ClusterId(9),
        lineage: state.lineage(),
        position: state.applied(),
        revision: state.revision(),
        members: state.members().values().cloned().collect(),
        feature_level: 1,
        hash: state.hash(),
    }
}

fn save_as(state: &State, info: &BackupInfo, passphrase: Option<&[u8]>) -> Vec<u8> {
    let mut entropy = SeededEntropy::new(3);
    let mut writer = Writer::begin_with(Vec::new(), info, passphrase, FEW_ROUNDS, &mut entropy).unwrap();
    for chunk in SnapshotEncoder::new(state.clone()) {
        // The boundaries between writes must not matter.
        for piece in chunk.unwrap().chunks(70_001) {
            writer.write(piece).unwrap();
        }
    }
    let (bytes, summary) = writer.finish().unwrap();
    assert_eq!(summary.sha256, ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref());
    assert_eq!(summary.bytes, bytes.len() as u64);
    bytes
}

fn save(state: &State, passphrase: Option<&[u8]>) -> Vec<u8> {
    save_as(state, &info(state), passphrase)
}

fn check(bytes: &[u8], passphrase: Option<&[u8]>) -> Result<State, BackupError> {
    load(&mut Reader::open(bytes, passphrase)?)
}

#[test]
fn what_was_saved_is_read_again_sealed_or_not() {
    for size in [0, 10, 300 << 10, 900_000] {
        let state = state(size);
        for passphrase in [None, Some(PASSPHRASE)] {
            let bytes = save(&state, passphrase);
            let read = check(&bytes, passphrase).unwrap();
            assert_eq!((read.hash(), read.recompute_hash()), (state.hash(), state.hash()));
            let reader = Reader::open(bytes.as_slice(), passphrase).unwrap();
            assert_eq!((reader.info(), reader.is_sealed()), (&info(&state), passphrase.is_some()));
        }
    }
}

#[test]
fn every_flipped_byte_is_noticed_and_none_is_taken_for_a_wrong_passphrase() {
    let state = state(100);
    for passphrase in [None, Some(PASSPHRASE)] {
        let bytes = save(&state, passphrase);
        for at in 0..bytes.len() {
            for bit in [1, 0x80] {
                let mut flipped = bytes.clone();
                flipped[at] ^= bit;
                let error = check(&flipped, passphrase).map(|_| ()).unwrap_err();
                let expected = if at < 8 { error.is_refusal() } else { error.is_damage() };
                assert!(expected && !matches!(error, BackupError::WrongPassphrase), "byte {at}: {error}");
            }
        }
    }
}

#[test]
fn every_truncation_is_noticed_and_so_are_bytes_behind_the_end() {
    for passphrase in [None, Some(PASSPHRASE)] {
        let bytes = save(&state(100), passphrase);
        for len in 0..bytes.len() {
            let error = check(&bytes[..len], passphrase).map(|_| ()).unwrap_err();
            let expected = if len < 8 { error.is_refusal() } else { error.is_damage() };
            assert!(expected, "{len} bytes: {error}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(matches!(check(&longer, passphrase), Err(BackupError::Damaged { .. })));
    }
}

#[test]
fn a_passphrase_that_is_wrong_missing_or_too_many_is_told_from_damage() {
    let sealed = save(&state(10), Some(PASSPHRASE));
    let plain = save(&state(10), None);
    assert!(matches!(check(&sealed, Some(b"wrong horse")), Err(BackupError::WrongPassphrase)));
    assert!(matches!(check(&sealed, None), Err(BackupError::Sealed)));
    assert!(matches!(check(&plain, Some(PASSPHRASE)), Err(BackupError::NotSealed)));
    assert!(matches!(
        check(b"#!/bin/sh\n# a script and nothing else, long enough to hold the first bytes of a backup", None),
        Err(BackupError::NotABackup)
    ));
}

#[test]
fn a_sealed_backup_shows_nothing_of_its_contents() {
    let shows = |bytes: &[u8]| bytes.windows(16).any(|window| window == [0x5a; 16]);
    assert!(shows(&save(&state(100), None)));
    assert!(!shows(&save(&state(100), Some(PASSPHRASE))));
}

#[test]
fn records_that_change_places_are_noticed_even_with_their_sums() {
    // Two chunks of the same length, exchanged.
    let bytes = save(&state(900_000), Some(PASSPHRASE));
    let record = format::HEAD + format::CHUNK_BYTES + skep_base::pki::seal::TAG_BYTES;
    let first = format::PREAMBLE + format::HEAD + head_len(&bytes[format::PREAMBLE..]);
    let mut swapped = bytes.clone();
    swapped[first..first + record].copy_from_slice(&bytes[first + record..first + 2 * record]);
    swapped[first + record..first + 2 * record].copy_from_slice(&bytes[first..first + record]);
    assert!(matches!(check(&swapped, Some(PASSPHRASE)), Err(BackupError::Damaged { .. })));
}

fn head_len(bytes: &[u8]) -> usize {
    format::Head::decode(bytes.first_chunk().unwrap()).unwrap().len as usize
}

#[test]
fn a_header_that_says_something_else_than_the_content_is_refused() {
    let state = state(10);
    let told = info(&state);
    for (lie, what) in [
        (BackupInfo { hash: 1, ..told.clone() }, "the state's hash"),
        (BackupInfo { lineage: Lineage(1), ..told.clone() }, "the lineage"),
        (BackupInfo { revision: Revision(99), ..told.clone() }, "the revision"),
        (BackupInfo { members: Vec::new(), ..told.clone() }, "the list of members"),
        (BackupInfo { cluster_id: ClusterId(1), ..told.clone() }, "the swarm's id"),
    ] {
        match check(&save_as(&state, &lie, None), None) {
            Err(BackupError::Mismatch(found)) => assert_eq!(found, what),
            result => panic!("{what}: {result:?}"),
        }
    }
}

#[test]
fn a_backup_from_the_future_is_refused_by_its_number() {
    let mut bytes = save(&state(10), None);
    bytes[10..12].copy_from_slice(&9_u16.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..format::PREAMBLE - 4]);
    bytes[format::PREAMBLE - 4..format::PREAMBLE].copy_from_slice(&crc.to_le_bytes());
    let error = check(&bytes, None).map(|_| ()).unwrap_err();
    assert!(matches!(error, BackupError::Newer { min_reader: 9, .. }), "{error}");
}

#[test]
fn a_backup_keeps_its_golden_bytes() {
    // `SKEP_GOLDEN=write cargo test golden` regenerates the files. A difference makes old backups unreadable.
    for (name, passphrase) in [("backup-plain", None), ("backup-sealed", Some(PASSPHRASE))] {
        let path = std::path::PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(name);
        let bytes = save(&state(10), passphrase);
        if std::env::var("SKEP_GOLDEN").as_deref() == Ok("write") {
            std::fs::write(&path, &bytes).unwrap();
        }
        let golden = std::fs::read(&path).unwrap();
        assert!(golden == bytes, "the bytes of {name} changed");
        assert_eq!(check(&golden, passphrase).unwrap().hash(), state(10).hash());
    }
    // A backup written with the older hash algorithm.
    let earlier = include_bytes!("../../../tests/golden/backup-earlier");
    assert_eq!(check(earlier, None).unwrap().hash(), state(10).hash());
}
