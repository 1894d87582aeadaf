//! The state that all handles of a node share, from before its start until after its end.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::error::{End, Error, end_of};
use super::function::{Tasks, end_tasks};
use super::leading::Stopping;
use super::pages::Pages;
use super::requests::ChangeIds;
use crate::common::error::internal;
use crate::common::stop::Stopped;
use crate::common::{Config, StartError};
use crate::lifecycle::{ActiveRole, Monitors, Shared};
use crate::manager::Manager;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_consensus::store::{State, Store};

#[derive(Debug)]
pub struct Core {
    pub monitors: Monitors,
    pub data_dir: PathBuf,
    pub socket: PathBuf,
    pub functions: OnceLock<Vec<Arc<Tasks>>>,
    pub change_ids: ChangeIds,
    pub stopping: Stopping,
    pub pages: Mutex<Pages>,
    /// Empty while a founder waits.
    shared: OnceLock<Arc<Shared>>,
    /// The failed start, or the first fatal error of a thread.
    failure: OnceLock<Error>,
    /// The thread that starts a node from the builder.
    starter: Mutex<Option<Thread>>,
    role_loop: Mutex<Option<Thread>>,
}

impl Core {
    pub fn new(config: &Config) -> Result<Arc<Self>, StartError> {
        Ok(Arc::new(Self {
            monitors: Monitors::default(),
            data_dir: std::path::absolute(&config.data_dir).map_err(internal)?,
            socket: std::path::absolute(config.control_socket()).map_err(internal)?,
            functions: OnceLock::new(),
            change_ids: ChangeIds::new(),
            stopping: Stopping::default(),
            pages: Mutex::default(),
            shared: OnceLock::new(),
            failure: OnceLock::new(),
            starter: Mutex::default(),
            role_loop: Mutex::default(),
        }))
    }

    pub fn shared(&self) -> Option<&Shared> {
        self.shared.get().map(Arc::as_ref)
    }

    pub fn role(&self) -> ActiveRole {
        self.shared().map_or(ActiveRole::Changing, Shared::active_role)
    }

    pub fn set_starter(&self, starter: Thread) {
        *self.starter.lock().unwrap_or_else(PoisonError::into_inner) = Some(starter);
    }

    /// Takes the node that has started. It is stopped at once if it was stopped or has failed meanwhile.
    pub fn set_running(&self, (shared, role_loop): (Arc<Shared>, Thread)) {
        *self.role_loop.lock().unwrap_or_else(PoisonError::into_inner) = Some(role_loop);
        self.shared.get_or_init(|| shared);
        if self.monitors.progress.is_cancelled() {
            self.halt_role();
        }
        self.monitors.changes.notify();
    }

    /// Ends the node for `error`, unless it was asked to stop. Does not block.
    pub fn fail(self: &Arc<Self>, error: Error) {
        if self.monitors.progress.is_cancelled() {
            return;
        }
        self.failure.get_or_init(|| error);
        self.begin_ending();
        let core = self.clone();
        // Without this thread the others end when the program waits for the end, or drops the node.
        let _ = thread::spawn("node-end", move || core.halt());
    }

    /// Ends all leads, watches and waits. The threads go on.
    pub fn begin_ending(&self) {
        self.monitors.progress.cancel();
        self.monitors.changes.notify();
    }

    /// Why the node has ended or is ending. `None` while it starts or runs.
    pub fn end(&self) -> Option<End> {
        if !self.monitors.progress.is_cancelled() {
            return None;
        }
        Some(match self.failure.get() {
            Some(Error::Ended(end)) => end.clone(),
            Some(error) => End::Failed(error.to_string()),
            None => self.shared().and_then(|shared| shared.stop.reason()).map_or(End::Stopped, end_of),
        })
    }

    /// Whether the program's work should return, because the node is stopping or has ended.
    pub fn is_stopping(&self) -> bool {
        self.stopping.has_begun() || self.monitors.progress.is_cancelled()
    }

    /// The error of every call once the node has ended.
    pub fn check_running(&self) -> Result<(), Error> {
        match self.end() {
            Some(end) => Err(self.failure.get().cloned().unwrap_or(Error::Ended(end))),
            None => Ok(()),
        }
    }

    /// The manager, once it has the swarm's state. That may be an old state.
    pub fn manager(&self) -> Result<Arc<Manager>, Error> {
        self.check_running()?;
        match self.role() {
            ActiveRole::Worker(_) => Err(Error::NotManager),
            ActiveRole::Manager(manager) if manager.stop.is_stopped() => Err(changing_role()),
            ActiveRole::Manager(manager) => {
                match read(&manager.store, |store| store.view(|state| state.cluster().is_some()))? {
                    true => Ok(manager),
                    false => Err(Error::Unavailable("the node has not received the swarm's state yet".to_owned())),
                }
            }
            ActiveRole::Changing if self.shared().is_some() => Err(changing_role()),
            ActiveRole::Changing => {
                let mut parts = vec![format!("the node is not a member yet: {}", self.monitors.progress.status_text())];
                parts.extend(self.monitors.progress.warnings());
                Err(Error::Unavailable(parts.join("; ")))
            }
        }
    }

