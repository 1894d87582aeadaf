//! The `node` thread: switches the node between manager and worker until the node stops.

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use super::rolled_back::{self, Unfit};
use super::worker::{Worker, WorkerEnd};
use crate::common::StartError;
use crate::common::changes::Changes;
use crate::common::error::internal;
use crate::common::sockets::{self, Standing};
use crate::common::startup_server::Progress;
use crate::common::stop::{StopCell, Stopped};
use crate::common::task_host::TaskHost;
use crate::context::NodeContext;
use crate::datadir::DataDir;
use crate::datadir::keys::unseal;
use crate::datadir::managers;
use crate::datadir::open::Opened;
use crate::datadir::{NodeFile, Phase};
use crate::manager::Manager;
use crate::manager::assemble::Starter;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::{ClusterId, NodeId};
use skep_worker::executor::Detach;

/// The role that a node currently runs. Clones share it.
#[derive(Clone, Debug)]
pub enum ActiveRole {
    /// Takes part in the Raft group.
    Manager(Arc<Manager>),
    /// Keeps a session with a manager.
    Worker(Arc<Worker>),
    /// Between two roles.
    Changing,
}

/// The state shared by the node's handle and the `node` thread.
#[derive(Debug)]
pub struct Shared {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    data_dir: PathBuf,
    /// The directory stays locked until the last thread has dropped it. Only the count is read, which no panic can spoil.
    open_dir: AssertUnwindSafe<Weak<DataDir>>,
    pub http: Option<SocketAddr>,
    /// Why the whole node has stopped.
    pub stop: StopCell<Stopped>,
    asked: AtomicBool,
    progress: Progress,
    changes: Arc<Changes>,
    tasks: TaskHost,
    active_role: Mutex<ActiveRole>,
}

impl Shared {
    pub fn active_role(&self) -> ActiveRole {
        self.lock().clone()
    }

    /// Whether a thread of the node still has the data directory open.
    pub fn holds_dir(&self) -> bool {
        self.open_dir.strong_count() > 0
    }

    /// Cancels a running join and prevents any new role from starting.
    pub fn ask_to_stop(&self) {
        self.asked.store(true, SeqCst);
        self.progress.cancel();
        // Stop fetching assignments before the manager or worker stops. Otherwise the `tasks` thread would reconnect to
        // a socket that nobody serves, and delay the shutdown.
        self.tasks.unfollow();
    }

    /// Stops the tasks of a node whose `node` thread may not get to that, because it has panicked.
    pub fn detach_tasks(&self) {
        self.tasks.stop(Detach::KeepTasks);
    }

    fn lock(&self) -> MutexGuard<'_, ActiveRole> {
        self.active_role.lock().expect("no code panics while it holds this lock")
    }

    fn is_asked(&self) -> bool {
        self.asked.load(SeqCst)
    }

    /// Makes `active_role` current. If the node is stopping, returns the role instead, and the caller must stop it.
    fn enter_role(&self, active_role: ActiveRole) -> Result<(), ActiveRole> {
        let mut slot = self.lock();
        if self.is_asked() {
            return Err(active_role);
        }
        *slot = active_role;
        drop(slot);
        self.changes.notify();
        Ok(())
    }
}

/// The first pause before a failed role change is retried.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause before a failed role change is retried.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause between failed promotions. Each attempt writes to disk, and the cause, such as a closed port, may
/// persist for months.
const PROMOTION_PAUSE: Duration = Duration::from_secs(120);
/// How long to wait for a role's threads to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the `node` thread for a node that runs as `active_role`. An `unfit` manager has no role yet.
pub fn begin(
    context: NodeContext,
    file: NodeFile,
    active_role: ActiveRole,
    unfit: Option<Unfit>,
) -> io::Result<(Arc<Shared>, Thread)> {
    let http = context.sockets.http.as_ref().map(std::net::TcpListener::local_addr).transpose()?;
    let shared = Arc::new(Shared {
        node_id: context.own.identity().node_id,
        cluster_id: context.own.identity().cluster_id,
        data_dir: context.config.data_dir.clone(),
        open_dir: AssertUnwindSafe(Arc::downgrade(&context.dir)),
        http,
        stop: StopCell::default(),
        asked: AtomicBool::new(false),
        progress: context.progress.clone(),
        changes: context.changes.clone(),
        tasks: context.tasks.clone(),
        active_role: Mutex::new(active_role),
    });
    let pause = Duration::ZERO;
    let retry_at = Instant::default();
    let role_loop = RoleLoop {
        context,
        file,
        unfit,
        shared: shared.clone(),
        pause,
        retry_at,
        unretired: false,
        has_given_way: false,
    };
    let thread = thread::spawn("node", move || role_loop.run())?;
    Ok((shared, thread))
}

