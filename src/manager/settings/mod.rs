//! What a service's spec means: its defaults, the feature level of its [`labels`], and when two specs run the same task.
//!
//! [`limits`] bounds its size, and [`warnings`] lists what a valid spec says without effect.

pub mod backup;
pub mod dependencies;
pub mod gaps;
pub mod limits;
pub mod proxy_protocol;
pub mod recipes;
pub mod routes;
pub mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::tz::TimeZone;
use serde_json::{Value, json};

use skep_base::types::labels::schedule::Schedule;
use skep_base::types::labels::{
    self, DISCONNECT_WAIT, JOB_TIMEOUT, Label, RUN_AT_CREATION, SCHEDULE, STOPPED, TIME_ZONE, UPDATE_DEADLINE, duration,
};
use skep_base::types::object::{
    ContainerSpec, PortConfig, PublishMode, RestartCondition, RestartPolicy, Runtime, Service, ServiceSpec, Task,
    TaskSpec, UpdateConfig,
};
use skep_base::types::workload::https::route;
use skep_base::types::workload::volumes::DIRECTORY_LABEL;
use skep_base::types::workload::{WORKLOAD_LEVEL, image};
use skep_base::types::{Code, Status};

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

/// Refuses a label that a manager of the swarm's feature level cannot read. As leader, it would drop all of the settings.
pub fn check_level(labels: &BTreeMap<String, String>, feature_level: u32) -> Result<(), Status> {
    // Below the level of services, the write as a whole is refused.
    let mut too_new = labels::ALL.iter().filter(|label| label.level > feature_level.max(WORKLOAD_LEVEL));
    if let Some(label) = too_new.find(|label| labels.keys().any(|key| label.has_key(key))) {
        let message = format!("label {} needs feature level {}", label.key, label.level);
        return Err(Status::new(Code::FailedPrecondition, message).with_hint("upgrade every manager"));
    }
    if feature_level < ROUTE_SPELLINGS_LEVEL
        && let Some(spelling) = route::texts(labels).find_map(|(_, text)| route::syntax::spelling_of_level_6(text))
    {
        let message = format!("{spelling} needs feature level {ROUTE_SPELLINGS_LEVEL}");
        return Err(Status::new(Code::FailedPrecondition, message).with_hint("upgrade every manager"));
    }
    routes::check_level(labels, feature_level)?;
    let is_new = |(_, value): &(&str, &str)| !duration::is_read_at_level_3(value);
    if feature_level < SHARED_DURATIONS_LEVEL
        && let Some((key, _)) = durations(labels).find(is_new)
    {
        let message = format!("label {key}: this spelling needs feature level {SHARED_DURATIONS_LEVEL}");
        return Err(Status::new(Code::FailedPrecondition, message)
            .with_hint("write whole numbers, such as 1h30m, or upgrade every manager"));
    }
    Ok(())
}

/// The keys and texts of the durations that may have the spellings of level 3.
fn durations(labels: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    [DISCONNECT_WAIT.key, UPDATE_DEADLINE.key, JOB_TIMEOUT.key]
        .into_iter()
        .filter_map(|key| Some((key, labels.get(key)?.trim())))
}

/// From this level on, labels take every duration that flags take.
const SHARED_DURATIONS_LEVEL: u32 = 4;
/// From this level on, managers read the spellings that [`route::syntax::spelling_of_level_6`] finds.
const ROUTE_SPELLINGS_LEVEL: u32 = 6;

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

/// Whether two specs differ at most in order, in defaults that are spelled out, and in registry credentials.
pub fn has_same_effect(left: &ServiceSpec, right: &ServiceSpec) -> bool {
    let effect = |spec: &ServiceSpec| {
        let placement = spec.task.placement.clone();
        let endpoint = spec.endpoint.clone();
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
    /// Those that it has only for routes.
    route_ports: BTreeSet<u32>,
    labels: Vec<TaskLabel>,
    /// Not among `labels`, because a task's copy of that label may be stale.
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
        let route_ports = ports.iter().filter(|it| routes::is_for_route(it)).map(|it| it.target_port).collect();
        let mut ports: Vec<_> = ports.iter().filter(|it| !routes::is_for_route(it)).map(seen_by_task).collect();
        ports.sort();
        ports.dedup();
        let mut task_labels = Vec::new();
        for row in labels::of_tasks() {
            for (key, text) in row.in_effect(service_labels) {
                task_labels.push(TaskLabel { row, key: key.to_owned(), text: text.to_owned() });
            }
        }
        Self { spec, ports, route_ports, labels: task_labels, proxy_protocol: None }
    }

    pub fn of(spec: &ServiceSpec) -> Self {
        let proxy_protocol = proxy_protocol::of_spec(spec);
        let route_ports = routes::unpublished_ports(spec);
        Self { proxy_protocol, route_ports, ..Self::new(&spec.task, ports(spec), &spec.annotations.labels) }
    }

    pub fn of_task(task: &Task, service: &Service) -> Self {
        let ports = task.endpoint.as_ref().map_or(&[][..], |endpoint| &endpoint.spec.ports);
        let proxy_protocol = proxy_protocol::of_task(task, service);
        Self { proxy_protocol, ..Self::new(&task.spec, ports, &task.service_annotations.labels) }
    }

    /// Whether a task with the template `own` need not be replaced. It may keep the port of a route that was removed.
    pub fn is_met_by(&self, own: &Self) -> bool {
        let Self { spec, ports, route_ports, labels, proxy_protocol } = self;
        (spec, ports, labels, proxy_protocol) == (&own.spec, &own.ports, &own.labels, &own.proxy_protocol)
            && route_ports.is_subset(&own.route_ports)
    }

    /// If this template pins the tag of a task's image: whether the task runs that digest, and the rest of the template.
    pub fn is_pinning_of(&self, task: &Task, service: &Service) -> Option<bool> {
        let pinned = &self.spec.container()?.image;
        let digest = image::added_digest(&task.spec.container()?.image, pinned)?;
        let mut own = Self::of_task(task, service);
        if let Runtime::Container(container) = &mut own.spec.runtime {
            container.image.clone_from(pinned);
        }
        Some(image::runs(task, digest) == Some(true) && self.is_met_by(&own))
    }
}

