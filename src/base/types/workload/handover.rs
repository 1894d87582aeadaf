//! What the lease of a `skep up` says about its deploy, and how the stack was before it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::https::route::Login;
use crate::types::access::Principal;
use crate::types::{ObjectId, Revision, Timestamp};

/// What a deploy is about to do to its stack. The leader sets and reads only `undo_to`, `is_taking_back` and `baseline`.
/// The other fields are in the leases that earlier releases have stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Handover {
    /// The revision to which a failed deploy returns. With `None` it stays as it is.
    pub undo_to: Option<u64>,
    /// The services that the undo of a command of version 0.7.0 leaves as they are. Only the history still reads this.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub spared: BTreeSet<String>,
    /// The volumes and paths that were empty before the deploy, and that it mounts where its services kept no data.
    /// The undo may take them from the services without asking.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub new_volumes: BTreeSet<String>,
    /// Whether the undo has broken a site, and the stack now returns to the failed deploy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_taking_back: bool,
    /// How long the services may take. A leader counts this from the moment at which it takes the deploy over.
    pub time_limit_ms: u64,
    /// The services that are still to be created, updated or removed.
    pub unwritten: BTreeSet<String>,
    /// The services that are judged, each with the store's revision after which its failures count.
    pub written: BTreeMap<String, Revision>,
    /// The services whose specs have worked and do not change. They are not waited for, even if the deploy restarts them.
    pub left_alone: BTreeSet<String>,
    /// Whether the command must still check something that the leader cannot, so that only it can report success.
    pub has_own_check: bool,
    pub baseline: Baseline,
}

/// A [`Handover`] as the leader keeps it in the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredHandover {
    pub work: Handover,
    /// The caller with whose rights the leader undoes the deploy.
    pub author: Principal,
    /// Whether a leader of 0.8.0 must leave the deploy as it is if its command dies.
    pub is_superseded: bool,
}

/// The sites and services as they were before a command's first write. What is not listed is new, or was stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The addresses of the stack's sites that worked, each with the status of its page if that is known.
    pub working: BTreeMap<String, Option<u16>>,
    /// The addresses of the stack's sites that failed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failing_sites: BTreeSet<String>,
    /// Those of the `failing_sites` that a failed deploy has turned from a page to a refusal, such as 400.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub refusing_sites: BTreeSet<String>,
    /// In an undo, the sites that worked before its deploy. They are judged even if the undo changes nothing behind them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sites_to_restore: BTreeSet<String>,
    /// Whether the failing sites are listed. A handover that 0.6.0 has stored lists only those that work.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lists_failing_sites: bool,
    /// The label `skep.probe` of each site that had one. A visit to another path cannot be compared.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub probes: BTreeMap<String, String>,
    /// The services that ran and do not change, each with the store's revision after which its failures count.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unchanged_services: BTreeMap<String, Revision>,
    /// The services that were down, in a crash loop, or in an update that had failed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failing_services: BTreeSet<String>,
    /// The logins that were closed or belonged to a service that the command changes, by the address of their route.
    pub logins: BTreeMap<String, FormerLogin>,
    /// The services around the stack that were down already. They explain no new failure of a site.
    pub outages: BTreeSet<ObjectId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerLogin {
    pub login: Login,
    /// Whether it admitted nobody.
    pub is_closed: bool,
}

/// Says that a deploy has stopped, and that its stack is neither deployed nor rolled back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfinished {
    pub began: Timestamp,
    /// A clause for people. Viewers may read it, so it quotes no task's error.
    pub why: String,
    /// Whether only another deploy can help, because the former code may not fit the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_deploy: bool,
}
