//! Deliberate bugs in the code, which show that their tests can fail.
//!
//! This works as [`faults`](super::faults) does.

/// A deliberate bug at one place in the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// A failed deploy is undone before its running jobs have ended.
    UndoBeforeJobsEnd,
    /// A failed deploy that stays ends before it has written its remaining services.
    EndBeforeLastWrite,
    /// A deploy judges its sites before its services have converged.
    SitesBeforeServices,
    /// A task that waits for its restart keeps its grant although its volume is held.
    WaitingGrantIgnoresHold,
    /// A node leaves a task that waits for its restart out of its boot memo.
    BootMemoOmitsWaitingTask,
    /// A start refuses a log with a gap, although the snapshot covers it.
    CoveredGapRefused,
    /// A membership change is applied to the configuration of a later snapshot.
    OldChangeAppliedAfterSnapshot,
    /// A leader goes on leading after it has applied its own removal.
    RemovedLeaderStays,
    /// The successor of an exclusive task is admitted before the last permit has ended.
    ExclusiveWaitTooShort,
    /// A recovered swarm starts exclusive tasks without waiting for the permits of its former managers.
    RecoveryIgnoresPermits,
}

/// Returns whether `flaw` was planted in this thread. Without debug assertions it never is, and its code is compiled out.
pub fn has(flaw: Flaw) -> bool {
    cfg!(debug_assertions) && PLANTED.get() == Some(flaw)
}

/// Runs `test` with `flaw` planted in this thread. A test that panics leaves it planted, so catch the panic inside.
#[cfg(any(test, feature = "testing"))]
pub fn with<T>(flaw: Flaw, test: impl FnOnce() -> T) -> T {
    PLANTED.set(Some(flaw));
    let result = test();
    PLANTED.set(None);
    result
}

thread_local! {
    static PLANTED: std::cell::Cell<Option<Flaw>> = const { std::cell::Cell::new(None) };
}
