//! The event loop of the `net` thread. One iteration (a *turn*) runs from polling the sockets to the last write.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use mio::{Events, Poll, Token, Waker};
use rustls::pki_types::CertificateDer;

use super::accept::Listeners;
use super::calls::OutgoingCall;
use super::connection::{Connections, token};
use super::dial::Resolver;
use super::handler::{Command, ConnectionId, Handler, Outbox, Reply};
use super::link::{PLAIN, READ};
use super::meters::{Class, Meters};
use super::peers::{Effect, Peers};
use crate::access::{Operation, audit};
use skep_base::pki::LinkSettings;
use skep_base::sys::metrics::Metrics;
use skep_base::sys::queue::{self, Full, Receiver, Sender};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::Call;
use skep_base::types::error::Status;
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::user::{Rights, UserRef};
use skep_base::types::{ClusterId, NodeId};

/// The configuration of the socket loop.
#[derive(Debug)]
pub struct Config {
    /// Where peers and nodes connect; bound and listening.
    pub listen: Option<TcpListener>,
    /// Where the command line connects; bound and listening, its file mode set.
    pub unix: Option<UnixListener>,
    /// The local socket belongs to a group, so access is controlled by its file mode instead of the caller's user id.
    pub socket_group: bool,
    /// Where probes and scrapers connect; bound and listening.
    pub http: Option<TcpListener>,
    /// The id of this node.
    pub node_id: NodeId,
    /// The id of this node's swarm.
    pub cluster_id: ClusterId,
    /// Certificates, replaced in place when they are renewed; `None` for a node that has none yet and serves local
    /// callers only.
    pub credentials: Option<Credentials>,
    /// Resource limits and timeouts.
    pub limits: Limits,
    /// Seeds the backoff jitter, so that managers that start together do not dial together.
    pub seed: u64,
    /// The registry for the loop's metrics.
    pub metrics: Metrics,
}

/// The TLS settings for new connections, and the roots against which open connections are checked. Clones share them.
#[derive(Clone, Debug)]
pub struct Credentials(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: RwLock<LinkSettings>,
    /// How many times the settings were replaced.
    changes: AtomicU64,
}

impl Credentials {
    /// Creates credentials with the initial settings.
    pub fn new(settings: LinkSettings) -> Self {
        Self(Arc::new(Shared { settings: RwLock::new(settings), changes: AtomicU64::new(0) }))
    }

