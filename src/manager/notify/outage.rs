//! The alert of a manager that has no leader. Nothing can be stored then, so each manager keeps its own outboxes.
//!
//! Managers that reach each other take turns, by their ids. Before each attempt a manager asks the others whether they have
//! told the receiver. So one of them sends, also if the first has no route to the receiver, or returns later. Whoever has sent
//! the beginning sends the end.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::{Job, Outcome, Runner};
use super::outbox::{Next, Outbox, Situation};
use crate::base::history::Recorder;
use crate::base::types::alert::{Alert, AlertKind, Subject};
use crate::base::types::event::{Event, Kind, Level};
use crate::base::types::receiver::{Delivery, Format, Receiver};
use crate::base::types::{NodeId, ObjectId, Timestamp, record};
use crate::consensus::store::State;
use crate::manager::backup::standby;
use crate::manager::controller::Now;
use crate::manager::records;

pub struct Outage {
    here: NodeId,
    runner: Box<dyn Runner>,
    history: Recorder,
    /// On the monotonic clock. A restart begins it anew.
    leaderless_since_ms: Option<u64>,
    open: Option<Alert>,
    /// Another manager came before this one when the alert opened.
    is_substitute: bool,
    /// By the id of the receiver.
    outboxes: BTreeMap<ObjectId, Outbox>,
    /// The receivers that another manager has told of the open alert.
    told_by_peers: BTreeSet<ObjectId>,
}

/// What a manager sees of the others.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub has_leader: bool,
    pub reachable: &'a [NodeId],
}

/// The alert of the manager `hostname`. It cannot know whether the others are down, or go on without it.
pub fn alert(hostname: &str, leaderless_ms: u64, now: Timestamp) -> Alert {
    let (key, since) = (format!("leader/{hostname}"), Timestamp(now.0.saturating_sub(leaderless_ms)));
    Alert {
        id: record::id(&key, &since.to_string()),
        key,
        kind: AlertKind::MajorityLost,
        subject: Subject { node: Some(hostname.to_owned()), ..Subject::default() },
        summary: format!("manager {hostname} has no leader: the swarm has lost its majority, or {hostname} is cut off"),
        hint: format!(
            "`skep status` on {hostname} names the managers that it cannot reach; start or unlock them, or repair the \
             network; only if most managers are gone for good, stop one that is left and run `skep recover` there"
        ),
        since,
        ..Alert::default()
    }
}

impl Outage {
    /// `saved` is the last result of [`Self::to_save`] before a restart.
    pub fn new(here: NodeId, runner: Box<dyn Runner>, history: Recorder, saved: Vec<Delivery>) -> Self {
        let open = saved.iter().flat_map(|it| &it.entries).map(|it| &it.alert).find(|it| it.is_open()).cloned();
        Self {
            here,
            runner,
            history,
            leaderless_since_ms: None,
            open,
            is_substitute: false,
            outboxes: saved.into_iter().map(|delivery| (delivery.receiver_id, Outbox::new(delivery))).collect(),
            told_by_peers: BTreeSet::new(),
        }
    }

    /// Whether it has nothing to do while there is a leader.
    pub fn is_idle(&self) -> bool {
        self.leaderless_since_ms.is_none() && self.open.is_none() && self.outboxes.is_empty()
    }

