//! Gives freed memory back to the kernel.

#![allow(unsafe_code)]

/// By itself glibc returns only the end of a heap, so one late allocation keeps all that was freed before it.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and locks each arena that it changes.
    unsafe {
        libc::malloc_trim(0);
    }
}
