//! Findings describe what is wrong in the swarm now.
//!
//! `manager::control::findings` makes them.
//! A finding that lasts for the wait (`AlertSettings::after_ms`) gets an alert.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::alert::{Alert, AlertKind, Subject};
use super::duration::short_duration;
use super::{NodeId, ObjectId, Timestamp};

/// A finding names at most this many sites.
pub const NAMED_SITES: usize = 16;

/// All findings of the swarm, and the states of its sites, at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Judgement {
    /// The gravest finding comes first.
    pub findings: Vec<Finding>,
    /// The state of each route. The sites in the worst state come first.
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
    /// The text of the `FindingKey`, such as `service/ID`. The finding's alert has the same key.
    pub key: String,
    pub subject: Subject,
    pub cause: Cause,
    pub impact: Impact,
    /// One sentence that says what is wrong. It quotes no other program, and is therefore safe to show to a viewer.
    pub summary: String,
    /// The steps that fix the failure, with commands in backticks.
    pub hint: String,
    /// Further text, which may quote a task, an engine, a registry or a certificate authority. It may be empty.
    pub detail: String,
    /// The addresses of the sites that this failure affects, at most `NAMED_SITES`.
    pub sites: Vec<String>,
    /// Names the kinds of problem that the summary reports, if the subject can have several (see [`Self::named`]).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub problems: BTreeSet<String>,
    /// The services that wait for the node, if the subject is a lost node.
    pub held_up: Vec<Subject>,
    /// The services that run on the node, if the subject is a node with a fault. For a lost majority, the absent managers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affects: Vec<Subject>,
    /// The id of the finding's open alert. It is `None` until the failure has lasted for the wait.
    pub alert: Option<ObjectId>,
    /// The time at which the failure began. It is `None` without an alert, because only an alert records that time.
    pub since: Option<Timestamp>,
}

/// Identifies what a finding is about. At most one alert is open for each key.
///
/// Records and messages hold the key as the text that `Display` writes, so that text must never change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKey {
    Node(NodeId),
    /// The role of a node.
    Role(NodeId),
    /// The disks of a node.
    Disk(NodeId),
    /// The daily checks of a node.
    Checkup(NodeId),
    /// The grace period of a node that is down.
    Grace(NodeId),
    /// Whether a manager keeps up with the leader.
    Lag(NodeId),
    /// Whether the leader has work.
    Lead,
    /// The room in all maps together.
    Maps,
    /// The room for secrets, configs, services, extensions and tokens.
    Store,
    /// The keys of all users.
    UserKeys,
    /// The schedule of a job.
    Schedule(ObjectId),
    /// The tasks of a service.
    Service(ObjectId),
    /// The last update of a service.
    Update(ObjectId),
    /// The last deploy of the stack with this name.
    Stack(String),
    /// The services of the stack with this name, if a command has left them stopped.
    LeftStopped(String),
    /// The published ports and the addresses of a service.
    Network(ObjectId),
    /// The encrypted traffic between the nodes.
    Tunnel,
    /// All nodes that should have a tunnel, and cannot.
    MissingTunnels,
    /// The swarm's choice whether to encrypt its traffic.
    PlainTraffic,
    /// The sites of a service, if they are down for all visitors.
    Site(ObjectId),
    /// The sites of a service, if they are down for some visitors.
    PartialSite(ObjectId),
    /// The proxy in front of the sites of a service.
    Proxy(ObjectId),
    /// The paused sites of a service.
    Pause(ObjectId),
    /// The guards that a service has for another proxy.
    Guard(ObjectId),
    /// All sites together, if a fault of the entry nodes takes them down.
    AllSites,
    EntryNode(NodeId),
    /// The entry nodes as a group, for a fault that belongs to no single node.
    EntryNodes,
    /// The certificate that skep gets for this host.
    Certificate(String),
    /// The user's own certificate with this name.
    OwnCertificate(String),
    /// The certificates that a service mounts.
    MountedCertificate(ObjectId),
    /// The lego of a manager.
    Lego(NodeId),
    /// The backups of the swarm or of one volume, by the name of that part.
    Backup(String),
    /// The default schedule of one volume's backups, by the name of that part.
    BackupSchedule(String),
    /// The trials of one part's backups, by the name of that part.
    BackupTrials(String),
    /// The recipe for the database in one volume, by the name of that part.
    BackupRecipe(String),
    /// A loss of data in the volume or path with this claim name.
    Loss(String),
    /// The backup repository as a whole.
    Repository,
    Receiver(ObjectId),
    /// All services whose tasks wait for a volume that is not pinned.
    UnpinnedVolumes,
    /// All services that lack a safer default, because they are older than it.
    OlderServices,
    /// All known databases that have two servers on their files.
    DoubledDatabases,
    /// All services whose image no second node can keep.
    SpareImages,
    /// All services whose tag names a newer image.
    OutdatedImages,
    /// All services for which the weekly check of the images fails.
    UncheckedImages,
    /// A series of short failures, with the `cause` and the `subject` of its `Flaps` record.
    Flaps(Cause, ObjectId),
    /// The failures that have no alert of their own, because too many alerts are open.
    TooMany,
    /// The text of a key that this version does not know.
    Other(String),
}

