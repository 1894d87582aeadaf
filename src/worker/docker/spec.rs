//! Turns a task into the body of `POST /containers/create`. Does no I/O.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Map, Value, json};

use super::engine::Engine;
use super::mounts;
use super::networks::Plan;
use crate::base::types::object::{
    Apparmor, ContainerSpec, HealthConfig, Isolation, PortConfig, Privileges, Protocol, PublishMode, Seccomp, Task,
};
use crate::base::types::workload::network::HOST_NETWORK;
use crate::worker::executor::health::HealthCheck;
use crate::worker::executor::spec::resource_variables;
use crate::worker::executor::stop::DEFAULT_STOP_GRACE_MS;
use crate::worker::executor::{Launch, NodeInfo};
use crate::worker::shim::Reservation;

pub const NODE_ID_LABEL: &str = "com.docker.swarm.node.id";
pub const DATA_DIR_LABEL: &str = "skep.data-dir";
pub const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";

/// What the node has prepared for a container.
pub struct Setting<'a> {
    pub node: &'a NodeInfo,
    pub engine: &'a Engine,
    pub plan: &'a Plan,
    pub reservation: &'a Reservation,
    /// The file with the spec's seccomp profile, for Podman, which does not take the profile itself.
    pub seccomp_file: Option<&'a Path>,
}

/// Refuses what the engine cannot honour, and would ignore.
pub fn check(spec: &ContainerSpec, engine: &Engine) -> Result<(), String> {
    if spec.isolation != Isolation::Default {
        return Err("isolation needs a Windows node".to_owned());
    }
    if spec.privileges.as_ref().is_some_and(|privileges| privileges.credential_spec.is_some()) {
        return Err("credential-spec needs a Windows node".to_owned());
    }
    spec.mounts.iter().try_for_each(|mount| mounts::check(mount, engine))
}

pub fn body(launch: &Launch, spec: &ContainerSpec, setting: &Setting<'_>) -> Value {
    let task = &launch.task;
    let resources = resource_variables(task).map(|(name, value)| format!("{name}={value}"));
    let bindings = port_bindings(task, setting);
    // A name without a value unsets the image's variable. Podman would take the value from its own environment.
    let (unset, env): (Vec<_>, Vec<_>) =
        spec.env.iter().cloned().partition(|it| setting.engine.is_podman && !it.contains('='));
    let mut body = json!({
        "Image": spec.image,
        "Labels": labels(task, spec, setting.node),
        "Entrypoint": spec.command,
        "Cmd": spec.args,
        "Hostname": spec.hostname,
        "Env": env.into_iter().chain(resources).collect::<Vec<_>>(),
        "UnsetEnv": unset,
        "WorkingDir": spec.dir,
        "User": spec.user,
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StopSignal": spec.stop_signal,
        // For a stop by the engine itself, as when it shuts down. Podman's default may be 0.
        "StopTimeout": spec.stop_grace_period_ms.unwrap_or(DEFAULT_STOP_GRACE_MS).div_ceil(1000).min(i32::MAX as u64),
        "Healthcheck": { "Test": ["NONE"] },
        "ExposedPorts": bindings.keys().map(|port| (port.clone(), json!({}))).collect::<Map<_, _>>(),
        "HostConfig": host_config(launch, spec, setting),
        "NetworkingConfig": { "EndpointsConfig": setting.plan.endpoints },
    });
    body["HostConfig"]["PortBindings"] = json!(bindings);
    drop_empty(&mut body["HostConfig"]);
    drop_empty(&mut body);
    body
}

/// The ports that a task publishes, in both modes.
pub fn ports(task: &Task) -> &[PortConfig] {
    task.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.spec.ports)
}

/// Whether the spec names the node's port.
pub fn is_fixed(port: &PortConfig) -> bool {
    port.publish_mode == PublishMode::Host && port.published_port != 0
}

