//! The bodies of envelope version 2. The released request types are frozen, so these travel on the released calls.
//!
//! | call | request | answer |
//! |---|---|---|
//! | `Write` | [`WorkloadWriteRequest`] | `Answer::Written`, in version 1 |
//! | `Query` | [`WorkloadQuery`] | [`WorkloadAnswer`] |
//! | `Session` | [`NodeCall`] | a byte stream of [`Assignment`] records, or an empty answer |
//! | `Report` | [`NodeReport`] | an empty answer, or [`AttachmentProgress`] |
//!
//! Variants are append-only: the encoding stores their position.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::difference::{BackendChange, EndpointChange};
use super::harm::ServiceWrite;
use super::network::Overlay;
use super::overview::{Overview, RaftSample};
use super::pushed::{ImageSummary, Version};
use super::stream::TaskUsage;
use super::tunnel::{self, Encryption};
use super::volumes::VolumeSummary;
use super::volumes::transfer::{Intent, Step};
use super::{
    Explanation, IngressPort, LogPage, LogPosition, Reason, ReasonKind, ServiceSummary, TaskFilter, TaskMove,
    TaskSummary,
};
use crate::types::api::Filter;
use crate::types::object::{
    ConfigSpec, Network, NetworkSpec, SecretSpec, Sensitive, ServiceSpec, Task, TaskState, TaskStatus,
};
use crate::types::record::{AssignedRecord, RecordRead, RecordWrite, ReportedRecord, Versioned};
use crate::types::{ChangeId, Lineage, NodeId, ObjectId, Revision, Status, Timestamp};
use crate::types::{Object, map};

/// A write, to be retried with the same `change` and `after` until it has a definite answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkloadWriteRequest {
    pub change: ChangeId,
    pub after: Revision,
    pub write: WorkloadWrite,
}

/// `service` is a name, an id or an unambiguous id prefix. A reference to a secret or config may have the id 0: the
/// leader then finds it by name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkloadWrite {
    CreateService(Box<ServiceSpec>),
    /// Empty registry credentials keep the stored ones. Resumes a paused update. A job runs again if its tasks change.
    UpdateService {
        service: String,
        spec: Box<ServiceSpec>,
        if_version: Option<Revision>,
    },
    ScaleService {
        service: String,
        replicas: u64,
    },
    RollbackService {
        service: String,
    },
    /// Marks these tasks of the service to be replaced.
    RebalanceService {
        service: String,
        tasks: Vec<ObjectId>,
    },
    RemoveService {
        service: String,
        if_version: Option<Revision>,
    },
    /// As the version 1 write, with a template driver.
    CreateSecret(Box<SecretSpec>),
    /// As the version 1 write, with a template driver.
    CreateConfig(Box<ConfigSpec>),
    UpdateCluster {
        heartbeat_period_ms: Option<u64>,
        task_history_limit: Option<i64>,
        if_version: Option<Revision>,
    },
    CreateNetwork(Box<NetworkSpec>),
    RemoveNetwork {
        network: String,
    },
    /// Without `pools` the swarm keeps those that it has.
    SetAddressPool {
        pools: Vec<String>,
        mask_length: Option<u32>,
        if_version: Option<Revision>,
    },
    /// Gives a name to an image whose blobs a majority of the managers has.
    PutImage {
        name: String,
        version: Version,
    },
    /// Removes versions of pushed images, each given as `NAME@DIGEST`. Refused if one is in use.
    RemoveImages {
        images: Vec<String>,
    },
    /// Frees the claim of a volume, or binds it to `node`. Refused while a task runs with the volume.
    ReleaseVolume {
        name: String,
        node: Option<String>,
    },
    ChangeEncryption {
        change: EncryptionChange,
        if_version: Option<Revision>,
    },
    /// As [`Self::RollbackService`], if the service has this version.
    RollbackVersion {
        service: String,
        version: Revision,
    },
    Record(RecordWrite),
    /// Makes the first claim of a volume or a path. Refused if it has one on another node.
    ClaimVolume {
        name: String,
        node: String,
        /// The node has shown this generation of the data.
        found: Option<u64>,
    },
    /// A step of a move or an import.
    Transfer {
        hold: u64,
        step: Step,
    },
    /// A step of `skep service run`.
    OneOff {
        service: String,
        step: super::one_off::Step,
    },
    /// A step of the lease under which a command changes a stack: a `DeployStep` in JSON.
    Deploy {
        stack: String,
        step: String,
    },
    Map(crate::types::map::MapWrite),
    /// As [`Self::UpdateService`], after the user has confirmed what it does to the service's data.
    UpdateConfirmed {
        service: String,
        spec: Box<ServiceSpec>,
        if_version: Option<Revision>,
    },
    /// As [`Self::RollbackVersion`], after the user has confirmed its harms.
    RollbackConfirmed {
        service: String,
        version: Revision,
    },
    /// Has the guard judge all writes of the command that holds this lease, after the user has confirmed them.
    AcceptPlan {
        stack: String,
        lease: u64,
        writes: Vec<ServiceWrite>,
    },
    /// Stores a part of the plan of the command that holds this lease. With the last part, the leader takes the lease over.
    StorePlan {
        stack: String,
        lease: u64,
        index: u32,
        is_last: bool,
        json: Sensitive,
    },
}

