//! The library on real nodes in this process.

use std::sync::mpsc;
use std::time::Duration;

use super::testing::Swarm;
use super::*;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{QueryKind, WatchRequest};
use skep_base::types::map::MapWrite;
use skep_base::types::object::{RestartPolicy, Runtime, Sensitive, ServiceSpec};
use skep_base::types::workload::TaskFilter;
use skep_base::types::{Code, Kind, ObjectId};
use skep_worker::executor::{Detach, Executor, Launch, NodeInfo, Reporter};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn eventually<T>(mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = monotonic() + TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(monotonic() < deadline, "it has not happened in time");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn leader(swarm: &Swarm, among: &[usize]) -> usize {
    let leads = |index: &usize| {
        swarm[*index].core().manager().is_ok() && swarm[*index].core().monitors.changes.leadership().serving
    };
    eventually(|| among.iter().copied().find(leads))
}

/// The events of a watch, with a timeout for each.
fn events_of(map: &Map) -> impl FnMut() -> Option<Event> + use<> {
    let (sender, events) = mpsc::channel();
    let mut watch = map.watch().unwrap();
    std::thread::spawn(move || watch.try_for_each(|event| sender.send(event)));
    move || match events.recv_timeout(TIMEOUT) {
        Err(mpsc::RecvTimeoutError::Timeout) => panic!("the watch is silent"),
        event => event.ok(),
    }
}

fn value(map: &Map, key: &str) -> Option<String> {
    map.with_timeout(TIMEOUT).get(key).unwrap().map(|entry| String::from_utf8(entry.value).unwrap())
}

#[test]
fn handles_can_be_shared_between_threads() {
    fn check<T: Clone + Send + Sync>() {}
    let _ = (check::<Node>, check::<Builder>, check::<Map>, check::<Lead>, check::<TaskContext>, check::<Canceller>);
}

#[test]
fn three_nodes_count_with_swaps_and_a_watch_sees_each_step() {
    let swarm = Swarm::start(3, |builder| builder).unwrap();
    let mut next_event = events_of(&swarm[2].map("m"));
    assert_eq!(next_event(), Some(Event::All([].into())));
    std::thread::scope(|scope| {
        for index in 0..3 {
            let map = swarm[index].map("m").with_timeout(TIMEOUT);
            let other = swarm[index].map("other").with_timeout(TIMEOUT);
            scope.spawn(move || {
                for _ in 0..10 {
                    other.transaction().put("a", "1").put("b", "2").commit().unwrap().unwrap();
                    loop {
                        let old = map.get("count").unwrap();
                        let count = old.as_ref().map_or(0, |entry| entry.value[0]);
                        if map.swap("count", old.map(|entry| entry.version), [count + 1]).unwrap().is_some() {
                            break;
                        }
                    }
                }
            });
        }
    });
    for count in 1..=30 {
        assert!(
            matches!(next_event(), Some(Event::Set(key, entry)) if key == "count" && entry.value == [count]),
            "{count}"
        );
    }
    swarm[0].map("m").remove("count").unwrap();
    assert_eq!(next_event(), Some(Event::Removed("count".to_owned())));
    assert_eq!(swarm[1].map("other").list("").unwrap().into_keys().collect::<Vec<_>>(), ["a", "b"]);
    swarm[2].stop(TIMEOUT);
    assert_eq!(next_event(), None);
    assert_eq!(swarm[2].map("m").get_local("count"), Err(Error::Ended(End::Stopped)));
}

#[test]
fn an_update_that_never_wins_ends_with_its_timeout() {
    let swarm = Swarm::start(1, |builder| builder).unwrap();
    let map = swarm[0].map("m");
    let result = map.with_timeout(Duration::from_secs(3)).update("k", |_| map.put("k", "other").unwrap().to_string());
    assert_eq!(result, Err(Error::Unavailable("others have kept writing \"k\" for 3s".to_owned())));
}

#[test]
fn a_lead_moves_with_a_higher_fence_and_the_swarm_refuses_the_old_one() {
    let mut swarm = Swarm::start(3, |builder| builder).unwrap();
    let first = leader(&swarm, &[0, 1, 2]);
    let old = swarm[first].lead().unwrap();
    swarm[first].map("m").fenced(&old).put("last", "old").unwrap();
    let sleeper = std::thread::spawn({
        let old = old.clone();
        move || old.sleep(Duration::MAX)
    });
    swarm.stop(first);
    assert!(!sleeper.join().unwrap() && swarm[first].lead().is_none());

    let second = leader(&swarm, &[0, 1, 2]);
    let new = swarm[second].lead().unwrap();
    assert!(new.fence() > old.fence() && new.sleep(Duration::ZERO));
    // This write skips the node's own check, as that of a frozen leader would.
    let edits = [("last".to_owned(), Some(Sensitive(b"late".to_vec())))].into();
    let late =
        MapWrite { map: "m".to_owned(), edits, fence: Some(old.term()), is_by_program: true, ..MapWrite::default() };
    for index in (0..3).filter(|index| *index != first) {
        assert_eq!(swarm[index].core().write(late.clone(), monotonic() + TIMEOUT), Err(Error::Deposed));
    }
    assert_eq!(value(&swarm[second].map("m"), "last").as_deref(), Some("old"));
}

#[test]
#[ignore = "slow: waits for a leader twice"]
fn a_function_that_awaits_its_restart_runs_without_a_majority_and_after_a_start_alone() {
    let (sender, calls) = mpsc::channel();
    let (fail, failures) = mpsc::channel();
    let failures = std::sync::Arc::new(std::sync::Mutex::new(failures));
    let mut swarm = Swarm::start(3, |builder| {
        let sender = sender.clone();
        let failures = failures.clone();
        builder.boot_alone().function("poller", move |task| {
            sender.send(())?;
            while task.sleep(Duration::from_millis(10)) {
                if failures.lock().unwrap().try_recv() == Ok(()) {
                    return Err("no device".into());
                }
            }
            Ok(())
        })
    })
    .unwrap();
    let mut spec = ServiceSpec::function("meter", "poller", "");
    spec.task.placement.get_or_insert_default().constraints.push("node.hostname==node-1".to_owned());
    spec.task.restart = Some(RestartPolicy { delay_ms: 15_000, ..RestartPolicy::default() });
    swarm[0].ensure_service(spec).unwrap();
    calls.recv_timeout(TIMEOUT).unwrap();

    fail.send(()).unwrap();
    let mut client = swarm[1].client().unwrap();
    eventually(|| {
        let tasks = client.tasks(&TaskFilter::of_service("meter"), false, TIMEOUT).unwrap();
        tasks.iter().any(|it| it.task.status.state == skep_base::types::object::TaskState::Assigned).then_some(())
    });
    swarm[0].core().halt();
    swarm[2].core().halt();
    assert_eq!(calls.try_recv(), Err(mpsc::TryRecvError::Empty));
    calls.recv_timeout(TIMEOUT).unwrap();
    swarm.restart(1).unwrap();
    calls.recv_timeout(TIMEOUT).unwrap();
}

#[test]
fn a_node_that_starts_alone_has_the_last_write_and_runs_its_function() {
    let (sender, polls) = mpsc::channel();
    let mut swarm = Swarm::start(3, |builder| {
        let sender = sender.clone();
        builder.boot_alone().function("poller", move |task| {
            sender.send(task.map("settings").get_local("mode")?.map(|entry| entry.value))?;
            while task.sleep(Duration::MAX) {}
            Ok(())
        })
    })
    .unwrap();
    let mut spec = ServiceSpec::function("meter", "poller", "");
    spec.task.placement.get_or_insert_default().constraints.push("node.hostname==node-1".to_owned());
    swarm[0].ensure_service(spec.clone()).unwrap();
    swarm[2].ensure_service(spec).unwrap();
    assert_eq!(polls.try_iter().collect::<Vec<_>>(), [None]);
    swarm[0].map("settings").put("mode", "eco").unwrap();
    let mut next_event = events_of(&swarm[1].map("settings"));
    eventually(|| swarm[1].map("settings").get_local("mode").unwrap());

    // The watch says that the node is cut off later than the commit index is synced.
    swarm[0].core().halt();
    swarm[2].core().halt();
    while next_event().unwrap() != Event::CutOff {}
    assert!(matches!(swarm[1].map("settings").put("mode", "off"), Err(Error::Unavailable(_))));
    swarm.restart(1).unwrap();
    assert_eq!(polls.recv_timeout(TIMEOUT).unwrap(), Some(b"eco".to_vec()));

    let mut next_event = events_of(&swarm[1].map("settings"));
    assert!(matches!(next_event(), Some(Event::All(all)) if all.len() == 1));
    assert_eq!(next_event(), Some(Event::CutOff));
    swarm.restart(0).unwrap();
    assert!(matches!(next_event(), Some(Event::All(all)) if all.len() == 1));
}

struct Panicking;

impl Executor for Panicking {
    fn name(&self) -> &str {
        "panicking"
    }

    fn attach(&self, _: &NodeInfo, reporter: Reporter) -> std::io::Result<()> {
        reporter.recovered([]);
        Ok(())
    }

    fn start(&self, _: Launch) {
        std::panic::resume_unwind(Box::new("bad payload"));
    }

    fn stop(&self, _: ObjectId) {}
    fn remove(&self, _: ObjectId) {}
    fn detach(&self, _: Detach) {}
}

#[test]
fn an_error_or_a_panic_of_the_program_fails_only_its_task() {
    let swarm = Swarm::start(1, |builder| {
        let builder = builder.function("errs", |_| Err("no device".into()));
        builder.function("panics", |_| std::panic::resume_unwind(Box::new("bad index"))).executor(Panicking)
    })
    .unwrap();
    let mut of_executor = ServiceSpec::function("executor", "", "");
    of_executor.task.runtime = Runtime::Generic { kind: "panicking".to_owned(), payload: Vec::new() };
    for (mut spec, wanted) in [
        (ServiceSpec::function("errs", "errs", ""), "no device"),
        (ServiceSpec::function("panics", "panics", ""), "the function panicked: bad index"),
        (of_executor, "the panicking executor panicked in `start`: bad payload"),
    ] {
        let name = spec.annotations.name.clone();
        spec.task.restart = Some(RestartPolicy { max_attempts: 1, delay_ms: 1, ..RestartPolicy::default() });
        let result = swarm[0].ensure_service(spec);
        assert!(matches!(&result, Err(Error::NotRunning(_))), "{name}: {result:?}");
        let tasks = swarm[0].client().unwrap().tasks(&TaskFilter::of_service(&name), false, TIMEOUT).unwrap();
        assert_eq!(tasks[0].task.status.error, wanted);
    }
    swarm[0].map("m").put("still", "alive").unwrap();
}

#[test]
fn a_panic_in_the_store_ends_the_node_and_it_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Node::builder(dir.path());
    let node = builder.clone().start().unwrap();
    node.map("m").with_timeout(TIMEOUT).put("k", "before").unwrap();
    let mut next_event = events_of(&node.map("m"));
    let lead = node.lead().unwrap();

    // The poisoned lock makes each thread of the node panic that reads the store.
    let store = node.core().manager().unwrap().store.clone();
    let poison = move || store.view(|_| panic!("planted"));
    assert!(std::thread::spawn(poison).join().is_err());
    drop(node.client());
    assert!(matches!(node.wait_for_end(), End::Failed(why) if why.contains("panicked")));
    assert!(matches!(node.map("m").put("k", "after"), Err(Error::Ended(End::Failed(_)))) && !lead.is_held());
    while next_event().is_some() {}

    let node = builder.start().unwrap();
    assert_eq!(value(&node.map("m"), "k").as_deref(), Some("before"));
}

