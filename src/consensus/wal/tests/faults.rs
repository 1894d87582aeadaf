//! Fails each disk call in turn, with none, half or all of the call's effect.

use super::crash::{history, matches, shared};
use super::*;
use skep_base::sys::files;
use skep_base::sys::testing::{FAULTS, FaultyDisk};

fn open_faulty(disk: &FaultyDisk, seed: u64) -> Result<(Wal, Recovered), WalError> {
    let options = Options { segment_bytes: 4096, lineage: LINEAGE };
    Wal::open_with(Arc::new(disk.clone()), dir(), key(), options, Box::new(SeededEntropy::new(seed)), false)
}

/// Checks that the next process finds the acknowledged state, with or without the write in flight. Covers both a plain
/// restart and a power cut.
#[track_caller]
fn check_next(disk: &TestDisk, acknowledged: &Model, possible: &Model, random: &mut SeededEntropy, what: &str) {
    let at_once = disk.duplicate();
    let after_power_cut = disk.crash_at_random(random);
    for disk in [at_once, after_power_cut] {
        let (mut wal, recovered) = open(&disk, 4096, 77).unwrap_or_else(|error| panic!("{what}: {error}"));
        let found = [possible, acknowledged].into_iter().find(|model| matches(&wal, &recovered, model));
        let mut model = found.unwrap_or_else(|| panic!("{what}: {recovered:?}")).clone();
        // The recovered log accepts writes.
        history(&shared(&disk), &mut wal, &mut model)
            .unwrap_or_else(|_| panic!("{what}: the next process cannot write"));
    }
}

#[test]
fn whichever_call_of_the_log_fails_what_was_acknowledged_is_there() {
    let whole = FaultyDisk::new(TestDisk::new(), None);
    let mut model = Model::default();
    let mut wal = open_faulty(&whole, 0).unwrap().0;
    history(&whole.shared(), &mut wal, &mut model).unwrap();
    let calls = whole.calls();
    assert!(calls > 90, "{calls}");
    let mut stopped = 0;
    let mut unharmed = 0;
    for at in 1..=calls {
        for fault in FAULTS {
            let what = format!("call {at} with {fault:?}");
            let mut random = SeededEntropy::new(at);
            let faulty = FaultyDisk::new(TestDisk::new(), Some((at, fault)));
            let mut acknowledged = Model::default();
            let mut possible = Model::default();
            if let Ok((mut wal, _)) = open_faulty(&faulty, 0) {
                match history(&faulty.shared(), &mut wal, &mut acknowledged) {
                    Ok(()) => {
                        possible = acknowledged.clone();
                        unharmed += 1;
                    }
                    Err(model) => {
                        possible = model;
                        stopped += 1;
                    }
                }
            }
            check_next(&faulty.disk, &acknowledged, &possible, &mut random, &what);
        }
    }
    // A failed removal of old segments is harmless. Every other fault ends the process or fails a snapshot.
    assert!(stopped > 200 && unharmed > 0 && unharmed < 40, "{stopped} {unharmed}");
}

#[test]
fn whichever_call_of_an_open_fails_the_next_one_finds_everything() {
    // Tear the end of the log, so that recovery has something to cut off.
    let disk = TestDisk::new();
    let mut wal = open(&disk, 4096, 0).unwrap().0;
    let mut model = Model::default();
    history(&shared(&disk), &mut wal, &mut model).unwrap();
    drop(wal);
    let segment = disk.paths().into_iter().rfind(|path| path.to_string_lossy().contains("wal-")).unwrap();
    disk.change(&segment, |bytes| bytes[3800] = 7);
    let whole = FaultyDisk::new(disk.duplicate(), None);
    assert!(open_faulty(&whole, 1).unwrap().1.cut.is_some());
    for at in 1..=whole.calls() {
        for fault in FAULTS {
            let faulty = FaultyDisk::new(disk.duplicate(), Some((at, fault)));
            let _ = open_faulty(&faulty, 1);
            let mut random = SeededEntropy::new(at);
            check_next(&faulty.disk, &model, &model, &mut random, &format!("call {at} with {fault:?}"));
        }
    }
}

#[test]
fn whichever_call_of_a_snapshot_fails_it_is_whole_or_not_there() {
    let write = |disk: &FaultyDisk| {
        let shared = Arc::new(disk.clone());
        let mut writer = SnapshotWriter::create(shared, dir(), key(), LINEAGE, position(1, 3), &members())?;
        writer.write_chunk(&[7; 2000])?;
        writer.write_chunk(&[8; 900])?;
        writer.finish()
    };
    let whole = FaultyDisk::new(TestDisk::new(), None);
    write(&whole).unwrap();
    for at in 1..=whole.calls() {
        for fault in FAULTS {
            let faulty = FaultyDisk::new(TestDisk::new(), Some((at, fault)));
            let what = format!("call {at} with {fault:?}");
            let mut random = SeededEntropy::new(at);
            // The first call is the removal of a leftover, which is not there.
            let result = write(&faulty);
            assert!(result.is_err() || at == 1, "{what}");
            for disk in [faulty.disk.duplicate(), faulty.disk.crash_at_random(&mut random)] {
                let listed = crate::wal::list_snapshots(&disk, dir()).unwrap();
                assert!(result.is_err() || listed == [Index(3)], "{what}");
                for index in listed {
                    let mut reader = crate::wal::SnapshotReader::open(&disk, dir(), key(), LINEAGE, index).unwrap();
                    while reader.next_chunk().unwrap().is_some() {}
                }
                // Leftover files do not break the next attempt.
                write(&FaultyDisk::new(disk, None)).unwrap_or_else(|error| panic!("{what}: {error}"));
            }
        }
    }
}

#[test]
fn whichever_call_of_a_replacement_fails_the_file_is_the_old_or_the_new_one() {
    let path = dir().join("node.json");
    let before = TestDisk::new();
    files::replace(&before, &path, b"the old contents").unwrap();
    let whole = FaultyDisk::new(before.duplicate(), None);
    files::replace(&whole, &path, &[b'n'; 1300]).unwrap();
    for at in 1..=whole.calls() {
        for fault in FAULTS {
            let faulty = FaultyDisk::new(before.duplicate(), Some((at, fault)));
            let result = files::replace(&faulty, &path, &[b'n'; 1300]);
            let mut random = SeededEntropy::new(at);
            for disk in [faulty.disk.duplicate(), faulty.disk.crash_at_random(&mut random)] {
                let now = files::read(&disk, &path).unwrap();
                assert!(now == b"the old contents" && result.is_err() || now == [b'n'; 1300], "{at} {fault:?}");
                files::replace(&disk, &path, b"the next").unwrap();
                assert_eq!(files::read(&disk, &path).unwrap(), b"the next");
            }
        }
    }
}
