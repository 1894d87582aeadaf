//! Writes the title and the paragraphs of a message. All formats use the same texts.
//!
//! A phone shows little more than the title, so the title names the gravest failure.

use std::cmp::Reverse;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use super::deploys;
use super::text::{inert, shortened, unmentioned};
use skep_base::sys::order::Order as _;
use skep_base::types::Timestamp;
use skep_base::types::alert::{Alert, AlertKind};
use skep_base::types::duration::short_duration;
use skep_base::types::finding::{Cause, Impact};
use skep_base::types::receiver::{Delivery, DeliveryEntry, DeployNote, Resend};
use skep_base::types::workload::revision::DeployOutcome;
use skep_base::types::workload::wording::reports::what_fails;

/// The content of one message to one receiver.
#[derive(Clone, Debug, Default)]
pub struct Message {
    /// A repeat of the message has the same id, so that a mail program can drop it. [`Self::identified`] sets it.
    pub id: u64,
    /// If it is set, only this recipient of an e-mail gets the message, because the others already have it.
    pub only_to: Option<String>,
    /// These recipients of an e-mail get the message later, because they still wait for an earlier one.
    pub not_to: Vec<String>,
    /// The swarm's name, as the message shows it. It has only ASCII characters.
    pub swarm: String,
    pub swarm_id: String,
    /// The hostname of the manager that sends the message.
    pub manager: String,
    pub now: Timestamp,
    pub is_test: bool,
    /// Whether this is an automatic test that checks if a failing receiver works again. No client has asked for it.
    pub is_automatic_test: bool,
    /// The alerts that have opened, got worse or ended, and those for which a reminder is due.
    pub entries: Vec<DeliveryEntry>,
    /// The number of earlier alerts that were never delivered to the receiver, and have been discarded.
    pub dropped: u64,
    /// The deploy that the message reports. It then has no alerts.
    pub deploy: Option<Box<DeployNote>>,
}

/// The alerts that share one paragraph of a message.
struct Topic<'a> {
    entry: &'a DeliveryEntry,
    /// If `entry` is about a site, this is the alert about the site's service. It explains why the site fails.
    service: Option<&'a Alert>,
}

/// The escaped text of one topic, in two lengths.
struct Paragraph {
    is_open: bool,
    /// The first line of the paragraph.
    short: String,
    /// All lines of the paragraph.
    full: String,
}

impl Message {
    /// Returns whether this attempt is meant for one of the receiver's e-mail addresses.
    pub fn is_for(&self, address: &str) -> bool {
        self.only_to.as_ref().is_none_or(|only| only == address) && self.not_to.iter().all(|other| other != address)
    }

    /// Gives the message an id that depends only on what it reports, and on what the receiver has got before. So the next
    /// leader also finds the same id for a repeat.
    pub fn identified(self, delivery: &Delivery) -> Self {
        let mut hasher = DefaultHasher::new();
        (&self.swarm_id, delivery.receiver_id, delivery.last_success, delivery.tested).hash(&mut hasher);
        (self.is_test, self.is_automatic_test).hash(&mut hasher);
        for DeliveryEntry { alert, .. } in &self.entries {
            (alert.id, alert.since, alert.is_open(), alert.escalations).hash(&mut hasher);
        }
        if let Some(deploy) = &self.deploy {
            (&deploy.stack, deploy.revision).hash(&mut hasher);
        }
        Self { id: hasher.finish(), ..self }
    }

    /// Returns the gravest impact among the open alerts, or `None` if no alert in the message is open.
    /// A deploy that has not succeeded counts as a notice.
    pub fn open_impact(&self) -> Option<Impact> {
        if let Some(deploy) = &self.deploy {
            return (deploy.outcome != DeployOutcome::Succeeded).then_some(Impact::Notice);
        }
        self.entries.iter().filter(|entry| entry.alert.is_open()).map(|entry| entry.alert.impact).max()
    }

    /// Returns the impact that sets the message's priority. Tests and ended alerts count as `Degraded` at most.
    pub fn urgency(&self) -> Impact {
        if self.deploy.is_some() {
            return Impact::Notice;
        }
        let of_alert = |alert: &Alert| if alert.is_open() { alert.impact } else { alert.impact.min(Impact::Degraded) };
        self.entries.iter().map(|entry| of_alert(&entry.alert)).max().unwrap_or(Impact::Degraded)
    }

