//! Compares each site and service with what it was before a change. This is the one rule of guarantee 23.
//!
//! | Before | After | Verdict |
//! |---|---|---|
//! | It worked, or it is new | It fails | It has got worse. The change fails at once. |
//! | It failed | It fails, and the change has touched it | The change goes on and stays, but is no success. |
//! | It failed | It fails, and the change has not touched it | It is not judged. |

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::procedure::Phase;
use super::{Fault, Goal, ServiceFacts, Target, Verdict};
use crate::settings::dependencies;
use skep_base::types::Revision;
use skep_base::types::object::{ServiceSpec, UpdateState};
use skep_base::types::workload::handover::Baseline;
use skep_base::types::workload::https::route;
use skep_base::types::workload::https::status::SiteVisit;
use skep_base::types::workload::readiness::Outage;

/// What a change is compared with, and which failures it has gone on from. The default knows of no earlier failure.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub before: Baseline,
    /// The services that the change creates, updates or removes, and those whose specs have never worked.
    pub changed: BTreeSet<String>,
    /// An undo restores as much as it can, and fails only if it breaks a site that works. Nothing fails its taking back.
    phase: Phase,
    /// The services that have failed, and are no longer waited for.
    lost: BTreeSet<String>,
    /// The unchanged services whose failures an outage excuses.
    pub(super) excused: BTreeSet<String>,
    /// The services with a task that has exited with 0, and so is no longer starting.
    pub(super) exited: BTreeSet<String>,
    /// While this is set, only these services are waited for.
    pub(super) focus: Option<BTreeSet<String>>,
    unmended: Option<Fault>,
    worse_services: BTreeSet<String>,
    /// The service of the first site that has got worse.
    worse_site: Option<String>,
    /// The address of a site that has failed before the change, and has worked at its last visit.
    pub(super) mended_site: Option<String>,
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
    pub fn new(phase: Phase, before: Baseline, changed: BTreeSet<String>) -> Self {
        Self { before, changed, phase, ..Self::default() }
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

    /// Returns the service of the first site that has got worse.
    pub fn worse_site(&self) -> Option<&str> {
        self.worse_site.as_deref()
    }

    pub(super) fn mended_site(&self) -> Option<&str> {
        self.mended_site.as_deref()
    }

    pub(super) fn has_got_worse(&self, service: &str) -> bool {
        self.worse_services.contains(service)
    }

    /// Returns whether the sites of `service` have nothing to wait for, because it has failed or a dependency has got worse.
    pub(super) fn has_lost_site_of(&self, service: &str, stack: &[ServiceSpec]) -> bool {
        self.is_lost(service) || dependencies::of(service, stack).iter().any(|name| self.has_got_worse(name))
    }

    /// Returns a number that grows when another service, or the first site, gets worse.
    pub(super) fn failure_count(&self) -> usize {
        self.worse_services.len() + usize::from(self.worse_site.is_some())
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

    /// Returns whether a wait leaves the service of `spec` out.
    pub(super) fn skips(&self, spec: &ServiceSpec) -> bool {
        let name = &spec.annotations.name;
        let is_out_of_focus = self.focus.as_ref().is_some_and(|focus| !focus.contains(name));
        // An undo runs no job.
        let is_held_job = self.phase != Phase::Deploy && spec.mode.is_job();
        is_out_of_focus || is_held_job || self.lost.contains(name) || self.excused.contains(name)
    }

    /// Returns the verdict on a service with a failed task or update. `spec` is the service's.
    pub(super) fn weigh_service(&mut self, fault: Fault, spec: &ServiceSpec) -> Verdict {
        // If the undo fails on a start-first site, the newer tasks go on serving. The visits pass, but two versions run.
        let routes = route::of(&spec.annotations.labels);
        let had_working_site = routes.iter().any(|route| self.before.working.contains_key(&route.address()));
        if self.phase == Phase::Undo && had_working_site && !self.before.failing_services.contains(&fault.service) {
            return self.weigh_site(fault, Before::Working);
        }
        self.give_up_on(fault)
    }

    /// Returns the verdict on a service that has not reached its goal, and is no longer waited for.
    pub(super) fn give_up_on(&mut self, fault: Fault) -> Verdict {
        self.lost.insert(fault.service.clone());
        if self.phase != Phase::Deploy || self.before.failing_services.contains(&fault.service) {
            return self.go_on_from(fault);
        }
        self.worse_services.insert(fault.service.clone());
        Verdict::Failed(fault)
    }

    /// Returns the verdict on the failure of a site that the change has touched.
    pub(super) fn weigh_site(&mut self, fault: Fault, before: Before) -> Verdict {
        let is_worse = match self.phase {
            Phase::Deploy => before != Before::Failing,
            Phase::Undo => before == Before::Working,
            Phase::TakeBack => false,
        };
        if !is_worse {
            return self.go_on_from(fault);
        }
        self.worse_site.get_or_insert_with(|| fault.service.clone());
        Verdict::Failed(fault)
    }

    /// Notes a failure that has made nothing worse.
    pub(super) fn go_on_from(&mut self, fault: Fault) -> Verdict {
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

/// 401 only asks for a login, and skep's own visits may have earned a 429.
const fn is_refusal(status: u16) -> bool {
    status >= 400 && status != 401 && status != 429
}

fn is_failing(facts: &ServiceFacts) -> bool {
    let summary = &facts.summary;
    // A task that runs between two crashes is worth going back to, unless `has_just_crashed` says that it will not last.
    let has_nothing_to_lose = facts.readiness.is_down && summary.running == 0 && facts.readiness.routine_exit.is_none();
    let update_state = summary.service.update_status.as_ref().map(|status| status.state);
    let is_paused = matches!(update_state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
        && summary.up_to_date < summary.desired;
    has_nothing_to_lose || is_paused || facts.readiness.has_just_crashed
}
