//! The messages with which a node is asked to run restic, and its answers.
//!
//! An order travels on a stream, and the job lasts only while the stream is open. The node sends `Accepted`, and then
//! each [`Event`] as a `Json` message. `Ended` is the last event. Where an event asks for a [`Reply`], the requester
//! sends one as a `Json` message.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::database::RecipeOrder;
use super::loss::Continuity;
use super::repository::{GoodCopy, Location, Part};
use super::trial::{TrialOrder, Verdict};
use super::{Fault, Limits, Method, Retention};
use crate::types::object::Sensitive;
use crate::types::workload::volumes::transfer::{Staging, Subject};
use crate::types::{NodeId, ObjectId};

/// A job for a node, with the access to the repositories that the job needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub job: Job,
    /// The repositories' location and passwords. If a client sends `None`, its manager fills them in from the swarm's
    /// settings.
    #[serde(default)]
    pub access: Option<Access>,
}

/// The location, passwords and limits that a node needs to open the repositories of one job. The passwords open only
/// that job's repositories. The node never writes this value to disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    pub location: Location,
    pub passwords: BTreeMap<Part, Sensitive>,
    pub limits: Limits,
}

/// The jobs that a node can run with restic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Tests that the node can write to the backup storage, using the empty test repository [`Part::probe`]. If
    /// `creates` is true, that repository is created when it is missing. Ends with [`Outcome::Probed`].
    Probe { creates: bool },
    /// Tests whether the key opens the swarm's repository or the test repository [`Part::probe`]. Writes nothing. Ends
    /// with [`Outcome::Found`].
    Find,
    /// Lists the good copies of a part. Ends with [`Outcome::Listed`].
    List { part: Part },
    /// Backs up a group of volumes. Ends with [`Outcome::Saved`].
    Save(Save),
    /// Backs up the swarm's state, and the blobs of pushed images with these `digests`. The requester sends a backup
    /// file as `Data` messages, and then `End`. Ends with [`Outcome::Saved`].
    SaveSwarm { run: Run, digests: BTreeSet<String> },
    /// Applies the retention policy `keep` to the copies that this lineage has made. Also removes the snapshots that
    /// failed backups have left behind. Ends with [`Outcome::Done`].
    Forget {
        part: Part,
        lineage: String,
        keep: Retention,
        /// The snapshots of copies that stay in any case.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        spared: BTreeSet<String>,
    },
    /// Checks a repository, and reads `percent` of its data back. Ends with [`Outcome::Done`].
    Check { part: Part, percent: u8 },
    /// Downloads a copy into a staging directory next to the volume, and sends [`Event::Staged`]. If the copy is a
    /// dump, the staging directory stays empty. After [`Reply::Install`] the job ends with [`Outcome::Installed`].
    Restore { part: Part, copy: Box<GoodCopy>, subject: Subject, staging: Staging },
    /// Runs `command` in a task, with a dump as its input. Ends with [`Outcome::Done`].
    Load {
        part: Part,
        copy: Box<GoodCopy>,
        task: ObjectId,
        command: String,
        /// The recipe's command that counts the rows afterwards. The job fails if they fall short of the copy's census.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        count: Option<String>,
    },
    /// Restores copies into scratch directories, and deletes those. Ends with [`Outcome::Tried`].
    Trial(TrialOrder),
}

/// Identifies one backup job and the swarm that has ordered it. Each copy that the job makes stores these values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    pub id: String,
    pub lineage: String,
    pub ancestors: Vec<String>,
    pub hostname: String,
}

/// The order to back up a group of volumes, which are on one node and are copied at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Save {
    pub run: Run,
    pub volumes: Vec<Volume>,
    /// How the copies are made consistent. With [`Method::Dump`], `volumes` has one entry.
    pub method: Method,
    pub dump: Option<Dump>,
    pub longest_pause_ms: u64,
}

/// One volume or path of a [`Save`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    pub subject: Subject,
    /// The node of the volume's claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The generation of the volume's claim. The leader uses it to notice that the volume was replaced during the
    /// backup. The node cannot verify it, because a volume that was created after its claim stores no generation.
    pub generation: u64,
    /// Always true. It is part of the order as 0.8.0 sends it.
    pub may_be_empty: bool,
    /// Whether a person has accepted that the volume shrinks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_shrink: bool,
    /// The revision of the volume's stack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recipe: Option<RecipeOrder>,
    #[serde(skip_serializing_if = "Continuity::continues")]
    pub continuity: Continuity,
    /// The names of the services that write to the volume.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub writers: BTreeSet<String>,
}

