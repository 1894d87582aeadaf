//! Guarantee 29 for functions: they resume on silence, and never after a refusal. `tests/system/refusals.rs` has processes and
//! containers.

#![allow(clippy::unwrap_used)]
// Only such a build can wind the clock.
#![cfg(debug_assertions)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use skep::node::recover::{Basis, Recovery};
use skep::types::Role;
use skep::types::api::Write;
use skep::types::object::{ServiceMode, ServiceSpec};
use skep_base::sys::time::wind;
use skep_embed::testing::Swarm;

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow: waits for a leader after a boot"]
fn a_resumed_function_ends_when_a_recovered_manager_turns_its_node_away() {
    let mut boxes = Boxes::start_and_stop();
    boxes.resume(1);
    Recovery::open(&boxes.dir(0), Basis::Log, None).unwrap().carry_out(None).unwrap();
    boxes.swarm.restart(0).unwrap();
    eventually("the function has ended", || boxes.running(1) == 0);
    assert!(!boxes.dir(1).join("boot-memo").exists());
}

#[test]
#[ignore = "slow: waits for a leader after two boots"]
fn certificates_that_have_expired_beyond_their_grace_stop_no_function() {
    let mut boxes = Boxes::start_and_stop();
    wind(Duration::from_secs(3 * 365 * 86_400));
    boxes.resume(0);
    // The two refuse each other throughout the second one's wait.
    boxes.resume(1);
    for index in [0, 1] {
        assert!(boxes.swarm[index].wait_until_ready(Duration::from_secs(1)).is_err());
        assert_eq!(boxes.running(index), 1);
        assert!(boxes.dir(index).join("boot-memo").exists());
    }
}

#[test]
#[ignore = "slow: waits for a leader after two boots"]
fn a_removed_node_whose_certificate_has_expired_ends_its_resumed_function() {
    for role in [Role::Manager, Role::Worker] {
        let mut boxes = Boxes::start();
        let node = boxes.swarm[2].node_id().to_string();
        if role == Role::Worker {
            let set = BTreeMap::new();
            let remove = Vec::new();
            let node = node.clone();
            boxes.write(Write::UpdateNode {
                node,
                role: Some(role),
                availability: None,
                set,
                remove,
                if_version: None,
            });
            eventually("it is a worker", || skep::node::is_worker(&boxes.dir(2)));
            boxes.swarm[2].wait_until_ready(PATIENCE).unwrap();
        }
        boxes.swarm.stop(2);
        boxes.write(Write::RemoveNode { node, force: true });
        for index in [1, 0] {
            boxes.swarm.stop(index);
        }
        wind(Duration::from_secs(200 * 86_400));
        boxes.resume(2);
        for index in [0, 1] {
            boxes.swarm.restart(index).unwrap();
        }
        eventually("the function has ended", || boxes.running(2) == 0);
        assert!(!boxes.dir(2).join("boot-memo").exists(), "{role:?}");
    }
}

struct Boxes {
    swarm: Swarm,
    /// How many functions run on each node.
    running: Vec<Arc<AtomicUsize>>,
    _clock: MutexGuard<'static, ()>,
}

impl Boxes {
    /// Returns three managers that have each run a function, and have lost their power together.
    fn start_and_stop() -> Self {
        let mut boxes = Self::start();
        for index in [2, 1, 0] {
            boxes.swarm.stop(index);
        }
        boxes
    }

    fn start() -> Self {
        static CLOCK: Mutex<()> = Mutex::new(());
        let clock = CLOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let mut running = Vec::new();
        let swarm = Swarm::start(3, |builder| {
            let count = Arc::new(AtomicUsize::new(0));
            running.push(count.clone());
            builder.boot_alone().function("fan", move |task| {
                count.fetch_add(1, SeqCst);
                while task.sleep(Duration::from_secs(1)) {}
                count.fetch_sub(1, SeqCst);
                Ok(())
            })
        })
        .unwrap();
        let fans = ServiceSpec { mode: ServiceMode::Global, ..ServiceSpec::function("fans", "fan", "") };
        swarm[0].ensure_service(fans).unwrap();
        for index in 0..3 {
            eventually("each node has its memo", || swarm[index].data_dir().join("boot-memo").exists());
        }
        Self { swarm, running, _clock: clock }
    }

    fn write(&self, write: Write) {
        self.swarm[0].client().unwrap().write(write, PATIENCE).unwrap();
    }

    fn dir(&self, index: usize) -> PathBuf {
        self.swarm[index].data_dir().to_owned()
    }

    fn running(&self, index: usize) -> usize {
        self.running[index].load(SeqCst)
    }

    fn resume(&mut self, index: usize) {
        assert_eq!(self.running(index), 0);
        self.swarm.restart(index).unwrap();
        eventually("the function has resumed", || self.running(index) == 1);
    }
}

#[track_caller]
fn eventually(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
