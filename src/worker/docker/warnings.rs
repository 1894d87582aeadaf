//! Names the settings of a task that have no effect on its node. They become part of its status message. Does no I/O.

use serde_json::Value;

use super::mounts::as_bind;
use super::spec::Setting;
use crate::executor::ignored::Ignored;
use skep_base::types::object::{ContainerSpec, MountKind, Task};
use skep_base::types::workload::details::Notes;
use skep_base::types::workload::network::HOST_NETWORK;
use skep_base::types::workload::wording::sentences;

/// `has_health_check`: the spec or the image has a command for it.
pub fn of_spec(task: &Task, spec: &ContainerSpec, setting: &Setting<'_>, has_health_check: bool) -> Vec<String> {
    let engine = setting.engine;
    let is_on_host = setting.plan.mode == HOST_NETWORK;
    let mut ignored = Ignored::of(task, spec, setting.node, is_on_host, has_health_check);
    let selinux = spec.privileges.as_ref().and_then(|it| it.selinux.as_ref());
    let log_options = task.log_driver.iter().chain(&task.spec.log_driver).flat_map(|driver| driver.options.keys());
    let has_label = selinux.is_some_and(|it| !it.disable && *it != Default::default());
    ignored.add(has_label && !engine.info.has_selinux, "the SELinux label", "the engine does not use SELinux");
    if engine.is_podman {
        for option in log_options {
            let is_known = ["max-size", "path", "tag"].contains(&option.as_str());
            ignored.add(!is_known, &format!("log-opt {option}"), "Podman does not support it");
        }
    }
    for mount in &spec.mounts {
        let of_mount = |option: &str| format!("{option} of {}", mount.target);
        match &mount.kind {
            MountKind::Volume(volume) if engine.is_podman => {
                let why = "Podman supports it only for a named volume";
                ignored.add(volume.no_copy && as_bind(mount, engine).is_none(), &of_mount("volume-nocopy"), why);
                ignored.add(mount.source.is_empty() && !volume.labels.is_empty(), &of_mount("volume-label"), why);
            }
            _ => {}
        }
    }
    ignored.0
}

/// Compares the `HostConfig` that was asked for with the container's. An engine drops a limit that it cannot apply.
pub fn of_limits(wanted: &Value, found: &Value, notes: &mut Notes) {
    let count = |ulimits: &Value| ulimits.as_array().map_or(0, Vec::len);
    let is_dropped = |field: &str| match (field, &wanted[field], &found[field]) {
        ("Ulimits", wanted, found) => count(found) < count(wanted),
        ("MemorySwappiness", wanted, found) => !wanted.is_null() && wanted != found,
        // Podman rounds it.
        ("NanoCpus", wanted, found) => wanted.as_i64() > Some(0) && found.as_i64() <= Some(0),
        (_, wanted, found) => wanted.as_i64().is_some_and(|limit| limit != 0) && wanted != found,
    };
    let dropped: Vec<&str> = LIMITS.into_iter().filter(|(field, _)| is_dropped(field)).map(|(_, flag)| flag).collect();
    notes.is_memory_unlimited = is_dropped("Memory");
    if !dropped.is_empty() {
        notes.warn(&sentences::not_enforced(&dropped, "the engine dropped them"));
    }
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