/// The dump command of a backup, and the task in which it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dump {
    pub task: ObjectId,
    /// The command, as a script for `sh -c`.
    pub command: String,
}

/// What a node reports while it runs a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Says how far the job is. The node sends it at most twice a second within one phase.
    Progress(Progress),
    /// The node is ready to pause the tasks that write to the volumes. The requester answers with [`Reply::Pause`].
    /// With [`Method::Stop`], the requester first waits until those tasks have ended.
    ReadyToPause,
    /// The pause is over: frozen tasks run again, and stopped services can be started. This event needs no reply.
    Resumed,
    /// All data is in the repository. The requester answers with [`Reply::Confirm`] if the claims are unchanged and no
    /// other writer has started. Only then does the node mark the copies as good.
    Copied,
    /// The restored data is ready to replace the volume. The requester answers with [`Reply::Install`].
    Staged,
    Ended(Result<Outcome, Fault>),
}

/// The requester's answer to an [`Event`]. Every reply means "go on". To abort the job, the requester closes the
/// stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// Tells the node to freeze `tasks`, which are the running tasks that can write to the volumes.
    Pause { tasks: Vec<ObjectId> },
    /// Tells the node to mark the copies as good.
    Confirm,
    /// Tells the node to replace the volume with the staged data, and to store `generation` with the new volume.
    Install { generation: u64 },
}

/// The result of a job that has succeeded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The node can use the repository. It reports restic's version, and the repository's id.
    Probed {
        version: String,
        repository: String,
    },
    /// Says whether the swarm's repository or the test repository [`Part::probe`] exists. If a repository exists but
    /// the key does not open it, the job fails instead.
    Found(bool),
    /// The node has listed the copies. The list may be too long for one message, so the node has sent it before this
    /// event, in `Data` messages. Together they form a JSON list of [`GoodCopy`], oldest first.
    Listed,
    /// The node has sent the list as for `Listed`. But some snapshots could not be read, so a newer copy may be
    /// missing.
    ListedInPart(Fault),
    /// The backup has succeeded. The list has one new copy for each of the job's volumes, in the same order.
    Saved(Vec<GoodCopy>),
    /// The restored data has become the volume. If the volume had data before, the string is the path to which the old
    /// data was moved.
    Installed(Option<String>),
    Done,
    /// The list has one verdict for each of the trial's copies, in the same order.
    Tried(Vec<Verdict>),
}

/// How far a job is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub phase: Phase,
    pub done_bytes: u64,
    /// The total number of bytes that the phase will process, or 0 if the total is not known.
    pub total_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    Copying,
    Paused,
    Dumping,
    Forgetting,
    Checking,
    Restoring,
    Loading,
    Starting,
    Testing,
    #[default]
    #[serde(other)]
    Opening,
}

impl Order {
    pub fn to_json(&self) -> Sensitive {
        Sensitive(serde_json::to_vec(self).expect("its maps have strings as keys"))
    }

    /// Returns `None` for malformed JSON. The parser's error is dropped, because it may quote a secret.
    pub fn from_json(json: &Sensitive) -> Option<Self> {
        serde_json::from_slice(&json.0).ok()
    }
}

impl Job {
    /// Returns the parts whose repositories the job opens, and whose passwords it therefore needs.
    pub fn parts(&self) -> Vec<Part> {
        match self {
            Self::Probe { .. } => vec![Part::probe()],
            Self::Find => vec![Part::swarm(), Part::probe()],
            Self::Save(save) => save.volumes.iter().map(|volume| Part::of_claim(&volume.subject.name)).collect(),
            Self::SaveSwarm { .. } => vec![Part::swarm()],
            Self::Trial(order) => order.copies.iter().map(|(part, _)| part.clone()).collect(),
            Self::List { part }
            | Self::Forget { part, .. }
            | Self::Check { part, .. }
            | Self::Restore { part, .. }
            | Self::Load { part, .. } => vec![part.clone()],
        }
    }
}
