//! The `leader` thread: runs the leader's control loops while this manager leads.
//!
//! The thread lives as long as the manager, and creates one [`Machine`] for each term. A term's control loops start
//! when raft announces that the term's first entry is applied. They are dropped before those of the next term start. On
//! a follower, the thread sleeps.
//!
//! Leadership changes, outcomes, deadlines and store changes wake the thread. The apply thread wakes it at most once
//! between two polls of the store, so a busy store costs the apply thread one atomic load per batch. Polls are at least
//! [`POLL_INTERVAL`] apart. Each reads the new events, and takes a snapshot of the state only if a control loop has
//! work to do.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use skep_base::codec::envelope;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::queue::{self, Latest, Notifier, Receiver, Sender, Waiter};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic, wall_ms, wound_ms};
use skep_base::types::limits::MAX_CHANGE_BYTES;
use skep_base::types::log::Command;
use skep_base::types::{Change, Code, Member, NodeId, Outcome, Status, Term};
use skep_consensus::raft::run::Handle;
use skep_consensus::raft::{self, Leadership, Order, OrderResult, Reply};
use skep_consensus::store::{Cursor, State, Store};
use skep_manager::term::{Changes, Ended, LeaderLoop, Machine, Request, View, Work};

/// The tokens that match this thread's Raft requests to their replies. The `Requests` state machine uses lower tokens.
const LEADER_TOKENS: Range<u64> = 2 << 61..3 << 61;
/// The tokens of the `controllers` thread. The net thread's own calls use higher tokens.
pub const CONTROLLER_TOKENS: Range<u64> = 3 << 61..4 << 61;
/// The minimum interval between two polls of the store.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest sleep before a wall-clock deadline, so that a clock step is noticed.
const LONGEST_WAIT: Duration = Duration::from_secs(60);
/// The wall clock counts as stepped if it deviates from the monotonic clock by more than this.
const CLOCK_SET_MS: u64 = 1000;
/// The capacity of the outcome queue. It exceeds the number of requests in flight, even across rapid term changes.
const OUTCOMES: usize = 4096;
/// The most event batches that are read from the store while holding its lock once.
const EVENTS: usize = 256;

/// Creates the leader's control loops for a term.
pub type LoopFactory = Box<dyn Fn(Term) -> Vec<Box<dyn LeaderLoop>> + Send>;

/// A handle to the `leader` or `controllers` thread. The thread ends when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct LeaderHandle {
    tokens: Range<u64>,
    leadership: Latest<Leadership>,
    outcomes: Sender<(u64, Ended)>,
    /// See [`Mailbox::armed`].
    armed: Arc<AtomicBool>,
    bell: Notifier,
    notices: Notices,
}

/// The thread's end of a [`LeaderHandle`].
pub struct Mailbox {
    pub leadership: Latest<Leadership>,
    pub outcomes: Receiver<(u64, Ended)>,
    /// While this is set, the next store change wakes the thread.
    pub armed: Arc<AtomicBool>,
    pub waiter: Waiter,
}

/// Creates the handle and mailbox for a thread whose raft requests use `tokens`.
pub fn mailbox(tokens: Range<u64>, depth: Gauge) -> (LeaderHandle, Mailbox) {
    let (outcomes, outcomes_in) = queue::bounded(OUTCOMES, depth);
    let (bell, waiter) = queue::bell();
    let leadership = Latest::default();
    let armed = Arc::new(AtomicBool::new(false));
    let mailbox = Mailbox { leadership: leadership.clone(), outcomes: outcomes_in, armed: armed.clone(), waiter };
    (LeaderHandle { tokens, leadership, outcomes, armed, bell, notices: Notices::default() }, mailbox)
}

/// Warnings about work that the leader's control loops cannot finish; empty on a follower. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct Notices(Arc<Mutex<Vec<String>>>);

impl Notices {
    pub fn get(&self) -> Vec<String> {
        self.0.lock().expect("no code panics while it holds this lock").clone()
    }

    fn set(&self, notices: Vec<String>) {
        *self.0.lock().expect("no code panics while it holds this lock") = notices;
    }
}

