//! Reads the keys of a service that take effect only in Compose's dialect. The keys that both dialects share are
//! converted first, and this module adds to the resulting spec.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::{Converter, deploy};
use crate::stack::fields::{self, Fields};
use crate::stack::images::volumes::name_volume;
use crate::stack::node::{Node, Value};
use crate::syntax::{ports, values};
use skep_base::codec::envelope;
use skep_base::sys::order::Order as _;
use skep_base::template;
use skep_base::types::Status;
use skep_base::types::object::{
    Apparmor, ContainerSpec, Mount, MountKind, Privileges, PublishMode, RestartCondition, RestartPolicy, Runtime,
    Seccomp, ServiceMode, ServiceSpec, TmpfsOptions,
};
use skep_base::types::workload::devices::{Device, HostAccess, PortAddress};
use skep_base::types::workload::volumes;

impl Converter<'_> {
    /// Applies Compose's own keys of the service `key` to `spec`. Call it after the spec has its container and its
    /// ports.
    pub(super) fn compose(&mut self, key: &str, fields: &mut Fields, spec: &mut ServiceSpec) -> Result<(), Status> {
        self.check_compose_keys_without_effect(fields)?;
        self.mode_and_restarts(key, fields, spec)?;
        resources(fields, spec)?;
        self.host_access(fields, spec)?;

        let Runtime::Container(container) = &mut spec.task.runtime else { return Ok(()) };
        self.further_mounts(fields, container)?;
        for variable in &mut container.env {
            keep_literal(variable);
        }
        // An empty `entrypoint` clears the image's entrypoint. The spec says so with a command of one empty string.
        let has_empty_entrypoint = container.command.is_empty() && fields.get("entrypoint").is_some();
        if has_empty_entrypoint {
            container.command.push(String::new());
        }
        container.oom_score_adj = fields.integer("oom_score_adj")?.unwrap_or(0);
        let security_options = fields.list("security_opt", Ok)?;
        for option in security_options {
            self.security_option(option, container.privileges.get_or_insert_default())?;
        }
        if let Some(build) = fields.get("build")
            && !self.project.is_up
        {
            self.warnings.remark(&build.location, "only `skep up` builds images");
        }

        if spec.mode.name() == "replicated" {
            for mount in &mut container.mounts {
                name_volume(mount, &spec.annotations.name);
            }
            // Under the restart condition `none`, a stopped task gets no replacement. So the label lets the task keep
            // running, no matter how long its node is disconnected.
            if spec.task.restart.is_some_and(|policy| policy.condition == RestartCondition::None) {
                spec.annotations.labels.entry("skep.disconnect.wait".to_owned()).or_insert_with(|| "never".to_owned());
            }
        }

        // A task must stay on the node that has its local volume. The tasks of a global service never move anyway.
        if container.has_local_volume() && !spec.mode.is_global() {
            spec.annotations.labels.entry(volumes::LABEL.to_owned()).or_insert_with(|| volumes::PIN.to_owned());
        }
        Ok(())
    }

    /// Handles the keys of a service that do not change its spec here. Each is ignored with a warning, or accepted.
    fn check_compose_keys_without_effect(&mut self, fields: &mut Fields) -> Result<(), Status> {
        fields.ignore_because(IGNORED_KEYS, "has no effect in skep", self.warnings);
        // `get` marks a key as known, so that it is not reported as a mistake.
        for key in KEYS_READ_ELSEWHERE {
            fields.get(key);
        }
        if let Some(runtime) = fields.get("runtime")
            && !matches!(runtime.text(), Ok("" | "runc" | "crun"))
        {
            return Err(runtime.error("skep cannot choose a container's runtime"));
        }
        Ok(())
    }

    /// Sets the mode and the restart policy. A service becomes a job if another service waits for it to complete.
    /// Without `restart`, tasks are not restarted (the Compose specification, `restart`).
    fn mode_and_restarts(&mut self, key: &str, fields: &mut Fields, spec: &mut ServiceSpec) -> Result<(), Status> {
        apply_scale(fields, spec)?;
        if self.awaited_to_complete.contains(key) {
            self.turn_into_job(fields, spec);
        }
        self.apply_compose_restart(fields, spec)
    }

    /// Changes the mode of `spec` to the corresponding mode of a job. It also drops the settings for updates and
    /// rollbacks, which a job does not have.
    fn turn_into_job(&mut self, fields: &mut Fields, spec: &mut ServiceSpec) {
        spec.mode = match spec.mode {
            ServiceMode::Replicated { replicas } => {
                ServiceMode::ReplicatedJob { max_concurrent: replicas, total_completions: replicas }
            }
            ServiceMode::Global => ServiceMode::GlobalJob,
            job => job,
        };
        let has_update_settings = spec.update.is_some() || spec.rollback.is_some();
        spec.update = None;
        spec.rollback = None;
        if let Some(node) = fields.get("deploy")
            && has_update_settings
        {
            self.warnings.remark(&node.location, "update_config and rollback_config have no effect on a job");
        }
    }

    /// Sets the restart policy. `deploy.restart_policy`, which `spec` already holds, overrides the key `restart`. If
    /// neither gives a policy, tasks are never restarted.
    fn apply_compose_restart(&mut self, fields: &mut Fields, spec: &mut ServiceSpec) -> Result<(), Status> {
        let deploy_policy = spec.task.restart;
        let mut restart_key_policy = None;
        if let Some(restart_key) = fields.get("restart") {
            if deploy_policy.is_some() {
                self.warnings.remark(&restart_key.location, "has no effect here; deploy.restart_policy decides");
            }
            // `restart: false` means the same as `restart: "no"`.
            if restart_key.text().ok() != Some("false") {
                restart_key_policy = deploy::restart(restart_key)?;
            }
        }
        let never = RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
        spec.task.restart = Some(deploy_policy.or(restart_key_policy).unwrap_or(never));
        Ok(())
    }

    /// Reads the keys `devices`, `privileged` and `shm_size`, and the `host_ip` of each port. The results are stored
    /// in the spec's labels. If a port is published only on specific addresses, that port is switched to host mode.
    fn host_access(&mut self, fields: &mut Fields, spec: &mut ServiceSpec) -> Result<(), Status> {
        // The budget is charged the square of each list's length, because each item is compared with all other items.
        for key in ["devices", "ports"] {
            if let Some(list) = fields.get(key) {
                let comparisons = list.children().count().pow(2);
                self.project.variables.budget.spend(&list.location, comparisons / COMPARISONS_PER_VALUE, 0)?;
            }
        }

        // Start from the access that the labels already grant, and add what the keys grant.
        let access_from_labels = HostAccess::of(&spec.annotations.labels);
        let mut access = access_from_labels.clone();
        for device in fields.list("devices", device)? {
            access.add(device);
        }
        if fields.flag("privileged")? {
            access.is_privileged = true;
        }
        if let Some(shm_size) = fields.parse("shm_size", values::bytes)?
            && shm_size > 0
            && let Ok(shm_bytes) = shm_size.try_into()
        {
            access.shm_bytes = Some(shm_bytes);
        }

        let file_addresses = fields.list("ports", port_address)?;
        bind_ports_to_addresses(spec, &file_addresses, &mut access);

        if access != access_from_labels {
            access.write_to(&mut spec.annotations.labels);
        }
        Ok(())
    }

    /// Adds the mounts of `volumes_from` and `tmpfs`. If two mounts have the same target, `tmpfs` wins over `volumes`,
    /// and `volumes` over `volumes_from`.
    fn further_mounts(&mut self, fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), Status> {
        // Collect all mounts, from the lowest precedence to the highest.
        let mut candidates = Vec::new();
        for item in fields.list("volumes_from", Ok)? {
            candidates.extend(self.shared_mounts(item)?);
        }
        candidates.extend(std::mem::take(&mut container.mounts));
        candidates.extend(fields.list("tmpfs", |item| item.parse(tmpfs))?);

        // Keep only the last mount for each target. The loop runs backwards, so the order is restored after it.
        let mut seen_targets = BTreeSet::new();
        for mount in candidates.into_iter().rev() {
            let is_new_target = seen_targets.insert(PathBuf::from(&mount.target));
            if is_new_target {
                container.mounts.push(mount);
            }
        }
        container.mounts.reverse();
        Ok(())
    }

    /// Returns the mounts of the service that one item of `volumes_from` names. The item is `SERVICE[:ro|:rw]`.
    fn shared_mounts(&mut self, item: &Node) -> Result<Vec<Mount>, Status> {
        let text = item.text()?;
        let (service_key, mode) = text.split_once(':').unwrap_or((text, "rw"));
        let invalid_item = || item.error("expected SERVICE or SERVICE:ro, of a service of this file");
        let Some(service) = self.project.root.at_path(&["services", service_key]) else {
            return Err(invalid_item());
        };
        if !["ro", "rw"].contains(&mode) {
            return Err(invalid_item());
        }

        let mut mounts = fields::read_some(service, |fields| self.mounts(fields))?;
        for mount in &mut mounts {
            let mount_bytes = envelope::encoded_len(&*mount);
            self.project.variables.budget.spend(&item.location, VALUES_PER_MOUNT, mount_bytes)?;
            let is_anonymous_volume = matches!(mount.kind, MountKind::Volume(_)) && mount.source.is_empty();
            if is_anonymous_volume {
                return Err(item.error(format!("the volume at {} has no name, so it cannot be shared", mount.target)));
            }
            if mode == "ro" {
                mount.read_only = true;
            }
        }
        Ok(mounts)
    }

    /// Reads the seccomp profile in the file `path`. Errors point to `at`.
    ///
    /// If the project is only being checked, no file is read and the result is `None`.
    fn read_seccomp_profile(&self, at: &Node, path: &str) -> Result<Option<Seccomp>, Status> {
        let Some(files) = self.files else { return Ok(None) };
        let profile = files.data(Path::new(path), MAX_PROFILE_BYTES).map_err(|status| at.error(status.message))?;
        // The spec keeps the file's own bytes, because other bytes would replace the tasks of an unchanged service.
        skep_base::text::decode(&profile).map_err(|why| at.error(format!("{path}, {why}")))?;
        Ok(Some(Seccomp::Custom(profile)))
    }

    /// Applies one item of `security_opt`.
    fn security_option(&mut self, node: &Node, privileges: &mut Privileges) -> Result<(), Status> {
        let text = node.text()?;
        let (option, value) = match text.split_once([':', '=']) {
            Some((option, value)) => (option, value.trim()),
            // An option without a value is switched on.
            None => (text, "true"),
        };
        match (option, value) {
            ("no-new-privileges", value) => privileges.no_new_privileges = node.with_text(value).boolean()?,
            ("seccomp", "unconfined") => privileges.seccomp = Some(Seccomp::Unconfined),
            // These are the default profiles.
            ("seccomp", "builtin") | ("apparmor", "docker-default") => {}
            ("seccomp", path) => privileges.seccomp = self.read_seccomp_profile(node, path)?,
            ("apparmor", "unconfined") => privileges.apparmor = Some(Apparmor::Disabled),
            ("label", "disable") => privileges.selinux.get_or_insert_default().disable = true,
            ("label", label) => {
                let context = privileges.selinux.get_or_insert_default();
                match label.split_once(':') {
                    Some(("user", user)) => context.user = user.to_owned(),
                    Some(("role", role)) => context.role = role.to_owned(),
                    Some(("type", kind)) => context.kind = kind.to_owned(),
                    Some(("level", level)) => context.level = level.to_owned(),
                    _ => return Err(node.error("expected label=disable, or label=user|role|type|level:VALUE")),
                }
            }
            ("systempaths", "unconfined") => self.warnings.remark(&node.location, "systempaths has no effect in skep"),
            _ => {
                let hint = "the options are no-new-privileges, seccomp=unconfined|FILE, apparmor=unconfined and label";
                return Err(node.error(format!("{text:.80} is not supported")).with_hint(hint));
            }
        }
        Ok(())
    }
}

