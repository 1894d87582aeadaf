//! Identifies and admits the other side of a connection, from its certificate and its hello.

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use super::*;

impl<H: Handler> Net<H> {
    /// Reports that an outgoing connection was refused: by the peer if `by_them`, otherwise by this node.
    pub(super) fn refused_dial(&mut self, id: ConnectionId, dial: &Dial, status: &Status, by_them: bool) {
        match dial.purpose {
            Purpose::Call(token) => {
                if let Some(connection) = self.connections.get_mut(id) {
                    connection.dial = None;
                }
                let message = format!("{}: {}", dial.addr, status.message);
                let told = Status { message, ..status.clone() };
                self.fail_call(token, Reply::Refused(told));
            }
            Purpose::Peer(_) => {
                self.warn_of_peer(dial.peer, &format!("{}: {}", dial.addr, status.message), &status.hint);
                if by_them {
                    self.handler.turned_away(Some(dial.peer), status, &mut self.out);
                }
            }
        }
    }

    /// Classifies the other side by its certificate once the TLS handshake is complete.
    pub(super) fn secured(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        let Some(tls) = connection.link.tls() else { return };
        if let Err(error) = pki::tls::check_protocol(tls.alpn_protocol()) {
            self.meters.failed_handshakes.add(1);
            return self.refuse(id, &error.into());
        }
        if self.is_outdated(connection) {
            return self.distrust(id);
        }
        let class = pki::classify(tls.peer_certificates(), wall_ms());
        self.meters.handshakes.add(1);
        match self.user_of(connection) {
            Some(Ok(user)) => return self.admit_user(id, user),
            Some(Err(status)) => return self.refuse(id, &status),
            None => {}
        }
        let dialled = connection.dial.as_ref().map(|dial| dial.peer);
        if let (pki::Class::Valid(identity) | pki::Class::Expired(identity), None) = (&class, dialled)
            && identity.cluster_id == self.settings.cluster_id
            && let Err(status) = self.handler.dialled_by(identity.node_id, &mut self.out)
        {
            return self.refuse(id, &status);
        }
        if let (pki::Class::Valid(identity) | pki::Class::Expired(identity), Some(dial)) = (&class, &connection.dial)
            && identity.cluster_id == self.settings.cluster_id
            && identity.role == Role::Manager
            && identity.node_id != dial.peer
        {
            self.handler.found_elsewhere(identity.node_id, &dial.addr, &mut self.out);
        }
        let is_still_member = matches!(class, pki::Class::Expired(_)) && self.is_member_despite_expiry(connection);
        let class = match class {
            // A manager that dials sends no hello if it knows that its certificate has expired, so it has its own case.
            pki::Class::Expired(identity)
                if is_still_member && (dialled.is_some() || identity.role == Role::Worker) =>
            {
                pki::Class::Valid(identity)
            }
            class => class,
        };
        match (class, dialled) {
            (pki::Class::Valid(identity) | pki::Class::Expired(identity), _)
                if identity.cluster_id != self.settings.cluster_id =>
            {
                self.refuse(id, &pki::PkiError::OtherSwarm.into());
            }
            (pki::Class::Valid(identity), Some(expected)) => {
                if identity.node_id != expected || identity.role != Role::Manager {
                    let message = format!(
                        "another node answers at this address: expected manager {expected}, found {} {}",
                        identity.role.name(),
                        identity.node_id
                    );
                    return self.refuse(id, &Status::new(Code::FailedPrecondition, message));
                }
                self.set_caller(id, &identity, false, Stage::Greeting);
                self.send_hello(id);
            }
            (pki::Class::Expired(identity), Some(_)) => {
                let status = self.expired(&identity);
                self.refuse(id, &status);
            }
            (pki::Class::None, Some(_)) => {
                let message = "the other side has no valid certificate";
                self.refuse(id, &Status::new(Code::Unauthenticated, message));
            }
            (pki::Class::Valid(identity), None) if identity.role == Role::Manager => {
                // Send our hello only after accepting the dialler's, so that ours signals acceptance.
                self.set_caller(id, &identity, false, Stage::Greeting);
            }
            (pki::Class::Valid(identity), None) => {
                if self.handler.standing(identity.node_id) == Standing::Removed {
                    // Send our hello even though the node is refused. It tells the node our lineage: if the node is a
                    // member of another lineage, its removal from ours does not apply.
                    self.send_hello(id);
                    return self.refuse(id, &removed(identity.node_id));
                }
                if self.shed_worker(id) {
                    return;
                }
                self.set_caller(id, &identity, false, Stage::Open);
                self.authenticated(id, Class::Worker);
                self.send_hello(id);
                self.limit_worker_connections(identity.node_id, id);
                self.handler.worker_connected(identity.node_id);
            }
            (pki::Class::Expired(identity), None) => {
                self.set_caller(id, &identity, !is_still_member, Stage::Open);
                self.reclassify(id, Class::Anonymous);
                self.send_hello(id);
            }
            (pki::Class::None, None) => {
                if let Some(connection) = self.connections.get_mut(id) {
                    connection.caller = Some(Caller::Anonymous);
                    connection.stage = Stage::Open;
                }
                self.reclassify(id, Class::Anonymous);
                self.send_hello(id);
            }
        }
    }

