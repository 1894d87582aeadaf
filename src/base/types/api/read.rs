//! Reads: what can be asked, and the answers to every call.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Diagnosis, JoinAnswer, MemberReport, RaftReport, RootCaReport, StatusReport};
use crate::types::object::{Kind, Object, Sensitive};
use crate::types::{ChangeId, NodeId, ObjectId, Position, Revision, Role};

/// A read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// Answer from the local store at once, leader or not; else the answer is linearizable.
    pub stale: bool,
    /// What to read.
    pub what: QueryKind,
}

impl Query {
    /// Of an encoded query for a list, whether it may be stale; `None` of everything else. Told from its first bytes: a
    /// manager asks this of every query.
    pub fn list_is_stale(envelope: &[u8]) -> Option<bool> {
        // The version of the envelope, `stale`, the number of the variant.
        match envelope {
            [_, stale, 3, 0, 0, 0, ..] => Some(*stale != 0),
            _ => None,
        }
    }

    /// Whether an encoded query asks for a manager's report on itself: its status, the members, or Raft. Told in the same way.
    pub fn is_for_report(envelope: &[u8]) -> bool {
        matches!(envelope, [_, _, 0..=2, 0, 0, 0, ..])
    }
}

/// Objects in one page of a list.
pub const PAGE_OBJECTS: usize = 1000;
/// Encoded bytes in one page of a list; a page holds at least one object.
pub const PAGE_BYTES: usize = 1 << 20;

/// What a [`Query`] reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryKind {
    /// This manager's state; always local.
    Status,
    /// The Raft group as this manager knows it; always local.
    Members,
    /// Raft's progress; always local.
    Raft,
    /// Objects of a kind, in order of id, those after the given one: a page of at most [`PAGE_OBJECTS`] objects and
    /// about [`PAGE_BYTES`]. The id of a page's last object asks for the next, or what [`Answer::Searched`] says.
    List(Kind, Filter, Option<ObjectId>),
    /// One object by name, id or unambiguous id prefix.
    Inspect(Kind, String),
    /// The join token for a role.
    Token(Role),
    /// What became of a change.
    Change(ChangeId, Revision),
    /// The root certificate, and how far its rotation is.
    RootCa,
    /// The key that unlocks managers.
    UnlockKey,
}

/// Which objects of a kind. Several values of one field mean any; several fields mean all, except that for secrets,
/// configs, resources and extensions `names`, `name_prefixes` and `id_prefixes` are alternatives to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// Whole names, ignoring case.
    pub names: Vec<String>,
    /// Beginnings of names, ignoring case.
    pub name_prefixes: Vec<String>,
    /// Beginnings of ids.
    pub id_prefixes: Vec<String>,
    /// Labels that must be there; with a value, have it.
    pub labels: BTreeMap<String, Option<String>>,
    /// Resources: of these kinds.
    pub kinds: Vec<String>,
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// It is done.
    Done,
    /// A write is committed.
    Written {
        /// The object made, changed or removed. All zero when a change is asked about again so late that this manager
        /// knows only its revision.
        id: ObjectId,
        /// The change's revision.
        revision: Revision,
    },
    /// This manager's state.
    Status(Box<StatusReport>),
    /// The Raft group.
    Members(Vec<MemberReport>),
    /// Raft's progress.
    Raft(Box<RaftReport>),
    /// A page of objects, redacted, in order of id.
    Objects {
        /// The objects.
        objects: Vec<Object>,
        /// There are more after the last of them.
        more: bool,
    },
    /// One object, redacted.
    Object(Box<Object>),
    /// A join token.
    Token(Sensitive),
    /// What became of a change: committed at this revision, refused for this reason, or neither known.
    Change(ChangeReport),
    /// A member's address.
    Address(String),
    /// Who leads after a transfer.
    Leader(NodeId),
    /// A snapshot was written.
    SnapshotWritten {
        /// Its place in the log.
        position: Position,
        /// Its size.
        bytes: u64,
    },
    /// The swarm's root certificate, PEM.
    Root {
        /// One or more certificates.
        root: String,
    },
    /// A node's certificate chain.
    Certificate {
        /// The node.
        node_id: NodeId,
        /// The chain, PEM.
        chain: String,
        /// The role it names.
        role: Role,
    },
    /// A place in the Raft group.
    Joined(Box<JoinAnswer>),
    /// A manager's own health.
    Diagnosis(Box<Diagnosis>),
    /// The root certificate, and how far its rotation is.
    RootCa(Box<RootCaReport>),
    /// What managers seal their keys under.
    UnlockKey {
        /// The key, 32 bytes; `None` while they do not lock.
        key: Option<Sensitive>,
        /// The version of the swarm's settings that say so.
        version: Revision,
    },
    /// A page of objects as in [`Self::Objects`], of a search that took long enough and goes on after this id.
    Searched {
        /// The objects; perhaps none.
        objects: Vec<Object>,
        /// The last object that was looked at.
        after: ObjectId,
    },
}

/// Is written as [`Answer::Object`] is, of an object that need not be copied for it.
#[derive(Debug)]
pub struct ObjectAnswer<'a>(pub &'a Object);

impl Serialize for ObjectAnswer<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_variant("Answer", 6, "Object", self.0)
    }
}

/// What became of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeReport {
    /// Committed.
    Committed(Revision),
    /// Refused.
    Refused(String),
    /// Not remembered: it was never applied, as far as the ring reaches back.
    NotApplied,
    /// The ring does not reach back far enough to say.
    Forgotten,
}