/// How severe a finding is. The variants are ordered from the mildest to the gravest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impact {
    /// Everything works, and somebody should have a look.
    Notice,
    /// Something works only in part, or has lost its protection.
    /// An alert that 0.4.0 has stored is read with this impact.
    #[default]
    Degraded,
    /// A site or a service does not work at all.
    Down,
}

/// The reason why something fails.
///
/// Scripts read the serialized names. Among the findings of one impact, an earlier variant is shown first.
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
    /// A site that had a page answers 404, or redirects in a loop.
    NoPage,
    /// The secret with the passwords of a site is missing.
    NobodyAdmitted,
    /// A site serves only trusted proxies, and the swarm trusts none.
    NoTrustedProxy,
    /// An entry node refuses the requests of a site, because it cannot apply the site's protection.
    RouteClosed,
    /// The login service of a site is missing or fails.
    LoginDown,
    MajorityLost,
    /// The leader can store no change.
    NoRoom,
    NodeDown,
    /// A manager has become a worker, because its disk went back in time.
    ManagerRolledBack,
    /// A manager is connected, and does not keep up with the leader.
    ManagerBehind,
    /// A founder has lost its log in the last day, and has mended itself or waits for that.
    ManagerMended,
    /// No program acts on the lead, although one on another manager waits for it.
    LeadWithoutWork,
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
    /// A node cannot encrypt traffic, and so takes no part in it.
    NoTunnel,
    /// A proxy in front of a site seems to get only redirects or refusals.
    ProxyStuck,
    /// `skep route pause` has paused a site.
    SitePaused,
    /// A site is open to all, although its service has a login or a list of addresses for another proxy.
    GuardIgnored,
    /// The login service of a site admits a visitor who has no credentials, or a published port bypasses it.
    LoginOpen,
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
    /// A deploy has stopped, and its stack is neither deployed nor rolled back.
    DeployUnfinished,
    /// A restart or a rollback with data has stopped a stack, and has not started it again.
    LeftStopped,
    JobFailed,
    /// A run of a job lasts so long that the job misses its schedule.
    RunsMissed,
    /// A node fails a check of `skep doctor`, or needs a reboot.
    NodeCheck,
    /// The key of a user expires soon, or has expired.
    KeyExpires,
    /// A node has been away for so long that it will soon need an approval to return, or needs one.
    GraceEnds,
    DiskFull,
    DiskNearlyFull,
    MapsNearlyFull,
    /// The secrets and configs, the services, the extensions or the tokens are near the limit of their total size.
    StoreNearlyFull,
    /// A volume has lost data, and nobody has confirmed that.
    DataLoss,
    Backup,
    Certificate,
    /// A manager has no lego that can use the swarm's DNS provider.
    LegoUnfit,
    /// A receiver of alerts does not take its messages.
    ReceiverFails,
    /// A volume is saved daily instead of hourly, because its backups are slow.
    SlowBackup,
    /// For a month, no trial of a backup was possible.
    UntriedBackup,
    /// A service from before 0.7.0 runs a known database, and is backed up without its recipe.
    UnusedRecipe,
    /// Some services have a local volume that is not pinned, and would wait for its node.
    UnpinnedVolume,
    /// Some services lack a protection that a new service would get. This cause opens no alert.
    OlderService,
    /// Two servers of a known database write to the same files.
    SecondServer,
    /// A swarm from before 0.9.0 does not encrypt its traffic, and nobody has chosen that.
    PlainTraffic,
    /// No second node has the image of some services, so their failover depends on a registry.
    NoSpareImage,
    /// The weekly check cannot find out whether some services have the newest image of their tag.
    UncheckedImages,
    /// The tags of some services name newer images.
    OutdatedImages,
    TooMany,
    /// A cause that only another version of skep knows.
    #[default]
    #[serde(other)]
    Other,
}

