//! The raft thread: owns the [`Machine`], its queues and the clock.
//!
//! Events wait in queues (lanes). Each iteration of the loop (a *turn*) drains them in a fixed order, up to a cap for
//! each: reports from local threads, votes and heartbeats, a tick, appends, requests. A turn is one batch for the
//! machine, and wakes each affected thread once.
//!
//! Any thread can run a turn, that is, process one batch of events. If few events are queued and no turn is running,
//! the sender runs it inline ([`Handle::turn`], [`skep_base::sys::stage`]). A single write then crosses 6 threads on
//! leader and follower instead of 12. Larger batches go to the raft thread, so that a busy leader uses one core for
//! sockets and one for Raft.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use super::frames::{FRAME_BYTES, frame_bytes, send_all};
use super::journal::Journal;
use super::machine::{Durable, Machine};
use super::{Applied, Effects, Event, FetchSnapshot, Leadership, Outgoing, Replicated, Reply, Report, Stop};
use crate::apply;
use crate::store::{State, Store};
use crate::wal::{self, LogReader, ReadError};
use skep_base::codec::{digest128, envelope};
use skep_base::sys::heavy::Heavy;
use skep_base::sys::metrics::{Counter, Gauge, Histogram, Metrics};
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::{self, Notifier, Receiver, Sender, Waiter, Waker};
use skep_base::sys::stage::Stage;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{OLDEST_LEVEL, RaftEvent};
use skep_base::types::lag::Lags;
use skep_base::types::log::{Command, StateHash};
use skep_base::types::object::Cluster;
use skep_base::types::{Change, ChangeId, Index, Member, NodeId, Object, Operation, Outcome, Position};

/// The output of the raft, wal and apply threads to the rest of the node. No call may block.
pub trait Outlet: Send + Sync + 'static {
    /// Sends encoded Raft messages; false when they were dropped.
    fn send(&self, to: NodeId, body: Vec<u8>, urgent: bool) -> bool;
    /// Answers to requests.
    fn replies(&self, replies: Vec<Reply>);
    /// Outcomes of proposals.
    fn outcomes(&self, outcomes: Vec<(u64, Outcome)>);
    /// The store changed: watchers have events to read.
    fn moved(&self);
    /// These nodes were removed or demoted. `None` means that any node may have been.
    fn departed(&self, nodes: Option<Vec<NodeId>>);
    /// The leadership changed.
    fn leadership(&self, leadership: Leadership);
    /// Whether a program on this node waits for the lead, or acts on the present one.
    fn has_work(&self) -> bool {
        false
    }
    /// [`Handle::lags`] has changed.
    fn lags_changed(&self) {}
    /// Keep connections to these members.
    fn peers(&self, members: Vec<Member>);
    /// Fetch this snapshot.
    fn fetch_snapshot(&self, fetch: FetchSnapshot);
    /// Requests a snapshot of the store. Returns false if the writer's queue is full.
    fn create_snapshot(&self) -> bool;
    /// The node must stop.
    fn stop(&self, stop: Stop);
}

/// What other threads send to the raft thread.
#[derive(Debug)]
pub enum Input {
    /// An event for the machine.
    Event(Event),
    /// A fetched snapshot's state, ready to be installed.
    Fetched {
        /// The snapshot's log position.
        position: Position,
        /// Size of its file.
        bytes: u64,
        /// The decoded state.
        state: Box<State>,
    },
}

/// A queued request. The frequent variants need no allocation.
#[derive(Debug)]
enum QueuedRequest {
    Propose { token: super::Token, command: Bytes },
    Read { token: super::Token },
    Other(Box<Event>),
}

impl From<QueuedRequest> for Event {
    fn from(asked: QueuedRequest) -> Self {
        match asked {
            QueuedRequest::Propose { token, command } => Self::Propose { token, command },
            QueuedRequest::Read { token } => Self::Read { token },
            QueuedRequest::Other(event) => *event,
        }
    }
}

