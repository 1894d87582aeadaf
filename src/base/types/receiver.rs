//! The records that say where alerts are sent, what each receiver has been told, and which alerts are silenced.
//!
//! `manager::notify` acts on these records.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::alert::{Alert, AlertKind};
use super::finding::Impact;
use super::object::Sensitive;
use super::record::Record;
use super::workload::revision::{DeployOutcome, GitCommit};
use super::{ObjectId, Timestamp};

/// A destination for alerts or heartbeats, such as a webhook or a mailbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredReceiver", into = "StoredReceiver")]
pub struct Receiver {
    pub name: String,
    /// Each `skep alert add` makes a new id,
    /// so a receiver with a reused name does not inherit the old one's deliveries.
    pub id: ObjectId,
    pub format: Format,
    /// The URL to send to. No part of it is ever shown, because some services put their secret into the host name.
    pub url: Sensitive,
    /// Root certificates in PEM, which are trusted for this receiver in addition to the machine's roots.
    pub roots: Option<String>,
    /// The name by which messages call the swarm. With `None`, they use the start of the swarm's id.
    pub swarm_name: Option<String>,
    /// The number of test messages that clients have asked for. A client increments it to ask for another one.
    pub tests: u64,
    /// The mildest impact that this receiver is told of. An alert about another receiver that fails is always sent.
    pub least_impact: Option<Impact>,
    /// Whether it also gets a message for each deploy and rollback of a stack.
    pub wants_deploys: bool,
}

/// The protocol and the message format that a receiver expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    Slack,
    Discord,
    Ntfy,
    #[default]
    Json,
    /// A monitor that gets a request every minute, and no alerts.
    Heartbeat,
    Email,
    Gotify,
    Telegram,
    Teams,
}

/// What a receiver has been told, and what it still has to be told. Only the leader writes this record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delivery {
    /// The name of the receiver.
    pub receiver: String,
    pub receiver_id: ObjectId,
    /// One entry for each alert, the oldest first.
    /// An entry is removed once the receiver has been told of the alert's end.
    pub entries: Vec<DeliveryEntry>,
    /// The number of alerts that the receiver has missed and will not get.
    pub dropped: u64,
    /// The time of the last successful delivery.
    ///
    /// For a heartbeat it is the first success in the present run of successes, so that an idle swarm writes nothing.
    pub last_success: Option<Timestamp>,
    /// Why deliveries fail. It is `None` if the last attempt has succeeded.
    pub failure: Option<DeliveryFailure>,
    /// The value of [`Receiver::tests`] for which the last test has ended.
    pub tested: u64,
    /// Why the last test has failed. It is `None` if that test has succeeded.
    pub test_failure: Option<String>,
    /// It is `None` unless the receiver wants deploys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deploys: Option<DeployQueue>,
    /// The recipients that the mail server refuses, although it takes e-mails for the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedRecipient>,
    /// The recipients that the mail server has refused for now, with what the others have got.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deferred: Vec<DeferredRecipient>,
}

/// An address in `to=` that is still owed some e-mails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeferredRecipient {
    pub address: String,
    /// Since when the server has refused the first of them.
    pub since: Timestamp,
    /// The oldest comes first.
    pub mails: Vec<DeferredMail>,
}

/// The content of an e-mail that is to be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeferredMail {
    pub id: u64,
    pub time: Timestamp,
    pub entries: Vec<DeliveryEntry>,
    pub dropped: u64,
    pub deploy: Option<DeployNote>,
}

/// An address in `to=` that gets no e-mail.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedRecipient {
    pub address: String,
    /// The codes of the server's reply, such as `550 5.1.1`.
    pub answer: String,
    pub since: Timestamp,
}

impl Delivery {
    /// Names the refused recipients with their codes. Returns `None` if there are none.
    pub fn refusals(&self) -> Option<DeliveryFailure> {
        let since = self.refused.iter().map(|recipient| recipient.since).min()?;
        let answers = self.refused.iter().map(|recipient| (recipient.address.as_str(), recipient.answer.as_str()));
        Some(DeliveryFailure { since, reason: describe_refusals(answers) })
    }
}

/// Words the refusals of a mail server. Each pair is an address and the codes of the reply to it.
pub fn describe_refusals<'a>(answers: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let named: Vec<String> = answers.map(|(address, answer)| format!("{address} ({answer})")).collect();
    format!("the mail server refuses {}", named.join(", "))
}

/// The deploys of which a receiver still has to be told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployQueue {
    /// The number of each stack's newest revision that was queued, or that is older than the receiver.
    pub seen: BTreeMap<String, u64>,
    /// The oldest comes first.
    pub waiting: Vec<DeployNote>,
}

/// What a receiver is told of one revision. It is a copy, because the stack may be removed before the message is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployNote {
    pub stack: String,
    pub revision: u64,
    pub began: Timestamp,
    pub author: String,
    pub outcome: DeployOutcome,
    /// The revision that a rollback has restored.
    pub restores: Option<u64>,
    pub commit: Option<GitCommit>,
}

