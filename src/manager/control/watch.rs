//! The state of a watch stream: the unsent part of its snapshot, and its position in the store's event ring.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::control::scope::Scope;
use skep_base::codec::envelope;
use skep_base::sys::heavy::Heavy;
use skep_base::sys::time::Instant;
use skep_base::types::api::{Filter, WatchEvent, WatchItem, WatchRequest};
use skep_base::types::error::{Code, Status};
use skep_base::types::map::{self, StoredEntry};
use skep_base::types::{Kind, Object, ObjectId, Revision, Selector};
use skep_consensus::store::{Cursor, Event, EventBatch, RecentChanges, Search, State, Store, WatchError};
use skep_transport::net::requests::Pull;

use super::{filter, query, redact};

/// The size at which a snapshot part ends. It is well below the flow-control window, so that a slow reader still sees
/// progress.
const SNAPSHOT_PART_BYTES: usize = 64 << 10;
/// Divides the scan limit of a list page to give the scan limit of one snapshot part.
const PARTS_PER_PAGE: usize = 10;
/// Changes taken from the ring at once.
const CHANGES_PER_POLL: usize = 64;
/// The maximum number of times that one pull polls the ring.
const POLLS_PER_PULL: usize = 4;
/// [`Watch::take_in`] evaluates only filters with at most this many values, because it runs for all watchers at once.
/// It leaves a larger filter to [`Watch::pull`]. Each turn of the event loop makes a limited number of pulls.
const MAX_INLINE_VALUES: usize = 4;
/// A watcher that has queued this many bytes of changes queues no more until it is pulled.
const MAX_QUEUED_BYTES: u64 = 32 << 10;
/// The minimum interval between progress marks.
const MARK_EVERY: Duration = Duration::from_millis(500);

/// A stream of the store's changes.
///
/// Changes are delivered atomically, in order and exactly once. An update is delivered if the old or the new object
/// matches the filter, so the watcher also learns when an object stops matching.
#[derive(Debug)]
pub struct Watch {
    request: WatchRequest,
    /// Of a viewer or a deployer.
    scope: Option<Box<Scope>>,
    cursor: Cursor,
    /// Boxed, because most watches need it only briefly.
    snapshot: Option<Box<Snapshot>>,
    /// The revision after which events start. It is sent after the snapshot, and is `None` from then on.
    begin: Option<Revision>,
    /// Unsent changes that have a matching event, shared with the ring and other watchers. If the queue is empty, all
    /// matching changes up to the cursor have been sent.
    queued: VecDeque<Arc<EventBatch>>,
    /// Whether `queued` is small and holds every match from the latest [`RecentChanges`]. The watch then waits for the
    /// next batch instead of polling the ring, where every watcher would scan all new changes separately.
    awaits_batch: bool,
    /// The revision of the last progress mark, or at first the starting revision.
    marked_revision: Revision,
    /// When the last progress mark was sent. It is `None` before the first.
    marked_at: Option<Instant>,
}

/// What remains of a snapshot.
#[derive(Debug)]
struct Snapshot {
    state: Heavy<State>,
    /// The kinds still to send, in reverse order.
    kinds: Vec<Kind>,
    /// The search plan for the current kind, reused across parts.
    search: Option<Search>,
    /// The id at which the scan of the current kind resumes.
    from: ObjectId,
}

/// The result of scanning some objects of one kind.
#[derive(Debug)]
struct Found {
    objects: Vec<Object>,
    scanned: usize,
    /// The id at which to resume, or `None` if the kind is finished.
    next: Option<ObjectId>,
}

impl Snapshot {
    fn of(state: State, kinds: &[Kind]) -> Self {
        let wanted = |kind: &Kind| kinds.is_empty() || kinds.contains(kind);
        let kinds = Kind::ALL.into_iter().rev().filter(wanted).collect();
        let takes_long = state.is_large();
        Self { state: Heavy::new(state, takes_long), kinds, search: None, from: ObjectId(0) }
    }

    /// Scans at most `budget` more objects of `kind`, and returns those that match.
    fn scan(&mut self, kind: Kind, wanted: &Filter, scope: Option<&Scope>, budget: usize) -> Found {
        let Self { state, search, from, .. } = self;
        let mut found = Found { objects: Vec::new(), scanned: 0, next: None };
        if search.is_none() {
            let selectors = filter::selectors(wanted);
            *search = Some(state.search(kind, &selectors, *from));
            if !matches!(selectors[..], [Selector::All | Selector::IdPrefix(_)]) && state.count(kind) > budget {
                // Planning the search costs more per candidate than scanning does. Count this part's whole budget as
                // spent, and start the scan at the next pull.
                return Found { scanned: budget, next: Some(*from), ..found };
            }
        }
        let search = search.as_ref().expect("it was made if there was none");
        let mut bytes = 0;
        for stored in state.candidates(kind, search, *from) {
            if bytes >= SNAPSHOT_PART_BYTES || found.scanned >= budget {
                found.next = Some(stored.object.id());
                break;
            }
            found.scanned += 1;
            if shows(wanted, &stored.object) && is_within(scope, &stored.object) {
                bytes += query::visible_bytes(stored);
                found.objects.push(shown(scope, &stored.object));
            }
        }
        found
    }

