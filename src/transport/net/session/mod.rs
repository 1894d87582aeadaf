//! The life of a connection after its socket exists: TLS, hello, frames and close. This file parses input into frames,
//! dispatches them, and flushes output.

use std::time::Duration;

use bytes::Bytes;

use super::connection::{Connection, Dial, Entry, Open, Purpose, Stage};
use super::handler::{ConnectionId, Demotion, Handler, Incoming, ManagerClaim, Reply, StreamId};
use super::link::LinkError;
use super::meters::{Class, Malformed};
use super::peers::Failure;
use super::routes;
use super::run::{Credentials, Net, Timer};
use super::wire::SendQueues;
use crate::access::EXPIRED_HINT;
use skep_base::codec::frame::{END, FrameKind, Header};
use skep_base::codec::request::Ping;
use skep_base::codec::{DecodeError, envelope, request, sparse};
use skep_base::pki::{self, Identity};
use skep_base::sys::time::Instant;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::api::{Hello, PROTOCOL};
use skep_base::types::error::{Code, Status};
use skep_base::types::limits::MAX_UNAUTHENTICATED_FRAME_BYTES;
use skep_base::types::{Caller, NodeId, RaftId, Role, Standing};

mod admission;
mod end;
mod handover;
mod handshake;
mod pings;
mod streams;
mod trust;
mod users;

pub use handover::Handover;
pub(crate) use handover::Handovers;
use handshake::{demoted, removed, unknown};

/// The most reads of one connection in one iteration of the loop, so that an endless sender cannot starve the others.
const READS: usize = 16;

impl<H: Handler> Net<H> {
    /// Reads a connection's input and dispatches its frames.
    pub(super) fn read(&mut self, id: ConnectionId) {
        let mut raw = std::mem::take(&mut self.raw);
        let mut plain = std::mem::take(&mut self.plain);
        self.read_with(id, &mut raw, &mut plain);
        self.raw = raw;
        self.plain = plain;
        self.settle();
    }

    fn read_with(&mut self, id: ConnectionId, raw: &mut [u8], plain: &mut [u8]) {
        if let Some(connection) = self.connections.get_mut(id) {
            connection.readable = false;
        }
        let is_stranger = self.connections.get(id).is_some_and(|connection| connection.class == Class::Anonymous);
        for read in 0..if is_stranger { 1 } else { READS } {
            if read > 0 && self.has_read_long() {
                break;
            }
            let Some(connection) = self.connections.get_mut(id) else { return };
            if connection.stage == Stage::Closing {
                if connection.link.discard(raw) {
                    self.close(id);
                }
                return;
            }
            let handshaking = connection.link.is_handshaking();
            self.meters.calls.add(1);
            let received = match connection.link.read(raw, plain) {
                Ok(received) => received,
                Err(broken) => return self.broke(id, &broken),
            };
            if received.raw > 0 && !connection.has_lost_input {
                connection.missed = 0;
                connection.heard = self.now;
                self.meters.received_bytes.add(received.raw as u64);
            }
            let secured = handshaking && !connection.link.is_handshaking();
            let must_send = connection.link.tls().is_some_and(|tls| tls.wants_write());
            let reads_to_end = connection.reads_to_end;
            if must_send {
                self.mark_dirty(id);
            }
            if secured && self.is_tls_stream(id) {
                return self.hand_over_tls(id, &plain[..received.plain]);
            }
            if secured {
                self.secured(id);
                self.settle();
            }
            if received.plain > 0 && !self.lose_input_if_isolated(id) {
                self.parse(id, &plain[..received.plain]);
            }
            if received.ended {
                return self.ended(id);
            }
            if received.drained && !(reads_to_end && received.raw > 0) {
                if self.connections.get(id).is_some_and(|connection| connection.write_failed) {
                    self.close(id);
                }
                return;
            }
        }
        if let Some(connection) = self.connections.get_mut(id)
            && !connection.readable
        {
            connection.readable = true;
            self.ready.push(id);
        }
    }

    fn parse(&mut self, id: ConnectionId, mut input: &[u8]) {
        loop {
            let Some(connection) = self.connections.get_mut(id) else { return };
            if connection.stage == Stage::Closing {
                return;
            }
            let limit = connection.frame_limit();
            match connection.link.parser.next(&mut input, limit) {
                Ok(Some((header, body))) => {
                    self.meters.received_frames.add(1);
                    if self.asks_for_stream(id, header, &body) {
                        return self.hand_over_stream(id, (&Caller::Local).into(), input);
                    }
                    self.frame(id, header, body);
                    self.settle();
                }
                Ok(None) => return,
                Err(error) => {
                    let cause = if matches!(error, DecodeError::TooLong { .. }) {
                        Malformed::Length
                    } else {
                        Malformed::Header
                    };
                    return self.malformed(id, cause, &format!("malformed frame: {error}"));
                }
            }
        }
    }