    /// Returns the title, which is one line. It mentions ended alerts only if the message has no open alert.
    pub fn title(&self) -> String {
        if let Some(deploy) = &self.deploy {
            return format!("{} [{}]", unmentioned(&deploys::line(deploy)), self.swarm);
        }
        let mut topics = self.topics();
        if self.open_impact().is_some() {
            topics.retain(|topic| topic.entry.alert.is_open());
        }
        let Some(first) = topics.first() else { return format!("Test of the alerts [{}]", self.swarm) };

        let alert = &first.entry.alert;
        let headline = if !alert.is_open() {
            describe_end(alert)
        } else if first.entry.again == Some(Resend::Reminder) {
            format!("Reminder: {}", what_fails(alert))
        } else {
            what_fails(alert).to_owned()
        };
        let more = if topics.len() > 1 { format!(" (+{} more)", topics.len() - 1) } else { String::new() };
        format!("{}{more} [{}]", shortened(&unmentioned(&headline), TITLE_BYTES), self.swarm)
    }

    /// Returns the title and the paragraphs, in at most `limit_bytes`. `escape` is applied to each line.
    pub fn text(&self, limit_bytes: usize, escape: fn(&str) -> String) -> String {
        let title = escape(&self.title());
        if self.deploy.is_some() {
            return title;
        }
        format!("{title}\n{}", self.paragraphs(limit_bytes - title.len() - 1, escape))
    }

    /// Returns one paragraph for each topic and a footer, in at most `limit_bytes`. `escape` is applied to each line.
    ///
    /// If the text is too long, paragraphs are cut to their first line.
    /// If it is still too long, the last paragraphs are replaced by a line such as "And 3 more".
    pub fn paragraphs(&self, limit_bytes: usize, escape: fn(&str) -> String) -> String {
        let footer = escape(&self.footer());
        let paragraphs = self.topics().iter().map(|topic| topic.paragraph(self.now, escape)).collect();
        let room_bytes = limit_bytes.saturating_sub(footer.len() + OMITTED_LINE_BYTES);
        fit_paragraphs(paragraphs, room_bytes) + &footer
    }

    fn footer(&self) -> String {
        let mut footer = String::new();
        if self.is_automatic_test {
            footer += "An earlier message did not reach this receiver, which works again. ";
        } else if self.is_test {
            footer += "This is a test, and nothing is wrong. ";
        }
        footer += &format!("Sent by manager {:.64}.", unmentioned(&self.manager));
        if self.dropped > 0 {
            footer += &format!(" {} earlier alerts were not delivered: `skep events --kind alert`.", self.dropped);
        }
        footer
    }

    /// Groups the entries into topics, and sorts the topics.
    ///
    /// Open alerts come before ended alerts. Next, graver alerts come first, and then alerts about sites.
    fn topics(&self) -> Vec<Topic<'_>> {
        let mut topics: Vec<Topic<'_>> = self.entries.iter().map(|entry| Topic { entry, service: None }).collect();
        // If a failing service takes its site down, move the service's alert into the site's topic.
        for entry in &self.entries {
            if let Some(site) = topics.iter_mut().find(|topic| topic.is_explained_by(&entry.alert)) {
                site.service = Some(&entry.alert);
                topics.retain(|topic| !std::ptr::eq(topic.entry, entry));
            }
        }
        topics.order_by_key(|topic| {
            // A failure may have ended and come back. Sort the ended alert with the key of the new alert, so that the
            // message shows the end first and the new alert after it.
            let DeliveryEntry { alert, again, .. } = self.recurrence_of(&topic.entry.alert).unwrap_or(topic.entry);
            let is_reminder = *again == Some(Resend::Reminder);
            (!alert.is_open(), Reverse(alert.impact), alert.sites.is_empty(), is_reminder, alert.cause)
        });
        topics
    }

    /// For an ended `alert`, returns the entry that reports that the same failure has come back, if there is one.
    fn recurrence_of(&self, alert: &Alert) -> Option<&DeliveryEntry> {
        if alert.is_open() {
            return None;
        }
        self.entries.iter().find(|other| other.alert.is_open() && other.alert.key == alert.key)
    }
}

