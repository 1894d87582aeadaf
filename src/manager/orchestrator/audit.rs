//! For tests: compares each pass with one that remembers nothing, and counts the tasks that passes read.

use std::cell::Cell;

use super::view::View;
use crate::controller::Batch;

thread_local! {
    static IS_ENABLED: Cell<bool> = const { Cell::new(cfg!(test)) };
    static READS: Cell<u64> = const { Cell::new(0) };
    static READS_OF_PASSES: Cell<u64> = const { Cell::new(0) };
}

/// Turns the comparison on for this thread. The binary that tests run has this module too, and must not pay for a second pass.
pub fn enable() {
    IS_ENABLED.set(true);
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
    let mut expected = IS_ENABLED.get().then(|| batch.clone());
    if let Some(expected) = &mut expected {
        super::pass(view, expected, None);
    }
    READS.set(0);
    move |batch| {
        READS_OF_PASSES.set(READS_OF_PASSES.get() + READS.get());
        if let Some(expected) = expected {
            assert_eq!(*batch, expected, "the index of slots is out of date");
        }
    }
}
