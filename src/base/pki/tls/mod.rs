//! TLS settings: 1.3 only, our protocol name, no resumption, mutual where a certificate is presented.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, DnsName, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    ServerConfig, SignatureScheme,
};

use super::ca::check_authority;
use super::identity::{Identity, NodeIdentity, identity_of, is_signed_by, issuer_of, parse};
use super::{PkiError, pem};
use crate::sys::time::wall_ms;
use crate::types::{ClusterId, NodeId, Role};

/// The protocol name that both sides must agree on (ALPN).
pub const PROTOCOL: &[u8] = b"skep/1";
/// The protocol name of a stream.
pub const STREAM_PROTOCOL: &[u8] = b"skep-stream/1";
/// The protocol name with which a founder asks another. The two authenticate with their secret, and not with certificates.
pub const FOUNDERS_PROTOCOL: &[u8] = b"skep-founders/1";

/// Which servers a client trusts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Servers whose certificate one of these roots (PEM) signed.
    Roots(String),
    /// Any server that holds the key of its certificate. Only for fetching the root, which the caller then checks
    /// against the digest in its join token. No secret may be sent over such a connection.
    Anything,
}

/// Settings for accepting connections. The `pki` module docs say which clients are accepted.
///
/// # Errors
/// When the roots are unreadable or not CA certificates, or the node's key is refused.
pub fn server_config(identity: &NodeIdentity, roots_pem: &str) -> Result<Arc<ServerConfig>, PkiError> {
    server_settings(identity, roots_pem).map(Arc::new)
}

/// Settings for making connections. Without an identity the client is anonymous.
///
/// # Errors
/// When the roots are unreadable or not CA certificates, or the node's key is refused.
pub fn client_config(identity: Option<&NodeIdentity>, trust: Trust) -> Result<Arc<ClientConfig>, PkiError> {
    client_settings(identity, trust).map(Arc::new)
}

/// A manager's TLS settings for accepting, dialling and rechecking connections. An expired certificate passes the
/// handshake in both directions, so the caller must [`super::classify`] the peer and decide what it may do.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    /// The settings for accepting connections, as from [`server_config`].
    pub server: Arc<ServerConfig>,
    /// The settings for dialling.
    pub client: Arc<ClientConfig>,
    /// The issuer of the node's certificate, from [`super::issuer_of`]; empty if unknown.
    pub issuer: String,
    trusted: Arc<RootCertStore>,
    verifier: Arc<ClientVerifier>,
}

impl LinkSettings {
    /// Settings for a node with this certificate that trusts these roots.
    ///
    /// # Errors
    /// When the roots are unreadable or not CA certificates, or the node's key is refused.
    pub fn new(identity: &NodeIdentity, roots_pem: &str) -> Result<Self, PkiError> {
        let trusted = root_store(roots_pem, Some(identity))?;
        let verifier = Arc::new(ClientVerifier::new(identity, roots_pem)?);
        let server = Arc::new(server_settings_with(identity, verifier.clone())?);
        let peers = server_verifier(roots_pem, Some(identity), true)?;
        let client = Arc::new(settings_with(Some(identity), Arc::new(peers))?);
        let issuer = issuer_of(identity.chain_pem(), roots_pem).unwrap_or_default();
        Ok(Self { server, client, issuer, trusted, verifier })
    }

    /// Whether these settings trust every CA that `former` trusted. If so, existing connections need no recheck.
    pub fn trust_all_of(&self, former: &Self) -> bool {
        former.trusted.roots.iter().all(|authority| self.trusted.roots.contains(authority))
    }

    /// Whether a handshake with these certificates (what `peer_certificates()` returns) would succeed today.
    ///
    /// # Errors
    /// [`PkiError::Tls`] with the reason.
    pub fn check(&self, peer: &[CertificateDer<'_>]) -> Result<(), PkiError> {
        let Some((leaf, rest)) = peer.split_first() else { return Ok(()) };
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(wall_ms()));
        self.verifier.verify_client_cert(leaf, rest, now).map(|_| ()).map_err(PkiError::Tls)
    }
}

/// The server name for dialling `node`. A handshake with any other node fails. The name does not check the role; use
/// [`super::classify`] for that.
pub fn server_name(node: NodeId) -> ServerName<'static> {
    host_name(&dns_name(node))
}

/// The server name for dialling any manager.
pub fn manager_name() -> ServerName<'static> {
    host_name(Role::Manager.organizational_unit())
}

/// Checks what `alpn_protocol()` returns after the handshake. TLS itself lets a peer through that offers no protocol.
///
/// # Errors
/// [`PkiError::OtherProtocol`]: close the connection.
pub fn check_protocol(negotiated: Option<&[u8]>) -> Result<(), PkiError> {
    if negotiated == Some(PROTOCOL) { Ok(()) } else { Err(PkiError::OtherProtocol) }
}

