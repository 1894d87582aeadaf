//! One attempt of a call: a request, its answer, and what a failure does to the connection. Also the pauses between
//! attempts.

use std::time::Duration;

use super::ahead::{self, Reading};
use super::{Client, ClientError, Connection, GRACE};
use skep_base::codec::frame::{END, FrameKind};
use skep_base::codec::{DecodeError, envelope};
use skep_base::sys::backoff::{self, Backoff};
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{Answer, Call};
use skep_base::types::limits::MAX_FRAME_BYTES;
use skep_base::types::{Code, Status};

impl Client {
    /// Sends an encoded request once, and decodes its answer.
    pub(super) fn attempt(&mut self, call: Call, body: &[u8], deadline: Instant) -> Result<Answer, ClientError> {
        self.attempt_with(call, body, deadline, |answer| envelope::decode(answer, MAX_FRAME_BYTES))
    }

    /// Like [`Self::attempt`], with a decoder for the answer. After a failure, a client with several managers may
    /// turn to the next one.
    pub(super) fn attempt_with<T>(
        &mut self,
        call: Call,
        body: &[u8],
        deadline: Instant,
        decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<T, ClientError> {
        self.connection(deadline)?;
        let mut connection = self.connection.take().expect("it was just made");
        self.reading.remembers &= call == Call::Query;
        // Other calls are for this manager alone, and are not repeated.
        let may_fail_over = matches!(call, Call::Query | Call::Write);
        connection.set_patience(if may_fail_over { self.target.patience() } else { None });
        let turn_ends = self.target.turn_ends().filter(|end| may_fail_over && *end < deadline);
        let deadline = turn_ends.unwrap_or(deadline);
        let result = answer_of(&mut connection, call, body, deadline, self.reading)
            .and_then(|answer| decode(&answer).map_err(ClientError::undecodable));
        self.connection = Some(connection);
        let result = result.map_err(|error| match turn_ends {
            // The manager counts in whole milliseconds.
            Some(end) if end <= monotonic() + Duration::from_millis(2) => self.end_turn(error),
            _ if may_fail_over => self.fail_over(error),
            _ => error,
        });
        // The connection stays usable after a refusal. After any other error its state is unknown.
        if !matches!(result, Ok(_) | Err(ClientError::Refused(_))) {
            self.connection = None;
        }
        result
    }

    /// Drops the connection, and returns the error for an answer of the wrong kind.
    pub(super) fn unexpected(&mut self) -> ClientError {
        self.connection = None;
        ClientError::Lost(Status::new(Code::Internal, "the manager sent an unexpected answer"))
    }
}

/// Returns the answer to a request. It is sent unless that was done ahead.
fn answer_of(
    connection: &mut Connection,
    call: Call,
    body: &[u8],
    deadline: Instant,
    reading: Reading,
) -> Result<Vec<u8>, ClientError> {
    if call != Call::Query {
        connection.ahead.discard_reads();
    }
    let sent = connection.ahead.stream_of(body);
    if reading.is_ahead && !connection.ahead.has_answer(body) {
        if sent.is_none() {
            send_ahead(connection, call, body, deadline)?;
        }
        return Err(ahead::not_answered_yet());
    }

    let answer = match (connection.ahead.take_answer(body), sent) {
        (Some(answer), _) => answer,
        (None, Some(stream)) => await_answer(connection, stream, deadline),
        (None, None) => {
            let began = monotonic();
            let stream = connection.request(call, body, deadline.since(began))?;
            await_answer(connection, stream, deadline).inspect(|_| connection.note_exchange(monotonic().since(began)))
        }
    };
    let is_kept = reading.is_ahead || (reading.remembers && call == Call::Query);
    if is_kept && let Ok(answer) = &answer {
        connection.ahead.keep(call, body.to_vec(), Ok(answer.clone()));
    }
    answer
}

fn send_ahead(connection: &mut Connection, call: Call, body: &[u8], deadline: Instant) -> Result<(), ClientError> {
    if let Some((stream, oldest_call, oldest)) = connection.ahead.oldest_if_full() {
        match await_answer(connection, stream, deadline) {
            answer @ (Ok(_) | Err(ClientError::Refused(_))) => connection.ahead.keep(oldest_call, oldest, answer),
            Err(error) => return Err(error),
        }
    }
    let stream = connection.request(call, body, deadline.since(monotonic()))?;
    connection.ahead.note_request(stream, call, body);
    Ok(())
}

/// Waits for the only answer on a stream. `deadline` is that of the request.
fn await_answer(connection: &mut Connection, stream: u32, deadline: Instant) -> Result<Vec<u8>, ClientError> {
    connection.ahead.claim(stream);
    let deadline = deadline + GRACE + connection.answer_allowance();
    loop {
        let (header, body) = connection.receive(Some(deadline)).map_err(ClientError::after_sending)?;
        if header.stream != stream {
            continue;
        }
        match header.kind {
            FrameKind::Answer if header.flags & END != 0 => return Ok(body),
            FrameKind::Error => return Err(ClientError::refusal(&body)),
            FrameKind::Credit => {}
            _ => return Err(ClientError::garbled("an unexpected frame at the start of an answer")),
        }
    }
}

/// Counts the retries of one call, and pauses longer before each.
#[derive(Debug, Default)]
pub(super) struct Retries {
    count: u32,
}

impl Retries {
    /// Returns the next pause.
    pub(super) fn next(&mut self) -> Duration {
        self.next_with(&mut OsEntropy)
    }

    pub(super) fn next_with(&mut self, entropy: &mut impl Entropy) -> Duration {
        let full = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).doubled(self.count);
        self.count += 1;
        backoff::jitter(full, entropy)
    }

    /// Sleeps for the next pause. Returns false at once if the deadline would pass first.
    pub(super) fn wait(&mut self, deadline: Instant) -> bool {
        let pause = self.next();
        if deadline.since(monotonic()) <= pause {
            return false;
        }
        std::thread::sleep(pause);
        true
    }
}

/// The first pause between two attempts.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The longest pause between two attempts.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
