//! Decides whether two specs run the same task, so that a change without effect replaces none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{ports, proxy_protocol, restart_policy, routes, update_config};
use skep_base::types::labels::{self, Label};
use skep_base::types::object::{ContainerSpec, PortConfig, PublishMode, Runtime, Service, ServiceSpec, Task, TaskSpec};
use skep_base::types::workload::image;
use skep_base::types::workload::volumes::given;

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
    pub(super) fn new(spec: &TaskSpec, ports: &[PortConfig], service_labels: &BTreeMap<String, String>) -> Self {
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
            given::unmount(container);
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

    /// Compares a task with this template, if the template has added a digest to the tag of that task's image.
    /// Returns `None` for any other task.
    pub fn pinning_of(&self, task: &Task, service: &Service) -> Option<Pinning> {
        let pinned = &self.spec.container()?.image;
        let digest = image::added_digest(&task.spec.container()?.image, pinned)?;
        let mut own = Self::of_task(task, service);
        if let Runtime::Container(container) = &mut own.spec.runtime {
            container.image.clone_from(pinned);
        }
        let is_met = image::runs(task, digest) == Some(true) && self.is_met_by(&own);
        Some(if is_met { Pinning::Met } else { Pinning::Unmet })
    }
}

/// How a task that was created with a bare tag relates to a template that pins this tag to a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinning {
    /// The task already runs that digest, and meets the rest of the template.
    Met,
    Unmet,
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

const DEFAULT_STOP_GRACE_MS: u64 = 10_000;
