//! Runs each delivery attempt on its own thread. Also saves to disk which outage alerts this manager has sent.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::jobs::{Job, Outcome, Runner};
use super::outage::{ManagerView, Outage};
use super::send::{Timeouts, send};
use crate::controller::{JobThreads, Now};
use skep_base::history::Recorder;
use skep_base::outbound::proxy::Proxies;
use skep_base::sys::files::{self, RealDisk};
use skep_base::sys::metrics::Counter;
use skep_base::sys::mutex::lock;
use skep_base::types::receiver::Delivery;
use skep_base::types::{NodeId, ObjectId};
use skep_consensus::store::State;

/// The file in the data directory that says which receivers were told of an outage. It contains no URL.
///
/// The file is removed once those receivers have been told that the outage is over.
pub const OUTAGE_FILE: &str = "outage.json";
/// The name of the threads that deliver messages.
pub const THREAD_NAME: &str = "alert";

/// Delivers the messages of one `Notifier` or `Outage`.
///
/// An attempt that is still running when the runner is dropped ends at its timeout, and its outcome is discarded.
pub struct DeliveryRunner {
    /// The threads of the running attempts, by the id of their receiver.
    threads: JobThreads<ObjectId, Outcome>,
    /// Reads this host's present settings for HTTP proxies.
    proxies: fn() -> Proxies,
    peers: Peers,
    /// Counts the attempts that have failed.
    failures: Counter,
}

/// Lets managers without a leader ask each other which receivers have been told of the outage.
///
/// All clones of a `Peers` share the same state.
#[derive(Clone, Default)]
pub struct Peers(Arc<PeersState>);

/// Runs the [`Outage`] state machine, and saves its state in `OUTAGE_FILE`.
pub struct OutageWatch {
    machine: Outage,
    peers: Peers,
    path: PathBuf,
    /// The deliveries that were last written to the file.
    saved: Vec<Delivery>,
}

#[derive(Default)]
struct PeersState {
    /// The ids of the receivers that have been told of the outage, as far as this manager knows.
    told: Mutex<BTreeSet<ObjectId>>,
    /// The function that asks the other managers whether a receiver has been told. `Peers::serve_with` sets it.
    ask: OnceLock<Box<dyn Fn(ObjectId) -> bool + Send + Sync>>,
}

impl DeliveryRunner {
    /// Creates a runner that calls `wake` whenever an attempt has ended.
    ///
    /// `wake` must not hold anything that keeps the controllers' thread from ending.
    pub fn new(
        wake: impl Fn() + Send + Sync + 'static,
        proxies: fn() -> Proxies,
        peers: Peers,
        failures: Counter,
    ) -> Self {
        Self { threads: JobThreads::new(THREAD_NAME, wake), proxies, peers, failures }
    }
}

impl Runner for DeliveryRunner {
    fn start(&mut self, job: Job) {
        let id = job.receiver.id;
        let proxies = self.proxies;
        let peers = self.peers.clone();
        let failures = self.failures.clone();
        let run = move || {
            if job.must_ask_peers() && peers.ask(id) {
                return Outcome::SentByPeer;
            }
            let outcome = send(&job, &proxies(), Timeouts::STANDARD);
            if matches!(outcome, Outcome::Failed { .. } | Outcome::SentExcept(_)) {
                failures.add(1);
            }
            outcome
        };
        if let Err(error) = self.threads.spawn(id, run) {
            self.failures.add(1);
            self.threads.report(id, Outcome::failed(format!("the manager cannot start a thread: {error}")));
        }
    }

    fn take_ended(&mut self) -> Vec<(ObjectId, Outcome)> {
        self.threads.take_events()
    }

    fn has_ended(&self) -> bool {
        self.threads.has_events()
    }
}

impl Peers {
    /// Sets the function that asks the other managers about a receiver.
    ///
    /// `ask` blocks, and returns true if [`Self::has_told`] is true on any manager that can be reached.
    pub fn serve_with(&self, ask: impl Fn(ObjectId) -> bool + Send + Sync + 'static) {
        self.0.ask.get_or_init(|| Box::new(ask));
    }

    /// Returns whether the receiver has been told that there is no leader now, as far as this manager knows.
    pub fn has_told(&self, receiver: ObjectId) -> bool {
        lock(&self.0.told).contains(&receiver)
    }

    /// Asks the other managers whether the receiver has been told. Returns false until `serve_with` has been called.
    fn ask(&self, receiver: ObjectId) -> bool {
        self.0.ask.get().is_some_and(|ask| ask(receiver))
    }
}

impl OutageWatch {
    /// The pause between two calls of `step`. No calls are needed while the watch is idle and there is no trouble.
    pub const PERIOD: Duration = Duration::from_secs(1);

    /// Creates the watch with the state that is saved in `data_dir`. A missing or damaged file counts as empty.
    pub fn open(here: NodeId, data_dir: &Path, runner: DeliveryRunner, history: Recorder) -> Self {
        let path = data_dir.join(OUTAGE_FILE);
        let peers = runner.peers.clone();
        let json = files::read(&RealDisk, &path).unwrap_or_default();
        let saved: Vec<Delivery> = serde_json::from_slice(&json).unwrap_or_default();
        Self { machine: Outage::new(here, Box::new(runner), history, saved.clone()), peers, path, saved }
    }

    pub fn is_idle(&self) -> bool {
        self.machine.is_idle()
    }

    /// Runs one step of the `Outage`, and saves its state if the step has changed it.
    pub fn step(&mut self, now: Now, state: &State, view: ManagerView<'_>) {
        self.machine.step(now, state, view);
        *lock(&self.peers.0.told) = self.machine.told(now.monotonic_ms);
        let to_save = self.machine.to_save();
        if to_save == self.saved {
            return;
        }
        if let Err(error) = self.save(&to_save) {
            warn!("cannot update {}, so a restart may repeat an alert or lose its end: {error}", self.path.display());
        }
        self.saved = to_save;
    }

    /// Replaces the file, or removes it if there are no deliveries.
    fn save(&self, deliveries: &[Delivery]) -> std::io::Result<()> {
        if !deliveries.is_empty() {
            files::replace(&RealDisk, &self.path, serde_json::json!(deliveries).to_string().as_bytes())
        } else if self.path.exists() {
            std::fs::remove_file(&self.path)
        } else {
            Ok(())
        }
    }
}
