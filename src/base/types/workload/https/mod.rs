//! The types of HTTPS: routes, certificates, and what managers and entry nodes tell each other about them.
//!
//! ```text
//! labels of a service -> dispatcher -> ServiceRoutes, EntryConfig -> task manager -> shim -> HAProxy
//! leader (ACME)       -> Certificate records ----------------------^       |
//! why, doctor, status <- EntryReport records <-----------------------------+
//! ```
//!
//! Everything here travels as JSON, so each type can gain fields.

pub mod certificate;
pub mod dns;
pub mod entry;
pub mod index;
pub mod maintenance;
pub mod mounted;
pub mod renewal;
pub mod route;
pub mod status;
pub mod visit;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::types::record::Record;

/// The feature level of the first shims that serve routes. A shim that states no level has this one.
pub const LEVEL: u32 = 5;
/// The value of [`HttpsSettings::default_certificate`] for a certificate that each entry node signs itself.
pub const SELF_SIGNED: &str = "self-signed";
pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;
/// The path at which each entry node reports its health, on port 80 and for any host. It answers 200, or 503 while the
/// node should get no new clients.
pub const HEALTH_PATH: &str = "/.well-known/skep/health";
/// How long a stopping task waits at most for the entry nodes to finish with it. A longer `skep.drain` extends this.
pub const LONGEST_HOLD_MS: u64 = 30_000;
/// How long entry nodes keep requests waiting while the swarm replaces a route's tasks and no task is ready.
pub const LONGEST_GAP_MS: u64 = 30_000;
/// The directory of the default ACME server.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// The settings that `skep https enable` stores. HTTPS is on while this record exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpsSettings {
    /// The contact of the ACME account. Giving one accepts the authority's terms of service.
    pub email: Option<String>,
    /// Whether the terms of service are accepted even without [`Self::email`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_terms: bool,
    /// The URL of the ACME server's directory. `None` means [`LETS_ENCRYPT`].
    pub acme_url: Option<String>,
    /// Root certificates in PEM for verifying the ACME server's TLS certificate. The system's roots are trusted too.
    pub acme_ca: Option<String>,
    /// Placement constraints that select the entry nodes. Without any, the managers are the entry nodes.
    pub entry_constraints: Vec<String>,
    /// The proxies in front of the entry nodes, whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// Whether connections from the trusted proxies begin with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    pub floating_ip: Option<FloatingIp>,
    /// The host whose certificate is served if a TLS handshake names no host that has one, or [`SELF_SIGNED`]. With
    /// `None`, such a handshake fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_certificate: Option<String>,
    /// How long a client's connection may be idle between two requests. `None` means 10 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout_ms: Option<u64>,
    /// The [forwarding headers](forwarding_header) that the trusted proxies vouch for, besides the client's address and
    /// the scheme. `None` means all of them, as in a swarm that has trusted a proxy before 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trusted_headers: Option<BTreeSet<String>>,
}

impl HttpsSettings {
    pub const KEY: &'static str = "swarm";

    /// Returns the host whose certificate is the default. It is `None` for a self-signed default too.
    pub fn default_host(&self) -> Option<&str> {
        self.default_certificate.as_deref().filter(|host| *host != SELF_SIGNED)
    }

    /// Whether certificates are ordered from an authority, which needs the acceptance of its terms of service.
    pub const fn uses_authority(&self) -> bool {
        self.email.is_some() || self.accepts_terms
    }

    /// Returns the URL of the ACME server's directory.
    pub fn directory_url(&self) -> &str {
        self.acme_url.as_deref().unwrap_or(LETS_ENCRYPT)
    }
}

impl Record for HttpsSettings {
    const KIND: &'static str = " skep.https";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// Checks the name of a header that only a trusted proxy may send, and returns it in lower case.
pub fn forwarding_header(text: &str) -> Result<String, String> {
    let name = text.to_ascii_lowercase();
    let is_name = name.len() <= 64 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_name && (name == "forwarded" || name.starts_with("x-forwarded-")) {
        return Ok(name);
    }
    Err(format!("{text:.80?} is neither Forwarded nor one name such as X-Forwarded-Host; other headers always pass"))
}

/// An address that one healthy entry node holds at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingIp {
    pub address: IpAddr,
    /// The absolute path of a program that a node runs when it takes the address.
    #[serde(default)]
    pub hook: Option<String>,
}

/// An IP network whose host bits are zero. A single address is stored as a /32 or /128 network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr(pub IpNet);

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(network) = text.parse::<IpNet>() {
            return Ok(Self(network.trunc()));
        }
        match text.parse::<IpAddr>() {
            Ok(address) => Ok(Self(address.into())),
            Err(_) => Err(format!("{text:.60?} is not an address or a network such as 192.0.2.0/24")),
        }
    }
}

impl TryFrom<String> for Cidr {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.to_string()
    }
}

impl std::fmt::Display for Cidr {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
