//! Records, with a kind that exists only in tests.

use serde_json::{Value, json};

use super::*;
use skep_base::types::api::FEATURE_LEVEL;
use skep_base::types::record::{self, Edit, Keys, Record, RecordRead, RecordWrite, ReportedRecord, StoredRecord};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead, WorkloadWriteRequest};
use skep_base::types::{ChangeId, Expect, Kind, NodeId, Object, Operation, Revision, Status};
use skep_manager::control::workload::ended;
use skep_manager::records::testing::{Note, note};
use skep_manager::records::{self, Writer, requests};
use skep_manager::volumes::new_claim;
use skep_transport::net::requests::Step;

fn write(world: &mut World, kind: &str, key: &str, expect: Option<Expect>, edit: Edit) -> Result<(), Status> {
    world.try_write(WorkloadWrite::Record(RecordWrite { kind: kind.to_owned(), key: key.to_owned(), expect, edit }))
}

fn put<R: Record>(world: &mut World, record: &R) -> Result<(), Status> {
    write(world, R::KIND, &record.key(), None, Edit::Put(record.to_json()))
}

fn remove(world: &mut World, key: &str) -> Result<(), Status> {
    write(world, Note::KIND, key, None, Edit::Remove)
}

fn bytes(value: &Value) -> Sensitive {
    Sensitive(value.to_string().into_bytes())
}

fn names(notes: impl IntoIterator<Item = Note>) -> String {
    let mut names: Vec<_> = notes.into_iter().map(|note| note.name).collect();
    names.sort();
    names.join(" ")
}

fn claim(world: &mut World, volume: &str, node: u128) {
    let state = world.state();
    world.commit(records::put(&state, &new_claim(&state, volume, NodeId(node))).unwrap());
}

/// The notes of each node after a moment, or `-` if it has heard nothing new.
fn received(world: &mut World) -> Vec<String> {
    world.run(1000);
    world.nodes.iter_mut().map(|it| it.machine.records.take_changed::<Note>().map_or("-".to_owned(), names)).collect()
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T, Status>, expected: &str) {
    let status = result.unwrap_err();
    assert!(format!("{}: {}", status.code.name(), status.message).starts_with(expected), "{status:?}");
}

#[test]
fn a_node_holds_exactly_the_records_that_are_for_it() {
    let world = &mut World::new(1, 3);
    assert_eq!(received(world), ["", "", ""]);
    put(world, &note("all", "")).unwrap();
    put(world, &Note { volume: Some("db".to_owned()), ..note("db", "") }).unwrap();
    assert_eq!(received(world), ["all", "all", "all"]);
    claim(world, "db", 1);
    assert_eq!(received(world), ["all db", "-", "-"]);
    claim(world, "db", 2);
    assert_eq!(received(world), ["all", "all db", "-"]);
    set_availability(world, 1, Availability::Pause);
    assert_eq!(received(world), ["", "-", "-"]);
    world.cut(2);
    remove(world, "all").unwrap();
    assert_eq!(received(world), ["-", "-", ""]);
    world.reconnect(2);
    assert_eq!(received(world), ["-", "db", "-"]);
    world.restart_daemon(2);
    assert_eq!(world.node(2).machine.records.take_changed::<Note>(), None);
    assert_eq!(received(world), ["-", "db", "-"]);
}

#[test]
fn a_node_gets_its_records_although_its_manager_has_missed_events() {
    // This seed has a watch ring that is smaller than one of the notes.
    let world = &mut World::new(2, 1);
    put(world, &note("old", "")).unwrap();
    assert_eq!(received(world), ["old"]);
    remove(world, "old").unwrap();
    let notes = ["a", "b"].map(|letter| note("new", &letter.repeat(100_000)));
    for note in &notes {
        put(world, note).unwrap();
    }
    world.run(1000);
    assert!(world.node(1).machine.records.take_changed::<Note>().unwrap() == notes[1..]);
}

#[test]
fn a_field_of_a_later_version_is_kept_and_not_shown() {
    let world = &mut World::new(1, 0);
    let id = record::id(Note::KIND, "a");
    let payload = json!({"name": "a", "password": "p", "later": 7}).to_string().into_bytes();
    let annotations = Annotations { name: " a".to_owned(), ..Annotations::default() };
    let resource = Resource { id, annotations, kind: Note::KIND.to_owned(), payload, ..Resource::default() };
    world.commit(vec![Operation::Create(Object::from(resource))]);
    let stored = |world: &World| {
        let object = world.state().get(Kind::Resource, id).unwrap().object.clone();
        serde_json::from_slice::<Value>(StoredRecord::of(&object).unwrap().json()).unwrap()
    };

    let changed = Note { text: "leader".to_owned(), ..records::get(&world.state(), "a").unwrap() };
    world.commit(records::put(&world.state(), &changed).unwrap());
    assert_eq!(stored(world), json!({"name": "a", "password": "p", "later": 7, "text": "leader"}));

    // From a client that knows fewer fields than the leader.
    let [before, after] = ["leader", "client"].map(|text| bytes(&json!({"name": "a", "text": text})));
    write(world, Note::KIND, "a", None, Edit::Update { before, after }).unwrap();
    assert_eq!(stored(world), json!({"name": "a", "password": "p", "later": 7, "text": "client"}));

    let read = WorkloadRead::Records(RecordRead { kind: Note::KIND.to_owned(), keys: Keys::One("a".to_owned()) });
    let Ok(WorkloadAnswer::Records(page)) = world.read(&read) else { panic!() };
    assert_eq!(page.items[0].value, Note { password: String::new(), ..note("a", "client") }.to_json());
}

