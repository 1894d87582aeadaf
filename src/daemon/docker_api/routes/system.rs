//! `/_ping`, `/version` and `/info`.

use std::time::Duration;

use serde_json::{Value, json};

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::super::version::ApiVersion;
use super::{nodes, swarm};
use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::swarm::Swarm;
use skep_base::types::api::{Filter, RaftState, ReportedState, StatusReport};
use skep_base::types::{Kind, Object};
use skep_deploy::command::args::Freshness;
use skep_manager::constraint;
use skep_worker::container::ContainerView;

/// The CLI gives a ping two seconds, and then assumes the oldest API.
const PING_TIMEOUT: Duration = Duration::from_millis(500);
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Tools test the server's version for features. Without Docker's, this names the release that has [`ApiVersion::CURRENT`].
const VERSION_WITHOUT_DOCKER: &str = concat!("28.3.0+skep.", env!("CARGO_PKG_VERSION"));

pub fn ping(call: &mut Call<'_>) -> Result<Reply> {
    let mut headers = vec![("Content-Type", "text/plain; charset=utf-8"), ("Cache-Control", "no-cache")];
    if let Ok(status) = call.status(PING_TIMEOUT) {
        let state = match (local_state(&status), status.role) {
            (ACTIVE, RaftState::Worker) => "active/worker",
            (ACTIVE, _) => "active/manager",
            (state, _) => state,
        };
        headers.push(("Swarm", state));
    }
    Ok(Reply::Whole { status: 200, headers, body: b"OK".to_vec() })
}

/// The engine's version and components, with the API versions that skep speaks and skep as a further component.
pub fn version(call: &mut Call<'_>) -> Result<Reply> {
    let uname = rustix::system::uname();
    let machine = uname.machine().to_string_lossy();
    let details = json!({
        "ApiVersion": ApiVersion::CURRENT.to_string(),
        "MinAPIVersion": ApiVersion::OLDEST.to_string(),
        "Os": "linux",
        "Arch": constraint::architecture(&machine),
        "KernelVersion": uname.release().to_string_lossy(),
    });
    let of_engine = call.engine().and_then(|engine| engine.get("/version").ok()).unwrap_or_default();
    Ok(Reply::json(200, &merge_version(&of_engine, &details)))
}

/// Podman has no component `Engine`, and its version says nothing about the swarm's API.
fn merge_version(of_engine: &Value, details: &Value) -> Value {
    let overlaid = |base: &Value| {
        let fields = [base, details].into_iter().filter_map(Value::as_object).flatten();
        Value::Object(fields.map(|(key, value)| (key.clone(), value.clone())).collect())
    };
    let mut components = of_engine["Components"].as_array().cloned().unwrap_or_default();
    if !components.first().is_some_and(|first| first["Name"] == "Engine") {
        components.insert(0, json!({ "Name": "Engine", "Version": VERSION_WITHOUT_DOCKER }));
    }
    components[0]["Details"] = overlaid(&components[0]["Details"]);
    components.push(json!({ "Name": "skep", "Version": VERSION, "Details": {} }));
    let mut version = overlaid(of_engine);
    version["Version"] = components[0]["Version"].clone();
    version["Platform"] = json!({ "Name": "skep" });
    version["Components"] = components.into();
    version
}

/// The engine's information, or a few facts of the machine, with skep's swarm in it.
pub fn info(call: &mut Call<'_>) -> Result<Reply> {
    let status = call.status(TIMEOUT)?;
    let from_engine = call.engine().and_then(|engine| engine.get("/info").ok()).filter(Value::is_object);
    let mut info = from_engine.unwrap_or_else(|| machine_info(&status));
    if let Some(view) = call.builtin() {
        add_containers(&view, &mut info);
    }
    if call.options.is_read_only {
        info["Warnings"] = json!(["WARNING: this socket is read-only, and shows nothing of the node's engine"]);
    }
    info["Swarm"] = json!({
        "NodeID": status.node_id,
        "NodeAddr": "",
        "LocalNodeState": local_state(&status),
        "ControlAvailable": false,
        "Error": "",
        "RemoteManagers": status.manager.iter().map(|(id, addr)| json!({ "NodeID": id, "Addr": addr })).collect::<Vec<_>>(),
    });
    if local_state(&status) == ACTIVE
        && status.role != RaftState::Worker
        && let Err(error) = add_manager_info(call, &status, &mut info["Swarm"])
    {
        info["Swarm"]["Error"] = error.message.into();
    }
    Ok(Reply::json(200, &info))
}