impl Topic<'_> {
    /// Returns whether `other` explains this topic: the topic is a site that is down, and `other` says that the tasks
    /// of the site's service fail.
    fn is_explained_by(&self, other: &Alert) -> bool {
        let site = &self.entry.alert;
        self.service.is_none()
            && site.kind == AlertKind::SiteDown
            && matches!(other.kind, AlertKind::ReplicasMissing | AlertKind::CrashLoop)
            && site.subject.service == other.subject.service
            && site.is_open() == other.is_open()
    }

    fn paragraph(&self, now: Timestamp, escape: fn(&str) -> String) -> Paragraph {
        let lines: Vec<String> = self.lines(now).iter().map(|line| escape(line) + "\n").collect();
        Paragraph { is_open: self.entry.alert.is_open(), short: lines[0].clone(), full: lines.concat() + "\n" }
    }

    /// Returns the summary of the alert, followed by the summary of its service's alert.
    fn summary(&self) -> String {
        let alert = &self.entry.alert;
        match self.service {
            Some(service) if alert.cause == Cause::NoTask => format!("{}; {}", what_fails(alert), service.summary),
            Some(service) => format!("{}; {}", alert.summary, service.summary),
            None => alert.summary.clone(),
        }
    }

    /// Returns the lines of the paragraph. The first line makes sense without the others.
    fn lines(&self, now: Timestamp) -> Vec<String> {
        let DeliveryEntry { alert, is_announced, again, .. } = self.entry;
        let mut alerts = vec![alert];
        alerts.extend(self.service);
        let summary = self.summary();
        let since = format_minute(alert.since);
        let until = recovery_time(alert).or(alert.ended).unwrap_or(now);
        let lasted = format_duration(until.0.saturating_sub(alert.since.0));

        // Say what has happened, and when.
        let mut lines = Vec::new();
        if alert.is_open() {
            let label = match again {
                None | Some(Resend::Worse) if alert.cause == Cause::OutdatedImages => "NOTICE",
                None => "ALERT",
                Some(Resend::Worse) => "WORSE",
                Some(Resend::Reminder) => "REMINDER",
            };
            lines.push(format!("{label}: {}", unmentioned(&summary)));
            lines.push(format!("Since {since}, for {lasted}."));
        } else {
            let endings: Vec<String> = alerts.iter().copied().map(describe_end).collect();
            lines.push(format!("ENDED after {lasted}: {}", unmentioned(&endings.join("; "))));
            if *is_announced {
                // The receiver got the summary and the detail when the alert opened.
                return lines;
            }
            lines.push(format!(
                "It began at {since}, and ended before a message was delivered: {}",
                unmentioned(&summary)
            ));
        }

        // Add the detail and the hints, without repeating anything.
        let detail = new_details(&alerts, &summary);
        if !detail.is_empty() {
            lines.push(format!("Detail: `{}`", inert(&detail)));
        }
        for alert in alerts {
            if alert.is_open() && !lines.iter().any(|line| line.contains(&alert.hint)) {
                lines.push(format!("Hint: {}", alert.hint));
            }
        }
        lines
    }
}

/// Joins the paragraphs into at most `room_bytes`. A paragraph that does not fit is cut to its first line.
///
/// If even that line does not fit, the text ends with the number of paragraphs that were left out.
fn fit_paragraphs(mut paragraphs: Vec<Paragraph>, room_bytes: usize) -> String {
    let mut remaining_short_bytes: usize = paragraphs.iter().map(|paragraph| paragraph.short.len()).sum();
    if remaining_short_bytes > room_bytes {
        // The last paragraphs will be left out. Move the ended alerts to the end, so that the open alerts are kept.
        paragraphs.order_by_key(|paragraph| !paragraph.is_open);
    }

    let mut text = String::new();
    for (index, Paragraph { short, full, .. }) in paragraphs.iter().enumerate() {
        remaining_short_bytes -= short.len();
        // Show a paragraph in full only if there is still room for the first line of each later paragraph.
        // The first paragraph need not leave that room, so that the message keeps at least one hint.
        let reserved_bytes = if index == 0 { 0 } else { remaining_short_bytes };
        if text.len() + full.len() + reserved_bytes <= room_bytes {
            text += full;
        } else if text.len() + short.len() <= room_bytes {
            text += short;
        } else {
            text += &format!("And {} more: `skep alert ls` lists the open ones.\n", paragraphs.len() - index);
            break;
        }
    }
    text
}