/// What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EncryptionChange {
    pub encryption: Option<Encryption>,
    pub rotates_keys: bool,
    pub path_mtu: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkloadQuery {
    /// A read of the store; linearizable unless `stale`.
    Read { stale: bool, what: WorkloadRead },
    /// A read of logs on `node`. A manager that is asked with `relayed` asks no other manager.
    Logs { node: NodeId, tasks: Vec<(ObjectId, LogPosition)>, relayed: bool },
    /// A manager's view of Raft: the asked manager's own, or through it that of `manager`.
    Raft { manager: Option<NodeId> },
    /// As [`Self::Logs`], but the manager asks the node for further pages until it has about this many bytes.
    LogWindow { node: NodeId, tasks: Vec<(ObjectId, LogPosition)>, bytes: u32 },
}

/// `after` is the id that the page before ended with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkloadRead {
    Services {
        filter: Filter,
        after: Option<ObjectId>,
    },
    Service(String),
    Tasks {
        filter: TaskFilter,
        after: Option<ObjectId>,
    },
    /// By id, id prefix, or `SERVICE.SLOT` for the newest task of a slot.
    Task(String),
    ExplainService(String),
    ExplainTask(String),
    PlanRebalance(String),
    Networks {
        filter: Filter,
        after: Option<ObjectId>,
    },
    Network(String),
    /// Whether a secret's data has this SHA-256 digest. The data itself may be larger than a query can be.
    SecretEquals {
        secret: ObjectId,
        digest: Sensitive,
    },
    Overview,
    /// The versions of all pushed images with names after this one, in order of name.
    Images {
        after: String,
    },
    /// The pushed images among these references, each without its services.
    FindImages(Vec<String>),
    /// The task whose container has this name, or an id with this prefix.
    TaskOfContainer(String),
    /// The tasks that run, of these services or of all.
    RunningTasks {
        services: Vec<String>,
        after: Option<ObjectId>,
    },
    /// The first claims with names after this one, in order of name.
    Volumes {
        after: String,
    },
    Records(RecordRead),
    /// The reasons of [`Self::ExplainService`] with their kinds.
    Reasons(String),
    PlanTransfer(Intent),
    /// Answered with one [`HttpsStatus`](super::https::status::HttpsStatus).
    HttpsStatus,
    /// Answered with a list of [`RouteStatus`](super::https::status::RouteStatus) for each matching service that has routes.
    HttpRoutes {
        filter: Filter,
        after: Option<ObjectId>,
    },
    /// Without its first `skip` parts.
    BackupStatus {
        skip: u32,
    },
    Readiness(String),
    /// Reads the key that opens all backups.
    RecoveryKey,
    Findings,
    MapEntry {
        map: String,
        key: String,
    },
    /// What these writes, taken together, would put at risk.
    Harms(Vec<ServiceWrite>),
    MapListing(map::ListRequest),
    /// The matching configs without their data.
    ConfigSizes {
        filter: Filter,
        after: Option<ObjectId>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkloadAnswer {
    Services(Page<ServiceSummary>),
    Tasks(Page<TaskSummary>),
    Explanation(Explanation),
    Moves(Vec<TaskMove>),
    Logs(LogPages),
    Networks(Page<Network>),
    Equals(bool),
    Overview(Box<Overview>),
    Raft(Box<RaftSample>),
    Images(Vec<ImageSummary>),
    FoundImages(Vec<Option<ImageSummary>>),
    RunningTasks(Page<RunningTask>),
    Volumes(Vec<VolumeSummary>),
    /// Redacted, in JSON.
    Records(Page<Versioned<Sensitive>>),
    Reasons(Vec<(ReasonKind, Reason)>),
    /// The JSON of a [`Plan`](super::volumes::transfer::Plan).
    TransferPlan(String),
    /// In JSON.
    Https(Page<String>),
    /// The JSON of a [`BackupStatus`](super::backup::status::BackupStatus).
    BackupStatus(String),
    /// The JSON of a [`Readiness`](super::readiness::Readiness).
    Readiness(String),
    RecoveryKey(Sensitive),
    /// The JSON of a [`Judgement`](crate::types::finding::Judgement).
    Findings(String),
    MapEntry(Option<Versioned<Sensitive>>),
    /// The JSON of a list of [`Harm`](super::harm::Harm).
    Harms(String),
    /// It is `None` if the listing does not fit into an answer.
    MapListing(Option<map::Listing>),
    /// Each config has no data, and comes with the size of its data in bytes.
    ConfigSizes(Page<(Object, u64)>),
}

/// What `skep top` and the metrics show of a task besides its usage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunningTask {
    pub id: ObjectId,
    /// `SERVICE.SLOT`.
    pub name: String,
    pub service: String,
    pub node_id: NodeId,
    pub node: String,
    pub memory_limit_bytes: Option<u64>,
    /// Of its slot, since the task template last changed.
    pub restarts: u64,
}

