//! Authenticated requests to one repository on one server.
//!
//! A request goes out with the token at hand. A 401 is answered once with a new token, which also covers its expiry. A server
//! that the registry redirects to gets a token of its own, and never the login.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde_json::Value;
use ureq::http::{Method, Uri};

use super::challenge::{self, Challenge};
use super::error::{PullError, printable};
use super::settings::{Endpoint, PullSettings};
use super::transport::{self, Response, Transport, header, origin, read_body};
use crate::image::login::Login;
use crate::outbound::retry_after_ms;
use crate::sys::mutex::lock;
use crate::sys::time::{Instant, monotonic, wall_ms};

/// How long the caller waits.
#[derive(Clone, Default)]
pub struct Patience {
    /// With a deadline, a request is repeated only once, without a pause.
    pub deadline: Option<Instant>,
    pub is_cancelled: Arc<AtomicBool>,
    /// Whether a request that gets a 429 fails with `RateLimited`, and is never repeated.
    pub stops_at_rate_limit: bool,
    pub timing: Timing,
}

/// The waits of one request.
#[derive(Clone, Copy)]
pub struct Timing {
    /// The pause before the first retry. Each further one doubles it.
    pub first_pause: Duration,
    /// How long a server may send nothing. A caching mirror may be silent while it fetches a blob itself.
    pub stall_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self { first_pause: Duration::from_secs(1), stall_timeout: Duration::from_secs(60) }
    }
}

impl Patience {
    pub fn check(&self) -> Result<(), PullError> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(PullError::Cancelled) } else { Ok(()) }
    }

    pub fn pause(&self, length: Duration) -> Result<(), PullError> {
        let end = monotonic() + length;
        while self.check().is_ok() && monotonic() < end {
            std::thread::sleep(end.since(monotonic()).min(Duration::from_millis(50)));
        }
        self.check()
    }
}

/// The login with which a server is asked.
#[derive(Clone)]
pub enum LoginChoice {
    Service(Login),
    /// This machine's own login for the server, if it has one.
    Machine,
    Anonymous,
}

pub struct Registry {
    pub endpoint: Endpoint,
    repository: String,
    settings: Arc<PullSettings>,
    patience: Patience,
    transport: Transport,
    /// Known after the first answer.
    scheme: OnceLock<&'static str>,
    /// The node's is looked up at the first 401, because a helper may be slow.
    login: OnceLock<Result<Option<Login>, PullError>>,
    /// The value of `Authorization` for each origin.
    authorizations: Mutex<BTreeMap<String, String>>,
}

impl Registry {
    pub fn new(
        settings: &Arc<PullSettings>,
        endpoint: &Endpoint,
        repository: &str,
        login: LoginChoice,
        patience: &Patience,
    ) -> Result<Self, PullError> {
        Ok(Self {
            transport: Transport::new(settings, endpoint, patience.deadline, patience.timing.stall_timeout)?,
            endpoint: endpoint.clone(),
            repository: repository.to_owned(),
            settings: settings.clone(),
            patience: patience.clone(),
            scheme: OnceLock::new(),
            login: match login {
                LoginChoice::Service(login) => OnceLock::from(Ok(Some(login))),
                LoginChoice::Machine => OnceLock::new(),
                LoginChoice::Anonymous => OnceLock::from(Ok(None)),
            },
            authorizations: Mutex::default(),
        })
    }

    /// Whether a login was given, or was found when the server asked for one.
    pub fn has_login(&self) -> bool {
        matches!(self.login.get(), Some(Ok(Some(_))))
    }

    /// `path` follows the repository, such as `manifests/latest`. The answer has a status of success, or 416.
    pub fn request(&self, method: &Method, path: &str, headers: &[(&str, &str)]) -> Result<Response, PullError> {
        self.retrying(|| self.attempt(method, path, headers))
    }

    /// A GET of a small document, with its body.
    pub fn read(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        limit_bytes: u64,
    ) -> Result<(Response, Vec<u8>), PullError> {
        self.retrying(|| {
            let mut response = self.attempt(&Method::GET, path, headers)?;
            read_body(&mut response, &self.endpoint.host, limit_bytes).map(|body| (response, body))
        })
    }

    fn retrying<T>(&self, attempt: impl Fn() -> Result<T, PullError>) -> Result<T, PullError> {
        // The registry itself stands behind a mirror.
        let is_patient = self.patience.deadline.is_none() && !self.endpoint.is_mirror;
        let (factors, longest) = if is_patient { (&[1, 2, 4][..], MAX_PAUSE) } else { (&[0][..], Duration::ZERO) };
        let mut pauses = factors.iter().map(|factor| self.patience.timing.first_pause * *factor);
        loop {
            self.patience.check()?;
            match (attempt(), pauses.next()) {
                (Err(PullError::Transient { why, pause }), Some(own)) if pause.unwrap_or(own) <= longest => {
                    debug!("asking again for {}: {why}", self.repository);
                    self.patience.pause(pause.unwrap_or(own))?;
                }
                (result, _) => return result.map_err(PullError::settled),
            }
        }
    }

