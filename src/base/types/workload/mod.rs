//! Services and tasks as callers see them: summaries, filters, explanations and log lines.
//!
//! The stored objects are in [`super::object`]. The types here are computed when they are read.
//!
//! # Adding a fact of a node or a cause of a task
//!
//! Programs act on typed values. A task's `message` and `error` are for people.
//!
//! - A fact of a node is a field of `NodeFacts` in `facts.rs`. Set it in `update_facts`, as `describe` in `worker/tasks/run/mod.rs` does.
//!   Read it with `description.facts()`. That decodes everything, so call it once for each node, and not for each task.
//! - A cause is a variant of `TaskCause` in `details.rs`. Pass `cause.with_error(text)` to the executor's `set_state`. Read it with
//!   `task.cause()`.
//! - What an executor finds at a start is a field of `Notes` in `details.rs`. Set it in the executor's `set_notes`. Read it with
//!   `task.details().notes`.
//!
//! The default of a field must suit a node that does not know it. Limit a new text of a task in `DetailedStatus::bounded`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::object::{
    ContainerSpec, Driver, Mount, MountKind, Node, NodeState, Protocol, Runtime, Service, ServiceMode, ServiceSpec,
    Task, TaskSpec, TaskState,
};
use super::{NodeId, ObjectId};

pub mod addresses;
pub mod archive;
pub mod backup;
pub mod boot_order;
pub mod change;
pub mod checkup;
mod constructors;
pub mod defaults;
pub mod details;
pub mod devices;
pub mod difference;
pub mod disk;
pub mod docker_socket;
pub mod exclusive;
mod extensible;
pub mod facts;
pub mod failover;
pub mod handover;
pub mod harm;
pub mod host_ports;
pub mod https;
pub mod image;
pub mod inputs;
pub mod instance;
pub mod left_stopped;
pub mod log_details;
pub mod network;
pub mod node_list;
pub mod one_off;
pub mod outdated;
pub mod outside;
pub mod overview;
pub mod path_test;
pub mod process;
pub mod protected;
pub mod pull;
pub mod pushed;
pub mod readiness;
pub mod restart;
pub mod revision;
pub mod rollout;
pub mod spare;
pub mod status;
pub mod stream;
pub mod survey;
pub mod trend;
pub mod tunnel;
pub mod variables;
pub mod volumes;
pub mod wire;
pub mod wording;

/// The image that means: run the command as a process on the node.
pub const HOST_IMAGE: &str = "host";
/// The executor of tasks whose image is [`HOST_IMAGE`].
pub const PROCESS_EXECUTOR: &str = "process";
/// The executor of tasks with any other image.
pub const DOCKER_EXECUTOR: &str = "docker";
/// The feature level from which a swarm runs services. Every running swarm has it. The constant exists because 0.8.0 documents
/// it as a public item.
pub const WORKLOAD_LEVEL: u32 = 3;
/// The most tasks that all services together may ask for.
pub const MAX_DESIRED_TASKS: u64 = 1_000_000;

impl ServiceSpec {
    /// The spec of a service `name` with one replica, whose tasks run the function that nodes have registered as `function`.
    /// Each task gets `payload`.
    pub fn function(name: &str, function: &str, payload: impl Into<Vec<u8>>) -> Self {
        let mut spec = Self::default();
        spec.annotations.name = name.to_owned();
        spec.task.runtime = Runtime::Generic { kind: function_executor(function), payload: payload.into() };
        spec
    }
}

/// The name of the executor that runs a function. Each function has its own, so a task goes only to nodes that have the function.
pub fn function_executor(function: &str) -> String {
    format!("function.{function}")
}

impl TaskSpec {
    /// The name of the executor that runs it. For [`Runtime::Generic`] this is the runtime's kind.
    pub fn executor(&self) -> &str {
        match &self.runtime {
            Runtime::Container(container) if container.is_host() => PROCESS_EXECUTOR,
            Runtime::Container(_) | Runtime::Attachment { .. } => DOCKER_EXECUTOR,
            Runtime::Generic { kind, .. } => kind,
        }
    }

    /// What it runs, if that is a process or a container.
    pub fn container(&self) -> Option<&ContainerSpec> {
        match &self.runtime {
            Runtime::Container(container) => Some(container),
            Runtime::Attachment { .. } | Runtime::Generic { .. } => None,
        }
    }
}

