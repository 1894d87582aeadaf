//! Judges the failures that come and go, from the records that `orchestrator::FlapCounter` keeps.
//!
//! A *series* is a sequence of short failures of one subject. It becomes a finding at its third failure, and stays one
//! until its record is removed. It gets an alert once its first and last failure are the alert delay (`--after`) apart.

use super::round::{LastingFailure, Round, Timer, Verdict};
use super::services::{is_switched_off, subject_of, why_and_logs};
use crate::records;
use skep_base::types::alert::{AlertKind, Subject};
use skep_base::types::finding::{Cause, Finding, FindingKey};
use skep_base::types::flaps::{Flaps, REPEATS};
use skep_base::types::labels::ROUTE;
use skep_base::types::object::Availability;
use skep_base::types::{NodeId, Role};
use skep_consensus::store::State;

/// Adds a verdict on each series of short failures.
pub(super) fn judge(round: &mut Round<'_>) {
    let mut failing_links = 0;
    for flaps in all_series(round) {
        let Some(draft) = describe(round.state, &flaps) else { continue };
        let key = flaps.finding_key();
        let verdict = verdict_on_series(round, &flaps, draft);
        if flaps.cause == Cause::LinkFlaps && matches!(verdict, Verdict::Failing(_)) {
            failing_links += 1;
            // Beyond the limit, a node gets a verdict only if it already has an alert.
            if failing_links > MAX_LINKS && !round.open.contains_key(&key) {
                continue;
            }
        }
        round.verdicts.insert(key, verdict);
    }
}

/// Returns every series of short failures, beginning with those that have an open alert.
///
/// If an alert is open but its `Flaps` record has been removed, an empty series is returned for it.
fn all_series(round: &Round<'_>) -> Vec<Flaps> {
    let mut all = Vec::new();
    for (key, alert) in &round.open {
        if alert.kind == AlertKind::Flapping
            && let FindingKey::Flaps(_, subject) = *key
        {
            let empty = Flaps { cause: alert.cause, subject, ..Flaps::default() };
            all.push(records::get(round.state, &alert.key).unwrap_or(empty));
        }
    }
    for flaps in records::list::<Flaps>(round.state) {
        if !round.open.contains_key(&flaps.finding_key()) {
            all.push(flaps);
        }
    }
    all
}

fn verdict_on_series<'a>(round: &mut Round<'a>, flaps: &Flaps, draft: Finding) -> Verdict<'a> {
    let now_ms = round.clock.now_ms();
    if round.open.contains_key(&flaps.lasting_key()) {
        // The subject already has an alert for a lasting failure, so its short failures need no second alert. Schedule
        // another round, because the end of that alert does not trigger one.
        round.wake_at(now_ms + round.after_ms);
        return Verdict::Unclear;
    }
    if flaps.count < REPEATS {
        return Verdict::Well(now_ms);
    }
    if flaps.span_ms < round.wait_ms() {
        return Verdict::Unclear;
    }

    let quiet_ms = round.clock.wall_ms().saturating_sub(flaps.last.0);
    let last_failure_ms = now_ms.saturating_sub(quiet_ms);
    // Date the recovery to the last failure. The next round needs that time if the `Flaps` record is gone by then.
    round.timers.insert(Timer::Well(flaps.finding_key()), last_failure_ms);
    let since_ms = last_failure_ms.saturating_sub(flaps.span_ms);
    Verdict::Failing(Box::new(LastingFailure { since_ms, draft, complete: None }))
}

/// Describes a series of short failures. Returns `None` if its subject was removed, switched off or drained.
fn describe(state: &State, flaps: &Flaps) -> Option<Finding> {
    if flaps.cause == Cause::LinkFlaps {
        return describe_link(state, NodeId(flaps.subject.0));
    }
    let service = state.service(flaps.subject).filter(|service| !is_switched_off(service))?;
    let name = &service.spec.annotations.name;
    let when = format!("`skep events --service {name}` shows when");
    let mut subject = subject_of(service);
    let (summary, hint) = match flaps.cause {
        Cause::HealthFlaps => {
            (format!("service {name} keeps turning unhealthy"), format!("{when}; {}", why_and_logs(name)))
        }
        Cause::MemoryKills => (
            format!("processes of service {name} keep being killed for memory"),
            format!("{when} and where; raise the service's memory limit, or free memory on that node"),
        ),
        Cause::SiteFlaps => {
            let site = match ROUTE.of(&service.spec.annotations.labels).as_slice() {
                [] => return None,
                [only] => {
                    subject.host = only.address().split('/').next().map(str::to_owned);
                    only.address()
                }
                _ => format!("a site of service {name}"),
            };
            let hint = format!("{when}, and `skep service logs {name}` shows the service's output");
            (format!("{site} keeps failing for a short time"), hint)
        }
        _ => return None,
    };
    Some(Finding::new(flaps.cause, subject, summary, hint))
}

/// Describes a node that keeps losing its connection. Returns `None` for a removed node or a drained worker.
fn describe_link(state: &State, id: NodeId) -> Option<Finding> {
    let node = state.node(id)?;
    if node.spec.availability == Availability::Drain && node.role == Role::Worker {
        return None;
    }
    let name = &node.description.hostname;
    let noun = if node.role == Role::Manager { "manager" } else { "node" };
    let summary = format!("{noun} {name} keeps losing its connection");
    let hint = format!("`skep events --node {id}` shows when; check the machine's network and its load");
    Some(Finding::new(Cause::LinkFlaps, Subject { node: Some(name.clone()), ..Subject::default() }, summary, hint))
}

/// At most this many nodes get an alert for a flapping connection.
///
/// A bad network switch makes all its nodes flap. The limit keeps room for graver alerts.
const MAX_LINKS: usize = 10;
