//! Starts the twin of an engine's container, from what the engine says of the original.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::twin::{OOM_SCORE, Setting, Twin};
use crate::docker::{Engine, Records};
use crate::executor::health::HealthCheck;
use crate::linux::cgroup::Cgroup;
use crate::shim::files_of;
use crate::shim::layout::Layout;
use crate::target::TwinRecord;
use skep_base::http::{Frame, Request};

pub fn start(setting: &Setting<'_>) -> io::Result<Box<dyn Twin>> {
    let gone = || io::Error::other("the container is gone");
    let record = Records::of(Path::new("..")).peek(setting.order.task).ok_or_else(gone)?;
    let engine = Engine::connect(&record.engine).map_err(io::Error::other)?;
    let inspect = |name: &str| engine.inspect_json(name).map_err(io::Error::other)?.ok_or_else(gone);
    let body = body(setting, &inspect(&record.container)?);

    let name = format!("skep-trial-{}", setting.scratch.id);
    TwinRecord::Engine { socket: record.engine.clone(), name: name.clone() }.save(&setting.scratch.dir)?;
    engine.call("POST", &format!("/containers/create?name={name}"), Some(&body)).map_err(io::Error::other)?;
    let mut volumes = Vec::new();
    for mount in items(&inspect(&name)?["Mounts"]).filter(|mount| mount["Type"] == "volume") {
        let volume = PathBuf::from(text(&mount["Source"]));
        let target = Path::new(text(&mount["Destination"]));
        if let Some(wanted) = setting.order.mounts.iter().find(|wanted| Path::new(&wanted.target) == target) {
            setting.set_owner(wanted, &volume)?;
        }
        volumes.push(volume);
    }
    engine.call("POST", &format!("/containers/{name}/start"), None).map_err(io::Error::other)?;
    Ok(Box::new(OnEngine { engine, name, health_check: record.health_check, volumes }))
}

struct OnEngine {
    engine: Engine,
    name: String,
    health_check: Option<HealthCheck>,
    volumes: Vec<PathBuf>,
}

impl Twin for OnEngine {
    fn health_check(&self) -> Option<&HealthCheck> {
        self.health_check.as_ref()
    }

    fn directories(&self) -> Vec<PathBuf> {
        self.volumes.clone()
    }

    fn was_out_of_memory(&self) -> bool {
        let Ok(Some(container)) = self.engine.inspect(&self.name) else { return false };
        let cgroup = Cgroup::of_engine_container(&container.id, container.pid);
        container.was_out_of_memory || cgroup.is_some_and(|cgroup| cgroup.was_out_of_memory())
    }

    fn last_output(&self) -> Vec<u8> {
        let request = Request::new("GET", format!("/containers/{}/logs?stdout=1&stderr=1&tail=10", self.name));
        let mut output = Vec::new();
        if let Ok((mut stream, _)) = self.engine.open(request, None, LOG_TIMEOUT) {
            while let Ok(Some(frame)) = Frame::read(&mut stream) {
                output.extend(frame.payload);
            }
        }
        output
    }
}

/// Returns the body of `POST /containers/create`. The twin gets no label of its original, so no proxy sends it visitors.
fn body(setting: &Setting<'_>, original: &Value) -> Value {
    let config = &original["Config"];
    let host_config = &original["HostConfig"];
    let own_limit = host_config["Memory"].as_u64().filter(|bytes| *bytes > 0);
    let memory_bytes = setting.memory_bytes.min(own_limit.unwrap_or(u64::MAX));
    let own_cpus = host_config["NanoCpus"].as_u64().filter(|nano_cpus| *nano_cpus > 0);
    let names = setting.order.names.iter().map(String::as_str).chain(config["Hostname"].as_str());
    let (binds, volumes) = mounts(setting, original);

    let options = items(&host_config["SecurityOpt"]).map(text);
    let mut security: Vec<_> = options.filter(|it| it.starts_with("no-new-privileges")).map(str::to_owned).collect();
    // With SELinux, only a container of the same level can read the original's secrets.
    security.extend(text(&original["ProcessLabel"]).splitn(4, ':').nth(3).map(|level| format!("label=level:{level}")));

    let mut body = json!({
        "Image": original["Image"],
        "OpenStdin": config["OpenStdin"] == true || config["Tty"] == true,
        "Healthcheck": { "Test": ["NONE"] },
        "HostConfig": {
            "NetworkMode": "none",
            "ExtraHosts": names.map(|name| format!("{name}:127.0.0.1")).collect::<Vec<_>>(),
            "Binds": binds,
            "Mounts": volumes,
            "SecurityOpt": security,
            "Memory": memory_bytes,
            "MemorySwap": memory_bytes,
            "NanoCpus": setting.nano_cpus.min(own_cpus.unwrap_or(u64::MAX)),
            "OomScoreAdj": OOM_SCORE,
            "LogConfig": { "Type": "json-file", "Config": { "max-size": "1m" } },
        },
    });
    for field in ["Entrypoint", "Cmd", "Hostname", "Env", "WorkingDir", "User"] {
        body[field] = config[field].clone();
    }
    // The original already has its image's entrypoint, unless its service has cleared it.
    if body["Entrypoint"].is_null() {
        body["Entrypoint"] = json!([]);
    }
    for field in COPIED_HOST_FIELDS.split(' ') {
        body["HostConfig"][field] = host_config[field].clone();
    }
    // Podman shows `RLIMIT_NOFILE`, and takes only `nofile`.
    for limit in body["HostConfig"]["Ulimits"].as_array_mut().into_iter().flatten() {
        let name = text(&limit["Name"]).trim_start_matches("RLIMIT_").to_ascii_lowercase();
        limit["Name"] = name.into();
    }
    body
}

/// Returns the `Binds` with the restored files, the secrets and the configs, and the `Mounts` with the new volumes.
fn mounts(setting: &Setting<'_>, original: &Value) -> (Vec<String>, Vec<Value>) {
    let mut binds = Vec::new();
    let mut volumes = Vec::new();
    for wanted in &setting.order.mounts {
        let access = if wanted.is_read_only { "ro" } else { "rw" };
        match setting.files(wanted) {
            Some(files) => binds.push(format!("{}:{}:{access},Z", files.display(), wanted.target)),
            None => volumes.push(json!({
                "Type": "volume",
                "Target": wanted.target,
                "VolumeOptions": { "NoCopy": !wanted.copies_image },
            })),
        }
    }
    if let Some(dir) = files_of(&Layout::current(), setting.order.task) {
        for mount in items(&original["Mounts"]).filter(|mount| Path::new(text(&mount["Source"])).starts_with(&dir)) {
            binds.push(format!("{}:{}:ro", text(&mount["Source"]), text(&mount["Destination"])));
        }
    }
    (binds, volumes)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

const COPIED_HOST_FIELDS: &str = "CapAdd CapDrop GroupAdd Init PidsLimit ReadonlyRootfs ShmSize Sysctls Tmpfs Ulimits";
const LOG_TIMEOUT: Duration = Duration::from_secs(10);
