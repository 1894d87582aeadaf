//! A watch that reconnects and resumes when its connection breaks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::connection::SHORTEST_WAIT;
use super::managers::majority_probe;
use super::{Client, ClientError, Retries};
use skep_base::codec::frame::{END, FrameKind, INITIAL_CREDIT};
use skep_base::codec::{envelope, request};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{Call, Query, WatchItem, WatchRequest};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::workload::wire::{MapRead, NodeCall};
use skep_base::types::{Code, Lineage, ObjectId, Revision, Status};

/// The time that a reconnect attempt gets even if the caller's deadline is sooner.
const MIN_RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a watch with several managers asks whether its own reaches the majority. One that does not stays quiet.
const PROBE_PERIOD: Duration = Duration::from_secs(2);

/// A stream of [`WatchItem`]s. As an iterator it waits for ever and ends after an error.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    request: WatchRequest,
    /// The task and its map, if a node watches that map for it.
    of_task: Option<(ObjectId, String)>,
    /// How long to keep trying to reconnect.
    reconnect_timeout: Duration,
    /// The stream on the present connection; `None` when there is none.
    stream: Option<u32>,
    /// All events up to this lineage and revision have been returned.
    position: Option<(Lineage, Revision)>,
    /// The initial list of objects has been returned only in part, so there is no revision to resume from.
    mid_snapshot: bool,
    /// Whether [`WatchItem::Begin`] has been returned.
    begun: bool,
    /// Set when the stream breaks, and cleared by the next item.
    outage: Option<Outage>,
    /// Bytes consumed since the manager was last granted flow-control credit.
    ungranted: u32,
    /// When the manager is next asked for the majority; `None` if there is no other to go on to.
    probe_at: Option<Instant>,
    ended: bool,
}

/// The reconnect state of a watch whose stream broke.
#[derive(Debug)]
struct Outage {
    began: Instant,
    retries: Retries,
    /// The earliest time of the next reconnect attempt.
    retry_at: Instant,
}

impl Watch {
    pub(super) fn begin(
        client: Client,
        request: WatchRequest,
        of_task: Option<(ObjectId, String)>,
        reconnect_timeout: Duration,
    ) -> Result<Self, ClientError> {
        let position = request.from;
        let mut watch = Self {
            client,
            request,
            of_task,
            reconnect_timeout,
            stream: None,
            position,
            mid_snapshot: false,
            begun: false,
            outage: None,
            ungranted: 0,
            probe_at: None,
            ended: false,
        };
        watch.open(monotonic() + reconnect_timeout)?;
        Ok(watch)
    }

    /// The lineage and revision up to which events have been returned. A later watch can resume from there.
    pub const fn position(&self) -> Option<(Lineage, Revision)> {
        self.position
    }

    /// Makes the watch go on with a new snapshot.
    pub(super) const fn begin_anew(&mut self) {
        self.position = None;
        self.begun = false;
        self.stream = None;
    }

    /// Returns the next item, or `None` once the deadline has passed. With a deadline in the past, it returns only an
    /// item that has already arrived. A reconnect attempt may overrun the deadline by a second.
    ///
    /// # Errors
    /// [`Code::OutOfRange`] if the events after the position are gone, or any error that prevents resuming. The next
    /// call tries to resume again. A watch that broke during its snapshot cannot resume.
    pub fn next_until(&mut self, deadline: Option<Instant>) -> Result<Option<WatchItem>, ClientError> {
        let deadline = deadline.map(|deadline| deadline.max(monotonic() + SHORTEST_WAIT));
        loop {
            if self.stream.is_none() {
                let retry_at = self.outage.as_ref().map_or(Instant::default(), |outage| outage.retry_at);
                let until = deadline.map_or(retry_at, |deadline| deadline.min(retry_at));
                std::thread::sleep(until.since(monotonic()));
                if deadline.is_some_and(|deadline| deadline <= monotonic()) {
                    return Ok(None);
                }
                self.resume(deadline)?;
                continue;
            }
            match self.receive_or_probe(deadline) {
                Ok(item) => {
                    if let Some(item) = item.and_then(|item| self.admit(item)) {
                        return Ok(Some(item));
                    }
                }
                Err(ClientError::Lost(status)) if status.code == Code::DeadlineExceeded && deadline.is_some() => {
                    return Ok(None);
                }
                // Without a deadline, a timeout means that the connection is dead, so it leads to a reconnect too.
                Err(error) if error.is_transient() => self.pause(error)?,
                Err(error) => {
                    self.schedule_retry();
                    return Err(error);
                }
            }
        }
    }

