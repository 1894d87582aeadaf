//! What a command and the leader exchange about a deploy, a rollback or a restart. `manager::rollout` runs them.
//!
//! The command stores its plan as [`PlanPart`] records. The leader writes its progress into a [`Rollout`] record, which
//! the command reads until it has an [end](Rollout::end).

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{Reason, ReasonKind};
use crate::types::object::{Sensitive, UpdateState};
use crate::types::record::Record;
use crate::types::{Code, Kind, ObjectId, Status};

/// The feature level from which the leader runs deploys.
pub const ROLLOUT_LEVEL: u32 = 10;
/// The most bytes of a plan that one [`PlanPart`] holds.
pub const PLAN_PART_BYTES: usize = 256 << 10;
/// The most parts of one plan.
pub const MAX_PLAN_PARTS: u32 = 256;

/// A piece of a plan's JSON. The plan has logins and variables, so no client can read it. It is removed with its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanPart {
    /// The key of the plan's [`Rollout`].
    pub rollout: String,
    pub index: u32,
    pub json: Sensitive,
}

/// The progress of one plan. It outlasts the lease, so that a command which was cut off can still read the end.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    pub stack: String,
    /// See [`Self::key_of`].
    pub key: String,
    /// All that has happened, oldest first. Entries are only appended.
    pub journal: Vec<Entry>,
    pub waiting: Waiting,
    pub end: Option<End>,
    /// What a new leader needs to go on. It is null in the answer to a read, and after the end.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub progress: serde_json::Value,
}

/// One thing that has happened during a rollout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    /// The backup and the waits for dumps and scheduled runs are over.
    Began,
    /// The failed deploy returns to revision `to`. The indexes of later entries refer to these steps.
    RollsBack {
        to: u64,
        steps: Vec<PlanStep>,
    },
    /// The step with this index is done. `id` is that of a service which it has created.
    Step {
        index: usize,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<ObjectId>,
        has_written: bool,
    },
    /// No further step is written for now.
    Applied,
    /// The deploy has neither changed this service nor waited for it.
    LeftAlone(String),
    /// This has got worse.
    Failed(Fault),
    Notice(Notice),
}

/// Something that the user of a waiting command is told once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    /// A service has reached its goal. `was_awaited` is false if it had done so at the first look.
    Reached {
        service: String,
        state: String,
        was_awaited: bool,
    },
    /// A task has failed, and the wait goes on.
    TaskFailed(Fault),
    /// A service has not converged for a while, for this reason.
    Reason {
        service: String,
        kind: ReasonKind,
        reason: Reason,
    },
    Warning(String),
    /// A remark that `--quiet` and `--json` leave out.
    Note(String),
}

/// What a command waits for at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waiting {
    /// The services that have not reached their goals.
    pub services: Vec<AwaitedService>,
    /// Whether new tasks run, and are watched for their monitor period.
    pub is_watching: bool,
    /// Says what else is awaited, such as a backup, a job or a site.
    pub activity: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedService {
    pub name: String,
    pub id: ObjectId,
    pub desired: u64,
    /// The counts of its tasks, and its obstacle.
    pub state: String,
}

/// How a rollout has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    /// The command's error, or `None` after a success.
    pub trouble: Option<Trouble>,
    /// A clause for the error's hint, which says what runs now.
    pub note: Option<String>,
    /// Whether something has got worse.
    pub has_harmed: bool,
    /// The stack's newest revision.
    pub revision: Option<u64>,
}

/// Why a rollout has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    Service(Fault),
    /// A write was refused, or the time is up. `attempted` is a clause such as `cannot update service web`, or empty.
    Error {
        attempted: String,
        status: Status,
    },
    /// The backup before the deploy is not complete, and nothing was changed.
    Backup(Shortfall),
}

/// Why a change of services has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    pub service: String,
    pub reason: String,
    /// The task whose output may explain the failure.
    pub task: Option<ObjectId>,
    pub hint: Option<String>,
}

/// What a deploy's backup lacks. The lists name volumes and paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shortfall {
    BackupsAreOff,
    Unsaved(Vec<String>),
    Failed(Vec<String>),
    /// Redis has not saved its keys to these before their backup.
    Unflushed(Vec<String>),
}

