//! Tracks what one receiver still has to be told, and decides when to send it.
//!
//! The leader's `Notifier` and each manager's `Outage` keep one outbox for each receiver. An outbox has one entry for
//! each alert. An entry is "owed" until the receiver has been told that the alert has opened, got worse or ended.
//! Times whose names end in `_ms` are on the steady clock.

use super::jobs::{Outcome, Refusal};
use super::message::Message;
use super::recipients::Deferrals;
use super::text::{shortened, shortened_hint};
use crate::records::Rules as _;
use crate::{alerts, records};
use skep_base::history::Recorder;
use skep_base::sys::backoff::Backoff;
use skep_base::types::alert::{Alert, AlertKind};
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::finding::Impact;
use skep_base::types::receiver::{
    Delivery, DeliveryEntry, DeliveryFailure, DeployNote, Format, Receiver, Resend, Silence,
};
use skep_base::types::record::Record as _;
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_consensus::store::State;

/// The state of the deliveries to one receiver.
pub struct Outbox {
    /// What the receiver has been told, and what it must still be told. It may be newer than the stored record.
    pub delivery: Delivery,
    /// The message that is being sent now.
    in_flight: Option<InFlight>,
    deferrals: Deferrals,
    /// The time since which a message has been waiting to be sent.
    owed_since_ms: Option<u64>,
    /// The earliest time for the next attempt, after a failure or a heartbeat.
    not_before_ms: u64,
    /// The number of attempts in a row that have failed.
    failures: u32,
    /// The mildest impact that the receiver wants (`--impact`). Milder alerts are not sent.
    least_impact: Impact,
    /// Whether the outbox sends automatic test messages to a failing receiver while it has no alert to send.
    ///
    /// Without these tests, a receiver that has recovered would count as failing until the next alert.
    retests_after_failure: bool,
    /// The time at which the next automatic test of a failing receiver is due.
    retest_at_ms: Option<u64>,
    /// The time at which the next reminder is due.
    remind_at_ms: Option<u64>,
}

/// The time, the settings and the silences that all outboxes use during one step.
pub struct DeliveryContext {
    /// The present steady time.
    pub now_ms: u64,
    /// The present time of the wall clock.
    pub wall_time: Timestamp,
    /// The alert delay (`--after`): how long a failure must last before its alert opens.
    pub after_ms: u64,
    /// An extra delay for each message, which lets the managers with lower ids try first.
    pub turn_ms: u64,
    pub silences: Vec<Silence>,
    /// The hostname of this manager.
    pub manager: String,
    swarm_id: String,
    /// The time between two reminders of an open alert (`--repeat`). `None` means that there are no reminders.
    repeat_ms: Option<u64>,
}

/// What the owner of an outbox must do next.
pub enum Next {
    Send(Message),
    /// Call `Outbox::next` again at this steady time. With `None`, call it again when something has changed.
    Wait(Option<u64>),
}

/// The content of the message that is being sent. Once it is delivered, the outbox marks this content as told.
#[derive(Default)]
struct InFlight {
    message: Message,
    began_ms: u64,
    /// The alerts that the message reports as open.
    open_alerts: Vec<ObjectId>,
    /// The alerts that the message reports as ended.
    ended_alerts: Vec<ObjectId>,
    /// The number of dropped alerts that the message reports.
    dropped: u64,
    /// The value of `Receiver::tests`, if the message is a test that a client has asked for.
    test: Option<u64>,
    deploy: Option<DeployNote>,
    is_heartbeat: bool,
}

impl DeliveryContext {
    pub fn new(state: &State, here: NodeId, now_ms: u64, wall_time: Timestamp) -> Self {
        let settings = alerts::settings(state);
        Self {
            now_ms,
            wall_time,
            after_ms: settings.after_ms,
            repeat_ms: settings.repeat_ms,
            turn_ms: 0,
            silences: records::list(state).collect(),
            manager: state.node(here).map_or_else(|| here.to_string(), |node| node.description.hostname.clone()),
            swarm_id: state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        }
    }

    fn is_silenced(&self, alert: &Alert) -> bool {
        self.silences.iter().any(|silence| silence.covers(alert, self.wall_time))
    }

