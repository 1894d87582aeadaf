//! A client of ACME (RFC 8555) that orders certificates for one name each, with the challenge HTTP-01. Each call makes
//! a few requests, and never sleeps.

mod key_change;
mod renewal;

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{EcdsaKeyPair, KeyPair as _};
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use ureq::http::{HeaderMap, Method, Request, Uri};

use super::binding;
use super::jobs::{Authority, JobFailure, JobOutcome, Loss};
use super::problem::{ProblemDocument, retry_after_ms};
use skep_base::outbound::proxy::Proxies;
use skep_base::outbound::{self, printable, tls};
use skep_base::pki::{PkiError, site};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{
    AccountKey, AcmeAccount, Certificate, OrderCause, PlacedOrder, Registration, Source,
};

/// Generates an account that no server knows yet.
pub fn new_account() -> Result<AcmeAccount, JobFailure> {
    let AccountKey { thumbprint, private_key } = new_key()?;
    Ok(AcmeAccount { thumbprint, private_key, ..AcmeAccount::default() })
}

/// Generates an account's key, and computes its thumbprint (RFC 7638).
pub fn new_key() -> Result<AccountKey, JobFailure> {
    let private_key = site::generate_key();
    let public_jwk = jwk(&site::es256_signer(&private_key)?).to_string();
    let thumbprint = encode(ring::digest::digest(&ring::digest::SHA256, public_jwk.as_bytes()));
    Ok(AccountKey { thumbprint, private_key })
}

/// A client of one ACME server.
pub struct AcmeClient {
    pub authority: Authority,
    agent: ureq::Agent,
    proxies: fn() -> Proxies,
    /// The server's directory, once it has been fetched.
    directory: OnceLock<Directory>,
    /// Unused nonces from the server's answers (RFC 8555 section 6.5), oldest first.
    nonces: Mutex<Vec<String>>,
}

impl AcmeClient {
    pub fn new(authority: Authority, proxies: fn() -> Proxies) -> Self {
        // The roots of `--acme-ca` are trusted in addition to the system's roots. Unreadable PEM blocks are skipped.
        let roots_pem = authority.roots.as_deref().unwrap_or_default();
        let extra_roots = CertificateDer::pem_slice_iter(roots_pem.as_bytes()).filter_map(Result::ok).collect();
        let agent = outbound::agent(tls::CurrentRoots(extra_roots), TIMEOUT);
        Self { authority, agent, proxies, directory: OnceLock::new(), nonces: Mutex::default() }
    }

    /// Creates the account at the server, or finds it and sets its contact (RFC 8555 section 7.3). If the server has
    /// closed the account, the result is a new account that is not yet registered.
    pub fn register(&self, account: AcmeAccount) -> Result<AcmeAccount, JobFailure> {
        let Authority { url, email, .. } = &self.authority;
        let key = site::es256_signer(&account.private_key)?;
        let contact = if email.is_empty() { Vec::new() } else { vec![format!("mailto:{email}")] };
        let directory = self.directory()?;
        let mut request = json!({ "termsOfServiceAgreed": true, "contact": contact });
        if let Some(external) = &self.authority.binding {
            request["externalAccountBinding"] = binding::sign(external, &directory.new_account, &jwk(&key))?;
        }
        let uses_binding = self.authority.binding.is_some() || directory.meta.external_account_required;
        let was_registered = account.registration.as_ref().is_some_and(|registration| registration.acme_url == *url);
        // If the server no longer knows an account that it has registered, it has closed the account.
        let is_closed = |failure: &JobFailure| was_registered && failure.loss == Loss::Registration;

        // Create or find the account.
        let answer = match self.post(&key, None, &directory.new_account, Some(&request)) {
            Ok(answer) => answer,
            Err(failure) if is_closed(&failure) => return new_account(),
            // A wrong binding has no type of error. Authorities call it "unauthorized" or "malformed".
            Err(failure) if uses_binding && failure.cause == OrderCause::Other => {
                return Err(JobFailure::new(OrderCause::BindingNeeded, failure.detail));
            }
            Err(failure) => return Err(blame_account(failure)),
        };
        let account_url = answer.location()?;

        // Status 200 means that the server knew the key, and has ignored the contact (RFC 8555 section 7.3.1). So the
        // contact is set with a second request.
        if answer.status == 200 {
            match self.post(&key, Some(&account_url), &account_url, Some(&json!({ "contact": contact }))) {
                Ok(_) => {}
                Err(failure) if is_closed(&failure) => return new_account(),
                Err(failure) => return Err(blame_account(failure)),
            }
        }

        let registration = Registration { acme_url: url.clone(), email: email.clone(), account_url };
        Ok(AcmeAccount { registration: Some(registration), ..account })
    }

