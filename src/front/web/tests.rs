use std::sync::mpsc;
use std::time::Duration;

use super::cache::{Cache, Document};
use super::glance;
use super::ring::with_names;
use super::routes::{Rates, rates};
use super::server::FILES;
use crate::base::types::alert::Alert;
use crate::base::types::api::MemberReport;
use crate::base::types::workload::backup::status::{BackupStatus, PartStatus, Problem, ProblemKind};
use crate::base::types::workload::https::entry::{RouteTraffic, Traffic};
use crate::base::types::workload::https::status::RouteStatus;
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
fn rates_sum_the_entry_nodes_and_survive_a_new_shim_and_a_new_node() {
    let node = |number, fast: u64, failed: u64| {
        let mut traffic = RouteTraffic { responses: [0, fast, 0, 0, failed], ..RouteTraffic::default() };
        (traffic.latency[0], traffic.latency[5], traffic.latency_sum_ms) = (fast, failed, fast + 91 * failed);
        (NodeId(number), Traffic::from([("a.lan".to_owned(), traffic)]))
    };
    let before = [node(1, 100, 0), node(2, 500, 9)].into();
    let now = [node(1, 110, 2), node(2, 8, 0), node(3, 9000, 0)].into();
    let check = |address| rates(address, &before, &now, Duration::from_secs(2));
    assert_eq!(check("a.lan"), Rates { requests: 10.0, errors: 1.0, mean_ms: Some(10.0), p95_ms: Some(100) });
    assert_eq!(check("b.lan"), Rates { requests: 0.0, errors: 0.0, mean_ms: None, p95_ms: None });
}

#[test]
fn the_page_has_no_detail_of_an_alert_and_no_path_or_error_of_a_backup() {
    let alert = Alert { summary: "web fails".to_owned(), detail: "hidden".to_owned(), ..Alert::default() };
    let problem = Problem { kind: ProblemKind::Failed, cause: None, text: "hidden".to_owned(), hint: None };
    let (name, services) = ("/srv/hidden".to_owned(), ["db".to_owned()].into());
    let failed = PartStatus { name, services, problems: vec![problem], ..PartStatus::default() };
    let parts = vec![PartStatus { name: "swarm".to_owned(), ..PartStatus::default() }, failed];
    let backups = glance::backups(&BackupStatus { settings: Some(Default::default()), parts, ..Default::default() });
    assert_eq!(
        backups["rows"][0],
        serde_json::json!({ "name": "a directory of db", "age_ms": null, "problem": "failed" })
    );
    let shown = format!("{backups} {}", glance::alerts(&[alert], 0));
    assert!(shown.contains("web fails") && !shown.contains("hidden"), "{shown}");
}

#[test]
fn a_wildcard_is_no_link() {
    let check = |host: &str| {
        let route = RouteStatus { address: host.to_owned(), url: format!("https://{host}"), ..RouteStatus::default() };
        glance::link(&route)["url"].as_str().map(str::to_owned)
    };
    assert_eq!((check("a.lan"), check("*.a.lan")), (Some("https://a.lan".to_owned()), None));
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
