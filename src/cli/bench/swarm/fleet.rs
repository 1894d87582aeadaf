//! The threads of the simulated nodes: one that serves all connections, and a few that open them.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::buffer::spare_capacity;
use rustix::event::{PollFlags, Timespec, epoll};

use super::dial::{Dialer, Link, Swarm};
use super::node::{Readable, SimulatedNode};
use skep_base::sys::mutex::lock;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::wake::Wake;
use skep_base::types::{Code, Status};
use skep_transport::client::ClientError;

/// Totals over all simulated nodes.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    pub connected: usize,
    /// Successful connections since the start, including reconnections.
    pub connections: usize,
    pub started: usize,
    pub stopped: usize,
    /// Running tasks that the managers have also recorded as running.
    pub confirmed: usize,
    /// Tasks that the nodes have, running or ended.
    pub held: usize,
    pub last_error: Option<Status>,
    /// Whether a node got a refusal that a retry cannot fix.
    pub is_refused: bool,
}

pub struct Fleet {
    shared: Arc<Shared>,
    threads: Vec<Thread>,
}

struct Shared {
    swarm: Swarm,
    counts: Mutex<Counts>,
    counted: Condvar,
    wake: Wake,
    must_fail_a_task: AtomicBool,
    must_stop: AtomicBool,
}

type Dialed = (Dialer, Result<Link, ClientError>);

impl Fleet {
    pub fn start(swarm: Swarm, nodes: usize) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            swarm,
            counts: Mutex::default(),
            counted: Condvar::new(),
            wake: Wake::new()?,
            must_fail_a_task: AtomicBool::new(false),
            must_stop: AtomicBool::new(false),
        });
        // A node is in at most one of the queues, so neither is ever full.
        let (to_dial, dials) = bounded(nodes);
        let (to_serve, dialed) = bounded(nodes);
        (0..nodes).try_for_each(|number| to_dial.try_send(Dialer::new(number))).map_err(io::Error::other)?;
        let mut threads = Vec::new();
        for _ in 0..DIALERS {
            let shared = shared.clone();
            let dials = dials.clone();
            let to_serve = to_serve.clone();
            threads.push(thread::spawn("dial", move || dial(&shared, &dials, &to_serve))?);
        }
        let server = Server {
            nodes: (0..nodes).map(|_| (SimulatedNode::new(&shared.swarm.name), None, None)).collect(),
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            timers: BTreeSet::new(),
            counts: Counts::default(),
            next_victim: 0,
            shared: shared.clone(),
            to_dial,
            dialed,
        };
        threads.push(thread::spawn("fleet", move || server.run())?);
        Ok(Self { shared, threads })
    }

    pub fn counts(&self) -> Counts {
        lock(&self.shared.counts).clone()
    }

    /// Waits until `is_done` holds or `timeout` passes, and returns the counts.
    pub fn wait(&self, timeout: Duration, is_done: impl Fn(&Counts) -> bool) -> Counts {
        let waited = self.shared.counted.wait_timeout_while(lock(&self.shared.counts), timeout, |it| !is_done(it));
        waited.expect("no code panics while it holds this lock").0.clone()
    }

    pub fn fail_a_task(&self) {
        self.shared.must_fail_a_task.store(true, SeqCst);
        self.shared.wake.wake();
    }

    /// Closes all connections.
    pub fn stop(self) {
        self.shared.must_stop.store(true, SeqCst);
        self.shared.wake.wake();
        for thread in self.threads {
            thread.join(Duration::from_secs(30));
        }
    }
}

fn dial(shared: &Shared, dials: &Receiver<Dialer>, to_serve: &Sender<Dialed>) {
    for mut dialer in dials.iter().take_while(|_| !shared.must_stop.load(SeqCst)) {
        let link = dialer.dial(&shared.swarm);
        // Pause only briefly after a connection error, because the next attempt uses another manager.
        let pause = matches!(link, Err(ClientError::Refused(_))).then_some(REFUSAL_PAUSE);
        let pause = pause.or(link.is_err().then_some(REFUSAL_PAUSE / 100));
        // The queue has room for every node, so this fails only if the `Server` thread has ended.
        let _ = to_serve.try_send((dialer, link));
        shared.wake.wake();
        if let Some(pause) = pause {
            std::thread::sleep(pause);
        }
    }
}