    /// Places an order for the host (RFC 8555 section 7.4), and generates the key of its certificate. `replaced` is
    /// the chain of the certificate that the order renews.
    pub fn place(&self, account: &AcmeAccount, host: &str, replaced: Option<&str>) -> Result<PlacedOrder, JobFailure> {
        let request = json!({ "identifiers": [{ "type": "dns", "value": host }] });
        let answer = Session::new(self, account)?.post_order(&request, replaced)?;
        Ok(PlacedOrder { url: answer.location()?, private_key: site::generate_key(), ..PlacedOrder::default() })
    }

    /// Takes an order as far as it goes without waiting: answers its challenge, finalizes it, or downloads its
    /// certificate. RFC 8555 section 7.1.6 has the states. `is_answered` says that the challenge was answered before.
    pub fn advance(
        &self,
        account: &AcmeAccount,
        host: &str,
        placed: &PlacedOrder,
        is_answered: bool,
    ) -> Result<JobOutcome, JobFailure> {
        let session = Session::new(self, account)?;
        let mut answer = session.post(&placed.url, None)?;
        let mut order: OrderObject = answer.json()?;

        // An order is ready once the host is validated. Finalize it by sending the signing request.
        if order.status == "ready" {
            let request = json!({ "csr": encode(site::signing_request(&placed.private_key, host)?) });
            answer = session.post(&order.finalize, Some(&request))?;
            order = answer.json()?;
        }

        let mut retry_after_ms = answer.retry_after_ms();
        match (order.status.as_str(), &order.certificate) {
            ("valid", Some(url)) => {
                return self.accept(&session.post(url, None)?, host, placed).map(JobOutcome::Issued);
            }
            // The authority is still issuing the certificate.
            ("processing" | "ready" | "valid", _) => {}
            // The host is not validated yet. Answer its challenge, and obey the longest pause that is asked for.
            ("pending", _) => {
                for url in order.authorizations.iter().take(MAX_AUTHORIZATIONS) {
                    retry_after_ms = retry_after_ms.max(session.authorize(url, is_answered)?);
                }
            }
            _ => {
                // The order has failed. A failed challenge explains that better than the order's own error. So each
                // authorization is read only for its error, without answering its challenge.
                let is_answered = true;
                for url in order.authorizations.iter().take(MAX_AUTHORIZATIONS) {
                    session.authorize(url, is_answered)?;
                }
                let failure = match order.error {
                    Some(problem) => problem.of_request(400, None),
                    None => other("the authority has dropped the order"),
                };
                return Err(failure.losing(Loss::Order));
            }
        }
        Ok(JobOutcome::Pending { retry_after_ms })
    }

    /// Checks a downloaded chain against the host and the order's key, and makes the certificate's record.
    fn accept(&self, answer: &Answer, host: &str, placed: &PlacedOrder) -> Result<Certificate, JobFailure> {
        // After an unusable certificate, the leader pauses for hours. A new order would probably end the same way, and
        // each order counts towards the authority's rate limit.
        let unusable = |why: &str| JobFailure {
            retry_after_ms: Some(UNUSABLE_PAUSE_MS),
            ..other(format!("the authority's certificate is unusable: {why}")).losing(Loss::Order)
        };
        let chain_pem = String::from_utf8_lossy(&answer.body);
        let certificate = site::from_chain(&chain_pem, &placed.private_key, Timestamp(wall_ms()))
            .map_err(|status| unusable(&status.message))?;
        if !certificate.covers(host) {
            return Err(unusable("it is for another name"));
        }
        let name = Certificate::managed_name(host);
        let acme_url = Some(self.authority.url.clone());
        Ok(Certificate { name, hosts: vec![host.to_owned()], source: Source::Acme, acme_url, ..certificate })
    }

