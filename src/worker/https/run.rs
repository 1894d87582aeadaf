//! The shim's thread `https`, and its handle. The thread runs only while there is a proxy or a request.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use zeroize::Zeroizing;

use super::handover;
use super::log::Log;
use super::proxy::{EntryProxy, SHUTDOWN_MS};
use crate::linux::heap;
use crate::network::routing::Routing;
use skep_base::sys::mutex::lock;
use skep_base::sys::wake::Wake;
use skep_base::sys::{credentials, thread};

/// The handle of the thread. Its descriptor becomes readable when [`Self::maintain`] has work.
pub struct Https(Arc<ThreadState>);

/// What the shim's main loop and the thread share.
struct ThreadState {
    listener: UnixListener,
    /// The thread locks the proxy for each step, so that an upgrade of the shim happens only between two steps.
    proxy: Mutex<EntryProxy>,
    log: Arc<Mutex<Log>>,
    /// The managers' lists, until the proxy has taken them.
    routing: Mutex<Option<Arc<Routing>>>,
    wake: Wake,
    on_end: Box<dyn Fn() + Send + Sync>,
    /// Whether the thread runs.
    is_running: AtomicBool,
    /// Whether the proxy is active or a request is being answered. The shim must not exit while this is true.
    is_in_use: AtomicBool,
    must_clear: AtomicBool,
    must_shut_down: AtomicBool,
}

/// The descriptors for the shim's next binary. The proxy and its log are locked while this value exists.
pub struct Handover<'a> {
    pub descriptors: Vec<OwnedFd>,
    _guards: (MutexGuard<'a, EntryProxy>, MutexGuard<'a, Log>),
}

impl Https {
    /// Listens on `socket`, and adopts the processes that are recorded in `dir`. Call it before the shim kills unknown
    /// children. `on_end` is called whenever the thread ends.
    pub fn recover(
        dir: PathBuf,
        socket: &Path,
        inherited: &mut Vec<OwnedFd>,
        on_end: impl Fn() + Send + Sync + 'static,
    ) -> io::Result<Self> {
        // An earlier shim may have left its socket. If that cannot be deleted, `bind` reports the error.
        let _ = fs::remove_file(socket);
        let listener = UnixListener::bind(socket)?;
        let wake = Wake::new()?;
        listener.set_nonblocking(true)?;
        let mut proxy = EntryProxy::new(dir, wake.clone());
        handover::recover(&mut proxy, inherited);
        if proxy.is_idle() {
            // The directory usually does not exist.
            let _ = fs::remove_dir(&proxy.fleet.dir);
        }
        let state = ThreadState {
            listener,
            is_in_use: AtomicBool::new(!proxy.is_idle()),
            log: proxy.log.clone(),
            proxy: Mutex::new(proxy),
            routing: Mutex::default(),
            wake,
            on_end: Box::new(on_end),
            is_running: AtomicBool::new(false),
            must_clear: AtomicBool::new(false),
            must_shut_down: AtomicBool::new(false),
        };
        Ok(Self(Arc::new(state)))
    }

    /// Starts the thread if it has work.
    pub fn maintain(&self) {
        if self.0.is_running.load(Ordering::SeqCst) {
            return;
        }
        // The thread has work while the proxy is active, or when a connection waits on the listener.
        let has_work = self.is_in_use() || wait_readable(&[self.as_fd()], Duration::ZERO);
        if !has_work {
            return;
        }
        self.0.is_running.store(true, Ordering::SeqCst);
        let shared = self.0.clone();
        if let Err(error) = thread::spawn("https", move || shared.run()) {
            warn!("cannot start the thread of the proxy: {error}");
            self.0.is_running.store(false, Ordering::SeqCst);
        }
    }

    pub fn is_in_use(&self) -> bool {
        self.0.is_in_use.load(Ordering::SeqCst)
    }

    /// Has the routes follow the managers' lists. `None` withdraws lists that the thread has not taken yet.
    pub fn follow(&self, routing: Option<Arc<Routing>>) {
        *lock(&self.0.routing) = routing;
        self.0.wake.wake();
    }

    /// Stops the proxy, for a node that leaves its swarm.
    pub fn clear(&self) {
        // The flag is set only while a proxy is active. Without a proxy, no thread would reset the flag, and the flag
        // would later stop a new proxy.
        self.0.must_clear.store(self.is_in_use(), Ordering::SeqCst);
        self.0.wake.wake();
    }

    /// Stops the proxy for good. [`Self::is_in_use`] becomes false within seconds.
    pub fn shut_down(&self) {
        self.0.must_shut_down.store(true, Ordering::SeqCst);
        self.0.wake.wake();
    }

