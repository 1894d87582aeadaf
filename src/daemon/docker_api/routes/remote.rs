//! On a manager: the containers of tasks on other nodes. A process counts as a container here, on any node.
//!
//! Such a container is named by its full name, or by at least 12 digits of its id. No list shows it.

use std::time::Duration;

use serde_json::{Value, json};

use super::super::Options;
use super::super::exchange::{Call, Reply, TIMEOUT};
use super::{Route, exec, logs, stats};
use crate::docker_model::error::{ApiError, Result};
use skep_base::types::access::Permission::{Exec, Read};
use skep_base::types::access::Principal;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::PROCESS_EXECUTOR;
use skep_base::types::workload::stream::TaskAction;
use skep_transport::client::{Client, ClientError};

/// The route of a request for such a container, with the id of its task. If the store cannot be read, the request is
/// the node's own.
pub fn find(
    options: &Options,
    principal: Principal,
    client: &mut Option<Client>,
    method: &str,
    path: &str,
) -> Option<(Route, String)> {
    let (container, action) = path.strip_prefix("/containers/")?.trim_start_matches('/').split_once('/')?;
    let route: Route = match (method, action) {
        ("GET", "json") => (Read, inspect),
        ("GET", "logs") => (Read, logs::of_remote_container),
        ("GET", "stats") => (Read, stats::of_remote_container),
        ("GET", "top") => (Read, processes),
        ("POST", "exec") => (Exec, exec::create_remote),
        _ => return None,
    };
    let is_id = container.len() >= SHORT_ID_CHARS && container.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_id && container.matches('.').count() != 2 {
        return None;
    }
    // The node may have been promoted since the connection was made.
    let known = client.take().filter(|client| client.hello().raft_id.is_some());
    let connect = || Client::acting_for(&options.control_socket, principal, LOOKUP_TIMEOUT).ok();
    let client = client.insert(known.or_else(connect)?);
    let hello = Some(client.hello()).filter(|hello| hello.raft_id.is_some())?;
    let here = hello.node_id;
    let task = client.task_of_container(container, LOOKUP_TIMEOUT).ok()??.task;
    let is_remote = task.node_id.is_some_and(|node| node != here || task.spec.executor() == PROCESS_EXECUTOR);
    is_remote.then(|| (route, task.id.to_string()))
}

/// The task whose id [`find`] has put into the call.
pub fn task(call: &mut Call<'_>) -> Result<Task> {
    let id = call.id;
    Ok(call.manager()?.task(id, true, TIMEOUT)?.task)
}

pub fn running_task(call: &mut Call<'_>) -> Result<Task> {
    match task(call)? {
        task if runs(&task) => Ok(task),
        task => Err(ApiError::new(409, format!("container {} is not running", task.full_name()))),
    }
}

pub fn container_id(task: &Task) -> String {
    let own = task.status.container.as_ref().map(|it| it.container_id.clone()).filter(|id| !id.is_empty());
    own.unwrap_or_else(|| task.process_container_id())
}

fn runs(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Starting | TaskState::Running)
}

fn processes(call: &mut Call<'_>) -> Result<Reply> {
    if call.query.get("ps_args").is_some_and(|args| !matches!(args, "" | "-ef")) {
        return Err(ApiError::invalid("the options of ps work only on the container's own node, with an engine"));
    }
    let task = running_task(call)?;
    let table: Value =
        call.manager()?.dialer().ask(&task, TaskAction::Processes, TIMEOUT).map_err(ClientError::Refused)?;
    Ok(Reply::json(200, &table))
}

/// Clients inspect a container before they exec in it or read its logs, and show no reason if that fails. So a node that
/// does not answer leaves a container in an unknown state, and the next request tells why.
fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let task = task(call)?;
    let is_process = task.spec.executor() == PROCESS_EXECUTOR;
    let dialer = call.manager()?.dialer();
    let shown = match (!is_process).then(|| dialer.ask::<Value>(&task, TaskAction::Inspect, TIMEOUT)) {
        None => from_store(&task),
        Some(Ok(Value::Null)) => return Err(ApiError::new(404, format!("No such container: {}", task.full_name()))),
        Some(Ok(container)) => container,
        Some(Err(status)) => {
            let mut container = from_store(&task);
            container["State"]["Status"] = "unknown".into();
            container["State"]["Error"] = status.message.into();
            container
        }
    };
    Ok(Reply::json(200, &shown))
}

fn from_store(task: &Task) -> Value {
    let spec = task.spec.container().cloned().unwrap_or_default();
    let process = task.status.container.clone().unwrap_or_default();
    let argv: Vec<_> = spec.command.iter().chain(&spec.args).collect();
    let status = if runs(task) {
        "running"
    } else if task.status.state.is_terminal() {
        "exited"
    } else {
        "created"
    };
    let mut labels = spec.labels.clone();
    let own = [
        ("node.id", task.node_id.map(|id| id.to_string()).unwrap_or_default()),
        ("service.id", task.service_id.map(|id| id.to_string()).unwrap_or_default()),
        ("service.name", task.service_annotations.name.clone()),
        ("task.id", task.id.to_string()),
        ("task.name", task.full_name()),
    ];
    labels.extend(own.map(|(key, value)| (format!("com.docker.swarm.{key}"), value)));
    json!({
        "Id": container_id(task),
        "Name": format!("/{}", task.full_name()),
        "Created": task.meta.created_at,
        "Path": argv.first(),
        "Args": argv.get(1..),
        "State": { "Status": status, "Running": runs(task), "Pid": process.pid, "ExitCode": process.exit_code, "Error": task.status.error },
        "Config": {
            "Image": spec.image,
            "User": spec.user,
            "Env": spec.env,
            "WorkingDir": spec.dir,
            "Tty": spec.tty,
            "Labels": labels,
        },
        "HostConfig": {},
        "NetworkSettings": { "Networks": {} },
        "Mounts": [],
    })
}

const SHORT_ID_CHARS: usize = 12;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
