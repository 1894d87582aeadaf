//! Formats services and tasks as the flat objects of `--json`, and as the lines of `skep watch`.

use serde_json::{Value, json};

use skep_base::types::object::{PortConfig, Protocol, PublishMode, Service, ServiceMode, Task, TaskState, UpdateState};
use skep_base::types::workload::image::without_digest;
use skep_base::types::workload::{ServiceSummary, TaskSummary};

pub fn service(summary: &ServiceSummary) -> Value {
    let service = &summary.service;
    json!({
        "id": service.id,
        "name": service.spec.annotations.name,
        "version": service.meta.version,
        "mode": service.spec.mode.name(),
        "image": service.spec.task.container().map(|container| without_digest(&container.image)),
        "running": summary.running,
        "desired": summary.desired,
        "done": summary.is_done(),
        "ports": ports(service.endpoint.as_ref().map_or(&[], |endpoint| &endpoint.ports)),
        "update_state": update_state(service),
    })
}

pub fn task(summary: &TaskSummary) -> Value {
    let TaskSummary { task, name, node_name, .. } = summary;
    let status = &task.status;
    let mut pid = None;
    let mut exit_code = None;
    if let Some(process) = &status.container {
        if status.state.is_terminal() {
            exit_code = Some(process.exit_code);
        } else if process.pid > 0 {
            pid = Some(process.pid);
        }
    }
    json!({
        "id": task.id,
        "name": name,
        "service": task.service_annotations.name,
        "slot": (!task.is_global()).then_some(task.slot),
        "node": (!node_name.is_empty()).then_some(node_name),
        "state": status.state.name(),
        "confirmed": true,
        "desired_state": task.desired_state.name(),
        "message": status.message,
        "error": status.error,
        "pid": pid,
        "exit_code": exit_code,
        "ports": status.ports.iter().map(mapping).collect::<Vec<_>>().join(","),
    })
}

/// Lists ports, as `*:8080->80/tcp` for a port on every node and as `8080->80/tcp` for one on the nodes of the tasks.
pub fn ports(ports: &[PortConfig]) -> String {
    let show = |port: &PortConfig| match port.publish_mode {
        PublishMode::Ingress => format!("*:{}", mapping(port)),
        PublishMode::Host => mapping(port),
    };
    ports.iter().map(show).collect::<Vec<_>>().join(",")
}

fn mapping(port: &PortConfig) -> String {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    format!("{}->{}/{protocol}", port.published_port, port.target_port)
}

fn update_state(service: &Service) -> Option<UpdateState> {
    service.update_status.as_ref().map(|status| status.state).filter(|state| *state != UpdateState::Unknown)
}

/// Returns the line of `skep watch` for a service, such as `web replicated replicas=3 update=paused`.
pub fn service_event(service: &Service) -> String {
    let mut line = format!("{} {}", service.spec.annotations.name, service.spec.mode.name());
    if let ServiceMode::Replicated { replicas } = service.spec.mode {
        line += &format!(" replicas={replicas}");
    }
    if let Some(state) = json!(update_state(service)).as_str() {
        line += &format!(" update={state}");
    }
    line
}

/// Returns the line of `skep watch` for a task, such as `web.2 failed desired=shutdown node=ID: exit code 1`.
pub fn task_event(task: &Task) -> String {
    let mut line = format!("{}.{} {}", task.service_annotations.name, task.slot_name(), task.status.state.name());
    if task.desired_state != TaskState::Running {
        line += &format!(" desired={}", task.desired_state.name());
    }
    if let Some(node) = task.node_id {
        line += &format!(" node={node}");
    }
    if !task.status.error.is_empty() {
        line += &format!(": {}", task.status.error);
    }
    line
}
