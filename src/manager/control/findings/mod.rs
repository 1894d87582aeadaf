//! Decides what is wrong in the swarm, for alerts and for all commands that report it.
//!
//! [`judge`] gives a verdict on each subject, such as a node, a service or a certificate. It has two callers:
//!
//! - The leader's `manager::alerts` stores an alert for each failure that has lasted for the alert delay (`--after`).
//! - Any manager calls it through [`read`], for `status`, `why`, `doctor`, the metrics and the status page. There, each
//!   failure counts at once.
//!
//! Alerts and commands therefore cannot disagree, and the commands are current even while nothing can be stored. Only
//! [`read`] names the services that are `older` than a default, because an upgrade must raise no alert.
//!
//! | file | job |
//! |---|---|
//! | `round` | defines a verdict, and has the timers that measure how long a failure has lasted |
//! | `tracker` | keeps the health of the services in trouble up to date, so that a round need not read every task |
//! | `dependencies` | finds the lost node or the failed service that probably takes a site down |
//! | the others | each judges one kind of subject |
//!
//! Invariants: a site that is down always has a finding with the impact `down`, unless it is a preview's. The
//! failures of a preview are notices. Apart from that of a site, a failure that is caused by a lost node has no finding of
//! its own. Only the node gets one.
//!
//! Not here: a missing leader, and a full disk under the Raft log. The store cannot show either (`notify::outage`).

mod backups;
mod certificates;
mod checkups;
mod dependencies;
mod deploys;
mod dns;
mod doubled;
mod flapping;
mod grace;
mod images;
mod keys;
mod lag;
mod left_stopped;
mod losses;
mod maps;
mod mounted;
mod network;
mod nodes;
mod notices;
mod older;
mod room;
pub mod round;
mod schedules;
mod services;
mod sites;
pub mod tracker;
mod unpinned;

use std::cmp::Reverse;

pub use self::lag::of_lag;
use self::round::{LastingFailure, Round, Verdict, in_key_order};
use self::tracker::ServiceTracker;
use crate::controller::Clock;
use crate::https::judge::AllRoutes;
use crate::{backup, previews, records};
use skep_base::sys::order::Order as _;
use skep_base::types::alert::{AlertSettings, Subject};
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact, Judgement, Site};
use skep_base::types::receiver::Delivery;
use skep_consensus::store::State;

/// Adds a verdict on each subject to `round`, and returns the state of each site.
pub fn judge(round: &mut Round<'_>, tracker: &mut ServiceTracker) -> Vec<Site> {
    let troubles = services::judge(round, tracker);
    nodes::judge(round, &troubles);
    nodes::judge_disks(round);
    grace::judge(round);
    deploys::judge_stacks(round, &troubles);
    backups::judge(round, &troubles);
    left_stopped::judge(round);
    losses::judge(round);
    unpinned::judge(round);
    doubled::judge(round);
    let all_routes = AllRoutes::of(round.state, round.clock.wall_ms());
    certificates::judge(round, &all_routes);
    mounted::judge(round);
    dns::judge(round);
    network::judge(round);
    images::judge(round);
    checkups::judge(round);
    keys::judge(round);
    schedules::judge(round, &troubles);
    lag::judge(round);
    maps::judge(round);
    room::judge(round);
    images::judge_spares(round);
    judge_receivers(round);
    flapping::judge(round);
    let sites = sites::judge(round, &troubles, &all_routes);
    lower_previews(round);
    sites
}

/// Returns whether a finding is about a preview alone.
pub fn is_of_preview(state: &State, key: &FindingKey, finding: &Finding) -> bool {
    // The finding of a certificate for several hosts names the stack of only one of them.
    let is_shared = match key {
        FindingKey::OwnCertificate(_) => true,
        FindingKey::Certificate(host) => host.starts_with('*'),
        _ => false,
    };
    !is_shared && finding.subject.stack.as_ref().is_some_and(|stack| previews::is_preview(state, stack))
}

/// Makes the failures of previews notices. A broken pull request is no outage, and must wake nobody.
fn lower_previews(round: &mut Round<'_>) {
    for (key, verdict) in &mut round.verdicts {
        if let Verdict::Failing(failure) = verdict
            && is_of_preview(round.state, key, &failure.draft)
        {
            failure.draft.impact = Impact::Notice;
        }
    }
}

