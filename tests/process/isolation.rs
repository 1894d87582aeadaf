//! Lets tests run side by side: each gets a network namespace with only a loopback.
//!
//! A test restarts nodes on their former ports, and publishes fixed ones. On a shared loopback, another test could take
//! those. So where the user may not make a namespace, the tests run one at a time.

use std::cell::OnceCell;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::thread::{UnshareFlags, unshare_unsafe};

/// The use of a loopback that no other test uses.
pub struct Loopback {
    _shared: Option<MutexGuard<'static, ()>>,
}

impl Loopback {
    /// Call it before the test opens a socket. It holds for this thread, and for the threads and processes that it starts.
    pub fn acquire() -> Self {
        static SHARED: Mutex<()> = Mutex::new(());
        thread_local!(static IS_PRIVATE: OnceCell<bool> = const { OnceCell::new() });
        let is_private = IS_PRIVATE.with(|it| *it.get_or_init(enter_namespace));
        // A test that has failed leaves nothing behind, so a poisoned lock is as good as any.
        Self { _shared: (!is_private).then(|| SHARED.lock().unwrap_or_else(PoisonError::into_inner)) }
    }
}

#[allow(unsafe_code)]
fn enter_namespace() -> bool {
    let ip = |line: &str| Command::new("ip").args(line.split(' ')).output().is_ok_and(|it| it.status.success());
    // SAFETY: only unsharing the table of descriptors is unsafe, and these flags do not.
    if !ip("-V") || unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.is_err() {
        return false;
    }
    assert!(ip("link set lo up"), "cannot bring up the test's loopback");
    true
}
