//! The revisions of stacks, and the lease under which a command changes a stack. `manager::revisions` writes them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::backup::deploy::{DeployBackup, DeployBackupProgress, DumpHold};
use super::handover::{Handover, StoredHandover, Unfinished};
use super::https::route;
use super::inputs::DeployInputs;
use crate::types::api::FEATURE_LEVEL;
use crate::types::labels::STOPPED;
use crate::types::object::{Runtime, Sensitive, ServiceSpec};
use crate::types::record::Record;
use crate::types::{ObjectId, Timestamp};

/// The leader ends a lease that was not renewed for this long.
pub const LEASE_MS: u64 = 10_000;
/// The most revisions that are kept for one stack.
pub const MAX_REVISIONS: usize = 10;

/// A client's request about the lease of a stack. It is sent as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployStep {
    /// The id of the lease, which the client chooses at random.
    pub lease: u64,
    pub action: LeaseAction,
    /// The feature level of the command. It is 0 for a command of 0.8.0, which would drive its deploy itself.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub level: u64,
    /// The commit that is deployed. The leader reads it only when the lease begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<GitCommit>,
    /// What the deploy was read from. The leader reads it only when the lease begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs: Option<DeployInputs>,
    /// Only a command of 0.8.0 sends this field, `held_jobs` and `rejects_revision`, in a swarm at level 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// With a renewal, this replaces [`StackLease::held_jobs`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_jobs: Option<BTreeSet<String>>,
    /// With the beginning of a rollback, this tells a running deploy to give way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_deploy: bool,
    /// With the renewal of a rollback, this says that its revision has made something worse, and so is no longer good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rejects_revision: bool,
}

/// A client's report that it has refused a change which the user's role does not allow. It is sent in place of a
/// [`DeployStep`]. The leader denies it, which puts the refusal into the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedDeploy {
    /// The key of the Compose file, or the flag, that was refused. It is empty if the whole stack was refused.
    pub denied_key: String,
}

/// The Git commit that a client says it deploys. It is part of no spec, so a new commit alone replaces no task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitCommit {
    pub id: String,
    /// The checkout had changed or untracked files.
    pub is_dirty: bool,
}

/// What a [`DeployStep`] does with the lease. Once the lease has ended, every action but `Begin` is refused with
/// `Aborted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseAction {
    /// Takes the lease. It is refused with `Aborted` while another command holds the lease.
    Begin(Purpose),
    /// Renews the lease. If the leader runs a plan, this says that the command has read the output of the failed tasks.
    Renew,
    /// Turns the command into a rollback to this revision. If the command was a deploy, that is first recorded as
    /// failed.
    RollBack(u64),
    /// Ends the lease, and records the outcome. If the leader runs a plan, this halts the plan instead.
    Finish(DeployOutcome),
    /// Sets [`StackLease::is_restart`].
    Restart,
    /// Ends the lease of a command that was refused before it changed a service.
    FinishRefused,
    /// Begins a new round of visits: the entry nodes visit the stack's sites at once, and then often until the lease
    /// ends.
    Visit,
    /// Begins a backup of the stack's data, or updates [`StackLease::backup`] if it has begun.
    BackUp,
    /// Sets [`StackLease::dump_hold`].
    HoldDumps,
}

/// Why a command holds the lease of a stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Deploy,
    /// A rollback to this revision. The number is `None` until the client has chosen it.
    Rollback(Option<u64>),
    /// The command is `stack stop`, `start` or `restart`. These add no revision.
    Switch,
    Remove,
}

/// How the deploy or rollback that made a revision has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployOutcome {
    Succeeded,
    Failed,
    /// The command was interrupted, or a rollback has ended its deploy.
    Interrupted,
    /// The command has not waited for the tasks.
    Detached,
    /// No deploy has made this revision. The services were changed by other means, and the next deploy or rollback has
    /// found that.
    Found,
}

