//! Locks a mutex whose poisoning is fatal, because a panic in one of skep's threads ends the process or the node.

use std::sync::{Mutex, MutexGuard};

#[track_caller]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    match mutex.lock() {
        // A second panic during unwinding would abort the process, even that of a node that must not end it.
        Err(poisoned) if std::thread::panicking() => poisoned.into_inner(),
        locked => locked.expect("no code panics while it holds this lock"),
    }
}
