//! An older copy is written over a segment of an open log.

use super::*;
use crate::wal::{FileMonitor, Loss};

/// Returns a log whose second entry, of `len` bytes, was erased by an older copy since its monitor's last check.
fn overwritten(segment_bytes: u64, len: usize) -> (Pair, FileMonitor, PathBuf) {
    let mut pair = Pair::new(segment_bytes);
    let mut monitor = FileMonitor::new(pair.wal().reader());
    pair.append(1, 1..2, 100);
    assert_eq!(monitor.check(), None);
    let path = pair.segments().pop().unwrap();
    let older = pair.disk.bytes(&path);
    pair.append(1, 2..3, len);
    pair.disk.change(&path, |bytes| *bytes = older);
    (pair, monitor, path)
}

/// Appends the third entry without reading the log, which has a hole.
fn write_on(pair: &mut Pair, len: usize) {
    pair.wal().write(&[Persist { number: 3, ..persist(entries(1, 3..4, len), None) }]).unwrap();
}

#[test]
fn a_write_after_the_copy_hides_no_hole() {
    // The write repeats the log's last page, which would mend a smaller hole.
    let (mut pair, mut monitor, path) = overwritten(1 << 16, 16 << 10);
    write_on(&mut pair, 100);
    assert_eq!(monitor.check(), Some(Loss::OpenSegment(path)));
}

#[test]
fn a_loss_lasts_through_a_write_that_was_under_way() {
    let (mut pair, mut monitor, path) = overwritten(1 << 20, 300 << 10);
    assert_eq!(monitor.check(), Some(Loss::OpenSegment(path.clone())));
    write_on(&mut pair, 100);
    assert_eq!(
        [monitor.check(), monitor.check()],
        [Some(Loss::OpenSegment(path.clone())), Some(Loss::OpenSegment(path))]
    );
}

#[test]
fn a_hole_in_a_segment_that_was_closed_since_lasts_until_a_snapshot_covers_it() {
    let (mut pair, mut monitor, path) = overwritten(4096, 100);
    write_on(&mut pair, 3000);
    assert_eq!(pair.segments().len(), 2);
    assert_eq!(
        [monitor.check(), monitor.check()],
        [Some(Loss::Replaceable(path.clone())), Some(Loss::Replaceable(path.clone()))]
    );
    snapshot(&pair.disk, position(1, 3));
    let created = Some(SnapshotMark::Created(position(1, 3)));
    pair.wal().write(&[Persist { number: 4, snapshot: created, ..persist(Vec::new(), None) }]).unwrap();
    pair.wal().compact(Index(4)).unwrap();
    // The monitor looks for the snapshot's file on the real disk.
    assert_ne!(monitor.check(), Some(Loss::Replaceable(path)));
}

#[test]
fn an_intact_log_has_no_loss_whatever_was_written_between_two_checks() {
    let mut pair = Pair::new(1 << 19);
    let mut monitor = FileMonitor::new(pair.wal().reader());
    let mut index = 1;
    for (count, len) in [(0, 0), (1, 0), (3, 448), (1, 300 << 10), (0, 0), (5, 200 << 10), (2, 1)] {
        for _ in 0..count {
            pair.append(1, index..index + 1, len);
            index += 1;
        }
        assert_eq!(monitor.check(), None, "{count} entries of {len} bytes");
    }
}
