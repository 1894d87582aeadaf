//! Opens, updates and ends the `Alert` records according to the verdicts of a round.

use std::cmp::{Ordering, Reverse};

use crate::control::findings::is_of_preview;
use crate::control::findings::round::{LastingFailure, Round, Timer, Verdict, Wait, in_key_order, tick_ms};
use crate::controller::Batch;
use crate::records;
use skep_base::sys::order::Order as _;
use skep_base::types::Timestamp;
use skep_base::types::alert::{Alert, AlertKind, MAX_ENDED, MAX_OPEN, Subject};
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact, NAMED_SITES};
use skep_base::types::record::Record as _;
use skep_base::types::workload::outdated::ImageReport;

/// Adds writes to `batch` that open, update or end alerts, so that the stored alerts match the round's verdicts.
pub(super) fn write(round: &mut Round<'_>, batch: &mut Batch) {
    let mut open = std::mem::take(&mut round.open);
    let verdicts = std::mem::take(&mut round.verdicts);
    let overflow_alert = open.remove(&FindingKey::TooMany);
    let mut ledger = Ledger { round, batch, open_count: open.len(), ended_count: 0, tasks_read: 0 };

    // Update or end the open alerts that have a verdict, and collect the failures that have no alert yet.
    let mut new_failures = Vec::new();
    for (key, verdict) in in_key_order(verdicts) {
        match (open.remove(&key), verdict) {
            (Some(alert), Verdict::Failing(failure)) => ledger.revise(key, alert, *failure),
            (Some(alert), Verdict::Well(stored_ms)) => ledger.end_when_recovered(key, alert, stored_ms),
            (None, Verdict::Failing(failure)) => new_failures.push((key, *failure)),
            (None, Verdict::Well(_)) | (_, Verdict::Unclear) => {}
        }
    }
    // An alert that is still in `open` has no verdict, because its subject is gone or switched off. End it.
    for (_, alert) in in_key_order(open) {
        ledger.end(Alert { is_moot: true, ..alert });
    }
    ledger.open_count -= ledger.ended_count;

    // If some failures find no room, one overflow alert reports them all.
    let left_out_since_ms = ledger.open_alerts(new_failures);
    match (overflow_alert, left_out_since_ms) {
        (None, Some(since_ms)) => ledger.open_alert(&FindingKey::TooMany, too_many(since_ms)),
        (Some(alert), None) if ledger.open_count < MAX_OF_SERVICES => {
            ledger.end_when_recovered(FindingKey::TooMany, alert, 0);
        }
        _ => {}
    }
    ledger.remove_oldest_ended();
}

/// Collects the writes of one round.
struct Ledger<'r, 'a> {
    round: &'r mut Round<'a>,
    batch: &'r mut Batch,
    /// The number of open alerts. A new alert opens only while this number is below its limit (see `open_limit`).
    open_count: usize,
    /// The number of alerts that this batch ends.
    ended_count: usize,
    /// The number of tasks that may have been read so far to write the texts of this batch's alerts.
    tasks_read: usize,
}