    /// Replaces the settings. Over its next iterations, the loop closes every connection that would now fail a
    /// handshake.
    ///
    /// Links between managers must survive a root rotation. So when the certificate's issuer changes, the loop redials
    /// every peer, and closes each old link only after the new one is up.
    pub fn replace(&self, settings: LinkSettings) {
        *self.0.settings.write().unwrap_or_else(PoisonError::into_inner) = settings;
        self.0.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether a handshake with these certificates would still succeed. They are verified only if the settings were
    /// replaced since the call that set `checked`.
    pub fn still_trusts(&self, checked: &mut Option<u64>, peer: &[CertificateDer<'_>]) -> bool {
        let changes = self.changes();
        checked.replace(changes) == Some(changes) || self.settings().check(peer).is_ok()
    }

    pub(super) fn settings(&self) -> LinkSettings {
        self.0.settings.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How many times the settings were replaced. Settings read after this call are at least that new.
    pub(super) fn changes(&self) -> u64 {
        self.0.changes.load(Ordering::SeqCst)
    }
}

/// The limits and timeouts of the loop. Production uses the defaults; tests shrink them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The timeout for connecting, TLS and the hello together.
    pub handshake: Duration,
    /// Connections that have not authenticated; the oldest is closed when more come.
    pub unauthenticated: usize,
    /// Unauthenticated connections from one source address, or from one IPv6 /64.
    pub unauthenticated_per_source: usize,
    /// Connections of one worker; the oldest is closed when more come. Most are for its tasks' calls and watches of maps.
    pub per_worker: usize,
    /// Connections on the local socket; more are refused.
    pub local: usize,
    /// HTTP exchanges at a time; the oldest is closed when more come.
    pub http: usize,
    /// Connections accepted in one iteration of the socket loop from one listener.
    pub accept_burst: usize,
    /// Requests of one connection that are open at a time; more are refused.
    pub streams: usize,
    /// Open requests on a manager's connection, which carries the calls forwarded for all its clients.
    pub passed_on: usize,
    /// Bytes queued for sending on one connection. Excess appends are dropped. Excess answers close the connection,
    /// because the other side is not reading.
    pub queue_bytes: usize,
    /// Like `queue_bytes`, for urgent frames.
    pub urgent_queue_bytes: usize,
    /// The interval between pings.
    pub ping: Duration,
    /// Pings without any sign of life before a connection is closed.
    pub missed_pings: u32,
    /// How long a worker with a session may be silent at least. A worker pings in each heartbeat period or every 9 s,
    /// except while it waits for a certificate, which may take 40 seconds.
    pub session_silence: Duration,
    /// How long a local client may leave its pending output unread. Local clients are not pinged, so a watch blocked by
    /// a pager would otherwise hold megabytes for ever.
    pub unread: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            handshake: Duration::from_secs(5),
            unauthenticated: 256,
            unauthenticated_per_source: 64,
            per_worker: 192,
            local: 4096,
            http: 64,
            accept_burst: 64,
            streams: 1024,
            passed_on: 16_384,
            queue_bytes: 16 << 20,
            urgent_queue_bytes: 1 << 20,
            ping: Duration::from_secs(1),
            missed_pings: 3,
            session_silence: Duration::from_secs(60),
            unread: Duration::from_secs(600),
        }
    }
}

/// The capacity, in frames, of each of the loop's two Raft queues.
const RAFT_QUEUE: usize = 4096;
/// The most bytes of appends queued for the loop.
const RAFT_QUEUE_BYTES: usize = 32 << 20;
/// The most incoming handshakes advanced in one iteration of the loop. Each costs about 0.25 ms.
const HANDSHAKES_PER_TURN: usize = 8;
/// The most anonymous connections read in one iteration of the loop. Each gets a single read.
const ANONYMOUS_READS_PER_TURN: usize = 8;
/// The time budget for socket reads in one iteration of the loop: a quarter of the heartbeat interval, and enough for
/// hundreds of busy clients.
const READ_BUDGET: Duration = Duration::from_millis(50);
/// The most messages from other threads that are handled in one iteration of the loop.
const COMPLETIONS: usize = 8192;
/// The command buffer is reused if its capacity is at most this.
const COMMANDS_KEPT: usize = 256;

/// Wakes the loop, coalescing repeated wake-ups.
#[derive(Debug)]
pub(super) struct Wakeup {
    waker: Waker,
    /// The loop will look at its queues before it sleeps.
    awake: AtomicBool,
    /// All handles are gone.
    closed: AtomicBool,
}

impl Wakeup {
    pub(super) fn wake(&self) {
        // A sender enqueues, then swaps the flag. The loop clears the flag, then checks its queues. So either the
        // sender sees the cleared flag and wakes the loop, or the loop sees the queued item.
        if !self.awake.swap(true, Ordering::SeqCst) {
            // An error means that the event loop is gone, so there is nothing to wake.
            let _ = self.waker.wake();
        }
    }
}

#[derive(Debug)]
struct Senders<C> {
    completions: Sender<C>,
    urgent: Sender<(NodeId, Bytes)>,
    appends: Sender<(NodeId, Bytes)>,
    append_bytes: Arc<AtomicUsize>,
    wakeup: Arc<Wakeup>,
}

impl<C> Drop for Senders<C> {
    fn drop(&mut self) {
        self.wakeup.closed.store(true, Ordering::SeqCst);
        self.wakeup.awake.store(false, Ordering::SeqCst);
        self.wakeup.wake();
    }
}