/// The most events that one batch takes from each queue.
const TURN: usize = 1024;
/// The most append messages in one batch. Each may be 256 KiB.
const APPENDS_PER_TURN: usize = 64;
/// The maximum number of queued events that a caller processes on its own thread, instead of waking the raft thread.
const MAX_INLINE_EVENTS: usize = 8;

/// A handle to the raft thread.
#[derive(Clone, Debug)]
pub struct Handle {
    // Boxed, except for the frequent requests: a queue allocates blocks of 31 slots, and the largest event takes 300
    // bytes.
    internal: Sender<Box<Input>>,
    urgent: Sender<Box<Event>>,
    appends: Sender<Box<Event>>,
    requests: Sender<QueuedRequest>,
    bell: Notifier,
    shared: Arc<Shared>,
}

/// What the raft thread publishes.
#[derive(Debug)]
struct Shared {
    stage: Stage<Raft>,
    /// The raft thread's next wake-up, as an [`Instant`] in nanoseconds. Written only by the thread that is running the
    /// machine.
    wakes_at: AtomicU64,
    /// Work was queued for the log thread, which has not been woken yet.
    log_waits: AtomicBool,
    log: OnceLock<Waker>,
    report: Mutex<Report>,
    lags: Mutex<Arc<Lags>>,
    durable: Mutex<Durable>,
    mark: Mutex<Option<StateHash>>,
    journal: Mutex<Journal>,
    turns: AtomicU64,
    stop: AtomicBool,
}

impl Shared {
    fn wake_log(&self) {
        if self.log_waits.load(SeqCst)
            && self.log_waits.swap(false, SeqCst)
            && let Some(log) = self.log.get()
        {
            log.wake();
        }
    }
}

impl Handle {
    /// Queues a peer's message. Returns false and drops it if the queue is full; Raft retransmits. Wakes no thread: see
    /// [`Self::turn`].
    pub fn peer(&self, from: NodeId, message: Message) -> bool {
        let bulky = matches!(message.msg_type, MessageType::MsgAppend | MessageType::MsgSnapshot);
        let lane = if bulky { &self.appends } else { &self.urgent };
        lane.put(Box::new(Event::Peer { from, message })).is_ok()
    }

    /// Queues a proposal, read or administrative request. Returns false if the queue is full. Wakes no thread: see
    /// [`Self::turn`].
    pub fn request(&self, event: Event) -> bool {
        let asked = match event {
            Event::Propose { token, command } => QueuedRequest::Propose { token, command },
            Event::Read { token } => QueuedRequest::Read { token },
            other => QueuedRequest::Other(Box::new(other)),
        };
        self.requests.put(asked).is_ok()
    }

    /// Has the machine process the events that [`Self::peer`] and [`Self::request`] queued. Call it once after queueing
    /// several, so that they form one batch. A small batch runs on the calling thread, unless another thread is running
    /// the machine.
    pub fn turn(&self) {
        // Wake the log thread only if this call ran the machine. Otherwise the call that is running the machine,
        // possibly further up this stack, chooses when to wake it.
        if self.turn_before_log() {
            self.wake_log();
        }
    }

    /// Like [`Self::turn`], but lets the caller send its messages before the log thread takes the CPU. The caller must
    /// then call [`Self::wake_log`]. Returns false if the events were not processed on the calling thread.
    pub fn turn_before_log(&self) -> bool {
        if self.shared.stop.load(Relaxed) {
            return false;
        }
        let waiting = self.requests.len() + self.urgent.len() + self.appends.len() + self.internal.len();
        if waiting > MAX_INLINE_EVENTS {
            self.bell.ring();
            return false;
        }
        // If another thread is running the machine, no event is missed: that thread checks the queues again before it
        // returns.
        self.shared.stage.try_run(|raft| {
            raft.turns();
            if raft.deadline().as_nanos() < self.shared.wakes_at.load(Relaxed) {
                self.bell.ring();
            }
        })
    }