/// A part of a list, in order of id.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The list goes on after this id.
    pub after: Option<ObjectId>,
}

/// A page for each task that the node had room for in its answer.
pub type LogPages = Vec<(ObjectId, LogPage)>;

/// The most tasks in one read of logs.
pub const MAX_LOG_TASKS: usize = 256;
/// A node's answer to a read of logs ends when its lines have this many bytes.
pub const LOG_ANSWER_BYTES: usize = 128 << 10;
/// The largest window of a [`WorkloadQuery::LogWindow`]. The last page that exceeds it still fits into the frame.
pub const LOG_WINDOW_BYTES: usize = 3 << 20;
/// The feature level from which a manager answers [`WorkloadQuery::LogWindow`], and the reads of listings and sizes.
pub const LEAN_READS_LEVEL: u32 = 10;

/// What a node asks of the manager that it is connected to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NodeCall {
    /// Opens the stream of assignments.
    Assignments,
    /// The node is alive.
    Heartbeat,
    /// The answer to [`Assignment::ReadLogs`].
    Logs { request: u64, result: Result<LogPages, Status> },
    /// Asks for [`Assignment::Confirmed`] on this connection's stream.
    Confirm { request: u64 },
    /// Asks the node of a control socket, in either role, for its [`ShutdownState`]. With `begins` it stops its tasks.
    Shutdown { begins: bool },
    /// The answer to [`Assignment::ReadUsage`].
    Usage { request: u64, result: Result<Vec<TaskUsage>, String> },
    /// As [`Self::Assignments`], unless another instance holds the node.
    AssignmentsOf(super::instance::Instance),
    /// Asks for a [`VolumeSummary`] of each claim of this node that holds a service's data. A worker's control socket passes
    /// the call on.
    LiveVolumes,
    /// Opens a stream that has only the ways to other tasks, for the shim of a node whose daemon is down. It does not show that
    /// the node is alive.
    Routing(super::instance::Instance),
    /// Tells the node of a control socket, in either role, that its tasks must not resume after a boot. It then announces its
    /// shutdown.
    StopBootingAlone,
    /// Reads a map for a task of this node. Unless it is `stale`, it follows a linearizable read.
    ReadMap { task: ObjectId, map: String, stale: bool, what: MapRead },
    /// Asks for a revision after which a task's next write comes.
    Revision,
}

