//! The thread `node`: follows the node from one role to the other, and to its end.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::worker::{Worker, WorkerEnd};
use crate::executor::Detach;
use crate::node::common::StartError;
use crate::node::common::error::internal;
use crate::node::common::lobby::Progress;
use crate::node::common::sockets;
use crate::node::common::stop::{StopCell, Stopped};
use crate::node::context::House;
use crate::node::datadir::keys::unseal;
use crate::node::datadir::managers;
use crate::node::datadir::open::Opened;
use crate::node::datadir::{NodeFile, Phase};
use crate::node::manager::Manager;
use crate::node::manager::assemble::Starter;
use crate::sys::metrics::Metrics;
use crate::sys::thread::{self, Thread};
use crate::sys::time::{Instant, monotonic, wall_ms};
use crate::types::NodeId;

const LOG_TARGET: &str = "skep::node::supervisor";

/// What a node does now. Clones are the same.
#[derive(Clone, Debug)]
pub enum Engine {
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
    engine: Mutex<Engine>,
}

impl Shared {
    /// What the node does now.
    pub fn engine(&self) -> Engine {
        self.lock().clone()
    }

    /// Nothing begins any more.
    pub fn ask_to_stop(&self) {
        self.asked.store(true, SeqCst);
        self.progress.cancel();
    }

