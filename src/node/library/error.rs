//! Why a call has failed, and why a node has ended.

use crate::common::StartError;
use crate::common::stop::Stopped;
use skep_base::types::start::StartFailure;

/// Why a call has failed. After every error but [`Error::OutcomeUnknown`], a write to a map has not taken effect and never will.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// use skep_embed::Error;
///
/// let orders = node.map("orders");
/// // Only this box writes this value, so it can recognize its own write.
/// let value = "till 2, receipt 17";
/// let is_ours = loop {
///     match orders.swap("next", None, value) {
///         Ok(Some(_)) => break true,
///         // The earlier attempt may be the write that has come between.
///         Ok(None) => break orders.get("next")?.is_some_and(|entry| entry.value == value.as_bytes()),
///         Err(Error::OutcomeUnknown(_)) => continue,
///         // After an unknown outcome, the earlier attempt may still succeed.
///         Err(other) => return Err(other.into()),
///     }
/// };
/// # assert!(is_ours);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The node could not start.
    #[error("{0}")]
    Start(StartError),
    /// The node has no majority, is behind the others, or is not a member yet. A later call may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The write may have taken effect, or may still do so, even after a read has not found it. Repeat it under the same
    /// version condition, so that at most one attempt succeeds, and with a value that no other write has. If the condition then
    /// fails, the key's value shows whose write it was.
    #[error("the outcome of the write is not known: {0}")]
    OutcomeUnknown(String),
    /// A fenced write was refused, because its [`Lead`](super::Lead) is over.
    #[error("this node no longer leads")]
    Deposed,
    /// A name, key, value or transaction is past its limit, or the swarm refuses the request for another lasting reason.
    #[error("{0}")]
    Invalid(String),
    /// All maps together have reached their limit. Removing keys makes room.
    #[error("{0}")]
    Full(String),
    /// The service was stored, but does not run as specified.
    #[error("{0}")]
    NotRunning(String),
    /// The node is a worker, which has no copy of the store.
    #[error("this node is a worker, and only managers have the swarm's state")]
    NotManager,
    /// The node has ended.
    #[error("{0}")]
    Ended(End),
}

/// Why a node has ended.
///
/// ```
/// # use skep_node as skep_embed;
/// # let temporary = tempfile::tempdir()?;
/// # let dir = temporary.path();
/// let node = skep_embed::Node::builder(dir).start()?;
/// node.stop(std::time::Duration::from_secs(5));
/// assert_eq!(node.wait_for_end(), skep_embed::End::Stopped);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum End {
    /// The program has stopped or dropped it.
    Stopped,
    /// It has left the swarm, or was removed or replaced. Its directory keeps its volumes, and only an empty one can join again.
    Removed,
    /// It could not go on, as after a disk error or a panic. A new start checks what the disk holds.
    Failed(String),
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Stopped => f.write_str("the node was stopped"),
            Self::Removed => {
                f.write_str("the node is no longer a member of the swarm; its directory keeps its volumes")
            }
            Self::Failed(why) => write!(f, "the node has failed: {why}"),
        }
    }
}

pub(super) fn end_of(stopped: Stopped) -> End {
    match stopped {
        Stopped::Asked => End::Stopped,
        Stopped::Removed | Stopped::Demoted => End::Removed,
        Stopped::Outlived(why)
        | Stopped::Fenced(why)
        | Stopped::Twice(why)
        | Stopped::Outvoted(why)
        | Stopped::Rotten(why) => End::Failed(why),
    }
}

/// Replaces the hint of a failed start, which is written for the user of `skep run`, with one for its class of failure.
pub(super) fn of_start(error: StartError) -> Error {
    let hint = match error.failure {
        StartFailure::Internal => "",
        StartFailure::Refused => "another start fails too, until the settings or the data directory change",
        StartFailure::Unavailable => "the cause may pass, so start again after a pause",
        StartFailure::Damaged => "keep the data directory: `skep doctor` examines it, and says how to repair it",
    };
    Error::Start(StartError { hint: hint.to_owned(), ..error })
}
