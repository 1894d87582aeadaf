//! The certificates of users, and how a user's client trusts the managers.
//!
//! A user's certificate is self-signed: CN is the user's name, OU is [`UNIT`], and O the swarm. It proves only that the
//! client holds a key. The user's record pins that key, so the key depends on no root and outlives every rotation. It
//! cannot pass for a node's, which needs a root's signature and another OU.
//!
//! The client knows the roots of the day on which its key was made. Each root has cross-signed its successor, and a manager
//! presents those certificates after its own chain ([`with_successions`]). The client follows them to the present root.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, ServerConfig, SignatureScheme};
use x509_parser::oid_registry;

use super::identity::{is_signed_by, key_digest, only, parse};
use super::tls::{self, signatures_by_provider};
use super::{PkiError, PrivateKey, ca, pem};
use crate::sys::entropy::Entropy;
use crate::types::duration::short_duration;
use crate::types::user::is_name;
use crate::types::{ClusterId, Role, Timestamp};

/// The most rotations of the root that a client can follow. They must fit into a handshake.
pub const MAX_SUCCESSIONS: usize = 16;
const UNIT: &str = "swarm-user";
const WHAT: &str = "user certificate";
const WARNING_MS: u64 = 14 * 86_400_000;

/// What a user's certificate says. A manager believes only the key, and only after a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub name: String,
    pub cluster_id: ClusterId,
    /// The digest of the public key.
    pub key: String,
    pub made: Timestamp,
    pub expires: Timestamp,
}

impl Claim {
    /// `None` for every certificate that is not a user's.
    pub fn of(der: &[u8]) -> Option<Self> {
        let certificate = parse(der).ok()?;
        only(&certificate, &oid_registry::OID_X509_ORGANIZATIONAL_UNIT).filter(|unit| *unit == UNIT)?;
        let time = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1000);
        let validity = certificate.validity();
        Some(Self {
            name: only(&certificate, &oid_registry::OID_X509_COMMON_NAME).filter(|name| is_name(name))?.to_owned(),
            cluster_id: only(&certificate, &oid_registry::OID_X509_ORGANIZATION_NAME)?.parse().ok()?,
            key: key_digest(&certificate),
            made: Timestamp(time(validity.not_before.timestamp()).saturating_add(ca::BACKDATED_MS)),
            expires: Timestamp(time(validity.not_after.timestamp())),
        })
    }

    pub fn of_pem(certificate_pem: &str) -> Result<Self, PkiError> {
        Self::of(&pem::certificates(certificate_pem, WHAT)?[0]).ok_or(PkiError::Unreadable { what: WHAT })
    }

    /// A warning in the last two weeks of the key, or in the last quarter of a shorter life.
    pub fn expiry_warning(&self, now_ms: u64) -> Option<String> {
        let left_ms = self.expires.0.checked_sub(now_ms)?;
        (left_ms < WARNING_MS.min(self.expires.0.saturating_sub(self.made.0) / 4)).then(|| {
            let name = &self.name;
            let left = short_duration(left_ms);
            format!("the key of user {name} expires in {left}; an admin makes a new one with `skep user renew {name}`")
        })
    }
}

/// Makes the certificate (PEM) for a user's key.
pub fn certify(
    key: &PrivateKey,
    name: &str,
    cluster: ClusterId,
    now_ms: u64,
    ttl: Duration,
    entropy: &mut dyn Entropy,
) -> Result<String, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = ca::name(&[
        (DnType::OrganizationName, &cluster.to_string()),
        (DnType::OrganizationalUnitName, UNIT),
        (DnType::CommonName, name),
    ]);
    params.serial_number = Some(ca::serial(entropy));
    params.is_ca = IsCa::ExplicitNoCa;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    (params.not_before, params.not_after) = ca::validity_at(now_ms, ttl)?;
    Ok(params.self_signed(&key.signer()).map_err(ca::signing)?.pem())
}

/// The settings of a user's client. They accept only a manager of the swarm that the certificate names.
pub fn client_config(certificate_pem: &str, key_pem: &str, roots_pem: &str) -> Result<Arc<ClientConfig>, PkiError> {
    let cluster_id = Claim::of_pem(certificate_pem)?.cluster_id;
    let key = PrivateKey::from_pem(key_pem, "user key")?;
    let own = CertifiedKey::new(pem::certificates(certificate_pem, WHAT)?, key.tls_signer()?);
    own.keys_match().map_err(|_| PkiError::KeyMismatch { what: "user" })?;
    let roots = pem::certificates(roots_pem, "root certificate")?;
    let verifier = ManagerVerifier { provider: tls::provider(), roots, cluster_id };
    let mut config = tls::settings_with(None, Arc::new(verifier))?;
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
    // Nodes always send a server name. Without one, the manager presents the successions.
    config.enable_sni = false;
    Ok(Arc::new(config))
}

