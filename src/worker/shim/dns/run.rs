//! The `dns` thread, and the threads of forwarded queries and TCP connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use simple_dns::RCODE;

use super::forward::{forward, read_message, write_message};
use super::message::{Decision, Transport, decide, failure};
use super::{Listener, Place, Zone};
use crate::sys::entropy::{Entropy as _, OsEntropy};
use crate::sys::thread;
use crate::sys::wake::Wake;

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub struct Server(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    table: Mutex<Arc<Table>>,
    wake: Wake,
    is_stopped: AtomicBool,
    /// How many threads work for each client.
    workers: Mutex<BTreeMap<Client, usize>>,
}

#[derive(Debug, Default)]
struct Table {
    zone: Zone,
    listeners: Vec<Arc<Listener>>,
}

type Client = (Place, IpAddr);

/// A client's claim on one thread.
struct Permit {
    shared: Arc<Shared>,
    client: Client,
}

impl Server {
    pub fn start() -> io::Result<Self> {
        let shared = Arc::new(Shared {
            table: Mutex::default(),
            wake: Wake::new()?,
            is_stopped: AtomicBool::new(false),
            workers: Mutex::default(),
        });
        let server = Self(shared.clone());
        thread::spawn("dns", move || shared.run())?;
        Ok(server)
    }

    pub fn set(&self, zone: Zone, listeners: Vec<Arc<Listener>>) {
        *lock(&self.0.table) = Arc::new(Table { zone, listeners });
        self.0.wake.wake();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
        self.0.wake.wake();
    }
}

impl Shared {
    /// Takes one query or connection from each socket in turn, so that no network can starve another.
    fn run(self: Arc<Self>) {
        let mut buffer = vec![0; MAX_QUERY_BYTES];
        while !self.is_stopped.load(Ordering::Relaxed) {
            let table = lock(&self.table).clone();
            let mut polled = vec![PollFd::new(&self.wake, PollFlags::IN)];
            for listener in &table.listeners {
                polled.extend([PollFd::new(&listener.udp, PollFlags::IN), PollFd::new(&listener.tcp, PollFlags::IN)]);
            }
            // An interrupted wait finds nothing ready.
            let _ = poll(&mut polled, None);
            let is_ready = |index: usize| !polled[index].revents().is_empty();
            if is_ready(0) {
                self.wake.wait(None, Duration::ZERO);
            }
            for (index, listener) in table.listeners.iter().enumerate() {
                if let Some(Ok((count, from))) = is_ready(1 + 2 * index).then(|| listener.udp.recv_from(&mut buffer)) {
                    self.on_datagram(listener, &buffer[..count], from);
                }
                if let Some(Ok((stream, from))) = is_ready(2 + 2 * index).then(|| listener.tcp.accept()) {
                    self.on_connection((listener.place.clone(), from.ip()), stream);
                }
            }
        }
    }

    /// An answer that cannot be sent is lost, as on the way.
    fn on_datagram(self: &Arc<Self>, listener: &Arc<Listener>, query: &[u8], from: SocketAddr) {
        let forwarding = match self.decide(&listener.place, from.ip(), query, Transport::Udp) {
            Decision::Answer(answer) => return drop(listener.udp.send_to(&answer, from)),
            Decision::Forward(forwarding) => forwarding,
            Decision::Ignore => return,
        };
        let (own_listener, own_query) = (listener.clone(), query.to_vec());
        let work = move || drop(own_listener.udp.send_to(&forward(forwarding, &own_query, Transport::Udp), from));
        if !self.spawn((listener.place.clone(), from.ip()), work) {
            let _ = listener.udp.send_to(&failure(query, RCODE::ServerFailure), from);
        }
    }

    /// Without a thread for it, the connection is closed.
    fn on_connection(self: &Arc<Self>, client: Client, stream: TcpStream) {
        let shared = self.clone();
        self.spawn(client.clone(), move || drop(shared.converse(&client, &stream)));
    }

    fn converse(&self, (place, address): &Client, stream: &TcpStream) -> io::Result<()> {
        stream.set_read_timeout(Some(TCP_IDLE))?;
        stream.set_write_timeout(Some(TCP_IDLE))?;
        loop {
            let query = read_message(stream)?;
            match self.decide(place, *address, &query, Transport::Tcp) {
                Decision::Answer(answer) => write_message(stream, &answer)?,
                Decision::Forward(forwarding) => write_message(stream, &forward(forwarding, &query, Transport::Tcp))?,
                Decision::Ignore => return Ok(()),
            }
        }
    }

    fn decide(&self, place: &Place, client: IpAddr, query: &[u8], transport: Transport) -> Decision {
        let table = lock(&self.table).clone();
        decide(&table.zone, table.zone.view(place, client), query, transport, OsEntropy.next_u64() as usize)
    }

    /// False if the client, or all clients together, have too many threads.
    fn spawn(self: &Arc<Self>, client: Client, work: impl FnOnce() + Send + 'static) -> bool {
        let mut workers = lock(&self.workers);
        let is_full = workers.values().sum::<usize>() >= MAX_WORKERS;
        if is_full || workers.get(&client).is_some_and(|count| *count >= MAX_WORKERS_PER_CLIENT) {
            return false;
        }
        *workers.entry(client.clone()).or_default() += 1;
        drop(workers);
        let permit = Permit { shared: self.clone(), client };
        let body = move || {
            work();
            drop(permit);
        };
        thread::spawn("dns-query", body).is_ok()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut workers = lock(&self.shared.workers);
        if let Some(count) = workers.remove(&self.client).filter(|count| *count > 1) {
            workers.insert(self.client.clone(), count - 1);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}

const MAX_QUERY_BYTES: usize = 4096;
const MAX_WORKERS: usize = 1024;
const MAX_WORKERS_PER_CLIENT: usize = 128;
const TCP_IDLE: Duration = Duration::from_secs(10);