    /// Returns a message to the receiver that has no content yet.
    fn empty_message(&self, receiver: &Receiver) -> Message {
        Message {
            swarm: receiver.swarm_name.clone().unwrap_or_else(|| format!("{:.8}", self.swarm_id)),
            swarm_id: self.swarm_id.clone(),
            manager: self.manager.clone(),
            now: self.wall_time,
            ..Message::default()
        }
    }
}

impl Outbox {
    /// Returns an outbox that sends alerts of any impact, and sends no automatic tests.
    pub const fn new(delivery: Delivery) -> Self {
        Self {
            delivery,
            in_flight: None,
            deferrals: Deferrals::new(),
            owed_since_ms: None,
            not_before_ms: 0,
            failures: 0,
            least_impact: Impact::Notice,
            retests_after_failure: false,
            retest_at_ms: None,
            remind_at_ms: None,
        }
    }

    /// Returns an outbox for the leader. It skips the alerts below the receiver's `--impact`, and it tests a failing
    /// receiver automatically.
    pub fn of_leader(context: &DeliveryContext, mut delivery: Delivery, receiver: &Receiver) -> Self {
        let deferred = std::mem::take(&mut delivery.deferred);
        Self {
            deferrals: Deferrals::restore(&deferred, &context.empty_message(receiver), context.now_ms),
            least_impact: receiver.least_impact.unwrap_or(Impact::Notice),
            retests_after_failure: true,
            ..Self::new(delivery)
        }
    }

    /// Returns the delivery as a record that fits the size limit.
    ///
    /// If the record is too large, the oldest deferred e-mails are left out first, and then the alerts' texts are cut.
    /// The next leader can read the texts of open alerts
    /// from the `Alert` records. If it is still too large, ended alerts are dropped, beginning with those never
    /// announced.
    pub fn to_store(&self) -> Delivery {
        let fits = |delivery: &Delivery| delivery.to_json().0.len() <= Delivery::LIMIT.bytes;
        let mut delivery = Delivery { deferred: self.deferrals.to_store(), ..self.delivery.clone() };
        while !delivery.deferred.is_empty() && !fits(&delivery) {
            for recipient in &mut delivery.deferred {
                recipient.mails.drain(..recipient.mails.len().div_ceil(2));
            }
            delivery.deferred.retain(|recipient| !recipient.mails.is_empty());
        }
        if fits(&delivery) {
            return delivery;
        }
        for DeliveryEntry { alert, .. } in &mut delivery.entries {
            alert.summary = shortened(&alert.summary, 150);
            alert.hint.clear();
            alert.detail.clear();
            alert.sites.clear();
        }
        while !fits(&delivery) {
            let ended = delivery.entries.iter().enumerate().filter(|(_, entry)| !entry.alert.is_open());
            let Some((index, _)) = ended.min_by_key(|(_, entry)| entry.is_announced) else { break };
            delivery.entries.remove(index);
            delivery.dropped += 1;
        }
        delivery
    }

