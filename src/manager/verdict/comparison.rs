//! Compares each site and service with what it was before a change. This is the one rule of guarantee 23.
//!
//! | Before | After | Verdict |
//! |---|---|---|
//! | It worked, or it is new | It fails | It has got worse. The change fails at once, and is undone. |
//! | It failed | It fails, and the change has touched it | The change goes on and stays, but is no success. |
//! | It failed | It fails, and the change has not touched it | It is not judged. |

use std::collections::BTreeSet;

use super::{Fault, Goal, ServiceFacts, SiteFacts, Target, Verdict};
use crate::settings::dependencies;
use skep_base::types::Revision;
use skep_base::types::object::UpdateState;
use skep_base::types::workload::Convergence;
use skep_base::types::workload::handover::Baseline;
use skep_base::types::workload::https::status::SiteVisit;
use skep_base::types::workload::readiness::Outage;

/// What a change is compared with, and which failures it has gone on from. The default knows of no earlier failure.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    pub before: Baseline,
    /// The services that the change creates, updates or removes, and those whose specs have never worked.
    pub changed: BTreeSet<String>,
    /// Whether a failure ends the change only if it is that of a site which worked. All else is waited for, and may fail.
    is_lenient: bool,
    /// The services that have failed, and are no longer waited for.
    lost: BTreeSet<String>,
    /// The other services that are not waited for, because an outage excuses them or an undo will replace them anyway.
    pub(super) ignored: BTreeSet<String>,
    unmended: Option<Fault>,
    worse: Option<String>,
}

/// What a site or a service was before the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Before {
    Working,
    Failing,
    /// It is new, was stopped, or is now visited at another path.
    Unknown,
}

impl Comparison {
    pub fn new(before: Baseline, changed: BTreeSet<String>) -> Self {
        Self { before, changed, ..Self::default() }
    }

    /// Returns the comparison for an undo, which restores as much as it can, and fails if it takes a site down.
    pub fn of_undo(before: Baseline, changed: BTreeSet<String>) -> Self {
        Self { is_lenient: true, ..Self::new(before, changed) }
    }

    /// Adds a service to the baseline. If it runs and does not change, its failures after `watched_since` count.
    pub fn note_service(&mut self, facts: &ServiceFacts, watched_since: Option<Revision>) {
        let spec = &facts.summary.service.spec;
        let name = spec.annotations.name.clone();
        self.before.outages.extend(facts.readiness.outages.iter().map(|outage| outage.service));
        // Each run of a job is new.
        if spec.mode.is_job() {
            return;
        }
        if is_failing(facts) {
            self.before.failing_services.insert(name);
        } else if let Some(since) = watched_since
            && facts.summary.running > 0
            && !self.changed.contains(&name)
        {
            self.before.unchanged_services.insert(name, since);
        }
    }

    /// Counts the sites `broken` as failing if they still refuse their visitors, as an earlier deploy has made them do.
    pub fn note_broken_sites(&mut self, broken: &BTreeSet<String>) {
        for address in broken {
            if self.before.working.get(address).is_some_and(|status| status.is_some_and(is_refusal)) {
                self.before.working.remove(address);
                self.before.failing_sites.insert(address.clone());
                self.before.refusing_sites.insert(address.clone());
            }
        }
    }

    /// Goes on after the deploy has failed, to find out what else works. If a site is down with its service, the undo is
    /// urgent, and only the services of the other sites are waited for.
    pub fn go_on(&mut self, facts: &SiteFacts) {
        self.is_lenient = true;
        let mut is_urgent = false;
        let mut needed = BTreeSet::new();
        for (route, visit) in facts.visited() {
            if self.is_lost(&route.service) {
                is_urgent |= visit.failure.is_some();
            } else {
                needed.extend(dependencies::behind_sites_of(&route.service, &facts.stack));
            }
        }
        if is_urgent {
            self.ignored.extend(self.changed.difference(&needed).cloned());
        }
    }

