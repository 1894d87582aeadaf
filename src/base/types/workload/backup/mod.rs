//! The types of backups with restic: the swarm's settings, and what the leader knows of each thing that is saved.
//!
//! ```text
//! BackupSettings, BackupRequest, claims, labels -> leader -> Order, on a stream -> a helper of the node's shim -> restic
//! backup ls, doctor, metrics <- BackupState records <- leader <- Event ----------------'
//! ```
//!
//! Each thing that is saved is a *part*, and has a restic repository of its own: the swarm, one volume or one path. A
//! backup stores a *copy* of a part. The copy is *good* once all its data is stored and a marker says so. A *lineage*
//! is one unbroken history of a swarm, and a restore or a recovery begins a new one.
//!
//! All these types are encoded as JSON, so each can gain fields.

pub mod census;
pub mod coverage;
pub mod database;
pub mod deploy;
pub mod labels;
pub mod loss;
pub mod order;
pub mod repository;
pub mod status;
pub mod trial;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::coverage::{Cost, DECIDING_SLOW_BACKUPS, LONG_PAUSE_MS, SlowBackups};
use self::repository::{GoodCopy, Location, Part, RecoveryKey};
use crate::types::record::Record;
use crate::types::workload::volumes::paths::quoted;
use crate::types::{NodeId, ObjectId, Timestamp};

/// The default limit on how long a backup may freeze a volume's tasks. The label `skep.backup.max-pause` overrides it.
pub const DEFAULT_PAUSE_MS: u64 = 15_000;
/// The default limit on how long a backup may stop a volume's tasks. The label `skep.backup.max-pause` overrides it.
pub const DEFAULT_STOP_MS: u64 = 300_000;

/// The settings that `skep backup enable` has stored. Backups are on while this record exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    pub location: Location,
    pub key: RecoveryKey,
    /// When backups are made, as five cron fields. `None` means the default schedule.
    pub schedule: Option<String>,
    /// Whether the default schedule is hourly. A part with a costly backup (see [`Cost`]) is still saved daily.
    /// Settings from before 0.5.0 have `false` here, and their default schedule is daily.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_hourly: bool,
    /// The time zone of all schedules. `None` means UTC.
    pub time_zone: Option<String>,
    /// When repositories are checked by reading their data back, as five cron fields. `None` means weekly.
    pub check_schedule: Option<String>,
    pub keep: Retention,
    /// Whether the storage refuses to delete, so that skep removes no backup, whatever the retention says.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_append_only: bool,
    pub limits: Limits,
    /// The size up to which parts are tried without a request. With `None`, as in settings from before 0.6.0, none is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial_limit_bytes: Option<u64>,
}

impl BackupSettings {
    pub const KEY: &'static str = "swarm";

    /// Returns the swarm-wide backup schedule. It applies to each part whose labels set no schedule.
    pub fn usual_schedule(&self) -> &str {
        let default = if self.is_hourly { coverage::HOURLY_SCHEDULE } else { coverage::DAILY_SCHEDULE };
        self.schedule.as_deref().unwrap_or(default)
    }
}

impl Record for BackupSettings {
    const KIND: &'static str = " skep.backup";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// How many good copies are kept for each period. The newest copy is always kept.
///
/// The counts mean the same as the `--keep-*` flags in restic's `doc/060_forget.rst`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

impl Default for Retention {
    /// The default keeps the last five copies, so that a manual backup after a mishap does not push out the copy from
    /// just before it.
    fn default() -> Self {
        Self { last: 5, hourly: 24, daily: 7, weekly: 4, monthly: 6, yearly: 0 }
    }
}

/// Limits the memory and the time that restic may use on a node. `None` means the node's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub memory_bytes: Option<u64>,
    /// The time limit of a whole backup or check.
    pub timeout_ms: Option<u64>,
}

/// How a copy is made consistent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// The files are read while their writers run, so the copy may be inconsistent.
    Live,
    /// The writers are frozen while the last changes are read.
    #[default]
    Freeze,
    /// The writers are stopped while the last changes are read, and are then started again.
    Stop,
    /// The copy is the output of a command in the task.
    Dump,
}