/// What a task reads of a map.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MapRead {
    /// Answered with [`WorkloadAnswer::MapEntry`].
    Entry { key: String },
    /// Answered with [`WorkloadAnswer::MapListing`].
    Listing { prefix: String },
    /// Opens the stream of a watch.
    Watch { from: Option<(Lineage, Revision)> },
}

/// How far a node is with stopping its tasks for a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShutdownState {
    #[default]
    NotBegun,
    UnderWay,
    Done,
}

/// What a node asks of the leader. It concerns that node alone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NodeReport {
    /// An empty batch asks for a lease to start tasks.
    Statuses(StatusBatch),
    Attachment(AttachmentRequest),
    /// Removes the node, which is a worker, from the swarm.
    Leave {
        change: ChangeId,
    },
    /// The caller was refused because another machine holds its node, and still runs. A leader of version 0.3.0 refuses it.
    Duplicate,
    /// Answered once it is stored.
    Record {
        change: ChangeId,
        record: ReportedRecord,
    },
    /// The caller is the shim of a node whose daemon does not run. It repeats this every second.
    Unattended {
        instance: super::instance::Instance,
        failed_tasks: BTreeSet<ObjectId>,
    },
    /// The caller is a manager that has lost acknowledged writes, and asks to go on as a worker. It is answered once the node
    /// is one, and refused with `AlreadyExists` while another machine runs as the node.
    RolledBack {
        change: ChangeId,
        instance: Option<super::instance::Instance>,
    },
    /// Works like [`Self::RolledBack`] for a founder, which the leader promotes again afterwards.
    Mend {
        change: ChangeId,
        instance: Option<super::instance::Instance>,
        defect: crate::types::founding::LogDefect,
    },
    /// Renews the permits of these exclusive tasks. The answer is a list of [`Permit`](super::exclusive::Permit).
    Permits(Vec<ObjectId>),
    /// Writes a map for a task of this node. It is retried and answered as a [`WorkloadWriteRequest`] is.
    WriteMap {
        task: ObjectId,
        change: ChangeId,
        after: Revision,
        write: map::MapWrite,
    },
}

