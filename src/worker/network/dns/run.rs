//! The `dns` thread, and the threads of TCP connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

use super::forward::{FIRST_TOKEN, Forwarder, Request, over_tcp};
use super::message::{Decision, Transport, decide};
use super::upstream::{read_message, write_message};
use super::zone::Client;
use super::{Listener, Place, Zone};
use crate::linux::budget::Shares;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::sys::wake::Wake;

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub struct Server(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    table: Mutex<Arc<Table>>,
    wake: Wake,
    is_stopped: AtomicBool,
    was_asked: Arc<AtomicBool>,
    /// Forwarded queries and TCP connections.
    shares: Shares<Client>,
}

#[derive(Debug, Default)]
struct Table {
    zone: Arc<Zone>,
    listeners: Vec<Arc<Listener>>,
}

struct Runner {
    shared: Arc<Shared>,
    epoll: Arc<OwnedFd>,
    table: Arc<Table>,
    /// The listeners of `table`, by the tokens of their sockets.
    sockets: BTreeMap<u64, (Arc<Listener>, Transport)>,
    forwarder: Forwarder,
}

impl Server {
    /// `lookups` is the number of descriptors for forwarded queries and TCP connections, which the clients share.
    pub fn start(lookups: usize) -> io::Result<Self> {
        let wake = Wake::new()?;
        let shares = Shares::new(lookups);
        let epoll = Arc::new(epoll::create(CreateFlags::CLOEXEC)?);
        epoll::add(&epoll, &wake, EventData::new_u64(token(wake.as_fd())), EventFlags::IN)?;
        let forwarder = Forwarder::new(epoll.clone(), shares.clone());
        let (table, is_stopped, was_asked) = Default::default();
        let shared = Arc::new(Shared { table, wake, is_stopped, was_asked, shares });
        let runner =
            Runner { shared: shared.clone(), epoll, table: Arc::default(), sockets: BTreeMap::new(), forwarder };
        thread::spawn("dns", move || runner.run())?;
        Ok(Self(shared))
    }

    /// The thread takes a new zone with its next query, and is woken only for other sockets.
    pub fn set(&self, zone: Arc<Zone>, listeners: Vec<Arc<Listener>>) {
        let table = Arc::new(Table { zone, listeners });
        let before = std::mem::replace(&mut *self.0.table.lock().expect(NO_PANIC), table.clone());
        if !before.listeners.iter().map(Arc::as_ptr).eq(table.listeners.iter().map(Arc::as_ptr)) {
            self.0.wake.wake();
        }
    }

    pub fn was_asked(&self) -> Arc<AtomicBool> {
        self.0.was_asked.clone()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
        self.0.wake.wake();
    }
}