    /// As [`Self::manager`], but waits while the node is on its way to being one.
    pub fn await_manager(&self, deadline: Instant) -> Result<Arc<Manager>, Error> {
        let settled = || Some(self.manager()).filter(|result| !matches!(result, Err(Error::Unavailable(_))));
        if let Some(result) = settled() {
            return result;
        }
        let _interest = self.monitors.changes.watch_store();
        self.monitors.changes.wait_for(Some(deadline), settled).unwrap_or_else(|| self.manager())
    }

    /// This manager's copy of the store, however old it is.
    pub fn local_state(&self) -> Result<State, Error> {
        read(&self.manager()?.store, Store::snapshot)
    }

    /// Lets the program's work return, hands over leadership, and stops the threads.
    pub fn stop(&self, deadline: Duration) {
        let until = monotonic() + deadline;
        // The functions and the leader's work can still use the maps. The last quarter of the time is for the handover.
        let work_until = monotonic() + (deadline - deadline / 4);
        self.stopping.begin();
        self.monitors.changes.notify();
        if let Some(functions) = self.functions.get() {
            end_tasks(functions, work_until);
        }
        self.stopping.await_work(work_until);
        // A lead must be over before another node's can begin.
        self.begin_ending();
        join(&self.starter, until.since(monotonic()));
        if self.failure.get().is_some() {
            return self.halt();
        }
        let Some(shared) = self.shared() else { return self.halt() };
        shared.ask_to_stop();
        match shared.active_role() {
            ActiveRole::Manager(manager) => manager.stop(until.since(monotonic())),
            ActiveRole::Worker(worker) => worker.stop(until.since(monotonic())),
            ActiveRole::Changing => {}
        }
        join(&self.role_loop, until.since(monotonic()));
        shared.stop.stop(Stopped::Asked);
    }

    /// Stops the threads without a handover. Several threads may call this, and each returns when they have ended.
    pub fn halt(&self) {
        self.begin_ending();
        join(&self.starter, HALT_TIMEOUT);
        self.halt_role();
    }

    /// Waits for the threads that have missed the deadline of a stop. They were detached, and keep the directory locked.
    pub fn await_release_of_dir(&self) {
        let Some(shared) = self.shared() else { return };
        let until = monotonic() + RELEASE_TIMEOUT;
        while shared.holds_dir() && monotonic() < until {
            std::thread::sleep(JOIN_POLL_INTERVAL);
        }
    }

    fn halt_role(&self) {
        let Some(shared) = self.shared() else { return };
        let reason = self.failure.get().map_or(Stopped::Asked, |error| Stopped::Rotten(error.to_string()));
        // The panic of a thread may have poisoned a lock that a step needs. The other steps must still run.
        let step = |run: &dyn Fn()| drop(catch_unwind(AssertUnwindSafe(run)));
        step(&|| shared.ask_to_stop());
        step(&|| match shared.active_role() {
            ActiveRole::Manager(manager) => {
                // Until the manager has a reason to stop, the `node` thread holds the data directory's lock.
                step(&|| manager.halt(HALT_TIMEOUT, &reason));
                manager.stop.stop(reason.clone());
            }
            ActiveRole::Worker(worker) => worker.stop(HALT_TIMEOUT),
            ActiveRole::Changing => {}
        });
        join(&self.role_loop, HALT_TIMEOUT);
        if self.failure.get().is_some() {
            step(&|| shared.detach_tasks());
            shared.stop.stop(reason);
        }
    }
}

/// Reads the store on a thread of the program, which must not panic because the store's writer has.
pub fn read<T>(store: &Store, read: impl FnOnce(&Store) -> T) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(|| read(store)))
        .map_err(|_| Error::Ended(End::Failed("a thread has panicked in the store".to_owned())))
}

fn changing_role() -> Error {
    Error::Unavailable("the node is changing its role".to_owned())
}

/// Holds the lock meanwhile, so that other callers wait too. A thread that is late stays, so that the next caller waits again.
fn join(slot: &Mutex<Option<Thread>>, deadline: Duration) {
    let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
    let until = monotonic() + deadline;
    while slot.take_if(|thread| thread.is_finished()).is_none() && slot.is_some() {
        if monotonic() >= until {
            return warn!("the node did not stop in time");
        }
        std::thread::sleep(JOIN_POLL_INTERVAL);
    }
}

const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const HALT_TIMEOUT: Duration = Duration::from_secs(2);
/// A thread that takes longer is stuck in the kernel.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
