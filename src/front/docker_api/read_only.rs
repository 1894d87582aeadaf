//! What a read-only connection may ask, and what it is told.
//!
//! Both are lists of what is allowed, so a new route or field stays hidden until it is added here. Such a connection is
//! served as on a node without an engine: nothing of the engine's can be passed through or merged into an answer.

use super::error::{ApiError, Result};
use super::model::container::ContainerSpec;
use super::model::service::ServiceSpec;
use super::model::task::{NetworkConfig, TaskSpec};
use crate::base::types::workload::docker_socket::{LABEL, READ_ONLY};

/// `path` is decoded and has no version.
pub fn check_route(method: &str, path: &str) -> Result<()> {
    let parts: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    match (method, parts.as_slice()) {
        ("HEAD", ["", "_ping"])
        | ("GET", ["", "_ping" | "version" | "info" | "events"])
        | (
            "GET",
            ["", "services" | "tasks" | "nodes" | "networks"] | ["", "services" | "tasks" | "nodes" | "networks", _],
        ) => Ok(()),
        _ => Err(ApiError::new(
            403,
            format!(
                "{method:.20} {path:.200} is not allowed: the service has the label {LABEL}={READ_ONLY}\nhint: this socket \
                 only lists and inspects services, tasks, nodes and networks"
            ),
        )),
    }
}

pub fn service_spec(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec {
        name: spec.name,
        labels: spec.labels,
        task: task_spec(spec.task),
        mode: spec.mode,
        update: spec.update,
        rollback: spec.rollback,
        networks: networks(spec.networks),
        endpoint: spec.endpoint,
    }
}

/// Passwords are found in commands, health checks and the options of volumes and log drivers, as well as in variables.
pub fn task_spec(spec: TaskSpec) -> TaskSpec {
    let container = |it: ContainerSpec| ContainerSpec { image: it.image, labels: it.labels, ..Default::default() };
    TaskSpec {
        container: spec.container.map(container),
        resources: spec.resources,
        restart: spec.restart,
        placement: spec.placement,
        networks: networks(spec.networks),
        force_update: spec.force_update,
        runtime: spec.runtime,
        ..TaskSpec::default()
    }
}

fn networks(networks: Vec<NetworkConfig>) -> Vec<NetworkConfig> {
    let shown = |it: NetworkConfig| NetworkConfig { target: it.target, aliases: it.aliases, ..Default::default() };
    networks.into_iter().map(shown).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::super::json;
    use super::super::model::service::Service;
    use super::super::model::task::Task;
    use super::*;
    use crate::base::types::ObjectId;
    use crate::base::types::object::{self as stored, UpdateState};

    #[test]
    fn only_the_listed_routes_are_allowed() {
        let is_allowed = |line: &str| line.split_once(' ').is_some_and(|(method, it)| check_route(method, it).is_ok());
        for line in ["HEAD /_ping", "GET /version", "GET /services/", "GET /tasks/a", "GET /nodes/a", "GET /networks"] {
            assert!(is_allowed(line), "{line}");
        }
        for line in [
            "GET /swarm",
            "GET /swarm/unlockkey",
            "GET /secrets",
            "GET /configs/a",
            "GET /services/a/logs",
            "GET /tasks/a/logs",
            "GET /containers/json",
            "GET /containers/a/archive",
            "GET /services/../swarm",
            "GET //swarm",
            "GET services",
            "HEAD /services",
            "POST /services/create",
            "DELETE /nodes/a",
        ] {
            assert!(!is_allowed(line), "{line}");
        }
    }

    #[test]
    fn an_answer_has_labels_and_nothing_that_can_hold_a_password() {
        let (word, options) = ("hunter2", json!({ "password": "hunter2" }));
        let file = json!({ "Name": word });
        let container = json!({
            "Image": "i", "Labels": { "team": "a" }, "Command": [word], "Args": [word], "Env": [word], "Hosts": [word],
            "Healthcheck": { "Test": ["CMD", word] }, "Privileges": { "CredentialSpec": { "File": word } },
            "Mounts": [{ "Type": "volume", "VolumeOptions": { "DriverConfig": { "Options": options } } }],
            "Secrets": [{ "File": file, "SecretName": word }], "Configs": [{ "File": file, "ConfigName": word }],
        });
        let templates = [
            json!({
                "ContainerSpec": container, "LogDriver": { "Options": options },
                "Networks": [{ "Target": "n", "DriverOpts": options }],
            }),
            json!({ "Runtime": "plugin", "PluginSpec": { "Env": [word] } }),
        ];
        for template in templates {
            let spec = json!({ "Labels": { "traefik.enable": "true" }, "TaskTemplate": template }).to_string();
            let spec = json::parse::<ServiceSpec>(spec.as_bytes()).unwrap().into_stored(&mut |_| Ok(ObjectId(1)));
            let spec = spec.unwrap();
            let status = stored::TaskStatus { message: word.to_owned(), error: word.to_owned(), ..Default::default() };
            let task = stored::Task { spec: spec.task.clone(), status, ..Default::default() };
            let update =
                stored::UpdateStatus { state: UpdateState::Paused, message: word.to_owned(), ..Default::default() };
            let (previous_spec, update_status) = (Some(spec.clone().into()), Some(update));
            let service = stored::Service { spec, previous_spec, update_status, ..Default::default() };
            let shown = json!([Service::from(service).read_only(), Task::new(task, Vec::new()).read_only()]);
            assert!(!shown.to_string().contains(word), "{shown}");
            assert_eq!(shown[0]["Spec"]["Labels"]["traefik.enable"], "true");
            assert_eq!(shown[0]["PreviousSpec"], shown[0]["Spec"]);
        }
    }
}