/// The state of one route, as its visitors experience it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Site {
    /// The host and the path of the route.
    pub address: String,
    pub url: String,
    pub service: String,
    pub stack: Option<String>,
    pub state: SiteState,
    /// The reason why the site is `Down` or `Degraded`. It is `None` in the other states.
    pub cause: Option<Cause>,
}

/// Whether a site is served. The variants are in the order in which sites are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SiteState {
    Down,
    /// The site is down for some visitors, and works for others.
    Degraded,
    /// The site is not served yet, or its requests are held during a deploy.
    Starting,
    /// The site's service is stopped, its host is paused, or HTTPS is off.
    Off,
    Up,
    /// The state is not known, because the manager's copy of the store may be out of date.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Judgement {
    /// Returns the findings that `service why` shows: those of the service, of its sites, and of the whole swarm.
    pub fn of_service(&self, name: &str) -> Vec<&Finding> {
        let sites: Vec<&Site> = self.sites.iter().filter(|site| site.service == name).collect();
        let concerns_service = |finding: &&Finding| match finding.cause {
            Cause::MajorityLost | Cause::NoRoom | Cause::DiskFull => true,
            Cause::NoEntryNode | Cause::EntryFault => !sites.is_empty(),
            Cause::Certificate if finding.subject.service.is_none() => {
                let host = finding.subject.host.as_deref();
                sites.iter().any(|site| site.address.split('/').next() == host)
            }
            _ => finding.subjects().any(|subject| subject.service.as_deref() == Some(name)),
        };
        self.findings.iter().filter(concerns_service).collect()
    }
}

impl Finding {
    /// Returns the subject, and the services that suffer from it.
    pub fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.held_up.iter().chain(&self.affects).chain([&self.subject])
    }

    /// Returns a finding with the usual impact of its cause.
    pub fn new(cause: Cause, subject: Subject, summary: String, hint: String) -> Self {
        Self { cause, impact: cause.impact(), subject, summary, hint, ..Self::default() }
    }

    /// Names the kind of this problem. An open alert is sent again when its finding gains a name.
    ///
    /// Alerts store the names, so a name must never change. Name all findings of a key, or none.
    #[must_use]
    pub fn named(mut self, problem: &str) -> Self {
        self.problems.insert(problem.to_owned());
        self
    }

    /// Adds another named problem of the same subject, unless this finding already reports a problem of that name.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        if other.problems.is_subset(&self.problems) {
            return self;
        }
        if other.impact > self.impact {
            self.impact = other.impact;
            self.cause = other.cause;
        }
        self.problems.extend(other.problems);
        append_clause(&mut self.summary, &other.summary);
        append_clause(&mut self.hint, &other.hint);
        append_clause(&mut self.detail, &other.detail);
        self
    }

    /// Returns the summary, with a prefix such as `for 5m: ` if the start of the failure is known.
    pub fn headline(&self, now_ms: u64) -> String {
        match self.since {
            Some(since) => format!("for {}: {}", short_duration(now_ms.saturating_sub(since.0)), self.summary),
            None => self.summary.clone(),
        }
    }
}

impl From<Alert> for Finding {
    fn from(alert: Alert) -> Self {
        let Alert { id, key, subject, cause, impact, summary, hint, detail, sites, problems, since, .. } = alert;
        Self {
            key,
            subject,
            cause,
            impact,
            summary,
            hint,
            detail,
            sites,
            problems,
            held_up: Vec::new(),
            affects: Vec::new(),
            alert: Some(id),
            since: Some(since),
        }
    }
}

impl FindingKey {
    /// Reads the key of a stored alert. Printing the result always gives `text` again.
    pub fn parse(text: &str) -> Self {
        match Self::parse_known(text) {
            Some(key) if key.to_string() == text => key,
            _ => Self::Other(text.to_owned()),
        }
    }

