//! Makes the allocator request memory from the kernel in larger steps, to save system calls.

use std::cell::Cell;
use std::hint::black_box;

/// The growth, in bytes, that triggers the next preallocation.
const STEP_BYTES: usize = 64 << 10;
/// The size of a preallocation. It covers one [`STEP_BYTES`] plus allocator overhead, and stays below glibc's mmap and trim
/// thresholds (128 KiB each).
const PREALLOCATION_BYTES: usize = 112 << 10;

thread_local! {
    /// This thread's growth since its last preallocation. It is counted per thread, because glibc gives threads
    /// separate arenas.
    static GROWN: Cell<usize> = const { Cell::new(0) };
}

/// Reports that this thread has retained about `bytes` more memory. Call it for data that keeps growing.
///
/// glibc grows the arena of a non-main thread page by page. That is one system call per 4 KiB, or per six or seven
/// resources of 256 bytes. Allocating and freeing a larger block extends the arena in one call. The block is never
/// touched, so its unused pages take no physical memory. If the arena already has room, or with another allocator, the
/// cost is one malloc and one free.
pub fn grown(bytes: usize) {
    let grown = GROWN.get() + bytes;
    if grown < STEP_BYTES {
        GROWN.set(grown);
    } else {
        GROWN.set(0);
        drop(black_box(Vec::<u8>::with_capacity(PREALLOCATION_BYTES)));
    }
}