/// The ports of the task's status: each with the port of the node that leads to its target.
pub fn mapped_ports(task: &Task, plan: &Plan, reservation: &Reservation) -> Vec<PortConfig> {
    let wanted = ports(task).iter().cloned();
    if plan.mode == HOST_NETWORK {
        return wanted.map(|port| PortConfig { published_port: port.target_port, ..port }).collect();
    }
    wanted.filter(is_fixed).chain(reservation.ports.iter().cloned()).collect()
}

/// The spec's check, with each unset field taken from the image's `Config`, as Docker merges them.
pub fn health_check(spec: &ContainerSpec, image: &Value) -> Result<Option<HealthCheck>, String> {
    let (own, inherited) = (spec.healthcheck.clone().unwrap_or_default(), &image["Healthcheck"]);
    let words = |value: &Value| serde_json::from_value::<Vec<String>>(value.clone()).unwrap_or_default();
    let or_ms =
        |ms: u64, name: &str| if ms == 0 { inherited[name].as_u64().unwrap_or(0).div_ceil(1_000_000) } else { ms };
    let mut test = if own.test.is_empty() { words(&inherited["Test"]) } else { own.test };
    let shell = words(&image["Shell"]);
    if !shell.is_empty() && test.first().is_some_and(|kind| kind == "CMD-SHELL") {
        test.splice(..1, ["CMD".to_owned()].into_iter().chain(shell)).for_each(drop);
    }
    let retries = inherited["Retries"].as_u64().and_then(|retries| retries.try_into().ok()).unwrap_or(0);
    HealthCheck::new(&HealthConfig {
        test,
        interval_ms: or_ms(own.interval_ms, "Interval"),
        timeout_ms: or_ms(own.timeout_ms, "Timeout"),
        retries: if own.retries == 0 { retries } else { own.retries },
        start_period_ms: or_ms(own.start_period_ms, "StartPeriod"),
        start_interval_ms: or_ms(own.start_interval_ms, "StartInterval"),
    })
}

fn host_config(launch: &Launch, spec: &ContainerSpec, setting: &Setting<'_>) -> Value {
    let task = &launch.task;
    let resources = task.spec.resources.clone().unwrap_or_default();
    let (limits, dns) = (resources.limits.unwrap_or_default(), spec.dns.clone().unwrap_or_default());
    // The engine counts memory and swap together; -1 means no limit.
    let swap = resources.swap_bytes.filter(|_| limits.memory_bytes > 0);
    let swap = swap.map(|bytes| if bytes < 0 { -1 } else { limits.memory_bytes.saturating_add(bytes) });
    let ulimits = spec.ulimits.iter().map(|it| json!({ "Name": it.name, "Soft": it.soft, "Hard": it.hard }));
    let log_driver = task.log_driver.as_ref().or(task.spec.log_driver.as_ref());
    let mounts = mounts::all(launch, spec, setting);
    json!({
        "NetworkMode": setting.plan.mode,
        "Dns": setting.plan.nameservers,
        "DnsSearch": dns.search,
        "DnsOptions": dns.options,
        "ExtraHosts": extra_hosts(&spec.hosts),
        "Mounts": mounts.mounts,
        "Binds": mounts.binds,
        "Tmpfs": mounts.tmpfs,
        "ReadonlyRootfs": spec.read_only,
        "Init": spec.init,
        "GroupAdd": spec.groups,
        "CapAdd": spec.capability_add,
        "CapDrop": spec.capability_drop,
        "SecurityOpt": spec.privileges.as_ref().map(|it| security_options(it, setting.seccomp_file)),
        "Sysctls": spec.sysctls,
        "Ulimits": ulimits.collect::<Vec<_>>(),
        "OomScoreAdj": spec.oom_score_adj,
        "Memory": limits.memory_bytes,
        "MemorySwap": swap,
        "MemorySwappiness": resources.memory_swappiness.filter(|value| *value >= 0),
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": ([limits.pids, spec.pids_limit].into_iter().find(|pids| *pids > 0)),
        "LogConfig": log_driver.map(|driver| json!({ "Type": driver.name, "Config": driver.options })),
    })
}

