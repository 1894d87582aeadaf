//! A manager's end of streams. The thread `streams` takes each connection that `net` hands over, and starts a thread for it.
//!
//! | caller | may |
//! |---|---|
//! | the control socket | everything but `Replicate` |
//! | another manager | everything but `Push`; its requests are not passed on |
//! | a worker | dial back with its own ticket, and fetch the blobs that its tasks name |
//!
//! A stream ends when this manager stops, and when the node at its other end is removed, is demoted, or has a certificate
//! that has expired or lost its root.
//!
//! | file | job |
//! |---|---|
//! | `rendezvous` | the threads that wait for a node's answer |
//! | `tasks` | finds the way to a node, and gathers usage |
//! | `images` | receives, replicates and serves blobs |
//! | `upkeep` | the thread `blobs`: catches up, and deletes |
//! | `scrapes` | adds the tasks' usage to `/metrics` |

mod images;
mod rendezvous;
mod scrapes;
mod tasks;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

pub use self::rendezvous::{Ask, Asked, Rendezvous};
use super::event_sink::Completion;
use crate::base::sys::credentials;
use crate::base::sys::limits::{allow_open_files, is_kept_back};
use crate::base::sys::metrics::{Gauge, Metrics};
use crate::base::sys::mutex::lock;
use crate::base::sys::queue::{Received, Receiver, Sender, bounded};
use crate::base::sys::thread;
use crate::base::sys::time::{monotonic, wall_ms};
use crate::base::types::workload::stream::{Message, Request};
use crate::base::types::workload::wire::Assignment;
use crate::base::types::{Caller, Code, NodeId, Standing, Status};
use crate::consensus::store::Store;
use crate::manager::images::blobs::Blobs;
use crate::node::common::description::non_member_hello;
use crate::transport::client::Dialer;
use crate::transport::net::{Credentials, Handover, NetHandle, PageRequest};
use crate::transport::stream::{Stream, unexpected};
use crate::worker::agent::SharedIdentity;
use crate::worker::linux::budget::{Claim, Pool};

/// What the threads of all streams share.
struct Server {
    this: Weak<Self>,
    here: NodeId,
    store: Arc<Store>,
    net: NetHandle<Completion>,
    own: SharedIdentity,
    credentials: Credentials,
    rendezvous: Rendezvous,
    blobs: Blobs,
    /// Makes the thread `blobs` look now. `true` has it delete the blobs that wait for a name.
    upkeep: Sender<bool>,
    /// The threads of streams that each node has opened; those of the control socket under this node.
    threads: Mutex<BTreeMap<NodeId, usize>>,
    sessions: Pool,
    transfers: Pool,
    open: Gauge,
    is_stopped: Arc<AtomicBool>,
}

pub struct Parts {
    pub store: Arc<Store>,
    pub net: NetHandle<Completion>,
    pub own: SharedIdentity,
    pub rendezvous: Rendezvous,
    pub inputs: Inputs,
}

