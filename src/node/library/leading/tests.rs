//! The leader's work and the stop, on real nodes in this process.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use crate::library::testing::Swarm;
use crate::library::tests::{TIMEOUT, eventually};
use crate::library::{End, Error, Lead, Node};
use skep_base::types::api::{Admin, Call, QueryKind};
use skep_base::types::object::{ServiceMode, ServiceSpec};
use skep_base::types::workload::TaskFilter;

type WorkResult = Result<(), Box<dyn std::error::Error>>;

/// A stop that waits this long for anything fails the test, whose patience is shorter.
const HOUR: Duration = Duration::from_secs(3600);

fn lead_with(node: &Node, mut work: impl FnMut(&Node, &Lead) -> WorkResult + Send + 'static) -> JoinHandle<End> {
    let node = node.clone();
    spawn(move || node.while_leading(|lead| work(&node, lead)))
}

fn result_of<T>(thread: JoinHandle<T>) -> T {
    eventually(|| thread.is_finished().then_some(()));
    thread.join().unwrap()
}

#[test]
fn an_error_and_a_panic_pass_the_lead_round_once_and_then_the_leader_retries_in_place() {
    let swarm = Swarm::start(3, |builder| builder).unwrap();
    let first = swarm.leader().unwrap();
    let (sender, runs) = mpsc::channel();
    let threads = [0, 1, 2].map(|index| {
        let sender = sender.clone();
        let mut is_first_run = index == first;
        lead_with(&swarm[index], move |node, lead| {
            // The nodes learn of each other's work from their pings.
            if std::mem::take(&mut is_first_run) {
                node.sleep(Duration::from_secs(3));
            }
            sender.send((index, lead.fence()))?;
            if index == first {
                return Err("no uplink".into());
            }
            std::panic::resume_unwind(Box::new("bad index"))
        })
    });
    let runs = [0; 5].map(|_| runs.recv_timeout(TIMEOUT).unwrap());
    let mut round = runs[..3].iter().map(|(index, _)| *index).collect::<Vec<_>>();
    round.sort();
    assert_eq!(round, [0, 1, 2], "{runs:?}");
    assert!(runs[3].0 == first && runs[4] == runs[3], "{runs:?}");
    drop(swarm);
    assert_eq!(threads.map(result_of), [const { End::Stopped }; 3]);
}

#[test]
fn the_closure_of_a_deposed_leader_wakes_and_writes_only_what_it_has_left_unfenced() {
    let swarm = Swarm::start(3, |builder| builder).unwrap();
    let (sender, steps) = mpsc::channel();
    let (began, has_begun) = mpsc::channel();
    // Only this node has work, so the lead comes to it.
    let index = (swarm.leader().unwrap() + 1) % 3;
    lead_with(&swarm[index], move |node, lead| {
        began.send(lead.swarm().to_owned())?;
        while node.sleep(HOUR) {}
        let map = node.map("m").with_timeout(TIMEOUT);
        node.wait_until_ready(TIMEOUT)?;
        let of_other_thread = std::thread::scope(|threads| threads.spawn(|| map.put("k", "1")).join().unwrap());
        Ok(sender.send([map.put("k", "2"), map.unfenced().put("k", "3"), of_other_thread].map(|it| it.map(drop)))?)
    });
    let mut client = swarm[index].client().unwrap();
    assert_eq!(has_begun.recv_timeout(TIMEOUT).unwrap(), client.hello().cluster_id.to_string());
    client.call(Call::Admin, &Admin::Transfer { to: None }, TIMEOUT).unwrap();
    assert_eq!(steps.recv_timeout(TIMEOUT).unwrap(), [Err(Error::Deposed), Ok(()), Ok(())]);
}

#[test]
fn work_that_is_done_runs_again_only_in_the_next_lead() {
    let mut swarm = Swarm::start(2, |builder| builder).unwrap();
    let leader = swarm.leader().unwrap();
    let (sender, fences) = mpsc::channel();
    lead_with(&swarm[leader], move |_, lead| Ok(sender.send(lead.fence())?));
    let first = fences.recv_timeout(TIMEOUT).unwrap();

    // The other node gives back any lead that it gets.
    lead_with(&swarm[1 - leader], |_, _| Err("no uplink".into()));
    let lead = swarm[leader].lead().unwrap();
    swarm.cut(leader);
    assert!(!lead.sleep(TIMEOUT));
    swarm.heal();
    assert!(fences.recv_timeout(TIMEOUT).unwrap() > first);
}

