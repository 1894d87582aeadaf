//! The events of the swarm's history, and what reads and copies them. All of it is stored and sent as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::finding::Cause;
use super::{NodeId, Timestamp};

/// One thing that has happened. It holds names, codes and skep's own words, and never a value or a task's output.
///
/// The history sets the fields up to `order`. An empty text means that the event has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// By the clock of `manager`.
    pub time: Timestamp,
    /// The manager that has recorded it.
    pub manager: NodeId,
    /// A random number for each start of a manager. So a directory that was lost or rolled back repeats no sequence.
    pub run: u64,
    pub ring: Ring,
    /// Counts the events of one run in one ring, from 1.
    pub sequence: u64,
    /// Sorts the events of all managers. It exceeds that of every event that `manager` had, whatever the clocks say.
    pub order: u64,
    pub kind: Kind,
    #[serde(default)]
    pub level: Level,
    /// The author.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Decides which deployers see the event.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stack: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// A hostname.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    #[serde(default)]
    pub text: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub outcome: String,
    /// The cause of the alert that has opened, got worse or ended. An event that 0.5.0 or older has stored has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// How often it has happened. Both 0 and 1 mean once.
    #[serde(default, skip_serializing_if = "is_once")]
    pub count: u64,
    /// Makes this the history's own note of a gap, which is stored and copied as an event but never read as one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<Box<Gap>>,
}

impl Event {
    pub fn new(kind: Kind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), ..Self::default() }
    }
}

/// What an event is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Node,
    Leader,
    Swarm,
    Stack,
    Service,
    Update,
    Task,
    Job,
    Network,
    Volume,
    Secret,
    Config,
    Image,
    Certificate,
    Backup,
    Alert,
    Exec,
    User,
    /// Denials, tokens and keys.
    Access,
    /// Also a kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl Kind {
    pub const ALL: [Self; 20] = {
        use Kind::*;
        [
            Node,
            Leader,
            Swarm,
            Stack,
            Service,
            Update,
            Task,
            Job,
            Network,
            Volume,
            Secret,
            Config,
            Image,
            Certificate,
            Backup,
            Alert,
            Exec,
            User,
            Access,
            Other,
        ]
    };

    pub const fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Leader => "leader",
            Self::Swarm => "swarm",
            Self::Stack => "stack",
            Self::Service => "service",
            Self::Update => "update",
            Self::Task => "task",
            Self::Job => "job",
            Self::Network => "network",
            Self::Volume => "volume",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Image => "image",
            Self::Certificate => "certificate",
            Self::Backup => "backup",
            Self::Alert => "alert",
            Self::Exec => "exec",
            Self::User => "user",
            Self::Access => "access",
            Self::Other => "other",
        }
    }

    /// The ring of such an event that has no author.
    pub const fn ring(self) -> Ring {
        if matches!(self, Self::Task | Self::Job) { Ring::Tasks } else { Ring::Swarm }
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == text);
        kind.ok_or_else(|| format!("the kinds are {}", Self::ALL.map(Self::name).join(", ")))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    #[default]
    Info,
    Warning,
    Error,
}

impl Level {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// A part of the history with a limit of its own. An event pushes out only older events of its ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ring {
    /// Events with an author.
    Actions,
    #[default]
    Swarm,
    Tasks,
    /// What one author, or one kind of the swarm's events, has above its budget.
    Excess,
}

impl Ring {
    pub const ALL: [Self; 4] = [Self::Actions, Self::Swarm, Self::Tasks, Self::Excess];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Actions => "actions",
            Self::Swarm => "swarm",
            Self::Tasks => "tasks",
            Self::Excess => "excess",
        }
    }
}

