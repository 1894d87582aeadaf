//! For tests: compares each pass with one that remembers nothing, and counts the tasks that passes read.

use std::cell::Cell;

use super::view::View;
use crate::manager::controller::Batch;

thread_local! {
    static READS: Cell<u64> = const { Cell::new(0) };
    static READS_OF_PASSES: Cell<u64> = const { Cell::new(0) };
}

/// How many tasks the passes on this thread have read since the last call.
pub fn take_reads() -> u64 {
    READS_OF_PASSES.take()
}

pub(super) fn count_read() {
    READS.set(READS.get() + 1);
}

/// To be called before a pass. Returns the check of what that pass has written.
pub(super) fn expect(view: &View<'_>, batch: &Batch) -> impl FnOnce(&Batch) + use<> {
    let mut expected = batch.clone();
    super::pass(view, &mut expected, None);
    READS.set(0);
    move |batch| {
        READS_OF_PASSES.set(READS_OF_PASSES.get() + READS.get());
        assert_eq!(*batch, expected, "the index of slots is out of date");
    }
}
