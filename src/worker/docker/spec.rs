//! Turns a task into the body of `POST /containers/create`. Does no I/O.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde_json::{Map, Value, json};

use super::engine::Engine;
use super::mounts;
use super::networks::Plan;
use crate::executor::container::{self, Binding, Description};
use crate::executor::health::HealthCheck;
use crate::executor::{Launch, NodeInfo};
use crate::shim::Reservation;
use skep_base::image::config::ImageConfig;
use skep_base::sys::error::Context as _;
use skep_base::text::decode_lossy;
use skep_base::types::object::{Apparmor, ContainerSpec, Privileges, Seccomp, Task};
use skep_base::types::workload::devices::{Device, HostAccess};
use skep_base::types::workload::host_ports::protocol_name;
use skep_base::types::workload::network::HOST_NETWORK;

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
pub fn check(spec: &ContainerSpec, engine: &Engine) -> io::Result<()> {
    container::check(spec)?;
    spec.mounts.iter().try_for_each(|mount| mounts::check(mount, engine))
}

pub fn body(launch: &Launch, spec: &ContainerSpec, setting: &Setting<'_>) -> Value {
    let Description {
        image,
        labels,
        entrypoint,
        args,
        hostname,
        env,
        dir,
        user,
        groups,
        privileges,
        init,
        tty,
        open_stdin,
        awaits_client,
        read_only,
        stop_signal,
        stop_grace_ms,
        mounts,
        file_targets,
        hosts,
        dns,
        sysctls,
        capability_add,
        capability_drop,
        ulimits,
        oom_score_adj,
        limits,
        log_driver,
        host_access: HostAccess { devices, is_privileged, shm_bytes, port_addresses: _ },
    } = Description::new(launch, spec, setting.node);
    let bindings = port_bindings(&launch.task, setting);
    // Podman would take the value of a name without one from its own environment.
    let (unset, env): (Vec<_>, Vec<_>) = env.into_iter().partition(|it| setting.engine.is_podman && !it.contains('='));
    // The engine counts memory and swap together; -1 means no limit.
    let swap = limits.swap_bytes.zip(limits.memory_bytes);
    let swap = swap.map(|(swap, memory)| if swap < 0 { -1 } else { swap.saturating_add_unsigned(memory) });
    let ulimits = ulimits.iter().map(|it| json!({ "Name": it.name, "Soft": it.soft, "Hard": it.hard }));
    let mounts = mounts::all(launch, &mounts, file_targets, read_only, setting);
    let device =
        |it: &Device| json!({ "PathOnHost": it.source, "PathInContainer": it.target, "CgroupPermissions": it.access });
    let host_config = json!({
        "Devices": devices.iter().map(device).collect::<Vec<_>>(),
        "Privileged": is_privileged.then_some(true),
        "ShmSize": shm_bytes,
        "NetworkMode": setting.plan.mode,
        "Dns": setting.plan.nameservers,
        "DnsSearch": dns.search,
        "DnsOptions": dns.options,
        "ExtraHosts": extra_hosts(&hosts),
        "Mounts": mounts.mounts,
        "Binds": mounts.binds,
        "Tmpfs": mounts.tmpfs,
        "ReadonlyRootfs": read_only,
        "Init": init,
        "GroupAdd": groups,
        "CapAdd": capability_add,
        "CapDrop": capability_drop,
        "SecurityOpt": security_options(&privileges, setting.seccomp_file),
        "Sysctls": sysctls,
        "Ulimits": ulimits.collect::<Vec<_>>(),
        "OomScoreAdj": oom_score_adj,
        "Memory": limits.memory_bytes.unwrap_or(0),
        "MemorySwap": swap,
        "MemorySwappiness": limits.swappiness,
        "NanoCpus": limits.nano_cpus.unwrap_or(0),
        "PidsLimit": limits.pids,
        "LogConfig": log_driver.map(|driver| json!({ "Type": driver.name, "Config": driver.options })),
    });
    let mut body = json!({
        "Image": super::load::tag(&launch.task).unwrap_or(image),
        "Labels": labels,
        "Entrypoint": entrypoint,
        "Cmd": args,
        "Hostname": hostname,
        "Env": env,
        "UnsetEnv": unset,
        "WorkingDir": dir,
        "User": user,
        "Tty": tty,
        "OpenStdin": open_stdin,
        "StdinOnce": awaits_client.then_some(true),
        "StopSignal": stop_signal,
        // For a stop by the engine itself, as when it shuts down. Podman's default may be 0.
        "StopTimeout": stop_grace_ms.div_ceil(1000).min(i32::MAX as u64),
        "Healthcheck": { "Test": ["NONE"] },
        "ExposedPorts": bindings.keys().map(|port| (port.clone(), json!({}))).collect::<Map<_, _>>(),
        "HostConfig": host_config,
        "NetworkingConfig": { "EndpointsConfig": setting.plan.endpoints },
    });
    body["HostConfig"]["PortBindings"] = json!(bindings);
    drop_empty(&mut body["HostConfig"]);
    drop_empty(&mut body);
    body
}

fn port_bindings(task: &Task, setting: &Setting<'_>) -> BTreeMap<String, Vec<Value>> {
    let mut bindings = BTreeMap::<String, Vec<Value>>::new();
    if setting.plan.mode != HOST_NETWORK {
        let mapped = container::mapped_ports(task, false, &setting.reservation.ports);
        for Binding { protocol, ip, port, target, .. } in container::bindings(task, &mapped, setting.node) {
            let ip = ip.map(|ip| ip.to_string()).unwrap_or_default();
            let binding = json!({ "HostIp": ip, "HostPort": port.to_string() });
            bindings.entry(format!("{target}/{}", protocol_name(protocol))).or_default().push(binding);
        }
    }
    bindings
}

/// The spec's check, merged with that in the `Config` of its image.
pub fn health_check(spec: &ContainerSpec, image: &Value) -> io::Result<Option<HealthCheck>> {
    let image = serde_json::from_value::<Option<ImageConfig>>(image.clone());
    let image = image.context("cannot read the image's configuration")?;
    HealthCheck::new(&image.unwrap_or_default().health_config(spec))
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
        Some(Seccomp::Custom(profile)) => options.push(match seccomp_file {
            Some(file) => format!("seccomp={}", file.display()),
            None => format!("seccomp={}", *decode_lossy(profile)),
        }),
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
