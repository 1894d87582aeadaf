//! Turns what `https::judge` says of certificates into findings.

use std::collections::BTreeSet;

use super::round::{Round, Timer, Verdict};
use super::services::{is_switched_off, stack_of};
use crate::base::sys::order::Order as _;
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding, Impact};
use crate::base::types::workload::https::route;
use crate::base::types::workload::https::status::{self, Severity};
use crate::manager::https::judge::{self as https, HostCertificate};

pub(super) fn judge(round: &mut Round<'_>) {
    let running = round.state.services().filter(|service| !is_switched_off(service));
    let routes = running.flat_map(|service| route::of(&service.spec.annotations.labels));
    let served: BTreeSet<String> = routes.map(|route| route.host).collect();
    let mut hosts = https::certificates(round.state, round.clock.wall_ms());
    // The first host of a certificate decides its impact.
    hosts.order_by_key(|certificate| !served.contains(&certificate.host));
    for certificate in &hosts {
        round.wake_for_aging();
        judge_certificate(round, certificate, served.contains(&certificate.host));
    }
}

fn judge_certificate(
    round: &mut Round<'_>,
    HostCertificate { host, service, own, not_after, problem, stored }: &HostCertificate<'_>,
    is_served: bool,
) {
    // The hosts of one of the user's certificates share its alert.
    let key = own.as_ref().map_or_else(|| format!("certificate/{host}"), |name| format!("own-certificate/{name}"));
    round.verdicts.entry(format!("certificate/{host}")).or_insert(Verdict::Well(0));
    let Some(problem) = problem else {
        round.verdicts.entry(key).or_insert(Verdict::Well(0));
        return;
    };
    if round.verdicts.get(&key).is_some_and(|it| !matches!(it, Verdict::Well(_))) {
        return;
    }
    let summary = match (not_after.map(|at| format!("{:.10}", at.to_string())), problem.cause) {
        (None, _) => format!("{host} has no certificate"),
        (_, status::Cause::CertificateRefused) => format!("HAProxy refuses the certificate of {host}"),
        _ if problem.severity == Severity::Error => {
            format!("the certificate of {host} has expired, or is not valid yet")
        }
        (Some(day), status::Cause::ExpiresSoon) => {
            format!("the certificate of {host} expires on {day}, and skep does not renew it")
        }
        (Some(day), _) => format!("the certificate of {host} expires on {day}, and its renewal fails"),
    };
    let is_pending = problem.severity == Severity::Pending;
    let hint = match is_pending {
        true => "`skep https status` shows whether the entry nodes serve".to_owned(),
        false => format!("{}; `skep route ls` says more", problem.hint),
    };
    let subject =
        Subject { host: Some(host.clone()), stack: stack_of(service).map(str::to_owned), ..Subject::default() };
    let mut finding =
        Finding { detail: problem.text.clone(), ..Finding::new(Cause::Certificate, subject, summary, hint) };
    if problem.severity != Severity::Warning && is_served {
        // Browsers refuse the site.
        finding.impact = Impact::Down;
        finding.sites.push(host.clone());
    }
    let verdict = round.failing(&key, stored.0, finding);
    // An order that has not failed may wait for its turn. It also says less than the failure before it.
    let since_ms = round.since(Timer::Failing(key.clone()), stored.0);
    let is_early = is_pending && (round.open.contains_key(&key) || !round.has_come(since_ms + LONGEST_ORDER_MS));
    round.verdicts.insert(key, if is_early { Verdict::Unclear } else { verdict });
}

const LONGEST_ORDER_MS: u64 = 30 * 60_000;