    pub const fn is_sending(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns how long the present attempt has lasted, or `None` if there is none.
    pub fn sending_for_ms(&self, now_ms: u64) -> Option<u64> {
        self.in_flight.as_ref().map(|in_flight| now_ms.saturating_sub(in_flight.began_ms))
    }

    /// Returns whether some recipients of an e-mail still have to get it.
    pub fn has_deferrals(&self) -> bool {
        !self.deferrals.is_empty()
    }

    /// Brings the entries up to date with the `open` alerts.
    ///
    /// `find_ended` returns the record of an alert that is no longer open, or `None` if that record is gone.
    pub fn update_entries(
        &mut self,
        context: &DeliveryContext,
        open: &[Alert],
        find_ended: impl Fn(ObjectId) -> Option<Alert>,
    ) {
        let wanted: Vec<&Alert> =
            open.iter().filter(|alert| self.wants(alert) && !context.is_silenced(alert)).collect();

        // Update the existing entries.
        for mut entry in std::mem::take(&mut self.delivery.entries) {
            let id = entry.alert.id;
            let is_wanted = wanted.iter().any(|alert| alert.id == id);
            match open.iter().find(|alert| alert.id == id) {
                // The entry must keep matching the message that is being sent.
                Some(_) if self.is_in_flight(id) => {}
                Some(current) if entry.is_announced && is_wanted => mark_if_worse(&mut entry, current),
                Some(_) if entry.is_announced => {}
                Some(current) if is_wanted => entry.alert = with_short_texts(current),
                // The alert is now silenced or too mild, and the receiver has not heard of it. Drop its entry.
                // The entry is added again if the silence ends or the alert gets worse.
                Some(_) => continue,
                None if entry.alert.is_open() => mark_ended(&mut entry, find_ended(id), context.wall_time),
                None => {}
            }
            self.delivery.entries.push(entry);
        }

        // Add an entry for each alert that has none yet.
        for alert in &wanted {
            let is_new = self.delivery.entries.iter().all(|entry| entry.alert.id != alert.id);
            if is_new {
                let entry = DeliveryEntry { alert: with_short_texts(alert), ..DeliveryEntry::default() };
                self.delivery.entries.push(entry);
            }
        }

        self.drop_old_missed(context.wall_time);
        if !self.is_sending() {
            self.plan_reminders(context, &wanted);
        }
    }

    /// Returns the message to send now, or how long to wait.
    ///
    /// The caller must start a job for the message, and pass that job's outcome to [`Self::record_outcome`].
    pub fn next(&mut self, context: &DeliveryContext, receiver: &Receiver) -> Next {
        if self.is_sending() {
            return Next::Wait(None);
        }
        let message = match self.next_new(context, receiver) {
            Next::Send(message) => self.deferrals.hold_back(message.identified(&self.delivery)),
            Next::Wait(until_ms) => {
                let Some((deferred, retry_at_ms)) = self.deferrals.next() else { return Next::Wait(until_ms) };
                let due_ms = retry_at_ms.max(self.not_before_ms);
                if context.now_ms < due_ms {
                    return Next::Wait(Some(due_ms.min(until_ms.unwrap_or(u64::MAX))));
                }
                deferred
            }
        };
        let in_flight = self.in_flight.get_or_insert_default();
        in_flight.message = message.clone();
        in_flight.began_ms = context.now_ms;
        Next::Send(message)
    }

    /// Returns the next message that no recipient is known to have, or how long to wait for one.
    fn next_new(&mut self, context: &DeliveryContext, receiver: &Receiver) -> Next {
        let message = context.empty_message(receiver);
        let is_heartbeat = receiver.format == Format::Heartbeat;
        let is_test_requested = receiver.tests > self.delivery.tested;
        if is_test_requested {
            self.in_flight = Some(InFlight { test: Some(receiver.tests), is_heartbeat, ..InFlight::default() });
            return Next::Send(Message { is_test: true, ..message });
        }
        if is_heartbeat { self.next_heartbeat(context, message) } else { self.next_alerts(context, message) }
    }

    /// Updates the outbox with the outcome of the attempt that has just ended.
    pub fn record_outcome(&mut self, context: &DeliveryContext, outcome: Outcome, history: &Recorder) {
        let Some(sent) = self.in_flight.take() else { return };
        self.retest_at_ms = None;
        if let Some(test) = sent.test {
            self.delivery.tested = test;
            self.delivery.test_failure = match &outcome {
                Outcome::Failed { reason, .. } => Some(reason.clone()),
                Outcome::SentExcept(refusals) => Some(Refusal::describe_all(refusals)),
                Outcome::Sent | Outcome::SentByPeer => None,
            };
        }
        match outcome {
            Outcome::Sent => self.record_answers(context, &sent, &[], history),
            Outcome::SentExcept(refusals) => self.record_answers(context, &sent, &refusals, history),
            Outcome::SentByPeer => {
                // Another manager has announced the alert and will report its end, so forget the alert here.
                self.delivery.entries.retain(|entry| entry.is_announced);
                self.owed_since_ms = None;
            }
            Outcome::Failed { reason, retry_after_ms } => {
                // The failure of a repeat for one recipient says nothing about the others.
                if let Some(address) = sent.message.only_to.clone() {
                    let refusal = Refusal { address, answer: "the repeat has failed".to_owned(), is_temporary: true };
                    return self.record_answers(context, &sent, &[refusal], history);
                }
                self.back_off(context, &sent, retry_after_ms);
                self.record_failure(context, reason, history);
            }
        }
    }

    /// Returns whether the receiver should get this alert.
    ///
    /// An alert about a failing receiver goes to every receiver except the failing one, whatever its impact. If only some
    /// recipients of an e-mail are refused, the others get that alert too.
    fn wants(&self, alert: &Alert) -> bool {
        let reaches_only_some = self.delivery.failure.is_none() && !self.delivery.refused.is_empty();
        match &alert.subject.receiver {
            Some(failing) => *failing != self.delivery.receiver || reaches_only_some,
            None => alert.impact >= self.least_impact,
        }
    }

    fn is_in_flight(&self, alert: ObjectId) -> bool {
        let Some(message) = &self.in_flight else { return false };
        message.open_alerts.contains(&alert) || message.ended_alerts.contains(&alert)
    }

    /// Returns the time at which the entry's alert ended, if it ended before the receiver was told of it.
    fn missed_at(&self, entry: &DeliveryEntry) -> Option<Timestamp> {
        if entry.is_announced || self.is_in_flight(entry.alert.id) { None } else { entry.alert.ended }
    }

    /// Drops old entries of missed alerts. An alert is missed if it ended before the receiver was told of it.
    ///
    /// An entry is kept for `KEEP_MISSED_MS`, and only the newest `MAX_MISSED` entries are kept.
    fn drop_old_missed(&mut self, now: Timestamp) {
        let entries = std::mem::take(&mut self.delivery.entries);
        let mut missed = entries.iter().filter(|entry| self.missed_at(entry).is_some()).count();
        // Put back the entries that stay. The oldest come first, so those are dropped while there are too many.
        for entry in entries {
            let Some(ended) = self.missed_at(&entry) else {
                self.delivery.entries.push(entry);
                continue;
            };
            if missed > MAX_MISSED || ended.0 + KEEP_MISSED_MS < now.0 {
                missed -= 1;
                self.delivery.dropped += 1;
            } else {
                self.delivery.entries.push(entry);
            }
        }
    }

    /// Marks the entries for which a reminder is due, or sets the time of the next reminder.
    ///
    /// When one reminder is due, it also includes each alert that was last sent at least half of `--repeat` ago.
    /// Without this, each alert would get its reminders in separate messages.
    fn plan_reminders(&mut self, context: &DeliveryContext, wanted: &[&Alert]) {
        // Clear the earlier reminders, and find out how long ago each open alert was last sent.
        let mut candidates = Vec::new();
        for entry in self.delivery.entries.iter_mut().filter(|entry| !entry.is_owed()) {
            entry.again = None;
            if let Some(&current) = wanted.iter().find(|alert| alert.id == entry.alert.id) {
                let told_at = entry.told_at.unwrap_or(current.since);
                candidates.push(ReminderCandidate {
                    entry,
                    current,
                    age_ms: context.wall_time.0.saturating_sub(told_at.0),
                });
            }
        }

        // The alert that was sent longest ago decides when the reminder is due.
        self.remind_at_ms = None;
        let Some(repeat_ms) = context.repeat_ms else { return };
        let Some(oldest_ms) = candidates.iter().map(|candidate| candidate.age_ms).max() else { return };
        if oldest_ms < repeat_ms {
            self.remind_at_ms = Some(context.now_ms + repeat_ms - oldest_ms);
            return;
        }
        for ReminderCandidate { entry, current, age_ms } in candidates {
            if age_ms >= repeat_ms / 2 {
                entry.alert = with_short_texts(current);
                entry.again = Some(Resend::Reminder);
            }
        }
    }

    fn next_heartbeat(&mut self, context: &DeliveryContext, message: Message) -> Next {
        if context.now_ms < self.not_before_ms {
            return Next::Wait(Some(self.not_before_ms));
        }
        self.not_before_ms = context.now_ms + HEARTBEAT_MS;
        self.in_flight = Some(InFlight { is_heartbeat: true, ..InFlight::default() });
        Next::Send(message)
    }

    /// Returns one message with all alerts and reminders that the receiver has yet to get, or how long to wait for it.
    fn next_alerts(&mut self, context: &DeliveryContext, message: Message) -> Next {
        let mut entries = Vec::new();
        for entry in &self.delivery.entries {
            let needs_message = entry.is_owed() || entry.again.is_some();
            if needs_message && !context.is_silenced(&entry.alert) {
                entries.push(entry.clone());
            }
        }
        if entries.is_empty() {
            self.owed_since_ms = None;
            return match self.delivery.deploys.as_ref().and_then(|queue| queue.waiting.first()).cloned() {
                Some(deploy) => self.next_deploy(context, deploy, message),
                None => self.next_retest(context, message),
            };
        }

        // Wait a little, so that alerts that open together share a message. That also respects Slack's limit of one
        // message a second (Slack's API documentation, "Rate Limits").
        let owed_since_ms = *self.owed_since_ms.get_or_insert(context.now_ms);
        let gather_ms = (context.after_ms / 10).clamp(1000, 10_000);
        let due_ms = (owed_since_ms + gather_ms + context.turn_ms).max(self.not_before_ms);
        if context.now_ms < due_ms {
            return Next::Wait(Some(due_ms));
        }

        let dropped = self.delivery.dropped;
        let mut in_flight = InFlight { dropped, ..InFlight::default() };
        for DeliveryEntry { alert, .. } in &entries {
            if alert.is_open() {
                in_flight.open_alerts.push(alert.id);
            } else {
                in_flight.ended_alerts.push(alert.id);
            }
        }
        self.in_flight = Some(in_flight);
        Next::Send(Message { entries, dropped, ..message })
    }

    /// Each deploy is a message of its own. Alerts go first.
    fn next_deploy(&mut self, context: &DeliveryContext, deploy: DeployNote, message: Message) -> Next {
        if context.now_ms < self.not_before_ms {
            return Next::Wait(Some(self.not_before_ms));
        }
        self.in_flight = Some(InFlight { deploy: Some(deploy.clone()), ..InFlight::default() });
        Next::Send(Message { deploy: Some(Box::new(deploy)), ..message })
    }

    /// Decides what to do when there is no alert to send.
    /// If the last attempt failed, the receiver gets an automatic test.
    fn next_retest(&mut self, context: &DeliveryContext, message: Message) -> Next {
        // A silence for the alerts about receivers also stops the automatic tests.
        let is_silenced = context.is_silenced(&Alert { kind: AlertKind::Receiver, ..Alert::default() });
        let needs_retest = self.retests_after_failure && self.delivery.failure.is_some() && !is_silenced;
        if !needs_retest {
            return Next::Wait(self.remind_at_ms);
        }
        let retest_at_ms = *self.retest_at_ms.get_or_insert(context.now_ms + RETEST_PAUSE_MS);
        let due_ms = retest_at_ms.max(self.not_before_ms);
        if context.now_ms < due_ms {
            return Next::Wait(Some(due_ms));
        }
        let dropped = self.delivery.dropped;
        self.in_flight = Some(InFlight { dropped, ..InFlight::default() });
        Next::Send(Message { is_test: true, is_automatic_test: true, dropped, ..message })
    }

    /// Records that each recipient of `sent` has got it, except those of `refusals`.
    fn record_answers(&mut self, context: &DeliveryContext, sent: &InFlight, refusals: &[Refusal], history: &Recorder) {
        self.deferrals.record(&sent.message, refusals, context.now_ms, context.wall_time);
        self.deferrals.report(&mut self.delivery, &sent.message, refusals, context.now_ms, context.wall_time);
        if sent.message.only_to.is_none() {
            self.record_success(context, sent, history);
        }
    }

    /// Records a successful delivery: the receiver works, and it now knows the alerts in `sent`.
    fn record_success(&mut self, context: &DeliveryContext, sent: &InFlight, history: &Recorder) {
        let delivery = &mut self.delivery;
        let had_failed = delivery.failure.take().is_some();
        if had_failed {
            let text = format!("receiver {} works again", delivery.receiver);
            info!("{text}");
            history.record(Event::new(Kind::Alert, text));
        }
        // Of several successful heartbeats in a row, record only the first. An idle swarm then writes nothing.
        let is_repeated_heartbeat = sent.is_heartbeat && !had_failed && delivery.last_success.is_some();
        if !is_repeated_heartbeat {
            delivery.last_success = Some(context.wall_time);
        }

        // Forget the ended alerts that the message has reported, and mark its open alerts as announced.
        delivery.dropped -= sent.dropped;
        delivery.entries.retain(|entry| !sent.ended_alerts.contains(&entry.alert.id));
        for entry in &mut delivery.entries {
            if sent.open_alerts.contains(&entry.alert.id) {
                entry.is_announced = true;
                entry.again = None;
                entry.told_at = Some(context.wall_time);
                entry.alert.detail.clear();
            }
        }

        // Reset the backoff. For a heartbeat, `not_before_ms` is the time of the next heartbeat, and must stay.
        if !sent.is_heartbeat {
            self.owed_since_ms = None;
            self.not_before_ms = 0;
            self.failures = 0;
        }
        if let (Some(deploy), Some(queue)) = (&sent.deploy, &mut self.delivery.deploys) {
            queue.waiting.retain(|waiting| waiting != deploy);
            self.not_before_ms = context.now_ms + DEPLOY_PAUSE_MS;
        }
    }

    /// Delays the next attempt after a failure.
    ///
    /// A failed heartbeat is not delayed beyond its usual period, unless the receiver has asked for a pause.
    fn back_off(&mut self, context: &DeliveryContext, sent: &InFlight, retry_after_ms: Option<u64>) {
        let backoff_ms =
            if sent.is_heartbeat { 0 } else { Backoff::new(FIRST_PAUSE_MS, LONGEST_PAUSE_MS).doubled(self.failures) };
        let requested_ms = retry_after_ms.unwrap_or(0).min(LONGEST_RETRY_AFTER_MS);
        self.not_before_ms = self.not_before_ms.max(context.now_ms + backoff_ms.max(requested_ms));
        self.failures = self.failures.saturating_add(1);
    }

    /// Stores why the attempt has failed. Only the first failure in a row is logged.
    fn record_failure(&mut self, context: &DeliveryContext, reason: String, history: &Recorder) {
        let since = self.delivery.failure.as_ref().map(|failure| failure.since);
        if since.is_none() {
            let text = format!("cannot deliver to receiver {}: {reason}", self.delivery.receiver);
            warn!("{text}");
            history.record(Event { level: Level::Warning, ..Event::new(Kind::Alert, text) });
        }
        self.delivery.failure = Some(DeliveryFailure { since: since.unwrap_or(context.wall_time), reason });
    }
}

/// An open alert that the receiver has been told of, and that may therefore need a reminder.
struct ReminderCandidate<'a> {
    entry: &'a mut DeliveryEntry,
    /// The alert as it is now.
    current: &'a Alert,
    /// How long ago the receiver was last told of the alert.
    age_ms: u64,
}