/// Selects the events that meet all its conditions. Names are compared as they were recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    pub stack: Option<String>,
    pub service: Option<String>,
    /// A hostname or an id.
    pub node: Option<String>,
    /// `root` also selects `root@m1`.
    pub user: Option<String>,
    /// Empty selects all kinds.
    pub kinds: Vec<Kind>,
    /// Reads only the last so many of the stored events.
    pub limit: Option<u32>,
    pub follow: bool,
    /// The manager sets it for a deployer.
    pub within_stacks: Option<BTreeSet<String>>,
}

impl Query {
    pub fn matches(&self, event: &Event) -> bool {
        let is = |wanted: &Option<String>, name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
        event.gap.is_none()
            && self.overlaps(Some(event.time), Some(event.time))
            && is(&self.stack, &event.stack)
            && is(&self.service, &event.service)
            && (is(&self.user, &event.user) || event.user.split_once('@').is_some_and(|(name, _)| is(&self.user, name)))
            && (is(&self.node, &event.node) || event.node_id.is_some_and(|id| is(&self.node, &id.to_string())))
            && (self.kinds.is_empty() || self.kinds.contains(&event.kind))
            && self.within_stacks.as_ref().is_none_or(|stacks| stacks.contains(&event.stack))
    }

    /// Whether the gap may hide an event that matches.
    pub fn touches(&self, gap: &Gap) -> bool {
        self.overlaps(gap.since, gap.until) && gap.ring.is_none_or(|ring| self.reads(ring))
    }

    /// Whether the ring can hold an event that matches.
    pub fn reads(&self, ring: Ring) -> bool {
        matches!(ring, Ring::Actions | Ring::Excess)
            || self.user.is_none() && (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind.ring() == ring))
    }

    fn overlaps(&self, since: Option<Timestamp>, until: Option<Timestamp>) -> bool {
        let is_ordered = |first: Option<Timestamp>, last| first.zip(last).is_none_or(|(first, last)| first <= last);
        is_ordered(self.since, until) && is_ordered(since, self.until)
    }
}

/// A time in which events are missing, or may be.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Gap {
    pub reason: GapReason,
    /// The name of the manager whose events are missing. Empty for those of all managers.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub manager: String,
    /// `None` for all rings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ring: Option<Ring>,
    pub since: Option<Timestamp>,
    /// `None` while the gap lasts.
    pub until: Option<Timestamp>,
    /// How many events are missing, or 0 if that is not known.
    pub count: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GapReason {
    /// The manager ran an older version, or the swarm was restored.
    NotRecorded,
    /// The ring was full.
    Evicted,
    /// Events came faster than the disk took them, or the disk failed.
    Dropped,
    /// The manager cannot be asked now.
    NotCopied,
    /// The manager was removed while it could not be asked.
    Lost,
    Damaged,
    /// A reason of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl Gap {
    /// A sentence without the times.
    pub fn what(&self) -> String {
        let events = match self.ring {
            Some(Ring::Actions) => "actions",
            Some(Ring::Swarm) => "events of the swarm",
            Some(Ring::Tasks) => "events of tasks and jobs",
            Some(Ring::Excess) => "events of very busy callers and sources",
            None => "events",
        };
        let events = if self.count > 0 { format!("{events} ({})", self.count) } else { events.to_owned() };
        let manager = self.manager.escape_debug();
        match self.reason {
            GapReason::NotRecorded if self.manager.is_empty() => {
                "no events were kept: the history begins at an upgrade or a restore".to_owned()
            }
            GapReason::NotRecorded => format!("manager {manager} kept no events: its version of skep was too old"),
            GapReason::Evicted => format!("older {events} were deleted to make room"),
            GapReason::Dropped => format!("manager {manager} dropped {events}: its disk was full, failing or too slow"),
            GapReason::NotCopied => format!("{events} of manager {manager} may be missing: they cannot be copied now"),
            GapReason::Lost => format!("{events} of manager {manager} may be lost: it was removed while unreachable"),
            GapReason::Damaged => format!("{events} are missing: a file of the history was damaged"),
            GapReason::Other => format!("{events} may be missing"),
        }
    }
}

