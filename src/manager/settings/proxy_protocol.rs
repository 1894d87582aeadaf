//! Which version of the PROXY protocol a task expects.
//!
//! Below feature level 5 the label applied to running tasks at once, so their copy of it may be stale. Newer tasks therefore have
//! a note, and a task without one follows its service. At the next change, the service notes the version for all such tasks.

use super::ports;
use skep_base::types::Selector;
use skep_base::types::labels::PROXY_PROTOCOL;
use skep_base::types::object::{PublishMode, Service, ServiceSpec, Task};
use skep_consensus::store::State;

/// `None` also without an ingress port, where the label has no effect.
pub fn of_spec(spec: &ServiceSpec) -> Option<u8> {
    if is_proxied(spec) { PROXY_PROTOCOL.of(&spec.annotations.labels) } else { None }
}

pub fn of_task(task: &Task, service: &Service) -> Option<u8> {
    let note = task.service_annotations.labels.get(NOTE).or(service.spec.annotations.indices.get(NOTE));
    note.map_or_else(|| of_spec(&service.spec), |note| note.parse().ok())
}

/// Keeps the version of the tasks without a note, when `new` replaces `old`.
pub fn keep_for_older_tasks(state: &State, old: &Service, new: &mut Service) {
    let may_differ = old.spec.annotations.indices.contains_key(NOTE) || of_spec(&old.spec) != of_spec(&new.spec);
    let lacks_note = |task: &&Task| !task.service_annotations.labels.contains_key(NOTE);
    if may_differ && let Some(task) = state.tasks(Selector::Service(old.id)).find(lacks_note) {
        new.spec.annotations.indices.extend([entry(of_task(task, old))]);
    }
}

/// The note among the service labels of a new task, which may be a copy of `model`.
pub fn note(service: &Service, model: Option<&Task>) -> Option<(String, String)> {
    is_proxied(&service.spec)
        .then(|| entry(model.map_or_else(|| of_spec(&service.spec), |model| of_task(model, service))))
}

fn entry(version: Option<u8>) -> (String, String) {
    (NOTE.to_owned(), version.map_or("none".to_owned(), |version| version.to_string()))
}

fn is_proxied(spec: &ServiceSpec) -> bool {
    ports(spec).iter().any(|port| port.publish_mode == PublishMode::Ingress)
}

const NOTE: &str = "skep.task.proxy-protocol";
