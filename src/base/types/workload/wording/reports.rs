//! The facts that only a sentence holds in a manager's warnings, in stored objects, and in a node's files for `skep doctor`.

use crate::types::ObjectId;
use crate::types::alert::Alert;
use crate::types::api::StatusReport;
use crate::types::event::Event;
use crate::types::finding::Cause;
use crate::types::object::{Node, NodeState, UpdateStatus};

/// The prefix of the notice that a manager shows when a recovered or restored swarm rejects it. Hints must not suggest
/// `skep recover` for such a manager, because that would create yet another swarm.
pub const OUTLIVED: &str = "a swarm that was recovered or restored turns this manager away";

/// Whether a manager's notice or warning says that a recovered or restored swarm rejects the manager.
pub fn is_outlived_notice(notice: &str) -> bool {
    notice.starts_with(OUTLIVED)
}

/// The subjects of a manager's warnings that `skep doctor` also checks by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WarningKind {
    Clock,
    Disk,
    MissingLog,
    UnreachableManagers,
}

impl WarningKind {
    /// Recognises one of the warnings of `status`. Managers, released ones included, send their warnings only as
    /// sentences, so the beginnings that are matched here never change.
    pub fn of(warning: &str, status: &StatusReport) -> Option<Self> {
        let text = warning.strip_prefix("only ").unwrap_or(warning);
        let reachable = format!("{} of {} managers can be reached", status.reachable, status.voters);
        let beginnings = [
            ("the clock of ", Self::Clock),
            ("the disk of this manager ", Self::Disk),
            ("a member without a log yet", Self::MissingLog),
            (reachable.as_str(), Self::UnreachableManagers),
        ];
        let (_, kind) = beginnings.into_iter().find(|(beginning, _)| text.starts_with(beginning))?;
        Some(kind)
    }
}

/// Why the process executor is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShimFailure {
    /// The shim runs, but does not answer.
    Hung,
    /// No shim can be started or reached.
    Other,
}

impl ShimFailure {
    /// Reads the reason that a daemon has left in its data directory. That file holds only a sentence, and a released
    /// daemon may have written it, so the words of [`HUNG`] never change.
    pub fn of_reason(reason: &str) -> Self {
        if reason.starts_with(HUNG) { Self::Hung } else { Self::Other }
    }
}

impl Node {
    /// The status message that a recovery stores, so that every later leader knows which nodes to wait for.
    #[doc(hidden)]
    pub const AWAITED: &str = "it has not reconnected since the swarm was recovered or restored";

    /// Begins the status message that a recovery or restore stores for each manager that it drops.
    #[doc(hidden)]
    pub const DROPPED: &str = "it was a manager before the swarm began anew";

    /// Whether it was a manager that a recovery or restore has dropped. Its data directory can never rejoin.
    #[doc(hidden)]
    pub fn was_dropped(&self) -> bool {
        self.status.state == NodeState::Down && self.status.message.starts_with(Self::DROPPED)
    }

    /// Whether it was ready before a recovery or restore, and has had no session since.
    #[doc(hidden)]
    pub fn is_awaited(&self) -> bool {
        self.status.state == NodeState::Ready && self.status.message == Self::AWAITED
    }
}

/// Whether the built-in executor has written this saved state of a node's containers.
pub fn is_of_builtin(state: &str) -> bool {
    state.starts_with(BUILTIN)
}

/// Whether a line of the file of unreachable peers is about a path through the tunnel.
pub fn is_about_tunnel(silence: &str) -> bool {
    silence.ends_with(IN_TUNNEL)
}

/// Whether the failure of this task has paused the update, or rolled it back.
pub fn blames_task(status: &UpdateStatus, task: ObjectId) -> bool {
    status.message.contains(&task.to_string())
}

/// Returns the part of the alert's summary that says what fails. A summary has the form "what fails; why".
pub fn what_fails(alert: &Alert) -> &str {
    alert.summary.split("; ").next().unwrap_or_default()
}

/// Returns the cause of an event's alert. If the event names none that this version knows, only an open login is recognised.
pub fn alert_cause(event: &Event) -> Option<Cause> {
    match event.cause {
        None | Some(Cause::Other) => event.text.contains(OPEN_LOGIN_WORDS).then_some(Cause::LoginOpen),
        known => known,
    }
}

/// Follows the site's address in the summary of [`Cause::LoginOpen`]. The public page of 0.5.0 hides events by these words.
pub const OPEN_LOGIN_WORDS: &str = "admits visitors without a login";
/// Begins the reason of an executor whose shim hangs.
pub const HUNG: &str = "the shim does not answer";
/// Begins each state of the built-in executor.
pub const BUILTIN: &str = "built-in containers";
/// Ends each line about a peer that does not answer through the tunnel.
pub const IN_TUNNEL: &str = "in the tunnel";
