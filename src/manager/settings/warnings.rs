//! What a valid spec says without effect. Flags, stack files and the Docker API all report it.
//!
//! These are warnings because Swarm or released versions accept such specs. A message names a field as the leader's refusals do,
//! and never shows the value of a variable.

use super::ports;
use crate::constraint::Key;
use skep_base::types::labels::{
    ALL, DISCONNECT_WAIT, DNS_UNREADY, DRAIN, JOB_TIMEOUT, PROXY_PROTOCOL, RUN_AT_CREATION, SCHEDULE, TIME_ZONE,
    UPDATE_DEADLINE, duration,
};
use skep_base::types::object::{
    ContainerSpec, FailureAction, GenericResource, HealthConfig, MountConsistency, MountKind, NetworkSpec, Protocol,
    PublishMode, RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, UpdateOrder,
};
use skep_base::types::workload::https::route;
use skep_base::types::workload::network::{HOST_NETWORK_ID, MTU_OPTION};
use skep_base::types::workload::tunnel;
use skep_base::types::workload::{docker_socket, volumes};

pub fn of_service(spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = Warnings::default();
    warnings.labels(spec);
    warnings.0.extend(super::backup::warnings(spec));
    warnings.policies(spec);
    warnings.task(spec);
    warnings.unsupported(spec);
    if let Some(container) = spec.task.container() {
        warnings.container(container);
        warnings.pinning(container, spec);
        if let Some(check) = &container.healthcheck {
            warnings.health(check, container.is_host());
        }
        if container.is_host() {
            warnings.process(container, spec);
        }
    }
    warnings.0
}

pub fn of_network(spec: &NetworkSpec) -> Vec<String> {
    let options = spec.driver.iter().flat_map(|driver| driver.options.keys());
    let unknown = options.filter(|key| ![MTU_OPTION, tunnel::OPTION].contains(&key.as_str()));
    let unknown =
        unknown.map(|key| format!("option {key:.80} has no effect: an overlay has only encrypted and {MTU_OPTION}"));
    let of_ipam = spec.ipam.iter().flat_map(|ipam| ipam.driver.options.keys());
    let is_turned_off = spec.driver.iter().any(|it| it.options.contains_key(tunnel::OPTION)) && !spec.is_encrypted();
    let plain = "option encrypted=false leaves the network plain, whereas Docker encrypts with any value";
    let open = "the network is attachable, so root on any node can join it although it is encrypted";
    unknown
        .chain((spec.attachable && spec.is_encrypted()).then(|| open.to_owned()))
        .chain(is_turned_off.then(|| plain.to_owned()))
        .chain(of_ipam.map(|key| format!("ipam-opt {key:.80} has no effect: the IPAM driver has none")))
        .collect()
}

/// A stored spec leaves the network `bridge` out, so the client that drops it gives this warning.
pub const BRIDGE_WITH_OTHERS: &str =
    "network bridge has no effect beside another network: a container is on it only if it has no other";

#[derive(Default)]
struct Warnings(Vec<String>);

impl Warnings {
    fn ignored_if(&mut self, is_ignored: bool, field: &str, why: &str) {
        if is_ignored {
            self.0.push(format!("{field:.120} has no effect: {why}"));
        }
    }