struct RoleLoop {
    context: NodeContext,
    file: NodeFile,
    /// Why the node has to give up its log, until it has.
    unfit: Option<Unfit>,
    shared: Arc<Shared>,
    /// The last pause before a change of role was tried again.
    pause: Duration,
    /// When the current pause ends.
    retry_at: Instant,
    /// Moving the Raft log aside failed at the last demotion, and must be retried before the next join.
    unretired: bool,
    /// The manager has stopped for its founders' swarm.
    has_given_way: bool,
}

impl RoleLoop {
    fn run(mut self) {
        let reason = self.follow();
        let mut detach = Detach::KeepTasks;
        let mut is_interrupted = false;
        if self.must_stop_tasks(&reason) {
            // Remove the tasks only after they have ended, because the executors give them only seconds in a removal.
            // That would kill a database in its shutdown.
            self.context.tasks.unfollow();
            if !self.context.tasks.stop_tasks(&|| self.shared.is_asked()) {
                is_interrupted = true;
                let dir = self.shared.data_dir.display();
                warn!("some tasks are still stopping; `skep shim --stop --data-dir {dir}` waits and removes them");
            } else if reason == Stopped::Removed {
                // This deletes their logs and anonymous volumes. Any other refusal may come from a mistaken recovery.
                detach = Detach::RemoveTasks;
            }
        }
        self.context.tasks.stop(detach);
        // Leave no role for a later `Node::stop` to act on.
        *self.shared.lock() = ActiveRole::Changing;
        // `skep leave` takes the removal of the socket to mean that the tasks have ended.
        if !is_interrupted {
            let _ = std::fs::remove_file(&self.context.sockets.path);
        }
        let shared = self.shared.clone();
        let has_given_way = self.has_given_way;
        // Release the directory's lock before announcing the stop.
        drop(self);
        match reason {
            Stopped::Twice(why) if has_given_way => shared.stop.give_way(why),
            reason => shared.stop.stop(reason),
        }
        shared.progress.cancel();
        shared.changes.notify();
    }

    /// Whether the swarm runs this node's tasks elsewhere, so that they must not outlast the daemon.
    fn must_stop_tasks(&self, reason: &Stopped) -> bool {
        match reason {
            Stopped::Removed | Stopped::Outlived(_) => true,
            // Tasks that a manager has assigned may be those of the original, on this very machine.
            Stopped::Twice(_) | Stopped::Fenced(_) => self.context.tasks.stop_booting_alone(),
            Stopped::Asked | Stopped::Demoted | Stopped::Outvoted(_) | Stopped::Rotten(_) => false,
        }
    }

    /// Runs one role after another until the node stops.
    fn follow(&mut self) -> Stopped {
        loop {
            let next = match self.shared.active_role() {
                ActiveRole::Manager(manager) => match self.manage(&manager) {
                    Some(reason) => return reason,
                    None if self.unfit.is_some() => Ok(ActiveRole::Changing),
                    None => self.become_worker(true),
                },
                ActiveRole::Worker(worker) => match worker.wait() {
                    WorkerEnd::Asked => return Stopped::Asked,
                    WorkerEnd::Removed => {
                        worker.stop(STOP_TIMEOUT);
                        return Stopped::Removed;
                    }
                    WorkerEnd::Promoted => {
                        // After a failed promotion, stay a worker until the pause ends. Then restart as a worker,
                        // because the desired role may have changed meanwhile.
                        let is_early = monotonic() < self.retry_at;
                        self.wait_for_retry();
                        *self.shared.lock() = ActiveRole::Changing;
                        worker.stop(STOP_TIMEOUT);
                        if is_early { Ok(ActiveRole::Changing) } else { self.become_manager() }
                    }
                },
                ActiveRole::Changing => {
                    if let Some(unfit) = self.unfit.take()
                        && let Err(reason) = rolled_back::step_down(&self.context, &mut self.file, &unfit)
                    {
                        return reason;
                    }
                    self.become_worker(false)
                }
            };
            match next {
                Ok(active_role) => {
                    if let Err(active_role) = self.shared.enter_role(active_role) {
                        match active_role {
                            ActiveRole::Manager(manager) => manager.halt(STOP_TIMEOUT, &Stopped::Asked),
                            ActiveRole::Worker(worker) => worker.stop(STOP_TIMEOUT),
                            ActiveRole::Changing => {}
                        }
                        return Stopped::Asked;
                    }
                }
                Err(error) => {
                    error!("{}: {}", error.what, error.why);
                    self.back_off(LONGEST_PAUSE);
                    self.wait_for_retry();
                }
            }
            if self.shared.is_asked() && matches!(self.shared.active_role(), ActiveRole::Changing) {
                return Stopped::Asked;
            }
        }
    }

