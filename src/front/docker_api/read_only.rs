//! What a read-only connection is told.
//!
//! The functions list the fields that are shown, so a new one stays hidden until it is added here. Such a connection is
//! served as on a node without an engine: nothing of the engine's can be passed through or merged into an answer.

use super::model::container::ContainerSpec;
use super::model::service::ServiceSpec;
use super::model::task::{NetworkConfig, TaskSpec};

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
