//! Serves the HTTP of the sockets through which tasks reach their maps (`skep.maps`).
//!
//! The shim accepts each connection, checks its caller, and passes it to the thread `maps`, which starts with the node's first such
//! task. Each connection then has a thread of its own, so a slow client holds up nobody else. It borrows a connection to a manager
//! only for the time of a call, after the whole request has arrived and before the answer is sent.
//!
//! Not here: what a task may reach, which the manager checks at each request (`manager::control::workload::task_maps`). Retries
//! and watches are those of `skep map` (`transport::client`).
//!
//! | part | charter |
//! |---|---|
//! | `request` | what a request means |
//! | `managers` | the connections to a manager that requests share |
//! | `exchange` | serves one connection |

mod exchange;
mod managers;
mod request;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use rustix::event::PollFlags;

use self::managers::Managers;
use super::Connector;
use crate::linux::budget::Shares;
use crate::shim::MapsInlet;
use crate::shim::layout::Layout;
use skep_base::sys::thread;
use skep_base::sys::wake::Wake;
use skep_base::types::{NodeId, ObjectId};

/// The task manager's handle. Once it is dropped, no request is served.
pub struct MapsThread {
    server: Arc<Server>,
    wake: Wake,
}

/// What the threads of all connections share.
struct Server {
    managers: Managers,
    connections: Shares<ObjectId>,
    watches: Shares<ObjectId>,
    /// Connections that are being told that they are too many.
    refusals: Shares<ObjectId>,
    is_stopped: AtomicBool,
}

impl MapsThread {
    pub fn start(layout: &Layout, node: NodeId, connector: Arc<dyn Connector>) -> io::Result<Self> {
        let inlet = MapsInlet::bind(layout)?;
        let server = Arc::new(Server {
            managers: Managers::new(node, connector),
            connections: Shares::new(MAX_CONNECTIONS),
            watches: Shares::new(MAX_WATCHES),
            refusals: Shares::new(MAX_REFUSALS),
            is_stopped: AtomicBool::new(false),
        });
        let handle = Self { server: server.clone(), wake: Wake::new()? };
        let wake = handle.wake.clone();
        thread::spawn("maps", move || accept(&inlet, &server, &wake))?;
        Ok(handle)
    }
}

impl Drop for MapsThread {
    fn drop(&mut self) {
        self.server.is_stopped.store(true, SeqCst);
        self.wake.wake();
    }
}

fn accept(inlet: &MapsInlet, server: &Arc<Server>, wake: &Wake) {
    while !server.is_stopped.load(SeqCst) {
        wake.wait(Some((inlet.socket(), PollFlags::IN)), managers::LONGEST_IDLE);
        server.managers.close_idle();
        while let Some((task, client)) = inlet.receive() {
            let place = server.connections.take(task);
            let is_admitted = place.is_some();
            let Some(place) = place.or_else(|| server.refusals.take(task)) else { continue };
            let server = server.clone();
            let serve = move || {
                let served =
                    if is_admitted { exchange::serve(&server, task, &client) } else { exchange::turn_away(&client) };
                served.unwrap_or_else(|error| debug!("the socket for maps lost a client of task {task}: {error}"));
                drop(place);
            };
            if let Err(error) = thread::spawn("maps-request", serve) {
                debug!("cannot serve the maps of task {task}: {error}");
            }
        }
    }
}

/// Of a node. One task gets two thirds of each.
const MAX_CONNECTIONS: usize = 384;
const MAX_WATCHES: usize = 96;
const MAX_REFUSALS: usize = 48;
/// How long a request waits for a leader, as in `skep map`.
const TIMEOUT: Duration = Duration::from_secs(10);
