//! Why a node did not start.

use std::fmt;

/// What a caller does about a failed start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// Input or output failed, a port is in use.
    Internal,
    /// It will be refused again until something is changed.
    Refused,
    /// The swarm cannot be reached or has no leader: later may do.
    Unavailable,
    /// Data is damaged or missing.
    Damaged,
}

/// Why a node did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError {
    /// The class of failure.
    pub failure: StartFailure,
    /// What was attempted.
    pub what: String,
    /// Why it failed.
    pub why: String,
    /// What to type next, or empty.
    pub hint: String,
}

impl StartError {
    pub(in crate::node) fn new(
        failure: StartFailure,
        what: impl fmt::Display,
        why: impl fmt::Display,
        hint: impl fmt::Display,
    ) -> Self {
        Self { failure, what: what.to_string(), why: why.to_string(), hint: hint.to_string() }
    }

    pub(in crate::node) fn refused(what: impl fmt::Display, why: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self::new(StartFailure::Refused, what, why, hint)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.why)
    }
}

impl std::error::Error for StartError {}

/// An internal failure of the start, without a hint.
pub fn internal(error: impl fmt::Display) -> StartError {
    StartError::new(StartFailure::Internal, "cannot start the node", error, "")
}
