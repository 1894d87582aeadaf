//! Why a pull or a look-up failed.

use std::io;
use std::time::Duration;

pub use crate::outbound::printable;
use crate::sys::error::describe;

/// Each text continues `cannot pull IMAGE: `, and holds no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PullError {
    /// The registry has no such image, or none for this platform.
    #[error("{0}")]
    NotFound(String),
    /// The registry wants other credentials. Many answer so for a repository that does not exist.
    #[error("{0}")]
    Unauthorized(String),
    /// The registry gave no answer, failed, or limits the rate. A later attempt may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// The connection was cut or the server is busy, so the request is made again. Callers of a pull get `Unreachable`.
    #[error("{why}")]
    Transient {
        why: String,
        /// What the server has asked for.
        pause: Option<Duration>,
    },
    /// The server has answered 429. Only a caller that sets `Patience::stops_at_rate_limit` gets this error.
    #[error("{why}")]
    RateLimited {
        why: String,
        /// What the server has asked for.
        pause: Option<Duration>,
    },
    /// The name, the image or an answer is malformed, or exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// The disk is too full. A collection may help.
    #[error("{0}")]
    OutOfSpace(String),
    /// The node's settings or files are at fault, or unpacking failed.
    #[error("{0}")]
    Local(String),
    /// The caller gave up.
    #[error("the pull was cancelled")]
    Cancelled,
}

impl PullError {
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Self::OutOfSpace(_))
    }

    /// For an error that ends the attempts.
    pub fn settled(self) -> Self {
        match self {
            Self::Transient { why, .. } => Self::Unreachable(why),
            other => other,
        }
    }

    /// Puts `text` before the message.
    pub fn after(mut self, text: &str) -> Self {
        match &mut self {
            Self::NotFound(why)
            | Self::Unauthorized(why)
            | Self::Unreachable(why)
            | Self::Transient { why, .. }
            | Self::RateLimited { why, .. }
            | Self::Invalid(why)
            | Self::OutOfSpace(why)
            | Self::Local(why) => why.insert_str(0, text),
            Self::Cancelled => {}
        }
        self
    }
}

impl From<PullError> for io::Error {
    fn from(error: PullError) -> Self {
        Self::other(error)
    }
}

/// Turns an error of the node's files into `cannot ATTEMPT: why`.
pub fn cannot(attempt: &str) -> impl Fn(io::Error) -> PullError {
    move |error| {
        let message = format!("cannot {attempt}: {}", describe(&error));
        if is_full(&error) { PullError::OutOfSpace(message) } else { PullError::Local(message) }
    }
}

pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