/// Connects or disconnects a standalone container. The caller repeats it until the answer is `Done`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttachmentRequest {
    /// New after each answer but `Relaying`.
    pub change: ChangeId,
    /// A name, an id or an unambiguous id prefix.
    pub network: String,
    /// The engine's id of the container.
    pub container: String,
    pub action: AttachmentAction,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AttachmentAction {
    /// The id of the attachment's task derives from `task`.
    Attach { task: u128, names: Vec<String>, address: Option<Ipv4Addr> },
    /// `is_repeated`: an earlier request has found the attachment, so its absence means success.
    Detach { is_repeated: bool },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AttachmentProgress {
    /// From a worker: its manager has not answered yet.
    Relaying,
    /// The task is under way; with what it waits for.
    Waiting(String),
    Done {
        task: ObjectId,
        revision: Revision,
    },
}

/// The statuses of a node's own tasks. The node repeats a status until its assignments show it.
///
/// Some entries hold details: use [`Self::of`] and [`Self::into_statuses`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatusBatch(pub Vec<(ObjectId, TaskStatus)>);

/// A record in the stream of assignments. Each is an envelope behind its length (u32, little-endian), and may span frames.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Assignment {
    /// A task of this node is new or has changed.
    Task(AssignedTask),
    /// The swarm no longer has this task.
    TaskRemoved(ObjectId),
    /// A secret or config. It precedes the first task that needs it.
    File(AssignedFile),
    /// No task that has yet to start, or may be restarted, needs this secret or config.
    FileReleased(ObjectId),
    /// The records so far name all tasks and ingress ports of the node at this revision. Sent once in a stream.
    Synced {
        lineage: Lineage,
        revision: Revision,
    },
    HeartbeatPeriod {
        period_ms: u64,
    },
    /// All published ports of a service; none if it has none any more.
    #[serde(rename = "Routes")]
    IngressPorts {
        service: ObjectId,
        #[serde(rename = "routes")]
        ports: Vec<IngressPort>,
    },
    ReadLogs {
        request: u64,
        tasks: Vec<(ObjectId, LogPosition)>,
    },
    /// A network of the node's containers is new to the node or has changed.
    Overlay(Box<Overlay>),
    /// The node has no container on this network any more.
    OverlayReleased(ObjectId),
    /// The records so far hold everything that was committed before the [`NodeCall::Confirm`] with this number.
    Confirmed {
        request: u64,
    },
    /// The addresses and the host name of a node; none if it has left. The list is complete once it has the receiver itself.
    /// Sent only to nodes that run containers.
    Peer {
        node: NodeId,
        hosts: Vec<String>,
    },
    /// Asks the node to open a stream to this manager, with a ticket that works once.
    OpenStream {
        ticket: u128,
    },
    /// Asks what the node's running tasks use.
    ReadUsage {
        request: u64,
    },
    /// Asks the node to pull the image of the task that will replace `task`, or with `None` no longer. That task has only
    /// its service, its version and its image.
    Pull {
        task: ObjectId,
        next: Option<Box<Task>>,
    },
    /// The devices that services ask for. The node says in its description which of them it has.
    Devices(BTreeSet<String>),
    /// The swarm's settings, or `None` if it encrypts nothing any more, and the node's own address.
    Tunnel {
        settings: Option<tunnel::TunnelSettings>,
        host: String,
    },
    /// A node has a key, or has none any more.
    TunnelPeer {
        node: NodeId,
        peer: Option<tunnel::Peer>,
    },
    /// As [`Self::Overlay`], for a network with the option `encrypted`.
    EncryptedOverlay(Box<Overlay>),
    /// A stored record is new to the node, has changed or is withdrawn.
    Record(AssignedRecord),
    /// The JSON of the node's [`EntryConfig`](super::https::entry::EntryConfig), or `None` if it is no entry node any more.
    Entry(Option<String>),
    /// The JSON of a service's [`ServiceRoutes`](super::https::route::ServiceRoutes), or `None` if the node needs them no more.
    HttpRoutes {
        service: ObjectId,
        json: Option<Sensitive>,
    },
    /// An entry node now has all [`Self::Entry`] and [`Self::HttpRoutes`] of this revision. It applies them only then, and
    /// reports the revision.
    HttpRoutesAsOf(Revision),
    /// The JSON of the [`NodeList`](super::node_list::NodeList), which is `null` in a swarm that is too large for one. Sent
    /// only to nodes whose facts ask for it.
    NodeList(String),
    /// The task ports of a node that exist only for routes.
    RoutePorts {
        node: NodeId,
        ports: BTreeSet<u16>,
    },
    /// Allows the node to restart a task while it has no leader, or with `None` no longer. It follows the task and its files.
    Restartable {
        task: ObjectId,
        grant: Option<super::restart::Grant>,
    },
    /// Changes an overlay that this stream has sent. Sent only after [`Self::Synced`].
    Endpoints(EndpointChange),
    /// The same for one of a service's [`Self::IngressPorts`].
    Backends(BackendChange),
    /// The tasks that were last known to run on the receiver or on a node that is down. Sent only after [`NodeCall::Routing`].
    UnattendedTasks(BTreeSet<ObjectId>),
    /// How long a lease to start tasks lasts. A stream without this record has leases of 3 s.
    LeaseLength {
        length_ms: u64,
    },
    /// The task ports of the receiver's processes that protected routes lead to. Sent only to nodes of level 10.
    ProtectedPorts(BTreeSet<u16>),
}

/// What the store says of a task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AssignedTask {
    pub id: ObjectId,
    pub executor: String,
    pub desired_state: TaskState,
    pub state: TaskState,
    /// The time of the stored status. With `state` it tells the node which of its reports has been committed.
    pub timestamp: Timestamp,
    /// The whole task, once in a stream, if it has yet to start.
    pub task: Option<Box<Task>>,
}

/// The contents of a secret or config.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AssignedFile {
    pub id: ObjectId,
    pub data: Sensitive,
    /// The data is a Go template.
    pub is_template: bool,
}
