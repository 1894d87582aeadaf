//! The refusals that a node or a client acts on. A [`Status`] has no field for a cause, so every release tells them by words.
//!
//! The failures of a connection are read where they are written, in `pki` and in the transport.

use crate::types::{Code, Status, api, session};

/// Why a manager has refused a request or a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// The node is no longer part of the swarm.
    Removed,
    /// The node is no longer a manager.
    Demoted,
    /// The swarm was recovered or restored without this manager.
    Outlived,
    /// The manager has lost entries that it had acknowledged.
    RolledBack,
    /// Another process runs as this manager.
    RunsTwice,
    /// The request for a certificate is stored, and awaits approval or signing.
    CertificatePending,
    /// The request for a certificate is too old for its outcome to be known.
    ForgottenRequest,
    /// The write is too old for its outcome to be known.
    ForgottenWrite,
}

impl RefusalCause {
    pub fn of(Status { code, message, .. }: &Status) -> Option<Self> {
        Some(match code {
            Code::PermissionDenied if message.ends_with(REMOVED) => Self::Removed,
            Code::PermissionDenied if message.ends_with(DEMOTED) => Self::Demoted,
            Code::FailedPrecondition if message.contains(OUTLIVED) => Self::Outlived,
            Code::FailedPrecondition if message.contains(ROLLED_BACK) => Self::RolledBack,
            Code::FailedPrecondition if message.contains(TWICE) => Self::RunsTwice,
            Code::Unavailable if message.contains(APPROVAL) || message.contains(NOT_ISSUED) => Self::CertificatePending,
            _ if message == session::FORGOTTEN => Self::ForgottenRequest,
            _ if message == api::FORGOTTEN => Self::ForgottenWrite,
            _ => return None,
        })
    }
}

pub const REMOVED: &str = "was removed from the swarm";
pub const DEMOTED: &str = "was demoted to a worker";
pub const OUTLIVED: &str = "belongs to a former history of this swarm";
pub const ROLLED_BACK: &str = "was rolled back";
pub const TWICE: &str = "runs twice";
pub const APPROVAL: &str = "waits until a person approves it";
pub const NOT_ISSUED: &str = "is not issued yet";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_refusal_needs_both_its_code_and_its_words() {
        use RefusalCause::*;
        for (code, message, cause) in [
            (Code::PermissionDenied, "node a was removed from the swarm", Removed),
            (Code::PermissionDenied, "node a was demoted to a worker", Demoted),
            (Code::FailedPrecondition, "node a belongs to a former history of this swarm", Outlived),
            (Code::FailedPrecondition, "node a was rolled back or runs twice: two processes", RolledBack),
            (Code::FailedPrecondition, "node a runs twice: at two addresses", RunsTwice),
            (Code::Unavailable, "node a waits until a person approves it", CertificatePending),
            (Code::Unavailable, "the certificate of node a is not issued yet: no signer", CertificatePending),
        ] {
            assert_eq!(RefusalCause::of(&Status::new(code, message)), Some(cause), "{message}");
            assert_eq!(RefusalCause::of(&Status::new(Code::Internal, message)), None, "{message}");
            assert_eq!(RefusalCause::of(&Status::new(code, "something else")), None);
        }
    }
}
