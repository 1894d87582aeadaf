//! Plans the writes that return a stack to one of its revisions. A command and the leader use the same plan.
//!
//! Not here: reading the swarm, and the order of the restores (`rollback_steps`).

use std::collections::{BTreeMap, BTreeSet};

use crate::defaults;
use crate::settings::{self, TaskTemplate, changed_fields};
use crate::volumes::written::shares_data;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{
    Annotations, Network, RestartCondition, Secret, Service, ServiceSpec, Task, TaskState, UpdateState,
};
use skep_base::types::workload::https::route;
use skep_base::types::workload::one_off::is_run_only;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory, comparable};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{Code, Kind, ObjectId, Status};

/// The label that marks a secret which was made from a mount. Its value is the mount's path within the project.
pub const MOUNTED_FROM_LABEL: &str = "skep.stack.mounted-from";

pub struct RollbackPlan<'a> {
    /// The services that the revision lacks, and that hold a port, a route or data which a restored service needs.
    pub removed_first: Vec<&'a Service>,
    pub restores: Vec<Restore<'a>>,
    /// The other services that the revision lacks. Services that are not yet rolled back might still use them.
    pub removed_last: Vec<&'a Service>,
    /// The ways in which the rollback could do harm, each described in a phrase for the user.
    pub risks: Vec<String>,
    pub warnings: Vec<String>,
}

/// One service of the revision.
pub struct Restore<'a> {
    pub spec: ServiceSpec,
    /// The name of each network in `spec.task.networks`.
    pub networks: Vec<String>,
    pub deployed: Option<&'a ServiceSummary>,
    /// The names of the fields in which `spec` differs from the deployed spec.
    pub fields: Vec<String>,
}

/// The present state of the swarm.
#[derive(Default)]
pub struct SwarmSnapshot {
    pub services: Vec<ServiceSummary>,
    pub networks: Vec<Network>,
    pub secrets: Vec<Secret>,
    pub configs: BTreeMap<ObjectId, Annotations>,
    /// The stack's tasks, also those that have ended.
    pub tasks: Vec<Task>,
    /// The volumes and paths that a failed deploy has added, and in which the restored specs have no data.
    pub unneeded_volumes: BTreeSet<String>,
    /// The volumes and paths whose data is rolled back too.
    pub restored_data: Vec<String>,
    /// The services that must be stopped (`true`) or started (`false`) afterwards. Any other stays as it is now.
    pub stops: BTreeMap<String, bool>,
}

impl SwarmSnapshot {
    /// Returns the tasks of a service whose programs have ever started.
    pub(super) fn started_tasks(&self, service: &str) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(move |task| {
            let state = task.status.state;
            task.service_annotations.name == service && state >= TaskState::Starting && state != TaskState::Rejected
        })
    }
}

impl<'a> RollbackPlan<'a> {
    /// Plans the rollback to the revision `to`, whose services have the given `specs`.
    pub fn new(
        history: &StackHistory,
        to: u64,
        specs: Vec<RevisionSpec>,
        present: &'a SwarmSnapshot,
    ) -> Result<Self, Status> {
        let planner = RollbackPlanner { history, to, present };
        let mut restores = Vec::new();
        let mut warnings = Vec::new();
        for stored in specs {
            let is_namesake =
                |summary: &&ServiceSummary| name(&summary.service.spec).eq_ignore_ascii_case(name(&stored.spec));
            let deployed = present.services.iter().find(is_namesake);
            restores.push(planner.restore(stored, deployed, &mut warnings)?);
        }

        let mut leaving: Vec<&Service> = present.services.iter().map(|summary| &summary.service).collect();
        leaving.retain(|old| planner.is_own(old) && !restores.iter().any(|new| new.name() == name(&old.spec)));
        // Such a service is in no revision, and its removal would end the commands that run from it.
        leaving.retain(|old| !is_run_only(&old.spec));
        let mut risks = Vec::new();
        for restore in restores.iter().filter(|restore| restore.is_write()) {
            risks.extend(planner.risks(&restore.spec, restore.deployed.map(|summary| &summary.service.spec), &leaving));
        }
        let (removed_first, removed_last) =
            leaving.into_iter().partition(|old| restores.iter().any(|new| is_in_the_way(&old.spec, &new.spec)));
        Ok(Self { removed_first, restores, removed_last, risks, warnings })
    }
}

