//! What a service's spec means: its defaults, its `skep.` labels, and when two specs run the same task.
//!
//! [`limits`] bounds its size, and [`warnings`] lists what a valid spec says without effect.

pub mod limits;
pub mod proxy_protocol;
pub mod warnings;

use std::collections::BTreeMap;

use jiff::tz::TimeZone;

use crate::base::types::labels::duration;
use crate::base::types::labels::schedule::{self, Schedule};
use crate::base::types::object::{
    ContainerSpec, PortConfig, PublishMode, RestartCondition, RestartPolicy, Runtime, Service, ServiceSpec, Task,
    TaskSpec, UpdateConfig,
};
use crate::base::types::workload::devices::{self, HostAccess};
use crate::base::types::workload::{docker_socket, drain, image, volumes};
use crate::base::types::{Code, Status};

/// The settings that the stored spec has no field for.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long a node may be down before its tasks are replaced; `u64::MAX` is never.
    pub disconnect_wait_ms: u64,
    /// How long a new task of an update may take to run.
    pub update_deadline_ms: u64,
    pub schedule: Option<Schedule>,
    time_zone: TimeZone,
    runs_at_creation: bool,
    pub proxy_protocol: Option<u8>,
    /// DNS lists its tasks before they are healthy.
    pub dns_lists_unready: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            disconnect_wait_ms: 0,
            update_deadline_ms: 600_000,
            schedule: None,
            time_zone: TimeZone::UTC,
            runs_at_creation: true,
            proxy_protocol: None,
            dns_lists_unready: false,
        }
    }
}

impl Settings {
    /// The error names the label.
    pub fn parse(labels: &BTreeMap<String, String>) -> Result<Self, String> {
        let mut settings = Self::default();
        for (key, value) in own_labels(labels) {
            settings.set(key, value).map_err(|why| format!("label {key:.80}: {why}"))?;
        }
        Ok(settings)
    }

    /// The settings of a stored spec. Each label is read alone: one that another version accepted and this one cannot read
    /// leaves the others in effect.
    pub fn of(spec: &ServiceSpec) -> Self {
        let mut settings = Self::default();
        for (key, value) in own_labels(&spec.annotations.labels) {
            let _ = settings.set(key, value);
        }
        settings
    }

    /// The first time of the schedule after `after_ms`.
    pub fn next_run_ms(&self, after_ms: u64) -> Option<u64> {
        self.schedule.as_ref()?.next_run_ms(after_ms, &self.time_zone)
    }

    /// Whether a job's first run is at a time of its schedule.
    pub const fn defers_first_run(&self) -> bool {
        self.schedule.is_some() && !self.runs_at_creation
    }

    /// Changes nothing if it fails.
    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match (key, value) {
            (WAIT_LABEL, _) => self.disconnect_wait_ms = duration::label_ms(value)?,
            (DEADLINE_LABEL, _) => {
                self.update_deadline_ms =
                    Some(duration::label_ms(value)?).filter(|ms| *ms > 0).ok_or("it must be above 0")?;
            }
            (proxy_protocol::LABEL, "v1") => self.proxy_protocol = Some(1),
            (proxy_protocol::LABEL, "v2") => self.proxy_protocol = Some(2),
            (proxy_protocol::LABEL, _) => return Err("it must be v1 or v2".to_owned()),
            ("skep.dns.unready", _) => self.dns_lists_unready = boolean(value)?,
            // Tasks carry this label, and `docker_socket` reads it.
            (docker_socket::LABEL, docker_socket::READ_ONLY) => {}
            (docker_socket::LABEL, _) => return Err("it must be read-only".to_owned()),
            (volumes::LABEL, volumes::PIN) => {}
            (volumes::LABEL, _) => return Err("it must be pin".to_owned()),
            // Tasks carry these labels.
            (drain::LABEL, _) => _ = drain::parse_ms(value)?,
            _ if devices::LABELS.contains(&key) => HostAccess::default().set(key, value)?,
            (SCHEDULE_LABEL, _) => self.schedule = Some(Schedule::parse(value)?),
            (TIME_ZONE_LABEL, _) => self.time_zone = schedule::time_zone(value)?,
            (RUN_AT_CREATION_LABEL, _) => self.runs_at_creation = boolean(value)?,
            _ => return Err("skep has no such setting".to_owned()),
        }
        Ok(())
    }
}

