//! The generic requests for records: a client's read and write, and a node's report.

use super::merge::{lost_field, merge};
use super::rules::{Entry, Rules};
use super::write::payload;
use super::{by_key, kinds, of_kind, put, remove};
use skep_base::types::access::Permission;
use skep_base::types::api::{PAGE_BYTES, PAGE_OBJECTS};
use skep_base::types::object::Sensitive;
use skep_base::types::record::{
    Edit, Keys, RecordRead, RecordWrite, ReportedRecord, StoredRecord, UPGRADE_HINT, Versioned,
};
use skep_base::types::workload::wire::Page;
use skep_base::types::{Code, Expect, NodeId, Operation, Revision, Status};
use skep_consensus::store::State;

/// Redacted records in JSON.
pub type RecordPage = Page<Versioned<Sensitive>>;

/// What reading a kind needs. Only an admin gets as far as hearing that a kind is unknown.
pub fn read_permission(kind: &str) -> Permission {
    kinds::find(kind).map_or(Permission::Administer, |entry| entry.read_permission)
}

/// As [`read_permission`], for writing.
pub fn write_permission(kind: &str) -> Permission {
    kinds::find(kind).map_or(Permission::Administer, |entry| entry.write_permission)
}

pub fn read(state: &State, read: &RecordRead) -> Result<RecordPage, Status> {
    Ok((entry(&read.kind)?.read)(state, &read.keys))
}

pub fn write(state: &State, write: &RecordWrite) -> Result<Vec<Operation>, Status> {
    (entry(&write.kind)?.write)(state, write)
}

/// Returns no operations if the store has this record already.
pub fn report(state: &State, node: NodeId, record: &ReportedRecord) -> Result<Vec<Operation>, Status> {
    (entry(&record.kind)?.report)(state, node, &record.json.0)
}

pub(super) fn read_as<R: Rules>(state: &State, keys: &Keys) -> RecordPage {
    let (candidates, prefix): (Vec<_>, &str) = match keys {
        Keys::One(key) => (by_key::<R>(state, key).into_iter().collect(), ""),
        Keys::WithPrefix { prefix, after } => {
            (of_kind(state, R::KIND).filter(|stored| Some(stored.id()) > *after).collect(), prefix.as_str())
        }
    };
    let mut items = Vec::new();
    let mut bytes = 0;
    for stored in candidates {
        let Some(record) = stored.decode::<R>().filter(|record| record.key().starts_with(prefix)) else { continue };
        // Encoded anew: a field that this version does not know may be a secret.
        let value = record.redacted().to_json();
        bytes += value.0.len();
        items.push(Versioned { value, version: stored.version() });
        if items.len() >= PAGE_OBJECTS || bytes >= PAGE_BYTES {
            return Page { items, after: Some(stored.id()) };
        }
    }
    Page { items, after: None }
}

pub(super) fn write_as<R: Rules>(state: &State, write: &RecordWrite) -> Result<Vec<Operation>, Status> {
    let RecordWrite { key, expect, edit, .. } = write;
    let stored = by_key::<R>(state, key);
    check_expected::<R>(key, *expect, stored.map(StoredRecord::version))?;
    let old = stored.and_then(StoredRecord::decode::<R>);
    let json = match edit {
        Edit::Put(json) => json.clone(),
        Edit::Update { before, after } => {
            let stored = stored.ok_or_else(|| not_found::<R>(key))?;
            merge(stored.json(), &before.0, &after.0).ok_or_else(malformed::<R>)?
        }
        Edit::Remove => {
            let removal = remove::<R>(state, key).ok_or_else(|| not_found::<R>(key))?;
            return R::check_write(state, old.as_ref(), None).map(|()| vec![removal]);
        }
    };
    let new = R::from_json(&json.0).ok_or_else(malformed::<R>)?;
    if new.key() != *key {
        return Err(Status::new(Code::InvalidArgument, format!("{} {key:.300} cannot be renamed", R::NOUN)));
    }
    // Dropping the field would ignore a user's setting. Storing it would let a later version trust an unchecked value.
    if let Some(field) = lost_field(&json.0, &payload(stored, &new).0) {
        return Err(too_new(format!("the leader does not know the field {field:.80} of {}s", R::NOUN)));
    }
    let new = new.normalized()?;
    R::check_write(state, old.as_ref(), Some(&new))?;
    put(state, &new)
}

/// A field that the leader does not know is dropped and not refused: a newer node must be able to report.
pub(super) fn report_as<R: Rules>(state: &State, node: NodeId, json: &[u8]) -> Result<Vec<Operation>, Status> {
    let new = R::from_json(json).ok_or_else(malformed::<R>)?;
    let decode = |stored: StoredRecord<'_>| stored.decode::<R>().ok_or_else(malformed::<R>);
    let old = by_key::<R>(state, &new.key()).map(decode).transpose()?;
    R::check_report(state, node, old.as_ref(), &new)?;
    if new.is_empty_report() {
        let removal = super::remove::<R>(state, &new.key());
        return Ok(removal.into_iter().collect());
    }
    if old.is_some_and(|old| old.to_json() == new.to_json()) { Ok(Vec::new()) } else { put(state, &new) }
}

fn check_expected<R: Rules>(key: &str, expect: Option<Expect>, found: Option<Revision>) -> Result<(), Status> {
    let noun = R::NOUN;
    match (expect, found) {
        (Some(Expect::Present | Expect::Version(_)), None) => Err(not_found::<R>(key)),
        (Some(Expect::Absent), Some(_)) => {
            Err(Status::new(Code::AlreadyExists, format!("{noun} {key:.300} already exists")))
        }
        (Some(Expect::Version(expected)), Some(found)) if expected != found => {
            let message = format!("update out of sequence: {noun} {key:.300} is at version {found}, not {expected}");
            Err(Status::new(Code::Aborted, message))
        }
        _ => Ok(()),
    }
}

fn entry(kind: &str) -> Result<&'static Entry, Status> {
    kinds::find(kind).ok_or_else(|| too_new(format!("this manager knows no records of kind {:.80}", kind.trim_start())))
}

fn too_new(message: String) -> Status {
    Status::new(Code::Unimplemented, message).with_hint(UPGRADE_HINT)
}

fn not_found<R: Rules>(key: &str) -> Status {
    Status::new(Code::NotFound, format!("{} {key:.300} not found", R::NOUN))
}

fn malformed<R: Rules>() -> Status {
    Status::new(Code::InvalidArgument, format!("the {} cannot be read", R::NOUN))
        .with_hint("use the same version of skep on both sides")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::testing::Note;
    use skep_base::types::record::Record as _;

    #[test]
    fn a_request_needs_the_permission_of_its_kind() {
        let needs = |kind| [read_permission(kind), write_permission(kind)];
        assert_eq!(needs(Note::KIND), [Permission::View, Permission::Deploy]);
        assert_eq!(needs(" skep.later"), [Permission::Administer; 2]);
    }
}
