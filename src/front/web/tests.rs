use std::sync::mpsc;
use std::time::Duration;

use super::cache::{Cache, Document};
use super::ring::with_names;
use super::server::FILES;
use crate::base::types::api::MemberReport;
use crate::base::types::{MemberRole, NodeId, RaftId};

fn document(number: u8) -> Document {
    Document { status: 200, body: vec![number].into() }
}

#[test]
fn any_number_of_browsers_share_one_document() {
    let mut made = 0;
    let cache = Cache::new(
        |_| Duration::from_secs(3600),
        move || {
            made += 1;
            document(made)
        },
    );
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(cache.get(), document(1)));
        }
    });
}

#[test]
fn a_slow_document_holds_up_only_the_browser_that_asked_first() {
    let ((began, has_begun), (finish, next)) = (mpsc::channel(), mpsc::channel());
    let cache = Cache::new(
        |_| Duration::ZERO,
        move || {
            began.send(()).unwrap();
            document(next.recv().unwrap())
        },
    );
    finish.send(1).unwrap();
    assert_eq!((cache.get(), has_begun.recv()), (document(1), Ok(())));
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(cache.get(), document(2)));
        has_begun.recv().unwrap();
        assert_eq!(cache.get(), document(1));
        finish.send(2).unwrap();
    });
}

#[test]
fn events_name_managers_instead_of_their_ids() {
    let members = [1_u8, 12].map(|number| MemberReport {
        node_id: NodeId(number.into()),
        raft_id: RaftId(number.into()),
        name: format!("m{number}"),
        addr: String::new(),
        role: MemberRole::Voter,
        leader: false,
        reachable: true,
        matched: None,
        rtt_us: None,
    });
    assert_eq!(with_names("follows member 12 in term 1", &members), "follows m12 in term 1");
    assert_eq!(with_names(&format!("no connection with node {}", NodeId(1)), &members), "no connection with m1");
    assert_eq!(with_names("follows member 3 in term 1", &members), "follows member 3 in term 1");
}

#[test]
fn the_page_never_parses_text_as_markup_and_loads_nothing_from_elsewhere() {
    for (path, _, text) in FILES {
        let text = text.replace("http://www.w3.org/2000/svg", "");
        for forbidden in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "://"] {
            assert!(!text.contains(forbidden), "{path} has {forbidden}");
        }
    }
}
