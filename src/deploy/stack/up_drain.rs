//! Lets the services behind a site drain for as long as the site does.
//!
//! Entry nodes finish their requests before a routed task stops. They know nothing of the application behind a project's
//! own nginx, which would be stopped after 2 s in the middle of a request. So `skep up` gives it the label `skep.drain`.

use std::collections::{BTreeMap, BTreeSet};

use super::existing::is_on_overlay;
use super::plan::Existing;
use super::{NAMESPACE_LABEL, Stack};
use skep_base::types::labels::{DEPENDS_ON, DRAIN, UP};
use skep_base::types::object::{Annotations, ServiceSpec, UpdateOrder};
use skep_base::types::workload::https::{LONGEST_HOLD_MS, route};
use skep_manager::settings::TaskTemplate;
use skep_manager::settings::gaps::exclusive_mounts;

/// Adds the drain limit to `new`, which must be complete otherwise. `old` is the deployed spec.
///
/// A new limit replaces the tasks. So a deployed service gets its first one with a change that replaces them anyway.
pub(super) fn add_default(new: &mut ServiceSpec, old: Option<&ServiceSpec>, stack: &Stack, existing: &Existing) {
    let has_limit = |spec: &ServiceSpec| spec.annotations.labels.contains_key(DRAIN.key);
    if !UP.of(&new.annotations.labels) || has_limit(new) || new.mode.is_job() || !is_on_overlay(new) {
        return;
    }
    // A service that stops first has no task while it drains.
    let rollback_stops_first = new.rollback.is_some_and(|config| config.order == UpdateOrder::StopFirst);
    if !existing.gaps.starts_first(new) || rollback_stops_first {
        if let Some(old) = old
            && !exclusive_mounts(new).is_empty()
        {
            keep_while_tasks_stay(new, old, longest_drain_of_sites(&new.annotations.name, stack, existing));
        }
        return;
    }
    if old.is_some_and(|old| !has_limit(old) && TaskTemplate::of(new).is_met_by(&TaskTemplate::of(old))) {
        return;
    }
    if let Some(limit_ms) = longest_drain_of_sites(&new.annotations.name, stack, existing) {
        new.annotations.labels.insert(DRAIN.key.to_owned(), label_value(limit_ms));
    }
}

/// Keeps the default limit of a service whose data now makes it stop first, until a change replaces its tasks anyway.
/// Up to 0.8.0, a service with data on a file server started first, and so may have the limit.
fn keep_while_tasks_stay(new: &mut ServiceSpec, old: &ServiceSpec, default_ms: Option<u64>) {
    let Some(default) = default_ms.map(label_value) else { return };
    if old.annotations.labels.get(DRAIN.key) != Some(&default) {
        return;
    }
    new.annotations.labels.insert(DRAIN.key.to_owned(), default);
    if !TaskTemplate::of(new).is_met_by(&TaskTemplate::of(old)) {
        new.annotations.labels.remove(DRAIN.key);
    }
}

fn label_value(limit_ms: u64) -> String {
    format!("{}s", limit_ms.div_ceil(1000))
}

