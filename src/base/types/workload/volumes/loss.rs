//! Defines a loss of data that nobody has confirmed. It is stored in the volume's claim, until a restore or an import
//! replaces the data, or until `skep volume accept`.

use serde::{Deserialize, Serialize};

use super::paths::quoted;
use crate::types::Timestamp;

/// A loss that waits for a person's decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnconfirmedLoss {
    pub kind: LossKind,
    pub noticed_at: Timestamp,
    /// The time of the last backup from before the loss, if there is one, and later backups have followed it.
    pub saved_at: Option<Timestamp>,
}

/// The evidence for a loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    /// The managers have found that the volume's node runs from an older copy of its disk. No task starts on the
    /// volume, and no backup is made of it.
    NodeRolledBack,
    /// The repository has a backup that was made after the state to which the volume's disk has returned.
    WentBack,
    /// The first dump by a user's own command is tiny beside the volume's files, so it may be the dump of the wrong
    /// database.
    TinyDump,
    /// The volume had data, and has none now.
    Emptied,
    /// The volume has less than half of its former size, or of its former rows.
    #[default]
    #[serde(other)]
    Shrunk,
}

impl LossKind {
    /// Whether the loss is an alert until a person decides. The other kinds often have a harmless reason, and give one
    /// warning.
    pub const fn needs_decision(self) -> bool {
        matches!(self, Self::NodeRolledBack | Self::WentBack)
    }

    /// Whether only the size of a backup shows the loss. A queue or a cache has such losses all the time.
    pub const fn is_of_size(self) -> bool {
        matches!(self, Self::Emptied | Self::Shrunk)
    }

    /// Returns what has happened, as the rest of a sentence that begins with the volume.
    pub const fn text(self) -> &'static str {
        match self {
            Self::NodeRolledBack => "may have lost its latest writes, because its node runs from an older disk",
            Self::WentBack => "has gone back in time, and a backup has newer data",
            Self::TinyDump => "has a first dump that is tiny beside its files",
            Self::Emptied => "has become empty",
            Self::Shrunk => "has begun anew or lost most of its data",
        }
    }
}

impl UnconfirmedLoss {
    /// Returns the loss of a volume whose node was found to run from an older copy of its disk.
    pub const fn of_rolled_back_node(noticed_at: Timestamp) -> Self {
        Self { kind: LossKind::NodeRolledBack, noticed_at, saved_at: None }
    }

    /// Returns a sentence that says what has happened to the volume `name`.
    pub fn describe(&self, name: &str) -> String {
        format!("volume {name} {}", self.kind.text())
    }

    /// Returns the choices that a person has.
    pub fn hint(&self, name: &str) -> String {
        let name = quoted(name);
        let remedy = match (self.kind, self.saved_at) {
            (LossKind::TinyDump, _) => "check that the label skep.backup.dump saves the right database".to_owned(),
            (_, Some(time)) => {
                format!("`skep volume restore {name} --at {time}` brings back the last backup from before")
            }
            (_, None) => format!("`skep volume restore {name}` brings back its last backup, if it has one"),
        };
        let effect = if self.kind.is_of_size() { ", and ends such notices" } else { "" };
        format!("{remedy}; `skep volume accept {name}` goes on with the data as it is{effect}")
    }
}
