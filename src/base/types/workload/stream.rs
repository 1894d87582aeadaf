//! What travels on a stream: everything interactive or bulky between an operator, the managers and a node.
//!
//! The requester sends [`Message::Open`]. Each [`Request`] says what follows. The server may end any exchange with
//! [`Message::Failed`]. Variants are append-only: the encoding stores their position.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::pushed::Blob;
use super::volumes::transfer;
use crate::types::access::Principal;
use crate::types::object::Sensitive;
use crate::types::{NodeId, ObjectId, Status};

/// The most data in one message.
pub const CHUNK_BYTES: usize = 128 << 10;
pub const MAX_ACCESS_LINES: u32 = 10_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    Open(Request),
    Failed(Status),
    /// The manager that was asked on behalf of another has neither the node nor the blob.
    NotHere,
    /// The exchange of data begins.
    Accepted,
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The sender has no more [`Self::Data`]. The other direction goes on.
    End,
    Stderr(#[serde(with = "serde_bytes")] Vec<u8>),
    Resize(WindowSize),
    Signal(i32),
    /// The program runs. `pid` is 0 if the node does not know it.
    Started {
        pid: i32,
    },
    /// The program cannot be executed. An engine tells that only after [`Self::Started`].
    NotStarted(String),
    /// With the exit code as a shell shows it.
    Exited {
        code: i32,
    },
    Json(String),
    NodeUsage(NodeId, Result<Vec<TaskUsage>, String>),
    /// The digests of the blobs to send, in this order.
    Missing(Vec<String>),
    /// So many managers have all blobs, and so many must.
    Replicated {
        count: usize,
        needed: usize,
    },
    Done,
    /// As [`Self::Open`], from a manager that passes on the request of this principal.
    OpenFor(Principal, Request),
}

impl Request {
    /// Whether a node serves this on its control socket without a leader: an exec, or a step of an export.
    ///
    /// Whatever changes a volume must follow the assignments that hold the volume, and so needs a leader.
    pub fn needs_no_leader(&self) -> bool {
        use transfer::Action::{Inspect, ListReplaced, Read, ReadCopy};
        match self {
            Self::Task { action, .. } => matches!(action, TaskAction::Exec(_)),
            Self::Volumes { action: VolumeAction::Transfer(action), .. } => {
                matches!(**action, Inspect { .. } | Read { .. } | ListReplaced | ReadCopy { .. })
            }
            _ => false,
        }
    }
}