    fn attempt(&self, method: &Method, path: &str, headers: &[(&str, &str)]) -> Result<Response, PullError> {
        let (url, mut response, mut last) = self.first_answer(method, path, headers)?;
        let mut answered = Vec::new();
        while response.status() == 401 && !answered.contains(&origin(&last)) && answered.len() < MAX_CHALLENGES {
            let Some(authorization) = self.answer(&response, &url, &last)? else { break };
            lock(&self.authorizations).insert(origin(&last), authorization);
            answered.push(origin(&last));
            (response, last) = self.fetch(method, &url, headers)?;
        }
        match response.status().as_u16() {
            200..=299 | 416 => Ok(response),
            _ => Err(self.refusal(response, path, Some(&last).filter(|last| origin(last) != origin(&url)))),
        }
    }

    /// The value of `Authorization` that answers the challenge of `last`, to which `url` has led.
    fn answer(&self, response: &Response, url: &Uri, last: &Uri) -> Result<Option<String>, PullError> {
        // A server that the registry redirects to must not choose where the password goes.
        let other = Some(last).filter(|last| origin(last) != origin(url));
        let login = if other.is_none() { self.login() } else { None };
        let values = response.headers().get_all("WWW-Authenticate").iter();
        let challenges: Vec<_> =
            values.flat_map(|value| challenge::parse(value.to_str().unwrap_or_default())).collect();
        let offered = |scheme| challenges.iter().find(|it| it.scheme == scheme);
        Ok(match (offered("bearer"), offered("basic"), login.and_then(Login::basic)) {
            (Some(challenge), ..) => Some(format!("Bearer {}", self.token(last, challenge, login, other)?)),
            (_, Some(_), Some(basic)) => Some(format!("Basic {basic}")),
            _ => None,
        })
    }

    fn fetch(&self, method: &Method, url: &Uri, headers: &[(&str, &str)]) -> Result<(Response, Uri), PullError> {
        self.transport.fetch(method, url, headers, &|url| lock(&self.authorizations).get(&origin(url)).cloned())
    }

    /// Like Docker, it tries TLS first even with an insecure registry. Returns the first and the last URL too.
    fn first_answer(
        &self,
        method: &Method,
        path: &str,
        headers: &[(&str, &str)],
    ) -> Result<(Uri, Response, Uri), PullError> {
        let fetch = |scheme| {
            let url = format!("{scheme}://{}/v2/{}/{path}", self.endpoint.base, self.repository).parse();
            let url = url.map_err(|_| PullError::Local(format!("the URL of {} is malformed", self.endpoint.host)))?;
            let (response, last) = self.fetch(method, &url, headers)?;
            if response.status() != 400 {
                self.scheme.get_or_init(|| scheme);
            }
            Ok((url, response, last))
        };
        match self.scheme.get() {
            Some(scheme) => fetch(scheme),
            None if self.endpoint.is_plain => fetch("http"),
            None => match fetch("https") {
                Err(PullError::Unreachable(_)) if self.transport.is_insecure => fetch("http"),
                // A server with TLS that has cut one connection refuses plain HTTP with 400.
                Err(cut @ PullError::Transient { .. }) if self.transport.is_insecure => {
                    fetch("http").and_then(|answer| if answer.1.status() == 400 { Err(cut) } else { Ok(answer) })
                }
                answer => answer,
            },
        }
    }

    fn login(&self) -> Option<&Login> {
        let look_up =
            || Login::from_node(&self.settings.dirs, &self.endpoint.host, &self.repository, self.patience.deadline);
        // A public image needs no login, so a failure is reported only with a refusal.
        self.login.get_or_init(look_up).as_ref().ok()?.as_ref()
    }