#[test]
fn a_waiting_founder_says_for_whom_and_stops_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other] = [0; 2]
        .map(|_| std::net::TcpListener::bind("127.0.77.1:0").unwrap())
        .map(|it| it.local_addr().unwrap().to_string());
    let builder = Node::builder(dir.path()).listen(&own);
    let weak = builder.clone().founders([&own, &other], "secret").start().unwrap_err();
    assert_eq!(weak.to_string(), "cannot use these founders: the secret is too weak: it cannot have 128 random bits");

    let node = builder.founders([&own, &other], "q3JxT0mYb7Zk1VwLp9RfAg==").start().unwrap();
    let wanted = format!("the node is not a member yet: waiting for the founder {other} (connection refused)");
    eventually(|| (node.wait_until_ready(Duration::ZERO) == Err(Error::Unavailable(wanted.clone()))).then_some(()));
    assert_eq!(node.map("m").get_local("k"), Err(Error::Unavailable(wanted)));
    let Err(Error::Start(in_use)) = Node::builder(dir.path().join("second")).listen(&own).start() else {
        panic!("it starts")
    };
    assert_eq!((&*in_use.why, &*in_use.hint), ("the port is in use", ""));
    node.stop(TIMEOUT);
    assert_eq!(node.wait_for_end(), End::Stopped);
}