    /// Waits until the manager stops. Returns the reason if the whole node must stop. Returns `None` if the manager was
    /// removed from the Raft group or must leave it, and may now be a worker.
    fn manage(&mut self, manager: &Arc<Manager>) -> Option<Stopped> {
        let reason = manager.stop.wait();
        self.has_given_way = manager.stop.has_given_way();
        self.shared.changes.notify();
        self.context.tasks.unfollow();
        if reason != Stopped::Asked {
            // Stop raft first: the writes below may block, and the manager must not vote meanwhile.
            manager.raft.stop();
        }
        if reason == Stopped::Removed {
            // The node may yet turn out to be a worker, but must resume nothing while it asks.
            self.context.tasks.set_turned_away(true);
        }
        if let Stopped::Fenced(why) = &reason {
            // Save `fenced` in `node.json` at once, so that the node never votes again, however this process ends.
            self.file.fenced = Some(why.clone());
            self.unfit = Unfit::of(&self.file);
            if let Err(error) = self.context.dir.write(&self.file) {
                error!("{error}");
            }
            *self.shared.lock() = ActiveRole::Changing;
            manager.halt(STOP_TIMEOUT, &reason);
            return None;
        }
        let departed = matches!(reason, Stopped::Removed | Stopped::Demoted);
        let left = reason == Stopped::Removed && manager.stop.was_asked_to_leave();
        if departed {
            let managers = managers::managers_of(&manager.store, self.shared.node_id);
            // A manager that was removed before it received any state knows no managers. Keep the saved addresses then.
            if !managers.is_empty() {
                managers::remember(
                    &self.context.dir,
                    &managers,
                    Some(manager.store.view(skep_consensus::store::State::lineage)),
                );
                // The current log holds the swarm's state, so delete the logs that earlier demotions moved aside.
                self.context.dir.forget_retired();
            }
        }
        if departed && !left {
            *self.shared.lock() = ActiveRole::Changing;
        }
        manager.halt(STOP_TIMEOUT, &reason);
        if !departed {
            return Some(reason);
        }
        if left {
            self.file.left = true;
            if let Err(error) = self.context.dir.write(&self.file) {
                error!("{error}");
            }
        }
        match self.context.dir.retire(wall_ms()) {
            Ok(aside) => info!("the log was moved to {}", aside.display()),
            Err(error) => {
                error!("the log could not be moved aside: {error}");
                self.unretired = true;
            }
        }
        left.then_some(reason)
    }

    /// Starts the worker role. `in_doubt` means that the swarm has not yet confirmed that the node is a worker.
    fn become_worker(&mut self, in_doubt: bool) -> Result<ActiveRole, StartError> {
        let in_doubt = in_doubt || self.file.phase == Phase::Member;
        if !in_doubt {
            // Keep the data keys: a failed promotion may have created a log, which the next join reopens.
            unseal(&self.context.keys.store, &self.context.dir, false)?;
        }
        Worker::start(&self.context, &self.file, in_doubt).map(|worker| ActiveRole::Worker(Arc::new(worker)))
    }