    fn parse_known(text: &str) -> Option<Self> {
        let Some((prefix, rest)) = text.split_once('/') else {
            let plain_keys = [
                Self::Tunnel,
                Self::MissingTunnels,
                Self::PlainTraffic,
                Self::AllSites,
                Self::EntryNodes,
                Self::Repository,
                Self::Lead,
                Self::Maps,
                Self::Store,
                Self::UserKeys,
                Self::UnpinnedVolumes,
                Self::OlderServices,
                Self::DoubledDatabases,
                Self::SpareImages,
                Self::OutdatedImages,
                Self::UncheckedImages,
                Self::TooMany,
            ];
            return plain_keys.into_iter().find(|key| key.to_string() == text);
        };
        Some(match prefix {
            "node" => Self::Node(rest.parse().ok()?),
            "role" => Self::Role(rest.parse().ok()?),
            "disk" => Self::Disk(rest.parse().ok()?),
            "grace" => Self::Grace(rest.parse().ok()?),
            "lag" => Self::Lag(rest.parse().ok()?),
            "checkup" => Self::Checkup(rest.parse().ok()?),
            "schedule" => Self::Schedule(rest.parse().ok()?),
            "service" => Self::Service(rest.parse().ok()?),
            "update" => Self::Update(rest.parse().ok()?),
            "left-stopped" => Self::LeftStopped(rest.to_owned()),
            "stack" => Self::Stack(rest.to_owned()),
            "network" => Self::Network(rest.parse().ok()?),
            "site" => Self::Site(rest.parse().ok()?),
            "partial-site" => Self::PartialSite(rest.parse().ok()?),
            "proxy" => Self::Proxy(rest.parse().ok()?),
            "pause" => Self::Pause(rest.parse().ok()?),
            "guard" => Self::Guard(rest.parse().ok()?),
            "entry-node" => Self::EntryNode(rest.parse().ok()?),
            "certificate" => Self::Certificate(rest.to_owned()),
            "own-certificate" => Self::OwnCertificate(rest.to_owned()),
            "mounted-certificate" => Self::MountedCertificate(rest.parse().ok()?),
            "lego" => Self::Lego(rest.parse().ok()?),
            "backup" => Self::Backup(rest.to_owned()),
            "backup-schedule" => Self::BackupSchedule(rest.to_owned()),
            "backup-recipe" => Self::BackupRecipe(rest.to_owned()),
            "backup-trials" => Self::BackupTrials(rest.to_owned()),
            "loss" => Self::Loss(rest.to_owned()),
            "receiver" => Self::Receiver(rest.parse().ok()?),
            // The key of a series begins with the serialized name of its cause.
            _ => Self::Flaps(serde_json::from_value(prefix.into()).ok()?, rest.parse().ok()?),
        })
    }
}

