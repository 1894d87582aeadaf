//! Updates open connections when this node's certificate or trusted roots change.

use super::*;

/// The most certificates verified again in one iteration of the loop, at about 60 µs each. Thousands of sessions must
/// not delay heartbeats.
const CHECKS: usize = 32;

impl<H: Handler> Net<H> {
    /// Applies replaced credentials, and closes connections whose root is no longer trusted. Peers stay connected: when
    /// either side moves to the new root, a new link is opened before the old one closes.
    pub(in crate::net) fn apply_credentials(&mut self) {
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

    /// Whether the other side's certificate would pass a handshake now. True if it presented none.
    fn is_trusted(&self, connection: &Connection) -> bool {
        let peer = connection.link.tls().and_then(|tls| tls.peer_certificates());
        let settings = self.settings.credentials.as_ref().map(Credentials::settings);
        connection.stage == Stage::Closing
            || settings.zip(peer).is_none_or(|(settings, peer)| settings.check(peer).is_ok())
    }

    /// Redials a peer whose new inbound connection has a different certificate than our outbound one. The outbound
    /// connection must be replaced before the root of the old certificate is dropped.
    pub(super) fn redial_if_renewed(&mut self, peer: NodeId, inbound: ConnectionId) {
        let shown = |id: ConnectionId| {
            let connection = self.connections.get(id)?;
            connection.link.tls()?.peer_certificates()?.first()
        };
        let ours = self.peers.outbound(peer);
        if ours.and_then(shown).is_some_and(|former| shown(inbound).is_some_and(|now| now != former)) {
            self.peers.renew_one(self.now, peer, &mut self.effects);
        }
    }

    /// Whether the roots were replaced during the handshake, and the certificate is no longer trusted.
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
