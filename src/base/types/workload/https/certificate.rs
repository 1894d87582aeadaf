//! The records that store sites' certificates, certificate orders, the ACME account and the private root.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::types::Timestamp;
use crate::types::object::Sensitive;
use crate::types::record::Record;

/// A site's certificate with its key. Entry nodes receive the whole record. Clients get it without `private_key`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// The key of the record. `skep cert add` sets the name of a user's certificate. Every other certificate gets its
    /// name from [`Self::managed_name`].
    pub name: String,
    /// The DNS names that the certificate is valid for, in lower case. A name may be a wildcard.
    pub hosts: Vec<String>,
    pub source: Source,
    /// The chain in PEM, with the site's own certificate first. skep has encoded it, so it holds no other text.
    pub chain: String,
    /// The key in PEM. skep has encoded it, so it holds no other text.
    pub private_key: Sensitive,
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The directory of the ACME server that has issued the certificate. `None` for any other source.
    pub acme_url: Option<String>,
    /// The value that [`PrivateRoot::epoch`] had when the private root signed this certificate. 0 for other sources.
    #[serde(skip_serializing_if = "is_zero")]
    pub root_epoch: u32,
    /// Whether the chain led to no root that the machine of `skep cert add` trusted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_untrusted: bool,
    /// Whether the certificate is meant for a proxy, as a CDN's origin certificate is. It then serves only the hosts that
    /// have a route with `tls=front`, and no task mounts it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_for_front: bool,
}

/// Where a certificate comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// An ACME server has issued it.
    #[default]
    Acme,
    /// The swarm's root for private names has signed it.
    Private,
    /// The user has added it with `skep cert add`.
    Own,
}

impl Record for Certificate {
    const KIND: &'static str = " skep.certificate";

    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Certificate {
    /// Returns the name of the certificate that the leader gets for a host. It cannot clash with the name of a user's
    /// certificate, which has no colon.
    pub fn managed_name(host: &str) -> String {
        format!("auto:{host}")
    }

    /// Whether this is a private certificate that was signed before the last change of the private root.
    pub fn predates(&self, root: &PrivateRoot) -> bool {
        self.source == Source::Private && self.root_epoch != root.epoch
    }

    pub fn is_valid(&self, now: Timestamp) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }

    /// Whether a test server has issued the certificate, so that browsers refuse it.
    pub fn is_from_staging(&self) -> bool {
        self.acme_url.as_deref().is_some_and(is_staging)
    }

    pub const fn lifetime_ms(&self) -> u64 {
        self.not_after.0.saturating_sub(self.not_before.0)
    }

    /// Returns the time after two thirds of the lifetime. The certificate is renewed then, unless its authority names
    /// another time ([`super::renewal::renewal_time`]).
    pub const fn renew_at(&self) -> Timestamp {
        Timestamp(self.not_after.0 - self.lifetime_ms() / 3)
    }

    /// Whether the certificate is valid for `host`, which may be a name or a wildcard such as `*.example.com`.
    pub fn covers(&self, host: &str) -> bool {
        // `shop.example.com` is covered by its own name, and by the wildcard for its domain, `*.example.com`.
        let host_domain = host.split_once('.').map(|(_, domain)| domain);
        self.hosts.iter().any(|name| {
            let wildcard_domain = name.strip_prefix("*.");
            name == host || (wildcard_domain.is_some() && wildcard_domain == host_domain)
        })
    }

    /// Chooses the certificate that entry nodes serve for a host. `front_hosts` have a route with `tls=front`.
    pub fn served_for<'a>(
        all: impl IntoIterator<Item = &'a Self>,
        host: &str,
        front_hosts: &BTreeSet<String>,
        now: Timestamp,
    ) -> Option<&'a Self> {
        let usable = all.into_iter().filter(|certificate| !certificate.is_for_front || front_hosts.contains(host));
        Self::best_for(usable, host, now)
    }

    /// Chooses among the certificates that cover a host. Valid certificates rank first. Among equals, the user's own
    /// certificate wins, then one that is not from a staging server, and after that the latest expiry.
    pub fn best_for<'a>(all: impl IntoIterator<Item = &'a Self>, host: &str, now: Timestamp) -> Option<&'a Self> {
        let covering = all.into_iter().filter(|certificate| certificate.covers(host));
        covering.max_by_key(|candidate| {
            // Tuples compare from left to right, and `true` is greater than `false`.
            let is_from_user = candidate.source == Source::Own;
            (candidate.is_valid(now), is_from_user, !candidate.is_from_staging(), candidate.not_after)
        })
    }
}