impl LeaderHandle {
    pub fn notices(&self) -> Notices {
        self.notices.clone()
    }

    /// Notifies the thread of a leadership change.
    pub fn leadership(&self, leadership: Leadership) {
        self.leadership.put(leadership);
        self.bell.ring();
    }

    /// Wakes the thread for work that did not come through the store.
    pub fn wake(&self) {
        self.bell.ring();
    }

    /// Notifies the thread of a store change.
    pub fn moved(&self) {
        // Load before swapping: usually no thread waits.
        if self.armed.load(SeqCst) && self.armed.swap(false, SeqCst) {
            self.bell.ring();
        }
    }

    /// Takes the outcomes of this thread's changes, and gives back the others.
    pub fn take_outcomes(&self, mut outcomes: Vec<(u64, Outcome)>) -> Vec<(u64, Outcome)> {
        let is_ours = |token| self.tokens.contains(&token);
        if outcomes.iter().any(|(token, _)| is_ours(*token)) {
            outcomes.retain(|(token, outcome)| {
                let ours = is_ours(*token);
                if ours {
                    self.send(*token, judged(outcome));
                }
                !ours
            });
            self.bell.ring();
        }
        outcomes
    }

    /// Takes raft's answers to this thread's requests, and gives back the others.
    pub fn take_replies(&self, replies: Vec<Reply>) -> Vec<Reply> {
        let is_ours = |token| self.tokens.contains(&token);
        if !replies.iter().any(|reply| token(reply).is_some_and(is_ours)) {
            return replies;
        }
        let (ours, others): (Vec<_>, Vec<_>) = replies.into_iter().partition(|reply| token(reply).is_some_and(is_ours));
        for reply in ours {
            if let Some((token, ended)) = answered(reply) {
                self.send(token, ended);
            }
        }
        self.bell.ring();
        others
    }

    fn send(&self, token: u64, ended: Ended) {
        if self.outcomes.try_send((token, ended)).is_err() {
            // Fail, because a control loop would wait for ever for a dropped outcome.
            thread::fail("the leader thread is stuck: it does not take the outcomes of its requests");
        }
    }
}

fn token(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::NotLeader(token)
        | Reply::Overloaded(token)
        | Reply::Refused(token, _)
        | Reply::Lost(token)
        | Reply::Uncertain(token)
        | Reply::Order(token, _) => Some(*token),
        Reply::ReadReady(_) | Reply::ReadFailed(_) => None,
    }
}

fn judged(outcome: &Outcome) -> Ended {
    match outcome {
        Outcome::Committed(revision) => Ended::Committed(*revision),
        Outcome::Refused(refusal) => Ended::Refused(refusal.clone()),
        Outcome::Forgotten => Ended::Uncertain,
    }
}

fn answered(reply: Reply) -> Option<(u64, Ended)> {
    let moved = || Ended::Declined(Status::new(Code::Unavailable, "leadership moved; nothing was done"));
    Some(match reply {
        Reply::NotLeader(token) | Reply::Lost(token) => (token, moved()),
        Reply::Overloaded(token) => (token, overloaded()),
        Reply::Refused(token, status) => (token, Ended::Declined(status)),
        Reply::Uncertain(token) => (token, Ended::Uncertain),
        Reply::Order(token, result) => {
            let ended = match result {
                OrderResult::Done(_) => Ended::Done,
                OrderResult::Refused(status) => Ended::Declined(status),
                OrderResult::Uncertain => Ended::Uncertain,
                OrderResult::Again => moved(),
            };
            (token, ended)
        }
        Reply::ReadReady(_) | Reply::ReadFailed(_) => return None,
    })
}

pub fn overloaded() -> Ended {
    Ended::Declined(Status::new(Code::ResourceExhausted, "too many requests wait for raft"))
}

