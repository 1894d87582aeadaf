use std::convert::Infallible;
use std::time::Duration;

use tempfile::TempDir;

use super::read::Reader;
use super::*;
use crate::sys::entropy::SeededEntropy;
use crate::sys::metrics::Gauge;
use crate::sys::testing::UnsyncedDir;
use crate::types::event::{Kind, Query, Reading, Reply};

/// A manager without threads.
struct Host {
    dir: TempDir,
    owner: Owner,
    history: History,
    inbox: Inbox,
    budgets: Budgets,
}

#[derive(Debug, Default)]
struct Seen {
    texts: Vec<String>,
    gaps: Vec<Gap>,
    position: Option<Position>,
}

impl Host {
    fn new(number: u128) -> Self {
        let owner = Owner { swarm: ClusterId(1), node: NodeId(number), name: format!("m{number}") };
        Self::start(tempfile::tempdir().unwrap(), owner)
    }

    fn start(dir: TempDir, owner: Owner) -> Self {
        let (recorder, inbox) = Recorder::new(Gauge::default());
        let history = History::new(dir.path(), owner.clone(), recorder);
        Self { dir, owner, history, inbox, budgets: Budgets::default() }
    }

    fn restart(self) -> Self {
        Self::start(self.dir, self.owner)
    }

    fn record(&mut self, event: Event) {
        self.history.recorder.record(event);
        self.history.write(self.inbox.batch(), &mut self.budgets);
    }

    fn say(&mut self, texts: &str) {
        for text in texts.split(' ') {
            self.record(Event::new(Kind::Node, text));
        }
    }

    /// Records with a clock that shows `time`.
    fn say_at(&mut self, time: u64, text: &str) {
        let event = Event { time: Timestamp(time), ..Event::new(Kind::Node, text) };
        self.history.write([Recorded { event, at: monotonic() }].into_iter(), &mut self.budgets);
    }

    fn fill_tasks(&mut self) {
        for _ in 0..200 {
            self.record(Event::new(Kind::Task, "x".repeat(1000)));
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(HISTORY_DIR).join(name)
    }

    fn read(&self, query: Query) -> Seen {
        round(&mut self.history.reader(Reading { query, ..Reading::default() }))
    }

    /// The texts of all events, and the reasons of all gaps.
    fn all(&self) -> String {
        self.read(Query::default()).shown()
    }

    fn take_from(&self, other: &Self) -> bool {
        let mut taking = self.history.exchange(other.owner.node, &other.history.summary()).unwrap();
        let giving = other.history.exchange(self.owner.node, &self.history.summary()).unwrap();
        let Ok(()) = giving.give(|lines| {
            taking.take(&lines);
            Ok::<_, Infallible>(())
        });
        taking.finish_taking()
    }
}

impl Seen {
    fn shown(&self) -> String {
        let gaps = self.gaps.iter().map(|gap| format!("({:?})", gap.reason));
        gaps.chain(self.texts.clone()).collect::<Vec<_>>().join(" ")
    }
}

fn round(reader: &mut Reader<'_>) -> Seen {
    let mut seen = Seen::default();
    let Ok(()) = reader.round(|reply| {
        match reply {
            Reply::Event(event) => seen.texts.push(event.text),
            Reply::Gap(gap) => seen.gaps.push(gap),
            Reply::CaughtUp(position, _) => seen.position = Some(*position),
        }
        Ok::<_, Infallible>(())
    });
    seen
}

fn of_kind(kind: Kind) -> Query {
    Query { kinds: vec![kind], ..Query::default() }
}

fn action(user: &str, text: &str) -> Event {
    Event { user: user.to_owned(), ..Event::new(Kind::Service, text) }
}

fn manager(number: u128, answers: bool) -> Manager {
    let address = answers.then(|| "somewhere".to_owned());
    Manager { node: NodeId(number), name: format!("m{number}"), address }
}

fn second(number: u64) -> Instant {
    Instant::default() + Duration::from_secs(number)
}

#[test]
fn a_crash_at_any_byte_keeps_the_whole_lines_and_another_manager_gives_back_the_rest() {
    let mut one = Host::new(1);
    let other = Host::new(2);
    one.say("a b");
    other.take_from(&one);
    let path = one.file("swarm-00000001.jsonl");
    let bytes = fs::read(&path).unwrap();
    for length in 0..bytes.len() {
        fs::write(&path, &bytes[..length]).unwrap();
        one = one.restart();
        assert_eq!(one.all(), if bytes[..length].contains(&b'\n') { "a" } else { "" });
        one.say("c");
        one.take_from(&other);
        one = one.restart();
        let mut texts = one.read(Query::default()).texts;
        texts.sort();
        assert_eq!(texts, ["a", "b", "c"]);
    }
}

#[test]
fn a_manager_that_stops_writes_its_last_events_and_then_nothing() {
    let Host { dir, owner, history, inbox, .. } = Host::new(1);
    let recorder = history.recorder.clone();
    let (history, thread) = History::start(dir.path(), owner.clone(), recorder.clone(), inbox).unwrap();
    recorder.record(Event::new(Kind::Node, "last"));
    history.close();
    assert!(thread.join(Duration::from_secs(30)));
    let one = Host::start(dir, owner);
    assert_eq!(one.all(), "last");
    fs::remove_dir_all(one.file("")).unwrap();
    history.observe(Timestamp(0), vec![manager(2, true)]);
    assert!(!one.file("").exists());
}

#[test]
fn a_new_manager_gets_the_events_of_one_that_is_gone_once_and_with_unknown_fields() {
    let mut one = Host::new(1);
    let mut two = Host::new(2);
    let three = Host::new(3);
    one.say("a b");
    let path = one.file("swarm-00000001.jsonl");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("\"text\"", "\"later\":1,\"text\"")).unwrap();
    two.take_from(&one.restart());
    two.say("c");
    for _ in 0..2 {
        three.take_from(&two);
        two.take_from(&three);
    }
    assert_eq!([two.all(), three.all()], ["a b c", "a b c"]);
    assert_eq!(fs::read_to_string(three.file("swarm-00000001.jsonl")).unwrap().matches("later").count(), 2);
}