/// The state of the backups of one part (the swarm, a volume or a path). The leader stores it as a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupState {
    pub part: Part,
    /// The time at which the part began to need backups.
    pub since: Timestamp,
    pub last_good: Option<GoodCopy>,
    /// The last good copy of data that is now gone, because the claim was removed or the volume started empty again.
    /// The next backup or a restore clears this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former: Option<GoodCopy>,
    /// Whether the part's data is gone, and no new data exists yet. `former` then has the last copy of the old data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_absent: bool,
    /// When a restore, an import or a move replaced the volume's data. The next good copy clears this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_at: Option<Timestamp>,
    /// The last backup that has ended, whether it succeeded or failed.
    pub last_save: Option<Attempt>,
    /// The number of backups that have failed since the last good one.
    pub failures: u32,
    /// The good backups that were slow since the last quick one. It is `None` if the last good backup was quick.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow: Option<SlowBackups>,
    /// The generation of the part's claim. When it changes, the data was replaced, and `failures` is reset.
    pub generation: u64,
    pub last_check: Option<Attempt>,
    /// The damage that a job or a restore has found in the repository. Only a check that reads all data clears it. Use
    /// [`Self::damage`] to read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub found_damage: Option<Fault>,
    /// The end of the last backup after which the leader has tested that the repository's packs exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packs_checked_at: Option<Timestamp>,
    pub running: Option<Running>,
    #[serde(skip_serializing_if = "trial::Trials::is_empty")]
    pub trials: trial::Trials,
    /// The claim generation at which a restore emptied the volume in order to load a dump. Loading the dump clears this
    /// field. Until then, the volume is not backed up if its claim has this generation or a later one.
    pub awaits_load_from: Option<u64>,
    /// The dump that is still to be loaded into the volume.
    pub awaited_dump: Option<GoodCopy>,
    /// The other volume whose repository has the awaited dump, after `skep volume restore --from`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaited_source: Option<String>,
    /// Until this time a restore is known to be at work on the awaited dump. The restore renews it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loading_until: Option<Timestamp>,
    /// The one-shot jobs whose work a restore has undone, each with the iteration that had completed. `skep up`
    /// runs a job again while it has that iteration.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub undone_jobs: BTreeMap<ObjectId, u64>,
    /// Why a backup that is due cannot begin, such as a node that is down.
    pub blocked: Option<Fault>,
    /// Whether the next dump has had to wait for a deploy. The outcome of that dump clears this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postponed: Option<deploy::Postponement>,
    /// A digest of the repository's address and key. When the digest changes, the leader forgets the part's copies and
    /// attempts, because they belong to the previous repository.
    pub repository: String,
    /// Whether the labels of the part's services ask for no backup. The flag is stored so that it still applies after
    /// the last of those services is removed.
    pub is_left_out: bool,
    /// The retention policy from the labels of the part's services. `None` means the swarm's default policy. It is
    /// stored so that it still applies after the last of those services is removed.
    pub keep: Option<Retention>,
    /// The swarm's current lineage, followed by the lineages that the swarm was restored or recovered from. The list is
    /// empty in the state of a volume or path.
    pub lineages: Vec<String>,
    /// A digest of the services, secrets and images in the swarm's last good copy. It is `None` for a volume or path.
    pub contents: Option<String>,
}

impl BackupState {
    /// Returns [`Self::awaits_load_from`], or `None` if `skep backup resume --without` has given up the dump.
    pub fn awaits_known_dump_from(&self) -> Option<u64> {
        self.awaited_dump.as_ref().and(self.awaits_load_from)
    }

    /// Returns the command that restores the awaited dump into the volume `name`.
    pub fn load_command(&self, name: &str) -> String {
        let mut command = format!("skep volume restore {}", quoted(name));
        if let Some(dump) = &self.awaited_dump {
            if let Some(source) = &self.awaited_source {
                command += &format!(" --from {}", quoted(source));
            }
            command += &format!(" --at {:.8}", dump.snapshot);
        }
        command
    }

    /// Returns the reason why the part's backups are too costly to repeat every hour, or `None` if they are not.
    pub fn cost(&self) -> Option<Cost> {
        if self.slow?.count < DECIDING_SLOW_BACKUPS {
            return None;
        }
        let has_long_pause = self.last_good.as_ref()?.pause_ms > LONG_PAUSE_MS;
        Some(if has_long_pause { Cost::LongPause } else { Cost::LongRun })
    }