    fn lock(&self) -> MutexGuard<'_, Engine> {
        self.engine.lock().expect("no code panics while it holds this lock")
    }

    fn is_asked(&self) -> bool {
        self.asked.load(SeqCst)
    }

    /// Becomes this, unless the node is to stop: then this is given back, to be stopped.
    fn become_engine(&self, engine: Engine) -> Result<(), Engine> {
        let mut slot = self.lock();
        if self.is_asked() {
            return Err(engine);
        }
        *slot = engine;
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

/// Starts the `node` thread for a node that runs as `engine`.
pub fn begin(house: House, file: NodeFile, engine: Engine) -> io::Result<(Arc<Shared>, Thread)> {
    let http = house.sockets.http.as_ref().map(std::net::TcpListener::local_addr).transpose()?;
    let shared = Arc::new(Shared {
        node_id: house.own.identity().node_id,
        data_dir: house.config.data_dir.clone(),
        socket: house.sockets.path.clone(),
        http,
        metrics: house.metrics.clone(),
        stop: StopCell::default(),
        asked: AtomicBool::new(false),
        progress: house.progress.clone(),
        engine: Mutex::new(engine),
    });
    let (pause, rested) = (Duration::ZERO, Instant::default());
    let supervisor = Supervisor { house, file, shared: shared.clone(), pause, rested, unretired: false };
    let thread = thread::spawn("node", move || supervisor.run())?;
    Ok((shared, thread))
}

struct Supervisor {
    house: House,
    file: NodeFile,
    shared: Arc<Shared>,
    /// The last pause before a change of role was tried again.
    pause: Duration,
    /// When it is over.
    rested: Instant,
    /// The log of the manager that this was could not be moved aside.
    unretired: bool,
}

impl Supervisor {
    fn run(mut self) {
        let reason = self.follow();
        self.house.tasks.stop(if reason == Stopped::Removed { Detach::RemoveTasks } else { Detach::KeepTasks });
        // Whoever asks for the node's end next finds nobody.
        *self.shared.lock() = Engine::Changing;
        let _ = std::fs::remove_file(&self.house.sockets.path);
        let shared = self.shared.clone();
        // The directory is free before anybody hears of the end.
        drop(self);
        shared.stop.stop(reason);
    }

    /// From one role to the next, until the node ends.
    fn follow(&mut self) -> Stopped {
        loop {
            let next = match self.shared.engine() {
                Engine::Manager(manager) => match self.manage(&manager) {
                    Some(reason) => return reason,
                    None => self.become_worker(true),
                },
                Engine::Worker(worker) => match worker.wait() {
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
                        *self.shared.lock() = Engine::Changing;
                        worker.stop(PARTING);
                        if is_early { Ok(Engine::Changing) } else { self.become_manager() }
                    }
                },
                Engine::Changing => self.become_worker(false),
            };
            match next {
                Ok(engine) => {
                    if let Err(engine) = self.shared.become_engine(engine) {
                        match engine {
                            Engine::Manager(manager) => manager.halt(PARTING, &Stopped::Asked),
                            Engine::Worker(worker) => worker.stop(PARTING),
                            Engine::Changing => {}
                        }
                        return Stopped::Asked;
                    }
                }
                Err(error) => {
                    log::error!(target: LOG_TARGET, "{}: {}", error.what, error.why);
                    self.put_off(LONGEST_PAUSE);
                    self.rest();
                }
            }
            if self.shared.is_asked() && matches!(self.shared.engine(), Engine::Changing) {
                return Stopped::Asked;
            }
        }
    }

    /// Waits for the end of a manager: the reason to end the node with it, or `None` for one that was taken out of the
    /// group and may be a worker now.
    fn manage(&mut self, manager: &Arc<Manager>) -> Option<Stopped> {
        let reason = manager.stop.wait();
        if reason != Stopped::Asked {
            // Before anything is written, which may take as long as a disk likes: it must not vote meanwhile.
            manager.raft.stop();
        }
        if let Stopped::Fenced(why) = &reason {
            // At once: the next start must know, whatever ends this one.
            self.file.fenced = Some(why.clone());
            if let Err(error) = self.house.dir.write(&self.file) {
                log::error!(target: LOG_TARGET, "{error}");
            }
        }
        let departed = matches!(reason, Stopped::Removed | Stopped::Demoted);
        let left = reason == Stopped::Removed && manager.stop.was_asked_to_leave();
        if departed {
            let managers = managers::managers_of(&manager.store, self.shared.node_id);
            // One that was taken out before it had any state needs those it knew.
            if !managers.is_empty() {
                managers::remember(&self.house.dir, &managers, Some(manager.store.view(crate::store::State::lineage)));
                // This log has the state, so that no earlier one is needed.
                self.house.dir.forget_retired();
            }
        }
        if departed && !left {
            *self.shared.lock() = Engine::Changing;
        }
        manager.halt(PARTING, &reason);
        if !departed {
            return Some(reason);
        }
        if left {
            self.file.left = true;
            if let Err(error) = self.house.dir.write(&self.file) {
                log::error!(target: LOG_TARGET, "{error}");
            }
        }
        match self.house.dir.retire(wall_ms()) {
            Ok(aside) => log::info!(target: LOG_TARGET, "the log was moved to {}", aside.display()),
            Err(error) => {
                log::error!(target: LOG_TARGET, "the log could not be moved aside: {error}");
                self.unretired = true;
            }
        }
        left.then_some(reason)
    }

    /// A worker, or with `in_doubt` what perhaps is one.
    fn become_worker(&mut self, in_doubt: bool) -> Result<Engine, StartError> {
        let in_doubt = in_doubt || self.file.phase == Phase::Member;
        if !in_doubt {
            // A log that it has begun meanwhile is opened again when it joins.
            unseal(&self.house.keys.store, &self.house.dir, false)?;
        }
        Worker::start(&self.house, &self.file, in_doubt).map(|worker| Engine::Worker(Arc::new(worker)))
    }

    /// Joins the Raft group with the certificate that the worker was given.
    fn become_manager(&mut self) -> Result<Engine, StartError> {
        log::info!(target: LOG_TARGET, "this node is a manager now: joining the others");
        let managers = managers::remembered(&self.house.dir);
        let begun = self.join(managers.into_iter().map(|(_, addr)| addr).collect());
        if let Err(error) = &begun {
            log::error!(target: LOG_TARGET, "{}: {}; {}", error.what, error.why, error.hint);
            self.hinder(format!("it is to be a manager, and is not let in: {}; {}", error.why, error.hint));
            self.file.phase = Phase::Worker;
            self.house.dir.write(&self.file)?;
            // A worker until the next attempt: what keeps it out, such as a port that is closed to the others, may last.
            self.put_off(PROMOTION_PAUSE);
            return Ok(Engine::Changing);
        }
        self.pause = Duration::ZERO;
        self.hinder(String::new());
        begun
    }

    fn hinder(&self, why: String) {
        *self.house.hindrance.lock().expect("no code panics while it holds this lock") = why;
    }

    fn join(&mut self, managers: Vec<String>) -> Result<Engine, StartError> {
        if self.unretired {
            // Perhaps half of it is left, and its keys may be gone.
            self.house.dir.retire(wall_ms()).map_err(internal)?;
            self.unretired = false;
        }
        let (listen, advertise) = sockets::bind_listen(&self.house.config)?;
        self.file = self.house.dir.read()?.unwrap_or_else(|| self.file.clone());
        self.file.phase = Phase::Joining;
        // Peers take each manager of this node for a start of its own.
        self.file.boot += 1;
        self.house.dir.write(&self.file)?;
        let mut keys = self.house.keys.clone();
        keys.identity = self.house.own.node();
        keys.root_pem = self.house.own.roots();
        let opened = Opened { keys, log: None };
        let manager = Starter::new(&self.house, self.file.clone(), listen, advertise, opened)?.run(&managers)?;
        self.file = self.house.dir.read()?.unwrap_or_else(|| self.file.clone());
        Ok(Engine::Manager(Arc::new(manager)))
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
    use crate::node::{Config, Node};
    use crate::types::Role;
    use crate::types::api::{Answer, QueryKind, Write};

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
