//! Adds the defaults of `skep up` to services. The label `skep.up` marks the services that have these defaults, so that
//! `stack deploy --compose` keeps them.

use std::collections::BTreeSet;

use super::convert::ComposeOptions;
use super::plan::DeployPlan;
use super::step::Action;
use super::{ServiceDefinition, Stack};
use skep_base::types::labels::{CONCURRENT_VOLUMES, DISCONNECT_WAIT, EXCLUSIVE, SCHEDULE, UP};
use skep_base::types::object::{PublishMode, Service, ServiceSpec, UpdateConfig, UpdateOrder};
use skep_base::types::workload::devices::HostAccess;
use skep_base::types::workload::https::route;
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{Kind, ObjectId};
use skep_manager::settings;
use skep_manager::settings::gaps::exclusive_mounts;

/// Adds the defaults of `skep up` to a service. It does so if the command is `skep up`, or if the deployed service
/// already has the defaults.
///
/// The main default is the update order start-first for a service with a route. Settings from the file always win.
pub(super) fn add_defaults(
    service: &mut ServiceDefinition,
    old: Option<&ServiceSpec>,
    compose_options: &ComposeOptions,
    is_up: bool,
) {
    let needs_one_machine = service.needs_one_machine();
    let spec = &mut service.spec;

    // Decide whether the service gets the defaults. The file can set the label itself.
    let had_defaults = old.is_some_and(|old| UP.of(&old.annotations.labels));
    if had_defaults || is_up {
        spec.annotations.labels.entry(UP.key.to_owned()).or_insert_with(|| true.to_string());
    }
    if !UP.of(&spec.annotations.labels) {
        return;
    }
    if !compose_options.has_disconnect_wait {
        spec.annotations.labels.remove(DISCONNECT_WAIT.key);
    }

    let file_sets_order = compose_options.has_update_order;
    if !file_sets_order && can_start_first(spec, old, needs_one_machine) {
        let one_at_a_time = UpdateConfig { parallelism: 1, ..UpdateConfig::default() };
        // Only the order is set. All other settings of the file's `update_config` are kept.
        spec.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..spec.update.unwrap_or(one_at_a_time) });
        // The file's `rollback_config` stays entirely as it is. Start-first is used only if the file has none.
        spec.rollback.get_or_insert(UpdateConfig { order: UpdateOrder::StartFirst, ..one_at_a_time });
    }
}

/// Returns whether an update of `spec` should start the new task before it stops the old one. `old` is the deployed
/// spec.
fn can_start_first(spec: &ServiceSpec, old: Option<&ServiceSpec>, needs_one_machine: bool) -> bool {
    // Only a service with a route starts first.
    if route::ports(&spec.annotations.labels).is_empty() {
        return false;
    }
    if spec.annotations.labels.contains_key(EXCLUSIVE.key) {
        return false;
    }
    // Two tasks on one node cannot share a port in host mode.
    if settings::ports(spec).iter().any(|port| port.publish_mode == PublishMode::Host) {
        return false;
    }
    // Two writers can destroy data wherever it lies, on a file server as on a node.
    if !exclusive_mounts(spec).is_empty() {
        return false;
    }
    // A service with data on its node starts first only if two tasks can run there at once.
    if spec.asks_to_pin_volume() || needs_one_machine {
        let must_stop_first = !can_overlap(spec) || keeps_stopping_first(old, spec);
        return !must_stop_first;
    }
    // A global service's data is not pinned, but its old and its new task always run on the same node.
    if spec.mode.is_global() {
        return can_overlap(spec);
    }
    true
}

/// Returns whether two tasks of a slot can run on one node at once.
fn can_overlap(spec: &ServiceSpec) -> bool {
    // Two tasks cannot both bind a port on one of the host's addresses.
    let binds_host_address = !HostAccess::of(&spec.annotations.labels).port_addresses.is_empty();
    spec.task.container().is_some() && !binds_host_address
}

/// Returns whether a service keeps the update order stop-first of its deployed spec `old`. The service keeps that
/// order until the new spec has the label [`CONCURRENT_VOLUMES`].
fn keeps_stopping_first(old: Option<&ServiceSpec>, new: &ServiceSpec) -> bool {
    old.is_some_and(|old| settings::update_config(old.update).order == UpdateOrder::StopFirst)
        && !new.annotations.labels.contains_key(CONCURRENT_VOLUMES.key)
}

/// Returns whether the service is a job that has completed. `skep up` repeats such a job only if a related service
/// changes: see `next_to_changes`.
pub(super) fn is_completed_job(summary: &ServiceSummary) -> bool {
    summary.service.spec.mode.is_job() && summary.tasks == Convergence::Converged
}

/// Returns the services to which `--force-recreate` gives new tasks. Scheduled jobs are left out, because a forced
/// update would run them.
pub(super) fn recreated(stack: &Stack, services: &[Service]) -> BTreeSet<ObjectId> {
    let mut unscheduled_names = BTreeSet::new();
    for service in &stack.services {
        let is_scheduled = SCHEDULE.of(&service.spec.annotations.labels).is_some();
        if !is_scheduled {
            unscheduled_names.insert(&service.spec.annotations.name);
        }
    }

    let mut ids = BTreeSet::new();
    for deployed in services {
        if unscheduled_names.contains(&deployed.spec.annotations.name) {
            ids.insert(deployed.id);
        }
    }
    ids
}

/// Returns the unchanged services that `depends_on` links to a changed service, in either direction. A service counts
/// as changed if the plan gives it new tasks.
///
/// For example, a migration job might have to run again although its own spec is unchanged. The job's database might
/// be new, or the files that the job reads might have changed.
pub(super) fn next_to_changes(stack: &Stack, plan: &DeployPlan) -> BTreeSet<ObjectId> {
    let service_steps: Vec<_> = plan.steps.iter().filter(|step| step.kind == Kind::Service).collect();
    let mut changed = BTreeSet::new();
    for step in &service_steps {
        if step.replaces_tasks || step.action() == Action::Create {
            changed.insert(&step.name);
        }
    }

    // Collect the dependencies of the changed services, and the services that depend on a changed one.
    let mut linked = BTreeSet::new();
    for service in &stack.services {
        let name = &service.spec.annotations.name;
        if changed.contains(name) {
            linked.extend(service.after.keys());
        }
        if service.after.keys().any(|dependency| changed.contains(dependency)) {
            linked.insert(name);
        }
    }

    let mut ids = BTreeSet::new();
    for step in service_steps {
        if linked.contains(&step.name)
            && !changed.contains(&step.name)
            && let Some(id) = step.id
        {
            ids.insert(id);
        }
    }
    ids
}
