//! Why a call has failed, and why a node has ended.

use crate::common::StartError;
use crate::common::stop::Stopped;

/// Why a call has failed. After every error but [`Error::OutcomeUnknown`], a write to a map has not taken effect and never will.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// use skep_embed::Error;
///
/// match node.map("settings").put("mode", "eco") {
///     Ok(version) => println!("stored as version {version}"),
///     Err(Error::OutcomeUnknown(_)) => println!("read the key to see whether it was stored"),
///     Err(other) => println!("not stored: {other}"),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The node could not start.
    #[error("{0}")]
    Start(StartError),
    /// The node has no majority, or is not a member yet. A later call may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The write may have taken effect, or may still do so.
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

/// Drops a hint that speaks of skep's command line, which the program lacks.
pub(super) fn of_start(mut error: StartError) -> Error {
    if error.hint.contains("--") || error.hint.contains("`skep") {
        error.hint.clear();
    }
    Error::Start(error)
}
