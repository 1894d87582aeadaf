//! Decides how far a failed deploy is undone, so that the undo takes no working site down.
//!
//! Old code may fail on data that a job has migrated, and it fails for certain on a site that only the deploy has mended.
//! The undo then spares what works. A task can also migrate as it starts, which nothing shows. If the undo then breaks a
//! site, it is taken back.

use std::collections::BTreeSet;

use super::{Comparison, SiteFacts};
use crate::settings::dependencies;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route;

/// Returns whether the undo depends on what else works. A failed deploy must then first wait for its other services.
pub fn may_spare(comparison: &Comparison, stack: &[ServiceSpec], written: &BTreeSet<String>) -> bool {
    has_completed_job(comparison, stack, written) || !comparison.before.failing_sites.is_empty()
}

/// Returns whether one of the `written` services of the `stack` is a job that has run with the deploy, and has not failed.
fn has_completed_job(comparison: &Comparison, stack: &[ServiceSpec], written: &BTreeSet<String>) -> bool {
    let is_one_shot = |spec: &&ServiceSpec| spec.mode.is_job() && !spec.annotations.labels.contains_key(SCHEDULE.key);
    let mut jobs = stack.iter().filter(is_one_shot).map(|spec| &spec.annotations.name);
    jobs.any(|job| written.contains(job) && !comparison.is_lost(job))
}

/// Returns the services that the undo leaves as they are. They run, they serve no site that fails, and their former version
/// may not work.
pub fn spared(comparison: &Comparison, facts: &SiteFacts, written: &BTreeSet<String>) -> BTreeSet<String> {
    let mut behind_mended = BTreeSet::new();
    let mut behind_failing = BTreeSet::new();
    for (route, visit) in facts.visited() {
        let services = dependencies::behind_sites_of(&route.service, &facts.stack);
        if comparison.site_failure(&route.address, facts.probe_of(route), visit).is_some() {
            behind_failing.extend(services);
        } else if comparison.before.failing_sites.contains(&route.address) {
            behind_mended.extend(services);
        }
    }

    let has_migrated = has_completed_job(comparison, &facts.stack, written);
    let mut spared = BTreeSet::new();
    for spec in facts.stack.iter().filter(|spec| !spec.mode.is_job()) {
        let name = &spec.annotations.name;
        let works = !comparison.is_lost(name) && !comparison.ignored.contains(name) && !behind_failing.contains(name);
        if works && written.contains(name) && (has_migrated || behind_mended.contains(name)) {
            spared.insert(name.clone());
        }
    }
    spared
}

/// Returns the services that stay undone when an undo has broken a site of `service`, and is taken back. They are those
/// with other sites, because any service without a site may be one that the broken site needs.
pub fn stay_undone(service: &str, stack: &[ServiceSpec]) -> BTreeSet<String> {
    let needed = dependencies::behind_sites_of(service, stack);
    let routed = stack.iter().filter(|spec| route::is_routed(&spec.annotations.labels));
    routed.map(|spec| spec.annotations.name.clone()).filter(|name| !needed.contains(name)).collect()
}