/// Returns when the subject began to work again. It is `None` if the alert is open, or if its subject was removed.
pub fn recovery_time(alert: &Alert) -> Option<Timestamp> {
    if alert.is_moot { None } else { alert.recovered_at.or(alert.ended) }
}

/// Returns the alerts' details, without the clauses that are repeated or that only use words from `summary`.
fn new_details(alerts: &[&Alert], summary: &str) -> String {
    let summary_words: Vec<&str> = words(summary).collect();
    let has_new_word = |text: &str| words(text).any(|word| !summary_words.contains(&word));
    let mut clauses = Vec::new();
    for clause in alerts.iter().flat_map(|alert| alert.detail.split("; ")) {
        // A clause may have the form "cause: output". Leave out the cause if the summary already gives it.
        let clause = match clause.split_once(": ") {
            Some((cause, output)) if !has_new_word(cause) => output,
            _ => clause,
        };
        if !clauses.contains(&clause) && has_new_word(clause) {
            clauses.push(clause);
        }
    }
    clauses.join("; ")
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', ';', ':']).filter(|word| !word.is_empty())
}

/// Returns the sentence for an ended alert, which says what works again, or that its subject is gone.
fn describe_end(alert: &Alert) -> String {
    let name = subject_name(alert);
    let is_plural = is_about_sites(alert) && alert.sites.len() > 1;
    if alert.is_moot {
        // The alert ended because its subject was removed or stopped, and not because it works again.
        return match alert.cause {
            Cause::Backup | Cause::SlowBackup | Cause::UntriedBackup | Cause::UnusedRecipe => {
                format!("the backup of {name} was removed or stopped")
            }
            Cause::Certificate => format!("the certificate of {name} was removed, or its site stopped"),
            Cause::OutdatedImages | Cause::UncheckedImages => "the weekly check of the images is off".to_owned(),
            Cause::LegoUnfit => format!("{name} no longer needs lego"),
            Cause::EntryFault => format!("HTTPS on {name} was removed or stopped"),
            Cause::TunnelFault | Cause::DiskFull | Cause::DiskNearlyFull | Cause::Other => {
                format!("removed or stopped, and not repaired: {}", what_fails(alert))
            }
            _ => format!("{name} {} removed or stopped", if is_plural { "were" } else { "was" }),
        };
    }
    let is = if is_plural { "are" } else { "is" };
    match alert.cause {
        // Do not claim that the sites are up. A site may still be down for another reason.
        Cause::NoEntryNode => format!("an entry node serves {name} again"),
        Cause::NoTask
        | Cause::NoAnswer
        | Cause::ServerErrors
        | Cause::NoPage
        | Cause::NobodyAdmitted
        | Cause::RouteClosed
        | Cause::LoginDown
        | Cause::NodeDown => {
            format!("{name} {is} up again")
        }
        Cause::NoTrustedProxy => format!("{name} no longer refuses all requests"),
        Cause::ProxyStuck => format!("no proxy is seen to be stuck at {name} any more"),
        Cause::SitePaused => format!("{name} is no longer paused"),
        Cause::LoginOpen => format!("{name} asks for a login again"),
        Cause::GuardIgnored => format!("{name} no longer has a guard that skep ignores"),
        Cause::ManagerRolledBack => format!("{name} has been given its role"),
        Cause::ManagerBehind => format!("{name} is no longer behind"),
        Cause::ManagerMended => format!("{name} has kept its log for a day"),
        Cause::LeadWithoutWork => "the leader has work again".to_owned(),
        Cause::MapsNearlyFull => "the maps have room again".to_owned(),
        Cause::StoreNearlyFull => "the swarm's store has room again".to_owned(),
        Cause::MajorityLost => format!("{name} has a leader again"),
        Cause::NoRoom => "the swarm can store changes again".to_owned(),
        Cause::EntryFault => format!("{name} serves its sites again"),
        Cause::ReplicasMissing => format!("{name} has all its tasks again"),
        Cause::CrashLoop => format!("{name} no longer crashes"),
        Cause::PortUnavailable => format!("the ports of {name} are open again"),
        Cause::NoAddress => format!("{name} has got its addresses"),
        Cause::TunnelFault => "encrypted traffic passes between the nodes again".to_owned(),
        Cause::NoTunnel => "no node lacks what encrypted traffic needs any more".to_owned(),
        Cause::PlainTraffic => "no traffic between the nodes is unencrypted by default any more".to_owned(),
        Cause::SiteFlaps | Cause::LinkFlaps | Cause::HealthFlaps => format!("{name} {is} stable again"),
        Cause::MemoryKills => format!("{name} no longer runs out of memory"),
        Cause::UpdatePaused | Cause::RolledBack | Cause::DeployUnfinished => {
            format!("{name} no longer has a failed update")
        }
        Cause::RunsMissed => format!("the long run of {name} has ended"),
        Cause::NodeCheck => format!("no longer true: {}", alert.summary),
        Cause::KeyExpires => "no user's key needs a renewal any more".to_owned(),
        Cause::GraceEnds => format!("{name} is no longer at the end of its grace period"),
        Cause::JobFailed => format!("a run of {name} has succeeded"),
        Cause::DiskFull | Cause::DiskNearlyFull => format!("{name} has disk space again"),
        Cause::DataLoss => format!("{name} no longer has a loss of data to confirm"),
        Cause::Backup => format!("the backups of {name} work again"),
        Cause::SlowBackup => format!("slow backups no longer limit {name} to daily backups"),
        Cause::UntriedBackup => format!("no trial of the backup of {name} is overdue any more"),
        Cause::UnusedRecipe => format!("the database in {name} has the label skep.backup.database"),
        Cause::SecondServer => "no database has two servers any more".to_owned(),
        Cause::UnpinnedVolume => "no service would wait for a volume that is not pinned any more".to_owned(),
        Cause::OlderService => "no service lacks a default of new services any more".to_owned(),
        Cause::LeftStopped => format!("{name} is no longer stopped by an unfinished command"),
        Cause::Certificate => format!("{name} has a good certificate"),
        Cause::LegoUnfit => format!("{name} has a lego for the DNS provider"),
        Cause::ReceiverFails => format!("{name} works again"),
        Cause::NoSpareImage => "no service lacks a second copy of its image any more".to_owned(),
        Cause::UncheckedImages => "the weekly check of the images no longer fails".to_owned(),
        Cause::OutdatedImages => "no running service has an image that the last check found outdated".to_owned(),
        Cause::TooMany => "each failure has an alert of its own again".to_owned(),
        Cause::Other => format!("no longer true: {}", what_fails(alert)),
    }
}