/// The state of one alert for one receiver.
///
/// It holds a copy of the alert, because the alert's record may be removed before a failing receiver works again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryEntry {
    pub alert: Alert,
    /// Whether the receiver has been told that the alert has opened.
    pub is_announced: bool,
    /// The reason to send the open alert again. It is `None` if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub again: Option<Resend>,
    /// The time at which the receiver was last told of the alert. Version 0.4.0 does not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub told_at: Option<Timestamp>,
}

/// The reason why a receiver gets an open alert that it already knows. Scripts read the serialized names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Resend {
    Worse,
    Reminder,
}

/// A run of failed attempts to deliver to a receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryFailure {
    /// The time of the first failed attempt.
    pub since: Timestamp,
    /// Why the last attempt has failed.
    /// The words are skep's own, because the receiver's answer may quote the secret URL.
    pub reason: String,
}

/// A silence holds back the messages about some alerts until a given time. The alerts still open and end as usual.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    pub scope: SilenceScope,
    pub until: Timestamp,
}

/// Selects the alerts that a silence covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SilenceScope {
    All,
    /// The alerts about the node with this hostname.
    Node(String),
    Stack(String),
    Service(String),
    Kind(AlertKind),
}

/// The form in which a `Receiver` is stored as JSON.
///
/// A format that came after 0.4.0 is stored in a field of its own.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredReceiver {
    name: String,
    id: ObjectId,
    format: Format,
    url: Sensitive,
    roots: Option<String>,
    swarm_name: Option<String>,
    tests: u64,
    /// The name of the format, if version 0.4.0 does not know it. `format` is then `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    newer_format: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    least_impact: Option<Impact>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    wants_deploys: bool,
}

impl From<StoredReceiver> for Receiver {
    fn from(stored: StoredReceiver) -> Self {
        let StoredReceiver {
            name,
            id,
            format,
            url,
            roots,
            swarm_name,
            tests,
            newer_format,
            least_impact,
            wants_deploys,
        } = stored;
        let format = newer_format.as_deref().and_then(Format::named).unwrap_or(format);
        Self { name, id, format, url, roots, swarm_name, tests, least_impact, wants_deploys }
    }
}

impl From<Receiver> for StoredReceiver {
    fn from(receiver: Receiver) -> Self {
        let Receiver { name, id, format, url, roots, swarm_name, tests, least_impact, wants_deploys } = receiver;
        if format.is_newer() {
            let newer_format = Some(format.name().to_owned());
            return Self {
                name,
                id,
                format: Format::Json,
                url,
                roots,
                swarm_name,
                tests,
                newer_format,
                least_impact,
                wants_deploys,
            };
        }
        Self { name, id, format, url, roots, swarm_name, tests, newer_format: None, least_impact, wants_deploys }
    }
}

impl Format {
    pub const ALL: [Self; 9] = [
        Self::Slack,
        Self::Discord,
        Self::Ntfy,
        Self::Json,
        Self::Heartbeat,
        Self::Email,
        Self::Gotify,
        Self::Telegram,
        Self::Teams,
    ];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name() == name)
    }

    /// Returns whether the format is stored in `StoredReceiver::newer_format`.
    const fn is_newer(self) -> bool {
        !matches!(self, Self::Slack | Self::Discord | Self::Ntfy | Self::Json | Self::Heartbeat)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Ntfy => "ntfy",
            Self::Json => "json",
            Self::Heartbeat => "heartbeat",
            Self::Email => "email",
            Self::Gotify => "gotify",
            Self::Telegram => "telegram",
            Self::Teams => "teams",
        }
    }
}

impl Delivery {
    pub fn new(receiver: &Receiver) -> Self {
        Self { receiver: receiver.name.clone(), receiver_id: receiver.id, ..Self::default() }
    }
}

impl DeliveryEntry {
    /// Returns whether the receiver still has to be told that the alert has opened, got worse or ended.
    pub const fn is_owed(&self) -> bool {
        !self.is_announced || !self.alert.is_open() || matches!(self.again, Some(Resend::Worse))
    }
}

impl Silence {
    pub const LONGEST_MS: u64 = 30 * 86_400_000;

    /// Returns whether the silence is still in force at `now`, and selects the alert.
    pub fn covers(&self, alert: &Alert, now: Timestamp) -> bool {
        if now >= self.until {
            return false;
        }
        match &self.scope {
            SilenceScope::All => true,
            SilenceScope::Node(name) => alert.subject.node.as_ref() == Some(name),
            SilenceScope::Stack(name) => alert.subject.stack.as_ref() == Some(name),
            SilenceScope::Service(name) => alert.subject.service.as_ref() == Some(name),
            SilenceScope::Kind(kind) => alert.kind == *kind,
        }
    }
}

/// This text is also the key of the silence's record, so it must not change.
impl fmt::Display for SilenceScope {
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
