//! A disk of limited size that other programs fill up.

use super::*;
use crate::wal::Reserve;
use skep_base::sys::files::Disk as _;
use skep_base::types::api::{DiskLevel, DiskSpace};

const SEGMENT: u64 = 8192;
/// The size of the reserve for an empty state.
const RESERVE: u64 = SEGMENT + SEGMENT / 8;

/// A manager's disk of limited size, shared with another program's file.
struct Filled {
    pair: Pair,
    reserve: Reserve,
    /// The size of the state, in bytes.
    state: u64,
    space: DiskSpace,
}

impl Filled {
    fn new(segments: u64) -> Self {
        let pair = Pair::new(SEGMENT);
        // Preallocate the next segment, as the helper thread would.
        pair.disk.create(&dir().join("spare")).unwrap().allocate(SEGMENT).unwrap();
        pair.disk.create(Path::new("others")).unwrap();
        pair.disk.set_capacity(segments * SEGMENT);
        let reserve = Reserve::new(Arc::new(pair.disk.clone()), dir(), SEGMENT);
        let mut filled = Self { pair, reserve, state: 0, space: DiskSpace::default() };
        filled.check(DiskLevel::Ok);
        filled
    }

    /// Resizes the other program's file so that `bytes` stay free.
    fn leave(&self, bytes: u64) {
        let others = self.pair.disk.open(Path::new("others")).unwrap();
        others.set_len(0).unwrap();
        others.set_len(self.pair.disk.free_bytes(dir()).unwrap().saturating_sub(bytes)).unwrap();
    }

    #[track_caller]
    fn check(&mut self, expected: DiskLevel) {
        self.space = self.reserve.check(self.space.level, self.state).unwrap();
        assert_eq!(self.space.level, expected, "{:?}", self.space);
        assert_eq!(self.space.needed_bytes > 0, expected != DiskLevel::Ok, "{:?}", self.space);
    }

    fn has_reserve(&self) -> bool {
        self.pair.disk.open(&dir().join("reserve")).is_ok()
    }
}

#[test]
fn the_marks_leave_room_between_them() {
    let mut filled = Filled::new(16);
    // Besides the reserve, the disk holds one segment, the spare and `newest`.
    assert_eq!((filled.space.reserve_bytes, filled.space.free_bytes), (RESERVE, 14 * SEGMENT - 512 - RESERVE));
    for (free, expected) in [
        (SEGMENT, DiskLevel::Ok),
        (SEGMENT / 2, DiskLevel::Ok),
        (SEGMENT / 2 - 1, DiskLevel::Low),
        (SEGMENT / 2, DiskLevel::Low),
        (SEGMENT - 1, DiskLevel::Low),
        (SEGMENT, DiskLevel::Ok),
        (0, DiskLevel::Low),
    ] {
        filled.leave(free);
        filled.check(expected);
    }
    // The level is `Full` if a snapshot or the next segment would not fit.
    filled.state = SEGMENT;
    filled.check(DiskLevel::Full);
    filled.state = 0;
    filled.check(DiskLevel::Low);
    filled.pair.disk.remove(&dir().join("spare")).unwrap();
    filled.leave(SEGMENT - 1);
    // The reserve has room for the next segment.
    filled.check(DiskLevel::Low);
    filled.pair.disk.remove(&dir().join("reserve")).unwrap();
    filled.leave(SEGMENT - 1);
    filled.check(DiskLevel::Full);
    filled.leave(3 * SEGMENT);
    filled.check(DiskLevel::Ok);
}

#[test]
fn freeing_the_reported_number_of_bytes_is_enough() {
    for has_spare in [true, false] {
        for has_reserve in [true, false] {
            for free in [0, 1, SEGMENT / 2 - 1, SEGMENT - 1] {
                let mut filled = Filled::new(16);
                if !has_spare {
                    filled.pair.disk.remove(&dir().join("spare")).unwrap();
                }
                if !has_reserve {
                    filled.pair.disk.remove(&dir().join("reserve")).unwrap();
                }
                filled.leave(free);
                filled.space = filled.reserve.check(filled.space.level, filled.state).unwrap();
                if filled.space.level != DiskLevel::Ok {
                    filled.leave(free + filled.space.needed_bytes);
                    filled.check(DiskLevel::Ok);
                }
            }
        }
    }
}

