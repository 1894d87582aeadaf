//! Pings, which measure round-trip times and clock offsets, and detect dead links.

use super::*;
use crate::net::accept::keep_alive;
use crate::net::link::Socket;

impl<H: Handler> Net<H> {
    pub(super) fn ping(&mut self, id: ConnectionId, body: &Bytes) {
        let asked = match Ping::decode(body) {
            Ok(ping) => ping,
            Err(error) => return self.malformed(id, Malformed::Body, &format!("malformed ping: {error}")),
        };
        let Some(connection) = self.connections.get_mut(id) else { return };
        // Only managers receive this node's status.
        let report = if connection.class == Class::Manager { self.handler.ping() } else { Ping::default() };
        // A worker judges its certificate by this time. With a wrong one it would renew without end.
        let skew_ms = if connection.class == Class::Worker { self.handler.clock_skew_ms() } else { 0 };
        let pong = Ping { sent_ns: asked.sent_ns, wall_ms: wall_ms().saturating_add_signed(skew_ms), ..report };
        connection.link.lanes.push_urgent(FrameKind::Pong, 0, 0, pong.encode().into());
        self.answer_queued(id, false);
        self.follow_heartbeat(id);
    }

    /// Spaces the keepalive probes of a worker's session by the heartbeat period. At a fixed pace they would be nearly all
    /// the traffic of a worker with a long period.
    pub(super) fn follow_heartbeat(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id).filter(|it| it.keeps_session()) else { return };
        let heartbeat = self.handler.heartbeat_period();
        if connection.heartbeat != heartbeat
            && let Socket::Tcp(socket) = connection.link.socket()
        {
            keep_alive(socket, heartbeat);
            connection.heartbeat = heartbeat;
        }
    }

    pub(super) fn pong(&mut self, id: ConnectionId, body: &Bytes) {
        let pong = match Ping::decode(body) {
            Ok(pong) => pong,
            Err(error) => return self.malformed(id, Malformed::Body, &format!("malformed pong: {error}")),
        };
        let Some(connection) = self.connections.get_mut(id) else { return };
        let Some(peer) = connection.node() else { return };
        if connection.first_ping_ns.is_none_or(|first| pong.sent_ns < first) {
            return;
        }
        let Some(rtt_ns) = monotonic().as_nanos().checked_sub(pong.sent_ns) else { return };
        connection.answered_ns = connection.answered_ns.max(pong.sent_ns);
        // The peer read its clock about half a round trip ago.
        let then_ms = wall_ms().saturating_sub(rtt_ns / 2_000_000);
        let offset_ms = i64::try_from(i128::from(pong.wall_ms) - i128::from(then_ms)).unwrap_or(i64::MAX);
        self.clocks.insert(peer, offset_ms);
        self.handler.measured(peer, rtt_ns / 1000, offset_ms, pong);
    }

    /// Describes the clock offset, for an error about a certificate's validity period. Uses the peer's last measured
    /// offset, or else the median over the other managers.
    pub(super) fn clock_words(&self, peer: Option<NodeId>) -> Option<String> {
        if let Some(offset_ms) = peer.and_then(|peer| self.clocks.get(&peer)) {
            return Some(pki::clock_words("its clock", *offset_ms));
        }
        let mut offsets: Vec<i64> = self.clocks.values().copied().collect();
        offsets.sort_unstable();
        let median = offsets.get(offsets.len() / 2)?;
        Some(pki::clock_words("the clock of most other managers", *median))
    }

    /// Pings every manager, and closes the links that have missed too many pings.
    pub(in crate::net) fn ping_all(&mut self) {
        self.pings_due = None;
        let links: Vec<_> = self.peers.links().collect();
        if !links.is_empty() {
            self.schedule_ping();
        }
        for id in links {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            if connection.missed >= self.settings.limits.missed_pings {
                info!("closing the connection with {}: it has been silent for too long", connection.addr);
                self.close(id);
                continue;
            }
            let is_quiet = connection.missed > 0;
            connection.missed += 1;
            if is_quiet || !self.is_pinged_elsewhere(id) {
                self.send_ping(id);
            }
        }
    }

    /// Returns whether pings go to this link's manager on the other link, and are answered promptly there.
    ///
    /// Of the two links with a manager, each side pings the one that it has dialled. Its pongs may wait behind long appends.
    fn is_pinged_elsewhere(&self, id: ConnectionId) -> bool {
        let Some(node) = self.connections.get(id).and_then(Connection::node) else { return false };
        let Some(dialled) = self.peers.outbound(node).and_then(|link| self.connections.get(link)) else { return false };
        let answered = Instant::from_nanos(dialled.answered_ns);
        dialled.id != id && dialled.answered_ns > 0 && self.now.since(answered) < 2 * self.settings.limits.ping
    }

    /// Schedules the next pings. All links share one timer, so they cost one wake-up. Without links there is no timer.
    pub(super) fn schedule_ping(&mut self) {
        if self.pings_due.is_none() {
            let due = self.now + self.settings.limits.ping;
            self.pings_due = Some(due);
            self.timers.insert((due + self.piggyback_window(), Timer::Ping));
        }
    }

    /// Piggybacks due pings on other output to a manager, such as a heartbeat. This saves both sides a wake-up.
    pub(super) fn piggyback_pings(&mut self) {
        if let Some(due) = self.pings_due
            && due <= self.now
            && self.dirty.iter().any(|id| self.connections.get(*id).is_some_and(|it| it.is_peer_link))
        {
            self.timers.remove(&(due + self.piggyback_window(), Timer::Ping));
            self.ping_all();
        }
    }

    /// How long a due ping may wait for other output.
    fn piggyback_window(&self) -> Duration {
        self.settings.limits.ping / 4
    }

    pub(super) fn send_ping(&mut self, id: ConnectionId) {
        let report = self.handler.ping();
        let ping = Ping { sent_ns: monotonic().as_nanos(), wall_ms: wall_ms(), ..report };
        if let Some(connection) = self.connections.get_mut(id) {
            connection.first_ping_ns.get_or_insert(ping.sent_ns);
            connection.link.lanes.push_urgent(FrameKind::Ping, 0, 0, ping.encode().into());
            self.mark_dirty(id);
        }
    }
}