impl ContainerSpec {
    /// Whether the image is [`HOST_IMAGE`].
    pub fn is_host(&self) -> bool {
        matches!(self.image.strip_prefix(HOST_IMAGE), Some("" | ":latest"))
    }

    /// Whether the spec has a health check of its own.
    pub fn has_health_check(&self) -> bool {
        self.healthcheck.as_ref().and_then(|check| check.test.first()).is_some_and(|kind| kind != "NONE")
    }

    /// Whether it mounts a named volume whose data lies on its node.
    #[doc(hidden)]
    pub fn has_local_volume(&self) -> bool {
        self.local_volumes().next().is_some()
    }

    #[doc(hidden)]
    pub fn local_volumes(&self) -> impl Iterator<Item = &Mount> {
        let is_local = |mount: &&Mount| matches!(mount.kind, MountKind::Volume(_)) && !is_remote_volume(mount);
        self.mounts.iter().filter(|mount| !mount.source.is_empty()).filter(is_local)
    }

    /// Whether it mounts a volume whose data lies on another machine.
    #[doc(hidden)]
    pub fn has_remote_volume(&self) -> bool {
        self.mounts.iter().any(is_remote_volume)
    }
}

fn is_remote_volume(mount: &Mount) -> bool {
    let is_remote = |driver: &Driver| {
        let kind = driver.options.get("type").map_or("", String::as_str);
        !matches!(driver.name.as_str(), "" | "local") || matches!(kind, "nfs" | "nfs4" | "cifs" | "smb3" | "ceph")
    };
    matches!(&mount.kind, MountKind::Volume(volume) if volume.driver.as_ref().is_some_and(is_remote))
}

impl Node {
    /// Whether its tasks belong in balancers and in the names of their services.
    #[doc(hidden)]
    pub fn takes_traffic(&self) -> bool {
        self.status.state != NodeState::Down && !self.description.is_shutting_down()
    }
}

impl ServiceMode {
    /// Whether its tasks are meant to end.
    pub const fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Whether it has a task for each node.
    pub const fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }

    /// Docker's name of the mode, such as `replicated-job`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicated { .. } => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob { .. } => "replicated-job",
            Self::GlobalJob => "global-job",
        }
    }
}

impl TaskState {
    /// Docker's word for the state, in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Remove => "remove",
            Self::Orphaned => "orphaned",
        }
    }
}

impl Task {
    /// Whether it is a task of a global service or a global job.
    pub fn is_global(&self) -> bool {
        // The slots of a replicated job begin at 0, so the tasks of a global job carry a mark.
        self.slot == 0 && (self.job_iteration.is_none() || self.annotations.labels.contains_key(GLOBAL_JOB_LABEL))
    }

    /// Its slot as names and templates show it: the number, or in the global modes the id of its node.
    pub fn slot_name(&self) -> String {
        match self.node_id {
            Some(node) if self.is_global() => node.to_string(),
            _ => self.slot.to_string(),
        }
    }

    /// Docker's full name of a task: `SERVICE.SLOT.ID`.
    pub fn full_name(&self) -> String {
        format!("{}.{}.{}", self.service_annotations.name, self.slot_name(), self.id)
    }

    /// Returns the names that the task has on its networks.
    #[doc(hidden)]
    pub fn own_names(&self) -> BTreeSet<String> {
        let aliases = self.spec.networks.iter().flat_map(|network| &network.aliases);
        let mut names = BTreeSet::from([self.full_name()]);
        for name in aliases.chain([&self.service_annotations.name]) {
            names.extend([name.clone(), format!("{name}.{}", self.slot), format!("tasks.{name}")]);
        }
        names
    }

    /// The id under which the Docker API shows a process as a container: its own in hexadecimal, twice.
    #[doc(hidden)]
    pub fn process_container_id(&self) -> String {
        format!("{0:032x}{0:032x}", { self.id.0 })
    }

    /// Whether it is meant to run, now or after a wait.
    pub fn is_wanted(&self) -> bool {
        self.desired_state < TaskState::Shutdown
    }

    /// Whether it runs and is healthy. A task that is being stopped as unhealthy still runs, and has an error.
    pub fn is_serving(&self) -> bool {
        self.status.state == TaskState::Running && self.status.error.is_empty()
    }
}

/// The beginning of a text that a node or a task has chosen, fit for a terminal.
fn printable(text: &str, max_chars: usize) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(max_chars).collect()
}

