//! Streams of answers: pulled from their source only as far as the receiver's credit goes.
//!
//! A part goes whole or not at all. One that is larger than the credit waits until the receiver takes so much, so a
//! receiver that wants everything grants a frame's worth more than what it leaves ungranted while it reads.
//!
//! A write to a socket costs more than the change in it. So after a hundred streams or more were told of something new, they collect
//! the next news for a moment, [`LONGEST_REST`] at most, and each gets several changes at once. The moment begins when the last of
//! them was told, so that writers get their share of a slow processor too. Meanwhile news are not even shown to them, unless the
//! service says that they cannot wait; a source that would then lose something is pulled at once.
//!
//! What a stream is taken from may be a state of some time ago, which costs memory for as long as it is held. A receiver of
//! such a stream that takes nothing for [`STALLED`] loses it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::{Effect, Pull, Service};
use crate::base::codec::frame::INITIAL_CREDIT;
use crate::base::sys::time::Instant;
use crate::base::types::NodeId;
use crate::base::types::error::{Code, Status};
use crate::transport::net::handler::StreamId;

/// Parts of one stream in one turn of the loop, so that a watcher that catches up does not keep others waiting.
const PARTS_PER_TURN: usize = 64;
/// Pulls in one turn, of a microsecond or two each: thousands of sessions whose time comes at once are asked one after the
/// other.
const PULLS_PER_TURN: usize = 1024;
/// Bytes of all streams in one turn, about.
const BYTES_PER_TURN: usize = 1 << 20;
/// Pulls in one turn of streams that are taken from a state of some time ago, each of which takes up to a third of a
/// millisecond.
const SEARCHES_PER_TURN: usize = 16;
/// Streams with news that are worth a rest.
const MANY: u32 = 100;
/// The pause between two rounds of sending events, for each stream that had some: about twice the cost of a send.
const REST: Duration = Duration::from_micros(30);
/// The most of that in all. A round that takes longer than its rest does not put off the next any further.
const LONGEST_REST: Duration = Duration::from_millis(30);
/// How long a receiver may take nothing of a stream that holds on to something.
const STALLED: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Streams<W> {
    open: BTreeMap<StreamId, Streaming<W>>,
    /// Nodes' sessions, which wait for their time or to be woken: they are not looked at when the store moves.
    sessions: BTreeMap<StreamId, Streaming<W>>,
    /// How many each node has.
    by_node: BTreeMap<NodeId, usize>,
    /// Worth a pull: there is credit, something new, or its time has come.
    ready: BTreeSet<StreamId>,
    /// The one that had to wait for the next turn, which begins with it.
    first: Option<StreamId>,
    /// The store moved since the last look at what is new.
    moved: bool,
    /// There are news that were not shown, because they can wait until the rest is over.
    news_wait: bool,
    /// Have news that can wait until the rest is over.
    collecting: BTreeSet<StreamId>,
    rests_until: Instant,
    /// While a round goes on: its last stream, and the rest that follows.
    round: Option<(StreamId, Duration)>,
    timers: BTreeSet<(Instant, StreamId)>,
}

#[derive(Debug)]
struct Streaming<W> {
    source: W,
    session_of: Option<NodeId>,
    /// Bytes that the receiver takes now.
    credit: u32,
    wake: Option<Instant>,
    /// There is something that its receiver does not take now: only credit helps.
    is_full: bool,
    /// Since when the receiver has taken nothing though there is something for it.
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
            news_wait: false,
            collecting: BTreeSet::new(),
            rests_until: Instant::default(),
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

    /// How many sessions there are.
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// How many of them a node has.
    pub fn sessions_of(&self, node: NodeId) -> usize {
        self.by_node.get(&node).copied().unwrap_or(0)
    }

    /// `session_of`: whose session it is, if it is one.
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

    /// Forgets it, and gives the time for which it waited.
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
            (streaming.is_full, streaming.stalled) = (false, None);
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