pub fn spawn(
    node_id: NodeId,
    store: Arc<Store>,
    raft: Handle,
    services: LoopFactory,
    metrics: &Metrics,
) -> io::Result<(LeaderHandle, Thread)> {
    let (handle, Mailbox { leadership, outcomes, armed, waiter }) = mailbox(LEADER_TOKENS, metrics.queue("leader"));
    let notices = handle.notices();
    let mut leader = Leader {
        node_id,
        store,
        raft,
        services,
        leadership,
        outcomes,
        armed,
        waiter,
        current: None,
        next_token: LEADER_TOKENS.start,
        notices,
    };
    Ok((handle, thread::spawn("leader", move || leader.run())?))
}

struct Leader {
    node_id: NodeId,
    store: Arc<Store>,
    raft: Handle,
    services: LoopFactory,
    leadership: Latest<Leadership>,
    outcomes: Receiver<(u64, Ended)>,
    armed: Arc<AtomicBool>,
    waiter: Waiter,
    current: Option<LeaderTerm>,
    next_token: u64,
    notices: Notices,
}

/// The state of one term in which this manager leads.
struct LeaderTerm {
    term: Term,
    machine: Machine,
    /// The read position in the store's events.
    cursor: Cursor,
    members: Vec<Member>,
    /// When the store was last polled.
    polled_at: Option<Instant>,
    /// The last clock readings: monotonic time, wall time, and the offset that tests have added to the wall clock.
    clocks: (Instant, u64, i64),
    /// The wall clock was stepped since the last poll.
    was_set: bool,
}

impl LeaderTerm {
    /// Reads the wall clock, and notifies the control loops if it was stepped.
    fn wall_ms(&mut self) -> u64 {
        let (then, then_ms, then_wound_ms) = std::mem::replace(&mut self.clocks, clocks());
        let (now, now_ms, wound_ms) = self.clocks;
        let expected_ms = then_ms.saturating_add(u64::try_from(now.since(then).as_millis()).unwrap_or(u64::MAX));
        if expected_ms.abs_diff(now_ms) > CLOCK_SET_MS {
            let step_ms = now_ms.wrapping_sub(expected_ms).cast_signed();
            self.machine.clock_stepped(step_ms.saturating_sub(wound_ms.saturating_sub(then_wound_ms)));
            self.was_set = true;
        }
        now_ms
    }
}

fn clocks() -> (Instant, u64, i64) {
    (monotonic(), wall_ms(), wound_ms())
}

impl Leader {
    fn run(&mut self) {
        loop {
            let deadline = self.next_wake();
            if !self.waiter.wait_until(deadline) {
                return;
            }
            if let Some(leadership) = self.leadership.take() {
                self.follow(leadership);
            }
            self.deliver_outcomes();
            self.poll();
            self.publish_notices();
        }
    }

    fn publish_notices(&self) {
        let notices = match &self.current {
            Some(current) => self.store.view(|state| current.machine.notices(state)),
            None => Vec::new(),
        };
        self.notices.set(notices);
    }

    fn next_wake(&self) -> Instant {
        let now = monotonic();
        let Some(current) = &self.current else { return now + Duration::from_secs(86_400) };
        let by_wall = current.machine.next_deadline().map(|at| {
            let left = Duration::from_millis(at.saturating_sub(wall_ms()));
            (now + left.min(LONGEST_WAIT)).max(current.polled_at.map_or(now, |polled_at| polled_at + POLL_INTERVAL))
        });
        // A store change or clock step came too soon after the last poll, so a poll is pending.
        let is_wanted = !self.armed.load(SeqCst) || current.was_set;
        let waiting = is_wanted.then(|| current.polled_at.map_or(now, |polled_at| polled_at + POLL_INTERVAL));
        by_wall.into_iter().chain(waiting).min().unwrap_or(now + Duration::from_secs(86_400))
    }

    fn follow(&mut self, leadership: Leadership) {
        let leads = leadership.serving && leadership.leader == Some(self.node_id);
        if leads && self.current.as_ref().is_some_and(|current| current.term == leadership.term) {
            return;
        }
        if let Some(ended) = self.current.take() {
            self.armed.store(false, SeqCst);
            self.next_token = ended.machine.next_token();
            debug!("the leader's services of term {} have stopped", ended.term);
        }
        if leads {
            let services = (self.services)(leadership.term);
            let machine = Machine::new(leadership.term, self.next_token, OsEntropy.next_u128(), services);
            debug!("term {} begins: {machine:?}", leadership.term);
            let (_, cursor) = self.store.view_and_watch();
            let term = leadership.term;
            let members = Vec::new();
            let clocks = clocks();
            self.current = Some(LeaderTerm { term, machine, cursor, members, polled_at: None, clocks, was_set: false });
        }
    }

