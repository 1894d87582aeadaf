//! Compares each site and service with what it was before a change. This is the one rule of guarantee 23.
//!
//! | Before | After | Verdict |
//! |---|---|---|
//! | It worked, or it is new | It fails | It has got worse. The change fails at once, and is undone. |
//! | It failed | It fails, and the change has touched it | The change goes on and stays, but is no success. |
//! | It failed | It fails, and the change has not touched it | It is not judged. |

use std::collections::BTreeSet;

use super::{Fault, Goal, ServiceFacts, Target, Verdict};
use crate::revisions::rollback::has_failed_update;
use skep_base::types::Revision;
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

    /// Goes on after the deploy has failed, to find out what the other services and the sites come to.
    pub const fn go_on(&mut self) {
        self.is_lenient = true;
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

    /// Says why the site fails, if it does. A site that has turned from a page to a refusal fails too. 401 only asks for
    /// a login.
    pub(super) fn site_failure(&self, address: &str, probe: Option<&String>, visit: &SiteVisit) -> Option<String> {
        if visit.failure.is_some() || self.site_before(address, probe) != Before::Working {
            return visit.failure.clone();
        }
        let former_status = (*self.before.working.get(address)?)?;
        let status = visit.status?;
        let is_refused = former_status < 400 && status >= 400 && status != 401;
        is_refused.then(|| format!("it answers {status} instead of {former_status}"))
    }

    /// Returns an outage that has begun during the change. It excuses a failure.
    pub(super) fn new_outage<'a>(&self, outages: &'a [Outage]) -> Option<&'a Outage> {
        outages.iter().find(|outage| !self.before.outages.contains(&outage.service))
    }
}

fn is_failing(facts: &ServiceFacts) -> bool {
    let summary = &facts.summary;
    let is_down = summary.running == 0 && summary.desired > 0 && summary.tasks != Convergence::Converged;
    // An update that the swarm has rolled back has left the specs that worked.
    let is_paused = has_failed_update(&summary.service) && summary.up_to_date < summary.desired;
    is_down || is_paused || facts.readiness.is_crash_looping
}
