//! A manager's end of streams. The thread `streams` takes each connection that `net` hands over, and starts a thread for it.
//!
//! ```text
//! skep exec -> manager -> (the manager with the node's session) <- node's daemon -> helper of the shim -> program
//! ```
//!
//! Workers only dial out. The manager sends a ticket down the node's assignment stream, and the node dials back with it. The ticket works
//! once and only for that node.
//!
//! `node::common::operations` has the rule for each request. A worker may use only its own ticket, and fetch only the blobs
//! that its tasks name. Another manager's request is passed to no further manager.
//!
//! A stream ends when this manager stops, and when the node at its other end is removed, is demoted, or has a certificate
//! that has lost its root or no longer makes it a member (`ca::expiry`).
//!
//! | file | job |
//! |---|---|
//! | `rendezvous` | the threads that wait for a node's answer |
//! | `tasks` | finds the way to a node, and gathers usage |
//! | `users` | limits the streams of users, and ends them with their keys and rights |
//! | `surveys` | asks nodes for the scheduler which volumes they have |
//! | `backups` | carries the leader's jobs on backups to the nodes |
//! | `events` | reads the history of events, and copies it between managers |
//! | `outages` | asks the other managers who has sent the alert about a lost majority |
//! | `images` | receives, replicates and serves blobs, and asks registries for clients |
//! | `upkeep` | the thread `blobs`: catches up, and deletes |
//! | `scrapes` | adds the tasks' usage to `/metrics` |

mod backups;
mod events;
mod images;
mod outages;
mod rendezvous;
mod route_metrics;
mod scrapes;
mod surveys;
mod tasks;
mod upkeep;
mod users;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

pub use self::rendezvous::{NodesReply, NodesRequest, Rendezvous};
use self::users::UserThreads;
use super::event_sink::Completion;
use super::leader::LeaderHandle;
use super::users::Users;
use crate::common::description::non_member_hello;
use crate::common::operations;
use crate::common::task_host::TaskHost;
use skep_base::history::History;
use skep_base::pki;
use skep_base::sys::limits::{allow_open_files, is_kept_back};
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Received, Receiver, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::access::Principal;
use skep_base::types::workload::stream::{Message, Request};
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{Code, NodeId, ObjectId, Role, Standing, Status};
use skep_consensus::store::Store;
use skep_manager::backup;
use skep_manager::ca::{Skew, expiry};
use skep_manager::control::scope::{self, Scope};
use skep_manager::images::blobs::Blobs;
use skep_manager::notify::Peers;
use skep_manager::volumes::Surveys;
use skep_transport::access::audit::{self, Action};
use skep_transport::access::witness::Witness;
use skep_transport::access::{authorize, delegate};
use skep_transport::client::Dialer;
use skep_transport::net::{Credentials, Handover, NetHandle, PageRequest};
use skep_transport::stream::Stream;
use skep_worker::agent::SharedIdentity;
use skep_worker::data::capacity;
use skep_worker::linux::budget::{Claim, Pool};
use skep_worker::tasks::Doctor;

/// What the threads of all streams share.
struct Server {
    this: Weak<Self>,
    here: NodeId,
    store: Arc<Store>,
    net: NetHandle<Completion>,
    own: SharedIdentity,
    skew: Skew,
    credentials: Credentials,
    rendezvous: Rendezvous,
    blobs: Blobs,
    history: Arc<History>,
    /// The node has a witness for as long as this one lasts.
    witness: Arc<Witness>,
    outages: Peers,
    /// The data directory, if this node has no task manager to run its jobs on backups.
    own_jobs_dir: Option<PathBuf>,
    tasks: TaskHost,
    doctor: Doctor,
    /// Makes the thread `blobs` look now. `true` has it delete the blobs that wait for a name.
    upkeep: Sender<bool>,
    /// The threads of streams that each node has opened; those of the control socket under this node.
    threads: Mutex<BTreeMap<NodeId, usize>>,
    users: Users,
    user_threads: Mutex<UserThreads>,
    refusals: Pool,
    sessions: Pool,
    transfers: Pool,
    long_reads: Pool,
    open: Gauge,
    is_stopped: Arc<AtomicBool>,
}

pub struct Parts {
    pub store: Arc<Store>,
    pub net: NetHandle<Completion>,
    pub own: SharedIdentity,
    pub skew: Skew,
    pub users: Users,
    pub rendezvous: Rendezvous,
    pub surveys: Surveys,
    pub backups: backup::Link,
    pub controllers: LeaderHandle,
    pub history: Arc<History>,
    pub witness: Arc<Witness>,
    pub outages: Peers,
    pub tasks: TaskHost,
    pub doctor: Doctor,
    pub inputs: Inputs,
}

/// The parts that exist before the store does.
pub struct Inputs {
    pub credentials: Credentials,
    pub handovers: Receiver<Handover>,
    pub scrapes: Option<Receiver<PageRequest>>,
}

