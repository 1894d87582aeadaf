//! Maps and members under the faults of a test's swarm.

use std::time::Duration;

use super::testing::Swarm;
use super::tests::{TIMEOUT, eventually};
use super::{End, Error, Event, Node};

/// The names of the members that a node cannot reach, and that of its leader.
fn view_of(node: &Node) -> (Vec<String>, Option<String>) {
    let members = node.members().unwrap();
    assert_eq!(members.iter().map(|peer| &peer.name).collect::<Vec<_>>(), ["node-0", "node-1", "node-2"]);
    let lost = members.iter().filter(|peer| !peer.is_reachable).map(|peer| peer.name.clone()).collect();
    (lost, members.into_iter().find(|peer| peer.is_leader).map(|peer| peer.name))
}

#[test]
fn a_leader_that_is_cut_off_meets_each_error_of_an_outage_and_returns_after_the_heal() {
    let mut swarm = Swarm::start(3, |builder| builder).unwrap();
    let old = swarm.leader().unwrap();
    let lead = swarm[old].lead().unwrap();
    let map = swarm[old].map("m").with_timeout(TIMEOUT);
    let mut watch = map.watch().unwrap();
    assert!(matches!(watch.next(), Some(Event::All(_))));

    swarm.cut(old);
    assert!(matches!(map.put("k", "lost"), Err(Error::OutcomeUnknown(_))));
    assert!(!lead.sleep(TIMEOUT));
    assert_eq!(map.fenced(&lead).put("k", "late"), Err(Error::Deposed));
    assert_eq!(watch.next(), Some(Event::CutOff));
    let new = swarm.leader().unwrap();
    swarm[new].map("m").with_timeout(TIMEOUT).put("k", "new").unwrap();
    let name = |index| format!("node-{index}");
    eventually(|| (view_of(&swarm[new]) == (vec![name(old)], Some(name(new)))).then_some(()));
    eventually(|| matches!(view_of(&swarm[old]), (lost, None) if lost.len() == 2).then_some(()));

    swarm.restart(old).unwrap();
    assert!(matches!(swarm[old].wait_until_ready(Duration::from_secs(1)), Err(Error::Unavailable(_))));
    swarm.heal();
    swarm[old].wait_until_ready(TIMEOUT).unwrap();
    assert_eq!(swarm[old].map("m").get_local("k").unwrap().unwrap().value, b"new");
    eventually(|| matches!(view_of(&swarm[old]), (lost, Some(_)) if lost.is_empty()).then_some(()));
}

#[test]
fn concurrent_updates_count_each_success_once_also_through_a_crash() {
    let mut swarm = Swarm::start(3, |builder| builder).unwrap();
    let leader = swarm.leader().unwrap();
    // Each update appends a byte of its own, so the value shows how often each has counted.
    let threads = [0, 1, 2, 3, 4, 5].map(|thread: u8| {
        let map = swarm[usize::from(thread) % 3].map("m").with_timeout(TIMEOUT);
        let update = move |byte| (byte, map.update("k", |old| [old.unwrap_or_default(), &[byte]].concat()));
        std::thread::spawn(move || (thread * 20..thread * 20 + 20).map(update).collect::<Vec<_>>())
    });
    let survivor = swarm[(leader + 1) % 3].map("m").with_timeout(TIMEOUT);
    eventually(|| survivor.get_local("k").unwrap().filter(|entry| entry.value.len() >= 20));
    swarm.crash(leader);
    assert_eq!(swarm[leader].members(), Err(Error::Ended(End::Stopped)));

    let results: Vec<_> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    let value = survivor.get("k").unwrap().unwrap().value;
    assert!(results.iter().filter(|(_, result)| result.is_ok()).count() >= 70, "{results:?}");
    for (byte, result) in results {
        let allowed = match result {
            Ok(_) => 1..=1,
            Err(Error::OutcomeUnknown(_)) => 0..=1,
            Err(_) => 0..=0,
        };
        assert!(allowed.contains(&value.iter().filter(|it| **it == byte).count()), "{byte}: {result:?}");
    }
}

#[test]
fn an_update_is_not_tried_again_after_an_unknown_outcome() {
    let mut swarm = Swarm::start(3, |builder| builder).unwrap();
    let leader = swarm.leader().unwrap();
    let mut calls = 0;
    let result = swarm[leader].map("m").update("k", |_| {
        calls += 1;
        swarm.cut(leader);
        "new"
    });
    assert!(matches!(result, Err(Error::OutcomeUnknown(_))) && calls == 1, "{result:?} after {calls} calls");
}

#[test]
fn a_page_on_any_node_has_every_acknowledged_write() {
    let swarm = Swarm::start(3, |builder| builder).unwrap();
    let map = |index: usize| swarm[index % 3].map("m").with_timeout(TIMEOUT);
    for index in 0..9 {
        let key = format!("order/{index}");
        map(index).transaction().put(&key, "tea").put("other", "").commit().unwrap();
        assert_eq!(map(index + 1).list_after("order/", None, 5).unwrap().into_keys().collect::<Vec<_>>(), [&*key]);
        map(index + 2).remove(&key).unwrap();
    }
    assert!(matches!(swarm[0].map("").list_after("", None, 1), Err(Error::Invalid(_))));
}

/// `Lead::sleep` relies on this to see a stop while no majority answers.
#[test]
fn a_wait_for_a_majority_can_be_abandoned_before_its_deadline() {
    let mut swarm = Swarm::start(3, |builder| builder).unwrap();
    let leader = swarm.leader().unwrap();
    swarm.cut(leader);
    let node = swarm[leader].clone();
    let deadline = skep_base::sys::time::monotonic() + Duration::from_secs(3600);
    let wait = std::thread::spawn(move || node.core().barrier_unless(deadline, &|| true));
    eventually(|| wait.is_finished().then_some(()));
    assert!(matches!(wait.join().unwrap(), Err(Error::Unavailable(_))));
}