    /// Returns the known damage of the repository. Later backups do not clear it, because a new copy shares data with
    /// the old copies, and so can be damaged too.
    pub fn damage(&self) -> Option<&Fault> {
        // A leader before 0.6.0 has stored damage only as the outcome of the last check.
        let of_check = self.last_check.as_ref().and_then(|check| check.fault.as_ref());
        self.found_damage.as_ref().or(of_check.filter(|fault| fault.cause == Cause::Damaged))
    }

    /// Marks the repository if `fault` shows that backups are damaged or gone. The first evidence stays.
    pub fn note_damage(&mut self, fault: &Fault) {
        // A missing repository may be only a disk that is not mounted. The next backup finds out.
        if fault.cause == Cause::Damaged && self.last_good.is_some() && self.found_damage.is_none() {
            self.found_damage = Some(fault.clone());
        }
    }
}

impl Record for BackupState {
    const KIND: &'static str = " skep.backup-state";

    fn key(&self) -> String {
        self.part.to_string()
    }
}

/// A backup or check that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    pub began: Timestamp,
    pub ended: Timestamp,
    /// Why the attempt has failed, or `None` if it has succeeded.
    pub fault: Option<Fault>,
    /// Why old copies could not be removed. Such a failure does not make the backup itself fail.
    pub retention_fault: Option<Fault>,
}

/// A backup or check that is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Running {
    pub work: Work,
    pub node: NodeId,
    pub began: Timestamp,
    pub progress: order::Progress,
}

/// The kinds of job that a user can request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    #[default]
    Save,
    Check,
    /// No record has this value, because released clients could not read it.
    Trial,
}

/// A request of `skep backup now`, `check` or `test` for one part.
///
/// A request is answered only by a job that began after the request was written. The leader removes the request in the
/// same change that stores the outcome of that job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRequest {
    pub part: Part,
    pub work: Work,
    /// Whether `--force` was given. A volume is then saved even if it still waits for its dump to be loaded, and a loss
    /// of its data is not reported.
    pub is_forced: bool,
    /// Whether a trial is wanted. `work` is then [`Work::Check`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_trial: bool,
}

impl BackupRequest {
    pub fn new(part: Part, wanted: Work, is_forced: bool) -> Self {
        let is_trial = wanted == Work::Trial;
        Self { part, work: if is_trial { Work::Check } else { wanted }, is_forced, is_trial }
    }

    pub const fn wanted(&self) -> Work {
        if self.is_trial { Work::Trial } else { self.work }
    }
}

impl Record for BackupRequest {
    const KIND: &'static str = " skep.backup-request";

    fn key(&self) -> String {
        let verb = match self.wanted() {
            Work::Save => "save",
            Work::Check => "check",
            Work::Trial => "try",
        };
        format!("{verb} {}", self.part)
    }
}

/// The record that puts a swarm on standby. It exists from a restore until `skep backup resume` has ended.
///
/// The restore may be only a drill, while the original swarm is still running. So a swarm on standby starts no task,
/// orders no certificate, takes no floating address and makes no backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standby {
    /// The time of the swarm's copy that was restored.
    pub saved_at: Timestamp,
    /// The lineage of the swarm at the time when the restored copy was made.
    pub lineage: String,
    /// The nodes that the swarm had when it was saved, with their hostnames.
    pub former_nodes: BTreeMap<NodeId, String>,
    /// The addresses of the former nodes. The restore removes these addresses from the node objects, so that the
    /// restored swarm never connects to a former node.
    pub former_hosts: BTreeSet<String>,
    /// The lineages that `lineage` was restored or recovered from, newest first.
    pub ancestors: Vec<String>,
    /// Copies of volumes that were made after this time are not restored. `None` sets no limit.
    pub until: Option<Timestamp>,
    /// The former workers that have survived, and may reconnect.
    pub kept_nodes: BTreeSet<NodeId>,
    /// The services that may already run during the standby, so that their dumps can be loaded.
    pub admitted: BTreeSet<ObjectId>,
    /// Maps each former node to the new node that receives its volumes. An earlier run of `skep backup resume` has made
    /// these choices.
    pub successors: BTreeMap<NodeId, NodeId>,
    /// Whether `skep backup resume --drill` has let all services run.
    pub is_drill: bool,
    /// The former workers that have called a manager since the restore. Their data is newer than any backup.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub living_nodes: BTreeSet<NodeId>,
    /// The former nodes whose volumes may go to other nodes even if they are alive, because of `--map` or `--drill`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub abandoned_nodes: BTreeSet<NodeId>,
    /// Whether the tasks that start during the standby may call out. `skep backup resume` sets this before it starts the first
    /// of them, unless it is a drill without `--allow-outside`.
    #[serde(default = "tasks_of_older_standby_call_out")]
    pub allows_outside: bool,
}

