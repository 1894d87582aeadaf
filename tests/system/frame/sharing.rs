//! Decides which tests run side by side. A test shares the machine, unless it calls [`run_alone`].
//!
//! Each test has its own thread, and its claim ends with that thread. Tests in another process are not held back.

use std::cell::OnceCell;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Waits until no other test has hosts, and lets none start until this test has ended.
///
/// A test needs this if it loads the processors or the disk, judges a time of a few seconds, or boots a guest. Call it before
/// [`Lan::start`](super::Lan::start), and on the same thread.
#[track_caller]
pub fn run_alone() {
    // A test that has failed leaves nothing behind, so a poisoned lock is as good as any.
    let wait = || Claim::Alone(MACHINE.write().unwrap_or_else(PoisonError::into_inner));
    let is_alone = CLAIM.with(|claim| matches!(claim.get_or_init(wait), Claim::Alone(_)));
    assert!(is_alone, "a test must call run_alone before it starts hosts");
}

/// Waits until no other test runs alone.
pub(super) fn share_machine() {
    CLAIM.with(|claim| {
        claim.get_or_init(|| Claim::Shared(MACHINE.read().unwrap_or_else(PoisonError::into_inner)));
    });
}

enum Claim {
    Shared(RwLockReadGuard<'static, ()>),
    Alone(RwLockWriteGuard<'static, ()>),
}

static MACHINE: RwLock<()> = RwLock::new(());
thread_local!(static CLAIM: OnceCell<Claim> = const { OnceCell::new() });
