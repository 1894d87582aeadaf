//! The `proxy` thread: one event loop for all ports, connections and flows.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use socket2::Socket;

use super::Port;
use super::dialer::Dialer;
use super::drain::{self, DrainLimits};
use super::handover::Suspended;
use super::probes::{Probes, is_local};
use super::tcp::{Balancers, Connections};
use super::udp::Flows;
use crate::linux::budget::Budget;
use skep_base::sys::metrics::{Counter, Gauge};
use skep_base::sys::queue::Latest;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::Protocol;

/// A port to serve.
#[derive(Debug)]
pub struct Target {
    /// One for each address, and at most 256.
    pub sockets: Vec<Arc<Socket>>,
    pub service: ObjectId,
    pub proxy_protocol: Option<u8>,
    pub backends: Vec<SocketAddr>,
}

/// What stays the same for the life of a thread.
#[derive(Clone, Debug)]
pub struct Settings {
    pub budget: Budget,
    /// How long a client waits for a service that has its share of connections.
    pub patience: Duration,
    pub drain: DrainLimits,
    pub dialer: Dialer,
}

/// What the thread counts. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Meters {
    pub connections: Gauge,
    /// Those of the connections that are [draining](super::drain).
    pub draining: Gauge,
    pub flows: Gauge,
    pub accepted: Counter,
    pub failed: Counter,
    /// Clients that were turned away for lack of room, since [`Self::take_refused`].
    refused: Arc<Mutex<BTreeMap<Port, u64>>>,
    unreachable: Arc<Mutex<BTreeSet<IpAddr>>>,
}

impl Settings {
    pub fn new(budget: Budget) -> Self {
        Self { budget, patience: SHARE_PATIENCE, drain: DrainLimits::default(), dialer: Dialer::default() }
    }
}

impl Meters {
    pub fn refuse(&self, port: Port) {
        *self.refused().entry(port).or_default() += 1;
    }

    pub fn take_refused(&self) -> BTreeMap<Port, u64> {
        std::mem::take(&mut self.refused())
    }

    /// The hosts that do not answer probes.
    pub fn unreachable(&self) -> MutexGuard<'_, BTreeSet<IpAddr>> {
        self.unreachable.lock().expect("no code panics while it holds this lock")
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<Port, u64>> {
        self.refused.lock().expect("no code panics while it holds this lock")
    }
}

pub struct Handle {
    inbox: Latest<Order>,
    waker: Waker,
    /// Holds what is open while the thread does not serve it: before its first table, and after its end.
    suspended: Latest<Suspended>,
    thread: Thread,
}

enum Order {
    Serve(BTreeMap<Port, Target>),
    /// Accept no more, and end with the last connection or at this time.
    Finish(Instant),
}

/// What a token stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Inbox,
    /// With its place among the sockets of the port.
    Listener(Port, u8),
    Client(usize),
    Backend(usize),
    Flow(usize),
    Probe(usize),
}

impl Handle {
    /// The thread resumes `open` when it gets its first table. After an error, the caller still has `open`.
    pub fn start(meters: Meters, settings: &Settings, open: &mut Suspended) -> io::Result<Self> {
        let Settings { budget, dialer, .. } = settings;
        // This is counted at once, because the node must not report a switch as done before the thread has run.
        meters.draining.set(drain::begin(open, dialer, settings.drain.total, is_local) as u64);
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), Source::Inbox.token())?;
        let inbox = Latest::default();
        let suspended = Latest::default();
        meters.unreachable().clear();
        let server = Server {
            inbox: inbox.clone(),
            suspended: suspended.clone(),
            has_resumed: false,
            listeners: BTreeMap::new(),
            balancers: Balancers::new(),
            connections: Connections::new(poll.registry().try_clone()?, meters.clone(), settings),
            flows: Flows::new(poll.registry().try_clone()?, meters.clone(), budget.flows, dialer.clone()),
            probes: Probes::new(poll.registry().try_clone()?, budget.descriptors.clone(), dialer.clone()),
            ready: BTreeSet::new(),
            stalled: BTreeSet::new(),
            resume_at: Instant::default(),
            finish_at: None,
            meters,
            poll,
        };
        let thread = thread::spawn("proxy", move || server.run())?;
        suspended.put(std::mem::take(open));
        Ok(Self { inbox, waker, suspended, thread })
    }

    pub fn send(&self, table: BTreeMap<Port, Target>) {
        self.order(Order::Serve(table));
    }

    /// Waits for the open connections to end, and returns those that are left after `patience`.
    pub fn finish(self, patience: Duration) -> Suspended {
        self.order(Order::Finish(monotonic() + patience));
        self.thread.join(patience + JOIN_PATIENCE);
        self.suspended.take().unwrap_or_default()
    }

    fn order(&self, order: Order) {
        self.inbox.put(order);
        if let Err(error) = self.waker.wake() {
            error!("cannot wake the proxy: {error}");
        }
    }
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.thread.fmt(f)
    }
}

