//! Detects a mistake under `labels:` that would run a scheduled job at once, or take a site offline.
//!
//! A key that begins with `skep.` has no effect among a container's labels, and usually gets only a warning. `skep up`
//! refuses such a key if it is new and would cause one of those two problems.

use std::collections::BTreeSet;

use super::{ServiceDefinition, Stack};
use skep_base::types::Status;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::https::route::{self, HttpRoute};

/// Checks for new `skep.*` keys among the container labels, where such keys have no effect.
///
/// A misplaced schedule of a job is an error. Any misplaced key is an error if the service also loses a route.
pub(super) fn check(stack: &Stack, existing: &[Service]) -> Result<(), Status> {
    let new_routes: BTreeSet<String> = stack.services.iter().flat_map(|service| addresses(&service.spec)).collect();
    for service in &stack.services {
        let name = &service.spec.annotations.name;
        let deployed = existing.iter().find(|deployed| deployed.spec.annotations.name == *name);
        let deployed_spec = deployed.map(|deployed| &deployed.spec);
        check_service(service, deployed_spec, &new_routes)?;
    }
    Ok(())
}

/// Checks one service for new `skep.*` keys among its container labels. `deployed_spec` is `None` for a new service.
/// `new_routes` has the addresses of all routes that the stack will have after the deploy.
fn check_service(
    service: &ServiceDefinition,
    deployed_spec: Option<&ServiceSpec>,
    new_routes: &BTreeSet<String>,
) -> Result<(), Status> {
    let spec = &service.spec;
    let declared_keys = ineffective_keys(spec);
    let deployed_keys = deployed_spec.map(ineffective_keys).unwrap_or_default();
    let added_keys: BTreeSet<&str> = declared_keys.difference(&deployed_keys).copied().collect();

    let is_unscheduled_job = spec.mode.is_job() && !spec.annotations.labels.contains_key(SCHEDULE.key);
    if is_unscheduled_job && added_keys.contains(SCHEDULE.key) {
        let why = "skep.schedule has no effect under labels, so the job would run at once";
        return Err(service.location.error(why).with_hint("move its labels skep.schedule* under deploy.labels"));
    }

    let deployed_routes = deployed_spec.map(addresses).unwrap_or_default();
    // A new ineffective key is probably a misspelling of the lost route's label.
    if let Some(lost_route) = deployed_routes.difference(new_routes).next()
        && let Some(key) = added_keys.first()
    {
        let why = format!("the route {lost_route} would be removed, and the new label {key:.80} has no effect");
        return Err(service.location.error(why).with_hint("write skep.route, or remove that label"));
    }
    Ok(())
}

/// Returns the host and path of each route of a spec.
fn addresses(spec: &ServiceSpec) -> BTreeSet<String> {
    route::of(&spec.annotations.labels).iter().map(HttpRoute::address).collect()
}

/// Returns the keys of the container's labels that look like settings of skep, and have no effect there.
fn ineffective_keys(spec: &ServiceSpec) -> BTreeSet<&str> {
    let Some(container) = spec.task.container() else { return BTreeSet::new() };
    let keys = container.labels.keys().map(String::as_str);
    keys.filter(|key| key.starts_with("skep.") && !key.starts_with("skep.stack.")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::tests::load;

    fn is_refused(before: &str, after: &str) -> bool {
        let read = |keys: &str| load(&[&format!("services: {{a: {{image: i, {keys}}}}}")]).unwrap().0;
        let old = Service { spec: read(before).services.remove(0).spec, ..Service::default() };
        check(&read(after), &[old]).is_err()
    }

    #[test]
    fn a_new_slip_is_refused_if_it_would_run_a_job_or_remove_a_route() {
        let job = "deploy: {mode: replicated-job}, labels: {skep.schedule: '@monthly'}";
        let routed = "labels: {skep.route: 'a.test:80'}";
        assert!(is_refused("", job) && is_refused(routed, "labels: {skep.rout: 'a.test:80'}"));
        assert!(!is_refused(job, job) && !is_refused(routed, ""));
    }
}
