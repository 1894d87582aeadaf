//! Streams of answers, pulled from their sources as the receivers' credit allows.
//!
//! A part is never split. If it exceeds the credit, it waits for more. A receiver must therefore keep a window of one
//! maximum frame plus the bytes that it consumes between two grants.
//!
//! A socket write costs more than the change that it carries, so changes are batched. After a round of sends to 100 or
//! more streams, sending pauses for at most [`MAX_PAUSE`]. The pause starts after the round's last send, so that
//! writers get their share of a slow processor. During the pause, streams see new changes only if [`Responder::news`]
//! cannot defer them. A stream that would then lose changes is pulled at once.
//!
//! A stream's source may pin an old state of the store, which costs memory. Such a stream is ended if its receiver
//! reads nothing for [`STALL_TIMEOUT`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::{Effect, Pull, Responder};
use crate::net::handler::StreamId;
use skep_base::codec::frame::INITIAL_CREDIT;
use skep_base::sys::time::Instant;
use skep_base::types::NodeId;
use skep_base::types::error::{Code, Status};

/// The most parts that one stream sends in one iteration of the socket loop, so that a watcher that is catching up does
/// not delay others.
const PARTS_PER_TURN: usize = 64;
/// The most calls of [`Responder::pull`] in one iteration of the socket loop, at 1 to 2 µs each. Thousands of sessions
/// that are due together take several iterations.
const PULLS_PER_TURN: usize = 1024;
/// A soft limit on the bytes that all streams send in one iteration of the socket loop.
const BYTES_PER_TURN: usize = 1 << 20;
/// The most calls of [`Responder::pull`], per iteration of the socket loop, for streams that scan a snapshot of the
/// store. Each takes up to a third of a millisecond.
const SEARCHES_PER_TURN: usize = 16;
/// After changes were sent to at least this many streams at once, sending pauses so that further changes are batched.
const MIN_STREAMS_FOR_PAUSE: u32 = 100;
/// The pause after a round of sends, per stream in the round: about twice the cost of a send.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(30);
/// The longest pause after a round. However slow a round is, the next one starts within twice the pause.
const MAX_PAUSE: Duration = Duration::from_millis(30);
/// How long a stream that pins memory may wait for credit.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Streams<W> {
    open: BTreeMap<StreamId, Streaming<W>>,
    /// Node sessions. They are pulled on a timer or when woken, and not when the store changes.
    sessions: BTreeMap<StreamId, Streaming<W>>,
    /// The number of sessions of each node.
    by_node: BTreeMap<NodeId, usize>,
    /// The streams to pull, because they got credit, have changes to send, or their timer fired.
    ready: BTreeSet<StreamId>,
    /// The stream at which the last call of `pull` ran out of budget. The next call starts there.
    first: Option<StreamId>,
    /// The store has changed since changes were last distributed.
    moved: bool,
    /// Some store changes have not been offered to the streams yet, and wait until the pause between sends ends.
    changes_deferred: bool,
    /// The streams with buffered changes, to be pulled when the pause ends.
    collecting: BTreeSet<StreamId>,
    paused_until: Instant,
    /// The last stream of the current round of sends, and the pause that follows the round.
    round: Option<(StreamId, Duration)>,
    timers: BTreeSet<(Instant, StreamId)>,
}

#[derive(Debug)]
struct Streaming<W> {
    source: W,
    session_of: Option<NodeId>,
    /// The receiver's remaining credit, in bytes.
    credit: u32,
    wake: Option<Instant>,
    /// The stream is blocked until it gets more credit.
    is_full: bool,
    /// When the stream became blocked on credit.
    stalled: Option<Instant>,
}

impl<W> Default for Streams<W> {
    fn default() -> Self {
        Self {
            open: BTreeMap::new(),
            sessions: BTreeMap::new(),
            by_node: BTreeMap::new(),
            ready: BTreeSet::new(),
            first: None,
            moved: false,
            changes_deferred: false,
            collecting: BTreeSet::new(),
            paused_until: Instant::default(),
            round: None,
            timers: BTreeSet::new(),
        }
    }
}

impl<W> Streams<W> {
    pub fn len(&self) -> usize {
        self.open.len() + self.sessions.len()
    }