impl Source {
    pub const fn token(self) -> Token {
        let (number, kind) = match self {
            Self::Inbox => (0, 0),
            Self::Listener((Protocol::Udp, port), place) => (((place as usize) << u16::BITS) | port as usize, 1),
            Self::Listener((_, port), place) => (((place as usize) << u16::BITS) | port as usize, 2),
            Self::Client(id) => (id, 3),
            Self::Backend(id) => (id, 4),
            Self::Flow(id) => (id, 5),
            Self::Probe(id) => (id, 6),
        };
        Token((number << KIND_BITS) | kind)
    }

    const fn of(token: Token) -> Self {
        let number = token.0 >> KIND_BITS;
        match token.0 & ((1 << KIND_BITS) - 1) {
            1 => Self::Listener((Protocol::Udp, number as u16), (number >> u16::BITS) as u8),
            2 => Self::Listener((Protocol::Tcp, number as u16), (number >> u16::BITS) as u8),
            3 => Self::Client(number),
            4 => Self::Backend(number),
            5 => Self::Flow(number),
            6 => Self::Probe(number),
            _ => Self::Inbox,
        }
    }

    /// An id that fits a token. Ids count up, so that a late event does not reach a new connection.
    pub fn next_id(counter: &mut usize, is_taken: impl Fn(usize) -> bool) -> usize {
        loop {
            *counter = (*counter + 1) & (usize::MAX >> KIND_BITS);
            if !is_taken(*counter) {
                return *counter;
            }
        }
    }
}

struct Server {
    poll: Poll,
    inbox: Latest<Order>,
    suspended: Latest<Suspended>,
    has_resumed: bool,
    listeners: BTreeMap<(Port, u8), Arc<Socket>>,
    balancers: Balancers,
    connections: Connections,
    flows: Flows,
    probes: Probes,
    /// Listeners and flows that may have more to read.
    ready: BTreeSet<Source>,
    /// Listeners whose clients wait in the backlog until `resume_at`, for lack of room or descriptors.
    stalled: BTreeSet<Source>,
    resume_at: Instant,
    finish_at: Option<Instant>,
    meters: Meters,
}

impl Server {
    fn run(mut self) {
        let mut events = Events::with_capacity(1024);
        while self.finish_at.is_none_or(|time| self.connections.count() > 0 && monotonic() < time) {
            let timeout = self.deadline().map(|deadline| deadline.since(monotonic()));
            if let Err(error) = self.poll.poll(&mut events, timeout) {
                assert!(error.kind() == io::ErrorKind::Interrupted, "the proxy cannot wait for its sockets: {error}");
            }
            let now = monotonic();
            for event in &events {
                self.on_event(event, now);
            }
            if now >= self.resume_at {
                self.ready.append(&mut self.stalled);
            }
            for source in std::mem::take(&mut self.ready) {
                self.take_turn(source, now);
            }
            self.connections.on_time(&mut self.balancers, now);
            self.flows.on_time(now);
            if self.probes.on_time(now, &mut self.connections.demand) {
                self.prefer_reachable();
            }
            if self.has_resumed {
                self.meters.connections.set(self.connections.count() as u64);
                self.meters.draining.set(self.connections.draining_count() as u64);
                self.meters.flows.set(self.flows.count() as u64);
            }
        }
        if self.has_resumed {
            let mut open = Suspended::default();
            open.connections = self.connections.suspend(&mut open.store, monotonic());
            open.flows = self.flows.suspend(&mut open.store);
            self.suspended.put(open);
        }
    }

