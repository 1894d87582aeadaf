//! Watches: a stream of changes.

use serde::{Deserialize, Serialize};

use super::Filter;
use crate::types::object::{Kind, Object};
use crate::types::{Lineage, Revision};

/// Begins a watch. A change is one item, however large it is, and waits until the watcher has granted so many bytes: a
/// watcher grants a frame's worth (`limits::MAX_FRAME_BYTES`) more than it ever leaves ungranted.
///
/// With a filter, an update is shown when the object matches after it or matched before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRequest {
    /// Resume after this position; `None` begins with a snapshot of matching objects.
    pub from: Option<(Lineage, Revision)>,
    /// Begin with the present, without a snapshot. Ignored with `from`.
    pub skip_snapshot: bool,
    /// Kinds of object; empty means all.
    pub kinds: Vec<Kind>,
    /// Which objects of them.
    pub filter: Filter,
    /// Send the object's former contents too.
    pub include_old: bool,
}

/// What happened to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// It was made.
    Create,
    /// It was replaced.
    Update,
    /// It was removed.
    Remove,
}

/// One object's part of a change, redacted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatchEvent {
    /// What happened.
    pub action: Action,
    /// The object after it; for a removal, the object removed.
    pub object: Object,
    /// The object before an update, on request.
    pub old: Option<Object>,
}

/// One item of a watch stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WatchItem {
    /// A part of the snapshot, in order of kind and id.
    Snapshot {
        /// Objects.
        objects: Vec<Object>,
    },
    /// The snapshot is complete; events follow from the next revision.
    Begin {
        /// The history the revision belongs to.
        lineage: Lineage,
        /// The snapshot's revision.
        revision: Revision,
    },
    /// One change: never split, never merged.
    Change {
        /// Its revision.
        revision: Revision,
        /// Its events that match, in order.
        events: Vec<WatchEvent>,
    },
    /// Everything up to here has been sent.
    Mark {
        /// The revision.
        revision: Revision,
    },
}
