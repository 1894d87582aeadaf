//! Decides how far a failed deploy is undone, so that the undo takes no working site down.
//!
//! Old code may fail on data that a job has migrated, so after a job the undo spares what serves a working site. A task
//! can also migrate as it starts, which nothing shows. If the undo then breaks a site, it is taken back.

use std::collections::BTreeSet;

use super::{Comparison, SiteFacts};
use crate::settings::dependencies;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route;

/// Returns whether one of the `written` services of the `stack` is a job that runs with the deploy.
pub fn has_run_job(stack: &[ServiceSpec], written: &BTreeSet<String>) -> bool {
    let is_one_shot = |spec: &ServiceSpec| spec.mode.is_job() && !spec.annotations.labels.contains_key(SCHEDULE.key);
    stack.iter().any(|spec| is_one_shot(spec) && written.contains(&spec.annotations.name))
}

/// Returns the services that the undo leaves as they are: after a job, those that run and whose sites all work.
pub fn spared(comparison: &Comparison, facts: &SiteFacts, written: &BTreeSet<String>) -> BTreeSet<String> {
    if !has_run_job(&facts.stack, written) {
        return BTreeSet::new();
    }
    let mut behind_working = BTreeSet::new();
    let mut behind_failing = BTreeSet::new();
    for (route, visit) in facts.visited() {
        let works = comparison.site_failure(&route.address, facts.probe_of(route), visit).is_none();
        let services = if works { &mut behind_working } else { &mut behind_failing };
        services.extend(dependencies::behind_sites_of(&route.service, &facts.stack));
    }

    let mut spared = BTreeSet::new();
    for spec in facts.stack.iter().filter(|spec| !spec.mode.is_job()) {
        let name = &spec.annotations.name;
        let serves_working_sites = behind_working.contains(name) && !behind_failing.contains(name);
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
