//! A watch that outlives its connection.

use std::time::Duration;

use super::connection::SHORTEST_WAIT;
use super::{Client, ClientError, Pauses};
use crate::base::codec::frame::{END, FrameKind, INITIAL_CREDIT};
use crate::base::codec::{envelope, request};
use crate::base::sys::time::{Instant, monotonic};
use crate::base::types::api::{Call, WatchItem, WatchRequest};
use crate::base::types::limits::MAX_FRAME_BYTES;
use crate::base::types::{Code, Lineage, Revision, Status};

/// An attempt to connect again may take so long, whatever the caller's deadline.
const ATTEMPT: Duration = Duration::from_secs(1);

/// A stream of [`WatchItem`]s. As an iterator it waits for ever and ends after an error.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    request: WatchRequest,
    /// How long to try to connect again.
    patience: Duration,
    /// The stream on the present connection; `None` when there is none.
    stream: Option<u32>,
    /// Everything up to here was handed out.
    position: Option<(Lineage, Revision)>,
    /// A part of the snapshot was handed out and its end was not: there is nothing to resume from.
    mid_snapshot: bool,
    /// Whether [`WatchItem::Begin`] was handed out.
    begun: bool,
    /// Since the stream broke; `None` while items arrive.
    outage: Option<Outage>,
    /// Bytes consumed and not granted again.
    ungranted: u32,
    ended: bool,
}

/// A watch without a stream.
#[derive(Debug)]
struct Outage {
    began: Instant,
    pauses: Pauses,
    /// When to connect again, whoever asks before.
    retry_at: Instant,
}

impl Watch {
    pub(super) fn begin(client: Client, request: WatchRequest, patience: Duration) -> Result<Self, ClientError> {
        let position = request.from;
        let mut watch = Self {
            client,
            request,
            patience,
            stream: None,
            position,
            mid_snapshot: false,
            begun: false,
            outage: None,
            ungranted: 0,
            ended: false,
        };
        watch.open(monotonic() + patience)?;
        Ok(watch)
    }

    /// Where the watch stands: a later one resumes here.
    pub const fn position(&self) -> Option<(Lineage, Revision)> {
        self.position
    }

    /// The next item, or `None` once the deadline has passed; with one that has passed already, what has arrived. Where the
    /// connection broke, an attempt to connect again may take a second longer. Errors:
    /// [`Code::OutOfRange`] when the events after the position are gone, and whatever keeps the watch from resuming. Called again
    /// after an error, it tries again to resume, which a watch that broke within its snapshot cannot.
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
            match self.receive(deadline) {
                Ok(item) => {
                    if let Some(item) = self.admit(item) {
                        return Ok(Some(item));
                    }
                }
                Err(ClientError::Lost(status)) if status.code == Code::DeadlineExceeded && deadline.is_some() => {
                    return Ok(None);
                }
                // Without a deadline it is the connection whose time was over: nothing answers there any more.
                Err(error) if error.may_pass() => self.pause(error)?,
                Err(error) => {
                    self.put_off();
                    return Err(error);
                }
            }
        }
    }

    /// Notes how far the item takes the watch; `None` for one that the caller has seen the like of.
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

    fn receive(&mut self, deadline: Option<Instant>) -> Result<WatchItem, ClientError> {
        let stream = self.stream;
        let connection =
            self.client.connection.as_mut().ok_or_else(|| {
                ClientError::Lost(Status::new(Code::Unavailable, "the watch's connection was closed"))
            })?;
        loop {
            let (header, body) = connection.receive(deadline)?;
            if Some(header.stream) != stream {
                continue;
            }
            match header.kind {
                FrameKind::Answer if header.flags & END != 0 => {
                    return Err(ClientError::Lost(Status::new(Code::Unavailable, "the manager ended the watch")));
                }
                FrameKind::Answer => {
                    self.ungranted += header.length;
                    if self.ungranted >= INITIAL_CREDIT / 2 {
                        let credit = self.ungranted.to_le_bytes();
                        // What has arrived counts all the same, and the watch goes on after it.
                        match connection.send(FrameKind::Credit, header.stream, &credit, monotonic() + self.patience) {
                            Ok(()) => self.ungranted = 0,
                            Err(_) => self.stream = None,
                        }
                    }
                    return envelope::decode(&body, MAX_FRAME_BYTES).map_err(ClientError::undecodable);
                }
                FrameKind::Error => return Err(ClientError::refusal(&body)),
                FrameKind::Credit => {}
                _ => return Err(ClientError::garbled("an unexpected frame in a watch")),
            }
        }
    }

    /// Connects again and continues after the position, if the caller's deadline allows it.
    fn resume(&mut self, deadline: Option<Instant>) -> Result<(), ClientError> {
        if self.mid_snapshot {
            let status = Status::new(Code::Unavailable, "the connection broke during the snapshot")
                .with_hint("start the watch again: a partial snapshot cannot be resumed");
            self.put_off();
            return Err(ClientError::Lost(status));
        }
        self.request.from = self.position;
        self.client.connection = None;
        let now = monotonic();
        let patience = now + self.patience;
        // Whoever comes back every few milliseconds could never connect over a long line.
        match self.open(deadline.map_or(patience, |deadline| deadline.max(now + ATTEMPT).min(patience))) {
            // A manager that starts listens before it has read its log, and answers after.
            Err(error) if error.may_pass() || error.status().code == Code::DeadlineExceeded => self.pause(error),
            Err(error) => {
                self.put_off();
                Err(error)
            }
            Ok(()) => Ok(()),
        }
    }

    /// Puts off the next attempt, or gives up with the last one's error once the patience is over; whoever asks again has as much
    /// of it again.
    fn pause(&mut self, error: ClientError) -> Result<(), ClientError> {
        let patience = self.patience;
        let outage = self.put_off();
        if outage.retry_at < outage.began + patience {
            return Ok(());
        }
        outage.began = outage.retry_at;
        Err(error)
    }

    /// Gives up the stream, and has the next attempt wait.
    fn put_off(&mut self) -> &mut Outage {
        self.stream = None;
        let now = monotonic();
        let new = || Outage { began: now, pauses: Pauses::default(), retry_at: now };
        let outage = self.outage.get_or_insert_with(new);
        outage.retry_at = now + outage.pauses.next();
        outage
    }

    fn open(&mut self, deadline: Instant) -> Result<(), ClientError> {
        let body = request::encode(Call::Watch, u32::MAX, None, &envelope::encode(&self.request));
        let connection = self.client.connection(deadline)?;
        let stream = connection.open(&body, deadline)?;
        // One change may be larger than the first credit; with a frame's worth on top every item fits at any time.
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
