//! The state of the entry nodes and the routes, as commands show it. `manager::https::judge` computes these values.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::HttpsSettings;
use super::certificate::Source;
use super::dns::DnsStatus;
use super::route::Scheme;
use crate::types::workload::addresses::is_relative;
use crate::types::{NodeId, ObjectId, Timestamp};

/// The state of HTTPS in the swarm, without the routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpsStatus {
    /// The HTTPS settings, or `None` while HTTPS is off.
    pub settings: Option<HttpsSettings>,
    /// The entry nodes, in order of name.
    pub entry_nodes: Vec<EntryStatus>,
    /// The problems that belong to no single node.
    pub problems: Vec<Problem>,
    /// The state of DNS-01, or `None` while it is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsStatus>,
}

impl HttpsStatus {
    pub fn all_problems(&self) -> impl Iterator<Item = &Problem> {
        let of_dns = self.dns.iter().flat_map(|dns| dns.problems());
        self.entry_nodes.iter().flat_map(|node| &node.problems).chain(&self.problems).chain(of_dns)
    }

    /// Returns the addresses that public DNS records should point to. These are the entry nodes' addresses, unless the
    /// swarm has a floating address. Private addresses are left out.
    fn dns_addresses(&self) -> Vec<String> {
        let mut addresses = match self.settings.as_ref().and_then(|settings| settings.floating_ip.as_ref()) {
            Some(floating_ip) => vec![floating_ip.address.to_string()],
            None => self.entry_nodes.iter().flat_map(|node| node.addresses.clone()).collect(),
        };
        addresses.retain(|address| address.parse().is_ok_and(is_public));
        addresses
    }

    /// Says where the DNS records of a site must point. The text completes a sentence such as "Point them to ...".
    pub fn dns_target(&self) -> String {
        let mut addresses = self.dns_addresses();
        let ellipsis = if addresses.len() > NAMED_ADDRESSES { ", ..." } else { "" };
        addresses.truncate(NAMED_ADDRESSES);
        let is_floating = self.settings.as_ref().is_some_and(|settings| settings.floating_ip.is_some());
        let entry = if is_floating { "the floating address" } else { "the entry nodes" };
        if addresses.is_empty() {
            format!("the public address that forwards ports 80 and 443 to {entry}")
        } else {
            format!("{entry} ({}{ellipsis})", addresses.join(", "))
        }
    }
}

/// The state of one entry node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryStatus {
    pub id: NodeId,
    pub name: String,
    /// The addresses at which clients may reach the node, public ones first.
    pub addresses: Vec<String>,
    /// The version of HAProxy.
    pub version: Option<String>,
    pub is_serving: bool,
    pub holds_floating_ip: bool,
    /// Whether the node serves HTTP/1.1 where it can, for the reason in [`WHY_HTTP1`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prefers_http1: bool,
    /// The node's problems, the gravest first.
    pub problems: Vec<Problem>,
}

impl EntryStatus {
    /// Lists the node's public addresses for people. A node without one shows its private addresses, marked as such.
    pub fn shown_addresses(&self) -> String {
        let mut private = Vec::new();
        let mut public = Vec::new();
        for address in &self.addresses {
            match address.parse() {
                Ok(ip) if !is_public(ip) => private.push(address.as_str()),
                // A host name is not an IP address, and counts as public.
                _ => public.push(address.as_str()),
            }
        }
        if public.is_empty() && !private.is_empty() {
            format!("{} (private)", private.join(", "))
        } else {
            public.join(", ")
        }
    }
}

/// Tells people why an entry node prefers HTTP/1.1, and what ends that.
pub const WHY_HTTP1: &str = "over HTTP/2, HAProxy before 2.8.15, 3.0.9 or 3.2 makes a cut answer look complete";

/// The state of one route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteStatus {
    /// The route's [`address`](super::route::HttpRoute::address).
    pub address: String,
    pub url: String,
    pub service: String,
    pub service_id: ObjectId,
    /// The tasks' port. For a redirect it is `None`, and so are `scheme` and `ready_tasks`.
    pub port: Option<u16>,
    pub scheme: Option<Scheme>,
    pub ready_tasks: Option<u64>,
    pub redirect: Option<String>,
    /// Whether the route has `auth=`, `forward-auth=` or `allow=`.
    pub is_protected: bool,
    /// Whether the route has `tls=front`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_behind_front: bool,
    /// Whether all serving entry nodes know the latest version of the service and of its ready tasks. This can stay
    /// false, because entry nodes are not told of changes that affect no route.
    pub is_applied: bool,
    /// Whether an entry node is still waiting for the answer to its first test request to the route's new tasks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unchecked: bool,
    /// The certificate that is served for the route's host.
    pub certificate: Option<ServedCertificate>,
    /// The route's problems, the gravest first.
    pub problems: Vec<Problem>,
    /// What the entry nodes find when they visit the site. It is `None` if nothing visits it: the route is a redirect,
    /// its service is meant to have no task or has `skep.probe=off`, or no entry node serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visit: Option<SiteVisit>,
}

impl RouteStatus {
    /// Returns the address without its path.
    pub fn host(&self) -> &str {
        self.address.split('/').next().unwrap_or_default()
    }

    pub fn is_paused(&self) -> bool {
        self.problems.iter().any(|problem| problem.cause == Cause::Paused)
    }
}