    fn labels(&mut self, spec: &ServiceSpec) {
        let labels = &spec.annotations.labels;
        let schedule = SCHEDULE.of(labels);
        for key in labels.keys() {
            let is_misspelt = !key.starts_with("skep.") && key.trim().to_ascii_lowercase().starts_with("skep.");
            self.ignored_if(is_misspelt, &format!("label {key:?}"), "a setting begins with skep. in lower case");
            if !is_misspelt && let Some(setting) = resembled_setting(key) {
                self.ignored_if(true, &format!("label {key:?}"), &format!("did you mean {setting}?"));
            }
        }
        for key in [DISCONNECT_WAIT.key, UPDATE_DEADLINE.key, JOB_TIMEOUT.key] {
            let Some(value) = labels.get(key) else { continue };
            self.0.extend(duration::surprise(value.trim()).map(|meaning| format!("label {key}: {meaning}")));
        }
        for label in [TIME_ZONE.key, RUN_AT_CREATION.key] {
            let is_unused = labels.contains_key(label) && schedule.is_none();
            self.ignored_if(is_unused, &format!("label {label}"), "the service has no label skep.schedule");
        }
        if schedule.is_some_and(|schedule| schedule.is_relaxed) {
            self.0.push(format!("label {}: no day matches both day fields, so it runs when one matches", SCHEDULE.key));
        }
        let has_deadline = labels.contains_key(UPDATE_DEADLINE.key);
        self.ignored_if(has_deadline && spec.mode.is_job(), "label skep.update.deadline", "a job has no updates");
        let has_timeout = labels.contains_key(JOB_TIMEOUT.key);
        self.ignored_if(has_timeout && !spec.mode.is_job(), "label skep.job.timeout", "the service is not a job");
        let is_proxied =
            ports(spec).iter().any(|it| it.publish_mode == PublishMode::Ingress && it.protocol == Protocol::Tcp);
        let why = "the service has no TCP port in ingress mode";
        self.ignored_if(PROXY_PROTOCOL.of(labels).is_some() && !is_proxied, "label skep.proxy-protocol", why);
        let has_overlay = spec.task.networks.iter().chain(&spec.networks).any(|it| it.target != HOST_NETWORK_ID);
        let why = "the service is on no overlay network";
        self.ignored_if(DNS_UNREADY.of(labels) && !has_overlay, "label skep.dns.unready", why);
        let is_routed = !route::ports(labels).is_empty();
        let is_balanced =
            is_proxied || is_routed || has_overlay && spec.task.container().is_some_and(|it| !it.is_host());
        let why = "the service has no TCP port in ingress mode, no route, and no containers on an overlay network";
        self.ignored_if(labels.contains_key(DRAIN.key) && !is_balanced, "label skep.drain", why);
        // A deploy chooses the update order of a routed service later, so `gaps` judges that.
        let update = (!is_routed).then(|| super::update_config(spec.update));
        for (what, config) in [("update", update), ("rollback", spec.rollback)] {
            let stops_first = config.is_some_and(|config| config.order == UpdateOrder::StopFirst);
            if stops_first && is_balanced && labels.contains_key(DRAIN.key) {
                self.0.push(format!(
                    "label skep.drain: with {what}-order stop-first, a slot has no task during the drain"
                ));
            }
        }
        let mut mounts = spec.task.container().into_iter().flat_map(|container| &container.mounts);
        let is_unused = docker_socket::is_read_only(labels) && !mounts.any(|it| matches!(it.kind, MountKind::Bind(_)));
        self.ignored_if(is_unused, "label skep.docker-socket", "the service does not mount /var/run/docker.sock");
    }

    fn pinning(&mut self, container: &ContainerSpec, spec: &ServiceSpec) {
        if !volumes::is_pinned_by_author(&spec.annotations.labels) {
            return;
        }
        let field = "label skep.volumes";
        let is_global = spec.mode.is_global();
        self.ignored_if(is_global, field, "the tasks of a global service never change their node");
        self.ignored_if(!is_global && !container.has_local_volume(), field, "the service has no local named volume");
        let labels = &spec.annotations.labels;
        let shared = container.local_volumes().find(|mount| {
            let is_meant = volumes::is_concurrent(labels, mount) || volumes::is_disposable(labels, mount);
            !mount.read_only && !is_meant && !mount.source.contains("{{")
        });
        if let (Some(mount), ServiceMode::Replicated { replicas: 2.. }) = (shared, spec.mode) {
            let name = &mount.source;
            let label = super::gaps::concurrent_label(spec, &[mount]);
            self.0.push(format!(
                "all replicas share the pinned volume {name:.80} on one node; if they should, as with uploads, add the \
                 label {label}; if not, {name:.80}-{{{{.Task.Slot}}}} gives each a new, empty volume"
            ));
        }
    }