    /// Delivers the outcomes of requests to the control loops that made them.
    fn deliver_outcomes(&mut self) {
        while let Some((token, ended)) = self.outcomes.try_recv() {
            let Some(current) = &mut self.current else { continue };
            let now_ms = current.wall_ms();
            let requests = current.machine.ended(now_ms, token, ended);
            self.carry_out(requests);
        }
    }

    fn poll(&mut self) {
        let Some(current) = &mut self.current else { return };
        let now = monotonic();
        let now_ms = current.wall_ms();
        if current.polled_at.is_some_and(|polled_at| now < polled_at + POLL_INTERVAL) {
            return;
        }
        let was_set = std::mem::take(&mut current.was_set);
        let due = current.machine.next_deadline().is_some_and(|at| at <= now_ms);
        if self.armed.load(SeqCst) && !due && !was_set {
            return;
        }
        // Set `armed` before reading the events, so that any later event wakes the thread.
        self.armed.store(true, SeqCst);
        let mut news = Changes { everything: current.polled_at.is_none() || was_set, ..Changes::default() };
        current.polled_at = Some(now);
        loop {
            match self.store.poll(&mut current.cursor, EVENTS) {
                Ok(batches) if batches.is_empty() => break,
                Ok(batches) => {
                    let kinds = batches.iter().flat_map(|batch| &*batch.events).map(|event| event.object.object.kind());
                    news.kinds.extend(kinds.filter(|kind| current.machine.concerns(*kind)));
                }
                Err(_) => {
                    // The store has already discarded events that this thread has not read, so anything may have
                    // changed.
                    (_, current.cursor) = self.store.view_and_watch();
                    news.everything = true;
                    break;
                }
            }
        }
        if !self.store.view(|state| state.members().values().eq(&current.members)) {
            current.members = self.store.view(|state| state.members().values().cloned().collect());
            news.everything = true;
        }
        if !news.everything && news.kinds.is_empty() && !due {
            return;
        }
        let state: State = self.store.snapshot();
        let reachable = self.raft.report().reachable;
        let view = View { now_ms, state: &state, here: self.node_id, reachable: &reachable };
        let requests = current.machine.look(view, &news);
        drop(state);
        self.carry_out(requests);
    }

    fn carry_out(&mut self, requests: Vec<Request>) {
        let mut requests = VecDeque::from(requests);
        while let Some(Request { token, work }) = requests.pop_front() {
            let asked = match work {
                Work::Propose(change) => self.propose(token, change),
                Work::RemoveMember(node_id) => {
                    self.order(token, Order::Leave { node_id, force: false, for_good: false })
                }
                Work::Transfer(to) => self.order(token, Order::HandOver { to }),
            };
            if let (Err(ended), Some(current)) = (asked, &mut self.current) {
                let now_ms = current.wall_ms();
                requests.extend(current.machine.ended(now_ms, token, ended));
            }
        }
    }

    fn propose(&self, token: u64, change: Change) -> Result<(), Ended> {
        let command = envelope::encode(&Command::Change(change));
        if command.len() > MAX_CHANGE_BYTES {
            let message = format!("the change takes {} bytes; the limit is {MAX_CHANGE_BYTES}", command.len());
            return Err(Ended::Declined(Status::new(Code::InvalidArgument, message)));
        }
        self.request(raft::Event::Propose { token, command: command.into() })
    }

    fn order(&self, token: u64, order: Order) -> Result<(), Ended> {
        self.request(raft::Event::Order { token, order })
    }

    fn request(&self, event: raft::Event) -> Result<(), Ended> {
        let queued = self.raft.request(event);
        self.raft.turn();
        if queued { Ok(()) } else { Err(overloaded()) }
    }
}
