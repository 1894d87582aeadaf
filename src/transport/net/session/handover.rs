//! Gives the connection of a stream to the thread that serves streams. The loop then knows nothing of it.

use super::*;
use crate::net::link::Socket;
use skep_base::sys::queue::Sender;
use skep_base::types::access::Principal;

/// The queue of the thread that serves streams.
pub(crate) type Handovers = Sender<Handover>;

/// A connection whose caller is local, a user, or a member of this swarm. That of a founder is anonymous.
#[derive(Debug)]
pub struct Handover {
    /// In non-blocking mode.
    pub socket: socket2::Socket,
    pub tls: Option<rustls::Connection>,
    /// Plaintext that was already read.
    pub early: Vec<u8>,
    pub principal: Principal,
}

impl<H: Handler> Net<H> {
    pub(super) fn is_tls_stream(&self, id: ConnectionId) -> bool {
        let accepted = self.connections.get(id).filter(|connection| connection.dial.is_none());
        let protocol = accepted.and_then(|it| it.link.tls()?.alpn_protocol());
        matches!(protocol, Some(pki::tls::STREAM_PROTOCOL | pki::tls::FOUNDERS_PROTOCOL))
    }

    /// Hands over a connection that has completed its handshake, or closes it.
    pub(super) fn hand_over_tls(&mut self, id: ConnectionId, early: &[u8]) {
        let Some(connection) = self.connections.get(id) else { return };
        if connection.link.tls().and_then(|tls| tls.alpn_protocol()) == Some(pki::tls::FOUNDERS_PROTOCOL) {
            return self.hand_over_to(self.inbox.founders.clone(), id, Principal::Anonymous, early);
        }
        if let Some(Ok(user)) = self.user_of(connection) {
            self.meters.handshakes.add(1);
            return self.hand_over_stream(id, Principal::User(user), early);
        }
        let certificates = connection.link.tls().and_then(|tls| tls.peer_certificates());
        let class = match pki::classify(certificates, wall_ms()) {
            pki::Class::Expired(identity) if self.is_member_despite_expiry(connection) => pki::Class::Valid(identity),
            class => class,
        };
        match class {
            pki::Class::Valid(Identity { node_id, role, cluster_id, .. })
                if cluster_id == self.settings.cluster_id
                    && !self.is_outdated(connection)
                    && matches!(self.handler.standing(node_id), Standing::Manager | Standing::Worker) =>
            {
                self.meters.handshakes.add(1);
                let caller = Caller::Node { node_id, role, cluster_id, expired: false };
                self.hand_over_stream(id, Principal::from(&caller.acting(self.handler.standing(node_id))), early);
            }
            _ => {
                self.meters.failed_handshakes.add(1);
                self.close(id);
            }
        }
    }

    /// A local client asks for a stream with a hello that holds the protocol's name, once it has read the loop's hello.
    pub(super) fn asks_for_stream(&self, id: ConnectionId, header: Header, body: &[u8]) -> bool {
        let is_unused = |it: &Connection| it.class == Class::Local && it.incoming.is_empty() && !it.link.has_output();
        header.kind == FrameKind::Hello
            && body == pki::tls::STREAM_PROTOCOL
            && self.connections.get(id).is_some_and(is_unused)
    }

    pub(super) fn hand_over_stream(&mut self, id: ConnectionId, caller: Principal, early: &[u8]) {
        self.hand_over_to(self.inbox.streams.clone(), id, caller, early);
    }

    /// Without a queue, or with a full one, the connection is closed.
    fn hand_over_to(&mut self, queue: Option<Handovers>, id: ConnectionId, caller: Principal, early: &[u8]) {
        self.set_deadline(id, None);
        self.unauthenticated.remove(&id);
        let Some(Entry::Frames(mut connection)) = self.connections.remove(id) else { return };
        connection.link.deregister(self.inbox.poll.registry());
        self.meters.open(connection.class).sub(1);
        let principal = connection.principal.unwrap_or(caller);
        let (socket, tls) = connection.link.into_parts();
        let socket = match socket {
            Socket::Tcp(socket) => std::net::TcpStream::from(socket).into(),
            Socket::Unix(socket) => std::os::unix::net::UnixStream::from(socket).into(),
        };
        let handover = Handover { socket, tls, early: early.to_vec(), principal };
        if queue.is_none_or(|queue| queue.try_send(handover).is_err()) {
            self.meters.evicted.add(1);
        }
    }
}
