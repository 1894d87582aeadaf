//! Locks a mutex that cannot be poisoned, because a panic in one of skep's threads ends the process.

use std::sync::{Mutex, MutexGuard};

#[track_caller]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}
