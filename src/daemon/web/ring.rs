//! `ui/raft.json`: what each manager says of itself, gathered through this one.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use skep_base::sys::order::Order as _;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Answer, MemberReport, QueryKind, RaftState};
use skep_base::types::workload::overview::{MessageCounts, RaftSample};
use skep_base::types::{Index, MemberRole, NodeId, Term};
use skep_transport::client::{Client, ClientError};

#[derive(Debug, Serialize)]
pub(super) struct Ring {
    /// By this manager's clock, as all times here.
    pub at_ms: u64,
    pub version: &'static str,
    /// The manager that serves the page.
    pub here: NodeId,
    /// As this manager knows it.
    pub leader: Option<NodeId>,
    pub leaderless_ms: u64,
    pub alarms: Vec<String>,
    pub managers: Vec<Manager>,
    /// Oldest first.
    pub events: Vec<Event>,
}

#[derive(Debug, Serialize)]
pub(super) struct Manager {
    pub id: NodeId,
    pub name: String,
    pub votes: bool,
    /// This manager has a connection to it.
    pub connected: bool,
    /// What the leader knows to be on its disk.
    pub matched: Option<Index>,
    /// From the leader, or without one from this manager.
    pub rtt_us: Option<u64>,
    /// `None` if it did not answer.
    pub view: Option<View>,
}

#[derive(Debug, Serialize)]
pub(super) struct View {
    pub role: RaftState,
    pub term: Term,
    pub commit: Index,
    pub last: Index,
    /// By sender. The page animates the growth of these counters.
    pub received: BTreeMap<NodeId, MessageCounts>,
}

#[derive(Debug, Serialize)]
pub(super) struct Event {
    pub at_ms: u64,
    pub manager: String,
    pub kind: String,
    pub text: String,
}

/// A sample, and when it arrived by the wall clock.
pub(super) type Samples = BTreeMap<NodeId, (u64, RaftSample)>;

#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// The last answer of each member. The events of a manager that has died stay on the time line.
    samples: Samples,
    /// Managers that did not answer are not asked before this time, since each attempt may take its whole timeout.
    retry_at: BTreeMap<NodeId, Instant>,
}

impl Sampler {
    pub fn sample(&mut self, client: &mut Client) -> Result<Ring, ClientError> {
        let own = client.raft_sample(None, LOCAL_TIMEOUT)?;
        let own_ms = wall_ms();
        let members = match client.query(QueryKind::Members, true, LOCAL_TIMEOUT)? {
            Answer::Members(members) => members,
            _ => Vec::new(),
        };
        let here = own.node_id;
        self.samples.retain(|id, _| members.iter().any(|member| member.node_id == *id));
        self.samples.insert(here, (own_ms, own));
        self.retry_at.retain(|_, at| monotonic() < *at);
        let mut answered = vec![here];
        for id in members.iter().filter(|member| member.reachable && member.node_id != here).map(|it| it.node_id) {
            if self.retry_at.contains_key(&id) {
                continue;
            }
            if let Ok(sample) = client.raft_sample(Some(id), PEER_TIMEOUT) {
                self.samples.insert(id, (wall_ms(), sample));
                answered.push(id);
            } else {
                self.retry_at.insert(id, monotonic() + RETRY_PAUSE);
            }
        }
        Ok(ring(wall_ms(), here, &members, &self.samples, &answered))
    }
}

/// `samples` has one for `here`, and those of `answered` are fresh.
pub(super) fn ring(at_ms: u64, here: NodeId, members: &[MemberReport], samples: &Samples, answered: &[NodeId]) -> Ring {
    let fresh = |id: NodeId| if answered.contains(&id) { samples.get(&id).map(|(_, sample)| sample) } else { None };
    let own = &samples[&here].1;
    let leader = members.iter().find(|member| member.leader).map(|member| member.node_id);
    let hub = leader.and_then(fresh).unwrap_or(own);
    let manager = |member: &MemberReport| Manager {
        id: member.node_id,
        name: member.name.clone(),
        votes: member.role == MemberRole::Voter,
        connected: member.reachable,
        matched: hub.report.progress.iter().find(|it| it.raft_id == member.raft_id).map(|it| it.matched),
        rtt_us: hub
            .links
            .iter()
            .find(|it| it.node_id == member.node_id && it.alive && it.rtt_us > 0)
            .map(|it| it.rtt_us),
        view: fresh(member.node_id).map(|RaftSample { report, received, .. }| View {
            role: report.state,
            term: report.term,
            commit: report.commit,
            last: report.last,
            received: received.iter().copied().collect(),
        }),
    };
    Ring {
        at_ms,
        version: env!("CARGO_PKG_VERSION"),
        here,
        leader,
        leaderless_ms: own.report.leaderless_ms,
        alarms: own.report.alarms.clone(),
        managers: members.iter().map(manager).collect(),
        events: events(members, samples),
    }
}

fn events(members: &[MemberReport], samples: &Samples) -> Vec<Event> {
    let mut events = Vec::new();
    for (member, (sampled_ms, sample)) in members.iter().filter_map(|it| Some((it, samples.get(&it.node_id)?))) {
        events.extend(sample.events.iter().map(|event| Event {
            at_ms: sampled_ms.saturating_sub(event.age_ms),
            manager: member.name.clone(),
            kind: event.kind.clone(),
            text: with_names(&event.text, members),
        }));
    }
    events.order_by_key(|event| event.at_ms);
    events.split_off(events.len().saturating_sub(MAX_EVENTS))
}

/// Replaces `member 2` and `node ID` with the manager's name. An event names one manager at most.
pub(super) fn with_names(text: &str, members: &[MemberReport]) -> String {
    for member in members {
        for words in [format!("member {}", member.raft_id), format!("node {}", member.node_id)] {
            if let Some((before, after)) = text.split_once(&words)
                && !after.starts_with(|next: char| next.is_ascii_alphanumeric())
            {
                return format!("{before}{}{after}", member.name);
            }
        }
    }
    text.to_owned()
}

const LOCAL_TIMEOUT: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const MAX_EVENTS: usize = 60;