impl Runner {
    /// Takes a few queries or one connection from each socket in turn, so that no socket can starve another.
    fn run(mut self) {
        let mut buffer = vec![0; u16::MAX.into()];
        let mut events = Vec::with_capacity(MAX_EVENTS);
        while !self.shared.is_stopped.load(Ordering::Relaxed) {
            let timeout = self.forwarder.deadline().and_then(|time| Timespec::try_from(time.since(monotonic())).ok());
            // An interrupted wait finds nothing ready.
            let _ = epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref());
            if events.iter().any(|event| event.data.u64() == token(self.shared.wake.as_fd())) {
                self.shared.wake.wait(None, Duration::ZERO);
            }
            self.follow_table();
            for token in events.drain(..).map(|event| event.data.u64()) {
                let socket = self.sockets.get(&token).cloned();
                self.shared.was_asked.fetch_or(socket.is_some(), Ordering::Relaxed);
                match socket {
                    Some((listener, Transport::Udp)) => self.receive(&listener, &mut buffer[..MAX_QUERY_BYTES]),
                    Some((listener, Transport::Tcp)) => self.accept(&listener),
                    None if token >= FIRST_TOKEN => self.forwarder.on_readable(monotonic(), token, &mut buffer),
                    None => {}
                }
            }
            self.forwarder.tick(monotonic(), &self.table.zone);
        }
    }

    fn follow_table(&mut self) {
        let table = self.shared.table();
        if Arc::ptr_eq(&table, &self.table) {
            return;
        }
        let mut before = std::mem::take(&mut self.sockets);
        for listener in &table.listeners {
            for transport in [Transport::Udp, Transport::Tcp] {
                let socket = socket(listener, transport);
                let add = || epoll::add(&self.epoll, socket, EventData::new_u64(token(socket)), EventFlags::IN);
                match before.remove(&token(socket)).map_or_else(add, |_| Ok(())) {
                    Ok(()) => drop(self.sockets.insert(token(socket), (listener.clone(), transport))),
                    Err(error) => warn!("cannot wait for DNS queries: {error}"),
                }
            }
        }
        for (listener, transport) in before.values() {
            // It was added, and is still open.
            let _ = epoll::delete(&self.epoll, socket(listener, *transport));
            self.forwarder.forget(listener);
        }
        self.table = table;
    }

    /// An answer that cannot be sent is lost, as on the way.
    fn receive(&mut self, listener: &Arc<Listener>, buffer: &mut [u8]) {
        for _ in 0..QUERIES_PER_TURN {
            let Ok((count, from)) = listener.udp.recv_from(buffer) else { return };
            match self.table.decide(&listener.place, from.ip(), &buffer[..count], Transport::Udp) {
                Decision::Answer(answer) => drop(listener.udp.send_to(&answer, from)),
                Decision::Forward(forward) => {
                    let request =
                        Request { listener: listener.clone(), from, query: buffer[..count].to_vec(), forward };
                    self.forwarder.submit(monotonic(), self.table.client(&listener.place, from.ip()), request);
                }
                Decision::Ignore => {}
            }
        }
    }

    /// A connection beyond the client's share is closed.
    fn accept(&self, listener: &Listener) {
        let Ok((stream, from)) = listener.tcp.accept() else { return };
        // For the connection, and for one to another server.
        let take = || self.shared.shares.take(self.table.client(&listener.place, from.ip()));
        let Some(permits) = take().zip(take()) else { return };
        let shared = self.shared.clone();
        let place = listener.place.clone();
        let converse = move || drop((shared.converse(&place, from.ip(), &stream), permits));
        if let Err(error) = thread::spawn("dns-query", converse) {
            debug!("cannot serve a DNS connection: {error}");
        }
    }
}

impl Shared {
    fn table(&self) -> Arc<Table> {
        self.table.lock().expect(NO_PANIC).clone()
    }

    fn converse(&self, place: &Place, from: IpAddr, stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(TCP_IDLE))?;
        stream.set_write_timeout(Some(TCP_IDLE))?;
        loop {
            let query = read_message(stream)?;
            let decision = self.table().decide(place, from, &query, Transport::Tcp);
            match decision {
                Decision::Answer(answer) => write_message(stream, &answer)?,
                Decision::Forward(forward) => write_message(stream, &over_tcp(&forward, &query))?,
                Decision::Ignore => return Ok(()),
            }
        }
    }
}

impl Table {
    fn decide(&self, place: &Place, from: IpAddr, query: &[u8], transport: Transport) -> Decision {
        decide(&self.zone, self.zone.view(place, from), query, transport, OsEntropy.next_u64() as usize)
    }

    fn client(&self, place: &Place, from: IpAddr) -> Client {
        self.zone.view(place, from).map_or(Client::Unknown, |view| view.client)
    }
}

fn socket(listener: &Listener, transport: Transport) -> BorrowedFd<'_> {
    match transport {
        Transport::Udp => listener.udp.as_fd(),
        Transport::Tcp => listener.tcp.as_fd(),
    }
}

fn token(socket: BorrowedFd<'_>) -> u64 {
    socket.as_raw_fd().unsigned_abs().into()
}

const NO_PANIC: &str = "no code panics while it holds this lock";
const MAX_EVENTS: usize = 256;
const QUERIES_PER_TURN: usize = 16;
const MAX_QUERY_BYTES: usize = 4096;
const TCP_IDLE: Duration = Duration::from_secs(10);
