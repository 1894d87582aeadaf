//! Handles the frames that belong to a call: requests, answers, credit and cancellations.

use bytes::Buf;

use super::admission::Admitted;
use super::*;
use crate::access::audit;
use skep_base::types::api::Call;

/// The most open requests on an unauthenticated connection.
const UNAUTHENTICATED_STREAMS: usize = 16;
/// The most open requests on a user's connection. A client reads the logs of 32 nodes at once.
const USER_STREAMS: usize = 128;

impl<H: Handler> Net<H> {
    pub(super) fn request(&mut self, id: ConnectionId, header: Header, mut body: Bytes) {
        let limits = self.settings.limits;
        let Some(connection) = self.connections.get_mut(id) else { return };
        if !connection.may_open(header.stream) {
            return self.malformed(id, Malformed::Order, "a request on a stream that the caller may not open");
        }
        let Some(by) = connection.caller.clone() else { return };
        let authenticated = connection.authenticated;
        // A manager whose certificate has expired may call without a hello. Its history is then unchecked, so it has
        // only the rights of a worker.
        let mut by = if authenticated { self.acting(by) } else { by.acting(Standing::Worker) };
        let Some(connection) = self.connections.get_mut(id) else { return };
        let stream = StreamId { connection: id, stream: header.stream };
        let streams = match connection.class {
            _ if !authenticated => limits.streams.min(UNAUTHENTICATED_STREAMS),
            // A manager may forward the requests of a thousand clients.
            Class::Manager => limits.passed_on,
            Class::User => limits.streams.min(USER_STREAMS),
            _ => limits.streams,
        };
        let is_full = connection.incoming.len() >= streams;
        let request = match request::decode(&body) {
            Ok(request) => request,
            Err(DecodeError::Unknown(what)) => {
                connection.incoming.insert(header.stream, Open::new(false));
                let message = format!("this manager does not know the request: unknown {what}");
                return self.refuse_request(stream, &Status::new(Code::Unimplemented, message));
            }
            Err(error) => return self.malformed(id, Malformed::Body, &format!("malformed request: {error}")),
        };
        connection.incoming.insert(header.stream, Open::new(request.call.is_stream()));
        if connection.keeps_session() {
            self.watch_expiry(id);
        }
        if is_full {
            let message = format!("{streams} requests are open on this connection");
            return self.refuse_request(stream, &Status::new(Code::ResourceExhausted, message));
        }
        if self.stopping.is_some() {
            let status =
                Status::new(Code::Unavailable, "this manager is shutting down").with_hint("ask another manager");
            return self.refuse_request(stream, &status);
        }
        let Some(connection) = self.connections.get(id) else { return };
        // The leader relies on this word, and the store may have changed since the handshake.
        let is_renewal = request.call == Call::Issue && request.forwarded.is_none();
        if let Caller::Node { expired, .. } = &mut by
            && (is_renewal || !authenticated)
            && wall_ms() / 1000 > connection.expires_ms / 1000
        {
            *expired = !self.is_member_despite_expiry(connection);
        }
        let Admitted { principal, action, witness, body: inner } = match self.admit_call(connection, &by, &request) {
            Ok(admitted) => admitted,
            Err(status) => return self.refuse_request(stream, &status),
        };
        let (caller, addr, forwarded) = match request.forwarded {
            Some(forwarded) => (self.acting(forwarded.caller), forwarded.addr, true),
            None => (by, connection.addr.clone(), false),
        };
        let patience = if principal.is_stranger() { &caller } else { &Caller::Local };
        let deadline = self.now + routes::deadline(request.call, patience, request.deadline_ms);
        let call = request.call;
        let is_owner = connection.is_owner;
        let prefix = body.len() - inner.len();
        // Advance in place: slicing a `Bytes` would allocate a reference count.
        body.advance(prefix);
        let incoming = Incoming { stream, caller, addr, forwarded, call, deadline, body };
        if !connection.authenticated {
            // Suspend the idle timeout while a request is open.
            self.set_deadline(id, None);
        }
        if let Some(open) = self.connections.get_mut(id).and_then(|it| it.incoming.get_mut(&header.stream)) {
            open.entry = Some(audit::Entry::begin(module_path!(), principal, action).seen_by(witness));
        }
        if call == Call::Session {
            self.follow_heartbeat(id);
        }
        if is_owner {
            self.handler.request_by_owner(self.now, incoming, principal, &mut self.out);
        } else {
            self.handler.request_by(self.now, incoming, principal, &mut self.out);
        }
    }

    /// Adjusts the role from the caller's certificate to the role that the store now allows, such as after a demotion.
    pub(super) fn acting(&self, caller: Caller) -> Caller {
        match caller.node_id() {
            Some(node) => caller.acting(self.handler.standing(node)),
            None => caller,
        }
    }

    fn refuse_request(&mut self, stream: StreamId, status: &Status) {
        self.meters.refused_requests.add(1);
        self.send_refusal(stream, status);
    }

    pub(super) fn reply(&mut self, id: ConnectionId, header: Header, body: Bytes) {
        let Some(connection) = self.connections.get(id) else { return };
        // Ignore an answer on an unknown stream: we cancelled the call while the answer was in flight.
        let Some(token) = connection.outgoing.get(&header.stream).copied() else { return };
        if header.kind == FrameKind::Answer {
            return self.answered(token, body, header.flags & END != 0);
        }
        // The parser has already enforced the sender's frame limit.
        match envelope::decode(&body, body.len()) {
            Ok(status) => self.fail_call(token, Reply::Refused(status)),
            Err(error) => self.malformed(id, Malformed::Body, &format!("malformed status: {error}")),
        }
    }

    pub(super) fn credit(&mut self, id: ConnectionId, header: Header, body: &Bytes) {
        let Ok(bytes) = <[u8; 4]>::try_from(&body[..]) else {
            return self.malformed(id, Malformed::Body, "a credit must have four bytes");
        };
        let Some(connection) = self.connections.get_mut(id) else { return };
        // A stream that has ended meanwhile needs no credit.
        let open = connection.incoming.get_mut(&header.stream);
        if let Some(Open { credit: Some(credit), .. }) = open {
            *credit = credit.saturating_add(u32::from_le_bytes(bytes));
            let stream = StreamId { connection: id, stream: header.stream };
            let available = *credit;
            self.handler.credit(stream, available, &mut self.out);
        }
    }

    pub(super) fn cancel(&mut self, id: ConnectionId, stream: u32) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        if connection.incoming.remove(&stream).is_some() {
            if !connection.authenticated && connection.incoming.is_empty() {
                self.set_deadline(id, Some(self.now + self.settings.limits.handshake));
            }
            self.handler.cancelled(StreamId { connection: id, stream }, &mut self.out);
        }
    }
}