    /// Wakes the log thread, if there is something for it.
    pub fn wake_log(&self) {
        self.shared.wake_log();
    }

    /// Queues a report from a local thread. Reports must not be lost. Their number is bounded by the work that Raft
    /// issued.
    pub fn internal(&self, input: Input) {
        self.queue_report(input);
        self.bell.ring();
    }

    fn queue_report(&self, input: Input) {
        if self.internal.try_send(Box::new(input)).is_err() {
            thread::fail("the raft thread is stuck: it does not take reports from the log and apply");
        }
    }

    /// Queues a link change or a ping result. The latter waits for the next turn, which is a few ticks away at most.
    pub fn link(&self, event: Event) {
        match event {
            Event::Measured { .. } | Event::Work { .. } => self.queue_report(Input::Event(event)),
            _ => self.internal(Input::Event(event)),
        }
    }

    /// Raft's status. The log indexes are as of the last batch of events, the rest as of the last tick or change of
    /// leadership.
    pub fn report(&self) -> Report {
        lock(&self.shared.report).clone()
    }

    /// Who is behind, as of the last tick.
    pub fn lags(&self) -> Arc<Lags> {
        lock(&self.shared.lags).clone()
    }

    /// The Raft state that is synced to disk.
    pub fn durable(&self) -> Durable {
        *lock(&self.shared.durable)
    }

    /// This replica's state hash at the latest `Mark` entry.
    pub fn mark(&self) -> Option<StateHash> {
        *lock(&self.shared.mark)
    }

    /// The journal's events, oldest first.
    pub fn events(&self, now: Instant) -> Vec<RaftEvent> {
        lock(&self.shared.journal).show(now)
    }

    /// The number of iterations of the raft loop so far. A growing count shows that the loop makes progress.
    pub fn turns(&self) -> u64 {
        self.shared.turns.load(Relaxed)
    }

    /// Tells the thread to stop after the current batch of events.
    pub fn stop(&self) {
        self.shared.stop.store(true, Relaxed);
        self.bell.ring();
    }
}

/// The receiving half of a [`Handle`], for [`spawn`].
#[derive(Debug)]
pub struct Inbox {
    internal: Receiver<Box<Input>>,
    urgent: Receiver<Box<Event>>,
    appends: Receiver<Box<Event>>,
    requests: Receiver<QueuedRequest>,
    waiter: Waiter,
    shared: Arc<Shared>,
}

#[cfg(any(test, feature = "testing"))]
impl Inbox {
    /// The next report from a local thread.
    pub fn next_reported(&self) -> Option<Event> {
        match *self.internal.try_recv()? {
            Input::Event(event) => Some(event),
            Input::Fetched { .. } => None,
        }
    }
}

/// Creates the raft thread's queues, so that other threads can get the handle before the raft thread starts.
pub fn queues(report: Report, metrics: &Metrics) -> (Handle, Inbox) {
    let (internal, internal_in) = queue::bounded(1 << 14, metrics.queue("raft_internal"));
    let (urgent, urgent_in) = queue::bounded(4096, metrics.queue("raft_urgent"));
    let (appends, appends_in) = queue::bounded(256, metrics.queue("raft_appends"));
    let (requests, requests_in) = queue::bounded(8192, metrics.queue("raft_requests"));
    let (bell, waiter) = queue::bell();
    let shared = Arc::new(Shared {
        report: Mutex::new(report),
        lags: Mutex::default(),
        durable: Mutex::default(),
        mark: Mutex::default(),
        journal: Mutex::default(),
        turns: AtomicU64::new(0),
        stop: AtomicBool::new(false),
        stage: Stage::default(),
        wakes_at: AtomicU64::new(0),
        log_waits: AtomicBool::new(false),
        log: OnceLock::new(),
    });
    let handle = Handle { internal, urgent, appends, requests, bell, shared: shared.clone() };
    let inbox =
        Inbox { internal: internal_in, urgent: urgent_in, appends: appends_in, requests: requests_in, waiter, shared };
    (handle, inbox)
}