/// Refuses a label that a manager of the swarm's feature level cannot read. As leader, it would drop all of the settings.
pub fn check_level(labels: &BTreeMap<String, String>, feature_level: u32) -> Result<(), Status> {
    let of_devices = devices::LABELS.map(|label| (label, devices::LEVEL));
    let mut levels = LABEL_LEVELS.iter().copied().chain(of_devices);
    if let Some((label, level)) = levels.find(|(label, level)| labels.contains_key(*label) && feature_level < *level) {
        let message = format!("label {label} needs feature level {level}");
        return Err(Status::new(Code::FailedPrecondition, message).with_hint("upgrade every manager"));
    }
    let is_new = |(key, value): &(&str, &str)| is_duration_label(key) && !duration::is_read_at_level_3(value);
    match own_labels(labels).find(is_new).filter(|_| feature_level < SHARED_DURATIONS_LEVEL) {
        None => Ok(()),
        Some((key, _)) => {
            let message = format!("label {key}: this spelling needs feature level {SHARED_DURATIONS_LEVEL}");
            Err(Status::new(Code::FailedPrecondition, message)
                .with_hint("write whole numbers, such as 1h30m, or upgrade every manager"))
        }
    }
}

fn own_labels(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().filter(|(key, _)| key.starts_with("skep.")).map(|(key, value)| (key.as_str(), value.trim()))
}

fn boolean(value: &str) -> Result<bool, &'static str> {
    value.to_ascii_lowercase().parse().map_err(|_| "it must be true or false")
}

fn is_duration_label(key: &str) -> bool {
    matches!(key, WAIT_LABEL | DEADLINE_LABEL)
}

/// The feature level that has introduced each label, if it is above that of services.
const LABEL_LEVELS: &[(&str, u32)] = &[
    (docker_socket::LABEL, docker_socket::LEVEL),
    (volumes::LABEL, volumes::LEVEL),
    (drain::LABEL, drain::LEVEL),
    (TIME_ZONE_LABEL, 5),
    (RUN_AT_CREATION_LABEL, 5),
];
/// From this level on, labels take every duration that flags take.
const SHARED_DURATIONS_LEVEL: u32 = 4;
const WAIT_LABEL: &str = "skep.disconnect.wait";
const DEADLINE_LABEL: &str = "skep.update.deadline";
pub const SCHEDULE_LABEL: &str = "skep.schedule";
const TIME_ZONE_LABEL: &str = "skep.schedule.timezone";
const RUN_AT_CREATION_LABEL: &str = "skep.schedule.run-at-creation";
/// The labels, for hints.
pub const LABELS: &str = "skep.disconnect.wait=10m|never, skep.update.deadline=10m|never, skep.schedule='0 3 * * *', \
                          skep.schedule.timezone=Europe/Berlin, skep.schedule.run-at-creation=false, \
                          skep.proxy-protocol=v1|v2, skep.dns.unready=true, skep.docker-socket=read-only, \
                          skep.volumes=pin, skep.devices=/dev/A,/dev/B, skep.privileged=true, skep.shm-size=256m, \
                          skep.port-addresses=127.0.0.1:8080:80, skep.drain=30s";
/// The service labels that change the task itself, so that a change replaces it.
pub const TASK_LABELS: [&str; 6] = [
    drain::LABEL,
    docker_socket::LABEL,
    devices::DEVICES_LABEL,
    devices::PRIVILEGED_LABEL,
    devices::SHM_SIZE_LABEL,
    devices::PORT_ADDRESSES_LABEL,
];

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

/// Whether two specs differ at most in order, in defaults that are spelled out, and in registry credentials.
pub fn has_same_effect(left: &ServiceSpec, right: &ServiceSpec) -> bool {
    let effect = |spec: &ServiceSpec| {
        let (placement, endpoint) = (spec.task.placement.clone(), spec.endpoint.clone());
        let policies = (restart_policy(spec), update_config(spec.update), update_config(spec.rollback));
        (TaskTemplate::of(spec), spec.mode, policies, placement.unwrap_or_default(), endpoint.unwrap_or_default())
    };
    left.annotations.labels == right.annotations.labels && effect(left) == effect(right)
}