/// The swarm's account with an ACME server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeAccount {
    /// The thumbprint of the account's key (RFC 7638). Entry nodes answer HTTP-01 challenges with it (RFC 8555 section
    /// 8.3).
    pub thumbprint: String,
    /// The account's key in PEM. The same key is used with every ACME server that the swarm is pointed to.
    pub private_key: Sensitive,
    /// Where the account is registered. `None` until a server knows the key.
    pub registration: Option<Registration>,
    /// The key rotation in progress. An admin's request sets it. It is cleared when the key has been replaced, or when
    /// the authority has refused the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<KeyRotation>,
    /// Why the latest rotation is delayed or was given up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation_failure: Option<OrderFailure>,
    /// When the key was last replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotated_at: Option<Timestamp>,
}

/// The replacement of an account's key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyRotation {
    /// The new key. The leader generates it after the running orders have ended. While it is set, the authority may
    /// know the account by the old key or by this new key.
    pub next: Option<AccountKey>,
}

/// A key for an ACME account. The fields mean the same as those of [`AcmeAccount`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccountKey {
    pub thumbprint: String,
    pub private_key: Sensitive,
}

/// The account's registration with one ACME server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Registration {
    /// The URL of the server's directory.
    pub acme_url: String,
    /// The contact. It is empty if the account has none.
    pub email: String,
    pub account_url: String,
}

impl AcmeAccount {
    pub const KEY: &'static str = "swarm";

    /// Asks the leader for a new key. This is the only change that a client may make.
    pub fn request_rotation(&mut self) {
        self.rotation = Some(KeyRotation::default());
        self.rotation_failure = None;
    }
}

impl Record for AcmeAccount {
    const KIND: &'static str = " skep.acme-account";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// The credentials that bind the swarm's ACME account to a customer's account with the authority (RFC 8555 section
/// 7.3.4). They are sent only when the account is registered, and only to the authority that they were given for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalAccount {
    /// The directory of the ACME server that has issued the credentials. It is the key of the record.
    pub acme_url: String,
    /// The identifier of the key, as the authority shows it.
    pub key_id: String,
    /// The HMAC key in base64url without padding. No client can read it.
    pub hmac_key: Sensitive,
}

impl Record for ExternalAccount {
    const KIND: &'static str = " skep.acme-external-account";

    fn key(&self) -> String {
        self.acme_url.clone()
    }
}

/// The swarm's root, which signs the certificates of private names. It is replaced only at an admin's request, because
/// clients have installed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrivateRoot {
    /// The root's certificate in PEM.
    pub certificate: String,
    /// The root's key in PEM.
    pub private_key: Sensitive,
    /// A counter that grows when the root is replaced, and again when [`Self::former`] is removed. After each increase,
    /// the leader signs all private certificates again.
    #[serde(skip_serializing_if = "is_zero")]
    pub epoch: u32,
    /// The previous root. It is kept for a while after a rotation, and that period is called the overlap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerRoot>,
    /// Set when an admin asks for a new root. The value is how long the old root shall stay in use. The leader clears
    /// this field when it replaces the root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested_overlap_ms: Option<u64>,
}

/// A replaced root, which goes on signing until its clients have had time to install the new one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerRoot {
    /// The former root's certificate in PEM.
    pub certificate: String,
    /// The former root's key in PEM.
    pub private_key: Sensitive,
    /// The former root's certificate as signed by the new root, in PEM. Each site's chain includes it, so that clients
    /// with either root accept the site.
    pub cross_signed: String,
    /// The time at which this root stops signing and is removed.
    pub until: Timestamp,
}

impl PrivateRoot {
    pub const KEY: &'static str = "swarm";
    /// The longest time for which a replaced root may stay in use: ten years, which is half of a root's life.
    pub const MAX_OVERLAP_MS: u64 = 3650 * 86_400_000;
}

