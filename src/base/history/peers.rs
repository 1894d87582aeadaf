//! When to exchange events with which manager, and the gaps of those that cannot be asked. Reads no clock.
//!
//! An exchange follows a new event, a start, a manager's return and a read. So managers at rest exchange nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sys::time::Instant;
use crate::types::event::{Gap, GapReason};
use crate::types::{NodeId, Timestamp};

/// Another manager, as the store and the connections show it.
#[derive(Clone, Debug)]
pub struct Manager {
    pub node: NodeId,
    pub name: String,
    /// `None` while it does not answer.
    pub address: Option<String>,
}

#[derive(Default)]
pub struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    started: Instant,
    /// A manager that appears after the first look is new, and has no older events.
    has_observed: bool,
}

/// What is kept of a manager across restarts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    name: String,
    /// It ran a version without a history when it was last seen. Only a standing that an earlier release has saved says so.
    is_older: bool,
    /// Its events from this time on may be missing here.
    missing_since: Option<Timestamp>,
}

#[derive(Default)]
struct Peer {
    standing: Standing,
    /// `None` while nothing can be sent to it.
    address: Option<String>,
    is_removed: bool,
    /// When it last answered, with all its events here.
    heard: Timestamp,
    due: Option<Instant>,
    not_before: Instant,
    /// The start of the exchange that is under way.
    busy_since: Option<Instant>,
    /// The start of the last exchange that has ended.
    asked: Option<Instant>,
    /// When the last reader has come.
    wanted: Option<Instant>,
    /// It has left an exchange without an answer for [`PATIENCE`], so no reader waits for it. One that refuses an exchange
    /// at once, as a manager does while it starts, is asked again for the next reader.
    hangs: bool,
    /// This manager has had no room for its events. Asking it for each reader would only fetch them again.
    has_backlog: bool,
}

impl Peers {
    /// `newest` is the time of the last stored event. This manager ran until then at least.
    pub fn new(saved: &BTreeMap<NodeId, Standing>, newest: Timestamp, now: Instant) -> Self {
        let peer = |standing: &Standing| {
            let standing = Standing { missing_since: standing.missing_since.or(Some(newest)), ..standing.clone() };
            Peer { standing, ..Peer::default() }
        };
        let peers = saved.iter().map(|(node, standing)| (*node, peer(standing))).collect();
        Self { peers, started: now, has_observed: false }
    }