/// A handle through which other threads reach the loop. The loop shuts down when the last clone is dropped.
#[derive(Debug)]
pub struct NetHandle<C>(Arc<Senders<C>>);

impl<C> Clone for NetHandle<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C> NetHandle<C> {
    /// Hands a completion to the loop's handler, or gives it back when the queue is full.
    pub fn send(&self, completion: C) -> Result<(), Full<C>> {
        self.0.completions.try_send(completion)?;
        self.0.wakeup.wake();
        Ok(())
    }

    /// Sends Raft messages (`codec::raft_message`) to a manager over any live connection. Returns false if they were
    /// dropped because the queue is full. Later drops of appends are reported through `Handler::raft_dropped`. `urgent`
    /// messages (votes, heartbeats and their responses) have their own lane and overtake appends.
    pub fn send_raft(&self, to: NodeId, body: impl Into<Bytes>, urgent: bool) -> bool {
        let body = body.into();
        if body.len() > MAX_FRAME_BYTES {
            return false;
        }
        let lane = if urgent { &self.0.urgent } else { &self.0.appends };
        let length = body.len();
        if !urgent && self.0.append_bytes.fetch_add(length, Ordering::Relaxed) + length > RAFT_QUEUE_BYTES {
            self.0.append_bytes.fetch_sub(length, Ordering::Relaxed);
            return false;
        }
        let sent = lane.try_send((to, body)).is_ok();
        if sent {
            self.0.wakeup.wake();
        } else if !urgent {
            self.0.append_bytes.fetch_sub(length, Ordering::Relaxed);
        }
        sent
    }
}

/// The receiving end of a [`channel`], owned by the loop.
#[derive(Debug)]
pub struct NetInbox<C> {
    pub(super) poll: Poll,
    pub site: super::Site,
    /// Decodes a call, and says what it needs. The default knows no service, and looks only at the call's number.
    pub operations: fn(Call, &[u8]) -> Result<Operation, Status>,
    pub witness: crate::access::witness::WitnessSlot,
    /// The queue of the thread that completes `/metrics` with what takes too long for this one.
    pub scrapes: Option<super::Pages>,
    /// The queue of the thread that serves streams, if the node has one.
    pub streams: Option<super::Handovers>,
    /// The queue of the thread that answers founders, if the node is one.
    pub founders: Option<super::Handovers>,
    completions: Receiver<C>,
    urgent: Receiver<(NodeId, Bytes)>,
    appends: Receiver<(NodeId, Bytes)>,
    append_bytes: Arc<AtomicUsize>,
    wakeup: Arc<Wakeup>,
}

/// Creates both ends of the loop's inbox. This is separate from [`spawn`], so that the threads that the handler depends
/// on can get the handle first. `capacity` bounds the queued completions.
pub fn channel<C>(capacity: usize, metrics: &Metrics) -> io::Result<(NetHandle<C>, NetInbox<C>)> {
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), WAKER)?;
    let wakeup = Arc::new(Wakeup { waker, awake: AtomicBool::new(false), closed: AtomicBool::new(false) });
    let (completions, completions_in) = queue::bounded(capacity, metrics.queue("net_completions"));
    let (urgent, urgent_in) = queue::bounded(RAFT_QUEUE, metrics.queue("net_urgent"));
    let (appends, appends_in) = queue::bounded(RAFT_QUEUE, metrics.queue("net_appends"));
    let append_bytes = Arc::new(AtomicUsize::new(0));
    let inbox = NetInbox {
        poll,
        site: super::Site::default(),
        operations: |call, _| Ok(super::routes::operation(call)),
        witness: Default::default(),
        scrapes: None,
        streams: None,
        founders: None,
        completions: completions_in,
        urgent: urgent_in,
        appends: appends_in,
        append_bytes: append_bytes.clone(),
        wakeup: wakeup.clone(),
    };
    Ok((NetHandle(Arc::new(Senders { completions, urgent, appends, append_bytes, wakeup })), inbox))
}

