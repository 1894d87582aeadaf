//! A kind of record that exists only in tests, and uses every rule. Tests also get the list of all kinds here.

use serde::{Deserialize, Serialize};

use super::rules::{Limit, NodeFilter, Rules, Series};
use skep_base::types::access::Permission;
use skep_base::types::api::FEATURE_LEVEL;
use skep_base::types::object::{Availability, Node};
use skep_base::types::record::Record;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::{Code, NodeId, Status};
use skep_consensus::store::State;

/// Returns each kind of the product, with the feature level from which it may be written.
pub fn kinds_with_levels() -> impl Iterator<Item = (&'static str, u32)> {
    super::kinds::KINDS.iter().filter(|entry| entry.kind != Note::KIND).map(|entry| (entry.kind, entry.level))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// What precedes a slash names a series of two.
    pub name: String,
    /// A client cannot remove a note that says `locked`.
    pub text: String,
    pub password: String,
    /// Only the node with the claim of this volume gets the note. Without it, all active nodes do.
    pub volume: Option<String>,
    /// The node that may report the note.
    pub author: Option<NodeId>,
}

pub fn note(name: &str, text: &str) -> Note {
    Note { name: name.to_owned(), text: text.to_owned(), password: "HIDE-ME".to_owned(), ..Note::default() }
}

impl Record for Note {
    const KIND: &'static str = " skep.note";

    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Rules for Note {
    const NOUN: &'static str = "note";
    const LEVEL: u32 = FEATURE_LEVEL;
    const LIMIT: Limit = Limit { count: 4, bytes: 500_000, hint: "remove one" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Deploy;
    const RECEIVERS: Option<NodeFilter> = Some(|_, node| node.spec.availability == Availability::Active);
    const DEPENDS_ON: &'static [&'static str] = &[Claim::KIND];

    fn redacted(self) -> Self {
        let Self { name, text, password: _, volume, author } = self;
        Self { name, text, password: String::new(), volume, author }
    }

    fn for_node(self, state: &State, node: &Node) -> Option<Self> {
        let has_volume = |name: &str| super::get::<Claim>(state, name).is_some_and(|claim| claim.node == node.id);
        self.volume.as_deref().is_none_or(has_volume).then_some(self)
    }

    fn check_write(_: &State, old: Option<&Self>, new: Option<&Self>) -> Result<(), Status> {
        match (old, new) {
            (Some(old), None) if old.text == "locked" => Err(Status::new(Code::FailedPrecondition, "it is locked")),
            _ => Ok(()),
        }
    }

    fn check_report(_: &State, node: NodeId, old: Option<&Self>, new: &Self) -> Result<(), Status> {
        let is_own = old.into_iter().chain([new]).all(|note| note.author == Some(node));
        if is_own { Ok(()) } else { Err(Status::new(Code::PermissionDenied, "it has another author")) }
    }

    fn series(&self) -> Option<Series> {
        self.name.split_once('/').map(|(name, _)| Series { name: name.to_owned(), length: 2 })
    }
}
