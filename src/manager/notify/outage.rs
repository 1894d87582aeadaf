//! Raises and sends the two alerts that cannot be stored: a manager has no leader, or the leader has no disk space.
//!
//! Each manager keeps its own outboxes for these alerts. Managers that can reach each other take turns in the order of
//! their ids. Before each attempt, a manager asks the other managers whether they have already told the receiver. So
//! the receiver gets the alert once, even if the first manager cannot reach it or comes back later. The manager that
//! has reported the start of an outage also reports its end.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::{Job, Outcome, Runner};
use super::outbox::{DeliveryContext, Next, Outbox};
use crate::backup::standby;
use crate::controller::Now;
use crate::records;
use skep_base::history::Recorder;
use skep_base::types::alert::{Alert, AlertKind, Subject};
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::finding::Cause;
use skep_base::types::receiver::{Delivery, Format, Receiver};
use skep_base::types::workload::disk::{Content, DiskReport};
use skep_base::types::{NodeId, ObjectId, Timestamp, record};
use skep_consensus::store::State;

/// The state machine that raises and sends the alerts that cannot be stored. Each manager runs one.
pub struct Outage {
    here: NodeId,
    runner: Box<dyn Runner>,
    history: Recorder,
    /// The present trouble, and the monotonic time at which it began. A restart of the daemon resets that time.
    trouble_since_ms: Option<(Trouble, u64)>,
    /// The open alert about the trouble. It opens after the trouble has lasted for the alert delay (`--after`).
    open_alert: Option<Alert>,
    /// Whether another manager had the first turn to send the alert about a missing leader.
    /// That is the case if a manager with a lower id was reachable when the alert opened.
    has_later_turn: bool,
    /// The outbox of each receiver, by the receiver's id.
    outboxes: BTreeMap<ObjectId, Outbox>,
    /// The ids of the receivers that have already got the open alert from another manager.
    told_by_peers: BTreeSet<ObjectId>,
}

/// What a manager sees of itself and of the other managers.
#[derive(Clone, Copy)]
pub struct ManagerView<'a> {
    pub trouble: Option<Trouble>,
    /// The managers that this manager can reach.
    pub reachable: &'a [NodeId],
}

/// The reason why a manager cannot store an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    NoLeader,
    /// This manager leads, and changes are refused for lack of disk space.
    NoRoom,
}

/// Returns the alert of the manager `hostname`, which has had no leader for `leaderless_ms`.
///
/// The manager cannot know whether the other managers are down, or are working without it. So the text names both
/// possibilities.
pub fn alert(hostname: &str, leaderless_ms: u64, now: Timestamp) -> Alert {
    let key = format!("leader/{hostname}");
    let since = Timestamp(now.0.saturating_sub(leaderless_ms));
    Alert {
        id: record::id(&key, &since.to_string()),
        key,
        kind: AlertKind::MajorityLost,
        cause: Cause::MajorityLost,
        impact: Cause::MajorityLost.impact(),
        subject: Subject { node: Some(hostname.to_owned()), ..Subject::default() },
        summary: format!("manager {hostname} has no leader: the swarm has lost its majority, or {hostname} is cut off"),
        hint: format!(
            "`skep status` on {hostname} names the managers that it cannot reach; start or unlock them, repair the \
             network, or give their new addresses with --peer; only if most managers are gone for good, stop one that is left and run `skep recover` there"
        ),
        since,
        ..Alert::default()
    }
}

/// Returns the alert of the leader `here`, which has no disk space for the Raft log.
///
/// The alert names what fills that disk, if `state` has a report about it.
pub fn alert_of_no_room(state: &State, here: NodeId, hostname: &str, since: Timestamp) -> Alert {
    let key = format!("room/{hostname}");
    let mut report: DiskReport = records::get(state, &here.to_string()).unwrap_or_default();
    report.full.retain(|disk| disk.holds.contains(&Content::Log));
    let largest_part = report.largest().map(|largest| format!("; the largest part is {}", largest.public_name()));
    let hint = if report.full.is_empty() {
        format!("`skep status` on {hostname} names the disk; free space there")
    } else {
        report.hint()
    };
    Alert {
        id: record::id(&key, &since.to_string()),
        key,
        kind: AlertKind::DiskFull,
        cause: Cause::NoRoom,
        impact: Cause::NoRoom.impact(),
        subject: Subject { node: Some(hostname.to_owned()), ..Subject::default() },
        summary: format!(
            "a manager's disk is full; leader {hostname} can store no change and no other alert{}",
            largest_part.unwrap_or_default()
        ),
        hint,
        detail: report.detail(),
        since,
        ..Alert::default()
    }
}

