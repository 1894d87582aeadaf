//! What records tell: certificates, backups, alerts, and deploys whose command has vanished.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::report::Report;
use crate::{records, volumes};
use skep_base::types::ObjectId;
use skep_base::types::alert::{Alert, AlertKind};
use skep_base::types::duration::short_duration;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::finding::Impact;
use skep_base::types::record::{Record, StoredRecord};
use skep_base::types::workload::backup::BackupState;
use skep_base::types::workload::https::certificate::{Certificate, Order, Source};
use skep_base::types::workload::revision::{LEASE_MS, StackHistory, StackLease};
use skep_consensus::store::State;

#[derive(Default)]
pub(super) struct Records {
    /// What was told of each alert. A comparison with this also finds the changes whose events were missed.
    alerts: BTreeMap<ObjectId, LoggedAlert>,
    /// When the lease of each stack was last renewed.
    leases: BTreeMap<String, u64>,
    renewed: BTreeSet<String>,
    ended: Vec<StackLease>,
}

#[derive(Clone, Copy)]
struct LoggedAlert {
    is_open: bool,
    escalations: u32,
}

impl Records {
    pub fn rebuild(&mut self, state: &State, report: &mut Report) {
        let alerts: Vec<_> = records::list::<Alert>(state).collect();
        self.alerts.retain(|id, _| alerts.iter().any(|alert| alert.id == *id));
        for alert in alerts {
            self.alert_changed(alert, report);
        }
        self.leases.clear();
        self.renewed.extend(records::list::<StackLease>(state).map(|lease| lease.stack));
    }

    pub fn changed(
        &mut self,
        state: &State,
        old: Option<StoredRecord<'_>>,
        new: Option<StoredRecord<'_>>,
        report: &mut Report,
    ) {
        if let Some(alert) = typed::<Alert>(new) {
            self.alert_changed(alert, report);
        } else if let Some(lease) = typed::<StackLease>(new) {
            lease_changed(typed(old), &lease, report);
            self.renewed.insert(lease.stack);
        } else if let Some(certificate) = typed::<Certificate>(new) {
            certificate_changed(typed(old), &certificate, report);
        } else if let Some(order) = typed::<Order>(new) {
            order_changed(&typed(old).unwrap_or_default(), &order, report);
        } else if let Some(backups) = typed::<BackupState>(new) {
            backups_changed(state, &typed(old).unwrap_or_default(), &backups, report);
        } else if let Some(alert) = typed::<Alert>(old) {
            self.alerts.remove(&alert.id);
        } else if let Some(lease) = typed::<StackLease>(old).filter(|lease| lease.has_plan || lease.is_abandoned) {
            self.leases.remove(&lease.stack);
            self.renewed.remove(&lease.stack);
            plan_ended(state, lease, report);
        } else {
            self.ended.extend(typed::<StackLease>(old));
        }
    }

    pub fn is_dirty(&self) -> bool {
        !self.renewed.is_empty() || !self.ended.is_empty()
    }

    /// A command that gives its lease back says itself how it has ended.
    pub fn reconcile(&mut self, now_ms: u64, report: &mut Report) {
        for StackLease { stack, author, purpose, .. } in self.ended.drain(..) {
            let renewed_ms = self.leases.remove(&stack);
            let has_expired = renewed_ms.is_some_and(|renewed_ms| renewed_ms + LEASE_MS <= now_ms);
            if has_expired && !self.renewed.contains(&stack) {
                let text = format!("the command of {author} has vanished while {} stack {stack}", purpose.activity());
                let event = Event { stack, outcome: "interrupted".to_owned(), ..Event::new(Kind::Stack, text) };
                report.record(Level::Warning, event);
            }
        }
        self.leases.extend(std::mem::take(&mut self.renewed).into_iter().map(|stack| (stack, now_ms)));
    }

    fn alert_changed(&mut self, alert: Alert, report: &mut Report) {
        let told =
            self.alerts.insert(alert.id, LoggedAlert { is_open: alert.is_open(), escalations: alert.escalations });
        let level = match alert.impact {
            Impact::Down => Level::Error,
            Impact::Degraded => Level::Warning,
            Impact::Notice => Level::Info,
        };
        let mut record = |level, outcome: &str, text| {
            let [stack, service, node] = [&alert.subject.stack, &alert.subject.service, &alert.subject.node]
                .map(|name| name.clone().unwrap_or_default());
            let outcome = outcome.to_owned();
            let cause = Some(alert.cause);
            report.record(level, Event { stack, service, node, outcome, cause, ..Event::new(Kind::Alert, text) });
        };
        if told.is_none() {
            record(level, "opened", alert.summary.clone());
        }
        // The weekly notice about images is sent again as an escalation, although nothing has got worse.
        if told.is_some_and(|told| told.escalations < alert.escalations) && alert.kind != AlertKind::Images {
            record(level, "worse", format!("worse: {}", alert.summary));
        }
        if let Some(ended) = alert.ended
            && told.is_none_or(|told| told.is_open)
        {
            let span = short_duration(alert.recovered_at.unwrap_or(ended).0.saturating_sub(alert.since.0));
            record(Level::Info, "ended", format!("over after {span}: {}", alert.summary));
        }
    }
}