/// Where the raft thread sends its work.
#[derive(Debug)]
pub struct Workers {
    /// The log thread.
    pub wal: Sender<wal::run::Request<Vec<Outgoing>>>,
    /// The apply thread.
    pub apply: apply::Handle,
    /// The log's read side, for followers that lag.
    pub reader: LogReader,
}

/// Starts the raft thread.
pub fn spawn(
    machine: Machine,
    inbox: Inbox,
    handle: &Handle,
    workers: Workers,
    outlet: Arc<dyn Outlet>,
    metrics: &Metrics,
) -> io::Result<Thread> {
    // This is the only place that sets the waker.
    let _ = inbox.shared.log.set(workers.wal.waker());
    // Publish before returning: the handshake with peers needs the last log position.
    *lock(&inbox.shared.durable) = machine.durable();
    *lock(&inbox.shared.report) = machine.report(monotonic());
    let (fetches, fetches_in) = queue::bounded(1024, metrics.queue("logread"));
    let back = handle.clone();
    let reader = workers.reader.clone();
    thread::spawn("logread", move || {
        let mut warned_upto = Index(0);
        while let Some(fetch) = fetches_in.recv() {
            let fetch: super::Fetch = fetch;
            let entries = reader.read(fetch.low, fetch.high, fetch.max_bytes).unwrap_or_else(|error| {
                // Warn only once: the read is repeated at every heartbeat.
                if fetch.high > warned_upto {
                    warned_upto = fetch.high;
                    warn!("cannot read log entries from {} for a follower: {error}", fetch.low);
                }
                if matches!(error, ReadError::Damaged { .. } | ReadError::Io { .. }) {
                    back.internal(Input::Event(Event::Unreadable { upto: Index(fetch.high.0 - 1) }));
                }
                Vec::new()
            });
            back.internal(Input::Event(Event::Fetched { fetch, entries }));
        }
    })?;
    let Inbox { internal, urgent, appends, requests, waiter, shared } = inbox;
    let inbox = InputQueues { internal, urgent, appends, requests, shared: shared.clone() };
    let mut raft = Raft {
        next_tick: monotonic() + machine.tick_interval(),
        machine,
        inbox,
        workers,
        outlet,
        fetches,
        backlog: VecDeque::new(),
        apply_backlog: VecDeque::new(),
        fetched: Vec::new(),
        sync_histogram: metrics.histogram("skep_wal_sync_seconds"),
        proposals: metrics.counter("skep_raft_proposals_total"),
        reads: metrics.counter("skep_raft_reads_total"),
        elections: metrics.gauge("skep_raft_elections"),
        turn_events: metrics.counter("skep_raft_events_total"),
    };
    thread::spawn("raft", move || {
        raft.begin();
        shared.wake_log();
        shared.stage.begin(raft);
        let turns = |raft: &mut Raft| {
            while !raft.inbox.shared.stop.load(Relaxed) && raft.turn() {
                raft.inbox.shared.wake_log();
            }
            raft.inbox.shared.wake_log();
            let wakes_at = raft.deadline();
            raft.inbox.shared.wakes_at.store(wakes_at.as_nanos(), Relaxed);
            wakes_at
        };
        while let Some(wakes_at) = shared.stage.run(turns)
            && !shared.stop.load(Relaxed)
            && waiter.wait_until(wakes_at)
        {}
        shared.stage.end();
    })
}

struct InputQueues {
    internal: Receiver<Box<Input>>,
    urgent: Receiver<Box<Event>>,
    appends: Receiver<Box<Event>>,
    requests: Receiver<QueuedRequest>,
    shared: Arc<Shared>,
}

