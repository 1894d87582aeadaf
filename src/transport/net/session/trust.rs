//! What becomes of connections when this node gets another certificate, or is to trust other roots.

use super::*;

/// Certificates checked again in one turn, of perhaps 60 microseconds each: thousands of sessions must not keep heartbeats
/// waiting.
const CHECKS: usize = 32;

impl<H: Handler> Net<H> {
    /// What a root vouched for that was replaced ends here. Nobody needs a link that does, because links are made anew when
    /// either side moves to the new root, each before the former one closes.
    pub(in crate::transport::net) fn heed_credentials(&mut self) {
        let Some(credentials) = &self.settings.credentials else { return };
        let changes = credentials.changes();
        if changes != self.credentials_seen {
            self.credentials_seen = changes;
            let now = credentials.settings();
            if let Some(former) = self.trusted.replace(now.clone()) {
                if !now.trust_all_of(&former) {
                    self.unchecked = self.connections.iter().map(|connection| connection.id).collect();
                }
                if now.issuer != former.issuer {
                    self.peers.renew(self.now, &mut self.effects);
                    self.settle();
                }
            }
        }
        for _ in 0..CHECKS {
            let Some(id) = self.unchecked.pop_front() else { return };
            if self.connections.get(id).is_some_and(|connection| !self.is_trusted(connection)) {
                self.distrust(id);
                self.settle();
            }
        }
    }

    /// Whether the other side would get through a handshake now, if it showed a certificate.
    fn is_trusted(&self, connection: &Connection) -> bool {
        let peer = connection.link.tls().and_then(|tls| tls.peer_certificates());
        let settings = self.settings.credentials.as_ref().map(Credentials::settings);
        connection.stage == Stage::Closing
            || settings.zip(peer).is_none_or(|(settings, peer)| settings.check(peer).is_ok())
    }

    /// After a manager has connected: the connection to it may show its former certificate, and would end with the root that
    /// signed that one. It is made anew while it still holds.
    pub(super) fn catch_up_with(&mut self, peer: NodeId, inbound: ConnectionId) {
        let shown = |id: ConnectionId| {
            let connection = self.connections.get(id)?;
            connection.link.tls()?.peer_certificates()?.first()
        };
        let ours = self.peers.outbound(peer);
        if ours.and_then(shown).is_some_and(|former| shown(inbound).is_some_and(|now| now != former)) {
            self.peers.renew_one(self.now, peer, &mut self.effects);
        }
    }

    /// Whether a handshake used roots that were replaced while it went on, and would fail now.
    pub(super) fn is_outdated(&self, connection: &Connection) -> bool {
        let changes = self.settings.credentials.as_ref().map(Credentials::changes);
        changes.is_some_and(|changes| changes != connection.credentials) && !self.is_trusted(connection)
    }

    pub(super) fn distrust(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        let addr = &connection.addr;
        info!("closing the connection with {addr}: its certificate is no longer signed by a trusted root");
        self.close(id);
    }
}