impl fmt::Display for FindingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node/{node}"),
            Self::Role(node) => write!(f, "role/{node}"),
            Self::Disk(node) => write!(f, "disk/{node}"),
            Self::Checkup(node) => write!(f, "checkup/{node}"),
            Self::Grace(node) => write!(f, "grace/{node}"),
            Self::Lag(node) => write!(f, "lag/{node}"),
            Self::Lead => f.write_str("lead"),
            Self::Maps => f.write_str("maps"),
            Self::Store => f.write_str("store"),
            Self::UserKeys => f.write_str("user-keys"),
            Self::Schedule(job) => write!(f, "schedule/{job}"),
            Self::Service(service) => write!(f, "service/{service}"),
            Self::Update(service) => write!(f, "update/{service}"),
            Self::Stack(name) => write!(f, "stack/{name}"),
            Self::Network(service) => write!(f, "network/{service}"),
            Self::Tunnel => f.write_str("tunnel"),
            Self::MissingTunnels => f.write_str("missing-tunnels"),
            Self::PlainTraffic => f.write_str("plain-traffic"),
            Self::Site(service) => write!(f, "site/{service}"),
            Self::PartialSite(service) => write!(f, "partial-site/{service}"),
            Self::Proxy(service) => write!(f, "proxy/{service}"),
            Self::Pause(service) => write!(f, "pause/{service}"),
            Self::Guard(service) => write!(f, "guard/{service}"),
            Self::AllSites => f.write_str("sites"),
            Self::EntryNode(node) => write!(f, "entry-node/{node}"),
            Self::EntryNodes => f.write_str("entry-nodes"),
            Self::Certificate(host) => write!(f, "certificate/{host}"),
            Self::OwnCertificate(name) => write!(f, "own-certificate/{name}"),
            Self::MountedCertificate(service) => write!(f, "mounted-certificate/{service}"),
            Self::Lego(node) => write!(f, "lego/{node}"),
            Self::Backup(part) => write!(f, "backup/{part}"),
            Self::BackupSchedule(part) => write!(f, "backup-schedule/{part}"),
            Self::LeftStopped(stack) => write!(f, "left-stopped/{stack}"),
            Self::BackupRecipe(part) => write!(f, "backup-recipe/{part}"),
            Self::BackupTrials(part) => write!(f, "backup-trials/{part}"),
            Self::Loss(name) => write!(f, "loss/{name}"),
            Self::Repository => f.write_str("repository"),
            Self::Receiver(receiver) => write!(f, "receiver/{receiver}"),
            Self::UnpinnedVolumes => f.write_str("unpinned-volumes"),
            Self::OlderServices => f.write_str("older-services"),
            Self::DoubledDatabases => f.write_str("doubled-databases"),
            Self::SpareImages => f.write_str("spare-images"),
            Self::OutdatedImages => f.write_str("outdated-images"),
            Self::UncheckedImages => f.write_str("unchecked-images"),
            Self::Flaps(cause, subject) => write!(f, "{}/{subject}", cause.name()),
            Self::TooMany => f.write_str("too-many"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl Impact {
    pub const ALL: [Self; 3] = [Self::Down, Self::Degraded, Self::Notice];

    /// Returns the serialized name.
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
            Self::NoEntryNode
            | Self::NoTask
            | Self::NoAnswer
            | Self::ServerErrors
            | Self::NoPage
            | Self::NobodyAdmitted
            | Self::NoTrustedProxy
            | Self::RouteClosed
            | Self::LoginDown => AlertKind::SiteDown,
            Self::MajorityLost => AlertKind::MajorityLost,
            Self::NodeDown | Self::ManagerRolledBack | Self::ManagerBehind => AlertKind::NodeDown,
            Self::ManagerMended | Self::LeadWithoutWork => AlertKind::NodeDown,
            Self::EntryFault | Self::PortUnavailable | Self::NoAddress | Self::TunnelFault => AlertKind::Network,
            Self::ProxyStuck | Self::GuardIgnored | Self::LoginOpen | Self::SitePaused => AlertKind::Network,
            Self::NoTunnel => AlertKind::Network,
            Self::PlainTraffic => AlertKind::Maintenance,
            Self::ReplicasMissing => AlertKind::ReplicasMissing,
            Self::CrashLoop => AlertKind::CrashLoop,
            Self::SiteFlaps | Self::LinkFlaps | Self::HealthFlaps | Self::MemoryKills => AlertKind::Flapping,
            Self::UpdatePaused | Self::RolledBack | Self::DeployUnfinished | Self::LeftStopped => {
                AlertKind::UpdateFailed
            }
            Self::JobFailed | Self::RunsMissed => AlertKind::JobFailed,
            Self::NodeCheck | Self::KeyExpires | Self::GraceEnds | Self::UnpinnedVolume => AlertKind::Maintenance,
            Self::OlderService => AlertKind::Maintenance,
            Self::NoRoom | Self::DiskFull | Self::DiskNearlyFull => AlertKind::DiskFull,
            Self::MapsNearlyFull | Self::StoreNearlyFull => AlertKind::DiskFull,
            Self::DataLoss | Self::Backup | Self::SlowBackup | Self::UntriedBackup | Self::UnusedRecipe => {
                AlertKind::Backup
            }
            Self::SecondServer => AlertKind::Backup,
            Self::Certificate | Self::LegoUnfit => AlertKind::Certificate,
            Self::ReceiverFails => AlertKind::Receiver,
            Self::NoSpareImage | Self::UncheckedImages | Self::OutdatedImages => AlertKind::Images,
            Self::TooMany => AlertKind::TooMany,
            Self::Other => AlertKind::Other,
        }
    }

    /// Returns the usual impact of the cause. The code that makes a finding may set another one.
    pub const fn impact(self) -> Impact {
        match self {
            Self::NoEntryNode
            | Self::NoTask
            | Self::NoAnswer
            | Self::ServerErrors
            | Self::NoPage
            | Self::NobodyAdmitted
            | Self::NoTrustedProxy
            | Self::RouteClosed
            | Self::LoginDown
            | Self::LeftStopped
            | Self::DiskFull => Impact::Down,
            // While one of these failures lasts, a site may go down without an alert of its own.
            Self::MajorityLost | Self::NoRoom | Self::TooMany => Impact::Down,
            Self::RolledBack
            | Self::NoSpareImage
            | Self::UncheckedImages
            | Self::OutdatedImages
            | Self::GuardIgnored
            | Self::LoginOpen => Impact::Notice,
            Self::SlowBackup | Self::UntriedBackup | Self::UnusedRecipe => Impact::Notice,
            Self::KeyExpires | Self::SitePaused | Self::UnpinnedVolume => Impact::Notice,
            Self::PlainTraffic => Impact::Notice,
            Self::OlderService => Impact::Notice,
            // Anybody can imitate a stuck proxy, and must not be able to wake an operator in that way.
            Self::ProxyStuck => Impact::Notice,
            _ => Impact::Degraded,
        }
    }

    /// Returns the serialized name.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

