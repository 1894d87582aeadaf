//! Authenticated requests to one repository on one server.
//!
//! A request goes out with the token at hand. A 401 is answered once with a new token, which also covers its expiry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde_json::Value;
use ureq::http::{Method, Uri};

use super::challenge::{self, Challenge};
use super::credentials::Login;
use super::error::{PullError, printable};
use super::settings::{Endpoint, Settings};
use super::transport::{self, Response, Transport, header, read_body};
use crate::base::sys::time::{Instant, monotonic};
use crate::worker::executor::pool::lock;

/// How long the caller waits.
#[derive(Clone, Default)]
pub struct Patience {
    /// With a deadline, nothing is tried twice.
    pub deadline: Option<Instant>,
    pub is_cancelled: Arc<AtomicBool>,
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

pub struct Registry {
    pub endpoint: Endpoint,
    repository: String,
    settings: Arc<Settings>,
    patience: Patience,
    transport: Transport,
    /// Known after the first answer.
    scheme: OnceLock<&'static str>,
    /// The node's is looked up at the first 401, because a helper may be slow.
    login: OnceLock<Result<Option<Login>, PullError>>,
    /// The value of `Authorization`.
    authorization: Mutex<Option<String>>,
}

impl Registry {
    /// Without `login`, the node's own for the endpoint is used.
    pub fn new(
        settings: &Arc<Settings>,
        endpoint: &Endpoint,
        repository: &str,
        login: Option<Login>,
        patience: &Patience,
    ) -> Result<Self, PullError> {
        Ok(Self {
            transport: Transport::new(settings, endpoint, patience.deadline)?,
            endpoint: endpoint.clone(),
            repository: repository.to_owned(),
            settings: settings.clone(),
            patience: patience.clone(),
            scheme: OnceLock::new(),
            login: login.map_or_else(OnceLock::new, |login| Ok(Some(login)).into()),
            authorization: Mutex::default(),
        })
    }

    /// `path` follows the repository, such as `manifests/latest`. The answer has a status of success, or 416.
    pub fn request(&self, method: &Method, path: &str, headers: &[(&str, &str)]) -> Result<Response, PullError> {
        // The registry itself stands behind a mirror.
        let is_patient = self.patience.deadline.is_none() && !self.endpoint.is_mirror;
        let mut pauses = [1, 2, 4].map(|factor| FIRST_PAUSE * factor).into_iter().filter(|_| is_patient);
        loop {
            self.patience.check()?;
            let response = self.authorized(method, path, headers)?;
            let asked = header(&response, "Retry-After").and_then(|it| it.parse().ok()).map(Duration::from_secs);
            match (response.status().as_u16(), pauses.next().map(|own| asked.unwrap_or(own))) {
                (200..=299 | 416, _) => return Ok(response),
                (408 | 429 | 500 | 502..=504, Some(pause)) if pause <= MAX_PAUSE => self.patience.pause(pause)?,
                _ => return Err(self.refusal(response, path)),
            }
        }
    }

    fn authorized(&self, method: &Method, path: &str, headers: &[(&str, &str)]) -> Result<Response, PullError> {
        let sent = lock(&self.authorization).clone();
        let (url, response, last) = self.first_answer(method, path, headers, sent.as_deref())?;
        // A server that the registry redirects to must not choose where the password goes.
        if response.status() != 401 || !transport::is_same_origin(&url, &last) {
            return Ok(response);
        }
        let values = response.headers().get_all("WWW-Authenticate").iter();
        let challenges = Vec::from_iter(values.flat_map(|value| challenge::parse(value.to_str().unwrap_or_default())));
        let offered = |scheme| challenges.iter().find(|it| it.scheme == scheme);
        let authorization = match (offered("bearer"), offered("basic"), self.login().and_then(Login::basic)) {
            (Some(challenge), ..) => format!("Bearer {}", self.token(&url, challenge)?),
            (_, Some(_), Some(basic)) => format!("Basic {basic}"),
            _ => return Ok(response),
        };
        *lock(&self.authorization) = Some(authorization.clone());
        Ok(self.transport.fetch(method, &url, headers, Some(&authorization))?.0)
    }

