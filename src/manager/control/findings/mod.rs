//! The one judgement of what is wrong in the swarm.
//!
//! [`judge`] gives a verdict on each subject. The leader calls it with the wait of the alerts, and `manager::alerts` stores the
//! failures that have lasted. Any manager calls it without a wait in [`read`], for `status`, `why`, `doctor`, the metrics and the
//! status page. So these cannot disagree, and they are current even while nothing can be stored.
//!
//! `round` has the waits, and says what a verdict is. Each other file judges one kind of subject.
//!
//! Invariants: a site that is down has a finding of the impact `down`. Another failure that a lost node explains has no finding.
//!
//! Not here: the lack of a leader or of room, which the store cannot show (`notify::shown`).

mod backups;
mod certificates;
mod disks;
mod flapping;
mod network;
mod nodes;
mod receivers;
pub mod round;
pub mod services;
mod sites;
mod stacks;

use std::cmp::Reverse;

use self::round::{Failure, Round, Verdict};
use self::services::Services;
use crate::base::sys::order::Order as _;
use crate::base::types::alert::AlertSettings;
use crate::base::types::finding::{Finding, Judgement, Site};
use crate::consensus::store::State;
use crate::manager::controller::Clock;
use crate::manager::{backup, records};

/// Gives the verdicts of one round, and returns the sites.
pub fn judge(round: &mut Round<'_>, services: &mut Services) -> Vec<Site> {
    let effects = services.judge(round);
    nodes::judge(round, &effects);
    disks::judge(round);
    stacks::judge(round, &effects);
    backups::judge(round, &effects);
    certificates::judge(round);
    network::judge(round);
    receivers::judge(round);
    flapping::judge(round);
    sites::judge(round)
}

/// Returns what is wrong now. Scans every task.
pub fn read(state: &State, now_ms: u64) -> Judgement {
    let clock = Clock::of_reader(now_ms);
    let settings: AlertSettings = records::get(state, AlertSettings::KEY).unwrap_or_default();
    let mut round = Round::without_wait(&clock, state, settings.after_ms);
    let mut services = Services::default();
    services.rebuild(state);
    let mut sites = judge(&mut round, &mut services);
    sites.order_by(|one, other| (one.state, &one.address).cmp(&(other.state, &other.address)));

    let mut failures = Vec::new();
    for (key, verdict) in round.verdicts {
        match (verdict, round.open.remove(&key)) {
            (Verdict::Failing(mut failure), alert) => {
                failure.draft.key = key;
                failure.draft.alert = alert.as_ref().map(|alert| alert.id);
                failure.draft.since = alert.map(|alert| alert.since);
                failures.push(*failure);
            }
            // Nothing has shown yet that the failure is over.
            (Verdict::Unclear, Some(alert)) => {
                failures.push(Failure { since_ms: alert.since.0, draft: Finding::from(alert), complete: None });
            }
            (Verdict::Unclear, None) | (Verdict::Well(_), _) => {}
        }
    }
    if backup::is_on_standby(state) {
        // A restored swarm has lost all its nodes, and the hints for a lost node would get in the way of `backup resume`.
        failures.retain(|failure| !failure.draft.sites.is_empty());
    }
    failures.order_by_key(|failure| (Reverse(failure.draft.impact), failure.draft.cause));
    let mut tasks_read = 0;
    let findings = failures.into_iter().map(|failure| failure.finish(state, &mut tasks_read)).collect();
    Judgement { findings, sites, ..Judgement::default() }
}

/// Encodes the gravest findings and the worst sites, as many as an answer holds.
pub fn encode(mut judgement: Judgement) -> String {
    judgement.omitted_findings = judgement.findings.len().saturating_sub(MAX_FINDINGS);
    judgement.omitted_sites = judgement.sites.len().saturating_sub(MAX_SITES);
    judgement.findings.truncate(MAX_FINDINGS);
    judgement.sites.truncate(MAX_SITES);
    serde_json::json!(judgement).to_string()
}

const MAX_FINDINGS: usize = 200;
const MAX_SITES: usize = 1000;
