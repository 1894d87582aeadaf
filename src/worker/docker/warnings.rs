//! Names the settings of a task that have no effect on its node. They become part of its status message. Does no I/O.

use std::net::IpAddr;

use serde_json::Value;

use super::mounts::as_bind;
use super::spec::{self, Setting};
use crate::base::types::object::{ContainerSpec, HealthConfig, MountKind, Task};
use crate::base::types::workload::network::HOST_NETWORK;

/// `has_health_check`: the spec or the image has a command for it.
pub fn of_spec(task: &Task, spec: &ContainerSpec, setting: &Setting<'_>, has_health_check: bool) -> Vec<String> {
    let (engine, resources) = (setting.engine, task.spec.resources.clone().unwrap_or_default());
    let has_memory_limit = resources.limits.is_some_and(|limits| limits.memory_bytes > 0);
    let selinux = spec.privileges.as_ref().and_then(|it| it.selinux.as_ref());
    let log_options = task.log_driver.iter().chain(&task.spec.log_driver).flat_map(|driver| driver.options.keys());
    let mut warnings = Vec::new();
    let mut warn = |applies: bool, setting: &str, why: &str| {
        let warning = format!("{setting:.80} is ignored: {why}");
        if applies && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    };
    let has_swap_limit = resources.swap_bytes.is_some_and(|bytes| bytes >= 0);
    warn(has_swap_limit && !has_memory_limit, "memory-swap", "it needs limit-memory");
    let has_timing = spec.healthcheck.as_ref().is_some_and(|it| it.test.is_empty() && *it != HealthConfig::default());
    warn(has_timing && !has_health_check, "the health check", "neither the service nor the image has a command for it");
    let has_label = selinux.is_some_and(|it| !it.disable && *it != Default::default());
    warn(has_label && !engine.info.has_selinux, "the SELinux label", "the engine does not use SELinux");
    for option in log_options.filter(|_| engine.is_podman) {
        let is_known = ["max-size", "path", "tag"].contains(&option.as_str());
        warn(!is_known, &format!("log-opt {option}"), "Podman does not support it");
    }
    for (label, value) in spec::own_labels(task, setting.node) {
        warn(
            spec.labels.get(label).is_some_and(|it| *it != value),
            &format!("container label {label}"),
            "skep sets it",
        );
    }
    for line in &spec.hosts {
        warn(line.split_whitespace().count() < 2, &format!("host {line}"), "it needs an address and a name");
    }
    for server in spec.dns.iter().flat_map(|dns| &dns.nameservers) {
        let address = server.split_once('%').map_or(server.as_str(), |(address, _zone)| address);
        warn(address.parse::<IpAddr>().is_err(), &format!("dns {server}"), "it is not an IP address");
    }
    for config in &spec.configs {
        warn(config.target.is_none(), &format!("config {}", config.config_name), "it has no target");
    }
    for port in spec::ports(task).iter().filter(|port| setting.plan.mode == HOST_NETWORK && spec::is_fixed(port)) {
        let why = format!("on the network host the container listens on {} itself", port.target_port);
        warn(port.published_port != port.target_port, &format!("published port {}", port.published_port), &why);
    }
    for mount in &spec.mounts {
        let of_mount = |option: &str| format!("{option} of {}", mount.target);
        match &mount.kind {
            MountKind::Tmpfs(_) => warn(!mount.source.is_empty(), &of_mount("the source"), "a tmpfs has none"),
            MountKind::Volume(volume) if engine.is_podman => {
                let why = "Podman supports it only for a named volume";
                warn(volume.no_copy && as_bind(mount, engine).is_none(), &of_mount("volume-nocopy"), why);
                warn(mount.source.is_empty() && !volume.labels.is_empty(), &of_mount("volume-label"), why);
            }
            _ => {}
        }
    }
    warnings
}

/// Compares the `HostConfig` that was asked for with the container's. An engine drops a limit that it cannot apply.
pub fn of_limits(wanted: &Value, found: &Value) -> Option<String> {
    let count = |ulimits: &Value| ulimits.as_array().map_or(0, Vec::len);
    let is_dropped = |field: &str| match (field, &wanted[field], &found[field]) {
        ("Ulimits", wanted, found) => count(found) < count(wanted),
        ("MemorySwappiness", wanted, found) => !wanted.is_null() && wanted != found,
        // Podman rounds it.
        ("NanoCpus", wanted, found) => wanted.as_i64() > Some(0) && found.as_i64() <= Some(0),
        (_, wanted, found) => wanted.as_i64().is_some_and(|limit| limit != 0) && wanted != found,
    };
    let dropped: Vec<&str> = LIMITS.into_iter().filter(|(field, _)| is_dropped(field)).map(|(_, flag)| flag).collect();
    (!dropped.is_empty()).then(|| format!("limits are not enforced ({}): the engine dropped them", dropped.join(", ")))
}

/// Fields of `HostConfig`, and their flags.
const LIMITS: [(&str, &str); 6] = [
    ("Memory", "limit-memory"),
    ("MemorySwap", "memory-swap"),
    ("MemorySwappiness", "memory-swappiness"),
    ("NanoCpus", "limit-cpu"),
    ("PidsLimit", "limit-pids"),
    ("Ulimits", "ulimit"),
];