/// What a reader gets: the gaps, the stored events from the oldest, `CaughtUp`, and if it follows, what comes later.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "most items are events")]
pub enum Item {
    Event(Event),
    Gap(Gap),
    CaughtUp,
}

/// Which events a manager or a reader needs no more. It means the same on every manager.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position(pub [RingPosition; Ring::ALL.len()]);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingPosition {
    /// Covers the events up to this `order`, so that their runs can be forgotten.
    pub floor: u64,
    /// The last sequence of each run.
    pub runs: BTreeMap<u64, u64>,
}

impl Position {
    pub fn lacks(&self, event: &Event) -> bool {
        self.0[event.ring as usize].lacks(event.run, event.sequence, event.order)
    }

    pub fn pass(&mut self, event: &Event) {
        self.0[event.ring as usize].pass(event.run, event.sequence);
    }

    pub fn merge(&mut self, other: &Self) {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            own.floor = own.floor.max(other.floor);
            for (run, sequence) in &other.runs {
                own.pass(*run, *sequence);
            }
        }
    }
}

impl RingPosition {
    pub fn lacks(&self, run: u64, sequence: u64, order: u64) -> bool {
        order > self.floor && self.runs.get(&run).is_none_or(|last| sequence > *last)
    }

    fn pass(&mut self, run: u64, sequence: u64) {
        let last = self.runs.entry(run).or_default();
        *last = sequence.max(*last);
    }
}

/// The body of [`Request::Events`](super::workload::stream::Request::Events).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    pub query: Query,
    /// Continues a read, on any manager. The limit does not apply again.
    pub after: Option<Position>,
    /// Gaps that have ended before this time are left out.
    pub gaps_since: Option<Timestamp>,
}

/// A message of the answer to a [`Reading`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Event(Box<Event>),
    Gap(Gap),
    /// All events up to the position that match were sent. The time is the manager's.
    CaughtUp(Box<Position>, Timestamp),
}

const fn is_once(count: &u64) -> bool {
    *count <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_has_one_name_in_json_and_on_the_command_line() {
        for kind in Kind::ALL {
            assert_eq!((serde_json::json!(kind), kind.name().parse()), (kind.name().into(), Ok(kind)));
        }
        assert_eq!(serde_json::from_str::<Kind>(r#""of-a-later-release""#).unwrap(), Kind::Other);
        assert!("nodes".parse::<Kind>().unwrap_err().starts_with("the kinds are node, leader"));
    }

    #[test]
    fn an_event_matches_only_if_it_meets_every_condition() {
        let stack = "shop".into();
        let service = "shop_web".into();
        let node = "m1".into();
        let user = "ci@m2".into();
        let time = Timestamp(10);
        let node_id = Some(NodeId(7));
        let event = Event { time, stack, service, node, node_id, user, ..Event::new(Kind::Exec, "") };
        let id = format!(r#"{{"node": "{}"}}"#, NodeId(7));
        let matches = |json: &str| serde_json::from_str::<Query>(json).unwrap().matches(&event);
        for json in [
            r#"{"stack": "shop", "service": "shop_web", "node": "m1", "user": "ci", "kinds": ["node", "exec"]}"#,
            r#"{"since": "1970-01-01T00:00:00.010Z", "until": "1970-01-01T00:00:00.010Z", "within_stacks": ["shop"]}"#,
            r#"{"user": "ci@m2"}"#,
            &id,
        ] {
            assert!(matches(json), "{json}");
        }
        for json in [
            r#"{"stack": "sho"}"#,
            r#"{"service": "shop"}"#,
            r#"{"node": "m2"}"#,
            r#"{"user": "ci@m1"}"#,
            r#"{"kinds": ["node"]}"#,
            r#"{"since": "1970-01-01T00:00:00.011Z"}"#,
            r#"{"until": "1970-01-01T00:00:00.009Z"}"#,
            r#"{"within_stacks": []}"#,
        ] {
            assert!(!matches(json), "{json}");
        }
    }
}
