//! The certificates of sites, and the state of getting them.

use serde::{Deserialize, Serialize};

use crate::base::types::Timestamp;
use crate::base::types::object::Sensitive;
use crate::base::types::record::Record;

/// The feature level from which the private root and the key of the ACME account can be replaced.
pub const ROTATION_LEVEL: u32 = 6;

/// Entry nodes receive these whole. Clients see no `private_key`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// The key of the record: the user's choice for an own certificate, and else [`Self::managed_name`].
    pub name: String,
    /// The DNS names that it is valid for, in lower case. One may be a wildcard.
    pub hosts: Vec<String>,
    pub source: Source,
    /// PEM that skep has encoded itself, with the site's own certificate first.
    pub chain: String,
    /// PEM that skep has encoded itself.
    pub private_key: Sensitive,
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The directory of the ACME server that has issued it.
    pub acme_url: Option<String>,
    /// The [`PrivateRoot::epoch`] in which the private root has signed it.
    #[serde(skip_serializing_if = "is_zero")]
    pub root_epoch: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    #[default]
    Acme,
    /// The swarm's root for private names.
    Private,
    /// `skep cert add`.
    Own,
}

impl Record for Certificate {
    const KIND: &'static str = " skep.certificate";

    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Certificate {
    /// Of the certificate that the leader gets for a host. No own certificate has a colon in its name.
    pub fn managed_name(host: &str) -> String {
        format!("auto:{host}")
    }

    /// Whether the private root has signed it, and has changed since then.
    pub fn predates(&self, root: &PrivateRoot) -> bool {
        self.source == Source::Private && self.root_epoch != root.epoch
    }

    pub fn is_valid(&self, now: Timestamp) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }

    pub const fn lifetime_ms(&self) -> u64 {
        self.not_after.0.saturating_sub(self.not_before.0)
    }

    /// When two thirds of its lifetime are over.
    pub const fn renew_at(&self) -> Timestamp {
        Timestamp(self.not_after.0 - self.lifetime_ms() / 3)
    }

    /// `host` is that of a route, so it may be a wildcard itself.
    pub fn covers(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.hosts.iter().any(|own| own == host || parent.is_some() && own.strip_prefix("*.") == parent)
    }

    /// The one that is served for a host: one that is valid, then the user's own, then the one that lasts longest.
    pub fn best_for<'a>(all: impl IntoIterator<Item = &'a Self>, host: &str, now: Timestamp) -> Option<&'a Self> {
        let rank = |it: &&Self| (it.is_valid(now), it.source == Source::Own, it.not_after);
        all.into_iter().filter(|it| it.covers(host)).max_by_key(rank)
    }
}

/// The swarm's account with an ACME server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeAccount {
    /// Of the account's key (RFC 7638). Entry nodes answer HTTP-01 challenges with it.
    pub thumbprint: String,
    /// PEM. It serves every ACME server that the swarm is pointed to.
    pub private_key: Sensitive,
    /// `None` until a server knows the key.
    pub registration: Option<Registration>,
    /// Present from an admin's request until the key is replaced, or the authority has refused that.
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
    /// The new key, once the orders in flight have ended. From then on the authority may hold either key.
    pub next: Option<AccountKey>,
}

/// The fields mean the same as those of [`AcmeAccount`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccountKey {
    pub thumbprint: String,
    pub private_key: Sensitive,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Registration {
    /// The server's directory.
    pub acme_url: String,
    pub email: String,
    pub account_url: String,
}

impl AcmeAccount {
    pub const KEY: &'static str = "swarm";

    /// Makes the only change that a client may make.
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

/// Signs the certificates of private names. Only an admin has it replaced, because clients have installed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrivateRoot {
    /// PEM.
    pub certificate: String,
    /// PEM.
    pub private_key: Sensitive,
    /// Grows when the root is replaced, and when an overlap ends. Every certificate is then signed again.
    #[serde(skip_serializing_if = "is_zero")]
    pub epoch: u32,
    /// Present during the overlap after a rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerRoot>,
    /// An admin's request for a new root, with the length of the overlap. The leader removes it with the rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested_overlap_ms: Option<u64>,
}

/// A replaced root, which goes on signing until its clients have had time to install the new one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerRoot {
    /// PEM.
    pub certificate: String,
    /// PEM.
    pub private_key: Sensitive,
    /// PEM: this root as the new one has signed it. It follows each site's certificate in its chain.
    pub cross_signed: String,
    /// The end of the overlap.
    pub until: Timestamp,
}

impl PrivateRoot {
    pub const KEY: &'static str = "swarm";
    /// The longest overlap, ten years, is half of a root's life.
    pub const MAX_OVERLAP_MS: u64 = 3650 * 86_400_000;
}

impl Record for PrivateRoot {
    const KIND: &'static str = " skep.private-root";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

/// Exists while a host's certificate is being ordered, or its last order has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    pub host: String,
    /// The attempts that have failed in a row. The leader's own checks do not count.
    pub failures: u32,
    pub failure: Option<OrderFailure>,
    /// No new attempt begins before this time.
    pub retry_at: Option<Timestamp>,
    /// What the leader found when it last fetched a challenge itself. `None` if it got the right answer.
    pub verdict: Option<OrderCause>,
    /// The latest times at which the authority could not validate the host, oldest first.
    pub failed_validations: Vec<Timestamp>,
    /// Of the ACME settings that the failures and `placed` belong to.
    pub settings_digest: String,
    pub placed: Option<PlacedOrder>,
}

/// What a leader needs to continue an order at the authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacedOrder {
    pub url: String,
    /// PEM: the key of the coming certificate.
    pub private_key: Sensitive,
    /// How often the authority has answered that it does not know this order, or that it is not ready.
    #[serde(default)]
    pub doubts: u32,
}

impl Record for Order {
    const KIND: &'static str = " skep.acme-order";

    fn key(&self) -> String {
        self.host.clone()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    pub cause: OrderCause,
    /// For people: what was observed, or the authority's words.
    pub detail: String,
    pub at: Timestamp,
}

/// One variant for each thing that an operator does about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OrderCause {
    /// The name has no address.
    NoAddress,
    /// The name leads to a server that is not an entry node.
    PointsElsewhere,
    /// Port 80 of the name's address refuses connections, or does not answer.
    PortClosed,
    RateLimited,
    /// The authority will not sign this name, because of its policy or a CAA record.
    NameRefused,
    /// The leader cannot reach the ACME server, or does not trust its certificate.
    AuthorityUnreachable,
    /// The authority does not accept the account or its contact.
    AccountRefused,
    #[serde(other)]
    Other,
}

impl OrderCause {
    /// Whether the authority has not judged the request, and may well accept it later.
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::AuthorityUnreachable | Self::RateLimited)
    }

    /// Whether the challenge does not get from the name to an entry node, which the leader can test itself.
    pub const fn concerns_reach(self) -> bool {
        matches!(self, Self::NoAddress | Self::PointsElsewhere | Self::PortClosed)
    }
}

/// Whether no public authority signs this name, so that the swarm's own root does.
pub fn is_private(host: &str) -> bool {
    PRIVATE_DOMAINS
        .iter()
        .any(|domain| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')))
}

const fn is_zero(number: &u32) -> bool {
    *number == 0
}

pub const PRIVATE_DOMAINS: [&str; 5] = ["internal", "lan", "local", "home.arpa", "localhost"];