/// The record that exists while a command, or the leader in its name, changes a stack. Other commands wait until it is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackLease {
    pub stack: String,
    /// The id that the client has chosen. It is 0 in the answer to a read.
    pub id: u64,
    /// How often the lease was renewed. Counting makes each renewal a change of the record.
    pub renewals: u64,
    pub purpose: Purpose,
    /// Whether the command will start the services that it stops. The entry nodes then hold the requests for those
    /// services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart: bool,
    pub author: String,
    pub began: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<GitCommit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs: Option<DeployInputs>,
    /// Identifies the newest [`LeaseAction::Visit`], and is 0 before the first. No two rounds of a swarm are equal.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub visit_round: u64,
    /// The jobs that start no further attempt, because the command waits for the end of the running one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_jobs: BTreeSet<String>,
    /// The scheduled jobs that start no run and no retry, because those could overlap a job of the deploy.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_schedules: BTreeSet<String>,
    /// Whether the leader runs a stored plan. Such a lease needs no renewal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_plan: bool,
    /// The services that somebody has written since the lease began. The plan skips them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overridden: BTreeSet<String>,
    /// Whether the command has read the output of the tasks that have failed, so that the undo may remove them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_read_output: bool,
    /// Whether the command of a restart was interrupted. The leader then starts the services without waiting for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hurried: bool,
    /// What the history needs to know of a `skep up`. It is `None` in the answer to a read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<StoredHandover>,
    /// Whether the command has halted its plan. The leader only judges what is written, and another command may take the lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_abandoned: bool,
    /// The user whose rollback has ended this deploy. The lease can then only be given back, and otherwise expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<String>,
    /// The abandoned work that this command has displaced. The leader goes on with it if the command changes nothing.
    /// It is `None` in the answer to a read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced: Option<DisplacedWork>,
    /// The backup that the command has asked for. It stays `None` if the swarm makes no backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<DeployBackupProgress>,
    /// Keeps the stack's dumps away from the deploy's jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dump_hold: Option<DumpHold>,
    /// The fingerprints of the writes that the guard has accepted as one plan. It is empty in the answer to a read.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub confirmed_writes: BTreeSet<u64>,
}

/// The fields of an abandoned [`StackLease`] that the leader needs to go on with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisplacedWork {
    pub purpose: Purpose,
    pub author: String,
    pub handover: Option<StoredHandover>,
    /// The id of the lease, if it has a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned_lease: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overridden: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_jobs: BTreeSet<String>,
}

/// The revisions of one stack. Of the specs it holds only names, digests and images. [`RevisionSpec`] records hold the
/// other values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackHistory {
    pub stack: String,
    /// The revisions that are kept, oldest first.
    pub revisions: Vec<StackRevision>,
    /// An entry for each spec that one of the revisions has.
    pub specs: Vec<KeptSpec>,
    /// The time at which the last deploy that rolled itself back began. It is cleared when a deploy succeeds or
    /// somebody asks for a rollback. The revisions cannot tell this, because a deploy that changes nothing adds no
    /// revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back_at: Option<Timestamp>,
    /// What a deploy has left for a person. It is cleared when a deploy or a rollback succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Unfinished>,
    /// The sites that a failed deploy has turned from a page to a refusal. Their status alone would pass for a success, so
    /// the stack has not recovered until a deploy finds them mended, or accepts them with `--no-rollback`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub expected_sites: BTreeSet<String>,
    /// The time at which the last deploy began that had pushed its own images, even if it was then refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_at: Option<Timestamp>,
    /// The backups that deploys have made, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<DeployBackup>,
}

/// One state of a stack's services, and how it came about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackRevision {
    pub number: u64,
    pub began: Timestamp,
    /// The user who ran the command. It is empty if the outcome is [`DeployOutcome::Found`].
    pub author: String,
    pub outcome: DeployOutcome,
    /// The revision that was restored, if a rollback has made this one.
    pub restores: Option<u64>,
    /// The services that an undo of version 0.7.0 has left as they were deployed. Such a revision mixes two versions.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub spared: BTreeSet<String>,
    /// Whether a later command has found all services running, although this revision had failed or was interrupted.
    pub has_recovered: bool,
    /// Whether the revision was seen to fail although its outcome is no failure: it was made by other means on top of a
    /// failed one, or a rollback to it has made something worse.
    pub is_still_failing: bool,
    /// How the services differ from those of the previous revision.
    pub changes: Vec<ServiceChange>,
    /// The commit that was deployed. A rollback has the commit of the revision that it has restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<GitCommit>,
    /// What the revision was read from. A rollback has the inputs of the revision that it has restored, and a change by
    /// other means keeps those of the revision before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs: Option<DeployInputs>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceChange {
    pub service: String,
    pub action: ServiceAction,
    /// The names of the fields that an update has changed.
    pub fields: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceAction {
    Create,
    Update,
    Remove,
}

/// Says that a service has the same spec in the revisions `first` to `last`. A [`RevisionSpec`] record holds the spec
/// itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSpec {
    pub service: String,
    pub first: u64,
    pub last: u64,
    /// A hash of the spec. Clients do not get it, because it would let them confirm a guessed password.
    pub digest: String,
    pub image: String,
    /// The ids of the secrets and configs that the spec uses, including the secrets of its routes.
    pub data: BTreeSet<ObjectId>,
}

