//! Founders as real nodes on the loopback.

use std::net::TcpListener;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::common::startup_server::Progress;
use crate::library::Core;
use crate::{Config, Founders, Node, Options, StartError, StartFailure};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::monotonic;
use skep_base::types::MemberRole;
use skep_base::types::api::{Answer, MemberReport, QueryKind, Write};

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
    drop(first);
    let replacement = start("wiped", 0).finish().unwrap();
    await_three_voters(&replacement);
    assert!(members(&replacement).iter().all(|member| member.node_id != lost));
    let read = QueryKind::Inspect(skep_base::types::Kind::Config, "motd".into());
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

#[test]
fn a_box_that_has_run_without_founders_gives_way_and_joins_once_it_is_empty() {
    let root = tempfile::tempdir().unwrap();
    let list = &addresses()[..2];
    let start = |dir: &str, place: usize| Starting::new(&root.path().join(dir), &list[place], list, SECRET).finish();
    for dir in ["a", "b"] {
        drop(Node::start(Config::local(root.path().join(dir))).unwrap());
    }
    let second = start("b", 1).unwrap();
    let first = start("a", 0).unwrap();
    let end = second.wait_for_end().to_string();
    assert!(end.contains(&format!("the founder at {} has another one", list[0])), "{end}");
    drop(second);
    let _emptied = start("emptied", 1).unwrap();
    assert_eq!(members(&first).len(), 2);
}
