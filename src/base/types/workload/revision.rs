//! The revisions of stacks, and the lease under which a command changes a stack. `manager::revisions` writes them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::https::route;
use crate::base::types::labels::STOPPED;
use crate::base::types::object::{Runtime, Sensitive, ServiceSpec};
use crate::base::types::record::Record;
use crate::base::types::{ObjectId, Timestamp};

pub const LEVEL: u32 = 5;
/// The leader ends a lease that was not renewed for this long.
pub const LEASE_MS: u64 = 10_000;
/// Of one stack.
pub const MAX_REVISIONS: usize = 10;

/// What a client sends, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployStep {
    /// Chosen at random by the client.
    pub lease: u64,
    pub action: LeaseAction,
    /// It is read when a deploy begins. A leader of version 0.4.0 ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<GitCommit>,
}

/// What a client sends in place of a [`DeployStep`] after it has refused a change that the user's role does not allow. The leader
/// denies it, which puts the refusal into the audit log. A leader of version 0.4.0 cannot read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedDeploy {
    /// The key of the file, or the flag, that was refused. It is empty if the whole stack was.
    pub denied_key: String,
}

/// The commit that a client says it deploys. It is in no spec, so a new commit alone replaces no task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitCommit {
    pub id: String,
    /// The checkout had changed or untracked files.
    pub is_dirty: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaseAction {
    /// Refused with `Aborted` while another command has the lease. So are the others once the lease has ended.
    Begin(Purpose),
    Renew,
    /// Goes on as a rollback to this revision. A deploy is recorded as failed first.
    RollBack(u64),
    Finish(DeployOutcome),
    /// Sets [`StackLease::is_restart`]. A leader of version 0.4.0 refuses it.
    Restart,
    /// Ends the lease of a command that was refused before it changed a service. A leader of version 0.4.0 refuses it.
    FinishRefused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Deploy,
    /// `None` until the client has chosen the revision.
    Rollback(Option<u64>),
    /// `stack stop`, `start` or `restart`, which make no revision.
    Switch,
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployOutcome {
    Succeeded,
    Failed,
    /// The command was ended, or has lost its connection.
    Interrupted,
    /// The command has not waited.
    Detached,
    /// No deploy has made the revision. The next one has found the services changed.
    Found,
}

/// Exists while a command changes the stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackLease {
    pub stack: String,
    pub id: u64,
    pub renewals: u64,
    pub purpose: Purpose,
    /// The command will start the services that it stops, so entry nodes hold their requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart: bool,
    pub author: String,
    pub began: Timestamp,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<GitCommit>,
}

/// The revisions of one stack. It holds names, and no value of a spec apart from the image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackHistory {
    pub stack: String,
    /// Oldest first.
    pub revisions: Vec<StackRevision>,
    pub specs: Vec<KeptSpec>,
    /// The beginning of a deploy that has rolled itself back, until one succeeds or somebody asks for a rollback. The revisions
    /// cannot tell, because a deploy that changes nothing adds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back_at: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackRevision {
    pub number: u64,
    pub began: Timestamp,
    /// Empty for [`DeployOutcome::Found`].
    pub author: String,
    pub outcome: DeployOutcome,
    /// The revision that a rollback has returned to.
    pub restores: Option<u64>,
    /// It had failed or was interrupted, and a later command has found all its services running.
    pub has_recovered: bool,
    /// It was found after a revision that had failed, and its services did not run either.
    pub is_still_failing: bool,
    /// Since the revision before it.
    pub changes: Vec<ServiceChange>,
    /// A rollback has the commit of the revision that it has returned to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<GitCommit>,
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

/// The spec that a service has in the revisions `first` to `last`. A [`RevisionSpec`] has its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSpec {
    pub service: String,
    pub first: u64,
    pub last: u64,
    /// Clients do not get it, because it confirms the guess of a password.
    pub digest: String,
    pub image: String,
    /// Its secrets and configs, and the secrets of its routes.
    pub data: BTreeSet<ObjectId>,
}

/// It is missing if the specs of the stack were too large to store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RevisionSpec {
    pub stack: String,
    /// As [`KeptSpec::first`].
    pub first: u64,
    /// As [`comparable`] returns it.
    pub spec: ServiceSpec,
    /// The name of each network in `spec.task.networks`.
    pub networks: Vec<String>,
    pub had_login: bool,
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
    pub const fn activity(self) -> &'static str {
        match self {
            Self::Deploy => "deploying",
            Self::Rollback(_) => "rolling back",
            Self::Switch => "stopping or starting",
            Self::Remove => "removing",
        }
    }

    pub const fn restores(self) -> Option<u64> {
        if let Self::Rollback(to) = self { to } else { None }
    }
}

impl StackHistory {
    pub fn revision(&self, number: u64) -> Option<&StackRevision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    pub fn specs_of(&self, number: u64) -> impl Iterator<Item = &KeptSpec> {
        self.specs.iter().filter(move |kept| (kept.first..=kept.last).contains(&number))
    }

    /// The secrets and configs that a rollback may need.
    pub fn kept_data(&self) -> BTreeSet<ObjectId> {
        self.specs.iter().flat_map(|kept| &kept.data).copied().collect()
    }

    /// Where a failed deploy returns to. `None` if no service has run before it.
    pub fn last_good(&self) -> Option<u64> {
        let newest = self.revisions.iter().rfind(|revision| revision.is_good())?;
        self.specs_of(newest.number).next().map(|_| newest.number)
    }

    /// Where a rollback goes unless it is told. A second one goes further back, and an unfinished one is repeated.
    pub fn previous(&self) -> Option<u64> {
        let newest = self.revisions.last()?;
        if let Some(unfinished) = newest.restores.filter(|to| !newest.is_good() && self.revision(*to).is_some()) {
            return Some(unfinished);
        }
        let origins = std::iter::successors(Some(newest.number), |number| self.revision(*number)?.restores);
        self.good_before(origins.take(MAX_REVISIONS + 1).last()?)
    }

    pub fn good_before(&self, number: u64) -> Option<u64> {
        let is_usable = |it: &&StackRevision| it.is_good() && self.specs_of(it.number).next().is_some();
        self.revisions.iter().filter(|it| it.number < number).rfind(is_usable).map(|it| it.number)
    }
}

impl StackRevision {
    /// Whether nothing is known against it.
    pub const fn is_good(&self) -> bool {
        let has_failed = matches!(self.outcome, DeployOutcome::Failed | DeployOutcome::Interrupted);
        self.has_recovered || !(has_failed || self.is_still_failing)
    }
}

impl RevisionSpec {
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

/// A spec without what is no part of a revision: the registry login, a stop, and forced updates.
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

/// The names of the secrets that protect the routes of a service.
pub fn route_secrets(spec: &ServiceSpec) -> impl Iterator<Item = String> + use<> {
    route::of(&spec.annotations.labels).into_iter().filter_map(|route| route.auth_secret)
}
