//! Records: typed values that the swarm keeps for itself, and the messages that carry them.
//!
//! A record is stored as JSON in a hidden resource, so its type can gain fields. The resource's id derives from the
//! record's kind and key. `manager::records` has the rules of each kind.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::object::{Meta, PackedResource, Sensitive};
use super::{Expect, Object, ObjectId, Revision};

/// The start of every kind. No user's resource has such a kind: the name of an extension cannot begin with a space.
pub const KIND_PREFIX: &str = " skep.";
pub const UPGRADE_HINT: &str = "upgrade the managers one at a time; `skep members` lists them";

/// A field that is added after a release needs `#[serde(default, skip_serializing_if = …)]`. No field is ever renamed.
pub trait Record: Serialize + DeserializeOwned {
    /// The kind of its resources: [`KIND_PREFIX`] and a name in lower case.
    const KIND: &'static str;

    /// Identifies the record within its kind. A key is no secret: it appears in messages.
    fn key(&self) -> String;

    fn to_json(&self) -> Sensitive {
        Sensitive(serde_json::to_vec(self).expect("the maps of a record have strings as keys"))
    }

    /// Returns no error, because the parser's message may quote a secret.
    fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

/// The id of a record's resource.
pub fn id(kind: &str, key: &str) -> ObjectId {
    let digest = ring::digest::digest(&ring::digest::SHA256, format!("{kind} {key}").as_bytes());
    ObjectId(u128::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
}

/// Also true for a kind that only a later version knows.
pub fn is_record(object: &Object) -> bool {
    StoredRecord::of(object).is_some()
}

/// A record of any kind, as the store has it.
#[derive(Clone, Copy)]
pub struct StoredRecord<'a>(&'a PackedResource);

impl<'a> StoredRecord<'a> {
    pub fn of(object: &'a Object) -> Option<Self> {
        match object {
            Object::Resource(it) if it.kind_bytes().starts_with(KIND_PREFIX.as_bytes()) => Some(Self(it)),
            _ => None,
        }
    }

    pub fn kind(self) -> &'a str {
        self.0.kind()
    }

    pub fn id(self) -> ObjectId {
        self.0.id
    }

    pub fn meta(self) -> Meta {
        self.0.meta
    }

    pub fn version(self) -> Revision {
        self.0.meta.version
    }

    pub fn json(self) -> &'a [u8] {
        self.0.payload()
    }

    pub fn is<R: Record>(self) -> bool {
        self.kind() == R::KIND
    }

    pub fn decode<R: Record>(self) -> Option<R> {
        self.is::<R>().then(|| R::from_json(self.json()))?
    }
}

impl std::fmt::Debug for StoredRecord<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind().trim_start(), self.id())
    }
}

/// A value with the revision of its last write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned<T> {
    pub value: T,
    pub version: Revision,
}

/// A client's write of one record.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecordWrite {
    pub kind: String,
    pub key: String,
    pub expect: Option<Expect>,
    pub edit: Edit,
}

/// The values are JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Edit {
    Put(Sensitive),
    /// Changes only what differs between the two. Fields that were redacted, or that the client does not know, stay.
    Update {
        before: Sensitive,
        after: Sensitive,
    },
    Remove,
}

/// A client's read of records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecordRead {
    pub kind: String,
    pub keys: Keys,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Keys {
    One(String),
    /// `after` is the id that the page before ended with.
    WithPrefix {
        prefix: String,
        after: Option<ObjectId>,
    },
}

/// A record that a node writes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReportedRecord {
    pub kind: String,
    pub json: Sensitive,
}

/// A record that a node receives.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AssignedRecord {
    pub kind: String,
    pub id: ObjectId,
    /// `None` if the record was removed, or is no longer for this node.
    pub json: Option<Sensitive>,
}
