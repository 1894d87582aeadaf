//! Services and their specs.

use serde::Serialize;

use super::error::{ApiError, Result, refuse_if};
use super::json::{Empty, Millis, Word, Words as _, is_default, model, non_default, words};
use super::task::{NetworkConfig, ResolveNetwork, TaskSpec};
use super::{Labels, Meta, Port, Version, annotations, convert_all};
use skep_base::types::Timestamp;
use skep_base::types::object::{self as stored, FailureAction, ResolutionMode, ServiceMode, UpdateOrder, UpdateState};
use skep_base::types::workload::ServiceSummary;
use skep_manager::orchestrator::update::was_left_unchanged;
use skep_manager::settings;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    #[serde(flatten)]
    meta: Meta,
    pub spec: ServiceSpec,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_spec: Option<ServiceSpec>,
    endpoint: Endpoint,
    #[serde(skip_serializing_if = "Option::is_none")]
    update_status: Option<UpdateStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_status: Option<ServiceStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_status: Option<JobStatus>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct UpdateStatus {
    state: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    started_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "is_default")]
    completed_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "is_default")]
    message: String,
}

#[derive(Serialize)]
pub struct ServiceStatus {
    #[serde(rename = "RunningTasks")]
    running: u64,
    #[serde(rename = "DesiredTasks")]
    desired: u64,
    #[serde(rename = "CompletedTasks")]
    completed: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct JobStatus {
    job_iteration: Version,
    #[serde(skip_serializing_if = "is_default")]
    last_execution: Option<Timestamp>,
}

model! {
    struct ServiceSpec {
        "Name" name: String,
        "Labels" labels: Option<Labels>,
        "TaskTemplate" task: TaskSpec,
        "Mode" mode: Mode,
        "UpdateConfig" update: Option<UpdateConfig>,
        "RollbackConfig" rollback: Option<UpdateConfig>,
        "Networks" networks: Vec<NetworkConfig>,
        "EndpointSpec" endpoint: Option<EndpointSpec>,
    }

    /// At most one of its fields is set.
    struct Mode {
        "Replicated" replicated: Option<Replicated>,
        "Global" global: Option<Empty>,
        "ReplicatedJob" replicated_job: Option<ReplicatedJob>,
        "GlobalJob" global_job: Option<Empty>,
    }

    struct Replicated {
        "Replicas" replicas: Option<u64>,
    }

    struct ReplicatedJob {
        "MaxConcurrent" max_concurrent: Option<u64>,
        "TotalCompletions" total_completions: Option<u64>,
    }

    struct UpdateConfig {
        "Parallelism" parallelism: Option<u64>,
        "Delay" delay: Millis,
        "FailureAction" failure_action: Word<FailureAction>,
        "Monitor" monitor: Millis,
        "MaxFailureRatio" max_failure_ratio: Option<f32>,
        "Order" order: Word<UpdateOrder>,
    }

    struct EndpointSpec {
        "Mode" mode: Word<ResolutionMode>,
        "Ports" ports: Vec<Port>,
    }

    struct Endpoint {
        "Spec" spec: Option<EndpointSpec>,
        "Ports" ports: Vec<Port>,
        "VirtualIPs" virtual_ips: Vec<VirtualIp>,
    }

    struct VirtualIp {
        "NetworkID" network_id: String,
        "Addr" addr: String,
    }
}

words! {
    FailureAction { "pause" Pause, "continue" Continue, "rollback" Rollback, }
    UpdateOrder { "stop-first" StopFirst, "start-first" StartFirst, }
    ResolutionMode { "vip" VirtualIp, "dnsrr" DnsRoundRobin, }
    UpdateState {
        "" Unknown, "updating" Updating, "paused" Paused, "completed" Completed, "rollback_started" RollbackStarted,
        "rollback_paused" RollbackPaused, "rollback_completed" RollbackCompleted,
    }
}

impl From<stored::Service> for Service {
    fn from(service: stored::Service) -> Self {
        let update_status = |status: stored::UpdateStatus| UpdateStatus {
            state: status.state.word(),
            started_at: status.started_at,
            completed_at: status.completed_at,
            message: status.message,
        };
        let job_status = |status: stored::JobStatus| JobStatus {
            job_iteration: Version { index: status.iteration },
            last_execution: status.last_execution,
        };
        let no_endpoint = || Endpoint { spec: Some(EndpointSpec::default()), ..Endpoint::default() };
        // Tools compare the two specs to learn whether their update changed something.
        let previous_spec =
            if was_left_unchanged(&service) { Some(service.spec.clone().into()) } else { service.previous_spec };
        Self {
            meta: Meta::new(service.id, service.meta),
            spec: service.spec.into(),
            previous_spec: previous_spec.map(|spec| (*spec).into()),
            endpoint: service.endpoint.map_or_else(no_endpoint, Endpoint::from),
            update_status: service.update_status.filter(|it| it.state != UpdateState::Unknown).map(update_status),
            service_status: None,
            job_status: service.job_status.map(job_status),
        }
    }
}

impl From<&ServiceSummary> for ServiceStatus {
    fn from(summary: &ServiceSummary) -> Self {
        // Docker counts the tasks that a job runs at once, and skep the completions that it needs.
        let desired = match summary.service.spec.mode {
            ServiceMode::ReplicatedJob { max_concurrent, .. } => non_default(max_concurrent).unwrap_or(summary.desired),
            ServiceMode::GlobalJob => summary.desired.saturating_sub(summary.completed),
            ServiceMode::Replicated { .. } | ServiceMode::Global => summary.desired,
        };
        Self { running: summary.running, desired, completed: summary.completed }
    }
}

impl From<stored::ServiceSpec> for ServiceSpec {
    fn from(spec: stored::ServiceSpec) -> Self {
        Self {
            name: spec.annotations.name,
            labels: Some(spec.annotations.labels),
            task: spec.task.into(),
            mode: spec.mode.into(),
            update: spec.update.map(UpdateConfig::from),
            rollback: spec.rollback.map(UpdateConfig::from),
            networks: convert_all(spec.networks),
            endpoint: spec.endpoint.map(EndpointSpec::from),
        }
    }
}

impl ServiceSpec {
    pub fn into_stored(mut self, resolve: &mut ResolveNetwork<'_>) -> Result<stored::ServiceSpec> {
        // `Networks` is the deprecated place, which counts only if the template has none.
        if self.task.networks.is_empty() {
            self.task.networks = self.networks;
        }
        refuse_if(self.task.attachment.is_some(), "NetworkAttachmentSpec", "a service cannot be an attachment")?;
        let endpoint = |it: EndpointSpec| stored::EndpointSpec {
            mode: it.mode.or_default(),
            ports: it.ports.into_iter().map(Port::into_stored).collect(),
        };
        Ok(stored::ServiceSpec {
            annotations: annotations(self.name, self.labels),
            task: self.task.into_stored(resolve)?,
            mode: self.mode.into_stored()?,
            update: self.update.map(UpdateConfig::into_stored),
            rollback: self.rollback.map(UpdateConfig::into_stored),
            networks: Vec::new(),
            endpoint: self.endpoint.map(endpoint),
        })
    }

