//! Forwards queries to other servers: [`Forwarder`] those that came over UDP, without blocking, and [`over_tcp`] the others.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::epoll::{self, EventData, EventFlags};

use super::Listener;
use super::lookup::{History, Lookup, PATIENCE, PRECEDENCE, Step};
use super::message::{Forward, is_answer_to, is_useful};
use super::upstream::Upstream;
use super::zone::{Client, Forwarding, Zone};
use crate::linux::budget::{Permit, Shares};
use crate::network::resolv_conf::ResolvConf;
use skep_base::sys::time::Instant;

/// The look-ups that wait for a server, and the queries that wait for a place among them.
#[derive(Debug)]
pub struct Forwarder {
    epoll: Arc<OwnedFd>,
    shares: Shares<Client>,
    /// By the token of their first server.
    running: BTreeMap<u64, Running>,
    next_token: u64,
    queues: BTreeMap<Client, Queue>,
    history: History,
    /// The host's servers, and until when they count.
    of_host: (Vec<Upstream>, Instant),
    tick_at: Instant,
    /// No refusal is logged before this time.
    log_at: Instant,
}

#[derive(Debug)]
pub struct Request {
    pub listener: Arc<Listener>,
    pub from: SocketAddr,
    pub query: Vec<u8>,
    pub forward: Forward,
}

#[derive(Debug)]
struct Running {
    request: Request,
    lookup: Lookup,
    /// By the index of the server.
    sockets: BTreeMap<usize, UdpSocket>,
    /// One for each socket, and at least one.
    permits: Vec<Permit<Client>>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each with the time of its arrival.
    requests: VecDeque<(Instant, Request)>,
    size_bytes: usize,
}

impl Forwarder {
    /// Registers its sockets with `epoll`, under tokens from [`FIRST_TOKEN`].
    pub fn new(epoll: Arc<OwnedFd>, shares: Shares<Client>) -> Self {
        Self {
            epoll,
            shares,
            running: BTreeMap::new(),
            next_token: FIRST_TOKEN,
            queues: BTreeMap::new(),
            history: History::default(),
            of_host: Default::default(),
            tick_at: Instant::default(),
            log_at: Instant::default(),
        }
    }

    /// When [`Self::tick`] is due at the latest.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.running.is_empty() || !self.queues.is_empty()).then_some(self.tick_at)
    }

    /// Takes a query that [`Self::tick`] will forward. It fails at once if the client's queue is full.
    pub fn submit(&mut self, now: Instant, client: Client, request: Request) {
        let queue = self.queues.entry(client).or_default();
        if queue.requests.len() >= MAX_QUEUED || queue.size_bytes >= MAX_QUEUED_BYTES {
            return self.refuse(now, client, &request);
        }
        queue.size_bytes += request.query.len();
        queue.requests.push_back((now, request));
    }

    pub fn on_readable(&mut self, now: Instant, token: u64, buffer: &mut [u8]) {
        let first = token - token % MAX_SERVERS;
        let index = (token % MAX_SERVERS) as usize;
        let Some(running) = self.running.get_mut(&first) else { return };
        let Some(socket) = running.sockets.get(&index) else { return };
        let answer = match socket.recv(buffer).map(|count| &buffer[..count]) {
            Ok(answer) if !is_answer_to(&running.request.query, answer) => return,
            Ok(answer) => is_useful(answer).then(|| answer.to_vec()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) => no_answer(running.lookup.server(index), &error),
        };
        running.sockets.remove(&index);
        running.lookup.on_result(now, index, answer, &mut self.history);
        self.advance(now, first);
    }

    /// To be called after every batch of events.
    pub fn tick(&mut self, now: Instant, zone: &Zone) {
        if now >= self.tick_at {
            self.tick_at = now + TICK;
            self.history.forget_old(now);
            for token in self.running.keys().copied().collect::<Vec<_>>() {
                self.advance(now, token);
            }
        }
        // One query of each client in turn.
        let mut clients: Vec<_> = self.queues.keys().copied().collect();
        while !clients.is_empty() {
            clients.retain(|client| self.dequeue(now, *client, zone));
        }
        self.queues.retain(|_, queue| !queue.requests.is_empty());
    }

    /// Drops the queries that came through a listener, so that its sockets are closed.
    pub fn forget(&mut self, listener: &Arc<Listener>) {
        self.running.retain(|_, running| !Arc::ptr_eq(&running.request.listener, listener));
        for queue in self.queues.values_mut() {
            queue.requests.retain(|(_, request)| !Arc::ptr_eq(&request.listener, listener));
            queue.size_bytes = queue.requests.iter().map(|(_, request)| request.query.len()).sum();
        }
    }

    /// Starts the client's next query, or fails it if it is too old. False if there is none, or it must wait.
    fn dequeue(&mut self, now: Instant, client: Client, zone: &Zone) -> bool {
        let Some(queue) = self.queues.get_mut(&client) else { return false };
        let Some((arrived, request)) = queue.requests.front_mut() else { return false };
        // A failure sends the client to its next server, which is the engine's resolver.
        match zone.view(&request.listener.place, request.from.ip()) {
            Some(view) if view.is_starting && now < *arrived + START_PATIENCE => return false,
            Some(view) => request.forward.to = view.forwarding.clone(),
            None => {}
        }
        let permit = self.shares.take(client);
        if permit.is_none() && now < *arrived + PATIENCE {
            return false;
        }
        let (_, request) = queue.requests.pop_front().expect("the queue has a front");
        queue.size_bytes -= request.query.len();
        match permit {
            Some(permit) => self.start(now, request, permit),
            None => self.refuse(now, client, &request),
        }
        true
    }

    fn start(&mut self, now: Instant, request: Request, permit: Permit<Client>) {
        let servers = servers(&request.forward.to, || {
            if now >= self.of_host.1 {
                self.of_host = (Upstream::of_host(&ResolvConf::of_host()), now + HOST_FILE_LIFETIME);
            }
            self.of_host.0.clone()
        });
        let token = self.next_token;
        let lookup = Lookup::new(servers, now, patience(&request.forward));
        self.next_token += MAX_SERVERS;
        self.running.insert(token, Running { request, lookup, sockets: BTreeMap::new(), permits: vec![permit] });
        self.advance(now, token);
    }

    fn advance(&mut self, now: Instant, token: u64) {
        let Some(running) = self.running.get_mut(&token) else { return };
        loop {
            match running.lookup.step(now, &mut self.history) {
                Step::Wait => return,
                Step::Ask(index) => {
                    if let Some(given_up) = running.make_room(&self.shares, index) {
                        running.lookup.on_result(now, given_up, None, &mut self.history);
                    }
                    if let Err(error) = running.ask(&self.epoll, token, index) {
                        running.sockets.remove(&index);
                        let answer = no_answer(running.lookup.server(index), &error);
                        running.lookup.on_result(now, index, answer, &mut self.history);
                    }
                }
                Step::Finish(answer) => {
                    running.request.answer(answer);
                    self.running.remove(&token);
                    return;
                }
            }
        }
    }

    fn refuse(&mut self, now: Instant, client: Client, request: &Request) {
        if now >= self.log_at {
            self.log_at = now + LOG_INTERVAL;
            warn!("DNS look-ups of {client} fail: it has its share of unanswered look-ups");
        }
        request.answer(None);
    }
}