/// Returns the cross-signed certificates (PEM) of the roots that the swarm has had.
pub type Successions = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

/// `server`, with `successions` after its chain for a user's client. A node would refuse so long a chain.
pub fn with_successions(server: &ServerConfig, successions: Successions) -> Arc<ServerConfig> {
    let mut config = server.clone();
    config.cert_resolver = Arc::new(LongChain { own: server.cert_resolver.clone(), successions });
    Arc::new(config)
}

struct LongChain {
    own: Arc<dyn ResolvesServerCert>,
    successions: Successions,
}

impl std::fmt::Debug for LongChain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LongChain").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for LongChain {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_node = hello.server_name().is_some();
        let own = self.own.resolve(hello)?;
        if is_node {
            return Some(own);
        }
        let mut long = CertifiedKey::clone(&own);
        long.cert.extend((self.successions)().iter().filter_map(|it| pem::certificates(it, "root").ok()).flatten());
        Some(Arc::new(long))
    }
}

/// No known root leads to the server's certificate.
#[derive(Debug, thiserror::Error)]
#[error("this manager is not of the swarm that the user's key was made for, or the key's root is too old")]
pub(super) struct ForeignManager;

impl ForeignManager {
    pub const HINT: &str = "check the context's addresses; if they are right, an admin of that swarm makes a key with \
                            `skep user add` or `skep user renew`";
}

#[derive(Debug)]
struct ManagerVerifier {
    provider: Arc<CryptoProvider>,
    roots: Vec<CertificateDer<'static>>,
    cluster_id: ClusterId,
}

impl ManagerVerifier {
    /// The authority (PEM) that has signed `leaf`: a known root, or a successor of one among `presented`.
    fn issuer(&self, leaf: &[u8], presented: &[CertificateDer<'_>]) -> Option<String> {
        let presented = presented.iter().take(MAX_SUCCESSIONS + tls::MAX_INTERMEDIATES);
        let mut unproven: Vec<&[u8]> = presented.filter(|it| ca::check_authority(it).is_ok()).map(|it| &**it).collect();
        let mut trusted: Vec<&[u8]> = self.roots.iter().map(|it| &**it).collect();
        while let Some(authority) = trusted.pop() {
            if is_signed_by(leaf, authority) {
                return Some(pem::encode("CERTIFICATE", authority).to_string());
            }
            trusted.extend(unproven.extract_if(.., |it| is_signed_by(it, authority)));
        }
        None
    }
}

impl ServerCertVerifier for ManagerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let foreign = || Error::from(CertificateError::Other(OtherError(Arc::new(ForeignManager))));
        let issuer = self.issuer(end_entity, intermediates).ok_or_else(foreign)?;
        let verifier = tls::server_verifier(&issuer, None, false).map_err(|_| foreign())?;
        let verified = verifier.verify_server_cert(end_entity, &[], &tls::manager_name(), ocsp_response, now)?;
        match super::identity_of(end_entity) {
            Ok(it) if it.role == Role::Manager && it.cluster_id == self.cluster_id => Ok(verified),
            _ => Err(foreign()),
        }
    }

    signatures_by_provider!();
}

#[cfg(test)]
mod tests {
    use rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;
    use crate::pki::testing::{CLUSTER, HOUR, NODE, manager, member, root, succeeding};
    use crate::pki::{Class, NodeIdentity, RootCa, Trust, classify, explain, generate_key, signing_request};
    use crate::sys::entropy::SeededEntropy;
    use crate::sys::time::wall_ms;

    fn certificate(key: &PrivateKey, name: &str, ttl: Duration) -> String {
        certify(key, name, CLUSTER, wall_ms(), ttl, &mut SeededEntropy::new(1)).unwrap()
    }

    fn key(seed: u64) -> PrivateKey {
        generate_key(&mut SeededEntropy::new(seed))
    }

    fn user(root: &RootCa) -> Arc<ClientConfig> {
        client_config(&certificate(&key(50), "ci", HOUR), &key(50).to_pem(), root.certificate_pem()).unwrap()
    }

    fn server(node: &NodeIdentity, root: &RootCa, successions: Vec<String>) -> Arc<ServerConfig> {
        with_successions(
            &tls::server_config(node, root.certificate_pem()).unwrap(),
            Arc::new(move || successions.clone()),
        )
    }