    /// Unless it is idle and there is a leader, this is called each second.
    pub fn step(&mut self, now: Now, state: &State, view: View<'_>) {
        let at = Situation::new(state, self.here, now.monotonic_ms, Timestamp(now.wall_ms));
        let rank = view.reachable.iter().filter(|other| **other < self.here).count() as u64;
        self.leaderless_since_ms = (!view.has_leader).then(|| self.leaderless_since_ms.unwrap_or(at.now_ms));
        let leaderless_ms = self.leaderless_since_ms.map(|since_ms| at.now_ms - since_ms);
        self.judge(&at, leaderless_ms, rank);
        for (id, outcome) in self.runner.take_ended() {
            self.told_by_peers.extend((outcome == Outcome::SentByPeer && self.open.is_some()).then_some(id));
            if let Some(outbox) = self.outboxes.get_mut(&id) {
                outbox.ended(&at, outcome, &self.history);
            }
        }
        let is_used = |it: &Receiver| it.format != Format::Heartbeat && standby::get(state).is_none();
        let receivers = Vec::from_iter(records::list::<Receiver>(state).filter(is_used));
        // After a restart the store may lack its last changes until there is a leader.
        self.outboxes.retain(|id, _| !view.has_leader || receivers.iter().any(|it| it.id == *id));
        let has_turn = leaderless_ms.is_none_or(|ms| ms >= at.after_ms + rank * TURN_MS);
        for receiver in receivers {
            // Tests are the leader's.
            self.deliver(&at, state, Receiver { tests: 0, ..receiver }, has_turn);
        }
        self.outboxes.retain(|_, outbox| outbox.is_sending() || !outbox.delivery.entries.is_empty());
    }

    /// What must outlast a restart. Empty unless a receiver is owed something, now or later.
    pub fn to_save(&self) -> Vec<Delivery> {
        let has_news = |it: &&Delivery| it.entries.iter().any(|entry| entry.is_announced || !entry.alert.is_open());
        self.outboxes.values().map(|outbox| &outbox.delivery).filter(has_news).cloned().collect()
    }

    /// The receivers that have heard of the open alert, from any manager.
    pub fn told(&self) -> BTreeSet<ObjectId> {
        let is_told = |outbox: &Outbox| outbox.delivery.entries.iter().any(|entry| !entry.is_owed());
        let own = self.outboxes.iter().filter(|(_, outbox)| is_told(outbox)).map(|(id, _)| id);
        own.chain(&self.told_by_peers).copied().collect()
    }

    fn judge(&mut self, at: &Situation, leaderless_ms: Option<u64>, rank: u64) {
        let event = |text: String| Event { node: at.manager.clone(), ..Event::new(Kind::Alert, text) };
        match leaderless_ms {
            Some(ms) if ms >= at.after_ms && self.open.is_none() => {
                let opened = alert(&at.manager, ms, at.now);
                self.history.record(Event { level: Level::Error, ..event(opened.summary.clone()) });
                (self.open, self.is_substitute) = (Some(opened), rank > 0);
            }
            None if self.open.is_some() => {
                self.history.record(event(format!("manager {} has a leader again", at.manager)));
                self.open = None;
                self.told_by_peers.clear();
            }
            _ => {}
        }
    }

    fn deliver(&mut self, at: &Situation, state: &State, receiver: Receiver, has_turn: bool) {
        let outbox = self.outboxes.entry(receiver.id).or_insert_with(|| Outbox::new(Delivery::new(&receiver)));
        let open = if self.told_by_peers.contains(&receiver.id) { &[] } else { self.open.as_slice() };
        outbox.follow(at, open, |_| None);
        if !outbox.is_sending() {
            // Only the first manager tells afterwards of an outage that the receiver has missed.
            let is_news = |missed: &Alert| !self.is_substitute && !is_reported_as_down(state, missed);
            outbox.delivery.entries.retain(|it| it.is_announced || it.alert.is_open() || is_news(&it.alert));
        }
        if has_turn && let Next::Send(message) = outbox.next(at, &receiver) {
            let asks_peers = message.entries.iter().any(|entry| entry.alert.is_open());
            self.runner.start(Job { receiver, message, asks_peers });
        }
    }
}

/// Whether the swarm went on without the manager, so that its leader has reported the same failure.
fn is_reported_as_down(state: &State, outage: &Alert) -> bool {
    records::list::<Alert>(state).any(|it| {
        (it.kind, &it.subject.node) == (AlertKind::NodeDown, &outage.subject.node)
            && it.ended.is_none_or(|ended| ended > outage.since)
    })
}

/// Longer than a request can take.
const TURN_MS: u64 = 30_000;
