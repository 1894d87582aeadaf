//! Names the settings of a container that have no effect. They become part of its status message.

use std::net::IpAddr;

use super::{NodeInfo, container};
use skep_base::types::object::{ContainerSpec, HealthConfig, MountKind, Task};
use skep_base::types::workload::volumes::system::is_missing_system_file;

/// A sentence for each setting.
#[derive(Debug, Default)]
pub struct Ignored(pub Vec<String>);

impl Ignored {
    /// The settings that no executor applies. `has_health_check`: the spec or the image has a command for it.
    pub fn of(task: &Task, spec: &ContainerSpec, node: &NodeInfo, is_on_host: bool, has_health_check: bool) -> Self {
        let mut ignored = Self::default();
        let resources = task.spec.resources.clone().unwrap_or_default();
        let has_memory_limit = resources.limits.is_some_and(|limits| limits.memory_bytes > 0);
        let has_swap_limit = resources.swap_bytes.is_some_and(|bytes| bytes >= 0);
        ignored.add(has_swap_limit && !has_memory_limit, "memory-swap", "it needs limit-memory");
        let has_timing =
            spec.healthcheck.as_ref().is_some_and(|it| it.test.is_empty() && *it != HealthConfig::default());
        ignored.add(
            has_timing && !has_health_check,
            "the health check",
            "neither the service nor the image has a command for it",
        );
        for (label, value) in container::own_labels(task, node) {
            ignored.add(
                spec.labels.get(label).is_some_and(|it| *it != value),
                &format!("container label {label}"),
                "skep sets it",
            );
        }
        for line in &spec.hosts {
            ignored.add(line.split_whitespace().count() < 2, &format!("host {line}"), "it needs an address and a name");
        }
        for server in spec.dns.iter().flat_map(|dns| &dns.nameservers) {
            let address = server.split_once('%').map_or(server.as_str(), |(address, _zone)| address);
            ignored.add(address.parse::<IpAddr>().is_err(), &format!("dns {server}"), "it is not an IP address");
        }
        for mount in &spec.mounts {
            ignored.add(
                is_missing_system_file(mount),
                &format!("the mount of {}", mount.source),
                "the node lacks that file",
            );
        }
        for config in &spec.configs {
            ignored.add(config.target.is_none(), &format!("config {}", config.config_name), "it has no target");
        }
        for port in container::ports(task).iter().filter(|port| is_on_host && container::is_fixed(port)) {
            let why = format!("on the network host the container listens on {} itself", port.target_port);
            ignored.add(
                port.published_port != port.target_port,
                &format!("published port {}", port.published_port),
                &why,
            );
        }
        for mount in spec.mounts.iter().filter(|mount| matches!(mount.kind, MountKind::Tmpfs(_))) {
            ignored.add(!mount.source.is_empty(), &format!("the source of {}", mount.target), "a tmpfs has none");
        }
        ignored
    }

    pub fn add(&mut self, applies: bool, setting: &str, why: &str) {
        let warning = format!("{setting:.80} is ignored: {why}");
        if applies && !self.0.contains(&warning) {
            self.0.push(warning);
        }
    }
}