impl Running {
    /// Before a server is asked. If the client has its share, closes the socket to an earlier server, and returns its index.
    fn make_room(&mut self, shares: &Shares<Client>, index: usize) -> Option<usize> {
        if self.sockets.contains_key(&index) || self.sockets.len() < self.permits.len() {
            return None;
        }
        let Some(permit) = shares.take(*self.permits[0].client()) else { return Some(self.sockets.pop_first()?.0) };
        self.permits.push(permit);
        None
    }

    fn ask(&mut self, epoll: &OwnedFd, token: u64, index: usize) -> io::Result<()> {
        let socket = match self.sockets.remove(&index) {
            Some(socket) => socket,
            None => {
                let socket = self.lookup.server(index).connect_udp()?;
                epoll::add(epoll, &socket, EventData::new_u64(token + index as u64), EventFlags::IN)?;
                socket
            }
        };
        socket.send(&self.request.query)?;
        self.sockets.insert(index, socket);
        Ok(())
    }
}

impl Request {
    /// An answer that cannot be sent is lost, as on the way.
    fn answer(&self, found: Option<Vec<u8>>) {
        let _ = self.listener.udp.send_to(&self.forward.conclude(&self.query, found), self.from);
    }
}

/// Asks one server after the other, and blocks meanwhile.
pub fn over_tcp(forward: &Forward, query: &[u8]) -> Vec<u8> {
    let servers = servers(&forward.to, || Upstream::of_host(&ResolvConf::of_host()));
    let ask = |(index, server): (usize, &Upstream)| {
        let patience = if index + 1 == servers.len() { patience(forward) } else { PRECEDENCE };
        server.ask_over_tcp(query, patience).map_or_else(|error| no_answer(server, &error), Some)
    };
    let mut answers = servers.iter().enumerate().filter_map(ask);
    forward.conclude(query, answers.find(|answer| is_answer_to(query, answer) && is_useful(answer)))
}

fn servers(forwarding: &Forwarding, of_host: impl FnOnce() -> Vec<Upstream>) -> Vec<Upstream> {
    let of_host = if forwarding.then_host { of_host() } else { Vec::new() };
    forwarding.servers.iter().cloned().chain(of_host).take(MAX_SERVERS as usize).collect()
}

/// A client should get the answer that is at hand before it gives up.
const fn patience(forward: &Forward) -> Duration {
    if forward.otherwise.is_some() { PRECEDENCE } else { PATIENCE }
}

fn no_answer(server: &Upstream, error: &io::Error) -> Option<Vec<u8>> {
    debug!("no answer from the DNS server {}: {error}", server.address);
    None
}

/// Above every descriptor.
pub const FIRST_TOKEN: u64 = 1 << 32;
const MAX_SERVERS: u64 = 8;
/// For each client.
const MAX_QUEUED: usize = 2048;
const MAX_QUEUED_BYTES: usize = 256 << 10;
/// For the news that a standalone container has started.
const START_PATIENCE: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(50);
const HOST_FILE_LIFETIME: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
