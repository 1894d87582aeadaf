//! A manager's metrics of workloads: the `monitor` thread, and an observer among the leader's controllers.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::own_view::OwnView;
use skep_base::sys::metrics::{Gauge, Histogram, Metrics};
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Received, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_consensus::store::{State, Store};
use skep_manager::control::workload;
use skep_manager::controller::{Batch, Changed, Clock, Controller};

/// The rendered gauges that need a scan of all tasks. The `net` thread only copies the text. The default is empty.
#[derive(Debug, Default)]
pub struct Monitor {
    text: Arc<Mutex<String>>,
    /// Dropping it ends the thread.
    _running: Option<Sender<()>>,
}

impl Monitor {
    pub fn start(store: Arc<Store>, own_view: OwnView) -> io::Result<Self> {
        let (running, stopped) = bounded::<()>(1, Gauge::default());
        let monitor = Self { text: Arc::default(), _running: Some(running) };
        let text = monitor.text.clone();
        thread::spawn("monitor", move || {
            let mut seen = None;
            let mut pause = Duration::ZERO;
            while matches!(stopped.recv_until(monotonic() + pause), Received::TimedOut) {
                let began = monotonic();
                let state = store.snapshot();
                // A finding can arise without a write: a certificate expires, or the disk is full.
                let version = (state.revision(), wall_ms() / REFRESH_MS);
                if seen.replace(version) != Some(version) {
                    let fresh =
                        workload::gauges(&state, wall_ms()) + &workload::judgement_gauges(&own_view.judgement(&state));
                    *lock(&text) = fresh;
                }
                pause = (monotonic().since(began) * REST_FACTOR).max(SHORTEST_PAUSE);
            }
        })?;
        Ok(monitor)
    }

    pub fn append_to(&self, page: &mut String) {
        page.push_str(&lock(&self.text));
    }
}

/// Measures the time from a task's creation to its assignment. It writes nothing.
pub struct SchedulingObserver(Histogram);

impl SchedulingObserver {
    pub fn new(metrics: &Metrics) -> Self {
        Self(metrics.histogram("skep_scheduling_seconds"))
    }
}

impl Controller for SchedulingObserver {
    fn rebuild(&mut self, _: &State) {}

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        if let Changed::Task { old: Some(old), new: Some(new) } = change
            && old.node_id.is_none()
            && new.node_id.is_some()
        {
            self.0.record(Duration::from_millis(new.meta.updated_at.0.saturating_sub(new.meta.created_at.0)));
        }
    }

    fn reconcile(&mut self, _: &Clock, _: &State, _: &mut Batch) {}

    fn retry(&mut self) {}

    fn next_deadline(&self) -> Option<u64> {
        None
    }
}

const REFRESH_MS: u64 = 10_000;
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
/// The thread rests this many times as long as it has worked, so it takes at most 5 % of a core.
const REST_FACTOR: u32 = 20;
