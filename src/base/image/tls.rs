//! The roots and the client certificate for a registry, from `certs.d`.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use zeroize::Zeroizing;

use super::error::{PullError, cannot};
use super::settings::PullSettings;
use crate::outbound::dial::bare_host;
use crate::outbound::tls::{Trust, provider, trusting};
use crate::text;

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

    fn config(
        settings: &PullSettings,
        registry: &str,
        host: &str,
        is_insecure: bool,
    ) -> Result<Arc<ClientConfig>, PullError> {
        let mut roots = Vec::new();
        if !is_insecure {
            for name in BTreeSet::from([registry, host]) {
                for path in settings.certificate_files(name, "crt") {
                    roots.extend(certificates(&path)?);
                }
            }
        }
        let builder = trusting((!is_insecure).then_some(roots));
        Ok(Arc::new(match settings.certificate_files(registry, "cert").first() {
            Some(path) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client_key(path)?))),
            None => builder.with_no_client_auth(),
        }))
    }
}

impl Trust for Tls {
    /// An insecure registry's token server gets the password, so on another host it is checked unless it is listed too.
    fn config_for(&self, host: &str) -> io::Result<Arc<ClientConfig>> {
        let is_own = bare_host(host).eq_ignore_ascii_case(bare_host(&self.registry));
        match self.is_insecure && !is_own && !self.settings.is_insecure(host) {
            true => Self::config(&self.settings, &self.registry, host, false).map_err(io::Error::other),
            false => Ok(self.config.clone()),
        }
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PullError> {
    let found = CertificateDer::pem_slice_iter(read_pem(path)?.as_bytes()).collect::<Result<Vec<_>, _>>();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| PullError::Local(format!("{} holds no certificate in PEM", path.display())))
}

/// rustls would compare the keys too, but refuses a certificate without extensions, which servers accept.
fn client_key(path: &Path) -> Result<CertifiedKey, PullError> {
    let chain = certificates(path)?;
    let key_path = path.with_extension("key");
    let key = PrivateKeyDer::from_pem_slice(read_pem(&key_path)?.as_bytes()).ok();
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

fn read_pem(path: &Path) -> Result<Zeroizing<String>, PullError> {
    let bytes = Zeroizing::new(std::fs::read(path).map_err(cannot(&format!("read {}", path.display())))?);
    text::pem(&bytes).map_err(|why| PullError::Local(format!("{} is not in PEM: {why}", path.display())))
}

pub const KEY_TYPES: &str = "skep supports RSA from 2048 bits, P-256, P-384 and Ed25519, but not P-521 or SHA-1";