    /// Dispatches one frame by its kind.
    fn frame(&mut self, id: ConnectionId, header: Header, body: Bytes) {
        let Some(connection) = self.connections.get(id) else { return };
        let on_connection =
            matches!(header.kind, FrameKind::Hello | FrameKind::Ping | FrameKind::Pong | FrameKind::Raft);
        if on_connection && header.stream != 0 {
            return self.malformed(id, Malformed::Order, "this kind of frame belongs to stream 0");
        }
        let is_greeting = connection.stage == Stage::Greeting;
        let is_manager = connection.class == Class::Manager;
        match header.kind {
            FrameKind::Error if header.stream == 0 => self.turned_away(id, &body),
            FrameKind::Hello if is_greeting => self.hello(id, header, &body),
            _ if is_greeting => self.malformed(id, Malformed::Order, "a manager's first frame must be its hello"),
            FrameKind::Hello => match envelope::split_principal(&body) {
                Ok((Some(principal), [])) if connection.class == Class::Local => self.act_for(id, principal),
                _ => self.late_hello(id, header, &body),
            },
            FrameKind::Request => self.request(id, header, body),
            FrameKind::Answer | FrameKind::Error => self.reply(id, header, body),
            FrameKind::Credit => self.credit(id, header, &body),
            FrameKind::Cancel => self.cancel(id, header.stream),
            FrameKind::Ping => self.ping(id, &body),
            FrameKind::Pong if is_manager => self.pong(id, &body),
            FrameKind::Raft if is_manager => self.raft(id, header, body),
            FrameKind::Pong | FrameKind::Raft => {
                self.malformed(id, Malformed::Order, "this kind of frame is for managers");
            }
        }
    }

    fn raft(&mut self, id: ConnectionId, header: Header, body: Bytes) {
        let Some(from) = self.connections.get(id).and_then(Connection::node) else { return };
        let is_packed = header.flags & END != 0;
        let body = if is_packed { sparse::unpack(&body).map(Bytes::from) } else { Ok(body) };
        match body {
            Ok(body) => self.handler.raft(from, body, &mut self.out),
            Err(error) => self.malformed(id, Malformed::Body, &format!("malformed Raft frame: {error}")),
        }
    }

    /// Flushes every connection with new output. Managers come last, because waking one on this host could preempt this
    /// thread before it has answered its clients. The order costs a remote manager a few microseconds per client.
    pub(super) fn flush(&mut self) {
        self.piggyback_pings();
        let is_manager = |id: &ConnectionId| self.connections.get(*id).is_some_and(|it| it.class == Class::Manager);
        let (managers, clients): (Vec<_>, Vec<_>) = std::mem::take(&mut self.dirty).into_iter().partition(is_manager);
        for id in clients.into_iter().chain(managers) {
            if let Some(connection) = self.connections.get_mut(id) {
                connection.dirty = false;
                self.flush_one(id);
            }
        }
    }

    /// Flushes one connection.
    pub(super) fn flush_one(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        // A node that has failed acknowledges nothing more.
        if connection.stage == Stage::Connecting || connection.write_failed || skep_base::sys::thread::has_failed() {
            return;
        }
        let sent = match connection.link.flush(&mut self.staging) {
            Ok(sent) => sent,
            Err(error) => return self.cannot_write(id, &error),
        };
        // Progress on a blocked socket proves that the other side is alive, even if it cannot answer until a long frame
        // has arrived in full.
        if sent.raw > 0 && connection.link.waits_for_room() {
            connection.missed = 0;
        }
        self.meters.sent_bytes.add(sent.raw as u64);
        self.meters.sent_frames.add(sent.frames);
        self.meters.calls.add(sent.calls);
        if connection.stage == Stage::Closing && !sent.blocked && !connection.output_ended {
            connection.output_ended = true;
            connection.link.end_output(&mut self.staging);
        }
        let was_full = connection.full_since.is_some();
        connection.full_since = full_since(connection.full_since, self.now, sent.blocked, sent.raw);
        if sent.blocked && !was_full && connection.class == Class::Local && connection.stage == Stage::Open {
            self.set_deadline(id, Some(self.now + self.settings.limits.unread));
        }
        if self.watch_room(id, sent.blocked).is_err() {
            self.close(id);
        }
    }
}

/// Returns the new value of `Connection::full_since` after a flush that wrote `taken` bytes.
fn full_since(before: Option<Instant>, now: Instant, blocked: bool, taken: usize) -> Option<Instant> {
    match before {
        _ if !blocked => None,
        Some(before) if taken == 0 => Some(before),
        _ => Some(now),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_full_since_it_took_something_last() {
        let [early, late] = [1, 2].map(Instant::from_nanos);
        assert_eq!(full_since(None, late, false, 9), None);
        assert_eq!(full_since(None, late, true, 0), Some(late));
        assert_eq!(full_since(Some(early), late, true, 0), Some(early));
        assert_eq!(full_since(Some(early), late, true, 9), Some(late));
        assert_eq!(full_since(Some(early), late, false, 9), None);
    }
}
