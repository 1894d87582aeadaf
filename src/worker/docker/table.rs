//! All tasks of the executor, and the thread that gives those that are due to the pools.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::boot::Boot;
use super::collect::Collector;
use super::engine::{Engine, EngineError};
use super::health::HealthEvents;
use super::log_limits::LogLimits;
use super::networks::Networks;
use super::pull::Pulls;
use super::record::{Record, Records};
use super::task::{Next, Order, Step, Task};
use crate::executor::pool::{Limits, Pool};
use crate::executor::{Launch, NodeInfo, Reporter};
use crate::linux::freezer::Freezer;
use crate::shim::layout::Layout;
use crate::shim::{Call, ShimHandle};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;

/// What the executor's threads share.
pub struct Shared {
    pub node: NodeInfo,
    pub boot: Boot,
    /// The node's Docker API.
    pub api_socket: Option<PathBuf>,
    pub shim: ShimHandle,
    pub reporter: Reporter,
    pub records: Records,
    pub networks: Networks,
    pub log_limits: LogLimits,
    pub health_events: HealthEvents,
    pub pulls: Pulls,
    pub collector: Collector,
    pub probes: Pool,
    starts: Pool,
    steps: Pool,
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
pub struct Table {
    pub entries: BTreeMap<ObjectId, Entry>,
    /// The engine that answered last.
    pub engine: Option<Arc<Engine>>,
    /// Why that engine does not answer now.
    pub outage: Option<String>,
    /// All tasks must be gone soon, so they get little time to stop.
    pub is_hurried: bool,
    /// The threads must end.
    pub is_detached: bool,
}

pub struct Entry {
    /// `None` while a step has it.
    task: Option<Box<Task>>,
    /// A copy of the task's record as it was last published.
    pub record: Record,
    pub order: Order,
    /// The container may have changed, and must be inspected.
    is_stale: bool,
    /// An event has said that the container was asked to stop.
    pub was_signalled: bool,
    due: Option<Instant>,
    /// A request to restart the task, until the next step takes it.
    next_run: Option<Box<Launch>>,
}

impl Shared {
    pub fn new(node: &NodeInfo, api_socket: Option<PathBuf>, shim: ShimHandle, reporter: Reporter) -> Self {
        Self {
            node: node.clone(),
            boot: Boot::current(),
            api_socket,
            networks: Networks::new(node, shim.clone()),
            shim,
            reporter,
            records: Records::of(&node.data_dir),
            log_limits: LogLimits::default(),
            health_events: HealthEvents::default(),
            pulls: Pulls::new(PULLS),
            collector: Collector::default(),
            probes: Pool::new("health-check", PROBES),
            starts: Pool::new("container-start", STARTS),
            steps: Pool::new("container", STEPS),
            table: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    pub fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    pub fn freezer(&self) -> Freezer {
        Layout::of(&self.node.data_dir).freezer()
    }

    /// Has the shim end the pause of a backup, if this task is in one.
    pub fn thaw(&self, task: ObjectId) {
        if self.freezer().is_paused(task) {
            self.shim.notify(Call::Thaw(task));
        }
    }

    /// Changes the table, and wakes the threads that wait for it.
    pub fn update<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let result = change(&mut self.table());
        self.changed.notify_all();
        result
    }

    /// Returns whether the table came to meet `condition` in time.
    pub fn wait_until(&self, timeout: Duration, condition: impl Fn(&Table) -> bool) -> bool {
        let waited = self.changed.wait_timeout_while(self.table(), timeout, |table| !condition(table));
        waited.is_ok_and(|(_, result)| !result.timed_out())
    }

    /// Gives a task a step soon.
    pub fn wake(&self, id: ObjectId) {
        self.update(|table| table.entries.get_mut(&id).map(Entry::wake));
    }

    /// Makes a task's record known to the other threads, and its status to the task manager.
    pub fn publish(&self, id: ObjectId, record: &Record) {
        // Under the lock, so that `Reporter::recovered` does not replace the status with an older one.
        let mut table = self.table();
        let Some(entry) = table.entries.get_mut(&id) else { return };
        if entry.order != Order::Remove && entry.record.status != record.status {
            self.reporter.status_with_details(id, record.status.clone().into());
        }
        entry.record = record.clone();
    }

    /// The thread `containers`.
    pub fn dispatch(self: &Arc<Self>) {
        let mut table = self.table();
        while !table.is_detached {
            let mut timeout = self.submit_due(&mut table).since(monotonic());
            if [&self.starts, &self.steps, &self.probes, &self.pulls.pool].map(Pool::resume).contains(&true) {
                timeout = timeout.min(RESUME_PAUSE);
            }
            table = self.changed.wait_timeout(table, timeout).expect("no code panics while it holds this lock").0;
        }
    }

    /// Returns when the next task is due.
    fn submit_due(self: &Arc<Self>, table: &mut Table) -> Instant {
        let now = monotonic();
        let mut next = now + LONGEST_WAIT;
        if table.engine.is_none() {
            return next;
        }
        for entry in table.entries.values_mut() {
            let is_new = entry.record.status.state < TaskState::Starting;
            // Without the engine a new task is rejected, and the others wait.
            if !is_new && table.outage.is_some() {
                continue;
            }
            let Some(due) = entry.due else { continue };
            if due > now {
                next = next.min(due);
            } else if let Some(task) = entry.task.take() {
                let status = &entry.record.status;
                let is_start =
                    entry.order == Order::Run && status.state <= TaskState::Starting && status.process.is_none();
                let shared = self.clone();
                let pool = if is_start { &self.starts } else { &self.steps };
                pool.submit(entry.record.group(), move || shared.run_step(task));
            }
        }
        next
    }

    fn run_step(self: &Arc<Self>, mut task: Box<Task>) {
        let id = task.id;
        let Some((step, is_stale)) = self.begin_step(&mut task) else { return };
        task.is_stale |= is_stale;
        let next = task.advance(&step).unwrap_or_else(|error| {
            match error {
                // An outage is logged once for all tasks.
                EngineError::Refused { message, .. } if message != task.refusal => {
                    warn!("the engine refuses a request for task {id}, which is repeated: {message}");
                    task.refusal = message;
                }
                error => debug!("task {id} is tried again: {error}"),
            }
            task.is_stale = true;
            Next::after(RETRY_PAUSE)
        });
        self.update(|table| match (next, table.entries.get_mut(&id)) {
            (Next::Deleted, _) | (_, None) => drop(table.entries.remove(&id)),
            (Next::At(time), Some(entry)) => {
                entry.task = Some(task);
                entry.due = entry.due.or(Some(time));
            }
            (Next::OnChange, Some(entry)) => entry.task = Some(task),
        });
    }

    /// `None` if the executor is detached.
    fn begin_step(self: &Arc<Self>, task: &mut Task) -> Option<(Step<'_>, bool)> {
        let mut table = self.table();
        if table.is_detached {
            return None;
        }
        let engine = table.engine.clone()?;
        let outage = table.outage.clone();
        let is_hurried = table.is_hurried;
        let entry = table.entries.get_mut(&task.id)?;
        entry.due = None;
        if let Some(launch) = entry.next_run.take()
            && task.plan_restart(launch)
        {
            entry.was_signalled = false;
        }
        Some((
            Step { shared: self, engine, outage, is_hurried, order: entry.order, was_signalled: entry.was_signalled },
            std::mem::take(&mut entry.is_stale),
        ))
    }
}

impl Table {
    /// Adds a task unless it is known.
    pub fn insert(&mut self, task: Task) {
        self.entries.entry(task.id).or_insert_with(|| Entry {
            record: task.record.clone(),
            task: Some(Box::new(task)),
            order: Order::Run,
            is_stale: false,
            was_signalled: false,
            due: Some(Instant::default()),
            next_run: None,
        });
    }
}

impl Entry {
    /// An order never goes back.
    pub fn command(&mut self, order: Order) {
        self.order = self.order.max(order);
        self.wake();
    }

    pub fn restart(&mut self, launch: Launch) {
        self.next_run = Some(Box::new(launch));
        self.wake();
    }

    pub fn mark_stale(&mut self) {
        self.is_stale = true;
        self.wake();
    }

    pub fn wake(&mut self) {
        self.due = Some(Instant::default());
    }
}

// More recent calls do not make an engine faster. A job has one descriptor, and a health check two, so all pools together have
// at most 200.
const STARTS: Limits = Limits { recent: 8, threads: 32 };
const STEPS: Limits = Limits { recent: 8, threads: 32 };
const PROBES: Limits = Limits { recent: 16, threads: 64 };
const PULLS: Limits = Limits { recent: 4, threads: 8 };
const RESUME_PAUSE: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(10);