/// What a task runs, in a form that is equal when it is equal in effect.
///
/// Placement and restart policy are left out: the orchestrator applies them to tasks that exist. So are the published
/// numbers of ingress ports, which only the proxy uses.
#[derive(Debug, PartialEq)]
pub struct TaskTemplate {
    spec: TaskSpec,
    ports: Vec<PortConfig>,
    has_read_only_socket: bool,
    host_access: HostAccess,
    drain_limit_ms: Option<u64>,
    proxy_protocol: Option<u8>,
}

impl TaskTemplate {
    fn new(spec: &TaskSpec, ports: &[PortConfig], service_labels: &BTreeMap<String, String>) -> Self {
        let mut spec = TaskSpec { restart: None, placement: None, ..spec.clone() };
        if let Some(resources) = &mut spec.resources {
            drop_default(&mut resources.limits);
            drop_default(&mut resources.reservations);
        }
        drop_default(&mut spec.resources);
        drop_default(&mut spec.log_driver);
        spec.networks.sort_by_key(|network| network.target);
        for network in &mut spec.networks {
            network.aliases.sort();
            network.aliases.dedup();
        }
        if let Runtime::Container(container) = &mut spec.runtime {
            if container.image.ends_with(":latest") {
                container.image.truncate(container.image.len() - ":latest".len());
            }
            // Of two entries with one name the later one counts.
            let by_name: BTreeMap<&str, &String> = container.env.iter().map(|it| (env_name(it), it)).collect();
            container.env = by_name.into_values().cloned().collect();
            container.registry_auth = Default::default();
            container.stop_grace_period_ms.take_if(|ms| *ms == DEFAULT_STOP_GRACE_MS);
            container.init.take_if(|init| !*init);
            drop_default(&mut container.privileges);
            drop_default(&mut container.dns);
            if container.image == "host" {
                drop_process_defaults(container);
            }
            drop_default(&mut container.healthcheck);
            for list in [&mut container.groups, &mut container.capability_add, &mut container.capability_drop] {
                list.sort();
            }
            container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
            container.ulimits.sort_by(|a, b| a.name.cmp(&b.name));
            container.secrets.sort_by_cached_key(|it| it.target.as_ref().map(|target| target.name.clone()));
            container.configs.sort_by_cached_key(|it| it.target.as_ref().map(|target| target.name.clone()));
        }
        let seen_by_task = |port: &PortConfig| PortConfig {
            name: String::new(),
            published_port: if port.publish_mode == PublishMode::Host { port.published_port } else { 0 },
            ..port.clone()
        };
        let mut ports: Vec<PortConfig> = ports.iter().map(seen_by_task).collect();
        ports.sort();
        ports.dedup();
        Self {
            spec,
            ports,
            has_read_only_socket: docker_socket::is_read_only(service_labels),
            host_access: HostAccess::of(service_labels),
            drain_limit_ms: drain::limit_ms(service_labels),
            proxy_protocol: None,
        }
    }

    pub fn of(spec: &ServiceSpec) -> Self {
        let proxy_protocol = proxy_protocol::of_spec(spec);
        Self { proxy_protocol, ..Self::new(&spec.task, ports(spec), &spec.annotations.labels) }
    }

    pub fn of_task(task: &Task, service: &Service) -> Self {
        let ports = task.endpoint.as_ref().map_or(&[][..], |endpoint| &endpoint.spec.ports);
        let proxy_protocol = proxy_protocol::of_task(task, service);
        Self { proxy_protocol, ..Self::new(&task.spec, ports, &task.service_annotations.labels) }
    }

    /// If this template pins the tag of a task's image: whether the task runs that digest, and the rest of the template.
    pub fn is_pinning_of(&self, task: &Task, service: &Service) -> Option<bool> {
        let pinned = &self.spec.container()?.image;
        let digest = image::added_digest(&task.spec.container()?.image, pinned)?;
        let mut own = Self::of_task(task, service);
        if let Runtime::Container(container) = &mut own.spec.runtime {
            container.image.clone_from(pinned);
        }
        Some(image::runs(task, digest) == Some(true) && own == *self)
    }
}

/// A process has no image that could set these otherwise.
fn drop_process_defaults(container: &mut ContainerSpec) {
    if ["SIGTERM", "TERM", "15"].iter().any(|name| container.stop_signal.eq_ignore_ascii_case(name)) {
        container.stop_signal.clear();
    }
    if let Some(check) = &mut container.healthcheck {
        let times =
            [(&mut check.interval_ms, 30_000), (&mut check.timeout_ms, 30_000), (&mut check.start_interval_ms, 5000)];
        times.into_iter().filter(|(ms, default)| **ms == *default).for_each(|(ms, _)| *ms = 0);
        check.retries = if check.retries == 3 { 0 } else { check.retries };
    }
}

