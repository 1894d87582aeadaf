//! Why a pull or a look-up failed.

use std::io;

use crate::base::sys::error::describe;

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

/// Text from a registry or an image, made fit for a task's status and a terminal.
pub fn printable(text: &str) -> String {
    text.trim().chars().map(|it| if it.is_control() { ' ' } else { it }).take(MAX_QUOTED_CHARS).collect()
}

const MAX_QUOTED_CHARS: usize = 300;
