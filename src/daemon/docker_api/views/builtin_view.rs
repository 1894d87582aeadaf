//! A built-in container as Docker lists and inspects its own.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde_json::{Map, Value, json};

use super::engine_view::health_check;
use skep_base::types::Timestamp;
use skep_base::types::object::{Mount, MountKind};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::host_ports::protocol_name;
use skep_base::types::workload::image;
use skep_worker::container::Container;
use skep_worker::executor::container::Binding;
use skep_worker::network::overlay::mac;
use skep_worker::network::sandbox::addresses::router;
use skep_worker::oci::bundle::Plan;

pub fn listed(container: &Container, now_ms: u64) -> Value {
    let plan = &container.plan;
    let own = &container.plan.description;
    let age = |time_ms| human_duration(now_ms.saturating_sub(time_ms) / 1000);
    let status = match container.health() {
        _ if !container.is_running() => {
            format!("Exited ({}) {} ago", exit_code(container), age(container.status.time_ms))
        }
        Some("starting") => format!("Up {} (health: starting)", age(plan.created_ms)),
        Some(health) => format!("Up {} ({health})", age(plan.created_ms)),
        None => format!("Up {}", age(plan.created_ms)),
    };
    let mut ports = Vec::new();
    let exposed = if container.is_running() { port_map(plan) } else { Default::default() };
    for (name, bindings) in exposed {
        let (target, protocol) = name.split_once('/').unwrap_or((&name, "tcp"));
        let Ok(target) = target.parse::<u16>() else { continue };
        ports.extend(bindings.is_empty().then(|| json!({ "PrivatePort": target, "Type": protocol })));
        let bound = |it| json!({ "IP": host_ip(it), "PublicPort": it.port, "PrivatePort": target, "Type": protocol });
        ports.extend(bindings.into_iter().map(bound));
    }
    json!({
        "Id": plan.container_id,
        "Names": [format!("/{}", plan.name)],
        "Image": image::without_digest(&own.image),
        "ImageID": plan.image_id,
        "Command": own.entrypoint.iter().chain(&own.args).map(String::as_str).collect::<Vec<_>>().join(" "),
        "Created": plan.created_ms / 1000,
        "Ports": ports,
        "Labels": own.labels,
        "State": state(container),
        "Status": status,
        "HostConfig": { "NetworkMode": network_mode(plan) },
        "NetworkSettings": { "Networks": networks(plan) },
        "Mounts": own.mounts.iter().enumerate().map(|(index, it)| mount(it, container.volume_dir(index))).collect::<Value>(),
    })
}

pub fn inspected(container: &Container) -> Value {
    let plan = &container.plan;
    let own = &container.plan.description;
    let argv: Vec<_> = own.entrypoint.iter().chain(&own.args).collect();
    let bound = |it| json!({ "HostIp": host_ip(it), "HostPort": it.port.to_string() });
    let ports = port_map(plan).into_iter().map(|(name, bindings)| {
        (name, if bindings.is_empty() { Value::Null } else { bindings.into_iter().map(bound).collect() })
    });
    let ports = ports.collect::<Map<_, _>>();
    let config = json!({
        "Hostname": own.hostname,
        "User": own.user,
        "Tty": own.tty,
        "OpenStdin": own.open_stdin,
        "Env": own.env,
        "Cmd": own.args,
        "Entrypoint": own.entrypoint,
        "Image": own.image,
        "WorkingDir": own.dir,
        "Labels": own.labels,
        "ExposedPorts": ports.keys().map(|name| (name.clone(), json!({}))).collect::<Map<_, _>>(),
        "StopSignal": own.stop_signal,
        "StopTimeout": own.stop_grace_ms / 1000,
        "Healthcheck": plan.health_check.as_ref().map(health_check),
    });
    let log_options = own.log_driver.as_ref().map(|driver| driver.options.clone()).unwrap_or_default();
    let host_config = json!({
        "NetworkMode": network_mode(plan),
        "PortBindings": ports.clone().into_iter().filter(|(_, bindings)| !bindings.is_null()).collect::<Map<_, _>>(),
        "LogConfig": { "Type": "local", "Config": log_options },
        "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 },
        "Runtime": plan.runtime.file_name().map(|name| name.to_string_lossy()),
        "CapAdd": own.capability_add,
        "CapDrop": own.capability_drop,
        "GroupAdd": own.groups,
        "Init": own.init,
        "Privileged": false,
        "ReadonlyRootfs": own.read_only,
        "Sysctls": own.sysctls,
        "OomScoreAdj": own.oom_score_adj,
        "Memory": own.limits.memory_bytes.unwrap_or(0),
        "NanoCpus": own.limits.nano_cpus.unwrap_or(0),
        "PidsLimit": own.limits.pids,
    });
    json!({
        "Id": plan.container_id,
        "Name": format!("/{}", plan.name),
        "Created": Timestamp(plan.created_ms),
        "Path": argv.first(),
        "Args": argv.get(1..),
        "State": inspected_state(container),
        "Image": plan.image_id,
        "RestartCount": 0,
        "Driver": "overlayfs",
        "Platform": "linux",
        "Config": config,
        "HostConfig": host_config,
        "Mounts": own.mounts.iter().enumerate().map(|(index, it)| mount(it, container.volume_dir(index))).collect::<Value>(),
        "NetworkSettings": { "SandboxKey": plan.network.namespace, "Ports": ports, "Networks": networks(plan) },
    })
}