    /// Records an item's revision as the point to resume from. Returns `None` for the repeated `Begin` after a
    /// reconnect.
    fn admit(&mut self, item: WatchItem) -> Option<WatchItem> {
        self.outage = None;
        match &item {
            WatchItem::Snapshot { .. } => self.mid_snapshot = true,
            WatchItem::Begin { lineage, revision } => {
                self.mid_snapshot = false;
                let again = std::mem::replace(&mut self.begun, true);
                if again {
                    return None;
                }
                self.position = Some((*lineage, *revision));
            }
            WatchItem::Change { revision, .. } | WatchItem::Mark { revision } => {
                let lineage = self.position.map_or(self.client.hello().lineage, |(lineage, _)| lineage);
                self.position = Some((lineage, *revision));
            }
        }
        Some(item)
    }

    /// Returns `None` if there is no item yet, although the deadline has not passed.
    fn receive_or_probe(&mut self, deadline: Option<Instant>) -> Result<Option<WatchItem>, ClientError> {
        let Some(probe_at) = self.probe_at else { return self.receive(deadline).map(Some) };
        if probe_at <= monotonic()
            && let Some(connection) = &mut self.client.connection
        {
            let query = envelope::encode(&Query { stale: false, what: majority_probe() });
            let next = monotonic() + PROBE_PERIOD;
            self.probe_at = Some(next);
            // A connection that has broken fails the next read too.
            let _ = connection.open(&request::encode(Call::Query, PROBE_PERIOD.as_millis() as u32, None, &query), next);
            return Ok(None);
        }
        match self.receive(Some(deadline.map_or(probe_at, |deadline| deadline.min(probe_at)))) {
            Ok(item) => Ok(Some(item)),
            Err(ClientError::Lost(status)) if status.code == Code::DeadlineExceeded => {
                if deadline.is_some_and(|deadline| deadline <= probe_at) {
                    Err(ClientError::Lost(status))
                } else {
                    Ok(None)
                }
            }
            Err(error) => match self.client.fail_over(error) {
                // No manager has a majority, and this one will report the changes as well as any when there is one.
                ClientError::Refused(status) if status.hopeless && self.stream.is_some() => Ok(None),
                error => Err(error),
            },
        }
    }

    fn receive(&mut self, deadline: Option<Instant>) -> Result<WatchItem, ClientError> {
        let stream = self.stream;
        let connection =
            self.client.connection.as_mut().ok_or_else(|| {
                ClientError::Lost(Status::new(Code::Unavailable, "the watch's connection was closed"))
            })?;
        loop {
            let (header, body) = connection.receive(deadline)?;
            if Some(header.stream) != stream {
                let refusal = (header.kind == FrameKind::Error).then(|| ClientError::refusal(&body));
                match refusal.filter(|refusal| refusal.status().hopeless) {
                    Some(of_probe) => return Err(of_probe),
                    None => continue,
                }
            }
            match header.kind {
                FrameKind::Answer if header.flags & END != 0 => {
                    return Err(ClientError::Lost(Status::new(Code::Unavailable, "the manager ended the watch")));
                }
                FrameKind::Answer => {
                    self.ungranted += header.length;
                    if self.ungranted >= INITIAL_CREDIT / 2 {
                        let credit = self.ungranted.to_le_bytes();
                        // If sending flow-control credit fails, still return this item. The watch then resumes after
                        // it.
                        match connection.send(
                            FrameKind::Credit,
                            header.stream,
                            &credit,
                            monotonic() + self.reconnect_timeout,
                        ) {
                            Ok(()) => self.ungranted = 0,
                            Err(_) => self.stream = None,
                        }
                    }
                    return envelope::decode(&body, MAX_FRAME_BYTES).map_err(ClientError::undecodable);
                }
                FrameKind::Error => {
                    self.stream = None;
                    return Err(ClientError::refusal(&body));
                }
                FrameKind::Credit => {}
                _ => return Err(ClientError::garbled("an unexpected frame in a watch")),
            }
        }
    }