    /// Returns the first service that has got worse, itself or at one of its sites.
    pub fn worse_service(&self) -> Option<&str> {
        self.worse.as_deref()
    }

    /// Returns the first failure that the change has gone on from.
    pub const fn unmended(&self) -> Option<&Fault> {
        self.unmended.as_ref()
    }

    /// Returns the services that ran and do not change. They are watched beside the changed ones.
    pub fn unchanged_targets(&self) -> Vec<Target> {
        let mut targets = Vec::new();
        for (name, since) in &self.before.unchanged_services {
            targets.push(Target { service: name.clone(), goal: Goal::Tasks, written: Some(*since) });
        }
        targets
    }

    pub fn is_lost(&self, service: &str) -> bool {
        self.lost.contains(service)
    }

    pub const fn is_lenient(&self) -> bool {
        self.is_lenient
    }

    /// Returns the verdict on the failure of a service.
    pub(super) fn weigh_service(&mut self, fault: Fault) -> Verdict {
        let has_failed = self.before.failing_services.contains(&fault.service);
        let service = fault.service.clone();
        let verdict = self.weigh(fault, if has_failed { Before::Failing } else { Before::Unknown });
        self.lost.insert(service);
        verdict
    }

    /// Returns the verdict on a failure of something that the change has touched.
    pub(super) fn weigh(&mut self, fault: Fault, before: Before) -> Verdict {
        let is_worse = match before {
            Before::Working => true,
            Before::Unknown => !self.is_lenient,
            Before::Failing => false,
        };
        if is_worse {
            self.worse.get_or_insert_with(|| fault.service.clone());
            return Verdict::Failed(fault);
        }
        self.unmended.get_or_insert(fault);
        Verdict::Good
    }

    /// Returns what the site at `address` was. `probe` is the present label `skep.probe` of its service.
    pub(super) fn site_before(&self, address: &str, probe: Option<&String>) -> Before {
        if self.before.probes.get(address) != probe {
            Before::Unknown
        } else if self.before.working.contains_key(address) {
            Before::Working
        } else if self.before.failing_sites.contains(address) {
            Before::Failing
        } else {
            Before::Unknown
        }
    }

    /// Says why the site fails, if it does. A site that has turned from a page to a refusal fails too.
    pub(super) fn site_failure(&self, address: &str, probe: Option<&String>, visit: &SiteVisit) -> Option<String> {
        if visit.failure.is_some() || self.site_before(address, probe) == Before::Unknown {
            return visit.failure.clone();
        }
        let status = visit.status.filter(|status| is_new_refusal(&self.before, address, *status))?;
        Some(match self.before.working.get(address) {
            Some(Some(former_status)) => format!("it answers {status} instead of {former_status}"),
            _ => format!("it answers {status}"),
        })
    }

    /// Returns an outage that has begun during the change. It excuses a failure.
    pub(super) fn new_outage<'a>(&self, outages: &'a [Outage]) -> Option<&'a Outage> {
        outages.iter().find(|outage| !self.before.outages.contains(&outage.service))
    }
}

/// Returns whether the site at `address` refuses its visitors with `status`, although it showed a page before.
pub fn is_new_refusal(before: &Baseline, address: &str, status: u16) -> bool {
    let showed_page = before.working.get(address).is_some_and(|former| former.is_some_and(|former| former < 400));
    is_refusal(status) && (showed_page || before.refusing_sites.contains(address))
}

/// 401 only asks for a login.
const fn is_refusal(status: u16) -> bool {
    status >= 400 && status != 401
}

fn is_failing(facts: &ServiceFacts) -> bool {
    let summary = &facts.summary;
    let is_down = summary.running == 0 && summary.desired > 0 && summary.tasks != Convergence::Converged;
    let update_state = summary.service.update_status.as_ref().map(|status| status.state);
    let is_paused = matches!(update_state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
        && summary.up_to_date < summary.desired;
    is_down || is_paused || facts.readiness.is_crash_looping
}