#[test]
fn a_manager_that_has_lost_its_directory_repeats_no_sequence() {
    let mut one = Host::new(1);
    let two = Host::new(2);
    one.say_at(1000, "a");
    two.take_from(&one);
    let mut one = Host::new(1);
    one.say("b");
    two.take_from(&one);
    one.take_from(&two);
    assert_eq!([one.all(), two.all()], ["a b", "a b"]);
}

#[test]
fn the_history_of_another_swarm_is_not_kept() {
    let mut one = Host::new(1);
    one.say("a");
    one.owner.swarm = ClusterId(2);
    let mut one = one.restart();
    one.say("b");
    assert_eq!(one.restart().all(), "b");
}

#[test]
fn events_keep_their_order_when_clocks_differ_or_step_back() {
    let mut one = Host::new(1);
    let mut two = Host::new(2);
    one.say_at(9_000_000_000, "a");
    one.say_at(5000, "b");
    two.take_from(&one);
    two.say_at(1000, "c");
    one.take_from(&two);
    let mut one = one.restart();
    one.say_at(0, "d");
    assert_eq!(one.all(), "a b c d");
    assert_eq!(one.read(Query { limit: Some(2), ..Query::default() }).shown(), "c d");
    assert_eq!(one.read(Query { since: Some(Timestamp(5000)), ..Query::default() }).shown(), "a b");
}

#[test]
fn an_event_that_waits_for_the_disk_stays_before_a_later_one_of_another_manager() {
    let mut one = Host::new(1);
    let mut two = Host::new(2);
    one.say("a");
    one.history.recorder.record(Event::new(Kind::Node, "b"));
    // The wall clock counts whole milliseconds.
    std::thread::sleep(Duration::from_millis(3));
    two.say("c");
    std::thread::sleep(Duration::from_millis(3));
    one.history.write(one.inbox.batch(), &mut one.budgets);
    two.take_from(&one);
    assert_eq!(two.all(), "a b c");
}

#[test]
fn an_event_that_waits_while_a_clock_that_is_ahead_becomes_known_is_still_copied() {
    let mut one = Host::new(1);
    let mut two = Host::new(2);
    two.say_at(wall_ms() + 3_600_000, "ahead");
    two.fill_tasks();
    let waiting = Recorded { event: Event { ring: Ring::Tasks, ..Event::new(Kind::Task, "waiting") }, at: monotonic() };
    one.history.exchange(two.owner.node, &two.history.summary()).unwrap();
    one.history.write([waiting].into_iter(), &mut one.budgets);
    two.take_from(&one);
    assert!(two.all().contains("waiting"));
}