pub fn state(container: &Container) -> &'static str {
    if container.is_running() { "running" } else { "exited" }
}

/// By name. A container without overlays is on `bridge`, as on an engine.
pub fn networks(plan: &Plan) -> Map<String, Value> {
    let endpoint = |id: String, address: &str, gateway: Option<Ipv4Addr>, aliases: &[String]| {
        let (ip, prefix_len) = address.split_once('/').unwrap_or((address, "0"));
        json!({
            "NetworkID": id,
            "EndpointID": plan.task,
            "Aliases": aliases,
            "Gateway": gateway.map(|it| it.to_string()).unwrap_or_default(),
            "IPAddress": ip,
            "IPPrefixLen": prefix_len.parse::<u8>().unwrap_or(0),
            "MacAddress": ip.parse().map(mac).unwrap_or_default(),
        })
    };
    let overlays = plan.network.overlays.iter().map(|(name, it)| {
        let address = it.addresses.first().map_or("", String::as_str);
        (name.clone(), endpoint(it.network_id.to_string(), address, None, &it.aliases))
    });
    let other = plan.network.overlays.is_empty().then(|| {
        let address = plan.network.address.map(|it| format!("{it}/32")).unwrap_or_default();
        (network_mode(plan).to_owned(), endpoint(String::new(), &address, plan.network.address.map(router), &[]))
    });
    overlays.chain(other).collect()
}

/// The `Containers` of an inspected overlay.
pub fn members(containers: &[Container], overlay: &str) -> Value {
    let member = |container: &Container| {
        let plan = &container.plan;
        let address = plan.network.overlays.iter().find(|(name, _)| name == overlay)?.1.addresses.first()?;
        let shown = json!({ "Name": plan.name, "EndpointID": plan.task, "IPv4Address": address, "IPv6Address": "" });
        Some((plan.container_id.clone(), shown))
    };
    containers.iter().filter(|it| it.is_running()).filter_map(member).collect()
}

fn inspected_state(container: &Container) -> Value {
    let status = &container.status;
    let is_running = container.is_running();
    let mut state = json!({
        "Status": state(container),
        "Running": is_running,
        "Paused": false,
        "Restarting": false,
        "Dead": false,
        "OOMKilled": status.cause() == Some(TaskCause::OutOfMemory),
        "Pid": status.process.as_ref().map_or(0, |it| it.pid),
        "ExitCode": exit_code(container),
        "Error": "",
        "StartedAt": Timestamp(container.plan.created_ms),
        "FinishedAt": if is_running { json!("0001-01-01T00:00:00Z") } else { json!(Timestamp(status.time_ms)) },
    });
    if let Some(health) = container.health() {
        state["Health"] = json!({ "Status": health, "FailingStreak": 0, "Log": [] });
    }
    state
}

fn exit_code(container: &Container) -> i32 {
    container.status.process.as_ref().map_or(0, |it| it.exit_code)
}

fn network_mode(plan: &Plan) -> &str {
    let other = if plan.network.namespace.is_some() { "bridge" } else { "host" };
    plan.network.overlays.first().map_or(other, |(name, _)| name)
}

/// The exposed and the published ports, by names such as `80/tcp`.
fn port_map(plan: &Plan) -> BTreeMap<String, Vec<&Binding>> {
    let mut ports: BTreeMap<_, _> = plan.exposed_ports.iter().map(|name| (name.clone(), Vec::new())).collect();
    for binding in &plan.network.ports {
        ports.entry(format!("{}/{}", binding.target, protocol_name(binding.protocol))).or_default().push(binding);
    }
    ports
}

fn host_ip(binding: &Binding) -> String {
    binding.ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()).to_string()
}

fn mount(mount: &Mount, volume_dir: Option<PathBuf>) -> Value {
    let mut shown = json!({ "Source": mount.source, "Destination": mount.target, "RW": !mount.read_only, "Mode": "" });
    shown["Type"] = match mount.kind {
        MountKind::Volume(_) => {
            (shown["Name"], shown["Driver"]) = (json!(mount.source), json!("local"));
            shown["Source"] = json!(volume_dir.unwrap_or_default());
            "volume"
        }
        MountKind::Tmpfs(_) => "tmpfs",
        MountKind::Bind(_) | MountKind::Npipe | MountKind::Cluster => "bind",
    }
    .into();
    shown
}

/// In the words of `docker ps`.
fn human_duration(seconds: u64) -> String {
    const HOUR: u64 = 3600;
    const DAY: u64 = 24 * HOUR;
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".to_owned(),
        120..HOUR => format!("{} minutes", seconds / 60),
        _ if seconds < 2 * HOUR => "About an hour".to_owned(),
        _ if seconds < 2 * DAY => format!("{} hours", seconds / HOUR),
        _ if seconds < 14 * DAY => format!("{} days", seconds / DAY),
        _ => format!("{} weeks", seconds / (7 * DAY)),
    }
}
