//! What the managers make of the entry nodes and the routes. `manager::https::judge` computes these values.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::HttpsSettings;
use super::certificate::Source;
use super::route::Scheme;
use crate::base::types::workload::addresses::is_relative;
use crate::base::types::{NodeId, ObjectId, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpsStatus {
    /// `None` while HTTPS is off.
    pub settings: Option<HttpsSettings>,
    /// In order of name.
    pub entry_nodes: Vec<EntryStatus>,
    /// Those of no single node.
    pub problems: Vec<Problem>,
}

impl HttpsStatus {
    pub fn all_problems(&self) -> impl Iterator<Item = &Problem> {
        self.entry_nodes.iter().flat_map(|node| &node.problems).chain(&self.problems)
    }

    /// Returns the addresses for public DNS records: the floating one, or else those of the entry nodes. None is private.
    fn dns_addresses(&self) -> Vec<String> {
        let mut addresses = match self.settings.as_ref().and_then(|settings| settings.floating_ip.as_ref()) {
            Some(floating_ip) => vec![floating_ip.address.to_string()],
            None => self.entry_nodes.iter().flat_map(|node| node.addresses.clone()).collect(),
        };
        addresses.retain(|address| address.parse().is_ok_and(is_public));
        addresses
    }

    /// Says where the DNS records of a site must point, in words that follow "to".
    pub fn dns_target(&self) -> String {
        let mut addresses = self.dns_addresses();
        let rest = if addresses.len() > NAMED_ADDRESSES { ", ..." } else { "" };
        addresses.truncate(NAMED_ADDRESSES);
        let is_floating = self.settings.as_ref().is_some_and(|settings| settings.floating_ip.is_some());
        let entry = if is_floating { "the floating address" } else { "the entry nodes" };
        if addresses.is_empty() {
            format!("the public address that forwards ports 80 and 443 to {entry}")
        } else {
            format!("{entry} ({}{rest})", addresses.join(", "))
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryStatus {
    pub id: NodeId,
    pub name: String,
    /// Where clients may reach it, public addresses first.
    pub addresses: Vec<String>,
    /// Of HAProxy.
    pub version: Option<String>,
    pub is_serving: bool,
    pub holds_floating_ip: bool,
    /// The gravest first.
    pub problems: Vec<Problem>,
}

impl EntryStatus {
    /// Lists its public addresses for people. Only a node without one shows its private address, which is marked.
    pub fn shown_addresses(&self) -> String {
        let is_private = |address: &&str| address.parse().is_ok_and(|ip| !is_public(ip));
        let (private, others): (Vec<_>, Vec<_>) = self.addresses.iter().map(String::as_str).partition(is_private);
        if others.is_empty() && !private.is_empty() {
            format!("{} (private)", private.join(", "))
        } else {
            others.join(", ")
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteStatus {
    /// [`HttpRoute::address`](super::route::HttpRoute::address).
    pub address: String,
    pub url: String,
    pub service: String,
    pub service_id: ObjectId,
    /// `None` for a redirect, like `scheme` and `ready_tasks`.
    pub port: Option<u16>,
    pub scheme: Option<Scheme>,
    pub ready_tasks: Option<u64>,
    pub redirect: Option<String>,
    /// It has `auth=` or `allow=`.
    pub is_protected: bool,
    /// The entry nodes that serve have seen the service and its ready tasks as they are. A change that concerns no route does
    /// not reach them, so this may stay false.
    pub is_applied: bool,
    /// An entry node is about to learn with which status the new tasks answer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unchecked: bool,
    /// The one that is served.
    pub certificate: Option<ServedCertificate>,
    /// The gravest first.
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServedCertificate {
    pub name: String,
    pub source: Source,
    pub not_after: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub cause: Cause,
    pub scope: Scope,
    pub severity: Severity,
    /// For people. It names its node, host or service, and may quote a program or an authority.
    pub text: String,
    /// What to do, or empty.
    pub hint: String,
}

impl Problem {
    /// The text and the hint in one line.
    pub fn sentence(&self) -> String {
        if self.hint.is_empty() { self.text.clone() } else { format!("{}; {}", self.text, self.hint) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Requests are served, but some may fail now or later.
    Warning,
    /// Requests fail until something ends that is under way.
    Pending,
    /// Requests fail until somebody acts.
    Error,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// All routes share such a problem.
    Entry,
    Certificate,
    Backend,
}

/// One variant for each thing that an operator does about it. Scripts read the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    HttpsOff,
    NoEntryNode,
    NodeDown,
    NodeTooOld,
    NoExecutors,
    NodeLeaving,
    NoReport,
    ProgramMissing,
    ProgramUnfit,
    PortInUse,
    NotPermitted,
    NoShim,
    ProgramFailed,
    LossyReloads,
    FloatingIpUnheld,
    FloatingIpSplit,
    HookFailed,

    CertificatePending,
    NoEmail,
    WildcardUncovered,
    NoAddress,
    PointsElsewhere,
    #[serde(rename = "port_80_closed")]
    PortClosed,
    RateLimited,
    NameRefused,
    AuthorityUnreachable,
    AccountRefused,
    OrderFailed,
    NotRenewed,
    ExpiresSoon,
    CertificateInvalid,
    CertificateRefused,

    NoReadyTask,
    BackendPending,
    WrongPort,
    WrongScheme,
    BackendUnreachable,
    /// The tasks accept connections, and send no answer.
    BackendSilent,
    /// Nearly all requests get a status of 500 or more.
    ServerErrors,
    NobodyAdmitted,
    CostlyHash,
    Bypassed,
    TraefikGuardIgnored,

    /// Only a later version knows it.
    #[serde(other)]
    Unknown,
}

/// The name of the gravest problem's cause, or `ready`.
pub fn state(problems: &[Problem]) -> String {
    let name = |problem: &Problem| Some(serde_json::json!(problem.cause).as_str()?.to_owned());
    problems.first().and_then(name).unwrap_or_else(|| "ready".to_owned())
}

/// Returns whether clients on the internet could reach the address. 100.64.0.0/10 is for the NAT of providers (RFC 6598).
pub fn is_public(ip: IpAddr) -> bool {
    match ip {
        _ if is_relative(ip) => false,
        IpAddr::V4(ip) => !ip.is_private() && !matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => !ip.is_unique_local(),
    }
}

const NAMED_ADDRESSES: usize = 6;