/// A label with its text. Two spellings of one value are equal.
struct TaskLabel {
    row: &'static Label,
    key: String,
    text: String,
}

impl PartialEq for TaskLabel {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key && self.row.reader.is_same(Some(&self.text), Some(&other.text))
    }
}

impl fmt::Debug for TaskLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.text)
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
        for (ms, default) in times {
            if *ms == default {
                *ms = 0;
            }
        }
        check.retries = if check.retries == 3 { 0 } else { check.retries };
    }
}

fn env_name(entry: &str) -> &str {
    entry.split('=').next().unwrap_or(entry)
}

fn drop_default<T: Default + PartialEq>(value: &mut Option<T>) {
    value.take_if(|value| *value == T::default());
}

/// Returns the fields in which two specs differ, by the names that `skep service inspect` shows.
pub fn changed_fields(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let image = |spec: &ServiceSpec| spec.task.container().map(|container| container.image.clone());
    let has_new_image = image(old) != image(new);
    let [old, new] = [old, new].map(|spec| if has_new_image { json!(without_origin(spec)) } else { json!(spec) });
    let mut changed = Vec::new();
    for (pointer, prefix) in CHANGE_GROUPS {
        let Some(Value::Object(fields)) = new.pointer(pointer) else { continue };
        for (key, value) in fields {
            let path = format!("{pointer}/{key}");
            if !CHANGE_GROUPS.iter().any(|(group, _)| group.starts_with(&path)) && old.pointer(&path) != Some(value) {
                changed.push(format!("{prefix}{key}"));
            }
        }
    }
    changed
}

/// Removes what a deploy notes beside an image: its name in the file, its platforms, and the checkout. Nobody has edited those.
fn without_origin(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.annotations.labels.remove("com.docker.stack.image");
    spec.annotations.labels.remove(DIRECTORY_LABEL);
    spec.task.placement.get_or_insert_default().platforms.clear();
    spec
}

/// The objects in a spec whose fields are compared one by one, each with the prefix of its field names.
const CHANGE_GROUPS: [(&str, &str); 4] =
    [("", ""), ("/annotations", "service_"), ("/task", ""), ("/task/runtime/container", "")];
