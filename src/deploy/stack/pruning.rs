//! Handles a service that was renamed. A site serves until its successor is written, and a database never runs twice.

use super::Stack;
use super::step::{Action, Step};
use skep_base::types::Kind;
use skep_base::types::object::{PublishMode, Service, ServiceSpec};
use skep_base::types::workload::https::route;
use skep_manager::revisions::rollback::is_in_the_way;
use skep_manager::settings;
use skep_manager::volumes::written::{mounts, writes_to};

/// Moves the removal of each such service from the start of `steps` to just before the first write that needs its route
/// or its port. `deployed` has all services of the swarm.
pub(super) fn postpone_removals(steps: &mut Vec<Step>, stack: &Stack, deployed: &[Service]) {
    for old in deployed.iter().filter(|old| has_visitors(&old.spec)) {
        let is_removal =
            |step: &Step| step.kind == Kind::Service && step.action() == Action::Remove && step.id == Some(old.id);
        let is_successor = |step: &Step| step.written_spec().is_some_and(|new| is_in_the_way(&old.spec, new));
        let Some(removal_index) = steps.iter().position(is_removal) else { continue };
        let Some(successor_index) = steps.iter().position(is_successor) else { continue };
        if is_data_mounted_elsewhere(old, stack, deployed) {
            continue;
        }
        // The removal waits for what the successor waits for, such as a migration. The successor then follows at once.
        steps[removal_index].after = steps[successor_index].after.clone();
        let removal = steps.remove(removal_index);
        steps.insert(successor_index - 1, removal);
    }
}

fn has_visitors(spec: &ServiceSpec) -> bool {
    let has_ingress_port = settings::ports(spec).iter().any(|port| port.publish_mode == PublishMode::Ingress);
    has_ingress_port || route::is_routed(&spec.annotations.labels)
}

/// Returns whether another service mounts data to which `old` can write, before or after the deploy.
fn is_data_mounted_elsewhere(old: &Service, stack: &Stack, deployed: &[Service]) -> bool {
    let declared = stack.services.iter().map(|service| &service.spec);
    let others = deployed.iter().filter(|other| other.id != old.id).map(|other| &other.spec);
    declared.chain(others).flat_map(mounts).any(|mount| !mount.source.is_empty() && writes_to(&old.spec, &mount.source))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::plan::Existing;
    use crate::stack::tests::compose_stack;
    use crate::stack::{DeployPlan, Warnings};
    use skep_base::types::ObjectId;

    /// Returns the writes that rename the service `old`, which has these `keys`, to `new`. Both wait for a migration.
    fn check(keys: &str, successor_keys: &str) -> String {
        let plan = |name: &str, keys: &str, existing: &Existing| {
            let after_job = "depends_on: {job: {condition: service_completed_successfully}}";
            let services = format!("job: {{image: {name}}}, {name}: {{image: a, {after_job}, {keys}}}");
            let stack = compose_stack(&format!("volumes: {{data: {{}}}}\nservices: {{{services}}}"));
            DeployPlan::new(&stack, existing, true, &mut Warnings::default()).unwrap()
        };
        let mut existing = Existing::default();
        for (spec, id) in plan("old", keys, &existing).steps.iter().filter_map(Step::created).zip(1..) {
            existing.services.push(Service { id: ObjectId(id), spec: spec.clone(), ..Service::default() });
        }
        let mut writes = Vec::new();
        for step in plan("new", successor_keys, &existing).steps.iter().filter(|step| step.writes_service()) {
            let waits = if step.after.is_empty() { "" } else { " after the job" };
            writes.push(format!("{} {}{waits}", step.action().name(), step.name));
        }
        writes.join(", ")
    }

    const ROUTE: &str = "labels: {skep.route: 'shop.test:80'}";
    const PORT: &str = "ports: ['5432:5432']";
    const REMOVED_FIRST: &str = "remove s_old, update s_job, create s_new after the job";
    const REMOVED_LATE: &str = "update s_job, remove s_old after the job, create s_new after the job";

    #[test]
    fn a_renamed_site_serves_until_its_successor_is_written() {
        assert_eq!(check(ROUTE, ROUTE), REMOVED_LATE);
        assert_eq!(check(PORT, PORT), REMOVED_LATE);
        assert_eq!(check(&format!("{ROUTE}, volumes: ['data:/d']"), ROUTE), REMOVED_LATE);
    }

    #[test]
    fn a_renamed_database_is_removed_first_even_if_it_publishes_a_port() {
        let database = format!("{PORT}, volumes: ['data:/d']");
        assert_eq!(check(&database, &database), REMOVED_FIRST);
        assert_eq!(check(&database, &format!("{PORT}, volumes: ['data:/d:ro']")), REMOVED_FIRST);
    }

    #[test]
    fn a_service_without_visitors_or_without_a_successor_is_removed_first() {
        assert_eq!(check("init: true", "init: true"), REMOVED_FIRST);
        assert_eq!(check(ROUTE, "labels: {skep.route: 'blog.test:80'}"), REMOVED_FIRST);
    }
}
