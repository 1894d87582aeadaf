//! HTTP to one registry and the servers that it points to: TLS, proxies, redirects and timeouts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use ureq::http::{Method, Request, Uri};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use ureq::{Agent, AsSendBody, Body};
use zeroize::Zeroizing;

use super::error::{PullError, cannot, printable};
use super::settings::{Endpoint, Settings, is_loopback};
use crate::base::sys::error::describe;
use crate::base::sys::time::{Instant, monotonic};

pub type Response = ureq::http::Response<Body>;

pub struct Transport {
    agent: Agent,
    /// Whether plain HTTP is allowed.
    pub is_insecure: bool,
    pub deadline: Option<Instant>,
}

impl Transport {
    pub fn new(settings: &Settings, endpoint: &Endpoint, deadline: Option<Instant>) -> Result<Self, PullError> {
        let is_insecure = settings.is_insecure(&endpoint.host);
        let config = Agent::config_builder()
            .tls_config(tls_config(settings, &endpoint.host, is_insecure)?)
            .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
            .http_status_as_error(false)
            // ureq would drop `Authorization` even on a redirect to the same server.
            .max_redirects(0)
            .timeout_resolve(Some(CONNECT_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_recv_response(Some(STALL_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT))
            .timeout_per_write(Some(STALL_TIMEOUT));
        Ok(Self { agent: config.build().new_agent(), is_insecure: is_insecure || endpoint.is_plain, deadline })
    }

    /// GET or HEAD, following redirects. Only the origin of `url` gets `authorization`. Also returns the last URL.
    pub fn fetch(
        &self,
        method: &Method,
        url: &Uri,
        headers: &[(&str, &str)],
        authorization: Option<&str>,
    ) -> Result<(Response, Uri), PullError> {
        let mut current = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let authorization = authorization.filter(|_| is_same_origin(url, &current));
            let headers = Vec::from_iter(headers.iter().copied().chain(authorization.map(|it| ("Authorization", it))));
            let response = self.send(method, &current, &headers, ())?;
            match header(&response, "Location").filter(|_| response.status().is_redirection()) {
                Some(location) => current = join(&current, location)?,
                None => return Ok((response, current)),
            }
        }
        Err(PullError::Invalid(format!("{} redirects more than {MAX_REDIRECTS} times", host(url))))
    }

    /// One request, whose redirect is not followed.
    pub fn send(
        &self,
        method: &Method,
        url: &Uri,
        headers: &[(&str, &str)],
        body: impl AsSendBody,
    ) -> Result<Response, PullError> {
        let host = host(url);
        if is_plain(url) && !self.is_insecure {
            return Err(PullError::Invalid(format!("the registry points to {host} by plain HTTP; {INSECURE_HINT}")));
        }
        let request = Request::builder().method(method).uri(url);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request =
            request.body(body).map_err(|_| PullError::Invalid(format!("the token for {host} is malformed")))?;
        let left = self.deadline.map(|deadline| deadline.since(monotonic()).max(Duration::from_millis(1)));
        let mut request = self.agent.configure_request(request).timeout_global(left);
        if is_loopback(host) {
            request = request.proxy(None);
        }
        self.agent.run(request.build()).map_err(|error| unreachable(host, &error))
    }
}

pub fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// The whole body, which came from `host`.
pub fn read_body(response: &mut Response, host: &str, limit_bytes: u64) -> Result<Vec<u8>, PullError> {
    // ureq refuses a body that reaches its limit.
    response.body_mut().with_config().limit(limit_bytes + 1).read_to_vec().map_err(|error| match error {
        ureq::Error::BodyExceedsLimit(_) => {
            PullError::Invalid(format!("{host} sent more than the {limit_bytes} bytes that are allowed"))
        }
        error => unreachable(host, &error),
    })
}

/// Resolves a `Location` or a realm.
pub fn join(base: &Uri, location: &str) -> Result<Uri, PullError> {
    let (scheme, host) = (base.scheme_str().unwrap_or("https"), host(base));
    let url = match location {
        _ if location.split_once("://").is_some_and(|(it, _)| !it.contains(['/', '?'])) => location.to_owned(),
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{scheme}://{host}{location}"),
        _ => format!("{scheme}://{host}{}/{location}", base.path().rsplit_once('/').unwrap_or_default().0),
    };
    let is_usable = |url: &Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|it| !it.as_str().contains('@'))
    };
    url.parse().ok().filter(is_usable).ok_or_else(|| PullError::Invalid(format!("{host} points to a malformed URL")))
}

