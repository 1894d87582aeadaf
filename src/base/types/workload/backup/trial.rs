//! A *trial* restores a part's newest good copy into scratch directories, and deletes those afterwards. If the part
//! has a dump, a test or a census, the trial also starts a *twin* on them: a clone of the service's running container, which has
//! no network and none of the original's mounts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::census::Totals;
use super::order::Progress;
use super::repository::{GoodCopy, Part};
use super::{Cause, Fault};
use crate::types::workload::volumes::paths::quoted;
use crate::types::{ObjectId, Timestamp};

/// A new set-up tries the parts of up to this size by itself. There is a limit because downloads cost money.
pub const DEFAULT_LIMIT_BYTES: u64 = 10 << 30;
/// The value of the label `skep.backup.test` with which a service gets no twin.
pub const TEST_OFF: &str = "off";

/// What the leader knows of the trials of one part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trials {
    pub last: Option<Trial>,
    /// The last trial that has failed, until another one gets past the step at which it failed.
    pub failed: Option<Trial>,
    /// When the last trial ended that has restored the part without failing.
    pub passed_at: Option<Timestamp>,
    /// The snapshot of that trial. The retention policy spares it, because each later backup may fail its trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passed_snapshot: Option<String>,
    /// Since when each trial has stopped short of what the labels ask for, without failing.
    pub untried_since: Option<Timestamp>,
    /// The number of trials in a row that are worth repeating before the next scheduled one.
    pub setbacks: u32,
    /// A digest of the method and the commands at the time of the last good copy.
    pub recipe: String,
    /// Whether `recipe` has changed since the last trial.
    pub has_new_recipe: bool,
    /// The progress of a trial that is under way. Released clients could not read a trial in `BackupState::running`.
    pub running: Option<Progress>,
}

/// A trial that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trial {
    pub result: TrialResult,
    /// Why the trial has got no further. It is `None` if the trial has done all that the labels ask for.
    pub reason: Option<Fault>,
    /// The id of the snapshot that was tried.
    pub snapshot: String,
    pub began: Timestamp,
    pub ended: Timestamp,
    #[serde(skip_serializing_if = "Evidence::is_empty")]
    pub evidence: Evidence,
}

/// What a twin has shown, besides that it works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// The tables and rows of the twin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counted: Option<Totals>,
    /// Whether the user's test has passed before the dump was loaded. Such a test proves nothing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub passes_without_dump: bool,
}

/// How far a trial has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialResult {
    /// restic has restored and verified the files.
    Restored,
    /// Also, a twin has run on the files, has loaded the dump, and has passed the test.
    Started,
    Failed,
    /// The trial says nothing about the backup, for example because the disk was too full.
    #[default]
    #[serde(other)]
    NotTried,
}

/// A node's judgement of one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub result: TrialResult,
    pub reason: Option<Fault>,
    #[serde(skip_serializing_if = "Evidence::is_empty")]
    pub evidence: Evidence,
}

/// The order to try some copies. There are several if the twin mounts several parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrialOrder {
    pub copies: Vec<(Part, GoodCopy)>,
    pub twin: Option<TwinOrder>,
}

/// Describes the twin of a trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TwinOrder {
    /// The running task whose image, settings, secrets and configs the twin gets.
    pub task: ObjectId,
    /// The names of that task on its networks. In the twin they lead to the loopback.
    pub names: BTreeSet<String>,
    /// What the twin gets in place of the task's volumes and bind mounts.
    pub mounts: Vec<TwinMount>,
    /// The part whose copy is a dump, and the command that loads it.
    pub load: Option<(Part, String)>,
    pub test: Option<String>,
    /// The part whose copy has a census, and the command that counts the twin's rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<(Part, String)>,
    /// Whether the load command is a recipe's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loads_by_recipe: bool,
    /// How long the twin may take to start. An order from before 0.7.0 does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_limit_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TwinMount {
    pub target: String,
    /// The part whose copy fills the mount. Without a part, and for a dump, the mount is a new volume.
    pub part: Option<Part>,
    pub is_read_only: bool,
    /// Whether a new volume gets the files that the image has at `target`.
    pub copies_image: bool,
}

impl TrialOrder {
    pub fn is_of_swarm(&self) -> bool {
        self.copies.first().is_some_and(|(part, _)| *part == Part::swarm())
    }
}

impl Evidence {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Trials {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Notes a trial that has ended.
    pub fn add(&mut self, trial: Trial) {
        self.passed_snapshot = self.last_passed().map(str::to_owned);
        let is_uncounted = trial.cause() == Some(Cause::NoLogin);
        match trial.result {
            TrialResult::Failed => self.failed = Some(trial.clone()),
            TrialResult::NotTried => {}
            TrialResult::Restored | TrialResult::Started => {
                self.passed_at = Some(trial.ended);
                // Restored files do not disprove that a twin fails on them.
                let has_twin_failed = self.failed.as_ref().is_some_and(|it| it.cause() == Some(Cause::TwinFailed));
                if trial.reason.is_none() || !has_twin_failed {
                    self.failed = None;
                    if trial.has_done_what_it_can() {
                        self.passed_snapshot = Some(trial.snapshot.clone());
                    }
                }
            }
        }
        let is_untried = trial.result != TrialResult::Failed && trial.reason.is_some();
        self.untried_since = if is_untried { self.untried_since.or(Some(trial.ended)) } else { None };
        let is_setback = trial.cause().is_some_and(|cause| cause != Cause::Untestable) && !is_uncounted;
        self.setbacks = if is_setback { self.setbacks.saturating_add(1) } else { 0 };
        self.has_new_recipe = false;
        self.last = Some(trial);
    }