    pub fn contains(&self, stream: StreamId) -> bool {
        self.open.contains_key(&stream) || self.sessions.contains_key(&stream)
    }

    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    pub fn sessions_of(&self, node: NodeId) -> usize {
        self.by_node.get(&node).copied().unwrap_or(0)
    }

    /// Opens a stream. If it is a session, `session_of` is its node.
    pub fn begin(&mut self, stream: StreamId, source: W, session_of: Option<NodeId>) {
        let streaming =
            Streaming { source, session_of, credit: INITIAL_CREDIT, wake: None, is_full: false, stalled: None };
        if let Some(node) = session_of {
            *self.by_node.entry(node).or_default() += 1;
            self.sessions.insert(stream, streaming);
        } else {
            self.open.insert(stream, streaming);
        }
        self.ready.insert(stream);
    }

    fn get_mut(&mut self, stream: StreamId) -> Option<&mut Streaming<W>> {
        self.open.get_mut(&stream).or_else(|| self.sessions.get_mut(&stream))
    }

    pub fn cancel(&mut self, stream: StreamId) {
        self.ready.remove(&stream);
        if let Some(at) = self.close(stream) {
            self.timers.remove(&(at, stream));
        }
    }

    /// Removes a stream, and returns its pending wake-up time.
    fn close(&mut self, stream: StreamId) -> Option<Instant> {
        let streaming = self.open.remove(&stream).or_else(|| self.sessions.remove(&stream))?;
        if let Some(node) = streaming.session_of
            && let Some(count) = self.by_node.get_mut(&node)
        {
            *count -= 1;
            if *count == 0 {
                self.by_node.remove(&node);
            }
        }
        streaming.wake
    }

    pub fn credit(&mut self, stream: StreamId, available: u32) {
        if let Some(streaming) = self.get_mut(stream) {
            streaming.credit = available;
            streaming.is_full = false;
            streaming.stalled = None;
            self.ready.insert(stream);
        }
    }

    pub fn wake(&mut self, stream: StreamId) {
        if self.get_mut(stream).is_some_and(|streaming| !streaming.is_full) {
            self.ready.insert(stream);
        }
    }

    pub fn store_moved(&mut self) {
        self.moved = true;
    }

    /// Marks for polling the streams that the store's changes may affect. Skips a stream that has a wake-up timer and
    /// that no change matches, so that many idle watchers do not load the socket loop.
    fn distribute_changes<S: Responder<Stream = W>>(&mut self, service: &mut S, is_paused: bool) {
        self.changes_deferred = false;
        if self.open.is_empty() {
            return;
        }
        let Some(news) = service.news(is_paused) else {
            self.changes_deferred = true;
            return;
        };
        for (stream, streaming) in &mut self.open {
            // Call `has_news` even without flow-control credit: the stream's source may consume the changes here
            // instead of reading them from the store later.
            let has_news = service.has_news(&news, &mut streaming.source);
            if !streaming.is_full && (has_news || streaming.wake.is_none()) {
                let set = if service.can_wait(&streaming.source) { &mut self.collecting } else { &mut self.ready };
                set.insert(*stream);
            }
        }
    }

    /// Once the pause is over, starts a round of sends for the streams with buffered changes.
    fn end_pause(&mut self, now: Instant) {
        if now < self.paused_until {
            return;
        }
        let stream_count = u32::try_from(self.collecting.len()).unwrap_or(u32::MAX);
        self.round = None;
        if stream_count >= MIN_STREAMS_FOR_PAUSE {
            let pause = (PAUSE_PER_STREAM * stream_count).min(MAX_PAUSE);
            self.round = self.collecting.last().map(|last| (*last, pause));
            // The pause normally starts when the round's last stream is pulled. That stream may close first, so set a
            // latest end now.
            self.paused_until = now + 2 * pause;
        }
        self.ready.append(&mut self.collecting);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if !self.ready.is_empty() || self.moved && !self.open.is_empty() {
            return Some(Instant::default());
        }
        let pause = (self.changes_deferred || !self.collecting.is_empty()).then_some(self.paused_until);
        pause.into_iter().chain(self.timers.first().map(|(at, _)| *at)).min()
    }