#[test]
fn a_read_and_an_exchange_have_every_event_that_was_recorded_before_them() {
    let Host { dir, owner, history, inbox, .. } = Host::new(1);
    let recorder = history.recorder.clone();
    let (history, thread) = History::start(dir.path(), owner, recorder.clone(), inbox).unwrap();
    let summary = Host::new(2).history.summary();
    for number in 1..=40 {
        recorder.record(Event::new(Kind::Node, "a"));
        if number % 2 == 0 {
            history.refresh();
        } else {
            history.exchange(NodeId(2), &summary).unwrap();
        }
        assert_eq!(round(&mut history.reader(Reading::default())).texts.len(), number);
    }
    history.close();
    assert!(thread.join(Duration::from_secs(30)));
}

#[test]
fn floods_of_tasks_and_of_one_caller_push_out_no_other_action_and_stay_within_the_limits() {
    let mut one = Host::new(1);
    one.record(action("ann", "first"));
    one.fill_tasks();
    for _ in 0..4000 {
        one.record(action("ci", "flood"));
    }
    one.record(action("ann", "last"));
    let one = one.restart();
    assert_eq!(one.read(Query { user: Some("ann".into()), ..Query::default() }).shown(), "(Evicted) first last");
    let names: Vec<_> = fs::read_dir(one.file("")).unwrap().map(|it| it.unwrap().file_name()).collect();
    let files = |ring| names.iter().filter(|name| name.to_string_lossy().starts_with(ring)).count();
    assert_eq!([files("tasks"), files("excess")], [8, 8]);
}

#[test]
fn a_budget_returns_with_time_and_new_names_share_one() {
    let mut budgets = Budgets::default();
    let mut fits = |user: &str, at| {
        budgets.ring_for(&Event { ring: Ring::Actions, ..action(user, "") }, second(at)) == Ring::Actions
    };
    assert_eq!([0, 3000].map(|at| (0..2000).filter(|_| fits("ci", at)).count()), [1000, 10]);
    assert_eq!((0..2000).filter(|number| fits(&number.to_string(), 3000)).count(), 63 + 1000);
}

#[test]
fn a_gap_is_named_only_where_it_touches_the_query_and_also_on_a_new_manager() {
    let mut one = Host::new(1);
    let two = Host::new(2);
    one.fill_tasks();
    two.take_from(&one);
    for host in [one.restart(), two.restart()] {
        let gaps = host.read(Query::default()).gaps;
        assert_eq!(
            gaps.iter().map(Gap::what).collect::<Vec<_>>(),
            ["older events of tasks and jobs were deleted to make room"]
        );
        let later = gaps[0].until.map(|until| Timestamp(until.0 + 1));
        assert_eq!(host.read(Query { since: later, ..Query::default() }).gaps, []);
        assert_eq!(host.read(of_kind(Kind::Node)).gaps, []);
        assert_eq!(host.read(Query { limit: Some(0), since: later, ..Query::default() }).shown(), "");
    }
}

#[test]
fn a_manager_that_returns_brings_back_no_deleted_event() {
    let mut one = Host::new(1);
    let two = Host::new(2);
    one.record(Event::new(Kind::Task, "old"));
    two.take_from(&one);
    let mut one = one.restart();
    one.fill_tasks();
    one.take_from(&two);
    assert!(!one.all().contains("old"));
}

#[test]
fn a_damaged_line_is_a_gap_here_and_where_it_was_not_copied() {
    let mut one = Host::new(1);
    let two = Host::new(2);
    one.say("a b c");
    let path = one.file("swarm-00000001.jsonl");
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("\"b\"", "\0\0")).unwrap();
    let one = one.restart();
    two.take_from(&one);
    assert_eq!([one.all(), two.all()], ["(Damaged) a c", "(Damaged) a c"]);
}

