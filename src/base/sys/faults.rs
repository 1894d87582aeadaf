//! Fault injection: deliberate bugs that test whether the simulator's checkers detect them.
//!
//! `if planted(Fault::X)` marks the place of each bug. Without debug assertions, `planted` is a constant `false` and
//! the bug is compiled out. With them, a guard value enables one fault for the current thread. No flag, environment
//! variable or command does so, so a daemon cannot be told to misbehave.
//!
//! For each fault, `tests/sim/planted.rs` lists the checker that catches it and the number of seeds needed.

/// Declares `Fault` and `Fault::ALL` from one list, which keeps them in sync.
macro_rules! faults {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A deliberate bug at one place in the code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Fault {
            $($(#[$doc])+ $name,)+
        }

        impl Fault {
            /// Every fault, in the order of its declaration.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];
        }
    };
}

faults! {
    // ---- the log and the snapshots ----
    /// A batch is reported as durable before its sync.
    WriteNotSynced,
    /// A change of term or vote is not written unless entries accompany it.
    VoteNotWritten,
    /// A segment is used before its directory entry is durable.
    SegmentNameNotSynced,
    /// A snapshot is relied on before its directory entry is durable.
    SnapshotNameNotSynced,
    /// A batch holds a commit index beyond the entries written so far.
    CommitBeyondEntries,
    /// A torn write from a crash is left in place when the log resumes.
    TornTailLeft,
    /// Corruption is mistaken for a torn write, so the log is truncated there.
    DamageCutOff,
    /// Recovery ignores that entries were overwritten.
    TruncationForgotten,
    /// The log is compacted for a snapshot that is not recorded in the log.
    SnapshotUnrecorded,

    // ---- agreement ----
    /// A leader counts its own copy of an entry before that is synced.
    LeaderCountsUnsynced,
    /// A sole voter leads its learners under a term that is not durable.
    LeaderOfUnsyncedTerm,
    /// A follower acknowledges entries before they are synced.
    AppendAnsweredBeforeSync,
    /// A vote is sent before it is synced.
    VoteAnsweredBeforeSync,
    /// Heartbeats are answered under a term that is not durable.
    HeartbeatOfUnsyncedTerm,
    /// An installed snapshot is made durable without the term in which it was received.
    SnapshotWithoutHardState,
    /// A membership change is applied before its commit is durable.
    MembershipBeforeCommitSynced,
    /// A leader applies a membership change as soon as it proposes it.
    MembershipAtProposal,
    /// Elections start without a pre-vote.
    NoPreVote,
    /// A leader does not step down when it loses contact with the majority.
    NoCheckQuorum,
    /// Reads are answered from the local state at once.
    StaleRead,
    /// A leader answers reads without confirming its leadership.
    LeaderReadsAlone,
    /// A read is answered before its read index has been applied.
    ReadBeforeApplied,
    /// A read joins a confirmation round that started before the read arrived.
    LateReadInRound,
    /// A leader serves requests before it has applied the entries committed in earlier terms.
    ServesBeforeOwnTerm,
    /// A manager refuses to vote for a candidate that joined while the manager was partitioned.
    StrangersNotHeard,
    /// A member that lost its log votes.
    EmptyLogVotes,
    /// A candidate counts votes, and can win, before its own log is durable.
    EarlyVotesTaken,
    /// A member does not notice that it has lost entries that it acknowledged to the leader.
    LostLogUnnoticed,
    /// A member whose data was rolled back is allowed to participate again.
    RolledBackWelcome,
    /// A snapshot is sent although its member list lacks the receiver.
    SnapshotWithoutReceiver,
    /// A snapshot that did not arrive is never sent again.
    SnapshotFailureUntold,
    /// All election timeouts are the same.
    SameElectionTimeouts,
    /// A candidate that was refused a vote waits for its next timeout.
    LostDuelWaits,
    /// Followers wait for the election timeout even when they know that the leader's process is gone.
    LeaderDeathUnnoticed,
    /// A leader whose disk has stalled does not step down.
    StalledLeaderStays,
    /// A replica keeps running although its state differs from the majority's.
    DivergenceUnnoticed,

    // ---- roles ----
    /// A manager is removed from the Raft group although no reachable majority remains.
    QuorumUnguarded,
    /// A manager's role is set to worker before it has left the Raft group.
    WorkerWhileMember,
    /// A founder may set its log aside before its removal from Raft is committed.
    LogSetAsideEarly,

    // ---- a new history ----
    /// A recovery keeps the old lineage instead of starting a new one.
    LineageKept,
    /// A recovery continues from the surviving manager's last revision instead of skipping ahead.
    RevisionNotRaised,
    /// A recovery keeps the original revisions of entries that are not known to be committed.
    TailNotRaised,
    /// A recovery drops the surviving manager's entries beyond its commit index.
    RecoveredToCommit,
    /// A recovery forgets the ids of applied changes.
    RecoveryForgetsChanges,

    // ---- the replicated state ----
    /// Applying a change reads a clock.
    ClockInApply,
    /// The last entry applied before a restart is applied again.
    AppliedTwice,
    /// A repeated change is carried out again.
    RepeatedChangeApplied,
    /// The ids of applied changes are silently forgotten while retries may still arrive.
    ChangeForgottenEarly,
    /// A snapshot omits the ids of applied changes.
    SnapshotForgetsChanges,
    /// A refused change consumes a revision.
    RefusalTakesRevision,
    /// The earlier operations of a refused change are not rolled back.
    RefusedChangeHalfDone,
    /// An update does not check the version that it was based on.
    VersionUnchecked,
    /// A change's preconditions are not checked.
    RequireUnchecked,
    /// Two objects of the same kind may have the same name.
    NameUnchecked,
    /// The name index is not updated when an object is renamed.
    NameIndexStale,
    /// A change made for one term is carried out in another.
    TermUnchecked,
    /// The Raft id of a removed member is reused.
    RaftIdReused,

    // ---- watching ----
    /// The events of a change come in the wrong order.
    EventsOutOfOrder,
    /// Only the first event of each change is delivered.
    EventsMissing,
    /// A watcher is not told that installing a snapshot skipped events.
    WatchGapAtInstall,
}

/// Whether this fault was planted in this thread.
#[cfg(debug_assertions)]
pub fn planted(fault: Fault) -> bool {
    PLANTED.get() == Some(fault)
}

/// Always false in a build without debug assertions.
#[cfg(not(debug_assertions))]
pub const fn planted(_: Fault) -> bool {
    false
}

#[cfg(not(debug_assertions))]
const _: () = assert!(!planted(Fault::WriteNotSynced), "a constant, so that nothing is left of what it decides");

#[cfg(debug_assertions)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

/// Sets or clears this thread's fault until the guard is dropped. Available only with debug assertions.
#[cfg(debug_assertions)]
pub fn plant(fault: Option<Fault>) -> Planted {
    Planted { before: PLANTED.replace(fault), here: std::marker::PhantomData }
}

/// A guard that keeps a fault planted. It is not `Send`, because the fault is thread-local.
#[cfg(debug_assertions)]
#[derive(Debug)]
#[must_use = "the fault goes with the guard"]
pub struct Planted {
    before: Option<Fault>,
    here: std::marker::PhantomData<*const ()>,
}

#[cfg(debug_assertions)]
impl Drop for Planted {
    fn drop(&mut self) {
        PLANTED.set(self.before);
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_planted_in_one_thread_and_as_long_as_its_guard_lives() {
        let guard = plant(Some(Fault::StaleRead));
        assert!(planted(Fault::StaleRead) && !planted(Fault::NoPreVote));
        let elsewhere = std::thread::spawn(|| planted(Fault::StaleRead)).join().expect("it does not panic");
        assert!(!elsewhere);
        let inner = plant(None);
        assert!(!planted(Fault::StaleRead));
        drop(inner);
        assert!(planted(Fault::StaleRead));
        drop(guard);
        assert!(Fault::ALL.iter().all(|fault| !planted(*fault)));
    }
}