/// Marks an announced entry to be sent again, if its alert has got worse since the receiver was told.
fn mark_if_worse(entry: &mut DeliveryEntry, current: &Alert) {
    let has_got_worse = current.escalations > entry.alert.escalations;
    let is_already_marked = entry.again == Some(Resend::Worse);
    if has_got_worse || is_already_marked {
        entry.alert = with_short_texts(current);
        entry.again = Some(Resend::Worse);
    }
}

/// Marks the entry's alert as ended, with the end time from its stored `record`. Without a record, it uses `now`.
fn mark_ended(entry: &mut DeliveryEntry, record: Option<Alert>, now: Timestamp) {
    let record = record.unwrap_or_default();
    entry.alert.ended = Some(record.ended.unwrap_or(now));
    entry.alert.recovered_at = record.recovered_at;
    entry.alert.is_moot = record.is_moot;
    entry.again = None;
}

/// Returns a copy of the alert in which each text is cut to one short line.
fn with_short_texts(alert: &Alert) -> Alert {
    let summary = shortened(&alert.summary, 500);
    let hint = shortened_hint(&alert.hint, 600);
    let detail = shortened(&alert.detail, 600);
    Alert { summary, hint, detail, ..alert.clone() }
}

const HEARTBEAT_MS: u64 = 60_000;
/// Slack takes one message a second.
const DEPLOY_PAUSE_MS: u64 = 1000;
/// The pause before an automatic test of a failing receiver.
/// It is long, because a mail server may ban a client whose login fails often in a short time.
const RETEST_PAUSE_MS: u64 = 60_000;
const FIRST_PAUSE_MS: u64 = 2000;
const LONGEST_PAUSE_MS: u64 = 5 * 60_000;
const LONGEST_RETRY_AFTER_MS: u64 = 3_600_000;
/// At most this many missed alerts are kept.
/// An alert is missed if it opened and ended before any message was delivered.
const MAX_MISSED: usize = 50;
/// An alert that ended before it could be delivered is kept for this long after its end.
const KEEP_MISSED_MS: u64 = 24 * 3_600_000;
