//! Keeps the allocator from holding freed memory.

#![allow(unsafe_code)]

/// By itself glibc returns only the end of a heap, so one late allocation keeps all that was freed before it.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and locks each arena that it changes.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// To be called before the first thread starts. By default glibc has up to eight heaps for each core. Each thread that was once
/// busy then keeps a megabyte that no other can use, and a daemon grows for hours.
pub fn use_one_for_each_core() {
    #[cfg(target_env = "gnu")]
    {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        // SAFETY: the call takes no pointer, and only sets a limit.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, cores.try_into().unwrap_or(libc::c_int::MAX)) };
    }
}
