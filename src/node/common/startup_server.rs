//! A minimal server for a node that is not a running manager. It reports the node's identity and status.
//!
//! A node without a certificate cannot talk to peers, but `skep status` should still show what it waits for.
//! [`StartupServer`] serves the control socket and the HTTP probes until the certificate arrives. The manager's own
//! handler then gives the same answers until the node has joined the Raft group.

use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use skep_base::codec::envelope;
use skep_base::codec::request::Ping;
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{Receiver, bounded};
use skep_base::sys::thread::Thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::Principal;
use skep_base::types::api::{Answer, Call, FEATURE_LEVEL, Hello, PROTOCOL, Query, QueryKind};
use skep_base::types::{Caller, ClusterId, Code, Lineage, NodeId, Position, Revision, Standing, Status};
use skep_manager::control;
use skep_transport::net::handler::{Handler, Incoming, Outbox, Reply, StreamId};
use skep_transport::net::{self, Handover, NetHandle, routes};

/// A message that says what a join is waiting for, shared with the handler of status requests.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// `None` until the start waits for something.
    status_text: Arc<Mutex<Option<String>>>,
    /// What needs a person, such as a founder that has another secret.
    warnings: Arc<Mutex<Vec<String>>>,
    cancelled: Arc<AtomicBool>,
}

impl Progress {
    pub fn set_status_text(&self, waiting_for: String) {
        *lock(&self.status_text) = Some(waiting_for);
    }

    pub fn status_text(&self) -> String {
        lock(&self.status_text).clone().unwrap_or_default()
    }

    /// Whether the start has begun to wait for other machines.
    pub fn has_waited(&self) -> bool {
        lock(&self.status_text).is_some()
    }

    pub fn set_warnings(&self, warnings: Vec<String>) {
        *lock(&self.warnings) = warnings;
    }

    pub fn warnings(&self) -> Vec<String> {
        lock(&self.warnings).clone()
    }

    /// Sleeps for `pause`. Returns false as soon as the join is cancelled.
    pub fn sleep(&self, pause: Duration) -> bool {
        let until = monotonic() + pause;
        while monotonic() < until && !self.is_cancelled() {
            std::thread::sleep(CANCEL_POLL_INTERVAL.min(until.since(monotonic())));
        }
        !self.is_cancelled()
    }

    /// Cancels the join because the node is stopping.
    pub fn cancel(&self) {
        self.cancelled.store(true, SeqCst);
    }

    /// The flag behind [`Self::is_cancelled`].
    pub fn cancelled_flag(&self) -> Arc<AtomicBool> {
        self.cancelled.clone()
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(SeqCst)
    }
}

/// How often a pause checks whether the node is stopping.
pub const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Answers status requests and HTTP probes on a node that is not a running manager.
pub trait StartupHandler: Send + 'static {
    /// The node and cluster ids; zero while they are unknown.
    fn identity(&self) -> (NodeId, ClusterId);
    fn answer(&self, request: &Incoming) -> Result<Bytes, Status>;
    /// As [`Self::answer`], with the caller. `is_owner` says that it is root or the daemon's user.
    fn answer_for(&self, request: &Incoming, _by: Principal, _is_owner: bool) -> Result<Bytes, Status> {
        self.answer(request)
    }
    /// Takes a stream on the control socket. It must not block. Dropping the stream closes it.
    fn take_stream(&self, _handover: Handover) {}
    /// The error for requests that this handler does not serve.
    fn refusal(&self) -> Status;
    /// Answers an HTTP probe with status code, content type and body.
    fn http(&self, path: &str) -> (u16, &'static str, String);
    /// The status page, and the host names of the HTTP listener.
    fn site(&self) -> net::Site {
        net::Site::default()
    }
}

/// A node that is not a member yet.
#[derive(Clone, Debug)]
pub struct Joiner {
    /// Zero until the node has a certificate.
    pub node_id: NodeId,
    /// Zero until the node has a certificate.
    pub cluster_id: ClusterId,
    pub hostname: String,
    pub progress: Progress,
}

impl StartupHandler for Joiner {
    fn identity(&self) -> (NodeId, ClusterId) {
        (self.node_id, self.cluster_id)
    }

    fn answer(&self, request: &Incoming) -> Result<Bytes, Status> {
        if !routes::route(request.call).before_joining || envelope::is_v2(&request.body) {
            return Err(self.refusal());
        }
        if request.call == Call::Health {
            return Ok(control::encode(&Answer::Done));
        }
        match envelope::decode::<Query>(&request.body, request.body.len()) {
            Ok(Query { what: QueryKind::Status, .. }) => {
                let status_text = self.progress.status_text();
                let mut status = control::joining_status(self.node_id, self.cluster_id, &self.hostname, &status_text);
                status.warnings.extend(self.progress.warnings());
                Ok(control::encode(&Answer::Status(Box::new(status))))
            }
            Ok(_) => Err(self.refusal()),
            Err(error) => {
                let message = format!("the request cannot be read: {error}");
                let hint = "use the same version of skep as the manager";
                Err(Status::new(Code::InvalidArgument, message).with_hint(hint))
            }
        }
    }

    fn refusal(&self) -> Status {
        let message =
            format!("this manager is joining a swarm and has no state yet: it is {}", self.progress.status_text());
        Status::new(Code::Unavailable, message).with_hint("`skep status` shows how far it is")
    }