/// Starts the `net` thread. It ends after [`Command::Shutdown`], or when every [`NetHandle`] is dropped.
pub fn spawn<H: Handler + 'static>(config: Config, handler: H, inbox: NetInbox<H::Completion>) -> io::Result<Thread> {
    let net = Net::new(config, handler, inbox)?;
    thread::spawn("net", move || net.run())
}

/// The poll tokens of the waker and the listeners.
pub(super) const WAKER: Token = Token(usize::MAX);
pub(super) const LISTEN: Token = Token(usize::MAX - 1);
pub(super) const UNIX: Token = Token(usize::MAX - 2);
pub(super) const HTTP: Token = Token(usize::MAX - 3);

/// What to do when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// A connection's deadline.
    Connection(ConnectionId),
    /// A call's deadline.
    Call(u64),
    /// Ping all links.
    Ping,
    /// Resume accepting connections.
    Accept,
    /// Check the keys of connected users.
    Users,
}

/// The node's identity and limits, which do not change while the loop runs.
#[derive(Debug)]
pub(super) struct Settings {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    pub credentials: Option<Credentials>,
    pub limits: Limits,
    pub socket_group: bool,
}

/// The state of the loop. Its methods are spread over [`super::accept`] (incoming connections), [`super::dial`]
/// (outgoing connections), [`super::session`] (incoming frames) and [`super::calls`] (outgoing calls).
pub(super) struct Net<H: Handler> {
    pub settings: Settings,
    pub handler: H,
    pub out: Outbox,
    pub inbox: NetInbox<H::Completion>,
    /// The time at which this iteration of the loop began.
    pub now: Instant,
    pub connections: Connections,
    pub listeners: Listeners,
    /// Connections that have not authenticated, oldest first.
    pub unauthenticated: BTreeSet<ConnectionId>,
    pub exchanges: BTreeSet<ConnectionId>,
    pub peers: Peers,
    pub effects: Vec<Effect>,
    /// Peer dials in progress, by attempt number, each with its connection once it has one.
    pub attempts: HashMap<u64, Option<ConnectionId>>,
    pub resolver: Resolver,
    pub calls: HashMap<u64, OutgoingCall>,
    /// Replies to calls that failed immediately. They are delivered once per iteration, so that a handler that retries
    /// at once cannot starve the loop.
    pub deferred: VecDeque<(u64, Reply)>,
    pub timers: BTreeSet<(Instant, Timer)>,
    /// When the next pings are due; `None` without links.
    pub pings_due: Option<Instant>,
    /// Connections with input to read.
    pub ready: Vec<ConnectionId>,
    /// The loop's last iteration ran out of time for reading sockets, so the next one reads managers' connections
    /// first.
    pub read_cut_short: bool,
    pub dirty: Vec<ConnectionId>,
    pub raw: Vec<u8>,
    pub plain: Vec<u8>,
    pub staging: Vec<u8>,
    pub meters: Meters,
    /// Each peer's clock minus ours, in milliseconds, as last measured.
    pub clocks: BTreeMap<NodeId, i64>,
    /// The last warnings about each peer, by kind, and when they were given.
    pub warned: BTreeMap<NodeId, Vec<(Instant, String)>>,
    /// The last value of [`Credentials::changes`] that the loop handled. `trusted` holds the matching settings.
    pub credentials_seen: u64,
    pub trusted: Option<LinkSettings>,
    /// Connections whose certificates must be verified again.
    pub unchecked: VecDeque<ConnectionId>,
    /// The connections of users, with the rights that they began with. Those that have closed stay until the next check.
    pub users: BTreeMap<ConnectionId, (UserRef, Option<Rights>)>,
    pub is_user_check_due: bool,
    /// The deadline for the shutdown, once it has begun.
    pub stopping: Option<Instant>,
}