    /// Returns the certificates that the server has seen, or the first error of either side.
    fn meet(client: Arc<ClientConfig>, server: Arc<ServerConfig>) -> Result<Vec<CertificateDer<'static>>, String> {
        let mut client = Connection::from(ClientConnection::new(client, tls::manager_name()).unwrap());
        let mut server = Connection::from(ServerConnection::new(server).unwrap());
        let pass = |from: &mut Connection, to: &mut Connection| {
            let mut bytes = Vec::new();
            while from.wants_write() {
                from.write_tls(&mut bytes).unwrap();
            }
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                to.read_tls(&mut rest).unwrap();
                to.process_new_packets().map_err(|error| explain(&error).0)?;
            }
            Ok::<_, String>(!bytes.is_empty())
        };
        while pass(&mut client, &mut server)? | pass(&mut server, &mut client)? {}
        Ok(server.peer_certificates().unwrap().to_vec())
    }

    #[test]
    fn a_user_is_no_node_even_under_a_nodes_name() {
        let root = root(1);
        let name = NODE.to_string();
        let pem = certificate(&key(50), &name, HOUR);
        let client = client_config(&pem, &key(50).to_pem(), root.certificate_pem()).unwrap();
        let seen = meet(client, server(&manager(&root, NODE, wall_ms()), &root, Vec::new())).unwrap();
        assert_eq!(Claim::of(&seen[0]).unwrap().name, name);
        assert_eq!(classify(Some(&seen), wall_ms()), Class::None);
        assert!(NodeIdentity::new(&pem, key(50)).is_err());
        // The check of the chain that every release makes first.
        let released = tls::client_verifier(root.certificate_pem(), None).unwrap();
        assert!(released.verify_client_cert(&seen[0], &[], UnixTime::now()).is_err());
        assert!(Claim::of_pem(manager(&root, NODE, wall_ms()).chain_pem()).is_err());
    }

    #[test]
    fn a_users_certificate_is_of_no_use_without_its_key() {
        let root = root(1);
        let pem = certificate(&key(50), "ci", HOUR);
        assert!(client_config(&pem, &key(51).to_pem(), root.certificate_pem()).is_err());
        let mut client = (*user(&root)).clone();
        let mismatched = CertifiedKey::new(pem::certificates(&pem, WHAT).unwrap(), key(51).tls_signer().unwrap());
        client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(mismatched));
        assert!(meet(client.into(), server(&manager(&root, NODE, wall_ms()), &root, Vec::new())).is_err());
    }

    #[test]
    fn a_user_accepts_only_a_manager_of_its_swarm() {
        let ours = root(1);
        let theirs = root(2);
        let now_ms = wall_ms();
        let request = signing_request(&key(3)).unwrap();
        let entropy = &mut SeededEntropy::new(4);
        let worker = ours.sign_request(&request, NODE, Role::Worker, CLUSTER, now_ms, HOUR, entropy).unwrap();
        for (node, root, words) in [
            (manager(&theirs, NODE, now_ms), &theirs, "not of the swarm"),
            (member(&ours, key(3), NODE, ClusterId(9), now_ms), &ours, "not of the swarm"),
            (NodeIdentity::new(&worker, key(3)).unwrap(), &ours, "another node"),
            (manager(&ours, NODE, now_ms - 7_200_000), &ours, "expired"),
        ] {
            let error = meet(user(&ours), server(&node, root, vec![root.certificate_pem().to_owned()])).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn a_user_follows_the_rotations_that_a_manager_presents_and_nodes_are_spared_them() {
        let roots: Vec<_> = (0..=MAX_SUCCESSIONS as u64).map(root).collect();
        let sign = |pair: &[RootCa]| pair[0].cross_sign(&pair[1], &mut SeededEntropy::new(1)).unwrap();
        let successions: Vec<_> = roots.windows(2).map(sign).collect();
        let last = &roots[MAX_SUCCESSIONS];
        // A further rotation is under way.
        let node = manager(&succeeding(last, root(99)), NODE, wall_ms());
        for known in [&roots[0], &roots[7], last] {
            meet(user(known), server(&node, last, successions.clone())).unwrap();
        }
        let with_gap = [&successions[..3], &successions[4..]].concat();
        assert!(meet(user(&roots[0]), server(&node, last, with_gap)).unwrap_err().contains("too old"));
        let peer = tls::client_config(Some(&node), Trust::Roots(last.certificate_pem().to_owned())).unwrap();
        meet(peer, server(&node, last, successions.clone())).unwrap();
        // A key that is made after a rotation trusts no former root.
        let former = manager(&roots[15], NODE, wall_ms());
        assert!(meet(user(last), server(&former, &roots[15], successions)).unwrap_err().contains("not of the swarm"));
    }

    #[test]
    fn the_warning_begins_two_weeks_or_a_quarter_of_the_life_before_the_end() {
        for (ttl_h, quiet_h, warned_h) in [(365 * 24, 15 * 24, 13 * 24), (8, 3, 1)] {
            let claim = Claim::of_pem(&certificate(&key(50), "ci", HOUR * ttl_h)).unwrap();
            let warning = |hours: u64| claim.expiry_warning(claim.expires.0 - hours * 3_600_000);
            assert_eq!(warning(quiet_h), None);
            assert!(warning(warned_h).unwrap().contains("`skep user renew ci`"));
        }
    }
}
