//! The checker's calls through the library's `Map`, on the nodes of a test's swarm.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::history::{self, Outcome};
use super::{CALL_TIMEOUT, Clients, StopOnDrop};
use crate::command::eventually;
use skep::testing::Swarm;
use skep::{Entry, Error, Map};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};

#[test]
fn writes_through_a_map_are_linearizable_also_when_their_outcome_is_unknown() {
    endure(Duration::ZERO);
}

#[test]
#[ignore = "slow: three minutes of faults"]
fn writes_through_a_map_stay_linearizable_through_three_minutes_of_faults() {
    endure(Duration::from_secs(180));
}

/// Brings each kind of fault upon the leader, and then random faults upon random nodes until `duration` is over.
fn endure(duration: Duration) {
    let mut swarm = Swarm::start(3, |builder| builder).unwrap();
    let map_of = |swarm: &Swarm, index: usize| swarm[index].map("settings").with_timeout(CALL_TIMEOUT);
    let maps = [0, 1, 2].map(|index| Mutex::new(map_of(&swarm, index)));
    let clients = Clients::default();
    let await_writes = || {
        let wanted = clients.acknowledged.load(Relaxed) + 20;
        eventually("the swarm takes writes", || (clients.acknowledged.load(Relaxed) >= wanted).then_some(()));
    };
    let began = Instant::now();
    let mut faults = 0;
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&clients);
        for map in maps.iter().chain(&maps) {
            scope.spawn(|| work(&clients, map));
        }
        await_writes();
        // A leader may notice a cut before the next write, and refuse it. So the faults go on until one was in doubt.
        let lacks_doubt = |faults| faults < 100 && count_unknown(&clients) == 0;
        while faults < 4 || began.elapsed() < duration || lacks_doubt(faults) {
            let random = OsEntropy.next_u64();
            let is_in_turn = faults < 4 || lacks_doubt(faults);
            let index =
                if is_in_turn || random & 1 == 0 { swarm.leader().unwrap() } else { (random >> 16) as usize % 3 };
            let fault = if is_in_turn { faults % 4 } else { (random >> 8) % 4 };
            match fault {
                0 => swarm.crash(index),
                1 => swarm.stop(index),
                _ => swarm.cut(index),
            }
            // A leader that is cut off takes this write into its log, and cannot learn what becomes of it.
            write(&clients, &map_of(&swarm, index), None);
            // The last kind of cut heals at once, so that the writes in doubt can still take effect.
            if fault < 3 {
                await_writes();
            }
            swarm.heal();
            if fault < 2 {
                swarm.restart(index).unwrap();
                *maps[index].lock().unwrap() = map_of(&swarm, index);
            }
            swarm[index].wait_until_ready(Duration::from_secs(60)).unwrap();
            await_writes();
            faults += 1;
        }
    });

    // A write whose outcome was unknown comes before this one, or never.
    eventually("the last write is taken", || write(&clients, &map_of(&swarm, 0), None).then_some(()));
    let check = || {
        let calls = clients.calls.lock().unwrap();
        history::check_linearizable(&calls, &history::versions(&calls, &[]))
    };
    check().unwrap();
    let unknown = count_unknown(&clients);
    println!("{faults} faults, {} calls, {unknown} unknown outcomes", clients.calls.lock().unwrap().len());
    assert!(unknown > 0, "no outcome was unknown");

    // The planted fault: a node that is cut off answers from its own copy.
    swarm.cut(0);
    eventually("the majority takes a write", || write(&clients, &map_of(&swarm, 1), None).then_some(()));
    read(&clients, || map_of(&swarm, 0).get_local("key")).unwrap();
    let found = check().unwrap_err();
    assert!(found.starts_with("Read"), "{found}");
}

fn count_unknown(clients: &Clients) -> usize {
    let calls = clients.calls.lock().unwrap();
    calls.iter().filter(|call| matches!(call.outcome, Outcome::Unknown { .. })).count()
}

fn work(clients: &Clients, map: &Mutex<Map>) {
    while !clients.must_stop.load(Relaxed) {
        std::thread::sleep(Duration::from_millis(10));
        let map = map.lock().unwrap().clone();
        // Half of the writes need no read, and so also begin while no read succeeds.
        let is_swap = OsEntropy.next_u64().is_multiple_of(2);
        let expected = if is_swap { read(clients, || map.get("key")) } else { None };
        write(clients, &map, expected);
    }
}

fn read(clients: &Clients, get: impl FnOnce() -> Result<Option<Entry>, Error>) -> Option<u64> {
    let began = Instant::now();
    let of_entry = |entry: Entry| (entry.version, str::from_utf8(&entry.value).unwrap().parse().unwrap());
    let (version, value) = get().ok()?.map_or((0, 0), of_entry);
    clients.record(began, Outcome::Read { version, value });
    Some(version)
}

fn write(clients: &Clients, map: &Map, expected: Option<u64>) -> bool {
    let value = clients.next_value();
    let began = Instant::now();
    let result = match expected {
        Some(version) => map.swap("key", (version > 0).then_some(version), value.to_string()),
        None => map.put("key", value.to_string()).map(Some),
    };
    let outcome = match result {
        Ok(Some(version)) => Outcome::Written { value, expected, version },
        Ok(None) => Outcome::Overtaken { value, expected: expected.unwrap() },
        Err(Error::OutcomeUnknown(_)) => Outcome::Unknown { value },
        Err(_) => Outcome::Refused { value },
    };
    clients.record_write(began, outcome)
}
