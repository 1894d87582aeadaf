//! Outgoing calls, answers and Raft messages, with their flow control and queue limits.

use std::time::Duration;

use bytes::Bytes;

use super::connection::{Connection, Purpose};
use super::handler::{ConnectionId, Handler, Reply, StreamId, Target};
use super::meters::Class;
use super::requests::REPLY_MARGIN;
use super::run::{Net, Timer};
use super::wire::Serial;
use skep_base::codec::frame::{END, FrameKind, INITIAL_CREDIT};
use skep_base::codec::{envelope, request, sparse};
use skep_base::sys::time::Instant;
use skep_base::types::NodeId;
use skep_base::types::access::Principal;
use skep_base::types::api::{Call, Forwarded};
use skep_base::types::error::{Code, Status};
use skep_base::types::limits::MAX_FRAME_BYTES;

/// The most bytes of answers queued on an unauthenticated connection.
const UNAUTHENTICATED_QUEUE_BYTES: usize = 256 << 10;
/// The most bytes of urgent frames queued on an unauthenticated connection. These are pongs, which are cheap to
/// request.
const UNAUTHENTICATED_URGENT_BYTES: usize = 4 << 10;
/// The most bytes of answers queued on a worker's connection. Answers to workers are short.
const WORKERS_QUEUE_BYTES: usize = 1 << 20;

/// A call whose answer is not complete yet.
#[derive(Debug)]
pub(super) struct OutgoingCall {
    /// The request's connection, stream and queue position; `None` while connecting.
    place: Option<(ConnectionId, u32, Serial)>,
    /// The encoded request, kept only while connecting.
    request: Bytes,
    /// The bytes that the callee may still send; `None` when the answer is a single frame.
    window: Option<u32>,
    /// The timeout for the whole answer, or between two parts of a stream.
    timeout: Duration,
    deadline: Instant,
    /// The connection was made for this call.
    owns_connection: bool,
}

impl<H: Handler> Net<H> {
    pub(super) fn make_call(
        &mut self,
        token: u64,
        to: Target,
        call: Call,
        deadline_ms: u32,
        forwarded: Option<&Forwarded>,
        body: &Bytes,
    ) {
        let margin_ms = (deadline_ms / 10).min(REPLY_MARGIN.as_millis() as u32);
        let callee_deadline_ms = if forwarded.is_some() { deadline_ms - margin_ms } else { deadline_ms };
        let named = self.principal_to_name(token, &to).map(|principal| envelope::with_principal(principal, body));
        let request =
            Bytes::from(request::encode(call, callee_deadline_ms, forwarded, named.as_deref().unwrap_or(body)));
        let timeout = Duration::from_millis(u64::from(deadline_ms));
        let deadline = self.now + timeout;
        let mut outgoing = OutgoingCall {
            place: None,
            request: Bytes::new(),
            window: call.is_stream().then_some(INITIAL_CREDIT),
            timeout,
            deadline,
            owns_connection: false,
        };
        if request.len() > MAX_FRAME_BYTES {
            let status =
                Status::new(Code::InvalidArgument, format!("a request of {} bytes is too long", request.len()));
            self.deferred.push_back((token, Reply::Refused(status)));
            return;
        }
        match to {
            Target::Node(node) => {
                let budget = self.settings.limits.queue_bytes;
                let link = self.peers.best(node).filter(|id| {
                    self.connections.get(*id).is_some_and(|link| link.link.lanes.bulk_bytes() + request.len() <= budget)
                });
                let Some(id) = link else {
                    self.deferred.push_back((token, Reply::Lost { sent: false }));
                    return;
                };
                outgoing.place = self.place_call(id, token, request);
                self.calls.insert(token, outgoing);
                self.timers.insert((deadline, Timer::Call(token)));
            }
            Target::Address(peer, addr) => {
                outgoing.request = request;
                outgoing.owns_connection = true;
                self.calls.insert(token, outgoing);
                self.timers.insert((deadline, Timer::Call(token)));
                self.dial(peer, addr, Purpose::Call(token), false);
            }
        }
    }

    /// The principal for which a call is made over a link. [`Forwarded`] already names a node or a stranger.
    fn principal_to_name(&self, token: u64, to: &Target) -> Option<Principal> {
        let Target::Node(_) = to else { return None };
        let origin = self.handler.origin(token)?;
        let open = self.connections.get(origin.connection)?.incoming.get(&origin.stream)?;
        Some(open.entry.as_ref()?.principal())
            .filter(|principal| matches!(principal, Principal::Local { .. } | Principal::User(_)))
    }

    fn place_call(&mut self, id: ConnectionId, token: u64, request: Bytes) -> Option<(ConnectionId, u32, Serial)> {
        let connection = self.connections.get_mut(id)?;
        let stream = connection.open_stream(token);
        let serial = connection.link.lanes.push(FrameKind::Request, 0, stream, request);
        self.mark_dirty(id);
        Some((id, stream, serial))
    }

