//! Tasks and their specs.

use serde::Serialize;
use serde_json::Value;

use super::container::ContainerSpec;
use super::error::{ApiError, Result};
use super::json::{Millis, Word, is_default, model, words};
use super::network::TaskNetwork;
use super::{Driver, GenericResource, Labels, Meta, Platform, Port, Resources, Version, convert_all};
use skep_base::types::object::{self as stored, RestartCondition, Runtime, TaskState};
use skep_base::types::{NodeId, ObjectId, Timestamp};

/// The runtime of processes and containers.
pub const CONTAINER_RUNTIME: &str = "container";
const PLUGIN_RUNTIME: &str = "plugin";

/// Returns the id of the network with a name or id.
pub type ResolveNetwork<'a> = dyn FnMut(&str) -> Result<ObjectId> + 'a;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Task {
    #[serde(flatten)]
    meta: Meta,
    labels: Labels,
    spec: TaskSpec,
    #[serde(rename = "ServiceID", skip_serializing_if = "is_default")]
    service_id: Option<ObjectId>,
    #[serde(skip_serializing_if = "is_default")]
    slot: u64,
    #[serde(rename = "NodeID", skip_serializing_if = "is_default")]
    node_id: Option<NodeId>,
    status: TaskStatus,
    desired_state: Word<TaskState>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks_attachments: Vec<TaskNetwork>,
    #[serde(skip_serializing_if = "is_default")]
    generic_resources: Vec<GenericResource>,
    #[serde(skip_serializing_if = "is_default")]
    job_iteration: Option<Version>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaskStatus {
    timestamp: Timestamp,
    state: Word<TaskState>,
    message: String,
    #[serde(skip_serializing_if = "is_default")]
    err: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_status: Option<ContainerStatus>,
    port_status: PortStatus,
}

#[derive(Serialize)]
struct ContainerStatus {
    #[serde(rename = "ContainerID")]
    container_id: String,
    #[serde(rename = "PID")]
    pid: i32,
    #[serde(rename = "ExitCode")]
    exit_code: i32,
}

model! {
    struct PortStatus {
        "Ports" ports: Vec<Port>,
    }

    struct TaskSpec {
        "ContainerSpec" container: Option<ContainerSpec>,
        "PluginSpec" plugin: Value,
        "NetworkAttachmentSpec" attachment: Option<AttachmentSpec>,
        "Resources" resources: Option<ResourceRequirements>,
        "RestartPolicy" restart: Option<RestartPolicy>,
        "Placement" placement: Option<Placement>,
        "Networks" networks: Vec<NetworkConfig>,
        "LogDriver" log_driver: Option<Driver>,
        "ForceUpdate" force_update: Option<u64>,
        "Runtime" runtime: String,
    }

    struct AttachmentSpec {
        "ContainerID" container_id: String,
    }

    struct ResourceRequirements {
        "Limits" limits: Option<Limits>,
        "Reservations" reservations: Option<Resources>,
        "SwapBytes" swap_bytes: Option<i64>,
        "MemorySwappiness" memory_swappiness: Option<i64>,
    }

    struct Limits {
        "NanoCPUs" nano_cpus: i64,
        "MemoryBytes" memory_bytes: i64,
        "Pids" pids: i64,
    }

    struct RestartPolicy {
        "Condition" condition: Word<RestartCondition>,
        "Delay" delay: Option<Millis>,
        "MaxAttempts" max_attempts: Option<u64>,
        "Window" window: Option<Millis>,
    }

    struct Placement {
        "Constraints" constraints: Vec<String>,
        "Preferences" preferences: Vec<Preference>,
        "MaxReplicas" max_replicas: u64,
        "Platforms" platforms: Vec<Platform>,
    }

    struct Preference {
        "Spread" spread: Spread,
    }

    struct Spread {
        "SpreadDescriptor" descriptor: String,
    }

    struct NetworkConfig {
        "Target" target: String,
        "Aliases" aliases: Vec<String>,
        "DriverOpts" driver_options: Labels,
    }
}

words! {
    RestartCondition { "none" None, "on-failure" OnFailure, "any" Any, }
    TaskState {
        "new" New, "pending" Pending, "assigned" Assigned, "accepted" Accepted, "preparing" Preparing, "ready" Ready,
        "starting" Starting, "running" Running, "complete" Complete, "shutdown" Shutdown, "failed" Failed,
        "rejected" Rejected, "remove" Remove, "orphaned" Orphaned,
    }
}

impl Task {
    pub fn new(task: stored::Task, networks_attachments: Vec<TaskNetwork>) -> Self {
        let status = task.status;
        let container =
            |stored::ContainerStatus { container_id, pid, exit_code }| ContainerStatus { container_id, pid, exit_code };
        Self {
            meta: Meta::new(task.id, task.meta),
            // A task's own labels are the orchestrator's bookkeeping.
            labels: Labels::new(),
            spec: task.spec.into(),
            service_id: task.service_id,
            slot: task.slot,
            node_id: task.node_id,
            status: TaskStatus {
                timestamp: status.timestamp,
                state: status.state.into(),
                message: status.message,
                err: status.error,
                container_status: status.container.map(container),
                port_status: PortStatus { ports: convert_all(status.ports) },
            },
            desired_state: task.desired_state.into(),
            networks_attachments,
            generic_resources: convert_all(task.assigned_generic_resources),
            job_iteration: task.job_iteration.map(|index| Version { index }),
        }
    }
}

/// The value of `Runtime`, and of the filter `runtime`.
pub fn runtime_name(spec: &stored::TaskSpec) -> &str {
    match &spec.runtime {
        Runtime::Container(_) => CONTAINER_RUNTIME,
        Runtime::Attachment { .. } => "attachment",
        Runtime::Generic { kind, .. } => kind,
    }
}

impl From<stored::TaskSpec> for TaskSpec {
    fn from(spec: stored::TaskSpec) -> Self {
        let common = Self {
            runtime: runtime_name(&spec).to_owned(),
            resources: spec.resources.map(ResourceRequirements::from),
            restart: spec.restart.map(RestartPolicy::from),
            placement: spec.placement.map(Placement::from),
            networks: convert_all(spec.networks),
            log_driver: spec.log_driver.map(Driver::from),
            force_update: Some(spec.force_update),
            ..Self::default()
        };
        match spec.runtime {
            Runtime::Container(container) => Self { container: Some((*container).into()), ..common },
            Runtime::Attachment { container_id } => {
                Self { attachment: Some(AttachmentSpec { container_id }), ..common }
            }
            Runtime::Generic { kind, payload } if kind == PLUGIN_RUNTIME => {
                Self { plugin: serde_json::from_slice(&payload).unwrap_or_default(), ..common }
            }
            // The CLI crashes on a service without a ContainerSpec.
            Runtime::Generic { .. } => Self { container: Some(ContainerSpec::default()), ..common },
        }
    }
}

impl TaskSpec {
    pub fn into_stored(self, resolve: &mut ResolveNetwork<'_>) -> Result<stored::TaskSpec> {
        let runtime = match (self.runtime.as_str(), self.container, self.plugin) {
            ("" | CONTAINER_RUNTIME, Some(container), Value::Null) => {
                Runtime::Container(container.into_stored()?.into())
            }
            (PLUGIN_RUNTIME, None, plugin @ Value::Object(_)) => {
                Runtime::Generic { kind: self.runtime, payload: plugin.to_string().into_bytes() }
            }
            _ => {
                return Err(ApiError::invalid(
                    "TaskTemplate needs either a ContainerSpec with Runtime container, or a PluginSpec with Runtime plugin",
                ));
            }
        };
        let network = |network: NetworkConfig| {
            let NetworkConfig { target, aliases, driver_options } = network;
            let target = resolve(&target)?;
            Ok(stored::NetworkAttachmentConfig { target, aliases, addresses: Vec::new(), driver_options })
        };
        Ok(stored::TaskSpec {
            runtime,
            resources: self.resources.map(ResourceRequirements::into_stored).transpose()?,
            restart: self.restart.map(RestartPolicy::into_stored),
            placement: self.placement.map(Placement::into_stored),
            log_driver: self.log_driver.map(Driver::into_stored),
            networks: self.networks.into_iter().map(network).collect::<Result<_>>()?,
            force_update: self.force_update.unwrap_or(0),
            resource_references: Vec::new(),
        })
    }
}

impl From<stored::NetworkAttachmentConfig> for NetworkConfig {
    fn from(it: stored::NetworkAttachmentConfig) -> Self {
        Self { target: it.target.to_string(), aliases: it.aliases, driver_options: it.driver_options }
    }
}

impl From<stored::ResourceRequirements> for ResourceRequirements {
    fn from(resources: stored::ResourceRequirements) -> Self {
        let limits =
            |stored::ResourceLimits { nano_cpus, memory_bytes, pids }| Limits { nano_cpus, memory_bytes, pids };
        let reservations = |stored::ResourceReservations { nano_cpus, memory_bytes, generic }| Resources {
            nano_cpus,
            memory_bytes,
            generic: convert_all(generic),
        };
        Self {
            limits: resources.limits.map(limits),
            reservations: resources.reservations.map(reservations),
            swap_bytes: resources.swap_bytes,
            memory_swappiness: resources.memory_swappiness,
        }
    }
}

impl ResourceRequirements {
    fn into_stored(self) -> Result<stored::ResourceRequirements> {
        let limits =
            |Limits { nano_cpus, memory_bytes, pids }| stored::ResourceLimits { nano_cpus, memory_bytes, pids };
        let reservations = |Resources { nano_cpus, memory_bytes, generic }| -> Result<_> {
            let generic = generic.into_iter().map(GenericResource::into_stored).collect::<Result<_>>()?;
            Ok(stored::ResourceReservations { nano_cpus, memory_bytes, generic })
        };
        Ok(stored::ResourceRequirements {
            limits: self.limits.map(limits),
            reservations: self.reservations.map(reservations).transpose()?,
            swap_bytes: self.swap_bytes,
            memory_swappiness: self.memory_swappiness,
        })
    }
}

impl From<stored::RestartPolicy> for RestartPolicy {
    fn from(policy: stored::RestartPolicy) -> Self {
        Self {
            condition: policy.condition.into(),
            delay: Some(Millis(policy.delay_ms)),
            max_attempts: Some(policy.max_attempts),
            window: Some(Millis(policy.window_ms)),
        }
    }
}

impl RestartPolicy {
    fn into_stored(self) -> stored::RestartPolicy {
        stored::RestartPolicy {
            condition: self.condition.or_default(),
            delay_ms: self.delay.map_or(stored::RestartPolicy::default().delay_ms, |delay| delay.0),
            max_attempts: self.max_attempts.unwrap_or(0),
            window_ms: self.window.unwrap_or_default().0,
        }
    }
}

impl From<stored::Placement> for Placement {
    fn from(stored::Placement { constraints, preferences, platforms, max_replicas }: stored::Placement) -> Self {
        let preferences = preferences.into_iter().map(|descriptor| Preference { spread: Spread { descriptor } });
        let platforms =
            platforms.into_iter().map(|stored::Platform { architecture, os }| Platform { architecture, os });
        Self { constraints, preferences: preferences.collect(), max_replicas, platforms: platforms.collect() }
    }
}

impl Placement {
    fn into_stored(self) -> stored::Placement {
        let platform = |Platform { architecture, os }| stored::Platform { architecture, os };
        stored::Placement {
            constraints: self.constraints,
            preferences: self.preferences.into_iter().map(|preference| preference.spread.descriptor).collect(),
            platforms: self.platforms.into_iter().map(platform).collect(),
            max_replicas: self.max_replicas,
        }
    }
}