    /// Like Docker, it tries TLS first even with an insecure registry. Returns the first and the last URL too.
    fn first_answer(
        &self,
        method: &Method,
        path: &str,
        headers: &[(&str, &str)],
        authorization: Option<&str>,
    ) -> Result<(Uri, Response, Uri), PullError> {
        let fetch = |scheme| {
            let url = format!("{scheme}://{}/v2/{}/{path}", self.endpoint.base, self.repository).parse();
            let url = url.map_err(|_| PullError::Local(format!("the URL of {} is malformed", self.endpoint.host)))?;
            let (response, last) = self.transport.fetch(method, &url, headers, authorization)?;
            self.scheme.get_or_init(|| scheme);
            Ok((url, response, last))
        };
        match self.scheme.get() {
            Some(scheme) => fetch(scheme),
            None if self.endpoint.is_plain => fetch("http"),
            None => match fetch("https") {
                Err(PullError::Unreachable(_)) if self.transport.is_insecure => fetch("http"),
                answer => answer,
            },
        }
    }

    fn login(&self) -> Option<&Login> {
        let look_up = || Login::from_node(&self.settings.dirs, &self.endpoint.host, self.patience.deadline);
        // A public image needs no login, so a failure is reported only with a refusal.
        self.login.get_or_init(look_up).as_ref().ok()?.as_ref()
    }

    fn token(&self, url: &Uri, challenge: &Challenge) -> Result<String, PullError> {
        let login = self.login().cloned().unwrap_or_default();
        if !login.registry_token.is_empty() {
            return Ok(login.registry_token);
        }
        let realm = transport::join(url, challenge.parameters.get("realm").map_or("://", String::as_str))?;
        let host = transport::host(&realm);
        let is_exposed = transport::is_plain(&realm) && host != self.endpoint.host && !self.settings.is_insecure(host);
        if is_exposed && self.login().is_some() {
            let why = "which is not among the `insecure-registries`";
            return Err(PullError::Unauthorized(format!("the login would go by plain HTTP to {host}, {why}")));
        }
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(challenge.parameters.get_key_value("service"));
        form.append_pair("scope", &format!("repository:{}:pull", self.repository));
        let mut response = if login.identity_token.is_empty() {
            form.extend_pairs(login.basic().map(|_| ("account", &login.username)));
            let separator = if realm.query().is_some() { '&' } else { '?' };
            let url = transport::join(url, &format!("{realm}{separator}{}", form.finish()))?;
            let basic = login.basic().map(|basic| format!("Basic {basic}"));
            self.transport.fetch(&Method::GET, &url, &[], basic.as_deref())?.0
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
            return Err(self.refusal(response, "token"));
        }
        let answer: Value =
            serde_json::from_slice(&read_body(&mut response, host, MAX_ANSWER_BYTES)?).unwrap_or_default();
        let token = ["token", "access_token"].iter().find_map(|key| answer[key].as_str().filter(|it| !it.is_empty()));
        token.map(str::to_owned).ok_or_else(|| PullError::Invalid(format!("{host} answered without a token")))
    }

    fn refusal(&self, mut response: Response, path: &str) -> PullError {
        let (host, repository, status) = (&self.endpoint.host, &self.repository, response.status());
        let detail = self.detail(&mut response);
        match status.as_u16() {
            401 | 403 => PullError::Unauthorized(match self.login.get() {
                Some(Ok(Some(_))) => {
                    format!("{host} refuses the login for {repository}{detail}; check the name, and renew the login")
                }
                Some(Err(error)) => format!("{host} wants a login for {repository}{detail}, but {error}"),
                _ => format!(
                    "{host} denies access to {repository}{detail}; check the name, or log in and pass `--with-registry-auth`"
                ),
            }),
            404 => {
                PullError::NotFound(format!("{host} has no {} of {repository}{detail}", path.replacen("s/", " ", 1)))
            }
            429 => PullError::Unreachable(format!(
                "{host} limits the rate of pulls{detail}; wait, log in, or set `registry-mirrors`"
            )),
            408 | 500.. => PullError::Unreachable(format!("{host} answered {status}{detail}")),
            _ => PullError::Invalid(format!("{host} answered {status}{detail}")),
        }
    }

    /// The server's own words in parentheses, or nothing.
    fn detail(&self, response: &mut Response) -> String {
        let body = read_body(response, "", MAX_ANSWER_BYTES).unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let places = [&body["errors"][0]["message"], &body["details"], &body["error_description"]];
        let Some(mut text) = places.iter().find_map(|it| it.as_str()).map(str::to_owned) else { return String::new() };
        if let Some((_, token)) = lock(&self.authorization).as_ref().and_then(|it| it.split_once(' ')) {
            text = text.replace(token, "***");
        }
        if let Some(Ok(Some(login))) = self.login.get() {
            text = login.redact(&text);
        }
        format!(" ({})", printable(&text))
    }
}

pub const FIRST_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 1000 });
/// A registry that asks for a longer pause fails the pull, so that the task's status shows why.
const MAX_PAUSE: Duration = Duration::from_secs(30);
const MAX_ANSWER_BYTES: u64 = 256 << 10;
