//! Makes one attempt to deliver a message, by HTTP or SMTP. The outcome quotes neither the URL nor the answer.

use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, Body, Error, Proxy};

use super::endpoint::Endpoint;
use super::jobs::{Job, Outcome, Refusal};
use super::mail::Account;
use super::smtp::{self, SmtpError, Waits};
use skep_base::outbound::proxy::Proxies;
use skep_base::outbound::{self, tls};
use skep_base::types::receiver::{Format, Receiver};

/// The time limits of one attempt.
#[derive(Clone, Copy)]
pub struct Timeouts {
    /// The limit for a whole HTTP request.
    pub http: Duration,
    pub mail: Waits,
}

impl Timeouts {
    pub const STANDARD: Self = Self { http: Duration::from_secs(20), mail: Waits::RFC_5321 };
}

/// Delivers the job's message. It keeps the `timeouts`, even if the receiver's answer is slow or never ends.
pub fn send(job: &Job, proxies: &Proxies, timeouts: Timeouts) -> Outcome {
    if job.receiver.format == Format::Email {
        return send_mail(job, timeouts.mail).unwrap_or_else(Outcome::failed);
    }
    match send_http(job, proxies, timeouts.http) {
        Ok(response) if response.status().is_success() => outcome_of_success(job.receiver.format, response),
        Ok(response) => outcome_of_refusal(job.receiver.format, &response),
        Err(reason) => Outcome::failed(reason),
    }
}

/// Sends the message as an e-mail. An error is the reason to show to the operator.
fn send_mail(Job { receiver, message, .. }: &Job, waits: Waits) -> Result<Outcome, String> {
    let endpoint = Endpoint::parse(&receiver.url).map_err(|status| status.message)?;
    let mut account = Account::of(&endpoint).map_err(|status| status.message)?;
    let body = message.body(Format::Email).expect("only a heartbeat has no body");
    let mail = account.compose(&body.headers, &body.text, message.now, message.id);
    account.to.retain(|address| message.is_for(address.as_str()));
    let refusals = smtp::submit(&account, &mail, trust(receiver), waits).map_err(|error| match error {
        SmtpError::Io(error) => outbound::cannot_reach("the mail server", None, &Error::Io(error), describe_tls_error),
        error => error.to_string(),
    })?;
    if refusals.is_empty() {
        return Ok(Outcome::Sent);
    }
    let nobody_has_it = message.only_to.is_none() && refusals.len() == account.to.len();
    if nobody_has_it {
        // RFC 3463 keeps 5.7 for refusals by policy, such as "relay access denied".
        let is_denied = refusals.iter().any(|refusal| refusal.answer.contains(" 5.7."));
        let advice = if is_denied && account.credentials.is_none() { "; it may need a login" } else { "" };
        return Err(format!("{}{advice}", Refusal::describe_all(&refusals[..refusals.len().min(MAX_NAMED)])));
    }
    Ok(Outcome::SentExcept(refusals))
}

/// Returns a TLS configuration that trusts this host's root certificates, and those of the receiver's `--ca`.
fn trust(receiver: &Receiver) -> Arc<ClientConfig> {
    let roots = CertificateDer::pem_slice_iter(receiver.roots.as_deref().unwrap_or_default().as_bytes());
    Arc::new(tls::trusting(Some(roots.flatten().collect())).with_no_client_auth())
}

/// Sends the message as a POST, or a heartbeat as a GET. An error is the reason to show to the operator.
fn send_http(job: &Job, proxies: &Proxies, timeout: Duration) -> Result<Response<Body>, String> {
    let Job { receiver, message, .. } = job;
    let endpoint = Endpoint::parse(&receiver.url).map_err(|status| status.message)?;
    let authority = endpoint.uri.authority().map_or("", |authority| authority.as_str());
    let proxy = proxies.choose(authority, endpoint.is_plain())?;
    let agent = outbound::agent(trust(receiver), timeout);

    let url = request_url(&endpoint, receiver.format);
    let body = message.body(receiver.format);
    let mut request = if body.is_some() { Request::post(url) } else { Request::get(url) };
    for (name, value) in body.iter().flat_map(|body| &body.headers) {
        request = request.header(*name, value);
    }
    if let Some(login) = endpoint.authorization() {
        request = request.header("Authorization", login);
    }

    let response = match body {
        Some(body) => run(&agent, request.body(body.text), proxy.clone(), timeout),
        None => run(&agent, request.body(()), proxy.clone(), timeout),
    };
    response.map_err(|error| match error {
        Error::Io(_) | Error::Rustls(_) | Error::HostNotFound | Error::Timeout(_) => {
            outbound::cannot_reach("the receiver", proxy.as_ref(), &error, describe_tls_error)
        }
        Error::ConnectProxyFailed(_) => "the proxy does not connect to the receiver".to_owned(),
        _ => "the receiver's answer is not valid HTTP".to_owned(),
    })
}

