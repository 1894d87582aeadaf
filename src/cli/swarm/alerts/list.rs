//! `skep alert ls`: lists the open alerts, the findings that have no alert yet, the silences and the receivers.

use serde_json::{Value, json};

use super::receivers::{STANDBY, is_on_standby};
use super::{read_all, silence};
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::alert::{Alert, AlertKind, AlertSettings};
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::duration::{ago, short_duration};
use skep_base::types::finding::Finding;
use skep_base::types::receiver::{Delivery, Format, Receiver, Silence};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Exit, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::ui::Text;
use skep_manager::notify::{judgement, open_alerts};

/// Everything that the command shows.
struct Listing {
    now: Timestamp,
    settings: AlertSettings,
    /// The open alerts.
    alerts: Vec<Alert>,
    findings: Vec<Finding>,
    /// Whether `findings` is complete. If it is not, an alert without a finding may still be failing.
    has_all_findings: bool,
    /// The silences that have not expired.
    silences: Vec<Silence>,
    receivers: Vec<(Receiver, Delivery)>,
    /// Whether heartbeats are paused, because the swarm has no leader or is on standby.
    heartbeats_are_paused: bool,
}

/// Runs `skep alert ls`. The rows of `--format` are the open alerts.
pub fn run(context: &mut CommandContext, format: &FormatArg) -> Ended {
    // With `--stale`, the connection has already warned of a missing leader.
    let is_warned = context.stale;
    let listing = match read(context, is_warned) {
        // The leader was lost a moment ago, so read this manager's own copy of the store instead.
        Err(failure) if failure.exit == Exit::Unavailable && !context.stale => {
            context.stale = true;
            context.client.forget_reads();
            read(context, is_warned)?
        }
        listing => listing?,
    };
    if let Some(format) = format.unless_plain_table() {
        let rows: Vec<Value> = listing.alerts.iter().map(|alert| listing.format_row(alert)).collect();
        return format.print_documents(&context.ui, &rows);
    }
    context.ui.report(&listing.json(), listing.text())?;
    DONE
}

/// Reads the listing from the connected manager. It warns if the manager has no leader or is on standby.
fn read(context: &mut CommandContext, is_warned: bool) -> Result<Listing, Failure> {
    context.client.remember_reads();
    context.ahead(|context| {
        let _ = context.client.query(QueryKind::Status, true, context.timeout);
        let _ = context.client.records::<Alert>("", true, context.timeout);
        let _ = context.client.findings(context.timeout);
        let _ = read_all::<AlertSettings>(context);
        is_on_standby(context);
        let _ = read_all::<Delivery>(context);
        let _ = read_all::<Silence>(context);
        let _ = read_all::<Receiver>(context);
    });
    let Answer::Status(status) = context.client.query(QueryKind::Status, true, context.timeout)? else {
        return Err(Failure::internal("the node did not answer with its status"));
    };
    let found = judgement(&mut context.client, &status, context.timeout)?;
    let mut alerts = open_alerts(&mut context.client, &status, context.timeout)?;
    for alert in &mut alerts {
        // Show the texts of the present finding, because those of the stored alert may be out of date.
        // The leader does not rewrite an alert for every change, and cannot rewrite it while its disk is full.
        if let Some(finding) = found.findings.iter().find(|finding| finding.key == alert.key) {
            *alert = alert.clone().described_by(finding.clone());
        }
    }

    let now = Timestamp(wall_ms());
    if status.leader.is_none() && !is_warned {
        context.ui.warn("this manager has no leader, so the list may be out of date");
        context.stale = true;
    }
    let settings = read_all::<AlertSettings>(context)?.into_iter().next().unwrap_or_default();
    let is_standby = is_on_standby(context);
    if is_standby {
        context.ui.warn(STANDBY);
    }

    // Read the silences, and pair each receiver with the state of its deliveries.
    let deliveries = read_all::<Delivery>(context)?;
    let mut silences = read_all::<Silence>(context)?;
    silences.retain(|silence| now < silence.until);
    let mut receivers = Vec::new();
    for receiver in read_all::<Receiver>(context)? {
        let delivery = deliveries.iter().find(|delivery| delivery.receiver_id == receiver.id);
        receivers.push((receiver, delivery.cloned().unwrap_or_default()));
    }

    Ok(Listing {
        now,
        settings,
        alerts,
        has_all_findings: found.omitted_findings == 0 && !is_standby,
        findings: found.findings,
        silences,
        receivers,
        heartbeats_are_paused: is_standby || status.leader.is_none(),
    })
}