    /// Advances to the id `next`, or to the next kind if it is `None`.
    fn advance(&mut self, next: Option<ObjectId>) {
        self.from = next.unwrap_or(ObjectId(0));
        if next.is_none() {
            self.kinds.pop();
            self.search = None;
        }
    }
}

impl Watch {
    /// Validates `request` and starts the watch.
    pub fn begin(store: &Store, mut request: WatchRequest) -> Result<Self, Status> {
        filter::check_size(&request.filter)?;
        // Remove duplicates, because this list is searched for every event.
        request.kinds.sort_unstable();
        request.kinds.dedup();
        let resources = request.kinds.is_empty() || request.kinds.contains(&Kind::Resource);
        if !resources && let Some(kind) = request.kinds.first() {
            filter::check(*kind, &request.filter)?;
        }
        let (cursor, snapshot) = match request.from {
            Some((lineage, revision)) => {
                let cursor =
                    store.watch_from(lineage, revision).map_err(|error| out_of_range(&error, Some(revision)))?;
                (cursor, None)
            }
            None => {
                let (state, cursor) = store.view_and_watch();
                let snapshot = (!request.skip_snapshot).then(|| Box::new(Snapshot::of(state, &request.kinds)));
                (cursor, snapshot)
            }
        };
        let at = cursor.seen();
        Ok(Self {
            request,
            scope: None,
            cursor,
            snapshot,
            begin: Some(at),
            queued: VecDeque::new(),
            awaits_batch: false,
            marked_revision: at,
            marked_at: None,
        })
    }

    /// Limits a new watch to what a user may see.
    pub(crate) fn within(self, scope: Option<Scope>) -> Result<Self, Status> {
        let Some(scope) = scope else { return Ok(self) };
        for kind in &self.request.kinds {
            scope.check_kind(*kind).inspect_err(|denial| scope.log_denial(denial))?;
        }
        Ok(Self { scope: Some(Box::new(scope)), ..self })
    }

    /// Whether the watch still holds its initial snapshot, because part of it is unsent.
    pub const fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Queues those of the store's changes `news` that the watcher wants, and moves its cursor past all of them. Returns
    /// whether a pull may now find something.
    ///
    /// The next progress mark covers the skipped changes. The caller must pass every change, including those that arrive
    /// while the stream is paused. Whatever would take long here is left to the pull, which then reads the ring itself.
    pub fn take_in(&mut self, news: &RecentChanges) -> bool {
        let has_room = std::mem::take(&mut self.awaits_batch) || self.queued.is_empty();
        let filter = &self.request.filter;
        let is_cheap_filter = filter::values(filter) <= MAX_INLINE_VALUES && filter.id_prefixes.is_empty();
        if self.has_snapshot() {
            // The snapshot is waiting for flow-control credit, so new changes cannot unblock it.
            return false;
        }
        if self.begin.is_some() || !has_room || !is_cheap_filter {
            return true;
        }
        // If the cursor is behind `news`, a pull must read the missing changes from the ring, or report their loss.
        let Some(unseen) = news.pass(&mut self.cursor) else { return true };
        let is_wanted = |batch: &&Arc<EventBatch>| wants_any(&self.request, self.scope.as_deref(), batch);
        if filter.names.is_empty() && filter.name_prefixes.is_empty() {
            self.queued.extend(unseen.all().filter(is_wanted).cloned());
        } else {
            self.queued.extend(unseen.named(&filter.names, &filter.name_prefixes).filter(is_wanted).cloned());
        }
        let queued_bytes: u64 = self.queued.iter().map(|batch| batch.bytes).sum();
        self.awaits_batch = queued_bytes > 0 && queued_bytes < MAX_QUEUED_BYTES;
        !self.queued.is_empty()
    }

    /// Whether the next pull can be delayed: the watch has queued all matching changes, and has room for more. The
    /// queue keeps those changes alive, so nothing is lost if the ring evicts them meanwhile.
    pub const fn can_wait(&self) -> bool {
        self.awaits_batch
    }

    /// The next part, of at most `room` bytes.
    pub fn pull(&mut self, store: &Store, now: Instant, room: usize) -> Pull {
        if let Some(part) = self.snapshot_part(room) {
            return part;
        }
        if let Some(revision) = self.begin {
            let begin = envelope::encode(&WatchItem::Begin { lineage: self.cursor.lineage(), revision });
            if begin.len() > room {
                return Pull::Full;
            }
            self.begin = None;
            return Pull::Part(begin.into());
        }
        for _ in 0..POLLS_PER_PULL {
            if let Some(part) = self.next_change(room) {
                return part;
            }
            if std::mem::take(&mut self.awaits_batch) {
                return self.mark(now, room);
            }
            match store.poll(&mut self.cursor, CHANGES_PER_POLL) {
                Ok(batches) if batches.is_empty() => return self.mark(now, room),
                Ok(batches) => self
                    .queued
                    .extend(batches.into_iter().filter(|batch| wants_any(&self.request, self.scope.as_deref(), batch))),
                Err(error) => return Pull::End(out_of_range(&error, Some(self.cursor.seen()))),
            }
        }
        Pull::Searching
    }