impl<H: Handler> Net<H> {
    fn new(config: Config, handler: H, inbox: NetInbox<H::Completion>) -> io::Result<Self> {
        let registry = inbox.poll.registry();
        let listeners = Listeners::new(registry, config.listen, config.unix, config.http)?;
        let resolver = Resolver::new(inbox.wakeup.clone());
        Ok(Self {
            handler,
            out: Outbox::default(),
            now: monotonic(),
            connections: Connections::default(),
            listeners,
            unauthenticated: BTreeSet::new(),
            exchanges: BTreeSet::new(),
            peers: Peers::new(config.seed, config.limits.handshake),
            effects: Vec::new(),
            attempts: HashMap::new(),
            resolver,
            calls: HashMap::new(),
            deferred: VecDeque::new(),
            timers: BTreeSet::new(),
            pings_due: None,
            ready: Vec::new(),
            read_cut_short: false,
            dirty: Vec::new(),
            raw: vec![0; READ],
            plain: vec![0; PLAIN],
            staging: Vec::new(),
            meters: Meters::new(&config.metrics),
            clocks: BTreeMap::new(),
            warned: BTreeMap::new(),
            credentials_seen: config.credentials.as_ref().map_or(0, Credentials::changes),
            trusted: config.credentials.as_ref().map(Credentials::settings),
            unchecked: VecDeque::new(),
            users: BTreeMap::new(),
            is_user_check_due: false,
            stopping: None,
            settings: Settings {
                node_id: config.node_id,
                cluster_id: config.cluster_id,
                credentials: config.credentials,
                limits: config.limits,
                socket_group: config.socket_group,
            },
            inbox,
        })
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(1024);
        while !self.is_finished() && !thread::has_failed() {
            let timeout = self.timeout();
            if let Err(error) = self.inbox.poll.poll(&mut events, timeout)
                && error.kind() != io::ErrorKind::Interrupted
            {
                // The only other errors are EBADF and EINVAL, which mean that the poll descriptor is invalid.
                panic!("waiting for sockets: {error}");
            }
            self.inbox.wakeup.awake.store(true, Ordering::SeqCst);
            self.meters.calls.add(1);
            self.now = monotonic();
            for event in &events {
                match event.token() {
                    WAKER => {}
                    LISTEN | UNIX | HTTP => self.listeners.readable(event.token()),
                    other => self.socket_event(other, event),
                }
            }
            self.turn();
        }
        self.end();
        audit::flush();
    }

    /// Runs one iteration of the socket loop, after polling.
    fn turn(&mut self) {
        self.apply_credentials();
        self.accept();
        self.read_ready();
        self.take_inbox();
        self.take_resolved();
        self.expire();
        for (token, reply) in std::mem::take(&mut self.deferred) {
            self.handler.replied(self.now, token, reply, &mut self.out);
        }
        self.settle();
        self.handler.turn_ended(self.now, &mut self.out);
        self.settle();
        if self.has_inbox() {
            // Raft or the store's writer has already replied, possibly by running on this thread. Handle the replies
            // before flushing.
            self.take_inbox();
            self.settle();
        }
        // A failed write closes its connection, and the handler may react by writing to other connections.
        for _ in 0..3 {
            self.flush();
            self.settle();
        }
        self.handler.turn_written();
    }

    /// Whether other threads have queued any input.
    fn has_inbox(&self) -> bool {
        let NetInbox { urgent, appends, completions, .. } = &self.inbox;
        !(urgent.is_empty() && appends.is_empty() && completions.is_empty())
    }

