//! What a service's spec means. This file has the labels that set timers, and the defaults of fields that a spec leaves out.
//!
//! | part | job |
//! |---|---|
//! | `template` | decides whether two specs run the same task |
//! | `changes` | names the fields in which two specs differ |
//! | `level` | refuses labels above the swarm's feature level |
//! | [`limits`] | bounds the size of a spec |
//! | [`restrictions`] | finds the restrictions that would have no effect |
//! | [`warnings`] | lists what a valid spec says without effect |

pub mod backup;
mod changes;
pub mod dependencies;
pub mod gaps;
mod level;
pub mod limits;
pub mod proxy_protocol;
pub mod recipes;
pub mod restrictions;
pub mod routes;
mod template;
#[cfg(test)]
mod tests;
pub mod warnings;

use jiff::tz::TimeZone;

pub use self::changes::changed_fields;
pub use self::level::check_level;
pub use self::template::{Pinning, TaskTemplate, has_same_effect};
use skep_base::types::labels::schedule::Schedule;
use skep_base::types::labels::{
    DISCONNECT_WAIT, JOB_TIMEOUT, RUN_AT_CREATION, SCHEDULE, STOPPED, TIME_ZONE, UPDATE_DEADLINE,
};
use skep_base::types::object::{
    PortConfig, RestartCondition, RestartPolicy, Service, ServiceSpec, TaskSpec, UpdateConfig,
};

/// The labels that set the orchestrator's timers, parsed once for all tasks of a service.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long a node may be down before its tasks are replaced; `u64::MAX` is never.
    pub disconnect_wait_ms: u64,
    /// How long a new task of an update may take to run.
    pub update_deadline_ms: u64,
    /// How long a task of a job may run; `u64::MAX` is for ever.
    pub job_timeout_ms: u64,
    pub schedule: Option<Schedule>,
    /// It runs no task, whatever its mode says.
    pub is_stopped: bool,
    time_zone: TimeZone,
    runs_at_creation: bool,
}

impl Settings {
    pub fn of(spec: &ServiceSpec) -> Self {
        let labels = &spec.annotations.labels;
        Self {
            disconnect_wait_ms: DISCONNECT_WAIT.of(labels),
            update_deadline_ms: UPDATE_DEADLINE.of(labels),
            job_timeout_ms: JOB_TIMEOUT.of(labels),
            schedule: SCHEDULE.of(labels),
            is_stopped: STOPPED.of(labels),
            time_zone: TIME_ZONE.of(labels),
            runs_at_creation: RUN_AT_CREATION.of(labels),
        }
    }

    /// The first time of the schedule after `after_ms`.
    pub fn next_run_ms(&self, after_ms: u64) -> Option<u64> {
        self.schedule.as_ref()?.next_run_ms(after_ms, &self.time_zone)
    }

    /// Names the next time of the schedule in its own zone, such as `2027-01-01 06:00 CET`.
    pub fn describe_next_run(&self, now_ms: u64) -> Option<String> {
        let at_ms = i64::try_from(self.next_run_ms(now_ms)?).ok()?;
        let local = jiff::Timestamp::from_millisecond(at_ms).ok()?.to_zoned_datetime(self.time_zone.clone());
        Some(local.strftime("%Y-%m-%d %H:%M %Z").to_string())
    }

    /// Whether both have the same times in the same zone.
    pub fn has_same_schedule(&self, other: &Self) -> bool {
        self.schedule == other.schedule && self.time_zone.iana_name() == other.time_zone.iana_name()
    }

    /// Whether a job's first run is at a time of its schedule.
    pub const fn defers_first_run(&self) -> bool {
        self.schedule.is_some() && !self.runs_at_creation
    }
}

/// How tasks are replaced, with Docker's defaults where the spec has none.
pub fn update_config(config: Option<UpdateConfig>) -> UpdateConfig {
    let config = config.unwrap_or(UpdateConfig { parallelism: 1, ..UpdateConfig::default() });
    UpdateConfig { monitor_ms: config.monitor_ms.or(Some(DEFAULT_MONITOR_MS)), ..config }
}

/// A job never restarts a task that completed.
pub fn restart_policy(spec: &ServiceSpec) -> RestartPolicy {
    let policy = spec.task.restart.unwrap_or_default();
    match policy.condition {
        RestartCondition::Any if spec.mode.is_job() => {
            RestartPolicy { condition: RestartCondition::OnFailure, ..policy }
        }
        _ => policy,
    }
}

/// The ports that a spec asks for.
pub fn ports(spec: &ServiceSpec) -> &[PortConfig] {
    spec.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports)
}

/// Returns the ports that the service's last change has added.
pub fn new_ports(service: &Service) -> impl Iterator<Item = &PortConfig> {
    let former_ports = service.previous_spec.as_deref().map(ports).unwrap_or_default();
    ports(&service.spec).iter().filter(|port| !former_ports.contains(port))
}

/// Returns how long a new task and its site may take to start: until the end of the spec's start period and retries, or
/// else its update deadline.
pub fn start_limit_ms(spec: &ServiceSpec) -> u64 {
    start_period_ms(&spec.task).unwrap_or_else(|| UPDATE_DEADLINE.of(&spec.annotations.labels))
}

/// Returns the start period of the spec's health check with the retries that follow it, if the spec has a start period.
pub fn start_period_ms(spec: &TaskSpec) -> Option<u64> {
    let container = spec.container().filter(|container| container.has_health_check())?;
    let start_period_ms = container.healthcheck.as_ref()?.start_period_ms;
    (start_period_ms > 0).then(|| start_period_ms.saturating_add(retries_ms(spec)))
}

/// Returns the time that the retries of the spec's health check take. The defaults are Docker's.
pub fn retries_ms(spec: &TaskSpec) -> u64 {
    let check = spec.container().and_then(|container| container.healthcheck.as_ref());
    let interval_ms = check.map(|check| check.interval_ms).filter(|ms| *ms > 0).unwrap_or(30_000);
    let retries = check.map(|check| check.retries).filter(|count| *count > 0).unwrap_or(3);
    interval_ms.saturating_mul(retries.into())
}

const DEFAULT_MONITOR_MS: u64 = 5000;