    /// Returns the snapshot of the last backup that has passed its trial.
    pub fn last_passed(&self) -> Option<&str> {
        // A leader before 0.7.0 has stored it only as part of the last trial.
        let last = self.last.as_ref().filter(|last| self.failed.is_none() && Some(last.ended) == self.passed_at);
        let last = last.filter(|last| last.has_done_what_it_can());
        self.passed_snapshot.as_deref().or(last.map(|last| last.snapshot.as_str()))
    }

    /// Returns a warning about the volume `name` while a failed trial stands. It names the last backup that has passed.
    pub fn failure_warning(&self, name: &str) -> Option<String> {
        let Trial { snapshot, reason, .. } = self.failed.as_ref()?;
        let why = reason.as_ref().map_or("", |reason| &reason.message);
        let mut warning = format!("the backup {snapshot:.8} of {name} has failed its trial: {why:.300}");
        if let Some(passed) = self.passed_snapshot.as_ref().filter(|passed| *passed != snapshot) {
            warning += &format!("; `skep volume restore {} --at {passed:.8}` takes the last that passed", quoted(name));
        }
        Some(warning)
    }

    /// Returns the trial that says most about the part: a failure that still stands, or else the last one.
    pub fn shown(&self) -> Option<&Trial> {
        self.failed.as_ref().or(self.last.as_ref())
    }
}

impl Trial {
    pub fn cause(&self) -> Option<Cause> {
        self.reason.as_ref().map(|reason| reason.cause)
    }

    /// Whether only the settings have kept the trial from going further, if anything. A trial that has found its service
    /// stopped, or its backup uncounted, has restored files that may hold nothing.
    fn has_done_what_it_can(&self) -> bool {
        matches!(self.cause(), None | Some(Cause::Untestable))
    }
}

impl TrialResult {
    pub const fn text(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Started => "started",
            Self::Failed => "failed",
            Self::NotTried => "not tried",
        }
    }
}

impl Verdict {
    pub fn reached(result: TrialResult) -> Self {
        Self { result, ..Self::default() }
    }

    pub fn because(result: TrialResult, reason: Fault) -> Self {
        Self { result, reason: Some(reason), ..Self::default() }
    }

    /// Judges a trial that `fault` has ended. A fault of the node or of the network says nothing about the backup.
    pub fn of_fault(fault: Fault) -> Self {
        use Cause::{DiskFull, Interrupted, Locked, OutOfMemory, TimedOut, Unreachable, Untestable};
        let result = match fault.cause {
            Unreachable | Locked | TimedOut | OutOfMemory | DiskFull | Interrupted => TrialResult::NotTried,
            Untestable => TrialResult::Restored,
            _ => TrialResult::Failed,
        };
        Self::because(result, fault)
    }
}

#[cfg(test)]
mod tests {
    use super::TrialResult::{Failed, NotTried, Restored, Started};
    use super::*;

    #[test]
    fn a_failure_stays_until_a_trial_gets_past_its_step() {
        let stays = |failure, result, cause: Option<Cause>| {
            let mut trials = Trials::default();
            trials.add(Trial { result: Failed, reason: Some(Fault::new(failure, "")), ..Trial::default() });
            trials.add(Trial { result, reason: cause.map(|cause| Fault::new(cause, "")), ..Trial::default() });
            trials.failed.is_some()
        };
        assert!(stays(Cause::Damaged, NotTried, Some(Cause::DiskFull)));
        assert!(stays(Cause::TwinFailed, Restored, Some(Cause::Untestable)));
        assert!(!stays(Cause::Damaged, Restored, Some(Cause::Untestable)));
        assert!(!stays(Cause::TwinFailed, Restored, None));
        assert!(!stays(Cause::TwinFailed, Started, None));
    }

    #[test]
    fn a_backup_has_not_passed_if_its_service_was_stopped_or_its_rows_were_not_counted() {
        let trial = |snapshot: &str, result, cause: Option<Cause>| Trial {
            result,
            reason: cause.map(|cause| Fault::new(cause, "")),
            snapshot: snapshot.to_owned(),
            ..Trial::default()
        };
        for proven in [None, Some("proven")] {
            for has_failed in [false, true] {
                for obstacle in [Cause::NoLogin, Cause::Interrupted] {
                    let mut trials = Trials::default();
                    if let Some(snapshot) = proven {
                        trials.add(trial(snapshot, Started, None));
                    }
                    if has_failed {
                        trials.add(trial("bad", Failed, Some(Cause::TwinFailed)));
                    }
                    trials.add(trial("unproven", Restored, Some(obstacle)));
                    assert_eq!(trials.last_passed(), proven);
                    assert_eq!(trials.failed.is_some(), has_failed);
                    trials.add(trial("next", Started, None));
                    assert_eq!(trials.last_passed(), Some("next"));
                }
            }
        }
    }
}