impl Record for PrivateRoot {
    const KIND: &'static str = " skep.private-root";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// The state of getting a certificate for one host. The record exists while the certificate is being ordered, and after
/// the last attempt has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    pub host: String,
    /// The number of attempts that have failed in a row. A failed check by the leader does not count as an attempt.
    pub failures: u32,
    /// Why the last attempt or check has failed.
    pub failure: Option<OrderFailure>,
    /// No new attempt begins before this time.
    pub retry_at: Option<Timestamp>,
    /// Why the leader's last check of the host has failed, or `None` if it has succeeded. In that check, the leader
    /// fetches a challenge from the host, as the authority would.
    pub verdict: Option<OrderCause>,
    /// The latest times at which the authority could not validate the host, oldest first.
    pub failed_validations: Vec<Timestamp>,
    /// A digest of the ACME settings that this order was made with. If the settings change, the order starts afresh.
    pub settings_digest: String,
    /// The order at the authority, once there is one.
    pub placed: Option<PlacedOrder>,
}

/// What a leader needs to continue an order at the authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacedOrder {
    pub url: String,
    /// The key of the coming certificate, in PEM.
    pub private_key: Sensitive,
    /// How many times the authority has answered "order not found" or "order not ready" for this order.
    #[serde(default)]
    pub doubts: u32,
    /// When an attempt to finish this order has first failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<Timestamp>,
}

impl Record for Order {
    const KIND: &'static str = " skep.acme-order";

    fn key(&self) -> String {
        self.host.clone()
    }
}

/// Why and when an attempt has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub cause: OrderCause,
    /// What was observed, or what the authority said. It is meant for people.
    pub detail: String,
    pub at: Timestamp,
}

/// Why an order has failed. There is one variant for each thing that an operator would do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OrderCause {
    /// The name has no address.
    NoAddress,
    /// The name's DNS servers fail, or its DNSSEC is broken.
    DnsBroken,
    /// The name leads to a server that is not an entry node.
    PointsElsewhere,
    /// Port 80 of the name's address refuses connections, or does not answer.
    PortClosed,
    /// A server in front redirects the challenge to where the authority cannot follow.
    BadRedirect,
    /// The authority reaches the name from its main site, but not from its other regions.
    RegionsBlocked,
    RateLimited,
    /// The authority takes no order for the name until somebody opens the link in its answer.
    NamePaused,
    /// The authority will not sign this name, because of its policy or a CAA record.
    NameRefused,
    /// The leader cannot reach the ACME server, or does not trust its certificate.
    AuthorityUnreachable,
    /// The authority answers, but is in maintenance or has an internal error.
    AuthorityDown,
    /// The authority does not accept the account or its contact.
    AccountRefused,
    /// The leader has no lego, or one that cannot use the swarm's DNS provider.
    LegoUnfit,
    /// lego cannot set the challenge's record at the DNS provider.
    DnsProvider,
    /// The provider has taken the challenge's record, but lego or the authority does not find it.
    DnsRecordUnseen,
    /// The authority needs an [`ExternalAccount`], or refuses the one that it has got.
    BindingNeeded,
    #[serde(other)]
    Other,
}

impl OrderCause {
    /// Whether the cause is temporary: the authority has not judged the request, and may accept it later.
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::AuthorityUnreachable | Self::AuthorityDown | Self::RateLimited)
    }

    /// Whether this cause belongs to DNS-01, and so says nothing about HTTP-01.
    pub const fn concerns_dns(self) -> bool {
        matches!(self, Self::LegoUnfit | Self::DnsProvider | Self::DnsRecordUnseen)
    }

    /// Whether this cause means that requests for the host do not reach an entry node. The leader can test for such a
    /// cause without the authority.
    pub const fn concerns_reach(self) -> bool {
        matches!(self, Self::NoAddress | Self::PointsElsewhere | Self::PortClosed | Self::BadRedirect)
    }
}

/// Whether the host is a private name. No public authority signs such a name, so the swarm's own root does.
pub fn is_private(host: &str) -> bool {
    PRIVATE_DOMAINS.iter().any(|domain| match host.strip_suffix(domain) {
        Some(rest) => rest.is_empty() || rest.ends_with('.'),
        None => false,
    })
}

/// Whether the directory is that of the test server of Let's Encrypt or Google, whose certificates no browser trusts.
pub fn is_staging(acme_url: &str) -> bool {
    acme_url.starts_with("https://acme-staging") || acme_url.contains(".test-api.pki.goog/")
}

const fn is_zero(number: &u32) -> bool {
    *number == 0
}

pub const PRIVATE_DOMAINS: [&str; 5] = ["internal", "lan", "local", "home.arpa", "localhost"];
