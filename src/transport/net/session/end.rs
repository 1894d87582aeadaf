//! Closes connections at the end of their input, or on socket errors, protocol violations and timeouts. Sends the
//! reason to the other side where possible.

use super::*;

/// How long to wait after the last frame for the other side to close first.
const LINGER: Duration = Duration::from_secs(1);

impl<H: Handler> Net<H> {
    /// The other side closed.
    pub(super) fn ended(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        if connection.link.is_handshaking() {
            self.meters.failed_handshakes.add(1);
        }
        if connection.link.parser.is_inside_a_frame() {
            debug!("the connection with {} ended inside a frame", connection.addr);
        }
        self.close(id);
    }

    /// The socket or TLS failed.
    pub(super) fn broke(&mut self, id: ConnectionId, broken: &LinkError) {
        let Some(connection) = self.connections.get(id) else { return };
        let error = match broken {
            LinkError::Socket(error) => {
                debug!("the connection with {} broke: {error}", connection.addr);
                return self.close(id);
            }
            LinkError::Tls(error) => error,
        };
        if connection.link.is_handshaking() || connection.stage == Stage::Greeting {
            self.meters.failed_handshakes.add(1);
        }
        let (mut message, hint) = pki::explain(error);
        if pki::concerns_time(error)
            && let Some(words) = self.clock_words(connection.dial.as_ref().map(|dial| dial.peer))
        {
            message = format!("{message}; {words}");
        }
        let addr = connection.addr.clone();
        debug!("the connection with {addr} broke: {message}");
        let by_them = matches!(error, rustls::Error::AlertReceived(_));
        let status = Status::new(Code::Unauthenticated, message).with_hint(hint);
        match connection.dial.clone() {
            Some(dial) if connection.stage != Stage::Open => {
                self.refused_dial(id, &dial, &status, by_them);
                // The TLS alert was already sent, and further input is discarded.
                self.linger(id);
            }
            _ => self.linger(id),
        }
        if let Some(connection) = self.connections.get_mut(id) {
            connection.link.lanes = SendQueues::default();
        }
    }

    /// Closes a connection that violated the frame protocol.
    pub(super) fn malformed(&mut self, id: ConnectionId, cause: Malformed, message: &str) {
        self.meters.malformed(cause).add(1);
        self.refuse(id, &Status::new(Code::InvalidArgument, message));
    }

    /// Closes a connection with a reason. For an outgoing connection, also fails its call or logs a warning.
    pub(super) fn refuse(&mut self, id: ConnectionId, status: &Status) {
        let Some(connection) = self.connections.get(id) else { return };
        debug!("refusing {}: {status}", connection.addr);
        if let Some(dial) = connection.dial.clone() {
            self.refused_dial(id, &dial, status, false);
        } else if (connection.stage == Stage::Greeting || connection.class == Class::Manager)
            && let Some(node) = connection.node()
        {
            self.warn_of_peer(node, &format!("refused: {status}"), &status.hint);
        }
        self.fail(id, status);
    }