/// The task label that marks a task of a global job.
pub const GLOBAL_JOB_LABEL: &str = "skep.global";

/// A service with the counts of its tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceSummary {
    /// The service, without registry credentials.
    pub service: Service,
    /// Tasks that run and are meant to, on nodes that are not down.
    pub running: u64,
    /// Tasks that should run. For a job: the completions that it needs.
    pub desired: u64,
    /// Slots of a job that have completed in this iteration.
    pub completed: u64,
    /// Slots whose task runs with the current spec.
    pub up_to_date: u64,
    /// Whether the tasks are as many as the spec asks for. A job converges when it has ended.
    pub tasks: Convergence,
    /// How far the last update or rollback is. `Converged` if there was none.
    pub update: Convergence,
}

impl ServiceSummary {
    /// Counts the replicas whose program has exited with 0 and is not restarted. A job has none.
    #[doc(hidden)]
    pub fn exited_replicas(&self) -> u64 {
        if self.service.spec.mode.is_job() || self.tasks != Convergence::Converged {
            return 0;
        }
        self.desired.saturating_sub(self.running)
    }

    /// Whether this is a one-shot service that has succeeded. One with a route or a port is meant to serve, so it is down.
    #[doc(hidden)]
    pub fn is_done(&self) -> bool {
        self.running == 0 && self.exited_replicas() > 0 && !self.service.is_server()
    }

    /// Counts the replicas that have exited with 0 although they are meant to serve.
    #[doc(hidden)]
    pub fn exited_servers(&self) -> u64 {
        if self.service.is_server() { self.exited_replicas() } else { 0 }
    }
}

impl Service {
    /// Returns whether it has a route or a port, and so is no one-shot service.
    #[doc(hidden)]
    pub fn is_server(&self) -> bool {
        let has_port = self.spec.endpoint.as_ref().is_some_and(|endpoint| !endpoint.ports.is_empty());
        has_port || https::route::is_routed(&self.spec.annotations.labels)
    }
}

/// How far a service is from what was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Convergence {
    /// Nothing is left to do.
    Converged,
    /// The swarm is working on it.
    Converging {
        /// What holds it up, if something does; else empty.
        obstacle: String,
    },
    /// The swarm has given up: an update was paused or rolled back, or a task is not restarted any more.
    Failed {
        /// Why.
        reason: String,
        /// The task that failed, while the swarm still has it.
        task: Option<ObjectId>,
    },
}

/// A task with the names that people know it by.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskSummary {
    /// The task, without registry credentials.
    pub task: Task,
    /// `SERVICE.SLOT`, or in the global modes `SERVICE.NODE_ID`.
    pub name: String,
    /// The name of its node; empty while it has none, or if the node was removed.
    pub node_name: String,
    /// Counts the tasks of its slot: a higher number is a later task.
    pub sequence: u64,
}

/// Selects tasks. Several values of one field mean any of them; several fields mean all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskFilter {
    /// Names, ids or id prefixes of services. One that names no service is an error.
    pub services: Vec<String>,
    /// Names, ids or id prefixes of nodes. One that names no node is an error.
    pub nodes: Vec<String>,
    /// Observed states.
    pub states: Vec<TaskState>,
    /// Desired states.
    pub desired_states: Vec<TaskState>,
    /// Prefixes of task ids.
    pub id_prefixes: Vec<String>,
    /// Prefixes of full task names, ignoring case.
    pub name_prefixes: Vec<String>,
    /// Labels of the service that must be there; with a value, have it.
    pub labels: BTreeMap<String, Option<String>>,
}

impl TaskFilter {
    /// The tasks of one service.
    pub fn of_service(service: impl Into<String>) -> Self {
        Self { services: vec![service.into()], ..Self::default() }
    }
}

/// Why a service or a task is in its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Explanation {
    /// One line, such as `web: 3 of 5 tasks run`.
    pub summary: String,
    /// What is in the way; empty if nothing is.
    pub reasons: Vec<Reason>,
}

/// One cause, and the tasks that it applies to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reason {
    /// The names of the first few tasks; empty for a cause that concerns the whole service.
    pub tasks: Vec<String>,
    /// How many tasks it applies to.
    pub count: u64,
    /// The cause, such as `0 of 5 nodes: 3 lack node.labels.disk==ssd, 2 are drained`.
    pub text: String,
}