impl Outage {
    /// Creates the state machine. `saved` is what [`Self::to_save`] last returned before the daemon restarted.
    pub fn new(here: NodeId, runner: Box<dyn Runner>, history: Recorder, saved: Vec<Delivery>) -> Self {
        let mut saved_alerts = saved.iter().flat_map(|delivery| &delivery.entries).map(|entry| &entry.alert);
        let open_alert = saved_alerts.find(|alert| alert.is_open()).cloned();
        let outboxes = saved.into_iter().map(|delivery| (delivery.receiver_id, Outbox::new(delivery))).collect();
        Self {
            here,
            runner,
            history,
            trouble_since_ms: None,
            open_alert,
            has_later_turn: false,
            outboxes,
            told_by_peers: BTreeSet::new(),
        }
    }

    /// Returns whether there is nothing to do. `step` then need not be called until there is trouble.
    pub fn is_idle(&self) -> bool {
        self.trouble_since_ms.is_none() && self.open_alert.is_none() && self.outboxes.is_empty()
    }

    /// Opens or ends the alert, and starts the messages that are due.
    ///
    /// Call it once a second. The calls may stop while `is_idle` is true and there is no trouble.
    pub fn step(&mut self, now: Now, state: &State, view: ManagerView<'_>) {
        let mut context = DeliveryContext::new(state, self.here, now.monotonic_ms, Timestamp(now.wall_ms));
        let managers_ahead = view.reachable.iter().filter(|other| **other < self.here).count() as u64;
        let lasted_ms = self.track_trouble(view.trouble, context.now_ms);
        self.update_alert(&context, state, view.trouble, lasted_ms, managers_ahead);
        self.take_outcomes(&context);

        let receivers = alert_receivers(state);
        let has_leader = view.trouble != Some(Trouble::NoLeader);
        if has_leader {
            // Drop the outboxes of removed receivers. This needs a leader: after a restart without one, the store may
            // lack a receiver that was added recently.
            self.outboxes.retain(|id, _| receivers.iter().any(|receiver| receiver.id == *id));
        } else {
            // Let the managers with lower ids try first.
            context.turn_ms = managers_ahead * TURN_MS;
        }

        // An alert that was restored after a restart is not sent until the leader has been missing for the alert delay.
        let may_send = has_leader || lasted_ms >= context.after_ms;
        for receiver in receivers {
            // Only the leader's `Notifier` sends test messages.
            self.deliver(&context, state, Receiver { tests: 0, ..receiver }, may_send);
        }
        self.outboxes
            .retain(|_, outbox| outbox.is_sending() || outbox.has_deferrals() || !outbox.delivery.entries.is_empty());
    }