    /// Sends a reason as the connection's last frame, and closes it once the other side has had time to read it.
    pub(in crate::net) fn fail(&mut self, id: ConnectionId, status: &Status) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.link.lanes.drop_bulk();
        let body = Bytes::from(envelope::encode(status));
        connection.link.lanes.push_urgent(FrameKind::Error, END, 0, body);
        self.linger(id);
    }

    /// Closes a connection once its output is sent and the other side has closed, or after [`LINGER`]. Closing with
    /// unread input makes the kernel send a reset, which can overtake the last frame.
    fn linger(&mut self, id: ConnectionId) {
        self.retire(id);
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.stage = Stage::Closing;
        // Polling is edge-triggered, so input that has already arrived may raise no further event.
        if !connection.readable {
            connection.readable = true;
            self.ready.push(id);
        }
        self.mark_dirty(id);
        self.set_deadline(id, Some(self.now + LINGER));
    }

    /// Closes a connection now.
    pub(in crate::net) fn close(&mut self, id: ConnectionId) {
        self.retire(id);
        self.set_deadline(id, None);
        self.unauthenticated.remove(&id);
        if let Some(Entry::Frames(mut connection)) = self.connections.remove(id) {
            connection.link.deregister(self.inbox.poll.registry());
            if !connection.output_ended {
                connection.link.end_output(&mut self.staging);
            }
            self.meters.open(connection.class).sub(1);
        }
    }

    /// Cancels a connection's requests and calls, and reports the loss of its link or dial.
    fn retire(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        if connection.stage == Stage::Closing {
            return;
        }
        let stage = std::mem::replace(&mut connection.stage, Stage::Closing);
        let incoming: Vec<u32> = std::mem::take(&mut connection.incoming).into_keys().collect();
        let outgoing: Vec<u64> = std::mem::take(&mut connection.outgoing).into_values().collect();
        let dial = connection.dial.take();
        let link = if connection.is_peer_link { connection.node() } else { None };
        for stream in incoming {
            self.handler.cancelled(StreamId { connection: id, stream }, &mut self.out);
        }
        for token in outgoing {
            self.lose_call(id, token);
        }
        if let Some(node) = link {
            self.peers.link_down(self.now, node, id, &mut self.effects);
        }
        if let Some(dial) = dial
            && stage != Stage::Open
        {
            self.dial_failed(&dial, Failure::Other, &format!("{}: the connection was closed", dial.addr), "");
        }
    }

    /// A connection's deadline passed.
    pub(in crate::net) fn connection_expired(&mut self, id: ConnectionId) {
        let session_silence = self.session_silence();
        let Some(connection) = self.connections.get_mut(id) else { return self.close_http(id) };
        connection.deadline = None;
        let addr = connection.addr.clone();
        match connection.stage {
            Stage::Closing => self.close(id),
            Stage::Open if connection.class == Class::Local => {
                let until = connection.full_since.map(|since| since + self.settings.limits.unread);
                if until.is_none_or(|until| until > self.now) {
                    return self.set_deadline(id, until);
                }
                info!("closing a connection on the local socket: the client has stopped reading");
                self.meters.slow_readers.add(1);
                self.close(id);
            }
            Stage::Open if connection.authenticated => {
                let silent = self.now.since(connection.heard) >= session_silence;
                if connection.keeps_session() && silent {
                    info!("closing the session with {addr}: the node has stopped responding");
                    return self.close(id);
                }
                let Some(connection) = self.connections.get(id) else { return };
                if connection.expires_ms > wall_ms() || self.is_member_despite_expiry(connection) {
                    return self.watch_expiry(id);
                }
                info!("closing the connection with {addr}: its certificate has expired");
                self.close(id);
            }
            // An unresponsive address must not keep us from trying the remaining ones.
            Stage::Connecting | Stage::Handshaking
                if connection.dial.as_ref().is_some_and(|dial| !dial.candidates.is_empty()) =>
            {
                self.next_address(id, &std::io::ErrorKind::TimedOut.into());
            }
            Stage::Connecting | Stage::Handshaking => {
                debug!("the handshake with {addr} took too long");
                self.meters.failed_handshakes.add(1);
                self.meters.evicted.add(1);
                self.close(id);
            }
            Stage::Greeting => {
                self.meters.evicted.add(1);
                self.refuse(id, &Status::new(Code::DeadlineExceeded, "no hello came in time"));
            }
            Stage::Open => {
                self.meters.evicted.add(1);
                self.refuse(id, &Status::new(Code::DeadlineExceeded, "the connection was idle for too long"));
            }
        }
    }

    /// Closes every connection of a node.
    pub(in crate::net) fn disconnect(&mut self, node: NodeId) {
        let is_its = |connection: &&Connection| {
            connection.node() == Some(node) || connection.dial.as_ref().is_some_and(|dial| dial.peer == node)
        };
        for id in self.connections.iter().filter(is_its).map(|connection| connection.id).collect::<Vec<_>>() {
            self.close(id);
        }
    }

    /// Closes the peer links that a node has under this Raft id.
    pub(in crate::net) fn close_member_links(&mut self, node: NodeId, raft_id: RaftId, status: &Status) {
        let is_its = |connection: &&Connection| {
            connection.is_peer_link && connection.node() == Some(node) && connection.shown.raft_id == Some(raft_id)
        };
        for id in self.connections.iter().filter(is_its).map(|connection| connection.id).collect::<Vec<_>>() {
            self.fail(id, status);
        }
    }

    /// Closes the connections of removed or demoted nodes. Checks only `nodes`, or every node if it is `None`.
    pub(in crate::net) fn recheck_standing(&mut self, nodes: Option<&[NodeId]>) {
        // Skip connections that await a hello. `hello` checks the peer's lineage first, and only then whether the peer
        // was removed or demoted.
        let judged = |connection: &&Connection| !matches!(connection.stage, Stage::Closing | Stage::Greeting);
        let open = self.connections.iter().filter(judged);
        let verdicts: Vec<(ConnectionId, Status)> = open
            .filter_map(|connection| {
                let node = connection.node().or(connection.dial.as_ref().map(|dial| dial.peer))?;
                if nodes.is_some_and(|nodes| !nodes.contains(&node)) {
                    return None;
                }
                let status = match self.handler.standing(node) {
                    Standing::Removed => removed(node),
                    // A node in `nodes` used to be in the store, so if it is unknown now it was removed.
                    Standing::Unknown if nodes.is_some() => removed(node),
                    Standing::Unknown if connection.class == Class::Worker => unknown(node),
                    Standing::Worker if connection.class == Class::Manager => {
                        demoted(node, self.handler.demotion(node, connection.shown))?
                    }
                    _ => return None,
                };
                Some((connection.id, status))
            })
            .collect();
        for (id, status) in verdicts {
            self.refuse(id, &status);
        }
    }

    /// Handles a write error. The remaining input may hold the reason, so it is read before the connection is closed.
    pub(super) fn cannot_write(&mut self, id: ConnectionId, error: &std::io::Error) {
        debug!("a connection takes no more: {error}");
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.write_failed = true;
        connection.reads_to_end = true;
        if !connection.readable {
            connection.readable = true;
            self.ready.push(id);
        }
    }
}