/// The parts that exist before the store does.
pub struct Inputs {
    pub credentials: Credentials,
    pub handovers: Receiver<Handover>,
    pub scrapes: Option<Receiver<PageRequest>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requester {
    Local,
    Manager(NodeId),
    Worker(NodeId),
}

/// The threads end after `net` has.
pub fn spawn(parts: Parts, data_dir: &Path, metrics: &Metrics) -> io::Result<()> {
    let Parts { store, net, own, rendezvous, inputs: Inputs { credentials, handovers, scrapes } } = parts;
    let (upkeep, orders) = bounded(4, Gauge::default());
    let server = Arc::new_cyclic(|this| Server {
        this: this.clone(),
        here: own.identity().node_id,
        store,
        net,
        own,
        credentials,
        rendezvous,
        blobs: Blobs::open(data_dir),
        upkeep,
        threads: Mutex::default(),
        // A session has two descriptors, so all of them take at most a quarter of the limit.
        sessions: Pool::new(MAX_SESSIONS.min(allow_open_files(0) as usize / 8)),
        transfers: Pool::new(MAX_TRANSFERS),
        open: metrics.gauge("skep_manager_streams"),
        is_stopped: Arc::default(),
    });
    let (for_upkeep, missing) = (server.clone(), metrics.gauge("skep_image_blobs_missing"));
    thread::spawn_background("blobs", move || for_upkeep.keep_blobs(&orders, &missing))?;
    scrapes.map(|scrapes| scrapes::spawn(server.clone(), scrapes)).transpose()?;
    let accept = move || {
        while let Some(handover) = handovers.recv() {
            server.accept(handover).unwrap_or_else(|error| debug!("closing a new stream: {error}"));
        }
        server.is_stopped.store(true, Relaxed);
        server.wake_upkeep(false);
    };
    thread::spawn("streams", accept).map(drop)
}

impl Server {
    fn accept(self: &Arc<Self>, Handover { socket, tls, early, caller }: Handover) -> io::Result<()> {
        let requester = match caller.node_id() {
            None => Requester::Local,
            Some(node) if caller.is_manager() => Requester::Manager(node),
            Some(node) => Requester::Worker(node),
        };
        let node = caller.node_id().unwrap_or(self.here);
        let counted = Counted::new(self.clone(), node, &caller).filter(|_| !is_kept_back(&socket));
        let counted = counted.ok_or_else(|| io::Error::other(format!("node {node} has too many")))?;
        socket.set_nonblocking(false)?;
        let stream = Stream::new(socket, tls, early);
        thread::spawn("stream", move || counted.serve(&stream, requester)).map(drop)
    }

    fn serve(&self, stream: &Stream, requester: Requester) {
        stream.set_silence(Some(REQUEST_TIMEOUT));
        let Ok(Message::Open(request)) = stream.receive() else { return };
        let (node, standing) = match requester {
            Requester::Local => (self.here, None),
            Requester::Manager(node) => (node, Some(Standing::Manager)),
            Requester::Worker(node) => (node, Some(Standing::Worker)),
        };
        self.guard(stream, node, standing);
        let result = match (request, requester) {
            (Request::DialBack { ticket }, _) if self.rendezvous.deliver(ticket, node, stream) => return,
            (request, _) => {
                stream.begin_serving();
                self.answer(stream, request, requester)
            }
        };
        stream.finish(result);
    }

    fn answer(&self, stream: &Stream, request: Request, requester: Requester) -> Result<(), Status> {
        use Requester::{Local, Manager, Worker};
        let denied = |why: &str| Err(Status::new(Code::PermissionDenied, why));
        match (request, requester) {
            (Request::DialBack { .. }, _) => denied("the ticket is not this node's, was used, or has expired"),
            (Request::Blob { digest, offset }, _) => self.send_blob(stream, &digest, offset, requester),
            (_, Worker(_)) => denied("a worker may only fetch the images of its own tasks"),
            (request @ (Request::Task { node, .. } | Request::Volumes { node, .. }), _) => {
                self.reach_node(stream, node, &request, requester)
            }
            (Request::Usage { nodes, timeout_ms }, _) => {
                let (_session, timeout) = (self.claim_session()?, Duration::from_millis(timeout_ms.into()));
                self.gather_usage(&nodes, timeout, requester == Local, |node, usage| {
                    stream.send(&Message::NodeUsage(node, usage))
                })?;
                stream.send(&Message::Done)
            }
            (Request::Push { blobs }, Local) => self.receive_push(stream, &blobs),
            (Request::Replicate { blobs }, Manager(peer)) => self.replicate_from(stream, peer, &blobs),
            (Request::Collect, _) => self.collect(stream, requester == Local),
            (Request::Push { .. } | Request::Replicate { .. }, _) => Err(unexpected()),
        }
    }

    /// `standing` is the least that `node` must keep; `None` for a stream on the control socket.
    fn guard(&self, stream: &Stream, node: NodeId, standing: Option<Standing>) {
        let (store, credentials, is_stopped) = (self.store.clone(), self.credentials.clone(), self.is_stopped.clone());
        let (certificates, mut checked) = (stream.peer_certificates(), None);
        stream.guard(move || {
            let why = match (standing, store.view(|state| state.standing(node))) {
                _ if is_stopped.load(Relaxed) => "this manager stops",
                (Some(_), Standing::Removed | Standing::Unknown) => "it was removed from the swarm",
                (Some(Standing::Manager), Standing::Worker) => "it was demoted",
                _ if !credentials.still_trusts(&mut checked, &certificates) => "its certificate has lost its root",
                _ => return Ok(()),
            };
            Err(why.to_owned())
        });
    }