/// `host` is no image, so the client must not pin it to what a registry has under that name. Without a digest it keeps the
/// tag, and prints no warning.
pub fn host_image(_: &mut Call<'_>) -> Result<Reply> {
    Ok(Reply::json(200, &json!({ "Descriptor": {}, "Platforms": [] })))
}

pub fn not_found(_: &mut Call<'_>) -> Result<Reply> {
    Err(ApiError::new(404, "page not found"))
}

/// Reads this manager's own store, so that it works without a leader.
fn add_manager_info(call: &mut Call<'_>, status: &StatusReport, info: &mut Value) -> Result<()> {
    info["ControlAvailable"] = true.into();
    if status.leader.is_none() {
        info["Error"] = "The swarm does not have a leader: `skep status` shows why.".into();
    }
    let members = nodes::members(call)?;
    info["Managers"] = members.len().into();
    info["RemoteManagers"] = members.iter().map(|it| json!({ "NodeID": it.node_id, "Addr": it.addr })).collect();
    let own_host = |object| match object {
        Object::Node(node) if node.id == status.node_id => Some(constraint::host(&node).to_owned()),
        _ => None,
    };
    let hosts = call.manager()?.list_as(Kind::Node, &Filter::default(), true, TIMEOUT, own_host)?;
    info["Nodes"] = hosts.len().into();
    info["NodeAddr"] = hosts.into_iter().flatten().next().unwrap_or_default().into();
    if !call.options.is_read_only {
        info["Cluster"] = json!(Swarm::from(swarm::cluster(call, Freshness::Stale)?));
    }
    Ok(())
}

fn add_containers(view: &ContainerView, info: &mut Value) {
    let containers = view.containers();
    let running = containers.iter().filter(|container| container.is_running()).count();
    for (key, value) in [
        ("Containers", json!(containers.len())),
        ("ContainersRunning", json!(running)),
        ("ContainersStopped", json!(containers.len() - running)),
        ("Images", json!(view.images().len())),
        ("Driver", json!("overlayfs")),
        ("LoggingDriver", json!("local")),
        (
            "Warnings",
            json!(["WARNING: skep runs this node's containers itself, so `docker run` and `build` do not work"]),
        ),
    ] {
        info[key] = value;
    }
}

fn machine_info(status: &StatusReport) -> Value {
    let uname = rustix::system::uname();
    let memory = rustix::system::sysinfo();
    json!({
        "ID": status.node_id,
        "Name": status.name,
        "ServerVersion": VERSION_WITHOUT_DOCKER,
        "OSType": "linux",
        "OperatingSystem": uname.sysname().to_string_lossy(),
        "KernelVersion": uname.release().to_string_lossy(),
        "Architecture": uname.machine().to_string_lossy(),
        "NCPU": std::thread::available_parallelism().map_or(1, usize::from),
        "MemTotal": u128::from(memory.totalram) * u128::from(memory.mem_unit),
        // Older CLIs look up the credentials of Docker Hub under this name.
        "IndexServerAddress": "https://index.docker.io/v1/",
        // With none, older CLIs make up warnings about the engine's missing features.
        "Warnings": ["WARNING: no container engine answers on this node, so only the swarm's commands work"],
    })
}

const ACTIVE: &str = "active";

fn local_state(status: &StatusReport) -> &'static str {
    match status.known_state() {
        Some(ReportedState::Locked) => "locked",
        Some(ReportedState::Joining) => "pending",
        _ => ACTIVE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_dockers_and_the_api_version_is_skeps() {
        let of = |name: &str| {
            let component = json!({ "Name": name, "Version": "4.5", "Details": { "ApiVersion": "1.41" } });
            json!({ "Version": "4.5", "ApiVersion": "1.41", "Components": [component] })
        };
        let without = VERSION_WITHOUT_DOCKER;
        for (engine, expected, count) in [(of("Engine"), "4.5", 2), (of("Podman"), without, 3), (json!(()), without, 2)]
        {
            let version = merge_version(&engine, &json!({ "ApiVersion": "1.51" }));
            assert_eq!((&version["Version"], &version["ApiVersion"]), (&json!(expected), &json!("1.51")));
            assert_eq!(version["Components"][0]["Details"]["ApiVersion"], "1.51");
            assert_eq!(version["Components"][count - 1]["Version"], VERSION);
        }
    }
}