/// Applies the key `scale`, which sets the number of replicas. It must agree with `deploy.mode` and `deploy.replicas`.
fn apply_scale(fields: &mut Fields, spec: &mut ServiceSpec) -> Result<(), Status> {
    const CONFLICT: &str = "deploy.mode or deploy.replicas says otherwise";
    let Some(scale_node) = fields.get("scale") else { return Ok(()) };
    let deploy_sets_replicas = fields.get("deploy").is_some_and(|deploy| deploy.get("replicas").is_some());
    let scale: u64 = scale_node.integer()?;

    let ServiceMode::Replicated { replicas } = &mut spec.mode else { return Err(scale_node.error(CONFLICT)) };
    if deploy_sets_replicas && *replicas != scale {
        return Err(scale_node.error(CONFLICT));
    }
    *replicas = scale;
    Ok(())
}

/// Switches a port to host mode if the file publishes the port only on specific addresses, as in `127.0.0.1:80:80`.
/// Those addresses are added to `access`.
///
/// `file_addresses` has one entry for each item of the service's `ports`.
fn bind_ports_to_addresses(spec: &mut ServiceSpec, file_addresses: &[PortAddress], access: &mut HostAccess) {
    let ports = &mut spec.endpoint.get_or_insert_default().ports;
    for port in ports.iter_mut() {
        let mut own_addresses = Vec::new();
        for address in file_addresses {
            let is_same_port = address.published == port.published_port as u16
                && address.target == port.target_port as u16
                && address.protocol == port.protocol;
            if is_same_port {
                own_addresses.push(address.clone());
            }
        }
        let is_on_all_addresses = own_addresses.iter().any(|address| address.ip.is_unspecified());
        if !is_on_all_addresses {
            port.publish_mode = PublishMode::Host;
            access.port_addresses.extend(own_addresses);
        }
    }
    // Duplicates are removed, because a file can list a port once for IPv4 and once for IPv6.
    ports.order_by_key(|port| (port.published_port, port.target_port, port.protocol));
    ports.dedup();
}

