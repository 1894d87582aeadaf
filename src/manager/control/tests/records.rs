//! Tests that the calls for resources cannot read or change a record, even one of a kind unknown to this version.

use super::*;
use skep_base::types::api::{Filter, WatchRequest};
use skep_base::types::object::Resource;
use skep_transport::net::requests::Pull;

const KIND: &str = " skep.later";

fn object(id: u128, name: &str, kind: &str) -> Object {
    let annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
    let kind = kind.to_owned();
    let payload = b"PAYLOAD".to_vec();
    Resource { id: ObjectId(id), annotations, kind, payload, ..Resource::default() }.into()
}

fn has_payload(bytes: &[u8]) -> bool {
    bytes.windows(7).any(|part| part == b"PAYLOAD")
}

#[test]
fn a_record_is_not_found_by_name_id_or_prefix() {
    let id = ObjectId(1).to_string();
    for reference in ["one", &id, &id[..10]] {
        for (kind, expected) in [("dish", "ok".to_owned()), (KIND, format!("NotFound: resource {reference} not found"))]
        {
            let mut swarm = Harness::ready();
            swarm.apply(vec![Operation::Create(object(1, "one", kind))]);
            let object = reference.to_owned();
            let labels = Some(map(&[("a", "b")]));
            let update = Write::UpdateResource { object, payload: None, labels, indices: None, if_version: None };
            assert_eq!(verdict(&swarm.ask(QueryKind::Inspect(Kind::Resource, reference.to_owned()))), expected);
            assert_eq!(verdict(&swarm.write(update)), expected);
            assert_eq!(verdict(&swarm.write(remove(Kind::Resource, reference, None))), expected);
        }
    }
}

#[test]
fn a_record_makes_no_prefix_ambiguous() {
    let mut swarm = Harness::ready();
    swarm.apply([object(1, "one", KIND), object(2, "two", "dish")].map(Operation::Create).into());
    let found = swarm.ask(QueryKind::Inspect(Kind::Resource, ObjectId(1).to_string()[..10].to_owned()));
    assert!(matches!(found, Ok(Answer::Object(object)) if object.id() == ObjectId(2)));
}

#[test]
fn no_list_or_watch_shows_a_record() {
    for (kind, is_shown) in [("dish", true), (KIND, false)] {
        for filter in [
            Filter::default(),
            Filter { kinds: vec![kind.to_owned()], ..Filter::default() },
            Filter { names: vec!["THE-NAME".to_owned()], ..Filter::default() },
            Filter { id_prefixes: vec![ObjectId(1).to_string()], ..Filter::default() },
        ] {
            let has_name = |bytes: &[u8]| bytes.windows(8).any(|part| part == b"THE-NAME");
            let mut swarm = Harness::ready();
            let request = WatchRequest { filter: filter.clone(), ..WatchRequest::default() };
            let early = Watch::begin(swarm.control.store(), request.clone()).unwrap();
            swarm.apply(vec![Operation::Create(object(1, "THE-NAME", kind))]);
            assert_eq!(has_name(&encode(&swarm.ask(QueryKind::List(Kind::Resource, filter, None)).unwrap())), is_shown);
            for mut watch in [early, Watch::begin(swarm.control.store(), request).unwrap()] {
                let mut seen = Vec::new();
                while let Pull::Part(body) = watch.pull(swarm.control.store(), Instant::default(), usize::MAX) {
                    seen.extend_from_slice(&body);
                }
                assert_eq!(has_name(&seen), is_shown);
            }
        }
        assert_eq!(has_payload(&envelope::encode(&redact::redact(&object(1, "one", kind)))), is_shown);
    }
}

#[test]
fn no_resource_can_pose_as_a_record() {
    let mut swarm = Harness::ready();
    swarm.write(extension(KIND.trim())).unwrap();
    swarm.write(resource("a", KIND.trim())).unwrap();
    assert!(verdict(&swarm.write(extension(KIND))).contains("without spaces at its start"));
    assert!(verdict(&swarm.write(resource(" b", KIND.trim()))).contains("without spaces at its start"));
    assert!(verdict(&swarm.write(resource("b", KIND))).contains("is not registered"));
}