    /// A joining node is healthy but not ready.
    fn http(&self, path: &str) -> (u16, &'static str, String) {
        if path == "/healthz" {
            return (200, "text/plain", "ok\n".to_owned());
        }
        (503, "text/plain", format!("joining a swarm: {}\n", self.progress.status_text()))
    }
}

/// Serves the control socket until it is dropped.
#[derive(Debug)]
pub struct StartupServer {
    net: Option<NetHandle<()>>,
    thread: Option<Thread>,
}

/// How long shutdown waits for callers to read their pending answers.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most streams that can begin in one turn of the net loop.
const STREAM_QUEUE: usize = 16;

impl StartupServer {
    /// Starts serving on clones of the listeners, so that the node can use the originals afterwards.
    pub fn open(
        unix: &UnixListener,
        of_group: bool,
        http: Option<&TcpListener>,
        handler: impl StartupHandler,
    ) -> std::io::Result<Self> {
        let metrics = Metrics::default();
        let (handle, mut inbox) = net::channel(1, &metrics)?;
        inbox.site = handler.site();
        inbox.operations = super::operations::of_call;
        let (streams, handovers) = bounded(STREAM_QUEUE, Gauge::default());
        inbox.streams = Some(streams);
        let (node_id, cluster_id) = handler.identity();
        let config = net::Config {
            listen: None,
            unix: Some(unix.try_clone()?),
            socket_group: of_group,
            http: http.map(TcpListener::try_clone).transpose()?,
            node_id,
            cluster_id,
            credentials: None,
            limits: net::Limits::default(),
            seed: 0,
            metrics,
        };
        let thread = net::spawn(config, StartupAdapter(Box::new(handler), handovers), inbox)?;
        Ok(Self { net: Some(handle), thread: Some(thread) })
    }
}

impl Drop for StartupServer {
    fn drop(&mut self) {
        // The net loop ends when its last handle is dropped.
        self.net = None;
        if let Some(thread) = self.thread.take()
            && !thread.join(STOP_TIMEOUT)
        {
            warn!("the control socket of the waiting node was not closed in time");
        }
    }
}

/// Adapts a [`StartupHandler`] to the net thread. Only local callers can connect, and no peer is dialled. The handler
/// is boxed so that the net loop is compiled once for all startup handlers.
struct StartupAdapter(Box<dyn StartupHandler>, Receiver<Handover>);

impl StartupAdapter {
    fn serve(&self, request: &Incoming, by: Principal, is_owner: bool, out: &mut Outbox) {
        match self.0.answer_for(request, by, is_owner) {
            Ok(body) => out.answer(request.stream, body),
            Err(status) => out.refuse(request.stream, status),
        }
    }
}

impl Handler for StartupAdapter {
    type Completion = ();

    fn hello(&mut self) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster_id: self.0.identity().1,
            node_id: self.0.identity().0,
            raft_id: None,
            lineage: Lineage(0),
            boot: 0,
            nonce: 0,
            last: Position::default(),
            advertise: String::new(),
            feature_level: FEATURE_LEVEL,
            revision: Revision(0),
        }
    }

    fn request(&mut self, _: Instant, request: Incoming, out: &mut Outbox) {
        self.serve(&request, Principal::from(&request.caller), false, out);
    }

    fn request_by(&mut self, _: Instant, request: Incoming, by: Principal, out: &mut Outbox) {
        self.serve(&request, by, false, out);
    }

    fn request_by_owner(&mut self, _: Instant, request: Incoming, by: Principal, out: &mut Outbox) {
        self.serve(&request, by, true, out);
    }

    fn turn_ended(&mut self, _: Instant, _: &mut Outbox) {
        while let Some(handover) = self.1.try_recv() {
            self.0.take_stream(handover);
        }
    }

    fn http(&mut self, path: &str) -> (u16, &'static str, String) {
        self.0.http(path)
    }

    fn greeted(&mut self, _: &Caller, _: &Hello, _: bool) -> Result<(), Status> {
        Err(self.0.refusal())
    }

    fn turned_away(&mut self, _: Option<NodeId>, _: &Status, _: &mut Outbox) {}
    fn cancelled(&mut self, _: StreamId, _: &mut Outbox) {}
    fn credit(&mut self, _: StreamId, _: u32, _: &mut Outbox) {}
    fn replied(&mut self, _: Instant, _: u64, _: Reply, _: &mut Outbox) {}
    fn raft(&mut self, _: NodeId, _: Bytes, _: &mut Outbox) {}
    fn raft_dropped(&mut self, _: NodeId) {}
    fn connected(&mut self, _: NodeId, _: &mut Outbox) {}
    fn disconnected(&mut self, _: NodeId, _: bool, _: &mut Outbox) {}
    fn measured(&mut self, _: NodeId, _: u64, _: i64, _: Ping) {}
    fn completed(&mut self, _: Instant, _: Vec<()>, _: &mut Outbox) {}

    fn ping(&mut self) -> Ping {
        Ping::default()
    }

    fn next_deadline(&self) -> Option<Instant> {
        None
    }

    fn standing(&self, _: NodeId) -> Standing {
        Standing::Unknown
    }

    fn admits_expired(&self, _: NodeId) -> bool {
        false
    }
}