    fn claim_session(&self) -> Result<Claim, Status> {
        self.sessions.claim(1).ok_or_else(|| {
            Status::new(Code::ResourceExhausted, "this manager has its limit of streams")
                .with_hint("end other sessions of `skep exec` or `skep port-forward`, or use another manager")
        })
    }

    /// Sends each record to its node if that has its assignments from here. Also tells which other managers answer.
    fn ask(&self, records: Vec<(NodeId, Assignment)>) -> Result<Asked, Status> {
        let (reply, replies) = bounded(1, Gauge::default());
        let is_sent = self.net.send(Completion::AskNodes(Ask { records, reply })).is_ok();
        match is_sent.then(|| replies.recv_until(monotonic() + REQUEST_TIMEOUT)) {
            Some(Received::Item(asked)) => Ok(asked),
            _ => Err(Status::new(Code::Unavailable, "this manager is stopping or overloaded")),
        }
    }

    fn request(&self, (peer, addr): &(NodeId, String), request: Request) -> Result<Stream, Status> {
        let hello = || non_member_hello(&self.own.identity(), 0, 0, "");
        let mut target = self.own.target(addr, wall_ms(), hello)?;
        target.expected = Some(*peer);
        let stream = Dialer::tls(target).request(request, CONNECT_TIMEOUT)?;
        self.guard(&stream, *peer, Some(Standing::Manager));
        Ok(stream)
    }

    fn name(&self, node: NodeId) -> String {
        let name = self.store.view(|state| state.node(node).map(|node| node.description.hostname.clone()));
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| node.to_string())
    }

    fn this(&self) -> Arc<Self> {
        self.this.upgrade().expect("its caller holds a clone")
    }

    fn wake_upkeep(&self, is_hurried: bool) {
        // With the queue full, the thread is about to look anyway.
        let _ = self.upkeep.try_send(is_hurried);
    }
}

/// A thread's place in the limits.
struct Counted {
    server: Arc<Server>,
    node: NodeId,
}

impl Counted {
    /// The workers together cannot take the places of operators and managers.
    fn new(server: Arc<Server>, node: NodeId, caller: &Caller) -> Option<Self> {
        let mut threads = lock(&server.threads);
        let (own, all) = (threads.get(&node).copied().unwrap_or(0), server.open.get() as usize);
        let is_worker = caller.node_id().is_some() && !caller.is_manager();
        let is_full = if is_worker { own >= MAX_WORKER_THREADS || all >= MAX_THREADS } else { own >= 2 * MAX_SESSIONS };
        if is_full {
            return None;
        }
        threads.insert(node, own + 1);
        server.open.add(1);
        drop(threads);
        Some(Self { server, node })
    }

    fn serve(self, stream: &Stream, requester: Requester) {
        self.server.serve(stream, requester);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut threads = lock(&self.server.threads);
        match threads.get_mut(&self.node) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(threads.remove(&self.node)),
        }
        self.server.open.sub(1);
    }
}

/// Who is at the other end of the control socket, for the log.
fn local_user(stream: &Stream) -> String {
    let Ok(uid) = credentials::of_peer(stream).map(|peer| peer.uid.as_raw()) else { return "a user".to_owned() };
    match crate::worker::linux::user::Accounts::load().name(uid) {
        Some(name) => format!("user {name} (uid {uid})"),
        None => format!("uid {uid}"),
    }
}

/// Of exec, forwarded connections, reads of usage and pushes together.
const MAX_SESSIONS: usize = 256;
/// Blobs that are being sent. A node that finds no place asks again.
const MAX_TRANSFERS: usize = 32;
const MAX_WORKER_THREADS: usize = 160;
const MAX_THREADS: usize = 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