/// What a plan does with one service, network, secret or config. It holds no value of a spec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlanStep {
    pub kind: Kind,
    pub name: String,
    /// The object's id, or `None` if the step creates it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<ObjectId>,
    pub write: StepWrite,
    /// The services that the step waits for, each with the condition that it must reach.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub after: BTreeMap<String, Condition>,
    /// Whether the service must converge after the step. A scheduled job need not, and neither must a job in a rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_awaited: bool,
    /// Whether the step starts the run of a job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_job: bool,
    /// The names of the fields that change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// The status of a paused or undone update, which the step clears.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cleared_status: Option<UpdateState>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_tasks: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<GapCause>,
}

/// The write of a [`PlanStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepWrite {
    /// The object stays as it is, or the command has written it already.
    None,
    /// The service gets the plan's spec with this index.
    Put(usize),
    /// The service gets its spec of the revision to which the stack returns.
    Restore,
    Remove,
    Stop,
    Start,
}

/// A condition in `depends_on`. If `web` depends on `db`, a deploy writes `web` only after `db` has met the condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

/// Why the old tasks of a service stop before a new one starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    Data,
    HostPort,
    Order,
}

impl Rollout {
    /// Returns the key of the rollout under the lease with this id. It hides the id, with which one could halt the rollout.
    pub fn key_of(stack: &str, lease: u64) -> String {
        let hash = digest(&SHA256, &lease.to_le_bytes());
        format!("{stack}/{:032x}", u128::from_le_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
    }
}

impl PlanPart {
    pub fn key_of(rollout: &str, index: u32) -> String {
        format!("{rollout}/{index}")
    }
}

impl Trouble {
    /// Describes the trouble in one clause. It may quote a task's error.
    pub fn clause(&self) -> String {
        match self {
            Self::Service(fault) => format!("{}: {}", fault.service, fault.reason),
            Self::Error { attempted, status } if attempted.is_empty() => status.message.clone(),
            Self::Error { attempted, status } => format!("{attempted}: {}", status.message),
            Self::Backup(_) => "its backup is not complete".to_owned(),
        }
    }

    pub fn failed_service(&self) -> Option<&str> {
        match self {
            Self::Service(fault) => Some(&fault.service),
            Self::Error { .. } | Self::Backup(_) => None,
        }
    }
}

impl From<Status> for Trouble {
    fn from(status: Status) -> Self {
        Self::Error { attempted: String::new(), status }
    }
}

impl PlanStep {
    /// Returns a step that waits for nothing, and that nothing waits for.
    pub fn new(kind: Kind, name: &str, id: Option<ObjectId>, write: StepWrite) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            id,
            write,
            after: BTreeMap::new(),
            is_awaited: false,
            runs_job: false,
            fields: Vec::new(),
            cleared_status: None,
            replaces_tasks: false,
            gap: None,
        }
    }

    pub fn writes_service(&self) -> bool {
        self.kind == Kind::Service && self.write != StepWrite::None
    }

    /// Returns whether the step replaces the tasks of a service without changing what they run.
    pub fn only_restarts(&self) -> bool {
        self.fields == ["force_update"]
    }
}

impl GapCause {
    pub const fn text(self) -> &'static str {
        match self {
            Self::Data => "its data has one writer",
            Self::HostPort => "it has a port in host mode",
            Self::Order => "its update order is stop-first",
        }
    }
}

impl Record for PlanPart {
    const KIND: &'static str = " skep.plan-part";

    fn key(&self) -> String {
        Self::key_of(&self.rollout, self.index)
    }
}

impl Record for Rollout {
    const KIND: &'static str = " skep.rollout";

    fn key(&self) -> String {
        self.key.clone()
    }
}

/// Returns the refusal for a command of this version in a swarm below [`ROLLOUT_LEVEL`].
pub fn lacks_rollouts() -> Status {
    let why = "the leader runs deploys, rollbacks and restarts, which needs this version of skep on every manager";
    let hint = "run `skep cluster upgrade`, or remove a lost manager with `skep node rm --force NODE`; until then, use \
                the command of skep 0.8.0";
    Status::new(Code::FailedPrecondition, why).with_hint(hint)
}
