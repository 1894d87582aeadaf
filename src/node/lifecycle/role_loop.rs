//! The thread `node`: follows the node from one role to the other, and to its end.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::worker::{Worker, WorkerEnd};
use crate::base::sys::metrics::Metrics;
use crate::base::sys::thread::{self, Thread};
use crate::base::sys::time::{Instant, monotonic, wall_ms};
use crate::base::types::NodeId;
use crate::node::common::StartError;
use crate::node::common::error::internal;
use crate::node::common::sockets;
use crate::node::common::startup_server::Progress;
use crate::node::common::stop::{StopCell, Stopped};
use crate::node::common::task_host::TaskHost;
use crate::node::context::NodeContext;
use crate::node::datadir::keys::unseal;
use crate::node::datadir::managers;
use crate::node::datadir::open::Opened;
use crate::node::datadir::{NodeFile, Phase};
use crate::node::manager::Manager;
use crate::node::manager::assemble::Starter;
use crate::worker::executor::Detach;

/// What a node does now. Clones are the same.
#[derive(Clone, Debug)]
pub enum ActiveRole {
    /// Takes part in the Raft group.
    Manager(Arc<Manager>),
    /// Keeps a session with a manager.
    Worker(Arc<Worker>),
    /// On its way from one to the other.
    Changing,
}

/// What the node's handle and this thread share.
#[derive(Debug)]
pub struct Shared {
    pub node_id: NodeId,
    pub data_dir: PathBuf,
    pub socket: PathBuf,
    pub http: Option<SocketAddr>,
    pub metrics: Metrics,
    /// Why the whole node has stopped.
    pub stop: StopCell<Stopped>,
    asked: AtomicBool,
    progress: Progress,
    tasks: TaskHost,
    active_role: Mutex<ActiveRole>,
}

impl Shared {
    /// What the node does now.
    pub fn active_role(&self) -> ActiveRole {
        self.lock().clone()
    }

    /// Nothing begins any more.
    pub fn ask_to_stop(&self) {
        self.asked.store(true, SeqCst);
        self.progress.cancel();
        // Before the role stops answering. The thread `tasks` would connect to it again, and be late for its own stop.
        self.tasks.unfollow();
    }

    fn lock(&self) -> MutexGuard<'_, ActiveRole> {
        self.active_role.lock().expect("no code panics while it holds this lock")
    }

    fn is_asked(&self) -> bool {
        self.asked.load(SeqCst)
    }

    /// Becomes this, unless the node is to stop: then this is given back, to be stopped.
    fn enter_role(&self, active_role: ActiveRole) -> Result<(), ActiveRole> {
        let mut slot = self.lock();
        if self.is_asked() {
            return Err(active_role);
        }
        *slot = active_role;
        Ok(())
    }
}

/// Before another attempt at a change that failed.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The longest such pause.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The same while the managers do not let this node in: each attempt writes to the disk, and what is in the way, such as a closed
/// port, may stay for months.
const PROMOTION_PAUSE: Duration = Duration::from_secs(120);
/// Threads that end with a role have so long.
const PARTING: Duration = Duration::from_secs(2);

/// Starts the `node` thread for a node that runs as `active_role`.
pub fn begin(context: NodeContext, file: NodeFile, active_role: ActiveRole) -> io::Result<(Arc<Shared>, Thread)> {
    let http = context.sockets.http.as_ref().map(std::net::TcpListener::local_addr).transpose()?;
    let shared = Arc::new(Shared {
        node_id: context.own.identity().node_id,
        data_dir: context.config.data_dir.clone(),
        socket: context.sockets.path.clone(),
        http,
        metrics: context.metrics.clone(),
        stop: StopCell::default(),
        asked: AtomicBool::new(false),
        progress: context.progress.clone(),
        tasks: context.tasks.clone(),
        active_role: Mutex::new(active_role),
    });
    let (pause, rested) = (Duration::ZERO, Instant::default());
    let role_loop = RoleLoop { context, file, shared: shared.clone(), pause, rested, unretired: false };
    let thread = thread::spawn("node", move || role_loop.run())?;
    Ok((shared, thread))
}

struct RoleLoop {
    context: NodeContext,
    file: NodeFile,
    shared: Arc<Shared>,
    /// The last pause before a change of role was tried again.
    pause: Duration,
    /// When it is over.
    rested: Instant,
    /// The log of the manager that this was could not be moved aside.
    unretired: bool,
}

impl RoleLoop {
    fn run(mut self) {
        let reason = self.follow();
        self.context.tasks.stop(if reason == Stopped::Removed { Detach::RemoveTasks } else { Detach::KeepTasks });
        // Whoever asks for the node's end next finds nobody.
        *self.shared.lock() = ActiveRole::Changing;
        let _ = std::fs::remove_file(&self.context.sockets.path);
        let shared = self.shared.clone();
        // The directory is free before anybody hears of the end.
        drop(self);
        shared.stop.stop(reason);
    }

