//! HTTP to one registry and the servers that it points to: redirects, timeouts, and errors in words.

use std::sync::Arc;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError};
use ureq::http::{Method, Request, Uri};
use ureq::{Agent, AsSendBody, Body, Proxy};

use super::error::{PullError, printable};
use super::settings::{Endpoint, PullSettings};
use super::tls::{KEY_TYPES, Tls};
use crate::outbound::dial::port;
use crate::outbound::proxy::Proxies;
use crate::outbound::{self, is_cut};
use crate::sys::time::{Instant, monotonic};

pub type Response = ureq::http::Response<Body>;

pub struct Transport {
    agent: Agent,
    proxies: Proxies,
    /// Whether plain HTTP is allowed.
    pub is_insecure: bool,
    pub deadline: Option<Instant>,
}

impl Transport {
    pub fn new(
        settings: &Arc<PullSettings>,
        endpoint: &Endpoint,
        deadline: Option<Instant>,
        stall_timeout: Duration,
    ) -> Result<Self, PullError> {
        let is_insecure = settings.is_insecure(&endpoint.host);
        let agent = outbound::agent(Tls::new(settings, &endpoint.host, is_insecure)?, stall_timeout);
        Ok(Self { agent, proxies: settings.proxies.clone(), is_insecure: is_insecure || endpoint.is_plain, deadline })
    }

    /// GET or HEAD, following redirects. `authorization` is asked for each URL. Also returns the last URL.
    pub fn fetch(
        &self,
        method: &Method,
        url: &Uri,
        headers: &[(&str, &str)],
        authorization: &dyn Fn(&Uri) -> Option<String>,
    ) -> Result<(Response, Uri), PullError> {
        let mut current = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let authorization = authorization(&current);
            let authorization = authorization.as_deref();
            let headers: Vec<_> =
                headers.iter().copied().chain(authorization.map(|it| ("Authorization", it))).collect();
            let response = self.send(method, &current, &headers, ())?;
            match header(&response, "Location") {
                Some(location) if response.status().is_redirection() => current = join(&current, location)?,
                _ => return Ok((response, current)),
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
            let hint = "list the registry under `insecure-registries` in /etc/skep/registries.json to allow that";
            return Err(PullError::Invalid(format!("the registry points to {host} by plain HTTP; {hint}")));
        }
        let request = Request::builder().method(method).uri(url);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request =
            request.body(body).map_err(|_| PullError::Invalid(format!("the token for {host} is malformed")))?;
        let left = self.deadline.map(|deadline| deadline.since(monotonic()).max(Duration::from_millis(1)));
        let proxy = self.proxies.choose(host, is_plain(url)).map_err(PullError::Local)?;
        let request = self.agent.configure_request(request).timeout_global(left).proxy(proxy.clone());
        self.agent.run(request.build()).map_err(|error| failure(host, proxy.as_ref(), &error))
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
    outbound::join(base, location)
        .ok_or_else(|| PullError::Invalid(format!("{} points to a malformed URL", host(base))))
}

/// `HOST[:PORT]`. Messages name only this part, because the query of a URL may hold a signature.
pub fn host(url: &Uri) -> &str {
    url.authority().map_or("", |authority| authority.as_str())
}

pub fn is_plain(url: &Uri) -> bool {
    url.scheme_str() != Some("https")
}

/// What may see a token or a password: the scheme, the host and the port.
pub fn origin(url: &Uri) -> String {
    format!("{}://{}:{}", url.scheme_str().unwrap_or_default(), url.host().unwrap_or_default(), port(url))
}

pub fn unreachable(host: &str, error: &ureq::Error) -> PullError {
    failure(host, None, error)
}

fn failure(host: &str, proxy: Option<&Proxy>, error: &ureq::Error) -> PullError {
    let why = outbound::cannot_reach(host, proxy, error, |error| tls_failure(host, error));
    if is_cut(error) { PullError::Transient { why, pause: None } } else { PullError::Unreachable(why) }
}

fn tls_failure(host: &str, error: &rustls::Error) -> String {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    let certs_dir = format!("/etc/skep/certs.d/{host}");
    match error {
        InvalidCertificate(CertificateError::UnknownIssuer) => format!(
            "its certificate is from an unknown CA; put the CA in {certs_dir}/ca.crt on each node, or install ca-certificates"
        ),
        InvalidCertificate(CertificateError::Other(why)) => format!(
            "its certificate is refused ({why}); if it is self-signed, copy it to {certs_dir}/ca.crt on each node"
        ),
        InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => format!("its certificate or its CA has an unsupported key or signature; {KEY_TYPES}"),
        AlertReceived(AlertDescription::HandshakeFailure) => {
            format!("it ends the TLS handshake, as for a missing client certificate or a type of key; {KEY_TYPES}")
        }
        AlertReceived(AlertDescription::CertificateRequired) => {
            format!("it wants a client certificate; put client.cert and client.key in {certs_dir} on each node")
        }
        InvalidMessage(_) => format!(
            r#"it does not speak TLS; to allow that, put {{"insecure-registries": ["{host}"]}} in /etc/skep/registries.json on each node"#
        ),
        error => printable(&error.to_string()),
    }
}

const MAX_REDIRECTS: usize = 10;