impl Listing {
    fn json(&self) -> Value {
        let alerts: Vec<Value> = self.alerts.iter().map(|alert| self.alert_json(alert)).collect();
        let silences: Vec<Value> = self.silences.iter().map(silence::to_json).collect();
        let receivers: Vec<Value> =
            self.receivers.iter().map(|(receiver, delivery)| receiver_json(receiver, delivery)).collect();
        json!({
            "alerts": alerts,
            "silences": silences,
            "receivers": receivers,
            "findings": self.findings,
            "after_ms": self.settings.after_ms,
            "repeat_ms": self.settings.repeat_ms,
            "checks_images": self.settings.checks_images,
        })
    }

    fn alert_json(&self, alert: &Alert) -> Value {
        let mut document = json!(alert);
        document["silenced"] = self.is_silenced(alert).into();
        document["is_over"] = self.is_over(alert).into();
        document
    }

    /// Returns an alert's row for `--format`. Unlike the JSON of an alert, it has each field even if that is empty.
    fn format_row(&self, alert: &Alert) -> Value {
        json!({
            "id": alert.id,
            "kind": alert.kind,
            "cause": alert.cause,
            "impact": alert.impact,
            "summary": alert.summary,
            "detail": alert.detail,
            "hint": alert.hint,
            "sites": alert.sites,
            "since": alert.since,
            "silenced": self.is_silenced(alert),
            "is_over": self.is_over(alert),
        })
    }

    fn text(&self) -> Text {
        let mut sections: Vec<Text> = self.alerts.iter().map(|alert| self.paragraph(alert)).collect();
        for Finding { key, impact, summary, hint, .. } in &self.findings {
            if self.alerts.iter().all(|alert| alert.key != *key) {
                sections.push(Text::of([
                    format!("no alert yet ({}): {summary}", impact.name()),
                    format!("  hint: {hint}"),
                ]));
            }
        }
        if sections.is_empty() {
            let after = short_duration(self.settings.after_ms);
            sections.push(format!("No alert is open. A failure is reported after {after}.").into());
        }
        if self.settings.checks_images {
            sections.push("The leader checks once a week whether images are outdated.".into());
        }
        if let Some(repeat_ms) = self.settings.repeat_ms {
            sections.push(format!("An open alert is sent again every {}.", short_duration(repeat_ms)).into());
        }
        if !self.silences.is_empty() {
            sections.push(self.silence_table());
        }
        sections.push(self.receiver_table());
        Text::sections(sections)
    }

    /// Describes one open alert, with its detail and its hint on indented lines.
    fn paragraph(&self, alert: &Alert) -> Text {
        let kind = alert.kind.name();
        let summary = &alert.summary;
        if self.is_over(alert) {
            return format!("{kind} is over, and ends unless it comes back. It was: {summary}").into();
        }
        let lasted = self.age(alert.since);
        let silenced = if self.is_silenced(alert) { ", silenced" } else { "" };
        let mut text = Text::of([format!("{kind} for {lasted}{silenced} ({}): {summary}", alert.impact.name())]);
        for (label, line) in [("detail", &alert.detail), ("hint", &alert.hint)] {
            if !line.is_empty() {
                text.line(format!("  {label}: {line}"));
            }
        }
        text
    }