struct Server {
    shared: Arc<Shared>,
    /// For each node: its state, its dialer while it is connected, and its deadline in `timers`.
    nodes: Vec<(SimulatedNode, Option<Dialer>, Option<Instant>)>,
    epoll: OwnedFd,
    timers: BTreeSet<(Instant, usize)>,
    counts: Counts,
    next_victim: usize,
    to_dial: Sender<Dialer>,
    dialed: Receiver<Dialed>,
}

impl Server {
    fn run(mut self) {
        let mut events = Vec::with_capacity(EVENTS);
        while !self.shared.must_stop.load(SeqCst) {
            let timeout = self.timers.first().map_or(Duration::from_secs(1), |(at, _)| at.since(monotonic()));
            let readable = (self.epoll.as_fd(), PollFlags::IN);
            events.clear();
            if self.shared.wake.wait(Some(readable), timeout) {
                // An interrupted call returns no events, and the next iteration retries.
                let _ = epoll::wait(&self.epoll, spare_capacity(&mut events), Some(&Timespec::default()));
            }
            for token in events.iter().map(|event| event.data.u64() as usize) {
                self.serve(token / 2, if token % 2 == 0 { Readable::Session } else { Readable::Assignments });
            }
            while let Ok((dialer, link)) = self.dialed.try_recv() {
                self.take(dialer, link);
            }
            if self.shared.must_fail_a_task.swap(false, SeqCst) {
                self.fail_a_task();
            }
            let now = monotonic();
            let due = self.timers.iter().take_while(|(at, _)| *at <= now).take(EVENTS).map(|(_, number)| *number);
            for number in due.collect::<Vec<_>>() {
                self.serve(number, Readable::Neither);
            }
            lock(&self.shared.counts).clone_from(&self.counts);
            self.shared.counted.notify_all();
        }
    }

    fn take(&mut self, dialer: Dialer, link: Result<Link, ClientError>) {
        let number = dialer.number;
        let register = |link: Link| {
            let sockets = link.session.socket().into_iter().chain([link.assignments.socket()]);
            for (socket, token) in sockets.zip(2 * number as u64..) {
                epoll::add(&self.epoll, socket, epoll::EventData::new_u64(token), epoll::EventFlags::IN)
                    .map_err(|error| ClientError::Lost(Status::new(Code::Internal, error.to_string())))?;
            }
            Ok(link)
        };
        match link.and_then(register) {
            Ok(link) => {
                self.counts.connected += 1;
                self.counts.connections += 1;
                self.nodes[number].0.connected(link);
                self.nodes[number].1 = Some(dialer);
                self.serve(number, Readable::Neither);
            }
            Err(error) => self.redial(dialer, error),
        }
    }

    fn redial(&mut self, dialer: Dialer, error: ClientError) {
        let status = error.into_status();
        let is_final = matches!(status.code, Code::PermissionDenied | Code::InvalidArgument);
        self.counts.is_refused |= is_final || skep_manager::ca::is_waiting(&status);
        self.counts.last_error = Some(status);
        if !self.counts.is_refused {
            self.to_dial.try_send(dialer).expect("the queue has room for every node");
        }
    }

    fn serve(&mut self, number: usize, readable: Readable) {
        let (node, dialer, timer) = &mut self.nodes[number];
        if node.link.is_none() {
            return;
        }
        let served = node.serve(monotonic(), readable, &mut self.counts);
        if *timer != served.as_ref().ok().copied() {
            timer.take().map(|at| self.timers.remove(&(at, number)));
        }
        match served {
            Ok(at) => self.timers.extend([(*timer.insert(at), number)]),
            Err(error) => {
                // Closing the sockets takes them out of the epoll set.
                node.link = None;
                self.counts.connected -= 1;
                if let Some(dialer) = dialer.take() {
                    self.redial(dialer, error.clone());
                }
            }
        }
    }

    /// Fails one task. Rotates through the nodes, because the scheduler avoids a node whose tasks keep failing.
    fn fail_a_task(&mut self) {
        let count = self.nodes.len();
        let mut numbers = (self.next_victim..count).chain(0..self.next_victim);
        if let Some(number) = numbers.find(|number| self.nodes[*number].0.fail_a_task(&mut self.counts)) {
            self.next_victim = (number + 1) % count;
            self.serve(number, Readable::Neither);
        }
    }
}

const DIALERS: usize = 8;
const EVENTS: usize = 256;
/// The pause after a refusal. It ends before the leader's token bucket for joins is full again. A full bucket gains no
/// permits, so a longer pause would waste some.
const REFUSAL_PAUSE: Duration = Duration::from_millis(200);