/// Escapes each `{{` in the value of a `NAME=VALUE`, so that skep does not expand it as a template. Compose has no
/// templates, and many programs expect Go templates of their own.
///
/// A valid template with one of skep's fields, such as `{{.Task.Slot}}`, stays unchanged.
fn keep_literal(variable: &mut String) {
    let Some((name, value)) = variable.split_once('=') else { return };
    let names_a_field = [".Service.", ".Node.", ".Task."].iter().any(|field| value.contains(field));
    if names_a_field && template::check(value.as_bytes()).is_ok() {
        return;
    }
    // The template `{{"{{"}}` expands to the text `{{`.
    let escaped_value = value.replace("{{", r#"{{"{{"}}"#);
    *variable = format!("{name}={escaped_value}");
}

/// Sets `field` to `value`, unless `field` is already set. A field of 0 counts as unset.
fn set_if_unset(field: &mut i64, value: i64) {
    if *field == 0 {
        *field = value;
    }
}

/// Reads Compose's keys for limits and reservations. A value in `deploy.resources` overrides them.
fn resources(fields: &mut Fields, spec: &mut ServiceSpec) -> Result<(), Status> {
    let resources = spec.task.resources.get_or_insert_default();

    let nano_cpus = fields.parse("cpus", values::nano_cpus)?.unwrap_or(0);
    if nano_cpus > 0 {
        let limits = resources.limits.get_or_insert_default();
        set_if_unset(&mut limits.nano_cpus, nano_cpus);
    }
    let limit_bytes = fields.parse("mem_limit", values::bytes)?.unwrap_or(0);
    if limit_bytes > 0 {
        let limits = resources.limits.get_or_insert_default();
        set_if_unset(&mut limits.memory_bytes, limit_bytes);
    }
    let pids: i64 = fields.integer("pids_limit")?.unwrap_or(0);
    if pids > 0 {
        let limits = resources.limits.get_or_insert_default();
        set_if_unset(&mut limits.pids, pids);
    }
    let reserved_bytes = fields.parse("mem_reservation", values::bytes)?.unwrap_or(0);
    if reserved_bytes > 0 {
        let reservations = resources.reservations.get_or_insert_default();
        set_if_unset(&mut reservations.memory_bytes, reserved_bytes);
    }

    let memory_bytes = resources.limits.map_or(0, |limits| limits.memory_bytes);
    resources.swap_bytes = fields.parse("memswap_limit", |text| swap_limit(text, memory_bytes))?;
    resources.memory_swappiness = fields.integer("mem_swappiness")?;
    Ok(())
}

/// Parses `memswap_limit`, and returns the limit for swap alone, in bytes.
///
/// `memswap_limit` is the total of memory and swap, so `memory_bytes` is subtracted. The value -1 means unlimited swap
/// (the Compose specification, `memswap_limit`).
fn swap_limit(text: &str, memory_bytes: i64) -> Result<i64, String> {
    if text == "-1" {
        return Ok(-1);
    }
    let total_bytes = values::bytes(text)?;
    if memory_bytes <= 0 || total_bytes < memory_bytes {
        return Err("it needs a memory limit, and cannot be less than that".to_owned());
    }
    Ok(total_bytes - memory_bytes)
}

/// Reads one item of `devices`, in short or long form.
fn device(node: &Node) -> Result<Device, Status> {
    let is_long_form = matches!(node.value, Value::Map(_));
    if !is_long_form {
        return node.parse(Device::parse);
    }

    // The parts of the long form are joined into the short form, `SOURCE[:TARGET][:PERMISSIONS]`.
    let mut parts = fields::read(node, |fields| {
        let source = fields.require("source")?.text()?.to_owned();
        let target = fields.text("target")?;
        let permissions = fields.text("permissions")?;
        Ok(vec![source, target, permissions])
    })?;
    parts.retain(|part| !part.is_empty());
    Device::parse(&parts.join(":")).map_err(|why| node.error(why))
}

/// Reads the address and the numbers of one item of `ports`. A port without `host_ip` gets the address 0.0.0.0.
fn port_address(node: &Node) -> Result<PortAddress, Status> {
    fields::read_some(node, |fields| {
        Ok(PortAddress {
            ip: fields.parse("host_ip", parse_host_ip)?.unwrap_or(IpAddr::from([0, 0, 0, 0])),
            published: fields.integer("published")?.unwrap_or(0),
            target: fields.require("target")?.integer()?,
            protocol: fields.parse("protocol", ports::protocol)?.unwrap_or_default(),
        })
    })
}

/// Parses an IP address, which may be in brackets, such as `[::1]`.
fn parse_host_ip(text: &str) -> Result<IpAddr, String> {
    let address = text.trim_matches(['[', ']']);
    address.parse().map_err(|_| "expected an IP address".to_owned())
}

/// Parses `TARGET[:OPTION,...]`, where the options are those of `mount -t tmpfs`.
fn tmpfs(text: &str) -> Result<Mount, String> {
    let (target, words) = text.split_once(':').unwrap_or((text, ""));
    let mut options = TmpfsOptions::default();
    let mut read_only = false;
    let mut other_options = Vec::new();
    for word in words.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        match name {
            "size" if !value.ends_with('%') => options.size_bytes = values::bytes(value)?,
            "mode" => options.mode = u32::from_str_radix(value, 8).map_err(|_| "a mode is an octal number")?,
            "ro" | "rw" => read_only = word == "ro",
            // These are the defaults, so they only cancel an earlier `exec`, `suid` or `dev`.
            "noexec" | "nosuid" | "nodev" => other_options.retain(|option: &Vec<&str>| option[0] != &name[2..]),
            // The spec holds any other option as JSON, either `[NAME]` or `[NAME, VALUE]`.
            _ => other_options.push(word.splitn(2, '=').collect::<Vec<_>>()),
        }
    }
    if !other_options.is_empty() {
        options.options = serde_json::json!(other_options).to_string();
    }
    let kind = MountKind::Tmpfs(options);
    let target = target.to_owned();
    Ok(Mount { kind, source: String::new(), target, read_only, consistency: Default::default() })
}

