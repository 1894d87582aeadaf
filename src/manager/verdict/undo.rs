//! Decides how far a failed deploy is undone, so that the undo takes no working site down.
//!
//! Old code may fail on data that a job has migrated, and it fails for certain on a site that only the deploy has mended.
//! The undo spares what serves such a site. A task can also migrate as it starts, which nothing shows. If the undo then
//! breaks a site, it is taken back.

use std::collections::BTreeSet;

use super::{Comparison, SiteFacts};
use crate::settings::dependencies;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route;

/// Returns whether the undo depends on which sites work. A failed deploy must then first wait for its other services.
pub fn may_spare(comparison: &Comparison, stack: &[ServiceSpec], written: &BTreeSet<String>) -> bool {
    has_run_job(stack, written) || !comparison.before.failing_sites.is_empty()
}

/// Returns whether one of the `written` services of the `stack` is a job that runs with the deploy.
fn has_run_job(stack: &[ServiceSpec], written: &BTreeSet<String>) -> bool {
    let is_one_shot = |spec: &ServiceSpec| spec.mode.is_job() && !spec.annotations.labels.contains_key(SCHEDULE.key);
    stack.iter().any(|spec| is_one_shot(spec) && written.contains(&spec.annotations.name))
}

/// Returns the services that the undo leaves as they are. They run, all their sites work, and one of those may not work
/// with the former version.
pub fn spared(comparison: &Comparison, facts: &SiteFacts, written: &BTreeSet<String>) -> BTreeSet<String> {
    let has_run_job = has_run_job(&facts.stack, written);
    let mut behind_endangered = BTreeSet::new();
    let mut behind_failing = BTreeSet::new();
    for (route, visit) in facts.visited() {
        let services = dependencies::behind_sites_of(&route.service, &facts.stack);
        if comparison.site_failure(&route.address, facts.probe_of(route), visit).is_some() {
            behind_failing.extend(services);
        } else if has_run_job || comparison.before.failing_sites.contains(&route.address) {
            behind_endangered.extend(services);
        }
    }

    let mut spared = BTreeSet::new();
    for spec in facts.stack.iter().filter(|spec| !spec.mode.is_job()) {
        let name = &spec.annotations.name;
        let serves_working_sites = behind_endangered.contains(name) && !behind_failing.contains(name);
        if serves_working_sites && written.contains(name) && !comparison.is_lost(name) {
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