    /// Reconnects and resumes the watch after `self.position`, if the caller's deadline allows it.
    fn resume(&mut self, deadline: Option<Instant>) -> Result<(), ClientError> {
        if self.client.node_end.as_ref().is_some_and(|has_ended| has_ended.load(Ordering::SeqCst)) {
            self.schedule_retry();
            return Err(ClientError::Unreachable(Status::new(Code::Unavailable, "the node has stopped")));
        }
        if self.mid_snapshot {
            let status = Status::new(Code::Unavailable, "the connection broke during the snapshot")
                .with_hint("start the watch again: a partial snapshot cannot be resumed");
            self.schedule_retry();
            return Err(ClientError::Lost(status));
        }
        self.request.from = self.position;
        self.client.connection = None;
        let now = monotonic();
        let give_up_at = now + self.reconnect_timeout;
        // Allow at least `MIN_RECONNECT_TIMEOUT`, or a caller with short deadlines could never connect over a
        // high-latency link.
        match self
            .open(deadline.map_or(give_up_at, |deadline| deadline.max(now + MIN_RECONNECT_TIMEOUT).min(give_up_at)))
        {
            // Retry timeouts too: a starting manager listens at once, but answers only after it has read its log.
            Err(error) if error.is_transient() || error.status().code == Code::DeadlineExceeded => self.pause(error),
            Err(error) => {
                self.schedule_retry();
                Err(error)
            }
            Ok(()) => Ok(()),
        }
    }

    /// Schedules the next attempt, or returns `error` once the reconnect timeout has passed. The timeout then restarts
    /// for the next call.
    fn pause(&mut self, error: ClientError) -> Result<(), ClientError> {
        let reconnect_timeout = self.reconnect_timeout;
        let outage = self.schedule_retry();
        if outage.retry_at < outage.began + reconnect_timeout {
            return Ok(());
        }
        outage.began = outage.retry_at;
        Err(error)
    }

    /// Drops the stream and schedules the next attempt with backoff.
    fn schedule_retry(&mut self) -> &mut Outage {
        self.stream = None;
        let now = monotonic();
        let new = || Outage { began: now, retries: Retries::default(), retry_at: now };
        let outage = self.outage.get_or_insert_with(new);
        outage.retry_at = now + outage.retries.next();
        outage
    }

    fn open(&mut self, deadline: Instant) -> Result<(), ClientError> {
        let (call, body) = match self.of_task.clone() {
            Some((task, map)) => {
                let what = MapRead::Watch { from: self.request.from };
                (Call::Session, envelope::encode_v2(&NodeCall::ReadMap { task, map, stale: true, what }))
            }
            None => (Call::Watch, envelope::encode(&self.request)),
        };
        let body = request::encode(call, u32::MAX, None, &body);
        let patience = self.client.target.patience();
        self.probe_at = patience.map(|_| monotonic() + PROBE_PERIOD);
        let connection = self.client.connection(deadline)?;
        connection.set_patience(patience);
        let stream = connection.open(&body, deadline)?;
        // One change may exceed the initial credit. With one maximum frame of extra credit, every item always fits.
        let credit = u32::try_from(MAX_FRAME_BYTES).expect("4 MiB fits into 32 bits");
        connection.send(FrameKind::Credit, stream, &credit.to_le_bytes(), deadline)?;
        self.stream = Some(stream);
        self.ungranted = 0;
        Ok(())
    }
}

impl Iterator for Watch {
    type Item = Result<WatchItem, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let item = self.next_until(None).transpose();
        self.ended = !matches!(item, Some(Ok(_)));
        item
    }
}
