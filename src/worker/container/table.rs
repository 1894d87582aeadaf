//! The tasks of the executor, and what the shim reports of them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::events::Events;
use super::images::{Fetch, Images};
use super::networks::Networks;
use crate::executor::choice;
use crate::executor::status::{Status, next_timestamp};
use crate::executor::{Launch, NodeInfo, Reporter};
use crate::oci::bundle::{Bundle, Plan};
use crate::oci::runtime;
use crate::shim::layout::{self, Layout};
use crate::shim::{Call, ContainerObserver, ShimHandle};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;
use skep_base::sys::wake::Wake;
use skep_base::types::object::TaskState;
use skep_base::types::workload::details::TaskError;
use skep_base::types::workload::wording::reports::BUILTIN;
use skep_base::types::{ObjectId, Timestamp};

/// What the executor's threads share.
pub struct Shared {
    pub node: NodeInfo,
    /// The node's Docker API.
    pub api_socket: PathBuf,
    pub shim: ShimHandle,
    pub images: Arc<Images>,
    pub networks: Networks,
    /// Chosen for the first task.
    pub runtime: Mutex<Option<PathBuf>>,
    /// Wakes the thread `containers`.
    pub wake_tasks: Wake,
    /// Wakes the thread `overlays`.
    pub wake_networks: Wake,
    reporter: Reporter,
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
pub struct Table {
    pub entries: BTreeMap<ObjectId, Entry>,
    pub events: Events,
    /// The shim has named its tasks, and has not been lost since.
    pub is_connected: bool,
    /// What the machine lacks, as last reported.
    missing: Option<String>,
    /// The threads must end.
    pub is_detached: bool,
}

pub struct Entry {
    pub stage: Stage,
    pub status: Status,
    pub plan: Option<Arc<Plan>>,
    pub must_stop: bool,
    /// The task manager has forgotten the task, which is deleted once it has ended.
    pub is_removed: bool,
    /// The time of the last end that the shim has reported. Until the shim has restarted the task, it still reports that end.
    shim_end_ms: Option<u64>,
}

pub enum Stage {
    /// It waits for its image.
    Fetching(Arc<Launch>, Option<Arc<Fetch>>),
    /// A thread of the pool has it.
    Preparing,
    /// The shim has it, or will get it.
    Sent,
    Ended,
}

impl Entry {
    pub fn new(stage: Stage) -> Self {
        let status = Status::new(TaskState::Accepted, "accepted", "");
        Self { stage, status, plan: None, must_stop: false, is_removed: false, shim_end_ms: None }
    }
}

impl Table {
    /// Adds a task unless it is known, or begins the restart of one that has ended.
    pub fn add(&mut self, launch: Launch) {
        let id = launch.task.id;
        let is_restart = |former: &Entry| {
            let status = &former.status;
            launch.restart.as_ref().is_some_and(|restart| restart.follows(status.state, Timestamp(status.time_ms)))
        };
        let former = self.entries.get(&id);
        if former.is_some_and(|former| former.is_removed || !is_restart(former)) {
            return;
        }
        let mut entry = Entry::new(Stage::Fetching(Arc::new(launch), None));
        if let Some(former) = former {
            // The plan keeps the image from being deleted.
            entry.plan.clone_from(&former.plan);
            entry.shim_end_ms = former.shim_end_ms;
        }
        self.entries.insert(id, entry);
    }
}

impl Shared {
    pub fn new(node: &NodeInfo, api_socket: PathBuf, shim: ShimHandle, reporter: Reporter) -> io::Result<Self> {
        let wake_tasks = Wake::new()?;
        Ok(Self {
            node: node.clone(),
            api_socket,
            images: Arc::new(Images::new(node, shim.clone(), wake_tasks.clone())),
            networks: Networks::new(node, shim.clone()),
            shim,
            runtime: Mutex::default(),
            wake_tasks,
            wake_networks: Wake::new()?,
            reporter,
            table: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    pub fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    /// Waits until a change of a status makes the table meet `condition`.
    pub fn wait_until(&self, timeout: Duration, condition: impl Fn(&Table) -> bool) {
        drop(self.changed.wait_timeout_while(self.table(), timeout, |table| !condition(table)));
    }

    /// Waits until a prepared task may start, or no longer should.
    pub fn await_permit(&self, id: ObjectId) {
        let is_wanted = |table: &Table| !table.is_detached && table.entries.get(&id).is_some_and(|it| !it.must_stop);
        while !self.reporter.await_permit(id) && is_wanted(&self.table()) {}
    }

    /// Sets the status of a task that the shim does not have.
    pub fn set_state(
        &self,
        table: &mut Table,
        id: ObjectId,
        state: TaskState,
        message: &str,
        why: impl Into<TaskError>,
    ) {
        let Some(Entry { status, .. }) = table.entries.get(&id) else { return };
        if (status.state, status.message.as_str()) != (state, message) {
            let time_ms = next_timestamp(status.time_ms, wall_ms());
            self.set_status(table, id, Status { time_ms, ..Status::new(state, message, why) });
        }
    }

    pub fn end(&self, table: &mut Table, id: ObjectId, rejection: Option<String>) {
        let state = if rejection.is_some() { TaskState::Rejected } else { TaskState::Shutdown };
        self.set_state(table, id, state, state.name(), rejection.unwrap_or_default());
    }

    /// With `removes`, also deletes the task once it has ended.
    pub fn stop(&self, id: ObjectId, removes: bool) {
        let mut table = self.table();
        let Some(entry) = table.entries.get_mut(&id) else { return };
        entry.must_stop = true;
        entry.is_removed = entry.is_removed || removes;
        match entry.stage {
            Stage::Fetching(..) => self.end(&mut table, id, None),
            Stage::Sent => self.shim.stop(id),
            Stage::Ended if removes => self.delete(&mut table, id),
            Stage::Preparing | Stage::Ended => {}
        }
    }

    /// Tells the task manager when a program that was missing has been installed.
    pub fn recheck_requirements(&self) {
        let mut table = self.table();
        if table.is_connected && table.missing.is_some() && table.missing != missing_requirement() {
            self.report_readiness(&mut table);
        }
    }

    /// Takes a status from the shim, which may still be that of the run before a restart.
    fn set_shim_status(&self, table: &mut Table, id: ObjectId, status: Status) {
        let Some(entry) = table.entries.get_mut(&id) else { return };
        if status.state.is_terminal() && entry.shim_end_ms.replace(status.time_ms) == Some(status.time_ms) {
            if matches!(entry.stage, Stage::Sent) {
                let rejection =
                    (!entry.must_stop).then(|| "the node's shim has not restarted the container".to_owned());
                // Withdraws the order to start, if it is still in the mailbox.
                self.shim.stop(id);
                self.end(table, id, rejection);
            }
            return;
        }
        self.set_status(table, id, status);
    }

    fn set_status(&self, table: &mut Table, id: ObjectId, status: Status) {
        let Some(entry) = table.entries.get_mut(&id).filter(|entry| !matches!(entry.stage, Stage::Ended)) else {
            return;
        };
        if let Some(plan) = &entry.plan {
            table.events.add_change(plan, &entry.status, &status);
        }
        entry.status = status;
        // First, so that the task's successor finds its ports free.
        if entry.status.state.is_terminal()
            && !matches!(std::mem::replace(&mut entry.stage, Stage::Ended), Stage::Fetching(..))
        {
            self.networks.retain(|task| *task != id);
            self.wake_networks.wake();
            self.shim.notify(Call::Release(id));
        }
        match (entry.is_removed, &entry.stage) {
            (false, _) => self.reporter.status_with_details(id, entry.status.clone().into()),
            (true, Stage::Ended) => self.delete(table, id),
            (true, _) => {}
        }
        self.changed.notify_all();
    }

    fn delete(&self, table: &mut Table, id: ObjectId) {
        if let Some(Entry { plan: Some(plan), .. }) = table.entries.remove(&id).filter(|it| it.status.process.is_some())
        {
            table.events.add(&plan, "destroy", None);
        }
        self.shim.remove(id);
    }

    /// A node that has containers stays ready, because an executor that is not gets no order to stop them.
    fn report_readiness(&self, table: &mut Table) {
        let has_containers = table.entries.values().any(|entry| matches!(entry.stage, Stage::Sent));
        table.missing = if has_containers { None } else { missing_requirement() };
        let state = runtime::check_requirements().map(|()| BUILTIN.to_owned()).map_err(|error| error.to_string());
        choice::save_state(&self.node.data_dir, &state)
            .unwrap_or_else(|error| debug!("cannot save the state: {error}"));
        let known = table.entries.iter().filter(|(_, entry)| !entry.is_removed);
        self.reporter.recovered_with_details(known.map(|(id, entry)| (*id, entry.status.clone().into())));
        if let Some(reason) = table.missing.clone() {
            warn!("this node cannot start containers: {reason}");
            self.reporter.unavailable_with_inventory(reason, table.entries.keys().copied().collect());
        }
    }
}

impl ContainerObserver for Shared {
    fn has(&self, task: ObjectId) -> bool {
        self.table().entries.contains_key(&task)
    }

    fn on_recovered(&self, tasks: BTreeMap<ObjectId, Status>) {
        let mut table = self.table();
        let layout = Layout::of(&self.node.data_dir);
        let is_lost = |(id, entry): &(&ObjectId, &Entry)| matches!(entry.stage, Stage::Sent) && !tasks.contains_key(id);
        let lost: Vec<_> = table.entries.iter().filter(is_lost).map(|(id, _)| *id).collect();
        for id in lost {
            // Withdraws the order to start, if it is still in the mailbox.
            self.shim.remove(id);
            self.end(
                &mut table,
                id,
                Some("the node's shim ended or hung before it had started the container".to_owned()),
            );
        }
        for (id, status) in tasks {
            let stage = if status.state.is_terminal() { Stage::Ended } else { Stage::Sent };
            let new = || Entry {
                plan: Bundle(&layout.task(id)).plan().ok().map(Arc::new),
                status: status.clone(),
                ..Entry::new(stage)
            };
            if table.entries.entry(id).or_insert_with(new).must_stop {
                self.shim.stop(id);
            }
            self.set_shim_status(&mut table, id, status);
        }
        let live = table.entries.iter().filter(|(_, entry)| !matches!(entry.stage, Stage::Ended));
        let live: BTreeSet<ObjectId> = live.map(|(id, _)| *id).collect();
        self.networks.retain(|task| live.contains(task));
        self.networks.on_new_connection();
        self.wake_networks.wake();
        if layout::has_containers(&self.node.data_dir) {
            self.shim.notify(Call::Retain(live));
        }
        table.is_connected = true;
        self.report_readiness(&mut table);
    }

    fn on_status(&self, task: ObjectId, status: Status) {
        self.set_shim_status(&mut self.table(), task, status);
    }

    fn on_unavailable(&self, reason: String, inventory: Option<BTreeSet<ObjectId>>) {
        let mut table = self.table();
        match inventory {
            Some(tasks) if !table.is_connected && table.entries.is_empty() => {
                self.reporter.unavailable_with_inventory(reason, tasks);
            }
            _ => self.reporter.unavailable(reason),
        }
        table.is_connected = false;
    }
}

fn missing_requirement() -> Option<String> {
    runtime::check_requirements().err().map(|error| error.to_string())
}
