//! The thread `permits`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Renewal, Renewer};
use crate::executor::permits::uptime;
use crate::shim::guard::GuardLink;
use crate::shim::layout::Layout;
use crate::tasks::Connector;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::workload::exclusive::Permit;
use skep_base::types::{NodeId, ObjectId, Revision, Status};
use skep_transport::client::{Client, ClientError};

/// The task manager's handle. Dropping it ends the renewals.
pub struct PermitThread {
    shared: Arc<Mutex<Shared>>,
    layout: Layout,
    connector: Arc<dyn Connector>,
    /// Wakes the task manager when a task has its first permit.
    on_fence: Wake,
}

#[derive(Default)]
struct Shared {
    /// The exclusive tasks that the task manager wants to start, or has started and not seen end.
    wanted: BTreeSet<ObjectId>,
    fences: BTreeMap<ObjectId, Revision>,
    /// Wakes the thread. It is `None` while none runs.
    wake: Option<Wake>,
    must_stop: bool,
}

impl PermitThread {
    /// Begins to renew for the guards that an earlier daemon has left.
    pub fn new(layout: Layout, connector: Arc<dyn Connector>, on_fence: Wake) -> Self {
        let handle = Self { shared: Arc::default(), layout, connector, on_fence };
        if handle.layout.guarded_tasks().is_none_or(|tasks| !tasks.is_empty()) {
            handle.wake_or_start(&mut lock(&handle.shared));
        }
        handle
    }

    pub fn set_wanted(&self, tasks: BTreeSet<ObjectId>) {
        let mut shared = lock(&self.shared);
        if shared.wanted != tasks || shared.wake.is_none() && !tasks.is_empty() {
            shared.wanted = tasks;
            self.wake_or_start(&mut shared);
        }
    }

    /// Returns the fence of each task that has got a permit.
    pub fn fences(&self) -> BTreeMap<ObjectId, Revision> {
        lock(&self.shared).fences.clone()
    }

    fn wake_or_start(&self, shared: &mut Shared) {
        if let Some(wake) = &shared.wake {
            return wake.wake();
        }
        let started = Wake::new().and_then(|wake| {
            let runner = Runner {
                shared: self.shared.clone(),
                layout: self.layout.clone(),
                connector: self.connector.clone(),
                on_fence: self.on_fence.clone(),
                renewer: Renewer::default(),
                guards: BTreeMap::new(),
                had_guard: BTreeSet::new(),
                client: None,
                manager: None,
            };
            let own = wake.clone();
            thread::spawn("permits", move || runner.run(&own)).map(|_| wake)
        });
        shared.wake = started.inspect_err(|error| warn!("cannot renew the permits of exclusive tasks: {error}")).ok();
    }
}

impl Drop for PermitThread {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        shared.must_stop = true;
        if let Some(wake) = &shared.wake {
            wake.wake();
        }
    }
}

struct Runner {
    shared: Arc<Mutex<Shared>>,
    layout: Layout,
    connector: Arc<dyn Connector>,
    on_fence: Wake,
    renewer: Renewer,
    guards: BTreeMap<ObjectId, GuardLink>,
    /// The wanted tasks whose guard has been seen. Once that guard is gone, the task has ended, even if a hung shim does not say so.
    had_guard: BTreeSet<ObjectId>,
    client: Option<Client>,
    /// The manager that was asked last.
    manager: Option<NodeId>,
}

impl Runner {
    fn run(mut self, wake: &Wake) {
        let mut guarded = BTreeSet::new();
        loop {
            guarded = self.layout.guarded_tasks().unwrap_or(guarded);
            let mut shared = lock(&self.shared);
            self.had_guard.retain(|task| shared.wanted.contains(task));
            self.had_guard.extend(&guarded);
            let starting = &shared.wanted - &self.had_guard;
            if shared.must_stop || shared.wanted.is_empty() && guarded.is_empty() {
                shared.wake = None;
                shared.fences.clear();
                return;
            }
            drop(shared);

            self.renewer.set_tasks(&(&starting | &guarded));
            if let Some(renewal) = self.renewer.take_renewal(uptime()) {
                self.renew(&renewal);
            }
            self.hand_to_guards(&guarded);
            let pause = self.renewer.next_renewal().map_or(IDLE, |at| at.since(uptime()));
            // A new guard starts its task only when it has a permit.
            wake.wait(None, if starting.is_empty() { pause } else { pause.min(GUARD_POLL) });
        }
    }

    fn renew(&mut self, renewal: &Renewal) {
        let permits = self.ask(renewal).inspect_err(|status| debug!("cannot renew permits: {status}"));
        if !self.renewer.answered(uptime(), renewal, &permits.unwrap_or_default()) {
            self.client = None;
        }
        let fences = self.renewer.fences().collect();
        let mut shared = lock(&self.shared);
        if shared.fences != fences {
            shared.fences = fences;
            self.on_fence.wake();
        }
    }

    fn ask(&mut self, renewal: &Renewal) -> Result<Vec<Permit>, Status> {
        let deadline = monotonic() + renewal.timeout;
        let client = match &mut self.client {
            Some(client) => client,
            unconnected => {
                let (manager, client) = self.connector.connect_after(self.manager, renewal.timeout);
                self.manager = manager;
                unconnected.insert(client?)
            }
        };
        client.renew_permits(renewal.tasks.clone(), deadline).map_err(ClientError::into_status)
    }

    fn hand_to_guards(&mut self, guarded: &BTreeSet<ObjectId>) {
        self.guards.retain(|task, _| guarded.contains(task));
        for task in guarded {
            if let Some(end) = self.renewer.end(*task) {
                self.guards.entry(*task).or_insert_with(|| GuardLink::new(self.layout.guard(*task))).permit(end);
            }
        }
    }
}

const GUARD_POLL: Duration = Duration::from_millis(20);
const IDLE: Duration = Duration::from_secs(60);