fn env_name(entry: &str) -> &str {
    entry.split('=').next().unwrap_or(entry)
}

fn drop_default<T: Default + PartialEq>(value: &mut Option<T>) {
    value.take_if(|value| *value == T::default());
}

const DEFAULT_MONITOR_MS: u64 = 5000;
const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::types::object::ResourceRequirements;

    fn parse(key: &str, value: &str) -> Result<Settings, String> {
        Settings::parse(&[(key.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn labels_are_read_and_an_unknown_or_malformed_one_is_an_error() {
        assert_eq!(parse("skep.disconnect.wait", "1m30s").map(|it| it.disconnect_wait_ms), Ok(90_000));
        assert_eq!(parse("skep.disconnect.wait", "never").map(|it| it.disconnect_wait_ms), Ok(u64::MAX));
        assert_eq!(parse("skep.schedule", "30 3 * * *").map(|it| it.next_run_ms(999)), Ok(Some(12_600_000)));
        assert!(parse("skeptic", "x").is_ok());
        for (key, value) in [
            ("skep.disconect.wait", "1m"),
            ("skep.disconnect.wait", "soon"),
            ("skep.update.deadline", "0s"),
            ("skep.schedule", "* * * * * *"),
            ("skep.schedule", "0 0 30 2 *"),
            (TIME_ZONE_LABEL, "Europe/Nowhere"),
            (TIME_ZONE_LABEL, "Etc/Unknown"),
            (TIME_ZONE_LABEL, "UTC+2"),
            (RUN_AT_CREATION_LABEL, "no"),
            ("skep.proxy-protocol", "v3"),
        ] {
            assert!(parse(key, value).is_err_and(|error| error.contains(key)), "{key}={value}");
        }
    }

    #[test]
    fn a_stored_label_that_cannot_be_read_leaves_the_others_in_effect() {
        let mut spec = ServiceSpec::default();
        let labels = [("skep.a", "x"), (WAIT_LABEL, "1s"), (DEADLINE_LABEL, "0")];
        spec.annotations.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let settings = Settings::of(&spec);
        assert_eq!((settings.disconnect_wait_ms, settings.update_deadline_ms), (1000, 600_000));
    }

    #[test]
    fn a_duration_that_older_managers_cannot_read_waits_for_the_level() {
        let is_allowed = |value: &str, level| check_level(&[(WAIT_LABEL.into(), value.into())].into(), level).is_ok();
        assert!(["1.5h", "1h 30m", "1M", "Never"].iter().all(|value| is_allowed(value, 3)));
        assert!(!is_allowed(".5h", 3) && is_allowed(".5h", 4));
    }

    #[test]
    fn a_label_that_older_managers_do_not_know_waits_for_its_level() {
        for &(label, level) in LABEL_LEVELS {
            let check = |level| check_level(&[(label.into(), "1s".into())].into(), level).map_err(|it| it.message);
            assert_eq!(check(level - 1), Err(format!("label {label} needs feature level {level}")));
            assert_eq!(check(level), Ok(()));
        }
    }

    #[test]
    fn order_and_defaults_do_not_change_a_template() {
        let template = |image: &str, env: &[&str], grace, resources| {
            let env = env.iter().map(|entry| (*entry).to_owned()).collect();
            let container =
                ContainerSpec { image: image.to_owned(), env, stop_grace_period_ms: grace, ..Default::default() };
            TaskTemplate::new(
                &TaskSpec { runtime: Runtime::Container(container.into()), resources, ..Default::default() },
                &[],
                &BTreeMap::new(),
            )
        };
        let plain = template("host", &["A=1", "B=2"], None, None);
        let spelled_out = Some(ResourceRequirements { limits: Some(Default::default()), ..Default::default() });
        assert_eq!(plain, template("host:latest", &["B=2", "A=0", "A=1"], Some(10_000), spelled_out));
        assert_ne!(plain, template("host", &["A=1", "B=2", "A=0"], None, None));
        assert_ne!(plain, template("host", &["A=1", "B=2"], Some(1000), None));
    }
}