    /// `other` is set if `url` is on a server that the registry redirects to.
    fn token(
        &self,
        url: &Uri,
        challenge: &Challenge,
        login: Option<&Login>,
        other: Option<&Uri>,
    ) -> Result<String, PullError> {
        let has_login = login.is_some();
        let login = login.cloned().unwrap_or_default();
        if !login.registry_token.is_empty() {
            return Ok(login.registry_token);
        }
        let realm = transport::join(url, challenge.parameters.get("realm").map_or("://", String::as_str))?;
        let host = transport::host(&realm);
        let is_exposed = transport::is_plain(&realm) && host != self.endpoint.host && !self.settings.is_insecure(host);
        if is_exposed && has_login {
            let why = "which is not among the `insecure-registries`";
            return Err(PullError::Local(format!("the login would go by plain HTTP to {host}, {why}")));
        }
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(challenge.parameters.get_key_value("service"));
        // After a redirect, or behind a mirror with a path, the repository may have another name.
        let own = format!("repository:{}:pull", other.and_then(repository_of).unwrap_or(&self.repository));
        let asked = challenge.parameters.get("scope").into_iter().flat_map(|it| it.split_whitespace());
        let mut scopes: Vec<_> = [&*own].into_iter().chain(asked.filter(|it| *it != own)).map(str::to_owned).collect();
        // OAuth has one parameter for all of them.
        if !login.identity_token.is_empty() {
            scopes = vec![scopes.join(" ")];
        }
        form.extend_pairs(scopes.iter().map(|scope| ("scope", scope)));
        let mut response = if login.identity_token.is_empty() {
            form.extend_pairs(login.basic().map(|_| ("account", &login.username)));
            let separator = if realm.query().is_some() { '&' } else { '?' };
            let url = transport::join(url, &format!("{realm}{separator}{}", form.finish()))?;
            let basic = login.basic().map(|basic| format!("Basic {basic}"));
            self.transport
                .fetch(&Method::GET, &url, &[], &|it| if origin(it) == origin(&url) { basic.clone() } else { None })?
                .0
        } else {
            form.extend_pairs([("grant_type", "refresh_token"), ("client_id", "skep")]);
            let form = form.append_pair("refresh_token", &login.identity_token).finish();
            self.transport.send(
                &Method::POST,
                &realm,
                &[("Content-Type", "application/x-www-form-urlencoded")],
                form,
            )?
        };
        if !response.status().is_success() {
            // OAuth refuses a grant with 400.
            if response.status() == 400 {
                *response.status_mut() = ureq::http::StatusCode::UNAUTHORIZED;
            }
            return Err(self.refusal(response, "token", other));
        }
        let answer: Value =
            serde_json::from_slice(&read_body(&mut response, host, MAX_ANSWER_BYTES)?).unwrap_or_default();
        let token = ["token", "access_token"].iter().find_map(|key| answer[key].as_str().filter(|it| !it.is_empty()));
        token.map(str::to_owned).ok_or_else(|| PullError::Invalid(format!("{host} answered without a token")))
    }

    /// `other` is where the registry has redirected to, if that is another server.
    fn refusal(&self, mut response: Response, path: &str, other: Option<&Uri>) -> PullError {
        let host = &self.endpoint.host;
        let repository = &self.repository;
        let status = response.status();
        let detail = self.detail(&mut response);
        let date = header(&response, "Date");
        let pause_ms = header(&response, "Retry-After").and_then(|value| retry_after_ms(value, date, wall_ms()));
        let pause = pause_ms.map(Duration::from_millis);
        match status.as_u16() {
            401 | 403 if other.is_some() => PullError::Unauthorized(format!(
                "{host} redirects to {}, which denies access{detail}; a login does not follow a redirect",
                other.map_or("", transport::host)
            )),
            401 | 403 => PullError::Unauthorized(match self.login.get() {
                Some(Ok(Some(_))) => {
                    format!(
                        "{host} refuses the login for {repository}{detail}; check the name, or renew the login and pass \
                     `--with-registry-auth`"
                    )
                }
                Some(Err(error)) => format!("{host} wants a login for {repository}{detail}, but {error}"),
                _ => format!(
                    "{host} denies access to {repository}{detail}; check the name, or log in and pass `--with-registry-auth`"
                ),
            }),
            404 => {
                let mut why = format!("{host} has no {} of {repository}{detail}", path.replacen("s/", " ", 1));
                // The rules of many registries delete an image once its tag has moved. Only a digest has a colon.
                if path.starts_with("manifests/") && path.contains(':') {
                    why += "; if it was deleted there, `skep up --pull always` deploys what the tag names now";
                }
                PullError::NotFound(why)
            }
            429 if self.patience.stops_at_rate_limit => {
                PullError::RateLimited { why: format!("{host} limits the rate of requests{detail}"), pause }
            }
            429 => {
                let why = format!("{host} limits the rate of pulls{detail}; wait, log in, or set `registry-mirrors`");
                PullError::Transient { why, pause }
            }
            408 | 500 | 502..=504 => PullError::Transient { why: format!("{host} answered {status}{detail}"), pause },
            500.. => PullError::Unreachable(format!("{host} answered {status}{detail}")),
            _ => PullError::Invalid(format!("{host} answered {status}{detail}")),
        }
    }

    /// The server's own words in parentheses, or nothing.
    fn detail(&self, response: &mut Response) -> String {
        let body = read_body(response, "", MAX_ANSWER_BYTES).unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let places = [&body["errors"][0]["message"], &body["details"], &body["error_description"]];
        let Some(mut text) = places.iter().find_map(|it| it.as_str()).map(str::to_owned) else { return String::new() };
        for (_, token) in lock(&self.authorizations).values().filter_map(|it| it.split_once(' ')) {
            text = text.replace(token, "***");
        }
        if let Some(Ok(Some(login))) = self.login.get() {
            text = login.redact(&text);
        }
        format!(" ({})", printable(&text))
    }
}

/// The repository in the URL of a manifest or a blob.
fn repository_of(url: &Uri) -> Option<&str> {
    let mut parts = url.path().split_once("/v2/")?.1.rsplitn(3, '/').skip(1);
    parts.next().filter(|kind| matches!(*kind, "manifests" | "blobs")).and(parts.next())
}

/// A registry that asks for a longer pause fails the pull, so that the task's status shows why.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Of the servers in one chain of redirects.
const MAX_CHALLENGES: usize = 3;
const MAX_ANSWER_BYTES: u64 = 256 << 10;