    /// Joins the Raft group with the certificate that the worker was given.
    fn become_manager(&mut self) -> Result<ActiveRole, StartError> {
        info!("this node is a manager now: joining the others");
        let managers = managers::remembered(&self.context.dir);
        let begun = self.join(managers.into_iter().map(|(_, addr)| addr).collect());
        if let Err(error) = &begun {
            error!("{}: {}; {}", error.what, error.why, error.hint);
            self.set_blocked_reason(format!(
                "this node was promoted but cannot join the managers: {}; {}",
                error.why, error.hint
            ));
            self.file.phase = Phase::Worker;
            self.context.dir.write(&self.file)?;
            // Run as a worker until the next attempt: the cause, such as a closed port, may persist.
            self.back_off(PROMOTION_PAUSE);
            return Ok(ActiveRole::Changing);
        }
        self.pause = Duration::ZERO;
        self.set_blocked_reason(String::new());
        begun
    }

    fn set_blocked_reason(&self, why: String) {
        *self.context.blocked_reason.lock().expect("no code panics while it holds this lock") = why;
    }

    fn join(&mut self, managers: Vec<String>) -> Result<ActiveRole, StartError> {
        if self.unretired {
            // Finish moving the previous Raft log aside. It must not be reused: it may be half moved, and its keys may
            // be gone.
            self.context.dir.retire(wall_ms()).map_err(internal)?;
            self.unretired = false;
        }
        let (listen, advertise) =
            sockets::bind_listen(&self.context.config, Standing::Manager, self.context.dir.former_port())?;
        let advertise = self.context.address.current(&advertise);
        self.file = self.context.dir.read()?.unwrap_or_else(|| self.file.clone());
        self.file.phase = Phase::Joining;
        self.context.dir.remember_port(sockets::chosen_port(&self.context.config, &listen));
        // Peers treat each promotion as a new start, which needs a higher boot counter.
        self.file.boot += 1;
        self.context.dir.write(&self.file)?;
        let mut keys = self.context.keys.clone();
        keys.identity = self.context.own.node();
        keys.root_pem = self.context.own.roots();
        let opened = Opened { keys, log: None };
        let manager = Starter::new(&self.context, self.file.clone(), listen, advertise, opened)?.run(&managers)?;
        self.file = self.context.dir.read()?.unwrap_or_else(|| self.file.clone());
        Ok(ActiveRole::Manager(Arc::new(manager)))
    }

    /// Schedules the next attempt, with exponential backoff.
    fn back_off(&mut self, longest: Duration) {
        self.pause = Backoff::new(FIRST_PAUSE, longest).after(self.pause);
        self.retry_at = monotonic() + self.pause;
    }

    /// Sleeps until the pause ends or a stop is requested.
    fn wait_for_retry(&self) {
        while monotonic() < self.retry_at && !self.shared.is_asked() {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Node};
    use skep_base::types::Role;
    use skep_base::types::api::{Answer, QueryKind, Write};

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn a_worker_whose_promotion_cannot_finish_works_on_between_the_attempts() {
        let dir = tempfile::tempdir().unwrap();
        let manager = Node::start(Config::local(dir.path().join("m"))).unwrap();
        let mut client = manager.client().unwrap();
        let Answer::Token(token) = client.query(QueryKind::Token(Role::Worker), false, TIMEOUT).unwrap() else {
            panic!("a token is asked for");
        };
        let worker = Node::start(Config {
            join: Some(manager.listen_addr().to_string()),
            token: Some(token),
            // Nothing listens here, so the leader's dial-back fails.
            advertise: Some("127.0.0.1:1".to_owned()),
            ..Config::local(dir.path().join("w"))
        })
        .unwrap();
        let promote = Write::UpdateNode {
            node: worker.node_id().to_string(),
            role: Some(Role::Manager),
            availability: None,
            set: Default::default(),
            remove: Vec::new(),
            if_version: None,
        };
        client.write(promote, TIMEOUT).unwrap();
        // A worker learns of its promotion in well under a second, so a full second as a worker proves the backoff.
        let until = monotonic() + TIMEOUT;
        let mut has_tried = false;
        let mut since = monotonic();
        while !has_tried || monotonic().since(since) < Duration::from_secs(1) {
            assert!(monotonic() < until, "it is a worker for moments only, or was never promoted");
            if !worker.is_worker() {
                has_tried = true;
                since = monotonic();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        worker.stop(Duration::from_secs(5));
        manager.stop(Duration::from_secs(5));
    }
}
