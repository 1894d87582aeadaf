//! Founders as real nodes on the loopback.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::common::startup_server::Progress;
use crate::library::Core;
use crate::{Config, Founders, Node, Options, StartError, StartFailure};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, MemberReport, QueryKind, Write};
use skep_base::types::founding::Vacancy;
use skep_base::types::object::{ServiceMode, ServiceSpec};
use skep_base::types::{Kind, MemberRole, Role};
use skep_manager::records;

const SECRET: &[u8] = b"q3JxT0mYb7Zk1VwLp9RfAg==";
const OTHER_SECRET: &[u8] = b"Zk1VwLp9RfAgq3JxT0mYb7==";
const TIMEOUT: Duration = Duration::from_secs(90);

/// Three addresses on a loopback address that no other test has.
fn addresses() -> Vec<String> {
    let [_, b, c, d, ..] = OsEntropy.next_u64().to_le_bytes();
    let listeners = [0; 3].map(|_| TcpListener::bind(format!("127.{}.{c}.{}:0", b | 128, d % 254 + 1)).unwrap());
    listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect()
}

struct Starting {
    progress: Progress,
    thread: JoinHandle<Result<Node, StartError>>,
}

impl Starting {
    fn new(dir: &Path, listen: &str, addresses: &[String], secret: &[u8]) -> Self {
        let mut founders = Founders::new(addresses.to_vec(), secret).unwrap();
        founders.replace_after = Duration::from_secs(2);
        let options = Options { founders: Some(founders), ..Options::default() };
        let config = Config { listen: listen.to_owned(), ..Config::local(dir) };
        let core = Core::new(&config).unwrap();
        let progress = core.monitors.progress.clone();
        let thread = std::thread::spawn(move || Node::start_on(core, config, options, None, None));
        Self { progress, thread }
    }

    fn finish(self) -> Result<Node, StartError> {
        eventually(|| self.thread.is_finished(), || self.progress.status_text());
        self.thread.join().unwrap()
    }

    fn await_text(&self, wanted: &str) {
        let text = || format!("{} {:?}", self.progress.status_text(), self.progress.warnings());
        eventually(|| text().contains(wanted), text);
    }
}