    /// Returns the deliveries that must survive a restart.
    ///
    /// A delivery must survive if its receiver has been told of an alert, or has yet to be told that an alert ended.
    pub fn to_save(&self) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        for Outbox { delivery, .. } in self.outboxes.values() {
            if delivery.entries.iter().any(|entry| entry.is_announced || !entry.alert.is_open()) {
                deliveries.push(delivery.clone());
            }
        }
        deliveries
    }

    /// Returns the ids of the receivers that have been told that there is no leader now, by this manager or another.
    ///
    /// A mail server that is slow to answer counts as told. It would be as slow for the next manager, and take both messages.
    pub fn told(&self, now_ms: u64) -> BTreeSet<ObjectId> {
        let mut told = self.told_by_peers.clone();
        for (id, outbox) in &self.outboxes {
            let mut entries = outbox.delivery.entries.iter();
            let is_slow = outbox.sending_for_ms(now_ms).is_some_and(|sending_ms| sending_ms > SLOW_ATTEMPT_MS);
            let is_told = entries.any(|entry| is_open_leader_alert(&entry.alert) && (!entry.is_owed() || is_slow));
            if is_told {
                told.insert(*id);
            }
        }
        told
    }

    /// Records the present trouble, and returns how long it has lasted. A different trouble starts again at 0.
    fn track_trouble(&mut self, trouble: Option<Trouble>, now_ms: u64) -> u64 {
        let since_ms = match self.trouble_since_ms {
            Some((known, since_ms)) if Some(known) == trouble => since_ms,
            _ => now_ms,
        };
        self.trouble_since_ms = trouble.map(|trouble| (trouble, since_ms));
        now_ms - since_ms
    }

    /// Ends the open alert if its trouble is over. Opens an alert if `trouble` has lasted for the alert delay.
    ///
    /// `managers_ahead` is the number of reachable managers with a lower id than this one.
    fn update_alert(
        &mut self,
        context: &DeliveryContext,
        state: &State,
        trouble: Option<Trouble>,
        lasted_ms: u64,
        managers_ahead: u64,
    ) {
        let event = |text: String| Event { node: context.manager.clone(), ..Event::new(Kind::Alert, text) };
        let lasting_trouble = if lasted_ms >= context.after_ms { trouble } else { None };

        let is_over = |open: &mut Alert| {
            if open.kind == AlertKind::MajorityLost {
                return trouble != Some(Trouble::NoLeader);
            }
            // Keep the alert about disk space open while the leader is missing only briefly, as in an election.
            trouble.is_none() || lasting_trouble == Some(Trouble::NoLeader)
        };
        if let Some(ended) = self.open_alert.take_if(is_over) {
            self.history.record(event(format!("ended: {}", ended.summary)));
            self.told_by_peers.clear();
        }

        if self.open_alert.is_none()
            && let Some(trouble) = lasting_trouble
        {
            let since = Timestamp(context.wall_time.0.saturating_sub(lasted_ms));
            let opened = match trouble {
                Trouble::NoLeader => alert(&context.manager, lasted_ms, context.wall_time),
                Trouble::NoRoom => alert_of_no_room(state, self.here, &context.manager, since),
            };
            self.history.record(Event { level: Level::Error, ..event(opened.summary.clone()) });
            self.open_alert = Some(opened);
            self.has_later_turn = trouble == Trouble::NoLeader && managers_ahead > 0;
        }
    }

    /// Passes the outcomes of the attempts that have ended to their outboxes.
    fn take_outcomes(&mut self, context: &DeliveryContext) {
        for (id, outcome) in self.runner.take_ended() {
            if outcome == Outcome::SentByPeer && self.open_alert.is_some() {
                self.told_by_peers.insert(id);
            }
            if let Some(outbox) = self.outboxes.get_mut(&id) {
                outbox.record_outcome(context, outcome, &self.history);
            }
        }
    }

    /// Updates one receiver's outbox. If `may_send` is true and a message is due, it also starts to send the message.
    fn deliver(&mut self, context: &DeliveryContext, state: &State, receiver: Receiver, may_send: bool) {
        let outbox = self.outboxes.entry(receiver.id).or_insert_with(|| Outbox::new(Delivery::new(&receiver)));
        let open = if self.told_by_peers.contains(&receiver.id) { &[] } else { self.open_alert.as_slice() };
        outbox.update_entries(context, open, |_| None);

        if !outbox.is_sending() {
            // An outage may end before the receiver is told of it. Only the manager with the first turn reports such a
            // missed outage. Even that manager stays silent if the leader has already reported it as down.
            outbox.delivery.entries.retain(|entry| {
                let is_missed = !entry.is_announced && !entry.alert.is_open();
                if !is_missed {
                    return true;
                }
                let is_reported_elsewhere = self.has_later_turn || is_reported_as_down(state, &entry.alert);
                !is_reported_elsewhere
            });
        }

        if !may_send {
            return;
        }
        if let Next::Send(message) = outbox.next(context, &receiver) {
            let asks_peers = message.entries.iter().any(|entry| is_open_leader_alert(&entry.alert));
            self.runner.start(Job { receiver, message, asks_peers });
        }
    }
}

/// Returns the receivers that get alerts, which excludes heartbeat monitors. On standby, the list is empty.
fn alert_receivers(state: &State) -> Vec<Receiver> {
    if standby::get(state).is_some() {
        return Vec::new();
    }
    records::list::<Receiver>(state).filter(|receiver| receiver.format != Format::Heartbeat).collect()
}

/// Returns whether this is an open alert about a missing leader. Other managers may be about to send it too.
fn is_open_leader_alert(alert: &Alert) -> bool {
    alert.is_open() && alert.kind == AlertKind::MajorityLost
}

/// Returns whether a leader reported the manager of `outage` as down while that outage lasted.
///
/// If so, the swarm kept its majority, and only this manager was cut off.
fn is_reported_as_down(state: &State, outage: &Alert) -> bool {
    records::list::<Alert>(state).any(|stored| {
        let is_about_manager = stored.kind == AlertKind::NodeDown && stored.subject.node == outage.subject.node;
        is_about_manager && stored.ended.is_none_or(|ended| ended > outage.since)
    })
}

/// A manager delays its message by this time for each reachable manager with a lower id.
/// The time is longer than [`SLOW_ATTEMPT_MS`], so the earlier manager's attempt has failed by then, or counts as told.
const TURN_MS: u64 = 30_000;
/// An HTTP request ends sooner, and so does the wait for a mail server's connection.
const SLOW_ATTEMPT_MS: u64 = 22_000;
/// A missing leader becomes a finding after this time. An ordinary election takes less.
pub const ELECTION_MS: u64 = 3000;
