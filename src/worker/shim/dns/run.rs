//! The `dns` thread, and the threads of forwarded queries and TCP connections.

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
use crate::shim::budget::{Budget, Shares};
use crate::sys::entropy::{Entropy as _, OsEntropy};
use crate::sys::thread;
use crate::sys::time::{Instant, monotonic};
use crate::sys::wake::Wake;

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub struct Server(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    table: Mutex<Arc<Table>>,
    wake: Wake,
    is_stopped: AtomicBool,
    /// The threads that work for clients.
    workers: Shares<Client>,
    /// No refusal is logged before this time.
    log_at: Mutex<Instant>,
}

#[derive(Debug, Default)]
struct Table {
    zone: Zone,
    listeners: Vec<Arc<Listener>>,
}

type Client = (Place, IpAddr);

impl Server {
    pub fn start() -> io::Result<Self> {
        let shared = Arc::new(Shared {
            table: Mutex::default(),
            wake: Wake::new()?,
            is_stopped: AtomicBool::new(false),
            workers: Shares::new(Budget::current().lookups),
            log_at: Mutex::default(),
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

    /// False if the client has its share of the threads.
    fn spawn(&self, client: Client, work: impl FnOnce() + Send + 'static) -> bool {
        let address = client.1;
        let Some(permit) = self.workers.take(client) else {
            let mut log_at = lock(&self.log_at);
            if monotonic() >= *log_at {
                *log_at = monotonic() + LOG_INTERVAL;
                log::warn!("DNS look-ups of {address} fail: it has its share of unanswered look-ups");
            }
            return false;
        };
        let body = move || {
            work();
            drop(permit);
        };
        thread::spawn("dns-query", body).is_ok()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}

const MAX_QUERY_BYTES: usize = 4096;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const TCP_IDLE: Duration = Duration::from_secs(10);
