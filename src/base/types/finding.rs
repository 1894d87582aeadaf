//! Findings: what is wrong in the swarm now. `manager::control::findings` makes them, and one that lasts gets an alert.

use serde::{Deserialize, Serialize};

use super::alert::{Alert, AlertKind, Subject};
use super::duration::short_duration;
use super::{NodeId, ObjectId, Timestamp};

/// The feature level from which a manager answers with findings.
pub const LEVEL: u32 = 6;
/// A finding names at most this many sites.
pub const NAMED_SITES: usize = 16;

/// The judgement of the whole swarm at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Judgement {
    /// The gravest finding comes first.
    pub findings: Vec<Finding>,
    /// Each route is a site. Those in the worst state come first.
    pub sites: Vec<Site>,
    /// The number of findings that did not fit into the answer.
    pub omitted_findings: usize,
    /// The number of sites that did not fit into the answer.
    pub omitted_sites: usize,
}

/// One thing that is wrong. A viewer may see all its fields except `detail`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// Identifies what has failed, such as `service/ID`. Its alert has the same key.
    pub key: String,
    pub subject: Subject,
    pub cause: Cause,
    pub impact: Impact,
    /// Says what is wrong, in skep's own words and names.
    pub summary: String,
    /// Says what to type, with commands in backticks.
    pub hint: String,
    /// May quote a task, an engine, a registry or an authority. It is empty if there is nothing to add.
    pub detail: String,
    /// The addresses of the first few sites that fail because of it.
    pub sites: Vec<String>,
    /// The services that wait for the node, if the subject is a lost node.
    pub held_up: Vec<Subject>,
    /// The id of its open alert. A finding has none until it has lasted for the wait.
    pub alert: Option<ObjectId>,
    /// When the failure began. Only an alert records that.
    pub since: Option<Timestamp>,
}

/// How much a finding matters. A later variant is graver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impact {
    /// Everything works, and somebody should have a look.
    Notice,
    /// Something works only in part, or has lost its protection. The alerts of 0.4.0 count as this.
    #[default]
    Degraded,
    /// A site or a service does not work at all.
    Down,
}

/// Why something fails. Scripts read the names. Among findings of one impact, an earlier cause is shown first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// No entry node serves, so all sites are down.
    NoEntryNode,
    /// The service of a site has no ready task.
    NoTask,
    /// The tasks of a site do not answer the entry nodes.
    NoAnswer,
    /// Nearly all requests to a site get a status of 500 or more.
    ServerErrors,
    /// The secret with the passwords of a site is missing.
    NobodyAdmitted,
    MajorityLost,
    /// The leader can store no change.
    NoRoom,
    NodeDown,
    /// An entry node fails while another one serves.
    EntryFault,
    ReplicasMissing,
    CrashLoop,
    /// A node cannot open a published port.
    PortUnavailable,
    /// A network has no free address for a service.
    NoAddress,
    /// Encrypted traffic does not pass between two nodes.
    TunnelFault,
    /// A site keeps failing for less than the wait.
    SiteFlaps,
    /// A node keeps losing its connection for less than the wait.
    LinkFlaps,
    /// A health check keeps failing for less than the wait.
    HealthFlaps,
    /// The kernel keeps killing processes for memory in a task that lives on.
    MemoryKills,
    UpdatePaused,
    RolledBack,
    JobFailed,
    DiskFull,
    DiskNearlyFull,
    Backup,
    Certificate,
    /// A receiver of alerts does not take its messages.
    ReceiverFails,
    TooMany,
    /// Another version has found it.
    #[default]
    #[serde(other)]
    Other,
}

/// A route, as its visitors experience it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    /// The host and the path of the route.
    pub address: String,
    pub url: String,
    pub service: String,
    pub stack: Option<String>,
    pub state: SiteState,
    /// The cause of the state `down` or `degraded`.
    pub cause: Option<Cause>,
}