#[test]
fn entries_are_hidden_from_calls_for_resources_and_only_a_manager_writes_unaudited() {
    let swarm = Swarm::start(1, |builder| builder).unwrap();
    swarm[0].map("m").put("k", "v").unwrap();
    let mut client = swarm[0].client().unwrap();
    assert_eq!(
        client.list(Kind::Resource, &skep_base::types::map::watch_request(None, None).filter, false, TIMEOUT).unwrap(),
        []
    );
    let id = skep_base::types::map::id("m", "k").to_string();
    assert!(client.query(QueryKind::Inspect(Kind::Resource, id), false, TIMEOUT).is_err());
    let unaudited = MapWrite { map: "m".to_owned(), is_by_program: true, ..MapWrite::default() };
    assert_eq!(client.write_map(unaudited, TIMEOUT).unwrap_err().status().code, Code::PermissionDenied);

    let node = swarm[0].node_id().to_string();
    assert_eq!(client.get_by_name(Kind::Node, &node[..1], false, TIMEOUT).unwrap().map(|it| it.id()), None);
    assert!(client.get_by_name(Kind::Node, "node-0", false, TIMEOUT).unwrap().is_some());

    // Without its node's end, this watch would reconnect for an hour.
    let watch = client.watch(WatchRequest::default(), Duration::from_secs(3600)).unwrap();
    swarm[0].stop(TIMEOUT);
    assert_eq!(watch.last().unwrap().unwrap_err().status().message, "the node has stopped");
}

#[test]
fn a_stop_waits_for_the_last_write_of_a_function_and_the_node_starts_again_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let (began, has_begun) = mpsc::channel();
    let builder = Node::builder(dir.path()).function("slow", move |task| {
        began.send(())?;
        while task.sleep(TIMEOUT) {}
        std::thread::sleep(Duration::from_millis(1500));
        task.map("m").put("last", "words")?;
        Ok(())
    });
    for deadline in [TIMEOUT, Duration::ZERO] {
        let node = builder.clone().start().unwrap();
        node.ensure_service(ServiceSpec::function("slow", "slow", "")).unwrap();
        has_begun.try_recv().unwrap();
        node.stop(deadline);
        assert!(matches!(node.wait_for_end(), End::Stopped));
        assert!(!node.core().shared().unwrap().holds_dir());
    }
    assert!(builder.start().unwrap().map("m").get("last").unwrap().is_some());
}