#[test]
fn the_reserve_grows_with_the_state() {
    let mut filled = Filled::new(16);
    filled.state = 4 * SEGMENT;
    filled.check(DiskLevel::Ok);
    let held = filled.space.reserve_bytes;
    assert!((6 * SEGMENT..7 * SEGMENT).contains(&held));
    // A small change of the state does not resize the reserve.
    filled.state += 1000;
    filled.check(DiskLevel::Ok);
    assert_eq!(filled.space.reserve_bytes, held);
    filled.state = 0;
    filled.check(DiskLevel::Ok);
    assert_eq!(filled.space.reserve_bytes, RESERVE);
    // If a larger reserve does not fit, the reserve keeps its size and the level is `Low`.
    filled.state = 40 * SEGMENT;
    filled.check(DiskLevel::Low);
    assert_eq!(filled.space.reserve_bytes, RESERVE);
}

#[test]
fn a_snapshot_is_written_on_a_full_disk_and_makes_room_for_more() {
    let mut filled = Filled::new(12);
    for index in 1..12 {
        filled.pair.append(1, index..index + 1, 3000);
    }
    assert!(filled.pair.segments().len() > 3);
    filled.leave(0);
    filled.check(DiskLevel::Low);
    snapshot(&filled.pair.disk, position(1, 10));
    assert!(!filled.has_reserve());
    filled.pair.write(vec![Persist {
        snapshot: Some(SnapshotMark::Created(position(1, 10))),
        ..persist(vec![], Some(hard_state(1, 1, 10)))
    }]);
    filled.pair.compact(11);
    filled.check(DiskLevel::Ok);
    assert!(filled.has_reserve());
    // Without a reserve, the snapshot fails and leaves no file.
    filled.pair.disk.remove(&dir().join("reserve")).unwrap();
    filled.leave(0);
    let shared = Arc::new(filled.pair.disk.clone());
    let error = SnapshotWriter::create(shared, dir(), key(), LINEAGE, position(1, 11), &members()).unwrap_err();
    assert!(error.hint().starts_with("make room on the disk"));
    assert_eq!(filled.pair.disk.paths().iter().filter(|path| path.to_string_lossy().contains(".part")).count(), 0);
}

#[test]
fn restarts_on_a_disk_that_others_keep_full_leave_room_for_removals() {
    const LARGE: u64 = 4 << 20;
    let mut pair = Pair::new(LARGE);
    let disk = pair.disk.clone();
    let others = disk.create(Path::new("others")).unwrap();
    disk.set_capacity(6 * LARGE);
    let reserve = Reserve::new(Arc::new(disk.clone()), dir(), LARGE);
    assert_eq!(reserve.check(DiskLevel::Ok, 0).unwrap().level, DiskLevel::Ok);
    let fill = || others.set_len(others.len().unwrap() + disk.free_bytes(dir()).unwrap()).unwrap();
    for index in 1..4 {
        pair.append(1, index..index + 1, 100);
        fill();
        pair.reopen();
        fill();
        let at = position(1, index);
        snapshot(&disk, at);
        fill();
        let created = Some(SnapshotMark::Created(at));
        pair.write(vec![Persist { snapshot: created, ..persist(vec![], Some(hard_state(1, 1, index))) }]);
        pair.compact(index + 1);
        fill();
        let space = reserve.check(DiskLevel::Low, 0).unwrap();
        assert_eq!(space.level, DiskLevel::Low, "after {index} restarts: {space:?}");
    }
}

