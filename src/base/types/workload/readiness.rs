//! What a deploy must know of a service besides the counts of its tasks. It travels as JSON, so it can gain fields.

use serde::{Deserialize, Serialize};

use crate::types::ObjectId;

/// How far the tasks with a service's present spec are from doing their work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Readiness {
    /// A task runs, and the service's routes still wait for its answer.
    pub unanswered: Option<Delay>,
    /// A task of a Compose project runs, and has never passed its health check.
    pub never_healthy: Option<Delay>,
    /// A task waits for a certificate that it mounts. The text says why there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub without_certificate: Option<Delay>,
    /// Why no node could run the tasks, even if it were empty. `None` if a node that is away might.
    pub unplaceable: Option<String>,
    /// Why no node serves a published port that the service's last change has added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_port: Option<String>,
    /// Why no node serves a published port that the service had before its last change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_former_port: Option<String>,
    /// Whether a task has crashed soon after its start, and its successor has not yet shown that it does better.
    #[serde(rename = "is_crash_looping", skip_serializing_if = "std::ops::Not::not")]
    pub has_just_crashed: bool,
    /// Whether the service is meant to serve, and none of its tasks does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_down: bool,
    /// Names a task that has exited with 0 and is restarted, if all other slots have a running task or are such a case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routine_exit: Option<String>,
    /// The tasks that have never been healthy, and whose route has answered with a server error for a while.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub erring: Vec<ObjectId>,
    /// The tasks that write to pinned data and have never been ready. A stop could interrupt a migration.
    pub migrating: Vec<Delay>,
    /// The failures around the service's stack. They are listed only during a deploy, and after its first
    /// write only for a service that has a route or lacks a task.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<Outage>,
}

/// A service that a stack's sites may need, and that is down for another reason than a deploy of that stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    pub service: ObjectId,
    /// A clause for people. It names no service of another stack, which a deployer may not see.
    pub text: String,
}

/// A task that a deploy waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delay {
    pub task: ObjectId,
    /// A clause for people, which names the task. It is empty during the moment that an ordinary probe takes.
    pub text: String,
    /// The task has used up its time.
    pub is_overdue: bool,
}