    /// Pulls the ready streams, within the budgets of one iteration of the socket loop.
    pub fn pull<S: Responder<Stream = W>>(&mut self, now: Instant, service: &mut S, effects: &mut Vec<Effect>) {
        while let Some(&(at, stream)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, stream));
            self.ready.insert(stream);
        }
        let is_paused = now < self.paused_until;
        if std::mem::take(&mut self.moved) || self.changes_deferred && !is_paused {
            self.distribute_changes(service, is_paused);
        }
        self.end_pause(now);
        let mut before = std::mem::take(&mut self.ready);
        let after = self.first.take().map(|first| before.split_off(&first)).unwrap_or_default();
        let mut bytes_left = BYTES_PER_TURN;
        let mut searches_left = SEARCHES_PER_TURN;
        let mut pulls_left = PULLS_PER_TURN;
        let mut all_wait = false;
        for stream in after.into_iter().chain(before) {
            let streaming = self.open.get_mut(&stream).or_else(|| self.sessions.get_mut(&stream));
            let Some(streaming) = streaming else { continue };
            let is_over = bytes_left == 0 || pulls_left == 0;
            if is_over || searches_left == 0 && service.holds(&streaming.source) {
                // Record where the next call starts. Prefer the stream at which bytes or pulls ran out to one that was
                // skipped for lack of searches: round-robin order reaches the skipped streams again anyway.
                if is_over && !std::mem::replace(&mut all_wait, is_over) || self.first.is_none() {
                    self.first = Some(stream);
                }
                self.ready.insert(stream);
                continue;
            }
            if let Some((_, pause)) = self.round.take_if(|(last, _)| *last == stream) {
                self.paused_until = self.paused_until.min(now + pause);
            }
            if let Some(at) = streaming.wake.take() {
                self.timers.remove(&(at, stream));
            }
            let mut bodies = Vec::new();
            let mut waits = false;
            let mut end = None;
            for part in 0.. {
                let searches = service.holds(&streaming.source);
                let is_over = part == PARTS_PER_TURN || bytes_left == 0 || pulls_left == 0;
                if is_over || searches_left == 0 && searches {
                    self.ready.insert(stream);
                    break;
                }
                if streaming.credit == 0 {
                    waits = true;
                    streaming.is_full = true;
                    break;
                }
                let pulled = service.pull(now, &mut streaming.source, streaming.credit as usize);
                searches_left -= usize::from(searches);
                pulls_left -= 1;
                match pulled {
                    Pull::Part(body) => {
                        bytes_left = bytes_left.saturating_sub(body.len());
                        let bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
                        streaming.credit = streaming.credit.saturating_sub(bytes);
                        bodies.push(body);
                    }
                    Pull::Full => {
                        waits = true;
                        streaming.is_full = true;
                        break;
                    }
                    Pull::Searching => {
                        self.ready.insert(stream);
                        break;
                    }
                    Pull::Idle(wake) => {
                        streaming.wake = wake;
                        self.timers.extend(wake.map(|at| (at, stream)));
                        break;
                    }
                    Pull::Done => {
                        end = Some(Effect::Answer { stream, body: Bytes::new() });
                        break;
                    }
                    Pull::End(status) => {
                        end = Some(Effect::Refuse { stream, status });
                        break;
                    }
                }
            }
            if !bodies.is_empty() {
                effects.push(Effect::Parts { stream, bodies });
            }
            if let Some(end) = end {
                effects.push(end);
                self.close(stream);
            } else if waits {
                self.wait(now, stream, service, effects);
            }
        }
    }

    /// Handles a stream that is blocked on credit. If it pins memory, it is ended after [`STALL_TIMEOUT`].
    fn wait<S: Responder<Stream = W>>(
        &mut self,
        now: Instant,
        stream: StreamId,
        service: &S,
        effects: &mut Vec<Effect>,
    ) {
        let Some(streaming) = self.get_mut(stream).filter(|streaming| service.holds(&streaming.source)) else {
            return;
        };
        let until = *streaming.stalled.get_or_insert(now) + STALL_TIMEOUT;
        if until <= now {
            let why = format!(
                "the receiver has read nothing for {} s while data was waiting for it",
                STALL_TIMEOUT.as_secs()
            );
            let status = Status::new(Code::DeadlineExceeded, why).with_hint("read faster, or write to a file first");
            effects.push(Effect::Refuse { stream, status });
            self.close(stream);
        } else {
            streaming.wake = Some(until);
            self.timers.insert((until, stream));
        }
    }
}