fn is_about_sites(alert: &Alert) -> bool {
    alert.kind == AlertKind::SiteDown || alert.cause == Cause::SiteFlaps
}

/// Returns the most specific name for what the alert is about, such as `service web`.
fn subject_name(alert: &Alert) -> String {
    let subject = &alert.subject;
    if is_about_sites(alert) {
        return match alert.sites.as_slice() {
            [] => subject.host.clone().unwrap_or_else(|| "each site".to_owned()),
            [only] => only.clone(),
            [first, second] => format!("{first} and {second}"),
            [first, second, ..] => format!("{first}, {second} and more"),
        };
    }
    let names = [
        ("receiver ", &subject.receiver),
        ("", &subject.host),
        ("volume ", &subject.volume),
        ("service ", &subject.service),
        ("stack ", &subject.stack),
        ("node ", &subject.node),
    ];
    let name = names.into_iter().find_map(|(noun, name)| name.as_ref().map(|name| format!("{noun}{name}")));
    name.unwrap_or_else(|| "the swarm".to_owned())
}

/// Formats a time to the minute, such as `2025-01-31 14:05 UTC`.
fn format_minute(time: Timestamp) -> String {
    format!("{:.16} UTC", time.to_string().replace('T', " "))
}

/// Formats a duration for a message. Durations between two hours and two days look like `5h07m`.
fn format_duration(ms: u64) -> String {
    match ms / 60_000 {
        minutes @ 120..2880 => format!("{}h{:02}m", minutes / 60, minutes % 60),
        _ => short_duration(ms / 1000 * 1000),
    }
}

const TITLE_BYTES: usize = 120;
/// The room that is reserved for the line that counts the paragraphs that did not fit.
const OMITTED_LINE_BYTES: usize = 60;
