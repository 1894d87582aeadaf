//! The writes of `skep service run`.

use super::super::refusal;
use super::super::write::{Reject, resolve};
use super::guarded;
use crate::backup::standby;
use crate::orchestrator::one_off;
use crate::{exclusive, guard};
use skep_base::codec::envelope;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Service, ServiceMode, Task, TaskState};
use skep_base::types::workload::harm::ServiceWrite;
use skep_base::types::workload::one_off::{Overrides, STANDS_IN_INDEX, Step};
use skep_base::types::{Code, Kind, NodeId, ObjectId, Operation, Status};
use skep_consensus::store::State;

/// `new_id` is for a task that the step creates.
pub(super) fn write(
    state: &State,
    service: &Service,
    step: &Step,
    new_id: ObjectId,
    now_ms: u64,
) -> Result<Vec<Operation>, Reject> {
    let own = |id: &ObjectId| {
        let is_own = |task: &&Task| task.is_one_off() && task.owner_id() == Some(service.id);
        let task = state.task(*id).filter(is_own).filter(|task| task.desired_state < TaskState::Remove);
        task.ok_or_else(|| Reject::Precondition(refusal::not_found(Kind::Task, &id.to_string())))
    };
    Ok(vec![match step {
        Step::Create(overrides) => return admit(state, service, create(state, service, overrides, new_id, now_ms)?),
        Step::CreateDetached(overrides) => {
            let task = create(state, service, overrides, new_id, now_ms)?;
            return admit(state, service, one_off::detached(state, task, service, overrides));
        }
        Step::Renew(id) => one_off::renew(own(id)?),
        Step::Remove(id) => match own(id)? {
            // No node would report its end.
            task if task.status.state < TaskState::Assigned => {
                Operation::Remove { kind: Kind::Task, id: task.id, version: Some(task.meta.version) }
            }
            task => Operation::Update(Task { desired_state: TaskState::Remove, ..task.clone() }.into()),
        },
    }])
}

/// Returns the operations that store a new task. That of an exclusive service holds the first slot while it runs.
fn admit(state: &State, service: &Service, task: Task) -> Result<Vec<Operation>, Reject> {
    let name = &service.spec.annotations.name;
    let refuse = |why: String, hint: String| {
        Err(Reject::Precondition(Status::new(Code::FailedPrecondition, why).with_hint(hint)))
    };
    if task.is_exclusive() {
        let is_idle = STOPPED.of(&service.spec.annotations.labels)
            || service.spec.mode == ServiceMode::Replicated { replicas: 0 };
        if !is_idle {
            let hint = format!("run the command in its task with `skep exec {name}`, or stop the service first");
            return refuse(format!("{name} is exclusive, so no second task may run beside its own"), hint);
        }
        if let Some(wait) = exclusive::wait_of(state, &task) {
            return refuse(format!("a new task of {name} {}", wait.describe(state)), "try again then".to_owned());
        }
    }
    let mut operations = exclusive::admit(state, &task);
    operations.push(Operation::Create(task.into()));
    Ok(operations)
}

fn create(state: &State, service: &Service, overrides: &Overrides, id: ObjectId, now_ms: u64) -> Result<Task, Reject> {
    let invalid = |why: String, hint| Err(Reject::Invalid(Status::new(Code::InvalidArgument, why).with_hint(hint)));
    if !overrides.keeps_command() && overrides.with_entrypoint(&[]).argv.first().is_none_or(String::is_empty) {
        return invalid("there is no command".to_owned(), "name it after the service");
    }
    if envelope::encoded_len(overrides) > MAX_COMMAND_KIB << 10 {
        let why = format!("the command and its variables exceed {MAX_COMMAND_KIB} KiB");
        return invalid(why, "pass large data on standard input");
    }
    if standby::get(state).is_some_and(|standby| !standby.admits(None)) {
        return Err(Reject::Precondition(Status::new(Code::FailedPrecondition, standby::NOTICE)));
    }
    let node = overrides.node.as_deref().map(|node| resolve(state, Kind::Node, node)).transpose()?;
    let node = node.map(|node| NodeId::from(node.object.id()));
    let run = ServiceWrite::Run(service.spec.annotations.name.clone(), Box::new(overrides.clone()));
    guarded::check_run(state, run).map_err(Reject::Precondition)?;
    let mut task = one_off::create(state, id, service, overrides, node, now_ms).map_err(Reject::Precondition)?;
    if guard::stands_in(state, service, overrides) {
        task.annotations.indices.insert(STANDS_IN_INDEX.to_owned(), service.spec.annotations.name.clone());
    }
    Ok(task)
}

const MAX_COMMAND_KIB: usize = 64;