    /// Saves the proxy's state for the shim's next binary. If HAProxy is being started, the call waits until it runs.
    pub fn handover(&self) -> io::Result<Handover<'_>> {
        let proxy = lock(&self.0.proxy);
        let log = lock(&self.0.log);
        let descriptors = if proxy.is_idle() { Vec::new() } else { handover::save(&proxy, &log)? };
        Ok(Handover { descriptors, _guards: (proxy, log) })
    }
}

impl AsFd for Https {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.listener.as_fd()
    }
}

impl ThreadState {
    /// Answers requests and steps the proxy, until the proxy is idle.
    fn run(&self) {
        loop {
            // Answer a request, if one is waiting. The listener does not block.
            let connection = self.listener.accept().ok().map(|(stream, _)| stream);
            if let Some(stream) = &connection
                && let Err(error) = self.answer(stream)
            {
                warn!("cannot answer a request about HTTPS: {error}");
            }

            // Step the proxy only if there was no request. A request that changes the proxy steps it too.
            let mut proxy = self.lock_proxy();
            if connection.is_none() {
                proxy.step();
            }
            self.is_in_use.store(!proxy.is_idle(), Ordering::SeqCst);
            if proxy.is_idle() {
                // The directory may not exist.
                let _ = fs::remove_dir(&proxy.fleet.dir);
                break;
            }

            // HAProxy's pidfd is duplicated, so that it can be watched while the proxy is unlocked.
            let borrowed_pidfd = proxy.fleet.serving.as_ref().and_then(|serving| serving.child.descriptor());
            let haproxy_pidfd = borrowed_pidfd.and_then(|pidfd| pidfd.try_clone_to_owned().ok());
            drop(proxy);
            drop(connection);

            // Sleep until a request, a wake-up, the end of HAProxy, or the next tick.
            let mut watched = vec![self.listener.as_fd(), self.wake.as_fd()];
            watched.extend(haproxy_pidfd.as_ref().map(OwnedFd::as_fd));
            wait_readable(&watched, TICK);
            // This call does not block. It only clears a pending wake-up.
            self.wake.wait(None, Duration::ZERO);
        }
        self.is_running.store(false, Ordering::SeqCst);
        (self.on_end)();
    }

    /// Locks the proxy. Before returning it, performs whatever the shim's main loop has requested.
    fn lock_proxy(&self) -> MutexGuard<'_, EntryProxy> {
        let mut proxy = lock(&self.proxy);
        if self.must_clear.swap(false, Ordering::SeqCst) {
            proxy.stop(SHUTDOWN_MS);
        }
        if self.must_shut_down.load(Ordering::SeqCst) {
            proxy.shut_down();
        }
        let routing = lock(&self.routing).take();
        if let Some(routing) = routing {
            proxy.follow_routing(&routing);
        }
        proxy
    }

    /// Reads one request of the daemon from the stream, and writes the response.
    fn answer(&self, mut stream: &UnixStream) -> io::Result<()> {
        if credentials::of_peer(stream)?.uid != rustix::process::geteuid() {
            return Err(io::Error::other("it is from another user"));
        }

        // Read the request.
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut line = Zeroizing::new(Vec::new());
        BufReader::new(stream.take(MAX_REQUEST_BYTES)).read_until(b'\n', &mut line)?;
        // Only the position of the error is reported, because its text could quote a private key.
        let unreadable =
            |error: serde_json::Error| io::Error::other(format!("it cannot be read from byte {}", error.column()));
        let request = serde_json::from_slice(&line).map_err(unreadable)?;

        // Carry the request out, and write the response.
        let mut proxy = self.lock_proxy();
        // The shim must not exit while it starts HAProxy.
        self.is_in_use.store(true, Ordering::SeqCst);
        let mut answer = serde_json::to_vec(&proxy.answer(request))?;
        drop(proxy);
        answer.push(b'\n');
        stream.write_all(&answer)?;

        // Return the memory of a large request to the system.
        if line.len() > LARGE_REQUEST_BYTES {
            drop(line);
            heap::trim();
        }
        Ok(())
    }
}

/// Waits up to `timeout` for one of the descriptors to become readable, and returns whether one is.
fn wait_readable(descriptors: &[BorrowedFd<'_>], timeout: Duration) -> bool {
    let mut polled: Vec<_> = descriptors.iter().map(|it| PollFd::from_borrowed_fd(*it, PollFlags::IN)).collect();
    poll(&mut polled, Timespec::try_from(timeout).ok().as_ref()).is_ok_and(|count| count > 0)
}

const TICK: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REQUEST_BYTES: u64 = 1 << 28;
/// After a request of this size, freed memory is returned to the system.
const LARGE_REQUEST_BYTES: usize = 1 << 16;