/// The variants are in the order in which sites are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SiteState {
    Down,
    /// Some entry nodes serve it, and others do not.
    Degraded,
    /// It is not served yet, or its requests wait for a deploy.
    Starting,
    /// Its service is stopped, or HTTPS is off.
    Off,
    Up,
    /// The manager's copy of the store may be out of date.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Judgement {
    /// Returns the findings that `service why` shows: those of the service, of its sites, and of the whole swarm.
    pub fn of_service(&self, name: &str) -> Vec<&Finding> {
        let sites: Vec<&Site> = self.sites.iter().filter(|site| site.service == name).collect();
        let concerns_it = |finding: &&Finding| match finding.cause {
            Cause::MajorityLost | Cause::NoRoom | Cause::DiskFull => true,
            Cause::NoEntryNode | Cause::EntryFault => !sites.is_empty(),
            Cause::Certificate => {
                sites.iter().any(|site| site.address.split('/').next() == finding.subject.host.as_deref())
            }
            _ => {
                finding.held_up.iter().chain([&finding.subject]).any(|subject| subject.service.as_deref() == Some(name))
            }
        };
        self.findings.iter().filter(concerns_it).collect()
    }
}

impl Finding {
    /// Returns a finding with the usual impact of its cause.
    pub fn new(cause: Cause, subject: Subject, summary: String, hint: String) -> Self {
        Self { cause, impact: cause.impact(), subject, summary, hint, ..Self::default() }
    }

    /// Returns the summary, after the age of the failure if that is known.
    pub fn headline(&self, now_ms: u64) -> String {
        match self.since {
            Some(since) => format!("for {}: {}", short_duration(now_ms.saturating_sub(since.0)), self.summary),
            None => self.summary.clone(),
        }
    }
}

impl From<Alert> for Finding {
    fn from(alert: Alert) -> Self {
        let Alert { id, key, subject, cause, impact, summary, hint, detail, sites, since, .. } = alert;
        Self {
            key,
            subject,
            cause,
            impact,
            summary,
            hint,
            detail,
            sites,
            held_up: Vec::new(),
            alert: Some(id),
            since: Some(since),
        }
    }
}

impl Impact {
    pub const ALL: [Self; 3] = [Self::Down, Self::Degraded, Self::Notice];

    /// Returns the name that JSON has.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

impl Cause {
    /// Returns the kind of the alert that opens when the cause lasts. Every cause has one.
    pub const fn kind(self) -> AlertKind {
        match self {
            Self::NoEntryNode | Self::NoTask | Self::NoAnswer | Self::ServerErrors | Self::NobodyAdmitted => {
                AlertKind::SiteDown
            }
            Self::MajorityLost => AlertKind::MajorityLost,
            Self::NodeDown => AlertKind::NodeDown,
            Self::EntryFault | Self::PortUnavailable | Self::NoAddress | Self::TunnelFault => AlertKind::Network,
            Self::ReplicasMissing => AlertKind::ReplicasMissing,
            Self::CrashLoop => AlertKind::CrashLoop,
            Self::SiteFlaps | Self::LinkFlaps | Self::HealthFlaps | Self::MemoryKills => AlertKind::Flapping,
            Self::UpdatePaused | Self::RolledBack => AlertKind::UpdateFailed,
            Self::JobFailed => AlertKind::JobFailed,
            Self::NoRoom | Self::DiskFull | Self::DiskNearlyFull => AlertKind::DiskFull,
            Self::Backup => AlertKind::Backup,
            Self::Certificate => AlertKind::Certificate,
            Self::ReceiverFails => AlertKind::Receiver,
            Self::TooMany => AlertKind::TooMany,
            Self::Other => AlertKind::Other,
        }
    }

    /// Returns the usual impact. A judge that knows more sets another.
    pub const fn impact(self) -> Impact {
        match self {
            Self::NoEntryNode
            | Self::NoTask
            | Self::NoAnswer
            | Self::ServerErrors
            | Self::NobodyAdmitted
            | Self::DiskFull => Impact::Down,
            // While one of these lasts, a site may go down without an alert of its own.
            Self::MajorityLost | Self::NoRoom | Self::TooMany => Impact::Down,
            Self::RolledBack => Impact::Notice,
            _ => Impact::Degraded,
        }
    }

    /// Returns the name that JSON has.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

impl SiteState {
    /// Returns the name that JSON has.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::Starting => "starting",
            Self::Off => "off",
            Self::Up => "up",
            Self::Unknown => "unknown",
        }
    }
}

/// Returns the key of the finding about a lost node.
pub fn node_key(node: NodeId) -> String {
    format!("node/{node}")
}

/// Returns the key of the finding about the tasks of a service.
pub fn service_key(service: ObjectId) -> String {
    format!("service/{service}")
}

/// Returns the key of the finding about the sites of a service that are down.
pub fn site_key(service: ObjectId) -> String {
    format!("site/{service}")
}