#[test]
fn a_segment_with_a_damaged_end_takes_no_room_from_later_ones() {
    let mut one = Host::new(1);
    one.fill_tasks();
    let files = |host: &Host| {
        let mut paths: Vec<_> = fs::read_dir(host.file("")).unwrap().map(|it| it.unwrap().path()).collect();
        paths.sort();
        paths
    };
    let before = files(&one);
    // After `state.json` comes the oldest segment.
    fs::OpenOptions::new().append(true).open(&before[1]).unwrap().write_all(b"?\n").unwrap();
    let mut one = one.restart();
    one.history.write(std::iter::empty(), &mut one.budgets);
    assert_eq!(files(&one), before);
}

#[test]
fn a_full_queue_drops_tasks_before_actions_and_counts_them() {
    let mut one = Host::new(1);
    for _ in 0..600 {
        one.history.recorder.record(Event::new(Kind::Task, ""));
    }
    one.record(action("ann", "kept"));
    let one = one.restart();
    let gaps = one.read(Query::default()).gaps;
    assert_eq!(
        gaps.iter().map(|it| (it.reason, &*it.manager, it.count)).collect::<Vec<_>>(),
        [(GapReason::Dropped, "m1", 88)]
    );
    assert_eq!(one.read(of_kind(Kind::Service)).shown(), "kept");
}

#[test]
fn with_a_failing_disk_events_are_read_and_copied_from_memory_and_written_later() {
    let mut one = Host::new(1);
    let mut two = Host::new(2);
    let obstacle = one.dir.path().join(HISTORY_DIR);
    fs::write(&obstacle, "").unwrap();
    for _ in 0..20 {
        one.say(&"x".repeat(1000));
    }
    let seen = one.read(Query::default());
    assert_eq!((seen.texts.len(), seen.gaps[0].reason), (7, GapReason::Dropped));
    two.take_from(&one);
    two.say("y");
    assert!(!one.take_from(&two));

    fs::remove_file(obstacle).unwrap();
    assert!(one.take_from(&two));
    let seen = one.restart().read(Query::default());
    assert_eq!((seen.texts.len(), seen.gaps[0].count), (8, 13));
}

#[test]
fn a_follower_misses_and_repeats_nothing_when_it_moves_to_another_manager() {
    let mut one = Host::new(1);
    let mut two = Host::new(2);
    two.say_at(1000, "late");
    one.say("a b");
    two.take_from(&one);
    one.say("c");
    let query = Query { follow: true, limit: Some(2), ..Query::default() };
    let first = one.read(query.clone());
    assert_eq!(first.shown(), "b c");
    one.say("d e f");
    let mut reader = two.history.reader(Reading { query, after: first.position, gaps_since: None });
    assert_eq!(round(&mut reader).shown(), "late");
    assert!(!reader.wait(Duration::ZERO) && !reader.is_done());
    two.take_from(&one);
    assert!(reader.wait(Duration::ZERO));
    assert_eq!([round(&mut reader).shown(), round(&mut reader).shown()], ["d e f", ""]);
}

#[test]
fn a_follower_that_falls_behind_the_ring_is_told() {
    let mut one = Host::new(1);
    let two = Host::new(2);
    let mut reader = two.history.reader(Reading::default());
    assert_eq!(round(&mut reader).shown(), "");
    one.fill_tasks();
    two.take_from(&one);
    assert!(round(&mut reader).shown().starts_with("(Evicted) x"));
}

#[test]
fn the_time_before_the_first_history_is_a_gap_unless_that_began_with_the_swarm() {
    let one = Host::new(1);
    let two = Host::new(2);
    one.history.state().began = Timestamp(1_000_500);
    two.history.observe(Timestamp(1_000_000), Vec::new());
    assert_eq!(two.all(), "(NotRecorded)");
    two.take_from(&one);
    assert_eq!(two.all(), "");
}

#[test]
fn managers_exchange_after_an_event_and_not_at_rest() {
    let mut peers = Peers::default();
    let run = |peers: &mut Peers, at, is_complete| {
        peers.observe(vec![manager(2, true), manager(3, true)], second(at), Timestamp(0));
        let due: Vec<_> = peers.begin_due(second(at)).into_iter().map(|(node, _)| node.0).collect();
        for node in &due {
            peers.end(NodeId(*node), is_complete, second(at));
        }
        due
    };
    assert_eq!([1, 2, 1000].map(|at| run(&mut peers, at, true)), [vec![2, 3], vec![], vec![]]);
    peers.share(Some(NodeId(2)), second(1000));
    assert_eq!([1001, 1003].map(|at| run(&mut peers, at, true)), [vec![], vec![3]]);
    peers.share(None, second(1010));
    assert_eq!([1010, 1014, 1015].map(|at| run(&mut peers, at, false)), [vec![2, 3], vec![], vec![2, 3]]);
}