    fn policies(&mut self, spec: &ServiceSpec) {
        let restart = spec.task.restart.unwrap_or_default();
        let never = restart.condition == RestartCondition::None;
        let why = "the restart condition is none";
        let has_delay = ![0, RestartPolicy::default().delay_ms].contains(&restart.delay_ms);
        self.ignored_if(never && has_delay, "restart-delay", why);
        self.ignored_if(never && restart.max_attempts > 0, "restart-max-attempts", why);
        let counts = !never && restart.max_attempts > 0;
        let why = if never { why } else { "the number of attempts has no limit" };
        self.ignored_if(restart.window_ms > 0 && !counts, "restart-window", why);
        for (what, config) in [("update", spec.update), ("rollback", spec.rollback)] {
            let Some(config) = config else { continue };
            let why = "parallelism 0 replaces all tasks at once";
            self.ignored_if(config.parallelism == 0 && config.delay_ms > 0, &format!("{what}-delay"), why);
            let is_ignored = config.failure_action == FailureAction::Continue && config.max_failure_ratio > 0.0;
            self.ignored_if(is_ignored, &format!("{what}-max-failure-ratio"), "the failure action is continue");
        }
    }

    fn task(&mut self, spec: &ServiceSpec) {
        let is_global = matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob);
        if is_global && let Some(placement) = &spec.task.placement {
            let why = "a global service has one task on each node";
            self.ignored_if(!placement.preferences.is_empty(), "placement-pref", why);
            // A limit of 1 keeps a start-first update from running two tasks on a node.
            self.ignored_if(placement.max_replicas > 1, "replicas-max-per-node", why);
        }
        let is_ignored = spec.task.log_driver.as_ref().is_some_and(|it| it.name == "none" && !it.options.is_empty());
        self.ignored_if(is_ignored, "log-opt", "the log driver is none");
        let is_ignored = spec.task.networks.iter().any(|it| it.target == HOST_NETWORK_ID && !it.aliases.is_empty());
        self.ignored_if(is_ignored, "alias", "the network host has no names");
    }

    /// What Swarm accepts too.
    fn unsupported(&mut self, spec: &ServiceSpec) {
        for text in spec.task.placement.iter().flat_map(|placement| &placement.preferences) {
            let why = "tasks spread only over node.labels.NAME and engine.labels.NAME";
            self.ignored_if(Key::of_preference(text).is_none(), &format!("placement-pref {text}"), why);
        }
        let reserved = spec.task.resources.iter().flat_map(|resources| &resources.reservations);
        for resource in reserved.flat_map(|reserved| &reserved.generic) {
            if let GenericResource::Named { kind, value } = resource {
                self.ignored_if(
                    true,
                    &format!("generic-resource {kind}={value}"),
                    "a service can ask only for a count",
                );
            }
        }
        for key in spec.task.networks.iter().chain(&spec.networks).flat_map(|it| it.driver_options.keys()) {
            self.ignored_if(true, &format!("driver-opt {key}"), "an attachment to a network has no options");
        }
    }

    fn container(&mut self, container: &ContainerSpec) {
        for key in container.labels.keys().filter(|key| key.starts_with("skep.")) {
            let why = "settings are labels of the service (--label, or deploy.labels)";
            self.ignored_if(true, &format!("container-label {key}"), why);
        }
        let secrets = container.secrets.iter().map(|it| ("secret", &it.secret_name, &it.target));
        let configs = container.configs.iter().map(|it| ("config", &it.config_name, &it.target));
        for (kind, name, target) in secrets.chain(configs) {
            if let Some(mode) = target.as_ref().map(|target| target.mode).filter(|mode| *mode > 0o777) {
                let given = format!("{kind} {name:.80}: mode 0{mode:o} (decimal {mode})");
                self.0.push(format!("{given} has bits above 0777, so the file gets 0{:o}", mode & 0o777));
            }
        }
        for mount in &container.mounts {
            let field = |name| format!("{name} of mount {}", mount.target);
            let has_consistency = mount.consistency != MountConsistency::Default;
            self.ignored_if(has_consistency, &field("consistency"), "it is an option of Docker Desktop");
            let is_tmpfs = matches!(mount.kind, MountKind::Tmpfs(_));
            self.ignored_if(is_tmpfs && !mount.source.is_empty(), &field("source"), "a tmpfs has none");
        }
    }

    /// A container without a test of its own has that of its image.
    fn health(&mut self, check: &HealthConfig, is_process: bool) {
        let is_tuned = HealthConfig { test: Vec::new(), ..check.clone() } != HealthConfig::default();
        let field = "the timing of the health check";
        match check.test.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => self.ignored_if(is_tuned && is_process, field, "the process has no health-cmd"),
            ["NONE", ..] => self.ignored_if(is_tuned, field, "the check is disabled"),
            ["CMD-SHELL", line] => {
                self.ignored_if(line.trim().is_empty(), "health-cmd", "a blank command always passes")
            }
            _ => {}
        }
    }

    fn process(&mut self, container: &ContainerSpec, spec: &ServiceSpec) {
        let has_labels =
            container.labels.keys().any(|key| !key.starts_with("com.docker.") && !key.starts_with("skep."));
        self.ignored_if(has_labels, "container-label", "a process has no container; label the service");
        let has_files = !container.secrets.is_empty() || !container.configs.is_empty();
        let published = ports(spec).iter().map(|port| port.target_port);
        let targets: Vec<_> = published.chain(super::routes::unpublished_ports(spec)).collect();
        for (name, _) in container.env.iter().filter_map(|entry| entry.split_once('=')) {
            let is_overridden = match name {
                "PORT" => !targets.is_empty(),
                "SKEP_SECRETS_DIR" | "SKEP_CONFIGS_DIR" => has_files,
                "SKEP_VOLUMES_DIR" => !container.mounts.is_empty(),
                _ => match name.strip_prefix("SKEP_PORT_") {
                    Some(target) => targets.iter().any(|port| port.to_string() == target),
                    None => PROCESS_VARIABLES.contains(&name),
                },
            };
            self.ignored_if(is_overridden, &format!("env {name}"), "skep sets this variable for a process");
        }
    }
}

