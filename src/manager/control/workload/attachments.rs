//! The resource API: a node attaches one of its own containers to a network, and detaches it.
//!
//! An attachment is a task without a service. The node repeats its request until the answer is `Done`. Each request
//! either proposes the required change or reports the task's progress.

use super::super::write::{Reject, nodes_attempt_id};
use super::networks::{self, check_attachments, is_attachment};
use super::validate::demand;
use crate::allocator::networks::require;
use crate::encryption;
use skep_base::codec::envelope;
use skep_base::types::object::{
    NetworkAttachment, NetworkAttachmentConfig, Runtime, Task, TaskSpec, TaskState, TaskStatus,
};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::workload::wire::{AttachmentAction, AttachmentProgress, AttachmentRequest};
use skep_base::types::{Change, Code, NodeId, ObjectId, Operation, Outcome, Refusal, Selector, Status, Timestamp};
use skep_consensus::store::State;
use skep_transport::net::requests::Step;

/// Decides one attempt of `node`'s request. `state` must have been read after a read barrier.
pub fn decide<W>(state: &State, node: NodeId, request: &AttachmentRequest, attempt: u32, now_ms: u64) -> Step<W> {
    let next = match &request.action {
        AttachmentAction::Attach { task, names, address } => {
            // Hash the id, so that a node cannot choose an object's id.
            let id =
                ObjectId(skep_base::codec::digest128(&[b"attachment", &node.0.to_le_bytes(), &task.to_le_bytes()]));
            let addresses = address.iter().map(ToString::to_string).collect();
            let config = NetworkAttachmentConfig { aliases: names.clone(), addresses, ..Default::default() };
            state
                .task(id)
                .map_or_else(|| attach(state, node, id, request, config, now_ms), |task| progress(state, task))
        }
        AttachmentAction::Detach { is_repeated } => detach(state, node, request, *is_repeated),
    };
    match next {
        Ok(Next::Answer(progress)) => Step::Answer(envelope::encode_v2(&progress).into()),
        Ok(Next::Propose(operations)) => {
            let id = nodes_attempt_id(request.change, attempt);
            let after = state.revision();
            Step::Propose(Change { id, after, time: Timestamp(now_ms), term: None, operations })
        }
        Err(Reject::Invalid(status) | Reject::Precondition(status)) => Step::Refuse(status),
    }
}

/// Turns the outcome of the proposed change into the next step.
pub fn ended<W>(outcome: &Outcome) -> Step<W> {
    match outcome {
        Outcome::Refused(Refusal::OutOfSequence { .. }) => Step::Rebuild,
        // The node asks again, and that request reads the result from the store.
        _ => Step::Answer(envelope::encode_v2(&AttachmentProgress::Waiting("it was requested".to_owned())).into()),
    }
}

enum Next {
    Answer(AttachmentProgress),
    Propose(Vec<Operation>),
}

fn attach(
    state: &State,
    node: NodeId,
    id: ObjectId,
    request: &AttachmentRequest,
    config: NetworkAttachmentConfig,
    now_ms: u64,
) -> Result<Next, Reject> {
    let network = networks::find(state, &request.network)?;
    let container = &request.container;
    let is_id = (1..=128).contains(&container.len()) && container.bytes().all(|byte| byte.is_ascii_alphanumeric());
    demand(is_id, || format!("container: {container:.80?} is not an id"), "give the id that the engine shows")?;
    let refuse =
        |code, message: String, hint: &str| Err(Reject::Precondition(Status::new(code, message).with_hint(hint)));
    if !network.spec.attachable {
        let message = format!("network {} not manually attachable", network.name());
        return refuse(Code::PermissionDenied, message, "create the network with --attachable");
    }
    if !state.node(node).is_some_and(|node| node.description.executor(DOCKER_EXECUTOR) == ExecutorState::Ready) {
        let message = "this node does not run containers".to_owned();
        return refuse(Code::FailedPrecondition, message, "`skep doctor` says what its docker executor lacks");
    }
    let is_encrypted = network.spec.is_encrypted() || encryption::settings(state).encryption == Encryption::On;
    // A node that has no key yet will have one in a moment, because the swarm's first network may be seconds old.
    if is_encrypted && let Some(why) = state.node(node).and_then(|node| node.description.tunnel_error()) {
        let message = format!("network {} is encrypted, and this node cannot encrypt traffic: {why}", network.name());
        return refuse(Code::FailedPrecondition, message, "see `skep doctor`, and try again");
    }
    if is_task_on(state, node, network.id, container) {
        let message = format!("container {container:.12} is already attached to network {}", network.name());
        return refuse(Code::AlreadyExists, message, "it has the network from its service");
    }
    let own: Vec<&Task> = state.tasks(Selector::Node(node.into())).filter(|task| task.owner_id().is_none()).collect();
    if own.iter().any(|task| connects(task, network.id, container) && !task.status.state.is_terminal()) {
        let message = format!("container {container:.12} is already attached to network {}", network.name());
        return refuse(Code::AlreadyExists, message, "disconnect it first");
    }
    if own.len() >= MAX_NODE_ATTACHMENTS {
        let message = format!("a node has at most {MAX_NODE_ATTACHMENTS} attachments");
        return refuse(Code::FailedPrecondition, message, "disconnect a container, or run it as a service");
    }
    let attachment =
        NetworkAttachment { network_id: network.id, aliases: config.aliases.clone(), ..Default::default() };
    let spec = TaskSpec {
        runtime: Runtime::Attachment { container_id: container.clone() },
        networks: vec![NetworkAttachmentConfig { target: network.id, ..config }],
        ..TaskSpec::default()
    };
    check_attachments(&spec)?;
    let timestamp = Timestamp(now_ms);
    let message = "assigned to a node".to_owned();
    let status = TaskStatus {
        timestamp,
        state: TaskState::Assigned,
        message,
        applied_at: Some(timestamp),
        ..Default::default()
    };
    let node_id = Some(node);
    let desired_state = TaskState::Running;
    let task = Task { id, spec, node_id, status, desired_state, networks: vec![attachment], ..Task::default() };
    Ok(Next::Propose(require(state, network.id)?.into_iter().chain([Operation::Create(task.into())]).collect()))
}

