//! TLS to registries, which accepts the certificates that Docker does. ureq's own has no room for such rules.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
    StreamOwned,
};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};
use zeroize::Zeroizing;

use super::dial::time_left;
use super::error::{PullError, cannot};
use super::settings::PullSettings;
use crate::base::image::reference::bare_host;

/// Wraps a connection in TLS, if its URL asks for that.
#[derive(Debug)]
pub struct Tls {
    settings: Arc<PullSettings>,
    /// `HOST[:PORT]`.
    registry: String,
    is_insecure: bool,
    config: Arc<ClientConfig>,
}

impl Tls {
    pub fn new(settings: &Arc<PullSettings>, registry: &str, is_insecure: bool) -> Result<Self, PullError> {
        let config = Self::config(settings, registry, registry, is_insecure)?;
        Ok(Self { settings: settings.clone(), registry: registry.to_owned(), is_insecure, config })
    }

    /// An insecure registry's token server gets the password, so on another host it is checked unless it is listed too.
    fn config_for(&self, host: &str) -> Result<Arc<ClientConfig>, PullError> {
        let is_own = bare_host(host).eq_ignore_ascii_case(bare_host(&self.registry));
        match self.is_insecure && !is_own && !self.settings.is_insecure(host) {
            true => Self::config(&self.settings, &self.registry, host, false),
            false => Ok(self.config.clone()),
        }
    }

    fn config(
        settings: &PullSettings,
        registry: &str,
        host: &str,
        is_insecure: bool,
    ) -> Result<Arc<ClientConfig>, PullError> {
        let algorithms = provider().signature_verification_algorithms;
        let mut verifier = Verifier { is_insecure, roots: RootCertStore::empty(), trusted: Vec::new(), algorithms };
        if !is_insecure {
            verifier.trusted = rustls_native_certs::load_native_certs().certs;
            for path in
                BTreeSet::from([registry, host]).into_iter().flat_map(|it| settings.certificate_files(it, "crt"))
            {
                verifier.trusted.extend(certificates(&path)?);
            }
            verifier.roots.add_parsable_certificates(verifier.trusted.iter().cloned());
        }
        let builder = ClientConfig::builder_with_provider(provider().into()).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has cipher suites for each version");
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Arc::new(match settings.certificate_files(registry, "cert").first() {
            Some(path) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client_key(path)?))),
            None => builder.with_no_client_auth(),
        }))
    }
}

impl Connector<Box<dyn Transport>> for Tls {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails, plain: Option<Self::Out>) -> Result<Option<Self::Out>, ureq::Error> {
        let plain = match plain {
            Some(plain) if details.needs_tls() => plain,
            plain => return Ok(plain),
        };
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(|_| ureq::Error::Tls("its name is not valid"))?;
        let authority = details.uri.authority().map_or("", |it| it.as_str());
        let config = self.config_for(authority).map_err(io::Error::other)?;
        let mut connection = ClientConnection::new(config, name)?;
        let mut socket = TransportAdapter::new(plain, details.current_time.clone());
        socket.set_timeout(time_left(details));
        connection.complete_io(&mut socket)?;
        let buffers = LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Box::new(Encrypted { buffers, stream: StreamOwned::new(connection, socket) })))
    }
}

struct Encrypted {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, length: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        Ok(self.stream.write_all(&self.buffers.output()[..length])?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let length = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(length);
        Ok(length > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl std::fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encrypted").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Verifier {
    /// Nothing is checked.
    is_insecure: bool,
    roots: RootCertStore,
    /// The certificates of `roots`. A server may present one of them itself, although it is marked as a CA.
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.is_insecure {
            let parsed = ParsedCertificate::try_from(own)?;
            if self.trusted.iter().any(|it| it[..] == own[..]) {
                check_dates(own, now)?;
            } else {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.is_insecure {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => verify_tls12_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.is_insecure {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        use SignatureScheme::{ECDSA_NISTP521_SHA512, ED448, RSA_PKCS1_SHA1};
        let unchecked = [ECDSA_NISTP521_SHA512, ED448, RSA_PKCS1_SHA1].into_iter().filter(|_| self.is_insecure);
        self.algorithms.supported_schemes().into_iter().chain(unchecked).collect()
    }
}

#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but is the provider that skep has")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn check_dates(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    match now.as_secs().cast_signed() {
        now if now < parsed.validity().not_before.timestamp() => Err(CertificateError::NotValidYet),
        now if now > parsed.validity().not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PullError> {
    let found = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| PullError::Local(format!("{} holds no certificate in PEM", path.display())))
}

/// rustls would compare the keys too, but refuses a certificate without extensions, which servers accept.
fn client_key(path: &Path) -> Result<CertifiedKey, PullError> {
    let (chain, key_path) = (certificates(path)?, path.with_extension("key"));
    let key = PrivateKeyDer::from_pem_slice(&read(&key_path)?).ok();
    let unusable =
        |why| PullError::Local(format!("{} holds no usable key for {}: {why}", key_path.display(), path.display()));
    let key = key.ok_or_else(|| unusable("it is not in PEM, or has a passphrase"))?;
    let key = provider().key_provider.load_private_key(key).map_err(|_| unusable(KEY_TYPES))?;
    let certified =
        x509_parser::parse_x509_certificate(&chain[0]).ok().map(|(_, it)| it.tbs_certificate.subject_pki.raw);
    if key.public_key().is_some_and(|own| Some(&own[..]) != certified) {
        return Err(unusable("the certificate is for another key"));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, PullError> {
    let bytes = Zeroizing::new(std::fs::read(path).map_err(cannot(&format!("read {}", path.display())))?);
    // Editors on Windows begin a file with a byte order mark.
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec().into())
}

pub const KEY_TYPES: &str = "skep supports RSA from 2048 bits, P-256, P-384 and Ed25519, but not P-521 or SHA-1";
