//! Which version of the PROXY protocol a task expects.
//!
//! Below feature level 5 the label applied to running tasks at once, so their copy of it may be stale. Newer tasks therefore have
//! a note, and a task without one follows its service until an update replaces it.

use super::{Settings, ports};
use crate::base::types::object::{PublishMode, Service, ServiceSpec, Task, UpdateState};

/// `None` also without an ingress port, where the label has no effect.
pub fn of_spec(spec: &ServiceSpec) -> Option<u8> {
    let has_label = spec.annotations.labels.contains_key(LABEL);
    if has_label && is_proxied(spec) { Settings::of(spec).proxy_protocol } else { None }
}

pub fn of_task(task: &Task, service: &Service) -> Option<u8> {
    if let Some(note) = task.service_annotations.labels.get(NOTE) {
        return note.parse().ok();
    }
    let state = service.update_status.as_ref().map(|status| status.state);
    let awaits_update =
        matches!(state, Some(UpdateState::Updating | UpdateState::Paused)) && task.spec_version != service.spec_version;
    of_spec(service.previous_spec.as_deref().filter(|_| awaits_update).unwrap_or(&service.spec))
}

/// The note among the service labels of a new task, which may be a copy of `model`.
pub fn note(service: &Service, model: Option<&Task>, feature_level: u32) -> Option<(String, String)> {
    (feature_level >= LEVEL && is_proxied(&service.spec)).then(|| {
        let version = model.map_or_else(|| of_spec(&service.spec), |model| of_task(model, service));
        (NOTE.to_owned(), version.map_or("none".to_owned(), |version| version.to_string()))
    })
}

fn is_proxied(spec: &ServiceSpec) -> bool {
    ports(spec).iter().any(|port| port.publish_mode == PublishMode::Ingress)
}

pub const LABEL: &str = "skep.proxy-protocol";
const NOTE: &str = "skep.task.proxy-protocol";
const LEVEL: u32 = 5;