    /// Returns the gaps that have become final.
    pub fn observe(&mut self, managers: Vec<Manager>, now: Instant, time: Timestamp) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let joined =
            if std::mem::replace(&mut self.has_observed, true) { time.0.saturating_sub(DETECTION_MS) } else { 0 };
        for peer in self.peers.values_mut() {
            peer.is_removed = true;
        }
        for Manager { node, name, address } in managers {
            let peer = self.peers.entry(node).or_insert_with(|| Peer {
                standing: Standing { missing_since: Some(Timestamp(joined)), ..Standing::default() },
                ..Peer::default()
            });
            if peer.standing.is_older {
                gaps.extend(peer.gap().map(|gap| Gap { until: Some(time), ..gap }));
                peer.standing.missing_since = Some(time);
            }
            if address.is_none() {
                peer.miss();
            } else if peer.address.is_none() {
                peer.due = Some(now);
                peer.not_before = now;
                peer.hangs = false;
            }
            peer.standing.name = name;
            peer.standing.is_older = false;
            peer.address = address;
            peer.is_removed = false;
            peer.heard = time;
        }
        // After a start, the others may still tell that they have all events of a manager that is gone.
        let is_settled = now >= self.started + SETTLING;
        self.peers.retain(|_, peer| {
            // A manager that is demoted stays connected, and refuses exchanges just before it is removed.
            if peer.address.take_if(|_| peer.is_removed).is_some() {
                peer.standing
                    .missing_since
                    .take_if(|since| time.0.saturating_sub(since.0) < DETECTION_MS + DEMOTION_MS);
            }
            let is_gone = peer.is_removed && is_settled;
            if is_gone && let Some(gap) = peer.gap() {
                gaps.push(Gap { until: Some(time), ..gap });
            }
            !is_gone
        });
        gaps
    }

    /// This manager has new events. Those of another manager are passed on late, since that sends them to all itself.
    pub fn share(&mut self, from: Option<NodeId>, now: Instant) {
        let at = if from.is_some() { now + PASSING_ON } else { now };
        for (_, peer) in self.peers.iter_mut().filter(|(node, _)| Some(**node) != from) {
            peer.due = Some(peer.due.map_or(at, |due| due.min(at)));
        }
    }

    /// Whether this manager has only just started, and lacks the list of managers or a connection that may be about to come.
    pub fn is_connecting(&self, now: Instant) -> bool {
        let is_unconnected = |peer: &Peer| peer.address.is_none() && !peer.is_removed;
        now < self.started + CONNECTING && (!self.has_observed || self.peers.values().any(is_unconnected))
    }

    /// A reader waits.
    pub fn hurry(&mut self, now: Instant) {
        for peer in self.peers.values_mut() {
            peer.wanted = Some(now);
        }
    }

    /// The managers whose answer a reader that has come at `asked` waits for.
    pub fn awaited(&self, asked: Instant) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(move |(_, peer)| peer.is_awaited(asked)).map(|(node, _)| *node)
    }

    /// The reader waits no longer, so it must be told what it may lack.
    pub fn give_up(&mut self, asked: Instant) {
        for peer in self.peers.values_mut().filter(|peer| peer.is_awaited(asked)) {
            peer.hangs = true;
            peer.due = Some(asked);
            peer.miss();
        }
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.peers.values().filter_map(Peer::next_due).min()
    }

    pub fn begin_due(&mut self, now: Instant) -> Vec<(NodeId, String)> {
        let due = self.peers.iter_mut().filter(|(_, peer)| peer.next_due().is_some_and(|at| at <= now));
        let begin = |(node, peer): (&NodeId, &mut Peer)| {
            peer.due = None;
            peer.not_before = now + PAUSE;
            peer.busy_since = Some(now);
            Some((*node, peer.address.clone()?))
        };
        due.filter_map(begin).collect()
    }

    /// Ends an exchange that this manager has begun.
    pub fn end(&mut self, node: NodeId, is_complete: bool, now: Instant) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.asked = peer.busy_since.take();
        peer.hangs = !is_complete && peer.asked.is_some_and(|began| now.since(began) >= PATIENCE);
        if !is_complete {
            self.refused(node, now);
        }
    }

    /// Events of `node` could not be stored.
    pub fn lacked_room(&mut self, node: NodeId, now: Instant) {
        self.peers.entry(node).and_modify(|peer| peer.has_backlog = true);
        self.refused(node, now);
    }

    /// Events of `node` are missing after an exchange.
    pub fn refused(&mut self, node: NodeId, now: Instant) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.miss();
        peer.due = Some(now);
        peer.not_before = now + RETRY_PAUSE;
    }

    /// This manager has all that `node` has. That includes its verdict on each former manager that it does not list.
    pub fn received_all(&mut self, node: NodeId, listed: &BTreeMap<NodeId, Standing>, now: Instant) {
        self.peers.retain(|other, peer| !peer.is_removed || *other == node || listed.contains_key(other));
        if let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.address.is_some() || peer.is_removed) {
            peer.standing.missing_since = None;
            peer.hangs = false;
            peer.has_backlog = false;
            peer.not_before = peer.not_before.min(now + PAUSE);
        }
    }

    pub fn standings(&self) -> BTreeMap<NodeId, Standing> {
        self.peers.iter().map(|(node, peer)| (*node, peer.standing.clone())).collect()
    }

    pub fn gaps(&self) -> impl Iterator<Item = Gap> {
        self.peers.values().filter_map(Peer::gap)
    }
}

impl Peer {
    fn next_due(&self) -> Option<Instant> {
        if self.address.is_none() || self.busy_since.is_some() {
            return None;
        }
        // No pause holds back the exchange that a reader waits for.
        let for_reader = self.wanted.filter(|wanted| self.is_awaited(*wanted));
        for_reader.or_else(|| self.due.map(|due| due.max(self.not_before)))
    }

    fn is_awaited(&self, asked: Instant) -> bool {
        self.address.is_some() && !self.hangs && !self.has_backlog && self.asked < Some(asked)
    }

    fn miss(&mut self) {
        // A connection is found dead only after a while.
        self.standing.missing_since.get_or_insert(Timestamp(self.heard.0.saturating_sub(DETECTION_MS)));
    }

    fn gap(&self) -> Option<Gap> {
        let reason = match (self.standing.is_older, self.is_removed) {
            (true, _) => GapReason::NotRecorded,
            (false, true) => GapReason::Lost,
            (false, false) => GapReason::NotCopied,
        };
        let since = Some(self.standing.missing_since?).filter(|since| since.0 > 0);
        Some(Gap { reason, manager: self.standing.name.clone(), since, ..Gap::default() })
    }
}

/// How long a reader waits for the other managers' newest events.
pub const PATIENCE: Duration = Duration::from_secs(1);
/// Between the starts of two exchanges with one manager. Each costs a TLS handshake.
const PAUSE: Duration = Duration::from_millis(100);
const PASSING_ON: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const SETTLING: Duration = Duration::from_secs(10);
const DETECTION_MS: u64 = 10_000;
const DEMOTION_MS: u64 = 8000;
const CONNECTING: Duration = Duration::from_secs(2);