/// The peers of a manager whose first exchange with m2 has begun at second 10.
fn in_first_exchange() -> Peers {
    let mut peers = Peers::default();
    peers.observe(vec![manager(2, true)], second(10), Timestamp(0));
    assert_eq!(peers.begin_due(second(10)).len(), 1);
    peers
}

#[test]
fn a_reader_has_a_manager_asked_again_that_has_refused_an_exchange() {
    let refused_at = second(10) + Duration::from_millis(20);
    // The reader comes during the exchange that is refused, or after it.
    for asked in [second(10) + Duration::from_millis(10), second(11)] {
        let mut peers = in_first_exchange();
        if asked < refused_at {
            peers.hurry(asked);
            peers.end(NodeId(2), false, refused_at);
        } else {
            peers.end(NodeId(2), false, refused_at);
            peers.hurry(asked);
        }
        assert_eq!([peers.awaited(asked).count(), peers.begin_due(second(11)).len()], [1, 1]);
        // A second refusal ends the wait, and the next attempt comes after the usual pause.
        peers.end(NodeId(2), false, second(11));
        assert_eq!((peers.awaited(asked).count(), peers.next_due()), (0, Some(second(16))));
    }
}

#[test]
fn no_reader_has_events_fetched_again_for_which_there_was_no_room() {
    let mut peers = in_first_exchange();
    peers.lacked_room(NodeId(2), second(10));
    peers.end(NodeId(2), false, second(10));
    peers.hurry(second(11));
    assert_eq!((peers.awaited(second(11)).count(), peers.gaps().count(), peers.next_due()), (0, 1, Some(second(15))));
    peers.received_all(NodeId(2), &BTreeMap::new(), second(15));
    assert_eq!(peers.awaited(second(16)).count(), 1);
}

#[test]
fn no_reader_waits_for_a_manager_that_hangs_until_it_has_answered_again() {
    let is_awaited = |peers: &mut Peers, at| {
        peers.hurry(second(at));
        peers.awaited(second(at)).count() == 1
    };
    let mut peers = in_first_exchange();
    assert!(is_awaited(&mut peers, 11));
    peers.give_up(second(11));
    assert!(!is_awaited(&mut peers, 12));
    peers.end(NodeId(2), false, second(13));
    assert!(!is_awaited(&mut peers, 14));
    assert_eq!([17, 18].map(|at| peers.begin_due(second(at)).len()), [0, 1]);
    peers.end(NodeId(2), true, second(18));
    assert!(is_awaited(&mut peers, 19));
}

#[test]
fn a_silent_manager_is_a_gap_that_its_return_closes_and_its_removal_makes_final() {
    let mut peers = Peers::default();
    let look = |peers: &mut Peers, at: u64, managers| peers.observe(managers, second(at), Timestamp(at * 1000));
    let gap = |reason, since: u64, until: Option<u64>| Gap {
        reason,
        manager: "m2".to_owned(),
        since: Some(Timestamp(since * 1000)),
        until: until.map(|until| Timestamp(until * 1000)),
        ..Gap::default()
    };
    for at in [100, 200] {
        look(&mut peers, at, vec![manager(2, true)]);
        peers.received_all(NodeId(2), &BTreeMap::new(), second(at));
        assert_eq!(peers.gaps().count(), 0);
        look(&mut peers, at + 2, vec![manager(2, false)]);
        assert_eq!(peers.gaps().collect::<Vec<_>>(), [gap(GapReason::NotCopied, at - 10, None)]);
    }
    let mut restarted = Peers::new(&peers.standings(), Timestamp(250_000), second(300));
    assert_eq!(look(&mut restarted, 301, Vec::new()), []);
    assert_eq!(look(&mut restarted, 310, Vec::new()), [gap(GapReason::Lost, 190, Some(310))]);
    assert_eq!(restarted.gaps().count(), 0);

    // Another manager has settled the matter while this one was down.
    look(&mut peers, 400, vec![manager(2, true), manager(3, true)]);
    let mut restarted = Peers::new(&peers.standings(), Timestamp(400_000), second(500));
    look(&mut restarted, 501, vec![manager(3, true)]);
    restarted.received_all(NodeId(3), &BTreeMap::new(), second(501));
    assert_eq!((look(&mut restarted, 600, vec![manager(3, true)]), restarted.gaps().count()), (Vec::new(), 0));
}

