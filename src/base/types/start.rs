//! Why a node did not start. The node makes this error, and a command turns it into a message and an exit code.

use std::fmt;

/// The class of a failed start, which tells the caller whether to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartFailure {
    /// A local failure, such as an I/O error or a port in use.
    Internal,
    /// Retrying will not help until the operator changes something.
    Refused,
    /// The swarm is unreachable or has no leader. A later attempt may succeed.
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
    /// The suggested next step, or empty.
    pub hint: String,
}

impl StartError {
    #[doc(hidden)]
    pub fn new(
        failure: StartFailure,
        what: impl fmt::Display,
        why: impl fmt::Display,
        hint: impl fmt::Display,
    ) -> Self {
        Self { failure, what: what.to_string(), why: why.to_string(), hint: hint.to_string() }
    }

    #[doc(hidden)]
    pub fn refused(what: impl fmt::Display, why: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self::new(StartFailure::Refused, what, why, hint)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.why)
    }
}

impl std::error::Error for StartError {}
