//! Outgoing connections: name resolution, TCP connect, and the start of TLS.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::Token;
use mio::event::Event;
use mio::net::TcpStream;
use rustls::ClientConnection;

use super::accept::tune;
use super::connection::{Connection, Dial, Entry, Purpose, Stage};
use super::handler::{ConnectionId, Handler, Reply};
use super::link::{Link, Socket};
use super::meters::Class;
use super::peers::{Effect, Failure};
use super::run::{Net, Wakeup};
use skep_base::pki;
use skep_base::sys::lookup;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::{queue, thread};
use skep_base::types::NodeId;
use skep_base::types::error::{Code, Status};

/// The most concurrent name lookups. A lookup blocks its thread until the system's resolver returns.
const LOOKUPS: usize = 16;

type Found = (String, io::Result<Vec<SocketAddr>>);

/// Resolves host names, with one short-lived thread for each name.
#[derive(Debug)]
pub(super) struct Resolver {
    wakeup: Arc<Wakeup>,
    results: queue::Receiver<Found>,
    sender: queue::Sender<Found>,
    /// The dials that wait for each lookup.
    waiting: BTreeMap<String, Vec<Dial>>,
    /// The last result for each name. Used for urgent redials, and when a lookup fails.
    known: BTreeMap<String, Vec<SocketAddr>>,
}

impl Resolver {
    pub(super) fn new(wakeup: Arc<Wakeup>) -> Self {
        let (sender, results) = queue::bounded(LOOKUPS, Gauge::default());
        Self { wakeup, results, sender, waiting: BTreeMap::new(), known: BTreeMap::new() }
    }

    /// Whether any lookup has finished.
    pub(super) fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    /// Starts resolving the dial's host name.
    fn look_up(&mut self, dial: Dial) -> Result<(), (Dial, io::Error)> {
        let name = dial.addr.clone();
        if let Some(others) = self.waiting.get_mut(&name) {
            others.push(dial);
            return Ok(());
        }
        if self.waiting.len() >= LOOKUPS {
            return Err((dial, io::Error::other("too many names are being looked up")));
        }
        let wakeup = self.wakeup.clone();
        let sender = self.sender.clone();
        let asked = name.clone();
        let started = thread::spawn("resolve", move || {
            let found = lookup::socket_addresses(&asked);
            // The queue cannot be full: it has one slot for each thread.
            let _ = sender.try_send((asked, found));
            wakeup.wake();
        });
        match started {
            Ok(_) => {
                self.waiting.insert(name, vec![dial]);
                Ok(())
            }
            Err(error) => Err((dial, error)),
        }
    }
}