/// The shim sets these for every process.
const PROCESS_VARIABLES: [&str; 9] = [
    "SKEP_HOST",
    "SKEP_NODE_ID",
    "SKEP_NODE_NAME",
    "SKEP_SCRATCH_DIR",
    "SKEP_SERVICE_ID",
    "SKEP_SERVICE_NAME",
    "SKEP_TASK_ID",
    "SKEP_TASK_NAME",
    "SKEP_TASK_SLOT",
];

/// The setting that `key` would be without a slip in its prefix. The leader refuses only the slips after the prefix.
fn resembled_setting(key: &str) -> Option<&'static str> {
    if key.starts_with("skep.") {
        return None;
    }
    let typed = key.to_ascii_lowercase().replace(['_', '-'], ".");
    // One slip changes the length by at most one, and leaves one end as it is. The distance is slow to compute.
    let may_be_near = |own: &&str| {
        own.len().abs_diff(typed.len()) <= 1 && (typed.starts_with('s') || own.bytes().last() == typed.bytes().last())
    };
    let is_near = |own: &&str| strsim::osa_distance(&own.replace('-', "."), &typed) <= 1;
    ALL.iter().map(|label| label.key).filter(may_be_near).find(is_near)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slip_in_the_prefix_of_a_setting_gets_a_warning() {
        let is_suggested = |key: &str| {
            let mut spec = ServiceSpec::default();
            spec.annotations.labels.insert(key.to_owned(), "read-only".to_owned());
            of_service(&spec).iter().any(|warning| warning.ends_with("did you mean skep.docker-socket?"))
        };
        assert_eq!(["skep-docker-socket", "skpe.docker-socket", "SKEP_DOCKER_SOCKET"].map(is_suggested), [true; 3]);
        assert_eq!(["skep.docker-socket", "acme.docker-socket"].map(is_suggested), [false; 2]);
    }
}
