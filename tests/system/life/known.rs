//! The known failures: faults of skep that a life goes on past. Each run prints all of them.
//!
//! A judge is never relaxed to excuse skep. A fault that stays gets an entry here, and its fix removes the entry.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownFailure {
    pub name: &'static str,
    pub summary: &'static str,
    /// The fault cannot show in so many first seconds of its step. A request that fails then has another cause.
    pub after_s: u64,
}

pub const ALL: &[KnownFailure] = &[];