/// Returns the receiver's URL without its login. For Discord, it adds `wait=true`.
///
/// Without that parameter, Discord reports success even if it fails to save the message (its API documentation,
/// "Execute Webhook").
fn request_url(endpoint: &Endpoint, format: Format) -> String {
    let mut url = endpoint.uri.to_string();
    let has_wait = endpoint.uri.query().is_some_and(|query| query.contains("wait="));
    if format == Format::Discord && !has_wait {
        url += if url.contains('?') { "&wait=true" } else { "?wait=true" };
    }
    url
}

fn run(
    agent: &Agent,
    request: Result<Request<impl AsSendBody>, ureq::http::Error>,
    proxy: Option<Proxy>,
    timeout: Duration,
) -> Result<Response<Body>, Error> {
    agent.run(agent.configure_request(request?).proxy(proxy).timeout_global(Some(timeout)).build())
}

/// Describes a TLS error in skep's own words, because the messages of rustls would name the receiver's host.
fn describe_tls_error(error: &rustls::Error) -> String {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidForName, NotValidForNameContext};
    match error {
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => "its certificate has expired",
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "its certificate is for another name"
        }
        rustls::Error::InvalidCertificate(_) => {
            "its certificate is not trusted; for a private root, add it again with --ca"
        }
        _ => "the TLS handshake failed",
    }
    .to_owned()
}

/// Returns the outcome for an HTTP status of 2xx.
///
/// A heartbeat can still have failed. Healthchecks.io answers 200 even if it ignores a ping, and only its body says so.
fn outcome_of_success(format: Format, mut response: Response<Body>) -> Outcome {
    if format != Format::Heartbeat {
        return Outcome::Sent;
    }
    let mut start = Vec::new();
    // Ignore an error while reading the body. The heartbeat then counts as sent, as the status says.
    let _ = response.body_mut().as_reader().take(32).read_to_end(&mut start);
    match start.trim_ascii() {
        b"OK (not found)" => Outcome::failed("the receiver has no such check"),
        b"OK (rate limited)" => Outcome::failed("the receiver limits the rate of pings"),
        _ => Outcome::Sent,
    }
}

/// Returns the outcome for any status other than 2xx, with advice on what to check.
fn outcome_of_refusal(format: Format, response: &Response<Body>) -> Outcome {
    let status = response.status();
    let advice = match status.as_u16() {
        300..400 => "; skep follows no redirect",
        400 | 403 if format == Format::Telegram => "; check chat_id, and that the bot may write to that chat",
        400 | 405 | 415 | 422 => "; it may need another --type",
        401 | 403 => "; check the login or token in the URL",
        404 | 410 => "; the URL is wrong or was revoked",
        _ => "",
    };
    let status_line = format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or_default());
    Outcome::Failed {
        reason: format!("the receiver answered {}{advice}", status_line.trim_end()),
        retry_after_ms: retry_after_ms(response),
    }
}

/// Returns the pause that the receiver asks for before the next request.
///
/// The header `X-RateLimit-Reset-After` is preferred, because Discord always gives it in seconds (its API
/// documentation, "Rate Limits"). Discord has sent `Retry-After` in milliseconds if the URL has no API version.
fn retry_after_ms(response: &Response<Body>) -> Option<u64> {
    let headers = response.headers();
    let value = headers.get("X-RateLimit-Reset-After").or_else(|| headers.get("Retry-After"))?;
    let seconds: f64 = value.to_str().ok()?.parse().ok()?;
    Some((seconds * 1000.0).ceil() as u64)
}

/// The reason of a failure names at most this many recipients.
const MAX_NAMED: usize = 3;