/// Tells that a command has halted its plan.
fn lease_changed(old: Option<StackLease>, new: &StackLease, report: &mut Report) {
    if new.is_abandoned && old.is_some_and(|old| old.has_plan && !old.is_abandoned) {
        let StackLease { stack, author, purpose, .. } = new;
        let text = format!("{author} has interrupted {} stack {stack}; what has begun goes on", purpose.activity());
        let event = Event { stack: stack.clone(), outcome: "interrupted".to_owned(), ..Event::new(Kind::Stack, text) };
        report.record(Level::Warning, event);
    }
}

/// Tells why a plan has left its stack to a person. The end of the plan has an event of its own, in its author's name.
fn plan_ended(state: &State, lease: StackLease, report: &mut Report) {
    let unfinished = records::get::<StackHistory>(state, &lease.stack).and_then(|history| history.unfinished);
    if let Some(unfinished) = unfinished.filter(|unfinished| unfinished.began == lease.began) {
        let text =
            format!("the leader cannot finish {} stack {}: {}", lease.purpose.activity(), lease.stack, unfinished.why);
        let event = Event { stack: lease.stack, outcome: "failed".to_owned(), ..Event::new(Kind::Stack, text) };
        report.record(Level::Error, event);
    }
}

/// A user's own certificate has the event of the action that adds it.
fn certificate_changed(old: Option<Certificate>, new: &Certificate, report: &mut Report) {
    if new.source != Source::Own && old.as_ref().is_none_or(|old| old.chain != new.chain) {
        let hosts = new.hosts.join(", ");
        let until = new.not_after.to_string();
        let text = format!("{hosts} has a new certificate, valid until {until:.10}");
        let outcome = if old.is_some() { "renewed" } else { "issued" }.to_owned();
        report.record(Level::Info, Event { outcome, ..Event::new(Kind::Certificate, text) });
    }
}

/// Attempts repeat, so only a new cause and ever fewer of the others are told.
fn order_changed(old: &Order, new: &Order, report: &mut Report) {
    let Some(failure) = &new.failure else { return };
    let is_due = new.failures > old.failures && new.failures.is_power_of_two();
    if is_due || old.failure.as_ref().is_none_or(|old| old.cause != failure.cause) {
        let attempts = if new.failures > 1 { format!(" in {} attempts", new.failures) } else { String::new() };
        let event = Event::new(Kind::Certificate, format!("cannot get a certificate for {}{attempts}", new.host));
        report.record(Level::Warning, Event { outcome: words(failure.cause), ..event });
    }
}

fn backups_changed(state: &State, old: &BackupState, new: &BackupState, report: &mut Report) {
    for (work, before, after) in
        [("backup", &old.last_save, &new.last_save), ("check", &old.last_check, &new.last_check)]
    {
        let Some(attempt) = after.as_ref().filter(|after| before.as_ref().is_none_or(|it| it.ended != after.ended))
        else {
            continue;
        };
        let name = new.last_good.as_ref().map(|copy| copy.name.as_str()).or(new.part.as_str().strip_prefix("volume-"));
        let claim = name.and_then(|name| volumes::find(state, name));
        let span = short_duration(attempt.ended.0.saturating_sub(attempt.began.0));
        let (level, verb, outcome) = match &attempt.fault {
            Some(fault) => (Level::Error, "failed", words(fault.cause)),
            None => (Level::Info, "ended", "ok".to_owned()),
        };
        let mut event = Event::new(Kind::Backup, format!("the {work} of {} has {verb} after {span}", new.part));
        if let Some(claim) = claim {
            event.stack = claim.stack.unwrap_or_default();
            event.node = claim.hostname;
            event.node_id = Some(claim.node);
        }
        report.record(level, Event { outcome, ..event });
    }
}

pub(super) fn typed<R: Record>(record: Option<StoredRecord<'_>>) -> Option<R> {
    record.filter(|record| record.is::<R>())?.decode()
}

/// The stored name of a cause.
fn words(cause: impl Serialize) -> String {
    serde_json::json!(cause).as_str().unwrap_or_default().replace('_', " ")
}