    /// Returns the server's directory (RFC 8555 section 7.1.1), and fetches it the first time.
    fn directory(&self) -> Result<&Directory, JobFailure> {
        if let Some(directory) = self.directory.get() {
            return Ok(directory);
        }
        let url = &self.authority.url;
        let answer = self.send(Method::GET, url, None)?;
        // A rate limit (429) or a server error (5xx) does not mean that the URL is wrong.
        if answer.status >= 429 {
            return Err(answer.refusal());
        }
        let Ok(directory) = answer.json() else {
            return Err(unreachable(format!("{} is no ACME directory (status {})", printable(url), answer.status)));
        };
        Ok(self.directory.get_or_init(|| directory))
    }

    /// Sends a signed request (RFC 8555 section 6.2), and repeats it if the server rejects the nonce.
    ///
    /// A request without `payload` is a read (section 6.3). The request identifies the account by `account_url`, or by
    /// the public key if that URL is `None`.
    fn post(
        &self,
        key: &EcdsaKeyPair,
        account_url: Option<&str>,
        url: &str,
        payload: Option<&Value>,
    ) -> Result<Answer, JobFailure> {
        let payload = payload.map(|payload| encode(payload.to_string())).unwrap_or_default();
        // Each request needs an unused nonce. A spare one from an earlier answer saves a request.
        let mut spare_nonce = lock(&self.nonces).pop();
        let mut attempts = 0;
        loop {
            let nonce = match spare_nonce {
                Some(nonce) => nonce,
                None => self.new_nonce()?,
            };
            let mut header = json!({ "alg": "ES256", "url": url, "nonce": nonce });
            match account_url {
                Some(account_url) => header["kid"] = account_url.into(),
                None => header["jwk"] = jwk(key),
            }
            let body = signed(key, &header, &payload)?;
            let answer = self.send(Method::POST, url, Some(&body.to_string()))?;
            spare_nonce = answer.header("Replay-Nonce").map(str::to_owned);
            attempts += 1;

            let is_nonce_rejected = answer.status == 400 && answer.problem().kind() == "badNonce";
            if is_nonce_rejected && attempts < NONCE_ATTEMPTS {
                continue;
            }

            // Keep the answer's nonce for a later request.
            let mut saved_nonces = lock(&self.nonces);
            saved_nonces.truncate(MAX_NONCES);
            saved_nonces.extend(spare_nonce);
            let is_success = (200..300).contains(&answer.status);
            return if is_success { Ok(answer) } else { Err(answer.refusal()) };
        }
    }

    /// Asks the server for a nonce (RFC 8555 section 7.2).
    fn new_nonce(&self) -> Result<String, JobFailure> {
        let answer = self.send(Method::HEAD, &self.directory()?.new_nonce, None)?;
        match answer.header("Replay-Nonce") {
            Some(nonce) => Ok(nonce.to_owned()),
            // The server is rate-limiting (429) or has an error (5xx).
            None if answer.status >= 429 => Err(answer.refusal()),
            None => Err(unreachable(format!("the authority sends no nonce (status {})", answer.status))),
        }
    }

    /// Sends one HTTPS request, through this node's HTTP proxy if one is set. An error status is returned as `Ok`.
    fn send(&self, method: Method, url: &str, body: Option<&str>) -> Result<Answer, JobFailure> {
        let uri = match url.parse::<Uri>() {
            Ok(uri) if uri.scheme_str() == Some("https") => uri,
            _ => return Err(unreachable(format!("{:?} is not an HTTPS URL", printable(url))).losing(Loss::Order)),
        };
        let host = uri.authority().map_or_else(String::new, ToString::to_string);
        let proxy = (self.proxies)().choose(&host, false).map_err(unreachable)?;
        let request = Request::builder().method(method).uri(uri);
        let sent = match body {
            Some(body) => self.run(request.header("Content-Type", "application/jose+json").body(body), proxy.clone()),
            None => self.run(request.body(()), proxy.clone()),
        };
        sent.map_err(|error| unreachable(outbound::cannot_reach(&host, proxy.as_ref(), &error, tls_failure)))
    }

