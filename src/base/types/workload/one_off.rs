//! One-off tasks, which `skep service run` makes from a service for one command.
//!
//! Such a task has no `service_id`, so the service's slots, backends, names, lists and waits do not see it. A label names the
//! service instead. The command starts only when a client is attached, and the task lasts while that client renews its lease.
//! A detached task starts at once, needs no lease once it runs, and keeps its log for a day.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::stream::ExecSpec;
use crate::types::ObjectId;
use crate::types::labels::RUN_ONLY;
use crate::types::object::{ServiceMode, ServiceSpec, Task};

/// The task label with the id of the service.
pub const LABEL: &str = "skep.one-off";
/// The task label that marks a detached task.
pub const DETACHED_LABEL: &str = "skep.detached";
/// The index of a one-off task that runs the program of its stopped service. It has that service's name, whose tasks wait.
pub const STANDS_IN_INDEX: &str = "skep.stands-in";
/// The leader removes a task whose lease was not renewed for so long.
pub const LEASE_MS: u64 = 30_000;

/// Variants are append-only: the encoding stores their position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Answered with the id of the task.
    Create(Box<Overrides>),
    Renew(ObjectId),
    Remove(ObjectId),
    /// As [`Self::Create`], for a task to which no client attaches.
    CreateDetached(Box<Overrides>),
}

/// All that a client can change of the service's task.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Overrides {
    pub command: ExecSpec,
    /// Replaces that of the service and the image. It may be empty.
    pub entrypoint: Option<Vec<String>>,
    /// A name, an id or a prefix of an id. The node must still suit the service.
    pub node: Option<String>,
}

impl Overrides {
    /// Whether the task runs the service's own command.
    pub const fn keeps_command(&self) -> bool {
        self.entrypoint.is_none() && self.command.argv.is_empty()
    }

    /// The command after its entrypoint, which is `default` unless it is replaced.
    pub fn with_entrypoint(&self, default: &[String]) -> ExecSpec {
        let argv = [self.entrypoint.as_deref().unwrap_or(default), &self.command.argv].concat();
        ExecSpec { argv, ..self.command.clone() }
    }
}

/// Arguments and variables may hold passwords.
impl fmt::Debug for Overrides {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Overrides").finish_non_exhaustive()
    }
}

impl Task {
    #[doc(hidden)]
    pub fn is_one_off(&self) -> bool {
        self.service_id.is_none() && self.annotations.labels.contains_key(LABEL)
    }

    #[doc(hidden)]
    pub fn is_detached(&self) -> bool {
        self.is_one_off() && self.annotations.labels.contains_key(DETACHED_LABEL)
    }

    /// Whether its command starts only when a client attaches.
    #[doc(hidden)]
    pub fn awaits_client(&self) -> bool {
        self.is_one_off() && !self.is_detached()
    }

    /// Its service, or for a one-off task the service that it was made from.
    #[doc(hidden)]
    pub fn owner_id(&self) -> Option<ObjectId> {
        self.service_id.or_else(|| self.annotations.labels.get(LABEL)?.parse().ok())
    }
}

/// Whether the service exists only so that one-off tasks can be made from it.
pub fn is_run_only(spec: &ServiceSpec) -> bool {
    let is_idle = matches!(
        spec.mode,
        ServiceMode::Replicated { replicas: 0 } | ServiceMode::ReplicatedJob { total_completions: 0, .. }
    );
    is_idle && RUN_ONLY.of(&spec.annotations.labels)
}