/// The record that holds the spec of one [`KeptSpec`]. It is missing if the specs of the stack were too large to store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RevisionSpec {
    pub stack: String,
    /// The first revision that has this spec.
    pub first: u64,
    /// The spec, as [`comparable`] returns it.
    pub spec: ServiceSpec,
    /// The name of each network in `spec.task.networks`.
    pub networks: Vec<String>,
    /// Whether the spec had a registry login. The login itself is not stored.
    pub had_login: bool,
}

impl DeployStep {
    pub const fn new(lease: u64, action: LeaseAction) -> Self {
        Self {
            lease,
            action,
            level: FEATURE_LEVEL as u64,
            commit: None,
            inputs: None,
            handover: None,
            held_jobs: None,
            ends_deploy: false,
            rejects_revision: false,
        }
    }
}

impl GitCommit {
    /// Returns whether the id is a SHA-1 or SHA-256 hash.
    pub fn is_valid(&self) -> bool {
        matches!(self.id.len(), 40 | 64) && self.id.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

/// Writes the short form, as `git describe --always --dirty` does.
impl fmt::Display for GitCommit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.8}{}", self.id, if self.is_dirty { "-dirty" } else { "" })
    }
}

impl Purpose {
    /// Returns what the command is doing, for messages.
    pub const fn activity(self) -> &'static str {
        match self {
            Self::Deploy => "deploying",
            Self::Rollback(_) => "rolling back",
            Self::Switch => "stopping or starting",
            Self::Remove => "removing",
        }
    }

    /// Returns the revision that a rollback restores, once it is chosen.
    pub const fn restores(self) -> Option<u64> {
        if let Self::Rollback(to) = self { to } else { None }
    }
}

impl StackLease {
    /// Returns a lease that a command has just taken.
    pub fn new(stack: &str, id: u64, purpose: Purpose, author: String, began: Timestamp) -> Self {
        Self {
            stack: stack.to_owned(),
            id,
            renewals: 0,
            purpose,
            is_restart: false,
            author,
            began,
            commit: None,
            inputs: None,
            visit_round: 0,
            held_jobs: BTreeSet::new(),
            held_schedules: BTreeSet::new(),
            has_plan: false,
            overridden: BTreeSet::new(),
            has_read_output: false,
            is_hurried: false,
            handover: None,
            is_abandoned: false,
            ended_by: None,
            displaced: None,
            backup: None,
            dump_hold: None,
            confirmed_writes: BTreeSet::new(),
        }
    }

    /// Returns whether the lease is that of an undo which has broken a site, and returns to the failed deploy.
    pub fn is_taking_back(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.work.is_taking_back)
    }
}

impl StackHistory {
    pub fn revision(&self, number: u64) -> Option<&StackRevision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    /// Returns the last [sound](Self::sound_backups) backup that a deploy has made while revision `number` was running,
    /// or else the first of the others.
    pub fn backup_of(&self, number: u64) -> Option<&DeployBackup> {
        let is_of_revision = |backup: &&DeployBackup| backup.revision == number;
        self.sound_backups().rfind(is_of_revision).or_else(|| self.backups.iter().find(is_of_revision))
    }

    /// Returns the backups that follow no failed deploy which may have migrated the data, oldest first.
    pub fn sound_backups(&self) -> impl DoubleEndedIterator<Item = &DeployBackup> {
        // A leader before 0.7.0 has noted only that the deploy before has failed.
        let series = self.backups.split_inclusive(|backup| !backup.is_unresolved);
        series.filter_map(<[_]>::first).filter(|backup| !backup.follows_migration)
    }

    /// Returns the newest backup whose deploy has succeeded.
    pub fn backup_before_last_success(&self) -> Option<&DeployBackup> {
        self.backups.iter().rfind(|backup| {
            // A deploy that was refused after its backup has no revision, and the next one began later.
            let deployed = self.revision(backup.revision + 1).filter(|next| next.began <= backup.began);
            deployed.is_some_and(|it| it.restores.is_none() && it.outcome == DeployOutcome::Succeeded)
        })
    }

    /// Returns the first backup of the deploys that have failed since the last success.
    pub fn backup_before_failures(&self) -> Option<&DeployBackup> {
        self.backups.rsplit(|backup| !backup.is_unresolved).next()?.first()
    }

    /// Returns the specs that the services have in revision `number`.
    pub fn specs_of(&self, number: u64) -> impl Iterator<Item = &KeptSpec> {
        self.specs.iter().filter(move |kept| (kept.first..=kept.last).contains(&number))
    }

    /// Returns the ids of the secrets and configs that a rollback may need.
    pub fn kept_data(&self) -> BTreeSet<ObjectId> {
        self.specs.iter().flat_map(|kept| &kept.data).copied().collect()
    }

    /// Returns the newest good revision. Returns `None` if there is none, or if it has no services.
    pub fn last_good(&self) -> Option<u64> {
        let number = self.revisions.iter().rfind(|revision| revision.is_good())?.number;
        self.has_services(number).then_some(number)
    }

