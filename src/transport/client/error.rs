//! How a call failed.

use super::WriteId;
use skep_base::codec::{DecodeError, envelope};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::{Code, Status};

/// Why a call gave no answer. Each holds a [`Status`] to show to a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// Nothing was sent: no manager could be reached.
    Unreachable(Status),
    /// A manager refused.
    Refused(Status),
    /// The request was sent, and the connection broke or the time ran out before an answer came.
    Lost(Status),
    /// A write may have been applied, or may still be, even after a read has not found it. Repeat it under the same id to
    /// learn the outcome.
    OutcomeUnknown {
        /// The id of the write.
        id: WriteId,
        /// The error of the last attempt.
        status: Status,
    },
}

impl ClientError {
    /// Returns the status to show to the user.
    pub const fn status(&self) -> &Status {
        match self {
            Self::Unreachable(status)
            | Self::Refused(status)
            | Self::Lost(status)
            | Self::OutcomeUnknown { status, .. } => status,
        }
    }

    /// Converts the error into the status to show to the user.
    pub fn into_status(self) -> Status {
        match self {
            Self::Unreachable(status)
            | Self::Refused(status)
            | Self::Lost(status)
            | Self::OutcomeUnknown { status, .. } => status,
        }
    }

    /// Whether this error is the definite outcome of a write, even after retries. Managers look up a repeated id before
    /// any other check, so such a refusal holds for the first attempt too.
    #[doc(hidden)]
    pub const fn is_definite(&self) -> bool {
        match self {
            Self::Refused(status) => !matches!(
                status.code,
                Code::Unavailable
                    | Code::Unknown
                    | Code::ResourceExhausted
                    | Code::DeadlineExceeded
                    | Code::Unauthenticated
                    | Code::Internal
            ),
            _ => false,
        }
    }

    /// Whether this attempt may have been carried out.
    #[doc(hidden)]
    pub const fn leaves_doubt(&self) -> bool {
        match self {
            Self::Lost(_) | Self::OutcomeUnknown { .. } => true,
            Self::Refused(status) => matches!(status.code, Code::Unknown | Code::Internal),
            Self::Unreachable(_) => false,
        }
    }

    /// Whether the error is transient, so that a retry may succeed.
    #[doc(hidden)]
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable(status) => matches!(status.code, Code::Unavailable),
            Self::Lost(status) => status.code.is_transient() || matches!(status.code, Code::DeadlineExceeded),
            Self::Refused(status) => status.code.is_transient() && !status.hopeless,
            Self::OutcomeUnknown { .. } => false,
        }
    }

    /// Turns `Lost` into `Unreachable`, for a connection that broke before a request was sent.
    pub(super) fn before_sending(self) -> Self {
        match self {
            Self::Lost(status) => Self::Unreachable(status),
            other => other,
        }
    }

    /// Turns `Refused` into `Lost`, for a connection that the manager closed during a request. The reason for closing
    /// says nothing about the request's outcome.
    pub(super) fn after_sending(self) -> Self {
        match self {
            Self::Refused(status) => Self::Lost(status),
            other => other,
        }
    }

    /// Decodes the body of an error frame.
    pub(super) fn refusal(body: &[u8]) -> Self {
        match envelope::decode(body, MAX_FRAME_BYTES) {
            Ok(status) => Self::Refused(status),
            Err(error) => Self::undecodable(error),
        }
    }

    pub(super) fn undecodable(error: DecodeError) -> Self {
        match error {
            DecodeError::Newer { .. } => Self::Lost(
                Status::new(Code::FailedPrecondition, "the manager uses a newer format than this command supports")
                    .with_hint("use the same version of skep as the manager"),
            ),
            _ => Self::garbled(&error.to_string()),
        }
    }

    pub(super) fn garbled(what: &str) -> Self {
        Self::Lost(
            Status::new(Code::Internal, format!("the other side sent invalid data: {what}"))
                .with_hint("check that the address or socket belongs to a skep manager of this version"),
        )
    }
}

impl std::fmt::Display for ClientError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.status().fmt(f)
    }
}

impl std::error::Error for ClientError {}