fn eventually(mut holds: impl FnMut() -> bool, state: impl Fn() -> String) {
    let deadline = monotonic() + TIMEOUT;
    while !holds() {
        assert!(monotonic() < deadline, "still: {}", state());
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn members(node: &Node) -> Vec<MemberReport> {
    match node.client().unwrap().query(QueryKind::Members, true, TIMEOUT).unwrap() {
        Answer::Members(members) => members,
        other => panic!("{other:?}"),
    }
}

fn await_three_voters(node: &Node) {
    let voters = || members(node).iter().filter(|member| member.role == MemberRole::Voter && member.reachable).count();
    eventually(|| voters() == 3, || format!("{:?}", members(node)));
}

#[test]
fn founders_wait_for_each_other_and_a_wiped_one_replaces_its_member() {
    let root = tempfile::tempdir().unwrap();
    let list = addresses();
    let start = |dir: &str, place: usize| Starting::new(&root.path().join(dir), &list[place], &list, SECRET);
    let third = start("c", 2);
    let first = start("a", 0);
    first.await_text(&format!("waiting for the founder {} (connection refused)", list[1]));
    assert!(!root.path().join("a/node.json").exists());
    let second = start("b", 1).finish().unwrap();
    let first = first.finish().unwrap();
    let third = third.finish().unwrap();
    let write = Write::CreateConfig { name: "motd".into(), labels: Default::default(), data: b"be kind".to_vec() };
    third.client().unwrap().write(write, TIMEOUT).unwrap();
    await_three_voters(&second);

    // The first box is the one that could found a second swarm.
    let lost = first.node_id();
    let labels = BTreeMap::from([("printer".to_owned(), "yes".to_owned())]);
    let set = labels.clone();
    let node = lost.to_string();
    let write = Write::UpdateNode { node, role: None, availability: None, set, remove: Vec::new(), if_version: None };
    first.client().unwrap().write(write, TIMEOUT).unwrap();
    drop(first);
    let replacement = start("wiped", 0).finish().unwrap();
    await_three_voters(&replacement);
    assert!(members(&replacement).iter().all(|member| member.node_id != lost));
    let state = || replacement.core().local_state().unwrap();
    eventually(|| state().node(replacement.node_id()).unwrap().spec.annotations.labels == labels, String::new);
    eventually(|| records::list::<Vacancy>(&state()).count() == 0, String::new);
    let read = QueryKind::Inspect(Kind::Config, "motd".into());
    replacement.client().unwrap().query(read, false, TIMEOUT).unwrap();

    drop((replacement, third));
    let without_majority = start("wiped-again", 0);
    without_majority.await_text("run `skep recover`");
    without_majority.progress.cancel();
    assert_eq!(without_majority.finish().unwrap_err().failure, StartFailure::Unavailable);
}

#[test]
fn a_founder_whose_join_was_interrupted_is_replaced_before_the_swarm_takes_writes() {
    let root = tempfile::tempdir().unwrap();
    let list = &addresses()[..2];
    // This box cannot create its log, so it stops between its entry in the list of members and its first vote.
    let second_dir = root.path().join("b");
    let second = Starting::new(&second_dir, &list[1], list, SECRET);
    eventually(|| !second.progress.status_text().is_empty(), String::new);
    std::fs::write(second_dir.join("raft"), "").unwrap();
    let first = Starting::new(&root.path().join("a"), &list[0], list, SECRET);
    second.finish().unwrap_err();
    let first = first.finish().unwrap();
    assert_eq!(
        members(&first).iter().map(|member| member.role).collect::<Vec<_>>(),
        [MemberRole::Voter, MemberRole::Learner]
    );
    assert!(matches!(
        first.map("m").with_timeout(Duration::from_secs(1)).put("k", "v"),
        Err(crate::Error::Unavailable(_))
    ));

    eventually(|| TcpListener::bind(&list[1]).is_ok(), String::new);
    let second = Starting::new(&second_dir, &list[1], list, SECRET).finish().unwrap();
    second.map("m").with_timeout(TIMEOUT).put("k", "v").unwrap();
}

#[test]
fn a_founder_removes_the_node_that_its_interrupted_join_has_left() {
    let root = tempfile::tempdir().unwrap();
    let list = &addresses()[..2];
    try_on_bench(&root.path().join("a"), None);
    let first = Starting::new(&root.path().join("a"), &list[0], list, SECRET).finish().unwrap();
    let Answer::Token(token) = first.client().unwrap().query(QueryKind::Token(Role::Manager), false, TIMEOUT).unwrap()
    else {
        panic!("a token is asked for");
    };
    // This join gets its certificate, and ends before it is a member, because the leader cannot dial it back.
    let interrupted = Config {
        join: Some(list[0].clone()),
        token: Some(token),
        advertise: Some(list[1].clone()),
        ..Config::local(root.path().join("b"))
    };
    Node::start(interrupted).unwrap_err();
    let nodes = || first.core().local_state().unwrap().count(Kind::Node);
    assert_eq!(nodes(), 2);

    let second = Starting::new(&root.path().join("c"), &list[1], list, SECRET).finish().unwrap();
    eventually(|| nodes() == 2, String::new);
    assert!(first.core().local_state().unwrap().node(second.node_id()).is_some());
}

#[test]
fn another_secret_or_list_is_named_on_both_sides_and_changes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let list = addresses();
    let others = [0, 1].map(|place| Starting::new(&root.path().join(place.to_string()), &list[place], &list, SECRET));
    let odd_dir = root.path().join("odd");
    let reordered = [list[1].clone(), list[0].clone(), list[2].clone()];
    for (addresses, secret, wanted) in [
        (&list[..], OTHER_SECRET, format!("the founder at {} has another secret", list[0])),
        (&reordered[..], SECRET, format!("the founder at {} has the founders {}", list[0], list.join(","))),
    ] {
        let error = Starting::new(&odd_dir, &list[2], addresses, secret).finish().unwrap_err();
        assert_eq!(error.failure, StartFailure::Refused);
        assert!(error.why.contains(&wanted), "{error}");
    }
    // With one of the others silent, nobody can tell which box is wrong, so all keep waiting.
    let [first, second] = others;
    second.progress.cancel();
    second.finish().unwrap_err();
    let odd = Starting::new(&odd_dir, &list[2], &list, OTHER_SECRET);
    first.await_text(&format!("the founder at {} has another secret", list[2]));
    for starting in [first, odd] {
        starting.progress.cancel();
        starting.finish().unwrap_err();
    }
    for name in ["0", "1", "odd"] {
        assert!(!root.path().join(name).join("node.json").exists(), "{name}");
    }
}

/// Leaves a swarm of one in `dir`, as a test bench does.
fn try_on_bench(dir: &Path, service: Option<&str>) {
    let node = Node::start(Config::local(dir)).unwrap();
    if let Some(name) = service {
        let spec = ServiceSpec { mode: ServiceMode::Global, ..ServiceSpec::function(name, "till", "") };
        // No node has the function, so the service is only stored.
        let _ = node.client().unwrap().ensure_service(spec, Duration::from_secs(3));
        assert_eq!(node.core().local_state().unwrap().count(Kind::Service), 1);
    }
}

fn warnings(node: &Node) -> String {
    match node.client().unwrap().query(QueryKind::Status, true, TIMEOUT).unwrap() {
        Answer::Status(status) => status.warnings.join("\n"),
        other => panic!("{other:?}"),
    }
}

fn await_warning(node: &Node, wanted: &str) {
    eventually(|| warnings(node).contains(wanted), || warnings(node));
}

#[test]
fn a_spare_stops_no_shop_and_gives_way_only_once_most_founders_share_the_shop() {
    let root = tempfile::tempdir().unwrap();
    let list = addresses();
    let start = |dir: &str, place: usize| Starting::new(&root.path().join(dir), &list[place], &list, SECRET);
    try_on_bench(&root.path().join("spare"), None);
    try_on_bench(&root.path().join("shop"), Some("till"));
    let spare = start("spare", 0).finish().unwrap();
    let shop = start("shop", 1).finish().unwrap();
    await_warning(&shop, "more than one swarm, and this box is in one with 1 service");
    await_warning(&spare, "of another swarm with 1 service");
    let empty = start("empty", 2);
    empty.await_text(&format!("one at {} with no service, and one at {} with 1 service", list[0], list[1]));
    await_warning(&shop, &format!("{} is an empty box that waits to join", list[2]));

    drop(spare);
    let _third = empty.finish().unwrap();
    eventually(|| members(&shop).len() == 2, String::new);
    let spare = start("spare", 0).finish().unwrap();
    let end = spare.wait_for_end().to_string();
    assert!(end.contains(&format!("the founders at {} and {} have another one", list[1], list[2])), "{end}");
    assert!(spare.has_given_way());
    drop(spare);
    let _cleared = start("cleared", 0).finish().unwrap();
    await_three_voters(&shop);
    eventually(|| !warnings(&shop).contains("founders"), || warnings(&shop));
}

#[test]
fn a_shop_runs_on_beside_most_founders_and_all_report_it() {
    let root = tempfile::tempdir().unwrap();
    let list = addresses();
    let start = |dir: &str, place: usize| Starting::new(&root.path().join(dir), &list[place], &list, SECRET);
    try_on_bench(&root.path().join("a"), None);
    try_on_bench(&root.path().join("shop"), Some("till"));
    let first = start("a", 0).finish().unwrap();
    let second = start("b", 1).finish().unwrap();
    let shop = start("shop", 2).finish().unwrap();
    shop.wait_until_ready(TIMEOUT).unwrap();
    for node in [&first, &second] {
        await_warning(node, "of another swarm with 1 service");
    }
    await_warning(&shop, "most founders share another one");
    shop.map("m").with_timeout(TIMEOUT).put("k", "v").unwrap();
}

#[test]
fn a_box_at_an_unlisted_address_is_told_so() {
    let root = tempfile::tempdir().unwrap();
    let all = addresses();
    let list = &all[..2];
    let empty = Starting::new(&root.path().join("empty"), &all[2], list, SECRET);
    empty.await_text(&format!("own address is not among the founders {}; give it {}", list.join(","), list[0]));
    empty.progress.cancel();
    empty.finish().unwrap_err();

    try_on_bench(&root.path().join("member"), None);
    eventually(|| TcpListener::bind(&all[2]).is_ok(), String::new);
    let member = Starting::new(&root.path().join("member"), &all[2], list, SECRET).finish().unwrap();
    await_warning(&member, "this box's own address is not among the founders");
}
