//! Where alerts are sent, what each receiver has been told, and silences. `manager::notify` acts on these.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::alert::{Alert, AlertKind};
use super::object::Sensitive;
use super::record::Record;
use super::{ObjectId, Timestamp};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Receiver {
    pub name: String,
    /// New with each `alert add`, so that a name that is used again starts afresh.
    pub id: ObjectId,
    pub format: Format,
    /// No part of it is shown: some services put their secret into the host's name.
    pub url: Sensitive,
    /// PEM. Trusted beside the machine's roots.
    pub roots: Option<String>,
    /// What messages call the swarm, in place of the start of its id.
    pub swarm_name: Option<String>,
    /// A client raises this to ask for a test message.
    pub tests: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    Slack,
    Discord,
    Ntfy,
    #[default]
    Json,
    /// Gets a request each minute, and no alerts.
    Heartbeat,
}

/// What a receiver has been told, and what it is still owed. Only the leader writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delivery {
    pub receiver: String,
    pub receiver_id: ObjectId,
    /// The oldest first. An entry leaves when the receiver has heard of its end.
    pub entries: Vec<Entry>,
    /// Alerts that it has missed and will not get.
    pub dropped: u64,
    /// Of a heartbeat, the first of the present run of successes: a swarm at rest writes nothing.
    pub last_success: Option<Timestamp>,
    /// `None` if the last attempt has succeeded.
    pub failure: Option<DeliveryFailure>,
    /// The last of [`Receiver::tests`] that has ended.
    pub tested: u64,
    pub test_failure: Option<String>,
}

/// Holds a copy of its alert, whose record may be gone before a receiver is back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub alert: Alert,
    /// The receiver has heard of its beginning.
    pub is_announced: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryFailure {
    pub since: Timestamp,
    /// In skep's own words: an answer may quote the URL.
    pub reason: String,
}

/// Holds back the messages about some alerts. The alerts themselves open and end as usual.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    pub scope: Scope,
    pub until: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    All,
    /// By hostname.
    Node(String),
    Stack(String),
    Service(String),
    Kind(AlertKind),
}

impl Format {
    pub const ALL: [Self; 5] = [Self::Slack, Self::Discord, Self::Ntfy, Self::Json, Self::Heartbeat];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Ntfy => "ntfy",
            Self::Json => "json",
            Self::Heartbeat => "heartbeat",
        }
    }
}

impl Delivery {
    pub fn new(receiver: &Receiver) -> Self {
        Self { receiver: receiver.name.clone(), receiver_id: receiver.id, ..Self::default() }
    }
}

impl Entry {
    /// Whether the receiver lacks its beginning or its end.
    pub const fn is_owed(&self) -> bool {
        !self.is_announced || !self.alert.is_open()
    }
}

impl Silence {
    pub const LONGEST_MS: u64 = 30 * 86_400_000;

    pub fn holds(&self, alert: &Alert, now: Timestamp) -> bool {
        now < self.until
            && match &self.scope {
                Scope::All => true,
                Scope::Node(name) => alert.subject.node.as_ref() == Some(name),
                Scope::Stack(name) => alert.subject.stack.as_ref() == Some(name),
                Scope::Service(name) => alert.subject.service.as_ref() == Some(name),
                Scope::Kind(kind) => alert.kind == *kind,
            }
    }
}

/// Also the key of its silence.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Node(name) => write!(f, "node {name}"),
            Self::Stack(name) => write!(f, "stack {name}"),
            Self::Service(name) => write!(f, "service {name}"),
            Self::Kind(kind) => write!(f, "kind {}", kind.name()),
        }
    }
}

impl Record for Receiver {
    const KIND: &'static str = " skep.alert-receiver";

    fn key(&self) -> String {
        self.name.clone()
    }
}

impl Record for Delivery {
    const KIND: &'static str = " skep.alert-delivery";

    fn key(&self) -> String {
        self.receiver.clone()
    }
}

impl Record for Silence {
    const KIND: &'static str = " skep.alert-silence";

    fn key(&self) -> String {
        self.scope.to_string()
    }
}