/// `HOST[:PORT]`. Messages name only this part, because the query of a URL may hold a signature.
pub fn host(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

pub fn is_plain(url: &Uri) -> bool {
    url.scheme_str() != Some("https")
}

pub fn is_same_origin(one: &Uri, other: &Uri) -> bool {
    let port = |url: &Uri| url.port_u16().unwrap_or(if is_plain(url) { 80 } else { 443 });
    one.scheme() == other.scheme() && one.host() == other.host() && port(one) == port(other)
}

pub fn unreachable(host: &str, error: &ureq::Error) -> PullError {
    let tls = match error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(error) => error.get_ref().and_then(|inner| inner.downcast_ref()),
        _ => None,
    };
    let certs_dir = format!("/etc/skep/certs.d/{host}");
    let why = match (tls, error) {
        (Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)), _) => {
            format!(
                "its certificate is from an unknown CA; put the CA in {certs_dir}/ca.crt, or install ca-certificates"
            )
        }
        (Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(why))), _) => {
            format!("its certificate is refused ({why}); give it one that a separate CA has signed, or {INSECURE_HINT}")
        }
        (Some(rustls::Error::InvalidMessage(_)), _) => format!("it does not speak TLS; {INSECURE_HINT}"),
        (Some(rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRequired)), _) => {
            format!("it wants a client certificate; put client.cert and client.key in {certs_dir}")
        }
        (Some(error), _) => printable(&error.to_string()),
        (_, ureq::Error::Timeout(_)) => "it did not answer in time".to_owned(),
        (_, ureq::Error::Io(error)) => describe(error),
        (_, error) => printable(&error.to_string()),
    };
    PullError::Unreachable(format!("cannot reach {host}: {why}"))
}

fn tls_config(settings: &Settings, host: &str, is_insecure: bool) -> Result<TlsConfig, PullError> {
    let mut roots = Vec::new();
    if !is_insecure {
        roots.extend(rustls_native_certs::load_native_certs().certs);
        for path in settings.certificate_files(host, "crt") {
            roots.extend(certificates(&path)?);
        }
    }
    let client = settings.certificate_files(host, "cert").first().map(|path| client_certificate(path)).transpose()?;
    let config = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(provider()))
        .root_certs(RootCerts::Specific(Arc::new(for_ureq(&roots))))
        .client_cert(client)
        .disable_verification(is_insecure);
    Ok(config.build())
}

#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but is the provider that skep has")]
pub fn provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PullError> {
    let found = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| PullError::Local(format!("{} holds no certificate in PEM", path.display())))
}

fn client_certificate(path: &Path) -> Result<ClientCert, PullError> {
    let (chain, key_path) = (certificates(path)?, path.with_extension("key"));
    let pem = Zeroizing::new(read(&key_path)?);
    // ureq panics at a key that rustls refuses.
    let is_usable = PrivateKeyDer::from_pem_slice(&pem)
        .is_ok_and(|key| rustls::sign::CertifiedKey::from_der(chain.clone(), key, &provider()).is_ok());
    let key = PrivateKey::from_pem(&pem).ok().filter(|_| is_usable);
    let why = || PullError::Local(format!("{} holds no usable key for {}", key_path.display(), path.display()));
    Ok(ClientCert::new_with_certs(&for_ureq(&chain), key.ok_or_else(why)?))
}

fn for_ureq(certificates: &[CertificateDer<'_>]) -> Vec<Certificate<'static>> {
    certificates.iter().map(|der| Certificate::from_der(der).to_owned()).collect()
}

fn read(path: &Path) -> Result<Vec<u8>, PullError> {
    std::fs::read(path).map_err(cannot(&format!("read {}", path.display())))
}

const INSECURE_HINT: &str = "list the registry under `insecure-registries` in /etc/skep/registries.json to allow that";
const MAX_REDIRECTS: usize = 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A caching mirror may be silent while it fetches a blob itself.
const STALL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 60 });