#[test]
fn a_reserve_gets_back_what_a_snapshot_has_taken_and_a_whole_one_does_not_grow() {
    const STATE: u64 = 1 << 20;
    let pair = Pair::new(4 * STATE);
    let disk = pair.disk.clone();
    let others = disk.create(Path::new("others")).unwrap();
    disk.set_capacity(30 * STATE);
    let reserve = Reserve::new(Arc::new(disk.clone()), dir(), 4 * STATE);
    let held = || reserve.check(DiskLevel::Ok, STATE).unwrap().reserve_bytes;
    let whole = held();
    let fill = || others.set_len(others.len().unwrap() + disk.free_bytes(dir()).unwrap()).unwrap();
    let write_snapshot = |index| {
        let at = position(1, index);
        let mut writer = SnapshotWriter::create(Arc::new(disk.clone()), dir(), key(), LINEAGE, at, &members()).unwrap();
        writer.write_chunk(&vec![7; STATE as usize]).unwrap();
        writer
    };
    let replace_snapshot = |index| {
        write_snapshot(index).finish().unwrap();
        crate::wal::remove_snapshots_before(&disk, dir(), Index(index)).unwrap();
    };
    replace_snapshot(1);
    replace_snapshot(2);
    assert_eq!(held(), whole);
    for index in 3..13 {
        fill();
        replace_snapshot(index);
        fill();
        // A stop ends one snapshot, and a kill the next.
        drop(write_snapshot(index + 1));
        fill();
        std::mem::forget(write_snapshot(index + 1));
        fill();
        crate::wal::remove_unfinished_snapshots(&disk, dir()).unwrap();
        fill();
        assert!((2 * STATE..=whole).contains(&held()), "after snapshot {index}: {} of {whole}", held());
    }
}

#[test]
fn short_segments_call_for_a_snapshot_only_if_they_outweigh_it() {
    let disk = Pair::new(SEGMENT).disk.clone();
    let reserve = Reserve::new(Arc::new(disk.clone()), dir(), SEGMENT);
    for sequence in 2..6 {
        disk.create(&dir().join(crate::wal::segment::name(sequence))).unwrap().allocate(SEGMENT / 8).unwrap();
    }
    let count = |state_bytes| reserve.check(DiskLevel::Ok, state_bytes).unwrap().segments;
    assert_eq!([0, SEGMENT / 4, 10 * SEGMENT].map(count), [5, 3, 2]);
}

#[test]
fn the_log_goes_on_with_the_reserve_then_waits_for_room_and_loses_nothing() {
    let mut filled = Filled::new(10);
    filled.leave(0);
    let disk = filled.pair.disk.clone();
    let asked = Arc::new(std::sync::atomic::AtomicU32::new(0));
    let count = asked.clone();
    filled.pair.wal().when_full(move || {
        // Space is freed at the third call.
        if count.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 2 {
            disk.open(Path::new("others")).unwrap().set_len(0).unwrap();
        }
        true
    });
    let mut had_reserve = Vec::new();
    for index in 1..12 {
        filled.pair.append(1, index..index + 1, 3000);
        had_reserve.push(filled.has_reserve());
    }
    assert!(had_reserve[0] && !had_reserve[10]);
    assert_eq!(asked.load(std::sync::atomic::Ordering::Relaxed), 3);
    filled.pair.reopen();
}

#[test]
fn a_log_that_waits_for_space_removes_unneeded_segments() {
    let mut filled = Filled::new(10);
    for index in 1..10 {
        filled.pair.append(1, index..index + 1, 3000);
    }
    snapshot(&filled.pair.disk, position(1, 8));
    let created = Some(SnapshotMark::Created(position(1, 8)));
    filled.pair.write(vec![Persist { snapshot: created, ..persist(vec![], None) }]);
    filled.pair.disk.remove(&dir().join("reserve")).unwrap();
    filled.leave(0);
    let wal = filled.pair.wal();
    let reader = wal.reader();
    let mut relieve = wal.relief();
    let mut asked = 0;
    wal.when_full(move || {
        relieve();
        asked += 1;
        // A log that waits for disk space handles no compaction request, but it does remove the segments that
        // `needs_from` releases.
        reader.needs_from(Index(6));
        asked < 3
    });
    for index in 10..13 {
        wal.write(&[persist(entries(1, index..index + 1, 3000), None)]).unwrap();
    }
    assert_eq!(wal.reader().first(), Index(6));
}