/// The result of the newest visits to one route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteVisit {
    /// Whether the visits have begun after the stack's lease last asked for a round of them.
    pub is_fresh: bool,
    /// The status of the last answer, after the redirects that were followed. Only a fresh visit has one.
    pub status: Option<u16>,
    /// Why visitors get no page, such as `it answers 502`. It is `None` if the visit was good. A result that
    /// is not fresh has only a failure that has lasted.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServedCertificate {
    pub name: String,
    pub source: Source,
    pub not_after: Timestamp,
    /// See [`Certificate::is_untrusted`](super::certificate::Certificate::is_untrusted).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_untrusted: bool,
}

/// Something that is wrong with an entry node or a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub cause: Cause,
    pub scope: Scope,
    pub severity: Severity,
    /// The description for people. It names the node, host or service, and may quote a program or an authority.
    pub text: String,
    /// What to do about the problem. It may be empty.
    pub hint: String,
}

impl Problem {
    /// Returns whether the problem is sure to keep every visitor out of a route that has a login.
    pub fn closes_login(&self) -> bool {
        self.severity == Severity::Error && matches!(self.cause, Cause::LoginDown | Cause::RouteClosed)
    }

    /// Returns the text and the hint as one line.
    pub fn sentence(&self) -> String {
        if self.hint.is_empty() { self.text.clone() } else { format!("{}; {}", self.text, self.hint) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Requests are served, but some may fail now or later.
    Warning,
    /// Requests fail until something that is under way has finished.
    Pending,
    /// Requests fail until somebody acts.
    Error,
}

/// Says whether a problem lies with the entry nodes, with a certificate or with a route's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The problem concerns the entry nodes, so all routes share it.
    Entry,
    Certificate,
    Backend,
}

/// The kind of a problem. There is one variant for each thing that an operator would do about it. Scripts read the
/// serialized names, so they must not change.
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
    /// A manager has no lego, or one that cannot use the swarm's DNS provider.
    LegoUnfit,
    DnsProviderFailed,
    DnsRecordUnseen,
    NoAddress,
    DnsBroken,
    PointsElsewhere,
    #[serde(rename = "port_80_closed")]
    PortClosed,
    BadRedirect,
    RegionsBlocked,
    RateLimited,
    NamePaused,
    NameRefused,
    AuthorityUnreachable,
    AuthorityDown,
    AccountRefused,
    BindingNeeded,
    OrderFailed,
    NotRenewed,
    /// The authority does not answer the requests for renewal information.
    NoRenewalInfo,
    ExpiresSoon,
    CertificateInvalid,
    CertificateRefused,
    /// The certificate comes from an authority's test server.
    StagingCertificate,

    NoReadyTask,
    BackendPending,
    WrongPort,
    WrongScheme,
    BackendUnreachable,
    /// The tasks accept connections, and send no answer.
    BackendSilent,
    /// Nearly all requests get a status of 500 or more.
    ServerErrors,
    /// The probed path has changed from 2xx to 404 without a deploy.
    PageGone,
    /// The probed path used to lead to a page, and the tasks now redirect it in a loop.
    EndlessRedirects,
    NobodyAdmitted,
    CostlyHash,
    /// An entry node refuses all requests, because it cannot apply an option that protects the route.
    RouteClosed,
    /// An entry node serves the route without its compression or its sticky sessions.
    OptionIgnored,
    /// The service that `forward-auth=` names is missing or fails, so nobody is admitted.
    LoginDown,
    /// The login service admits a request that has no credentials.
    LoginAdmitsAll,
    Bypassed,
    /// The route is open, and leads to a port and path that another route of the service protects.
    OpenRoute,
    /// The service has a guard for Traefik, caddy-docker-proxy or nginx-proxy, and its route has none.
    TraefikGuardIgnored,

    /// A route has `tls=front`, and the swarm trusts no proxy.
    NoTrustedProxy,
    /// A proxy in front seems to get a redirect to the URL that its visitor has asked for.
    RedirectLoop,
    /// A route with `tls=front` refuses a sender that seems to be a proxy.
    UntrustedProxy,
    /// The host of `--default-certificate` has no valid certificate.
    NoDefaultCertificate,
    /// `skep route pause` has paused the host.
    Paused,

    /// A cause that only a later version of skep knows.
    #[serde(other)]
    Unknown,
}

/// Returns the word that commands show as the state: the cause of the first problem, or `ready` if the list is empty.
pub fn state(problems: &[Problem]) -> String {
    // The word for a cause is its name in JSON.
    if let Some(first_problem) = problems.first()
        && let serde_json::Value::String(cause_name) = serde_json::json!(first_problem.cause)
    {
        return cause_name;
    }
    "ready".to_owned()
}

/// Whether clients on the internet could reach the address.
pub fn is_public(ip: IpAddr) -> bool {
    if is_relative(ip) {
        return false;
    }
    match ip {
        IpAddr::V4(ip) => {
            // 100.64.0.0/10 is reserved for the NAT of internet providers (RFC 6598).
            let is_provider_nat = matches!(ip.octets(), [100, 64..128, ..]);
            !ip.is_private() && !is_provider_nat
        }
        IpAddr::V6(ip) => !ip.is_unique_local(),
    }
}

const NAMED_ADDRESSES: usize = 6;
