//! Tests what a read-only connection is told of services and tasks.

use serde_json::json;

use crate::docker_model::json;
use crate::docker_model::service::{Service, ServiceSpec};
use crate::docker_model::task::Task;
use skep_base::types::ObjectId;
use skep_base::types::object::{self as stored, UpdateState};
use skep_manager::control::redact::values;

#[test]
fn an_answer_has_labels_and_nothing_that_can_hold_a_password() {
    let word = "hunter2";
    let options = json!({ "password": "hunter2" });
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
        let previous_spec = Some(spec.clone().into());
        let update_status = Some(update);
        let service = stored::Service { spec, previous_spec, update_status, ..Default::default() };
        let shown = json!([Service::from(values::service(service)), Task::new(values::task(&task), Vec::new())]);
        assert!(!shown.to_string().contains(word), "{shown}");
        assert_eq!(shown[0]["Spec"]["Labels"]["traefik.enable"], "true");
        assert_eq!(shown[0]["PreviousSpec"], shown[0]["Spec"]);
    }
}
