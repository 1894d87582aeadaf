//! A login to a registry, as a spec's `registry_auth` holds it, and which registry it is for.

use serde_json::Value;

use super::reference::DOCKER_HUB;
use crate::types::base64;
use crate::types::object::Sensitive;

/// Unset fields are empty.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    pub username: String,
    pub password: String,
    /// Exchanged for a token, in place of the password.
    pub identity_token: String,
    /// Sent to the registry as it is.
    pub registry_token: String,
}

impl Login {
    /// Reads the Engine API's `X-Registry-Auth`: JSON in base64 of either alphabet. `None` if it is malformed.
    pub fn decode(credentials: &Sensitive) -> Option<Self> {
        Self::from_fields(&decode(credentials)?)
    }

    /// `None` if `auth` is malformed.
    pub fn from_fields(fields: &Value) -> Option<Self> {
        let text = |key: &str| field(fields, key).to_owned();
        let mut username = text("username");
        let mut password = text("password");
        if password.is_empty() && !text("auth").is_empty() {
            let pair = String::from_utf8(base64::decode(text("auth").trim())?).ok()?;
            (username, password) = pair.split_once(':').map(|(name, secret)| (name.to_owned(), secret.to_owned()))?;
        }
        Some(Self { username, password, identity_token: text("identitytoken"), registry_token: text("registrytoken") })
    }

    pub fn if_set(self) -> Option<Self> {
        [&self.password, &self.identity_token, &self.registry_token].iter().any(|it| !it.is_empty()).then_some(self)
    }

    /// The base64 of `USER:PASSWORD`, if there is a password.
    pub fn basic(&self) -> Option<String> {
        (!self.password.is_empty()).then(|| base64::encode(format!("{}:{}", self.username, self.password).as_bytes()))
    }

    /// A registry may quote what it was sent.
    pub fn redact(&self, text: &str) -> String {
        let secrets = [&self.basic().unwrap_or_default(), &self.identity_token, &self.registry_token, &self.password];
        secrets.iter().filter(|it| !it.is_empty()).fold(text.to_owned(), |text, secret| text.replace(*secret, "***"))
    }
}

/// Whether two hosts or URLs name one registry.
pub fn is_same_registry(left: &str, right: &str) -> bool {
    let [left, right] = [left, right].map(|it| normal_host(normal_host(it).trim_end_matches(":443")));
    left.eq_ignore_ascii_case(right)
}

/// False if a spec's `registry_auth` names another registry. Managers before 0.4.0 kept it when the image changed.
pub fn is_for_registry(credentials: &Sensitive, registry: &str) -> bool {
    let fields = decode(credentials).unwrap_or_default();
    let address = field(&fields, "serveraddress");
    address.is_empty() || is_same_registry(address, registry)
}

/// Docker's client also sends a `registry_auth` when it has no login.
pub fn holds_login(credentials: &Sensitive) -> bool {
    Login::decode(credentials).and_then(Login::if_set).is_some()
}

/// The keys of a config file are hosts or URLs, and Docker Hub has several.
pub fn normal_host(address: &str) -> &str {
    match without_scheme(address).split('/').next().unwrap_or_default() {
        "index.docker.io" | "registry-1.docker.io" | "registry.hub.docker.com" => DOCKER_HUB,
        host => host,
    }
}

pub fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

fn decode(credentials: &Sensitive) -> Option<Value> {
    let text = String::from_utf8_lossy(credentials.0.trim_ascii()).replace('-', "+").replace('_', "/");
    serde_json::from_slice(&base64::decode(&text)?).ok()
}

/// Empty if it is missing. Like Go, it ignores the case of the key.
fn field<'a>(fields: &'a Value, key: &str) -> &'a str {
    let found = fields.as_object().into_iter().flatten().find(|(name, _)| name.eq_ignore_ascii_case(key));
    found.and_then(|(_, value)| value.as_str()).unwrap_or_default()
}