    fn silence_table(&self) -> Text {
        let mut rows = Vec::new();
        for silence in &self.silences {
            let left = in_whole_seconds(silence.until.0 - self.now.0);
            rows.push(json!({ "scope": silence.scope.to_string(), "left": left }));
        }
        Text::table(&[("SILENCED", "scope"), ("ENDS IN", "left")], &rows)
    }

    fn receiver_table(&self) -> Text {
        if self.receivers.is_empty() {
            return "Nobody is told of alerts: `skep alert add NAME URL` adds a receiver.".into();
        }
        let rows: Vec<Value> =
            self.receivers.iter().map(|(receiver, delivery)| self.receiver_row(receiver, delivery)).collect();
        Text::table(&RECEIVER_COLUMNS, &rows)
    }

    fn receiver_row(&self, receiver: &Receiver, delivery: &Delivery) -> Value {
        let failure = delivery.failure.clone().or_else(|| delivery.refusals());
        let failure = failure.map(|failure| format!("for {}: {}", self.age(failure.since), failure.reason));
        let impact = receiver.least_impact.map_or("any", |impact| impact.name());
        json!({
            "name": receiver.name,
            "type": receiver.format,
            "impact": if receiver.wants_deploys { format!("{impact}, deploys") } else { impact.to_owned() },
            "success": self.last_success(receiver, delivery),
            "waiting": waiting_count(delivery),
            "failure": failure,
        })
    }

    /// Returns the text of the column `LAST SUCCESS`.
    ///
    /// For a heartbeat monitor, the stored time is that of the first heartbeat since the last failure.
    fn last_success(&self, receiver: &Receiver, delivery: &Delivery) -> String {
        let Some(time) = delivery.last_success else { return "never".to_owned() };
        if receiver.format != Format::Heartbeat {
            ago(time, self.now)
        } else if self.heartbeats_are_paused || delivery.failure.is_some() {
            "-".to_owned()
        } else {
            format!("each minute for {}", self.age(time))
        }
    }

    fn age(&self, time: Timestamp) -> String {
        in_whole_seconds(self.now.0.saturating_sub(time.0))
    }

    /// Returns whether the subject of an open alert works again.
    ///
    /// The alert itself may stay open until the subject has worked for the alert delay (`--after`).
    fn is_over(&self, alert: &Alert) -> bool {
        // An alert of these kinds may have no finding even while its failure lasts.
        if matches!(alert.kind, AlertKind::TooMany | AlertKind::MajorityLost | AlertKind::Other) {
            return false;
        }
        let has_finding =
            self.findings.iter().any(|finding| finding.key == alert.key || finding.alert == Some(alert.id));
        self.has_all_findings && !has_finding
    }

    fn is_silenced(&self, alert: &Alert) -> bool {
        self.silences.iter().any(|silence| silence.covers(alert, self.now))
    }
}

fn receiver_json(receiver: &Receiver, delivery: &Delivery) -> Value {
    json!({
        "name": receiver.name,
        "type": receiver.format,
        "impact": receiver.least_impact,
        "deploys": receiver.wants_deploys,
        "last_success": delivery.last_success,
        "failure": delivery.failure,
        "refused": delivery.refused,
        "waiting": waiting_count(delivery),
    })
}

/// Returns the number of alerts about which the receiver still has to be told something.
fn waiting_count(delivery: &Delivery) -> usize {
    delivery.entries.iter().filter(|entry| entry.is_owed()).count()
}

fn in_whole_seconds(ms: u64) -> String {
    short_duration(ms / 1000 * 1000)
}

const RECEIVER_COLUMNS: [(&str, &str); 6] = [
    ("RECEIVER", "name"),
    ("TYPE", "type"),
    ("IMPACT", "impact"),
    ("LAST SUCCESS", "success"),
    ("WAITING", "waiting"),
    ("FAILING", "failure"),
];
