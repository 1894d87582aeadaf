//! Judges the failures that come and go, from the records that `orchestrator::FlapCounter` keeps.
//!
//! A series is a finding from its third failure until its record is removed. It gets an alert once it spans the wait.

use super::round::{Failure, Round, Timer, Verdict};
use super::services::{is_switched_off, subject_of, why_and_logs};
use crate::base::types::alert::{AlertKind, Subject};
use crate::base::types::finding::{Cause, Finding};
use crate::base::types::flaps::{Flaps, REPEATS};
use crate::base::types::labels::ROUTE;
use crate::base::types::object::Availability;
use crate::base::types::record::Record as _;
use crate::base::types::{NodeId, Role};
use crate::consensus::store::State;
use crate::manager::records;

pub(super) fn judge(round: &mut Round<'_>) {
    let mut links = 0;
    for flaps in all_series(round) {
        let Some(draft) = describe(round.state, &flaps) else { continue };
        let verdict = verdict(round, &flaps, draft);
        if flaps.cause == Cause::LinkFlaps && matches!(verdict, Verdict::Failing(_)) {
            links += 1;
            if links > MAX_LINKS && !round.open.contains_key(&flaps.key()) {
                continue;
            }
        }
        round.verdicts.insert(flaps.key(), verdict);
    }
}

/// Returns the series of the open alerts, and then the others. An alert whose record is gone gets an empty series.
fn all_series(round: &Round<'_>) -> Vec<Flaps> {
    let mut all = Vec::new();
    for alert in round.open.values().filter(|alert| alert.kind == AlertKind::Flapping) {
        let Some(subject) = alert.key.split_once('/').and_then(|(_, id)| id.parse().ok()) else { continue };
        let empty = Flaps { cause: alert.cause, subject, ..Flaps::default() };
        all.push(records::get(round.state, &alert.key).unwrap_or(empty));
    }
    all.extend(records::list::<Flaps>(round.state).filter(|flaps| !round.open.contains_key(&flaps.key())));
    all
}

fn verdict<'a>(round: &mut Round<'a>, flaps: &Flaps, draft: Finding) -> Verdict<'a> {
    let now_ms = round.clock.now_ms();
    if round.open.contains_key(&flaps.lasting_key()) {
        // The end of that alert causes no round.
        round.wake_at(now_ms + round.after_ms);
        return Verdict::Unclear;
    }
    if flaps.count < REPEATS {
        return Verdict::Well(now_ms);
    }
    if flaps.span_ms < round.wait_ms() {
        return Verdict::Unclear;
    }
    let last_ms = now_ms.saturating_sub(round.clock.wall_ms().saturating_sub(flaps.last.0));
    // If the next round finds the record gone, the subject has worked since this time.
    round.beginnings.insert(Timer::Well(flaps.key()), last_ms);
    Verdict::Failing(Box::new(Failure { since_ms: last_ms.saturating_sub(flaps.span_ms), draft, complete: None }))
}

/// Returns `None` if the subject is gone or out of service.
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

/// A bad switch makes all its nodes flap, and their alerts must leave room for graver ones.
const MAX_LINKS: usize = 10;