#[test]
fn a_wait_for_room_that_is_given_up_is_an_error_and_keeps_what_was_acknowledged() {
    let mut filled = Filled::new(10);
    filled.pair.disk.remove(&dir().join("reserve")).unwrap();
    filled.pair.disk.remove(&dir().join("spare")).unwrap();
    filled.pair.append(1, 1..3, 3000);
    filled.leave(0);
    filled.pair.wal().when_full(|| false);
    let error = filled.pair.wal().write(&[persist(entries(1, 3..5, 3000), None)]).unwrap_err();
    assert!(matches!(error, WalError::Io { doing: "make", .. }), "{error}");
    filled.leave(4 * SEGMENT);
    let recovered = filled.pair.reopen();
    assert_eq!((recovered.last, recovered.cut), (position(1, 2), None));
}

/// The disk fills up at random times, and the leader refuses changes according to the level. Votes, snapshots and
/// compaction must always succeed.
#[test]
fn however_full_the_disk_votes_and_snapshots_are_written_and_changes_resume() {
    let mut refused = 0;
    let mut taken = 0;
    for seed in 0..60 {
        let mut random = SeededEntropy::new(seed);
        let mut filled = Filled::new(14);
        filled.pair.wal().when_full(|| panic!("the log ran out of room"));
        for _ in 0..80 {
            // Other programs take the free space, but only while the manager has its reserve and spare.
            let spare = dir().join("spare");
            if random.below(3) == 0 && filled.has_reserve() && filled.pair.disk.open(&spare).is_ok() {
                filled.leave(random.below(3 * SEGMENT));
            }
            filled.space = filled.reserve.check(filled.space.level, filled.state).unwrap();
            // Preallocate the next segment without using the reserve, as the helper thread would.
            if filled.pair.disk.open(&spare).is_err() && filled.pair.disk.free_bytes(dir()).unwrap() >= SEGMENT {
                filled.pair.disk.create(&spare).unwrap().allocate(SEGMENT).unwrap();
            }
            let last = filled.pair.model.last().index.0;
            if filled.space.level == DiskLevel::Ok {
                filled.pair.append(1, last + 1..last + 2, 2000);
                taken += 1;
                continue;
            }
            refused += 1;
            let vote = hard_state(1, 1 + random.below(3), last);
            filled.pair.write(vec![persist(vec![], Some(vote))]);
            if last > filled.pair.model.snapshot.index.0 {
                let at = position(1, last);
                snapshot(&filled.pair.disk, at);
                let created = Some(SnapshotMark::Created(at));
                filled.pair.write(vec![Persist { snapshot: created, ..persist(vec![], None) }]);
                crate::wal::remove_snapshots_before(&filled.pair.disk, dir(), at.index).unwrap();
            }
            filled.pair.compact(last + 1);
        }
        filled.leave(0);
        filled.pair.disk.set_capacity(40 * SEGMENT);
        filled.check(DiskLevel::Ok);
        filled.pair.reopen();
    }
    assert!(refused > 500 && taken > 500, "{refused} {taken}");
}

#[test]
fn allocation_backs_off_under_an_unreported_quota() {
    let mut filled = Filled::new(16);
    let disk = filled.pair.disk.clone();
    disk.remove(&dir().join("reserve")).unwrap();
    disk.set_full(true);
    let mut attempts = 0;
    for _ in 0..500 {
        let before = disk.operations();
        filled.check(DiskLevel::Low);
        attempts += u64::from(disk.operations() > before);
        assert!(!filled.has_reserve(), "half a reserve is none");
        assert!(filled.space.needed_bytes >= RESERVE, "{:?}", filled.space);
    }
    assert!((5..20).contains(&attempts), "{attempts}");
    // The periodic checks notice when the quota is lifted.
    disk.set_full(false);
    for _ in 0..129 {
        filled.space = filled.reserve.check(filled.space.level, filled.state).unwrap();
    }
    filled.check(DiskLevel::Ok);
    assert!(filled.has_reserve());
}

#[test]
fn a_sparse_reserve_is_not_reported_as_held() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::File::create(dir.path().join("reserve")).unwrap().set_len(1 << 20).unwrap();
    let reserve = Reserve::new(Arc::new(skep_base::sys::files::RealDisk), dir.path(), 1 << 20);
    let space = reserve.check(DiskLevel::Ok, 0).unwrap();
    assert!(space.level == DiskLevel::Ok && space.reserve_bytes < 1 << 16, "{space:?}");
}