    /// Returns the revision to which a running deploy is undone: the one that ran just before it, good or not. A stack that
    /// has never worked has none, and stays as it is for inspection.
    pub fn undo_target(&self) -> Option<u64> {
        self.last_good().and(self.current())
    }

    /// Returns the newest revision, unless it has no services.
    pub fn current(&self) -> Option<u64> {
        let number = self.revisions.last()?.number;
        self.has_services(number).then_some(number)
    }

    /// Returns the revision that `skep stack rollback` restores by default. A second rollback goes further back than
    /// the first, and one that has not succeeded is repeated unless it has made something worse.
    pub fn previous(&self) -> Option<u64> {
        let newest = self.revisions.last()?;
        if !newest.is_good()
            && let Some(to) = newest.restores
        {
            // To repeat a finished return to a failed revision would change nothing.
            let was_cut_short = newest.outcome == DeployOutcome::Interrupted;
            let may_work =
                |restored: &StackRevision| !restored.is_still_failing && (restored.is_good() || was_cut_short);
            let is_repeated = self.revision(to).is_some_and(may_work);
            return if is_repeated { Some(to) } else { self.good_before(newest.number) };
        }

        // This goes back to the revision that first had the present version.
        match self.good_before(self.origin_of(newest.number)) {
            // The stack has had only one version, so its scaling is all that can be undone.
            None if newest.is_only_scaling() => self.good_before(newest.number),
            found => found,
        }
    }

    /// Returns the newest good revision before `number` that has services, and is no mixture of two versions.
    pub fn good_before(&self, number: u64) -> Option<u64> {
        let earlier = self.revisions.iter().filter(|revision| revision.number < number && revision.is_good());
        earlier.map(|revision| revision.number).rfind(|number| self.has_services(*number) && !self.is_mixed(*number))
    }

    /// Returns the revision that first had the version of revision `number`.
    fn origin_of(&self, number: u64) -> u64 {
        let mut origin = number;
        while let Some(earlier) = self.revision(origin).and_then(StackRevision::same_version_as) {
            origin = earlier;
        }
        origin
    }

    fn is_mixed(&self, number: u64) -> bool {
        self.revision(self.origin_of(number)).is_some_and(|origin| !origin.spared.is_empty())
    }

    fn has_services(&self, number: u64) -> bool {
        self.specs_of(number).next().is_some()
    }
}

impl StackRevision {
    /// Returns whether the revision is not known to fail, so that a rollback may return to it.
    pub const fn is_good(&self) -> bool {
        let has_failed = matches!(self.outcome, DeployOutcome::Failed | DeployOutcome::Interrupted);
        self.has_recovered || !(has_failed || self.is_still_failing)
    }

    /// Returns an earlier revision with the same version of the stack. A change of the replicas makes no new version.
    fn same_version_as(&self) -> Option<u64> {
        if self.is_only_scaling() {
            return self.number.checked_sub(1);
        }
        self.restores.filter(|to| self.spared.is_empty() && *to < self.number)
    }

    fn is_only_scaling(&self) -> bool {
        self.outcome == DeployOutcome::Found && self.changes.iter().all(|change| change.fields == ["mode"])
    }
}

impl RevisionSpec {
    /// Returns the key of the record for the spec that `service` has from revision `first` on.
    pub fn key_of(stack: &str, service: &str, first: u64) -> String {
        format!("{stack}/{service}.{first}")
    }
}

impl Record for StackLease {
    const KIND: &'static str = " skep.stack-lease";

    fn key(&self) -> String {
        self.stack.clone()
    }
}

impl Record for StackHistory {
    const KIND: &'static str = " skep.stack-history";

    fn key(&self) -> String {
        self.stack.clone()
    }
}

impl Record for RevisionSpec {
    const KIND: &'static str = " skep.revision-spec";

    fn key(&self) -> String {
        Self::key_of(&self.stack, &self.spec.annotations.name, self.first)
    }
}

/// Returns a spec without the parts that do not belong to a revision: the registry login, the label of a stop, the
/// counter of forced updates, and the indices.
pub fn comparable(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.annotations.indices.clear();
    spec.annotations.labels.remove(STOPPED.key);
    spec.task.force_update = 0;
    if let Runtime::Container(container) = &mut spec.task.runtime {
        container.registry_auth = Sensitive::default();
    }
    spec
}

/// Returns the names of the secrets that protect the routes of a service.
pub fn route_secrets(spec: &ServiceSpec) -> impl Iterator<Item = String> + use<> {
    route::of(&spec.annotations.labels).into_iter().filter_map(|route| route.auth_secret)
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}