impl Ledger<'_, '_> {
    /// Opens alerts for new failures, the most important first, until the limits are reached.
    ///
    /// Returns the start time of the first failure for which there was no room, or `None` if there was room for all.
    fn open_alerts(&mut self, mut failures: Vec<(FindingKey, LastingFailure<'_>)>) -> Option<u64> {
        failures.order_by_key(|(_, failure)| {
            let draft = &failure.draft;
            (Reverse(open_limit(draft)), Reverse(draft.impact), draft.cause, failure.since_ms)
        });
        let mut left_out_since_ms = None;
        for (key, failure) in failures {
            // Broken previews, and a reboot that all nodes need, must neither use up the room for other alerts, nor open
            // the overflow alert.
            let draft = &failure.draft;
            let is_node_notice = draft.cause == Cause::NodeCheck && draft.impact == Impact::Notice;
            if self.open_count >= MAX_OF_MINOR && (is_node_notice || is_of_preview(self.round.state, &key, draft)) {
                continue;
            }
            let confirmation = self.wait_for_confirmation(&key);
            if confirmation.is_pending() {
                continue;
            }
            if self.open_count < open_limit(&failure.draft) {
                self.open_alert(&key, failure);
            } else if left_out_since_ms.is_none() {
                left_out_since_ms = Some(failure.since_ms);
            }
        }
        left_out_since_ms
    }

    /// Returns `Pending` for a newly seen failure, and `Over` once a round at least one tick later has seen it too.
    ///
    /// One round is not enough. It may see a change half done, or old state that a new leader is about to correct.
    fn wait_for_confirmation(&mut self, key: &FindingKey) -> Wait {
        let seen_ms = self.round.run_timer(Timer::Seen(key.clone()), None);
        self.round.wait_until(seen_ms + tick_ms(self.round.after_ms))
    }

    fn open_alert(&mut self, key: &FindingKey, failure: LastingFailure<'_>) {
        let since = self.wall_time(failure.since_ms);
        let alert = Alert { id: self.batch.new_id(), key: key.to_string(), since, ..Alert::default() };
        self.open_count += 1;
        self.put_described(alert, failure);
    }

    /// Ends the alert of a subject that works again.
    ///
    /// If this kind of failure can come and go, the subject must first work for the alert delay (`--after`).
    /// `stored_ms` is the time at which the subject recovered, according to the store.
    fn end_when_recovered(&mut self, key: FindingKey, mut alert: Alert, stored_ms: u64) {
        let since_ms = self.round.run_timer(Timer::Well(key), Some(stored_ms));
        if may_flap(alert.kind) {
            let recovery = self.round.wait_until(since_ms + self.round.after_ms);
            if recovery.is_pending() {
                return;
            }
        }
        let recovered_at = self.wall_time(since_ms);
        alert.recovered_at = if recovered_at > alert.since { Some(recovered_at) } else { None };
        self.end(alert);
    }

    fn end(&mut self, mut alert: Alert) {
        let now = Timestamp(self.round.clock.wall_ms());
        alert.ended = Some(now.max(alert.since));
        let is_written = self.put(&alert);
        if is_written {
            self.ended_count += 1;
        }
    }

    /// Rewrites an open alert if its failure has changed.
    ///
    /// A change of severity is written only after it has lasted for the alert delay (`--after`). Without that delay,
    /// each restart of a task would send a message.
    fn revise(&mut self, key: FindingKey, mut alert: Alert, failure: LastingFailure<'_>) {
        // Each weekly check that still finds outdated images sends one message, as an escalation does. The number comes
        // from stored times, so a new leader computes the same one.
        if key == FindingKey::OutdatedImages
            && let Some(report) = records::get::<ImageReport>(self.round.state, ImageReport::KEY)
            && report.weeks_after(alert.since) > alert.escalations
        {
            alert.escalations = report.weeks_after(alert.since);
            self.put_described(alert, failure);
            return;
        }

        let trend = compare_severity(&failure.draft, &alert);
        let site_has_other_cause = alert.kind == AlertKind::SiteDown && alert.cause != failure.draft.cause;
        if trend == Ordering::Equal && !site_has_other_cause {
            if is_outdated(&alert, &failure) {
                self.put_described(alert, failure);
            }
            return;
        }

        // The severity or the site's cause has changed. Write the change only once it has lasted.
        let is_worse = trend == Ordering::Greater;
        let timer = if is_worse { Timer::Worse(key.clone()) } else { Timer::Milder(key.clone()) };
        let since_ms = self.round.run_timer(timer, None);
        if self.round.wait_from(since_ms).is_pending() {
            return;
        }
        if is_worse {
            alert.escalations += 1;
        }
        self.put_described(alert, failure);
    }

    /// Writes the alert, and takes its summary, hint and detail from `failure`.
    fn put_described(&mut self, alert: Alert, failure: LastingFailure<'_>) {
        let finding = failure.finish(self.round.state, &mut self.tasks_read);
        self.put(&alert.described_by(finding));
    }

    /// Converts a past time of the steady clock to a time of the wall clock.
    fn wall_time(&self, steady_ms: u64) -> Timestamp {
        let clock = self.round.clock;
        let age_ms = clock.now_ms().saturating_sub(steady_ms);
        Timestamp(clock.wall_ms().saturating_sub(age_ms))
    }

    /// Adds the write of an alert to the batch. If the batch is full, it schedules another round and returns false.
    fn put(&mut self, alert: &Alert) -> bool {
        if self.batch.is_full() {
            self.round.wake_at(self.round.clock.now_ms() + 1);
            return false;
        }
        for operation in records::put_admitted(self.round.state, alert) {
            self.batch.push(operation);
        }
        true
    }

    /// Removes the oldest of the ended alerts, so that at most `MAX_ENDED` of them remain after this batch.
    fn remove_oldest_ended(&mut self) {
        if self.ended_count == 0 {
            return;
        }
        let state = self.round.state;
        let mut ended = Vec::new();
        for record in records::of_kind(state, Alert::KIND) {
            if let Some(alert) = record.decode::<Alert>()
                && !alert.is_open()
            {
                ended.push((record.version(), alert));
            }
        }
        ended.order_by_key(|(version, _)| *version);

        let excess = (ended.len() + self.ended_count).saturating_sub(MAX_ENDED);
        for (_, alert) in ended.iter().take(excess) {
            if let Some(operation) = records::remove::<Alert>(state, &alert.key()) {
                self.batch.push(operation);
            }
        }
    }
}

/// Returns whether a failure of this kind can come and go.
///
/// The other kinds end with a definite outcome, such as a backup that has succeeded, so their alerts end at once.
const fn may_flap(kind: AlertKind) -> bool {
    use AlertKind::{CrashLoop, DiskFull, Network, NodeDown, ReplicasMissing, SiteDown, TooMany};
    matches!(kind, SiteDown | NodeDown | ReplicasMissing | CrashLoop | DiskFull | Network | TooMany)
}

/// Compares the severity of a finding with that of its open alert.
///
/// Returns `Greater` if the finding has a new kind of problem or a graver impact. With equal impacts, it is greater if
/// it names a new site.
fn compare_severity(finding: &Finding, alert: &Alert) -> Ordering {
    // An alert that skep 0.4.0 opened has the cause `Other`, and records no impact to compare with.
    if alert.cause == Cause::Other {
        return Ordering::Equal;
    }
    // An alert that an older version has written names no problems, so none of the finding's is known to be new.
    if !alert.problems.is_empty() && !finding.problems.is_subset(&alert.problems) {
        return Ordering::Greater;
    }
    let by_problems = if alert.problems.is_subset(&finding.problems) { Ordering::Equal } else { Ordering::Less };
    // An alert lists at most `NAMED_SITES` sites. If its list is full, a site that looks new may have been failing all
    // along, and have entered the list only because another site recovered.
    let names_all_sites = alert.sites.len() < NAMED_SITES;
    let has_new_site = names_all_sites && finding.sites.iter().any(|site| !alert.sites.contains(site));
    let by_sites = if has_new_site { Ordering::Greater } else { finding.sites.len().cmp(&alert.sites.len()) };
    finding.impact.cmp(&alert.impact).then(by_sites).then(by_problems)
}

/// Returns whether an open alert needs new texts, although the severity of its failure has not changed.
fn is_outdated(alert: &Alert, failure: &LastingFailure<'_>) -> bool {
    use AlertKind::{CrashLoop, DiskFull, JobFailed, ReplicasMissing, SiteDown};
    let draft = &failure.draft;
    let kind = draft.cause.kind();
    // An alert of an older version lacks its cause or the names of its problems. Rewrite it, so that it gets them.
    if alert.cause == Cause::Other || alert.problems != draft.problems {
        return true;
    }
    if alert.kind != kind {
        // A service in a crash loop lacks tasks most of the time, so its alert stays an alert about the crash loop.
        let is_between_crashes = alert.kind == CrashLoop && kind == ReplicasMissing;
        return !is_between_crashes;
    }
    // The hint of a site changes when its probable cause does, as when a node is marked as down after the alert opened.
    if kind == SiteDown {
        return alert.hint != draft.hint;
    }
    // Do not compare the summaries of these kinds. They contain counts and causes that change all the time.
    if matches!(kind, ReplicasMissing | CrashLoop | JobFailed) {
        return false;
    }
    if kind == DiskFull && alert.detail != draft.detail {
        return true;
    }
    // `failure.complete` may put more advice in front of the draft's hint, so the stored hint only has to end with it.
    let has_same_hint = match failure.complete {
        Some(_) => alert.hint.ends_with(&draft.hint),
        None => alert.hint == draft.hint,
    };
    alert.summary != draft.summary || !has_same_hint
}

/// Returns the limit for this finding: it gets no alert of its own once this many alerts are open.
///
/// Findings about services have lower limits, because one lost node may make a thousand services fail at once.
fn open_limit(finding: &Finding) -> usize {
    match finding.cause.kind() {
        AlertKind::UpdateFailed => MAX_OF_SERVICES,
        _ if finding.subject.service.is_none() => MAX_OPEN,
        AlertKind::SiteDown => MAX_OF_SITES,
        _ => MAX_OF_SERVICES,
    }
}

/// Returns the failure for the one alert that reports that other failures found no room for their alerts.
fn too_many<'a>(since_ms: u64) -> LastingFailure<'a> {
    let summary = "too many things fail for each to get an alert of its own".to_owned();
    let hint = "`skep status` shows the gravest; look for a common cause".to_owned();
    LastingFailure { since_ms, draft: Finding::new(Cause::TooMany, Subject::default(), summary, hint), complete: None }
}

/// A failing preview or a notice about a node gets no alert once this many alerts are open.
const MAX_OF_MINOR: usize = 20;
/// A failing service gets no alert once this many alerts are open.
/// The remaining room is kept for alerts about sites, nodes, disks, backups and certificates.
const MAX_OF_SERVICES: usize = MAX_OPEN - 20;
/// A failing site gets no alert once this many alerts are open.
const MAX_OF_SITES: usize = MAX_OPEN - 10;