#[test]
fn a_stop_ends_both_sleeps_and_keeps_the_lead_until_the_work_has_returned() {
    let swarm = Swarm::start(3, |builder| builder).unwrap();
    let leader = swarm.leader().unwrap();
    let (began, has_begun) = mpsc::channel();
    let (finish, may_finish) = mpsc::channel();
    let work = lead_with(&swarm[leader], move |node, lead| {
        began.send(())?;
        while lead.sleep(HOUR) {}
        may_finish.recv()?;
        node.map("m").with_timeout(TIMEOUT).fenced(lead).put("last", "words")?;
        Err("an error during a stop is no failure".into())
    });
    has_begun.recv_timeout(TIMEOUT).unwrap();
    assert!(swarm[leader].sleep(Duration::ZERO));
    let node = swarm[leader].clone();
    let stop = spawn(move || node.stop(HOUR));

    assert!(!swarm[leader].sleep(TIMEOUT) && swarm[leader].lead().is_none());
    assert_eq!(swarm.leader(), Ok(leader));
    finish.send(()).unwrap();
    result_of(stop);
    assert_eq!(result_of(work), End::Stopped);
    assert!(swarm[swarm.leader().unwrap()].map("m").with_timeout(TIMEOUT).get("last").unwrap().is_some());
}

#[test]
fn a_stop_gives_up_on_work_that_hangs() {
    let swarm = Swarm::start(1, |builder| builder).unwrap();
    let (began, has_begun) = mpsc::channel();
    let (finish, may_finish) = mpsc::channel();
    let work = lead_with(&swarm[0], move |_, lead| {
        began.send(lead.clone())?;
        Ok(may_finish.recv()?)
    });
    let lead = has_begun.recv_timeout(TIMEOUT).unwrap();
    let node = swarm[0].clone();
    result_of(spawn(move || node.stop(Duration::from_millis(200))));
    assert!(!lead.is_held());
    finish.send(()).unwrap();
    assert_eq!(result_of(work), End::Stopped);
}

#[test]
fn a_stop_does_not_wait_for_its_own_thread() {
    let swarm = Swarm::start(1, |builder| builder).unwrap();
    let work = lead_with(&swarm[0], |node, _| {
        node.stop(HOUR);
        Ok(())
    });
    assert_eq!(result_of(work), End::Stopped);

    let own = Arc::new(std::sync::OnceLock::<Node>::new());
    let (stopped, has_stopped) = mpsc::channel();
    let swarm = Swarm::start(1, |builder| {
        let own = own.clone();
        let stopped = stopped.clone();
        builder.function("stops", move |_| {
            own.wait().stop(HOUR);
            Ok(stopped.send(())?)
        })
    })
    .unwrap();
    own.set(swarm[0].clone()).unwrap();
    assert_eq!(swarm[0].ensure_service(ServiceSpec::function("s", "stops", "")), Err(Error::Ended(End::Stopped)));
    has_stopped.recv_timeout(TIMEOUT).unwrap();
}

#[test]
fn no_call_outlives_its_node_although_the_function_of_one_box_keeps_failing() {
    let is_broken = Arc::new(AtomicBool::new(false));
    let mut count = 0;
    let mut swarm = Swarm::start(3, |builder| {
        count += 1;
        let is_last = count == 3;
        let is_broken = is_broken.clone();
        builder.function("fan", move |task| {
            while !(is_last && is_broken.load(SeqCst)) {
                if !task.sleep(Duration::from_millis(20)) {
                    return Ok(());
                }
            }
            Err("the fan is gone".into())
        })
    })
    .unwrap();
    let fans = ServiceSpec { mode: ServiceMode::Global, ..ServiceSpec::function("fans", "fan", "") };
    swarm[0].ensure_service(fans.clone()).unwrap();
    is_broken.store(true, SeqCst);
    let mut client = swarm[1].client().unwrap();
    eventually(|| {
        let tasks = client.tasks(&TaskFilter::of_service("fans"), false, TIMEOUT).unwrap();
        tasks.iter().any(|it| it.task.status.error == "the fan is gone").then_some(())
    });

    // The new label shows that the call has written its spec, and waits for the tasks.
    let mut labelled = fans;
    labelled.annotations.labels.insert("waits".to_owned(), String::new());
    let node = swarm[0].clone();
    let caller = spawn(move || node.ensure_service(labelled));
    eventually(|| {
        let summary = client.service("fans", false, TIMEOUT).unwrap();
        summary.service.spec.annotations.labels.contains_key("waits").then_some(())
    });
    // A call that went on with the next node in this directory would end with `NotRunning`.
    swarm.restart(0).unwrap();
    assert_eq!(result_of(caller), Err(Error::Ended(End::Stopped)));

    swarm.crash(1);
    let error = result_of(spawn(move || client.query(QueryKind::Status, true, HOUR))).unwrap_err();
    assert_eq!(error.status().message, "the node has stopped");
}
