//! Recovery and repair on a disk with unreadable pages.

use rustix::io::Errno;

use super::*;
use crate::wal::format::FILLER;
use crate::wal::repair::{Plan, RepairError, carry_out, plan};
use crate::wal::{Found, inspect, look, segment};
use skep_base::sys::files::RealDisk;
use skep_base::sys::testing::{PAGE, UnreadableDisk};

const OPTIONS: Options = Options { segment_bytes: 32 << 10, lineage: LINEAGE };

fn path(sequence: u64) -> PathBuf {
    dir().join(segment::name(sequence))
}

/// Entries 1 to 100, each in a batch of two sectors. The segments begin at entries 1, 32, 63 and 94. A batch straddles
/// every page boundary. The space after the last batch was never written.
fn written() -> Pair {
    let mut pair = Pair::new(OPTIONS.segment_bytes);
    for index in 1..101 {
        pair.append(2, index..index + 1, 700);
    }
    assert_eq!(pair.segments().len(), 4);
    pair
}

/// As [`written`], with a snapshot of entry 95.
fn covered() -> TestDisk {
    let mut pair = written();
    let created = Some(SnapshotMark::Created(position(2, 95)));
    pair.write(vec![Persist { snapshot: created, ..persist(vec![], Some(hard_state(2, 1, 100))) }]);
    pair.disk
}

/// Makes `pages`, given as (segment sequence, page number), unreadable.
fn lose(disk: TestDisk, pages: &[(u64, u64)]) -> UnreadableDisk {
    let disk = UnreadableDisk::new(disk);
    for (sequence, page) in pages {
        disk.lose(&path(*sequence), *page);
    }
    disk
}

fn open_lossy(disk: &UnreadableDisk) -> Result<(Wal, Recovered), WalError> {
    Wal::open_with(Arc::new(disk.clone()), dir(), key(), OPTIONS, Box::new(SeededEntropy::new(5)), false)
}

/// Opens a log that needs no repair, and returns its last index.
#[track_caller]
fn last(disk: &UnreadableDisk) -> Index {
    assert_eq!(plan(disk, dir(), key(), OPTIONS).unwrap(), None);
    let (wal, recovered) = open_lossy(disk).unwrap();
    let last = recovered.last.index;
    let read = wal.reader().read(recovered.first, last.next(), u64::MAX).unwrap();
    assert_eq!(read.last().map(|entry| entry.index), Some(last.0));
    last
}

/// Repairs a log with unreadable `pages`, and checks that the result matches the plan. This must also hold if the power
/// fails during the repair and the pages stay unreadable.
#[track_caller]
fn check(disk: &TestDisk, pages: &[(u64, u64)]) -> Plan {
    let whole = lose(disk.duplicate(), pages);
    let planned = plan(&whole, dir(), key(), OPTIONS).unwrap().expect("the log is damaged");
    assert!(open_lossy(&lose(disk.duplicate(), pages)).unwrap_err().is_damage());
    carry_out(&whole, dir(), key(), OPTIONS, &planned).unwrap();
    let operations = whole.disk.operations();
    assert_eq!(last(&whole), planned.last);
    for budget in 0..operations {
        let broken = lose(disk.duplicate(), pages);
        broken.disk.set_budget(budget);
        carry_out(&broken, dir(), key(), OPTIONS, &planned).unwrap_err();
        let broken = lose(broken.disk.crash_at_random(&mut SeededEntropy::new(budget)), pages);
        if let Some(rest) = plan(&broken, dir(), key(), OPTIONS).unwrap() {
            carry_out(&broken, dir(), key(), OPTIONS, &rest).unwrap();
        }
        assert_eq!(last(&broken), planned.last, "after {budget} operations");
    }
    planned
}

#[test]
fn a_page_that_the_disk_cannot_deliver_is_damage_where_its_first_batch_begins() {
    let whole = written().disk;
    for sequence in 1..=3 {
        for page in 0..8 {
            let disk = lose(whole.duplicate(), &[(sequence, page)]);
            let expected = (segment::name(sequence), (page * PAGE).saturating_sub(512));
            for keys in [Some(&key().into()), None] {
                let first = inspect(&disk, dir(), keys).unwrap().find_map(|found| match found {
                    Found::Problem { file, offset, what, harmless: false } => Some((file, offset, what)),
                    _ => None,
                });
                let (file, offset, what) = first.expect("a page is missing");
                assert_eq!((file, offset), expected);
                assert!(what.contains("the disk cannot read"), "{what}");
            }
            match open_lossy(&disk).unwrap_err() {
                WalError::Damaged { file, offset, .. } => assert_eq!((file, offset), expected),
                error => panic!("{error}"),
            }
        }
    }
}