/// The machine with its queues and outputs. One thread at a time runs it: the raft thread, or a caller of
/// [`Handle::turn`].
struct Raft {
    machine: Machine,
    inbox: InputQueues,
    workers: Workers,
    outlet: Arc<dyn Outlet>,
    fetches: Sender<super::Fetch>,
    /// Requests that did not fit into the log thread's queue yet. The machine's limit on unsynced bytes bounds them.
    backlog: VecDeque<wal::run::Request<Vec<Outgoing>>>,
    apply_backlog: VecDeque<apply::Request>,
    /// The fetched snapshots that arrived in this batch of events. Raft installs at most one, in the same batch, and
    /// the rest are dropped.
    fetched: Vec<(Position, Box<State>)>,
    next_tick: Instant,
    sync_histogram: Histogram,
    proposals: Counter,
    reads: Counter,
    elections: Gauge,
    turn_events: Counter,
}

impl Raft {
    fn begin(&mut self) {
        let effects = self.machine.finish(monotonic());
        self.carry_out(effects);
        self.publish(monotonic());
    }

    /// Processes batches of events until the queues are empty.
    fn turns(&mut self) {
        while self.turn() && !self.inbox.shared.stop.load(Relaxed) {}
    }

    /// When the machine must run next if no event arrives.
    fn deadline(&self) -> Instant {
        let tick_at = self.next_tick + self.machine.tick_interval() * self.machine.deferrable_ticks();
        self.machine.deadline().map_or(tick_at, |at| at.min(tick_at))
    }

    /// Delivers the ticks that have waited for this turn. Returns whether there were any.
    fn catch_up(&mut self, now: Instant) -> bool {
        let mut has_ticked = false;
        for _ in 0..self.machine.deferrable_ticks() {
            if now < self.next_tick {
                break;
            }
            self.next_tick = self.next_tick + self.machine.tick_interval();
            self.tick(now);
            has_ticked = true;
        }
        has_ticked
    }

    fn tick(&mut self, now: Instant) {
        let sync_us = self.sync_histogram.recent_median_us();
        self.machine.step(now, Event::OwnSync { sync_us });
        self.machine.step(now, Event::Work { node: self.machine.node_id(), has_work: self.outlet.has_work() });
        self.machine.step(now, Event::Tick);
    }

    /// Processes one batch. Returns true if it had events; the caller must then poll again before it waits.
    fn turn(&mut self) -> bool {
        let now = monotonic();
        let mut ticked = self.catch_up(now);
        let mut events = 0;
        for _ in 0..TURN {
            let Some(input) = self.inbox.internal.try_recv() else { break };
            events += 1;
            match *input {
                Input::Event(event) => self.machine.step(now, event),
                Input::Fetched { position, bytes, state } => {
                    self.fetched.push((position, state));
                    self.machine.step(now, Event::SnapshotFetched { position, bytes });
                }
            }
        }
        events += self.drain(now, TURN, |inbox| inbox.urgent.try_recv().map(|event| *event));
        if now >= self.next_tick {
            // After a stall one tick is delivered, not the ones that were missed: they would end a healthy leader's
            // term.
            self.next_tick = now + self.machine.tick_interval();
            self.tick(now);
            ticked = true;
        }
        events += self.drain(now, APPENDS_PER_TURN, |inbox| inbox.appends.try_recv().map(|event| *event));
        events += self.drain(now, TURN, |inbox| inbox.requests.try_recv().map(Event::from));
        let due = self.machine.deadline().is_some_and(|at| at <= now);
        if events > 0 || ticked || due {
            let effects = self.machine.finish(now);
            let announced = effects.leadership.is_some() || effects.peers.is_some();
            *lock(&self.inbox.shared.durable) = self.machine.durable();
            *lock(&self.inbox.shared.mark) = self.machine.last_mark();
            // Update the report first, so that it covers every entry that is sent or applied.
            if ticked || announced {
                self.publish(now);
            } else {
                self.machine.update_indexes(&mut lock(&self.inbox.shared.report));
            }
            self.carry_out(effects);
            self.turn_events.add(events as u64);
            self.inbox.shared.turns.fetch_add(1, Relaxed);
        }
        self.flush_backlogs();
        events > 0
    }