    /// Reads the ready connections.
    ///
    /// Handshakes are expensive and anyone can start one, so only a few advance in each iteration of the loop. Those
    /// that need one more step come first, then the newest: the oldest are evicted next, which would waste the work.
    /// Anonymous connections are read last, also a few at a time.
    fn read_ready(&mut self) {
        let mut handshakes = Vec::new();
        let mut strangers = Vec::new();
        let mut ready = std::mem::take(&mut self.ready);
        let managers_first = std::mem::take(&mut self.read_cut_short);
        if managers_first {
            // Messages from managers must not wait behind expensive clients.
            ready.sort_by_key(|id| self.connections.get(*id).is_none_or(|it| it.class != Class::Manager));
        }
        let mut ready = ready.into_iter();
        for id in ready.by_ref() {
            let Some(connection) = self.connections.get(id) else { continue };
            if connection.dial.is_none() && connection.link.is_handshaking() {
                handshakes.push((connection.link.has_answered(), id));
            } else if connection.class == Class::Anonymous {
                strangers.push(id);
            } else {
                self.read(id);
            }
            if self.has_read_long() {
                // Never favour managers in two consecutive iterations, or other connections could starve.
                self.read_cut_short = !managers_first;
                break;
            }
        }
        // In the next iteration, unread connections go before those that were read and have more input.
        self.ready.splice(0..0, ready);
        // The handshakes with the highest priority sort last.
        handshakes.sort_unstable();
        let later = handshakes.len().saturating_sub(HANDSHAKES_PER_TURN);
        for (_, id) in handshakes.drain(later..).rev() {
            self.read(id);
        }
        self.ready.extend(handshakes.into_iter().map(|(_, id)| id));
        // Queue the skipped connections first, ahead of those that are read now and have more input.
        self.ready.extend(strangers.drain(ANONYMOUS_READS_PER_TURN.min(strangers.len())..));
        for id in strangers {
            self.read(id);
        }
    }

    /// Whether this iteration of the loop has used up its time for reading sockets. Reading longer would delay
    /// heartbeats.
    pub(super) fn has_read_long(&self) -> bool {
        monotonic().since(self.now) > READ_BUDGET
    }

    /// Executes the handler's commands and the effects of `Peers` until none are left.
    pub(super) fn settle(&mut self) {
        loop {
            if !self.effects.is_empty() {
                for effect in std::mem::take(&mut self.effects) {
                    self.peer_effect(effect);
                }
            } else if !self.out.commands.is_empty() {
                let mut commands = std::mem::take(&mut self.out.commands);
                for command in commands.drain(..) {
                    self.execute(command);
                }
                // Reuse a small buffer, unless follow-up commands have already allocated a new one.
                if self.out.commands.is_empty() && commands.capacity() <= COMMANDS_KEPT {
                    self.out.commands = commands;
                }
            } else {
                return;
            }
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Answer { stream, body, end } => self.send_answer(stream, body, end),
            Command::Parts { stream, bodies } => {
                for body in bodies {
                    self.send_answer(stream, body, false);
                }
            }
            Command::Refuse { stream, status } => self.send_refusal(stream, &status),
            Command::Call { token, to, call, deadline_ms, forwarded, body } => {
                self.make_call(token, to, call, deadline_ms, forwarded.as_ref(), &body);
            }
            Command::Grant { token, bytes } => self.grant(token, bytes),
            Command::Abandon { token } => {
                self.abandon(token);
            }
            Command::Raft { to, body, urgent } => self.send_raft(to, body.into(), urgent),
            Command::Peers(list) => {
                let us = self.settings.node_id;
                let list = if self.stopping.is_some() { Vec::new() } else { list };
                let list: Vec<_> = list.into_iter().filter(|(id, _)| *id != us).collect();
                self.clocks.retain(|node, _| list.iter().any(|(id, _)| id == node));
                self.peers.set(self.now, list, &mut self.effects);
            }
            Command::Redial => self.peers.redial(self.now, &mut self.effects),
            Command::Disconnect(node) => self.disconnect(node),
            Command::TurnOut { node, raft_id, status } => self.close_member_links(node, raft_id, &status),
            Command::Judge(nodes) => self.recheck_standing(nodes.as_deref()),
            Command::Shutdown => self.shut_down(),
        }
    }