impl Message {
    /// The request of a stream's first message, and the principal that it names.
    pub fn into_request(self) -> Option<(Request, Option<Principal>)> {
        match self {
            Self::Open(request) => Some((request, None)),
            Self::OpenFor(principal, request) => Some((request, Some(principal))),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    Task {
        node: NodeId,
        task: ObjectId,
        action: TaskAction,
    },
    /// Answered with a `NodeUsage` for each node that answers in time, and `Done`.
    Usage {
        nodes: Vec<NodeId>,
        timeout_ms: u32,
    },
    /// A node's answer to [`Assignment::OpenStream`](super::wire::Assignment::OpenStream). The manager then sends a request.
    DialBack {
        ticket: u128,
    },
    /// Answered with `Missing`. The requester sends the `Data` of those blobs, and gets `Replicated` and `Done`. The blobs
    /// are not deleted while the stream is open.
    Push {
        blobs: Vec<Blob>,
    },
    /// Has a manager fetch the blobs that it lacks from the requester. Answered with `Done` once they are synced.
    Replicate {
        blobs: Vec<Blob>,
    },
    /// Answered with `Accepted`, `Data` and `End`.
    Blob {
        digest: String,
        offset: u64,
    },
    /// Deletes the blobs that no image names. Answered with `Done`.
    Collect,
    Volumes {
        node: NodeId,
        action: VolumeAction,
    },
    /// Asks an entry node.
    Entry {
        node: NodeId,
        action: EntryAction,
    },
    /// The JSON of an [`Order`](super::backup::order::Order).
    Backup {
        node: NodeId,
        order: Sensitive,
    },
    /// The JSON of a [`Reading`](crate::types::event::Reading). Answered with the `Json` of each
    /// [`Reply`](crate::types::event::Reply), and `Done`.
    Events(String),
    /// The summary of a manager's history. Answered with the `Json` of the other's. Then the requester, and after it the
    /// server, sends the `Data` of the events that the other lacks, and `End`.
    CopyEvents(String),
    /// Whether a receiver has heard that the managers have no leader. Answered with `Done` if so, and else with `NotHere`.
    OutageTold {
        receiver: ObjectId,
    },
    /// Answered with the `Json` of `skep doctor` on that node.
    Doctor {
        node: NodeId,
    },
    /// The node answers with the `Json` of its [`MachineUsage`].
    MachineUsage {
        node: NodeId,
    },
    /// The JSON of a test of the paths to the other nodes. The node answers with the `Json` of its report.
    TestPaths {
        node: NodeId,
        test: String,
    },
    /// The node answers with the `Json` of its [`Trend`](super::trend::Trend).
    Trend {
        node: NodeId,
        subject: super::trend::Subject,
    },
    /// Has the manager ask the registries about these images, each with a `registry_auth` that may be empty. Answered with
    /// the `Json` of what `image::lookup::look_up` returns.
    LookUpImages {
        images: BTreeMap<String, Sensitive>,
        reads_config: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum EntryAction {
    /// Answered with the `Json` of its [`Traffic`](super::https::entry::Traffic).
    Traffic,
    /// Answered with the `Json` of an [`AccessPage`](super::https::entry::AccessPage) for each part of the lines, and `Done`.
    AccessLog(AccessQuery),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AccessQuery {
    /// The number of the first line. Without one, the last lines are read.
    pub from: Option<u64>,
    /// At most [`MAX_ACCESS_LINES`].
    pub limit: u32,
    /// By address. Empty selects all requests.
    pub routes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum VolumeAction {
    /// Answered with the `Json` of each name with its bytes on disk, or with `null` if the node has no such volume.
    Measure(Vec<String>),
    /// Deletes a volume with its data. Answered with the `Json` of `null`.
    Remove(String),
    /// The JSON of a [`Query`](super::survey::Query). Answered with the `Json` of a [`Survey`](super::survey::Survey).
    Survey(String),
    /// The JSON of an [`Adoption`](super::survey::Adoption). Answered with the `Json` of `null`.
    Adopt(String),
    Transfer(Box<transfer::Action>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskAction {
    /// Answered with `Started`, the output, and `Exited`.
    Exec(ExecSpec),
    /// Connects to a TCP port. Answered with `Accepted`. Then `Data` and `End` flow both ways, and `Done` acknowledges an `End`.
    Connect(u16),
    /// Answered with the `Json` of `docker inspect`.
    Inspect,
    /// Answered with the `Json` of `docker top`.
    Processes,
    /// Answered with the `Json` of a [`Usage`].
    Usage,
    /// Starts the container of a one-off task, with a terminal of this size. Answered as [`Self::Exec`] is.
    Attach(Option<WindowSize>),
    /// Answered with `Accepted`. Then the files flow as `transport::stream::files` says.
    Copy(CopyAction),
}

/// A copy out of a container, or into it. `path` is in the container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CopyAction {
    Read {
        path: String,
    },
    /// `source` is the path as the user has written it. Its last part names the copy if `path` is a directory.
    Write {
        path: String,
        source: String,
    },
}

/// An empty `user` or `dir` means the task's own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecSpec {
    pub argv: Vec<String>,
    pub env: Vec<String>,
    pub user: String,
    pub dir: String,
    pub terminal: Option<WindowSize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

/// What a task uses. Counters that the kernel lacks are 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The node's monotonic clock at the reading.
    pub at_ms: u64,
    pub cpu_ns: u64,
    /// With the page cache.
    pub memory_bytes: u64,
    /// The part of the page cache that the kernel reclaims first.
    pub inactive_file_bytes: u64,
    pub threads: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// By interface: bytes and packets received, then bytes and packets sent. Empty on the node's own network.
    pub links: BTreeMap<String, [u64; 4]>,
    pub node_cpus: u64,
    pub node_memory_bytes: u64,
}

/// What a node's whole machine has left. The status page shows it without authentication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineUsage {
    /// The caches that the kernel can reclaim count as free.
    pub memory: Option<Capacity>,
    /// This is the fullest of the file systems that hold skep's directories.
    pub disk: Option<Capacity>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The part of a [`Usage`] that is fetched for all tasks at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskUsage {
    pub task: ObjectId,
    pub at_ms: u64,
    pub cpu_ns: u64,
    /// Without the page cache that the kernel reclaims first, as `docker stats` counts it.
    pub memory_bytes: u64,
}

impl TaskUsage {
    pub const fn of(task: ObjectId, usage: &Usage) -> Self {
        let memory_bytes = usage.memory_bytes.saturating_sub(usage.inactive_file_bytes);
        Self { task, at_ms: usage.at_ms, cpu_ns: usage.cpu_ns, memory_bytes }
    }

    /// The share of one processor since an earlier reading. `None` if no time lies between the two.
    pub fn cpu_percent_since(&self, before: &Self) -> Option<f64> {
        let elapsed_ms = self.at_ms.checked_sub(before.at_ms).filter(|ms| *ms > 0)?;
        Some(self.cpu_ns.saturating_sub(before.cpu_ns) as f64 / elapsed_ms as f64 / 1e4)
    }
}

/// The exit code that a shell gives for a program that it cannot execute for this reason.
///
/// `why` is the text of the container runtime, the engine or the kernel, which a node passes on as it is.
pub fn exit_code_of_failed_start(why: &str) -> u8 {
    let why = why.to_lowercase();
    let is_missing = why.contains("not found") || why.contains("no such file");
    if is_missing && !why.contains("chdir") && !why.contains("working directory") { 127 } else { 126 }
}