/// A standby that 0.8.0 has stored cuts no task off, so an upgrade must not replace the tasks that it has started.
const fn tasks_of_older_standby_call_out() -> bool {
    true
}

impl Standby {
    pub const KEY: &'static str = "swarm";

    /// Whether the tasks of a service may be started and stopped.
    pub fn admits(&self, service: Option<ObjectId>) -> bool {
        self.is_drill || service.is_some_and(|id| self.admitted.contains(&id))
    }

    /// Whether the node counts as lost: it belonged to the swarm before the restore, and `--keep` did not name it.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.former_nodes.contains_key(&node) && !self.kept_nodes.contains(&node)
    }

    /// Whether the node is alive, and the user has neither taken it back nor given up its data.
    pub fn awaits_decision(&self, node: NodeId) -> bool {
        self.is_lost(node) && self.living_nodes.contains(&node) && !self.abandoned_nodes.contains(&node)
    }
}

impl Record for Standby {
    const KIND: &'static str = " skep.standby";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// Why a job has failed. The texts are for people, and hold no credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fault {
    pub cause: Cause,
    pub message: String,
    /// The remedy: what the user should type or set.
    pub hint: Option<String>,
    /// The volume or path that caused the failure. It is set only if the job's other volumes can be saved without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
}

/// The kind of a [`Fault`], on which retries and hints depend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The node has no restic, or one that is older than 0.14.
    NoRestic,
    /// The repository does not answer, or refuses the credentials.
    Unreachable,
    NoRepository,
    WrongKey,
    Locked,
    TimedOut,
    OutOfMemory,
    DiskFull,
    /// Some files could not be read.
    Incomplete,
    /// The volume is gone. A node before 0.7.0 also reports this for one that has become empty.
    Vanished,
    PauseTooLong,
    /// A task that writes to the volume cannot be frozen or stopped, or a new such task has started during the pause.
    Writer,
    DumpFailed,
    /// A check has found an error.
    Damaged,
    /// The node runs another job.
    Busy,
    /// The node, its daemon or the leader went away.
    Interrupted,
    NodeDown,
    /// A move, an import or a restore is working on the volume, and has locked its claim.
    Held,
    /// The volume was emptied for a dump that has not been loaded.
    AwaitsLoad,
    /// The twin of a trial has exited, or has failed its health check, its load command, its count or its test.
    TwinFailed,
    /// A trial cannot go further with the present settings.
    Untestable,
    /// A recipe cannot log in to its database, which may still be starting.
    NoLogin,
    /// A database has loaded its dump, and lacks tables or rows that were counted for it.
    LacksRows,
    #[default]
    #[serde(other)]
    Other,
}

impl Fault {
    pub fn new(cause: Cause, message: impl Into<String>) -> Self {
        Self { cause, message: message.into(), hint: None, part: None }
    }

    /// Marks the fault as concerning only the volume with this name.
    pub fn of_volume(self, name: &str) -> Self {
        Self { part: Some(Part::of_claim(name)), ..self }
    }

    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}

impl From<Fault> for crate::types::Status {
    fn from(Fault { cause, message, hint, .. }: Fault) -> Self {
        use crate::types::Code;
        let code = if cause == Cause::Interrupted { Code::Aborted } else { Code::FailedPrecondition };
        Self::new(code, message).with_hint(hint.unwrap_or_default())
    }
}