/// The other end of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Requester {
    Local,
    User,
    Manager(NodeId),
    Worker(NodeId),
}

/// What an authorized request is served with.
struct Admitted {
    requester: Requester,
    principal: Principal,
    action: Option<Action>,
}

/// The threads end after `net` has.
pub fn spawn(parts: Parts, data_dir: &Path, metrics: &Metrics) -> io::Result<()> {
    let Parts {
        store,
        net,
        own,
        skew,
        users,
        rendezvous,
        surveys,
        backups,
        controllers,
        history,
        outages,
        witness,
        tasks,
        doctor,
        inputs,
    } = parts;
    let Inputs { credentials, handovers, scrapes } = inputs;
    let (upkeep, orders) = bounded(4, Gauge::default());
    let server = Arc::new_cyclic(|this| Server {
        this: this.clone(),
        here: own.identity().node_id,
        store,
        net,
        own,
        skew,
        credentials,
        rendezvous,
        blobs: Blobs::open(data_dir),
        history,
        outages,
        witness,
        own_jobs_dir: (!tasks.runs_tasks()).then(|| data_dir.to_owned()),
        tasks,
        doctor,
        upkeep,
        threads: Mutex::default(),
        users,
        user_threads: Mutex::default(),
        refusals: Pool::new(users::MAX_REFUSALS),
        // A session has two descriptors, so all of them take at most a quarter of the limit.
        sessions: Pool::new(MAX_SESSIONS.min(allow_open_files(0) as usize / 8)),
        transfers: Pool::new(MAX_TRANSFERS),
        long_reads: Pool::new(events::MAX_LONG_READS),
        open: metrics.gauge("skep_manager_streams"),
        is_stopped: Arc::default(),
    });
    // The controllers stop when their last handle is dropped, and they hold `surveys`. So only the thread `streams` owns this one.
    let controllers = Arc::new(controllers);
    surveys::serve(&server, &surveys, Arc::downgrade(&controllers));
    backups::serve(&server, &backups);
    outages::serve(&server);
    let for_upkeep = server.clone();
    let missing = metrics.gauge("skep_image_blobs_missing");
    thread::spawn_background("blobs", move || for_upkeep.keep_blobs(&orders, &missing))?;
    let for_history = server.clone();
    thread::spawn("history-copy", move || for_history.copy_events())?;
    scrapes.map(|scrapes| scrapes::spawn(server.clone(), scrapes)).transpose()?;
    let accept = move || {
        while let Some(handover) = handovers.recv() {
            server.accept(handover).unwrap_or_else(|error| debug!("closing a new stream: {error}"));
        }
        drop(controllers);
        server.is_stopped.store(true, Relaxed);
        server.history.close();
        server.wake_upkeep(false);
    };
    thread::spawn("streams", accept).map(drop)
}

impl Server {
    fn accept(self: &Arc<Self>, Handover { socket, tls, early, principal }: Handover) -> io::Result<()> {
        let (requester, node) = match principal {
            Principal::Local { .. } => (Requester::Local, self.here),
            Principal::Node { node, role: Role::Manager, .. } => (Requester::Manager(node), node),
            Principal::Node { node, role: Role::Worker, .. } => (Requester::Worker(node), node),
            Principal::User(_) => (Requester::User, self.here),
            Principal::Anonymous => return Err(io::Error::other("it has no certificate")),
        };
        let counted = match principal {
            Principal::User(user) => Counted::of_user(self.clone(), user.id),
            _ => Counted::new(self.clone(), node, requester),
        };
        if is_kept_back(&socket) {
            return Err(io::Error::other("too many files are open"));
        }
        socket.set_nonblocking(false)?;
        let stream = Stream::new(socket, tls, early);
        match (counted, principal) {
            (Some(counted), _) => {
                thread::spawn("stream", move || counted.serve(&stream, requester, principal)).map(drop)
            }
            (None, Principal::User(user)) => self.refuse_user(stream, &user),
            (None, _) => Err(io::Error::other(format!("{principal} has too many"))),
        }
    }

    fn serve(&self, stream: &Stream, requester: Requester, sender: Principal) {
        stream.set_silence(Some(REQUEST_TIMEOUT));
        let Some((request, stated)) = stream.receive().ok().and_then(Message::into_request) else { return };
        let (node, standing) = match requester {
            Requester::Local | Requester::User => (self.here, None),
            Requester::Manager(node) => (node, Some(Standing::Manager)),
            Requester::Worker(node) => (node, Some(Standing::Worker)),
        };
        self.guard(stream, node, standing);
        let admitted =
            self.check_user(stream, sender).and_then(|()| admit(&request, requester, sender, stated)).and_then(|by| {
                if by.principal == sender { Ok(by) } else { self.check_user(stream, by.principal).map(|()| by) }
            });
        if let Err(status @ Status { code: Code::PermissionDenied | Code::Unauthenticated, .. }) = &admitted
            && !matches!(requester, Requester::Manager(_))
        {
            self.witness.denied(sender, operations::of_stream(&request).action.as_ref(), "", status);
        }
        if let (Request::DialBack { ticket }, Ok(_)) = (&request, &admitted)
            && self.rendezvous.deliver(*ticket, node, stream)
        {
            return;
        }
        stream.begin_serving();
        stream.finish(admitted.and_then(|admitted| self.answer(stream, request, node, admitted)));
    }

