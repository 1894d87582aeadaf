//! Records through real nodes and their sockets.

use std::time::Duration;

use rustix::event::PollFlags;

use super::{Config, Node};
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::record::Record as _;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{Code, Expect, Role};
use skep_manager::records::Rules as _;
use skep_manager::records::testing::{Note, note};
use skep_transport::client::AssignmentStream;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The next note that the stream brings, or `None` for a removal.
fn next_note(stream: &mut AssignmentStream) -> Option<Note> {
    let wake = Wake::new().unwrap();
    let deadline = monotonic() + TIMEOUT;
    while wake.wait(Some((stream.socket(), PollFlags::IN)), deadline.since(monotonic())) {
        for assignment in stream.receive().unwrap() {
            if let Assignment::Record(record) = assignment {
                return record.json.map(|json| Note::from_json(&json.0).unwrap());
            }
        }
    }
    panic!("no record has arrived");
}

#[test]
fn records_are_written_read_reported_and_assigned_through_a_follower() {
    let dir = tempfile::tempdir().unwrap();
    let leader = Node::start(Config::local(dir.path().join("a"))).unwrap();
    let Ok(Answer::Token(token)) = leader.client().unwrap().query(QueryKind::Token(Role::Manager), false, TIMEOUT)
    else {
        panic!("a token is asked for");
    };
    let join = Some(leader.listen_addr().to_string());
    let follower = Node::start(Config { join, token: Some(token), ..Config::local(dir.path().join("b")) }).unwrap();
    let mut client = follower.client().unwrap();

    let written = client.put_record(&note("a", "one"), Some(Expect::Absent), TIMEOUT).unwrap();
    let read = client.record::<Note>("a", false, TIMEOUT).unwrap().unwrap();
    assert_eq!((&read.value, read.version), (&note("a", "one").redacted(), written.revision));
    let mut stream = AssignmentStream::open(follower.client().unwrap(), None).unwrap();
    assert_eq!(next_note(&mut stream), Some(note("a", "one")));

    client.update_record(read.clone(), |note| note.text = "two".to_owned(), TIMEOUT).unwrap();
    assert_eq!(next_note(&mut stream), Some(note("a", "two")), "the redacted password stays");
    assert_eq!(client.update_record(read, |_| {}, TIMEOUT).unwrap_err().status().code, Code::Aborted);
    client.remove_record::<Note>("a", None, TIMEOUT).unwrap();
    assert_eq!((next_note(&mut stream), client.record::<Note>("a", false, TIMEOUT)), (None, Ok(None)));

    let by = |node: &Node| Note { author: Some(node.node_id()), ..note("report", "") };
    assert_eq!(client.report_record(&by(&leader), TIMEOUT).unwrap_err().status().message, "it has another author");
    client.report_record(&by(&follower), TIMEOUT).unwrap();
    assert_eq!(next_note(&mut stream), Some(by(&follower)));
    drop(stream);

    // More than a page.
    let names = ["p/1", "p/2", "p1", "p2"];
    for name in names {
        client.put_record(&note(name, &"x".repeat(400_000)), None, TIMEOUT).unwrap();
    }
    let listed = client.records::<Note>("p", false, TIMEOUT).unwrap();
    assert_eq!(listed.iter().map(|it| it.value.key()).collect::<Vec<_>>(), names);
    for node in &[follower, leader] {
        node.stop(Duration::from_secs(5));
    }
}