/// The host name of a node in its certificate: its id. Host names that end in a number are reserved for IP addresses
/// (WHATWG URL, "ends in a number"), so an id that could be read as one gets a prefix.
pub(super) fn dns_name(node: NodeId) -> String {
    let id = node.to_string();
    let numeric = id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'x');
    if numeric { format!("node-{id}") } else { id }
}

/// A verifier that accepts anonymous clients, and valid certificates under the CAs of [`root_store`].
pub(super) fn client_verifier(
    roots_pem: &str,
    node: Option<&NodeIdentity>,
) -> Result<Arc<dyn ClientCertVerifier>, PkiError> {
    WebPkiClientVerifier::builder_with_provider(root_store(roots_pem, node)?, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| PkiError::Tls(Error::General(error.to_string())))
}

pub(super) fn server_settings(identity: &NodeIdentity, roots_pem: &str) -> Result<ServerConfig, PkiError> {
    server_settings_with(identity, Arc::new(ClientVerifier::new(identity, roots_pem)?))
}

fn server_settings_with(identity: &NodeIdentity, verifier: Arc<ClientVerifier>) -> Result<ServerConfig, PkiError> {
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(Clock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(PkiError::Tls)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(certified_key(identity)?));
    config.alpn_protocols = vec![PROTOCOL.to_vec(), STREAM_PROTOCOL.to_vec(), FOUNDERS_PROTOCOL.to_vec()];
    // A resumed session skips the certificate check: expired and removed nodes would get in.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

pub(super) fn client_settings(identity: Option<&NodeIdentity>, trust: Trust) -> Result<ClientConfig, PkiError> {
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::Roots(roots_pem) => Arc::new(server_verifier(&roots_pem, identity, false)?),
        Trust::Anything => Arc::new(AnyServer { provider: provider() }),
    };
    settings_with(identity, verifier)
}

pub(super) fn server_verifier(
    roots_pem: &str,
    identity: Option<&NodeIdentity>,
    admits_expired: bool,
) -> Result<ServerVerifier, PkiError> {
    let inner = WebPkiServerVerifier::builder_with_provider(root_store(roots_pem, identity)?, provider())
        .build()
        .map_err(|error| PkiError::Tls(Error::General(error.to_string())))?;
    let cluster_id = identity.map(|identity| identity.identity().cluster_id);
    Ok(ServerVerifier { provider: provider(), inner, cluster_id, admits_expired })
}

pub(super) fn settings_with(
    identity: Option<&NodeIdentity>,
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ClientConfig, PkiError> {
    // A server that is offered P-384 prefers it, which costs more than all the rest of a handshake. X25519 is as strong as the
    // nodes' ed25519 keys, and every release accepts it.
    let provider = CryptoProvider { kx_groups: vec![rustls::crypto::ring::kx_group::X25519], ..(*provider()).clone() };
    let builder = ClientConfig::builder_with_details(provider.into(), Arc::new(Clock))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(PkiError::Tls)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(certified_key(identity)?)),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The wall clock of `sys`, which is more reliable than the system's on a machine without a real-time clock.
#[derive(Debug)]
struct Clock;

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(std::time::Duration::from_millis(wall_ms())))
    }
}

/// Selects ring explicitly, because the process-wide default provider belongs to the embedding program.
pub(super) fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "the provider with post-quantum key exchange needs more than a C compiler to build")]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The trust anchors: the roots, plus any cross-signed successor in `node`'s own chain. This adds no trust, because a
/// root signed the successor. It helps a node that missed the end of a rotation and has only the old root on disk. That
/// node still accepts managers certified since, and learns the new root from them.
fn root_store(roots_pem: &str, node: Option<&NodeIdentity>) -> Result<Arc<RootCertStore>, PkiError> {
    let roots = pem::certificates(roots_pem, "root certificate")?;
    let mut store = RootCertStore::empty();
    for der in &roots {
        check_authority(der)?;
        store.add(der.clone()).map_err(PkiError::Tls)?;
    }
    for der in node.into_iter().flat_map(|node| node.chain().iter().skip(1)) {
        if check_authority(der).is_ok() && roots.iter().any(|root| is_signed_by(der, root)) {
            store.add(der.clone()).map_err(PkiError::Tls)?;
        }
    }
    Ok(Arc::new(store))
}

fn certified_key(identity: &NodeIdentity) -> Result<SingleCertAndKey, PkiError> {
    let key = CertifiedKey::new(identity.chain().to_vec(), identity.key().tls_signer()?);
    key.keys_match().map_err(PkiError::Tls)?;
    Ok(SingleCertAndKey::from(key))
}

fn host_name(name: &str) -> ServerName<'static> {
    let name = DnsName::try_from(name.to_owned()).expect("ids and role names are host names");
    ServerName::DnsName(name)
}