#[test]
fn a_manager_that_refuses_exchanges_only_while_it_is_demoted_leaves_no_gap() {
    let gaps_after_refusing = |seconds: u64| {
        let mut peers = Peers::default();
        peers.observe(vec![manager(2, true)], second(100), Timestamp(100_000));
        peers.received_all(NodeId(2), &BTreeMap::new(), second(100));
        peers.refused(NodeId(2), second(101));
        peers.observe(Vec::new(), second(101 + seconds), Timestamp(101_000 + seconds * 1000)).len()
    };
    assert_eq!([1, 60].map(gaps_after_refusing), [0, 1]);
}

#[test]
fn a_read_waits_for_connections_only_just_after_a_start() {
    let is_connecting = |answers, at| {
        let mut peers = Peers::default();
        peers.observe(vec![manager(2, answers)], second(at), Timestamp(0));
        peers.is_connecting(second(at))
    };
    assert_eq!([is_connecting(false, 1), is_connecting(true, 1), is_connecting(false, 2)], [true, false, false]);
    // The store of a manager that joins does not list the others yet.
    assert_eq!([1, 2].map(|at| Peers::default().is_connecting(second(at))), [true, false]);
}

#[test]
fn a_manager_that_was_saved_as_older_leaves_a_gap_until_it_is_seen_again() {
    let saved = serde_json::json!({"name": "m2", "is_older": true, "missing_since": Timestamp(0)});
    let standing: super::peers::Standing = serde_json::from_value(saved).unwrap();
    let mut peers = Peers::new(&[(NodeId(2), standing)].into(), Timestamp(1000), second(1));
    peers.share(None, second(1));
    peers.hurry(second(1));
    assert_eq!(peers.begin_due(second(9)), []);
    let gap = Gap { reason: GapReason::NotRecorded, manager: "m2".to_owned(), ..Gap::default() };
    assert_eq!(peers.gaps().collect::<Vec<_>>(), std::slice::from_ref(&gap));
    let ended = peers.observe(vec![manager(2, true)], second(20), Timestamp(20_000));
    assert_eq!(ended, [Gap { until: Some(Timestamp(20_000)), ..gap }]);
    assert_eq!(peers.begin_due(second(20)).len(), 1);
}

#[test]
fn after_any_power_cut_the_history_keeps_its_order_names_what_it_lacks_and_goes_on() {
    let mut host = Host::new(1);
    let record = |host: &mut Host, number: usize| host.record(Event::new(Kind::Task, format!("{number:01000}")));
    for number in 0..90 {
        record(&mut host, number);
    }
    // The following events fill new segments, and evict old ones.
    let unsynced = UnsyncedDir::new(host.dir.path());
    for number in 90..150 {
        record(&mut host, number);
    }
    let mut with_holes = 0;
    for seed in 0..40 {
        let dir = tempfile::tempdir().unwrap();
        unsynced.cut_power(dir.path(), &mut SeededEntropy::new(seed));
        let mut booted = Host::start(dir, host.owner.clone());
        let seen = booted.read(Query::default());
        let numbers: Vec<usize> = seen.texts.iter().map(|text| text.parse().unwrap()).collect();
        assert!(numbers.is_sorted() && numbers.contains(&89), "seed {seed}: {numbers:?}");
        if numbers.windows(2).any(|pair| pair[0] + 1 != pair[1]) {
            with_holes += 1;
            assert!(!seen.gaps.is_empty(), "seed {seed}: {numbers:?}");
        }
        booted.say("booted");
        assert_eq!(booted.restart().read(Query::default()).texts.last().unwrap(), "booted");
    }
    assert!(with_holes > 0);
}