    fn drain(&mut self, now: Instant, cap: usize, next: impl Fn(&InputQueues) -> Option<Event>) -> usize {
        let mut events = 0;
        while events < cap
            && let Some(event) = next(&self.inbox)
        {
            match &event {
                Event::Propose { .. } => self.proposals.add(1),
                Event::Read { .. } => self.reads.add(1),
                _ => {}
            }
            self.machine.step(now, event);
            events += 1;
        }
        events
    }

    fn publish(&self, now: Instant) {
        let report = self.machine.report(now);
        self.elections.set(report.elections);
        *lock(&self.inbox.shared.report) = report;
        let lags = self.machine.lags();
        if **lock(&self.inbox.shared.lags) != lags {
            *lock(&self.inbox.shared.lags) = Arc::new(lags);
            self.outlet.lags_changed();
        }
    }

    fn carry_out(&mut self, effects: Effects) {
        if !effects.happened.is_empty() {
            lock(&self.inbox.shared.journal).extend(monotonic(), effects.happened);
        }
        for node in send_all(&*self.outlet, effects.messages, frame_bytes(self.machine.profile())) {
            self.machine.step(monotonic(), Event::Unreachable { node });
        }
        for (batch, release) in effects.persist {
            self.backlog.push_back(wal::run::Request::Persist { batch, release });
        }
        if let Some(keep_from) = effects.compact {
            self.workers.reader.needs_from(keep_from);
            self.backlog.push_back(wal::run::Request::Compact { keep_from });
        }
        let mut fetched = std::mem::take(&mut self.fetched);
        if let Some(position) = effects.install {
            let place = fetched.iter().position(|(fetched, _)| *fetched == position);
            let place = place.expect("raft installs a snapshot in the turn that reports it fetched");
            self.apply_backlog.push_back(apply::Request::Install { state: fetched.swap_remove(place).1 });
        }
        if !fetched.is_empty() {
            // Free unused snapshots on another thread, so that votes and heartbeats do not wait.
            drop(Heavy::new(fetched, true));
        }
        if !effects.apply.is_empty() {
            self.apply_backlog.push_back(apply::Request::Apply(apply::Work { entries: effects.apply }));
        }
        self.flush_backlogs();
        if let Some(leadership) = effects.leadership {
            self.outlet.leadership(leadership);
        }
        if let Some(members) = effects.peers {
            self.outlet.peers(members);
        }
        if !effects.replies.is_empty() {
            self.outlet.replies(effects.replies);
        }
        for fetch in effects.fetch {
            if let Err(queue::Full(fetch)) = self.fetches.try_send(fetch) {
                // The queue of log reads is full, so report an empty result. raft-rs asks again when it next probes the
                // follower.
                self.machine.step(monotonic(), Event::Fetched { fetch, entries: Vec::new() });
            }
        }
        if effects.create_snapshot && !self.outlet.create_snapshot() {
            self.machine.step(monotonic(), Event::SnapshotFailed);
        }
        if let Some(fetch) = effects.fetch_snapshot {
            self.outlet.fetch_snapshot(fetch);
        }
        if let Some(stop) = effects.stop {
            self.outlet.stop(stop);
        }
    }

    fn flush_backlogs(&mut self) {
        if !self.backlog.is_empty() {
            flush(&mut self.backlog, |request| self.workers.wal.put(request));
            self.inbox.shared.log_waits.store(true, SeqCst);
        }
        flush(&mut self.apply_backlog, |request| self.workers.apply.give(request));
    }
}

fn flush<T>(backlog: &mut VecDeque<T>, mut send: impl FnMut(T) -> Result<(), queue::Full<T>>) {
    while let Some(item) = backlog.pop_front() {
        if let Err(queue::Full(item)) = send(item) {
            backlog.push_front(item);
            break;
        }
    }
}

