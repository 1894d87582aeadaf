//! The thread `routing`, which reads from a manager where the swarm's tasks are while no daemon is connected. It also
//! tells the leader that the machine runs, so that the node's own tasks can keep their traffic.
//!
//! The shim's loop takes what the thread has read and passes that on, so nothing of it arrives after the loop has
//! dropped the [`RoutingThread`] for a new daemon. A manager opens the stream after a linearizable read, so its lists are never
//! older than those of the last daemon.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::event::PollFlags;

use super::manager_access::ManagerAccess;
use super::protocol::ShimSettings;
use crate::network::proxy;
use crate::network::resolver::Resolver;
use crate::network::routing::Routing;
use skep_base::sys::backoff::{self, Backoff};
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::Latest;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;
use skep_base::types::object::Sensitive;
use skep_base::types::{Code, NodeId, ObjectId, Status};
use skep_transport::client::{AssignmentStream, ClientError};

/// The handle of the thread. Dropping it ends the thread.
pub struct RoutingThread(Arc<Shared>);

struct Shared {
    /// Those of the last daemon.
    settings: ShimSettings,
    latest: Latest<Routing>,
    failed_tasks: Mutex<BTreeSet<ObjectId>>,
    /// Wakes the shim's loop.
    on_change: Arc<dyn Fn() + Send + Sync>,
    wake: Wake,
    must_stop: AtomicBool,
}

impl RoutingThread {
    /// `access` is an encoded [`ManagerAccess`]. The thread calls `on_change` when [`Self::take`] has something.
    pub fn start(
        access: &Sensitive,
        settings: ShimSettings,
        on_change: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let access = ManagerAccess::decode(access).ok_or_else(|| io::Error::other("its credentials cannot be read"))?;
        let wake = Wake::new()?;
        let resolved = wake.clone();
        let resolver = Resolver::new(Arc::new(move || resolved.wake()));
        let must_stop = AtomicBool::new(false);
        let shared = Arc::new(Shared {
            settings,
            latest: Latest::default(),
            failed_tasks: Mutex::default(),
            on_change,
            wake,
            must_stop,
        });
        let runner = Runner { shared: shared.clone(), access, resolver, pause: Duration::ZERO };
        thread::spawn("routing", move || runner.run())?;
        Ok(Self(shared))
    }

    /// Sets the tasks of this node that must get no traffic, for the next report to the leader.
    pub fn set_failed_tasks(&self, tasks: BTreeSet<ObjectId>) {
        *lock(&self.0.failed_tasks) = tasks;
    }

    /// Returns the managers' lists if they have changed since the last call.
    pub fn take(&self) -> Option<Routing> {
        self.0.latest.take()
    }
}

impl Drop for RoutingThread {
    fn drop(&mut self) {
        self.0.must_stop.store(true, Ordering::SeqCst);
        self.0.wake.wake();
    }
}

struct Runner {
    shared: Arc<Shared>,
    access: ManagerAccess,
    resolver: Resolver,
    /// The longest pause before the last attempt. It is zero once a manager has sent its lists.
    pause: Duration,
}

impl Runner {
    fn run(mut self) {
        self.sleep(DAEMON_PATIENCE);
        let mut routing = Routing::new(self.shared.settings.node);
        while !self.must_stop() {
            let Some((manager, addr)) = self.access.managers.pop_front() else {
                return warn!("no manager serves this node; it keeps its lists of tasks until a daemon runs");
            };
            let Err(status) = self.follow(manager, &addr, &mut routing) else { return };
            let is_final = status.is_removal() || status.code == Code::Aborted;
            if is_final || self.pause.is_zero() {
                warn!("cannot follow the manager at {addr} in place of the daemon: {status}");
            }
            if !is_final {
                self.access.managers.push_back((manager, addr));
            }
            self.pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(self.pause);
            self.sleep(backoff::jitter(self.pause, &mut OsEntropy));
        }
    }

    /// Reads one manager's stream until the thread must stop. The code `Aborted` means that this manager will never serve it:
    /// the manager has another history, or another machine has taken the node over.
    fn follow(&mut self, manager: NodeId, addr: &str, routing: &mut Routing) -> Result<(), Status> {
        let client = self.access.connect(manager, addr)?;
        // Only the daemon can judge whether a recovered swarm is the one that the node belongs to.
        if client.hello().lineage != self.access.lineage && client.hello().raft_id.is_some() {
            return Err(Status::new(Code::Aborted, "the swarm was recovered or restored"));
        }
        let mut stream =
            AssignmentStream::open_routing(client, self.access.instance).map_err(ClientError::into_status)?;
        routing.restart();
        let mut ping_at = monotonic();
        while !self.must_stop() {
            let is_readable = self.shared.wake.wait(Some((stream.socket(), PollFlags::IN)), ping_at.since(monotonic()));
            let records = if is_readable { stream.receive().map_err(ClientError::into_status)? } else { Vec::new() };
            let has_records = !records.is_empty();
            let was_complete = routing.is_complete();
            for record in records {
                routing.apply(record);
            }
            if routing.is_complete() && !was_complete {
                info!("no daemon is connected; following the tasks that the manager at {addr} lists");
                self.pause = Duration::ZERO;
            }
            let addresses = self.route_addresses(routing);
            if routing.is_complete() && (has_records || addresses != routing.route_addresses) {
                routing.route_addresses = addresses;
                self.shared.latest.put(routing.clone());
                (self.shared.on_change)();
            }
            if monotonic() >= ping_at {
                if monotonic().since(stream.heard()) > LONGEST_SILENCE {
                    return Err(Status::new(Code::Unavailable, "it has stopped responding"));
                }
                ping_at = monotonic() + PING_INTERVAL;
                stream.ping().map_err(ClientError::into_status)?;
                let failed_tasks = lock(&self.shared.failed_tasks).clone();
                stream.report_unattended(self.access.instance, &failed_tasks).map_err(ClientError::into_status)?;
            }
        }
        Ok(())
    }

    /// Returns `None` until the name of each node that routes lead to has been looked up once.
    fn route_addresses(&mut self, routing: &Routing) -> Option<BTreeMap<NodeId, IpAddr>> {
        self.resolver.refresh(routing.route_backends());
        if !self.resolver.has_looked_up(routing.route_backends()) {
            return None;
        }
        let settings = &self.shared.settings;
        let mut addresses = BTreeMap::new();
        for backend in routing.route_backends() {
            if backend.node == settings.node {
                let own_ip = || proxy::own_ip(self.resolver.get(&backend.host), settings.listen_ip);
                addresses.entry(backend.node).or_insert_with(own_ip);
            } else if let Some(address) = self.resolver.address_of(backend, &settings.exposure) {
                addresses.insert(backend.node, address.ip());
            }
        }
        Some(addresses)
    }

    fn sleep(&self, duration: Duration) {
        let until = monotonic() + duration;
        while monotonic() < until && !self.must_stop() {
            self.shared.wake.wait(None, until.since(monotonic()));
        }
    }

    fn must_stop(&self) -> bool {
        self.shared.must_stop.load(Ordering::SeqCst)
    }
}

/// A daemon that restarts is usually back within this time, and then costs the managers no further stream.
const DAEMON_PATIENCE: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_secs(1);
const LONGEST_SILENCE: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
