//! A *trial* restores a part's newest good copy into scratch directories, and deletes those afterwards. If the part
//! has a dump or a test, the trial also starts a *twin* on them: a clone of the service's running container, which has
//! no network and none of the original's mounts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::order::Progress;
use super::repository::{GoodCopy, Part};
use super::{Cause, Fault};
use crate::types::{ObjectId, Timestamp};

/// The feature level that managers and nodes need for trials.
pub const LEVEL: u32 = 7;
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

impl Trials {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Notes a trial that has ended.
    pub fn add(&mut self, trial: Trial) {
        match trial.result {
            TrialResult::Failed => self.failed = Some(trial.clone()),
            TrialResult::NotTried => {}
            TrialResult::Restored | TrialResult::Started => {
                self.passed_at = Some(trial.ended);
                // Restored files do not disprove that a twin fails on them.
                let has_twin_failed = self.failed.as_ref().is_some_and(|it| it.cause() == Some(Cause::TwinFailed));
                if trial.reason.is_none() || !has_twin_failed {
                    self.failed = None;
                }
            }
        }
        let is_untried = trial.result != TrialResult::Failed && trial.reason.is_some();
        self.untried_since = if is_untried { self.untried_since.or(Some(trial.ended)) } else { None };
        let is_setback = trial.cause().is_some_and(|cause| cause != Cause::Untestable);
        self.setbacks = if is_setback { self.setbacks.saturating_add(1) } else { 0 };
        self.has_new_recipe = false;
        self.last = Some(trial);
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
    pub const fn reached(result: TrialResult) -> Self {
        Self { result, reason: None }
    }

    pub const fn because(result: TrialResult, reason: Fault) -> Self {
        Self { result, reason: Some(reason) }
    }

    /// Judges a trial that `fault` has ended. A fault of the node or of the network says nothing about the backup.
    pub const fn of_fault(fault: Fault) -> Self {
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
}