    fn take_inbox(&mut self) {
        for _ in 0..RAFT_QUEUE {
            let Some((to, body)) = self.inbox.urgent.try_recv() else { break };
            self.send_raft(to, body, true);
        }
        for _ in 0..RAFT_QUEUE {
            let Some((to, body)) = self.inbox.appends.try_recv() else { break };
            self.inbox.append_bytes.fetch_sub(body.len(), Ordering::Relaxed);
            self.send_raft(to, body, false);
        }
        let waiting = self.inbox.completions.len().min(COMPLETIONS);
        if waiting > 0 {
            let completions: Vec<_> = (0..waiting).map_while(|_| self.inbox.completions.try_recv()).collect();
            self.handler.completed(self.now, completions, &mut self.out);
            self.settle();
        }
        if self.inbox.wakeup.closed.load(Ordering::SeqCst) && self.inbox.completions.is_empty() {
            self.shut_down();
        }
    }

    /// Returns the poll timeout; `None` waits indefinitely.
    fn timeout(&self) -> Option<Duration> {
        self.inbox.wakeup.awake.store(false, Ordering::SeqCst);
        let work = !self.ready.is_empty()
            || !self.dirty.is_empty()
            || !self.deferred.is_empty()
            || !self.unchecked.is_empty()
            || self.listeners.has_pending()
            || self.resolver.has_results()
            || self.has_inbox();
        if work {
            return Some(Duration::ZERO);
        }
        let timers = self.timers.first().map(|(when, _)| *when);
        [timers, self.peers.next_deadline(), self.handler.next_deadline(), self.stopping]
            .into_iter()
            .flatten()
            .min()
            .map(|when| when.since(monotonic()))
    }

    fn expire(&mut self) {
        while let Some(&(when, timer)) = self.timers.first()
            && when <= self.now
        {
            self.timers.pop_first();
            match timer {
                Timer::Connection(id) => self.connection_expired(id),
                Timer::Call(token) => self.call_expired(token),
                Timer::Ping => self.ping_all(),
                Timer::Users => self.check_users(),
                Timer::Accept => self.listeners.resume(),
            }
            self.settle();
        }
        self.peers.expire(self.now, &mut self.effects);
        self.settle();
    }

    /// Sets or clears a connection's timer.
    pub(super) fn set_deadline(&mut self, id: ConnectionId, deadline: Option<Instant>) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        if let Some(old) = std::mem::replace(&mut connection.deadline, deadline) {
            self.timers.remove(&(old, Timer::Connection(id)));
        }
        if let Some(deadline) = deadline {
            self.timers.insert((deadline, Timer::Connection(id)));
        }
    }

    /// Schedules a connection to be flushed at the end of this iteration of the loop.
    pub(super) fn mark_dirty(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id)
            && !connection.dirty
        {
            connection.dirty = true;
            self.dirty.push(id);
        }
    }

    fn shut_down(&mut self) {
        if self.stopping.is_none() {
            self.stopping = Some(self.now + Duration::from_secs(1));
            self.listeners.close();
            self.peers.set(self.now, Vec::new(), &mut self.effects);
        }
    }

    fn is_finished(&self) -> bool {
        let Some(deadline) = self.stopping else { return false };
        let is_idle = self.inbox.completions.is_empty()
            && self.out.commands.is_empty()
            && self.connections.iter().all(|connection| !connection.link.has_output());
        is_idle || self.now >= deadline
    }

    /// Shuts down every connection's output, so that the other sides see a clean close.
    fn end(&mut self) {
        for id in self.connections.iter().map(|connection| connection.id).collect::<Vec<_>>() {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.link.end_output(&mut self.staging);
            }
        }
    }

    /// Turns writable events on or off for a connection. They are needed only while its output is blocked.
    pub(super) fn watch_room(&mut self, id: ConnectionId, room: bool) -> io::Result<()> {
        match self.connections.get_mut(id) {
            Some(connection) => connection.link.want_room(self.inbox.poll.registry(), token(id), room),
            None => Ok(()),
        }
    }
}
