//! One request to a receiver. Its outcome quotes neither the URL nor the answer.

use std::io::{ErrorKind, Read as _};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, Body, Error, Proxy};

use super::endpoint::Endpoint;
use super::jobs::{Job, Outcome};
use super::mail::Account;
use super::smtp::{self, SmtpError};
use crate::base::outbound::proxy::Proxies;
use crate::base::outbound::{self, tls};
use crate::base::sys::entropy::{Entropy as _, OsEntropy};
use crate::base::types::receiver::{Format, Receiver};

/// Returns within `timeout`, however slowly or endlessly the receiver answers.
pub fn send(job: &Job, proxies: &Proxies, timeout: Duration) -> Outcome {
    if job.receiver.format == Format::Email {
        return send_mail(job, timeout).map_or_else(Outcome::failed, |()| Outcome::Sent);
    }
    request(job, proxies, timeout).map_or_else(Outcome::failed, |response| judge(job.receiver.format, response))
}

fn send_mail(Job { receiver, message, .. }: &Job, timeout: Duration) -> Result<(), String> {
    let endpoint = Endpoint::parse(&receiver.url).map_err(|status| status.message)?;
    let account = Account::of(&endpoint).map_err(|status| status.message)?;
    let body = message.body(Format::Email).expect("only a heartbeat has no body");
    let mail = account.compose(&body.headers, &body.text, message.now, OsEntropy.next_u128());
    smtp::submit(&account, &mail, trust(receiver), timeout).map_err(|error| match error {
        SmtpError::Io(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => {
            "the mail server did not answer in time; its port may be blocked, or need smtps://".to_owned()
        }
        SmtpError::Io(error) => outbound::cannot_reach("the mail server", None, &Error::Io(error), of_tls),
        error => error.to_string(),
    })
}

fn trust(receiver: &Receiver) -> Arc<ClientConfig> {
    let roots = CertificateDer::pem_slice_iter(receiver.roots.as_deref().unwrap_or_default().as_bytes());
    Arc::new(tls::trusting(Some(roots.flatten().collect())).with_no_client_auth())
}

fn request(
    Job { receiver, message, .. }: &Job,
    proxies: &Proxies,
    timeout: Duration,
) -> Result<Response<Body>, String> {
    let endpoint = Endpoint::parse(&receiver.url).map_err(|status| status.message)?;
    let proxy = proxies.choose(endpoint.uri.authority().map_or("", |it| it.as_str()), endpoint.is_plain())?;
    let agent = outbound::agent(trust(receiver), timeout);
    let mut url = endpoint.uri.to_string();
    if receiver.format == Format::Discord && !endpoint.uri.query().is_some_and(|it| it.contains("wait=")) {
        // Otherwise Discord confirms a message that it then fails to save.
        url += if url.contains('?') { "&wait=true" } else { "?wait=true" };
    }
    let body = message.body(receiver.format);
    let mut request = if body.is_some() { Request::post(url) } else { Request::get(url) };
    let login = endpoint.authorization().map(|value| ("Authorization", value));
    for (name, value) in body.iter().flat_map(|body| &body.headers).chain(&login) {
        request = request.header(*name, value);
    }
    let response = match body {
        Some(body) => run(&agent, request.body(body.text), proxy.clone(), timeout),
        None => run(&agent, request.body(()), proxy.clone(), timeout),
    };
    response.map_err(|error| match error {
        Error::Io(_) | Error::Rustls(_) | Error::HostNotFound | Error::Timeout(_) => {
            outbound::cannot_reach("the receiver", proxy.as_ref(), &error, of_tls)
        }
        Error::ConnectProxyFailed(_) => "the proxy does not connect to the receiver".to_owned(),
        _ => "the receiver's answer is not valid HTTP".to_owned(),
    })
}

fn run(
    agent: &Agent,
    request: Result<Request<impl AsSendBody>, ureq::http::Error>,
    proxy: Option<Proxy>,
    timeout: Duration,
) -> Result<Response<Body>, Error> {
    agent.run(agent.configure_request(request?).proxy(proxy).timeout_global(Some(timeout)).build())
}

/// The words of rustls would name the host.
fn of_tls(error: &rustls::Error) -> String {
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

fn judge(format: Format, mut response: Response<Body>) -> Outcome {
    let status = response.status();
    if status.is_success() {
        let mut start = Vec::new();
        if format == Format::Heartbeat {
            // The status stands if the body breaks off.
            let _ = response.body_mut().as_reader().take(32).read_to_end(&mut start);
        }
        // Healthchecks answers 200 to a ping that it ignores.
        return match start.trim_ascii() {
            b"OK (not found)" => Outcome::failed("the receiver has no such check"),
            b"OK (rate limited)" => Outcome::failed("the receiver limits the rate of pings"),
            _ => Outcome::Sent,
        };
    }
    let meaning = match status.as_u16() {
        300..400 => "; skep follows no redirect",
        400 | 403 if format == Format::Telegram => "; check chat_id, and that the bot may write to that chat",
        400 | 405 | 415 | 422 => "; it may need another --type",
        401 | 403 => "; check the login or token in the URL",
        404 | 410 => "; the URL is wrong or was revoked",
        _ => "",
    };
    let reason = format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or_default());
    // A Discord URL without a version of the API has stated `Retry-After` in milliseconds.
    let pause = ["X-RateLimit-Reset-After", "Retry-After"].into_iter().find_map(|name| response.headers().get(name));
    let seconds = pause.and_then(|it| it.to_str().ok()?.parse::<f64>().ok());
    Outcome::Failed {
        reason: format!("the receiver answered {}{meaning}", reason.trim_end()),
        retry_after_ms: seconds.map(|seconds| (seconds * 1000.0).ceil() as u64),
    }
}
