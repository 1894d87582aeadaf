//! Takes a secret out of the process's environment, so that no child program inherits it.

#![allow(unsafe_code)]

use std::ffi::OsString;

/// Returns the variable and removes it. A process that has started a thread keeps it, because another thread may be
/// reading the environment.
pub fn take(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    if std::fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1) {
        // SAFETY: this is the only thread, and it starts none meanwhile.
        unsafe { std::env::remove_var(name) };
    }
    Some(value)
}