fn progress(state: &State, task: &Task) -> Result<Next, Reject> {
    let status = &task.status;
    if !is_attachment(task) {
        let why = [&status.error, &status.message].into_iter().find(|text| !text.is_empty()).map_or("", String::as_str);
        let status = Status::new(Code::FailedPrecondition, format!("the container was not attached: {why}"));
        return Err(Reject::Precondition(status.with_hint("remove the cause, and connect it again")));
    }
    Ok(Next::Answer(match status.state {
        TaskState::Running => AttachmentProgress::Done { task: task.id, revision: state.revision() },
        _ if status.error.is_empty() => AttachmentProgress::Waiting(status.message.clone()),
        _ => AttachmentProgress::Waiting(status.error.clone()),
    }))
}

fn detach(state: &State, node: NodeId, request: &AttachmentRequest, is_repeated: bool) -> Result<Next, Reject> {
    let network = networks::find(state, &request.network)?;
    let container = &request.container;
    let mut own = state.tasks(Selector::Node(node.into()));
    match own.find(|task| connects(task, network.id, container) && !task.status.state.is_terminal()) {
        Some(task) if task.is_wanted() => {
            Ok(Next::Propose(vec![Operation::Update(Task { desired_state: TaskState::Remove, ..task.clone() }.into())]))
        }
        Some(_) => Ok(Next::Answer(AttachmentProgress::Waiting("it is being disconnected".to_owned()))),
        None if is_repeated => {
            Ok(Next::Answer(AttachmentProgress::Done { task: ObjectId(0), revision: state.revision() }))
        }
        None if is_task_on(state, node, network.id, container) => {
            let message = format!("container {container:.12} has network {} from its service", network.name());
            let status = Status::new(Code::FailedPrecondition, message);
            Err(Reject::Precondition(status.with_hint("use `skep service update --network-rm NETWORK SERVICE`")))
        }
        None => {
            let message =
                format!("container {container:.12} is not attached to network {} on this node", network.name());
            Err(Reject::Precondition(
                Status::new(Code::NotFound, message).with_hint("run the command on the container's node"),
            ))
        }
    }
}

/// Whether the container belongs to a service's task that has the network.
fn is_task_on(state: &State, node: NodeId, network: ObjectId, container: &str) -> bool {
    state.tasks(Selector::Node(node.into())).filter(|task| task.owner_id().is_some()).any(|task| {
        task.status.container.as_ref().is_some_and(|own| own.container_id == container)
            && task.networks.iter().any(|attachment| attachment.network_id == network)
    })
}

fn connects(task: &Task, network: ObjectId, container: &str) -> bool {
    matches!(&task.spec.runtime, Runtime::Attachment { container_id } if container_id == container)
        && task.networks.iter().any(|attachment| attachment.network_id == network)
}

/// Limits how much data one node can make the managers store. Ended attachments count until they are deleted.
const MAX_NODE_ATTACHMENTS: usize = 1000;
