//! Keeps the figures of this node's sites and services for 24 hours.
//!
//! A short-lived thread reads the shim's counters every 30 seconds, and only while the node has a task or is an entry node.
//! Nothing is written to disk, so a restart of the daemon forgets the figures.

mod memory;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use self::memory::{Memory, Reading};
use super::reach;
use crate::executor::access::Helpers;
use crate::https::client::ShimClient;
use crate::https::protocol::{Request, Response};
use crate::linux::budget::Pool;
use crate::shim::layout::Layout;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::ObjectId;
use skep_base::types::workload::stream::TaskUsage;
use skep_base::types::workload::trend::{HOUR, Subject, Trend};

/// The figures that a [`Recorder`] has gathered. Any thread may use a clone.
#[derive(Clone, Default)]
pub struct Trends(Arc<Mutex<Memory>>);

impl Trends {
    pub fn of(&self, subject: &Subject) -> Trend {
        lock(&self.0).trend(subject)
    }
}

pub struct Recorder {
    pub trends: Trends,
    https_socket: PathBuf,
    /// The step of the last reading. Steps follow the wall clock, so that all nodes read at about the same time.
    step: u64,
    threads: Pool,
}

impl Recorder {
    pub fn new(data_dir: &Path) -> Self {
        let https_socket = Layout::of(data_dir).https_socket();
        Self { trends: Trends::default(), https_socket, step: current_step(), threads: Pool::new(1) }
    }

    pub fn is_due(&self) -> bool {
        current_step() != self.step
    }

    /// Begins a reading, and does not block. `tasks` has the service's name for each running task.
    pub fn record(&mut self, tasks: BTreeMap<ObjectId, String>, helpers: Option<Helpers>, is_entry_node: bool) {
        self.step = current_step();
        // The counters have grown during the step that has just ended.
        let time_s = self.step.saturating_sub(1) * HOUR.step_s;
        let helpers = if tasks.is_empty() { None } else { helpers };
        if helpers.is_none() && !is_entry_node {
            lock(&self.trends.0).record(time_s, Reading::default());
            return;
        }
        let Some(claim) = self.threads.claim(1) else { return };
        let https_socket = is_entry_node.then(|| self.https_socket.clone());
        let trends = self.trends.clone();
        let spawned = thread::spawn("trends", move || {
            let mut result = read(&tasks, helpers.clone(), https_socket.clone());
            if result.as_ref().is_ok_and(|reading| lock(&trends.0).note_new_tasks(reading)) {
                std::thread::sleep(FIRST_INTERVAL);
                result = read(&tasks, helpers, https_socket);
            }
            match result {
                Ok(reading) => lock(&trends.0).record(time_s, reading),
                Err(error) => debug!("the plots get a gap: {error}"),
            }
            drop(claim);
        });
        if let Err(error) = spawned {
            debug!("the plots get a gap: {error}");
        }
    }
}

fn read(
    tasks: &BTreeMap<ObjectId, String>,
    helpers: Option<Helpers>,
    https_socket: Option<PathBuf>,
) -> io::Result<Reading> {
    let mut reading = Reading { at: monotonic(), ..Reading::default() };
    if let Some(socket) = https_socket {
        let response = ShimClient::new(socket).call(&Request::Traffic)?;
        if let Response::Traffic(traffic) = response {
            reading.traffic = Some(traffic);
        }
    }
    if let Some(helpers) = helpers {
        for (task, usage) in reach::usage(&helpers, tasks.keys().copied().collect())? {
            if let Some(service) = tasks.get(&task) {
                reading.tasks.insert(task, (service.clone(), TaskUsage::of(task, &usage)));
            }
        }
    }
    Ok(reading)
}

fn current_step() -> u64 {
    wall_ms() / 1000 / HOUR.step_s
}

/// A new task's use of the processor is measured over this time.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