/// Returns what is wrong now, however briefly it has lasted. This scans every task.
pub fn read(state: &State, now_ms: u64) -> Judgement {
    let clock = Clock::of_reader(now_ms);
    let settings: AlertSettings = records::get(state, AlertSettings::KEY).unwrap_or_default();
    let mut round = Round::without_wait(&clock, state, settings.after_ms);
    let mut tracker = ServiceTracker::default();
    tracker.rebuild(state);
    let mut sites = judge(&mut round, &mut tracker);
    older::judge(&mut round);
    sites.order_by(|one, other| (one.state, &one.address).cmp(&(other.state, &other.address)));

    let mut failures = present_failures(round);
    if backup::is_on_standby(state) {
        // On standby, report only the failures of sites. A restored swarm has lost all its nodes, and following the
        // hints for lost nodes would get in the way of `backup resume`.
        failures.retain(|failure| !failure.draft.sites.is_empty());
    }
    failures.order_by_key(|failure| (Reverse(failure.draft.impact), failure.draft.cause));

    let mut tasks_read = 0;
    let findings = failures.into_iter().map(|failure| failure.finish(state, &mut tasks_read)).collect();
    Judgement { findings, sites, ..Judgement::default() }
}

/// Encodes a judgement as JSON. The mildest findings and sites are left out if the answer would be too long.
pub fn encode(mut judgement: Judgement) -> String {
    judgement.omitted_findings = judgement.findings.len().saturating_sub(MAX_FINDINGS);
    judgement.omitted_sites = judgement.sites.len().saturating_sub(MAX_SITES);
    judgement.findings.truncate(MAX_FINDINGS);
    judgement.sites.truncate(MAX_SITES);
    serde_json::json!(judgement).to_string()
}

/// Returns the failures that a round has found, each linked to its open alert.
fn present_failures(mut round: Round<'_>) -> Vec<LastingFailure<'_>> {
    let mut failures = Vec::new();
    for (key, verdict) in in_key_order(round.verdicts) {
        match (verdict, round.open.remove(&key)) {
            (Verdict::Failing(mut failure), alert) => {
                failure.draft.key = key.to_string();
                failure.draft.alert = alert.as_ref().map(|alert| alert.id);
                failure.draft.since = alert.map(|alert| alert.since);
                failures.push(*failure);
            }
            // Report the open alert as a failure, because the round has not shown that the failure is over.
            (Verdict::Unclear, Some(alert)) => {
                failures.push(LastingFailure { since_ms: alert.since.0, draft: Finding::from(alert), complete: None });
            }
            (Verdict::Unclear, None) | (Verdict::Well(_), _) => {}
        }
    }
    failures
}

/// Judges the receivers of alerts, so that the working receivers are told when one of them fails.
fn judge_receivers(round: &mut Round<'_>) {
    for delivery in records::list::<Delivery>(round.state) {
        let refusals = delivery.refusals();
        let Delivery { receiver, receiver_id, failure, refused, .. } = delivery;
        let mut problems: std::collections::BTreeSet<String> =
            refused.into_iter().map(|recipient| recipient.address).collect();
        problems.extend(failure.as_ref().map(|_| "all".to_owned()));
        let key = FindingKey::Receiver(receiver_id);
        let (since, summary, hint) = match (failure, refusals) {
            (Some(failure), _) => (
                failure.since,
                format!("receiver {receiver} gets no messages; {}", failure.reason),
                format!("the leader must reach its URL; `skep alert test {receiver}` tries now"),
            ),
            (None, Some(refusals)) => (
                refusals.since,
                format!("receiver {receiver} misses a recipient: {}", refusals.reason),
                format!(
                    "mend the mailbox and run `skep alert test {receiver}`, or `skep alert rm {receiver}` and add it \
                     again without that address"
                ),
            ),
            (None, None) => {
                round.verdicts.insert(key, Verdict::Well(0));
                continue;
            }
        };
        let subject = Subject { receiver: Some(receiver), ..Subject::default() };
        let finding = Finding { problems, ..Finding::new(Cause::ReceiverFails, subject, summary, hint) };
        round.conclude(key, since.0, Some(finding));
    }
}

const MAX_FINDINGS: usize = 200;
const MAX_SITES: usize = 1000;