/// What a [`Reason`] means to someone who waits for the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReasonKind {
    /// It only names the step that a start has reached. A slow machine takes seconds for each.
    Step,
    /// A pull takes its time, and is no fault.
    Pull,
    Obstacle,
}

/// A task that a rebalance replaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskMove {
    /// The task.
    pub task: ObjectId,
    /// Its name, `SERVICE.SLOT`.
    pub name: String,
    /// The name of the node that it leaves.
    pub from: String,
    /// The name of the node that the scheduler would choose now.
    pub to: String,
}

/// Which output of a task a line came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A line of a task's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogLine {
    /// When the node read it, in nanoseconds since 1970. It decreases within a task only if the node's clock was set back.
    pub time_ns: u64,
    /// Where the task wrote it.
    pub stream: LogStream,
    /// The bytes as the task wrote them, without the line break.
    #[serde(with = "serde_bytes")]
    pub text: Vec<u8>,
    /// No line break follows: the next line of the same stream continues this one, or the task wrote no more.
    #[serde(skip)]
    pub is_partial: bool,
}

impl LogLine {
    /// A line without its line break.
    pub const fn new(time_ns: u64, stream: LogStream, text: Vec<u8>) -> Self {
        Self { time_ns, stream, text, is_partial: false }
    }

    /// What the task wrote after `text`.
    #[doc(hidden)]
    pub const fn line_break(&self) -> &'static [u8] {
        if self.is_partial { b"" } else { b"\n" }
    }

    /// skep's own remark about the log, such as that output is missing here.
    #[doc(hidden)]
    pub fn notice(time_ns: u64, text: &str) -> Self {
        Self::new(time_ns, LogStream::Stderr, format!("skep: {text}").into_bytes())
    }
}

/// Where to read a task's log from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LogPosition {
    /// The first read: the last `tail` lines (all if `None`) of those at or after `since_ns`.
    Start {
        /// How many lines from the end.
        tail: Option<u64>,
        /// Nanoseconds since 1970.
        since_ns: u64,
    },
    /// A later read: [`LogPage::next`] of the read before.
    Resume(u64),
}

/// A part of a task's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogPage {
    /// The lines, oldest first.
    pub lines: Vec<LogLine>,
    /// Where the next read resumes. Only the executor knows what the number means.
    pub next: u64,
    /// Whether more lines can be read at once.
    pub more: bool,
    /// The node's clock, which the agent sets.
    #[doc(hidden)]
    pub read_at_ns: u64,
    /// A reader whose `next` has reached this has all that the log held when this page was read.
    #[serde(skip)]
    #[doc(hidden)]
    pub end: Option<u64>,
}

impl LogPage {
    /// A page that the next read continues at `next`.
    pub const fn new(lines: Vec<LogLine>, next: u64, more: bool) -> Self {
        Self { lines, next, more, read_at_ns: 0, end: None }
    }
}

/// A port that a service publishes on every node (in ingress mode), and the tasks that take its connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Route")]
#[non_exhaustive]
pub struct IngressPort {
    /// The service.
    pub service: ObjectId,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The port that clients connect to.
    pub published_port: u16,
    /// The version of the PROXY protocol that the tasks expect, 1 or 2.
    pub proxy_protocol: Option<u8>,
    /// The tasks that run and are meant to.
    pub backends: Vec<Backend>,
    /// Whether the hop to other nodes is encrypted. The node sets it from the swarm's setting.
    #[serde(default, with = "tunnel::off_the_wire")]
    #[doc(hidden)]
    pub encryption: tunnel::Encryption,
}

/// The former name of [`IngressPort`]. Everywhere else, a route is an HTTP route.
pub type Route = IngressPort;

/// The traffic of a node's published ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyCounts {
    /// Open TCP connections.
    pub connections: u64,
    /// Those of them that lead to other nodes, and were opened before encryption was last turned on or off.
    pub draining: u64,
    /// Open UDP flows.
    pub flows: u64,
    /// TCP connections since the shim started.
    pub accepted: u64,
    /// Those of them that no task accepted in time.
    pub failed: u64,
    /// Nodes that do not answer the proxy or the overlays.
    pub unreachable_peers: u64,
}

/// A task that takes connections of an [`IngressPort`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backend {
    /// The task.
    pub task: ObjectId,
    /// Its node.
    pub node: NodeId,
    /// The node's IP address, without brackets, or its host name.
    pub host: String,
    /// The port that the task was given on that node.
    pub port: u16,
}