    /// Takes over what the previous thread has left open. A search needs its balancer, and a flow its listener.
    fn resume(&mut self, now: Instant) {
        self.has_resumed = true;
        let Some(Suspended { connections, flows, mut store, .. }) = self.suspended.take() else { return };
        let mut lost = 0;
        for saved in connections {
            lost += usize::from(self.connections.resume(saved, &mut store, now).is_none());
        }
        for saved in flows {
            let listeners = self.listeners.range((saved.port, 0)..=(saved.port, u8::MAX)).map(|(_, socket)| socket);
            lost += usize::from(self.flows.resume(saved, &mut store, listeners, now).is_err());
        }
        if lost > 0 {
            warn!("cannot take over {lost} open connections of the published ports");
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let ready = (!self.ready.is_empty()).then(Instant::default);
        let stalled = (!self.stalled.is_empty()).then_some(self.resume_at);
        let parts = [self.connections.deadline(), self.flows.deadline(), self.probes.deadline()];
        [ready, stalled, self.finish_at].into_iter().chain(parts).flatten().min()
    }

    fn on_event(&mut self, event: &Event, now: Instant) {
        match Source::of(event.token()) {
            Source::Inbox => match self.inbox.take() {
                Some(Order::Serve(table)) => {
                    self.serve(table);
                    self.resume(now);
                }
                Some(Order::Finish(time)) => {
                    self.finish_at = Some(time);
                    self.retain_listeners(|_, _| false);
                }
                None => {}
            },
            Source::Client(id) => self.connections.on_client(id, event, now),
            Source::Backend(id) => self.connections.on_backend(id, event, &mut self.balancers, now),
            Source::Probe(id) => self.probes.on_ready(id),
            source => drop(self.ready.insert(source)),
        }
    }

    /// Open connections are not touched, even if their port or their backend is gone.
    fn serve(&mut self, table: BTreeMap<Port, Target>) {
        self.retain_listeners(|(port, place), socket| {
            let wanted = table.get(port).and_then(|target| target.sockets.get(usize::from(*place)));
            wanted.is_some_and(|wanted| Arc::ptr_eq(wanted, socket))
        });
        self.balancers.retain(|port, _| table.contains_key(port));
        for (port, Target { sockets, service, proxy_protocol, backends }) in table {
            let balancer = self.balancers.entry(port).or_default();
            balancer.service = service;
            balancer.proxy_protocol = proxy_protocol;
            balancer.set_backends(backends);
            for (place, socket) in (0..=u8::MAX).zip(sockets) {
                if self.listeners.contains_key(&(port, place)) {
                    continue;
                }
                let token = Source::Listener(port, place).token();
                match self.poll.registry().register(&mut SourceFd(&socket.as_raw_fd()), token, Interest::READABLE) {
                    Ok(()) => drop(self.listeners.insert((port, place), socket)),
                    Err(error) => error!("cannot serve port {}: {error}", port.1),
                }
            }
        }
        self.probes.set_backends(&self.balancers);
        if !self.probes.unreachable().is_empty() {
            self.prefer_reachable();
        }
    }

    fn prefer_reachable(&mut self) {
        let unreachable = self.probes.unreachable();
        for balancer in self.balancers.values_mut() {
            balancer.leave_out(unreachable);
        }
        self.connections.doubt(unreachable, &self.balancers);
        self.meters.unreachable().clone_from(unreachable);
    }

    fn retain_listeners(&mut self, is_kept: impl Fn(&(Port, u8), &Arc<Socket>) -> bool) {
        self.listeners.retain(|port, socket| {
            let is_kept = is_kept(port, socket);
            if !is_kept {
                // Fails only for a socket that is not registered.
                let _ = self.poll.registry().deregister(&mut SourceFd(&socket.as_raw_fd()));
            }
            is_kept
        });
    }

    fn take_turn(&mut self, source: Source, now: Instant) {
        match (0..READS_PER_TURN).try_for_each(|_| self.read_one(source, now)) {
            Ok(()) => drop(self.ready.insert(source)),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::NotFound) => {}
            Err(_) => {
                if self.stalled.is_empty() {
                    self.resume_at = now + STALL_PAUSE;
                }
                self.stalled.insert(source);
            }
        }
    }

    /// Takes one client or one datagram.
    fn read_one(&mut self, source: Source, now: Instant) -> io::Result<()> {
        match source {
            Source::Flow(id) => {
                let port = self.flows.port(id).ok_or(io::ErrorKind::NotFound)?;
                self.probes.on_client(port, now);
                self.flows.reply(id, self.balancers.get_mut(&port).ok_or(io::ErrorKind::NotFound)?, now)
            }
            Source::Listener(port, place) => {
                self.probes.on_client(port, now);
                let found = self.listeners.get(&(port, place)).zip(self.balancers.get_mut(&port));
                let (listener, balancer) = found.ok_or(io::ErrorKind::NotFound)?;
                match port.0 {
                    Protocol::Udp => self.flows.forward(listener, port, balancer, now),
                    _ => self.connections.accept(listener, port, &mut self.balancers, now),
                }
            }
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }
}

/// A busy machine may take long to run the thread, and a thread that is given up takes its connections with it.
const JOIN_PATIENCE: Duration = Duration::from_secs(10);
const SHARE_PATIENCE: Duration = Duration::from_secs(5);
const KIND_BITS: usize = 3;
const READS_PER_TURN: usize = 32;
const STALL_PAUSE: Duration = Duration::from_millis(10);