/// Swarm's labels come last, so that a spec cannot claim another task's container.
fn labels(task: &Task, spec: &ContainerSpec, node: &NodeInfo) -> BTreeMap<String, String> {
    let own = own_labels(task, node).map(|(name, value)| (name.to_owned(), value));
    spec.labels.clone().into_iter().chain(own).collect()
}

pub fn own_labels(task: &Task, node: &NodeInfo) -> [(&'static str, String); 7] {
    [
        ("com.docker.swarm.task", String::new()),
        (TASK_ID_LABEL, task.id.to_string()),
        ("com.docker.swarm.task.name", task.full_name()),
        (NODE_ID_LABEL, node.id.to_string()),
        (DATA_DIR_LABEL, node.data_dir.to_string_lossy().into_owned()),
        ("com.docker.swarm.service.id", task.service_id.map(|id| id.to_string()).unwrap_or_default()),
        ("com.docker.swarm.service.name", task.service_annotations.name.clone()),
    ]
}

/// A port behind the proxy is bound at the node's own address, and a port in host mode at the published addresses.
fn port_bindings(task: &Task, setting: &Setting<'_>) -> BTreeMap<String, Vec<Value>> {
    let mut modes = BTreeMap::<_, Vec<PublishMode>>::new();
    let mapped = mapped_ports(task, setting.plan, setting.reservation);
    for port in mapped.iter().filter(|_| setting.plan.mode != HOST_NETWORK) {
        modes.entry((port.target_port, port.protocol, port.published_port)).or_default().push(port.publish_mode);
    }
    let mut bindings = BTreeMap::<String, Vec<Value>>::new();
    for ((target, protocol, port), modes) in modes {
        let protocol = match protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        let (is_ingress, is_host) = (modes.contains(&PublishMode::Ingress), modes.contains(&PublishMode::Host));
        for ip in setting.node.exposure.container_ips(setting.node.listen_ip, is_ingress, is_host) {
            let binding =
                json!({ "HostIp": ip.map(|ip| ip.to_string()).unwrap_or_default(), "HostPort": port.to_string() });
            bindings.entry(format!("{target}/{protocol}")).or_default().push(binding);
        }
    }
    bindings
}

/// From `IP NAME...` to `NAME:IP`.
fn extra_hosts(lines: &[String]) -> Vec<String> {
    let entries = |line: &String| {
        let mut words = line.split_whitespace();
        let address = words.next().unwrap_or_default();
        words.map(|name| format!("{name}:{address}")).collect::<Vec<_>>()
    };
    lines.iter().flat_map(entries).collect()
}

fn security_options(privileges: &Privileges, seccomp_file: Option<&Path>) -> Vec<String> {
    let mut options = Vec::new();
    match &privileges.selinux {
        Some(context) if context.disable => options.push("label=disable".to_owned()),
        Some(it) => {
            let labels = [("user", &it.user), ("role", &it.role), ("type", &it.kind), ("level", &it.level)];
            let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
            options.extend(labels.map(|(name, value)| format!("label={name}:{value}")));
        }
        None => {}
    }
    match &privileges.seccomp {
        Some(Seccomp::Unconfined) => options.push("seccomp=unconfined".to_owned()),
        Some(Seccomp::Custom(profile)) => {
            let value = seccomp_file.map_or_else(|| String::from_utf8_lossy(profile), Path::to_string_lossy);
            options.push(format!("seccomp={value}"));
        }
        Some(Seccomp::Default) | None => {}
    }
    options.extend((privileges.apparmor == Some(Apparmor::Disabled)).then(|| "apparmor=unconfined".to_owned()));
    options.extend(privileges.no_new_privileges.then(|| "no-new-privileges".to_owned()));
    options
}

/// An empty `Entrypoint` would replace the image's; a missing one keeps it.
pub fn drop_empty(object: &mut Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| match value {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::Bool(_) | Value::Number(_) => true,
        });
    }
}