    /// Performs an HTTP request with a timeout, and reads the whole response.
    fn run(
        &self,
        request: Result<Request<impl ureq::AsSendBody>, ureq::http::Error>,
        proxy: Option<ureq::Proxy>,
    ) -> Result<Answer, ureq::Error> {
        let request = self.agent.configure_request(request?).timeout_global(Some(TIMEOUT)).proxy(proxy).build();
        let (head, mut body) = self.agent.run(request)?.into_parts();
        let body = body.with_config().limit(MAX_BODY_BYTES).read_to_vec()?;
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    }
}

/// Sends requests in the name of a registered account.
struct Session<'a> {
    client: &'a AcmeClient,
    key: EcdsaKeyPair,
    account_url: &'a str,
}

impl<'a> Session<'a> {
    fn new(client: &'a AcmeClient, account: &'a AcmeAccount) -> Result<Self, JobFailure> {
        let account_url = account.registration.as_ref().map_or("", |registration| registration.account_url.as_str());
        Ok(Self { client, key: site::es256_signer(&account.private_key)?, account_url })
    }

    /// Sends a signed request. After an unexplained refusal, it asks whether the authority still knows the key.
    fn post(&self, url: &str, payload: Option<&Value>) -> Result<Answer, JobFailure> {
        let failure = match self.client.post(&self.key, Some(self.account_url), url, payload) {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        // A swarm that was restored from a backup may hold an account key that was replaced after the backup.
        // Authorities refuse requests with such a key only as "malformed".
        let may_be_replaced = failure.cause == OrderCause::Other && failure.loss == Loss::Order;
        if may_be_replaced && self.client.knows(&self.key) == Ok(false) {
            return Err(failure.losing(Loss::Registration));
        }
        Err(failure)
    }

    /// Reads an authorization, and asks for its validation if it is pending (RFC 8555 section 7.5.1). Returns the
    /// pause that the authority asks for before the next request.
    fn authorize(&self, url: &str, is_answered: bool) -> Result<Option<u64>, JobFailure> {
        let answer = self.post(url, None)?;
        let Authorization { status, challenges } = answer.json()?;
        let challenge = challenges.iter().find(|challenge| challenge.kind == "http-01");
        match (status.as_str(), challenge) {
            ("valid", _) => Ok(None),
            ("pending", None) => {
                let detail = "the authority does not offer HTTP-01 for this name";
                Err(JobFailure::new(OrderCause::NameRefused, detail).losing(Loss::Order))
            }
            // A challenge is answered only once. It may stay pending while it is validated, and a second answer could
            // start a second validation.
            ("pending", Some(challenge)) if challenge.status == "pending" && !is_answered => {
                self.answer_challenge(challenge, url)
            }
            // The challenge has failed, although it is still pending. The server step-ca reports a failure this way.
            ("pending", Some(Challenge { status, error: Some(error), .. })) if status == "pending" => {
                Err(error.of_validation())
            }
            // The validation is under way.
            ("pending", Some(_)) => Ok(answer.retry_after_ms()),
            ("invalid", _) => {
                let problem = challenges.into_iter().find_map(|challenge| challenge.error).unwrap_or_default();
                Err(problem.of_validation())
            }
            (status, _) => Err(other(format!("the authorization is {}", printable(status))).losing(Loss::Order)),
        }
    }

    /// Asks the authority to validate a challenge. Returns the pause that the authority asks for.
    fn answer_challenge(&self, challenge: &Challenge, authorization_url: &str) -> Result<Option<u64>, JobFailure> {
        let failure = match self.post(&challenge.url, Some(&json!({}))) {
            Ok(answer) => return Ok(answer.retry_after_ms()),
            Err(failure) => failure,
        };
        // The failure is ignored if the validation has ended. A former leader may have started that validation.
        let authorization: Authorization = self.post(authorization_url, None)?.json()?;
        if authorization.status == "pending" { Err(failure) } else { Ok(None) }
    }
}

/// An HTTP response of the server.
struct Answer {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn location(&self) -> Result<String, JobFailure> {
        let location = self.header("Location").filter(|url| url.len() <= MAX_URL_BYTES);
        location.map(str::to_owned).ok_or_else(|| other("the authority's answer has no usable Location"))
    }

    fn retry_after_ms(&self) -> Option<u64> {
        retry_after_ms(self.header("Retry-After")?, self.header("Date"), wall_ms())
    }