    /// Sends a call's request once its dedicated connection is up.
    pub(super) fn send_waiting_call(&mut self, id: ConnectionId, token: u64) {
        let Some(outgoing) = self.calls.get_mut(&token) else { return self.close(id) };
        let request = std::mem::take(&mut outgoing.request);
        let place = self.place_call(id, token, request);
        if let Some(outgoing) = self.calls.get_mut(&token) {
            outgoing.place = place;
        }
    }

    /// Handles an incoming answer, or one part of a streamed answer.
    pub(super) fn answered(&mut self, token: u64, body: Bytes, end: bool) {
        let now = self.now;
        let Some(outgoing) = self.calls.get_mut(&token) else { return };
        if let Some(window) = &mut outgoing.window {
            let Some(left) = u32::try_from(body.len()).ok().and_then(|length| window.checked_sub(length)) else {
                self.meters.over_credit.add(1);
                let status = Status::new(Code::Internal, "the other side sent more than its flow control credit");
                self.abandon(token);
                self.handler.replied(now, token, Reply::Refused(status), &mut self.out);
                return;
            };
            *window = left;
        }
        if end {
            self.end_call(token);
        } else {
            // Each part restarts the timeout.
            self.timers.remove(&(outgoing.deadline, Timer::Call(token)));
            outgoing.deadline = now + outgoing.timeout;
            self.timers.insert((outgoing.deadline, Timer::Call(token)));
        }
        self.handler.replied(now, token, Reply::Answer { body, end }, &mut self.out);
    }

    /// Ends a call with a reply that is not an answer.
    pub(super) fn fail_call(&mut self, token: u64, reply: Reply) {
        if self.end_call(token) {
            self.handler.replied(self.now, token, reply, &mut self.out);
        }
    }

    /// Fails a call whose connection has closed.
    pub(super) fn lose_call(&mut self, id: ConnectionId, token: u64) {
        let serial = self.calls.get(&token).and_then(|outgoing| outgoing.place).map(|(_, _, serial)| serial);
        let sent = match (self.connections.get(id), serial) {
            (Some(connection), Some(serial)) => connection.link.lanes.has_left(serial),
            _ => false,
        };
        self.fail_call(token, Reply::Lost { sent });
    }

