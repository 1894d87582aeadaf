//! The status of the backups, which a manager computes, and which `skep backup ls`, `skep doctor` and the metrics show.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::coverage::{Cost, Gap, KnownDatabase};
use super::repository::{GoodCopy, Part};
use super::trial::{Trial, Trials};
use super::{BackupSettings, BackupState, Cause, Method};
use crate::types::{NodeId, Timestamp};

/// The status of all backups of a swarm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// The current time, by the manager's clock.
    pub now: Timestamp,
    /// The settings without their secrets, or `None` while backups are off.
    pub settings: Option<BackupSettings>,
    pub is_on_standby: bool,
    pub lineage: String,
    /// The status of the swarm's own backup, followed by each volume and path in order of name. The list includes the
    /// volumes and paths that are not backed up.
    pub parts: Vec<PartStatus>,
    /// Whether there are further parts, which did not fit into this answer.
    pub is_cut: bool,
}

/// The status of the backups of one part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartStatus {
    /// The name of the part's claim, or `swarm`.
    pub name: String,
    pub part: Part,
    /// The node that the part's claim names.
    pub node: Option<NodeId>,
    pub hostname: String,
    pub services: BTreeSet<String>,
    /// The backup method. It is `None` for the swarm, and for a part that is not saved.
    pub method: Option<Method>,
    /// Why the part is saved daily although the default is hourly.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily_because: Option<Cost>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<KnownDatabase>,
    /// The reason why backups skip this part. `None` means that the part is saved whenever backups are enabled.
    pub gap: Option<Gap>,
    pub state: Option<BackupState>,
    /// The age of the last good copy. For a part without a copy, it is how long the part has waited for its first
    /// backup. It is `None` if the part needs no backup.
    pub age_ms: Option<u64>,
    /// What is wrong with the part's backups, the most serious problem first.
    pub problems: Vec<Problem>,
}

/// One thing that is wrong with the backups of a part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub kind: ProblemKind,
    /// The cause, if the problem is a job that has failed or cannot begin.
    pub cause: Option<Cause>,
    /// The problem in words, for people. It names the part.
    pub text: String,
    pub hint: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// The volume was emptied for a dump that has not been loaded.
    AwaitsLoad,
    /// A backup is due, and cannot begin.
    Blocked,
    /// The last backup has failed.
    Failed,
    /// By the schedule, a newer good copy should exist by now.
    Overdue,
    CheckFailed,
    TrialFailed,
    /// Backups were found damaged or gone, and no check has read all data since.
    Damaged,
    /// Old copies were not removed.
    RetentionFailed,
    /// Some data is not backed up, although no label excludes it.
    Unsaved,
    #[serde(other)]
    Other,
}

impl BackupStatus {
    /// Returns the parts that are saved while backups are on.
    pub fn saved(&self) -> impl Iterator<Item = &PartStatus> {
        self.parts.iter().filter(|part| part.gap.is_none())
    }

    /// Returns the parts that are not backed up and should worry the user, each with the reason. Parts that the user
    /// has excluded, or that have nothing to save, are skipped.
    pub fn unsaved(&self) -> impl Iterator<Item = (&PartStatus, &Gap)> {
        self.parts.iter().filter_map(|part| {
            let gap = part.gap.as_ref()?;
            (!gap.reason.is_harmless()).then_some((part, gap))
        })
    }
}

impl PartStatus {
    pub fn last_good(&self) -> Option<&GoodCopy> {
        self.state.as_ref()?.last_good.as_ref()
    }

    pub fn trials(&self) -> Option<&Trials> {
        self.state.as_ref().map(|state| &state.trials)
    }

    /// Returns a failed trial that no later one has disproved, or else the last trial.
    pub fn trial(&self) -> Option<&Trial> {
        self.trials()?.shown()
    }

    pub fn has(&self, kind: ProblemKind) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind)
    }
}