#[test]
fn a_log_is_cut_where_the_disk_fails_and_the_page_is_mended_by_it() {
    let whole = written().disk;
    let planned = check(&whole, &[(3, 2)]);
    assert_eq!((planned.cuts.len(), planned.cuts[0].from, planned.last), (2, 7680, Index(69)));
    // An unreadable header loses the whole segment.
    let planned = check(&whole, &[(3, 0)]);
    assert_eq!((planned.cuts.len(), planned.cuts[0].from, planned.last), (2, 0, Index(62)));
    // A second unreadable page far after the first.
    let mut long = Pair::new(512 << 10);
    for index in 1..6 {
        long.append(2, index..index + 1, 700);
    }
    assert_eq!(check(&long.disk, &[(1, 1), (1, 64)]).last, Index(3));
}

#[test]
fn a_page_that_a_snapshot_covers_costs_nothing() {
    let disk = covered();
    for page in [0, 5] {
        let planned = check(&disk, &[(2, page)]);
        assert!(planned.covered, "{planned:?}");
        assert_eq!((planned.cuts.len(), planned.last, planned.snapshot), (2, Index(100), Index(95)));
    }
}

#[test]
fn an_unreadable_unused_page_is_harmless() {
    // The first segment's batches end on a page boundary, and the reopen leaves the rest unused.
    let mut pair = Pair::new(OPTIONS.segment_bytes);
    for (index, len) in (1..).zip([700, 700, 700, 100]) {
        pair.append(2, index..index + 1, len);
    }
    pair.reopen();
    pair.append(2, 5..6, 700);
    for page in 1..8 {
        let disk = lose(pair.disk.duplicate(), &[(1, page)]);
        let problems: Vec<_> = inspect(&disk, dir(), None)
            .unwrap()
            .filter_map(|found| match found {
                Found::Problem { file, offset, harmless, .. } => Some((file, offset, harmless)),
                _ => None,
            })
            .collect();
        assert_eq!(problems, [(segment::name(1), PAGE, true)]);
        assert_eq!(last(&disk), Index(5));
    }
    // After the log's last batch, an unreadable page could hide another batch, so it is damage.
    assert_eq!(check(&pair.disk, &[(2, 3)]).last, Index(5));
}

#[test]
fn a_file_that_cannot_be_read_for_another_reason_is_not_cut() {
    let whole = covered();
    let files = whole.paths().into_iter().map(|path| (path, 0)).chain([(path(3), 3)]);
    for (file, page) in files {
        for is_damaged in [false, true] {
            let disk = UnreadableDisk { error: Errno::NOMEM, ..UnreadableDisk::new(whole.duplicate()) };
            if is_damaged {
                disk.disk.change(&path(2), |bytes| bytes[600] ^= 1);
            }
            disk.lose(&file, page);
            match plan(&disk, dir(), key(), OPTIONS) {
                Err(RepairError::Wal(WalError::Io { .. })) => {}
                other => panic!("{file:?} with damage {is_damaged}: {other:?}"),
            }
        }
    }
}

#[test]
fn inspection_and_repair_do_not_use_mmap() {
    let root = tempfile::tempdir().unwrap();
    let entropy = Box::new(SeededEntropy::new(1));
    let (mut wal, _) = Wal::open_with(Arc::new(RealDisk), root.path(), key(), OPTIONS, entropy, false).unwrap();
    for index in 1..8 {
        wal.write(&[persist(entries(2, index..index + 1, 700), None)]).unwrap();
    }
    drop(wal);
    let disk = UnreadableDisk::new(RealDisk);
    disk.lose(&root.path().join(segment::name(1)), 1);
    assert!(look(&disk, root.path(), key(), &OPTIONS).unwrap_err().is_damage());
    let planned = plan(&disk, root.path(), key(), OPTIONS).unwrap().expect("a page is missing");
    assert_eq!((planned.offset, planned.last), (3584, Index(3)));
    carry_out(&disk, root.path(), key(), OPTIONS, &planned).unwrap();
    let kept = std::fs::read_dir(root.path().join("lost+found")).unwrap().next().unwrap().unwrap();
    let kept = std::fs::read(kept.path()).unwrap();
    assert!(kept.starts_with(b"SKB\n") && kept[512..] == [FILLER; PAGE as usize], "what was there, and nothing else");
    assert_eq!(look(&disk, root.path(), key(), &OPTIONS).unwrap().1.last.index, Index(3));
}