impl<H: Handler> Net<H> {
    /// Executes an effect of the `Peers` state machine.
    pub(super) fn peer_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Dial { peer, attempt, addr, skip_lookup } => {
                self.attempts.insert(attempt, None);
                self.dial(peer, addr, Purpose::Peer(attempt), skip_lookup);
            }
            Effect::Abort(attempt) => {
                if let Some(Some(connection)) = self.attempts.remove(&attempt) {
                    self.close(connection);
                }
            }
            Effect::Close(connection) => self.close(connection),
            Effect::Connected(peer) => {
                info!("connected to manager {peer}");
                self.handler.connected(peer, &mut self.out);
            }
            Effect::Reconnected(peer) => self.handler.reconnected(peer),
            Effect::Disconnected { peer, refused } => {
                let how = if refused { ": its address refuses connections" } else { "" };
                info!("lost manager {peer}{how}");
                self.handler.disconnected(peer, refused, &mut self.out);
            }
        }
    }

    /// Connects to `addr`, where `peer` must answer.
    pub(super) fn dial(&mut self, peer: NodeId, addr: String, purpose: Purpose, skip_lookup: bool) {
        let mut dial = Dial { peer, purpose, addr, candidates: Vec::new() };
        if let Ok(literal) = dial.addr.parse() {
            dial.candidates.push(literal);
            return self.connect(dial);
        }
        if skip_lookup && let Some(known) = self.resolver.known.get(&dial.addr) {
            dial.candidates.clone_from(known);
            return self.connect(dial);
        }
        if let Err((dial, error)) = self.resolver.look_up(dial) {
            self.dial_failed(&dial, Failure::Other, &format!("cannot look up {}: {error}", dial.addr), "");
        }
    }

    /// Continues the dials whose lookups have finished.
    pub(super) fn take_resolved(&mut self) {
        while let Some((name, found)) = self.resolver.results.try_recv() {
            let waiting = self.resolver.waiting.remove(&name).unwrap_or_default();
            let error = match found {
                Ok(addresses) if !addresses.is_empty() => {
                    self.resolver.known.insert(name.clone(), addresses);
                    String::new()
                }
                Ok(_) => "the name has no address".to_owned(),
                Err(error) => error.to_string(),
            };
            for mut dial in waiting {
                let is_wanted = match dial.purpose {
                    Purpose::Peer(attempt) => self.attempts.contains_key(&attempt),
                    Purpose::Call(token) => self.calls.contains_key(&token),
                };
                if !is_wanted {
                    continue;
                }
                match self.resolver.known.get(&name) {
                    Some(addresses) => {
                        dial.candidates.clone_from(addresses);
                        self.connect(dial);
                    }
                    None => {
                        let message = format!("cannot look up {name}: {error}");
                        self.dial_failed(&dial, Failure::Other, &message, "check the address with `skep members`");
                    }
                }
            }
            self.settle();
        }
    }

    /// Tries the next address of a dial.
    fn connect(&mut self, mut dial: Dial) {
        let mut failure = (Failure::Other, "no address is left to try".to_owned());
        while !dial.candidates.is_empty() {
            let addr = dial.candidates.remove(0);
            match self.begin(&dial, addr) {
                Ok(()) => return,
                Err(error) => failure = (kind(&error), error.to_string()),
            }
        }
        let message = format!("cannot connect to {}: {}", dial.addr, failure.1);
        self.dial_failed(&dial, failure.0, &message, "");
    }

    fn begin(&mut self, dial: &Dial, addr: SocketAddr) -> io::Result<()> {
        if self.connections.is_full() {
            return Err(io::Error::other("too many connections are open"));
        }
        let Some(credentials) = &self.settings.credentials else {
            return Err(io::Error::other("this node has no certificate yet"));
        };
        let socket = TcpStream::connect(addr)?;
        // `secured` checks the id. A link first learns which manager answers, because addresses may have been swapped.
        let name = match dial.purpose {
            Purpose::Peer(_) => pki::tls::manager_name(),
            Purpose::Call(_) => pki::tls::server_name(dial.peer),
        };
        let began_at = credentials.changes();
        let tls = ClientConnection::new(credentials.settings().client, name).map_err(io::Error::other)?;
        let link = Link::new(Socket::Tcp(socket), Some(tls.into()));
        let mut connection = Connection::new(link, Stage::Connecting, Class::Handshaking, Some(dial.clone()));
        connection.addr = addr.to_string();
        connection.credentials = began_at;
        let id = self.admit(connection).ok_or_else(|| io::Error::other("the socket cannot be watched"))?;
        if let Purpose::Peer(attempt) = dial.purpose {
            self.attempts.insert(attempt, Some(id));
        }
        self.set_deadline(id, Some(self.now + self.address_timeout(dial)));
        Ok(())
    }

    /// The connect timeout for one address. The total is split, so an unresponsive address leaves time for the others.
    fn address_timeout(&self, dial: &Dial) -> Duration {
        self.settings.limits.handshake / u32::try_from(dial.candidates.len() + 1).unwrap_or(u32::MAX)
    }

    /// Reports a failed dial to the `Peers` state machine, or fails the call that needed the connection.
    pub(super) fn dial_failed(&mut self, dial: &Dial, failure: Failure, message: &str, hint: &str) {
        self.meters.failed_dials.add(1);
        debug!("dialling manager {}: {message}", dial.peer);
        match dial.purpose {
            Purpose::Peer(attempt) => {
                self.attempts.remove(&attempt);
                self.peers.dial_failed(self.now, dial.peer, attempt, failure, &mut self.effects);
            }
            Purpose::Call(token) => {
                let status = Status::new(Code::Unavailable, message).with_hint(hint);
                self.fail_call(token, Reply::Refused(status));
            }
        }
    }

    /// Handles a readiness event of a connection's socket.
    pub(super) fn socket_event(&mut self, token: Token, event: &Event) {
        let Some(id) = self.connections.by_token(token) else { return };
        let Some(connection) = self.connections.get_mut(id) else {
            self.step_http(id);
            return self.settle();
        };
        if connection.stage == Stage::Connecting {
            self.check_connect(id);
            return self.settle();
        }
        let ends = event.is_read_closed() || event.is_error();
        connection.reads_to_end |= ends;
        if (event.is_readable() || ends) && !connection.readable {
            connection.readable = true;
            self.ready.push(id);
        }
        if event.is_writable() {
            self.mark_dirty(id);
        }
    }

    /// Checks whether a non-blocking connect has finished. Starts TLS on success, and tries the next address on
    /// failure.
    fn check_connect(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Socket::Tcp(socket) = connection.link.socket() else { return };
        let error = match socket.take_error() {
            Ok(None) => match socket.peer_addr() {
                Ok(_) => {
                    tune(socket);
                    connection.stage = Stage::Handshaking;
                    let dial = connection.dial.clone();
                    if let Some(dial) = dial.filter(|dial| !dial.candidates.is_empty()) {
                        let address_timeout = self.address_timeout(&dial);
                        self.set_deadline(id, Some(self.now + address_timeout));
                    }
                    return self.mark_dirty(id);
                }
                Err(error) if error.kind() == io::ErrorKind::NotConnected => return,
                Err(error) => error,
            },
            Ok(Some(error)) | Err(error) => error,
        };
        self.next_address(id, &error);
    }

    /// Drops a connection that could not be established, and tries the dial's next address.
    pub(super) fn next_address(&mut self, id: ConnectionId, error: &io::Error) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Some(dial) = connection.dial.take() else { return };
        let class = connection.class;
        self.set_deadline(id, None);
        if let Some(Entry::Frames(mut connection)) = self.connections.remove(id) {
            connection.link.deregister(self.inbox.poll.registry());
            self.meters.open(class).sub(1);
        }
        if dial.candidates.is_empty() {
            let message = format!("cannot connect to {}: {error}", dial.addr);
            self.dial_failed(&dial, kind(error), &message, "");
        } else {
            self.connect(dial);
        }
    }
}

fn kind(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::ConnectionRefused { Failure::Refused } else { Failure::Other }
}