impl SiteState {
    /// Returns the serialized name.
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

fn append_clause(text: &mut String, clause: &str) {
    if text.contains(clause) {
        return;
    }
    if !text.is_empty() {
        text.push_str("; ");
    }
    text.push_str(clause);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_stored_text_and_is_read_back() {
        let node = NodeId(7);
        let id = ObjectId(7);
        for (key, text) in [
            (FindingKey::Node(node), "node/ID"),
            (FindingKey::Disk(node), "disk/ID"),
            (FindingKey::Checkup(node), "checkup/ID"),
            (FindingKey::Lag(node), "lag/ID"),
            (FindingKey::Lead, "lead"),
            (FindingKey::Maps, "maps"),
            (FindingKey::Store, "store"),
            (FindingKey::UserKeys, "user-keys"),
            (FindingKey::Schedule(id), "schedule/ID"),
            (FindingKey::Service(id), "service/ID"),
            (FindingKey::Update(id), "update/ID"),
            (FindingKey::Stack("shop".to_owned()), "stack/shop"),
            (FindingKey::Network(id), "network/ID"),
            (FindingKey::Tunnel, "tunnel"),
            (FindingKey::MissingTunnels, "missing-tunnels"),
            (FindingKey::PlainTraffic, "plain-traffic"),
            (FindingKey::Site(id), "site/ID"),
            (FindingKey::PartialSite(id), "partial-site/ID"),
            (FindingKey::Proxy(id), "proxy/ID"),
            (FindingKey::Pause(id), "pause/ID"),
            (FindingKey::Guard(id), "guard/ID"),
            (FindingKey::AllSites, "sites"),
            (FindingKey::EntryNode(node), "entry-node/ID"),
            (FindingKey::EntryNodes, "entry-nodes"),
            (FindingKey::Certificate("shop.test".to_owned()), "certificate/shop.test"),
            (FindingKey::OwnCertificate("shop".to_owned()), "own-certificate/shop"),
            (FindingKey::MountedCertificate(id), "mounted-certificate/ID"),
            (FindingKey::Backup("volumes/data".to_owned()), "backup/volumes/data"),
            (FindingKey::BackupSchedule("volume-data".to_owned()), "backup-schedule/volume-data"),
            (FindingKey::BackupTrials("volume-data".to_owned()), "backup-trials/volume-data"),
            (FindingKey::BackupRecipe("volume-data".to_owned()), "backup-recipe/volume-data"),
            (FindingKey::LeftStopped("shop".to_owned()), "left-stopped/shop"),
            (FindingKey::Repository, "repository"),
            (FindingKey::Receiver(id), "receiver/ID"),
            (FindingKey::Flaps(Cause::SiteFlaps, id), "site-flaps/ID"),
            (FindingKey::Flaps(Cause::MemoryKills, id), "memory-kills/ID"),
            (FindingKey::UnpinnedVolumes, "unpinned-volumes"),
            (FindingKey::OlderServices, "older-services"),
            (FindingKey::DoubledDatabases, "doubled-databases"),
            (FindingKey::SpareImages, "spare-images"),
            (FindingKey::OutdatedImages, "outdated-images"),
            (FindingKey::UncheckedImages, "unchecked-images"),
            (FindingKey::TooMany, "too-many"),
        ] {
            let text = text.replace("ID", &id.to_string());
            assert_eq!(key.to_string(), text);
            assert_eq!(FindingKey::parse(&text), key);
        }
    }

    #[test]
    fn a_key_of_another_version_keeps_its_text() {
        for text in ["quota".to_owned(), "node/n1".to_owned(), format!("quota/{}", ObjectId(7))] {
            assert_eq!(FindingKey::parse(&text), FindingKey::Other(text.clone()));
        }
    }
}