const MAX_PROFILE_BYTES: usize = 64 << 10;
/// This many comparisons of two list items cost as much budget as one value.
const COMPARISONS_PER_VALUE: usize = 64;
/// A mount that `volumes_from` copies costs as much budget as this many values, plus the cost of its text.
const VALUES_PER_MOUNT: usize = 4;

/// Keys that this module accepts without reading them.
///
/// - The module `images` reads `platform` and `pull_policy`.
/// - The module `order` reads `depends_on`.
/// - The module `attachments` reads `container_name`, `network_mode` and `links`.
/// - The key `expose` has no effect.
const KEYS_READ_ELSEWHERE: [&str; 7] =
    ["platform", "pull_policy", "depends_on", "container_name", "network_mode", "links", "expose"];

/// Keys that are ignored with a warning. That can leave a container without a limit on resources. `dropped` refuses the
/// values that would isolate the container.
pub(super) const IGNORED_KEYS: &[&str] = &[
    "annotations",
    "attach",
    "blkio_config",
    "cgroup",
    "cgroup_parent",
    "cgroupns_mode",
    "cpu_count",
    "cpu_percent",
    "cpu_period",
    "cpu_quota",
    "cpu_rt_period",
    "cpu_rt_runtime",
    "cpu_shares",
    "cpuset",
    "develop",
    "device_cgroup_rules",
    "domainname",
    "external_links",
    "ipc",
    "mac_address",
    "oom_kill_disable",
    "pid",
    "pull_refresh_after",
    "storage_opt",
    "userns_mode",
    "uts",
];

/// Keys that are refused, each with a hint.
pub(super) const REFUSED_KEYS: &[(&str, &str)] = &[
    ("gpus", "list the GPU under devices, such as /dev/dri"),
    ("post_start", "make it a service of its own, and order it with depends_on"),
    ("pre_start", "make it a service of its own, and wait for it with depends_on: service_completed_successfully"),
    ("pre_stop", "do it in the service's own command, at its stop signal"),
    ("label_file", "list the labels under labels"),
    ("models", MODELS_HINT),
    ("provider", "give the service an image, or run the provider's resource yourself"),
    ("use_api_socket", "mount /var/run/docker.sock under volumes"),
];

pub(super) const MODELS_HINT: &str = "run the model in a service of its own, and pass its URL in environment";