    /// `from` is the node at the other end.
    fn answer(&self, stream: &Stream, mut request: Request, from: NodeId, by: Admitted) -> Result<(), Status> {
        // Another manager has done this already, and its store may be ahead.
        if let Principal::User(user) = by.principal
            && by.relays()
        {
            let state = self.store.snapshot();
            let asked = request.clone();
            scope::narrow(&state, by.principal, |scope| scope.narrow_stream(&state, &mut request)).inspect_err(
                |status| {
                    if status.code == Code::PermissionDenied {
                        self.witness.denied(by.principal, by.action.as_ref(), "", status);
                    }
                },
            )?;
            self.follow_rights(stream, &state, user, asked, request.clone())?;
        }
        match request {
            Request::DialBack { .. } => Err(by.deny("the ticket is not this node's, was used, or has expired")),
            Request::Blob { digest, offset } => self.send_blob(stream, &digest, offset, &by),
            // Not by way of its task manager, which a manager may lack, and which has no stream without a leader.
            Request::Doctor { node } if node == self.here => stream.send(&Message::Json(self.doctor.examine()?)),
            Request::MachineUsage { node } => match &self.own_jobs_dir {
                Some(data_dir) if node == self.here => stream.send(&capacity::answer(data_dir)),
                _ => self.reach_node(stream, node, &request, by),
            },
            Request::Task { node, .. }
            | Request::Volumes { node, .. }
            | Request::Entry { node, .. }
            | Request::TestPaths { node, .. }
            | Request::Trend { node, .. }
            | Request::Doctor { node } => self.reach_node(stream, node, &request, by),
            Request::Backup { node, order } => {
                let order = self.store.view(|state| backup::with_access(state, &order))?;
                self.reach_node(stream, node, &Request::Backup { node, order }, by)
            }
            Request::Usage { nodes, timeout_ms } => {
                let _session = self.claim_session()?;
                let timeout = Duration::from_millis(timeout_ms.into());
                let scope = self.store.view(|state| Scope::of(state, by.principal))?;
                self.gather_usage(&nodes, timeout, by.relays(), by.principal, |node, mut usage| {
                    if let (Some(scope), Ok(usage)) = (&scope, &mut usage) {
                        self.store.view(|state| scope.narrow_usage(state, usage));
                    }
                    stream.send(&Message::NodeUsage(node, usage))
                })?;
                stream.send(&Message::Done)
            }
            Request::Push { blobs } => self.receive_push(stream, &blobs, by),
            Request::Replicate { blobs } => self.replicate_from(stream, from, &blobs),
            Request::LookUpImages { images, reads_config } => self.look_up_images(stream, images, reads_config),
            Request::Collect => self.collect(stream, by),
            Request::Events(json) => self.send_events(stream, &json, by.principal),
            Request::CopyEvents(summary) => self.serve_exchange(stream, from, &summary),
            Request::OutageTold { receiver } => self.answer_outage(stream, receiver),
        }
    }

    /// `standing` is the least that `node` must keep; `None` for a stream on the control socket.
    fn guard(&self, stream: &Stream, node: NodeId, standing: Option<Standing>) {
        let store = self.store.clone();
        let credentials = self.credentials.clone();
        let is_stopped = self.is_stopped.clone();
        let certificates = stream.peer_certificates();
        let mut checked = None;
        let skew = self.skew.clone();
        let leaf = certificates.first().cloned().unwrap_or_else(|| Vec::new().into());
        // The certificate of a user names no node, and `check_user` follows its key.
        let identity = pki::identity_of(&leaf).ok();
        stream.ignore_expiry();
        stream.guard(move || {
            let now_ms = wall_ms().saturating_add_signed(skew.load(Relaxed));
            let has_lapsed = identity.is_some_and(|identity| identity.is_expired(now_ms))
                && !store.view(|state| expiry::is_still_member(state, &leaf, now_ms));
            let why = match (standing, store.view(|state| state.standing(node))) {
                _ if is_stopped.load(Relaxed) => "this manager stops",
                (Some(_), Standing::Removed | Standing::Unknown) => "it was removed from the swarm",
                (Some(Standing::Manager), Standing::Worker) => "it was demoted",
                _ if has_lapsed => "its certificate has expired",
                _ if !credentials.still_trusts(&mut checked, &certificates) => "its certificate has lost its root",
                _ => return Ok(()),
            };
            Err(why.to_owned())
        });
    }