/// Returns the identity in a verified certificate, if it belongs to this swarm. A user-supplied root may also sign for
/// other swarms.
fn check_identity(leaf: &CertificateDer<'_>, cluster_id: Option<ClusterId>) -> Result<Identity, Error> {
    let identity = match identity_of(leaf) {
        Ok(identity) if cluster_id.is_none_or(|ours| ours == identity.cluster_id) => Ok(identity),
        Ok(_) => Err(PkiError::OtherSwarm),
        Err(error) => Err(error),
    };
    identity.map_err(|error| CertificateError::Other(OtherError(Arc::new(error))).into())
}

/// Implements the handshake signature methods of both rustls verifier traits by delegating to the provider. They check
/// that the peer holds its certificate's key.
macro_rules! signatures_by_provider {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

pub(super) use signatures_by_provider;

/// Wraps rustls' client verifier: accepts expired certificates and those of users, and adds [`check_identity`].
#[derive(Debug)]
struct ClientVerifier {
    provider: Arc<CryptoProvider>,
    inner: Arc<dyn ClientCertVerifier>,
    cluster_id: ClusterId,
}

impl ClientVerifier {
    fn new(identity: &NodeIdentity, roots_pem: &str) -> Result<Self, PkiError> {
        let inner = client_verifier(roots_pem, Some(identity))?;
        Ok(Self { provider: provider(), inner, cluster_id: identity.identity().cluster_id })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_length(end_entity, intermediates)?;
        if super::user::Claim::of(end_entity).is_some() {
            // The handshake proves that the client holds the key. The store says whose key it is.
            return Ok(ClientCertVerified::assertion());
        }
        let now = not_before_start(end_entity, intermediates, now);
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now);
        let verified = match verified {
            Err(error) if is_expiry(&error) => match last_second(end_entity, now) {
                Some(then) => self.inner.verify_client_cert(end_entity, intermediates, then)?,
                None => return Err(error),
            },
            other => other?,
        };
        check_identity(end_entity, Some(self.cluster_id))?;
        Ok(verified)
    }

    signatures_by_provider!();
}

/// Rejects an oversized chain before it is parsed. Path building tries every certificate at each step, so a few dozen
/// kilobytes from any peer could occupy this thread for seconds.
fn check_length(leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Error> {
    let bytes = leaf.len() + others.iter().map(|certificate| certificate.len()).sum::<usize>();
    match others.len() > MAX_INTERMEDIATES || bytes > MAX_CHAIN_BYTES {
        true => Err(Error::InvalidCertificate(CertificateError::BadEncoding)),
        false => Ok(()),
    }
}

/// The most certificates after the leaf. A real chain has at most a cross-signed root and the root itself.
pub(super) const MAX_INTERMEDIATES: usize = 3;
const MAX_CHAIN_BYTES: usize = 16 << 10;

/// Returns `now`, or the latest start date in the chain if that is later. Verifying at that time ignores the start dates.
///
/// The clock of a machine without a battery can be months behind, and would refuse every certificate that was renewed
/// meanwhile. A start date protects nothing here, because the swarm signs no certificate for later use.
pub(super) fn not_before_start(leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> UnixTime {
    let mut seconds = now.as_secs();
    for der in others.iter().chain([leaf]) {
        // The verifier refuses a certificate that it cannot read.
        if let Ok(certificate) = parse(der) {
            seconds = seconds.max(u64::try_from(certificate.validity().not_before.timestamp()).unwrap_or(0));
        }
    }
    UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds))
}

/// The last valid second of an expired leaf; `None` if the leaf has not expired. rustls reports expiry before it checks
/// signatures, so the caller must verify the chain again at this time.
fn last_second(leaf: &CertificateDer<'_>, now: UnixTime) -> Option<UnixTime> {
    let identity = identity_of(leaf).ok().filter(|identity| identity.is_expired(now.as_secs().saturating_mul(1000)))?;
    Some(UnixTime::since_unix_epoch(std::time::Duration::from_millis(identity.not_after_ms)))
}

/// Wraps rustls' server verifier and adds [`check_identity`].
#[derive(Debug)]
pub(super) struct ServerVerifier {
    provider: Arc<CryptoProvider>,
    inner: Arc<WebPkiServerVerifier>,
    /// Our swarm, once we belong to one.
    cluster_id: Option<ClusterId>,
    /// Lets expired certificates through, as [`ClientVerifier`] does.
    admits_expired: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_length(end_entity, intermediates)?;
        let now = not_before_start(end_entity, intermediates, now);
        let verify = |now| self.inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        let verified = match verify(now) {
            Err(error) if self.admits_expired && is_expiry(&error) => match last_second(end_entity, now) {
                Some(then) => verify(then)?,
                None => return Err(error),
            },
            other => other?,
        };
        check_identity(end_entity, self.cluster_id)?;
        Ok(verified)
    }

    signatures_by_provider!();
}

/// Accepts any certificate whose key the server holds.
#[derive(Debug)]
struct AnyServer {
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signatures_by_provider!();
}

fn is_expiry(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }))
}

#[cfg(test)]
mod tests;