impl Restore<'_> {
    pub fn name(&self) -> &str {
        name(&self.spec)
    }

    /// Returns whether the service must be created or updated.
    pub fn is_write(&self) -> bool {
        !self.fields.is_empty() || self.deployed.is_none_or(|deployed| has_failed_update(&deployed.service))
    }

    pub fn stops_tasks(&self) -> bool {
        let keeps_tasks =
            |old: &ServiceSummary| TaskTemplate::of(&self.spec).is_met_by(&TaskTemplate::of(&old.service.spec));
        self.is_write() && !self.deployed.is_none_or(keeps_tasks)
    }
}

/// Compares the specs of one revision with the present state of the swarm.
pub(super) struct RollbackPlanner<'a> {
    pub history: &'a StackHistory,
    /// The number of the revision to return to.
    pub to: u64,
    pub present: &'a SwarmSnapshot,
}

impl RollbackPlanner<'_> {
    fn is_own(&self, service: &Service) -> bool {
        service.spec.annotations.labels.get(STACK_LABEL) == Some(&self.history.stack)
    }

    /// Turns a stored spec into a service to write. It fails if a network, secret or config of the spec was removed.
    fn restore<'s>(
        &self,
        stored: RevisionSpec,
        deployed: Option<&'s ServiceSummary>,
        warnings: &mut Vec<String>,
    ) -> Result<Restore<'s>, Status> {
        let RevisionSpec { mut spec, networks, had_login, .. } = stored;
        let service_name = name(&spec).to_owned();

        // A network may have been created anew since the revision, so its present id is looked up by its name.
        for (attachment, network_name) in spec.task.networks.iter_mut().zip(&networks) {
            let Some(network) = self.present.networks.iter().find(|network| network.name() == network_name) else {
                return Err(self.removed_error(&service_name, Kind::Network, network_name));
            };
            attachment.target = network.id;
        }
        self.check_secrets_and_configs(&spec)?;

        let must_stop = self.present.stops.get(&service_name).copied();
        let Some(summary) = deployed else {
            if must_stop == Some(true) {
                spec.annotations.labels.insert(STOPPED.key.to_owned(), true.to_string());
            }
            // A revision stores no registry login. Only a service that still exists can keep its login.
            if had_login {
                warnings.push(format!(
                    "{service_name} comes back without its registry login; `skep service update --with-registry-auth \
                     {service_name}` adds it"
                ));
            }
            return Ok(Restore { spec, networks, deployed, fields: Vec::new() });
        };
        let old = &summary.service;
        if !self.is_own(old) || old.spec.mode.name() != spec.mode.name() {
            let why = format!("the service {service_name} exists with another mode, or in another stack");
            let hint = format!("remove it first: `skep service rm {service_name}`");
            return Err(Status::new(Code::AlreadyExists, why).with_hint(hint));
        }

        defaults::keep(&old.spec, &mut spec);
        let mut fields = changed_fields(&comparable(&old.spec), &spec);
        let is_one_shot = self.is_one_shot(&spec, summary);
        // The counter of forced updates is not rolled back, because changing the counter would replace the tasks.
        spec.task.force_update = old.spec.task.force_update;
        // A failed service is restarted even if its spec is unchanged. The bad revision might have caused the failure,
        // and nothing else would start the service again.
        if fields.is_empty() && !has_failed_update(old) && !is_one_shot && is_given_up(summary) {
            spec.task.force_update += 1;
            fields.push("force_update".to_owned());
        }

        let is_stopped = STOPPED.of(&old.spec.annotations.labels);
        if must_stop.is_some_and(|must_stop| must_stop != is_stopped) {
            fields.push("stopped".to_owned());
        }

        let mut restore = Restore { spec, networks, deployed, fields };
        if must_stop.unwrap_or(is_stopped) {
            restore.spec.annotations.labels.insert(STOPPED.key.to_owned(), true.to_string());
        } else if is_one_shot && restore.is_write() {
            restore.spec.annotations.labels.insert(STOPPED.key.to_owned(), true.to_string());
            warnings.push(format!("{service_name} has run once already, and stays stopped until the next deploy"));
        }
        Ok(restore)
    }

    /// Returns whether the `restored` spec is of a service that runs once and exits, such as one that seeds a database.
    /// Compose has no setting for that, so only the service's former tasks can tell.
    fn is_one_shot(&self, restored: &ServiceSpec, deployed: &ServiceSummary) -> bool {
        let always_restarts = settings::restart_policy(restored).condition == RestartCondition::Any;
        if !restored.is_of_compose() || restored.mode.is_job() || always_restarts || deployed.service.is_server() {
            return false;
        }
        let tasks: Vec<&Task> = self.present.started_tasks(name(restored)).collect();
        // A program that had to be stopped was meant to keep running, even if a broken version of it exits with 0.
        let was_stopped = tasks.iter().any(|task| task.status.state == TaskState::Shutdown);
        let has_completed = tasks.iter().any(|task| {
            let as_service = ServiceSpec { task: task.spec.clone(), ..ServiceSpec::default() };
            task.status.state == TaskState::Complete && comparable(&as_service).task == restored.task
        });
        has_completed || (deployed.is_done() && !was_stopped)
    }

    /// Checks that all secrets and configs of `spec` still exist, including those of its routes.
    fn check_secrets_and_configs(&self, spec: &ServiceSpec) -> Result<(), Status> {
        if let Some(container) = spec.task.container() {
            for reference in &container.secrets {
                if self.secret(reference.secret_id).is_none() {
                    return Err(self.removed_error(name(spec), Kind::Secret, &reference.secret_name));
                }
            }
            for reference in &container.configs {
                if !self.present.configs.contains_key(&reference.config_id) {
                    return Err(self.removed_error(name(spec), Kind::Config, &reference.config_name));
                }
            }
        }
        for (kind, data_name) in route::data(&spec.annotations.labels) {
            let exists = match kind {
                Kind::Secret => self.secret_named(&data_name).is_some(),
                _ => self.present.configs.values().any(|config| config.name.eq_ignore_ascii_case(&data_name)),
            };
            if !exists {
                return Err(self.removed_error(name(spec), kind, &data_name));
            }
        }
        Ok(())
    }

    /// Returns the error for a service of the revision that needs an `object` which no longer exists.
    fn removed_error(&self, service: &str, kind: Kind, object: &str) -> Status {
        unusable(format!("{service} has the {kind} {object} in revision {}, and that was removed", self.to))
    }
}