    /// Removes a call. Returns false if the token is unknown.
    fn end_call(&mut self, token: u64) -> bool {
        let Some(outgoing) = self.calls.remove(&token) else { return false };
        self.timers.remove(&(outgoing.deadline, Timer::Call(token)));
        if let Some((id, stream, _)) = outgoing.place {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.outgoing.remove(&stream);
            }
            if outgoing.owns_connection {
                self.close(id);
            }
        }
        true
    }

    /// Fails a call that has timed out.
    pub(super) fn call_expired(&mut self, token: u64) {
        if self.calls.contains_key(&token) {
            let sent = self.abandon(token);
            self.handler.replied(self.now, token, Reply::Lost { sent }, &mut self.out);
        }
    }

    /// Cancels a call. Returns false if its request was not sent; in that case it never will be.
    pub(super) fn abandon(&mut self, token: u64) -> bool {
        let place = self.calls.get(&token).and_then(|outgoing| outgoing.place);
        let sent = place.is_some_and(|(id, stream, serial)| {
            let Some(connection) = self.connections.get_mut(id) else { return true };
            let taken_back = connection.link.lanes.take_back(serial, stream);
            if !taken_back {
                // Do not queue the cancellation as urgent, or it could overtake its request.
                connection.link.lanes.push(FrameKind::Cancel, 0, stream, Bytes::new());
                self.mark_dirty(id);
            }
            !taken_back
        });
        self.end_call(token);
        sent
    }

    /// Grants the callee credit for `bytes` more.
    pub(super) fn grant(&mut self, token: u64, bytes: u32) {
        let Some(outgoing) = self.calls.get_mut(&token) else { return };
        let (Some((id, stream, serial)), Some(window)) = (outgoing.place, &mut outgoing.window) else { return };
        *window = window.saturating_add(bytes);
        let Some(connection) = self.connections.get_mut(id) else { return };
        let body = Bytes::copy_from_slice(&bytes.to_le_bytes());
        if connection.link.lanes.has_left(serial) {
            connection.link.lanes.push_urgent(FrameKind::Credit, 0, stream, body);
        } else {
            connection.link.lanes.push(FrameKind::Credit, 0, stream, body);
        }
        self.mark_dirty(id);
    }

    /// Sends an answer, or a part of one.
    pub(super) fn send_answer(&mut self, to: StreamId, body: Bytes, end: bool) {
        let Some(connection) = self.connections.get_mut(to.connection) else { return };
        let Some(open) = connection.incoming.get_mut(&to.stream) else { return };
        if body.len() > MAX_FRAME_BYTES {
            let message = format!("the answer has {} bytes, and at most {MAX_FRAME_BYTES} can be sent", body.len());
            let status = Status::new(Code::ResourceExhausted, message).with_hint("ask for less, with a filter");
            return self.send_refusal(to, &status);
        }
        // The last part needs no credit, because nothing can pile up behind it. It may be the only answer to a node's call.
        if !end && let Some(credit) = &mut open.credit {
            let left = u32::try_from(body.len()).ok().and_then(|length| credit.checked_sub(length));
            debug_assert!(left.is_some(), "a part of {} bytes where the reader takes {credit}", body.len());
            let Some(left) = left else {
                self.meters.over_credit.add(1);
                self.send_refusal(to, &Status::new(Code::Internal, "the answer was sent faster than it was read"));
                return self.handler.cancelled(to, &mut self.out);
            };
            *credit = left;
        }
        if let Some(entry) = &mut open.entry {
            entry.end(Ok(()));
        }
        if end {
            connection.incoming.remove(&to.stream);
        }
        connection.link.lanes.push(FrameKind::Answer, if end { END } else { 0 }, to.stream, body);
        self.answer_queued(to.connection, end);
    }

    /// Refuses a request.
    pub(super) fn send_refusal(&mut self, to: StreamId, status: &Status) {
        let Some(connection) = self.connections.get_mut(to.connection) else { return };
        let Some(open) = connection.incoming.remove(&to.stream) else { return };
        if let Some(mut entry) = open.entry {
            entry.end::<()>(Err(status));
        }
        // Drop the encoder's spare capacity: refusals are cheap to provoke, and thousands may be queued.
        let body = Bytes::from(envelope::encode(status).into_boxed_slice());
        connection.link.lanes.push(FrameKind::Error, END, to.stream, body);
        self.answer_queued(to.connection, true);
    }

    /// Schedules a flush after a frame was queued for a caller. Closes the connection if its queue is over the limit.
    pub(super) fn answer_queued(&mut self, id: ConnectionId, end: bool) {
        self.mark_dirty(id);
        let limits = self.settings.limits;
        let Some(connection) = self.connections.get(id) else { return };
        let (bulk, urgent) = match connection.class {
            _ if !connection.authenticated => (UNAUTHENTICATED_QUEUE_BYTES, UNAUTHENTICATED_URGENT_BYTES),
            Class::Worker => (limits.queue_bytes.min(WORKERS_QUEUE_BYTES), limits.urgent_queue_bytes),
            Class::User => (limits.queue_bytes.min(2 * MAX_FRAME_BYTES), UNAUTHENTICATED_URGENT_BYTES),
            _ => (limits.queue_bytes, limits.urgent_queue_bytes),
        };
        let is_over = |connection: &Connection| {
            connection.link.lanes.bulk_bytes() > bulk || connection.link.lanes.urgent_bytes() > urgent
        };
        if is_over(connection) {
            // The queue may be over its limit only because this iteration of the loop added many answers. Flush and
            // check again.
            self.flush_one(id);
        }
        let Some(connection) = self.connections.get(id) else { return };
        if is_over(connection) {
            self.meters.slow_readers.add(1);
            debug!("closing a connection from {}: it does not read its answers", connection.addr);
            return self.close(id);
        }
        if end && !connection.authenticated && connection.incoming.is_empty() {
            self.set_deadline(id, Some(self.now + limits.handshake));
        }
    }

    /// Sends Raft messages, or drops them. Urgent ones take the connection that the peer uses too. Appends take this node's own,
    /// because on the peer's they would delay the answers to its calls.
    pub(super) fn send_raft(&mut self, to: NodeId, body: Bytes, urgent: bool) {
        let limits = self.settings.limits;
        let best = if urgent { self.peers.shared(self.settings.node_id, to) } else { self.peers.best(to) };
        // An urgent frame cannot overtake an append in flight, which may take seconds on a slow link. So prefer the
        // peer's other connection while the best one is blocked.
        let beside =
            best.filter(|best| urgent && self.waits_for_room(*best)).and_then(|best| self.peers.beside(to, best));
        let id = beside.filter(|beside| !self.waits_for_room(*beside)).or(best);
        let Some(connection) = id.and_then(|id| self.connections.get_mut(id)) else {
            return self.drop_raft(to, urgent);
        };
        let lanes = &mut connection.link.lanes;
        let (waiting, budget) = if urgent {
            (lanes.urgent_bytes(), limits.urgent_queue_bytes)
        } else {
            (lanes.bulk_bytes(), limits.queue_bytes)
        };
        debug_assert!(body.len() <= MAX_FRAME_BYTES, "raft messages are cut to fit a frame");
        if waiting + body.len() > budget || body.len() > MAX_FRAME_BYTES {
            return self.drop_raft(to, urgent);
        }
        if !urgent {
            lanes.push(FrameKind::Raft, 0, 0, body);
        } else if let Some(packed) = sparse::pack(&body) {
            lanes.push_urgent(FrameKind::Raft, END, 0, packed.into());
        } else {
            lanes.push_urgent(FrameKind::Raft, 0, 0, body);
        }
        let id = connection.id;
        self.mark_dirty(id);
    }

    fn waits_for_room(&self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some_and(|connection| connection.link.waits_for_room())
    }

    /// Counts a dropped frame. Only appends are reported to the handler: Raft assumes that they arrive, whereas it
    /// resends votes and heartbeats by itself.
    fn drop_raft(&mut self, to: NodeId, urgent: bool) {
        if urgent {
            self.meters.dropped_urgent.add(1);
        } else {
            self.meters.dropped_appends.add(1);
            self.handler.raft_dropped(to);
        }
    }
}