    /// Most watchers want few of the changes. One that waits for its time, and wants nothing of what is new, goes on
    /// waiting: with a thousand of them a turn would otherwise go into timers and lists.
    fn look_at_what_is_new<S: Service<Stream = W>>(&mut self, service: &mut S, rests: bool) {
        self.news_wait = false;
        if self.open.is_empty() {
            return;
        }
        let Some(news) = service.news(rests) else {
            self.news_wait = true;
            return;
        };
        for (stream, streaming) in &mut self.open {
            // Each hears of it, because a source may rely on that instead of looking for itself.
            let has_news = service.has_news(&news, &mut streaming.source);
            if !streaming.is_full && (has_news || streaming.wake.is_none()) {
                let set = if service.can_wait(&streaming.source) { &mut self.collecting } else { &mut self.ready };
                set.insert(*stream);
            }
        }
    }

    /// Lets those that have collected news send them, if it is time.
    fn end_rest(&mut self, now: Instant) {
        if now < self.rests_until {
            return;
        }
        let told = u32::try_from(self.collecting.len()).unwrap_or(u32::MAX);
        self.round = None;
        if told >= MANY {
            let rest = (REST * told).min(LONGEST_REST);
            self.round = self.collecting.last().map(|last| (*last, rest));
            // At the latest: the last one may be gone before its turn.
            self.rests_until = now + 2 * rest;
        }
        self.ready.append(&mut self.collecting);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if !self.ready.is_empty() || self.moved && !self.open.is_empty() {
            return Some(Instant::default());
        }
        let rest = (self.news_wait || !self.collecting.is_empty()).then_some(self.rests_until);
        rest.into_iter().chain(self.timers.first().map(|(at, _)| *at)).min()
    }

    /// Sends what can be sent.
    pub fn pull<S: Service<Stream = W>>(&mut self, now: Instant, service: &mut S, effects: &mut Vec<Effect>) {
        while let Some(&(at, stream)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, stream));
            self.ready.insert(stream);
        }
        let rests = now < self.rests_until;
        if std::mem::take(&mut self.moved) || self.news_wait && !rests {
            self.look_at_what_is_new(service, rests);
        }
        self.end_rest(now);
        let mut before = std::mem::take(&mut self.ready);
        let after = self.first.take().map(|first| before.split_off(&first)).unwrap_or_default();
        let (mut bytes_left, mut searches_left, mut pulls_left) = (BYTES_PER_TURN, SEARCHES_PER_TURN, PULLS_PER_TURN);
        let mut all_wait = false;
        for stream in after.into_iter().chain(before) {
            let streaming = self.open.get_mut(&stream).or_else(|| self.sessions.get_mut(&stream));
            let Some(streaming) = streaming else { continue };
            let is_over = bytes_left == 0 || pulls_left == 0;
            if is_over || searches_left == 0 && service.holds(&streaming.source) {
                // Where the turn ended for everybody comes before where it did for those who search: they come again as
                // soon as the round has come to them.
                if is_over && !std::mem::replace(&mut all_wait, is_over) || self.first.is_none() {
                    self.first = Some(stream);
                }
                self.ready.insert(stream);
                continue;
            }
            if let Some((_, rest)) = self.round.take_if(|(last, _)| *last == stream) {
                self.rests_until = self.rests_until.min(now + rest);
            }
            if let Some(at) = streaming.wake.take() {
                self.timers.remove(&(at, stream));
            }
            let (mut bodies, mut waits, mut end) = (Vec::new(), false, None);
            for part in 0.. {
                let searches = service.holds(&streaming.source);
                let is_over = part == PARTS_PER_TURN || bytes_left == 0 || pulls_left == 0;
                if is_over || searches_left == 0 && searches {
                    self.ready.insert(stream);
                    break;
                }
                if streaming.credit == 0 {
                    (waits, streaming.is_full) = (true, true);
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
                        (waits, streaming.is_full) = (true, true);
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

    /// The receiver must take something before the stream goes on.
    fn wait<S: Service<Stream = W>>(&mut self, now: Instant, stream: StreamId, service: &S, effects: &mut Vec<Effect>) {
        let Some(streaming) = self.get_mut(stream).filter(|streaming| service.holds(&streaming.source)) else {
            return;
        };
        let until = *streaming.stalled.get_or_insert(now) + STALLED;
        if until <= now {
            let why =
                format!("the receiver has read nothing for {} s while data was waiting for it", STALLED.as_secs());
            let status = Status::new(Code::DeadlineExceeded, why).with_hint("read faster, or write to a file first");
            effects.push(Effect::Refuse { stream, status });
            self.close(stream);
        } else {
            streaming.wake = Some(until);
            self.timers.insert((until, stream));
        }
    }
}
