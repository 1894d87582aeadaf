//! What the registry states about a kind of record.

use super::requests;
use skep_base::types::access::Permission;
use skep_base::types::api::OLDEST_LEVEL;
use skep_base::types::object::{Node, Sensitive};
use skep_base::types::record::{Keys, Record, RecordWrite, StoredRecord};
use skep_base::types::{Code, NodeId, Operation, Status};
use skep_consensus::store::State;

/// By default only the leader's code writes a kind, and no node receives it.
pub trait Rules: Record {
    /// For messages, which add an `s` for the plural.
    const NOUN: &'static str;
    /// The feature level that the swarm needs to store the kind, and a node to receive it.
    const LEVEL: u32 = OLDEST_LEVEL;
    const LIMIT: Limit;
    const READ: Permission;
    const WRITE: Permission;
    /// Selects the nodes that receive the kind.
    const RECEIVERS: Option<NodeFilter> = None;
    /// The kinds that [`Self::RECEIVERS`] and [`Self::for_node`] read. Besides those they may read only the node and the
    /// cluster, because no other change makes a manager ask them again.
    const DEPENDS_ON: &'static [&'static str] = &[];

    /// What a client may read of the record. Name every field, so that a new one needs a decision to compile.
    fn redacted(self) -> Self;

    /// What one of the [`Self::RECEIVERS`] gets of the record, if anything. It is not redacted.
    fn for_node(self, _state: &State, _node: &Node) -> Option<Self> {
        Some(self)
    }

    /// What is stored for a client's record, before [`Self::check_write`] sees it.
    fn normalized(self) -> Result<Self, Status> {
        Ok(self)
    }

    /// Validates a client's write. `old` is `None` for a creation, and `new` for a removal.
    fn check_write(_state: &State, _old: Option<&Self>, _new: Option<&Self>) -> Result<(), Status> {
        Err(Status::new(Code::InvalidArgument, format!("{}s cannot be changed this way", Self::NOUN)))
    }

    /// Validates a node's report: whether the record is that node's to write, and its values.
    fn check_report(_state: &State, _node: NodeId, _old: Option<&Self>, _new: &Self) -> Result<(), Status> {
        Err(Status::new(Code::PermissionDenied, format!("a node cannot report {}s", Self::NOUN)))
    }

    /// Whether a node's report removes the record instead of replacing it.
    fn is_empty_report(&self) -> bool {
        false
    }

    /// The series of the record, which must follow from its key. Adding to a series may decode all records of the kind.
    fn series(&self) -> Option<Series> {
        None
    }
}

pub type NodeFilter = fn(&State, &Node) -> bool;

/// A write beyond a limit is refused.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The most records outside any series, and also the most series.
    pub count: usize,
    /// Of one record's JSON.
    pub bytes: usize,
    /// How a user makes room.
    pub hint: &'static str,
}

/// Records of which only the most recently written are kept: a new one drops the oldest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub name: String,
    pub length: usize,
}

/// The [`Rules`] of a kind, for code that has only its name.
pub(super) struct Entry {
    pub kind: &'static str,
    pub level: u32,
    pub read_permission: Permission,
    pub write_permission: Permission,
    pub receivers: Option<NodeFilter>,
    pub depends_on: &'static [&'static str],
    pub for_node: fn(StoredRecord<'_>, &State, &Node) -> Option<Sensitive>,
    pub read: fn(&State, &Keys) -> requests::RecordPage,
    pub write: fn(&State, &RecordWrite) -> Decision,
    pub report: fn(&State, NodeId, &[u8]) -> Decision,
}

type Decision = Result<Vec<Operation>, Status>;

impl Entry {
    pub const fn of<R: Rules>() -> Self {
        assert!(R::LIMIT.bytes <= MAX_BYTES);
        Self {
            kind: R::KIND,
            level: R::LEVEL,
            read_permission: R::READ,
            write_permission: R::WRITE,
            receivers: R::RECEIVERS,
            depends_on: R::DEPENDS_ON,
            for_node: |stored, state, node| Some(stored.decode::<R>()?.for_node(state, node)?.to_json()),
            read: requests::read_as::<R>,
            write: requests::write_as::<R>,
            report: requests::report_as::<R>,
        }
    }
}

/// A client's update carries the record twice.
const MAX_BYTES: usize = skep_base::types::limits::MAX_CHANGE_BYTES / 2;