    /// Pulls the next part of the snapshot. Returns `None` once the whole snapshot has been sent.
    fn snapshot_part(&mut self, room: usize) -> Option<Pull> {
        let snapshot = self.snapshot.as_mut()?;
        let wanted = &self.request.filter;
        let mut budget = query::looks(wanted).div_ceil(PARTS_PER_PAGE);
        while let Some(kind) = snapshot.kinds.last().copied() {
            let Found { objects, scanned, next } = snapshot.scan(kind, wanted, self.scope.as_deref(), budget);
            if !objects.is_empty() {
                let part = envelope::encode(&WatchItem::Snapshot { objects });
                if part.len() > room {
                    return Some(Pull::Full);
                }
                snapshot.advance(next);
                return Some(Pull::Part(part.into()));
            }
            snapshot.advance(next);
            budget -= scanned;
            if budget == 0 {
                return Some(Pull::Searching);
            }
        }
        self.snapshot = None;
        None
    }

    fn next_change(&mut self, room: usize) -> Option<Pull> {
        let part = self.encode(self.queued.front()?);
        if part.len() > room {
            return Some(Pull::Full);
        }
        self.queued.pop_front();
        Some(Pull::Part(part))
    }

    /// Encodes the matching events of one change.
    fn encode(&self, batch: &EventBatch) -> Bytes {
        let scope = self.scope.as_deref();
        let encode = || -> Bytes {
            let wanted = batch.events.iter().filter(|event| wants(&self.request, scope, event));
            let events = wanted.map(|event| self.event(event)).collect();
            envelope::encode(&WatchItem::Change { revision: batch.revision, events }).into()
        };
        let is_whole = batch.events.len() == 1 || batch.events.iter().all(|event| wants(&self.request, scope, event));
        if is_whole && !self.request.include_old && scope.is_none() {
            // All watchers that receive the whole change share one encoding, regardless of their filters.
            return Bytes::clone(batch.encoded.get_or_init(|| Box::new(encode())));
        }
        encode()
    }

    fn event(&self, event: &Event) -> WatchEvent {
        let scope = self.scope.as_deref();
        let old = event.old.as_ref().filter(|old| self.request.include_old && is_within(scope, &old.object));
        let old = old.map(|old| shown(scope, &old.object));
        WatchEvent { action: event.action, object: shown(scope, &event.object.object), old }
    }

    /// Tells an idle watcher the revision that it has reached, at most once per [`MARK_EVERY`].
    fn mark(&mut self, now: Instant, room: usize) -> Pull {
        let revision = self.cursor.seen();
        if revision == self.marked_revision {
            return Pull::Idle(None);
        }
        if let Some(due) = self.marked_at.map(|at| at + MARK_EVERY).filter(|due| *due > now) {
            return Pull::Idle(Some(due));
        }
        let mark = envelope::encode(&WatchItem::Mark { revision });
        if mark.len() > room {
            return Pull::Full;
        }
        self.marked_revision = revision;
        self.marked_at = Some(now);
        Pull::Part(mark.into())
    }
}

fn wants_any(request: &WatchRequest, scope: Option<&Scope>, batch: &EventBatch) -> bool {
    batch.events.iter().any(|event| wants(request, scope, event))
}

fn wants(request: &WatchRequest, scope: Option<&Scope>, event: &Event) -> bool {
    let object = &event.object.object;
    if !request.kinds.is_empty() && !request.kinds.contains(&object.kind()) || !is_within(scope, object) {
        return false;
    }
    let filter = &request.filter;
    shows(filter, object) || event.old.as_ref().is_some_and(|old| shows(filter, &old.object))
}

fn shows(wanted: &Filter, object: &Object) -> bool {
    let is_wanted_entry = || map::is_asked_for(wanted) && StoredEntry::of(object).is_some();
    (!redact::is_internal(object) || is_wanted_entry()) && filter::matches(wanted, object)
}

fn is_within(scope: Option<&Scope>, object: &Object) -> bool {
    scope.is_none_or(|scope| scope.watches(object))
}

fn shown(scope: Option<&Scope>, object: &Object) -> Object {
    // Only a watch that has asked for the entries of maps gets one, and that needs an admin.
    let object = if StoredEntry::of(object).is_some() { object.clone() } else { redact::redact(object) };
    if let Some(scope) = scope { scope.shown(object) } else { object }
}

fn out_of_range(error: &WatchError, from: Option<Revision>) -> Status {
    let message = match (error, from) {
        (WatchError::TooOld { oldest }, Some(from)) => {
            format!("the events after revision {from} are no longer kept; the oldest position kept is {oldest}")
        }
        _ => error.to_string(),
    };
    let hint = "list the current objects (`skep config ls`, `skep resource ls`), and watch again without `--from`";
    Status::new(Code::OutOfRange, message).with_hint(hint)
}