/// Returns the longest drain, in milliseconds, of the routed services that depend on `service`, also through others.
fn longest_drain_of_sites(service: &str, stack: &Stack, existing: &Existing) -> Option<u64> {
    // A deployed service counts even if this deploy leaves it out, as it does with an inactive profile.
    let mut members = BTreeMap::new();
    for deployed in &existing.services {
        let Annotations { name, labels, .. } = &deployed.spec.annotations;
        if labels.get(NAMESPACE_LABEL) == Some(&stack.name) {
            let dependencies: BTreeSet<String> = DEPENDS_ON.of(labels).into_keys().collect();
            members.insert(name.as_str(), (labels, dependencies));
        }
    }
    for declared in &stack.services {
        let Annotations { name, labels, .. } = &declared.spec.annotations;
        members.insert(name.as_str(), (labels, declared.after.keys().cloned().collect()));
    }

    let mut longest_ms = None;
    let mut visited = BTreeSet::new();
    let mut pending = vec![service];
    while let Some(dependency) = pending.pop() {
        for (name, (labels, dependencies)) in &members {
            if !dependencies.contains(dependency) || !visited.insert(*name) {
                continue;
            }
            pending.push(*name);
            if route::is_routed(labels) {
                let limit_ms = DRAIN.of(labels).unwrap_or(0).max(LONGEST_HOLD_MS);
                longest_ms = longest_ms.max(Some(limit_ms));
            }
        }
    }
    longest_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::existing::{SwarmProperties, adapt};
    use crate::stack::step::Operation;
    use crate::stack::tests::compose_stack;
    use crate::stack::{DeployPlan, Warnings};
    use skep_base::types::object::Service;

    const SITE: &str = "web: {image: w, labels: {skep.route: 'a.example.com:80'}, depends_on: [app]}";
    const FIRST: &str = "deploy: {update_config: {order: start-first}}";

    /// Deploys `app` beside `others`, and returns its drain limit in seconds and whether its tasks are replaced.
    fn up(existing: &mut Existing, app: &str, others: &str) -> (Option<u64>, bool) {
        let mut stack = compose_stack(&format!("services: {{app: {{image: a, {app}}}, {others}}}\nvolumes: {{v: }}"));
        stack.is_up = true;
        let warnings = &mut Warnings::default();
        adapt(&mut stack, &existing.services, &[], &SwarmProperties::default(), warnings).unwrap();
        let plan = DeployPlan::new(&stack, existing, false, warnings).unwrap();
        for step in &plan.steps {
            if let Operation::CreateService(new) | Operation::UpdateService(new) = &step.operation {
                existing.services.retain(|service| service.spec.annotations.name != step.name);
                existing.services.push(Service { spec: new.spec.clone(), ..Service::default() });
            }
        }
        let app = existing.services.iter().find(|service| service.spec.annotations.name == "s_app").unwrap();
        let limit_s = DRAIN.of(&app.spec.annotations.labels).map(|limit_ms| limit_ms / 1000);
        (limit_s, plan.steps.iter().any(|step| step.name == "s_app" && step.replaces_tasks))
    }

    #[test]
    fn only_a_dependency_that_starts_first_drains_as_long_as_its_site() {
        let check = |app: &str, others: &str| up(&mut Existing::default(), app, others).0;
        assert_eq!(check(FIRST, SITE), Some(30));
        let far = "web: {image: w, deploy: {labels: {skep.route: 'a.example.com:80', skep.drain: 150s}}, \
                   depends_on: [cache]}, cache: {image: c, depends_on: [app]}";
        assert_eq!(check(FIRST, far), Some(150));
        assert_eq!(check("deploy: {update_config: {order: start-first}, labels: {skep.drain: 1s}}", SITE), Some(1));
        assert_eq!(check("", SITE), None);
        assert_eq!(check(&format!("{FIRST}, volumes: ['v:/v']"), SITE), None);
        assert_eq!(check(FIRST, "worker: {image: w, depends_on: [app]}"), None);
    }

    #[test]
    fn a_service_of_an_earlier_version_gets_the_limit_with_its_next_new_tasks_and_keeps_it() {
        let existing = &mut Existing::default();
        up(existing, FIRST, SITE);
        for service in &mut existing.services {
            service.spec.annotations.labels.remove(DRAIN.key);
        }
        assert_eq!(up(existing, FIRST, SITE), (None, false));
        assert_eq!(up(existing, "deploy: {update_config: {order: start-first}, replicas: 2}", SITE), (None, false));
        let changed = format!("{FIRST}, command: new");
        assert_eq!(up(existing, &changed, SITE), (Some(30), true));
        assert_eq!(up(existing, &changed, SITE), (Some(30), false));
        assert_eq!(up(existing, &changed, ""), (Some(30), false));
    }

    #[test]
    fn a_service_that_now_stops_first_for_its_data_loses_the_limit_only_with_its_tasks() {
        let existing = &mut Existing::default();
        let app = "volumes: ['/nas:/v'], deploy: {labels: {skep.route: 'b.example.com:80', skep.volumes.shared: /v}}";
        // Version 0.8.0 has chosen this order by itself.
        let as_before = app.replace("deploy: {", "deploy: {update_config: {order: start-first}, ");
        assert_eq!(up(existing, &as_before, SITE).0, Some(30));
        assert_eq!(up(existing, app, SITE), (Some(30), false));
        assert_eq!(up(existing, app, SITE), (Some(30), false));
        assert_eq!(up(existing, &format!("{app}, command: new"), SITE), (None, true));
    }
}