    /// The history has the request only from the manager that the caller has asked.
    fn begin_entry(&self, module: &'static str, by: &mut Admitted) -> audit::Entry {
        audit::Entry::begin(module, by.principal, by.action.take()).seen_by(by.relays().then(|| self.witness.clone()))
    }

    fn claim_session(&self) -> Result<Claim, Status> {
        self.sessions.claim(1).ok_or_else(|| {
            Status::new(Code::ResourceExhausted, "this manager has its limit of streams")
                .with_hint("end other sessions of `skep exec` or `skep port-forward`, or use another manager")
        })
    }

    /// Sends each record to its node if that has its assignments from here. Also tells which other managers answer.
    fn ask(&self, records: Vec<(NodeId, Assignment)>) -> Result<NodesReply, Status> {
        let (reply, replies) = bounded(1, Gauge::default());
        let is_sent = self.net.send(Completion::AskNodes(NodesRequest { records, reply })).is_ok();
        match is_sent.then(|| replies.recv_until(monotonic() + REQUEST_TIMEOUT)) {
            Some(Received::Item(asked)) => Ok(asked),
            _ => Err(Status::new(Code::Unavailable, "this manager is stopping or overloaded")),
        }
    }

    fn request(&self, (peer, addr): &(NodeId, String), opening: &Message) -> Result<Stream, Status> {
        let hello = || non_member_hello(&self.own.identity(), 0, 0, "");
        let mut target = self.own.target(addr, wall_ms(), hello)?;
        target.expected = Some(*peer);
        let stream = Dialer::tls(target).open(opening, CONNECT_TIMEOUT)?;
        self.guard(&stream, *peer, Some(Standing::Manager));
        Ok(stream)
    }

    /// The message that passes on a request of `principal` to another node.
    fn opening(&self, principal: Principal, request: Request) -> Message {
        Message::OpenFor(principal.passed_on_by(self.here), request)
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

impl Admitted {
    /// Whether the request may be passed to other managers.
    fn relays(&self) -> bool {
        matches!(self.requester, Requester::Local | Requester::User)
    }

    /// Refuses a request for an object that is not the caller's own.
    fn deny(&self, why: impl Into<String>) -> Status {
        let status = Status::new(Code::PermissionDenied, why);
        audit::denied(self.principal, "", &status);
        status
    }
}

/// `stated` is the principal for which `sender` says that it acts. Naming one never adds a permission.
fn admit(
    request: &Request,
    requester: Requester,
    sender: Principal,
    stated: Option<Principal>,
) -> Result<Admitted, Status> {
    let operation = operations::of_stream(request);
    let principal = authorize(sender, &operation)
        .and_then(|()| stated.map_or(Ok(sender), |stated| delegate(sender, stated)))
        .inspect_err(|status| audit::denied(sender, "", status))?;
    authorize(principal, &operation).inspect_err(|status| audit::denied(principal, "", status))?;
    Ok(Admitted { requester, principal, action: operation.action })
}

/// A thread's place in the limits.
struct Counted {
    server: Arc<Server>,
    opener: Opener,
}

#[derive(Clone, Copy)]
enum Opener {
    Node(NodeId),
    User(ObjectId),
}

impl Counted {
    fn of_user(server: Arc<Server>, user: ObjectId) -> Option<Self> {
        if !lock(&server.user_threads).add(user) {
            return None;
        }
        server.open.add(1);
        Some(Self { server, opener: Opener::User(user) })
    }

    /// The workers together cannot take the places of operators and managers.
    fn new(server: Arc<Server>, node: NodeId, requester: Requester) -> Option<Self> {
        let mut threads = lock(&server.threads);
        let own = threads.get(&node).copied().unwrap_or(0);
        let all = server.open.get() as usize;
        let is_worker = matches!(requester, Requester::Worker(_));
        let is_full = if is_worker { own >= MAX_WORKER_THREADS || all >= MAX_THREADS } else { own >= 2 * MAX_SESSIONS };
        if is_full {
            return None;
        }
        threads.insert(node, own + 1);
        server.open.add(1);
        drop(threads);
        Some(Self { server, opener: Opener::Node(node) })
    }

    fn serve(self, stream: &Stream, requester: Requester, sender: Principal) {
        self.server.serve(stream, requester, sender);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.server.open.sub(1);
        let node = match self.opener {
            Opener::Node(node) => node,
            Opener::User(user) => return lock(&self.server.user_threads).remove(user),
        };
        let mut threads = lock(&self.server.threads);
        match threads.get_mut(&node) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(threads.remove(&node)),
        }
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
