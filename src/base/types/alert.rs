//! Alerts are failures that have lasted. `manager::alerts` opens and ends them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::finding::{Cause, Finding, Impact};
use super::record::Record;
use super::{ObjectId, Timestamp};
use crate::sys::order::Order as _;

/// At most this many alerts are open.
/// One further alert, of the kind [`AlertKind::TooMany`], stands for all other failures.
pub const MAX_OPEN: usize = 100;
/// At most this many ended alerts are kept. Those that ended first are removed first.
pub const MAX_ENDED: usize = 300;

/// One occurrence of a failure. While the alert is open, any field except `id`, `key` and `since` may change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alert {
    /// Identifies this occurrence, and is the key of the record. A failure that comes back gets a new id.
    pub id: ObjectId,
    /// The text of the `FindingKey`, such as `service/ID`. At most one open alert has this key.
    pub key: String,
    pub kind: AlertKind,
    pub subject: Subject,
    /// One sentence that says what is wrong. It quotes no other program, so anybody may see it.
    pub summary: String,
    /// The steps that fix the failure, with commands in backticks. Anybody may see them.
    pub hint: String,
    /// Further text, which may quote a task, an engine, a registry or a certificate authority. It may be empty.
    pub detail: String,
    /// The time at which the failure began. The alert opened later, after the wait.
    pub since: Timestamp,
    /// The time at which the alert ended. It is `None` while the alert is open.
    pub ended: Option<Timestamp>,
    /// Whether the alert has ended because its subject was removed or stopped, and not because the subject works again.
    pub is_moot: bool,
    /// The cause of the failure. It is [`Cause::Other`] in an alert that version 0.4.0 has opened.
    pub cause: Cause,
    pub impact: Impact,
    /// The addresses of the first few sites that the failure affects.
    pub sites: Vec<String>,
    /// The names of the problems that the summary reports (see `Finding::named`). Versions before 0.6.0 store none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub problems: BTreeSet<String>,
    /// The number of times that the failure has got worse. Receivers get a new message each time.
    pub escalations: u32,
    /// The time at which the subject began to work again. `ended` may be later, by the wait.
    pub recovered_at: Option<Timestamp>,
}

/// The broad class of an alert, which a silence can select. Each `Cause` belongs to one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlertKind {
    /// A manager has no leader. Such an alert cannot be stored, so each manager raises it by itself.
    MajorityLost,
    SiteDown,
    NodeDown,
    ReplicasMissing,
    CrashLoop,
    UpdateFailed,
    JobFailed,
    DiskFull,
    Backup,
    Certificate,
    Network,
    Flapping,
    Receiver,
    Images,
    Maintenance,
    TooMany,
    /// A kind that only a later version of skep knows.
    #[default]
    #[serde(other)]
    Other,
}

/// The names of the things that an alert is about. A name that does not apply is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Subject {
    /// The hostname of a node.
    pub node: Option<String>,
    pub stack: Option<String>,
    pub service: Option<String>,
    pub volume: Option<String>,
    /// The host of a certificate or a site.
    pub host: Option<String>,
    /// The name of a receiver of alerts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver: Option<String>,
}

/// The swarm's settings for alerts. The defaults apply while no record is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertSettings {
    /// The alert delay: how long a failure must last before its alert opens. The other delays derive from it.
    pub after_ms: u64,
    /// The time after which an alert that is still open is sent again. With `None`, there are no reminders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat_ms: Option<u64>,
    /// Whether the leader asks the registries once a week for newer images (`manager::outdated`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checks_images: bool,
}

impl Alert {
    pub const fn is_open(&self) -> bool {
        self.ended.is_none()
    }

    /// Returns this alert with the cause, the impact and the texts of `finding`. Its id, key and times stay the same.
    pub fn described_by(self, finding: Finding) -> Self {
        let Finding { subject, cause, impact, summary, hint, detail, sites, problems, .. } = finding;
        let kind = if cause == Cause::Other { self.kind } else { cause.kind() };
        Self { kind, subject, cause, impact, summary, hint, detail, sites, problems, ..self }
    }
}

impl AlertKind {
    pub const ALL: [Self; 16] = [
        Self::MajorityLost,
        Self::SiteDown,
        Self::NodeDown,
        Self::ReplicasMissing,
        Self::CrashLoop,
        Self::UpdateFailed,
        Self::JobFailed,
        Self::DiskFull,
        Self::Backup,
        Self::Certificate,
        Self::Network,
        Self::Flapping,
        Self::Receiver,
        Self::Images,
        Self::Maintenance,
        Self::TooMany,
    ];

    /// Returns the serialized name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::MajorityLost => "majority-lost",
            Self::SiteDown => "site-down",
            Self::NodeDown => "node-down",
            Self::ReplicasMissing => "replicas-missing",
            Self::CrashLoop => "crash-loop",
            Self::UpdateFailed => "update-failed",
            Self::JobFailed => "job-failed",
            Self::DiskFull => "disk-full",
            Self::Backup => "backup",
            Self::Certificate => "certificate",
            Self::Network => "network",
            Self::Flapping => "flapping",
            Self::Receiver => "receiver",
            Self::Images => "images",
            Self::Maintenance => "maintenance",
            Self::TooMany => "too-many",
            Self::Other => "other",
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl Subject {
    /// Returns the most specific name of the subject.
    pub fn name(&self) -> &str {
        let names = [&self.host, &self.volume, &self.service, &self.stack, &self.node];
        names.into_iter().find_map(Option::as_deref).unwrap_or("swarm")
    }
}

impl AlertSettings {
    pub const KEY: &'static str = "settings";
    pub const LEAST_AFTER_MS: u64 = 1000;
    pub const MOST_AFTER_MS: u64 = 24 * 3_600_000;
    pub const LEAST_REPEAT_MS: u64 = 60_000;
    pub const MOST_REPEAT_MS: u64 = 30 * 86_400_000;
}

impl Default for AlertSettings {
    /// The default wait is five minutes, which is longer than most reboots take.
    fn default() -> Self {
        Self { after_ms: 5 * 60_000, repeat_ms: None, checks_images: false }
    }
}

/// Returns the open alerts among `alerts` in the order in which they are shown: by impact, then by kind, then by age.
pub fn open(alerts: impl IntoIterator<Item = Alert>) -> Vec<Alert> {
    let mut open: Vec<_> = alerts.into_iter().filter(Alert::is_open).collect();
    open.order_by_key(|alert| (std::cmp::Reverse(alert.impact), alert.kind, alert.since));
    open
}

impl Record for Alert {
    const KIND: &'static str = " skep.alert";

    fn key(&self) -> String {
        self.id.to_string()
    }
}

impl Record for AlertSettings {
    const KIND: &'static str = " skep.alert-settings";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}
