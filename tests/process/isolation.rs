//! Lets tests run side by side: each gets a network namespace with only a loopback.
//!
//! A test restarts nodes on their former ports, and publishes fixed ones. On a shared loopback, another test could take
//! those. So where the user may not make a namespace, the tests run one at a time.

use std::cell::{Cell, OnceCell};
use std::path::PathBuf;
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

/// Gives the test's swarms an empty file system in memory, if the user may mount one. It ends with the test's thread.
///
/// A node reports a disk that is nearly full, and the machine's own may be. So a test needs this if it expects that
/// the nodes write nothing by themselves, or that the swarm has no finding.
#[allow(unsafe_code)]
pub fn use_empty_disk() {
    // SAFETY: only unsharing the table of descriptors is unsafe, and these flags do not.
    if unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.is_err() {
        return;
    }
    let script = format!("mount --make-rprivate / && mount -t tmpfs -o size=4g tmpfs {EMPTY_DISK}");
    let is_mounted = Command::new("sh").args(["-c", &script]).status().is_ok_and(|status| status.success());
    HAS_EMPTY_DISK.set(is_mounted);
}

/// Returns the directory below which this test's swarms keep their files.
pub fn temp_dir() -> PathBuf {
    if HAS_EMPTY_DISK.get() { EMPTY_DISK.into() } else { std::env::temp_dir() }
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

thread_local!(static HAS_EMPTY_DISK: Cell<bool> = const { Cell::new(false) });

/// Every Linux has this directory, and no checkout is below it.
const EMPTY_DISK: &str = "/dev/shm";