#[test]
fn a_write_that_breaks_a_rule_is_refused() {
    let world = &mut World::new(1, 1);
    world.change_cluster(|cluster| cluster.feature_level = FEATURE_LEVEL - 1);
    refused(put(world, &note("a", "")), "FailedPrecondition: notes need this version of skep on every manager");
    world.change_cluster(|cluster| cluster.feature_level = FEATURE_LEVEL);
    claim(world, "db", 1);
    put(world, &note("a", "locked")).unwrap();
    for (key, expect, value, error) in [
        ("a", Some(Expect::Absent), json!({"name": "a"}), "AlreadyExists: note a already exists"),
        ("a", Some(Expect::Version(Revision(1))), json!({"name": "a"}), "Aborted: update out of sequence"),
        ("b", Some(Expect::Present), json!({"name": "b"}), "NotFound: note b not found"),
        ("b", None, json!({"name": "a"}), "InvalidArgument: note b cannot be renamed"),
        ("a", None, json!({"name": 1}), "InvalidArgument: the note cannot be read"),
        ("a", None, json!({"name": "a", "x": 1}), "Unimplemented: the leader does not know the field x"),
        ("a", None, json!({"name": "a", "text": "x".repeat(500_000)}), "FailedPrecondition: the record of note a has"),
    ] {
        refused(write(world, Note::KIND, key, expect, Edit::Put(bytes(&value))), error);
    }
    refused(write(world, " skep.later", "a", None, Edit::Remove), "Unimplemented: this manager knows no records");
    refused(write(world, Claim::KIND, "db", None, Edit::Remove), "InvalidArgument: pinned volumes cannot be changed");
    let moved = new_claim(&world.state(), "db", NodeId(2));
    refused(put(world, &moved), "InvalidArgument: pinned volumes cannot be changed");
    refused(remove(world, "a"), "FailedPrecondition: it is locked");
    put(world, &note("a", "")).unwrap();
    remove(world, "a").unwrap();
    refused(remove(world, "a"), "NotFound: note a not found");
}

#[test]
fn a_write_is_decided_again_if_its_record_was_written_meanwhile() {
    let world = &mut World::new(1, 0);
    let creation = records::put(&world.state(), &note("a", "late")).unwrap();
    put(world, &note("a", "first")).unwrap();
    let update = records::put(&world.state(), &note("a", "late")).unwrap();
    let removal: Vec<_> = records::remove::<Note>(&world.state(), "a").into_iter().collect();
    put(world, &note("a", "second")).unwrap();
    let write = RecordWrite { kind: Note::KIND.to_owned(), key: "a".to_owned(), expect: None, edit: Edit::Remove };
    let request = WorkloadWriteRequest { change: ChangeId(1), after: Revision(0), write: WorkloadWrite::Record(write) };
    for late in [creation, update, removal] {
        let outcome = world.try_commit(late);
        assert!(matches!(ended::<()>(&world.state(), &request, None, &outcome), Step::Rebuild), "{outcome:?}");
    }
}

#[test]
fn a_full_kind_refuses_and_a_full_series_drops_its_oldest() {
    let world = &mut World::new(1, 0);
    for name in ["s/1", "s/2", "t/1", "u/1", "v/1", "a", "b", "c", "d", "a", "s/1", "s/3"] {
        put(world, &note(name, "")).unwrap();
    }
    for name in ["e", "w/1"] {
        refused(put(world, &note(name, "")), "FailedPrecondition: a swarm has at most 4 notes");
    }
    assert_eq!(names(records::list(&world.state())), "a b c d s/1 s/3 t/1 u/1 v/1");

    remove(world, "d").unwrap();
    let state = world.state();
    let mut writer = Writer::new(&state);
    world.commit(["s/4", "s/1", "e"].map(|name| writer.put(&note(name, "")).unwrap()).concat());
    refused(writer.put(&note("f", "")), "FailedPrecondition: a swarm has at most 4 notes");
    assert_eq!(names(records::list(&world.state())), "a b c e s/1 s/4 t/1 u/1 v/1");
}

#[test]
fn a_node_reports_only_what_the_kind_allows_it() {
    fn report<R: Record>(world: &World, node: u128, record: &R) -> Result<Vec<Operation>, Status> {
        let record = ReportedRecord { kind: R::KIND.to_owned(), json: record.to_json() };
        requests::report(&world.state(), NodeId(node), &record)
    }
    let world = &mut World::new(1, 2);
    let by = |node| Note { author: Some(NodeId(node)), ..note("a", "") };
    world.commit(report(world, 1, &by(1)).unwrap());
    assert_eq!(report(world, 1, &by(1)), Ok(Vec::new()), "a repeat writes nothing");
    refused(report(world, 2, &by(2)), "PermissionDenied: it has another author");
    let own = new_claim(&world.state(), "db", NodeId(1));
    refused(report(world, 1, &own), "PermissionDenied: a node cannot report pinned volumes");
}

#[test]
fn a_task_with_two_new_volumes_gets_both_places_when_the_places_are_full() {
    let world = &mut World::new(1, 1);
    let state = world.state();
    let place = |number| records::put_admitted(&state, &new_claim(&state, &format!("~old{number}"), NodeId(1)));
    world.commit((0..2000).flat_map(place).collect());
    world.create_unpinned(&Spec::replicated("a", 1).in_container().volume("x").volume("y"));
    world.settle();
    let state = world.state();
    assert!(["~x", "~y"].iter().all(|name| records::get::<Claim>(&state, name).is_some()));
    assert_eq!(records::list::<Claim>(&state).count(), 2000);
    assert_eq!(records::check_room::<Claim>(&state, 2000), Ok(()), "places take no room from claims");
    refused(records::check_room::<Claim>(&state, 2001), "FailedPrecondition: a swarm has at most 2000 pinned volumes");
}
