//! Sends requests before their answers are needed, so that independent reads cost one round trip together.
//!
//! The calls themselves stay sequential. Inside [`Client::ahead`], a read only sends its request. The same read later
//! finds its answer waiting. Such answers belong to their connection, and every write discards them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::retry::WriteRetries;
use super::{Client, ClientError, Written};
use skep_base::codec::envelope;
use skep_base::codec::frame::{END, FrameKind, Header};
use skep_base::types::api::{Answer, Call, Query, QueryKind};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::workload::wire::{WorkloadWrite, WorkloadWriteRequest};
use skep_base::types::{Code, Status};

type Outcome = Result<Vec<u8>, ClientError>;
type OnAnswer = Box<dyn FnOnce(Answer) + Send>;

/// The requests of one connection that were sent ahead, and their answers. A request is known by its encoded body.
#[derive(Default)]
pub(super) struct Ahead {
    /// The requests without an answer, by their streams.
    unanswered: BTreeMap<u32, (Call, Vec<u8>)>,
    answers: BTreeMap<Vec<u8>, (Call, Outcome)>,
    /// A query that nobody waits for: its stream, and what takes its answer.
    aside: Option<(u32, OnAnswer)>,
}

/// What a client does with its reads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    /// A read only sends its request.
    pub is_ahead: bool,
    /// A repeated read gets the answer of the first.
    pub remembers: bool,
}

impl Client {
    /// Sends the reads that `ask` makes, and waits for none of them. Inside `ask`, a read fails unless its answer is here.
    #[doc(hidden)]
    pub fn ahead(&mut self, ask: impl FnOnce(&mut Self)) {
        let was_ahead = self.set_ahead(true);
        ask(self);
        self.set_ahead(was_ahead);
    }

    /// Begins or ends what [`Self::ahead`] does, for a caller that holds this client in a field. Returns the former setting.
    #[doc(hidden)]
    pub const fn set_ahead(&mut self, is_ahead: bool) -> bool {
        std::mem::replace(&mut self.reading.is_ahead, is_ahead)
    }

    /// Until the next write, a repeated read gets the answer of the first. Never poll in this state.
    #[doc(hidden)]
    pub const fn remember_reads(&mut self) {
        self.reading.remembers = true;
    }

    /// Ends [`Self::remember_reads`], and discards what was read ahead.
    #[doc(hidden)]
    pub fn forget_reads(&mut self) {
        self.reading.remembers = false;
        if let Some(connection) = &mut self.connection {
            connection.ahead.discard_reads();
        }
    }

    /// Sends a query of the manager's own state. `take` gets the answer during a later call, if there is one.
    #[doc(hidden)]
    pub fn ask_aside(&mut self, what: QueryKind, timeout: Duration, take: impl FnOnce(Answer) + Send + 'static) {
        let body = envelope::encode(&Query { stale: true, what });
        if let Some(connection) = &mut self.connection
            && let Ok(stream) = connection.request(Call::Query, &body, timeout)
        {
            connection.ahead.aside = Some((stream, Box::new(take)));
        }
    }

    /// Sends writes that do not depend on each other together, and returns the result of each.
    #[doc(hidden)]
    pub fn write_together(
        &mut self,
        writes: Vec<WorkloadWrite>,
        timeout: Duration,
    ) -> Vec<Result<Written, ClientError>> {
        let mut requests = Vec::new();
        for write in writes {
            let id = self.write_id();
            let request = WorkloadWriteRequest { change: id.change, after: id.after, write };
            self.target.announce_change();
            self.ahead(|client| {
                let deadline = skep_base::sys::time::monotonic() + timeout;
                let _ = client.attempt(Call::Write, &envelope::encode_v2(&request), deadline);
            });
            requests.push((id, request));
        }

        let mut results = Vec::new();
        for (id, request) in requests {
            // The attempt above may have taken effect, also if its connection has broken since.
            let encode = |_| envelope::encode_v2(&request);
            results.push(self.send_write(Some(id), WriteRetries::in_doubt(), encode, timeout));
        }
        results
    }
}

impl Ahead {
    pub fn note_request(&mut self, stream: u32, call: Call, body: &[u8]) {
        self.unanswered.insert(stream, (call, body.to_vec()));
    }

    /// Returns the stream of a request that was sent ahead and has no answer yet.
    pub fn stream_of(&self, body: &[u8]) -> Option<u32> {
        self.unanswered.iter().find(|(_, (_, sent))| sent == body).map(|(stream, _)| *stream)
    }

    /// Returns the body of the oldest request without an answer, if no further request may be sent.
    pub fn oldest_if_full(&self) -> Option<(u32, Call, Vec<u8>)> {
        let (stream, (call, body)) = self.unanswered.first_key_value()?;
        (self.unanswered.len() >= MAX_UNANSWERED).then(|| (*stream, *call, body.clone()))
    }

    /// Leaves the answer on `stream` to the caller, who is about to wait for it.
    pub fn claim(&mut self, stream: u32) {
        self.unanswered.remove(&stream);
    }

    /// Takes a frame if it answers a request that was sent ahead. Any other frame is returned.
    pub fn take_frame(&mut self, header: Header, frame: Vec<u8>) -> Option<(Header, Vec<u8>)> {
        let is_last = header.kind == FrameKind::Error || (header.kind == FrameKind::Answer && header.flags & END != 0);
        if !is_last {
            return Some((header, frame));
        }
        if let Some((_, take)) = self.aside.take_if(|(stream, _)| *stream == header.stream) {
            if let (FrameKind::Answer, Ok(answer)) = (header.kind, envelope::decode(&frame, MAX_FRAME_BYTES)) {
                take(answer);
            }
            return None;
        }
        let Some((call, body)) = self.unanswered.remove(&header.stream) else { return Some((header, frame)) };
        let answer = if header.kind == FrameKind::Answer { Ok(frame) } else { Err(ClientError::refusal(&frame)) };
        self.keep(call, body, answer);
        None
    }

    pub fn keep(&mut self, call: Call, body: Vec<u8>, answer: Result<Vec<u8>, ClientError>) {
        self.answers.insert(body, (call, answer));
    }

    pub fn has_answer(&self, body: &[u8]) -> bool {
        self.answers.contains_key(body)
    }

    pub fn take_answer(&mut self, body: &[u8]) -> Option<Result<Vec<u8>, ClientError>> {
        self.answers.remove(body).map(|(_, answer)| answer)
    }

    /// Forgets the reads, whose answers may be outdated.
    pub fn discard_reads(&mut self) {
        self.unanswered.retain(|_, (call, _)| *call != Call::Query);
        self.answers.retain(|_, (call, _)| *call != Call::Query);
    }
}

/// Returns the error of a read inside [`Client::ahead`]. Its code is not transient, so nothing retries the read.
pub(super) fn not_answered_yet() -> ClientError {
    ClientError::Refused(Status::new(Code::Aborted, "the request was sent ahead"))
}

/// A manager allows a user 128 streams on one connection.
const MAX_UNANSWERED: usize = 96;