const DEFAULT_MONITOR_MS: u64 = 5000;
const DEFAULT_STOP_GRACE_MS: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::api::FEATURE_LEVEL;
    use skep_base::types::labels::OnChange;
    use skep_base::types::object::ResourceRequirements;

    fn spec(key: &str, value: Option<&str>) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations.labels.extend(value.map(|value| (key.to_owned(), value.to_owned())));
        spec
    }

    fn parse(key: &str, value: &str) -> Result<Settings, String> {
        let spec = spec(key, Some(value));
        labels::check(&spec.annotations.labels).map(|()| Settings::of(&spec)).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn every_row_takes_its_example_and_explains_a_mistake() {
        for label in labels::ALL {
            let key = label.key;
            assert_eq!(labels::ALL.iter().filter(|other| other.key == key).count(), 1, "{key}");
            parse(key, label.example).expect(key);
            assert!(!label.reader.is_same(Some(label.example), None), "{key}");
            // Any text but none is a command.
            let mistake = if label.syntax.starts_with("COMMAND") { "" } else { "?" };
            let is_default_a_value = label.reader.check(label.default).is_ok() && !mistake.is_empty();
            assert!(!is_default_a_value || label.reader.is_same(Some(label.default), None), "{key}");
            assert!(parse(key, mistake).expect_err(key).contains(&format!("the syntax is {key}={}", label.syntax)));
            let misspelt = parse(&key[..key.len() - 1], label.example).expect_err(key);
            assert!(misspelt.contains(&format!("did you mean {key}?")), "{misspelt}");
        }
        assert!(parse("skep.colour", "x").is_err_and(|it| it.contains("no such setting") && !it.contains("you mean")));
    }

    #[test]
    fn a_label_replaces_tasks_exactly_if_its_row_says_so() {
        let ingress = PortConfig { publish_mode: PublishMode::Ingress, ..PortConfig::default() };
        for label in labels::ALL {
            let replaces = [vec![], vec![ingress.clone()]].map(|ports| {
                let [old, new] = [None, Some(label.example)].map(|value| {
                    let mut spec = spec(label.key, value);
                    spec.endpoint.get_or_insert_default().ports.clone_from(&ports);
                    TaskTemplate::of(&spec)
                });
                old != new
            });
            let needs_no_port = matches!(label.on_change, OnChange::Replaces | OnChange::ReplacesIfPortIsNew);
            let expected = [needs_no_port, label.on_change != OnChange::Keeps];
            assert_eq!(replaces, expected, "{}", label.key);
            assert!(label.node.is_none() || replaces[0], "{}: a node would keep its old copy", label.key);
        }
    }

    #[test]
    fn another_spelling_of_a_value_replaces_no_task() {
        for (key, value, same, different) in [
            ("skep.drain", "1m", Some(" 60s"), Some("61s")),
            ("skep.shm-size", "1k", Some("1024"), Some("1000")),
            ("skep.shm-size", "unreadable", None, Some("1k")),
            ("skep.privileged", "False", None, Some("true")),
            ("skep.devices", "/dev/a,/dev/b", Some("/dev/b:rwm, /dev/a"), Some("/dev/a")),
            ("skep.port-addresses", "[::1]:1:2", Some("[::1]:1:2/tcp"), Some("[::1]:1:2/udp")),
            ("skep.docker-socket", "unreadable", Some("read-only"), None),
        ] {
            let template = |value| TaskTemplate::of(&spec(key, value));
            assert_eq!(template(Some(value)), template(same));
            assert_ne!(template(Some(value)), template(different));
        }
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
            (TIME_ZONE.key, "Europe/Nowhere"),
            (TIME_ZONE.key, "Etc/Unknown"),
            (TIME_ZONE.key, "UTC+2"),
            (RUN_AT_CREATION.key, "no"),
            ("skep.proxy-protocol", "v3"),
        ] {
            assert!(parse(key, value).is_err_and(|error| error.contains(key)), "{key}={value}");
        }
    }

    #[test]
    fn a_stored_label_that_cannot_be_read_leaves_the_others_in_effect() {
        let mut spec = ServiceSpec::default();
        let labels = [("skep.a", "x"), (DISCONNECT_WAIT.key, "1s"), (UPDATE_DEADLINE.key, "0")];
        spec.annotations.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let settings = Settings::of(&spec);
        assert_eq!((settings.disconnect_wait_ms, settings.update_deadline_ms), (1000, 600_000));
    }

    #[test]
    fn a_duration_that_older_managers_cannot_read_waits_for_the_level() {
        let is_allowed =
            |value: &str, level| check_level(&[(DISCONNECT_WAIT.key.into(), value.into())].into(), level).is_ok();
        assert!(["1.5h", "1h 30m", "1M", "Never"].iter().all(|value| is_allowed(value, 3)));
        assert!(!is_allowed(".5h", 3) && is_allowed(".5h", 4));
    }

    #[test]
    fn a_route_that_older_managers_cannot_read_waits_for_the_level() {
        let is_allowed = |text: &str, level| {
            let labels = BTreeMap::from([("skep.route.extra".to_owned(), text.to_owned())]);
            check_level(&labels, level).is_ok()
        };
        let challenges = "host=a.test,port=80,path=/.well-known/acme-challenge/";
        assert!(!is_allowed(challenges, 5) && is_allowed(challenges, 6));
        assert!(is_allowed("host=a.test,port=80,path=/.well-known", 5));
        for switched_off in ["host=a.test,port=80,compress=false", "host=a.test,port=80,Sticky=FALSE"] {
            assert!(!is_allowed(switched_off, 5) && is_allowed(switched_off, 6), "{switched_off}");
        }
    }

    #[test]
    fn a_label_that_older_managers_do_not_know_waits_for_its_level() {
        for label in labels::ALL {
            let key = label.key;
            let level = label.level;
            let set = spec(key, Some(label.example)).annotations.labels;
            assert!((WORKLOAD_LEVEL..=FEATURE_LEVEL).contains(&level), "{key}");
            assert!(labels::node_levels(&set).eq(label.node), "{key}");
            let check = |level| check_level(&set, level).map_err(|it| it.message);
            if level > WORKLOAD_LEVEL {
                assert_eq!(check(level - 1), Err(format!("label {key} needs feature level {level}")));
            }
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