/// Returns whether the service's last update was paused or rolled back. Any write clears that status.
pub fn has_failed_update(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused | UpdateState::RollbackCompleted))
}

/// Returns whether a service has no running task, and its restart policy starts none. For a job it returns false.
fn is_given_up(summary: &ServiceSummary) -> bool {
    summary.running == 0 && matches!(summary.tasks, Convergence::Failed { .. }) && !summary.service.spec.mode.is_job()
}

/// Returns whether `old` has a port, a route or data that `new` needs.
pub fn is_in_the_way(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    holds_port(old, new) || holds_route(old, new) || shares_data(old, new)
}

/// Returns whether `old` publishes, or might publish, a port number that `new` needs.
fn holds_port(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let old_ports: BTreeSet<_> = settings::ports(old).iter().map(|port| port.published_port).collect();
    let new_ports: BTreeSet<_> = settings::ports(new).iter().map(|port| port.published_port).collect();
    // The published port 0 means that the manager has chosen the number, which could be any number that `new` needs.
    let might_hold_port = old_ports.contains(&0) && !new_ports.is_empty();
    might_hold_port || !old_ports.is_disjoint(&new_ports)
}

/// Returns whether `old` has a route with the same host and path as a route of `new`.
fn holds_route(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let new_routes = route::of(&new.annotations.labels);
    for old_route in route::of(&old.annotations.labels) {
        if new_routes.iter().any(|new_route| new_route.host == old_route.host && new_route.path == old_route.path) {
            return true;
        }
    }
    false
}

pub(super) fn name(spec: &ServiceSpec) -> &str {
    &spec.annotations.name
}

/// Returns the error for a revision to which the stack cannot return.
pub fn unusable(why: String) -> Status {
    Status::new(Code::FailedPrecondition, why).with_hint("choose another revision with --to, or deploy the older files")
}
