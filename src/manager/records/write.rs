//! The operations that store and remove records, within the level and the limits of their kind.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use super::merge::merge;
use super::rules::{Rules, Series};
use super::{by_id, by_key, list, of_kind};
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Meta, PackedResource, Sensitive};
use skep_base::types::record::{self, Record, StoredRecord};
use skep_base::types::{Code, Expect, Kind, Object, ObjectId, Operation, Status};
use skep_consensus::store::State;

/// Creates or replaces a record. A change that may create several of one kind needs a [`Writer`].
pub fn put<R: Rules>(state: &State, record: &R) -> Result<Vec<Operation>, Status> {
    Writer::new(state).put(record)
}

/// As [`put`] without its checks, for a record that exists or that an earlier write has admitted with [`check_room`].
pub fn put_admitted<R: Rules>(state: &State, record: &R) -> Vec<Operation> {
    let id = record::id(R::KIND, &record.key());
    let stored = by_id(state, id);
    store::<R>(id, stored, &payload(stored, record))
}

/// `None` if there is no such record.
pub fn remove<R: Rules>(state: &State, key: &str) -> Option<Operation> {
    by_key::<R>(state, key).map(|it| Operation::Remove {
        kind: Kind::Resource,
        id: it.id(),
        version: Some(it.version()),
    })
}

/// Makes a change fail if the record is written, created or removed before it.
pub fn require_unchanged<R: Rules>(state: &State, key: &str) -> Operation {
    let expect = by_key::<R>(state, key).map_or(Expect::Absent, |stored| Expect::Version(stored.version()));
    Operation::Require { kind: Kind::Resource, id: record::id(R::KIND, key), expect }
}

/// Makes a change fail if the record exists by then.
pub fn require_absent<R: Rules>(key: &str) -> Operation {
    Operation::Require { kind: Kind::Resource, id: record::id(R::KIND, key), expect: Expect::Absent }
}

fn check_level<R: Rules>(state: &State) -> Result<(), Status> {
    if state.feature_level() >= R::LEVEL {
        return Ok(());
    }
    Err(Status::new(Code::FailedPrecondition, format!("{}s need this version of skep on every manager", R::NOUN))
        .with_hint(record::UPGRADE_HINT))
}

/// Checks that the kind has room for `more` records outside any series.
pub fn check_room<R: Rules>(state: &State, more: usize) -> Result<(), Status> {
    check_count::<R>(list::<R>(state).filter(|record| record.series().is_none()).count() + more)
}

/// Puts records of one kind into one change, each key at most once. It counts its earlier puts towards the limits, and
/// drops no record twice, which would fail the change.
pub struct Writer<'a, R> {
    state: &'a State,
    written: BTreeMap<ObjectId, Option<Series>>,
    dropped: BTreeSet<ObjectId>,
    /// The number of stored records, once it was needed.
    count: Option<usize>,
    /// The stored records, oldest first, once a limit was near.
    by_age: Option<Vec<(ObjectId, Option<Series>)>>,
    kind: PhantomData<R>,
}

impl<'a, R: Rules> Writer<'a, R> {
    pub const fn new(state: &'a State) -> Self {
        Self { state, written: BTreeMap::new(), dropped: BTreeSet::new(), count: None, by_age: None, kind: PhantomData }
    }

    pub fn put(&mut self, record: &R) -> Result<Vec<Operation>, Status> {
        check_level::<R>(self.state)?;
        let key = record.key();
        let series = record.series();
        let id = record::id(R::KIND, &key);
        let stored = if self.dropped.contains(&id) { None } else { by_id(self.state, id) };
        let json = payload(stored, record);
        if json.0.len() > R::LIMIT.bytes {
            let noun = R::NOUN;
            let bytes = json.0.len();
            let limit = R::LIMIT.bytes;
            return Err(full::<R>(format!(
                "the record of {noun} {key:.300} has {bytes} bytes, and the limit is {limit}"
            )));
        }
        let dropped = if stored.is_none() { self.make_room(series.as_ref())? } else { Vec::new() };
        let mut operations = store::<R>(id, stored, &json);
        for id in dropped {
            self.written.remove(&id);
            self.dropped.insert(id);
            operations.push(Operation::Remove { kind: Kind::Resource, id, version: None });
        }
        self.written.insert(id, series);
        Ok(operations)
    }

    /// Returns the records that a new one drops.
    fn make_room(&mut self, series: Option<&Series>) -> Result<Vec<ObjectId>, Status> {
        let Self { state, written, dropped, count, by_age, .. } = self;
        let lowest_limit = series.map_or(usize::MAX, |series| series.length).min(R::LIMIT.count);
        if *count.get_or_insert_with(|| of_kind(state, R::KIND).count()) + written.len() < lowest_limit {
            return Ok(Vec::new());
        }
        let stored = by_age.get_or_insert_with(|| oldest_first::<R>(state)).iter().map(|it| (&it.0, &it.1));
        let all = stored.filter(|(id, _)| !written.contains_key(*id) && !dropped.contains(*id)).chain(written.iter());
        let mut same: Vec<_> = all.clone().filter(|(_, other)| other.as_ref() == series).map(|(id, _)| *id).collect();
        let Some(series) = series else { return check_count::<R>(same.len() + 1).map(|()| Vec::new()) };
        if same.is_empty() {
            check_count::<R>(all.filter_map(|(_, other)| other.as_ref()).collect::<BTreeSet<_>>().len() + 1)?;
        }
        same.truncate((same.len() + 1).saturating_sub(series.length));
        Ok(same)
    }
}

/// The JSON of `record`, with the fields of `stored` that its type does not know.
pub(super) fn payload<R: Record>(stored: Option<StoredRecord<'_>>, record: &R) -> Sensitive {
    let json = record.to_json();
    stored.and_then(|stored| merge(stored.json(), &stored.decode::<R>()?.to_json().0, &json.0)).unwrap_or(json)
}

fn store<R: Record>(id: ObjectId, stored: Option<StoredRecord<'_>>, json: &Sensitive) -> Vec<Operation> {
    // Resources share one namespace. No user's name starts with a space, as the kind does.
    let name = format!("{} {id}", R::KIND);
    let text = (name.as_str(), R::KIND, json.0.as_slice());
    let resource = |meta: Meta| Object::Resource(PackedResource::new(id, meta, text, BTreeMap::new(), BTreeMap::new()));
    match stored {
        Some(stored) => vec![Operation::Update(resource(stored.meta()))],
        None => vec![Operation::Create(resource(Meta::default()))],
    }
}

fn oldest_first<R: Rules>(state: &State) -> Vec<(ObjectId, Option<Series>)> {
    let mut all: Vec<_> = of_kind(state, R::KIND).collect();
    all.order_by_key(|stored| stored.version());
    all.into_iter().map(|stored| (stored.id(), stored.decode::<R>().and_then(|record| record.series()))).collect()
}

fn check_count<R: Rules>(count: usize) -> Result<(), Status> {
    if count > R::LIMIT.count {
        return Err(full::<R>(format!("a swarm has at most {} {}s", R::LIMIT.count, R::NOUN)));
    }
    Ok(())
}

fn full<R: Rules>(message: String) -> Status {
    Status::new(Code::FailedPrecondition, message).with_hint(R::LIMIT.hint)
}
