//! Answers and follows a query. A reader holds the history's lock only to list segments, so a slow one delays nobody.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use super::History;
use super::ring::{Part, damaged, is_alike, lines, widen};
use crate::sys::order::Order as _;
use crate::sys::time::{monotonic, wall_ms};
use crate::types::Timestamp;
use crate::types::event::{Event, Gap, GapReason, Position, Query, Reading, Reply, Ring};

pub struct Reader<'a> {
    history: &'a History,
    /// Moves on with each round.
    reading: Reading,
    /// The gaps of the last round.
    told: Vec<Gap>,
    /// The start of the last round, and the history's version then.
    last_round: Option<(Timestamp, u64)>,
}

/// An event that matches. A read without a limit holds one for each.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Found {
    order: u64,
    part: u16,
    offset: u32,
    length: u16,
}

impl History {
    pub const fn reader(&self, reading: Reading) -> Reader<'_> {
        Reader { history: self, reading, told: Vec::new(), last_round: None }
    }
}

impl Reader<'_> {
    /// Sends the gaps and events that the last round has not. The first round ends with [`Reply::CaughtUp`].
    pub fn round<E>(&mut self, mut send: impl FnMut(Reply) -> Result<(), E>) -> Result<(), E> {
        let limit = if self.reading.after.is_none() { self.reading.query.limit } else { None };
        let mut position = self.reading.after.take().unwrap_or_default();
        let state = self.history.state();
        let now = Timestamp(wall_ms());
        let rings = Ring::ALL.into_iter().filter(|ring| self.reading.query.reads(*ring)).map(|ring| ring as usize);
        let mut parts: Vec<_> = rings.flat_map(|ring| state.rings[ring].parts_after(&position.0[ring])).collect();
        let dropped = self.history.recorder.dropped().into_iter();
        // These events are still being dropped.
        let dropped = dropped.map(|gap| Gap { manager: state.owner.name.clone(), until: None, count: 0, ..gap });
        let mut gaps: Vec<_> = state.gaps().chain(dropped).collect();
        let end = state.position();
        let version = state.version;
        drop(state);

        parts.order_by_key(|part| Reverse(part.newest));
        let found = find(&parts, &self.reading.query, &position, limit, &mut gaps);
        let load = |found: &Found| {
            let part = &parts[usize::from(found.part)];
            let offset = found.offset as usize;
            let line = part.read(offset..offset + usize::from(found.length))?;
            serde_json::from_slice::<Box<Event>>(&line).map_err(|_| damaged(part.ring, None, part.latest_time))
        };
        if limit.is_some_and(|limit| found.len() == limit as usize) {
            // The reader has not asked for what lies before its first event.
            self.reading.gaps_since = found.first().map_or(Some(now), |first| load(first).ok().map(|it| it.time));
        }
        let gaps = self.relevant(gaps, &position, &end);
        for gap in gaps.iter().filter(|gap| !self.told.contains(gap)) {
            send(Reply::Gap(gap.clone()))?;
        }
        self.told = gaps;
        for found in &found {
            match load(found) {
                Ok(event) => send(Reply::Event(event))?,
                Err(gap) if self.told.contains(&gap) => {}
                Err(gap) => send(Reply::Gap(gap.clone())).map(|()| self.told.push(gap))?,
            }
        }
        position.merge(&end);
        if self.last_round.replace((now, version)).is_none() {
            send(Reply::CaughtUp(Box::new(position.clone()), now))?;
        }
        self.reading.after = Some(position);
        Ok(())
    }

    /// Whether no later round can have an event that was asked for.
    pub fn is_done(&self) -> bool {
        let Query { follow, until, .. } = self.reading.query;
        !follow || until.zip(self.last_round).is_some_and(|(until, (time, _))| until < time)
    }

    /// Returns whether another round is needed, after at most `timeout`.
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut state = self.history.state();
        let deadline = monotonic() + timeout;
        let seen = self.last_round.map(|(_, version)| version);
        while Some(state.version) == seen && monotonic() < deadline {
            state = self.history.wait(state, deadline);
        }
        Some(state.version) != seen || self.reading.query.until.is_some_and(|until| until.0 < wall_ms())
    }

    /// The gaps that touch the query, with those that overlap joined.
    fn relevant(&self, mut gaps: Vec<Gap>, from: &Position, end: &Position) -> Vec<Gap> {
        let Reading { query, gaps_since, .. } = &self.reading;
        let query = Query { since: query.since.max(*gaps_since), ..query.clone() };
        // A follower that keeps up has had the events that are deleted.
        let has_had = |ring: Ring| {
            let from = &from.0[ring as usize];
            let end = &end.0[ring as usize];
            from.floor >= end.floor
        };
        let is_behind = |gap: &Gap| self.last_round.is_none_or(|(time, _)| gap.until >= Some(time));
        gaps.retain(|gap| {
            query.touches(gap) && (gap.reason != GapReason::Evicted || is_behind(gap) && !gap.ring.is_some_and(has_had))
        });
        gaps.sort();
        gaps.dedup_by(|later, earlier| {
            let overlaps = is_alike(earlier, later) && earlier.until.is_none_or(|until| later.since <= Some(until));
            if overlaps {
                widen(earlier, later);
            }
            overlaps
        });
        gaps
    }
}

/// The last `limit` events that match, from the oldest. `parts` begins with the newest, so a small limit reads few.
fn find(parts: &[Part], query: &Query, after: &Position, limit: Option<u32>, gaps: &mut Vec<Gap>) -> Vec<Found> {
    let limit = limit.map_or(usize::MAX, |limit| limit as usize);
    // A search for a name is much faster than decoding. JSON escapes none of these characters.
    let is_plain = |name: &&String| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let name = [&query.service, &query.stack, &query.node, &query.user].into_iter().flatten().find(is_plain);
    let may_match =
        |line: &[u8]| name.is_none_or(|name| str::from_utf8(line).is_ok_and(|it| it.contains(name.as_str())));
    let mut found = BinaryHeap::<Reverse<Found>>::new();
    for (index, part) in parts.iter().enumerate().filter(|(_, part)| query.since <= Some(part.latest_time)) {
        if found.len() == limit && found.peek().is_none_or(|oldest| oldest.0.order > part.newest.order) {
            break;
        }
        let bytes = part.read_all().map_err(|gap| gaps.push(gap)).unwrap_or_default();
        for (offset, line) in lines(&bytes).filter(|(_, line)| may_match(line)) {
            if let (Ok(event), Ok(length)) = (serde_json::from_slice::<Event>(line), u16::try_from(line.len()))
                && after.lacks(&event)
                && query.matches(&event)
            {
                found.push(Reverse(Found { order: event.order, part: index as u16, offset: offset as u32, length }));
                if found.len() > limit {
                    found.pop();
                }
            }
        }
    }
    found.into_sorted_vec().into_iter().rev().map(|Reverse(found)| found).collect()
}