    /// From one role to the next, until the node ends.
    fn follow(&mut self) -> Stopped {
        loop {
            let next = match self.shared.active_role() {
                ActiveRole::Manager(manager) => match self.manage(&manager) {
                    Some(reason) => return reason,
                    None => self.become_worker(true),
                },
                ActiveRole::Worker(worker) => match worker.wait() {
                    WorkerEnd::Asked => return Stopped::Asked,
                    WorkerEnd::Removed => {
                        worker.stop(PARTING);
                        return Stopped::Removed;
                    }
                    WorkerEnd::Promoted => {
                        // After an attempt that failed it works on until the pause is over, and then begins anew as a
                        // worker: the swarm may want something else of it by now.
                        let is_early = monotonic() < self.rested;
                        self.rest();
                        *self.shared.lock() = ActiveRole::Changing;
                        worker.stop(PARTING);
                        if is_early { Ok(ActiveRole::Changing) } else { self.become_manager() }
                    }
                },
                ActiveRole::Changing => self.become_worker(false),
            };
            match next {
                Ok(active_role) => {
                    if let Err(active_role) = self.shared.enter_role(active_role) {
                        match active_role {
                            ActiveRole::Manager(manager) => manager.halt(PARTING, &Stopped::Asked),
                            ActiveRole::Worker(worker) => worker.stop(PARTING),
                            ActiveRole::Changing => {}
                        }
                        return Stopped::Asked;
                    }
                }
                Err(error) => {
                    error!("{}: {}", error.what, error.why);
                    self.put_off(LONGEST_PAUSE);
                    self.rest();
                }
            }
            if self.shared.is_asked() && matches!(self.shared.active_role(), ActiveRole::Changing) {
                return Stopped::Asked;
            }
        }
    }

    /// Waits for the end of a manager: the reason to end the node with it, or `None` for one that was taken out of the
    /// group and may be a worker now.
    fn manage(&mut self, manager: &Arc<Manager>) -> Option<Stopped> {
        let reason = manager.stop.wait();
        self.context.tasks.unfollow();
        if reason != Stopped::Asked {
            // Before anything is written, which may take as long as a disk likes: it must not vote meanwhile.
            manager.raft.stop();
        }
        if let Stopped::Fenced(why) = &reason {
            // At once: the next start must know, whatever ends this one.
            self.file.fenced = Some(why.clone());
            if let Err(error) = self.context.dir.write(&self.file) {
                error!("{error}");
            }
        }
        let departed = matches!(reason, Stopped::Removed | Stopped::Demoted);
        let left = reason == Stopped::Removed && manager.stop.was_asked_to_leave();
        if departed {
            let managers = managers::managers_of(&manager.store, self.shared.node_id);
            // One that was taken out before it had any state needs those it knew.
            if !managers.is_empty() {
                managers::remember(
                    &self.context.dir,
                    &managers,
                    Some(manager.store.view(crate::consensus::store::State::lineage)),
                );
                // This log has the state, so that no earlier one is needed.
                self.context.dir.forget_retired();
            }
        }
        if departed && !left {
            *self.shared.lock() = ActiveRole::Changing;
        }
        manager.halt(PARTING, &reason);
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

    /// A worker, or with `in_doubt` what perhaps is one.
    fn become_worker(&mut self, in_doubt: bool) -> Result<ActiveRole, StartError> {
        let in_doubt = in_doubt || self.file.phase == Phase::Member;
        if !in_doubt {
            // A log that it has begun meanwhile is opened again when it joins.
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
            // A worker until the next attempt: what keeps it out, such as a port that is closed to the others, may last.
            self.put_off(PROMOTION_PAUSE);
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
            // Perhaps half of it is left, and its keys may be gone.
            self.context.dir.retire(wall_ms()).map_err(internal)?;
            self.unretired = false;
        }
        let (listen, advertise) = sockets::bind_listen(&self.context.config)?;
        self.file = self.context.dir.read()?.unwrap_or_else(|| self.file.clone());
        self.file.phase = Phase::Joining;
        // Peers take each manager of this node for a start of its own.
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

    /// Begins a pause, longer each time.
    fn put_off(&mut self, longest: Duration) {
        self.pause = (self.pause * 2).clamp(FIRST_PAUSE, longest);
        self.rested = monotonic() + self.pause;
    }

    /// Waits until the pause is over, or the node is to stop.
    fn rest(&self) {
        while monotonic() < self.rested && !self.shared.is_asked() {
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::types::Role;
    use crate::base::types::api::{Answer, QueryKind, Write};
    use crate::node::{Config, Node};

    const PATIENCE: Duration = Duration::from_secs(30);

    #[test]
    fn a_worker_whose_promotion_cannot_finish_works_on_between_the_attempts() {
        let dir = tempfile::tempdir().unwrap();
        let manager = Node::start(Config::local(dir.path().join("m"))).unwrap();
        let mut client = manager.client().unwrap();
        let Answer::Token(token) = client.query(QueryKind::Token(Role::Worker), false, PATIENCE).unwrap() else {
            panic!("a token is asked for");
        };
        let worker = Node::start(Config {
            join: Some(manager.listen_addr().to_string()),
            token: Some(token),
            // Where the leader's call back finds nobody.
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
        client.write(promote, PATIENCE).unwrap();
        // To hear that it is to manage takes a worker much less than a second.
        let until = monotonic() + PATIENCE;
        let (mut has_tried, mut since) = (false, monotonic());
        while !has_tried || monotonic().since(since) < Duration::from_secs(1) {
            assert!(monotonic() < until, "it is a worker for moments only, or was never promoted");
            if !worker.is_worker() {
                (has_tried, since) = (true, monotonic());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        worker.stop(Duration::from_secs(5));
        manager.stop(Duration::from_secs(5));
    }
}