    fn json<T: DeserializeOwned>(&self) -> Result<T, JobFailure> {
        let unreadable = |error: serde_json::Error| {
            other(format!("the authority's answer cannot be read: {}", printable(&error.to_string())))
        };
        serde_json::from_slice(&self.body).map_err(unreadable)
    }

    fn problem(&self) -> ProblemDocument {
        self.json().unwrap_or_default()
    }

    fn refusal(&self) -> JobFailure {
        self.problem().of_request(self.status, self.retry_after_ms())
    }
}

/// The URLs of the server's operations (RFC 8555 section 7.1.1).
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    new_account: String,
    new_order: String,
    key_change: Option<String>,
    renewal_info: Option<String>,
    #[serde(default)]
    meta: DirectoryMeta,
}

/// What the directory says about the server's policy.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DirectoryMeta {
    external_account_required: bool,
}

/// An order as the server describes it (RFC 8555 section 7.1.3).
#[derive(Deserialize)]
struct OrderObject {
    status: String,
    #[serde(default)]
    authorizations: Vec<String>,
    #[serde(default)]
    finalize: String,
    certificate: Option<String>,
    error: Option<ProblemDocument>,
}

/// The state of the proof that the account controls a name (RFC 8555 section 7.1.4).
#[derive(Deserialize)]
struct Authorization {
    status: String,
    #[serde(default)]
    challenges: Vec<Challenge>,
}

/// One way to prove control of a name (RFC 8555 section 7.1.5). All fields are optional here, because a type of
/// challenge that skep does not know may lack any of them.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Challenge {
    #[serde(rename = "type")]
    kind: String,
    url: String,
    status: String,
    error: Option<ProblemDocument>,
}

/// Makes a JWS in the flattened JSON form (RFC 7515 section 7.2.2). `payload` is encoded already.
fn signed(key: &EcdsaKeyPair, header: &Value, payload: &str) -> Result<Value, JobFailure> {
    let protected = encode(header.to_string());
    let signature = key.sign(&SystemRandom::new(), format!("{protected}.{payload}").as_bytes());
    let signature = encode(signature.map_err(|_| other("the leader cannot sign a request"))?);
    Ok(json!({ "protected": protected, "payload": payload, "signature": signature }))
}

/// Returns the public key as a JWK. Its members are in the order that a thumbprint needs (RFC 7638 section 3.2).
fn jwk(key: &EcdsaKeyPair) -> Value {
    // The key's bytes are one byte for the format, followed by the coordinates x and y with 32 bytes each.
    let coordinates = &key.public_key().as_ref()[1..];
    let (x, y) = coordinates.split_at(32);
    json!({ "crv": "P-256", "kty": "EC", "x": encode(x), "y": encode(y) })
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Explains a failed TLS handshake with the server.
fn tls_failure(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_)) => {
            "its certificate is from an unknown CA; name that with `skep https enable --acme-ca FILE`, or install \
             ca-certificates on the managers"
                .to_owned()
        }
        error => printable(&error.to_string()),
    }
}

/// Reclassifies the failure of a request about the account. An unspecific refusal becomes `AccountRefused`.
fn blame_account(failure: JobFailure) -> JobFailure {
    match failure.cause {
        OrderCause::Other | OrderCause::NameRefused => JobFailure::new(OrderCause::AccountRefused, failure.detail),
        _ => failure,
    }
}

fn unreachable(detail: String) -> JobFailure {
    JobFailure::new(OrderCause::AuthorityUnreachable, detail)
}

fn other(detail: impl Into<String>) -> JobFailure {
    JobFailure::new(OrderCause::Other, detail)
}

impl From<PkiError> for JobFailure {
    fn from(error: PkiError) -> Self {
        other(error.to_string())
    }
}

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_BODY_BYTES: u64 = 256 << 10;
const MAX_URL_BYTES: usize = 2048;
/// The most authorizations of an order that are read. An order for one name should have only one.
const MAX_AUTHORIZATIONS: usize = 4;
const NONCE_ATTEMPTS: u32 = 20;
const MAX_NONCES: usize = 16;
const UNUSABLE_PAUSE_MS: u64 = 6 * 3_600_000;