    /// Whether the store lists the node at the other end with the key that it has shown, so that the end of its
    /// certificate only calls for a renewal.
    pub(super) fn is_member_despite_expiry(&self, connection: &Connection) -> bool {
        let Some(certificate) = connection.link.tls().and_then(|tls| tls.peer_certificates()?.first()) else {
            return false;
        };
        pki::identity_of(certificate).is_ok_and(|identity| self.handler.admits_expired(identity.node_id))
            && !self.handler.is_superseded(certificate)
    }

    /// Builds the status that refuses a dialled manager whose certificate has expired.
    fn expired(&self, identity: &Identity) -> Status {
        let time = wall_ms();
        let not_after = identity.not_after_ms;
        let [time, not_after] = [time, not_after].map(|ms| UnixTime::since_unix_epoch(Duration::from_millis(ms)));
        let (message, hint) = pki::explain(&CertificateError::ExpiredContext { time, not_after }.into());
        let message = match self.clock_words(Some(identity.node_id)) {
            Some(words) => format!("{message}; {words}"),
            None => message,
        };
        Status::new(Code::Unauthenticated, message).with_hint(hint)
    }

    fn set_caller(&mut self, id: ConnectionId, identity: &Identity, expired: bool, stage: Stage) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Identity { node_id, role, cluster_id, not_after_ms, .. } = *identity;
        connection.shown.certificate_ends_ms = not_after_ms;
        connection.expires_ms = not_after_ms;
        connection.caller = Some(Caller::Node { node_id, role, cluster_id, expired });
        connection.stage = stage;
    }

    /// Marks a connection as authenticated, so that the limits for members apply.
    pub(super) fn authenticated(&mut self, id: ConnectionId, class: Class) {
        self.unauthenticated.remove(&id);
        self.reclassify(id, class);
        if let Some(connection) = self.connections.get_mut(id) {
            connection.authenticated = true;
        }
        self.watch_expiry(id);
    }

    /// Closes a worker's oldest connection if the worker is over its limit. A stolen worker key must not be able to
    /// exhaust the descriptors.
    fn limit_worker_connections(&mut self, worker: NodeId, newest: ConnectionId) {
        let ids = self.connections.add_to_worker(worker, newest);
        if ids.len() > self.settings.limits.per_worker
            && let Some(&oldest) = ids.first()
        {
            debug!("closing the oldest connection of worker {worker}: it has too many");
            self.meters.evicted.add(1);
            self.close(oldest);
        }
    }

    /// Sets the connection's timer to its certificate's expiry, or to its session's idle timeout if that is earlier.
    /// After the expiry the timer runs for a second at a time, and the store is asked each time.
    pub(super) fn watch_expiry(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        let left_ms = connection.expires_ms.saturating_sub(wall_ms());
        // Recheck at least daily, because the wall clock may be changed.
        let left = Duration::from_millis(left_ms.saturating_add(1000)).min(Duration::from_secs(86_400));
        let silent = connection.keeps_session().then(|| connection.heard + self.session_silence());
        let mut end = self.now + left;
        if left_ms == 0 {
            // Requests must not put off the check.
            end = connection.deadline.map_or(end, |deadline| deadline.min(end));
        }
        self.set_deadline(id, Some(silent.map_or(end, |silent| silent.min(end))));
    }

    /// How long a connection with a session may be silent.
    pub(super) fn session_silence(&self) -> Duration {
        self.settings.limits.session_silence.max(3 * self.handler.heartbeat_period())
    }

    /// Sends this node's hello. On a connection for a single call, the hello carries the `END` flag.
    pub(in crate::net) fn send_hello(&mut self, id: ConnectionId) {
        let hello = envelope::encode(&self.handler.hello());
        let Some(connection) = self.connections.get_mut(id) else { return };
        let for_a_call = matches!(connection.dial, Some(Dial { purpose: Purpose::Call(_), .. }));
        connection.link.lanes.push_urgent(FrameKind::Hello, if for_a_call { END } else { 0 }, 0, hello.into());
        self.mark_dirty(id);
    }

    pub(super) fn hello(&mut self, id: ConnectionId, header: Header, body: &Bytes) {
        let hello: Hello = match envelope::decode(body, MAX_UNAUTHENTICATED_FRAME_BYTES) {
            Ok(hello) => hello,
            Err(error) => return self.malformed(id, Malformed::Body, &format!("malformed hello: {error}")),
        };
        let Some(connection) = self.connections.get(id) else { return };
        let Some(caller) = connection.caller.clone() else { return };
        let shown = ManagerClaim { raft_id: hello.raft_id, ..connection.shown };
        let Some(node) = caller.node_id() else { return };
        let has_our_hello = connection.stage == Stage::Open;
        let for_a_call = header.flags & END != 0;
        let standing = self.handler.standing(node);
        let admitted = match standing {
            Standing::Removed => Err(removed(node)),
            Standing::Worker if !for_a_call => demoted(node, self.handler.demotion(node, shown)).map_or(Ok(()), Err),
            _ => Ok(()),
        };
        // A demoted manager may still make calls as a worker, above all to get its worker certificate.
        let asks_as_worker = for_a_call && standing == Standing::Worker;
        let known = self.check_hello(node, &hello).and_then(|()| self.handler.same_history(&hello));
        // Call `greeted` only for nodes that the store admits as managers, because the handler records them as
        // managers.
        let accepted = known.and(admitted).and_then(|()| match asks_as_worker {
            true => Ok(()),
            false => {
                let is_heard = self.is_heard(node);
                self.handler.greeted(&caller, &hello, is_heard)
            }
        });
        if let Err(status) = accepted {
            // A removed node gets our hello before the refusal, unless it claims a Raft id: a member would take the
            // hello to mean that it was accepted.
            if for_a_call && standing == Standing::Removed && hello.raft_id.is_none() {
                self.send_hello(id);
            }
            return self.refuse(id, &status);
        }
        self.authenticated(id, if asks_as_worker { Class::Worker } else { Class::Manager });
        if asks_as_worker {
            self.limit_worker_connections(node, id);
        }
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.stage = Stage::Open;
        connection.shown = shown;
        match connection.dial.as_ref().map(|dial| dial.purpose) {
            Some(Purpose::Call(token)) => return self.send_waiting_call(id, token),
            Some(Purpose::Peer(attempt)) => {
                self.attempts.remove(&attempt);
                self.meters.dials.add(1);
            }
            // A caller with an expired certificate already got our hello, since it may request a renewal without
            // sending its own.
            None if has_our_hello => {}
            None => self.send_hello(id),
        }
        // A connection opened only for calls does not become a peer link.
        if !for_a_call && let Some(connection) = self.connections.get_mut(id) {
            connection.is_peer_link = true;
            let dialled = connection.dial.is_some();
            self.send_ping(id);
            self.schedule_ping();
            self.peers.link_up(self.now, node, id, dialled, &mut self.effects);
            if !dialled {
                self.redial_if_renewed(node, id);
            }
        }
    }

    /// Whether the manager has answered a recent ping on an existing link. Other input proves nothing: on a slow link,
    /// data from a killed process may keep arriving for many seconds.
    fn is_heard(&self, node: NodeId) -> bool {
        let limits = &self.settings.limits;
        let lately = limits.ping * limits.missed_pings;
        let mut links = self.peers.links_with(node).filter_map(|link| self.connections.get(link));
        links.any(|link| link.answered_ns > 0 && self.now.since(Instant::from_nanos(link.answered_ns)) < lately)
    }

    /// Handles a hello on an open connection. Only a manager that is a member despite its expired certificate may send
    /// one.
    pub(super) fn late_hello(&mut self, id: ConnectionId, header: Header, body: &Bytes) {
        let Some(connection) = self.connections.get(id) else { return };
        match connection.caller {
            Some(Caller::Node { role: Role::Manager, expired: false, .. }) if !connection.authenticated => {
                self.hello(id, header, body);
            }
            Some(Caller::Node { node_id, expired: true, .. }) => {
                let message = format!("the certificate of node {node_id} has expired");
                self.refuse(id, &Status::new(Code::Unauthenticated, message).with_hint(EXPIRED_HINT));
            }
            _ => self.malformed(id, Malformed::Order, "a hello must be a manager's first frame, and is sent only once"),
        }
    }

    fn check_hello(&self, node: NodeId, hello: &Hello) -> Result<(), Status> {
        if hello.protocol != PROTOCOL {
            let message = format!("manager {node} speaks protocol {} and this one {PROTOCOL}", hello.protocol);
            return Err(
                Status::new(Code::FailedPrecondition, message).with_hint("run the same version of skep on both")
            );
        }
        if hello.cluster_id != self.settings.cluster_id {
            return Err(pki::PkiError::OtherSwarm.into());
        }
        if hello.node_id != node {
            let message = format!("a hello in the name of {} on a connection of {node}", hello.node_id);
            return Err(Status::new(Code::PermissionDenied, message));
        }
        Ok(())
    }

    /// The other side ends the connection, with a reason.
    pub(super) fn turned_away(&mut self, id: ConnectionId, body: &Bytes) {
        let status: Status = match envelope::decode(body, MAX_UNAUTHENTICATED_FRAME_BYTES) {
            Ok(status) => status,
            Err(error) => return self.malformed(id, Malformed::Body, &format!("malformed status: {error}")),
        };
        let Some(connection) = self.connections.get(id) else { return };
        debug!("{} ended the connection: {status}", connection.addr);
        match connection.dial.clone() {
            Some(dial) => self.refused_dial(id, &dial, &status, true),
            None => {
                if let Some(node) = connection.node()
                    && connection.class == Class::Manager
                {
                    self.handler.turned_away(Some(node), &status, &mut self.out);
                }
            }
        }
        self.close(id);
    }
}

pub(super) fn removed(node: NodeId) -> Status {
    Status::removed(node)
        .with_hint("to join again, move its data directory aside and run `skep run --join HOST:PORT --token-file FILE`")
}

/// Builds the refusal, if any, for a node that has a manager certificate but is a worker in the store.
pub(super) fn demoted(node: NodeId, demotion: Demotion) -> Option<Status> {
    let status = match demotion {
        Demotion::None => return None,
        Demotion::Perhaps => Status::new(
            Code::Unavailable,
            format!("this manager does not know yet that node {node} is a manager again"),
        )
        .with_hint("the node is admitted when this manager has caught up, or with its next certificate"),
        Demotion::Certain => {
            let hint =
                "the node requests a worker's certificate by itself; `skep node promote NODE` makes it a manager again";
            Status::demoted(node).with_hint(hint)
        }
    };
    Some(status)
}

/// Builds the refusal for a worker that this manager does not know. Another manager may know it.
pub(super) fn unknown(node: NodeId) -> Status {
    Status::new(Code::Unavailable, format!("this manager does not know node {node}")).with_hint("ask another manager")
}