    /// Fills in the absent parts, for `insertDefaults`.
    pub fn insert_defaults(&mut self) {
        if let Some(container) = &mut self.task.container {
            container.stop_grace_period.get_or_insert(Millis(10_000));
            container.dns.get_or_insert_default();
        }
        self.task.resources.get_or_insert_default();
        self.task.placement.get_or_insert_default();
        self.task.restart.get_or_insert_with(|| stored::RestartPolicy::default().into());
        // A job with update settings would be refused when the spec is posted back.
        if self.mode.replicated_job.is_none() && self.mode.global_job.is_none() {
            for config in [&mut self.update, &mut self.rollback] {
                *config = Some(settings::update_config(config.take().map(UpdateConfig::into_stored)).into());
            }
        }
    }
}

impl From<ServiceMode> for Mode {
    fn from(mode: ServiceMode) -> Self {
        let none = Self::default();
        match mode {
            ServiceMode::Replicated { replicas } => {
                Self { replicated: Some(Replicated { replicas: Some(replicas) }), ..none }
            }
            ServiceMode::Global => Self { global: Some(Empty {}), ..none },
            ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
                let job =
                    ReplicatedJob { max_concurrent: Some(max_concurrent), total_completions: Some(total_completions) };
                Self { replicated_job: Some(job), ..none }
            }
            ServiceMode::GlobalJob => Self { global_job: Some(Empty {}), ..none },
        }
    }
}

impl Mode {
    fn into_stored(self) -> Result<ServiceMode> {
        match (self.replicated, self.global, self.replicated_job, self.global_job) {
            (replicated, None, None, None) => {
                Ok(ServiceMode::Replicated { replicas: replicated.and_then(|it| it.replicas).unwrap_or(1) })
            }
            (None, Some(_), None, None) => Ok(ServiceMode::Global),
            (None, None, Some(job), None) => {
                let max_concurrent = job.max_concurrent.unwrap_or(1);
                let total_completions = job.total_completions.unwrap_or(max_concurrent);
                Ok(ServiceMode::ReplicatedJob { max_concurrent, total_completions })
            }
            (None, None, None, Some(_)) => Ok(ServiceMode::GlobalJob),
            _ => Err(ApiError::invalid("Mode: give only one service mode")),
        }
    }
}

impl From<stored::UpdateConfig> for UpdateConfig {
    fn from(config: stored::UpdateConfig) -> Self {
        Self {
            parallelism: Some(config.parallelism),
            delay: Millis(config.delay_ms),
            failure_action: config.failure_action.into(),
            // Zero would come back as the default of 5 s.
            monitor: Millis(config.monitor_ms.map_or(0, |ms| ms.max(1))),
            max_failure_ratio: Some(config.max_failure_ratio),
            order: config.order.into(),
        }
    }
}

impl UpdateConfig {
    fn into_stored(self) -> stored::UpdateConfig {
        stored::UpdateConfig {
            parallelism: self.parallelism.unwrap_or(0),
            delay_ms: self.delay.0,
            failure_action: self.failure_action.or_default(),
            monitor_ms: non_default(self.monitor.0),
            max_failure_ratio: self.max_failure_ratio.unwrap_or(0.0),
            order: self.order.or_default(),
        }
    }
}

impl From<stored::EndpointSpec> for EndpointSpec {
    fn from(spec: stored::EndpointSpec) -> Self {
        Self { mode: spec.mode.into(), ports: convert_all(spec.ports) }
    }
}

impl From<stored::Endpoint> for Endpoint {
    fn from(endpoint: stored::Endpoint) -> Self {
        // One virtual IP without an address fails Prometheus's whole discovery.
        let addressed = endpoint.virtual_ips.into_iter().filter(|it| !it.addr.is_empty());
        Self {
            spec: Some(endpoint.spec.into()),
            ports: convert_all(endpoint.ports),
            virtual_ips: addressed
                .map(|it| VirtualIp { network_id: it.network_id.to_string(), addr: it.addr })
                .collect(),
        }
    }
}