/// The log thread's callback for a durable group of writes. It sends the acknowledgements before it notifies Raft,
/// because peers are waiting for them.
pub fn on_durable(
    handle: Handle,
    outlet: Arc<dyn Outlet>,
) -> impl FnMut(wal::run::Durable, Vec<Vec<Outgoing>>) + Send + 'static {
    move |durable, releases| {
        if handle.shared.stop.load(Relaxed) {
            // A stopped node must not vote or acknowledge.
            return;
        }
        let dropped = send_all(&*outlet, releases.into_iter().flatten().collect(), FRAME_BYTES);
        handle.queue_report(Input::Event(Event::Persisted { number: durable.number }));
        for node in dropped {
            handle.queue_report(Input::Event(Event::Unreachable { node }));
        }
        handle.turn();
    }
}

/// The apply thread's callback after each batch.
pub fn on_applied(
    handle: Handle,
    outlet: Arc<dyn Outlet>,
    store: Arc<Store>,
) -> impl FnMut(apply::Progress, Vec<(u64, Outcome)>) + Send + 'static {
    let mut last = store.view(replicated);
    move |progress, outcomes| {
        let (now, state_bytes) = store.view(|state| (replicated_if_changed(state, &last), state.all_bytes()));
        if let Some(now) = &now {
            last = now.clone();
        }
        let applied = Applied {
            position: progress.applied,
            members: progress.members,
            mark: progress.mark,
            replicated: now,
            state_bytes,
        };
        if progress.installed {
            outlet.departed(None);
        } else if !progress.departed.is_empty() {
            outlet.departed(Some(progress.departed));
        }
        if outcomes.is_empty() {
            outlet.moved();
        } else {
            outlet.outcomes(outcomes);
        }
        handle.queue_report(Input::Event(Event::Applied(applied)));
        handle.turn();
    }
}

/// Extracts the part of the state that Raft reads.
pub fn replicated(state: &State) -> Replicated {
    let settings = state.cluster().map(|cluster| cluster.spec.raft);
    Replicated {
        members: state.members().values().cloned().collect(),
        next_raft_id: state.next_raft_id(),
        settings: settings.unwrap_or(skep_base::types::object::RaftSettings::for_profile(Default::default())),
        floor_raise: floor_raise(state),
    }
}

/// Returns the command that raises the stored feature level to [`OLDEST_LEVEL`], if the level is lower. That happens after all
/// daemons were upgraded at once, and after the restore of an old backup.
///
/// No running manager is below the floor, so the raise waits for nobody. It must precede every other write: an older binary would
/// otherwise accept the stored level at its start, and then meet entries that it cannot read.
fn floor_raise(state: &State) -> Option<Bytes> {
    let cluster = state.cluster().filter(|cluster| cluster.feature_level < OLDEST_LEVEL)?;
    let raised = Cluster { feature_level: OLDEST_LEVEL, ..cluster.clone() };
    let change = Change {
        id: ChangeId(digest128(&[b"floor", &state.revision().0.to_le_bytes()])),
        after: state.revision(),
        time: cluster.meta.updated_at,
        term: None,
        operations: vec![Operation::Update(Object::Cluster(Box::new(raised)))],
    };
    Some(envelope::encode(&Command::Change(change)).into())
}

/// Returns [`replicated`] if it differs from `last`. Compares without cloning, because this runs after every batch.
fn replicated_if_changed(state: &State, last: &Replicated) -> Option<Replicated> {
    let settings = state.cluster().map(|cluster| cluster.spec.raft);
    let same = settings.is_none_or(|settings| settings == last.settings)
        && state.next_raft_id() == last.next_raft_id
        && state.members().values().eq(last.members.iter())
        && floor_raise(state) == last.floor_raise;
    if same { None } else { Some(replicated(state)) }
}

/// How long a stopping raft thread may take.
pub const STOP_LIMIT: Duration = Duration::from_secs(2);
